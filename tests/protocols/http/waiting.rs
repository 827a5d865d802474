//! Tests the requests that wait: for many jobs at once, and beyond their share of the port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use serde_json::{Value, json};
use windlass_tests::http::{get, post};
use windlass_tests::process::{Server, Setting};
use windlass_tests::wait::until_blocking;

use crate::http::support::{ApiServer, now};

const TIMEOUT: Duration = Duration::from_secs(60);
const UNKNOWN: &str = "01890a5d-ac96-774b-bcce-b302099a8057";

fn wait_for(api: &ApiServer, ids: &[String], timeout_ms: u64) -> Value {
    let jobs: Vec<_> = ids.iter().map(|id| json!({"id": id, "queue": "default"})).collect();
    let answer = api.post("/api/v1/jobs/wait", json!({"jobs": jobs, "timeout_ms": timeout_ms}));
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.json()
}

#[test]
fn one_request_waits_for_many_jobs_and_returns_those_that_have_ended() {
    let api = ApiServer::open();
    let batch = api.post("/api/v1/jobs/batch", json!({"jobs": vec![json!({"kind": "k"}); 1_000]})).json();
    let id_of = |job: &Value| job["id"].as_str().unwrap().to_owned();
    let mut ids: Vec<_> = batch["jobs"].as_array().unwrap().iter().map(id_of).collect();
    assert_eq!(wait_for(&api, &ids, 0), json!({"jobs": [], "errors": []}));
    let ended = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| wait_for(&api, &ids, 60_000));
        api.report(&api.take(now()), "ack", json!({"result": 7}));
        waiting.join().unwrap()
    });
    assert_eq!(ended["jobs"].as_array().map(Vec::len), Some(1), "{ended}");
    assert_eq!((id_of(&ended["jobs"][0]), &ended["jobs"][0]["result"]), (ids[0].clone(), &json!(7)));

    ids[1] = UNKNOWN.to_owned();
    let ended = wait_for(&api, &ids, 0);
    assert_eq!((id_of(&ended["jobs"][0]), id_of(&ended["errors"][0])), (ids[0].clone(), ids[1].clone()));
    assert_eq!(ended["errors"][0]["code"], "not_found");
    let without_queue = api.post("/api/v1/jobs/wait", json!({"jobs": [{"id": ids[0]}]})).json();
    assert_eq!(without_queue["jobs"][0]["state"], "succeeded");
    for count in [0, 1_001] {
        let jobs = vec![json!({"id": UNKNOWN}); count];
        assert_eq!(api.post("/api/v1/jobs/wait", json!({"jobs": jobs})).status, 422);
    }
}

#[test]
fn response_with_large_results_has_the_jobs_that_ended_first() {
    let api = ApiServer::open();
    let ids: Vec<_> = (0..8).map(|_| api.enqueue(json!({"kind": "k", "retention_ms": 600_000}))).collect();
    for _ in &ids {
        api.report(&api.take(now()), "ack", json!({"result": "x".repeat(1_000_000)}));
    }
    let ended = wait_for(&api, &Vec::from_iter(ids.iter().rev().cloned()), 0);
    let ended = ended["jobs"].as_array().unwrap().iter().map(|job| job["id"].as_str().unwrap());
    assert_eq!(Vec::from_iter(ended), ids[..5]);
}

