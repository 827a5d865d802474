//! Records which jobs were confirmed and which ran, independently of the server under test.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use windlass_core::id::JobId;

/// The record of confirmed jobs and their runs, shared by producers and handlers.
#[derive(Debug, Default)]
pub struct Ledger {
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    confirmed: BTreeMap<JobId, ()>,
    runs: BTreeMap<JobId, u32>,
    ended: BTreeMap<JobId, u32>,
}

impl Ledger {
    /// Records that the server confirmed the job as durable.
    pub fn confirmed(&self, id: JobId) {
        self.lock().confirmed.insert(id, ());
    }

    /// Records that a handler started the job.
    pub fn ran(&self, id: JobId) {
        *self.lock().runs.entry(id).or_default() += 1;
    }

    /// Records that a handler finished the job.
    pub fn ended(&self, id: JobId) {
        *self.lock().ended.entry(id).or_default() += 1;
    }

    /// Returns three counts: confirmed jobs, jobs that ran, and repeated runs.
    pub fn counts(&self) -> (usize, usize, u32) {
        let entries = self.lock();
        let again = entries.runs.values().map(|n| n - 1).sum();
        (entries.confirmed.len(), entries.runs.len(), again)
    }

    /// Returns how often a job has run.
    pub fn runs_of(&self, id: &JobId) -> u32 {
        self.lock().runs.get(id).copied().unwrap_or(0)
    }

    /// Waits until every confirmed job has finished.
    ///
    /// # Errors
    /// Fails after `limit`, and lists some of the missing jobs.
    pub async fn settled(&self, limit: Duration) -> Result<()> {
        let end = Instant::now() + limit;
        loop {
            let lost: Vec<_> = {
                let entries = self.lock();
                entries.confirmed.keys().filter(|id| !entries.ended.contains_key(*id)).copied().collect()
            };
            if lost.is_empty() {
                return Ok(());
            }
            if Instant::now() > end {
                bail!(
                    "{} confirmed jobs did not run within {limit:?}, among them {:?}",
                    lost.len(),
                    &lost[..lost.len().min(5)]
                );
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        // The counts stay valid even if another thread has panicked.
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
