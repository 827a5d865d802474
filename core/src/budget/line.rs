//! Orders the waiters of one budget, and gives them holds.
//!
//! A higher priority goes first. Groups take turns by start-time fair queueing: the group that has drawn the
//! smallest share goes next, and nobody passes it. A group at its own limit is skipped. Within a group, the
//! waiter that has waited longest goes first.
//!
//! A queue in which a hold has lapsed is skipped until one of its jobs draws again. Otherwise a queue without
//! free workers would keep the whole budget reserved, one waiter after another.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::account::Account;
use super::lanes::{Lanes, Rank, Stalls};
use super::{Amounts, Call, Presence, WAIT_PREFIX, hash};
use crate::id::{JobId, QueueName};
use crate::job::Payload;
use crate::requests::ops::DrawFromBudget;
use crate::time::Timestamp;

/// How long a woken job has to claim its first hold, in milliseconds.
const HOLD_MS: u64 = 2_000;
/// How often that time doubles for a job that comes too late.
const DOUBLINGS_MAX: u32 = 7;
/// The time between two checks for waiters whose jobs have ended, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 5_000;
/// The number of waiters in one such check.
const CHECKED_AT_ONCE: usize = 64;
/// The maximum number of waiters and groups that one call of [`Line::advance`] handles.
const WORK_MAX: usize = 1_024;

/// Identifies one step of one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct WaiterId(pub(super) u128);

impl WaiterId {
    pub(super) fn of(call: &DrawFromBudget) -> WaiterId {
        WaiterId(hash(&[call.lease.queue.as_str().as_bytes(), &call.lease.id.0, call.step.as_bytes()]))
    }

    pub(super) fn wait_name(self, budget: &str) -> String {
        format!("{WAIT_PREFIX}{budget}:{:032x}", self.0)
    }

    /// Reverses [`WaiterId::wait_name`].
    pub(super) fn of_wait(name: &str) -> Option<(&str, WaiterId)> {
        let (budget, id) = name.strip_prefix(WAIT_PREFIX)?.rsplit_once(':')?;
        Some((budget, WaiterId(u128::from_str_radix(id, 16).ok()?)))
    }
}

/// The part of a waiter that outlasts a lapse. The signal carries it, so that the budget can forget a job
/// that may never run again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub(super) struct Seniority {
    pub(super) since: Timestamp,
    /// The number of holds that the job has not claimed in time.
    lapses: u32,
}

impl Seniority {
    pub(super) fn of(signal: Option<&Payload>, now: Timestamp) -> Seniority {
        let known = signal.and_then(|value| serde_json::from_slice(&value.data).ok());
        known.unwrap_or(Seniority { since: now, lapses: 0 })
    }

    fn after_lapse(self) -> Payload {
        let next = Seniority { lapses: self.lapses.saturating_add(1), ..self };
        Payload::json(serde_json::json!(next).to_string())
    }
}

/// A step that has asked for more than there was room for.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Waiter {
    pub(super) queue: QueueName,
    pub(super) job: JobId,
    pub(super) step: String,
    pub(super) group: String,
    pub(super) priority: i8,
    pub(super) amounts: Amounts,
    pub(super) seniority: Seniority,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    InLine,
    /// Its amounts are reserved. The time of the lapse is set once the job has the signal.
    Held(Option<Timestamp>),
    /// Its cost can no longer fit. The job is woken so that its next draw gets the error.
    Dismissed,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) waiter: Waiter,
    pub(super) state: State,
    /// Changes with the state and with each draw of the job.
    version: u64,
    /// Orders the waiters of one millisecond.
    arrival: u64,
}

/// A group's position among the groups. It ends with the rank of the group's first waiter.
type Turn = (Reverse<i8>, u64, Rank);

impl Entry {
    fn rank(&self, id: WaiterId) -> Rank {
        (Reverse(self.waiter.priority), self.waiter.seniority.since, self.arrival, id)
    }
}

#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) account: Account,
    pub(super) in_line: Lanes,
    /// The number of its waiters in any state.
    waiters: usize,
    /// The sum of the shares that it has drawn, on the scale of [`Line::clock`].
    drawn: u64,
    /// Its entries in [`Line::turns`] and [`Line::alarms`].
    listed: (Option<Turn>, Option<Timestamp>),
}

