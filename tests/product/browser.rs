//! Tests the dashboard in Chromium, against a real server with real jobs.
//!
//! The tests need `chromium` and `chromedriver` (on Debian: `apt-get install chromium chromium-driver`). If
//! these are missing, the tests are skipped, except in CI. The same applies to axe-core: set `WINDLASS_AXE`
//! to the path of its `axe.min.js` from npm. Installing `chromium-headless-shell` as well halves the running
//! time.

mod actions;
mod appearance;
mod axe;
mod bulk;
mod chromium;
mod copies;
mod dashboard_server;
mod failures;
mod keyboard;
mod limits;
mod live;
mod names;
mod once;
mod overview;
mod phone;
mod pictures;
mod workflows;
