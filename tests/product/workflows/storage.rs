//! Tests what workflows and steps leave in the store and in backups.

use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use windlass_core::store::keys::region;
use windlass_scheduler::store::{self, StoreConfig};
use windlass_tests::api::{Api, TIMEOUT, text, workflow};
use windlass_tests::process::{Server, binary};
use windlass_tests::wait::until_blocking;

use super::{ApiServer, counts, members, on};

/// Copies the store of the running server, and returns the copy's directory.
pub(crate) fn back_up(api: &ApiServer) -> PathBuf {
    let copy = api.dir.path().join("copy");
    // There is no earlier copy the first time.
    let _ = std::fs::remove_dir_all(&copy);
    let output =
        Command::new(binary()).arg("backup").arg(&copy).args(["--server", &api.server.address()]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    copy
}

/// Returns the keys of workflows and steps.
fn stored_keys(api: &ApiServer) -> Vec<String> {
    let store = store::open(&StoreConfig::sled(back_up(api))).expect("the backup opens");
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
    let api = ApiServer::with(&[]);
    let join = json!({"queue": "depot", "after": ["done", "asleep", "batch"]});
    api.start("w", json!({"done": {}, "asleep": {}, "batch": {"batch": {"results": true}}, "join": join}));
    let add = |client: &Api| {
        client.send("POST /workflows/w/nodes/batch/jobs", &[("Idempotency-Key", "k")], &members(0..2))
    };
    add(&api).unwrap();
    let asleep = api.take("asleep");
    asleep.save("account", json!(7));
    asleep.wait("confirmed", None);
    api.take("member").ack(json!("a"));
    api.take("done").ack(json!("early"));

    let restored = Server::start(&back_up(&api), &["--require-store"]).unwrap();
    let client = Api::new(restored.http);
    assert_eq!(add(&client).unwrap().json(), json!({"total": 2, "duplicate": true}));
    client.take("member").ack(json!("b"));
    client.post("/workflows/w/nodes/batch/close");
    client.ok(&format!("POST {}/signals/confirmed", asleep.path()), &json!("ada"));
    let asleep = client.take("asleep");
    assert_eq!(asleep.steps(), json!({"account": ["saved", 7], "confirmed": ["signalled", "ada"]}));
    asleep.ack(json!("late"));
    let join = client.take_from("depot", "join");
    assert_eq!(join.payload(), &json!({"done": "early", "asleep": "late", "batch": ["a", "b"]}));
    join.ack(Value::Null);
    assert_eq!(counts(&client.until_state("w", "succeeded"), "batch"), [2, 2, 0, 0]);
}

#[test]
fn output_is_in_a_backup_and_is_deleted_with_its_job() {
    let api = ApiServer::with(&[]);
    let job = api.running_job("k", json!({}));
    job.report("output", json!({"events": [{"value": "a"}]}));
    job.ack(Value::Null);
    let restored = Server::start(&back_up(&api), &["--require-store"]).unwrap();
    assert_eq!(Api::new(restored.http).get(&format!("{}/output", job.path()))["events"][0]["value"], "a");
    drop(restored);
    assert_eq!(stored_keys(&api).len(), 2);
    api.ok(&format!("DELETE {}", job.path()), &Value::Null);
    until_blocking("the output is deleted", TIMEOUT, || stored_keys(&api).is_empty().then_some(()));
}

/// Ends workflows in every way. Each is deleted a second after its end.
fn end_workflows(api: &ApiServer) {
    let start = |name: &str, nodes: Value| {
        let mut body = workflow(name, nodes);
        body["retention_ms"] = json!(1_000);
        api.ok("POST /workflows", &body);
        api.send(
            &format!("POST /workflows/{name}/nodes/batch/jobs"),
            &[("Idempotency-Key", "k")],
            &members([0]),
        )
        .expect("an answer");
    };
    let nodes = json!({"batch": {"batch": {"results": true}}, "next": on("batch", "success"), "undo": on("batch", "death")});
    start("succeeds", nodes.clone());
    api.post("/workflows/succeeds/nodes/batch/close");
    api.take("member").ack(json!(1));
    api.take("next").ack(json!(2));
    start("dies", nodes.clone());
    api.post("/workflows/dies/nodes/batch/close");
    api.take("member").die("broken");
    api.take("undo").ack(Value::Null);
    api.post("/queues/default/dead/delete");
    start("cancelled", nodes);
    api.post("/workflows/cancelled/cancel");

    let parent = api.running_job("parent", json!({}));
    let link = parent.with_lease(json!({"job": parent.job["id"], "step": "all", "node": "a"}));
    api.ok(
        "POST /workflows",
        &json!({"parent": link, "retention_ms": 1_000, "nodes": {"a": {"kind": "child"}}}),
    );
    parent.wait("all", None);
    api.take("child").ack(json!(1));
    api.take("parent").ack(Value::Null);
}

/// Removes jobs with steps in every way.
fn end_jobs(api: &ApiServer) {
    let with_steps = |queue: &str, retention_ms: Option<u64>| {
        api.ok("POST /jobs", &json!({"kind": "k", "queue": queue, "retention_ms": retention_ms}));
        let job = api.take_from(queue, "k");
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
        api.ok(&route.replace("{job}", &job.path()), &Value::Null);
    }
    with_steps("dead", None).die("broken");
    api.post("/queues/dead/dead/delete");
    with_steps("aged", None).die("broken");
    api.ok("PUT /queues/aged/retention", &json!({"dead_ms": 1}));
    let expiring = api.ok("POST /jobs", &json!({"kind": "k", "queue": "expires", "expires_in_ms": 500}));
    // On a busy machine the job may have expired already, and the signal is refused.
    let _ = api.answer(&format!("POST /jobs/{}/signals/early", text(&expiring["id"])), &json!(1));
}

#[test]
fn deleted_workflows_and_jobs_leave_no_key() {
    let api = ApiServer::with(&[]);
    api.start("kept", json!({"kept": {"queue": "kept"}}));
    let job = api.take_from("kept", "kept");
    job.save("account", json!(7));
    let kept = stored_keys(&api);
    assert!(['8', '9'].iter().all(|region| kept.iter().any(|key| key.starts_with(*region))), "{kept:?}");
    end_workflows(&api);
    end_jobs(&api);
    api.until("/workflows", |page| page["workflows"].as_array().is_some_and(|all| all.len() == 1));
    let started = std::time::Instant::now();
    loop {
        let keys = stored_keys(&api);
        if keys == kept {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "expected {kept:#?}, found {keys:#?}");
    }
}
