//! These tests cover deleting queues, the explanations for waiting jobs, and the handling of common mistakes.

use serde_json::json;
use windlass_tests::http;
use windlass_tests::wait::until_blocking;

use crate::cli::support::{Server, TIMEOUT};

#[test]
fn deleting_a_queue_with_jobs_needs_confirmation_and_is_permanent() {
    let mut server = Server::start();
    for _ in 0..3 {
        server.run(&["job", "enqueue", "k", "--queue", "old"]).ok();
    }
    let output = server.run(&["queue", "delete", "old"]).fails(2);
    assert!(output.err.contains("3 jobs") && output.err.contains("--yes"), "{}", output.err);
    let output = server.run(&["queue", "delete", "old", "--yes"]).ok();
    assert_eq!(output.out, "queue old deleted, with 3 jobs\n");
    assert_eq!(server.run(&["queue", "list", "--json"]).ok().json(), json!([]));
    server.run(&["queue", "delete", "old"]).fails(3);
    server.kill_and_restart();
    assert_eq!(server.run(&["queue", "list", "--json"]).ok().json(), json!([]));

    // The name can be reused, and deletion works the same way over HTTP.
    server.run(&["job", "enqueue", "k", "--queue", "old"]).ok();
    assert_eq!(server.run(&["queue", "list", "--json"]).ok().json()[0]["counts"]["ready"], 1);
    let at = server.process.address("http").parse().expect("an address");
    let delete = |path: &str| http::send(at, "DELETE", path, &[], b"").expect("an answer");
    let refused = delete("/api/v1/queues/old?if_empty=true");
    assert_eq!(refused.status, 409, "{}", refused.body);
    assert!(refused.body.contains("has 1 job"), "{}", refused.body);
    assert_eq!(delete("/api/v1/queues/old").json(), json!({ "count": 1 }));
    assert_eq!(delete("/api/v1/queues/old").status, 404);
    let audit = server.run(&["audit", "--json"]).ok().out;
    assert!(audit.contains("queue.delete"), "{audit}");
}

#[test]
fn length_limits_are_set_beside_other_limits_and_a_purge_keeps_them() {
    let server = Server::start();
    let limits = |flags: &[&str]| server.run(&[&["queue", "limits", "mail"], flags].concat());
    let enqueue = || server.run(&["job", "enqueue", "k", "--queue", "mail"]);
    limits(&["--max-length", "1"]).ok();
    let output = limits(&["--max-bytes", "1 GiB", "--at-once", "5"]).ok();
    assert!(output.out.contains("at most 1 job may wait; 0 waiting"), "{}", output.out);
    enqueue().ok();
    let output = enqueue().fails(4);
    assert!(output.err.contains("is full: its max_length is 1") && output.err.contains("--max-length"));

    let output = server.run(&["queue", "purge", "mail"]).fails(2);
    assert!(output.err.contains("1 job waiting") && output.err.contains("--yes"), "{}", output.err);
    assert_eq!(
        server.run(&["queue", "purge", "mail", "--yes"]).ok().out,
        "queue mail purged, 1 job deleted\n"
    );
    server.run(&["queue", "purge", "nowhere", "--yes"]).fails(3);
    let shown = limits(&["--json"]).ok().json();
    let shown = ["at_once", "max_length", "max_bytes", "length"].map(|key| shown[key].as_u64());
    assert_eq!(shown, [5, 1, 1 << 30, 0].map(Some));
    assert!(limits(&["--off", "--json"]).ok().json()["max_length"].is_null());
    let audit = server.run(&["audit", "--json"]).ok().out;
    assert!(audit.contains("queue.purge") && audit.contains("max_length 1"), "{audit}");
}