/// The waiters, groups and accounts of one budget.
#[derive(Debug, Default)]
pub(super) struct Line {
    pub(super) is_deleted: bool,
    pub(super) shared: Account,
    pub(super) groups: BTreeMap<String, Group>,
    entries: BTreeMap<WaiterId, Entry>,
    by_age: BTreeSet<(Timestamp, u64, WaiterId)>,
    /// The groups whose first waiter is within the group's own limits.
    turns: BTreeSet<Turn>,
    /// The times at which a group is below its limit again, or can be forgotten.
    alarms: BTreeSet<(Timestamp, String)>,
    lapses: BTreeSet<(Timestamp, WaiterId)>,
    pub(super) stalls: Stalls,
    /// The share from which a group starts that was idle, so that it gets no credit for that time.
    clock: u64,
    versions: u64,
    /// When the first waiter will fit.
    fits_at: Option<Timestamp>,
    /// The waiters whose jobs must get a signal or be checked.
    calls: VecDeque<(WaiterId, u64)>,
    check_at: Timestamp,
    last_checked: WaiterId,
    /// The waiters and groups whose records must be written or deleted.
    pub(super) changed_waiters: BTreeSet<WaiterId>,
    pub(super) changed_groups: BTreeSet<String>,
}

impl Line {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the number of a group's waiters, or `None` for an unknown group.
    pub(super) fn length_of(&self, group: &str) -> Option<usize> {
        self.groups.get(group).map(|group| group.waiters)
    }

    pub(super) fn get(&self, id: WaiterId) -> Option<&Entry> {
        self.entries.get(&id)
    }

    /// Returns the waiters, oldest first.
    pub(super) fn oldest(&self) -> impl Iterator<Item = &Entry> {
        self.by_age.iter().filter_map(|(.., id)| self.entries.get(id))
    }

    /// Adds a waiter to the line of its group.
    pub(super) fn insert(&mut self, now: Timestamp, id: WaiterId, waiter: Waiter, arrival: Option<u64>) {
        if self.entries.is_empty() {
            self.check_at = now.plus_ms(CHECK_INTERVAL_MS);
        }
        self.versions += 1;
        let (name, arrival) = (waiter.group.clone(), arrival.unwrap_or(self.versions));
        let entry = Entry { waiter, state: State::InLine, version: self.versions, arrival };
        let group = self.groups.entry(name.clone()).or_default();
        if group.in_line.is_empty() {
            group.drawn = group.drawn.max(self.clock);
        }
        group.in_line.insert(&entry.waiter.queue, entry.rank(id));
        group.waiters += 1;
        self.by_age.insert((entry.waiter.seniority.since, arrival, id));
        self.entries.insert(id, entry);
        self.review(now, &name);
    }

    /// Removes a waiter and ends its hold. Returns it with its last state and its order of arrival.
    pub(super) fn remove(&mut self, now: Timestamp, id: WaiterId) -> Option<(Waiter, State, u64)> {
        let entry = self.entries.remove(&id)?;
        let (waiter, group) = (&entry.waiter, self.groups.get_mut(&entry.waiter.group)?);
        group.in_line.remove(&entry.waiter.queue, &entry.rank(id));
        group.waiters -= 1;
        if let State::Held(lapse) = entry.state {
            group.account.release(&waiter.amounts);
            group.drawn = group.drawn.saturating_sub(self.shared.share_of(&waiter.amounts));
            self.shared.release(&waiter.amounts);
            lapse.map(|at| self.lapses.remove(&(at, id)));
        }
        self.by_age.remove(&(waiter.seniority.since, entry.arrival, id));
        self.review(now, &waiter.group);
        Some((entry.waiter, entry.state, entry.arrival))
    }

    fn forget(&mut self, now: Timestamp, id: WaiterId) {
        self.remove(now, id);
        self.changed_waiters.insert(id);
    }

    /// Whether the amounts are within the shared limits and those of the group now.
    pub(super) fn has_room(&self, now: Timestamp, group: &str, amounts: &Amounts) -> bool {
        let accounts = self.groups.get(group).map(|group| &group.account).into_iter().chain([&self.shared]);
        accounts.into_iter().all(|account| account.fits_at(now, amounts) == Some(now))
    }

