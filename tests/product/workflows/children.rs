//! Tests that each child is added once, can be repaired, and is cancelled without a scan of its queue.

use serde_json::{Value, json};
use windlass_tests::api::text;

use super::parents::{children, suspended_parent};
use super::{DAY_MS, Site, assert_mentions, counts, members};

#[test]
fn jobs_at_offsets_are_added_once_however_the_requests_are_split() {
    let site = Site::new();
    for (name, key) in [("whole", None), ("keyed", Some(("Idempotency-Key", "k")))] {
        site.start(name, json!({"b": {"batch": {}}}));
        let put = |jobs: std::ops::Range<u64>| {
            let route = format!("PUT /workflows/{name}/nodes/b/jobs/{}", jobs.start);
            site.send(&route, key.as_slice(), &members(jobs)).unwrap().status
        };
        assert_eq!([0..4, 5..6, 0..2, 2..8, 0..10, 0..10].map(put), [200, 409, 200, 200, 200, 200]);
        let jobs = site.fetch(json!({"queues": ["default"], "count": 99}));
        assert_eq!(Value::from_iter(jobs.iter().map(|job| job.payload().clone())), Value::from_iter(0..10));
    }
}

#[test]
fn parent_with_other_children_is_refused_and_its_signal_has_the_digest() {
    let site = Site::new();
    let parent = site.running_job("parent", json!({}));
    let with = |digest: &str| {
        let mut body = children(&parent, "success");
        body["parent"]["digest"] = json!(digest);
        body
    };
    let name = text(&site.ok("POST /workflows", &with("abc"))["id"]).to_owned();
    assert_mentions(&site.refused("POST /workflows", &with("cab"), "conflict"), &["same jobs"]);
    site.post(&format!("/workflows/{name}/nodes/jobs/close"));
    site.catch_up();
    assert_eq!(parent.wait("thumbs", None)["value"], json!({"result": [], "digest": "abc"}));
}

#[test]
fn dead_child_runs_when_it_is_retried_after_its_parent_has_ended_or_was_cancelled() {
    let site = Site::new();
    for on in ["end", "success"] {
        let (parent, name) = suspended_parent(&site, on);
        site.take("member").ack(json!(1));
        site.take("member").die("bad row");
        match on {
            "end" => site.take("parent").ack(Value::Null),
            _ => _ = site.post(&format!("{}/cancel", parent.path())),
        }
        site.catch_up();
        assert_eq!(
            (&site.get(&format!("/workflows/{name}"))["state"], &site.get("/workflow-counts")["stalled"]),
            (&json!("dead"), &json!(0))
        );
        site.post("/queues/default/dead/retry");
        site.advance(60_000);
        site.take("member").ack(json!(2));
        site.until(&format!("/workflows/{name}"), |view| counts(view, "jobs") == [2, 2, 0, 0]);
        let _ = site.answer(&format!("DELETE {}", parent.path()), &Value::Null);
    }
    site.advance(2 * DAY_MS);
    assert_eq!(site.get("/workflows")["workflows"], json!([]));
}

#[test]
fn reset_of_the_wait_lets_the_parent_start_new_children() {
    let site = Site::new();
    let (parent, name) = suspended_parent(&site, "success");
    let reset = format!("DELETE {}/signals/thumbs", parent.path());
    assert_mentions(&site.refused(&reset, &Value::Null, "conflict"), &["is running"]);
    (0..2).for_each(|_| site.take("member").cancel());
    site.take("parent").die("a child was cancelled");
    site.catch_up();
    site.ok(&reset, &Value::Null);
    site.post(&format!("{}/retry", parent.path()));
    let started = site.ok("POST /workflows", &children(&site.take("parent"), "success"));
    assert!(started["duplicate"] == false && started["id"] != name.as_str());
}

