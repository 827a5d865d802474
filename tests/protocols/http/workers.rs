//! Tests HTTP workers: fetch, heartbeat, progress and reports, and the loss of a worker, a response, a lease
//! or the server.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::json;
use windlass_tests::http::send;

use crate::http::support::{ApiServer, Job, LEASE_MS, now};

#[test]
fn http_worker_fetches_runs_and_acknowledges_a_job() {
    let api = ApiServer::open();
    let body =
        json!({"queue": "mail", "kind": "send", "payload": {"n": 1}, "tags": ["vip"], "headers": {"a": "b"}});
    let id = api.enqueue(body);
    let job = api.take(json!({"queues": ["mail"], "wait_ms": 0, "name": "curl", "kinds": ["send"]}));
    assert_eq!((job.id(), &job.job["payload"], &job.job["attempt"]), (&*id, &json!({"n": 1}), &json!(1)));
    assert_eq!((&job.job["tags"], &job.job["headers"]), (&json!(["vip"]), &json!({"a": "b"})));
    let workers = api.workers();
    assert_eq!(
        (workers.len(), &workers[0]["name"], &workers[0]["running_count"]),
        (1, &json!("curl"), &json!(1))
    );
    let progress = api.report(&job, "progress", json!({"percent": 40, "message": "half"}));
    assert_eq!((progress.status, &progress.json()["state"]), (200, &json!("held")), "{}", progress.body);
    assert_eq!(api.job(&id)["progress"], json!([40, "half"]));
    let ack = api.report(&job, "ack", json!({"result": {"big": 9_007_199_254_740_993_u64}}));
    assert_eq!(ack.status, 200, "{}", ack.body);
    let done = api.job(&id);
    assert_eq!(
        (&done["state"], &done["result"]),
        (&json!("succeeded"), &json!({"big": 9_007_199_254_740_993_u64}))
    );
    let again = api.report(&job, "ack", json!({}));
    assert_eq!((again.status, &again.json()["code"]), (409, &json!("stale_lease")));
}

#[test]
fn fetch_waits_for_a_job_or_returns_empty_on_timeout() {
    let api = ApiServer::open();
    let began = Instant::now();
    let empty = api.fetch(json!({"wait_ms": 300}));
    assert_eq!(empty["jobs"], json!([]));
    assert!(began.elapsed() >= Duration::from_millis(300));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            let job = api.take(json!({"queues": ["a", "b"], "wait_ms": 20_000}));
            (job.id().to_owned(), Instant::now())
        });
        // The fetch must be waiting before the job is enqueued.
        while api.workers().iter().all(|worker| worker["queues"] != json!([["a", 1], ["b", 1]])) {
            std::thread::sleep(Duration::from_millis(10));
        }
        let enqueued = Instant::now();
        let id = api.enqueue(json!({"kind": "k", "queue": "b"}));
        let (got, at) = waiting.join().expect("the task does not panic");
        assert_eq!(got, id);
        assert!(at.duration_since(enqueued) < Duration::from_secs(2), "{:?}", at.duration_since(enqueued));
    });
}

#[test]
fn fail_snooze_and_release_requests_each_set_the_expected_job_state() {
    let api = ApiServer::open();
    let run = |verb: &str, body| {
        let id = api.enqueue(json!({"kind": "k", "max_attempts": 5}));
        let job = api.take(now());
        let answer = api.report(&job, verb, body);
        assert_eq!(answer.status, 200, "{verb}: {}", answer.body);
        let shown = api.job(&id);
        let removed = api.ask("DELETE", &format!("/api/v1/jobs/{id}"), &json!(null));
        assert_eq!(removed.status, 200);
        shown
    };
    let failed = run("fail", json!({"error": "no route", "retry_in_ms": 60_000}));
    assert_eq!((&failed["state"], &failed["attempts"][0]["error"]), (&json!("retrying"), &json!("no route")));
    assert_eq!(run("fail", json!({"error": "bad", "outcome": "dead"}))["state"], "dead");
    assert_eq!(run("fail", json!({"error": "no use", "outcome": "cancelled"}))["state"], "cancelled");
    assert_eq!(run("snooze", json!({"delay_ms": 60_000}))["attempt"], 0);
    let released = run("release", json!({}));
    assert_eq!((&released["state"], &released["attempt"]), (&json!("ready"), &json!(0)));
}

