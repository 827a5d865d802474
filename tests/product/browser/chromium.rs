//! Starts a browser for one test, with its driver on a free port and a temporary profile. Both are removed at
//! the end.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use fantoccini::actions::{InputSource, MouseActions, PointerAction};
use fantoccini::elements::Element;
use fantoccini::error::CmdError;
use fantoccini::wd::{Capabilities, WebDriverCompatibleCommand};
use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};
use url::Url;

/// The longest wait for a page to show something. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Limits the number of concurrent browsers. Each needs a lot of memory but is mostly idle, and three at a
/// time gives the shortest test run on a small machine.
static BROWSER_SLOTS: Semaphore = Semaphore::const_new(3);

const SHELL: &str = "chromium-headless-shell";

/// A running browser.
pub(crate) struct Browser {
    pub(crate) driver: Client,
    session: String,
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
        windlass_tests::skip("chromium or chromedriver is not installed");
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

fn capabilities(chromium: &str, profile: &TempDir, look: Look) -> Capabilities {
    let profile = format!("--user-data-dir={}", profile.path().display());
    let args = [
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
        &profile,
    ];
    let mut options = json!({"binary": chromium, "args": args});
    if !look.scripts {
        options["prefs"] = json!({"profile.managed_default_content_settings.javascript": 2});
    }
    let name = if chromium.ends_with(SHELL) { "chrome-headless-shell" } else { "chrome" };
    Capabilities::from_iter([
        ("browserName".to_owned(), json!(name)),
        ("goog:chromeOptions".to_owned(), options),
        ("goog:loggingPrefs".to_owned(), json!({"browser": "ALL"})),
        // On a busy machine, axe-core needs more than the default of 30 s for the largest page.
        ("timeouts".to_owned(), json!({"script": 180_000})),
    ])
}

/// Returns whether the error is transient, because the element was being replaced or removed.
fn is_transient(error: &CmdError) -> bool {
    error.is_stale_element_reference() || error.is_element_not_interactable()
}

/// A command of chromedriver outside the WebDriver standard: its path in the session, and its body.
#[derive(Debug)]
struct DriverCommand(&'static str, Value);

impl WebDriverCompatibleCommand for DriverCommand {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, url::ParseError> {
        base.join(&format!("session/{}/{}", session.unwrap_or_default(), self.0))
    }

    fn method_and_body(&self, _: &Url) -> (hyper::Method, Option<String>) {
        (hyper::Method::POST, Some(self.1.to_string()))
    }
}

impl Browser {
    async fn start(
        chromium: &str,
        driver: &str,
        look: Look,
        turn: SemaphorePermit<'static>,
    ) -> Result<Browser> {
        let profile = TempDir::new()?;
        let caps = capabilities(chromium, &profile, look);
        let (process, port) = start_driver(driver)?;
        let url = format!("http://127.0.0.1:{port}");
        let driver = ClientBuilder::new(HttpConnector::new()).capabilities(caps).connect(&url).await?;
        let session = driver.session_id().await?.context("the driver has opened a session")?;
        let browser = Browser { driver, session, process, port, _profile: profile, _turn: turn };
        browser.look(look).await?;
        Ok(browser)
    }

    /// Sets the viewport width and the colour scheme.
    pub(crate) async fn look(&self, look: Look) -> Result<()> {
        let scheme = if look.dark { "dark" } else { "light" };
        // Reduce motion, so that colours are not checked in the middle of a transition.
        let media = json!({"features": [
            {"name": "prefers-color-scheme", "value": scheme},
            {"name": "prefers-reduced-motion", "value": "reduce"},
        ]});
        self.devtools("Emulation.setEmulatedMedia", media).await?;
        let size = json!({"width": look.width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", size).await?;
        Ok(())
    }

    /// Sends a command of the Chrome DevTools Protocol.
    pub(crate) async fn devtools(&self, command: &str, params: Value) -> Result<Value> {
        let body = json!({"cmd": command, "params": params});
        Ok(self.driver.issue_cmd(DriverCommand("goog/cdp/execute", body)).await?)
    }

    pub(crate) async fn find(&self, css: &str) -> Result<Element> {
        self.driver.find(Locator::Css(css)).await.with_context(|| format!("no element {css}"))
    }

    /// Waits until the page has an element. This also works in a page without scripts.
    pub(crate) async fn until_element(&self, css: &str) -> Result<Element> {
        let wait = self.driver.wait().at_most(TIMEOUT).every(Duration::from_millis(40));
        wait.for_element(Locator::Css(css)).await.with_context(|| format!("no element {css}"))
    }

    /// Moves the mouse to the centre of an element.
    pub(crate) async fn hover(&self, css: &str) -> Result<()> {
        let element = self.find(css).await?;
        let action = PointerAction::MoveToElement { element, duration: None, x: 0.0, y: 0.0 };
        Ok(self.driver.perform_actions(MouseActions::new("mouse".to_owned()).then(action)).await?)
    }

    pub(crate) async fn goto(&self, url: &str) -> Result<()> {
        Ok(self.driver.goto(url).await?)
    }

    /// Evaluates a JavaScript expression in the page.
    pub(crate) async fn eval(&self, expression: &str) -> Result<Value> {
        let script = format!("return ({expression})");
        Ok(self.driver.execute(&script, Vec::new()).await?)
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
            let element = self.find(css).await?;
            let clicked = async {
                let scroll = "arguments[0].scrollIntoView({block: 'center', inline: 'center'})";
                self.driver.execute(scroll, vec![json!(element)]).await?;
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
    pub(crate) async fn press(&self, keys: impl ToString) -> Result<()> {
        let keys = keys.to_string();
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
        let log = self.driver.issue_cmd(DriverCommand("se/log", json!({"type": "browser"}))).await?;
        let problems: Vec<&Value> = log
            .as_array()
            .context("the log is a list")?
            .iter()
            .filter(|entry| matches!(entry["level"].as_str(), Some("SEVERE" | "WARNING")))
            .map(|entry| &entry["message"])
            .collect();
        self.driver.clone().close().await?;
        if problems.is_empty() { Ok(()) } else { bail!("the console has warnings or errors: {problems:#?}") }
    }
}

impl Browser {
    /// Asks the driver to close its browser. Uses blocking I/O, because a failed test may no longer have a
    /// runtime.
    fn end_session(&self) -> std::io::Result<()> {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let session = &self.session;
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
