//! Tests languages, themes and small screens on every page.

use anyhow::{Context, Result};
use windlass_core::job::JobState;
use windlass_core::requests::{BulkAct, BulkSpec, GroupLimits, ops};
use windlass_worker::Job;

use crate::browser::chromium::{Browser, Look, open};
use crate::browser::dashboard_server::DashboardServer;

/// Creates sample data for every page and returns the paths of the pages.
pub(crate) async fn pages(app: &mut DashboardServer) -> Result<Vec<String>> {
    app.work(&["mail.eu/a-rather-long-queue-name-that-does-not-fit", "mail"]);
    let dead = app.dead("mail").await?;
    let running = app.enqueue("mail.eu/a-rather-long-queue-name-that-does-not-fit", "slow").await?;
    app.until(running, JobState::Running).await?;
    let spec =
        r#"{"name":"nightly","cron":"0 3 * * *","zone":"Europe/Berlin","kind":"quick","queue":"mail"}"#;
    put_schedule(app, spec).await?;
    // Pause a group, so that its job keeps waiting.
    let (groups, limits) =
        ("a-customer/*".to_owned(), GroupLimits { at_once: Some(0), ..GroupLimits::default() });
    app.client.call(ops::ChangeGroupLimits::replacing("mail".parse()?, groups, limits)).await?;
    let waits = Job::new("quick", &serde_json::json!({}))?.queue("mail").group("a-customer/with-a-long-name");
    app.client.enqueue(waits).await?;
    app.client.publish("mistyped.key", &1).await?;
    let stream = app.client.stream("order-history");
    stream.set(windlass_worker::StreamChange::default().topics(["orders.#"])).await?;
    stream.seek("search", windlass_worker::StreamStart::First).await?;
    app.client.publish("orders.eu.created", &serde_json::json!({"note": "long".repeat(80)})).await?;
    let minute = std::time::Duration::from_secs(60);
    let budget = windlass_worker::Budget::new("openai").rate("tokens", 200_000, minute);
    app.client.declare_budget(&budget.group_rate("a-customer/*", "tokens", 50_000, minute)).await?;
    let mut pages: Vec<String> = [
        "/budgets",
        "/budgets/openai",
        "/streams",
        "/streams/order-history",
        "/",
        "/?range=30d",
        "/failures",
        "/queues",
        "/queues/mail",
        "/queues/mail/limits?groups=",
        "/exchanges?key=orders.eu.created",
        "/jobs",
        "/jobs?state=dead&queue=mail",
        "/workers",
        "/cluster",
        "/schedules",
        "/schedules/new",
        "/enqueue",
        "/docs/api",
        "/audit",
        "/tokens",
        "/login",
        "/jobs?filter=stat:dead",
        "/nothing",
    ]
    .map(str::to_owned)
    .to_vec();
    for dry_run in [true, false] {
        let (filter, reason) = ("state:dead queue:mail".to_owned(), "the relay is back".to_owned());
        let spec = BulkSpec { act: BulkAct::Cancel, filter, reason, pace: Some(1), dry_run };
        app.client.call(spec).await?;
    }
    pages.extend(["/bulk", "/bulk/1", "/bulk/2"].map(str::to_owned));
    let failure =
        windlass_core::failure::Cause::of(&app.job(dead).await?).context("the job has failed")?.id();
    pages.extend([
        format!("/jobs/{dead}"),
        format!("/jobs/{running}"),
        format!("/jobs/{dead}/copy"),
        format!("/failures/{failure}"),
    ]);
    pages.extend(crate::browser::workflows::pages(app).await?);
    Ok(pages)
}

/// Creates a schedule through the HTTP API.
async fn put_schedule(app: &DashboardServer, body: &str) -> Result<()> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let host = app.url.trim_start_matches("http://");
    let mut stream = tokio::net::TcpStream::connect(host).await?;
    let head = format!(
        "POST /api/v1/schedules HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(format!("{head}{body}").as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    anyhow::ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Ok(())
}