#[test]
fn invalid_worker_requests_are_refused_and_change_nothing() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    let job = api.take(now());
    let cases = [
        ("ack", json!({"lease": "nonsense"}), 422, "invalid"),
        ("ack", json!({"leese": "x"}), 422, "invalid"),
        ("ack", json!({"lease": "1.1.00000000000000000000000000000000.default"}), 409, "stale_lease"),
        ("ack", json!({"lease": "1.1.00000000000000000000000000000000.elsewhere"}), 409, "stale_lease"),
        ("progress", json!({"lease": job.job["lease"], "percent": 101}), 422, "invalid"),
        ("fail", json!({"lease": job.job["lease"], "outcome": "dead", "retry_in_ms": 1}), 422, "invalid"),
        ("heartbeat", json!({"lease": "1.1.00000000000000000000000000000000.default"}), 409, "stale_lease"),
    ];
    for (verb, body, status, code) in cases {
        let answer = api.post(&format!("/api/v1/jobs/{id}/{verb}"), body.clone());
        assert_eq!(
            (answer.status, &answer.json()["code"]),
            (status, &json!(code)),
            "{verb} {body}: {}",
            answer.body
        );
    }
    let too_much =
        [json!({"count": 0}), json!({"wait_ms": 60_000}), json!({"lease_ms": 1}), json!({"queues": []})];
    for body in too_much {
        assert_eq!(api.post("/api/v1/fetch", body.clone()).status, 422, "{body}");
    }
    assert_eq!(api.post("/api/v1/fetch", json!({"weights": {"other": 2}})).status, 422);
    assert_eq!(api.job(&id)["state"], "running");
    assert_eq!(api.report(&job, "ack", json!({})).status, 200);
}

#[test]
fn worker_receives_only_jobs_that_it_has_a_handler_for() {
    let api = ApiServer::open();
    let newer = api.enqueue(json!({"kind": "newer", "max_attempts": 1}));
    let known = api.enqueue(json!({"kind": "known"}));
    let job = api.take(json!({"wait_ms": 20_000, "kinds": ["known"]}));
    assert_eq!((job.id(), api.report(&job, "ack", json!({})).status), (&*known, 200));
    assert_eq!(api.fetch(json!({"wait_ms": 300, "kinds": ["known"]}))["jobs"], json!([]));
    let waits = api.job(&newer);
    assert_eq!((&waits["state"], &waits["attempt"]), (&json!("ready"), &json!(0)), "{waits}");
    assert_eq!(waits["reason"], "no worker of queue default has a handler for the kind newer");
    let new = api.take(json!({"wait_ms": 20_000, "kinds": ["known", "newer"]}));
    assert_eq!((new.id(), &new.job["attempt"]), (&*newer, &json!(1)));
}

#[test]
fn fetch_accepts_topic_patterns_in_its_list_of_job_kinds() {
    let api = ApiServer::open();
    api.enqueue(json!({"kind": "orders.eu.paid"}));
    let created = api.enqueue(json!({"kind": "orders.eu.created"}));
    let fetch = json!({"wait_ms": 0, "kinds": ["orders.*.created"]});
    assert_eq!(api.take(fetch.clone()).id(), created);
    assert_eq!(api.fetch(fetch)["jobs"], json!([]));
}

