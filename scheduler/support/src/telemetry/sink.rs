//! Writes the log on a thread of its own, so that a full disk or a stalled reader cannot stop the server.
//!
//! A caller waits until its line is written, because the last lines before a crash matter most. If that takes
//! too long, lines are buffered without waiting until the thread has caught up.

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::mutex::lock;

/// The longest wait for a line. It is well below the time after which a standby takes over.
const WAIT_MAX: Duration = Duration::from_millis(400);
/// The size of the unwritten lines at which further ones are dropped.
const PENDING_BYTES_MAX: usize = 1024 * 1024;

/// A destination for log lines. Writing to it never fails.
#[derive(Default)]
pub(super) struct Sink {
    state: Mutex<State>,
    has_lines: Condvar,
    has_written: Condvar,
}

#[derive(Default)]
struct State {
    pending: Vec<u8>,
    /// The number of lines that were ever added to `pending`.
    accepted: u64,
    /// The number of these lines that the thread has written or failed to write.
    handled: u64,
    /// The lines that were lost and have not been reported yet.
    lost: u64,
    is_stalled: bool,
}

impl Sink {
    /// Starts the thread. `describe_loss` returns the line that reports a number of lost lines.
    pub(super) fn start(
        mut out: impl Write + Send + 'static,
        describe_loss: impl Fn(u64) -> String + Send + 'static,
    ) -> io::Result<Arc<Sink>> {
        let sink = Arc::new(Sink::default());
        let own = Arc::clone(&sink);
        std::thread::Builder::new().name("windlass-log".to_owned()).spawn(move || {
            loop {
                own.write_pending(&mut out, &describe_loss);
            }
        })?;
        Ok(sink)
    }

    fn write_pending(&self, out: &mut impl Write, describe_loss: impl Fn(u64) -> String) {
        let woken = self.has_lines.wait_while(lock(&self.state), |state| state.handled == state.accepted);
        let mut state = woken.unwrap_or_else(PoisonError::into_inner);
        let (mut text, lost) = (std::mem::take(&mut state.pending), std::mem::take(&mut state.lost));
        let lines = state.accepted - state.handled;
        drop(state);
        if lost > 0 {
            text.extend_from_slice(describe_loss(lost).as_bytes());
        }
        let written = out.write_all(&text);
        let mut state = lock(&self.state);
        state.lost += written.map_or(lost + lines, |()| 0);
        state.handled += lines;
        state.is_stalled &= state.handled < state.accepted;
        self.has_written.notify_all();
    }

    pub(super) fn add(&self, line: &[u8]) {
        let mut state = lock(&self.state);
        if state.pending.len() >= PENDING_BYTES_MAX {
            state.lost += 1;
            return;
        }
        state.pending.extend_from_slice(line);
        state.accepted += 1;
        self.has_lines.notify_one();
        let number = state.accepted;
        let must_wait = |state: &mut State| !state.is_stalled && state.handled < number;
        let woken = self.has_written.wait_timeout_while(state, WAIT_MAX, must_wait);
        let (mut state, wait) = woken.unwrap_or_else(PoisonError::into_inner);
        state.is_stalled |= wait.timed_out();
    }
}

impl Write for &Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.add(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn stalled_reader_blocks_nobody_and_learns_how_many_lines_it_has_lost() {
        let (reader, writer) = io::pipe().unwrap();
        let sink = Sink::start(writer, |lost| format!("{lost}\n")).unwrap();
        let line = "x".repeat(999) + "\n";
        (0..5_000).for_each(|_| sink.add(line.as_bytes()));
        let (mut lines, mut read, mut lost) = (BufReader::new(reader).lines(), 0, 0);
        while read + lost < 5_000 {
            match lines.next().unwrap().unwrap().parse::<usize>() {
                Ok(count) => lost += count,
                Err(_) => read += 1,
            }
        }
        assert!(read + lost == 5_000 && read > 1_000 && lost > 1_000, "{read} and {lost}");
    }
}
