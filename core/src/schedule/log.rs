//! The list of a schedule's firings, which says for each time whether it fired, and why not.
//!
//! The lines are stored in a ring of [`FIRINGS_MAX`] keys, each with its number. A note beside the schedule's
//! record has the number of lines and the newest one, so a firing reads nothing. Older versions ignore both.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use bytes::Bytes;

use super::{Firing, Plan, Run, ScheduleRecord};
use crate::requests::{FiringLine, FiringList, FiringOutcome, SkipReason};
use crate::store::{Write, keys};
use crate::time::Timestamp;

/// The number of lines that a schedule keeps.
pub(crate) const FIRINGS_MAX: u8 = 200;
const LAYOUT: u8 = 1;
/// A schedule counts as blocked if an earlier job has kept it from firing for this long.
const BLOCKED_MS: u64 = 3_600_000;
/// How long a single skipped time is reported. Its cause may have ended, and the next time may be weeks away.
const SKIP_REPORTED_MS: u64 = 24 * 3_600_000;

/// The stored part of a [`FiringLog`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
struct StoredFirings {
    /// The number of lines since the schedule was created.
    count: u64,
    newest: Option<FiringLine>,
    last_run: Option<Run>,
    /// The time that waits for the end of `last_run`.
    held: Option<Timestamp>,
}

/// The end of a schedule's list of firings, and what the option `overlap` needs to remember.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FiringLog {
    note: StoredFirings,
    /// The lines that are new or have changed since the last commit, by number.
    unsaved: BTreeMap<u64, FiringLine>,
}

fn encode(value: &impl Encode) -> Bytes {
    let mut out = vec![LAYOUT];
    crate::wire::encode_into(&mut out, value);
    out.into()
}

impl FiringLog {
    /// Restores the log from the note that [`writes`](FiringLog::writes) stored. The log is empty if the note
    /// is invalid, or belongs to a schedule of the same name that an older version deleted.
    pub fn recalled(record: &ScheduleRecord, bytes: &[u8]) -> FiringLog {
        let stored: Option<(Timestamp, StoredFirings)> =
            bytes.strip_prefix(&[LAYOUT]).and_then(|body| crate::wire::decode_exact(body).ok());
        let note = stored.filter(|(created_at, _)| *created_at == record.created_at).map(|(_, note)| note);
        FiringLog { note: note.unwrap_or_default(), unsaved: BTreeMap::new() }
    }

    /// The writes that store the log, for the commit of `record`.
    #[must_use]
    pub fn writes(&self, record: &ScheduleRecord) -> Vec<Write> {
        let name = &record.spec.name;
        let line = |(number, line): (&u64, &FiringLine)| {
            let slot = u8::try_from(number % u64::from(FIRINGS_MAX)).expect("less than FIRINGS_MAX");
            Write::Put { key: keys::firing_key(name, slot), value: encode(&(number, line)) }
        };
        let value = encode(&(record.created_at, &self.note));
        self.unsaved
            .iter()
            .map(line)
            .chain([Write::Put { key: keys::firing_note_key(name), value }])
            .collect()
    }

    /// Returns the log as it is after its writes have been committed.
    #[must_use]
    pub fn saved(self) -> FiringLog {
        FiringLog { note: self.note, unsaved: BTreeMap::new() }
    }

    /// The writes that delete the log of a schedule.
    #[must_use]
    pub fn removal(name: &str) -> Vec<Write> {
        let lines = (0..FIRINGS_MAX).map(|slot| keys::firing_key(name, slot));
        let runs = (0..super::RUNS_MAX).map(|slot| keys::run_key(name, slot));
        lines.chain(runs).chain([keys::firing_note_key(name)]).map(|key| Write::Delete { key }).collect()
    }

    /// Returns the range of keys whose values [`list`](FiringLog::list) needs. The end is exclusive.
    pub fn key_range(name: &str) -> (Bytes, Bytes) {
        (keys::firing_key(name, 0), keys::firing_key(name, FIRINGS_MAX))
    }

    /// Builds the list that users see from the stored lines. Invalid lines are left out.
    pub fn list(&self, record: &ScheduleRecord, stored: &[Bytes], now: Timestamp) -> FiringList {
        let decode = |bytes: &Bytes| crate::wire::decode_exact(bytes.strip_prefix(&[LAYOUT])?).ok();
        let mut lines: BTreeMap<u64, FiringLine> = stored.iter().filter_map(decode).collect();
        lines.extend(self.unsaved.clone());
        let numbers = self.note.count.saturating_sub(FIRINGS_MAX.into())..self.note.count;
        FiringList {
            created_at: record.created_at,
            waiting: self.held(record, now),
            firings: lines.range(numbers).rev().map(|(_, line)| line.clone()).collect(),
        }
    }

