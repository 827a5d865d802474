//! Tests the rules of graphs: edges, inputs, states, retries, cancellation and retention.

use serde_json::{Value, json};
use windlass_tests::api::{node, text, workflow};

use super::{ApiServer, DAY_MS, HOUR_MS, MIB, assert_mentions, on, states};

const EDGES: [&str; 3] = ["success", "end", "death"];

/// Starts the workflow `w`, in which one node waits for each outcome of the node `first`.
fn three_edges() -> ApiServer {
    let api = ApiServer::new();
    let [success, end, death] = EDGES.map(|outcome| on("first", outcome));
    api.start("w", json!({"first": {}, "success": success, "end": end, "death": death}));
    api
}

/// Checks that a workflow is refused as invalid or too large and is not stored. Returns the message.
#[track_caller]
fn refusal(api: &ApiServer, nodes: Value) -> String {
    let answer = api.answer("POST /workflows", &workflow("refused", nodes));
    assert!([413, 422].contains(&answer.status), "{} {:.300}", answer.status, answer.body);
    api.refused("GET /workflows/refused", &Value::Null, "not_found");
    text(&answer.json()["detail"]).to_owned()
}

fn numbered(count: usize, node: impl Fn(usize) -> Value) -> Value {
    Value::Object((0..count).map(|number| (format!("n{number}"), node(number))).collect())
}

#[test]
fn held_node_is_in_no_queue_and_says_what_it_waits_for() {
    let api = three_edges();
    let view = api.get("/workflows/w");
    assert_eq!(view["state"], "running");
    assert_eq!(states(&view, EDGES), ["held"; 3]);
    assert_mentions(text(&node(&view, "end")["reason"]), &["first"]);
    assert_eq!(node(&view, "end")["job"], Value::Null);
    assert_eq!(api.fetch(json!({"count": 10})).len(), 1);
}

#[test]
fn job_that_waits_for_its_next_attempt_has_not_ended() {
    let api = three_edges();
    api.take("first").report("fail", json!({"error": "busy", "retry_in_ms": HOUR_MS}));
    api.catch_up();
    let view = api.get("/workflows/w");
    assert_eq!(states(&view, ["first", "success", "end", "death"]), ["running", "held", "held", "held"]);
}

#[test]
fn success_starts_the_edges_success_and_end_and_skips_death() {
    let api = three_edges();
    api.take("first").ack(json!(1));
    assert_eq!(states(&api.until_node("w", "end", "running"), EDGES), ["running", "running", "skipped"]);
    api.take("success").ack(Value::Null);
    api.refused("GET /workflows/w/wait?timeout_ms=1", &Value::Null, "timeout");
    api.take("end").ack(Value::Null);
    assert_eq!(api.get("/workflows/w/wait?timeout_ms=40000")["state"], "succeeded");
    api.refused("POST /workflows/w/cancel", &Value::Null, "conflict");
}

#[test]
fn death_starts_the_edges_end_and_death_and_holds_success() {
    let api = three_edges();
    api.take("first").die("out of paper");
    let view = api.until_node("w", "end", "running");
    assert_eq!(states(&view, EDGES), ["held", "running", "running"]);
    assert_eq!(view["state"], "running", "a workflow runs while one of its nodes does");
    api.take("end").ack(Value::Null);
    api.take("death").ack(Value::Null);
    assert_mentions(text(&node(&api.until_state("w", "dead"), "first")["reason"]), &["out of paper"]);
    let listed = api.get("/workflows?state=dead");
    assert_mentions(text(&listed["workflows"][0]["reason"]), &["first", "out of paper"]);
}

#[test]
fn cancelled_job_cancels_the_edge_success_starts_end_and_skips_death() {
    let api = three_edges();
    api.post(&format!("{}/cancel", api.job_of("w", "first")));
    assert_eq!(states(&api.until_node("w", "end", "running"), EDGES), ["cancelled", "running", "skipped"]);
    api.take("end").ack(Value::Null);
    api.until_state("w", "cancelled");
}

#[test]
fn skipped_node_starts_the_edge_end_and_skips_the_others() {
    let api = ApiServer::new();
    let [success, end, death] = EDGES.map(|outcome| on("undo", outcome));
    let undo = on("first", "death");
    api.start("w", json!({"first": {}, "undo": undo, "success": success, "end": end, "death": death}));
    api.take("first").ack(Value::Null);
    assert_eq!(states(&api.until_node("w", "end", "running"), EDGES), ["skipped", "running", "skipped"]);
}