#[test]
fn job_is_delivered_only_to_a_worker_that_has_its_required_labels() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k", "needs": ["gpu", "eu"]}));
    assert_eq!(api.fetch(json!({"wait_ms": 300}))["jobs"], json!([]));
    assert_eq!(api.fetch(json!({"wait_ms": 300, "labels": ["eu"]}))["jobs"], json!([]));
    let job = api.take(json!({"wait_ms": 20_000, "labels": ["eu", "gpu", "linux"], "client": "curl"}));
    assert_eq!((job.id(), &job.job["attempt"]), (&*id, &json!(1)));
    assert!(api.workers().iter().any(|worker| worker["client"] == "curl (eu, gpu, linux)"));
    assert_eq!(api.report(&job, "ack", json!({})).status, 200);
    assert_eq!(api.post("/api/v1/fetch", json!({"labels": ["a b"]})).status, 422);
    assert_eq!(api.post("/api/v1/jobs", json!({"kind": "k", "needs": ["a b"]})).status, 422);
}

#[test]
fn throttling_a_job_delays_its_group_but_not_other_groups() {
    let api = ApiServer::open();
    let enqueue = |group: &str| api.enqueue(json!({"kind": "k", "group": group}));
    let first = enqueue("acme");
    let job = api.take(now());
    let (second, other) = (enqueue("acme"), enqueue("other"));
    let begun = Instant::now();
    assert_eq!(api.report(&job, "snooze", json!({"delay_ms": 2_000, "throttle": true})).status, 200);
    assert_eq!(api.take(now()).id(), other);
    assert_eq!(api.fetch(now())["jobs"], json!([]), "{}", api.job(&second));
    let groups = api.get("/api/v1/queues/default/groups");
    let acme = groups["groups"].as_array().and_then(|all| all.iter().find(|group| group["group"] == "acme"));
    assert!(acme.is_some_and(|group| group["throttled_until"].is_u64()), "{groups}");
    let wait = json!({"wait_ms": 20_000});
    let mut again = [api.take(wait.clone()), api.take(wait)];
    assert!(begun.elapsed() >= Duration::from_millis(2_000), "{:?}", begun.elapsed());
    again.sort_by_key(|job| job.id() != first);
    assert_eq!([again[0].id(), again[1].id()], [first, second]);
    assert_eq!(again[0].job["attempt"], 1, "a throttle uses no attempt");
}

