//! Starts a browser for one test, with its driver on a free port and a temporary profile. Both are removed at
//! the end.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use tempfile::TempDir;
use thirtyfour::prelude::*;
use thirtyfour::{ChromiumLikeCapabilities, LoggingPrefsLogLevel};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The longest wait for a page to show something. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Limits the number of concurrent browsers. Each needs a lot of memory but is mostly idle, and three at a
/// time gives the shortest test run on a small machine.
static BROWSER_SLOTS: Semaphore = Semaphore::const_new(3);

const SHELL: &str = "chromium-headless-shell";

/// A running browser.
pub(crate) struct Browser {
    pub(crate) driver: WebDriver,
    process: Child,
    port: u16,
    _profile: TempDir,
    _turn: SemaphorePermit<'static>,
}

/// The browser settings for viewing a page.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Look {
    pub(crate) width: u32,
    pub(crate) dark: bool,
    pub(crate) scripts: bool,
    /// Whether background tabs count as hidden, as in a desktop browser.
    pub(crate) tabs: bool,
}

impl Default for Look {
    fn default() -> Look {
        Look { width: 1280, dark: false, scripts: true, tabs: false }
    }
}

/// Returns the path of the first of these programs that is in `PATH`.
fn which(names: &[&str]) -> Option<String> {
    let path = std::env::var_os("PATH")?;
    let places = std::env::split_paths(&path).flat_map(|dir| names.iter().map(move |name| dir.join(name)));
    places.filter(|place| place.is_file()).find_map(|place| place.to_str().map(str::to_owned))
}

/// Starts a browser. If none is installed, prints a note and returns `None`, and the test should be skipped.
pub(crate) async fn open(look: Look) -> Option<Browser> {
    // The headless shell is the same engine without the slow user interface, but it supports neither
    // preferences nor hidden tabs.
    let shell = which(&[SHELL]).filter(|_| look.scripts && !look.tabs);
    let chromium = shell.or_else(|| which(&["chromium", "chromium-browser", "google-chrome"]));
    let (Some(chromium), Some(driver)) = (chromium, which(&["chromedriver"])) else {
        let must = std::env::var("WINDLASS_REQUIRE_BROWSER").is_ok_and(|value| value == "1");
        assert!(!must, "WINDLASS_REQUIRE_BROWSER=1, and chromium or chromedriver is not installed");
        println!("skipped: chromium or chromedriver is not installed");
        return None;
    };
    let turn = BROWSER_SLOTS.acquire().await.expect("the semaphore is never closed");
    Some(Browser::start(&chromium, &driver, look, turn).await.expect("the installed browser starts"))
}

/// Starts chromedriver and returns the process and its port.
fn start_driver(program: &str) -> Result<(Child, u16)> {
    // Retry, because chromedriver picks a free IPv4 port and exits if the same IPv6 port is in use.
    (0..4).find_map(|_| try_driver(program).ok()).map_or_else(|| try_driver(program), Ok)
}

fn try_driver(program: &str) -> Result<(Child, u16)> {
    let mut process = Command::new(program)
        .arg("--port=0")
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .stdin(Stdio::null())
        .spawn()?;
    let mut lines = BufReader::new(process.stdout.take().context("the driver's output is piped")?).lines();
    while let Some(line) = lines.next().transpose()? {
        if let Some(port) =
            line.strip_suffix('.').and_then(|l| l.split("started successfully on port ").nth(1))
        {
            // Keep draining the output, or the driver would block on a full pipe.
            std::thread::spawn(move || lines.map_while(Result::ok).for_each(drop));
            return Ok((process, port.parse()?));
        }
    }
    bail!("{program} exited before it was ready")
}

fn capabilities(chromium: &str, profile: &TempDir, look: Look) -> Result<thirtyfour::ChromeCapabilities> {
    let mut caps = DesiredCapabilities::chrome();
    caps.set_binary(chromium)?;
    if chromium.ends_with(SHELL) {
        caps.set("browserName", "chrome-headless-shell")?;
    }
    for arg in [
        "--headless",
        "--no-sandbox",
        "--disable-gpu",
        "--disable-dev-shm-usage",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        "--lang=en-US",
        "--window-size=1280,900",
    ] {
        caps.add_arg(arg)?;
    }
    caps.add_arg(&format!("--user-data-dir={}", profile.path().display()))?;
    caps.set_logging_prefs("browser", LoggingPrefsLogLevel::All)?;
    if !look.scripts {
        caps.add_experimental_option(
            "prefs",
            json!({"profile.managed_default_content_settings.javascript": 2}),
        )?;
    }
    Ok(caps)
}

/// Returns whether the error is transient, because the element was being replaced or removed.
fn is_transient(error: &thirtyfour::error::WebDriverError) -> bool {
    let text = error.to_string();
    text.contains("stale") || text.contains("not interactable")
}