#[test]
fn cancel_goes_before_skip_and_skip_before_wait() {
    let api = ApiServer::new();
    let both = json!({"after": [{"node": "stopped", "on": "death"}, "next"]});
    let impatient = json!({"after": ["slow", {"node": "stopped", "on": "death"}]});
    let next = on("stopped", "success");
    api.start("w", json!({"stopped": {}, "slow": {}, "next": next, "both": both, "impatient": impatient}));
    api.take("stopped").cancel();
    let view = api.until_node("w", "stopped", "cancelled");
    assert_eq!(states(&view, ["slow", "both", "impatient"]), ["running", "cancelled", "skipped"]);
}

#[test]
fn node_starts_once_when_all_its_edges_let_it() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}, "b": {}, "join": {"after": ["a", "b"]}}));
    api.take("a").ack(json!(1));
    assert_eq!(states(&api.until_node("w", "a", "succeeded"), ["join"]), ["held"]);
    api.take("b").ack(json!([2]));
    let join = api.take("join");
    assert_eq!(join.payload(), &json!({"a": 1, "b": [2]}));
    join.ack(json!("done"));
    api.until_state("w", "succeeded");
    assert!(api.jobs("default", "ready").is_empty());
    assert_eq!(api.get("/workflows/w/nodes/join/results")["results"], json!(["done"]));
}

#[test]
fn workflow_may_have_1000_nodes_10000_edges_64_queues_and_4_mib() {
    let api = ApiServer::new();
    // Each of the nodes from n100 on waits for all nodes before n100.
    let dense = |n: usize| json!({"after": (0..100).filter(|_| n >= 100).map(|n| format!("n{n}")).collect::<Value>()});
    let spread = |n: usize| json!({"queue": format!("q{n}")});
    let heavy = |_| json!({"payload": "x".repeat(MIB)});
    api.start("nodes", numbered(1_000, |_| json!({})));
    refusal(&api, numbered(1_001, |_| json!({})));
    api.start("edges", numbered(200, dense));
    refusal(&api, numbered(201, dense));
    api.start("queues", numbered(64, spread));
    refusal(&api, numbered(65, spread));
    api.start("bytes", numbered(3, heavy));
    refusal(&api, numbered(5, heavy));
    refusal(&api, json!({}));
}

#[test]
fn cycles_and_unknown_nodes_are_refused_with_their_names() {
    let api = ApiServer::new();
    let cycle = json!({"free": {}, "hen": {"after": ["egg"]}, "egg": {"after": ["hen"]}});
    assert_mentions(&refusal(&api, cycle), &["hen", "egg"]);
    assert_mentions(&refusal(&api, json!({"itself": {"after": ["itself"]}})), &["itself"]);
    assert_mentions(&refusal(&api, json!({"free": {}, "ship": {"after": ["pakc"]}})), &["ship", "pakc"]);
    assert!(api.fetch(json!({"wait_ms": 0})).is_empty(), "a refused workflow has started a node");
}

#[test]
fn name_of_a_kept_workflow_is_answered_with_duplicate() {
    let api = ApiServer::new();
    let first = api.start("order-42", json!({"a": {}}));
    api.take("a").ack(Value::Null);
    api.until_state("order-42", "succeeded");
    let again = api.answer("POST /workflows", &workflow("order-42", json!({"other": {}})));
    assert_eq!(
        (again.status, again.json()),
        (200, json!({"id": first["id"], "name": "order-42", "duplicate": true}))
    );
    assert!(api.jobs("default", "ready").is_empty());
    api.refused("POST /workflows", &workflow("order/42", json!({"a": {}})), "invalid");
}

#[test]
fn workflows_without_a_name_are_listed_by_their_ids_newest_first() {
    let api = ApiServer::new();
    let ids = [(); 3].map(|()| {
        api.advance(1);
        api.ok("POST /workflows", &json!({"nodes": {"a": {"kind": "a"}}}))["id"].clone()
    });
    let first = api.get("/workflows?limit=2");
    let second = api.get(&format!("/workflows?limit=2&cursor={}", text(&first["next"])));
    let listed = [&second["workflows"][0], &first["workflows"][1], &first["workflows"][0]];
    assert_eq!(listed.map(|workflow| workflow["name"].clone()), ids);
}

