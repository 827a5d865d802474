//! Tests which declarations of an application the server stores, and when a worker may take jobs.

use serde_json::{Value, json};
use windlass_core::access::Role;

use crate::access::support::{post, server_with_tokens};
use crate::http::support::ApiServer;

const QUEUE: &str = "/api/v1/queues/mail";
const DECLARE: &str = "/api/v1/queues/mail/declarations";

fn outcomes_in(response: &Value) -> String {
    let all = response["declarations"].as_array().unwrap_or_else(|| panic!("{response}"));
    let has_warning = |it: &Value| it["warning"].is_string();
    assert!(all.iter().all(|it| has_warning(it) == (it["outcome"] == "kept" || it["outcome"] == "missing")));
    assert_eq!(response["may_work"], all.iter().all(|it| it["outcome"] != "missing"));
    Vec::from_iter(all.iter().filter_map(|it| it["outcome"].as_str())).join(" ")
}

#[track_caller]
fn declare(api: &ApiServer, body: Value) -> String {
    outcomes_in(&api.post(DECLARE, body).json())
}

#[track_caller]
fn put(api: &ApiServer, resource: &str, body: Value) {
    let answer = api.ask("PUT", &format!("{QUEUE}/{resource}"), &body);
    assert_eq!(answer.status, 200, "{}", answer.body);
}

/// Returns `at_once` and `in_order` of each group and pattern that has limits.
fn groups(api: &ApiServer) -> Value {
    let all = api.get(&format!("{QUEUE}/groups"))["limits"].take();
    let all = all.as_array().expect("a list").iter();
    all.map(|it| (it["groups"].as_str().expect("a name"), json!([it["at_once"], it["in_order"]]))).collect()
}

fn everything(n: u64, apply: bool) -> Value {
    json!({
        "apply": apply,
        "limits": {"at_once": n},
        "length": {"max_length": n},
        "retention": {"succeeded_ms": n * 1_000},
        "kinds": [{"kind": "export", "at_once": n}],
        "groups": [{"groups": "*", "at_once": n}],
    })
}

#[test]
fn only_apply_replaces_the_values_of_an_operator_even_after_a_restart() {
    let mut api = ApiServer::open();
    let all = |outcome: &str| [outcome; 5].join(" ");
    assert_eq!(declare(&api, everything(2, false)), all("stored"));
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    assert_eq!(declare(&api, everything(2, false)), all("unchanged"));
    assert_eq!(declare(&api, everything(3, false)), all("stored"));

    let mut by_operator = everything(1, true);
    by_operator["as_declaration"] = false.into();
    assert_eq!(declare(&api, by_operator), all("stored"));
    assert_eq!(declare(&api, everything(4, false)), all("kept"));
    assert_eq!(
        (groups(&api), &api.get(&format!("{QUEUE}/limits"))["at_once"]),
        (json!({"*": [1, false]}), &json!(1))
    );

    assert_eq!(declare(&api, everything(4, true)), all("stored"));
    assert_eq!(declare(&api, everything(5, false)), all("stored"));
}

#[test]
fn starting_worker_undoes_no_setting_that_protects_jobs() {
    let api = ApiServer::open();
    let protective = json!({
        "length": {"max_length": 0},
        "retention": {"succeeded_ms": 5_000},
        "kinds": [{"kind": "export", "at_once": 0}],
        "groups": [{"groups": "*", "at_once": 2, "in_order": true}],
    });
    assert_eq!(declare(&api, protective), "stored stored stored stored");
    assert_eq!(declare(&api, everything(1, false)), "stored kept kept kept kept");
    assert_eq!(groups(&api), json!({"*": [2, true]}));
    assert_eq!(declare(&api, everything(1, true)), "unchanged stored stored stored stored");
}

#[test]
fn first_retention_of_dead_jobs_is_stored_only_while_there_are_none() {
    let api = ApiServer::open();
    let retention = json!({"retention": {"dead_ms": 60_000}});
    assert_eq!(outcomes_in(&api.post("/api/v1/queues/new/declarations", retention.clone()).json()), "stored");
    api.failed("mail", "send", "broken", "dead");
    assert_eq!(declare(&api, retention), "kept");
    assert_eq!(api.get(&format!("{QUEUE}/retention"))["dead_ms"], Value::Null);
}

#[test]
fn group_inherits_from_the_wider_pattern_but_keeps_no_copy_of_its_pause() {
    let api = ApiServer::open();
    let declared = |n: u64| {
        json!({"groups": [
            {"groups": "a/1", "weight": n},
            {"groups": "a/*", "at_once": 3},
            {"groups": "*", "in_order": true},
        ]})
    };
    assert_eq!(declare(&api, declared(1)), "stored stored stored");
    assert_eq!(groups(&api), json!({"*": [null, true], "a/*": [3, true], "a/1": [3, true]}));
    put(&api, "groups", json!({"groups": "a/*", "at_once": 0}));
    assert_eq!(declare(&api, declared(2)), "unchanged kept stored");
    assert_eq!(groups(&api), json!({"*": [null, true], "a/*": [0, true], "a/1": [0, true]}));
    put(&api, "groups", json!({"groups": "a/*"}));
    assert_eq!(groups(&api), json!({"*": [null, true], "a/1": [null, true]}));
}

