//! Tests the dashboard with jobs that have the same id in several queues, such as the copies of a message.

use anyhow::Result;
use windlass_worker::Job;

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn jobs_with_the_same_id_are_updated_and_selected_separately() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    let id = app.enqueue("billing", "report_{n}").await?;
    let copy = async |queue: &str| -> Result<()> {
        app.client.enqueue(Job::new("report_{n}", &1)?.queue(queue).id(id)).await?;
        Ok(())
    };
    copy("shipping").await?;
    browser.goto(&app.page(&format!("/jobs/{id}"))).await?;
    let queues =
        "[...document.querySelectorAll('#jobs td.queue')].map((cell) => cell.innerText).sort().join()";
    browser.until(&format!("{queues} === 'billing,shipping'")).await?;
    copy("audit").await?;
    browser.until(&format!("{queues} === 'audit,billing,shipping'")).await?;

    browser.click("tr[id$=billing] input[type=checkbox]").await?;
    browser.click("#bulk button[value='job:delete']").await?;
    browser.until("document.querySelector('#confirm').open").await?;
    browser.click("#confirm button[data-yes]").await?;
    browser.until(&format!("{queues} === 'audit,shipping'")).await?;

    browser.click("tr[id$=audit] button.danger").await?;
    browser
        .until("document.querySelector('#confirm[open]')?.innerText.includes('report_{n}') === true")
        .await?;
    browser.close().await?;
    app.stop().await
}
