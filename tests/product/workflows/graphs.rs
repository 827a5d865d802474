//! Tests the rules of graphs: edges, inputs, states, retries, cancellation and retention.

use serde_json::{Value, json};
use windlass_tests::api::{node, text, workflow};

use super::{DAY_MS, HOUR_MS, MIB, Site, assert_mentions, on, states};

const EDGES: [&str; 3] = ["success", "end", "death"];

/// Starts the workflow `w`, in which one node waits for each outcome of the node `first`.
fn three_edges() -> Site {
    let site = Site::new();
    let [success, end, death] = EDGES.map(|outcome| on("first", outcome));
    site.start("w", json!({"first": {}, "success": success, "end": end, "death": death}));
    site
}

/// Checks that a workflow is refused as invalid or too large and is not stored. Returns the message.
#[track_caller]
fn refusal(site: &Site, nodes: Value) -> String {
    let answer = site.answer("POST /workflows", &workflow("refused", nodes));
    assert!([413, 422].contains(&answer.status), "{} {:.300}", answer.status, answer.body);
    site.refused("GET /workflows/refused", &Value::Null, "not_found");
    text(&answer.json()["detail"]).to_owned()
}

fn numbered(count: usize, node: impl Fn(usize) -> Value) -> Value {
    Value::Object((0..count).map(|number| (format!("n{number}"), node(number))).collect())
}

#[test]
fn held_node_is_in_no_queue_and_says_what_it_waits_for() {
    let site = three_edges();
    let view = site.get("/workflows/w");
    assert_eq!(view["state"], "running");
    assert_eq!(states(&view, EDGES), ["held"; 3]);
    assert_mentions(text(&node(&view, "end")["reason"]), &["first"]);
    assert_eq!(node(&view, "end")["job"], Value::Null);
    assert_eq!(site.fetch(json!({"count": 10})).len(), 1);
}

#[test]
fn job_that_waits_for_its_next_attempt_has_not_ended() {
    let site = three_edges();
    site.take("first").report("fail", json!({"error": "busy", "retry_in_ms": HOUR_MS}));
    site.catch_up();
    let view = site.get("/workflows/w");
    assert_eq!(states(&view, ["first", "success", "end", "death"]), ["running", "held", "held", "held"]);
}

#[test]
fn success_starts_the_edges_success_and_end_and_skips_death() {
    let site = three_edges();
    site.take("first").ack(json!(1));
    assert_eq!(states(&site.until_node("w", "end", "running"), EDGES), ["running", "running", "skipped"]);
    site.take("success").ack(Value::Null);
    site.refused("GET /workflows/w/wait?timeout_ms=1", &Value::Null, "timeout");
    site.take("end").ack(Value::Null);
    assert_eq!(site.get("/workflows/w/wait?timeout_ms=40000")["state"], "succeeded");
    site.refused("POST /workflows/w/cancel", &Value::Null, "conflict");
}

#[test]
fn death_starts_the_edges_end_and_death_and_holds_success() {
    let site = three_edges();
    site.take("first").die("out of paper");
    let view = site.until_node("w", "end", "running");
    assert_eq!(states(&view, EDGES), ["held", "running", "running"]);
    assert_eq!(view["state"], "running", "a workflow runs while one of its nodes does");
    site.take("end").ack(Value::Null);
    site.take("death").ack(Value::Null);
    assert_mentions(text(&node(&site.until_state("w", "dead"), "first")["reason"]), &["out of paper"]);
    let listed = site.get("/workflows?state=dead");
    assert_mentions(text(&listed["workflows"][0]["reason"]), &["first", "out of paper"]);
}

#[test]
fn cancelled_job_cancels_the_edge_success_starts_end_and_skips_death() {
    let site = three_edges();
    site.post(&format!("{}/cancel", site.job_of("w", "first")));
    assert_eq!(states(&site.until_node("w", "end", "running"), EDGES), ["cancelled", "running", "skipped"]);
    site.take("end").ack(Value::Null);
    site.until_state("w", "cancelled");
}

#[test]
fn skipped_node_starts_the_edge_end_and_skips_the_others() {
    let site = Site::new();
    let [success, end, death] = EDGES.map(|outcome| on("undo", outcome));
    let undo = on("first", "death");
    site.start("w", json!({"first": {}, "undo": undo, "success": success, "end": end, "death": death}));
    site.take("first").ack(Value::Null);
    assert_eq!(states(&site.until_node("w", "end", "running"), EDGES), ["skipped", "running", "skipped"]);
}

