//! Tracks a worker's slots, credit, leases and reports. This module does no I/O and reads no clock.
//!
//! Credit is the number of jobs that the server may still deliver to this worker. It should always equal the
//! number of free slots, and [`WorkerLeases::credit_due`] returns how much must be granted to reach that
//! number. Because credit is computed from the free slots, it is never granted twice and never leaks.
//! [`crate::slots`] explains how handlers for many jobs use slots.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::limits;
use windlass_protocol::wire::{
    ClientFrame, Delivery, LeaseRef, Outcome, Report, ReportResult, Token, Verdict, encode_frame,
};

use super::credit_pool::Load;
use crate::client::{ConnectionEvent, EventSink};
use crate::context::{JobCtx, lease_of};
use crate::executor::FinishedAttempt;
use crate::log;
use crate::slots::Usage;
use crate::stop::StopLevel;

/// Maximum number of outcomes in one report.
const REPORT_JOBS_MAX: usize = 1_000;
/// Maximum total size of the results and errors in one report. A larger outcome is sent in a report of its
/// own.
const REPORT_BYTES_MAX: usize = 1024 * 1024;
/// The worker stops requesting jobs while the server has not yet recorded this many of its outcomes. The
/// actual limit is the larger of this value and four times the worker's concurrency.
const BACKLOG_JOBS_MIN: usize = 4_096;
/// The worker stops requesting jobs while its unrecorded outcomes (those that the server has not yet
/// confirmed) take up this many bytes.
const BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Delay before resending an outcome that the server was too busy to record.
const BUSY_WAIT: Duration = Duration::from_millis(250);

/// The map key that identifies a lease.
type LeaseKey = (QueueName, JobId, Token);

fn key_of(lease: LeaseRef) -> LeaseKey {
    (lease.queue, lease.id, lease.token)
}

#[derive(Debug, Default)]
pub(crate) struct WorkerLeases {
    slots: u32,
    /// How the handlers for many jobs use the slots.
    usage: Usage,
    /// The number of jobs that the server is currently allowed to deliver (its credit).
    granted: u32,
    /// Whether the worker accepts new jobs.
    taking: bool,
    /// Whether the application's runtime is blocked, so that no job could start.
    is_blocked: bool,
    running: HashMap<LeaseKey, JobCtx, foldhash::fast::RandomState>,
    /// Outcomes that have not been sent yet.
    finished: VecDeque<Outcome>,
    /// Outcomes that were sent and wait for a response, by report number.
    unanswered: BTreeMap<u64, Vec<Outcome>>,
    /// Outcomes that the server was too busy to record, each with the time to resend it. The delay is
    /// constant, so the queue is sorted by time.
    delayed: VecDeque<(Instant, Outcome)>,
    last_report: u64,
    /// The number and total size in bytes of the outcomes in `finished`, `unanswered` and `delayed`.
    backlog: (usize, usize),
}

impl WorkerLeases {
    pub(crate) fn new(slots: u32) -> WorkerLeases {
        WorkerLeases { slots, taking: true, ..WorkerLeases::default() }
    }

    /// Records the delivered jobs and returns those that should run, each converted by `admit`. Jobs that
    /// exceed the credit granted to the server are returned to the queue.
    pub(crate) fn deliver(&mut self, jobs: Vec<Delivery>, admit: impl Fn(Delivery) -> JobCtx) -> Vec<JobCtx> {
        let mut admitted = Vec::with_capacity(jobs.len());
        for delivery in jobs {
            let lease = lease_of(&delivery);
            if !self.taking || self.granted == 0 {
                // A few deliveries may still be in flight after the worker has sent `Quiet` to stop them. In
                // any other case, a delivery without credit is a server bug. Returning the job to the queue
                // is safe in both cases.
                tracing::debug!(id = %delivery.id, "returning an unrequested job to the queue");
                self.push(lease, Verdict::Released);
                continue;
            }
            self.granted -= 1;
            if self.is_blocked {
                self.push(lease, Verdict::Released);
                continue;
            }
            let job = admit(delivery);
            self.running.insert(key_of(lease), job.clone());
            admitted.push(job);
        }
        admitted
    }

    /// Frees the slot of a finished attempt and queues its outcome for the next report.
    pub(crate) fn finish(&mut self, finished: FinishedAttempt) {
        let lease = lease_of(&finished.job.running().delivery);
        if self.running.remove(&key_of(lease.clone())).is_some()
            && let Some(verdict) = finished.verdict
        {
            // The lines are appended only here, so that spans, hooks and test helpers see the plain error.
            self.push(lease, finished.job.running().log.append_to(verdict));
        }
    }

