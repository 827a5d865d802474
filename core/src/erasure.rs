//! The rules of erasures: their records, their deadlines, and when the store is rewritten.
//!
//! ```text
//!   deleting ── nothing matches ──► in_store ── rewrite ──► in_backup ── older copies expire ──► done
//! ```
//!
//! Every step can be repeated, so an erasure resumes from its stored state. [`remnants`] removes what deleted
//! jobs leave in the records of others.

pub mod remnants;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::filter::Filter;
use crate::requests::{ApiError, Erasure, ErasureState, ErrorCode};
use crate::series::{DAY_MS, HOUR_MS};
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::prefix_end;
use crate::store::{ReadError, Write, keys};
use crate::time::Timestamp;

/// The time after its start by which the data of an erasure has left the store, in milliseconds.
const STORE_DEADLINE_MS: u64 = DAY_MS;
/// The time between two rewrites for erasures, in milliseconds. The rest of the day is for the rewrite.
const REWRITE_INTERVAL_MS: u64 = DAY_MS - HOUR_MS;
/// How long the continuous backup can have data beyond the period that it keeps, in milliseconds. It takes a
/// full copy every day, and needs the last one from before that period.
const BACKUP_MARGIN_MS: u64 = 2 * DAY_MS;
/// The maximum number of records. The oldest finished one makes room for a new one.
pub const ERASURES_MAX: usize = 20_000;

/// Parses the filter of an erasure.
///
/// # Errors
/// `Invalid` if the filter is malformed or matches everything.
pub fn parse_filter(text: &str) -> Result<Filter, ApiError> {
    let filter = Filter::parse(text)?;
    let text = "this filter would erase nearly everything; name what to erase, such as subject:user/42";
    if filter.is_selective() { Ok(filter) } else { Err(ApiError::new(ErrorCode::Invalid, text)) }
}

/// The state of a namespace's continuous backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupCopies {
    /// The period that stays restorable, in milliseconds.
    pub keep_ms: u64,
    /// The oldest time that can be restored, if it is known.
    pub oldest: Option<Timestamp>,
}

/// An erasure as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureRecord {
    /// The status that clients see.
    pub view: Erasure,
    /// The filter. It is dropped with the data, because it names the person.
    pub filter: String,
}

fn key_prefix() -> Bytes {
    keys::meta_key("erasure/")
}

impl ErasureRecord {
    /// Creates the record of a new erasure.
    pub fn new(id: u64, filter: String, now: Timestamp, backup: Option<BackupCopies>) -> ErasureRecord {
        let mut record =
            ErasureRecord { view: Erasure::new(id, now, now.plus_ms(STORE_DEADLINE_MS)), filter };
        record.estimate_last_copy(now, backup);
        record
    }

    /// Reads all records, oldest first.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or a record is damaged.
    pub fn read_all(store: &(impl Reads + ?Sized)) -> Result<Vec<ErasureRecord>, ReadError> {
        let (prefix, mut records) = (key_prefix(), Vec::new());
        each_pair(store, (&prefix, &prefix_end(&prefix)), |_, value| {
            let damaged = |error| ReadError::Damaged(format!("an erasure cannot be read: {error}"));
            records.push(serde_json::from_slice(&value).map_err(damaged)?);
            Ok::<_, ReadError>(true)
        })?;
        Ok(records)
    }

    /// Returns the key of the record.
    pub fn key(&self) -> Bytes {
        [&key_prefix()[..], &self.view.id.to_be_bytes()].concat().into()
    }

    /// Returns the write that stores the record.
    pub fn write(&self) -> Write {
        // Serialising plain data cannot fail.
        Write::Put { key: self.key(), value: serde_json::to_vec(self).unwrap_or_default().into() }
    }

    fn estimate_last_copy(&mut self, now: Timestamp, backup: Option<BackupCopies>) {
        let deleted_at = self.view.deleted_at.unwrap_or(now);
        let expiry = |backup: BackupCopies| deleted_at.plus_ms(backup.keep_ms + BACKUP_MARGIN_MS);
        self.view.last_copy_at = backup.map_or(self.view.store_deadline, expiry);
    }

    /// Notes that nothing matches any more.
    pub fn mark_deleted(&mut self, now: Timestamp, backup: Option<BackupCopies>) {
        (self.view.state, self.view.deleted_at, self.filter) =
            (ErasureState::InStore, Some(now), String::new());
        self.estimate_last_copy(now, backup);
    }

