//! Holds the state of a server's uploads. Its three activities may run on separate threads, so that none
//! waits for the requests of another: [`note`](Uploader::note), [`send_log`](Uploader::send_log), and
//! [`send_bases`](Uploader::send_bases) with [`prune`](Uploader::prune).

mod bases;
mod log;
mod prune;
mod succession;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::objects::{Base, LastBase, Tracks};
use super::{Host, LagStarts, Mark, Source, StoreId, Target, TargetError};
use crate::requests::BackupStatus;
use crate::series::MINUTE_MS;
use crate::time::Timestamp;

/// The maximum number of times that wait for each store. Later changes share one time.
const NOTES_MAX: usize = 86_400;
/// The lag from which there is an alert.
const LAG_MS_MAX: u64 = 5 * MINUTE_MS;
/// The lag from which its beginning is saved although no upload has failed, in milliseconds.
const SAVED_LAG_MS_MIN: u64 = 3_000;

/// The settings of an uploader.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Settings {
    /// The target, as messages name it.
    pub target: String,
    /// The period that stays restorable, in milliseconds. Defaults to 3 days.
    pub keep_ms: u64,
    /// The run that this server may continue without a claim to it. Defaults to none.
    pub take_over: Option<String>,
    /// The size at which an object is full, in bytes. One record can exceed it. Defaults to 8 MiB.
    pub object_bytes: usize,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            target: String::new(),
            keep_ms: 3 * bases::AGE_MS_MAX,
            take_over: None,
            object_bytes: 8 << 20,
        }
    }
}

/// The records up to `lsn` have become durable between the times `since` and `at`.
#[derive(Clone, Copy)]
struct DurableInterval {
    since: Timestamp,
    at: Timestamp,
    lsn: u64,
}

/// An open store, and the times at which its journal has grown.
#[derive(Clone)]
struct FollowedStore {
    source: Arc<dyn Source>,
    /// The times of the records that have not been sent.
    notes: VecDeque<DurableInterval>,
    /// The time of the last look at the journal, and its end.
    seen: (Timestamp, Mark),
    /// The beginning of a lag from before the notes, and the record that the log must reach to end it.
    behind: Option<(Timestamp, u64)>,
}

impl FollowedStore {
    /// Returns the time of the oldest change that the log lacks.
    fn unsent_since(&self) -> Option<Timestamp> {
        self.behind.map(|(since, _)| since).into_iter().chain(self.notes.front().map(|note| note.at)).min()
    }
}

/// The confirmed end of the log in the target.
#[derive(Clone)]
struct Position {
    run: String,
    /// The number of the next log object.
    next: u64,
    tracks: Tracks,
}

#[derive(Default)]
struct State {
    stores: BTreeMap<StoreId, FollowedStore>,
    /// `None` while this server has no run.
    position: Option<Position>,
    /// The end of the run that this server may continue. A full target must be pruned before it can.
    inherited: Option<Position>,
    /// The last run of this process that was no longer the newest.
    ended_run: Option<String>,
    /// When the run has begun, and when it was last known to be the newest.
    owned: (Timestamp, Timestamp),
    /// The starts of the lags that are in the data directory.
    saved: LagStarts,
    question: Option<succession::Question>,
    /// Whether a log object must be sent even without changes.
    owes_answer: bool,
    /// Whether every store must begin a generation, because objects were deleted.
    lacks_objects: bool,
    in_flight: Option<log::Upload>,
    /// The bases that wait for the log, with their sizes in bytes.
    finished: Vec<(Base, u64)>,
    attempts: u64,
    /// The beginnings of the restorable periods.
    periods: BTreeMap<StoreId, Vec<Timestamp>>,
    /// When old objects were last looked for. `None` if a base has been added since.
    pruned_at: Option<Timestamp>,
    may_delete: bool,
    log_error: Option<TargetError>,
    base_error: Option<TargetError>,
    /// The first time at which old objects could not be deleted, and the last error.
    delete_error: Option<(Timestamp, TargetError)>,
}

impl State {
    fn last_base(&self, store: StoreId) -> Option<LastBase> {
        Some(self.position.as_ref()?.tracks.get(&store)?.base)
    }

    /// Returns the time of the oldest change that cannot be restored.
    fn lacks_since(&self, store: StoreId) -> Option<Timestamp> {
        let unsent = self.stores.get(&store).and_then(FollowedStore::unsent_since);
        match self.last_base(store) {
            Some(LastBase::MissingSince(at)) => Some(unsent.map_or(at, |unsent| unsent.min(at))),
            _ => unsent,
        }
    }

    fn lag_ms(&self, store: StoreId, now: Timestamp) -> u64 {
        self.lacks_since(store).map_or(0, |since| now.since_ms(since))
    }
}

/// Sends the changes of a server's stores to a target. Commits never wait for it.
pub struct Uploader {
    target: Arc<dyn Target>,
    host: Arc<dyn Host>,
    settings: Settings,
    /// Never locked during a request.
    state: Mutex<State>,
}

