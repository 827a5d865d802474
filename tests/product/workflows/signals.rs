//! Tests the signals for dead jobs and held nodes, series of signals, and waits for several.

use serde_json::{Value, json};
use windlass_tests::api::Leased;

use super::{ApiServer, HOUR_MS, assert_mentions};

fn first_of(run: &Leased, name: &str, signals: &[&str]) -> Value {
    run.report(&format!("steps/{name}/wait"), json!({"signals": signals, "timeout_ms": HOUR_MS}))
}

#[test]
fn dead_job_keeps_a_signal_for_its_retry() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    run.die("boom");
    assert!(!run.signal("paid", &json!(7)) && run.signal("paid", &json!(8)));
    assert_eq!(run.view()["state"], "dead");
    api.post("/queues/default/dead/retry");
    assert_eq!(api.take("order").wait("paid", None)["value"], 7);
}

#[test]
fn held_node_begins_with_its_signals() {
    let api = ApiServer::new();
    api.start("w", json!({"pack": {}, "ship": {"after": ["pack"]}, "mails": {"batch": {}}}));
    let send = |name: &str, value| {
        api.ok(&format!("POST /workflows/w/nodes/ship/signals/{name}"), &value)["duplicate"] == true
    };
    assert!(!send("approved", json!("ada")) && send("approved", json!("bob")));
    api.refused("POST /workflows/w/nodes/ship/signals/large", &json!("x".repeat(9_000)), "too_large");
    api.refused("POST /workflows/w/nodes/mails/signals/approved", &json!(1), "conflict");
    api.take("pack").ack(Value::Null);
    let run = api.take("ship");
    assert!(send("approved", json!("bob")) && !send("paid", json!(1)));
    assert_eq!(run.wait("approved", Some(0))["value"], "ada");
    assert_eq!(run.steps(), json!({"approved": ["signalled", "ada"], "paid": ["signalled", 1]}));
}

#[test]
fn step_and_signal_may_have_the_same_name_in_either_order() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    run.signal("a", &json!("signal"));
    ["a", "b"].into_iter().for_each(|name| run.save(name, json!("step")));
    run.signal("b", &json!("signal"));
    assert_eq!([&run.wait("a", None)["value"], &run.wait("b", None)["value"]], ["signal"; 2]);
    let page = api.get(&format!("{}/steps?limit=1", run.path()));
    assert_eq!((page["steps"].as_array().map(Vec::len), &page["next"]), (Some(2), &json!("b")));
    run.die("boom");
    for what in ["signals/a", "signals/b"] {
        api.ok(&format!("DELETE {}/{what}", run.path()), &Value::Null);
    }
    assert_eq!(run.steps(), json!({"a": ["saved", "step"], "b": ["saved", "step"]}));
}

#[test]
fn any_of_several_signals_wakes_the_job_and_the_first_one_stays() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    assert_eq!(first_of(&run, "decision", &["approved", "rejected"])["state"], "suspended");
    assert_mentions(run.view()["reason"].as_str().unwrap(), &["approved, rejected"]);
    run.signal("other", &Value::Null);
    assert_eq!(run.view()["state"], "scheduled");
    run.signal("rejected", &json!("too dear"));
    run.signal("approved", &Value::Null);
    let run = api.take("order");
    for _ in 0..2 {
        let value = first_of(&run, "decision", &["approved", "rejected"])["value"].take();
        assert_eq!(value, json!({"signal": "rejected", "value": "too dear"}));
    }
    first_of(&run, "late", &["never"]);
    api.advance(HOUR_MS + 1);
    run.signal("never", &Value::Null);
    assert_eq!(first_of(&api.take("order"), "late", &["never"])["state"], "timed_out");
}

#[test]
fn series_numbers_concurrent_signals_and_stores_a_repeated_one_once() {
    let api = ApiServer::new();
    let run = api.running_job("review", json!({}));
    first_of(&run, "note@1", &["note#1"]);
    let route = format!("POST {}/series/note", run.path());
    std::thread::scope(|scope| {
        for n in (0..20).chain(0..20) {
            let (client, route) = (&api.api, &route);
            scope.spawn(move || {
                let answer = client.send(route, &[("Idempotency-Key", &n.to_string())], &json!(n)).unwrap();
                assert_eq!(answer.status, 200, "{}", answer.body);
            });
        }
    });
    let steps = api.take("review").steps();
    let mut values: Vec<_> = (1..=20).map(|n| steps[format!("note#{n}")][1].as_u64().unwrap()).collect();
    values.sort_unstable();
    assert_eq!((values, steps.as_object().unwrap().len()), ((0..20).collect(), 21));
}

#[test]
fn correction_and_reset_of_a_signal_reach_the_wait_that_has_taken_it() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    run.signal("approved", &json!("wrong"));
    first_of(&run, "decision", &["approved"]);
    run.die("boom");
    api.ok(&format!("POST {}/signals/approved?replace=true", run.path()), &json!("right"));
    assert_eq!(run.steps()["decision"][1], json!({"signal": "approved", "value": "right"}));
    api.ok(&format!("DELETE {}/signals/approved", run.path()), &Value::Null);
    assert_eq!(run.steps(), json!({}));
}

#[test]
fn series_goes_on_after_signals_that_were_sent_singly_and_gets_no_gap() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    let send = |value| api.ok(&format!("POST {}/series/ev", run.path()), &json!(value));
    run.signal("ev%231", &json!("single"));
    let turn = run.with_lease(json!({"value": 1, "forget": {"waits": ["ev#1"]}}));
    api.ok(&format!("PUT {}/steps/loop", run.path()), &turn);
    send("second");
    run.signal("ev%233", &json!("single"));
    send("fourth");
    assert_eq!([&run.steps()["ev#2"][1], &run.steps()["ev#4"][1]], ["second", "fourth"]);
    run.die("boom");
    let refusal = api.refused(&format!("DELETE {}/signals/ev%232", run.path()), &Value::Null, "conflict");
    assert_mentions(&refusal, &["--replace"]);
}

#[test]
fn turn_of_a_loop_is_progress() {
    let api = ApiServer::new();
    let mut run = api.running_job("order", json!({"max_attempts": 3}));
    for turn in 0..5 {
        let body = run.with_lease(json!({"value": turn, "forget": {}}));
        api.ok(&format!("PUT {}/steps/loop", run.path()), &body);
        run.report("fail", json!({"error": "down", "retry_in_ms": 0}));
        run = api.take("order");
        assert_eq!(run.job["attempt"], 2);
    }
}