    /// Changes a group's draw of the time `at` from `old` to `new`.
    pub(super) fn count(&mut self, now: Timestamp, name: &str, at: Timestamp, old: &Amounts, new: &Amounts) {
        self.shared.count(now, at, old, new);
        let Some(group) = self.groups.get_mut(name) else { return };
        group.account.count(now, at, old, new);
        let [old, new] = [old, new].map(|it| if it.is_empty() { 0 } else { self.shared.share_of(it) });
        group.drawn = group.drawn.saturating_add(new).saturating_sub(old);
        self.changed_groups.insert(name.to_owned());
        self.review(now, name);
    }

    fn never_fits(&self, group: &Group, waiter: &Waiter) -> bool {
        self.is_deleted
            || [&self.shared, &group.account].iter().any(|it| it.exceeded(&waiter.amounts).is_some())
    }

    fn first_of(&self, group: &Group) -> Option<(Rank, &Waiter)> {
        let rank = group.in_line.first(&self.stalls)?;
        Some((rank, &self.entries.get(&rank.3)?.waiter))
    }

    /// Updates the turn and the alarm of a group.
    pub(super) fn review(&mut self, now: Timestamp, name: &str) {
        let Some(group) = self.groups.get(name) else { return };
        self.stalls.note_skipped(name, &group.in_line);
        let listed = match self.first_of(group) {
            None => (None, (group.waiters == 0).then(|| group.account.idle_at())),
            Some((_, waiter)) if self.never_fits(group, waiter) => (None, Some(now)),
            Some((rank, waiter)) => match group.account.fits_at(now, &waiter.amounts) {
                Some(at) if at <= now => (Some((rank.0, group.drawn, rank)), None),
                later => (None, later),
            },
        };
        let Some(group) = self.groups.get_mut(name) else { return };
        let (turn, alarm) = std::mem::replace(&mut group.listed, listed);
        turn.map(|turn| self.turns.remove(&turn));
        self.turns.extend(listed.0);
        if alarm != listed.1 {
            alarm.map(|at| self.alarms.remove(&(at, name.to_owned())));
            self.alarms.extend(listed.1.map(|at| (at, name.to_owned())));
        }
    }

    /// Lets the waiters of a queue take their turns again.
    pub(super) fn end_stall(&mut self, now: Timestamp, queue: &QueueName) {
        self.stalls.end(queue).iter().for_each(|name| self.review(now, name));
    }

