//! Tests that each child is added once, can be repaired, and is cancelled without a scan of its queue.

use serde_json::{Value, json};
use windlass_tests::api::text;

use super::parents::{children, suspended_parent};
use super::{ApiServer, DAY_MS, assert_mentions, counts, members};

#[test]
fn jobs_at_offsets_are_added_once_however_the_requests_are_split() {
    let api = ApiServer::new();
    for (name, key) in [("whole", None), ("keyed", Some(("Idempotency-Key", "k")))] {
        api.start(name, json!({"b": {"batch": {}}}));
        let put = |jobs: std::ops::Range<u64>| {
            let route = format!("PUT /workflows/{name}/nodes/b/jobs/{}", jobs.start);
            api.send(&route, key.as_slice(), &members(jobs)).unwrap().status
        };
        assert_eq!([0..4, 5..6, 0..2, 2..8, 0..10, 0..10].map(put), [200, 409, 200, 200, 200, 200]);
        let jobs = api.fetch(json!({"queues": ["default"], "count": 99}));
        assert_eq!(Value::from_iter(jobs.iter().map(|job| job.payload().clone())), Value::from_iter(0..10));
    }
}

#[test]
fn parent_with_other_children_is_refused_and_its_signal_has_the_digest() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    let with = |digest: &str| {
        let mut body = children(&parent, "success");
        body["parent"]["digest"] = json!(digest);
        body
    };
    let name = text(&api.ok("POST /workflows", &with("abc"))["id"]).to_owned();
    assert_mentions(&api.refused("POST /workflows", &with("cab"), "conflict"), &["same jobs"]);
    api.post(&format!("/workflows/{name}/nodes/jobs/close"));
    api.catch_up();
    assert_eq!(parent.wait("thumbs", None)["value"], json!({"result": [], "digest": "abc"}));
}

#[test]
fn dead_child_runs_when_it_is_retried_after_its_parent_has_ended_or_was_cancelled() {
    let api = ApiServer::new();
    for on in ["end", "success"] {
        let (parent, name) = suspended_parent(&api, on);
        api.take("member").ack(json!(1));
        api.take("member").die("bad row");
        match on {
            "end" => api.take("parent").ack(Value::Null),
            _ => _ = api.post(&format!("{}/cancel", parent.path())),
        }
        api.catch_up();
        assert_eq!(
            (&api.get(&format!("/workflows/{name}"))["state"], &api.get("/workflow-counts")["stalled"]),
            (&json!("dead"), &json!(0))
        );
        api.post("/queues/default/dead/retry");
        api.advance(60_000);
        api.take("member").ack(json!(2));
        api.until(&format!("/workflows/{name}"), |view| counts(view, "jobs") == [2, 2, 0, 0]);
        let _ = api.answer(&format!("DELETE {}", parent.path()), &Value::Null);
    }
    api.advance(2 * DAY_MS);
    assert_eq!(api.get("/workflows")["workflows"], json!([]));
}

#[test]
fn reset_of_the_wait_lets_the_parent_start_new_children() {
    let api = ApiServer::new();
    let (parent, name) = suspended_parent(&api, "success");
    let reset = format!("DELETE {}/signals/thumbs", parent.path());
    assert_mentions(&api.refused(&reset, &Value::Null, "conflict"), &["is running"]);
    (0..2).for_each(|_| api.take("member").cancel());
    api.take("parent").die("a child was cancelled");
    api.catch_up();
    api.ok(&reset, &Value::Null);
    api.post(&format!("{}/retry", parent.path()));
    let started = api.ok("POST /workflows", &children(&api.take("parent"), "success"));
    assert!(started["duplicate"] == false && started["id"] != name.as_str());
}

