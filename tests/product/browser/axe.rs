//! Runs the accessibility checker axe-core on every page: wide and narrow, light and dark, in both languages.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::browser::appearance::pages;
use crate::browser::chromium::{Browser, Look, open};
use crate::browser::dashboard_server::DashboardServer;

/// Rule sets, written as options for `axe.run`.
const ALL: &str = "";
const COLOURS: &str = "runOnly: ['color-contrast', 'link-in-text-block']";
const TEXTS: &str = "rules: {'color-contrast': {enabled: false}, 'link-in-text-block': {enabled: false}}";

/// The viewport width, dark mode and axe rule set of each run. In English, the dark theme is checked only
/// against the colour rules. The language does not affect colours, so the Chinese pages need fewer runs.
const ENGLISH: &[(u32, bool, &str)] =
    &[(1440, false, ALL), (1440, true, COLOURS), (390, true, COLOURS), (390, false, ALL)];
const CHINESE: &[(u32, bool, &str)] = &[(1440, false, TEXTS), (390, true, ALL)];

/// Returns a script that runs axe-core and lists its findings, one per line.
fn findings(rules: &str) -> String {
    format!(
        "axe.run(document, {{resultTypes: ['violations'], {rules}}}).then(({{violations}}) => violations.flatMap(
            ({{id, nodes}}) => nodes.map((node) => `${{id}}: ${{node.target}} ${{node.failureSummary}}`)).join('\\n'))"
    )
}

/// Returns the source of axe-core, or `None` if the test should be skipped.
fn source() -> Option<String> {
    match std::env::var("WINDLASS_AXE") {
        Ok(path) => {
            Some(std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("WINDLASS_AXE={path}: {e}")))
        }
        Err(_) => {
            windlass_tests::skip("WINDLASS_AXE does not name axe.min.js (npm install axe-core)");
            None
        }
    }
}

/// Runs axe-core on the current page for each combination of width and theme in `looks`, and appends the
/// findings to `all`.
async fn check_page(
    browser: &Browser,
    what: &str,
    looks: &[(u32, bool, &str)],
    all: &mut Vec<String>,
) -> Result<()> {
    for &(width, dark, rules) in looks {
        browser.look(Look { width, dark, ..Look::default() }).await?;
        let found = browser.eval(&findings(rules)).await?;
        let found = found.as_str().context("the axe script returns a string")?;
        all.extend(found.lines().map(|line| format!("{what}, {width} px, dark: {dark}: {line}")));
    }
    Ok(())
}

/// Checks every page in one language. Each language has its own test, so that they run in parallel.
async fn check_language(lang: &str, looks: &[(u32, bool, &str)]) -> Result<()> {
    let Some((browser, app, pages)) = start().await? else { return Ok(()) };
    let mut all = Vec::new();
    for page in &pages {
        let join = if page.contains('?') { '&' } else { '?' };
        let page = format!("{page}{join}lang={lang}");
        browser.goto(&app.page(&page)).await?;
        browser.until("document.documentElement.classList.contains('js')").await?;
        browser
            .eval("document.querySelectorAll('details').forEach((details) => (details.open = true))")
            .await?;
        check_page(&browser, &page, looks, &mut all).await?;
    }
    finish(browser, app, &all).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn no_english_page_has_accessibility_violations() -> Result<()> {
    check_language("en", ENGLISH).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn no_chinese_page_has_accessibility_violations() -> Result<()> {
    check_language("zh-CN", CHINESE).await
}

/// Also checks the confirmation page for browsers without JavaScript.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn no_dialog_has_accessibility_violations() -> Result<()> {
    let Some((browser, app, _)) = start().await? else { return Ok(()) };
    let mut all = Vec::new();
    browser.goto(&app.page("/jobs?state=dead&lang=en")).await?;
    browser.until("document.documentElement.classList.contains('js')").await?;
    for open in
        ["document.querySelector('#keys').showModal()", "document.querySelector('#more').showPopover()"]
    {
        browser.eval(open).await?;
        check_page(&browser, open, ENGLISH, &mut all).await?;
        browser.eval("document.querySelector('#keys').close()").await?;
    }
    browser.eval("document.querySelector('#jobs td.end form:last-child').submit()").await?;
    browser.until_text("Delete this job?").await?;
    check_page(&browser, "the confirmation page", ENGLISH, &mut all).await?;
    finish(browser, app, &all).await
}

/// Opens a browser that loads axe-core into every page, and a server with content on all its pages.
async fn start() -> Result<Option<(Browser, DashboardServer, Vec<String>)>> {
    let Some(source) = source() else { return Ok(None) };
    let Some(browser) = open(Look::default()).await else { return Ok(None) };
    let mut app = DashboardServer::start().await?;
    let pages = pages(&mut app).await?;
    browser.devtools("Page.addScriptToEvaluateOnNewDocument", json!({"source": source})).await?;
    Ok(Some((browser, app, pages)))
}

async fn finish(browser: Browser, app: DashboardServer, all: &[String]) -> Result<()> {
    assert!(all.is_empty(), "{} findings:\n{}", all.len(), all.join("\n"));
    assert_eq!(browser.eval("typeof axe.run").await?, Value::from("function"));
    // Skip the console check, because the 404 page logs an expected error.
    browser.driver.clone().close().await?;
    app.stop().await
}
