//! Tests that the dashboard is complete and fits the screen on a phone.

use anyhow::Result;
use windlass_core::job::JobState;

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

/// Returns a JavaScript expression that is true if the element is visible and fits the width of the screen.
fn is_inside(css: &str) -> String {
    format!(
        "(() => {{ const box = document.querySelector({css:?})?.getBoundingClientRect();
           return box !== undefined && box.width > 0 && box.left >= 0 && box.right <= innerWidth; }})()"
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn job_list_shows_the_error_and_a_retry_button_on_a_phone() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    let queue = "mail.eu/a-rather-long-queue-name-that-does-not-fit";
    app.work(&[queue]);
    for width in [390, 320] {
        browser.look(Look { width, ..Look::default() }).await?;
        let id = app.dead(queue).await?;
        browser.goto(&app.page("/")).await?;
        browser.click(".dock a[href='/jobs']").await?;
        browser
            .until("location.pathname === '/jobs' && document.documentElement.classList.contains('js')")
            .await?;
        let row = format!("[id^=j-{id}]");
        for part in ["th a", ".hint", ".queue a", ".when", ".end button"] {
            browser.until(&is_inside(&format!("{row} {part}"))).await?;
        }
        let error = format!("document.querySelector('{row} .hint').innerText");
        assert_eq!(browser.eval(&error).await?, "the first attempt fails for good");
        browser.click(&format!("{row} .end button")).await?;
        app.until(id, JobState::Succeeded).await?;
    }
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn phone_menu_links_to_every_page() -> Result<()> {
    let Some(browser) = open(Look { width: 320, ..Look::default() }).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    browser.goto(&app.page("/schedules")).await?;
    browser.click(".dock button").await?;
    let wide = "[...document.querySelectorAll('nav.side a')].map((a) => a.getAttribute('href'))";
    let seen = "[...document.querySelectorAll('.dock a')].filter((a) => a.checkVisibility()).map((a) => a.getAttribute('href'))";
    browser.until(&format!("{wide}.length > 8 && {wide}.every((href) => {seen}.includes(href))")).await?;
    browser.until(&is_inside("#more a[aria-current]")).await?;
    browser.click("#more a[href='/cluster']").await?;
    browser.until("location.pathname === '/cluster'").await?;
    browser.close().await?;
    app.stop().await
}
