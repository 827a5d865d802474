//! Tests the options of schedules and their list of firings, with a clock that the test moves.

use serde_json::{Value, json};

use crate::http::support::{ApiServer, now};

const HOUR_MS: u64 = 3_600_000;
const PATH: &str = "/api/v1/schedules/s";

/// Starts a server with an hourly schedule that has these further keys.
fn hourly(mut keys: Value) -> ApiServer {
    let api = ApiServer::with(&["--test", "--lease", "10m"]);
    keys["every_ms"] = json!(HOUR_MS);
    if keys.get("workflow").is_none() {
        keys["kind"] = json!("k");
    }
    let answer = api.ask("PUT", PATH, &keys);
    assert_eq!(answer.status, 200, "{}", answer.body);
    api
}

fn advance(api: &ApiServer, hours: u64) {
    assert_eq!(api.post("/api/v1/test/advance", json!({"ms": hours * HOUR_MS})).status, 200);
}

fn nominal_of(job: &Value) -> Option<u64> {
    let header = job["headers"].as_array()?.iter().find(|header| header[0] == "windlass-nominal-ms")?;
    header[1].as_str()?.parse().ok()
}

fn firings(api: &ApiServer) -> Value {
    api.get(&format!("{PATH}/firings"))
}

/// Returns the lines, oldest first, as `fired` or as the reason with the number of times.
fn lines(api: &ApiServer) -> Vec<String> {
    let text = |line: &Value| match line["reason"].as_str() {
        Some(reason) => format!("{reason} {}", line["count"]),
        None => "fired".to_owned(),
    };
    firings(api)["firings"].as_array().expect("a list").iter().rev().map(text).collect()
}

fn last_job(api: &ApiServer) -> String {
    api.get(PATH)["last_job"].as_str().expect("an id").to_owned()
}

#[test]
fn overlap_skip_waits_for_ready_running_and_retrying_jobs_but_not_for_dead_ones() {
    let api = hourly(json!({"overlap": "skip", "max_attempts": 2, "backoff": "fixed:90m"}));
    advance(&api, 2);
    let job = api.take(now());
    advance(&api, 1);
    api.report(&job, "fail", json!({}));
    advance(&api, 2);
    let refused = api.post(&format!("{PATH}/trigger"), Value::Null);
    assert!(refused.status == 409 && refused.body.contains(job.id()), "{}", refused.body);
    api.report(&api.take(now()), "fail", json!({}));
    assert_eq!(api.job(job.id())["state"], "dead");
    advance(&api, 1);
    assert_eq!(lines(&api), ["fired", "overlap 4", "fired"]);
    assert_eq!(firings(&api)["firings"][1]["job"], job.id());
    assert!(api.page("/schedules/s/firings").contains(&format!("/jobs/{}", job.id())));
}

#[test]
fn overlap_queue_fires_by_itself_when_the_last_job_has_ended() {
    let api = hourly(json!({"overlap": "queue"}));
    advance(&api, 3);
    let job = api.take(now());
    assert_eq!(lines(&api), ["fired"]);
    assert!(firings(&api)["waiting"].is_u64());
    api.report(&job, "ack", json!({}));
    assert_ne!(api.take(json!({"wait_ms": 20_000})).id(), job.id());
    assert_eq!(lines(&api), ["fired", "overlap 1", "fired"]);
}

#[test]
fn overlap_cancel_cancels_the_last_job_and_fires_when_it_has_stopped() {
    let api = hourly(json!({"overlap": "cancel"}));
    advance(&api, 1);
    let waiting = last_job(&api);
    advance(&api, 1);
    assert_eq!(api.job(&waiting)["state"], "cancelled");
    let running = api.take(now());
    advance(&api, 1);
    assert_eq!(lines(&api), ["fired", "fired"]);
    api.report(&running, "fail", json!({}));
    advance(&api, 0);
    assert_eq!(api.job(running.id())["state"], "cancelled");
    assert_eq!(lines(&api), ["fired", "fired", "fired"]);
}

#[test]
fn deleted_job_counts_as_ended() {
    let api = hourly(json!({"overlap": "skip"}));
    advance(&api, 1);
    api.ask("DELETE", &format!("/api/v1/jobs/{}", last_job(&api)), &Value::Null);
    advance(&api, 1);
    assert_eq!(lines(&api), ["fired", "fired"]);
}

#[test]
fn list_says_that_a_unique_key_or_a_pause_prevented_a_firing() {
    let api = hourly(json!({"unique": {"key": "report"}}));
    advance(&api, 3);
    assert_eq!(api.job(&last_job(&api))["state"], "ready");
    api.post(&format!("{PATH}/pause"), Value::Null);
    advance(&api, 5);
    assert_eq!(lines(&api), ["fired", "unique 2", "paused 5"]);
    api.post(&format!("{PATH}/resume"), Value::Null);
    assert_eq!(lines(&api), ["fired", "unique 2", "paused 5"]);
    assert_eq!(api.get(PATH)["fired_total"], 1);
}

#[test]
fn schedule_whose_exchange_was_deleted_is_a_problem_before_its_next_time() {
    let api = ApiServer::with(&["--test"]);
    let exchange = |method, body| assert!(api.ask(method, "/api/v1/exchanges/x", &body).status < 300);
    let problems = || api.get("/api/v1/overview")["problems"].to_string();
    exchange("PUT", json!({"type": "fanout"}));
    api.ask("PUT", PATH, &json!({"cron": "@yearly", "publish": "a", "exchange": "x"}));
    exchange("DELETE", Value::Null);
    assert!(problems().contains("schedule s cannot fire"), "{}", problems());
    assert!(api.get(PATH)["error"].is_string());
    assert!(api.page("/schedules").contains("Failing"));
    exchange("PUT", json!({"type": "fanout"}));
    assert!(!problems().contains("schedule s"), "{}", problems());
}