    /// Returns the job or workflow of the last firing.
    pub fn last_run(&self, record: &ScheduleRecord) -> Option<Run> {
        match (&self.note.last_run, record.last_job) {
            (Some(run @ Run::Job { id, .. }), Some(last)) if *id == last => Some(run.clone()),
            // An older version has fired since the note was written.
            (_, Some(id)) => Some(Run::Job { queue: record.spec.queue.clone(), id }),
            (run, None) => run.clone(),
        }
    }

    /// Returns the time that waits for the end of the last job or workflow.
    pub fn held(&self, record: &ScheduleRecord, now: Timestamp) -> Option<Timestamp> {
        self.note.held.filter(|at| record.paused_at.is_none() && !record.has_dealt_with(*at) && *at <= now)
    }

    /// Returns the first time that has not fired, and the job or workflow that prevents it, if the schedule
    /// has been skipping its times or waiting for an hour or more.
    pub fn blockage(&self, record: &ScheduleRecord, now: Timestamp) -> Option<(Timestamp, Option<Run>)> {
        if let Some(held) = self.held(record, now) {
            return (now.since_ms(held) >= BLOCKED_MS).then(|| (held, self.last_run(record)));
        }
        let line = self.note.newest.as_ref().filter(|line| {
            matches!(line.reason, Some(SkipReason::Overlap | SkipReason::Unique))
                && (line.last_nominal.since_ms(line.nominal) >= BLOCKED_MS
                    || (BLOCKED_MS..SKIP_REPORTED_MS).contains(&now.since_ms(line.nominal)))
        })?;
        let job = line.job.map(|id| Run::Job { queue: record.spec.queue.clone(), id });
        Some((line.nominal, job.or_else(|| line.workflow.clone().map(Run::Workflow))))
    }

    pub(super) fn hold(&mut self, nominal: Option<Timestamp>) {
        self.note.held = nominal;
    }

    /// Adds the line for a firing that started `run`.
    pub(super) fn fired(&mut self, firing: &Firing, run: Run, now: Timestamp) {
        let mut line = FiringLine::new(firing.nominal, now, None, Some(&run));
        line.manual = firing.manual;
        self.push(line);
        self.note.last_run = Some(run);
    }

    /// Adds a firing that started nothing. `cause` is the job or workflow that prevented it.
    pub(super) fn refused(&mut self, firing: &Firing, why: SkipReason, cause: Option<&Run>, now: Timestamp) {
        let mut line = FiringLine::new(firing.nominal, now, Some(why), cause);
        line.manual = firing.manual;
        self.push(line);
    }

    /// Adds the times that `record` has not handled up to `until`, as skipped.
    pub(super) fn skipped(
        &mut self,
        record: &ScheduleRecord,
        plan: &Plan,
        until: Timestamp,
        why: SkipReason,
        now: Timestamp,
    ) {
        let after = record.dealt_until;
        let Some((first, last)) = plan.next_after(after).zip(plan.latest_in(after, until)) else { return };
        let cause = self.last_run(record).filter(|_| why == SkipReason::Overlap);
        let mut line = FiringLine::new(first, now, Some(why), cause.as_ref());
        (line.last_nominal, line.count) = (last, plan.count_in(after, last));
        self.push(line);
    }

    /// Returns the log with the times that are dropped if `record` continues after `until`, as it does when
    /// it is resumed or gets other times.
    pub fn dropped(
        &self,
        record: &ScheduleRecord,
        plan: &Plan,
        until: Timestamp,
        now: Timestamp,
    ) -> FiringLog {
        let why = match self.held(record, now) {
            _ if record.paused_at.is_some() => SkipReason::Paused,
            Some(_) => SkipReason::Overlap,
            None => SkipReason::Missed,
        };
        let mut log = self.clone();
        log.skipped(record, plan, until, why, now);
        log
    }

    /// Appends a line, or extends the newest one if both were skipped for the same reason.
    fn push(&mut self, mut line: FiringLine) {
        let is_continued = |newest: &&FiringLine| {
            line.outcome == FiringOutcome::Skipped
                && newest.reason == line.reason
                && !newest.manual
                && !line.manual
        };
        match self.note.newest.as_ref().filter(is_continued) {
            Some(newest) => {
                (line.nominal, line.count) = (newest.nominal, newest.count.saturating_add(line.count));
            }
            None => self.note.count = self.note.count.saturating_add(1),
        }
        self.unsaved.insert(self.note.count.saturating_sub(1), line.clone());
        self.note.newest = Some(line);
    }
}