#[test]
fn reset_of_a_loop_lets_its_turns_start_new_children() {
    let api = ApiServer::new();
    let start = |parent: &_| {
        let mut body = children(parent, "success");
        body["parent"]["step"] = json!("thumbs@pages:1");
        api.ok("POST /workflows", &body)
    };
    let parent = api.running_job("parent", json!({}));
    parent.save("pages", json!({"turn": 1}));
    let name = text(&start(&parent)["id"]).to_owned();
    api.add(&name, "jobs", [1]);
    api.post(&format!("/workflows/{name}/nodes/jobs/close"));
    parent.wait("thumbs@pages:1", None);
    let reset = format!("DELETE {}/steps/pages", parent.path());
    assert_mentions(&api.refused(&reset, &Value::Null, "conflict"), &["is running"]);
    api.take("member").ack(Value::Null);
    api.take("parent").die("the file was wrong");
    api.catch_up();
    api.ok(&reset, &Value::Null);
    api.post(&format!("{}/retry", parent.path()));
    let parent = api.take("parent");
    assert_eq!((parent.steps(), &start(&parent)["duplicate"]), (json!({}), &json!(false)));
}

#[test]
fn grandchild_is_refused_in_the_ordered_group_of_its_grandparent() {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/groups", &json!({"groups": "o", "in_order": true}));
    let top = api.running_job("top", json!({"group": "o"}));
    let first = text(&api.ok("POST /workflows", &children(&top, "success"))["id"]).to_owned();
    api.add(&first, "jobs", [1]);
    let second = api.ok("POST /workflows", &children(&api.take("member"), "success"));
    let route = format!("POST /workflows/{}/nodes/jobs/jobs", text(&second["id"]));
    let refusal = api.refused(&route, &json!([{"kind": "leaf", "group": "o"}]), "invalid");
    assert_mentions(&refusal, &["group o", text(&top.job["id"])]);
}

#[test]
fn parents_that_wait_for_children_in_each_others_ordered_group_raise_an_alert() {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/groups", &json!({"groups": "*", "in_order": true}));
    let parents = ["a", "b"].map(|group| api.running_job(group, json!({"group": group})));
    for (parent, group) in parents.iter().zip(["b", "a"]) {
        let started = api.ok("POST /workflows", &children(parent, "success"));
        let batch = format!("/workflows/{}/nodes/jobs", text(&started["id"]));
        api.ok(&format!("POST {batch}/jobs"), &json!([{"kind": "leaf", "group": group}]));
        api.post(&format!("{batch}/close"));
        parent.wait("thumbs", None);
    }
    api.catch_up();
    assert_mentions(&api.get("/alerts").to_string(), &["blocked in group a", "blocked in group b"]);
}

#[test]
fn large_batch_is_cancelled_whether_its_queue_is_longer_or_shorter() {
    let api = ApiServer::new();
    for others in [0, 2_000] {
        let name = format!("w{others}");
        (others > 0).then(|| api.ok("POST /jobs/batch", &members(0..others)));
        api.start(&name, json!({"b": {"batch": {}}}));
        [0..700, 700..1_400, 1_400..1_500].into_iter().for_each(|part| _ = api.add(&name, "b", part));
        api.post(&format!("/workflows/{name}/cancel"));
        api.until(&format!("/workflows/{name}"), |view| counts(view, "b") == [1_500, 0, 0, 1_500]);
        assert_eq!(api.get("/queues/default")["queue"]["counts"]["ready"].as_u64().unwrap_or(0), others);
    }
}

/// Prints what the server reads from its files while it cancels a batch of one job.
#[test]
#[ignore = "a measurement"]
fn manual_reads_to_cancel_a_batch_beside_other_jobs() {
    for others in [0, 200_000] {
        let mut api = ApiServer::with(&[]);
        (0..others / 5_000)
            .for_each(|_| drop(api.ok("POST /jobs/batch", &json!(vec![json!({"kind": "k"}); 5_000]))));
        api.start("w", json!({"b": {"batch": {}}}));
        api.add("w", "b", 0..1);
        // A checkpoint would add its own reads.
        std::thread::sleep(std::time::Duration::from_secs(5));
        let path = format!("/proc/{}/io", api.server.process().pid());
        let reads = || -> u64 {
            let text = std::fs::read_to_string(&path).unwrap();
            text.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap()
        };
        let before = reads();
        api.post("/workflows/w/cancel");
        api.until("/workflows/w", |view| view.to_string().contains(r#""cancelled":1"#));
        println!("beside {others} jobs: {} reads", reads() - before);
        assert!(reads() - before < 100);
    }
}
