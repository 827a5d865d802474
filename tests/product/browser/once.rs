//! Tests that a double click acts once, and that a page says when its server is down.

use anyhow::Result;
use serde_json::json;

use crate::browser::chromium::{Browser, Look, open};
use crate::workflows::ApiServer;

async fn double_click(browser: &Browser, css: &str) -> Result<()> {
    browser.until_element(css).await?;
    let centre = format!(
        "(({{x, y, width, height}}) => [x + width / 2, y + height / 2])(document.querySelector({css:?}).getBoundingClientRect())"
    );
    let at = browser.eval(&centre).await?;
    for (count, kind) in
        [1, 2].into_iter().flat_map(|count| [(count, "mousePressed"), (count, "mouseReleased")])
    {
        let event = json!({"type": kind, "x": at[0], "y": at[1], "button": "left", "clickCount": count});
        browser.devtools("Input.dispatchMouseEvent", event).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn double_click_and_repeated_submission_fire_a_schedule_once() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut api = ApiServer::with(&[]);
    api.ok("PUT /schedules/s", &json!({"every_ms": 3_600_000, "kind": "shell"}));
    let (page, toasts) =
        (format!("http://{}/schedules/s", api.server.http), "document.querySelectorAll('#toasts p').length");
    let trigger = "form:has([value='schedule:trigger']) button";
    browser.goto(&page).await?;
    double_click(&browser, trigger).await?;
    browser.until(&format!("{toasts} === 1")).await?;
    assert_eq!(api.jobs("default", "ready").len(), 1);

    // The keyboard submits twice without a double click.
    browser.goto(&page).await?;
    browser.eval(&format!("[1, 2].forEach(() => document.querySelector({trigger:?}).click())")).await?;
    browser.until(&format!("{toasts} === 1")).await?;
    assert_eq!(api.jobs("default", "ready").len(), 2);

    api.server.kill()?;
    browser.until_text("The node is not responding").await?;
    // A second submission within a second would count as a repetition.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    browser.click(trigger).await?;
    browser.until("document.querySelector('#toasts').innerText.includes('has not answered')").await?;
    api.server.restart()?;
    browser.until("document.querySelector('#down').hidden").await?;
    browser.click(trigger).await?;
    browser.until("document.querySelector('#toasts').innerText.includes('cannot tell whether')").await?;
    assert_eq!(api.jobs("default", "ready").len(), 2);
    // Skip the console check, because the lost connection logs an expected error.
    Ok(browser.driver.clone().close().await?)
}