impl Uploader {
    /// Creates an uploader, which deletes nothing until that is [allowed](Self::allow_deletions).
    pub fn new(target: Arc<dyn Target>, host: Arc<dyn Host>, settings: Settings) -> Uploader {
        Uploader { target, host, settings, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a store that has been opened, or opened again.
    pub fn follow(&self, store: StoreId, source: Arc<dyn Source>) {
        let (saved, end, now, mut state) =
            (self.host.lag_starts(), source.end(), self.host.now(), self.state());
        let known = state.stores.remove(&store).filter(|known| known.seen.1.salt == end.salt);
        let behind = known.as_ref().map_or(saved.get(&store).copied(), FollowedStore::unsent_since);
        state.saved = saved;
        let mut notes = known.map(|known| known.notes).unwrap_or_default();
        notes.retain(|note| note.lsn < end.lsn);
        // The journal has no times, so the age of the records of an earlier process is unknown.
        notes.push_back(DurableInterval { since: Timestamp(0), at: now, lsn: end.lsn });
        state.stores.insert(
            store,
            FollowedStore { source, notes, seen: (now, end), behind: behind.map(|since| (since, end.lsn)) },
        );
    }

    /// Sets whether the clock is trusted enough to delete old objects.
    pub fn allow_deletions(&self, may_delete: bool) {
        let mut state = self.state();
        if std::mem::replace(&mut state.may_delete, may_delete) != may_delete {
            state.pruned_at = None;
        }
    }

    /// Notes how far the journals reach now. A restore can return to each such moment.
    pub fn note(&self) {
        let sources = {
            let stores = &mut self.state().stores;
            stores.retain(|store, _| self.host.name_of(*store).is_some());
            Vec::from_iter(stores.iter().map(|(store, followed)| (*store, Arc::clone(&followed.source))))
        };
        for (store, source) in sources {
            // The time is read last, so that a restore never includes a change after the chosen time.
            let (end, now, mut state) = (source.end(), self.host.now(), self.state());
            let Some(followed) = state.stores.get_mut(&store).filter(|it| Arc::ptr_eq(&it.source, &source))
            else {
                continue;
            };
            if end.lsn > followed.seen.1.lsn {
                let since = followed.notes.get(NOTES_MAX - 1).map_or(followed.seen.0, |last| last.since);
                followed.notes.truncate(NOTES_MAX - 1);
                followed.notes.push_back(DurableInterval { since, at: now, lsn: end.lsn });
            }
            followed.seen = (now, end);
        }
        let is_failing = self.state().log_error.is_some();
        self.save_lag(if is_failing { 0 } else { SAVED_LAG_MS_MIN });
    }

    /// Saves the beginning of each lag of at least `min_ms`, so that a restart does not reset it. The journal
    /// has no times, and the target may be unreachable then.
    pub fn save_lag(&self, min_ms: u64) {
        let (now, mut state) = (self.host.now(), self.state());
        let lags = state.stores.keys().filter_map(|store| Some((*store, state.lacks_since(*store)?)));
        let lag_starts = LagStarts::from_iter(lags.filter(|(_, since)| now.since_ms(*since) >= min_ms));
        if state.saved != lag_starts {
            state.saved.clone_from(&lag_starts);
            drop(state);
            self.host.save_lag_starts(&lag_starts);
        }
    }

    /// Returns the period that stays restorable, in milliseconds.
    pub fn keep_ms(&self) -> u64 {
        self.settings.keep_ms
    }

    /// Returns the state of one store's backup.
    pub fn status(&self, store: StoreId) -> BackupStatus {
        let (now, state) = (self.host.now(), self.state());
        let is_failing = state.log_error.is_some() || state.base_error.is_some();
        let periods = state.periods.get(&store).map_or(&[][..], Vec::as_slice);
        BackupStatus {
            is_failing,
            lag_ms: state.lag_ms(store, now),
            oldest: periods.first().copied(),
            gaps: periods.len().saturating_sub(1),
        }
    }

    /// Returns the error of the last upload, if it has failed.
    pub fn last_error(&self) -> Option<String> {
        let state = self.state();
        state.log_error.as_ref().or(state.base_error.as_ref()).map(ToString::to_string)
    }

    /// Returns the largest [lag](BackupStatus::lag_ms) of any store, in milliseconds.
    pub fn lag_ms(&self) -> u64 {
        let (now, state) = (self.host.now(), self.state());
        state.stores.keys().map(|store| state.lag_ms(*store, now)).max().unwrap_or(0)
    }

    /// Returns the text of an alert, if the backup needs an operator.
    pub fn problem(&self) -> Option<String> {
        let (lag_ms, now, state) = (self.lag_ms(), self.host.now(), self.state());
        let has_old_base = state.stores.keys().any(|store| {
            matches!(state.last_base(*store), Some(LastBase::Sent { at, .. }) if now.since_ms(at) > 2 * bases::AGE_MS_MAX)
        });
        let error = state.log_error.as_ref().or(state.base_error.as_ref());
        let undeleted = state.delete_error.as_ref().filter(|(at, _)| now.since_ms(*at) >= bases::AGE_MS_MAX);
        let (what, error) = match error {
            Some(_) if state.position.is_none() => ("is not running".to_owned(), error),
            _ if lag_ms >= LAG_MS_MAX => (format!("lacks the last {} minutes", lag_ms / MINUTE_MS), error),
            Some(_) if has_old_base => ("has had no full copy for two days".to_owned(), error),
            _ => ("has deleted no old objects for a day".to_owned(), Some(&undeleted?.1)),
        };
        let why = error.map_or_else(|| "the target is slow".to_owned(), ToString::to_string);
        Some(format!("the backup to {} {what}: {why}", self.settings.target))
    }
}
