//! Finds, stores and deletes the records of a job's steps, waits and signals.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::id::JobId;
use crate::job::Job;
use crate::output::stored::OutputTip;
use crate::queue::admission::size::StepSizes;
use crate::queue::driver::StoreQuery;
use crate::queue::effect::Ticket;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::{StepKind, StepState};
use crate::step::{StepAction, StepCommand, StepOwner, StepRecord, StoredSteps, names};
use crate::time::Timestamp;

/// The maximum number of jobs for which the time of the last signal is kept in memory.
const LAST_SIGNALS_MAX: usize = 1_024;

/// The sizes of all steps, and the records of recent ones.
#[derive(Debug)]
pub(crate) struct Steps {
    pub(crate) sizes: StepSizes,
    /// The changes in batches that are not durable yet, which the store does not show. `None` is a deletion.
    records: BTreeMap<Bytes, (Ticket, Option<StepRecord>)>,
    order: VecDeque<(Ticket, Bytes)>,
    /// The time of the last signal of each job that has just got one.
    last_signals: BTreeMap<JobId, Timestamp>,
    /// The changes of output and progress, by the batch after which the host may take them.
    pub(super) output_tips: BTreeMap<(Ticket, JobId), OutputTip>,
}

impl Steps {
    pub(crate) fn new(seed: u64) -> Steps {
        Steps {
            sizes: StepSizes::new(seed),
            records: BTreeMap::new(),
            order: VecDeque::new(),
            last_signals: BTreeMap::new(),
            output_tips: BTreeMap::new(),
        }
    }

    /// Returns the time for a signal that arrives now. The times of a job's signals show their order, so one
    /// that follows another within a millisecond gets a later time.
    pub(crate) fn time_of_signal(&mut self, id: JobId, now: Timestamp) -> Timestamp {
        let at = self.last_signals.get(&id).map_or(now, |last| now.max(last.plus_ms(1)));
        self.order_signals_after(id, at, now);
        at
    }

    /// Returns the time for a step that is saved now. In a stored order, it lies between the earlier and the
    /// later signals.
    pub(super) fn time_of_save(&mut self, records: &Records, now: Timestamp) -> Timestamp {
        if records.not_before.is_none() {
            return now;
        }
        let id = records.owner.job;
        let at = records.time(now).max(self.last_signals.get(&id).copied().unwrap_or(now));
        self.order_signals_after(id, at, now);
        at
    }

    /// Gives the job's next signal a later time than `at`.
    pub(crate) fn order_signals_after(&mut self, id: JobId, at: Timestamp, now: Timestamp) {
        if self.last_signals.len() >= LAST_SIGNALS_MAX {
            self.last_signals.retain(|_, at| *at >= now);
            // This happens only if the clock stands still.
            if self.last_signals.len() > LAST_SIGNALS_MAX / 2 {
                self.last_signals.clear();
            }
        }
        self.last_signals.entry(id).and_modify(|last| *last = at.max(*last)).or_insert(at);
    }

    pub(crate) fn drop_durable(&mut self, durable: Ticket) {
        while self.order.front().is_some_and(|(ticket, _)| *ticket <= durable)
            && let Some((_, key)) = self.order.pop_front()
        {
            if self.records.get(&key).is_some_and(|(latest, _)| *latest <= durable) {
                self.records.remove(&key);
            }
        }
    }

    /// Returns the record that is stored under exactly this name.
    pub(crate) fn step_record<'a>(&'a self, records: &'a Records, name: &str) -> Option<&'a StepRecord> {
        let recent = self.records.get(&records.owner.key(name));
        recent.map_or_else(|| records.stored.get(name), |(_, recent)| recent.as_ref())
    }

    /// Returns the name under which a step or a wait is stored, or would be.
    fn place_of_step(&self, records: &Records, name: &str, kind: StepKind) -> String {
        match self.step_record(records, name) {
            Some(other) if other.state.kind() != kind => names::twin(name),
            _ => name.to_owned(),
        }
    }

    pub(crate) fn find_step(&self, records: &Records, name: &str, kind: StepKind) -> Option<StepRecord> {
        self.step_record(records, &self.place_of_step(records, name, kind)).cloned()
    }
}

/// The job that a command is about, and what was read from the store for that command.
pub(crate) struct Records {
    pub(crate) owner: StepOwner,
    pub(super) stored: StoredSteps,
    /// Whether the job is dead. Its steps then count for the size of the dead jobs.
    pub(crate) is_dead: bool,
    /// Whether the command is a signal from the job's children.
    pub(super) is_for_children: bool,
    /// The earliest time for a saved step or a new wait, if the job's worker orders them by their times.
    pub(super) not_before: Option<Timestamp>,
}