#[test]
fn node_has_every_option_of_a_job_except_id_and_unique() {
    let api = ApiServer::new();
    refusal(&api, json!({"a": {"id": "5f0c2f0e-0d3a-4f6e-9a51-0d6f0f3a7b11"}}));
    refusal(&api, json!({"a": {"unique": {"key": "k"}}}));
    let options =
        json!({"priority": 5, "max_attempts": 7, "timeout_ms": 9_000, "tags": ["vip"], "group": "acme"});
    let mut later = options.clone();
    later["after"] = json!(["a"]);
    api.start("w", json!({"a": {}, "later": later}));
    api.take("a").ack(Value::Null);
    let job = api.take("later").view();
    for (key, value) in options.as_object().unwrap() {
        assert_eq!(&job[key], value, "{key}");
    }
}

#[test]
fn delay_and_expiry_count_from_the_start_of_the_node() {
    let api = ApiServer::new();
    api.start(
        "w",
        json!({"a": {}, "b": {"after": ["a"], "delay_ms": HOUR_MS, "expires_in_ms": 2 * HOUR_MS}}),
    );
    api.advance(DAY_MS);
    api.take("a").ack(Value::Null);
    api.until_node("w", "b", "running");
    let (job, now) = (api.get(&api.job_of("w", "b")), api.get("/test/clock")["now_ms"].as_u64().unwrap());
    assert_eq!([&job["run_at"], &job["expires_at"]], [now + HOUR_MS, now + 2 * HOUR_MS]);
}

#[test]
fn node_gets_the_result_before_it_unless_it_has_a_payload() {
    let api = ApiServer::new();
    let label = json!([{"node": "a", "as": "label"}]);
    let nodes = json!({
        "a": {}, "bare": {"after": ["a"]}, "own": {"after": ["a"], "payload": [1]},
        "null": {"after": ["a"], "payload": null}, "field": {"after": label},
        "merged": {"after": label, "payload": {"to": "ada", "label": "replaced"}},
    });
    api.start("w", nodes);
    let first = api.take("a");
    assert_eq!(first.payload(), &Value::Null);
    first.ack(json!({"n": 7}));
    assert_eq!(api.take("bare").payload(), &json!({"n": 7}));
    assert_eq!(api.take("own").payload(), &json!([1]));
    assert_eq!(api.take("null").payload(), &Value::Null);
    assert_eq!(api.take("field").payload(), &json!({"label": {"n": 7}}));
    assert_eq!(api.take("merged").payload(), &json!({"to": "ada", "label": {"n": 7}}));
    refusal(&api, json!({"a": {}, "list": {"after": label, "payload": [1]}}));
}

#[test]
fn dead_job_gives_null_or_over_a_death_edge_its_id_and_error() {
    let api = three_edges();
    let first = api.take("first");
    first.die("out of paper");
    assert_eq!(api.take("end").payload(), &Value::Null);
    let death = api.take("death");
    assert_eq!(death.payload()["id"], first.job["id"]);
    assert_mentions(text(&death.payload()["error"]), &["out of paper"]);
}

#[test]
fn node_with_an_input_over_4_mib_is_dead_without_a_job_and_says_why() {
    let api = ApiServer::new();
    let mut nodes = numbered(5, |_| json!({"kind": "part"}));
    nodes["fits"] = json!({"after": ["n0", "n1", "n2", "n3"]});
    nodes["all"] = json!({"after": ["n0", "n1", "n2", "n3", "n4"]});
    nodes["alarm"] = on("all", "death");
    api.start("w", nodes);
    let result = json!("x".repeat(1_000_000));
    (0..5).for_each(|_| api.take("part").ack(result.clone()));
    let fits = api.take("fits");
    assert!(fits.payload()["n3"] == result);
    fits.ack(Value::Null);
    api.take("alarm").ack(Value::Null);
    let view = api.until_state("w", "dead");
    assert_eq!(node(&view, "all")["job"], Value::Null);
    assert_mentions(text(&node(&view, "all")["reason"]), &["4 MiB"]);
    assert_mentions(&api.refused("POST /workflows/w/retry", &Value::Null, "conflict"), &["all:", "4 MiB"]);
}