/// Reports with oversized or malformed fields are still accepted, because refusing them would repeat finished
/// work.
#[test]
fn report_with_malformed_fields_still_finishes_the_attempt() {
    let api = ApiServer::open();
    let report = |verb: &str, rest: &str| {
        let id = api.enqueue(json!({"kind": "k", "max_attempts": 1}));
        let job = api.take(now());
        let body = format!("{{\"lease\": {}, {rest}}}", job.job["lease"]);
        let path = format!("/api/v1/jobs/{id}/{verb}");
        let headers = [("Content-Type", "application/json")];
        let answer =
            send(api.server.http, "POST", &path, &headers, body.as_bytes()).expect("the server responds");
        assert_eq!(answer.status, 200, "{verb}: {}", answer.body);
        api.job(&id)
    };
    let large = "x".repeat(1024 * 1024 + 1);
    let huge = large.repeat(20);
    for (rest, note) in [
        (format!("\"result\": \"{large}\""), "1048579 bytes"),
        (format!("\"result\": \"{huge}\""), "put large data elsewhere"),
        ("\"result\": {\"score\": NaN}".to_owned(), "not JSON"),
        ("\"note\": \"nothing to show\"".to_owned(), "nothing to show"),
    ] {
        let job = report("ack", &rest);
        assert_eq!((&job["state"], &job["result"]), (&json!("succeeded"), &json!(null)), "{note}");
        assert!(job["reason"].as_str().expect("a note").contains(note), "{note}: {}", job["reason"]);
    }
    let half = report("ack", r#""result": "half \ud83d""#);
    assert_eq!((&half["state"], &half["result"]), (&json!("succeeded"), &json!("half \u{fffd}")));
    let failed = report("fail", r#""error": "half \ud83d""#);
    assert_eq!(failed["attempts"][0]["error"], "half \u{fffd}");
    let failed = report("fail", &format!("\"error\": \"{huge}\""));
    assert_eq!((&failed["state"], &failed["crashes"]), (&json!("dead"), &json!(0)));
}

#[test]
fn worker_that_dies_during_a_fetch_counts_as_lost() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    let job = api.take(now());
    api.fetch(json!({"wait_ms": 500, "worker": job.worker}));
    let ready = api.until(&id, "ready", Duration::from_secs(30));
    assert_eq!(ready["crashes"], 1, "{ready}");
}

#[test]
fn unresponsive_worker_loses_its_job_and_its_late_report_is_refused() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    let silent = api.take(json!({"wait_ms": 0, "name": "silent"}));
    let began = Instant::now();
    let other = api.take(json!({"wait_ms": 20_000, "name": "other"}));
    let took = began.elapsed();
    assert_eq!((other.id(), &other.job["attempt"]), (&*id, &json!(1)));
    assert!(
        took > Duration::from_millis(LEASE_MS - 500) && took < Duration::from_millis(LEASE_MS + 2_000),
        "{took:?}"
    );
    for verb in ["ack", "fail", "heartbeat", "release"] {
        assert_eq!(api.report(&silent, verb, json!({})).status, 409, "{verb}");
    }
    assert_eq!(api.report(&other, "ack", json!({})).status, 200);
    let history = api.job(&id)["attempts"].clone();
    assert_eq!((&history[0]["outcome"], &history[1]["outcome"]), (&json!("lost"), &json!("succeeded")));
    assert!(history[0]["error"].as_str().unwrap().contains("silent"), "{history}");
    // Inactive workers are removed from the list.
    let end = Instant::now() + Duration::from_secs(10);
    while !api.workers().is_empty() {
        assert!(Instant::now() < end, "{:?}", api.workers());
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn job_is_redelivered_if_the_fetch_response_is_lost_and_the_worker_stays_alive() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    let lost = api.take(json!({"wait_ms": 0}));
    // The worker did not receive the job, and fetches again.
    let again = api.take(json!({"wait_ms": 20_000, "worker": lost.worker}));
    assert_eq!((again.id(), &again.worker), (&*id, &lost.worker));
    assert_ne!(again.job["lease"], lost.job["lease"]);
    assert_eq!(api.report(&again, "ack", json!({})).status, 200);
}

#[test]
fn queue_weights_given_as_a_list_are_refused_with_a_hint() {
    let api = ApiServer::open();
    let refused = api.post("/api/v1/fetch", json!({"queues": ["a", "b"], "weights": [3, 1]}));
    assert!(refused.status == 422 && refused.body.contains("weights must be an object"), "{}", refused.body);
}

#[test]
fn queue_retention_can_be_set_and_read() {
    let api = ApiServer::open();
    api.enqueue(json!({"kind": "k"}));
    let path = "/api/v1/queues/default/retention";
    let put = api.ask("PUT", path, &json!({"finished_max": 7}));
    assert_eq!((put.status, &put.json()["finished_max"]), (200, &json!(7)));
    api.ask("PUT", path, &json!({"succeeded_ms": 1_000, "dead_ms": 2_000}));
    api.ask("PUT", path, &json!({"succeeded_ms": null, "max_bytes": 4_096}));
    assert_eq!(api.ask("PUT", path, &json!({"finished_max": 9, "dead_ms": 0})).status, 422);
    let expected = json!({
        "finished_max": 7, "succeeded_ms": null, "cancelled_ms": null, "expired_ms": null, "dead_ms": 2_000,
        "max_bytes": 4_096, "jobs": 0, "bytes": 0,
    });
    assert_eq!(api.get(path), expected);
    assert_eq!(api.ask("PUT", path, &json!({"finished": 7})).status, 422);
    assert_eq!(api.ask("GET", "/api/v1/queues/nobody/retention", &json!(null)).status, 404);
}

#[test]
#[ignore = "long"]
fn heartbeats_renew_a_lease_and_report_cancellation() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    let job = api.take(now());
    let end = Instant::now() + Duration::from_millis(2 * LEASE_MS);
    while Instant::now() < end {
        let beat = api.report(&job, "heartbeat", json!({}));
        assert_eq!((beat.status, &beat.json()["state"]), (200, &json!("held")), "{}", beat.body);
        std::thread::sleep(Duration::from_millis(300));
    }
    assert_eq!(api.job(&id)["attempt"], 1);
    assert_eq!(api.post(&format!("/api/v1/jobs/{id}/cancel"), json!(null)).status, 200);
    let lease = json!({"id": id, "lease": job.job["lease"]});
    let gone = json!({"id": "01890a5d-ac96-774b-bcce-b302099a8057", "lease": job.job["lease"]});
    let beat = api.post("/api/v1/heartbeat", json!({"leases": [lease, gone]})).json();
    assert_eq!(
        (&beat["leases"][0]["state"], &beat["leases"][1]["state"]),
        (&json!("cancel_requested"), &json!("lost"))
    );
    assert_eq!(api.report(&job, "fail", json!({"error": "stopped"})).status, 200);
    assert_eq!(api.job(&id)["state"], "cancelled");
}