    fn push(&mut self, LeaseRef { queue, id, token }: LeaseRef, verdict: Verdict) {
        let outcome = Outcome { queue, id, token, verdict };
        self.backlog.0 += 1;
        self.backlog.1 += outcome_bytes(&outcome);
        self.finished.push_back(outcome);
    }

    /// Encodes outcome reports until `out` holds `bytes_high` bytes or no outcome is left.
    pub(crate) fn write_reports(&mut self, out: &mut BytesMut, bytes_high: usize) {
        while out.len() < bytes_high && !self.finished.is_empty() {
            let (mut outcomes, mut bytes) = (Vec::new(), 0);
            while let Some(next) = self.finished.front() {
                let more = outcome_bytes(next);
                if outcomes.len() == REPORT_JOBS_MAX
                    || (!outcomes.is_empty() && bytes + more > REPORT_BYTES_MAX)
                {
                    break;
                }
                bytes += more;
                outcomes.extend(self.finished.pop_front());
            }
            self.last_report += 1;
            // Move the outcomes into the frame to encode it, then move them back out to wait for the
            // response.
            let frame = ClientFrame::Report(Report { request: self.last_report, outcomes });
            encode_frame(out, &frame);
            if let ClientFrame::Report(report) = frame {
                self.unanswered.insert(report.request, report.outcomes);
            }
        }
    }

    /// Returns how many more jobs the server may be allowed to deliver, and records that credit as granted.
    pub(crate) fn credit_due(&mut self) -> u32 {
        let Load { held, granted, is_taking } = self.load();
        self.grant(if is_taking { room(self.slots, held, self.usage).saturating_sub(granted) } else { 0 })
    }

    /// Records credit as granted, and returns it.
    pub(super) fn grant(&mut self, add: u32) -> u32 {
        self.granted += add;
        add
    }

    pub(super) fn load(&self) -> Load {
        let (jobs, bytes) = self.backlog;
        let full = jobs >= BACKLOG_JOBS_MIN.max(4 * self.slots as usize) || bytes >= BACKLOG_BYTES_MAX;
        let held = u32::try_from(self.running.len()).unwrap_or(u32::MAX);
        Load { held, granted: self.granted, is_taking: self.taking && !self.is_blocked && !full }
    }

    /// Sets the number of jobs that the worker wants to hold.
    pub(super) fn set_slots(&mut self, slots: u32) {
        self.slots = slots;
    }

    pub(super) fn slots(&self) -> u32 {
        self.slots
    }

    /// Resets the credit if it exceeds the free slots. If so, returns `true`, and the caller must send
    /// `Quiet`.
    pub(super) fn revoke_surplus(&mut self) -> bool {
        let has_surplus = self.granted > room(self.slots, self.load().held, self.usage);
        if has_surplus {
            self.granted = 0;
        }
        has_surplus
    }

    pub(crate) fn set_usage(&mut self, usage: Usage) {
        self.usage = usage;
    }

    /// Handles the server's response to a report.
    pub(crate) fn answered(
        &mut self,
        request: u64,
        results: &[ReportResult],
        now: Instant,
        events: &EventSink,
    ) {
        let Some(outcomes) = self.unanswered.remove(&request) else {
            tracing::debug!(request, "received a response to an unknown report");
            return;
        };
        if outcomes.len() != results.len() {
            log::error!(
                sent = outcomes.len(),
                answered = results.len(),
                "the server's response does not have one result per reported outcome"
            );
        }
        for (outcome, result) in outcomes.into_iter().zip(results) {
            match result {
                ReportResult::Refused(code) if code.is_retryable() => {
                    self.delayed.push_back((now + BUSY_WAIT, outcome));
                    continue;
                }
                ReportResult::Refused(code) => log::warning!(
                    id = %outcome.id, queue = %outcome.queue, code = code.name(),
                    "the server rejected a job's outcome; the job will run again, or has already been \
                     given to another worker"
                ),
                ReportResult::Recorded => {}
            }
            self.backlog.0 -= 1;
            self.backlog.1 -= outcome_bytes(&outcome);
            events.emit(|| ConnectionEvent::Reported {
                queue: outcome.queue.clone(),
                id: outcome.id,
                token: outcome.token,
                refused: match result {
                    ReportResult::Refused(code) => Some(*code),
                    ReportResult::Recorded => None,
                },
            });
        }
    }

    /// Returns the time at which the next delayed outcome must be resent.
    pub(crate) fn next_retry(&self) -> Option<Instant> {
        self.delayed.front().map(|(at, _)| *at)
    }

    /// Adds the outcomes whose retry delay has passed to the next report.
    pub(crate) fn wake(&mut self, now: Instant) {
        while let Some((at, _)) = self.delayed.front()
            && *at <= now
        {
            self.finished.extend(self.delayed.pop_front().map(|(_, outcome)| outcome));
        }
    }

