//! Tests streams in backups and namespaces, and what a deleted stream leaves in the store.

use serde_json::{Value, json};
use windlass_core::store::keys::region;
use windlass_scheduler::store::{self, StoreConfig};
use windlass_tests::api::{Api, TIMEOUT};
use windlass_tests::process::Server;
use windlass_tests::wait::until_blocking;

use super::{ApiServer, assert_mentions, batch, numbers_in, publish, read};
use crate::workflows::back_up;

fn fill(api: &Api) {
    api.ok("PUT /streams/log", &json!({"topics": ["a"]}));
    api.ok("PUT /subscriptions/q", &json!({"stream": "log"}));
    api.send("POST /publish", &[("Idempotency-Key", "k")], &batch("a", 0..3)).expect("an answer");
    api.ok("PUT /streams/log/consumers/audit", &json!({"offset": 2}));
    api.until("/queues/q", |view| view["queue"]["counts"]["ready"] == 3);
}

/// Returns the type of each stored record of the streams.
fn types(api: &ApiServer) -> String {
    let (store, mut types) = (store::open(&StoreConfig::sled(back_up(api))).expect("a store"), String::new());
    let mut collect = |key: &[u8]| {
        types.push(key[1].into());
        true
    };
    store.scan_keys(&[region::STREAMS], &[region::STREAMS + 1], &mut collect).expect("keys");
    types
}

#[test]
fn request_is_recognised_after_a_restart_although_retention_has_deleted_its_messages() {
    let api = ApiServer::with(&[]);
    let publish_once =
        |client: &Api| client.send("POST /publish", &[("Idempotency-Key", "k")], &batch("a", [0])).unwrap();
    api.ok("PUT /streams/log", &json!({"topics": ["a"], "max_age_ms": 1_000}));
    publish_once(&api);
    until_blocking("the message is deleted", TIMEOUT, || (types(&api) == "fhnrs").then_some(()));
    let restored = Server::start(&back_up(&api), &["--require-store"]).unwrap();
    let client = Api::new(restored.http);
    publish_once(&client);
    assert_eq!(client.get("/streams/log")["end"], 1);
}

#[test]
fn backup_has_the_messages_positions_bindings_and_recent_requests() {
    let api = ApiServer::with(&[]);
    fill(&api);
    let restored = Server::start(&back_up(&api), &["--require-store"]).unwrap();
    let client = Api::new(restored.http);
    client.send("POST /publish", &[("Idempotency-Key", "k")], &batch("a", 0..3)).unwrap();
    publish(&client, "a", [3]);
    assert_eq!(read(&client, "consumer=audit"), [2, 3]);
    client.until("/streams/log", |view| view["consumers"][1]["offset"] == 4);
    assert_eq!(numbers_in(&client.jobs("q", "ready")), [0, 1, 2, 3]);
}

#[test]
fn deleted_stream_leaves_no_records_and_spares_its_neighbours() {
    let api = ApiServer::with(&[]);
    api.ok("PUT /streams/before", &json!({"topics": ["a"]}));
    fill(&api);
    api.ok("PUT /streams/after", &json!({"topics": ["a"]}));
    publish(&api, "a", [3]);
    api.ok("DELETE /streams/log", &Value::Null);
    // Three chunks, two heads, the last number and two streams.
    until_blocking("the records are deleted", TIMEOUT, || (types(&api) == "ccchhnss").then_some(()));
}

#[test]
fn namespace_has_its_own_streams_and_is_not_empty_with_one() {
    let api = ApiServer::with(&[]);
    api.ok("PUT /namespaces/shop", &json!({}));
    let shop = api.in_namespace("shop");
    shop.ok("PUT /streams/log", &json!({"topics": ["a"]}));
    assert_eq!((publish(&api, "a", [0])["unrouted"].as_u64(), api.get("/streams")), (Some(1), json!([])));
    assert_mentions(&api.refused("DELETE /namespaces/shop", &Value::Null, "conflict"), &["has a stream"]);
}

#[test]
fn incarnation_changes_with_a_restore_but_not_with_a_restart() {
    let incarnation = |client: &Api| client.get("/streams/log/messages")["incarnation"].take();
    let api = ApiServer::with(&[]);
    fill(&api);
    let original = incarnation(&api);
    let mut restored = Server::start(&back_up(&api), &["--require-store"]).unwrap();
    let new = incarnation(&Api::new(restored.http));
    assert_ne!(new, original);
    restored.kill().unwrap();
    restored.restart().unwrap();
    assert_eq!(incarnation(&Api::new(restored.http)), new);
}
