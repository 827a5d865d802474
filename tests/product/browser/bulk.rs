//! Tests bulk operations in the dashboard: preview, confirmation, progress and stopping.

use anyhow::{Context, Result};
use windlass_core::job::JobState;
use windlass_core::requests::ops;
use windlass_worker::Job;

use crate::browser::chromium::{Browser, Look, open};
use crate::browser::dashboard_server::DashboardServer;

/// Enqueues `count` jobs in a queue that has no worker.
async fn backlog(app: &DashboardServer, kind: &str, count: u32) -> Result<()> {
    let jobs =
        (0..count).map(|n| Job::new(kind, &serde_json::json!({ "n": n })).map(|job| job.queue("mail")));
    app.client.enqueue_many(jobs.collect::<Result<Vec<_>, _>>()?).await?;
    Ok(())
}

async fn ready(app: &DashboardServer) -> Result<usize> {
    let search = ops::SearchJobs { filter: "state:ready".to_owned(), cursor: None, limit: Some(200) };
    Ok(app.client.call(search).await?.jobs.len())
}

async fn fill(browser: &Browser, name: &str, text: &str) -> Result<()> {
    browser.find(&format!("[name={name}]")).await?.send_keys(text).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn bulk_cancel_shows_a_preview_and_can_be_stopped_and_resumed() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    backlog(&app, "old", 120).await?;
    backlog(&app, "new", 30).await?;
    browser.goto(&app.page("/jobs?state=ready&kind=old")).await?;
    browser.click("#many button[value=cancel]").await?;
    browser.until_text("Cancel 120 jobs?").await?;
    assert_eq!(browser.eval("document.querySelectorAll('#sample tbody tr').length").await?, 10);
    // Jobs that are enqueued after the preview are excluded.
    let filter = browser.eval("document.querySelector('#facts code').innerText").await?;
    let filter = filter.as_str().context("text")?;
    assert!(filter.starts_with("state:ready kind:\"old\" as_of:"), "{filter}");
    assert_eq!(ready(&app).await?, 150, "the preview changes no job");

    // Typed input must survive live updates of the page.
    fill(&browser, "reason", "they are no longer wanted").await?;
    fill(&browser, "pace", "4").await?;
    backlog(&app, "old", 1).await?;
    tokio::time::sleep(std::time::Duration::from_millis(1_500)).await;
    browser.click("#question button.primary").await?;
    browser.until_text("they are no longer wanted").await?;
    browser.eval("window.sameDocument = true").await?;
    let bar = "document.querySelector('#figures progress')";
    browser.until(&format!("{bar}.value > 1 && {bar}.value < {bar}.max")).await?;
    browser.until_text("In progress").await?;
    browser.until_text("4 per second").await?;
    browser.click("#bulk-head form.act button").await?;
    browser
        .until("document.querySelector('#confirm[open]')?.innerText.includes('Stop this') === true")
        .await?;
    browser.click("#confirm button[data-yes]").await?;
    browser.until_text("Changes already made are not undone.").await?;
    browser.until(&format!("{bar} === null")).await?;
    assert_eq!(browser.eval("window.sameDocument === true").await?, true, "the page was not loaded again");
    let left = ready(&app).await?;
    assert!((32..150).contains(&left), "{left} are left");

    // Continuing the operation applies it to the remaining jobs.
    browser.click("#figures form button").await?;
    browser.until_text(&format!("Cancel {} jobs?", left - 30)).await?;
    browser.click("#question button.primary").await?;
    browser.until_text(&format!("{0} of {0} done", left - 30)).await?;
    assert_eq!(ready(&app).await?, 30, "jobs of the other kind are unchanged");
    browser.goto(&app.page("/bulk")).await?;
    browser.until("document.querySelectorAll('#bulks tbody tr').length === 4").await?;
    let first = "document.querySelector('#bulks tbody tr').innerText";
    browser.until(&format!("{first}.includes('Cancel') && {first}.includes('Done')")).await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn bulk_retry_works_without_javascript() -> Result<()> {
    let Some(browser) = open(Look { scripts: false, ..Look::default() }).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    let ids = [app.dead("mail").await?, app.dead("mail").await?];
    browser.goto(&app.page("/jobs?state=dead&filter=error%3Afails")).await?;
    browser.click("#many button[value=retry]").await?;
    let question = browser.until_element("#question h2").await?;
    assert_eq!(question.text().await?, "Retry 2 jobs?");
    browser.click("#question button.primary").await?;
    browser.until_element("#bulk-head .crumbs a[href='/bulk']").await?;
    for id in ids {
        app.until(id, JobState::Succeeded).await?;
    }
    browser.close().await?;
    app.stop().await
}