impl Browser {
    async fn start(
        chromium: &str,
        driver: &str,
        look: Look,
        turn: SemaphorePermit<'static>,
    ) -> Result<Browser> {
        let profile = TempDir::new()?;
        let caps = capabilities(chromium, &profile, look)?;
        let (process, port) = start_driver(driver)?;
        let driver = WebDriver::new(format!("http://127.0.0.1:{port}"), caps).await?;
        let browser = Browser { driver, process, port, _profile: profile, _turn: turn };
        browser.look(look).await?;
        Ok(browser)
    }

    /// Sets the viewport width and the colour scheme.
    pub(crate) async fn look(&self, look: Look) -> Result<()> {
        let tools = self.driver.cdp();
        let scheme = if look.dark { "dark" } else { "light" };
        // Reduce motion, so that colours are not checked in the middle of a transition.
        let media = json!({"features": [
            {"name": "prefers-color-scheme", "value": scheme},
            {"name": "prefers-reduced-motion", "value": "reduce"},
        ]});
        tools.send_raw("Emulation.setEmulatedMedia", media).await?;
        let size = json!({"width": look.width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        tools.send_raw("Emulation.setDeviceMetricsOverride", size).await?;
        Ok(())
    }

    pub(crate) async fn goto(&self, url: &str) -> Result<()> {
        Ok(self.driver.goto(url).await?)
    }

    /// Evaluates a JavaScript expression in the page.
    pub(crate) async fn eval(&self, expression: &str) -> Result<Value> {
        let script = format!("return ({expression})");
        Ok(self.driver.execute(script, Vec::new()).await?.json().clone())
    }

    /// Waits until an expression in the page is true.
    pub(crate) async fn until(&self, expression: &str) -> Result<()> {
        let began = Instant::now();
        loop {
            // Evaluation fails during navigation, so errors are retried.
            let value = self.eval(expression).await;
            if matches!(value, Ok(Value::Bool(true))) {
                return Ok(());
            }
            if began.elapsed() > TIMEOUT {
                let text = self.eval("document.body.innerText").await.unwrap_or_default();
                bail!("still not true after {TIMEOUT:?}: {expression} ({value:?}); page text: {text}");
            }
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
    }

    /// Waits until the page contains `text`.
    pub(crate) async fn until_text(&self, text: &str) -> Result<()> {
        self.until(&format!("document.querySelector('main')?.innerText.includes({})", json!(text))).await
    }

    /// Clicks an element. Retries if a live update replaces the element between the lookup and the click.
    pub(crate) async fn click(&self, css: &str) -> Result<()> {
        let began = Instant::now();
        loop {
            let element =
                self.driver.find(By::Css(css)).await.with_context(|| format!("no element {css}"))?;
            let clicked = async {
                element.scroll_into_view().await?;
                element.click().await
            };
            match clicked.await {
                Err(error) if is_transient(&error) && began.elapsed() < TIMEOUT => {}
                done => return Ok(done?),
            }
        }
    }

    /// Opens the menu of a table row, and clicks its first action.
    pub(crate) async fn click_in_menu(&self, row: &str) -> Result<()> {
        self.click(&format!("{row} [popovertarget]")).await?;
        self.click(&format!("{row} .menu form.act button")).await
    }

    /// Types into the focused element. Retries if that element disappears because a page or dialog is
    /// closing.
    pub(crate) async fn press(&self, keys: impl Into<thirtyfour::TypingData>) -> Result<()> {
        let keys: String = keys.into().as_vec().into_iter().collect();
        let began = Instant::now();
        loop {
            let pressed = async { self.driver.active_element().await?.send_keys(keys.as_str()).await };
            match pressed.await {
                Err(error) if is_transient(&error) && began.elapsed() < TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(40)).await;
                }
                done => return Ok(done?),
            }
        }
    }

    /// Closes the browser. Fails if a page logged a warning or an error to the console.
    pub(crate) async fn close(self) -> Result<()> {
        let log = self.driver.browser_log().await?;
        let problems: Vec<String> = log
            .into_iter()
            .filter(|entry| matches!(entry.level.as_str(), "SEVERE" | "WARNING"))
            .map(|entry| entry.message)
            .collect();
        self.driver.clone().quit().await?;
        if problems.is_empty() { Ok(()) } else { bail!("the console has warnings or errors: {problems:#?}") }
    }
}

impl Browser {
    /// Asks the driver to close its browser. Uses blocking I/O, because a failed test may no longer have a
    /// runtime.
    fn end_session(&self) -> std::io::Result<()> {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let session = self.driver.session_id();
        write!(stream, "DELETE /session/{session} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\n\r\n")?;
        // The driver responds once the browser has exited. Read only the first bytes, because the driver
        // keeps the connection open.
        stream.read(&mut [0; 64]).map(drop)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Killing the driver would leave the browser running after a failed test, so close the browser first.
        let _ = self.end_session();
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
