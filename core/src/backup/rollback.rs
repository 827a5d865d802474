//! Keeps a restore from undoing what the world outside the store has seen since the backup: the revocations
//! of access tokens, the firings of schedules, and fencing tokens.

use std::collections::BTreeMap;

use crate::access::{AccessTokenId, AccessTokenRecord, Role, decode_token, plain_name};
use crate::catalog::{Catalog, CatalogWrite};
use crate::cluster::Nonce;
use crate::schedule::{Plan, ScheduleRecord, decode_schedule};
use crate::store::keys::{self, region};
use crate::store::{Epoch, ReadError, Store, Write};
use crate::time::Timestamp;

/// The start of 2025, from which the clock counts epochs.
const EPOCHS_BEGIN: Timestamp = Timestamp(1_735_689_600_000);
/// The time in which the clock counts one epoch. No server starts that often.
const MS_PER_EPOCH: u64 = 4;
/// PostgreSQL's block numbers have 39 bits for the epoch. A wrong clock must not use them up.
const CLOCK_EPOCH_MAX: Epoch = (1 << 39) - (1 << 36);
/// An epoch that is ahead of the clock leaps by at most this fraction of its lead, so the clock catches up.
const LEAD_DIVISOR: u64 = 8;

fn clock_epoch(now: Timestamp) -> Epoch {
    (now.since_ms(EPOCHS_BEGIN) / MS_PER_EPOCH).min(CLOCK_EPOCH_MAX)
}

/// Returns the epoch that follows `epoch` if later ones may have been used and lost.
///
/// The [leap](Nonce::leap) ends at the clock, because [`epoch_of_copy`] relies on no store being ahead of it.
/// Two leaps that end there still differ, since they happen at different times.
pub fn epoch_after_leap(epoch: Epoch, nonce: Nonce, now: Timestamp) -> Epoch {
    let clock = clock_epoch(now);
    match epoch.checked_sub(clock) {
        None => clock.min(epoch + nonce.leap()),
        // Only a wrong clock causes a large lead. The leap must then stay random.
        Some(lead) => epoch.saturating_add(1 + nonce.leap() % (lead / LEAD_DIVISOR + 1)),
    }
}

/// Returns the first epoch of a copy of a store that had reached `epoch`. The original may have run on since,
/// so the result follows the clock, which has also run on.
pub fn epoch_of_copy(epoch: Epoch, now: Timestamp) -> Epoch {
    epoch.saturating_add(1).max(clock_epoch(now))
}

/// The tokens and schedules of a namespace, in a backup or in a later state.
#[derive(Debug, Clone, Default)]
pub struct State {
    /// The epoch of the store.
    pub epoch: Epoch,
    tokens: BTreeMap<AccessTokenId, String>,
    cluster_tokens: BTreeMap<AccessTokenId, String>,
    schedules: BTreeMap<String, ScheduleRecord>,
    /// The admin cluster tokens, if they keep `default` from managing other namespaces.
    managers: Vec<AccessTokenRecord>,
    is_default: bool,
}

/// The changes that a restore makes to one namespace.
#[derive(Debug, Clone, Default)]
pub struct Corrections {
    /// The changes to its store.
    pub writes: Vec<Write>,
    /// For `default`, the changes to the catalog.
    pub catalog: Vec<CatalogWrite>,
    /// The names of the tokens that are left out.
    pub tokens: Vec<String>,
    /// The schedules that skip times without evidence that they have fired.
    pub schedules: Vec<String>,
}

impl State {
    /// Reads a store. Invalid records are skipped, because the server reports them at its start.
    ///
    /// # Errors
    /// [`ReadError`] if the store cannot be read.
    pub fn read(store: &dyn Store) -> Result<State, ReadError> {
        let (mut state, mut schedules) = (State { epoch: store.epoch(), ..State::default() }, Vec::new());
        let (from, to) = keys::region_range(region::TOKEN);
        store.scan(&from, &to, &mut |_, value| {
            state.tokens.extend(decode_token(&value).map(|token| (token.id, token.name)));
            true
        })?;
        let (from, to) = keys::region_range(region::SCHEDULE);
        store.scan(&from, &to, &mut |_, value| {
            schedules.extend(decode_schedule(&value));
            true
        })?;
        for record in schedules {
            let clock = store.get(&keys::schedule_clock_key(&record.spec.name))?.unwrap_or_default();
            state.schedules.insert(record.spec.name.clone(), record.recalled(&clock));
        }
        Ok(state)
    }

    /// Adds the cluster tokens to the state of `default`.
    pub fn add_catalog(&mut self, catalog: &Catalog) {
        self.cluster_tokens = catalog.tokens().map(|token| (token.id, token.name.clone())).collect();
        self.managers =
            catalog.tokens().filter(|it| it.role == Role::Admin && catalog.has_several()).cloned().collect();
        self.is_default = true;
    }

    /// Returns the names of all tokens.
    pub fn token_names(&self) -> impl Iterator<Item = &str> {
        self.tokens.values().chain(self.cluster_tokens.values()).map(|name| plain_name(name))
    }

