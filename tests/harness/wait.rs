//! Waits for a condition by polling it.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// The pause between two polls.
const PAUSE: Duration = Duration::from_millis(10);

/// Polls `condition` until it is true, and returns how long that took.
///
/// # Errors
/// Fails if the condition is still false after `timeout`. The error begins with `what`.
pub async fn until(
    what: &str,
    timeout: Duration,
    mut condition: impl AsyncFnMut() -> bool,
) -> Result<Duration> {
    let started = Instant::now();
    while !condition().await {
        ensure!(started.elapsed() < timeout, "{what}: not within {timeout:?}");
        tokio::time::sleep(PAUSE).await;
    }
    Ok(started.elapsed())
}

/// Polls `query` on this thread until it returns a value.
///
/// # Panics
/// Panics if `query` has returned no value after `timeout`. The message begins with `what`.
#[track_caller]
pub fn until_blocking<T>(what: &str, timeout: Duration, mut query: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = query() {
            return value;
        }
        assert!(started.elapsed() < timeout, "{what}: not within {timeout:?}");
        std::thread::sleep(PAUSE);
    }
}

/// Like [`std::io::Read::read`], but repeats an interrupted read. A socket with a timeout is interrupted
/// whenever a child process of another test ends at the wrong moment.
pub fn read_some(source: &mut impl std::io::Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match source.read(buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}
