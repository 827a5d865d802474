//! Tests that producers and workers can cancel a job only until a worker has received it, and that their
//! changes are audited.

use std::net::SocketAddr;

use futures_util::future::try_join_all;
use serde_json::{Value, json};
use windlass_core::access::Role;
use windlass_core::limits::AUDIT_ENTRIES_MAX;
use windlass_core::requests::{AuditPage, ErrorCode, JobUpdate, Request, ops};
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

    async fn audit(&self, before: Option<u64>) -> AuditPage {
        self.server.api().call(ops::ListAudit { before, limit: Some(1_000) }).await.expect("the log is read")
    }

    fn cancel(&self, id: &str) -> (u16, Value) {
        let answer = post(self.http, &self.token, &format!("/jobs/{id}/cancel"), json!({}));
        (answer.status, answer.json())
    }
}

#[tokio::test]
async fn producer_and_worker_can_cancel_waiting_jobs_of_their_queues_with_an_audit_entry() {
    for role in [Role::Producer, Role::Worker] {
        let shop = Shop::open(role).await;
        let client = connect(&shop.server, &shop.token).await.expect("the token is accepted");
        for delay_ms in [0, 600_000] {
            let (status, job) = shop.cancel(&shop.enqueue("shop", delay_ms));
            assert_eq!((status, &job["state"]), (200, &json!("cancelled")), "{role}: {job}");
            let id = shop.enqueue("shop", delay_ms).parse().expect("an id");
            client.call(ops::CancelJob { id, queue: None }).await.expect("the job is cancelled");
        }
        assert!(shop.fetch("shop").is_null());
        assert_eq!(shop.cancel(&shop.enqueue("other", 0)).0, 404);
        let update = format!("/jobs/{}/update", shop.enqueue("shop", 0));
        assert_eq!(post(shop.http, &shop.token, &update, json!({"payload": "secret"})).status, 200);
        let entries = shop.audit(None).await.entries;
        let operations =
            Vec::from_iter(entries.iter().map(|entry| format!("{} {}", entry.who, entry.operation)));
        assert_eq!(
            operations,
            [&["shop job.update.unstarted"][..], &["shop job.cancel.unstarted"; 4]].concat()
        );
        assert!(entries[0].target.ends_with("a payload of 8 bytes"), "{:?}", entries[0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn producer_cannot_push_the_entries_of_operators_out_of_the_audit_log() {
    let shop = Shop::open(Role::Producer).await;
    let id = shop.enqueue("shop", 0).parse().expect("an id");
    shop.as_admin("/queues/shop/pause", json!({}));
    let client = connect(&shop.server, &shop.token).await.expect("the token is accepted");
    let update =
        Request::from(ops::UpdateJob { id, queue: None, update: Box::new(JobUpdate::default().priority(1)) });
    for _ in 0..=AUDIT_ENTRIES_MAX / 50 {
        try_join_all((0..50).map(|_| client.call(update.clone()))).await.expect("the job is updated");
    }
    let (mut entries, mut page) = (Vec::new(), shop.audit(None).await);
    while page.next.is_some() {
        entries.append(&mut page.entries);
        page = shop.audit(page.next).await;
    }
    entries.append(&mut page.entries);
    assert_eq!(
        (entries.len(), &*entries[entries.len() - 1].operation),
        (AUDIT_ENTRIES_MAX + 1, "queue.pause")
    );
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
        let native = client.call(ops::CancelJob { id: id.parse().expect("an id"), queue: None }).await;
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