#[test]
fn waits_leave_connections_for_probes_and_workers_and_end_with_their_client() -> anyhow::Result<()> {
    windlass_tests::probe::tools(&[("prlimit", "util-linux")])?;
    let dir = tempfile::tempdir()?;
    // This leaves 66 connections for HTTP.
    let wrapper = ["prlimit", "--nofile=400:400"].map(str::to_owned).to_vec();
    let server = Server::start_in(Setting { wrapper, ..Setting::default() }, dir.path(), &[])?;
    post(server.http, "/api/v1/jobs", &json!({"kind": "k", "id": UNKNOWN, "delay_ms": 900_000}).to_string())?;
    let wait = |ms: u32| format!("/api/v1/jobs/{UNKNOWN}/wait?timeout_ms={ms}");
    let request =
        format!("GET {} HTTP/1.1\r\nHost: localhost\r\nUser-Agent: windlass\r\n\r\n", wait(600_000));
    let mut streams = Vec::new();
    for _ in 0..100 {
        let mut stream = TcpStream::connect(server.http)?;
        stream.write_all(request.as_bytes())?;
        streams.push(stream);
    }
    let status_of_wait = || get(server.http, &wait(1)).ok().map(|(status, _)| status);
    until_blocking("a wait is refused", TIMEOUT, || status_of_wait().filter(|status| *status == 429));
    assert_eq!(get(server.http, "/healthz")?.0, 200);
    assert_eq!(post(server.http, "/api/v1/fetch", r#"{"wait_ms":1}"#)?.0, 200);
    let mut refusal = String::new();
    streams[99].set_read_timeout(Some(TIMEOUT))?;
    streams[99].read_to_string(&mut refusal)?;
    assert!(refusal.starts_with("HTTP/1.1 429") && refusal.contains("retry-after"), "{refusal}");
    drop(streams);
    until_blocking("a wait is accepted", TIMEOUT, || status_of_wait().filter(|status| *status == 504));
    Ok(())
}

#[test]
fn name_in_base64_reaches_the_same_queue_as_a_percent_encoded_one() {
    let api = ApiServer::open();
    for (queue, encoded) in [("team/mail", "dGVhbS9tYWls"), ("a/../b", "YS8uLi9i")] {
        api.enqueue(json!({"kind": "k", "queue": queue}));
        assert_eq!(api.get(&format!("/n/default/api/v1/queues/+base64/{encoded}"))["queue"]["name"], queue);
    }
}

#[test]
fn passed_deadline_is_ordered_before_a_later_signal_and_after_an_earlier_one() {
    let api = ApiServer::open();
    for (signal_first, wait) in [json!({"name": "paid"}), json!({"name": "first", "signals": ["paid"]})]
        .into_iter()
        .flat_map(|wait| [(true, wait.clone()), (false, wait)])
    {
        let id = api.enqueue(json!({"kind": "order"}));
        let steps = format!("/api/v1/jobs/{id}/steps");
        api.post(&format!("/api/v1/jobs/{id}/signals/paid"), json!(1));
        let paid_at = api.get(&steps)["steps"][0]["at"].as_u64().expect("a time");
        let lease = api.fetch(json!({"queues": ["default"]}))["jobs"][0]["lease"].take();
        let until = if signal_first { paid_at + 1 } else { paid_at - 1 };
        while api.get("/api/v1/time")["now_ms"].as_u64() <= Some(paid_at + 1) {}
        let waits = json!({"lease": lease, "waits": [wait, {"name": "deadline", "until_ms": until}]});
        let ended = api.post(&format!("/api/v1/jobs/{id}/waits"), waits).json()["ended"].take();
        let deadline = &ended[usize::from(signal_first)];
        assert_eq!(
            (&deadline["name"], &deadline["deadline"]),
            (&json!("deadline"), &json!(until)),
            "{ended}"
        );
        // A later run finds the same times.
        assert!(api.get(&steps)["steps"].as_array().expect("a list").contains(deadline));
    }
}

#[test]
fn duplicate_says_whether_its_idempotency_key_was_used_with_another_payload() {
    let api = ApiServer::open();
    assert_eq!(api.ask("PUT", "/api/v1/subscriptions/ledger", &json!({"topics": ["paid"]})).status, 200);
    let cases = [
        ((json!({"a": 1}), None), (json!({"a": 1}), None), false),
        ((json!({"a": 1}), None), (json!({"a": 2}), None), true),
        ((json!(1), Some("x")), (json!(2), Some("x")), false),
        ((json!(1), Some("x")), (json!(1), Some("y")), true),
        ((json!(1), None), (json!(2), Some("x")), false),
        ((json!(1), Some("x")), (json!(2), Some("*")), false),
        ((json!(1), Some("*")), (json!(2), None), false),
    ];
    for (n, (first, second, differs)) in cases.into_iter().enumerate() {
        let id = format!("01890a5d-ac96-874b-bcce-b302099a805{n}");
        let jobs = [first, second].map(|(payload, digest): (_, Option<&str>)| {
            let headers = digest.map_or(json!({}), |digest| json!({"windlass-payload-digest": digest}));
            json!({"kind": "pay", "id": id, "payload": payload, "headers": headers})
        });
        let [_, again] = jobs.clone().map(|job| api.post("/api/v1/jobs", job));
        assert_eq!(again.json()["duplicate_of"], id);
        assert_eq!(again.json()["other_payload"] == true, differs, "case {n}");

        let [_, again] = jobs.map(|job| api.post("/api/v1/messages/paid", job));
        assert_eq!(again.status, if differs { 422 } else { 201 }, "case {n}: {}", again.body);
    }
}

#[test]
fn duplicate_names_the_other_kind_that_has_used_a_chosen_id() {
    let api = ApiServer::open();
    for id in ["01890a5d-ac96-874b-bcce-b302099a8057", "01890a5d-ac96-474b-bcce-b302099a8057"] {
        api.enqueue(json!({"kind": "receipt", "id": id}));
        let jobs = json!([{"kind": "new"}, {"kind": "invoice", "id": id}]);
        let batch = api.post("/api/v1/jobs/batch", json!({"jobs": jobs})).json();
        assert_eq!(batch["jobs"][1], json!({"id": id, "duplicate_of": id, "other_kind": "receipt"}));
        let again = api.post("/api/v1/jobs", json!({"kind": "receipt", "id": id})).json();
        assert_eq!(again, json!({"id": id, "duplicate_of": id}));
    }
}

#[test]
fn refused_wait_names_the_limit_of_its_job() {
    let api = ApiServer::open();
    let id = api.post("/api/v1/jobs", json!({"kind": "k"})).json()["id"].as_str().unwrap().to_owned();
    let wait = || api.ask("GET", &format!("/api/v1/jobs/{id}/wait"), &Value::Null);
    std::thread::scope(|scope| {
        let waits = [(); 65].map(|()| scope.spawn(wait));
        until_blocking("a wait is refused", TIMEOUT, || {
            waits.iter().any(ScopedJoinHandle::is_finished).then_some(())
        });
        api.report(&api.take(now()), "ack", json!({}));
        let answers = waits.into_iter().map(|it| it.join().unwrap());
        let refusals: Vec<_> = answers.filter(|it| it.status != 200).map(|it| it.body).collect();
        assert!(refusals.len() == 1 && refusals[0].contains("the limit for one job is 64"), "{refusals:?}");
    });
}