    /// Resets the credit after a disconnect, and queues the unanswered outcomes to be reported again.
    pub(crate) fn disconnected(&mut self) {
        self.granted = 0;
        let mut again: VecDeque<Outcome> =
            std::mem::take(&mut self.unanswered).into_values().flatten().collect();
        again.append(&mut self.finished);
        self.finished = again;
    }

    /// Returns the leases to resume after a reconnect: those of running jobs, and those of jobs whose outcome
    /// the server has not recorded yet.
    pub(crate) fn leases(&self) -> Vec<LeaseRef> {
        let running = self.in_order().into_iter();
        let running = running.filter(|(_, job)| job.running().stop.reason() < Some(StopLevel::LeaseLost));
        let running = running.map(|(_, job)| lease_of(&job.running().delivery));
        let ended = self.finished.iter().chain(self.delayed.iter().map(|(_, outcome)| outcome));
        let ended = ended.map(|o| LeaseRef { queue: o.queue.clone(), id: o.id, token: o.token });
        running.chain(ended).collect()
    }

    /// Asks the handler that holds `lease` to stop.
    pub(crate) fn stop(&self, lease: LeaseRef, reason: StopLevel) {
        if let Some(job) = self.running.get(&key_of(lease)) {
            job.running().stop.raise(reason);
        }
    }

    /// Asks all handlers to stop.
    pub(crate) fn stop_all(&self, reason: StopLevel) {
        self.in_order().into_iter().for_each(|(_, job)| job.running().stop.raise(reason));
    }

    /// Returns the running jobs in a deterministic order, independent of the hash map's random seed.
    fn in_order(&self) -> Vec<(&LeaseKey, &JobCtx)> {
        let mut running: Vec<_> = self.running.iter().collect();
        running.sort_unstable_by_key(|(key, _)| *key);
        running
    }

    /// Records whether the application's runtime is blocked. If so, releases the jobs that have not started.
    pub(super) fn set_blocked(&mut self, is_blocked: bool) {
        match (std::mem::replace(&mut self.is_blocked, is_blocked), is_blocked) {
            (false, true) => {
                let waiting = self.in_order().into_iter().filter(|(_, job)| job.running().stop.withdraw());
                let waiting: Vec<_> = waiting.map(|(_, job)| job.clone()).collect();
                log::warning!(
                    released = waiting.len(),
                    "the runtime has been blocked for seconds, so the worker takes no jobs; run blocking work \
                     with `register_blocking` or `job.blocking`"
                );
                for job in waiting {
                    self.finish(FinishedAttempt { job, verdict: Some(Verdict::Released) });
                }
            }
            (true, false) => tracing::info!("the runtime is no longer blocked"),
            _ => {}
        }
    }

    /// Stops accepting new jobs, revokes the credit that the server holds, and lets no further step begin.
    pub(crate) fn quiet(&mut self) {
        self.running.values().for_each(|job| job.running().stop.is_draining.store(true, Ordering::Release));
        self.taking = false;
        self.granted = 0;
    }

    /// Returns the number of running jobs.
    pub(crate) fn running(&self) -> usize {
        self.running.len()
    }

    /// Returns the number of outcomes that are ready to be sent.
    pub(crate) fn reportable(&self) -> usize {
        self.finished.len()
    }

    /// Returns the number of outcomes that the server has not recorded yet.
    pub(crate) fn unrecorded(&self) -> usize {
        self.backlog.0
    }

    /// Whether the server has answered every report.
    pub(crate) fn is_answered(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// Whether no job is running and the server has recorded every outcome.
    pub(crate) fn is_settled(&self) -> bool {
        self.running.is_empty() && self.backlog.0 == 0
    }
}

/// Returns the number of further jobs that a worker with `slots` can take while it holds `held` jobs.
pub(super) fn room(slots: u32, held: u32, Usage { jobs, calls, wanted }: Usage) -> u32 {
    let room = match slots.saturating_sub(calls) {
        0 => 0,
        free => free.max(wanted).saturating_sub(held.saturating_sub(jobs)),
    };
    room.min(limits::WORKER_SLOTS_MAX.saturating_sub(held))
}

/// Estimates the encoded size of an outcome in bytes.
fn outcome_bytes(outcome: &Outcome) -> usize {
    64 + match &outcome.verdict {
        Verdict::Done(Some(result)) => result.data.len(),
        Verdict::Retry { error: text, .. }
        | Verdict::Dead { error: text }
        | Verdict::Cancelled { reason: text } => text.len(),
        Verdict::Done(None) | Verdict::Snooze { .. } | Verdict::Throttle { .. } | Verdict::Released => 0,
    }
}

#[cfg(test)]
#[path = "leases_test.rs"]
mod tests;
