//! Tests that the jobs of HTTP workers pay only for their own failures.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use windlass_tests::http::send;

use crate::http::support::{ApiServer, Job, now};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a fetch that waits for a long time, without reading the response.
fn begin_fetch(api: &ApiServer, agent: &str) -> TcpStream {
    let (mut stream, body) =
        (TcpStream::connect(api.server.http).expect("the server listens"), r#"{"wait_ms":50000}"#);
    let head = format!(
        "POST /api/v1/fetch HTTP/1.1\r\nHost: localhost\r\nUser-Agent: {agent}\r\nContent-Length: {}",
        body.len()
    );
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).expect("the request is sent");
    stream
}

fn wait_for(what: &str, is_done: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_done() {
        assert!(begun.elapsed() < TIMEOUT, "{what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn has_waiting_fetch(api: &ApiServer) -> bool {
    api.workers().iter().any(|worker| worker["free_slots"] == 1)
}

/// Fetches as the worker of `earlier` until a job arrives, and renews `running` meanwhile.
fn take_again(api: &ApiServer, earlier: &Job, running: Option<&Job>) -> Value {
    let (begun, worker) = (Instant::now(), &earlier.worker);
    loop {
        assert!(begun.elapsed() < TIMEOUT, "{}", api.job(earlier.id()));
        running.iter().for_each(|job| assert_eq!(api.report(job, "heartbeat", json!({})).status, 200));
        let mut fetched = api.fetch(json!({"wait_ms": 200, "worker": worker, "client": "windlass-test"}));
        if !fetched["jobs"][0].is_null() {
            return fetched["jobs"][0].take();
        }
    }
}

#[test]
fn job_that_a_live_worker_never_lists_uses_no_attempt() {
    let api = ApiServer::open();
    api.enqueue(json!({"kind": "k"}));
    let running = api.take(now());
    let id = api.enqueue(json!({"kind": "k", "max_attempts": 1}));
    let missed = api.take(json!({"wait_ms": 0, "worker": running.worker}));
    let again = take_again(&api, &missed, Some(&running));
    assert_eq!((&again["id"], &again["attempt"]), (&json!(id), &json!(1)));
}

#[test]
fn job_that_a_restarted_server_had_not_sent_uses_no_attempt() {
    let mut api = ApiServer::open();
    api.enqueue(json!({"kind": "k"}));
    let running = api.take(now());
    let id = api.enqueue(json!({"kind": "k", "max_attempts": 1}));
    let missed = api.take(json!({"wait_ms": 0, "worker": running.worker}));
    // This commit makes both leases durable.
    api.enqueue(json!({"kind": "other", "delay_ms": 600_000}));
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    let again = take_again(&api, &missed, Some(&running));
    assert_eq!((&again["id"], &again["attempt"]), (&json!(id), &json!(1)));
    assert_eq!(api.report(&running, "ack", json!({})).status, 200);
}

/// A blocked process may read the response late, and then starts the job without asking again.
#[test]
fn unlisted_job_stays_with_its_worker_for_the_whole_lease() {
    let api = ApiServer::with(&["--lease", "10m", "--heartbeat", "100ms"]);
    api.enqueue(json!({"kind": "k", "max_attempts": 1}));
    let late = api.take(json!({"wait_ms": 0, "client": "windlass-test"}));
    for _ in 0..12 {
        let again = api.fetch(json!({"wait_ms": 200, "worker": late.worker, "client": "windlass-test"}));
        assert_eq!(again["jobs"], json!([]));
    }
    assert_eq!(api.report(&late, "ack", json!({})).status, 200);
}

#[test]
fn worker_keeps_its_name_if_a_heartbeat_is_its_first_request_after_a_restart() {
    let mut api = ApiServer::with(&["--lease", "10m", "--grace", "1m"]);
    api.enqueue(json!({"kind": "k", "max_attempts": 1}));
    let job = api.take(json!({"wait_ms": 0, "name": "mailer"}));
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    assert_eq!(api.report(&job, "heartbeat", json!({})).status, 200);
    api.fetch(json!({"wait_ms": 0, "worker": job.worker, "name": "mailer", "host": "pod-1"}));
    let worker = &api.get("/api/v1/workers")[0];
    assert_eq!(json!([worker["name"], worker["host"]]), json!(["mailer", "pod-1"]));
}

#[test]
#[ignore = "long"]
fn long_lease_outlasts_a_restart() {
    let mut api = ApiServer::open();
    let [long, short] = [600_000, 3_000].map(|lease_ms| {
        api.enqueue(json!({"kind": "k", "max_attempts": 1}));
        api.take(json!({"wait_ms": 0, "lease_ms": lease_ms}))
    });
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    api.until(short.id(), "dead", TIMEOUT);
    assert_eq!(api.report(&long, "ack", json!({})).status, 200);
}

#[test]
fn fetch_that_its_client_has_closed_takes_no_job() {
    let api = ApiServer::open();
    let stream = begin_fetch(&api, "windlass-test");
    wait_for("the fetch begins", || has_waiting_fetch(&api));
    drop(stream);
    let closed = Instant::now();
    wait_for("the fetch ends", || !has_waiting_fetch(&api));
    assert!(closed.elapsed() < Duration::from_secs(40), "the fetch has waited to its end");
    let id = api.enqueue(json!({"kind": "k", "max_attempts": 1}));
    assert_eq!(api.take(now()).id(), id);
}

#[test]
fn client_that_closes_its_sending_side_still_gets_a_job() {
    let api = ApiServer::open();
    let mut stream = begin_fetch(&api, "nc");
    stream.shutdown(Shutdown::Write).unwrap();
    let id = api.enqueue(json!({"kind": "k", "delay_ms": 500}));
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.contains(&id), "{response}");
}

#[test]
fn supervisor_reports_a_crash_with_its_reason() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    let lost =
        format!("/api/v1/workers/{}/lost", api.take(json!({"wait_ms": 0, "lease_ms": 600_000})).worker);
    assert_eq!(api.post(&lost, json!({"reason": "signal 11"})).status, 200);
    let job = api.until(&id, "ready", TIMEOUT);
    assert_eq!(
        (&job["crashes"], &job["attempts"][0]["error"]),
        (&json!(1), &json!("signal 11; no attempt was used"))
    );
    assert_eq!(api.post(&lost, json!({"reason": "again"})).status, 404);
}

