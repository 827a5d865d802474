//! Captures this crate's log output for tests. All tests share one buffer, because some lines come from other
//! threads, so each test must search for text that is unique to it.

use std::io;
use std::sync::{Mutex, Once, PoisonError};

use tracing_subscriber::prelude::*;

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Writer;

impl io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts capturing the log, unless another test already has.
pub(crate) fn listen() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(|| Writer).finish();
        #[cfg(feature = "attempt-log")]
        let subscriber = subscriber.with(crate::AttemptLogLayer::new());
        subscriber.init();
    });
}

/// Returns all log lines that contain `words`.
pub(crate) fn lines(words: &str) -> Vec<String> {
    let log = LOG.lock().unwrap_or_else(PoisonError::into_inner);
    String::from_utf8_lossy(&log).lines().filter(|line| line.contains(words)).map(str::to_owned).collect()
}

/// Returns the first log line that contains `words`, and panics if there is none.
pub(crate) fn line(words: &str) -> String {
    lines(words).into_iter().next().unwrap_or_else(|| panic!("the log does not contain {words:?}"))
}
