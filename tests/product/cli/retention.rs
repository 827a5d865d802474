//! Tests `windlass queue retention`, and the stored jobs across restarts of the server.

use serde_json::{Value, json};
use windlass_tests::wait::until_blocking;

use crate::cli::support::{Server, TIMEOUT};

fn listed(server: &Server, filter: &str) -> Vec<Value> {
    let jobs = server.run(&["job", "list", filter, "--json"]).ok().json();
    jobs["jobs"].as_array().expect("a list").iter().map(|job| job["payload"].clone()).collect()
}

#[test]
fn finished_jobs_survive_a_restart_until_the_retention_is_shortened() {
    let mut server = Server::start();
    let set = ["queue", "retention", "mail", "--succeeded", "7 days", "--dead", "90d", "--max-bytes", "1GiB"];
    let shown = server.run(&set).ok().out;
    assert!(shown.contains("on disk for 7d") && shown.contains("the limit is 1GiB"), "{shown}");
    let worker = server.worker(&["--queues", "mail"]);
    for line in ["\"echo one\"", "\"echo two\""] {
        server.run(&["job", "enqueue", "shell", "-q", "mail", "--payload", line, "--wait=60s"]).ok();
    }
    drop(worker);
    server.kill_and_restart();
    assert_eq!(listed(&server, "state:succeeded"), [json!("echo two"), json!("echo one")]);
    assert_eq!(listed(&server, "args:one"), [json!("echo one")]);
    let view = server.run(&["queue", "retention", "mail", "--json"]).ok().json();
    assert_eq!([&view["succeeded_ms"], &view["jobs"]], [604_800_000, 2]);

    let view =
        server.run(&["queue", "retention", "mail", "--succeeded", "1ms", "--yes", "--json"]).ok().json();
    assert_eq!(view["dead_ms"], 7_776_000_000_u64);
    until_blocking("the jobs are deleted", TIMEOUT, || {
        listed(&server, "queue:mail").is_empty().then_some(())
    });
    let view = server.run(&["queue", "retention", "mail", "--off", "--expired", "1h", "--json"]).ok().json();
    assert!(view["dead_ms"].is_null() && view["max_bytes"].is_null() && view["expired_ms"] == 3_600_000);
    let audit = server.run(&["audit", "--json"]).ok().out;
    assert!(audit.contains("queue mail: succeeded 7d, dead 90d, size limit 1GiB"), "{audit}");

    server.run(&["queue", "delete", "mail"]).ok();
    server.run(&["job", "enqueue", "k", "-q", "mail"]).ok();
    assert!(server.run(&["queue", "retention", "mail", "--json"]).ok().json()["expired_ms"].is_null());
}

#[test]
fn result_survives_a_restart_by_default_and_a_wait_fails_once_it_is_gone() {
    let mut server = Server::start();
    let worker = server.worker(&["--queues", "mail"]);
    let enqueue =
        ["job", "enqueue", "shell", "-q", "mail", "--payload", "\"echo one\"", "--wait=60s", "--json"];
    let job = server.run(&enqueue).ok().json();
    let id = job["id"].as_str().expect("an id");
    drop(worker);
    server.kill_and_restart();
    assert_eq!(server.run(&["job", "wait", id, "--json"]).ok().json()["result"], job["result"]);
    assert!(server.run(&["queue", "retention", "mail"]).ok().out.contains("on disk for 1d by default"));
    server.run(&["queue", "retention", "mail", "--succeeded", "0s", "--yes"]).ok();
    let gone = server.run(&["job", "wait", id, "--json"]);
    assert!(gone.code == 3 && gone.out.is_empty() && gone.err.contains("result_gone"), "{}", gone.err);
}

#[test]
fn ambiguous_retention_is_refused_and_creates_no_queue() {
    let server = Server::start();
    for (flag, value, advice) in [
        ("--dead", "90", "the unit is missing"),
        ("--dead", "0s", "from 1 ms to ten years"),
        ("--succeeded", "forever", "'default' restores the default"),
        ("--max-bytes", "10", "the unit is missing"),
    ] {
        let output = server.run(&["queue", "retention", "mail", flag, value]);
        assert!(output.code == 2 && output.err.contains(advice), "{}: {}", output.code, output.err);
    }
    server.run(&["queue", "retention", "mail"]).fails(3);
}
