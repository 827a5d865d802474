//! Tests that a worker's report arrives, whatever its content and even across a server crash, so that
//! finished work is not repeated. Runs the Python and TypeScript workers as processes against a real server.

use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use windlass_tests::process::Process;

use crate::http::clients::{node, python};
use crate::http::support::{ApiServer, LEASE_MS};

/// The timeout for expected events. Only a failing test reaches it.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Runs a test with a worker of each installed language, concurrently.
fn for_each_language(stop_in_s: &str, test: impl Fn(&ApiServer, &str, &mut Process) + Sync) {
    std::thread::scope(|scope| {
        for (language, command) in [("python", python("worker.py")), ("typescript", node("worker.mjs"))] {
            let test = &test;
            scope.spawn(move || {
                let Some((mut command, client)) = command else { return };
                let api = ApiServer::open();
                let mut worker = start_worker(&api, &mut command, &client, stop_in_s);
                test(&api, language, &mut worker);
            });
        }
    });
}

fn start_worker(
    api: &ApiServer,
    command: &mut Command,
    client: &std::path::Path,
    stop_in_s: &str,
) -> Process {
    command.arg(format!("http://{}", api.server.http)).arg(client).args(["default", stop_in_s]);
    Process::spawn(command).expect("the worker starts")
}

fn run(api: &ApiServer, kind: &str, payload: Value) -> String {
    let backoff = json!({"policy": "fixed", "delay_ms": 50});
    api.enqueue(json!({"kind": kind, "payload": payload, "max_attempts": 3, "backoff": backoff}))
}

fn runs(job: &Value) -> usize {
    job["attempts"].as_array().map_or(0, Vec::len)
}

#[test]
fn job_succeeds_without_a_retry_even_if_its_result_cannot_be_stored() {
    for_each_language("1", |api, language, _| {
        let cases = [
            ("large", json!(1_100_000), "bytes"),
            ("large", json!(5_000_000), "more than"),
            ("no json", json!(null), if language == "python" { "ValueError" } else { "BigInt" }),
        ];
        let ids = cases.each_ref().map(|(kind, payload, _)| run(api, kind, payload.clone()));
        for (id, (kind, _, why)) in ids.iter().zip(cases) {
            let job = api.until(id, "succeeded", TIMEOUT);
            assert_eq!((runs(&job), &job["result"]), (1, &json!(null)), "{language}, {kind}");
            let note = job["reason"].as_str().expect("a note");
            assert!(note.contains(why), "{language}, {kind}: {note}");
        }
    });
}

#[test]
fn handler_error_is_reported_even_if_it_has_invalid_text_or_an_unusual_type() {
    for_each_language("1", |api, language, _| {
        let cases = [
            (
                "half a character",
                if language == "python" { "ValueError: cannot read caf" } else { "an emoji: \u{fffd}" },
            ),
            ("exits", if language == "python" { "SystemExit: gone" } else { "cannot be shown" }),
        ];
        for (kind, text) in cases {
            let job = api.until(&run(api, kind, json!(null)), "dead", TIMEOUT);
            assert_eq!((runs(&job), &job["crashes"]), (3, &json!(0)), "{language}, {kind}");
            let error = job["attempts"][0]["error"].as_str().expect("an error");
            let headline = error.lines().next().unwrap_or_default();
            assert!(headline.contains(text), "{language}, {kind}: {error}");
        }
        let dead = api.until(&run(api, "dead with half a character", json!(null)), "dead", TIMEOUT);
        assert_eq!(runs(&dead), 1, "{language}: the job must not be retried");
        let done = api.until(&run(api, "odd progress", json!(null)), "succeeded", TIMEOUT);
        assert_eq!((runs(&done), &done["result"]), (1, &json!("done")), "{language}");
    });
}

#[test]
#[ignore = "long"]
fn job_that_finishes_while_the_server_is_down_is_not_repeated() {
    for (language, command) in [("python", python("worker.py")), ("typescript", node("worker.mjs"))] {
        let Some((mut command, client)) = command else { continue };
        let mut api = ApiServer::open();
        let _worker = start_worker(&api, &mut command, &client, "1");
        let id = run(&api, "sleep", json!([1]));
        api.until(&id, "running", TIMEOUT);
        // Enqueue another job to force a commit, which makes the running job's lease durable.
        api.enqueue(json!({"kind": "other", "delay_ms": 600_000}));
        api.server.kill().expect("the server is killed");
        std::thread::sleep(Duration::from_secs(3));
        api.server.restart().expect("the server restarts");
        let job = api.until(&id, "succeeded", TIMEOUT);
        assert_eq!((runs(&job), &job["result"]), (1, &json!("attempt 1")), "{language}: {job}");
    }
}

/// The first attempt runs past its timeout and the 5 s grace period, and finishes during the second attempt.
#[test]
#[ignore = "long"]
fn timed_out_attempt_that_finishes_late_does_not_affect_the_next_attempt() {
    for_each_language("1", |api, language, _| {
        let timeout_ms = LEASE_MS;
        let backoff = json!({"policy": "fixed", "delay_ms": 50});
        let seconds = json!([timeout_ms as f64 / 1e3 + 5.8, timeout_ms as f64 / 1e3 - 1.5]);
        let id = api.enqueue(
            json!({"kind": "sleep", "payload": seconds, "timeout_ms": timeout_ms, "backoff": backoff}),
        );
        let job = api.until(&id, "succeeded", TIMEOUT);
        assert_eq!((runs(&job), &job["result"]), (2, &json!("attempt 2")), "{language}: {job}");
    });
}

#[test]
#[ignore = "long"]
fn cpu_bound_handler_keeps_its_lease() {
    for_each_language("1", |api, language, _| {
        let seconds = LEASE_MS / 1_000 + 2;
        let job = api.until(&run(api, "compute", json!(seconds)), "succeeded", TIMEOUT);
        assert_eq!(runs(&job), 1, "{language}: {job}");
        assert!(job["result"].as_f64() >= Some(seconds as f64), "{language}: {job}");
    });
}

#[test]
fn stopped_worker_requeues_its_jobs_without_consuming_an_attempt() {
    for_each_language("0.5", |api, language, worker| {
        let id = run(api, "sleep", json!([60]));
        api.until(&id, "running", TIMEOUT);
        worker.signal(Signal::TERM).expect("the worker is running");
        let job = api.until(&id, "ready", TIMEOUT);
        assert_eq!((&job["attempt"], &job["crashes"]), (&json!(0), &json!(0)), "{language}: {job}");
        assert_eq!(job["attempts"][0]["outcome"], "released", "{language}: {job}");
        worker.wait(TIMEOUT).expect("the worker exits");
        assert_eq!(api.workers(), [] as [Value; 0], "{language}");
    });
}

#[test]
fn job_without_a_handler_consumes_no_attempt_and_causes_no_busy_loop() {
    for_each_language("1", |api, language, _| {
        let id = api.enqueue(json!({"kind": "newer than this worker", "max_attempts": 1}));
        let started = std::time::Instant::now();
        let job = loop {
            let job = api.job(&id);
            if job["reason"].as_str().is_some_and(|reason| reason.contains("has a handler for the kind")) {
                break job;
            }
            assert!(started.elapsed() < TIMEOUT, "{language}: {job}");
            std::thread::sleep(Duration::from_millis(10));
        };
        assert_eq!((&job["state"], &job["attempt"]), (&json!("ready"), &json!(0)), "{language}: {job}");
        assert_eq!(runs(&job), 0, "{language}: {job}");
    });
}