#[test]
fn trigger_for_a_past_time_enqueues_its_job_once() {
    let api = hourly(json!({}));
    let nominal = firings(&api)["created_at"].as_u64().expect("a time") - 2 * HOUR_MS;
    let trigger = |nominal: u64| api.post(&format!("{PATH}/trigger"), json!({"nominal": nominal}));
    let (first, again) = (trigger(nominal).json(), trigger(nominal).json());
    assert_eq!([&again["id"], &again["duplicate_of"]], [&first["id"]; 2]);
    assert_eq!(trigger(nominal).status, 200);
    assert_eq!(nominal_of(&api.job(&last_job(&api))), Some(nominal));
    assert_eq!(lines(&api), ["fired"]);
    assert_eq!([trigger(nominal + 1).status, trigger(nominal + 3 * HOUR_MS).status], [422; 2]);
}

#[test]
fn spread_delays_the_job_and_until_finishes_the_schedule() {
    let api = hourly(json!({}));
    let first = api.get(PATH)["next"][0].as_u64().expect("a time");
    api.ask("PUT", PATH, &json!({"kind": "k", "every_ms": HOUR_MS, "spread_ms": HOUR_MS, "until": first}));
    advance(&api, 1);
    let job = api.job(&last_job(&api));
    assert_eq!(job["state"], "scheduled");
    assert!((first..first + HOUR_MS).contains(&job["run_at"].as_u64().expect("a time")), "{job}");
    advance(&api, 5);
    assert_eq!((lines(&api).len(), &api.get(PATH)["finished"]), (1, &json!(true)));
}

#[test]
fn options_are_keys_in_the_json_and_survive_being_sent_back() {
    let options = json!({
        "catch_up": "all", "catch_up_max": 7, "overlap": "queue", "spread_ms": 5,
        "from": 4_000_000_000_000_u64, "until": 4_100_000_000_000_u64,
    });
    let api = hourly(options.clone());
    let shown = api.get(PATH);
    options.as_object().expect("an object").iter().for_each(|(key, value)| assert_eq!(&shown[key], value));
    assert_eq!(shown["headers"], json!({}));
    let mut body = shown.clone();
    for history in ["paused", "last_fired", "last_job", "fired_total", "skipped_total", "next"] {
        body.as_object_mut().expect("an object").remove(history);
    }
    assert_eq!(api.ask("PUT", PATH, &body).json(), shown);

    // An older command line prints the options as the header that they are stored in.
    let header = json!({"windlass-schedule-options": r#"{"overlap":"skip","catch_up_max":7}"#});
    let older = json!({"kind": "k", "every_ms": HOUR_MS, "catch_up": "latest", "headers": header});
    let stored = api.ask("PUT", PATH, &older).json();
    assert_eq!([&stored["overlap"], &stored["catch_up"]], ["skip", "all"]);
}

fn chain() -> Value {
    json!({"nodes": {"a": {"kind": "k"}, "b": {"kind": "k", "queue": "depot", "after": ["a"]}}})
}

fn last_workflow(api: &ApiServer) -> Value {
    let name = firings(api)["firings"][0]["workflow"].as_str().expect("a name").to_owned();
    api.get(&format!("/api/v1/workflows/{name}"))
}

#[test]
fn scheduled_workflow_is_named_after_its_time_and_overlap_waits_for_its_last_node() {
    let api = hourly(json!({"workflow": chain(), "overlap": "skip"}));
    let shown = api.get(PATH);
    assert_eq!((&shown["workflow"], shown.get("kind")), (&chain(), None));
    advance(&api, 1);
    let time = windlass_core::time::Timestamp(shown["next"][0].as_u64().expect("a time"));
    assert_eq!(last_workflow(&api)["name"], format!("s@{}", time.to_rfc3339()));
    api.report(&api.take(now()), "ack", json!({}));
    let last = api.take(json!({"queues": ["depot"], "wait_ms": 20_000}));
    assert_eq!(nominal_of(&api.job(last.id())), Some(time.0));
    advance(&api, 1);
    api.report(&last, "ack", json!({}));
    advance(&api, 1);
    assert_eq!(lines(&api), ["fired", "overlap 1", "fired"]);
}

#[test]
fn overlap_cancel_cancels_the_last_workflow_and_waits_for_its_running_job() {
    let api = hourly(json!({"workflow": chain(), "overlap": "cancel"}));
    let id = api.post(&format!("{PATH}/trigger"), Value::Null).json()["id"].clone();
    let running = api.take(now());
    advance(&api, 1);
    let first = format!("/api/v1/workflows/{}/wait", id.as_str().expect("an id"));
    assert_eq!(api.get(&first)["state"], "cancelled");
    let wait = || api.post("/api/v1/test/advance", json!({"ms": 10_000}));
    wait();
    assert_eq!(lines(&api).len(), 1);
    api.report(&running, "fail", json!({}));
    wait();
    assert_eq!((lines(&api).len(), &last_workflow(&api)["state"]), (2, &json!("running")));
}

#[test]
fn invalid_scheduled_workflow_is_refused_when_it_is_stored() {
    let api = ApiServer::open();
    for (workflow, other, problem) in [
        (json!({"nodes": {"a": {"kind": "k", "after": ["gone"]}}}), None, "gone"),
        (json!({"name": "n", "nodes": {"a": {"kind": "k"}}}), None, "cannot have a name"),
        (chain(), Some(5), "keys of a job"),
    ] {
        let answer =
            api.ask("PUT", PATH, &json!({"cron": "@daily", "workflow": workflow, "priority": other}));
        assert!(answer.status == 422 && answer.body.contains(problem), "{}", answer.body);
    }
}