#[test]
fn node_that_waits_for_both_the_success_and_the_death_of_another_is_refused() {
    let both = json!({"after": ["a", {"node": "a", "on": "death"}]});
    let body = windlass_tests::api::workflow("w", json!({"a": {}, "b": both}));
    assert_mentions(&ApiServer::new().refused("POST /workflows", &body, "invalid"), &["\"b\"", "both"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_an_input_that_is_not_json_is_dead_without_a_job_and_says_why() {
    use windlass_core::job::Payload;
    use windlass_worker::{RawPayload, Verdict, Worker};

    let api = ApiServer::new();
    api.start("w", json!({"scan": {}, "file": {"after": [{"node": "scan", "as": "image"}]}}));
    let scan = |_: RawPayload| async {
        Verdict::Done(Some(Payload { content_type: "image/png".to_owned(), data: b"\x89PNG"[..].into() }))
    };
    let _worker = Worker::builder(api.server.address()).handle("scan", scan).build().start().unwrap();
    let view = api.until_state("w", "dead");
    assert_eq!(states(&view, ["scan", "file"]), ["succeeded", "dead"]);
    assert_eq!(node(&view, "file")["job"], Value::Null);
    assert_mentions(text(&node(&view, "file")["reason"]), &["JSON"]);
}

#[test]
fn dead_node_goes_before_a_cancelled_one_in_the_state_of_the_workflow() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}, "b": {}}));
    api.take("a").die("broken");
    api.take("b").cancel();
    assert_eq!(api.until_node("w", "b", "cancelled")["state"], "dead");
}

#[test]
fn retried_job_lets_waiting_nodes_go_on_but_repeats_none_behind_end_and_death() {
    let api = three_edges();
    let first = api.take("first");
    first.die("once");
    api.take("end").ack(Value::Null);
    api.take("death").ack(Value::Null);
    api.until_state("w", "dead");
    api.post(&format!("{}/retry", first.path()));
    api.until_state("w", "running");
    api.take("first").die("twice");
    api.until_state("w", "dead");
    api.post(&format!("{}/retry", first.path()));
    api.take("first").ack(json!(3));
    let success = api.take("success");
    assert_eq!(success.payload(), 3);
    success.ack(Value::Null);
    assert_eq!(states(&api.until_state("w", "succeeded"), EDGES), ["succeeded"; 3]);
    assert!(api.jobs("default", "ready").is_empty());
}

#[test]
fn retry_of_a_workflow_retries_all_its_dead_jobs_and_no_others() {
    let api = ApiServer::new();
    api.running_job("stranger", json!({})).die("broken");
    api.start("w", json!({"a": {}, "b": {"queue": "depot"}, "batch": {"batch": {}}}));
    api.add("w", "batch", 0..2);
    api.post("/workflows/w/nodes/batch/close");
    let jobs = [("default", "a"), ("depot", "b"), ("default", "member"), ("default", "member")];
    jobs.iter().for_each(|(queue, kind)| api.take_from(queue, kind).die("broken"));
    api.until_state("w", "dead");
    assert_eq!(api.post("/workflows/w/retry")["count"], 4);
    jobs.iter().for_each(|(queue, kind)| api.take_from(queue, kind).ack(Value::Null));
    api.until_state("w", "succeeded");
    assert_eq!(api.jobs("default", "dead").len(), 1);
}

#[test]
fn deleted_dead_job_counts_as_cancelled() {
    let api = ApiServer::new();
    for (name, delete_all) in [("one", false), ("all", true)] {
        api.start(name, json!({"a": {}, "b": {"after": ["a"]}}));
        let job = api.take("a");
        job.die("broken");
        api.until_state(name, "dead");
        let route = if delete_all {
            "POST /queues/default/dead/delete".to_owned()
        } else {
            format!("DELETE {}", job.path())
        };
        api.ok(&route, &Value::Null);
        assert_eq!(states(&api.until_state(name, "cancelled"), ["a", "b"]), ["cancelled"; 2]);
    }
}

#[test]
fn expired_job_becomes_dead_and_can_be_retried() {
    let api = ApiServer::new();
    let delayed = json!({"delay_ms": HOUR_MS - 1, "expires_in_ms": HOUR_MS});
    api.start("w", json!({"ready": {"expires_in_ms": HOUR_MS}, "delayed": delayed}));
    api.advance(2 * HOUR_MS);
    let view = api.until_state("w", "dead");
    assert_eq!(states(&view, ["ready", "delayed"]), ["dead"; 2]);
    assert_mentions(text(&node(&view, "ready")["reason"]), &["expired"]);
    assert_eq!(api.post("/workflows/w/retry")["count"], 2);
    api.take("ready").ack(Value::Null);
    api.take("delayed").ack(Value::Null);
    api.until_state("w", "succeeded");
}

#[test]
fn cancelled_job_of_a_workflow_cannot_be_retried() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}, "kept": {"retention_ms": DAY_MS}}));
    for name in ["a", "kept"] {
        let job = api.job_of("w", name);
        api.post(&format!("{job}/cancel"));
        assert_mentions(&api.refused(&format!("POST {job}/retry"), &Value::Null, "conflict"), &["workflow"]);
    }
}

