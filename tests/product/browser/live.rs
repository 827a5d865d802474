//! Tests live updates of the dashboard.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use windlass_broker::access::AdminToken;
use windlass_core::job::JobState;
use windlass_scheduler::testing::TestServer;
use windlass_tests::process::ReservedPort;

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

/// Returns a JavaScript expression for the value of the figure with this name.
fn figure(name: &str) -> String {
    format!(
        "[...document.querySelectorAll('.strip a')].find(t => t.innerText.startsWith('{name}')).querySelector('.value').innerText"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn rates_and_counts_update_without_a_reload() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    browser.goto(&app.page("/")).await?;
    browser.until_text("There is nothing in the queues yet.").await?;
    browser.eval("window.sameDocument = true").await?;
    app.work(&["mail"]);
    let feed = async {
        loop {
            app.enqueue("mail", "quick").await?;
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
        #[expect(unreachable_code, reason = "names the type of the errors above")]
        Ok::<(), anyhow::Error>(())
    };
    let watch = async {
        browser.until(&format!("parseFloat({}) > 1", figure("Done"))).await?;
        browser.until("document.querySelector('.chart .column.done').getBBox().height > 0").await?;
        browser.until("document.querySelector('#q-mail') !== null").await
    };
    tokio::select! {
        fed = feed => fed?,
        watched = watch => watched?,
    }
    assert_eq!(browser.eval("window.sameDocument === true").await?, true, "the page was not loaded again");
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn job_page_updates_until_the_job_ends() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    let id = app.enqueue("mail", "slow").await?;
    browser.goto(&app.page(&format!("/jobs/{id}"))).await?;
    browser.until("document.querySelector('#job-head .state.ready') !== null").await?;
    app.work(&["mail"]);
    browser.until("document.querySelector('#job-head .state.running') !== null").await?;
    browser.until_text("halfway, nearly").await?;
    browser.until("document.querySelector('progress')?.value === 40").await?;
    browser.click("#job-head button:not([data-copy])").await?;
    browser.until("document.querySelector('#confirm[open]')?.innerText.includes('Cancel this job (slow)?') === true").await?;
    browser.click("#confirm button[data-yes]").await?;
    browser.until("document.querySelector('#job-head .state.cancelled') !== null").await?;
    browser.until_text("Attempt 1").await?;
    app.until(id, JobState::Cancelled).await?;
    browser.close().await?;
    app.stop().await
}

/// Rows must not move while the user reads them. A button shows the new rows on request.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn job_list_does_not_update_while_the_pointer_hovers_over_it() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    let first = app.enqueue("mail", "first").await?;
    browser.goto(&app.page("/jobs")).await?;
    browser.until("document.documentElement.classList.contains('js')").await?;
    browser.hover(&format!("[id^=j-{first}] .when")).await?;
    let second = app.enqueue("mail", "second").await?;
    browser.until("document.querySelector('#news').checkVisibility({visibilityProperty: true})").await?;
    // For a short time after a user action the page applies all updates, even to a hovered list. Wait until
    // that time has passed.
    tokio::time::sleep(Duration::from_millis(3_200)).await;
    assert_eq!(browser.eval(&format!("document.querySelector('[id^=j-{second}]') === null")).await?, true);
    browser.click("#news").await?;
    browser.until(&format!("document.querySelector('[id^=j-{second}]') !== null")).await?;
    browser.until("document.querySelector('#news').hidden").await?;
    browser.close().await?;
    app.stop().await
}

/// A browser allows only six connections per host, so hidden tabs must close their event streams.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn live_updates_work_in_each_of_eight_open_browser_tabs() -> Result<()> {
    let Some(browser) = open(Look { tabs: true, ..Look::default() }).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    app.enqueue("tab-0", "quick").await?;
    let mut tabs = vec![browser.driver.window().await?];
    for n in 0..8 {
        if n > 0 {
            tabs.push(browser.driver.new_window(true).await?.handle);
            browser.driver.switch_to_window(tabs[n].clone()).await?;
        }
        browser.goto(&app.page("/queues")).await?;
        browser.until("document.querySelector('#q-tab-0') !== null").await?;
    }
    for (n, tab) in tabs.iter().enumerate() {
        browser.driver.switch_to_window(tab.clone()).await?;
        let queue = format!("seen-{n}");
        app.enqueue(&queue, "quick").await?;
        browser.until(&format!("document.querySelector('#q-{queue}') !== null")).await?;
    }
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn dashboard_shows_that_the_connection_is_lost_and_reconnects() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    app.enqueue("before", "quick").await?;
    browser.goto(&app.page("/queues")).await?;
    browser.until("document.querySelector('#q-before') !== null").await?;
    let port = app.url.rsplit(':').next().unwrap_or_default().parse::<u16>()?;
    app.stop().await?;
    browser.until("document.querySelector('#live').innerText.includes('Reconnecting')").await?;
    let again = DashboardServer::with(|config| config.http = Some(([127, 0, 0, 1], port).into())).await?;
    again.enqueue("after", "quick").await?;
    browser.until("document.querySelector('#q-after') !== null").await?;
    browser.until("document.querySelector('#live').innerText.includes('Live')").await?;
    // Skip the console check, because the lost connection logs an expected error.
    browser.driver.clone().close().await?;
    again.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn open_page_asks_to_sign_in_if_the_restarted_server_refuses_it() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let port = ReservedPort::loopback()?;
    let app = DashboardServer::with(|config| config.http = Some(port.address)).await?;
    browser.goto(&app.page("/queues")).await?;
    browser.until("document.querySelector('#live').innerText.includes('Live')").await?;
    app.stop().await?;
    let mut config = TestServer::config();
    (config.http, config.admin_token) =
        (Some(port.address), AdminToken::new("a-long-secret-for-a-test").ok());
    let _again = TestServer::with(config)?;
    browser.until("location.pathname === '/login' && location.search.includes('queues')").await?;
    // Skip the console check, because the refused stream logs an expected error.
    Ok(browser.driver.clone().close().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn page_says_that_its_job_was_deleted_while_updates_were_paused() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    let id = app.enqueue("mail", "quick").await?;
    browser.goto(&app.page(&format!("/jobs/{id}"))).await?;
    browser.eval("document.querySelector('#live').click()").await?;
    browser.until("document.querySelector('#live').innerText.includes('Paused')").await?;
    app.client.delete(id).await?;
    browser.eval("document.querySelector('#live').click()").await?;
    browser.until("document.body.classList.contains('gone')").await?;
    // Skip the console check, because the refused stream logs an expected error.
    browser.driver.clone().close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn page_of_a_job_shows_its_current_output_as_text() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = crate::workflows::ApiServer::new();
    let mut job = app.running_job("answer", json!({}));
    browser.goto(&format!("http://{}{}", app.server.http, job.path())).await?;
    for word in ["<b>first</b>", "second"] {
        job.report("output", json!({"events": [{"value": word}, {"value": " run"}]}));
        browser
            .until(&format!("document.querySelector('#output pre')?.textContent === '{word} run'"))
            .await?;
        job.report("release", json!({}));
        job = app.take("answer");
    }
    browser.close().await?;
    Ok(())
}
