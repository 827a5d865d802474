//! The state of one schedule in memory.

use std::collections::VecDeque;

use jiff::tz::TimeZoneDatabase;
use windlass_core::access::Grant;
use windlass_core::requests::ScheduleView;
use windlass_core::schedule::{
    BadSchedule, FiringLog, LATE_MS_MAX, Plan, RunState, ScheduleRecord, ScheduleState, encode_schedule,
};
use windlass_core::time::{Mono, Now, Timestamp};

use super::change::{Change, ChangeReply, ChangeRequest};
use super::persistence::Persistence;

/// The delay before a failed firing is first retried or a running job is checked again, in milliseconds. It
/// doubles each time, up to the maximum.
const RETRY_MS_FIRST: u64 = 100;
const RETRY_MS_MAX: u64 = 5_000;

fn retry_ms(earlier_tries: u32) -> u64 {
    RETRY_MS_FIRST.saturating_mul(1 << earlier_tries.min(10)).min(RETRY_MS_MAX)
}

/// The in-memory state of a schedule: its stored record and any change in progress.
#[derive(Default)]
pub(super) struct ScheduleEntry {
    /// The schedule as it is saved in the store, or `None` until its first commit.
    pub(super) record: Option<ScheduleRecord>,
    /// The end of the stored list of firings.
    pub(super) log: FiringLog,
    /// The parsed firing times of the schedule, or `None` if this version cannot parse its expression.
    pub(super) plan: Option<Plan>,
    /// The change being committed. Until it ends, no other change or firing begins.
    pub(super) change: Option<Change>,
    /// Whether the state of the last job is being looked up. No change or firing begins meanwhile.
    pub(super) is_checking: bool,
    /// How often the waiting firing has found that the last job has not ended.
    checks: u32,
    /// The sizes of the stored record and of the record that is being committed, in bytes.
    bytes: [usize; 2],
    /// Requested changes that are waiting for the current one to finish.
    pub(super) waiting: VecDeque<(ChangeRequest, ChangeReply)>,
    /// The number of consecutive firings whose commit failed.
    failures: u32,
    /// The error of the most recent failed firing.
    error: Option<String>,
    /// The time at which the failed or waiting firing is retried.
    pub(super) retry_at: Option<Mono>,
}

impl ScheduleEntry {
    /// Replaces the schedule's in-memory record with one that has just been committed.
    ///
    /// # Errors
    /// Fails if the schedule's expression cannot be parsed. The schedule is then kept, but does not fire.
    pub(super) fn set(
        &mut self,
        ScheduleState { record, log }: ScheduleState,
        zones: &TimeZoneDatabase,
    ) -> Result<(), BadSchedule> {
        self.bytes[0] = encode_schedule(&record).len();
        let same_plan = self.record.as_ref().is_some_and(|old| {
            self.plan.is_some()
                && old.spec.has_same_times(&record.spec)
                && old.created_at == record.created_at
        });
        self.log = log.saved();
        let old = self.plan.take();
        let record = self.record.insert(record);
        self.plan =
            if same_plan { old } else { Some(Plan::parse_in(&record.spec, record.created_at, zones)?) };
        Ok(())
    }

    /// Returns the state with another record. Times that the new record passes over are listed as skipped.
    pub(super) fn with_record(&self, record: ScheduleRecord, now: Timestamp) -> ScheduleState {
        let log = self.log_up_to(record.dealt_until, now);
        ScheduleState { record, log }
    }

    /// Returns the log in which the times up to `until` are skipped, unless they have been handled.
    pub(super) fn log_up_to(&self, until: Timestamp, now: Timestamp) -> FiringLog {
        match (&self.record, &self.plan) {
            (Some(record), Some(plan)) => self.log.dropped(record, plan, until, now),
            _ => self.log.clone(),
        }
    }

    /// Returns whether further changes and firings must wait.
    pub(super) fn is_busy(&self) -> bool {
        self.change.is_some() || self.is_checking
    }

    /// Starts a change.
    pub(super) fn begin(&mut self, change: Change) {
        self.bytes[1] = change.next.as_ref().map_or(0, |next| encode_schedule(&next.record).len());
        self.change = Some(change);
    }

    /// Ends the pending change and returns it.
    pub(super) fn end(&mut self) -> Option<Change> {
        self.bytes[1] = 0;
        self.change.take()
    }

    /// Returns the size of the durable or the pending record, whichever is larger.
    pub(super) fn bytes(&self) -> usize {
        self.bytes[0].max(self.bytes[1])
    }

