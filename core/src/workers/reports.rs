//! Passes the outcomes of fetched jobs to their queues.

use super::ids::worker_of;
use super::{Host, Workers};
use crate::attempt_log;
use crate::id::{JobId, QueueName, WorkerId};
use crate::requests::{ApiError, ErrorCode};
use crate::time::Mono;
use crate::wire::{ReportResult, Token, Verdict};

const STALE: ReportResult = ReportResult::Refused(ErrorCode::StaleLease);

/// The outcomes of attempts in one queue.
type Outcomes = Vec<(JobId, Token, Verdict)>;

/// A report between [`Workers::begin_report`] and [`Workers::end_report`].
#[derive(Debug)]
#[must_use = "the leases of a report do not expire until it has ended"]
pub struct PendingReport<Q> {
    /// The outcomes to send to the queue in one command, or `None` if no lease is valid.
    pub valid: Option<(Q, Outcomes)>,
    holder: WorkerId,
    queue: QueueName,
    count: usize,
    /// For each valid outcome: its index in the request, its token, and whether it came after the timeout.
    sent: Vec<(usize, Token, bool)>,
}

impl<Q> PendingReport<Q> {
    /// Creates a report of `count` outcomes, none of which is valid.
    pub(super) fn stale(holder: WorkerId, queue: QueueName, count: usize) -> PendingReport<Q> {
        PendingReport { valid: None, holder, queue, count, sent: Vec::new() }
    }
}

impl<H: Host> Workers<H> {
    /// Checks the outcomes that a holder reports in one queue. Lease tokens are easy to guess, so an outcome
    /// is valid only if this holder has the lease.
    pub fn begin_report(
        &mut self,
        now: Mono,
        holder: WorkerId,
        name: QueueName,
        outcomes: Outcomes,
    ) -> PendingReport<H::Queue> {
        let mut report = PendingReport::stale(holder, name, outcomes.len());
        let session =
            self.all.get_mut(&worker_of(holder)).and_then(|worker| worker.sessions.get_mut(&holder));
        let Some(queue) = session.and_then(|session| session.queues.get_mut(&report.queue)) else {
            return report;
        };
        let mut valid = Vec::with_capacity(outcomes.len());
        for (index, (id, token, verdict)) in outcomes.into_iter().enumerate() {
            let Some(lease) = queue.leases.get_mut(&token).filter(|lease| lease.id == id) else { continue };
            lease.is_reported = true;
            // After the job's timeout the attempt counts as failed, whatever the worker reports.
            let timeout = lease.timeout_verdict(now);
            report.sent.push((index, token, timeout.is_some()));
            valid.push((
                id,
                token,
                if let Some(timeout) = timeout { with_log_of(&verdict, timeout) } else { verdict },
            ));
        }
        report.valid = (!valid.is_empty()).then(|| (queue.handle.clone(), valid));
        report
    }

    /// Ends the leases whose outcomes the queue has recorded, and returns a result for each outcome of the
    /// request. `answer` is the queue's reply, or an empty list if nothing was sent.
    ///
    /// # Errors
    /// Returns the queue's error. The leases then stay valid, so that the worker can report again.
    pub fn end_report(
        &mut self,
        now: Mono,
        report: PendingReport<H::Queue>,
        answer: Result<Vec<ReportResult>, ApiError>,
    ) -> Result<Vec<ReportResult>, ApiError> {
        let PendingReport { holder, queue, count, sent, .. } = report;
        let mut session =
            self.all.get_mut(&worker_of(holder)).and_then(|worker| worker.sessions.get_mut(&holder));
        let mut results = vec![STALE; count];
        for (position, (index, token, is_late)) in sent.into_iter().enumerate() {
            let result = answer.as_ref().ok().and_then(|results| results.get(position).copied());
            let has_ended = matches!(result, Some(ReportResult::Recorded | STALE));
            results[index] = result.filter(|_| !(has_ended && is_late)).unwrap_or(STALE);
            let Some(session) = &mut session else { continue };
            if has_ended {
                session.remove_lease(&queue, token, &mut self.shared);
            } else if let Some(lease) = session.lease_mut(&queue, token) {
                lease.is_reported = false;
            }
        }
        self.follow_up(now, holder);
        answer.map(|_| results)
    }
}

/// Adds the log lines of a late report to the verdict that replaces it, since they may show where the time
/// went.
fn with_log_of(reported: &Verdict, mut timeout: Verdict) -> Verdict {
    if let (
        Verdict::Retry { error: late, .. } | Verdict::Dead { error: late },
        Verdict::Retry { error, .. },
    ) = (reported, &mut timeout)
    {
        *error = attempt_log::append(std::mem::take(error), attempt_log::split(late).1.unwrap_or_default());
    }
    timeout
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_keeps_the_log_lines_of_a_late_report_but_not_its_error() {
        let retry = |error: &str| Verdict::Retry { error: error.to_owned(), retry_in_ms: None };
        let late = Verdict::Dead { error: attempt_log::append("cancelled".to_owned(), "connecting") };
        assert_eq!(with_log_of(&late, retry("too long")), retry("too long\n--- log ---\nconnecting"));
        assert_eq!(with_log_of(&retry("cancelled"), retry("too long")), retry("too long"));
    }
}
