//! Tracks whether the database is reachable and has space, and decides how long to wait for it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use windlass_core::store::{CommitError, Room, Space};

use crate::support::mutex::lock;

/// Outages shorter than this are not reported to clients, because reconnecting usually resolves them.
const OUTAGE_GRACE: Duration = Duration::from_millis(500);
/// How long an outage may last before a node that is shutting down stops waiting for the database.
const ENDING_WAIT: Duration = Duration::from_secs(2);

/// The state of the database as this node sees it.
#[derive(Debug, Default)]
pub(super) struct Availability {
    outage: Mutex<Option<DatabaseOutage>>,
    /// A description of the server setting that could cause confirmed data to be lost, if there is one.
    unsafe_setting: Mutex<Option<String>>,
    /// The last result of [`find_slowdown`](super::row_versions::find_slowdown).
    slowdown: Mutex<Option<String>>,
    ending: AtomicBool,
    cut: AtomicBool,
}

#[derive(Debug)]
struct DatabaseOutage {
    since: Instant,
    text: String,
    /// `true` if the database is out of space, and `false` if it is unreachable.
    full: bool,
}

impl DatabaseOutage {
    /// Returns whether the outage must be reported. A full database is reported immediately, and an
    /// unreachable one after a short delay.
    fn lasts(&self) -> bool {
        self.full || self.since.elapsed() > OUTAGE_GRACE
    }
}

impl Availability {
    /// Records that PostgreSQL responded. `written` says whether the statement wrote a journal row. A full
    /// database counts as recovered only in that case, because a heartbeat does not prove that there is
    /// space.
    pub(super) fn mark_available(&self, written: bool) {
        if let Some(outage) = self.outage().take_if(|outage| written || !outage.full) {
            tracing::info!(seconds = outage.since.elapsed().as_secs_f32(), "PostgreSQL is available again");
        }
    }

    pub(super) fn mark_unreachable(&self, text: String) {
        let mut outage = self.outage();
        match &mut *outage {
            Some(outage) => outage.text = text,
            None => {
                tracing::warn!(error = text, "PostgreSQL is not responding; retrying");
                *outage = Some(DatabaseOutage { since: Instant::now(), text, full: false });
            }
        }
    }

    pub(super) fn mark_full(&self, text: String) {
        let mut outage = self.outage();
        let since = outage.as_ref().filter(|outage| outage.full).map(|full| full.since);
        if since.is_none() {
            tracing::warn!(error = text, "PostgreSQL is out of space or other resources; retrying");
        }
        *outage = Some(DatabaseOutage { since: since.unwrap_or_else(Instant::now), text, full: true });
    }

    /// Records an unsafe server setting, or with `None` that all settings are safe.
    pub(super) fn set_unsafe_setting(&self, found: Option<String>) {
        let mut before = lock(&self.unsafe_setting);
        match (&*before, &found) {
            (None, Some(reason)) => tracing::error!(reason, "no new jobs are taken"),
            (Some(_), None) => {
                tracing::info!("PostgreSQL's durability settings are safe again");
            }
            _ => {}
        }
        *before = found;
    }

    pub(super) fn set_slowdown(&self, found: Option<String>) {
        *lock(&self.slowdown) = found;
    }

    pub(super) fn slowdown(&self) -> Option<String> {
        lock(&self.slowdown).clone()
    }

    fn outage(&self) -> std::sync::MutexGuard<'_, Option<DatabaseOutage>> {
        lock(&self.outage)
    }

    /// Returns `Space::Low`, which makes the server refuse new work, during a database outage or while a
    /// setting is unsafe. During an outage, new work would only pile up unconfirmed in memory. With an unsafe
    /// setting, confirmed data could be lost.
    pub(super) fn space(&self) -> Space {
        if self.room() == Room::Ample { Space::Ample } else { Space::Low }
    }

    /// Like [`space`](Availability::space), but an unsafe setting lets accepted work go on.
    pub(super) fn room(&self) -> Room {
        if self.outage().as_ref().is_some_and(DatabaseOutage::lasts) {
            return Room::Closed;
        }
        if lock(&self.unsafe_setting).is_some() { Room::Low } else { Room::Ample }
    }

    /// Returns the message that explains why new work is refused, or `None` if work is accepted.
    pub(super) fn text(&self) -> Option<String> {
        let outage = self.outage();
        let Some(outage) = outage.as_ref().filter(|outage| outage.lasts()) else {
            return lock(&self.unsafe_setting).clone();
        };
        let since = outage.since.elapsed().as_secs();
        Some(format!(
            "{} (for the last {since} s); the server resumes automatically when PostgreSQL recovers",
            outage.text
        ))
    }

    /// Records that the node is shutting down, which shortens the wait for an unreachable database.
    pub(super) fn end(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    /// Stops all further retries.
    pub(super) fn cut(&self) {
        self.cut.store(true, Ordering::Relaxed);
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    /// Returns `Unknown` if the store is stopping and no further attempt should be made.
    pub(super) async fn pause(&self, time: Duration) -> Result<(), CommitError> {
        let away = self.outage().as_ref().map(|outage| (outage.since.elapsed(), outage.text.clone()));
        let (elapsed, text) = away.unwrap_or_default();
        let ending = self.ending.load(Ordering::Relaxed) && elapsed > ENDING_WAIT;
        if self.cut.load(Ordering::Relaxed) || ending {
            return Err(CommitError::Unknown(text));
        }
        tokio::time::sleep(time).await;
        Ok(())
    }
}
