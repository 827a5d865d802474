//! The limits that operators set for the number of jobs of single workers.

use std::collections::{BTreeMap, BTreeSet};

use super::{Effect, Host, Workers};
use crate::id::WorkerId;
use crate::requests::{ApiError, ErrorCode, WorkerView, worker_from_text};
use crate::time::Now;

/// The most limits that are kept for workers that are not listed.
const ABSENT_LIMITS_MAX: usize = 1_000;

/// The most jobs that each limited worker may hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limits(BTreeMap<WorkerId, u32>);

/// New limits, which are stored before they are [applied](Workers::set_limits).
#[derive(Debug)]
pub struct LimitChange {
    /// The limits of all workers.
    pub limits: Limits,
    /// The number of workers that were chosen.
    pub count: usize,
}

/// UUIDs of version 8 that differ only in their first six bytes have the same limit. A supervisor gives such
/// ids to its processes, so that a limit also applies to their replacements.
fn key_of(worker: &WorkerId) -> WorkerId {
    let mut key = *worker;
    if key.0[6] >> 4 == 8 {
        key.0[..6].fill(0);
    }
    key
}

impl Limits {
    /// Restores the limits from their [stored](Limits::stored) form.
    pub fn from_stored(stored: Vec<([u8; 16], u32)>) -> Limits {
        Limits(stored.into_iter().map(|(id, limit)| (WorkerId(id), limit)).collect())
    }

    /// Returns the limits that survive a restart. The id of an AMQP connection may then be another client's.
    pub fn stored(&self) -> Vec<([u8; 16], u32)> {
        self.0.iter().filter(|(id, _)| !id.is_amqp()).map(|(id, limit)| (id.0, *limit)).collect()
    }

    pub(super) fn of(&self, worker: &WorkerId) -> Option<u32> {
        self.0.get(&key_of(worker)).copied()
    }
}

impl<H: Host> Workers<H> {
    /// Returns the most jobs that a worker may hold, if it has a limit.
    pub fn limit_of(&self, worker: &WorkerId) -> Option<u32> {
        self.shared.limits.of(worker)
    }

    /// Returns the limits that result if the workers with the id, name or host `text` get this limit.
    ///
    /// # Errors
    /// Returns `NotFound` if there is no such worker.
    pub fn plan_limit(&self, now: Now, text: &str, limit: Option<u32>) -> Result<LimitChange, ApiError> {
        let (workers, id) = (self.list(now.mono), worker_from_text(text).ok());
        let views = || workers.iter().map(|listed| &listed.view);
        let is_named = |it: &&WorkerView| {
            // JSON shows only the beginning of a worker's id. That cannot select an AMQP connection, because
            // all of their ids begin alike.
            let has_id = Some(it.id) == id || !it.id.is_amqp() && it.id.to_string() == text;
            has_id || !text.is_empty() && (it.name == text || it.host == text)
        };
        let chosen: BTreeSet<_> = views().filter(is_named).map(|it| key_of(&it.id)).collect();
        if chosen.is_empty() {
            let text = format!("no worker has the id, name or host {text:?}; see `windlass worker list`");
            return Err(ApiError::new(ErrorCode::NotFound, text));
        }
        let keys: BTreeSet<_> = views().map(|it| key_of(&it.id)).collect();
        let others = self.shared.limits.0.iter().map(|(key, limit)| (*key, *limit));
        let (listed, absent): (Vec<_>, Vec<_>) =
            others.filter(|(key, _)| !chosen.contains(key)).partition(|(key, _)| keys.contains(key));
        // A worker that is not listed may be suspended or disconnected only for a while.
        let absent = absent.into_iter().filter(|(key, _)| !key.is_amqp()).take(ABSENT_LIMITS_MAX);
        let new = chosen.iter().filter_map(|key| Some((*key, limit?)));
        let count = views().filter(|it| chosen.contains(&key_of(&it.id))).count();
        Ok(LimitChange { limits: Limits(listed.into_iter().chain(absent).chain(new).collect()), count })
    }

    /// Replaces all limits. A waiting fetch follows its new limit at once.
    pub fn set_limits(&mut self, now: Now, limits: Limits) {
        let old = std::mem::replace(&mut self.shared.limits, limits);
        for worker in self.all.values_mut() {
            let limit = self.shared.limits.of(&worker.id);
            if limit != old.of(&worker.id) {
                worker.connections().for_each(|it| self.shared.emit(Effect::Limit(it.clone(), limit)));
                worker.continue_all_fetches(now.mono, &mut self.shared);
            }
        }
    }
}