#[test]
#[ignore = "long"]
fn long_lease_needs_no_heartbeat_but_ends_at_the_job_timeout() {
    let api = ApiServer::open();
    api.enqueue(json!({"kind": "k"}));
    let job = api.take(json!({"wait_ms": 0, "lease_ms": 60_000}));
    std::thread::sleep(Duration::from_millis(LEASE_MS + 1_500));
    assert_eq!(api.report(&job, "ack", json!({})).status, 200);
    // The dead job's reason must name the timeout, and not only say that the attempts are used up.
    let id = api.enqueue(json!({"kind": "k", "timeout_ms": 300, "max_attempts": 1}));
    api.take(json!({"wait_ms": 0, "lease_ms": 60_000}));
    let dead = api.until(&id, "dead", Duration::from_secs(30));
    assert!(dead["reason"].as_str().is_some_and(|text| text.contains("timeout of 300 ms")), "{dead}");
}

fn wait_for_cancel_request(api: &ApiServer, job: &Job) {
    let beat = || api.report(job, "heartbeat", json!({})).json()["state"].clone();
    let states = std::iter::repeat_with(|| {
        std::thread::sleep(Duration::from_millis(50));
        beat()
    });
    assert_eq!(states.take(600).find(|state| *state != "held"), Some(json!("cancel_requested")));
}

#[test]
fn timed_out_job_keeps_its_lease_until_its_worker_reports() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k", "timeout_ms": 300}));
    let slow = api.take(json!({"wait_ms": 0, "lease_ms": 60_000}));
    wait_for_cancel_request(&api, &slow);
    assert_eq!(api.job(&id)["state"], "running");
    assert_eq!(api.report(&slow, "ack", json!({})).status, 409);
    let shown = api.job(&id);
    assert!(shown["attempts"][0]["error"].as_str().unwrap().contains("timeout of 300 ms"), "{shown}");
}

#[test]
fn timed_out_attempt_counts_when_its_worker_leaves() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k", "timeout_ms": 100, "max_attempts": 1}));
    let slow = api.take(json!({"wait_ms": 0, "lease_ms": 60_000}));
    wait_for_cancel_request(&api, &slow);
    assert_eq!(api.ask("DELETE", &format!("/api/v1/workers/{}", slow.worker), &json!(null)).status, 200);
    let shown = api.job(&id);
    assert_eq!(shown["state"], "dead", "{shown}");
    assert!(shown["reason"].as_str().unwrap().contains("timeout of 100 ms"), "{shown}");
}

