//! Tests that pages state only what is so.

use serde_json::{Value, json};
use windlass_tests::api::{text, workflow};

use super::visitor::Visitor;
use crate::workflows::ApiServer;

const HOUR_MS: u64 = 3_600_000;

#[test]
fn retry_of_a_failure_counts_the_jobs_that_die_of_another_error() {
    let api = ApiServer::new();
    api.running_job("k", json!({})).die("Error: refused");
    api.advance(10);
    let visitor = Visitor::new(api.server.http);
    let bulk = visitor.submit(&visitor.submit(&visitor.open("/failures").form("retry")).form("run")).url;
    api.until(&bulk, |bulk| bulk["state"] == "done");
    visitor.open(&bulk).assert_says("None of them has died again");
    api.advance(10);
    api.take("k").die("OtherError: no disk");
    visitor.open(&bulk).assert_says("1 job like these has died");
}

#[test]
fn schedule_shows_and_stops_a_run_that_hangs_behind_a_backlog() {
    let api = ApiServer::new();
    api.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "kind": "shell"}));
    api.post("/schedules/s/trigger");
    api.take("shell").die("exit status 1");
    api.until("/schedules/s/runs", |list| list["runs"][0]["state"] == "failed");
    for _ in 0..14 {
        api.advance(10);
        api.post("/schedules/s/trigger");
    }
    let hanging = api.take("shell");
    let runs = api.get("/schedules/s/runs")["runs"].take();
    let running = runs.as_array().unwrap().iter().filter(|run| run["state"] == "running");
    assert_eq!(Vec::from_iter(running.map(|run| &run["job"])), [&hanging.job["id"]]);
    let visitor = Visitor::new(api.server.http);
    visitor.open("/schedules").assert_says("Running Failed");
    let page = visitor.confirm(&visitor.open("/schedules/s").form(text(&hanging.job["id"])));
    page.assert_says("The cancellation is requested");
    hanging.ack(Value::Null);
    visitor.open(&hanging.path()).assert_says("a cancellation was requested, but the handler finished");
}

#[test]
fn unknown_values_are_not_shown_as_numbers() {
    let mut api = ApiServer::with(&[]);
    api.ok("PUT /queues/default/retention", &json!({"succeeded_ms": 0}));
    let job = api.running_job("k", json!({"priority": 7, "id": "11111111-1111-4111-8111-111111111111"}));
    job.ack(Value::Null);
    api.server.stop().unwrap();
    api.server.restart().unwrap();
    let visitor = Visitor::new(api.server.http);
    assert!(!visitor.open(&job.path()).assert_says("Only the final state").text().contains("Priority"));

    let admin =
        api.with_token(text(&api.ok("POST /tokens", &json!({"name": "a", "role": "admin"}))["secret"]));
    assert!(admin.fetch(json!({"queues": ["shop", "other"], "wait_ms": 0})).is_empty());
    let limited = admin.ok("POST /tokens", &json!({"name": "v", "role": "viewer", "queues": ["shop"]}));
    visitor.sign_in("", text(&limited["secret"]));
    visitor.open("/workers").assert_says("0 of ? slots");
}

#[test]
fn node_whose_death_has_started_the_failure_node_is_shown_as_dead() {
    let api = ApiServer::new();
    let mut body = workflow("w", json!({"charge": {}, "ship": {"after": ["charge"]}, "refund": {}}));
    body["on_failure"] = json!("refund");
    api.ok("POST /workflows", &body);
    api.take("charge").die("card declined");
    api.until_node("w", "refund", "running");
    let page = Visitor::new(api.server.http).open("/workflows/w");
    page.assert_says("Dead charge card declined").assert_says("Cancelled ship");
    assert!(page.html.contains("reason dead") && !page.html.contains("workflow:retry"));

    body["name"] = json!("cancelled");
    api.ok("POST /workflows", &body);
    api.take("refund").ack(Value::Null);
    api.take("charge").cancel();
    api.until_node("cancelled", "refund", "running");
    Visitor::new(api.server.http).open("/workflows/cancelled").assert_says("Cancelled charge");
}

#[test]
fn steps_are_listed_in_the_order_in_which_they_were_saved() {
    let api = ApiServer::new();
    let job = api.running_job("k", json!({}));
    for number in 0..130 {
        job.save(&format!("page-{number}"), Value::Null);
        api.advance(1);
    }
    let page = Visitor::new(api.server.http).open(&job.path()).text();
    let numbers = page.split("page-").skip(1).filter_map(|rest| rest.split(' ').next()?.parse::<u32>().ok());
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..130));
}

#[test]
fn waiting_jobs_are_told_apart_by_their_payloads() {
    let api = ApiServer::new();
    api.running_job("k", json!({"payload": {"order": 4711}})).wait("approval", None);
    Visitor::new(api.server.http).open("/jobs?state=scheduled").assert_says("4711} · suspended at the wait");
}

#[test]
fn audit_log_can_be_searched_beyond_its_first_page_and_lists_a_purge_once() {
    let api = ApiServer::new();
    api.ok("POST /jobs", &json!({"queue": "needle", "kind": "k"}));
    api.ok("POST /jobs", &json!({"queue": "hay", "kind": "k"}));
    api.post("/queues/needle/purge");
    for _ in 0..120 {
        api.post("/queues/hay/pause");
    }
    let visitor = Visitor::new(api.server.http);
    let found = visitor.open("/audit?search=NEEDLE+purge").text();
    assert_eq!((found.matches("queue.purge").count(), found.contains("hay")), (1, false), "{found}");
    let first = visitor.open("/audit?search=hay");
    let older =
        first.links().into_iter().find(|link| link.contains("before=")).expect("a link to older entries");
    assert_eq!([first, visitor.open(&older)].map(|page| page.text().matches("queue hay").count()), [100, 20]);
}

#[test]
fn stopping_worker_does_not_hide_that_a_queue_has_no_worker() {
    let api = ApiServer::new();
    let worker = "22222222-2222-4222-8222-222222222222";
    api.ok("POST /jobs/batch", &json!([{"kind": "k"}, {"kind": "k"}]));
    assert_eq!(api.fetch(json!({"queues": ["default"], "worker": worker})).len(), 1);
    assert_eq!(api.get("/alerts"), json!([]));
    api.ok(&format!("POST /workers/{worker}/stopping"), &Value::Null);
    api.until("/alerts", |alerts| alerts[0]["code"] == "no_worker");
}
