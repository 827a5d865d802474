//! Takes the pictures of the README and the manual from `windlass dev --demo`, which should have run for nine
//! minutes on its default port. The browser uses the system's interface font; the pictures show Inter.
//!
//! Run it with `cargo test -p windlass-tests --test product -- --ignored manual_take_pictures`.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::json;

use crate::browser::chromium::{Look, open};

const DEMO: &str = "http://127.0.0.1:7420";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "rewrites docs/images"]
async fn manual_take_pictures() -> Result<()> {
    let browser = open(Look::default()).await.context("a browser is installed")?;
    browser.goto(&format!("{DEMO}/failures")).await?;
    let failure = browser.eval("document.querySelector('#failures tbody th a').pathname").await?;
    browser.goto(&format!("{DEMO}/workflows?state=dead")).await?;
    let workflow = browser.eval("document.querySelector('#workflows tbody th a').pathname").await?;
    for (name, page, dark) in [
        ("dashboard-light", "/", false),
        ("dashboard-dark", "/", true),
        ("failure-light", failure.as_str().context("the demo has a failure")?, false),
        ("queue-light", "/queues/exports", false),
        ("workflow-light", workflow.as_str().context("the demo has a dead workflow")?, false),
    ] {
        browser.look(Look { dark, ..Look::default() }).await?;
        let size = json!({"width": 1440, "height": 870, "deviceScaleFactor": 1.5, "mobile": false});
        browser.devtools("Emulation.setDeviceMetricsOverride", size).await?;
        browser.devtools("Emulation.setScrollbarsHidden", json!({"hidden": true})).await?;
        browser.goto(&format!("{DEMO}{page}?range=live")).await?;
        browser.until("document.documentElement.classList.contains('js')").await?;
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../docs/images/{name}.png"));
        std::fs::write(file, browser.driver.screenshot().await?)?;
    }
    browser.close().await
}