#[test]
#[ignore = "long"]
fn lease_survives_a_server_crash() {
    let mut api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    let job = api.take(json!({"wait_ms": 0, "name": "survivor"}));
    // Enqueue another job to force a commit, which makes the running job's lease durable.
    api.enqueue(json!({"kind": "other", "queue": "other"}));
    api.enqueue(json!({"kind": "other", "delay_ms": 600_000}));
    api.server.kill().expect("the server is killed");
    api.server.restart().expect("the server restarts");
    let end = Instant::now() + Duration::from_millis(2 * LEASE_MS);
    while Instant::now() < end {
        let beat = api.report(&job, "heartbeat", json!({}));
        assert_eq!(beat.status, 200, "{}", beat.body);
        std::thread::sleep(Duration::from_millis(300));
    }
    assert_eq!(api.workers()[0]["running_count"], 1);
    assert_eq!(api.report(&job, "ack", json!({"result": 1})).status, 200);
    let done = api.job(&id);
    assert_eq!((&done["state"], done["attempts"].as_array().map(Vec::len)), (&json!("succeeded"), Some(1)));
}

#[test]
fn deregistering_a_worker_releases_its_jobs() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    let job = api.take(now());
    assert_eq!(api.ask("DELETE", &format!("/api/v1/workers/{}", job.worker), &json!(null)).status, 200);
    let again = api.take(json!({"wait_ms": 5_000}));
    assert_eq!((again.id(), &again.job["attempt"]), (&*id, &json!(1)));
    assert_eq!(api.ask("DELETE", &format!("/api/v1/workers/{}", job.worker), &json!(null)).status, 404);
}

#[test]
fn shutdown_ends_long_polls_with_503_and_retry_after() {
    let mut api = ApiServer::open();
    let at = api.server.http;
    let waiting = std::thread::spawn(move || {
        let body = r#"{"wait_ms":40000}"#;
        send(at, "POST", "/api/v1/fetch", &[], body.as_bytes()).expect("the server responds")
    });
    while api.workers().is_empty() {
        std::thread::sleep(Duration::from_millis(10));
    }
    let began = Instant::now();
    api.server.stop().expect("the server shuts down cleanly");
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    let answer = waiting.join().expect("the task does not panic");
    assert_eq!((answer.status, answer.header("retry-after")), (503, "1"), "{}", answer.body);
}

/// The server notices that the client has closed the connection only when it sends the response. The jobs in
/// that response are therefore requeued only when their leases expire.
#[test]
fn abandoned_fetch_delays_a_job_by_at_most_one_lease() {
    let api = ApiServer::open();
    let body = r#"{"wait_ms":10000}"#;
    let mut caller = TcpStream::connect(api.server.http).expect("connected");
    let head = format!(
        "POST /api/v1/fetch HTTP/1.1\r\nHost: x.localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    caller.write_all(head.as_bytes()).expect("sent");
    while api.workers().is_empty() {
        std::thread::sleep(Duration::from_millis(10));
    }
    drop(caller);
    let id = api.enqueue(json!({"kind": "k"}));
    let began = Instant::now();
    let job = api.take(json!({"wait_ms": 20_000}));
    assert_eq!(job.id(), id);
    assert!(began.elapsed() < Duration::from_millis(LEASE_MS + 2_000), "{:?}", began.elapsed());
}

#[test]
fn concurrent_fetches_of_one_worker_get_different_jobs() {
    let api = ApiServer::open();
    let worker = api.fetch(now())["worker"].clone();
    let ids: std::collections::BTreeSet<String> = std::thread::scope(|scope| {
        let fetches: Vec<_> = (0..8)
            .map(|_| scope.spawn(|| api.take(json!({"wait_ms": 20_000, "worker": worker})).id().to_owned()))
            .collect();
        for _ in 0..8 {
            api.enqueue(json!({"kind": "k"}));
        }
        fetches.into_iter().map(|fetch| fetch.join().expect("the task does not panic")).collect()
    });
    assert_eq!(ids.len(), 8);
    api.enqueue(json!({"kind": "k"}));
    api.enqueue(json!({"kind": "k"}));
    let both = api.fetch(json!({"wait_ms": 0, "worker": worker, "count": 10}));
    assert_eq!(both["jobs"].as_array().map(Vec::len), Some(2));
}
