//! Tests the first screen, its chart, and the search and sorting of lists.

use anyhow::Result;
use serde_json::json;
use windlass_core::job::JobState;
use windlass_core::requests::ops;
use windlass_worker::Job;

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

#[tokio::test(flavor = "multi_thread")]
async fn overview_with_alerts_queues_and_failures_fits_a_laptop_screen() -> Result<()> {
    let Some(browser) = open(Look { width: 1440, ..Look::default() }).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    app.work(&["mail"]);
    for error in ["Timeout", "Key", "Value", "Type", "Index"] {
        let job = Job::new("broken", &json!({"host": 1, "failures": 1, "type": error}))?.queue("mail");
        app.until(app.client.enqueue(job).await?.id, JobState::Dead).await?;
    }
    for n in 0..8 {
        app.enqueue(&format!("unserved-{n}"), "quick").await?;
    }
    app.client.call(ops::AddAnnotation { text: "deploy <b>1.4.2</b>".to_owned() }).await?;
    browser.goto(&app.page("/")).await?;
    let full = "['#queues tbody tr', '#failures tbody tr', '#more-alerts'].map((css) => document.querySelectorAll(css).length)";
    browser
        .until(&format!("{full}.join() === '6,4,1' && !!document.querySelector('[data-tip*=deploy]')"))
        .await?;
    for lang in ["en", "zh-CN"] {
        browser.goto(&app.page(&format!("/?lang={lang}"))).await?;
        let height = browser.eval("document.documentElement.scrollHeight").await?;
        assert!(height.as_u64().is_some_and(|height| height <= 900), "{lang}: {height} px");
    }

    // The chart moves, so point at the column until its tooltip appears.
    let point =
        "const { x, y, width } = document.querySelector('[data-tip*=deploy] rect').getBoundingClientRect();
        document.dispatchEvent(new PointerEvent('pointermove', { clientX: x + width / 2, clientY: y + 9 }))";
    let has_text = "document.querySelector('#tip').innerText.includes('deploy <b>1.4.2</b>')";
    browser.until(&format!("(() => {{ {point}; return {has_text}; }})()")).await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn queues_are_searched_sorted_and_paged() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    for n in (0..103).chain([57, 57]) {
        app.enqueue(&format!("Tenant-{n:03}"), "quick").await?;
    }
    app.enqueue("other", "quick").await?;
    let names = "[...document.querySelectorAll('#queues tbody th a')].map((link) => link.innerText)";
    browser.goto(&app.page("/queues?sort=name")).await?;
    browser.find("[name=search]").await?.send_keys(" tenant\n").await?;
    browser.until("location.search.includes('tenant')").await?;
    browser.click("a[rel=next]").await?;
    browser.until(&format!("{names}.join() === 'Tenant-100,Tenant-101,Tenant-102'")).await?;
    browser.click("thead a[href$='sort=ready']").await?;
    browser.until(&format!("{names}[0] === 'Tenant-057' && {names}.length === 100")).await?;
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn name_column_of_every_list_is_readable_at_every_width() -> Result<()> {
    const NARROWEST: &str =
        "Math.min(...[...document.querySelectorAll('table:is(.list, .queues) > tbody > tr > th')]
        .map((cell) => cell.offsetWidth))";
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let mut app = DashboardServer::start().await?;
    crate::browser::appearance::pages(&mut app).await?;
    let mut narrow = Vec::new();
    for page in
        ["/", "/failures", "/queues", "/queues/mail", "/workers", "/schedules", "/exchanges", "/streams"]
    {
        browser.goto(&app.page(page)).await?;
        for width in (360..=1440).step_by(40) {
            browser.look(Look { width, ..Look::default() }).await?;
            let pixels = browser.eval(NARROWEST).await?;
            narrow.extend((pixels.as_u64() < Some(96)).then(|| format!("{page} at {width} px: {pixels} px")));
        }
    }
    assert!(narrow.is_empty(), "{narrow:#?}");
    browser.close().await?;
    app.stop().await
}