#[test]
fn cancel_goes_before_skip_and_skip_before_wait() {
    let site = Site::new();
    let both = json!({"after": [{"node": "stopped", "on": "death"}, "next"]});
    let impatient = json!({"after": ["slow", {"node": "stopped", "on": "death"}]});
    let next = on("stopped", "success");
    site.start("w", json!({"stopped": {}, "slow": {}, "next": next, "both": both, "impatient": impatient}));
    site.take("stopped").cancel();
    let view = site.until_node("w", "stopped", "cancelled");
    assert_eq!(states(&view, ["slow", "both", "impatient"]), ["running", "cancelled", "skipped"]);
}

#[test]
fn node_starts_once_when_all_its_edges_let_it() {
    let site = Site::new();
    site.start("w", json!({"a": {}, "b": {}, "join": {"after": ["a", "b"]}}));
    site.take("a").ack(json!(1));
    assert_eq!(states(&site.until_node("w", "a", "succeeded"), ["join"]), ["held"]);
    site.take("b").ack(json!([2]));
    let join = site.take("join");
    assert_eq!(join.payload(), &json!({"a": 1, "b": [2]}));
    join.ack(json!("done"));
    site.until_state("w", "succeeded");
    assert!(site.jobs("default", "ready").is_empty());
    assert_eq!(site.get("/workflows/w/nodes/join/results")["results"], json!(["done"]));
}

#[test]
fn workflow_may_have_1000_nodes_10000_edges_64_queues_and_4_mib() {
    let site = Site::new();
    // Each of the nodes from n100 on waits for all nodes before n100.
    let dense = |n: usize| json!({"after": (0..100).filter(|_| n >= 100).map(|n| format!("n{n}")).collect::<Value>()});
    let spread = |n: usize| json!({"queue": format!("q{n}")});
    let heavy = |_| json!({"payload": "x".repeat(MIB)});
    site.start("nodes", numbered(1_000, |_| json!({})));
    refusal(&site, numbered(1_001, |_| json!({})));
    site.start("edges", numbered(200, dense));
    refusal(&site, numbered(201, dense));
    site.start("queues", numbered(64, spread));
    refusal(&site, numbered(65, spread));
    site.start("bytes", numbered(3, heavy));
    refusal(&site, numbered(5, heavy));
    refusal(&site, json!({}));
}

#[test]
fn cycles_and_unknown_nodes_are_refused_with_their_names() {
    let site = Site::new();
    let cycle = json!({"free": {}, "hen": {"after": ["egg"]}, "egg": {"after": ["hen"]}});
    assert_mentions(&refusal(&site, cycle), &["hen", "egg"]);
    assert_mentions(&refusal(&site, json!({"itself": {"after": ["itself"]}})), &["itself"]);
    assert_mentions(&refusal(&site, json!({"free": {}, "ship": {"after": ["pakc"]}})), &["ship", "pakc"]);
    assert!(site.fetch(json!({"wait_ms": 0})).is_empty(), "a refused workflow has started a node");
}

#[test]
fn name_of_a_kept_workflow_is_answered_with_duplicate() {
    let site = Site::new();
    let first = site.start("order-42", json!({"a": {}}));
    site.take("a").ack(Value::Null);
    site.until_state("order-42", "succeeded");
    let again = site.answer("POST /workflows", &workflow("order-42", json!({"other": {}})));
    assert_eq!(
        (again.status, again.json()),
        (200, json!({"id": first["id"], "name": "order-42", "duplicate": true}))
    );
    assert!(site.jobs("default", "ready").is_empty());
    site.refused("POST /workflows", &workflow("order/42", json!({"a": {}})), "invalid");
}

#[test]
fn workflows_without_a_name_are_listed_by_their_ids_newest_first() {
    let site = Site::new();
    let ids = [(); 3].map(|()| {
        site.advance(1);
        site.ok("POST /workflows", &json!({"nodes": {"a": {"kind": "a"}}}))["id"].clone()
    });
    let first = site.get("/workflows?limit=2");
    let second = site.get(&format!("/workflows?limit=2&cursor={}", text(&first["next"])));
    let listed = [&second["workflows"][0], &first["workflows"][1], &first["workflows"][0]];
    assert_eq!(listed.map(|workflow| workflow["name"].clone()), ids);
}