#[test]
fn group_stores_only_its_own_limits_and_follows_later_changes_after_a_restart() {
    let mut api = ApiServer::open();
    put(&api, "groups", json!({"groups": "*", "at_once": 0, "in_order": true}));
    put(&api, "groups", json!({"groups": "a", "weight": 3}));
    put(&api, "groups", json!({"groups": "b", "in_order": false}));
    put(&api, "groups", json!({"groups": "c", "weight": 3, "inherit": false}));
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    put(&api, "groups", json!({"groups": "*", "at_once": 5, "in_order": true}));
    assert_eq!(groups(&api), json!({"*": [5, true], "a": [5, true], "b": [5, false], "c": [null, false]}));
    for _ in 0..2 {
        api.enqueue(json!({"kind": "k", "queue": "mail", "group": "a"}));
    }
    let fetch = || api.fetch(json!({"queues": ["mail"], "wait_ms": 0, "lease_ms": 600_000}))["jobs"].take();
    assert_eq!([fetch(), fetch()].map(|jobs| jobs.as_array().map(Vec::len)), [Some(1), Some(0)]);

    put(&api, "groups", json!({"groups": "b", "at_once": 2, "inherit": true}));
    put(&api, "groups", json!({"groups": "c"}));
    assert_eq!(groups(&api), json!({"*": [5, true], "a": [5, true], "b": [2, false]}));
}

#[test]
fn group_can_be_changed_after_the_order_for_its_dead_blocks_has_ended() {
    let api = ApiServer::open();
    put(&api, "groups", json!({"groups": "*", "in_order": true}));
    put(&api, "groups", json!({"groups": "a", "dead_blocks": true}));
    put(&api, "groups", json!({"groups": "*"}));
    put(&api, "groups", json!({"groups": "a", "at_once": 2, "inherit": true}));
    assert_eq!(groups(&api), json!({"a": [2, false]}));
}

#[test]
fn new_limit_is_added_to_the_values_of_an_operator() {
    let api = ApiServer::open();
    put(&api, "groups", json!({"groups": "*", "at_once": 7}));
    assert_eq!(declare(&api, json!({"groups": [{"groups": "*", "at_once": 1, "in_order": true}]})), "kept");
    assert_eq!(groups(&api), json!({"*": [7, true]}));
}

#[test]
fn invalid_declaration_stores_none_of_the_others() {
    let api = ApiServer::open();
    assert_eq!(declare(&api, json!({"limits": {"at_once": 1}})), "stored");
    for invalid in [json!({"groups": "a*b", "at_once": 1}), json!({"groups": "a", "dead_blocks": true})] {
        let body = json!({"limits": {"at_once": 2}, "groups": [{"groups": "*", "at_once": 1}, invalid]});
        assert_eq!(api.post(DECLARE, body).status, 422);
    }
    assert_eq!((groups(&api), &api.get(&format!("{QUEUE}/limits"))["at_once"]), (json!({}), &json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_that_cannot_store_a_limit_waits_and_raises_an_alert_until_there_is_a_value() {
    let (server, tokens) = server_with_tokens(false).await;
    let at = server.node().http_addr().expect("the port is enabled");
    let secret = |role| &tokens.iter().find(|it| it.0 == role).expect("every role has a token").1.secret;
    let send = |role, body| post(at, secret(role), "/queues/mail/declarations", body);
    let alerts = || {
        let authorization = format!("Bearer {}", secret(Role::Viewer));
        let headers = [("Authorization", authorization.as_str())];
        windlass_tests::http::send(at, "GET", "/api/v1/alerts", &headers, b"").unwrap().body
    };
    let as_worker = |body| outcomes_in(&send(Role::Worker, body).json());
    assert_eq!(as_worker(everything(2, false)), "missing kept kept missing missing");
    assert!(alerts().contains("because the limit of the queue mail is not stored"), "{}", alerts());
    assert_eq!(send(Role::Worker, everything(2, true)).status, 403);

    assert_eq!(send(Role::Operator, everything(9, true)).status, 200);
    assert_eq!(as_worker(everything(2, false)), "kept kept kept kept kept");
    assert_eq!(alerts(), "[]");
    assert_eq!(as_worker(everything(9, false)), ["unchanged"; 5].join(" "));
    // Each kind of limit needs a value of its own. A wider pattern can supply it.
    let narrower = json!({"groups": [{"groups": "a", "at_once": 1}, {"groups": "b", "in_order": true}]});
    assert_eq!(as_worker(narrower), "kept missing");
}
