//! These tests cover the commands for failures, alerts, annotations and copies of jobs.

use serde_json::json;
use windlass_tests::wait::until_blocking;

use crate::cli::support::{Server, TIMEOUT};

/// Runs shell commands that fail with the same error apart from a number, and returns the id of the last job.
fn fail_three_jobs(server: &Server) -> String {
    let worker = server.worker(&[]);
    let fail = |n: u32| {
        let command = json!(format!("echo 'OSError: disk {n} is full' >&2; exit 3")).to_string();
        let job =
            server.run(&["job", "enqueue", "shell", "--payload", &command, "--max-attempts", "1", "--json"]);
        job.ok().json()["id"].as_str().expect("an id").to_owned()
    };
    let [.., last] = [1, 2, 3].map(fail);
    until_blocking("three jobs are dead", TIMEOUT, || {
        (server.run(&["failure", "list", "--json"]).ok().json()["failures"][0]["dead"] == 3).then_some(())
    });
    worker.stop();
    last
}

#[test]
fn failure_is_listed_shown_and_retried() {
    let server = Server::start();
    fail_three_jobs(&server);
    let failure = server.run(&["failure", "list", "--json"]).ok().json()["failures"][0].clone();
    let (id, error) = (failure["id"].as_str().expect("an id"), failure["error"].as_str().expect("a text"));
    for command in [&["failure", "list"][..], &["top", "--once"]] {
        let out = server.run(command).ok().out;
        assert!(out.contains(error), "{out}");
    }
    assert!(server.run(&["failure", "get", id]).ok().out.contains("is full"));
    assert!(server.run(&["failure", "get", "0123456789abcdef"]).fails(3).err.contains("no failure"));
    assert!(server.run(&["failure", "retry", id]).fails(2).err.contains("--yes"));
    server.run(&["failure", "retry", id, "--yes"]).ok();
    assert_eq!(
        server.run(&["queue", "get", "default", "--json"]).ok().json()["status"]["queue"]["counts"]["ready"],
        3
    );
    let alerts = server.run(&["alert", "list"]).ok().out;
    assert!(alerts.contains("no worker takes jobs from queue default"), "{alerts}");
    server.run(&["annotation", "add", "deploy 1.4.2"]).ok();
    server.run(&["annotation", "add", " "]).fails(2);
}

#[test]
fn repeated_copy_of_a_job_makes_one_job_with_the_changes() {
    let server = Server::start();
    let id = fail_three_jobs(&server);
    let copy = || {
        server
            .run(&["job", "copy", &id, "--to", "slow", "--payload", "\"true\"", "--delete", "--json"])
            .ok()
            .json()
    };
    let made = copy()["id"].clone();
    assert_eq!(copy()["id"], made);
    let job = server.run(&["job", "get", made.as_str().expect("an id"), "--json"]).ok().json();
    assert_eq!(
        (&job["queue"], &job["kind"], &job["max_attempts"]),
        (&json!("slow"), &json!("shell"), &json!(1))
    );
    server.run(&["job", "get", &id]).fails(3);
}