#[test]
fn cancel_is_final_cancels_the_jobs_and_leaves_dead_jobs() {
    let api = ApiServer::new();
    let nodes = json!({
        "dead": {}, "busy": {}, "waiting": {}, "later": {"delay_ms": DAY_MS},
        "next": on("busy", "success"), "cleanup": on("waiting", "end"),
    });
    api.start("w", nodes);
    let (dead, busy) = (api.take("dead"), api.take("busy"));
    dead.die("broken");
    api.until_node("w", "dead", "dead");
    let waiting = ["waiting", "later"].map(|name| api.job_of("w", name));
    assert_eq!(states(&api.post("/workflows/w/cancel"), ["next", "cleanup"]), ["cancelled"; 2]);
    for job in waiting {
        api.until(&job, |job| job["state"] == "cancelled");
    }
    api.until(&busy.path(), |job| job["cancel_requested"] == true);
    busy.ack(Value::Null);
    api.catch_up();
    let view = api.post("/workflows/w/cancel");
    assert_eq!((text(&view["state"]), states(&view, ["next", "cleanup"])), ("cancelled", ["cancelled"; 2]));
    assert!(api.jobs("default", "ready").is_empty());
    assert_eq!(dead.view()["state"], "dead");
    api.refused("POST /workflows/w/retry", &Value::Null, "conflict");
}

#[test]
fn queue_cannot_be_deleted_while_an_unfinished_workflow_names_it() {
    let api = ApiServer::new();
    api.ok("POST /jobs", &json!({"kind": "other", "queue": "depot"}));
    api.start("order-42", json!({"a": {}, "b": {"queue": "depot", "after": ["a"]}}));
    assert_mentions(&api.refused("DELETE /queues/depot", &Value::Null, "conflict"), &["order-42"]);
    api.take("a").die("broken");
    api.until_state("order-42", "dead");
    api.refused("DELETE /queues/depot", &Value::Null, "conflict");
    assert_eq!(api.jobs("depot", "ready").len(), 1);
    api.post("/workflows/order-42/retry");
    api.take("a").ack(Value::Null);
    api.take_from("depot", "b").ack(Value::Null);
    api.until_state("order-42", "succeeded");
    api.ok("DELETE /queues/depot", &Value::Null);
}

#[test]
fn temporary_queue_is_refused_in_a_workflow() {
    let api = ApiServer::new();
    api.ok("PUT /subscriptions/fleeting", &json!({"topics": ["#"], "expires_ms": HOUR_MS}));
    api.start("open", json!({"batch": {"batch": {}}}));
    let start = workflow("w", json!({"a": {}, "b": {"queue": "fleeting", "after": ["a"]}}));
    let addition = json!({"jobs": [{"kind": "k", "queue": "fleeting"}]});
    for (route, body) in [("POST /workflows", start), ("POST /workflows/open/nodes/batch/jobs", addition)] {
        let answer = api.answer(route, &body);
        assert!([409, 422].contains(&answer.status), "{answer:?}");
        assert_mentions(&answer.body, &["fleeting", "temporary"]);
    }
}

#[test]
fn finished_workflow_is_kept_for_its_retention_and_a_dead_one_until_somebody_acts() {
    let api = ApiServer::new();
    let is_gone = |body: &Value| body["code"] == "not_found";
    api.ok(
        "POST /workflows",
        &json!({"name": "brief", "retention_ms": DAY_MS - 1, "nodes": {"a": {"kind": "a"}}}),
    );
    api.take("a").ack(Value::Null);
    api.until_state("brief", "succeeded");
    for (name, end) in [("succeeded", "ack"), ("cancelled", "cancelled"), ("dead", "dead")] {
        api.start(name, json!({"a": {}}));
        match end {
            "ack" => api.take("a").ack(Value::Null),
            outcome => _ = api.take("a").report("fail", json!({"error": "e", "outcome": outcome})),
        }
        api.until_state(name, name);
    }
    api.advance(DAY_MS - 1);
    api.until("/workflows/brief", is_gone);
    assert_eq!(api.get("/workflows")["workflows"].as_array().unwrap().len(), 3);
    api.advance(365 * DAY_MS);
    api.until("/workflows/succeeded", is_gone);
    api.until("/workflows/cancelled", is_gone);
    assert_eq!(api.get("/workflows/dead")["state"], "dead");
    assert_eq!(api.start("succeeded", json!({"a": {}}))["duplicate"], false);
}
