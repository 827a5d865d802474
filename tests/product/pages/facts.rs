//! Tests that pages state only what is so.

use serde_json::{Value, json};
use windlass_tests::api::{text, workflow};

use super::visitor::Visitor;
use crate::workflows::Site;

const HOUR_MS: u64 = 3_600_000;

#[test]
fn retry_of_a_failure_counts_the_jobs_that_die_of_another_error() {
    let site = Site::new();
    site.running_job("k", json!({})).die("Error: refused");
    site.advance(10);
    let visitor = Visitor::new(site.server.http);
    let bulk = visitor.submit(&visitor.submit(&visitor.open("/failures").form("retry")).form("run")).url;
    site.until(&bulk, |bulk| bulk["state"] == "done");
    visitor.open(&bulk).assert_says("None of them has died again");
    site.advance(10);
    site.take("k").die("OtherError: no disk");
    visitor.open(&bulk).assert_says("1 job like these has died");
}

#[test]
fn schedule_shows_and_stops_a_run_that_hangs_behind_a_backlog() {
    let site = Site::new();
    site.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "kind": "shell"}));
    site.post("/schedules/s/trigger");
    site.take("shell").die("exit status 1");
    site.until("/schedules/s/runs", |list| list["runs"][0]["state"] == "failed");
    for _ in 0..14 {
        site.advance(10);
        site.post("/schedules/s/trigger");
    }
    let hanging = site.take("shell");
    let runs = site.get("/schedules/s/runs")["runs"].take();
    let running = runs.as_array().unwrap().iter().filter(|run| run["state"] == "running");
    assert_eq!(Vec::from_iter(running.map(|run| &run["job"])), [&hanging.job["id"]]);
    let visitor = Visitor::new(site.server.http);
    visitor.open("/schedules").assert_says("Running Failed");
    let page = visitor.confirm(&visitor.open("/schedules/s").form(text(&hanging.job["id"])));
    page.assert_says("The cancellation is requested");
    hanging.ack(Value::Null);
    visitor.open(&hanging.path()).assert_says("a cancellation was requested, but the handler finished");
}

#[test]
fn unknown_values_are_not_shown_as_numbers() {
    let mut site = Site::with(&[]);
    site.ok("PUT /queues/default/retention", &json!({"succeeded_ms": 0}));
    let job = site.running_job("k", json!({"priority": 7, "id": "11111111-1111-4111-8111-111111111111"}));
    job.ack(Value::Null);
    site.server.stop().unwrap();
    site.server.restart().unwrap();
    let visitor = Visitor::new(site.server.http);
    assert!(!visitor.open(&job.path()).assert_says("Only the final state").text().contains("Priority"));

    let admin =
        site.with_token(text(&site.ok("POST /tokens", &json!({"name": "a", "role": "admin"}))["secret"]));
    assert!(admin.fetch(json!({"queues": ["shop", "other"], "wait_ms": 0})).is_empty());
    let limited = admin.ok("POST /tokens", &json!({"name": "v", "role": "viewer", "queues": ["shop"]}));
    visitor.sign_in("", text(&limited["secret"]));
    visitor.open("/workers").assert_says("0 of ? slots");
}

#[test]
fn node_whose_death_has_started_the_failure_node_is_shown_as_dead() {
    let site = Site::new();
    let mut body = workflow("w", json!({"charge": {}, "ship": {"after": ["charge"]}, "refund": {}}));
    body["on_failure"] = json!("refund");
    site.ok("POST /workflows", &body);
    site.take("charge").die("card declined");
    site.until_node("w", "refund", "running");
    let page = Visitor::new(site.server.http).open("/workflows/w");
    page.assert_says("Dead charge card declined").assert_says("Cancelled ship");
    assert!(page.html.contains("reason dead") && !page.html.contains("workflow:retry"));

    body["name"] = json!("cancelled");
    site.ok("POST /workflows", &body);
    site.take("refund").ack(Value::Null);
    site.take("charge").cancel();
    site.until_node("cancelled", "refund", "running");
    Visitor::new(site.server.http).open("/workflows/cancelled").assert_says("Cancelled charge");
}

#[test]
fn steps_are_listed_in_the_order_in_which_they_were_saved() {
    let site = Site::new();
    let job = site.running_job("k", json!({}));
    for number in 0..130 {
        job.save(&format!("page-{number}"), Value::Null);
        site.advance(1);
    }
    let page = Visitor::new(site.server.http).open(&job.path()).text();
    let numbers = page.split("page-").skip(1).filter_map(|rest| rest.split(' ').next()?.parse::<u32>().ok());
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..130));
}

#[test]
fn waiting_jobs_are_told_apart_by_their_payloads() {
    let site = Site::new();
    site.running_job("k", json!({"payload": {"order": 4711}})).wait("approval", None);
    Visitor::new(site.server.http).open("/jobs?state=scheduled").assert_says("4711} · suspended at the wait");
}

#[test]
fn audit_log_can_be_searched_beyond_its_first_page_and_lists_a_purge_once() {
    let site = Site::new();
    site.ok("POST /jobs", &json!({"queue": "needle", "kind": "k"}));
    site.ok("POST /jobs", &json!({"queue": "hay", "kind": "k"}));
    site.post("/queues/needle/purge");
    for _ in 0..120 {
        site.post("/queues/hay/pause");
    }
    let visitor = Visitor::new(site.server.http);
    let found = visitor.open("/audit?search=NEEDLE+purge").text();
    assert_eq!((found.matches("queue.purge").count(), found.contains("hay")), (1, false), "{found}");
    let first = visitor.open("/audit?search=hay");
    let older =
        first.links().into_iter().find(|link| link.contains("before=")).expect("a link to older entries");
    assert_eq!([first, visitor.open(&older)].map(|page| page.text().matches("queue hay").count()), [100, 20]);
}

#[test]
fn stopping_worker_does_not_hide_that_a_queue_has_no_worker() {
    let site = Site::new();
    let worker = "22222222-2222-4222-8222-222222222222";
    site.ok("POST /jobs/batch", &json!([{"kind": "k"}, {"kind": "k"}]));
    assert_eq!(site.fetch(json!({"queues": ["default"], "worker": worker})).len(), 1);
    assert_eq!(site.get("/alerts"), json!([]));
    site.ok(&format!("POST /workers/{worker}/stopping"), &Value::Null);
    site.until("/alerts", |alerts| alerts[0]["code"] == "no_worker");
}
