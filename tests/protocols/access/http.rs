//! Tests the rights for HTTP routes that have no equivalent on the native port.

use serde_json::{Value, json};
use windlass_core::access::Role;
use windlass_tests::process::{Server, Setting};

use crate::access::support::{limited, make, post, server_with_tokens};

#[tokio::test]
async fn each_report_of_a_request_needs_the_right_to_its_queue_and_its_lease() {
    let (server, _) = server_with_tokens(false).await;
    let at = server.node().http_addr().expect("the port is open");
    let mut tokens = Vec::new();
    for (name, queue) in [("own", "mail"), ("colleague", "mail"), ("stranger", "payroll")] {
        tokens.push((
            make(&server, limited(name, Role::Worker, &[queue])).await.expect("a token").secret,
            queue,
        ));
    }
    let ack = |(token, queue): &(String, &str)| {
        post(at, token, "/jobs", json!({"kind": "k", "queue": queue}));
        let job =
            &post(at, token, "/fetch", json!({"queues": [queue], "lease_ms": 600_000})).json()["jobs"][0];
        json!({"id": job["id"], "lease": job["lease"], "ack": {}})
    };
    let acks: Vec<Value> = tokens.iter().map(ack).collect();
    let codes = |token: &str, reports: &[Value]| -> Value {
        let answer = post(at, token, "/reports", json!({"reports": reports})).json();
        answer["reports"].as_array().expect("a list").iter().map(|status| status["code"].clone()).collect()
    };
    assert_eq!(codes(&tokens[0].0, &acks), json!(["recorded", "stale_lease", "denied"]));
    for index in [1, 2] {
        assert_eq!(codes(&tokens[index].0, &acks[index..=index]), json!(["recorded"]), "the lease is intact");
    }
}

#[tokio::test]
async fn limited_token_can_publish_a_message_only_to_its_own_exchanges() {
    let (server, _) = server_with_tokens(false).await;
    let at = server.node().http_addr().expect("the port is open");
    let token =
        make(&server, limited("shop", Role::Producer, &["amq.direct"])).await.expect("a token").secret;
    let statuses = ["/messages/a", "/messages/a?exchange=amq.direct"]
        .map(|path| post(at, &token, path, json!({})).status);
    assert_eq!(statuses, [403, 201]);
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_token_needs_all_queues_of_a_scheduled_workflow() {
    let (server, _) = server_with_tokens(false).await;
    let at = server.node().http_addr().expect("the port is open");
    let token = async |name, queues: &[&str]| {
        make(&server, limited(name, Role::Operator, queues)).await.expect("a token").secret
    };
    let (one, both) = (token("one", &["a"]).await, token("both", &["a", "b"]).await);
    let nodes = json!({"x": {"kind": "k", "queue": "a"}, "y": {"kind": "k", "queue": "b"}});
    let schedule = json!({"name": "s", "cron": "@yearly", "workflow": {"nodes": nodes}});
    assert_eq!([&one, &both].map(|token| post(at, token, "/schedules", schedule.clone()).status), [403, 200]);
    let triggers = [&one, &both].map(|token| post(at, token, "/schedules/s/trigger", json!({})).status);
    assert_eq!(triggers, [404, 201]);
    let job = json!({"name": "s", "cron": "@yearly", "kind": "k", "queue": "a"});
    assert_eq!(post(at, &one, "/schedules", job).status, 403, "it cannot replace the schedule");
}

#[test]
fn only_an_admin_can_advance_the_test_clock() {
    let admin = "an-admin-token-for-this-test";
    let env = vec![("WINDLASS_ADMIN_TOKEN".to_owned(), admin.to_owned())];
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = Server::start_in(Setting { env, ..Setting::default() }, dir.path(), &["--test"]);
    let server = server.expect("the server starts");
    let advance = |token: &str| post(server.http, token, "/test/advance", json!({"ms": 1})).status;
    assert_eq!(advance("wrong"), 401);
    for role in Role::ALL {
        let token = post(server.http, admin, "/tokens", json!({"name": role, "role": role})).json();
        let expected = if role == Role::Admin { 200 } else { 403 };
        assert_eq!(advance(token["secret"].as_str().expect("a secret")), expected, "{role}");
    }
}
