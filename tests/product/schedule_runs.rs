//! Tests what a schedule knows about its runs.

use serde_json::{Value, json};

use crate::alerts::keys;
use crate::workflows::ApiServer;

const HOUR_MS: u64 = 3_600_000;

fn until_newest(api: &ApiServer, state: &str) -> Value {
    api.until("/schedules/s/runs", |list| list["runs"][0]["state"] == state)["runs"].take()
}

#[test]
fn failed_run_has_an_alert_until_one_succeeds_and_both_survive_a_restart() {
    let mut api = ApiServer::with(&[]);
    api.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "kind": "shell"}));
    api.post("/schedules/s/trigger");
    api.take("shell").die("exit status 1\n\nno disk");
    until_newest(&api, "failed");
    assert_eq!(keys(&api), json!(["schedule:s"]));
    api.until("/failures", |list| list["failures"][0]["error"] == "schedule s: exit status 1");
    api.post("/schedules/s/trigger");
    api.take("shell").ack(json!("done\n"));
    api.server.stop().unwrap();
    api.server.restart().unwrap();
    let runs = until_newest(&api, "succeeded");
    assert_eq!([&runs[0]["output"], &runs[1]["output"]], ["done", "exit status 1\n\nno disk"]);
    assert_eq!((runs[0]["took_ms"].is_u64(), keys(&api)), (true, json!([])));
}

#[test]
fn slow_run_that_fails_after_later_ones_have_succeeded_raises_the_alert() {
    let api = ApiServer::new();
    api.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "kind": "shell"}));
    api.post("/schedules/s/trigger");
    let slow = api.take("shell");
    // The schedule keeps a run beyond the last ten only if it has seen it running.
    api.advance(0);
    for _ in 0..12 {
        api.post("/schedules/s/trigger");
        api.take("shell").ack(Value::Null);
    }
    api.advance(100);
    slow.die("exit status 3");
    api.until("/schedule-runs", |list| list["runs"]["s"]["state"] == "failed");
    assert_eq!(keys(&api), json!(["schedule:s"]));
}

#[test]
fn slow_run_that_succeeds_does_not_end_the_alert_of_a_later_one() {
    let api = ApiServer::new();
    api.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "kind": "shell"}));
    api.post("/schedules/s/trigger");
    let slow = api.take("shell");
    api.post("/schedules/s/trigger");
    api.take("shell").die("exit status 3");
    api.advance(100);
    slow.ack(Value::Null);
    api.until("/schedules/s/runs", |list| {
        list["runs"][0]["state"] == "failed" && list["runs"][1]["state"] == "succeeded"
    });
    assert_eq!(keys(&api), json!(["schedule:s"]));
}

#[test]
fn list_of_schedules_can_be_searched_for_a_command() {
    let api = ApiServer::new();
    for (name, command) in [("line-1", "pg_dump shop"), ("line-2", "logrotate")] {
        let schedule = json!({"every_ms": HOUR_MS, "kind": "shell", "payload": command});
        api.ok(&format!("PUT /schedules/{name}"), &schedule);
    }
    let (_, page) = windlass_tests::http::get(api.server.http, "/schedules?search=PG_DUMP").unwrap();
    assert_eq!((page.contains("line-1"), page.contains("line-2")), (true, false));
}

#[test]
fn waiting_runs_do_not_push_out_the_last_outcome() {
    let api = ApiServer::new();
    api.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "workflow": {"nodes": {"a": {"kind": "k"}}}}));
    api.advance(HOUR_MS);
    api.take("k").die("broken");
    until_newest(&api, "failed");
    api.advance(20 * HOUR_MS);
    assert_eq!(until_newest(&api, "running").as_array().unwrap().len(), 10);
    assert_eq!(api.get("/schedule-runs")["runs"]["s"]["state"], "failed");
    api.ok("DELETE /schedules/s", &Value::Null);
    assert_eq!(api.get("/schedule-runs")["runs"], json!({}));
}

#[test]
fn due_time_starts_the_waiting_retry_only_with_the_overlap_retry() {
    for (overlap, state) in [("retry", "ready"), ("skip", "retrying")] {
        let api = ApiServer::new();
        let stored =
            api.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "kind": "k", "overlap": overlap}));
        api.advance(HOUR_MS);
        let job = api.take("k");
        job.report("fail", json!({"error": "away", "retry_in_ms": 9 * HOUR_MS}));
        api.advance(HOUR_MS);
        assert_eq!([&stored["overlap"], &job.view()["state"]], [overlap, state]);
        assert_eq!(api.get("/schedules/s")["fired_total"], 1);
    }
}

#[test]
fn pages_of_a_schedule_and_its_run_have_the_controls_and_plain_output() {
    let api = ApiServer::new();
    let command = "cd || exit; '/bin/bash' -c 'pg_dump shop'";
    api.ok("PUT /schedules/s", &json!({"cron": "0 3 * * *", "kind": "shell", "payload": command}));
    api.post("/schedules/s/trigger");
    api.take("shell").ack(json!("\u{1b}[32mone\u{1b}[0m\ntwo\n"));
    let job = format!("/jobs/{}", until_newest(&api, "succeeded")[0]["job"].as_str().unwrap());
    for (path, parts) in [
        ("/schedules/s/firings", ["0 3 * * *", "schedule:trigger", "/schedules/new?from=s"]),
        (&job, ["<h1><bdi>s</bdi>", "href=\"/schedules/s/firings\"", "text/plain"]),
    ] {
        let (_, page) = windlass_tests::http::get(api.server.http, path).unwrap();
        for part in parts.into_iter().chain([">pg_dump shop<", ">one\ntwo"]) {
            assert!(page.contains(part), "{path} lacks {part}");
        }
    }
}
