//! Holds the state of each outbox for operators. Reading it never waits for a database.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use windlass_core::requests::{OutboxView, RefusedRow};
use windlass_core::time::millis;

use crate::mutex::lock;

/// The overview shows a warning if a row has waited this much longer than the poll interval.
const LATE: Duration = Duration::from_secs(10);

/// The numbers of rows in an outbox's table.
pub(crate) struct Counts {
    pub(crate) pending: u64,
    /// The age of the oldest pending row.
    pub(crate) oldest_age: Option<Duration>,
    pub(crate) refused: u64,
    /// The first refused rows.
    pub(crate) refused_rows: Vec<RefusedRow>,
}

struct State {
    view: OutboxView,
    /// When the oldest pending row was seen, so that its age keeps growing while the relay is stuck.
    oldest_seen_at: Option<Instant>,
}

/// The state of one outbox, which its relay updates.
#[derive(Clone)]
pub(crate) struct Status {
    name: Arc<str>,
    late_ms: u64,
    state: Arc<Mutex<State>>,
}

/// The states of all outboxes of a node.
#[derive(Default)]
pub(crate) struct OutboxStatuses(Mutex<Vec<Status>>);

impl OutboxStatuses {
    pub(crate) fn add(&self, name: &str, database: String, poll: Duration) -> Status {
        let view = OutboxView { name: name.to_owned(), database, ..OutboxView::default() };
        let state = Arc::new(Mutex::new(State { view, oldest_seen_at: None }));
        let status = Status { name: name.into(), late_ms: millis(LATE + poll), state };
        lock(&self.0).push(status.clone());
        status
    }

    pub(crate) fn list(&self) -> Vec<OutboxView> {
        lock(&self.0).iter().map(Status::view).collect()
    }

    /// Returns the names of the databases. Producers may see them, so the hosts are left out.
    pub(crate) fn databases(&self) -> Vec<String> {
        let name = |view: &OutboxView| view.database.rsplit('/').next().unwrap_or_default().to_owned();
        self.list().iter().map(name).collect()
    }

    /// Returns the warnings for the overview.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for status in lock(&self.0).iter() {
            let OutboxView { name, error, oldest_age_ms, waiting_reason, refused, .. } = status.view();
            if let Some(error) = error {
                problems.push(format!("outbox {name} cannot be read: {error}"));
            } else if oldest_age_ms > status.late_ms {
                let why = waiting_reason.as_deref().unwrap_or("the server is working through a backlog");
                let seconds = oldest_age_ms / 1_000;
                problems.push(format!("the oldest row of outbox {name} has waited for {seconds} s; {why}"));
            }
            if refused > 0 {
                problems.push(format!(
                    "outbox {name} has refused rows: {refused}; `windlass outbox list` shows the reasons"
                ));
            }
        }
        problems
    }
}

impl Status {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    fn view(&self) -> OutboxView {
        let state = lock(&self.state);
        let since_ms = state.oldest_seen_at.map_or(0, |at| millis(at.elapsed()));
        OutboxView { oldest_age_ms: state.view.oldest_age_ms + since_ms, ..state.view.clone() }
    }

    /// Records the result of an attempt to read the table. Only a change is logged.
    pub(crate) fn set_error(&self, error: Option<&String>) {
        let mut state = lock(&self.state);
        let view = &mut state.view;
        if view.connected == error.is_none() && view.error.as_ref() == error {
            return;
        }
        (view.connected, view.error) = (error.is_none(), error.cloned());
        let (outbox, database) = (self.name(), view.database.clone());
        drop(state);
        if let Some(error) = error {
            tracing::warn!(outbox, database, error, "an outbox cannot be read; retrying until it can");
        } else {
            tracing::info!(outbox, database, "reading an outbox");
        }
    }

    pub(crate) fn add_relayed(&self, rows: usize) {
        lock(&self.state).view.relayed_total += rows as u64;
    }

    pub(crate) fn set_counts(&self, counts: Counts, waiting_reason: Option<&str>) {
        let mut state = lock(&self.state);
        state.oldest_seen_at = counts.oldest_age.map(|_| Instant::now());
        let view = &mut state.view;
        view.oldest_age_ms = counts.oldest_age.map_or(0, millis);
        view.waiting_reason = waiting_reason.map(str::to_owned);
        (view.pending, view.refused, view.refused_rows) =
            (counts.pending, counts.refused, counts.refused_rows);
    }
}
