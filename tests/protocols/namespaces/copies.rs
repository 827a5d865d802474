//! Tests messages whose copies for many queues do not fit into a quota.

use serde_json::{Value, json};
use tempfile::TempDir;
use windlass_core::requests::ErrorCode;
use windlass_tests::amqp::{Session, method, publish, short};
use windlass_tests::api::Api;
use windlass_tests::process::Server;
use windlass_worker::Client;

use super::support::refusal;

const MIB: usize = 1 << 20;
const QUEUES: usize = 60;
const ACK: [u8; 2] = [60, 80];
const NACK: [u8; 2] = [60, 120];
const CHANNEL_CLOSE: [u8; 2] = [20, 40];

/// A server whose queues all subscribe to the topic `t`. Its quota and allowance add up to 42 MiB.
struct ServerWithQuota {
    server: Server,
    api: Api,
    _dir: TempDir,
}

impl ServerWithQuota {
    fn new() -> ServerWithQuota {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let server = Server::start(dir.path(), &["--amqp", "127.0.0.1:0"]).expect("the server starts");
        let api = Api::new(server.http);
        for number in 0..QUEUES {
            api.ok(&format!("PUT /subscriptions/q{number}"), &json!({"topics": ["t"]}));
        }
        let node = ServerWithQuota { server, api, _dir: dir };
        node.set_quota(&json!(10 * MIB));
        node
    }

    fn set_quota(&self, max_bytes: &Value) {
        self.api.ok("PUT /namespaces/default", &json!({"max_bytes": max_bytes}));
        self.api.until("/usage", |usage| usage["max_bytes"] == *max_bytes);
    }

    /// Opens a channel in the mode that this method selects.
    fn amqp(&self, mode: Option<(u8, &[u8])>) -> Session {
        let mut session =
            Session::open(self.server.amqp.expect("the port is open"), "/", "").expect("a login");
        if let Some((class, arguments)) = mode {
            session.call(&method(1, (class, 10), &[arguments]), [class, 11]).expect("the mode is selected");
        }
        session
    }

    /// Waits until every queue has exactly this many jobs.
    #[track_caller]
    fn expect_in_each_queue(&self, jobs: usize) {
        for number in 0..QUEUES {
            self.api.until(&format!("/queues/q{number}"), |view| view["queue"]["counts"]["ready"] == jobs);
        }
    }
}

const CONFIRMS: Option<(u8, &[u8])> = Some((85, &[0]));
const TRANSACTIONS: Option<(u8, &[u8])> = Some((90, &[]));

/// Returns a payload whose copies have this many MiB together.
fn payload(copies_mib: usize) -> String {
    "x".repeat(copies_mib * MIB / QUEUES)
}

fn message(copies_mib: usize) -> Vec<u8> {
    publish(("amq.topic", "t"), &[], payload(copies_mib).as_bytes())
}

#[tokio::test(flavor = "multi_thread")]
async fn message_whose_copies_exceed_quota_and_allowance_is_refused_on_every_port() {
    let node = ServerWithQuota::new();
    let detail = node.api.refused("POST /publish/t", &json!(payload(120)), "too_large");
    assert!(detail.contains("size limit of 10MiB and its allowance leave 42MiB"), "{detail}");
    let part = json!({"topic": "t", "payload": payload(30)});
    node.api.refused("POST /publish", &json!([part, part]), "too_large");
    let client = Client::connect(node.server.address()).await.unwrap();
    assert_eq!(refusal(client.publish("t", &payload(120)).await).code, ErrorCode::TooLarge);

    node.amqp(CONFIRMS).call(&message(120), NACK).unwrap();
    let commit = [message(30), message(30), method(1, (90, 20), &[])].concat();
    for (mode, frames) in [(None, message(120)), (TRANSACTIONS, commit)] {
        let close = node.amqp(mode).call(&frames, CHANNEL_CLOSE).unwrap();
        assert!(String::from_utf8_lossy(&close).contains("size limit of 10MiB"), "{close:?}");
    }

    node.api.ok("POST /publish/t", &json!(payload(40)));
    node.expect_in_each_queue(1);
}

#[test]
fn copies_must_fit_beside_what_is_stored_but_a_repeated_request_needs_no_room() {
    let node = ServerWithQuota::new();
    node.set_quota(&json!(60 * MIB));
    let send =
        |key| node.api.send("POST /publish/t", &[("Idempotency-Key", key)], &json!(payload(50))).unwrap();
    assert!(send("first").status < 300);
    node.expect_in_each_queue(1);
    assert_eq!(send("second").json()["code"], "store_full");
    node.amqp(CONFIRMS).call(&message(50), NACK).unwrap();
    assert!(send("first").status < 300);
    node.api.ok("POST /publish/t", &json!(1));
    node.expect_in_each_queue(2);
}

#[test]
fn concurrent_messages_cannot_use_the_same_room() {
    let node = ServerWithQuota::new();
    let send = || node.api.answer("POST /publish/t", &json!(payload(30))).status;
    let statuses =
        std::thread::scope(|scope| [(); 6].map(|()| scope.spawn(send)).map(|it| it.join().unwrap()));
    assert_eq!(statuses.iter().filter(|status| **status < 300).count(), 1, "{statuses:?}");
    node.expect_in_each_queue(1);
}

#[test]
fn amqp_message_waits_if_the_copies_before_it_fill_the_quota() {
    let node = ServerWithQuota::new();
    let mut session = node.amqp(CONFIRMS);
    session.call(&[message(30), message(30)].concat(), ACK).unwrap();
    node.expect_in_each_queue(1);
    node.set_quota(&Value::Null);
    node.expect_in_each_queue(2);
}

#[test]
fn stored_message_is_confirmed_although_some_of_its_copies_wait_for_room() {
    let node = ServerWithQuota::new();
    node.set_quota(&json!(100 * MIB));
    let mut session = node.amqp(CONFIRMS);
    session.call(&message(90), ACK).unwrap();
    // A consumer's message is accepted if it would fit into the empty namespace.
    session.call(&method(1, (60, 70), &[b"\0\0", &short("q0"), b"\0"]), [60, 71]).unwrap();
    session.call(&message(125), ACK).unwrap();
    drop(session);
    node.set_quota(&Value::Null);
    node.expect_in_each_queue(2);
}