impl Records {
    /// Returns the time for a step that is saved now, or a wait that begins now.
    pub(super) fn time(&self, now: Timestamp) -> Timestamp {
        self.not_before.map_or(now, |earliest| earliest.max(now))
    }
}

impl Queue {
    /// Returns the read from the store that a command about a step needs, if any.
    pub(crate) fn step_query(&self, id: JobId, step: &StepCommand) -> Option<StoreQuery> {
        let (job, mut wanted) = (self.in_memory(&id).map(|(job, _)| job), step.names());
        if let StepAction::Append(_) = step.action {
            // The counter in the store may be out of date.
            let records = job.map(|job| self.records_of(job, StoredSteps::new()));
            let counter =
                records.as_ref().and_then(|it| self.steps.step_record(it, &names::counter(&step.name)));
            wanted.push(names::next_in(&step.name, counter).1);
        }
        let lacks_head =
            self.lease_of(&id).is_some_and(|lease| lease.job.has_output()) && self.head_of(&id).is_none();
        wanted.extend(lacks_head.then(|| names::OUTPUT_HEAD.to_owned()));
        let needs_job = matches!(
            step.action,
            StepAction::Signal { .. }
                | StepAction::Append(_)
                | StepAction::Replace(_)
                | StepAction::Reset(_)
                | StepAction::Reopen
                | StepAction::ReleaseHook
                | StepAction::LateCall
                | StepAction::EndBudgetWait(_)
        );
        let is_needed = job.map_or(needs_job && self.may_store(&id), |job| {
            wanted.retain(|name| self.steps.sizes.may_have(job, name));
            !wanted.is_empty()
        });
        let (enqueued_at, name) = (job.map(|job| job.enqueued_at), wanted.join(names::SEPARATOR));
        let receipt = step.receipt.filter(|it| self.may_store(&it.id)).map(|it| self.lookup(it.id));
        (is_needed || receipt.is_some()).then(|| StoreQuery::Step {
            job: self.lookup(id),
            enqueued_at,
            name,
            receipt: receipt.map(Box::new),
        })
    }

    pub(crate) fn records_of(&self, job: &Job, stored: StoredSteps) -> Records {
        let owner = StepOwner { queue: self.record.no, job: job.id, enqueued_at: job.enqueued_at };
        Records { owner, stored, is_dead: false, is_for_children: false, not_before: None }
    }

    /// Stores a record in place of the one with the same name and kind.
    pub(crate) fn put_step(
        &mut self,
        records: &Records,
        name: &str,
        step: StepRecord,
        fx: &mut EffectsBuilder,
    ) {
        let name = self.steps.place_of_step(records, name, step.state.kind());
        self.write_step(records, &name, Some(step), fx);
    }

    pub(crate) fn delete_step(
        &mut self,
        records: &Records,
        name: &str,
        kind: StepKind,
        fx: &mut EffectsBuilder,
    ) {
        if self.steps.find_step(records, name, kind).is_none() {
            return;
        }
        let twin = names::twin(name);
        let other = self.steps.step_record(records, &twin).cloned();
        if other.is_some() {
            self.write_step(records, &twin, None, fx);
        }
        // A twin (the step or wait that shares this name) is only read if the plain name has a record, so a
        // remaining twin moves to the plain name.
        if other.as_ref().is_none_or(|other| other.state.kind() != kind) {
            self.write_step(records, name, other, fx);
        }
    }

    pub(super) fn write_step(
        &mut self,
        records: &Records,
        name: &str,
        step: Option<StepRecord>,
        fx: &mut EffectsBuilder,
    ) {
        let (owner, ticket) = (records.owner, self.commits.current());
        let (key, value) = (owner.key(name), step.as_ref().map(StepRecord::to_bytes));
        let size = |value: Option<&Bytes>| value.map_or(0, |value| (key.len() + value.len()) as u64);
        let old = size(self.steps.step_record(records, name).map(StepRecord::to_bytes).as_ref());
        let new = size(value.as_ref());
        self.steps.sizes.put(owner, name.as_bytes(), old, new);
        let is_signalled =
            |step: Option<&StepRecord>| step.is_some_and(|it| it.state == StepState::Signalled);
        let signals = i64::from(is_signalled(step.as_ref()))
            - i64::from(is_signalled(self.steps.step_record(records, name)));
        self.steps.sizes.count_unread(owner, name, || signals);
        if records.is_dead {
            self.ended.resize_signal(old, new);
        }
        match value {
            Some(value) => fx.put(key.clone(), value),
            None => fx.delete(key.clone()),
        }
        self.steps.order.push_back((ticket, key.clone()));
        self.steps.records.insert(key, (ticket, step));
    }
}
