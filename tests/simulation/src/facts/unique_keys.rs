//! Tracks which job last acquired each unique key, and whether that job still holds the key.

use std::collections::BTreeSet;

use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_core::queue::Ticket;
use windlass_core::time::Timestamp;
use windlass_core::unique::{OnConflict, UniqueKey, UniqueUntil};

use super::{Fact, Facts, Phase};
use crate::history::{JobParams, Key};

impl Fact {
    fn unique_key(&self) -> Option<UniqueKey> {
        self.params.as_ref()?.unique.map(|(key, ..)| key)
    }

    /// Returns whether the job will be cancelled unless its running attempt succeeds.
    pub(super) fn must_end(&self) -> bool {
        self.replaced || self.lease.is_some_and(|lease| lease.cancel)
    }

    /// Returns whether the job currently holds its unique key.
    fn holds_key(&self) -> bool {
        let until = self.params.as_ref().and_then(|params| Some(params.unique?.1));
        self.has_key
            && match self.phase {
                Phase::Live if self.lease.is_some_and(|lease| lease.cancel) => false,
                Phase::Live if self.has_rerun() => self.lease.is_none(),
                Phase::Live if until == Some(UniqueUntil::Start) => {
                    self.lease.is_none() && !self.is_between_attempts()
                }
                Phase::Live => true,
                Phase::Dead => until == Some(UniqueUntil::Success),
                _ => false,
            }
    }

    /// Returns whether the job is waiting for a retry, whether or not the retry is due yet.
    fn is_between_attempts(&self) -> bool {
        self.phase == Phase::Live && self.lease.is_none() && self.attempts > 0 && self.arrival.is_none()
    }

    /// Returns whether the job may hold this unique key. The answer is uncertain for a job that waits for a
    /// retry: it takes the key again when the retry is due, and no event reports that.
    pub fn may_hold_key(&self, unique: &UniqueKey) -> bool {
        self.has_key && self.unique_key().as_ref() == Some(unique) && self.is_between_attempts()
    }
}

impl Facts {
    /// Returns the jobs in `page` that a bulk retry or delete of dead jobs must change: those that are still
    /// dead with the same attempt count. A retry also skips jobs whose unique key is held by another job.
    pub fn touched(&self, queue: usize, retry: bool, page: &[(JobId, u32)]) -> Vec<Key> {
        let mut taken = BTreeSet::new();
        let dead = page.iter().filter(|(id, attempts)| self.is_dead_with(&(queue, *id), *attempts));
        let mut is_free = |key: &Key| match self.job(key).latest().unique_key().filter(|_| retry) {
            None => true,
            Some(unique) => {
                self.key_holder(queue, &unique).is_none_or(|holder| holder == *key)
                    && self.running_before(key).is_none()
                    && taken.insert(unique)
            }
        };
        dead.map(|(id, _)| (queue, *id)).filter(|key| is_free(key)).collect()
    }

    /// Returns the job that holds a unique key.
    pub fn key_holder(&self, queue: usize, unique: &UniqueKey) -> Option<Key> {
        let holds = |fact: &Fact| fact.holds_key() && fact.unique_key().as_ref() == Some(unique);
        self.jobs.iter().find(|(key, states)| key.0 == queue && holds(states.latest())).map(|(key, _)| *key)
    }

    /// Returns the running job that `key` must wait for, because both have the same unique key and the
    /// setting `rerun`.
    pub fn running_before(&self, key: &Key) -> Option<Key> {
        let fact = self.job(key).latest();
        let unique = fact.unique_key().filter(|_| fact.has_rerun())?;
        let runs = |fact: &Fact| fact.lease.is_some() && fact.unique_key() == Some(unique);
        let mut others = self.jobs.iter().filter(|(other, _)| other.0 == key.0 && *other != key);
        others.find(|(_, states)| runs(states.latest())).map(|(other, _)| *other)
    }

    /// Replaces the live job that has the same unique key, if the new job uses `OnConflict::Replace`.
    pub(super) fn replace(&mut self, new: Key, ticket: Ticket, wall: Timestamp, params: &JobParams) {
        let Some((unique, _, OnConflict::Replace)) = params.unique else { return };
        let has_it =
            |fact: &Fact| fact.has_key && fact.phase == Phase::Live && fact.unique_key() == Some(unique);
        let old = self.jobs.iter().find(|(key, states)| key.0 == new.0 && has_it(states.latest()));
        match old.map(|(key, states)| (*key, states.latest().lease.is_some())) {
            Some((old, true)) => self.change(old, ticket, |fact| fact.replaced = true),
            Some((old, false)) => self.finish(old, ticket, wall, JobState::Cancelled),
            None => {}
        }
    }

    /// Returns the unique key of a job that ends to the running job that it was waiting for.
    pub(super) fn return_key(&mut self, key: Key, ticket: Ticket) {
        if let Some(running) = self.running_before(&key).filter(|_| self.job(&key).latest().has_key) {
            self.change(key, ticket, |fact| fact.has_key = false);
            self.change(running, ticket, |fact| (fact.has_key, fact.replaced) = (true, false));
        }
    }

    /// Gives a job its unique key, if it has one, and takes the key from any previous holder.
    pub(super) fn take_key(&mut self, key: Key, ticket: Ticket) {
        let Some(unique) = self.job(&key).latest().unique_key() else { return };
        let has_it = |fact: &Fact| fact.has_key && fact.unique_key() == Some(unique);
        let before = self.jobs.iter().filter(|(other, states)| other.0 == key.0 && has_it(states.latest()));
        for other in before.map(|(other, _)| *other).collect::<Vec<_>>() {
            self.change(other, ticket, |fact| fact.has_key = false);
        }
        self.change(key, ticket, |fact| fact.has_key = true);
        if let Some(running) = self.running_before(&key) {
            self.change(running, ticket, |fact| fact.replaced = true);
        }
    }
}
