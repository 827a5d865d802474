//! Tests the rules of batches: adding, closing, ending and results.

use serde_json::{Value, json};
use windlass_tests::api::{node, text, workflow};

use super::{ApiServer, DAY_MS, HOUR_MS, assert_mentions, counts, members, on, states};

const ADD: &str = "POST /workflows/w/nodes/mails/jobs";
const CLOSE: &str = "/workflows/w/nodes/mails/close";
const CALLBACKS: [&str; 3] = ["success", "end", "death"];

/// Starts the workflow `w` with the batch `mails` and a callback for each of its outcomes.
fn batch(results: bool) -> ApiServer {
    let api = ApiServer::new();
    let [success, end, death] = CALLBACKS.map(|outcome| on("mails", outcome));
    api.start(
        "w",
        json!({"mails": {"batch": {"results": results}}, "success": success, "end": end, "death": death}),
    );
    api
}

#[test]
fn batch_cannot_wait_for_other_nodes() {
    let nodes = json!({"a": {}, "mails": {"batch": {}, "after": ["a"]}});
    ApiServer::new().refused("POST /workflows", &workflow("w", nodes), "invalid");
}

#[test]
fn jobs_of_an_open_batch_run_while_others_are_added() {
    let api = batch(false);
    for payload in 0..3 {
        assert_eq!(api.add("w", "mails", [payload]), json!({"total": payload + 1, "duplicate": false}));
        api.take("member").ack(Value::Null);
        let view = api.until("/workflows/w", |view| counts(view, "mails")[1] == payload + 1);
        assert_eq!(states(&view, CALLBACKS), ["held"; 3]);
    }
    assert_eq!(api.post(CLOSE)["count"], 3);
    assert_eq!(api.post(CLOSE)["count"], 3);
    assert_eq!(
        api.take("success").payload(),
        &json!({"total": 3, "succeeded": 3, "dead": 0, "cancelled": 0})
    );
    assert_eq!(states(&api.get("/workflows/w"), ["mails", "death"]), ["succeeded", "skipped"]);
}

#[test]
fn one_request_adds_up_to_10000_jobs_and_a_batch_has_no_limit() {
    let api = batch(false);
    assert!([413, 422].contains(&api.answer(ADD, &members(0..10_001)).status));
    assert_eq!(api.add("w", "mails", 0..10_000)["total"], 10_000);
    assert_eq!(api.add("w", "mails", 0..1)["total"], 10_001);
}

#[test]
fn addition_with_an_invalid_job_adds_nothing() {
    let api = batch(false);
    for invalid in [json!({"id": "5f0c2f0e-0d3a-4f6e-9a51-0d6f0f3a7b11"}), json!({"unique": {"key": "k"}})] {
        let mut body = members(0..1);
        body["jobs"].as_array_mut().unwrap().push(invalid);
        body["jobs"][1]["kind"] = json!("member");
        api.refused(ADD, &body, "invalid");
    }
    assert!((400..500).contains(&api.answer("POST /workflows/w/nodes/end/jobs", &members(0..1)).status));
    api.refused("POST /workflows/w/nodes/absent/jobs", &members(0..1), "not_found");
    assert_eq!(counts(&api.get("/workflows/w"), "mails"), [0; 4]);
    assert!(api.fetch(json!({"wait_ms": 0})).is_empty());
}

#[test]
fn known_idempotency_key_adds_nothing_even_after_the_end() {
    let api = batch(false);
    let add = |key| api.send(ADD, &[("Idempotency-Key", key)], &members(0..1)).unwrap().json();
    assert_eq!(add("first"), json!({"total": 1, "duplicate": false}));
    assert_eq!(add("first"), json!({"total": 1, "duplicate": true}));
    assert_eq!(add("second"), json!({"total": 2, "duplicate": false}));
    api.post(CLOSE);
    (0..2).for_each(|_| api.take("member").ack(Value::Null));
    api.until_node("w", "mails", "succeeded");
    assert_eq!(add("first"), json!({"total": 2, "duplicate": true}));
    assert_eq!(add("third")["code"], "conflict");
    assert!(api.fetch(json!({"kinds": ["member"], "wait_ms": 0})).is_empty());
}

#[test]
fn first_death_starts_the_edge_death_once_and_the_batch_ends_dead() {
    let api = batch(false);
    api.add("w", "mails", 0..4);
    api.take("member").die("bounced");
    let alarm = api.take("death");
    assert_eq!(alarm.payload(), &json!({"total": 4, "succeeded": 0, "dead": 1, "cancelled": 0}));
    alarm.ack(Value::Null);
    api.post(CLOSE);
    api.take("member").die("bounced");
    api.take("member").cancel();
    let view = api.until("/workflows/w", |view| counts(view, "mails") == [4, 0, 2, 1]);
    assert_eq!(states(&view, ["mails", "end"]), ["running", "held"]);
    api.take("member").ack(Value::Null);
    let end = api.take("end");
    assert_eq!(end.payload(), &json!({"total": 4, "succeeded": 1, "dead": 2, "cancelled": 1}));
    end.ack(Value::Null);
    assert_eq!(states(&api.until_state("w", "dead"), ["mails", "success"]), ["dead", "held"]);
    assert!(api.jobs("default", "ready").is_empty());
}

