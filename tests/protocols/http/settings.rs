//! Tests the sources of a queue's settings, and the declarations of applications.

use serde_json::{Value, json};

use crate::http::support::ApiServer;

const SETTINGS: &str = "/api/v1/queues/mail/settings";

#[track_caller]
fn patch(api: &ApiServer, change: &Value) {
    let answer = api.ask("PATCH", SETTINGS, change);
    assert_eq!(answer.status, 200, "{}", answer.body);
}

/// Returns the value, the source and the overridden declaration of each setting that somebody has set.
fn sources(api: &ApiServer) -> Value {
    let all = api.get(SETTINGS)["sources"].take();
    let set = all.as_array().expect("a list").iter().filter(|it| it["source"] != "default");
    set.map(|it| (it["name"].as_str().expect("a name"), json!([it["value"], it["source"], it["overridden"]])))
        .collect()
}

#[test]
fn declaration_does_not_overwrite_an_operator_even_after_a_restart() {
    let mut api = ApiServer::open();
    let declaration = |n: u64| json!({"as_declaration": true, "at_once": n, "max_length": n, "retention": {"dead_ms": n * 1_000}});
    patch(&api, &declaration(5));
    patch(&api, &json!({"at_once": 2, "retention": {"dead_ms": null}}));
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    patch(&api, &declaration(9));
    let expected = json!({
        "at_once": [2, "operator", 9],
        "max_length": [9, "declaration", null],
        "retention.dead_ms": [null, "operator", 9_000],
    });
    assert_eq!(sources(&api), expected);
    assert!(api.page("/queues/mail").contains("set by an operator; declared: 9"));

    // A deployment adopts the operator's value, and is rolled back.
    patch(&api, &declaration(2));
    patch(&api, &declaration(9));
    assert_eq!(sources(&api), expected);
    let shown = std::process::Command::new(windlass_tests::process::binary())
        .args(["queue", "get", "mail"])
        .env("WINDLASS_SERVER", api.server.address())
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&shown.stdout).contains("operator (declared: 9)"), "{shown:?}");

    // The declared value gives the setting back to the application.
    patch(&api, &json!({"at_once": 9}));
    patch(&api, &declaration(7));
    assert_eq!(sources(&api)["at_once"], json!([7, "declaration", null]));
}

#[test]
fn every_setting_can_be_declared_and_reset() {
    let api = ApiServer::open();
    let mut change = json!({
        "paused": true, "at_once": 1, "rate": {"starts": 10, "per_ms": 1_000}, "max_length": 2, "max_bytes": 3,
        "group_by": "a.b", "events": ["dead"], "retention": {"finished_max": 4, "succeeded_ms": 5_000},
    });
    for declared in [9, 13] {
        change["as_declaration"] = true.into();
        patch(&api, &change);
        let set = sources(&api);
        let kinds: Vec<_> = set.as_object().unwrap().values().map(|it| it[1].as_str().unwrap()).collect();
        assert_eq!(kinds, vec!["declaration"; declared], "{set}");
        change.as_object_mut().unwrap().values_mut().for_each(|value| *value = Value::Null);
    }
    assert_eq!(api.get(SETTINGS)["retention"]["finished_max"], 1_000);
}

#[test]
fn settings_can_be_sent_back_and_a_deletion_removes_the_declaration() {
    let api = ApiServer::open();
    patch(&api, &json!({"as_declaration": true, "at_once": 5}));
    patch(&api, &api.get(SETTINGS));
    assert_eq!(sources(&api), json!({"at_once": [5, "declaration", null]}));
    assert_eq!(api.ask("DELETE", "/api/v1/queues/mail", &Value::Null).status, 200);
    api.enqueue(json!({"kind": "k", "queue": "mail"}));
    assert_eq!(sources(&api), json!({}));
}