    /// Returns the corrections for a restore of this state. `later` is the last state of the original, if it
    /// is known. Tokens that it lacks are always left out, and the others are kept only if `keeps_tokens` is
    /// set.
    pub fn corrections(&self, later: Option<&State>, keeps_tokens: bool, now: Timestamp) -> Corrections {
        let mut corrections = Corrections::default();
        for (id, name) in self.tokens.iter().chain(&self.cluster_tokens) {
            let is_valid = |it: &State| it.tokens.contains_key(id) || it.cluster_tokens.contains_key(id);
            if keeps_tokens && later.is_none_or(is_valid) {
                continue;
            }
            corrections.tokens.push(plain_name(name).to_owned());
            if self.tokens.contains_key(id) {
                corrections.writes.push(Write::Delete { key: keys::token_key(*id) });
            } else {
                corrections.catalog.push(CatalogWrite::RevokeToken(*id));
            }
        }
        let is_left_out =
            |it: &AccessTokenRecord| corrections.catalog.contains(&CatalogWrite::RevokeToken(it.id));
        if let Some(last) = self.managers.last().filter(|_| self.managers.iter().all(is_left_out)) {
            // It stays as an expired token without a secret, because the admins of `default` would otherwise
            // manage all namespaces again.
            let expired = AccessTokenRecord { expires_at: Some(now), hash: [0; 32], ..last.clone() };
            corrections.catalog.retain(|write| *write != CatalogWrite::RevokeToken(last.id));
            corrections.catalog.push(CatalogWrite::Token(expired));
        }
        // A server that has lost all its tokens would be open.
        if self.is_default && !corrections.tokens.is_empty() {
            corrections.catalog.push(CatalogWrite::RequireAuthentication);
        }
        for (name, record) in self.schedules.iter().filter(|(_, record)| record.paused_at.is_none()) {
            let known = later.and_then(|it| it.schedules.get(name)).map(|it| it.dealt_until.min(now));
            let (until, plan) = (known.unwrap_or(now), Plan::parse(&record.spec, record.created_at));
            if plan.is_ok_and(|plan| plan.next_after(record.dealt_until).is_some_and(|at| at <= until)) {
                corrections.writes.extend(record.skipped(0, until).writes());
                corrections.schedules.extend(known.is_none().then(|| name.clone()));
            }
        }
        corrections
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{JobSpec, Payload};
    use crate::schedule::{CatchUp, ScheduleOptions, ScheduleSpec, When};
    use crate::store::Batch;
    use crate::store::memory::MemoryStore;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn epoch_of_a_copy_follows_the_clock_within_its_bounds() {
        let at = |ms| EPOCHS_BEGIN.plus_ms(ms);
        assert_eq!([epoch_of_copy(5, at(4_000)), epoch_of_copy(5_000, at(4_000))], [1_000, 5_001]);
        assert_eq!(
            [Timestamp(0), Timestamp(u64::MAX)].map(|now| epoch_of_copy(5, now)),
            [6, CLOCK_EPOCH_MAX]
        );
    }

    #[test]
    fn leap_ends_at_the_clock_and_stays_random_far_from_it() {
        let (clock, now) = (1 << 30, EPOCHS_BEGIN.plus_ms(MS_PER_EPOCH << 30));
        let leaps = |epoch| [9, 999].map(|nonce| epoch_after_leap(epoch, Nonce(nonce), now) - epoch);
        assert_eq!(
            [5, clock - 100, clock, 2 * clock].map(leaps),
            [[10, 1_000], [10, 100], [1, 1], [11, 1_001]]
        );
    }

    #[test]
    fn schedule_skips_only_the_times_that_the_original_may_have_fired() {
        let spec = ScheduleSpec {
            name: "hourly".to_owned(),
            when: When::Cron("0 * * * *".to_owned()),
            zone: "UTC".to_owned(),
            catch_up: CatchUp::Skip,
            queue: "default".parse().unwrap(),
            job: JobSpec::new("k", Payload::json("1")),
            options: ScheduleOptions::default(),
        };
        let state_of = |writes| {
            let store = MemoryStore::default();
            assert_eq!(store.commit(vec![Batch { writes, ..Batch::default() }]), [Ok(())]);
            State::read(&store).unwrap()
        };
        let (record, hour) = (ScheduleRecord::new(spec, EPOCHS_BEGIN), |n| EPOCHS_BEGIN.plus_ms(n * HOUR_MS));
        let (backup, later) = (state_of(record.writes()), state_of(record.skipped(0, hour(2)).writes()));
        for (later, until, named) in [(Some(&later), 2, 0), (None, 5, 1)] {
            let Corrections { writes, schedules, .. } = backup.corrections(later, true, hour(5));
            assert_eq!(
                (state_of(writes).schedules["hourly"].dealt_until, schedules.len()),
                (hour(until), named)
            );
        }
        assert!(backup.corrections(Some(&backup), true, hour(5)).writes.is_empty());
    }
}