#[test]
fn node_has_every_option_of_a_job_except_id_and_unique() {
    let site = Site::new();
    refusal(&site, json!({"a": {"id": "5f0c2f0e-0d3a-4f6e-9a51-0d6f0f3a7b11"}}));
    refusal(&site, json!({"a": {"unique": {"key": "k"}}}));
    let options =
        json!({"priority": 5, "max_attempts": 7, "timeout_ms": 9_000, "tags": ["vip"], "group": "acme"});
    let mut later = options.clone();
    later["after"] = json!(["a"]);
    site.start("w", json!({"a": {}, "later": later}));
    site.take("a").ack(Value::Null);
    let job = site.take("later").view();
    for (key, value) in options.as_object().unwrap() {
        assert_eq!(&job[key], value, "{key}");
    }
}

#[test]
fn delay_and_expiry_count_from_the_start_of_the_node() {
    let site = Site::new();
    site.start(
        "w",
        json!({"a": {}, "b": {"after": ["a"], "delay_ms": HOUR_MS, "expires_in_ms": 2 * HOUR_MS}}),
    );
    site.advance(DAY_MS);
    site.take("a").ack(Value::Null);
    site.until_node("w", "b", "running");
    let (job, now) = (site.get(&site.job_of("w", "b")), site.get("/test/clock")["now_ms"].as_u64().unwrap());
    assert_eq!([&job["run_at"], &job["expires_at"]], [now + HOUR_MS, now + 2 * HOUR_MS]);
}

#[test]
fn node_gets_the_result_before_it_unless_it_has_a_payload() {
    let site = Site::new();
    let label = json!([{"node": "a", "as": "label"}]);
    let nodes = json!({
        "a": {}, "bare": {"after": ["a"]}, "own": {"after": ["a"], "payload": [1]},
        "null": {"after": ["a"], "payload": null}, "field": {"after": label},
        "merged": {"after": label, "payload": {"to": "ada", "label": "replaced"}},
    });
    site.start("w", nodes);
    let first = site.take("a");
    assert_eq!(first.payload(), &Value::Null);
    first.ack(json!({"n": 7}));
    assert_eq!(site.take("bare").payload(), &json!({"n": 7}));
    assert_eq!(site.take("own").payload(), &json!([1]));
    assert_eq!(site.take("null").payload(), &Value::Null);
    assert_eq!(site.take("field").payload(), &json!({"label": {"n": 7}}));
    assert_eq!(site.take("merged").payload(), &json!({"to": "ada", "label": {"n": 7}}));
    refusal(&site, json!({"a": {}, "list": {"after": label, "payload": [1]}}));
}

#[test]
fn dead_job_gives_null_or_over_a_death_edge_its_id_and_error() {
    let site = three_edges();
    let first = site.take("first");
    first.die("out of paper");
    assert_eq!(site.take("end").payload(), &Value::Null);
    let death = site.take("death");
    assert_eq!(death.payload()["id"], first.job["id"]);
    assert_mentions(text(&death.payload()["error"]), &["out of paper"]);
}

#[test]
fn node_with_an_input_over_4_mib_is_dead_without_a_job_and_says_why() {
    let site = Site::new();
    let mut nodes = numbered(5, |_| json!({"kind": "part"}));
    nodes["fits"] = json!({"after": ["n0", "n1", "n2", "n3"]});
    nodes["all"] = json!({"after": ["n0", "n1", "n2", "n3", "n4"]});
    nodes["alarm"] = on("all", "death");
    site.start("w", nodes);
    let result = json!("x".repeat(1_000_000));
    (0..5).for_each(|_| site.take("part").ack(result.clone()));
    let fits = site.take("fits");
    assert!(fits.payload()["n3"] == result);
    fits.ack(Value::Null);
    site.take("alarm").ack(Value::Null);
    let view = site.until_state("w", "dead");
    assert_eq!(node(&view, "all")["job"], Value::Null);
    assert_mentions(text(&node(&view, "all")["reason"]), &["4 MiB"]);
    assert_mentions(&site.refused("POST /workflows/w/retry", &Value::Null, "conflict"), &["all:", "4 MiB"]);
}

