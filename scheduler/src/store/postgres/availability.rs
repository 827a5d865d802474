//! Whether the database is reachable and has space, and how long to wait for it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use windlass_core::store::{CommitError, Space};

use crate::mutex::lock;

/// Outages shorter than this are neither logged nor reported to clients: reconnecting mostly helps.
const PATIENCE: Duration = Duration::from_millis(500);
/// How long a stopping node still waits for the database.
const ENDING_WAIT: Duration = Duration::from_secs(2);

/// The state of the database as this node sees it.
#[derive(Debug, Default)]
pub(super) struct Availability {
    trouble: Mutex<Option<DatabaseOutage>>,
    /// The setting because of which confirmed data could be lost, if there is one.
    unsafe_setting: Mutex<Option<String>>,
    ending: AtomicBool,
    cut: AtomicBool,
}

#[derive(Debug)]
struct DatabaseOutage {
    since: Instant,
    text: String,
    /// Whether the reason is lack of space rather than of a connection.
    full: bool,
}

impl DatabaseOutage {
    /// Whether the outage is long enough to be reported.
    fn lasts(&self) -> bool {
        self.full || self.since.elapsed() > PATIENCE
    }
}

impl Availability {
    /// PostgreSQL has answered. Only a `written` row shows that it has space again; a heartbeat does not.
    pub(super) fn is_here(&self, written: bool) {
        if let Some(trouble) = self.trouble().take_if(|trouble| written || !trouble.full) {
            tracing::info!(seconds = trouble.since.elapsed().as_secs_f32(), "PostgreSQL answers again");
        }
    }

    pub(super) fn is_away(&self, text: String) {
        let mut trouble = self.trouble();
        match &mut *trouble {
            Some(trouble) => trouble.text = text,
            None => {
                tracing::warn!(error = text, "PostgreSQL does not answer; it is asked again");
                *trouble = Some(DatabaseOutage { since: Instant::now(), text, full: false });
            }
        }
    }

    pub(super) fn is_full(&self, text: String) {
        let mut trouble = self.trouble();
        let since = trouble.as_ref().filter(|trouble| trouble.full).map(|full| full.since);
        if since.is_none() {
            tracing::warn!(error = text, "PostgreSQL has no room; it is asked again");
        }
        *trouble = Some(DatabaseOutage { since: since.unwrap_or_else(Instant::now), text, full: true });
    }

    /// Notes an unsafe server setting, or that there is none.
    pub(super) fn is_unsafe(&self, found: Option<String>) {
        let mut before = lock(&self.unsafe_setting);
        match (&*before, &found) {
            (None, Some(reason)) => tracing::error!(reason, "no new jobs are taken"),
            (Some(_), None) => tracing::info!("PostgreSQL keeps again what it confirms"),
            _ => {}
        }
        *before = found;
    }

    fn trouble(&self) -> std::sync::MutexGuard<'_, Option<DatabaseOutage>> {
        lock(&self.trouble)
    }

    /// Refuses new work while the database is unreachable, since it would wait in memory unconfirmed, and
    /// while confirmed data could be lost.
    pub(super) fn space(&self) -> Space {
        let lasts = self.trouble().as_ref().is_some_and(DatabaseOutage::lasts);
        if lasts || lock(&self.unsafe_setting).is_some() { Space::Low } else { Space::Ample }
    }

    /// Why new work is refused, as shown to people.
    pub(super) fn text(&self) -> Option<String> {
        let trouble = self.trouble();
        let Some(trouble) = trouble.as_ref().filter(|trouble| trouble.lasts()) else {
            return lock(&self.unsafe_setting).clone();
        };
        let since = trouble.since.elapsed().as_secs();
        Some(format!("{}; for {since} s; the server goes on by itself when PostgreSQL does", trouble.text))
    }

    /// The node is stopping: shortens the wait for an unreachable database.
    pub(super) fn end(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    /// Ends all waiting.
    pub(super) fn cut(&self) {
        self.cut.store(true, Ordering::Relaxed);
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    /// `Unknown`, when there is no next attempt.
    pub(super) async fn pause(&self, time: Duration) -> Result<(), CommitError> {
        let away = self.trouble().as_ref().map(|trouble| (trouble.since.elapsed(), trouble.text.clone()));
        let (elapsed, text) = away.unwrap_or_default();
        let ending = self.ending.load(Ordering::Relaxed) && elapsed > ENDING_WAIT;
        if self.cut.load(Ordering::Relaxed) || ending {
            return Err(CommitError::Unknown(text));
        }
        tokio::time::sleep(time).await;
        Ok(())
    }
}
