//! Tests what workflows and steps leave in the store and in backups.

use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use windlass_core::store::keys::region;
use windlass_scheduler::store::{self, StoreConfig};
use windlass_tests::api::{Api, TIMEOUT, text, workflow};
use windlass_tests::process::{Server, binary};
use windlass_tests::wait::until_blocking;

use super::{Site, counts, members, on};

/// Copies the store of the running server, and returns the copy's directory.
pub(crate) fn back_up(site: &Site) -> PathBuf {
    let copy = site.dir.path().join("copy");
    // There is no earlier copy the first time.
    let _ = std::fs::remove_dir_all(&copy);
    let output =
        Command::new(binary()).arg("backup").arg(&copy).args(["--server", &site.server.address()]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    copy
}

/// Returns the keys of workflows and steps.
fn stored_keys(site: &Site) -> Vec<String> {
    let store = store::open(&StoreConfig::sled(back_up(site))).expect("the backup opens");
    let mut keys = Vec::new();
    let mut collect = |key: &[u8], _| {
        keys.push(key.escape_ascii().to_string());
        true
    };
    store.scan(&[region::WORKFLOWS], &[region::STEPS + 1], &mut collect).expect("the backup is readable");
    keys
}

#[test]
fn backup_of_unfinished_work_is_restored_and_finishes() {
    let site = Site::with(&[]);
    let join = json!({"queue": "depot", "after": ["done", "asleep", "batch"]});
    site.start("w", json!({"done": {}, "asleep": {}, "batch": {"batch": {"results": true}}, "join": join}));
    let add = |api: &Api| {
        api.send("POST /workflows/w/nodes/batch/jobs", &[("Idempotency-Key", "k")], &members(0..2))
    };
    add(&site).unwrap();
    let asleep = site.take("asleep");
    asleep.save("account", json!(7));
    asleep.wait("confirmed", None);
    site.take("member").ack(json!("a"));
    site.take("done").ack(json!("early"));

    let restored = Server::start(&back_up(&site), &["--require-store"]).unwrap();
    let api = Api::new(restored.http);
    assert_eq!(add(&api).unwrap().json(), json!({"total": 2, "duplicate": true}));
    api.take("member").ack(json!("b"));
    api.post("/workflows/w/nodes/batch/close");
    api.ok(&format!("POST {}/signals/confirmed", asleep.path()), &json!("ada"));
    let asleep = api.take("asleep");
    assert_eq!(asleep.steps(), json!({"account": ["saved", 7], "confirmed": ["signalled", "ada"]}));
    asleep.ack(json!("late"));
    let join = api.take_from("depot", "join");
    assert_eq!(join.payload(), &json!({"done": "early", "asleep": "late", "batch": ["a", "b"]}));
    join.ack(Value::Null);
    assert_eq!(counts(&api.until_state("w", "succeeded"), "batch"), [2, 2, 0, 0]);
}

#[test]
fn output_is_in_a_backup_and_is_deleted_with_its_job() {
    let site = Site::with(&[]);
    let job = site.running_job("k", json!({}));
    job.report("output", json!({"events": [{"value": "a"}]}));
    job.ack(Value::Null);
    let restored = Server::start(&back_up(&site), &["--require-store"]).unwrap();
    assert_eq!(Api::new(restored.http).get(&format!("{}/output", job.path()))["events"][0]["value"], "a");
    drop(restored);
    assert_eq!(stored_keys(&site).len(), 2);
    site.ok(&format!("DELETE {}", job.path()), &Value::Null);
    until_blocking("the output is deleted", TIMEOUT, || stored_keys(&site).is_empty().then_some(()));
}

/// Ends workflows in every way. Each is deleted a second after its end.
fn end_workflows(site: &Site) {
    let start = |name: &str, nodes: Value| {
        let mut body = workflow(name, nodes);
        body["retention_ms"] = json!(1_000);
        site.ok("POST /workflows", &body);
        site.send(
            &format!("POST /workflows/{name}/nodes/batch/jobs"),
            &[("Idempotency-Key", "k")],
            &members([0]),
        )
        .expect("an answer");
    };
    let nodes = json!({"batch": {"batch": {"results": true}}, "next": on("batch", "success"), "undo": on("batch", "death")});
    start("succeeds", nodes.clone());
    site.post("/workflows/succeeds/nodes/batch/close");
    site.take("member").ack(json!(1));
    site.take("next").ack(json!(2));
    start("dies", nodes.clone());
    site.post("/workflows/dies/nodes/batch/close");
    site.take("member").die("broken");
    site.take("undo").ack(Value::Null);
    site.post("/queues/default/dead/delete");
    start("cancelled", nodes);
    site.post("/workflows/cancelled/cancel");

    let parent = site.running_job("parent", json!({}));
    let link = parent.with_lease(json!({"job": parent.job["id"], "step": "all", "node": "a"}));
    site.ok(
        "POST /workflows",
        &json!({"parent": link, "retention_ms": 1_000, "nodes": {"a": {"kind": "child"}}}),
    );
    parent.wait("all", None);
    site.take("child").ack(json!(1));
    site.take("parent").ack(Value::Null);
}

/// Removes jobs with steps in every way.
fn end_jobs(site: &Site) {
    let with_steps = |queue: &str, retention_ms: Option<u64>| {
        site.ok("POST /jobs", &json!({"kind": "k", "queue": queue, "retention_ms": retention_ms}));
        let job = site.take_from(queue, "k");
        job.save("account", json!(7));
        job.signal("early", &json!(1));
        job
    };
    with_steps("ends", None).ack(Value::Null);
    with_steps("ends", Some(1)).ack(Value::Null);
    with_steps("ends", None).cancel();
    for (queue, route) in [
        ("cancel", "POST {job}/cancel"),
        ("delete", "DELETE {job}"),
        ("purge", "POST /queues/purge/purge"),
        ("gone", "DELETE /queues/gone"),
    ] {
        let job = with_steps(queue, None);
        job.wait("confirmed", None);
        site.ok(&route.replace("{job}", &job.path()), &Value::Null);
    }
    with_steps("dead", None).die("broken");
    site.post("/queues/dead/dead/delete");
    with_steps("aged", None).die("broken");
    site.ok("PUT /queues/aged/retention", &json!({"dead_ms": 1}));
    let expiring = site.ok("POST /jobs", &json!({"kind": "k", "queue": "expires", "expires_in_ms": 500}));
    // On a busy machine the job may have expired already, and the signal is refused.
    let _ = site.answer(&format!("POST /jobs/{}/signals/early", text(&expiring["id"])), &json!(1));
}

#[test]
fn deleted_workflows_and_jobs_leave_no_key() {
    let site = Site::with(&[]);
    site.start("kept", json!({"kept": {"queue": "kept"}}));
    let job = site.take_from("kept", "kept");
    job.save("account", json!(7));
    let kept = stored_keys(&site);
    assert!(['8', '9'].iter().all(|region| kept.iter().any(|key| key.starts_with(*region))), "{kept:?}");
    end_workflows(&site);
    end_jobs(&site);
    site.until("/workflows", |page| page["workflows"].as_array().is_some_and(|all| all.len() == 1));
    let started = std::time::Instant::now();
    loop {
        let keys = stored_keys(&site);
        if keys == kept {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "expected {kept:#?}, found {keys:#?}");
    }
}
