//! Tests the pages of workflows, and the steps and signals on a job's page.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_tests::http;

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

const HAS_SCRIPTS: &str = "document.documentElement.classList.contains('js')";

/// Sends a request to the HTTP API, which must succeed.
fn api(app: &DashboardServer, method: &str, path: &str, body: &Value) -> Result<Value> {
    let at: SocketAddr = app.url.trim_start_matches("http://").parse()?;
    let answer = http::send(at, method, &format!("/api/v1{path}"), &[], body.to_string().as_bytes())?;
    anyhow::ensure!(answer.status < 300, "{method} {path}: {}", answer.body);
    Ok(answer.json())
}

/// Starts the workflow `order-42` in the queue `mail`, and waits until its node `pack` is dead. That node
/// succeeds when it is retried.
fn dead_order(app: &DashboardServer) -> Result<()> {
    let quick = |after: Value| json!({"kind": "quick", "queue": "mail", "after": after});
    let nodes = json!({
        "charge": quick(json!([])),
        "pack": {"kind": "quick", "queue": "mail", "tags": ["fails-first"]},
        "ship": quick(json!(["charge", "pack"])),
        "refund": quick(json!([{"node": "charge", "on": "death"}])),
        "audit": quick(json!([{"node": "charge", "on": "end"}])),
    });
    api(app, "POST", "/workflows", &json!({"name": "order-42", "nodes": nodes}))?;
    let ended = api(app, "GET", "/workflows/order-42/wait", &Value::Null)?;
    anyhow::ensure!(ended["state"] == "dead", "{ended}");
    Ok(())
}

/// Starts the workflow `album`, with 200 nodes in a queue that no worker serves. One is a batch.
fn large_album(app: &DashboardServer) -> Result<()> {
    let job = |kind: &str, after: Value| json!({"kind": kind, "queue": "idle", "after": after});
    let mut nodes = json!({"split": job("split", json!([])), "mails": {"batch": {}}});
    for n in 0..99 {
        nodes[format!("resize-{n}")] = job("resize", json!(["split"]));
        nodes[format!("upload-{n}")] = job("upload", json!([format!("resize-{n}")]));
    }
    api(app, "POST", "/workflows", &json!({"name": "album", "nodes": nodes}))?;
    api(app, "POST", "/workflows/album/nodes/mails/jobs", &json!([{"kind": "mail", "queue": "idle"}]))?;
    Ok(())
}

/// Enqueues a job that saves the step `account` and is then suspended until the signal `confirmed`.
async fn suspended_job(app: &DashboardServer) -> Result<JobId> {
    let id = app.enqueue("onboarding", "onboard").await?;
    let fetched = api(app, "POST", "/fetch", &json!({"queues": ["onboarding"]}))?;
    let lease = &fetched["jobs"][0]["lease"];
    let account = json!({"lease": lease, "value": {"plan": "a long description ".repeat(10)}});
    api(app, "PUT", &format!("/jobs/{id}/steps/account"), &account)?;
    let wait = json!({"lease": lease, "timeout_ms": 3_600_000});
    api(app, "POST", &format!("/jobs/{id}/steps/confirmed/wait"), &wait)?;
    Ok(id)
}

/// Creates sample data and returns the paths of its pages. A worker must serve the queue `mail`.
pub(super) async fn pages(app: &DashboardServer) -> Result<[String; 4]> {
    dead_order(app)?;
    large_album(app)?;
    let job = format!("/jobs/{}", suspended_job(app).await?);
    Ok(["/workflows", "/workflows/order-42", "/workflows/album", &job].map(str::to_owned))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn dead_workflow_is_found_with_the_keyboard_and_succeeds_after_a_retry() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    dead_order(&app)?;
    large_album(&app)?;
    browser.goto(&app.page("/queues")).await?;
    browser.until(HAS_SCRIPTS).await?;
    browser.press("gr").await?;
    browser.until("location.pathname === '/workflows'").await?;
    browser.click(".tabs a.dead").await?;
    browser.until(&format!("location.search === '?state=dead' && {HAS_SCRIPTS}")).await?;
    browser.until_text("the first attempt fails for good").await?;
    browser.press("j").await?;
    browser.press(fantoccini::key::Key::Enter).await?;
    browser.until(&format!("document.querySelector('h1').innerText === 'order-42' && {HAS_SCRIPTS}")).await?;
    browser.click(".wide .node.dead").await?;
    browser.until("location.pathname.startsWith('/jobs/')").await?;
    browser.click("#workflow a").await?;
    browser
        .until(&format!("document.querySelector('tr:target th')?.innerText === 'pack' && {HAS_SCRIPTS}"))
        .await?;
    browser.click("#workflow-head form:has([value='workflow:retry']) button").await?;
    browser.until("document.querySelector('#workflow-head .state.succeeded') !== null").await?;
    browser.until("document.querySelectorAll('.wide .node.succeeded').length === 4").await?;
    browser.until_text("Result of ship").await?;
    browser.until_text("9007199254740993").await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn diagram_of_200_nodes_fits_the_screen_and_the_workflow_can_be_cancelled() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    large_album(&app)?;
    let shown = "[...document.querySelectorAll('.flow')].find((svg) => svg.checkVisibility())";
    for width in [1440, 390] {
        browser.look(Look { width, ..Look::default() }).await?;
        browser.goto(&app.page("/workflows/album")).await?;
        assert_eq!(browser.eval(&format!("{shown}.querySelectorAll('a').length")).await?, 200);
        let fits = "(box) => box.left >= 0 && box.right <= innerWidth && box.height < 600";
        assert_eq!(
            browser.eval(&format!("({fits})({shown}.getBoundingClientRect())")).await?,
            true,
            "{width}"
        );
        let cut = format!(
            "[...{shown}.querySelectorAll('.node')].some((box) => box.scrollHeight > box.clientHeight)"
        );
        assert_eq!(browser.eval(&cut).await?, false, "the content of a box is cut off at {width} px");
    }
    browser.until(HAS_SCRIPTS).await?;
    browser.click("#workflow-head button[data-ask]").await?;
    browser.click("#confirm [data-yes]").await?;
    browser.until("document.querySelector('#workflow-head .state.cancelled') !== null").await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn signal_from_the_page_of_a_suspended_job_wakes_the_job() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    let id = suspended_job(&app).await?;
    browser.goto(&app.page(&format!("/jobs/{id}"))).await?;
    browser
        .until(&format!("document.querySelector('#step-account.succeeded') !== null && {HAS_SCRIPTS}"))
        .await?;
    // The wait has a deadline, so the form is closed and has no name.
    browser.click("#signal summary").await?;
    browser.click("#signal [name=name]").await?;
    browser.press("confirmed").await?;
    browser.click("#signal textarea").await?;
    browser.press(r#"{"by":"ada"}"#).await?;
    browser.click("#signal button").await?;
    browser
        .until(
            "document.querySelector('#confirm[open]')?.innerText.includes('ends the sleep or wait') === true",
        )
        .await?;
    browser.click("#confirm button[data-yes]").await?;
    app.until(id, JobState::Ready).await?;
    browser
        .until("document.querySelector('#wait-confirmed.ready')?.innerText.includes('ada') === true")
        .await?;
    let steps = api(&app, "GET", &format!("/jobs/{id}/steps"), &Value::Null)?;
    let signal = steps["steps"].as_array().and_then(|steps| steps.last()).context("the job has steps")?;
    assert_eq!((&signal["name"], &signal["value"]), (&json!("confirmed"), &json!({"by": "ada"})));
    browser.close().await?;
    app.stop().await
}