/// A worker that served a deleted queue also serves a new queue of the same name. Running jobs are only
/// deleted with `--running`.
#[test]
fn worker_serves_a_queue_that_was_deleted_and_created_again() {
    let server = Server::start();
    let _worker = server.worker(&["--queues", "img"]);
    let run = |line: &str| {
        ["job", "enqueue", "shell", "-q", "img", "--payload", line, "--wait=60s"].map(str::to_owned)
    };
    let works = |line: &str| {
        let args = run(line);
        server.run(&args.iter().map(String::as_str).collect::<Vec<_>>()).ok().out
    };
    assert_eq!(works("\"echo one\""), "one\n");
    server.run(&["queue", "delete", "img", "--yes"]).ok();
    assert_eq!(works("\"echo two\""), "two\n");
    server.run(&["job", "enqueue", "shell", "-q", "img", "--payload", "\"sleep 600\""]).ok();
    let running = || server.run(&["queue", "list", "--json"]).ok().json()[0]["counts"]["running"] == 1;
    until_blocking("the job runs", TIMEOUT, || running().then_some(()));
    let output = server.run(&["queue", "delete", "img", "--yes"]).fails(4);
    assert!(output.err.contains("queue img has 1 job running"), "{}", output.err);
    let output = server.run(&["queue", "delete", "img", "--yes", "--running"]).ok();
    assert_eq!(output.out, "queue img deleted, with 1 job\n");
    assert_eq!(works("\"echo three\""), "three\n");

    // Deleting a stored result needs confirmation, like deleting a waiting job.
    let output = server.run(&["queue", "delete", "img"]).fails(2);
    assert!(output.err.contains("queue img has 1 job in its history"), "{}", output.err);
    server.run(&["queue", "delete", "img", "--yes"]).ok();
    let kept = ["--payload", "\"echo kept\"", "--retention", "1h", "--wait=60s"];
    server.run(&[&["job", "enqueue", "shell", "-q", "img"], &kept[..]].concat()).ok();
    let output = server.run(&["queue", "delete", "img"]).fails(2);
    assert!(output.err.contains("queue img has 1 job") && output.err.contains("--yes"), "{}", output.err);
}

/// Fetching from a queue that does not exist creates it only for the duration of the fetch.
#[test]
fn fetching_from_a_nonexistent_queue_does_not_create_it_permanently() {
    let mut server = Server::start();
    let worker = server.worker(&["--queues", "defualt"]);
    until_blocking("the queue is listed", TIMEOUT, || {
        server.run(&["queue", "list"]).ok().out.contains("defualt").then_some(())
    });
    drop(worker);
    server.kill_and_restart();
    assert_eq!(server.run(&["queue", "list", "--json"]).ok().json(), json!([]));
}

#[test]
#[ignore = "long"]
fn job_wait_explains_why_a_job_is_not_running() {
    let server = Server::start();
    let output = server.run(&["job", "enqueue", "k", "-q", "nobody", "--wait=3s"]);
    assert_eq!(output.code, 1, "{}", output.err);
    assert!(output.err.contains("is waiting: no worker takes jobs from queue nobody"), "{}", output.err);
    let jobs = server.run(&["job", "list", "--json"]).ok().json();
    let id = jobs["jobs"][0]["id"].as_str().expect("an id").to_owned();
    assert!(server.run(&["job", "get", &id]).ok().out.contains("no worker takes jobs from queue nobody"));
    server.run(&["queue", "pause", "nobody"]).ok();
    let output = server.run(&["job", "wait", &id, "--timeout", "3s"]);
    assert!(output.err.contains("is waiting: queue nobody is paused"), "{}", output.err);
    let delayed = server.run(&["job", "enqueue", "k", "-q", "nobody", "--delay", "1h", "--json"]).ok().json();
    let delayed = server.run(&["job", "get", delayed["id"].as_str().expect("an id")]).ok();
    assert!(delayed.out.contains("queue nobody is paused"), "{}", delayed.out);
    let _worker = server.worker(&["--queues", "nobody"]);
    server.run(&["queue", "resume", "nobody"]).ok();
    let job =
        server.run(&["job", "enqueue", "shell", "-q", "nobody", "--payload", "\"true\"", "--wait=60s"]).ok();
    assert!(!job.err.contains("is waiting:"), "{}", job.err);
}

#[test]
fn error_names_the_correct_port_if_a_client_connects_to_the_wrong_port() {
    let server = Server::start();
    let http = server.process.address("http");
    let output = server.run(&["queue", "list", "--server", &http]).fails(5);
    assert!(
        output.err.contains("this is the HTTP port; the native one is 7421 by default"),
        "{}",
        output.err
    );
    let native = server.native().parse().expect("an address");
    let answer = http::send(native, "GET", "/api/v1/queues", &[], b"").expect("an HTTP response");
    assert_eq!(answer.status, 400);
    assert!(answer.body.contains("HTTP is on 7420 by default"), "{}", answer.body);
}

