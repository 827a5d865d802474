//! Tests that limits set on a queue's page apply to workers.

use anyhow::Result;
use windlass_core::job::JobState;

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn concurrency_limit_set_in_the_dashboard_applies_until_it_is_removed() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    let first = app.enqueue("mail.eu/high", "slow").await?;
    browser.goto(&app.page("/queues")).await?;
    browser.click("tr[id^='q-mail.eu'] th a").await?;
    browser.until("document.querySelector('#l-queue') !== null").await?;
    browser.click("#l-queue a.button").await?;
    browser.until_element("[name=at_once]").await?.send_keys("1").await?;
    browser.click("form.form button.primary").await?;
    browser.until_text("The limits are saved.").await?;

    let second = app.enqueue("mail.eu/high", "slow").await?;
    app.work(&["mail.eu/high"]);
    app.until(first, JobState::Running).await?;
    browser.until("document.querySelector('#l-queue').innerText.includes('1 / 1')").await?;
    browser.until(&format!("document.querySelector('#running #j-{first}') !== null")).await?;
    browser.goto(&app.page(&format!("/jobs/{second}"))).await?;
    browser.until_text("queue mail.eu/high runs at most 1 jobs at once, and has 1 running").await?;

    browser.click(".reason a").await?;
    browser.until("document.querySelector('#l-queue form') !== null").await?;
    browser.click("#l-queue form button").await?;
    browser.until("document.querySelector('#confirm').open").await?;
    browser.click("#confirm button[data-yes]").await?;
    app.until(second, JobState::Running).await?;
    browser.until("document.querySelectorAll('#running tbody tr').length === 2").await?;
    for id in [first, second] {
        app.client.cancel(id).await?;
    }
    browser.close().await?;
    app.stop().await
}