#[test]
fn job_that_a_crashed_worker_has_not_started_uses_no_attempt() {
    let api = ApiServer::open();
    let [started, waiting] = [(); 2].map(|()| api.enqueue(json!({"kind": "k", "max_attempts": 1})));
    let worker = api.take(json!({"wait_ms": 0, "lease_ms": 600_000})).worker;
    api.take(json!({"wait_ms": 0, "lease_ms": 600_000, "worker": worker}));
    std::thread::scope(|scope| {
        // A proxy keeps this fetch open after the crash.
        let fetch = json!({"wait_ms": 50_000, "lease_ms": 600_000, "worker": worker, "free_slots": 7});
        scope.spawn(|| api.post("/api/v1/fetch", fetch));
        wait_for("the fetch waits", || api.workers()[0]["free_slots"] == 7);
        let crash = json!({"reason": "signal 11", "started": [started]});
        assert_eq!(api.post(&format!("/api/v1/workers/{worker}/lost"), crash).status, 200);
    });
    api.until(&started, "dead", TIMEOUT);
    let job = api.until(&waiting, "ready", TIMEOUT);
    assert_eq!((&job["attempt"], &job["crashes"]), (&json!(0), &json!(0)));
}

#[test]
fn worker_that_enforces_timeouts_itself_decides_about_a_late_attempt() {
    let api = ApiServer::open();
    let post = |path: &str, body: Value| {
        let headers = [("Windlass-Timeouts", "worker")];
        send(api.server.http, "POST", &format!("/api/v1{path}"), &headers, body.to_string().as_bytes())
            .unwrap()
    };
    let id = api.enqueue(json!({"kind": "k", "timeout_ms": 1}));
    let lease = post("/fetch", json!({"wait_ms": 0, "lease_ms": 600_000})).json()["jobs"][0]["lease"].take();
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(post(&format!("/jobs/{id}/heartbeat"), json!({"lease": lease})).json()["state"], "held");
    assert_eq!(post(&format!("/jobs/{id}/ack"), json!({"lease": lease})).status, 200);
}

#[test]
fn jobs_that_a_dead_worker_took_at_different_times_are_lost_together() {
    let api = ApiServer::open();
    let ids = [(); 2].map(|()| api.enqueue(json!({"kind": "k"})));
    let first = api.take(now());
    std::thread::sleep(Duration::from_millis(600));
    api.take(json!({"wait_ms": 0, "worker": first.worker}));
    for id in ids {
        wait_for("the lease ends", || api.job(&id)["state"] != "running");
        assert_eq!(api.job(&id)["attempts"][0]["outcome"], "lost");
    }
}

#[test]
fn job_with_redeliver_pays_nothing_for_a_kill_after_an_announced_stop() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k", "max_attempts": 1, "redeliver": true}));
    for _ in 0..4 {
        let worker = format!("/api/v1/workers/{}", api.take(json!({"lease_ms": 600_000})).worker);
        assert_eq!(api.post(&format!("{worker}/stopping"), json!({})).status, 200);
        assert_eq!(api.post(&format!("{worker}/lost"), json!({"reason": "killed"})).status, 200);
        assert_eq!(api.until(&id, "ready", TIMEOUT)["crashes"], 0);
    }
}

#[test]
fn throttles_keep_their_reasons_and_are_counted_until_a_retry_of_the_dead_job() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k", "headers": {"windlass-throttles": "7"}}));
    for count in 1..=2 {
        api.report(&api.take(now()), "snooze", json!({"delay_ms": 0, "throttle": true, "reason": "429"}));
        let job = api.job(&id);
        assert_eq!(job["headers"], json!([["windlass-throttles", count.to_string()]]));
        assert_eq!(job["attempts"][count - 1]["error"], "429");
    }
    api.report(&api.take(now()), "fail", json!({"outcome": "dead"}));
    api.post(&format!("/api/v1/jobs/{id}/retry"), json!({}));
    assert_eq!(api.job(&id)["headers"], json!([]));
}
