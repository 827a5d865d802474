//! Handles `ACK`, `FAIL` and expired or released reservations. Each reports an outcome for the job's lease.

use windlass_core::access::Grant;
use windlass_core::requests::ApiError;
use windlass_core::wire::Verdict;

use super::arguments;
use super::failure::FailArguments;
use super::processes::ProcessKey;
use super::reaper::release_job;
use super::reply::{CommandError, FaktoryReply};
use super::reservations::{Reservation, ReservationKey};
use super::shared_state::FaktoryState;
use crate::workers::keeper;
use crate::workers::leases::Held;

impl FaktoryState {
    /// Handles `ACK`. A jid that is not reserved is not an error, because the worker could do nothing about
    /// it.
    pub(super) async fn ack(
        &self,
        grant: &Grant,
        process: ProcessKey,
        text: &str,
    ) -> Result<FaktoryReply, CommandError> {
        let jid = arguments::jid_of_ack(text)?;
        let reserved = self.state().take_reserved(&jid, grant, process);
        if let Some((key, held)) = reserved {
            self.report(key, held, Verdict::Done(None)).await?;
        }
        Ok(FaktoryReply::Ok)
    }

    /// Handles `FAIL`.
    pub(super) async fn fail(
        &self,
        grant: &Grant,
        process: ProcessKey,
        text: &str,
    ) -> Result<FaktoryReply, CommandError> {
        let report = FailArguments::read(text)?;
        let reserved = self.state().take_reserved(&report.jid, grant, process);
        if let Some((key, held)) = reserved
            && self.report_failure(key, held, &report).await?
        {
            return Ok(FaktoryReply::Ok);
        }
        Err(format!("Job not found {}", report.jid).into())
    }

    /// Ends an expired reservation as if its worker had sent `FAIL`.
    pub(super) async fn expire(&self, key: ReservationKey, held: Held<Reservation>) {
        let report = FailArguments::expired(&key.0);
        tracing::warn!(job_id = %held.id, queue = %held.queue.name(), "reservation expired");
        // Ignore the error. If the queue refuses the report, the reservation is restored and expires again
        // later.
        let _ = self.report_failure(key, held, &report).await;
    }

    async fn report_failure(
        &self,
        key: ReservationKey,
        held: Held<Reservation>,
        report: &FailArguments,
    ) -> Result<bool, ApiError> {
        let verdict = report.verdict(&held.with.terms, self.parts().rng.u64());
        let discards = matches!(verdict, Verdict::Cancelled { .. });
        let recorded = self.report(key, held, verdict).await?;
        if recorded && discards {
            self.state().discarded += 1;
        }
        Ok(recorded)
    }

    /// Reports the outcome of an attempt. Returns `false` if the lease had already ended.
    ///
    /// # Errors
    /// Returns the queue's error. The job stays reserved, so that the worker can retry the report.
    pub(super) async fn report(
        &self,
        key: ReservationKey,
        held: Held<Reservation>,
        verdict: Verdict,
    ) -> Result<bool, ApiError> {
        let reported = keeper::report(&held, verdict).await;
        if reported.is_err() {
            self.state().reservations.put_back(key, held, self.now().mono);
        }
        reported
    }

    /// Requeues a job that never reached its worker.
    pub(super) fn release(&self, key: &ReservationKey) {
        let held = self.state().reservations.take(key);
        held.iter().for_each(release_job);
    }
}