#[test]
fn node_that_waits_for_both_the_success_and_the_death_of_another_is_refused() {
    let both = json!({"after": ["a", {"node": "a", "on": "death"}]});
    let body = windlass_tests::api::workflow("w", json!({"a": {}, "b": both}));
    assert_mentions(&Site::new().refused("POST /workflows", &body, "invalid"), &["\"b\"", "both"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_an_input_that_is_not_json_is_dead_without_a_job_and_says_why() {
    use windlass_core::job::Payload;
    use windlass_worker::{RawPayload, Verdict, Worker};

    let site = Site::new();
    site.start("w", json!({"scan": {}, "file": {"after": [{"node": "scan", "as": "image"}]}}));
    let scan = |_: RawPayload| async {
        Verdict::Done(Some(Payload { content_type: "image/png".to_owned(), data: b"\x89PNG"[..].into() }))
    };
    let _worker = Worker::builder(site.server.address()).handle("scan", scan).build().start().unwrap();
    let view = site.until_state("w", "dead");
    assert_eq!(states(&view, ["scan", "file"]), ["succeeded", "dead"]);
    assert_eq!(node(&view, "file")["job"], Value::Null);
    assert_mentions(text(&node(&view, "file")["reason"]), &["JSON"]);
}

#[test]
fn dead_node_goes_before_a_cancelled_one_in_the_state_of_the_workflow() {
    let site = Site::new();
    site.start("w", json!({"a": {}, "b": {}}));
    site.take("a").die("broken");
    site.take("b").cancel();
    assert_eq!(site.until_node("w", "b", "cancelled")["state"], "dead");
}

#[test]
fn retried_job_lets_waiting_nodes_go_on_but_repeats_none_behind_end_and_death() {
    let site = three_edges();
    let first = site.take("first");
    first.die("once");
    site.take("end").ack(Value::Null);
    site.take("death").ack(Value::Null);
    site.until_state("w", "dead");
    site.post(&format!("{}/retry", first.path()));
    site.until_state("w", "running");
    site.take("first").die("twice");
    site.until_state("w", "dead");
    site.post(&format!("{}/retry", first.path()));
    site.take("first").ack(json!(3));
    let success = site.take("success");
    assert_eq!(success.payload(), 3);
    success.ack(Value::Null);
    assert_eq!(states(&site.until_state("w", "succeeded"), EDGES), ["succeeded"; 3]);
    assert!(site.jobs("default", "ready").is_empty());
}

#[test]
fn retry_of_a_workflow_retries_all_its_dead_jobs_and_no_others() {
    let site = Site::new();
    site.running_job("stranger", json!({})).die("broken");
    site.start("w", json!({"a": {}, "b": {"queue": "depot"}, "batch": {"batch": {}}}));
    site.add("w", "batch", 0..2);
    site.post("/workflows/w/nodes/batch/close");
    let jobs = [("default", "a"), ("depot", "b"), ("default", "member"), ("default", "member")];
    jobs.iter().for_each(|(queue, kind)| site.take_from(queue, kind).die("broken"));
    site.until_state("w", "dead");
    assert_eq!(site.post("/workflows/w/retry")["count"], 4);
    jobs.iter().for_each(|(queue, kind)| site.take_from(queue, kind).ack(Value::Null));
    site.until_state("w", "succeeded");
    assert_eq!(site.jobs("default", "dead").len(), 1);
}

#[test]
fn deleted_dead_job_counts_as_cancelled() {
    let site = Site::new();
    for (name, delete_all) in [("one", false), ("all", true)] {
        site.start(name, json!({"a": {}, "b": {"after": ["a"]}}));
        let job = site.take("a");
        job.die("broken");
        site.until_state(name, "dead");
        let route = if delete_all {
            "POST /queues/default/dead/delete".to_owned()
        } else {
            format!("DELETE {}", job.path())
        };
        site.ok(&route, &Value::Null);
        assert_eq!(states(&site.until_state(name, "cancelled"), ["a", "b"]), ["cancelled"; 2]);
    }
}

#[test]
fn expired_job_becomes_dead_and_can_be_retried() {
    let site = Site::new();
    let delayed = json!({"delay_ms": HOUR_MS - 1, "expires_in_ms": HOUR_MS});
    site.start("w", json!({"ready": {"expires_in_ms": HOUR_MS}, "delayed": delayed}));
    site.advance(2 * HOUR_MS);
    let view = site.until_state("w", "dead");
    assert_eq!(states(&view, ["ready", "delayed"]), ["dead"; 2]);
    assert_mentions(text(&node(&view, "ready")["reason"]), &["expired"]);
    assert_eq!(site.post("/workflows/w/retry")["count"], 2);
    site.take("ready").ack(Value::Null);
    site.take("delayed").ack(Value::Null);
    site.until_state("w", "succeeded");
}

#[test]
fn cancelled_job_of_a_workflow_cannot_be_retried() {
    let site = Site::new();
    site.start("w", json!({"a": {}, "kept": {"retention_ms": DAY_MS}}));
    for name in ["a", "kept"] {
        let job = site.job_of("w", name);
        site.post(&format!("{job}/cancel"));
        assert_mentions(&site.refused(&format!("POST {job}/retry"), &Value::Null, "conflict"), &["workflow"]);
    }
}

#[test]
fn cancel_is_final_cancels_the_jobs_and_leaves_dead_jobs() {
    let site = Site::new();
    let nodes = json!({
        "dead": {}, "busy": {}, "waiting": {}, "later": {"delay_ms": DAY_MS},
        "next": on("busy", "success"), "cleanup": on("waiting", "end"),
    });
    site.start("w", nodes);
    let (dead, busy) = (site.take("dead"), site.take("busy"));
    dead.die("broken");
    site.until_node("w", "dead", "dead");
    let waiting = ["waiting", "later"].map(|name| site.job_of("w", name));
    assert_eq!(states(&site.post("/workflows/w/cancel"), ["next", "cleanup"]), ["cancelled"; 2]);
    for job in waiting {
        site.until(&job, |job| job["state"] == "cancelled");
    }
    site.until(&busy.path(), |job| job["cancel_requested"] == true);
    busy.ack(Value::Null);
    site.catch_up();
    let view = site.post("/workflows/w/cancel");
    assert_eq!((text(&view["state"]), states(&view, ["next", "cleanup"])), ("cancelled", ["cancelled"; 2]));
    assert!(site.jobs("default", "ready").is_empty());
    assert_eq!(dead.view()["state"], "dead");
    site.refused("POST /workflows/w/retry", &Value::Null, "conflict");
}

#[test]
fn queue_cannot_be_deleted_while_an_unfinished_workflow_names_it() {
    let site = Site::new();
    site.ok("POST /jobs", &json!({"kind": "other", "queue": "depot"}));
    site.start("order-42", json!({"a": {}, "b": {"queue": "depot", "after": ["a"]}}));
    assert_mentions(&site.refused("DELETE /queues/depot", &Value::Null, "conflict"), &["order-42"]);
    site.take("a").die("broken");
    site.until_state("order-42", "dead");
    site.refused("DELETE /queues/depot", &Value::Null, "conflict");
    assert_eq!(site.jobs("depot", "ready").len(), 1);
    site.post("/workflows/order-42/retry");
    site.take("a").ack(Value::Null);
    site.take_from("depot", "b").ack(Value::Null);
    site.until_state("order-42", "succeeded");
    site.ok("DELETE /queues/depot", &Value::Null);
}

#[test]
fn temporary_queue_is_refused_in_a_workflow() {
    let site = Site::new();
    site.ok("PUT /subscriptions/fleeting", &json!({"topics": ["#"], "expires_ms": HOUR_MS}));
    site.start("open", json!({"batch": {"batch": {}}}));
    let start = workflow("w", json!({"a": {}, "b": {"queue": "fleeting", "after": ["a"]}}));
    let addition = json!({"jobs": [{"kind": "k", "queue": "fleeting"}]});
    for (route, body) in [("POST /workflows", start), ("POST /workflows/open/nodes/batch/jobs", addition)] {
        let answer = site.answer(route, &body);
        assert!([409, 422].contains(&answer.status), "{answer:?}");
        assert_mentions(&answer.body, &["fleeting", "temporary"]);
    }
}

#[test]
fn finished_workflow_is_kept_for_its_retention_and_a_dead_one_until_somebody_acts() {
    let site = Site::new();
    let is_gone = |body: &Value| body["code"] == "not_found";
    site.ok(
        "POST /workflows",
        &json!({"name": "brief", "retention_ms": DAY_MS - 1, "nodes": {"a": {"kind": "a"}}}),
    );
    site.take("a").ack(Value::Null);
    site.until_state("brief", "succeeded");
    for (name, end) in [("succeeded", "ack"), ("cancelled", "cancelled"), ("dead", "dead")] {
        site.start(name, json!({"a": {}}));
        match end {
            "ack" => site.take("a").ack(Value::Null),
            outcome => _ = site.take("a").report("fail", json!({"error": "e", "outcome": outcome})),
        }
        site.until_state(name, name);
    }
    site.advance(DAY_MS - 1);
    site.until("/workflows/brief", is_gone);
    assert_eq!(site.get("/workflows")["workflows"].as_array().unwrap().len(), 3);
    site.advance(365 * DAY_MS);
    site.until("/workflows/succeeded", is_gone);
    site.until("/workflows/cancelled", is_gone);
    assert_eq!(site.get("/workflows/dead")["state"], "dead");
    assert_eq!(site.start("succeeded", json!({"a": {}}))["duplicate"], false);
}
