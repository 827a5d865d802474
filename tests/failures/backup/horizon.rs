//! Tests that neither a wrong clock nor the age of a paused copy deletes data. The servers run with
//! `libfaketime`.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use windlass_tests::api::{Api, workflow};
use windlass_tests::process::Server;

use super::{expect, windlass};
use crate::machine::clock::FakeClock;
use crate::machine::repeat;

const HOUR_MS: u64 = 3_600_000;
const DAY_SECONDS: i64 = 86_400;

/// A server with one item for each kind of time limit. All limits are an hour or a day.
struct Aging {
    server: Server,
    api: Api,
    clock: FakeClock,
    dir: TempDir,
}

impl Aging {
    fn start() -> Result<Aging> {
        let dir = tempfile::tempdir()?;
        let clock = FakeClock::new(dir.path())?;
        let server = Server::start_in(clock.setting(), &dir.path().join("data"), &[])?;
        let node = Aging { api: Api::new(server.http), server, clock, dir };
        let api = &node.api;
        let take = |queue: &str, retention_ms: Option<u64>| {
            api.ok("POST /jobs", &json!({"queue": queue, "kind": "k", "retention_ms": retention_ms}));
            api.take_from(queue, "k")
        };
        // The number of held jobs would otherwise depend on when the other queues end theirs.
        node.run("queue retention --new-queues --succeeded 0s --cancelled 0s --expired 0s", "in memory")?;
        api.ok("PUT /queues/history/retention", &json!({"succeeded_ms": HOUR_MS, "dead_ms": HOUR_MS}));
        take("history", None).ack(Value::Null);
        take("history", None).die("on purpose");
        take("history", Some(HOUR_MS)).ack(Value::Null);
        ensure!(!node.is_remembered()?);
        api.take("once").ack(Value::Null);
        api.ok("PUT /streams/log", &json!({"topics": ["#"], "max_age_ms": HOUR_MS}));
        api.ok("POST /publish/sold", &json!(1));
        for (name, limit) in [("ended", "retention_ms"), ("limited", "deadline_ms")] {
            let mut body = workflow(name, json!({name: {}}));
            body[limit] = json!(HOUR_MS);
            api.ok("POST /workflows", &body);
        }
        api.take("ended").ack(Value::Null);
        api.until_state("ended", "succeeded");
        node.run("job enqueue k --queue brief --expires-in 1h", "")?;
        node.run("schedule add hourly --kind k --queue fired --every 1h", "")?;
        Ok(node)
    }

    fn run(&self, line: &str, mentions: &str) -> Result<()> {
        expect(&windlass(&self.server, &line.replace('~', &self.dir.path().to_string_lossy()))?, 0, mentions)
    }

    fn is_remembered(&self) -> Result<bool> {
        Ok(self.api.send("POST /jobs", &[("Idempotency-Key", "a")], &json!({"kind": "once"}))?.status == 200)
    }

    fn restart_after(&mut self, days: i64) -> Result<()> {
        self.server.kill()?;
        self.clock.set_offset(days * DAY_SECONDS)?;
        self.server.restart()
    }

    fn until_held(&self, is_held: bool) -> String {
        self.api.until("/alerts/status", |it| it.to_string().contains("clock:held") == is_held).to_string()
    }
}

/// Returns the numbers of succeeded and dead jobs, the stream's first offset, and the status of a workflow.
fn retained(api: &Api) -> Value {
    // Deletions begin within a second.
    std::thread::sleep(Duration::from_millis(1_500));
    let jobs = ["succeeded", "dead"].map(|state| api.jobs("history", state).len());
    json!([jobs, api.get("/streams/log")["first"], api.answer("GET /workflows/ended", &Value::Null).status])
}

fn assert_retained(api: &Api) {
    assert_eq!(retained(api), json!([[2, 1], 0, 200]));
}

fn until_deleted(api: &Api, messages: u64) {
    api.until("/time", |_| retained(api) == json!([[0, 0], messages, 404]));
}