    /// Returns the time at which the schedule is next due. Returns `None` if it is paused, is being changed,
    /// is waiting for a retry or will never fire again. A schedule that must be corrected after a clock
    /// change is due immediately.
    pub(super) fn due_at(&self, now: Timestamp) -> Option<Timestamp> {
        let record = self.record.as_ref().filter(|record| record.paused_at.is_none())?;
        if self.is_busy() || self.retry_at.is_some() {
            return None;
        }
        let plan = self.plan.as_ref()?;
        if record.corrected(now).is_some() { Some(now) } else { plan.next_after(record.dealt_until) }
    }

    /// Returns a warning about this schedule, if there is one and `grant` covers its queue.
    pub(super) fn warning(
        &self,
        grant: &Grant,
        now: Timestamp,
        node: &dyn Persistence,
        last_run: Option<RunState>,
    ) -> Option<String> {
        let record = self.record.as_ref().filter(|record| record.paused_at.is_none())?;
        if !super::may_see(grant, &record.spec, now) {
            return None;
        }
        let name = &record.spec.name;
        if self.plan.is_none() {
            return Some(format!(
                "schedule {name} does not fire, because this version of Windlass cannot parse it"
            ));
        }
        if let Some(error) = &self.error {
            return Some(match self.failures {
                0 => format!("schedule {name} skipped a firing: {error}"),
                _ => format!("schedule {name} failed to fire and is being retried: {error}"),
            });
        }
        if let Some(obstacle) = self.obstacle(now, node) {
            return Some(format!("schedule {name} cannot fire: {obstacle}"));
        }
        // With the overlap `retry`, the skipped times have started the job, unless it hangs.
        let may_be_blocked = !record.spec.options.starts_retry
            || matches!(last_run, Some(RunState::Waiting | RunState::Running));
        if let Some((since, cause)) = self.log.blockage(record, now).filter(|_| may_be_blocked) {
            let cause = cause.map_or_else(|| "an earlier job".to_owned(), |run| run.to_string());
            return Some(format!(
                "schedule {name} has not fired since {} because of {cause}",
                since.to_rfc3339()
            ));
        }
        (record.dealt_until.since_ms(now) > LATE_MS_MAX).then(|| {
            let until = record.dealt_until.to_rfc3339();
            format!(
                "schedule {name} will not fire until after {until}, because it already \
                 processed the earlier times while the system clock was ahead"
            )
        })
    }

    /// Returns why the next firing will fail, if that is already known.
    fn obstacle(&self, now: Timestamp, node: &dyn Persistence) -> Option<String> {
        let error = node.check_destination(&self.record.as_ref()?.spec.job).err()?;
        self.plan.as_ref()?.next_after(now).map(|_| error.message)
    }

    /// Records that the last job has still not ended, and returns the time at which to check it again.
    pub(super) fn wait_for_last_run(&mut self, now: Now) -> Mono {
        let wait_ms = retry_ms(self.checks);
        (self.checks, self.failures, self.error) = (self.checks.saturating_add(1), 0, None);
        *self.retry_at.insert(now.mono.plus_ms(wait_ms))
    }

    /// Returns whether a firing waits for the end of the last job.
    pub(super) fn waits_for_last_run(&self) -> bool {
        self.checks > 0 && self.retry_at.is_some()
    }

    /// Records a failed firing, and returns the time at which to retry it.
    pub(super) fn back_off(&mut self, now: Now, error: String) -> Mono {
        self.error = Some(error);
        let wait_ms = retry_ms(self.failures);
        self.failures = self.failures.saturating_add(1);
        *self.retry_at.insert(now.mono.plus_ms(wait_ms))
    }

    /// Returns `true` if no firing has failed since the last success. Only the first failure in a series is
    /// logged.
    pub(super) fn is_first_failure(&self) -> bool {
        self.failures == 0
    }

    /// Resets the counts of tries after a commit. `skipped_because` is an error that users should still see.
    pub(super) fn succeeded(&mut self, skipped_because: Option<String>) {
        (self.failures, self.checks) = (0, 0);
        self.error = skipped_because;
        self.retry_at = None;
    }

    /// The schedule as shown to users; `None` before its first commit.
    pub(super) fn view(&self, now: Timestamp, node: &dyn Persistence) -> Option<ScheduleView> {
        let record = self.record.as_ref()?;
        let error = self.error.clone().or_else(|| self.obstacle(now, node));
        Some(ScheduleView { error, ..record.view(self.plan.as_ref(), now) })
    }
}
