//! Measures how long a job has waited for an unavailable server. That time postpones its timeout.

use std::time::Duration;

use tokio::time::Instant;

use crate::mutex::Mutex;

/// A request may take this long before the wait counts as an outage.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct OutageClock(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The length of the outages that are over.
    past: Duration,
    requests: u32,
    /// Since when no request has ended, if any is in progress.
    silent_since: Option<Instant>,
}

impl State {
    fn total(&self) -> Duration {
        let silence = self.silent_since.map(|since| since.elapsed()).unwrap_or_default();
        self.past + silence.saturating_sub(ANSWER_TIME_MAX)
    }
}

impl OutageClock {
    pub(crate) fn total(&self) -> Duration {
        self.0.lock().total()
    }

    /// Postpones the timeout by a wait for something other than the server.
    pub(crate) fn add(&self, wait: Duration) {
        self.0.lock().past += wait;
    }

    /// Notes a request, which lasts until [`end_request`](OutageClock::end_request).
    pub(crate) fn begin_request(&self) {
        let mut state = self.0.lock();
        state.requests += 1;
        state.silent_since.get_or_insert_with(Instant::now);
    }

    pub(crate) fn end_request(&self) {
        let mut state = self.0.lock();
        state.past = state.total();
        state.requests -= 1;
        state.silent_since = (state.requests > 0).then(Instant::now);
    }
}
