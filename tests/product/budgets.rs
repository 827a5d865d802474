//! Tests budgets on complete servers: through HTTP, the command line, the alerts and the metrics.

use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};
use windlass_tests::api::{Api, Leased, text};
use windlass_tests::clients::run;
use windlass_tests::http::send;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, binary};

use crate::workflows::{ApiServer, assert_mentions};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

fn set(api: &Api, amount: u64, per_ms: u64) {
    api.ok("PUT /budgets/llm", &json!({"rates": [{"unit": "tokens", "amount": amount, "per_ms": per_ms}]}));
}

fn running(api: &Api, queue: &str, group: &str) -> Leased {
    api.ok("POST /jobs", &json!({"queue": queue, "kind": "k", "group": group}));
    api.take_from(queue, "k")
}

fn windlass(server: &Server, line: &str) -> Result<String> {
    run(Command::new(binary()).args(line.split(' ')).args(["--server", &server.address()]))
}

fn draws_and_waiters_survive_kills(flags: &[&str]) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), flags)?;
    let api = Api::new(server.http);
    set(&api, 10, HOUR_MS);
    let (first, second) = (running(&api, "a", "acme"), running(&api, "b", "zenith"));
    let draw = first.draw("llm", "ask", 8).expect("there is room");
    assert_eq!(second.draw("llm", "ask", 5), None);
    server.kill()?;
    server.restart()?;
    let budget = api.until("/budgets/llm", |budget| budget["waiting"] == 1);
    assert_eq!([&budget["rates"][0]["used"], &budget["waiters"][0]["job"]], [&json!(8), &second.job["id"]]);
    api.ok(&format!("PUT {}/draws/{draw}", first.path()), &first.with_lease(json!({"used": {"tokens": 5}})));
    server.kill()?;
    server.restart()?;
    api.until(&second.path(), |job| job["state"] == "ready");
    let woken = api.take_from("b", "k");
    assert!(woken.job["attempt"] == 1 && woken.draw("llm", "ask", 5).is_some());
    assert_eq!(api.get("/budgets/llm")["rates"][0]["used"], 10);
    Ok(())
}

#[test]
fn draws_and_waiters_survive_kills_on_the_embedded_store() -> Result<()> {
    draws_and_waiters_survive_kills(&[])
}

#[test]
#[ignore = "long"]
fn draws_and_waiters_survive_kills_on_postgresql() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    draws_and_waiters_survive_kills(&["--store", &postgres.url()])
}

#[test]
fn woken_job_runs_before_the_backlog_that_came_after_it() {
    let api = ApiServer::new();
    set(&api, 1, MINUTE_MS);
    let job = api.running_job("k", json!({}));
    assert!(job.draw("llm", "first", 1).is_some() && job.draw("llm", "second", 1).is_none());
    api.ok("POST /jobs/batch", &json!(vec![json!({"kind": "k"}); 50]));
    api.advance(MINUTE_MS);
    assert_eq!(api.take("k").job["id"], job.job["id"]);
}

#[test]
fn long_wait_is_explained_measured_and_raises_an_alert() -> Result<()> {
    let api = ApiServer::new();
    windlass(&api.server, "budget set llm --rate tokens=9000/1h")?;
    windlass(&api.server, "budget set llm --group * --rate tokens=5000/1h")?;
    let job = running(&api, "a", "acme");
    assert!(job.draw("llm", "first", 4_000).is_some() && job.draw("llm", "second", 4_000).is_none());
    let reason = "waits for 4,000 tokens of llm; group acme is at its limit";
    assert_mentions(text(&job.view()["reason"]), &[reason]);
    assert_mentions(&windlass(&api.server, "budget get llm")?, &[reason, "4,000 of 5,000 tokens/1h"]);
    assert_mentions(&windlass(&api.server, "budget list")?, &["llm", "4,000 of 9,000 tokens/1h"]);
    let has_alert = || api.get("/alerts/status").to_string().contains("for the budget llm");
    assert!(!has_alert());
    api.advance(15 * MINUTE_MS);
    assert!(has_alert());
    let lines = [
        r#"windlass_budget_used{budget="llm",unit="tokens",window="1h"} 4000"#,
        r#"windlass_budget_waiting{budget="llm"} 1"#,
        r#"windlass_budget_oldest_wait_seconds{budget="llm"} 900"#,
    ];
    assert_mentions(&send(api.server.http, "GET", "/metrics", &[], b"")?.body, &lines);

    windlass(&api.server, "budget set llm --group acme --unlimited tokens")?;
    assert!(api.take_from("a", "k").draw("llm", "second", 4_000).is_some() && !has_alert());
    Ok(())
}

#[test]
fn deletion_counts_the_waiters_and_needs_consent() -> Result<()> {
    let api = ApiServer::new();
    set(&api, 1, HOUR_MS);
    let drawn = [(); 3].map(|()| running(&api, "a", "acme").draw("llm", "ask", 1).is_some());
    assert_eq!(drawn, [true, false, false]);
    assert_mentions(&api.refused("DELETE /budgets/llm", &Value::Null, "conflict"), &["without it: 2"]);
    let refusal = windlass(&api.server, "budget delete llm").expect_err("nobody has confirmed");
    assert_mentions(&format!("{refusal:#}"), &["2 waiting steps", "--yes"]);
    windlass(&api.server, "budget delete llm --yes")?;
    assert_eq!(api.jobs("a", "ready").len(), 2);
    Ok(())
}

#[test]
fn invalid_draws_are_refused_and_draw_nothing() {
    let api = ApiServer::new();
    set(&api, 10, HOUR_MS);
    let job = running(&api, "a", "acme");
    let refuse = |budget: &str, amounts: Value, code: &str, hint: &str| {
        let body = job.with_lease(json!({"step": "ask", "budget": budget, "amounts": amounts}));
        assert_mentions(&api.refused(&format!("POST {}/draws", job.path()), &body, code), &[hint]);
    };
    refuse("lln", json!({"tokens": 1}), "not_found", "did you mean llm?");
    refuse("llm", json!({"tokens": 1, "token": 1}), "invalid", "its units are tokens");
    refuse("llm", json!({"tokens": 11}), "too_large", "can never fit");
    refuse("llm", json!({"tokens": -1}), "invalid", "from 0 to");
    job.ack(Value::Null);
    refuse("llm", json!({"tokens": 1}), "stale_lease", "lease");
    assert_eq!(api.get("/budgets/llm")["rates"][0]["used"], 0);
}

#[test]
fn cancelled_waiter_leaves_the_line() {
    let api = ApiServer::new();
    set(&api, 10, HOUR_MS);
    let jobs = [6, 10, 4].map(|tokens| {
        let job = running(&api, "a", "acme");
        assert_eq!(job.draw("llm", "ask", tokens).is_some(), tokens == 6);
        job
    });
    api.post(&format!("{}/cancel", jobs[1].path()));
    api.advance(10_000);
    assert_eq!(api.take_from("a", "k").job["id"], jobs[2].job["id"]);
}