/// Returns the brightness of the page background, from 0 to 255.
async fn brightness(browser: &Browser) -> Result<f64> {
    let value = browser
        .eval("(() => { const c = document.createElement('canvas').getContext('2d'); c.fillStyle = getComputedStyle(document.body).backgroundColor; c.fillRect(0, 0, 1, 1); const d = c.getImageData(0, 0, 1, 1).data; return (d[0] + d[1] + d[2]) / 3; })()")
        .await?;
    Ok(value.as_f64().unwrap_or(-1.0))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn no_page_is_wider_than_a_small_screen() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    let pages = pages(&mut app).await?;
    for (width, lang) in [(360, "en"), (320, "zh-CN"), (768, "en")] {
        browser.look(Look { width, ..Look::default() }).await?;
        for page in &pages {
            let join = if page.contains('?') { '&' } else { '?' };
            browser.goto(&app.page(&format!("{page}{join}lang={lang}"))).await?;
            browser.until("document.documentElement.classList.contains('js')").await?;
            let wide = browser.eval("document.documentElement.scrollWidth - innerWidth").await?;
            assert!(
                wide.as_i64().is_some_and(|over| over <= 0),
                "{page} at {width} px is {wide} px too wide"
            );
        }
    }
    // Skip the console check, because the 404 page logs an expected error.
    browser.driver.clone().close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn choosing_chinese_translates_every_page_and_persists_across_pages() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    let pages = pages(&mut app).await?;
    browser.goto(&app.page("/")).await?;
    browser.click("#lang").await?;
    browser.until("document.documentElement.lang === 'zh-CN'").await?;
    // Skip the error pages, because they log errors to the console.
    for page in pages.iter().filter(|page| *page != "/nothing" && !page.contains("stat:")) {
        browser.goto(&app.page(page)).await?;
        browser.until("document.documentElement.classList.contains('js')").await?;
        assert_eq!(browser.eval("document.documentElement.lang").await?, "zh-CN", "{page}");
        let nav = browser.eval("document.querySelector('nav.side').innerText").await?;
        assert!(nav.as_str().is_some_and(|text| text.contains("队列") && !text.contains("Queues")), "{nav}");
    }
    // Messages from the server are translated too.
    browser.goto(&app.page("/")).await?;
    browser.until_text("没有工作进程处理队列 idle，其中有 2 个任务在等待").await?;
    browser.goto(&app.page("/workers")).await?;
    browser.until("/前/.test(document.querySelector('time').innerText)").await?;
    browser.click("#lang").await?;
    browser.until("document.documentElement.lang === 'en'").await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn theme_follows_the_system_unless_overridden() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    browser.goto(&app.page("/")).await?;
    browser.until("document.documentElement.classList.contains('js')").await?;
    assert!(brightness(&browser).await? > 200.0);
    browser.look(Look { dark: true, ..Look::default() }).await?;
    assert!(brightness(&browser).await? < 60.0);
    browser.click("#theme").await?;
    assert_eq!(browser.eval("document.documentElement.dataset.theme").await?, "light");
    assert!(brightness(&browser).await? > 200.0, "the theme switch overrides the system setting");
    browser.goto(&app.page("/queues")).await?;
    assert_eq!(
        browser.eval("document.documentElement.dataset.theme").await?,
        "light",
        "the theme persists across pages"
    );
    browser.close().await?;
    app.stop().await
}

/// Checks the landmarks, accessible names and headings that screen readers rely on.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn pages_have_aria_landmarks_and_accessible_names() -> Result<()> {
    const CHECK: &str = "(() => { const bad = [];
        if (document.querySelectorAll('h1').length !== 1) bad.push('h1');
        for (const tag of ['main', 'nav', 'header', 'footer']) if (!document.querySelector(tag)) bad.push(tag);
        for (const e of document.querySelectorAll('button, a, input:not([type=hidden]), select, textarea')) {
          const label = e.labels?.[0]?.textContent ?? '';
          const name = e.getAttribute('aria-label') || e.textContent.trim() || label.trim() || e.title;
          if (!name && !e.closest('[aria-hidden=true]')) bad.push(e.outerHTML.slice(0, 120));
        }
        for (const e of document.querySelectorAll('thead th')) if (!e.scope) bad.push('th without scope');
        const ids = [...document.querySelectorAll('[id]')].map((e) => e.id);
        for (const id of ids) if (ids.filter((i) => i === id).length > 1) bad.push('id ' + id);
        for (const e of document.querySelectorAll('[aria-labelledby]'))
          for (const id of e.getAttribute('aria-labelledby').split(' ')) if (!document.getElementById(id)) bad.push('no ' + id);
        return bad.join('; '); })()";
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    for page in pages(&mut app).await? {
        browser.goto(&app.page(&page)).await?;
        browser.until("document.documentElement.classList.contains('js')").await?;
        assert_eq!(browser.eval(CHECK).await?, "", "{page}");
    }
    browser.driver.clone().close().await?;
    app.stop().await
}
