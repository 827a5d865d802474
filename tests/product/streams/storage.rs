//! Tests streams in backups and namespaces, and what a deleted stream leaves in the store.

use serde_json::{Value, json};
use windlass_core::store::keys::region;
use windlass_scheduler::store::{self, StoreConfig};
use windlass_tests::api::{Api, TIMEOUT};
use windlass_tests::process::Server;
use windlass_tests::wait::until_blocking;

use super::{Site, assert_mentions, batch, numbers_in, publish, read};
use crate::workflows::back_up;

fn fill(api: &Api) {
    api.ok("PUT /streams/log", &json!({"topics": ["a"]}));
    api.ok("PUT /subscriptions/q", &json!({"stream": "log"}));
    api.send("POST /publish", &[("Idempotency-Key", "k")], &batch("a", 0..3)).expect("an answer");
    api.ok("PUT /streams/log/consumers/audit", &json!({"offset": 2}));
    api.until("/queues/q", |view| view["queue"]["counts"]["ready"] == 3);
}

/// Returns the type of each stored record of the streams.
fn types(site: &Site) -> String {
    let (store, mut types) =
        (store::open(&StoreConfig::sled(back_up(site))).expect("a store"), String::new());
    let mut collect = |key: &[u8]| {
        types.push(key[1].into());
        true
    };
    store.scan_keys(&[region::STREAMS], &[region::STREAMS + 1], &mut collect).expect("keys");
    types
}

#[test]
fn request_is_recognised_after_a_restart_although_retention_has_deleted_its_messages() {
    let site = Site::with(&[]);
    let publish_once =
        |api: &Api| api.send("POST /publish", &[("Idempotency-Key", "k")], &batch("a", [0])).unwrap();
    site.ok("PUT /streams/log", &json!({"topics": ["a"], "max_age_ms": 1_000}));
    publish_once(&site);
    until_blocking("the message is deleted", TIMEOUT, || (types(&site) == "fhnrs").then_some(()));
    let restored = Server::start(&back_up(&site), &["--require-store"]).unwrap();
    let api = Api::new(restored.http);
    publish_once(&api);
    assert_eq!(api.get("/streams/log")["end"], 1);
}

#[test]
fn backup_has_the_messages_positions_bindings_and_recent_requests() {
    let site = Site::with(&[]);
    fill(&site);
    let restored = Server::start(&back_up(&site), &["--require-store"]).unwrap();
    let api = Api::new(restored.http);
    api.send("POST /publish", &[("Idempotency-Key", "k")], &batch("a", 0..3)).unwrap();
    publish(&api, "a", [3]);
    assert_eq!(read(&api, "consumer=audit"), [2, 3]);
    api.until("/streams/log", |view| view["consumers"][1]["offset"] == 4);
    assert_eq!(numbers_in(&api.jobs("q", "ready")), [0, 1, 2, 3]);
}

#[test]
fn deleted_stream_leaves_no_records_and_spares_its_neighbours() {
    let site = Site::with(&[]);
    site.ok("PUT /streams/before", &json!({"topics": ["a"]}));
    fill(&site);
    site.ok("PUT /streams/after", &json!({"topics": ["a"]}));
    publish(&site, "a", [3]);
    site.ok("DELETE /streams/log", &Value::Null);
    // Three chunks, two heads, the last number and two streams.
    until_blocking("the records are deleted", TIMEOUT, || (types(&site) == "ccchhnss").then_some(()));
}

#[test]
fn namespace_has_its_own_streams_and_is_not_empty_with_one() {
    let site = Site::with(&[]);
    site.ok("PUT /namespaces/shop", &json!({}));
    let shop = site.in_namespace("shop");
    shop.ok("PUT /streams/log", &json!({"topics": ["a"]}));
    assert_eq!((publish(&site, "a", [0])["unrouted"].as_u64(), site.get("/streams")), (Some(1), json!([])));
    assert_mentions(&site.refused("DELETE /namespaces/shop", &Value::Null, "conflict"), &["has a stream"]);
}

#[test]
fn incarnation_changes_with_a_restore_but_not_with_a_restart() {
    let incarnation = |api: &Api| api.get("/streams/log/messages")["incarnation"].take();
    let site = Site::with(&[]);
    fill(&site);
    let original = incarnation(&site);
    let mut restored = Server::start(&back_up(&site), &["--require-store"]).unwrap();
    let new = incarnation(&Api::new(restored.http));
    assert_ne!(new, original);
    restored.kill().unwrap();
    restored.restart().unwrap();
    assert_eq!(incarnation(&Api::new(restored.http)), new);
}