#[test]
fn batch_with_a_cancelled_job_and_no_dead_one_ends_cancelled() {
    let api = batch(false);
    api.add("w", "mails", 0..2);
    api.post(CLOSE);
    api.take("member").cancel();
    api.take("member").ack(Value::Null);
    assert_eq!(
        states(&api.until_node("w", "mails", "cancelled"), CALLBACKS),
        ["cancelled", "running", "skipped"]
    );
}

#[test]
fn empty_batch_succeeds_when_it_is_closed() {
    let api = batch(true);
    assert_eq!(api.post(CLOSE)["count"], 0);
    assert_eq!(api.take("success").payload(), &json!([]));
}

#[test]
fn running_member_adds_to_its_closed_batch_with_its_header() {
    let api = batch(false);
    api.add("w", "mails", [0]);
    api.post(CLOSE);
    let member = api.take("member");
    let header = member.header("windlass-workflow").unwrap();
    let [id, number, "0"] = header.split('/').collect::<Vec<_>>()[..] else { panic!("{header}") };
    assert_eq!(api.add(id, number, [1])["total"], 2);
    member.ack(Value::Null);
    let view = api.until("/workflows/w", |view| counts(view, "mails") == [2, 1, 0, 0]);
    assert_eq!(states(&view, ["mails"]), ["running"]);
    api.take("member").ack(Value::Null);
    api.until_node("w", "mails", "succeeded");
    api.refused(ADD, &members([2]), "conflict");
}

#[test]
fn batch_that_is_never_closed_never_ends_and_shows_its_last_addition() {
    let api = batch(false);
    api.advance(HOUR_MS);
    api.add("w", "mails", [0]);
    let added_at = api.get("/test/clock")["now_ms"].clone();
    api.take("member").ack(Value::Null);
    api.advance(365 * DAY_MS);
    api.catch_up();
    let view = api.get("/workflows/w");
    let mails = node(&view, "mails");
    assert_eq!([&view["state"], &mails["state"]], ["running"; 2]);
    assert_eq!([&mails["batch"]["open"], &mails["batch"]["added_at"]], [&json!(true), &added_at]);
    assert_mentions(text(&mails["reason"]), &["close"]);
}

#[test]
fn results_are_in_the_order_of_adding_with_null_for_a_failed_job() {
    let api = batch(true);
    api.add("w", "mails", 0..2);
    api.add("w", "mails", 2..5);
    api.post(CLOSE);
    for job in [(); 5].map(|()| api.take("member")).iter().rev() {
        match job.payload().as_u64().unwrap() {
            1 => job.die("bounced"),
            4 => job.cancel(),
            number => job.ack(json!(number * 10)),
        }
    }
    assert_eq!(api.take("end").payload(), &json!([0, null, 20, 30, null]));
    assert_eq!(api.take("death").payload()["dead"], 1, "a death edge gives the counts");
    let first = api.get("/workflows/w/nodes/mails/results?limit=3");
    let second = api.get(&format!("/workflows/w/nodes/mails/results?cursor={}", text(&first["next"])));
    assert_eq!(first["results"], json!([0, null, 20]));
    assert_eq!(second, json!({"results": [30, null], "next": null}));
}

#[test]
fn batch_keeps_no_results_by_default() {
    batch(false).refused("GET /workflows/w/nodes/mails/results", &Value::Null, "conflict");
}

#[test]
fn retried_member_is_counted_once_and_lets_the_batch_succeed() {
    let api = batch(true);
    api.add("w", "mails", 0..2);
    api.post(CLOSE);
    api.take("member").die("bounced");
    api.take("member").ack(json!("b"));
    api.until_node("w", "mails", "dead");
    api.post("/queues/default/dead/retry");
    assert_eq!(counts(&api.until_node("w", "mails", "running"), "mails"), [2, 1, 0, 0]);
    api.take("member").ack(json!("a"));
    assert_eq!(api.take("success").payload(), &json!(["a", "b"]));
    assert_eq!(counts(&api.get("/workflows/w"), "mails"), [2, 2, 0, 0]);
}

#[test]
fn cancelled_workflow_cancels_its_members_in_all_queues_and_takes_no_more() {
    let api = batch(false);
    api.ok("POST /jobs", &json!({"kind": "stranger"}));
    let jobs: Value =
        (0..300).map(|n| json!({"kind": "member", "queue": (["default", "b", "c"][n % 3])})).collect();
    api.ok(ADD, &json!({"jobs": jobs}));
    api.post("/workflows/w/cancel");
    api.refused(ADD, &members([0]), "conflict");
    api.until("/workflows/w", |view| counts(view, "mails") == [300, 0, 0, 300]);
    assert_eq!(["default", "b", "c"].map(|queue| api.jobs(queue, "ready").len()), [1, 0, 0]);
}
