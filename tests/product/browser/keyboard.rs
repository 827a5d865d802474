//! Tests keyboard navigation in the dashboard.

use anyhow::Result;
use fantoccini::key::Key;
use windlass_core::job::JobState;

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn dead_job_can_be_retried_with_the_keyboard() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    let id = app.dead("mail").await?;
    browser.goto(&app.page("/")).await?;
    browser.until("document.documentElement.classList.contains('js')").await?;
    browser.press("?").await?;
    browser.until("document.querySelector('#keys').open").await?;
    browser.press(Key::Escape).await?;
    browser.until("!document.querySelector('#keys').open").await?;
    browser.press("gj").await?;
    browser
        .until("location.pathname === '/jobs' && document.documentElement.classList.contains('js')")
        .await?;
    browser.press("j").await?;
    browser.until("document.activeElement.closest('tr') !== null").await?;
    browser.press("x").await?;
    browser.until("document.querySelector('#bulk').innerText.includes('1 selected')").await?;
    browser.press("x").await?;
    browser.press("j").await?;
    browser.press(Key::Enter).await?;
    browser
        .until(&format!(
            "location.pathname === '/jobs/{id}' && document.documentElement.classList.contains('js')"
        ))
        .await?;
    for _ in 0..40 {
        browser.press(Key::Tab).await?;
        if browser.eval("document.activeElement.innerText?.trim() === 'Retry'").await? == true {
            break;
        }
    }
    let outline = browser.eval("getComputedStyle(document.activeElement).outlineStyle !== 'none'").await?;
    assert_eq!(outline, true, "the focused element has an outline");
    browser.press(Key::Enter).await?;
    app.until(id, JobState::Succeeded).await?;
    browser.until("document.querySelector('#job-head .state.succeeded') !== null").await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn keyboard_shortcuts_are_ignored_in_input_fields_and_p_key_pauses_live_updates() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    app.enqueue("first", "quick").await?;
    browser.goto(&app.page("/jobs")).await?;
    browser.until("document.documentElement.classList.contains('js')").await?;
    browser.press("/").await?;
    browser.until("document.activeElement.name === 'filter'").await?;
    browser.press("gqp?t").await?;
    assert_eq!(browser.eval("document.activeElement.value").await?, "gqp?t");
    browser.goto(&app.page("/queues")).await?;
    browser.until("document.querySelector('#q-first') !== null").await?;
    browser.press("p").await?;
    browser.until("document.querySelector('#live').innerText.includes('Paused')").await?;
    app.enqueue("second", "quick").await?;
    // Wait for two update intervals, during which the paused page must not change.
    tokio::time::sleep(std::time::Duration::from_millis(2_200)).await;
    assert_eq!(browser.eval("document.querySelector('#q-second') === null").await?, true);
    browser.press("p").await?;
    browser.until("document.querySelector('#q-second') !== null").await?;
    browser.close().await?;
    app.stop().await
}
