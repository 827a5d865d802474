//! Tests that producers and workers can cancel a job only until a worker has received it.

use std::net::SocketAddr;

use serde_json::{Value, json};
use windlass_core::access::Role;
use windlass_core::requests::{ErrorCode, Request, Response};
use windlass_scheduler::testing::TestServer;
use windlass_worker::Error;

use crate::access::support::{connect, limited, make, post, server_with_tokens};

/// A server with an admin token, and a token that is limited to the queues `shop*`.
struct Shop {
    server: TestServer,
    http: SocketAddr,
    admin: String,
    token: String,
}

impl Shop {
    async fn open(role: Role) -> Shop {
        let (server, mut tokens) = server_with_tokens(false).await;
        let token = make(&server, limited("shop", role, &["shop*"])).await.expect("a token").secret;
        let http = server.node().http_addr().expect("the port is open");
        Shop { server, http, admin: tokens.pop().expect("the admin's token").1.secret, token }
    }

    fn as_admin(&self, path: &str, body: Value) -> Value {
        let answer = post(self.http, &self.admin, path, body);
        assert!(answer.status < 300, "{path}: {}", answer.body);
        answer.json()
    }

    fn enqueue(&self, queue: &str, delay_ms: u64) -> String {
        let job = self.as_admin("/jobs", json!({"kind": "k", "queue": queue, "delay_ms": delay_ms}));
        job["id"].as_str().expect("an id").to_owned()
    }

    fn fetch(&self, queue: &str) -> Value {
        self.as_admin("/fetch", json!({"queues": [queue], "wait_ms": 0, "lease_ms": 600_000}))["jobs"][0]
            .clone()
    }

    fn cancel(&self, id: &str) -> (u16, Value) {
        let answer = post(self.http, &self.token, &format!("/jobs/{id}/cancel"), json!({}));
        (answer.status, answer.json())
    }
}

#[tokio::test]
async fn producer_and_worker_can_cancel_waiting_jobs_of_their_queues_without_an_audit_entry() {
    for role in [Role::Producer, Role::Worker] {
        let shop = Shop::open(role).await;
        let client = connect(&shop.server, &shop.token).await.expect("the token is accepted");
        for delay_ms in [0, 600_000] {
            let (status, job) = shop.cancel(&shop.enqueue("shop", delay_ms));
            assert_eq!((status, &job["state"]), (200, &json!("cancelled")), "{role}: {job}");
            let id = shop.enqueue("shop", delay_ms).parse().expect("an id");
            client.call(Request::CancelJob { id }).await.expect("the job is cancelled");
        }
        assert!(shop.fetch("shop").is_null());
        assert_eq!(shop.cancel(&shop.enqueue("other", 0)).0, 404);
        // Otherwise an application could push the operators' entries out of the log.
        let audit = shop.server.api().call(Request::ListAudit { before: None, limit: None }).await;
        assert!(matches!(&audit, Ok(Response::Audit(page)) if page.entries.is_empty()), "{audit:?}");
    }
}

#[tokio::test]
async fn only_an_operator_can_cancel_a_job_that_a_worker_has_received() {
    let shop = Shop::open(Role::Producer).await;
    let client = connect(&shop.server, &shop.token).await.expect("the token is accepted");
    for (verb, mut body) in [
        ("heartbeat", json!({})),
        ("fail", json!({})),
        ("snooze", json!({"delay_ms": 600_000})),
        ("release", json!({})),
    ] {
        let queue = format!("shop.{verb}");
        let id = shop.enqueue(&queue, 0);
        body["lease"] = shop.fetch(&queue)["lease"].take();
        shop.as_admin(&format!("/jobs/{id}/{verb}"), body);
        let (status, problem) = shop.cancel(&id);
        assert!(status == 409 && problem.to_string().contains("only an operator"), "{verb}: {problem}");
        let native = client.call(Request::CancelJob { id: id.parse().expect("an id") }).await;
        assert!(matches!(&native, Err(Error::Server(e)) if e.code == ErrorCode::Conflict), "{native:?}");
        shop.as_admin(&format!("/jobs/{id}/cancel"), json!({}));
    }
}

#[tokio::test]
async fn job_is_either_cancelled_by_its_producer_or_delivered() {
    let shop = Shop::open(Role::Producer).await;
    for _ in 0..100 {
        let id = shop.enqueue("shop", 0);
        let (delivered, status) = std::thread::scope(|scope| {
            let cancel = scope.spawn(|| shop.cancel(&id).0);
            (!shop.fetch("shop").is_null(), cancel.join().expect("the thread does not panic"))
        });
        assert_eq!(status, if delivered { 409 } else { 200 });
    }
}