    /// Notes that a rewrite which began after the deletion has ended.
    pub fn mark_rewritten(&mut self, now: Timestamp) {
        (self.view.state, self.view.rewritten_at) = (ErasureState::InBackup, Some(now));
    }

    /// Whether the erasure only waited for the backup, and that has nothing from before the deletion.
    pub fn has_left(&self, backup: Option<BackupCopies>) -> bool {
        self.view.state == ErasureState::InBackup && backup.is_none_or(|it| it.oldest > self.view.deleted_at)
    }

    /// Notes that the last copy has gone.
    pub fn mark_done(&mut self, now: Timestamp) {
        (self.view.state, self.view.last_copy_at) = (ErasureState::Done, now);
    }

    /// Whether the erasure needs a rewrite now. `last` is the end of the last rewrite for any erasure.
    pub fn needs_rewrite(&self, last: Option<Timestamp>, now: Timestamp) -> bool {
        let is_due = |last: Timestamp| last.min(self.view.started_at).plus_ms(REWRITE_INTERVAL_MS) <= now;
        self.view.state == ErasureState::InStore && last.is_none_or(is_due)
    }

    /// Returns the deadline that the erasure has missed, with the place that still has its data.
    pub fn missed_deadline(&self, now: Timestamp) -> Option<(Timestamp, &'static str)> {
        let deadline = match self.view.state {
            ErasureState::Deleting | ErasureState::InStore => (self.view.store_deadline, "the store"),
            ErasureState::InBackup => (self.view.last_copy_at, "the continuous backup"),
            ErasureState::Done => return None,
        };
        (deadline.0 < now).then_some(deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp(100 * DAY_MS);

    #[test]
    fn filter_must_ask_for_something() {
        for all in ["", " ", "*", "kind:*", "subject:*", "subject:a,*", "-subject:a", "state!=held", "args:*"]
        {
            assert_eq!(parse_filter(all).map(drop).map_err(|it| it.code), Err(ErrorCode::Invalid), "{all}");
        }
        for some in ["subject:user/42", "subject:user/*", "args.user:42", "ada@example.org", "queue:a age>9d"]
        {
            assert!(parse_filter(some).is_ok(), "{some}");
        }
    }

    #[test]
    fn erasures_share_one_rewrite_a_day_and_meet_their_deadline() {
        let mut record = ErasureRecord::new(2, "subject:a".to_owned(), START, None);
        assert!(!record.needs_rewrite(None, START), "it is still deleting");
        record.mark_deleted(START, None);
        assert!(record.filter.is_empty() && record.needs_rewrite(None, START));
        let earlier = Timestamp(START.0 - 20 * HOUR_MS);
        assert!(!record.needs_rewrite(Some(earlier), START.plus_ms(2 * HOUR_MS)));
        assert!(record.needs_rewrite(Some(earlier), START.plus_ms(3 * HOUR_MS)));
        // A rewrite that was already running has not removed its data, and does not postpone it.
        assert!(record.needs_rewrite(Some(START.plus_ms(5 * HOUR_MS)), START.plus_ms(23 * HOUR_MS)));
        assert_eq!(record.missed_deadline(START.plus_ms(DAY_MS)), None);
        assert_eq!(
            record.missed_deadline(START.plus_ms(DAY_MS + 1)),
            Some((START.plus_ms(DAY_MS), "the store"))
        );
    }

    #[test]
    fn erasure_waits_until_the_backup_has_nothing_older() {
        let backup = |oldest| Some(BackupCopies { keep_ms: 3 * DAY_MS, oldest });
        let mut record = ErasureRecord::new(1, "subject:a".to_owned(), START, backup(None));
        record.mark_deleted(START, backup(None));
        assert!(!record.has_left(None), "the store still has the data");
        record.mark_rewritten(START);
        assert_eq!(record.view.last_copy_at, START.plus_ms(5 * DAY_MS));
        let copies = [backup(None), backup(Some(START)), backup(Some(START.plus_ms(1))), None];
        assert_eq!(copies.map(|it| record.has_left(it)), [false, false, true, true]);
        assert_eq!(record.missed_deadline(START.plus_ms(2 * DAY_MS)), None);
        assert!(record.missed_deadline(START.plus_ms(6 * DAY_MS)).is_some());
    }
}
