//! Remembers when each failure last occurred in each queue, and in which job. The rows have only the start of
//! their interval and the id of the failure, so the text of an error is read from that job and goes with it.

use std::collections::BTreeMap;

use windlass_core::id::{JobId, QueueName};
use windlass_core::requests::FailureId;
use windlass_core::store::{ReadError, Store, Write, keys};
use windlass_core::time::Timestamp;

/// The maximum number of entries. At this number, the older half is dropped.
const ENTRIES_MAX: usize = 4_096;
const KEY: &str = "last-failures";

type Entries = Vec<((FailureId, QueueName), (Timestamp, JobId))>;

#[derive(Default)]
pub(super) struct LastFailures {
    entries: BTreeMap<(FailureId, QueueName), (Timestamp, JobId)>,
    has_changed: bool,
}

/// Reads the stored entries. A record that cannot be decoded counts as empty, like a row.
pub(super) fn read(store: &dyn Store) -> Result<Entries, ReadError> {
    Ok(store.get(&keys::meta_key(KEY))?.and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default())
}

impl LastFailures {
    pub(super) fn insert(&mut self, id: FailureId, queue: QueueName, at: Timestamp, job: JobId) {
        self.entries.insert((id, queue), (at, job));
        self.has_changed = true;
        if self.entries.len() > ENTRIES_MAX {
            let mut times = Vec::from_iter(self.entries.values().map(|(at, _)| *at));
            let middle = times.len() - ENTRIES_MAX / 2;
            let oldest = *times.select_nth_unstable(middle).1;
            self.entries.retain(|_, (at, _)| *at > oldest);
        }
    }

    /// Adds the entries from before the server's start.
    pub(super) fn restore(&mut self, stored: Entries) {
        stored.into_iter().for_each(|(key, last)| _ = self.entries.entry(key).or_insert(last));
    }

    pub(super) fn get(&self, id: FailureId, queue: &QueueName) -> Option<(Timestamp, JobId)> {
        self.entries.get(&(id, queue.clone())).copied()
    }

    /// Returns the write that stores the entries, if they have changed since the last call.
    pub(super) fn take_write(&mut self) -> Option<Write> {
        std::mem::take(&mut self.has_changed).then_some(())?;
        let value = serde_json::to_vec(&Vec::from_iter(&self.entries)).ok()?.into();
        Some(Write::Put { key: keys::meta_key(KEY), value })
    }
}