    /// Takes the first waiter of a group out of the line, so that its job gets a signal.
    fn call_first(&mut self, now: Timestamp, id: WaiterId, state: State) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let Some(group) = self.groups.get_mut(&entry.waiter.group) else { return };
        group.in_line.remove(&entry.waiter.queue, &entry.rank(id));
        self.versions += 1;
        (entry.state, entry.version) = (state, self.versions);
        self.calls.push_back((id, entry.version));
        if state != State::Dismissed {
            let share = self.shared.share_of(&entry.waiter.amounts);
            group.account.hold(&entry.waiter.amounts);
            self.shared.hold(&entry.waiter.amounts);
            self.clock = self.clock.max(group.drawn);
            group.drawn = self.clock.saturating_add(share);
            // New groups start at the clock. If it stood still, a stream of them would starve the others.
            if group.in_line.is_empty() {
                self.clock = self.clock.saturating_add(share / (self.turns.len() as u64 + 1));
            }
        }
        let name = entry.waiter.group.clone();
        self.review(now, &name);
    }

    fn handle_alarm(&mut self, now: Timestamp, name: &str) {
        let Some(group) = self.groups.get(name) else { return };
        if let Some((rank, _)) = self.first_of(group).filter(|(_, waiter)| self.never_fits(group, waiter)) {
            self.call_first(now, rank.3, State::Dismissed);
        } else if group.waiters > 0 {
            self.review(now, name);
        } else {
            group.listed.1.map(|at| self.alarms.remove(&(at, name.to_owned())));
            self.groups.remove(name);
            self.changed_groups.insert(name.to_owned());
        }
    }

    /// Ends lapsed holds, and gives holds to the first waiters for as long as they fit.
    pub(super) fn advance(&mut self, now: Timestamp) {
        self.fits_at = Some(now);
        for _ in 0..WORK_MAX {
            if let Some(&(_, id)) = self.lapses.first().filter(|(at, _)| *at <= now) {
                if let Some(entry) = self.entries.get(&id) {
                    self.stalls.begin(now, entry.waiter.queue.clone());
                }
                self.forget(now, id);
            } else if let Some((_, queue)) = self.stalls.next_end().filter(|(at, _)| *at <= now) {
                self.end_stall(now, &queue.clone());
            } else if let Some((_, name)) = self.alarms.first().filter(|(at, _)| *at <= now).cloned() {
                self.handle_alarm(now, &name);
            } else {
                let first = self.turns.first().map(|(.., rank)| rank.3);
                let waiter = first.and_then(|id| self.entries.get(&id)).map(|entry| &entry.waiter);
                if let Some(skipped) = waiter.filter(|waiter| self.stalls.has(&waiter.queue)) {
                    self.review(now, &skipped.group.clone());
                    continue;
                }
                match first.zip(waiter.and_then(|waiter| self.shared.fits_at(now, &waiter.amounts))) {
                    Some((id, at)) if at <= now => self.call_first(now, id, State::Held(None)),
                    later => {
                        self.fits_at = later.map(|(_, at)| at);
                        break;
                    }
                }
            }
        }
        if self.check_at <= now {
            self.check_some(now);
        }
    }

    /// Asks about the first and the oldest waiter, and about the next few of the others. The waiter of a
    /// cancelled job would otherwise block the line and raise the alert until its turn.
    fn check_some(&mut self, now: Timestamp) {
        self.check_at = now.plus_ms(CHECK_INTERVAL_MS);
        if self.has_calls() {
            return;
        }
        let later = self.entries.range((Bound::Excluded(self.last_checked), Bound::Unbounded));
        let next = Vec::from_iter(later.chain(&self.entries).map(|(id, _)| *id).take(CHECKED_AT_ONCE));
        self.last_checked = next.last().copied().unwrap_or_default();
        let first =
            self.turns.first().map(|(.., rank)| rank.3).into_iter().chain(self.by_age.first().map(|it| it.2));
        for id in BTreeSet::from_iter(first.chain(next)) {
            let in_line = self.entries.get(&id).filter(|entry| entry.state == State::InLine);
            self.calls.extend(in_line.map(|entry| (id, entry.version)));
        }
    }

    /// Applies changed accounts or a clock that was set back.
    pub(super) fn review_all(&mut self, now: Timestamp) {
        self.check_at = self.check_at.min(now);
        let late = self.lapses.iter().rev().take_while(|(at, _)| *at > now.plus_ms(HOLD_MS << DOUBLINGS_MAX));
        Vec::from_iter(late.map(|(_, id)| *id)).into_iter().for_each(|id| self.forget(now, id));
        self.stalls = Stalls::default();
        Vec::from_iter(self.groups.keys().cloned()).iter().for_each(|name| self.review(now, name));
        self.fits_at = Some(now);
    }

    pub(super) fn due_at(&self) -> Option<Timestamp> {
        let (lapse, alarm) = (self.lapses.first().map(|it| it.0), self.alarms.first().map(|it| it.0));
        let (stall, check) =
            (self.stalls.next_end().map(|it| it.0), (self.len() > 0).then_some(self.check_at));
        [self.fits_at, lapse, alarm, stall, check].into_iter().flatten().min()
    }

    pub(super) fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    pub(super) fn take_call(&mut self, budget: &str) -> Option<Call> {
        while let Some((id, version)) = self.calls.pop_front() {
            let Some(Entry { waiter, state, .. }) = self.entries.get(&id).filter(|it| it.version == version)
            else {
                continue;
            };
            let signal = (*state != State::InLine).then(|| waiter.seniority.after_lapse());
            return Some(Call {
                queue: waiter.queue.clone(),
                job: waiter.job,
                wait: id.wait_name(budget),
                signal,
                version,
            });
        }
        None
    }

    pub(super) fn answered(&mut self, now: Timestamp, id: WaiterId, call: &Call, answer: Option<Presence>) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.version == call.version) else {
            return;
        };
        match (answer, entry.state) {
            (Some(Presence::Gone), State::InLine) => {
                // The other jobs may be gone too, as after a purge.
                self.check_at = now;
                self.forget(now, id);
            }
            (_, State::InLine) => {}
            (None, _) => self.calls.push_back((id, call.version)),
            (Some(Presence::Expected), State::Held(_)) => {
                let lapse = now.plus_ms(HOLD_MS << entry.waiter.seniority.lapses.min(DOUBLINGS_MAX));
                entry.state = State::Held(Some(lapse));
                self.lapses.insert((lapse, id));
            }
            (Some(_), _) => self.forget(now, id),
        }
    }
}
