//! Tests how an operator finds the cause of failed jobs, retries them, and runs one again with changes.

use anyhow::Result;
use serde_json::json;
use windlass_core::job::JobState;
use windlass_worker::Job;

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

/// The number of waiting jobs among which the others must be found. A search of them outlasts the first
/// response.
const BACKLOG: u32 = 30_000;

async fn fill_backlog(app: &DashboardServer) -> Result<()> {
    for batch in 0..BACKLOG / 5_000 {
        let job = |n| Job::new("idle", &json!({ "n": batch * 5_000 + n })).map(|job| job.queue("backlog"));
        app.client.enqueue_many((0..5_000).map(job).collect::<Result<Vec<_>, _>>()?).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn jobs_of_one_cause_are_retried_in_two_clicks_and_the_outcome_is_shown() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    let other = app.dead("mail").await?;
    // Nine of these jobs fail again when they are retried.
    for n in 0..12 {
        let job =
            Job::new("broken", &json!({ "host": n, "failures": if n < 9 { 2 } else { 1 } }))?.queue("mail");
        app.until(app.client.enqueue(job).await?.id, JobState::Dead).await?;
    }
    browser.goto(&app.page("/failures")).await?;
    browser.until_text("ConnectionError: no answer from #").await?;
    browser.click("#failures tbody button[value=retry]").await?;
    browser.until_text("Retry 12 jobs?").await?;
    browser.click("#question button.primary").await?;
    browser.until_text("12 of 12 done").await?;
    browser.until_text("9 jobs like these have died since").await?;
    assert_eq!(app.job(other).await?.state, JobState::Dead, "the job with another cause is not retried");

    browser.goto(&app.page("/")).await?;
    browser.click("#failures tbody th a").await?;
    browser.until_text("Newest error").await?;
    assert_eq!(
        browser.eval("document.querySelector('.code.error mark').innerText.slice(0, 35)").await?,
        "ConnectionError: no answer from 10."
    );
    browser.until_text("INFO connecting to <host>").await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn single_match_in_a_large_backlog_appears_without_a_click() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    fill_backlog(&app).await?;
    browser.goto(&app.page(&format!("/jobs?filter=args.n:{}", BACKLOG - 2))).await?;
    let rows = "document.querySelectorAll('#jobs tbody tr').length";
    browser.until(&format!("{rows} === 1 && !document.querySelector('#scan')")).await?;
    browser.goto(&app.page(&format!("/jobs?filter=args.n:{BACKLOG}"))).await?;
    browser.until_text("No job matches.").await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn dead_job_is_replaced_by_an_edited_copy() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    let job = Job::new("broken", &json!({"host": 1, "failures": 9}))?.queue("mail").group("acme");
    let id = app.client.enqueue(job).await?.id;
    app.until(id, JobState::Dead).await?;
    browser.goto(&app.page(&format!("/jobs/{id}"))).await?;
    browser.click("#job-head a[href*='/edit']").await?;
    browser.click("p.lead a[href*='/copy']").await?;
    browser.until_text("Delete the original job").await?;
    let payload = browser.find("[name=payload]").await?;
    payload.clear().await?;
    payload.send_keys(r#"{"host": 1, "failures": 0}"#).await?;
    browser.click("[name=delete]").await?;
    browser.click("form.form button.primary").await?;
    browser.until("document.querySelector('#job-head .state')?.innerText === 'Succeeded'").await?;
    browser.until_text("acme").await?;
    assert!(app.client.status(id).await?.is_none(), "the original is deleted");
    browser.close().await?;
    app.stop().await
}
