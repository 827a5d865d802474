//! Tests real processes on a failing machine: faulty or slow disks, exhausted resource limits, clock jumps
//! and lossy networks. In each case no confirmed job may be lost, no refused job may appear, errors must have
//! the documented type, and the server must recover without help where the manual promises that.
//!
//! A test that needs root or a missing tool is skipped, except in CI.

mod account;
pub(crate) mod clock;
mod disk;
mod gossip;
mod limits;
mod stalls;
mod wire;

use std::time::Duration;

use anyhow::Result;
use windlass_tests::probe::Skip;
use windlass_tests::process::cycles;

/// Runs `test` once, or as often as `WINDLASS_CHAOS` says. A [`Skip`] error is printed and counts as success.
pub(crate) fn repeat(test: impl Fn() -> Result<()>) -> Result<()> {
    repeat_reporting(test, windlass_tests::skip)
}

fn repeat_reporting(test: impl Fn() -> Result<()>, report_skip: impl FnOnce(anyhow::Error)) -> Result<()> {
    match (0..cycles(1)).try_for_each(|_| test()) {
        Err(error) if error.is::<Skip>() => {
            report_skip(error);
            Ok(())
        }
        result => result,
    }
}

/// Like [`repeat`], with a new runtime for each run.
fn repeat_async(test: impl AsyncFn() -> Result<()>) -> Result<()> {
    repeat(|| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let result = runtime.block_on(test());
        // Blocking tasks may still be waiting for a server that the test has killed.
        runtime.shutdown_timeout(Duration::from_secs(2));
        result
    })
}

#[test]
fn repeat_helper_propagates_errors_but_treats_a_skip_as_success() {
    let mut reported = String::new();
    let skips = || windlass_tests::probe::skip("a tool is missing");
    assert!(repeat_reporting(skips, |reason| reported = reason.to_string()).is_ok());
    assert_eq!(reported, "a tool is missing");
    assert!(repeat(|| anyhow::bail!("a job is lost")).is_err());
}
