//! Tests that actions in the dashboard take effect on the server.

use anyhow::Result;
use windlass_core::job::JobState;
use windlass_core::requests::ops;
use windlass_worker::Job;

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

#[tokio::test(flavor = "multi_thread")]
async fn queue_can_be_paused_and_resumed() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    let id = app.enqueue("mail.eu/high", "quick").await?;
    browser.goto(&app.page("/queues")).await?;
    let row = "document.querySelector('tr[id^=\"q-mail.eu\"]').innerText";
    browser.until(&format!("{row}.includes('No worker')")).await?;
    browser.click_in_menu("tr[id^='q-mail.eu']").await?;
    browser.until(&format!("{row}.includes('Paused')")).await?;
    assert!(app.is_paused("mail.eu/high").await?);
    app.work(&["mail.eu/high"]);
    let cells =
        "[...document.querySelectorAll('tr[id^=\"q-mail.eu\"] td.num')].map((cell) => cell.innerText).join()";
    browser.until(&format!("{cells}.endsWith(',1')")).await?;
    assert_eq!(app.job(id).await?.attempts.len(), 0, "a paused queue delivers no jobs");
    browser.click_in_menu("tr[id^='q-mail.eu']").await?;
    app.until(id, JobState::Succeeded).await?;
    browser.until(&format!("!{row}.includes('Paused')")).await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_job_can_be_retried_from_its_dashboard_page() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    let id = app.dead("mail").await?;
    browser.goto(&app.page("/jobs?state=dead")).await?;
    browser.click(&format!("[id^=j-{id}] th a")).await?;
    browser.until_text("the first attempt fails for good").await?;
    browser.until("document.querySelector('#job-head .state.dead') !== null").await?;
    browser.click("#job-head form.act button").await?;
    browser.until("document.querySelector('#job-head .state.succeeded') !== null").await?;
    // This number is too large for a JavaScript number to hold exactly.
    browser.until_text("9007199254740993").await?;
    browser.until("document.querySelectorAll('.timeline > li').length === 2").await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn dead_jobs_can_be_deleted_by_selection_and_retried_by_filter() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    let mut ids = Vec::new();
    for _ in 0..4 {
        ids.push(app.dead("mail").await?);
    }
    browser.goto(&app.page("/jobs?state=dead&queue=mail")).await?;
    for id in &ids[..2] {
        browser.click(&format!("[id^=j-{id}] input[type=checkbox]")).await?;
    }
    browser.until("document.querySelector('#bulk').innerText.includes('2 selected')").await?;
    browser.click("#bulk button[value='job:delete']").await?;
    let dialog = "document.querySelector('#confirm[open]')";
    browser
        .until(&format!("{dialog}?.innerText.includes('Delete 2 jobs? This cannot be undone.') === true"))
        .await?;
    let yes = format!("{dialog}.querySelector('[data-yes].danger').innerText");
    assert_eq!(browser.eval(&yes).await?, "Delete 2 jobs", "the red button names the action");
    browser.click("#confirm button[data-yes]").await?;
    browser.until("document.querySelector('#toasts').innerText.includes('2 jobs are deleted.')").await?;
    browser.until("document.querySelectorAll('#jobs tbody tr').length === 2").await?;
    assert!(app.client.status(ids[0]).await?.is_none());
    // With no rows selected, the action bar applies to all matching jobs.
    browser.click("#many button[value=retry]").await?;
    browser.until_text("Retry 2 jobs?").await?;
    assert_eq!(browser.eval("document.querySelector('#question button').innerText").await?, "Retry 2 jobs");
    browser.click("#question button.primary").await?;
    app.until(ids[2], JobState::Succeeded).await?;
    app.until(ids[3], JobState::Succeeded).await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn dashboard_forms_create_a_job_and_a_schedule() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    browser.goto(&app.page("/enqueue")).await?;
    for (name, text) in [("queue", "mail"), ("kind", "quick"), ("payload", "{\"n\": 12345678901234567890}")] {
        let field = browser.find(&format!("[name={name}]")).await?;
        field.clear().await?;
        field.send_keys(text).await?;
    }
    browser.click("form.form button.primary").await?;
    browser.until_text("The job is enqueued.").await?;
    browser.until_text("12345678901234567890").await?;
    browser.until("document.querySelector('#job-head .state.succeeded') !== null").await?;

    browser.goto(&app.page("/schedules/new")).await?;
    for (name, text) in
        [("name", "night/report"), ("cron", "0 3 * * *"), ("zone", "Asia/Shanghai"), ("kind", "quick")]
    {
        let field = browser.find(&format!("[name={name}]")).await?;
        field.clear().await?;
        field.send_keys(text).await?;
    }
    browser.click("form.form button.primary").await?;
    browser.until_text("The schedule is saved.").await?;
    browser.until("document.querySelectorAll('#schedules .next li').length === 5").await?;
    browser.click_in_menu("#schedules").await?;
    browser
        .until("document.querySelector('#toasts a[href^=\"/schedules/\"]')?.innerText === 'The schedule has fired once.'")
        .await?;
    browser.goto(&app.page("/schedules/new?from=night%2Freport")).await?;
    assert_eq!(browser.eval("document.querySelector('[name=cron]').value").await?, "0 3 * * *");
    browser.close().await?;
    app.stop().await
}