#[test]
#[ignore = "long"]
fn start_a_year_ahead_deletes_nothing() -> Result<()> {
    repeat(|| {
        let mut node = Aging::start()?;
        node.restart_after(365)?;
        ensure!(node.until_held(true).contains("up to 3 ended jobs and 1 messages"));
        node.api.ok("POST /publish/sold", &json!(2));
        assert_retained(&node.api);
        node.restart_after(365)?;
        assert_retained(&node.api);
        node.restart_after(0)?;
        node.until_held(false);
        assert_retained(&node.api);
        ensure!(node.is_remembered()?);
        // This message is deleted on time only if it has the true time, and the one before does not block it.
        node.api.ok("POST /publish/sold", &json!(3));
        node.clock.set_offset(DAY_SECONDS / 2)?;
        until_deleted(&node.api, 3);
        node.clock.set_offset(365 * DAY_SECONDS)?;
        node.until_held(true);
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn server_works_at_once_after_a_month_and_deletes_when_the_clock_is_accepted() -> Result<()> {
    repeat(|| {
        let mut node = Aging::start()?;
        node.restart_after(30)?;
        ensure!(node.api.fetch(json!({"queues": ["brief"]})).is_empty() && !node.is_remembered()?);
        node.api.take_from("fired", "k").ack(Value::Null);
        ensure!(node.api.get("/overview")["problems"].to_string().contains("clock accept"));
        node.api.until_state("limited", "cancelled");
        node.api.start("new", json!({"a": {}, "b": {"after": ["a"]}}));
        ["a", "b"].iter().for_each(|kind| node.api.take(kind).ack(Value::Null));
        node.api.until_state("new", "succeeded");
        node.api.ok("DELETE /workflows/new", &Value::Null);
        node.api.refused("GET /workflows/new", &Value::Null, "not_found");
        expect(&windlass(&node.server, "clock accept")?, 2, "--yes")?;
        assert_retained(&node.api);
        node.run("clock accept --yes", "up to 3 ended jobs")?;
        until_deleted(&node.api, 1);
        node.restart_after(30)?;
        node.run("clock accept", "already follows")
    })
}

#[test]
#[ignore = "long"]
fn paused_copies_are_unchanged_after_a_year_until_they_are_resumed() -> Result<()> {
    repeat(|| {
        let mut node = Aging::start()?;
        node.run("queue pause history", "")?;
        node.run("backup ~/backup", "")?;
        node.run("namespace restore copy ~/backup --paused", "clock accept --resume --namespace copy")?;
        node.server.stop()?;
        node.clock.set_offset(DAY_SECONDS)?;
        node.run("store copy ~/backup ~/other", "may have fired them: hourly;")?;
        node.run("store pause ~/data", "default, copy")?;
        node.restart_after(365)?;
        let copy = node.api.in_namespace("copy");
        copy.ok("PUT /subscriptions/fleeting", &json!({"topics": ["#"], "expires_ms": 1_000}));
        for api in [&node.api, &copy] {
            assert_retained(api);
            ensure!(
                api.jobs("brief", "ready").len() == 1 && api.get("/workflows/limited")["state"] == "running"
            );
            ensure!(api.get("/schedules/hourly")["fired_total"] == 0);
        }
        ensure!(copy.get("/queues").to_string().contains("fleeting"));
        node.run("clock accept --yes", "past their deadline")?;
        node.run("clock accept --resume", "resumed")?;
        until_deleted(&node.api, 1);
        node.api.until_state("limited", "cancelled");
        let paused =
            ["history", "brief"].map(|it| node.api.get(&format!("/queues/{it}"))["queue"]["paused"].clone());
        ensure!(paused == [true, false] && node.api.get("/schedules/hourly")["paused"] == false);
        ensure!(
            node.api.jobs("brief", "ready").is_empty()
                && node.api.get("/schedules/hourly")["fired_total"] == 0
        );
        assert_retained(&copy);
        Ok(())
    })
}