#[test]
fn reset_of_a_loop_lets_its_turns_start_new_children() {
    let site = Site::new();
    let start = |parent: &_| {
        let mut body = children(parent, "success");
        body["parent"]["step"] = json!("thumbs@pages:1");
        site.ok("POST /workflows", &body)
    };
    let parent = site.running_job("parent", json!({}));
    parent.save("pages", json!({"turn": 1}));
    let name = text(&start(&parent)["id"]).to_owned();
    site.add(&name, "jobs", [1]);
    site.post(&format!("/workflows/{name}/nodes/jobs/close"));
    parent.wait("thumbs@pages:1", None);
    let reset = format!("DELETE {}/steps/pages", parent.path());
    assert_mentions(&site.refused(&reset, &Value::Null, "conflict"), &["is running"]);
    site.take("member").ack(Value::Null);
    site.take("parent").die("the file was wrong");
    site.catch_up();
    site.ok(&reset, &Value::Null);
    site.post(&format!("{}/retry", parent.path()));
    let parent = site.take("parent");
    assert_eq!((parent.steps(), &start(&parent)["duplicate"]), (json!({}), &json!(false)));
}

#[test]
fn grandchild_is_refused_in_the_ordered_group_of_its_grandparent() {
    let site = Site::new();
    site.ok("PUT /queues/default/groups", &json!({"groups": "o", "in_order": true}));
    let top = site.running_job("top", json!({"group": "o"}));
    let first = text(&site.ok("POST /workflows", &children(&top, "success"))["id"]).to_owned();
    site.add(&first, "jobs", [1]);
    let second = site.ok("POST /workflows", &children(&site.take("member"), "success"));
    let route = format!("POST /workflows/{}/nodes/jobs/jobs", text(&second["id"]));
    let refusal = site.refused(&route, &json!([{"kind": "leaf", "group": "o"}]), "invalid");
    assert_mentions(&refusal, &["group o", text(&top.job["id"])]);
}

#[test]
fn parents_that_wait_for_children_in_each_others_ordered_group_raise_an_alert() {
    let site = Site::new();
    site.ok("PUT /queues/default/groups", &json!({"groups": "*", "in_order": true}));
    let parents = ["a", "b"].map(|group| site.running_job(group, json!({"group": group})));
    for (parent, group) in parents.iter().zip(["b", "a"]) {
        let started = site.ok("POST /workflows", &children(parent, "success"));
        let batch = format!("/workflows/{}/nodes/jobs", text(&started["id"]));
        site.ok(&format!("POST {batch}/jobs"), &json!([{"kind": "leaf", "group": group}]));
        site.post(&format!("{batch}/close"));
        parent.wait("thumbs", None);
    }
    site.catch_up();
    assert_mentions(&site.get("/alerts").to_string(), &["blocked in group a", "blocked in group b"]);
}

#[test]
fn large_batch_is_cancelled_whether_its_queue_is_longer_or_shorter() {
    let site = Site::new();
    for others in [0, 2_000] {
        let name = format!("w{others}");
        (others > 0).then(|| site.ok("POST /jobs/batch", &members(0..others)));
        site.start(&name, json!({"b": {"batch": {}}}));
        [0..700, 700..1_400, 1_400..1_500].into_iter().for_each(|part| _ = site.add(&name, "b", part));
        site.post(&format!("/workflows/{name}/cancel"));
        site.until(&format!("/workflows/{name}"), |view| counts(view, "b") == [1_500, 0, 0, 1_500]);
        assert_eq!(site.get("/queues/default")["queue"]["counts"]["ready"].as_u64().unwrap_or(0), others);
    }
}

/// Prints what the server reads from its files while it cancels a batch of one job.
#[test]
#[ignore = "a measurement"]
fn manual_reads_to_cancel_a_batch_beside_other_jobs() {
    for others in [0, 200_000] {
        let mut site = Site::with(&[]);
        (0..others / 5_000)
            .for_each(|_| drop(site.ok("POST /jobs/batch", &json!(vec![json!({"kind": "k"}); 5_000]))));
        site.start("w", json!({"b": {"batch": {}}}));
        site.add("w", "b", 0..1);
        // A checkpoint would add its own reads.
        std::thread::sleep(std::time::Duration::from_secs(5));
        let path = format!("/proc/{}/io", site.server.process().pid());
        let reads = || -> u64 {
            let text = std::fs::read_to_string(&path).unwrap();
            text.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap()
        };
        let before = reads();
        site.post("/workflows/w/cancel");
        site.until("/workflows/w", |view| view.to_string().contains(r#""cancelled":1"#));
        println!("beside {others} jobs: {} reads", reads() - before);
        assert!(reads() - before < 100);
    }
}