#[test]
fn bulk_list_marks_a_dry_run() {
    let server = Server::start();
    server.run(&["job", "enqueue", "a"]).ok();
    server.run(&["bulk", "delete", "kind:a", "--dry-run"]).ok();
    let list = server.run(&["bulk", "list"]).ok().out;
    assert!(list.contains("dry run, 1 job matched"), "{list}");
}

#[test]
fn schedule_show_prints_the_job_and_its_options() {
    let server = Server::start();
    let add = [
        "schedule",
        "add",
        "full",
        "--every",
        "5m",
        "--kind",
        "shell",
        "--payload",
        "\"echo hi\"",
        "--priority",
        "5",
    ];
    let made = server
        .run(&[&add[..], &["--tag", "a", "--backoff", "fixed:5s", "--max-attempts", "3"]].concat())
        .ok();
    assert!(made.out.contains("echo hi"), "{}", made.out);
    let shown = server.run(&["schedule", "show", "full"]).ok().out;
    for part in ["echo hi", "priority    5", "tags        a", "fixed:5s", "at most 3"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    let output = server.run(&["schedule", "show", "full", "--json"]).ok().json();
    let at = server.process.address("http").parse().expect("an address");
    let answer = http::send(at, "GET", "/api/v1/schedules/full", &[], b"").expect("an answer");
    assert_eq!(output, answer.json(), "the command line prints the same JSON as the API");
    assert_eq!((&output["payload"], &output["tags"]), (&json!("echo hi"), &json!(["a"])));
}

#[test]
fn enqueue_accepts_negative_numbers_and_byte_order_marks_but_not_far_future_times() {
    let server = Server::start();
    server.run(&["job", "enqueue", "k", "--payload", "-5"]).ok();
    std::fs::write(server.dir.path().join("marked"), "\u{feff}{\"kind\":\"k\"}\n").expect("a file");
    server.run(&["job", "enqueue", "--batch", "marked"]).ok();
    server.run(&["job", "enqueue", "k", "--payload", "@marked"]).ok();
    let jobs = server.run(&["job", "list", "--json"]).ok().json();
    let payloads: Vec<_> =
        jobs["jobs"].as_array().expect("jobs").iter().map(|job| job["payload"].clone()).collect();
    assert!(payloads.contains(&json!(-5)) && payloads.contains(&json!({"kind": "k"})), "{payloads:?}");
    let output = server.run(&["job", "enqueue", "k", "--run-at", "2099-12-31T00:00:00Z"]).fails(2);
    assert!(
        output.err.contains("ten years at most") && output.err.contains("the latest allowed time is 20"),
        "{}",
        output.err
    );
}

#[test]
fn command_processes_all_arguments_and_exits_with_the_code_of_the_first_failure() {
    let server = Server::start();
    let id = server.run(&["job", "enqueue", "k", "--queue", "mail"]).ok().out.trim().to_owned();
    for verb in ["pause", "resume"] {
        let output = server.run(&["queue", verb, "misspelt", "mail", "unknown"]);
        assert_eq!(output.code, 3);
        assert_eq!(output.out, format!("queue mail {verb}d\n"));
        assert!(output.err.contains("misspelt") && output.err.contains("unknown"), "{}", output.err);
    }
    let missing = "01890a5d-ac96-774b-bcce-b302099a8057";
    // The second cancellation is refused, which alone would give exit code 4. The exit code comes from the
    // first failure instead.
    let output = server.run(&["job", "cancel", missing, &id, &id]);
    assert_eq!((output.code, output.out), (3, format!("{id} cancelled\n")));
    let output = server.run(&["job", "wait", missing, &id]);
    assert!(output.code == 3 && output.err.contains(&format!("job {id}: cancelled")), "{}", output.err);
    let output = server.run(&["queue", "delete", "--yes", "misspelt", "mail"]).fails(3);
    assert!(output.out.starts_with("queue mail deleted"), "{}", output.out);
}

#[test]
fn none_removes_one_limit_and_keeps_the_other() {
    let server = Server::start();
    for scope in ["a", "b --kind k", "c --group g"] {
        for (removed, expected) in [("--rate", [true, false]), ("--at-once", [false, true])] {
            let set = |flags: &str| {
                let line = format!("--json queue limits {scope} {flags}");
                server.run(&line.split(' ').collect::<Vec<_>>()).ok().out
            };
            set("--at-once 4711 --rate 8153/1s");
            let shown = set(&format!("{removed} none"));
            assert_eq!(["4711", "8153"].map(|limit| shown.contains(limit)), expected, "{shown}");
        }
    }
}