/// User input must be displayed as text and never interpreted as HTML.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn html_in_job_fields_is_escaped() -> Result<()> {
    const HOSTILE: &str = "\"><img src=x onerror=\"document.title='taken'\">";
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    let job =
        Job::new(HOSTILE, &serde_json::json!({ HOSTILE: HOSTILE }))?.tag(HOSTILE).header(HOSTILE, HOSTILE);
    let id = app.client.enqueue(job).await?.id;
    for path in ["/jobs".to_owned(), format!("/jobs/{id}"), "/jobs?kind=%22%3E%3Cimg%20src%3Dx%3E".to_owned()]
    {
        browser.goto(&app.page(&path)).await?;
        browser.until("document.documentElement.classList.contains('js')").await?;
        assert_eq!(browser.eval("document.querySelectorAll('img').length").await?, 0, "{path}");
        assert_ne!(browser.eval("document.title").await?, "taken", "{path}");
    }
    browser.goto(&app.page(&format!("/jobs/{id}"))).await?;
    browser.until("document.querySelector('h1').innerText.includes('<img')").await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn dashboard_actions_work_without_javascript() -> Result<()> {
    let Some(browser) = open(Look { scripts: false, ..Look::default() }).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    let id = app.dead("mail").await?;
    browser.goto(&app.page("/queues")).await?;
    browser.click_in_menu("#q-mail").await?;
    browser.until_element(".notice.good").await?;
    assert!(app.is_paused("mail").await?);
    browser.goto(&app.page(&format!("/jobs/{id}"))).await?;
    browser.click("#job-head form.act:last-of-type button").await?;
    let question = browser.until_element("main form p").await?;
    assert!(question.text().await?.starts_with("Delete this job"));
    assert!(app.client.status(id).await?.is_some(), "the job is not deleted before the confirmation");
    browser.click("main form button.primary").await?;
    browser.until_element(".notice.good").await?;
    assert!(app.client.status(id).await?.is_none());
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn page_of_a_job_follows_its_payload_and_its_deletion() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    let id = app.enqueue("mail", "quick").await?;
    app.enqueue("mail", "quick").await?;
    browser.goto(&app.page(&format!("/jobs/{id}"))).await?;
    let mut update = windlass_core::requests::JobUpdate::default();
    update.payload = Some(windlass_core::job::Payload::json("\"corrected\""));
    app.client.call(ops::UpdateJob { id, queue: None, update: Box::new(update) }).await?;
    browser.until("document.querySelector('#input').innerText.includes('corrected')").await?;
    app.client.call(ops::PurgeQueue { queue: "mail".parse()?, all: true }).await?;
    browser.until_text("This has been deleted").await?;
    browser.until("document.querySelector('#job-head form button').offsetParent === null").await?;
    browser.close().await?;
    app.stop().await
}
