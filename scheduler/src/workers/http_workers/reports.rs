//! Passes the reports of HTTP workers to their queues.

use windlass_core::attempt_log;
use windlass_core::id::{JobId, QueueName, WorkerId};
use windlass_core::queue::Command;
use windlass_core::requests::{ApiError, ErrorCode, HeldLease, LeaseStatus};
use windlass_core::wire::{LeaseRef, ReportResult, Token, Verdict};

use super::table::key;
use super::{HttpWorkers, Sender};

const STALE: ReportResult = ReportResult::Refused(ErrorCode::StaleLease);

impl HttpWorkers {
    /// Records outcomes of one worker with a single command, so that they share a commit. Returns one result
    /// for each outcome.
    pub(super) async fn report(
        &self,
        sender: Sender<'_>,
        worker: WorkerId,
        queue: QueueName,
        outcomes: Vec<(JobId, Token, Verdict)>,
    ) -> Result<Vec<ReportResult>, ApiError> {
        let held = |id, token| HeldLease { worker, lease: LeaseRef { queue: queue.clone(), id, token } };
        let leases: Vec<HeldLease> = outcomes.iter().map(|(id, token, _)| held(*id, *token)).collect();
        // Lease tokens are easy to guess, so also check that this worker holds the leases.
        let (statuses, _) = self.renew_leases(sender, &leases).await?;
        let mut results = vec![STALE; leases.len()];
        // For each outcome in `valid`, `sent` has its index in the request and whether it came too late.
        let (mut valid, mut sent) = (Vec::new(), Vec::new());
        let now = self.parts().clock.now().mono;
        for (index, (id, token, verdict)) in outcomes.into_iter().enumerate() {
            if statuses[index] == LeaseStatus::Lost {
                continue;
            }
            // If the report arrives after the job's timeout, the attempt counts as failed, whatever outcome
            // the worker reports.
            let lease = key(&leases[index].lease);
            let timeout = self.table().leases.get(&lease).and_then(|held| held.with.timeout_verdict(now));
            sent.push((index, timeout.is_some()));
            valid.push((
                id,
                token,
                match timeout {
                    Some(timeout) => with_log_of(&verdict, timeout),
                    None => verdict,
                },
            ));
        }
        let Some(handle) = self.parts().registry.find(&queue).filter(|_| !valid.is_empty()) else {
            return Ok(results);
        };
        let replies: Vec<ReportResult> =
            handle.request(|reply| Command::Report { reply, outcomes: valid }).await?;
        let mut table = self.table();
        for ((index, is_late), result) in sent.into_iter().zip(replies) {
            let ended = matches!(result, ReportResult::Recorded | STALE);
            if ended {
                table.end(worker, &leases[index].lease);
            }
            results[index] = if ended && is_late { STALE } else { result };
        }
        Ok(results)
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
