//! Ends of runs: `ACK`, `FAIL`, and reservations whose time or worker is gone. Each is one report on the lease.

use windlass_core::access::Grant;
use windlass_core::requests::ApiError;
use windlass_core::wire::Verdict;

use super::arguments;
use super::failure::FailArguments;
use super::processes::ProcessKey;
use super::reaper::give_back;
use super::reply::{CommandError, FaktoryReply};
use super::reservations::{Reservation, ReservationKey};
use super::shared_state::FaktoryState;
use crate::workers::keeper;
use crate::workers::leases::Held;

impl FaktoryState {
    /// `ACK`. A jid that nobody holds is no error: the worker has nothing left to do about it.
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

    /// `FAIL`.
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

    /// Ends a reservation whose time is over, as if its worker had said that it failed.
    pub(super) async fn expire(&self, key: ReservationKey, held: Held<Reservation>) {
        let report = FailArguments::expired(&key.0);
        tracing::warn!(job_id = %held.id, queue = %held.queue.name(), "reservation expired");
        // What could not be ended was put back, and is looked at again.
        let _ = self.report_failure(key, held, &report).await;
    }

    async fn report_failure(
        &self,
        key: ReservationKey,
        held: Held<Reservation>,
        report: &FailArguments,
    ) -> Result<bool, ApiError> {
        let verdict = report.verdict(&held.with.terms, self.parts().chance.u64());
        let discards = matches!(verdict, Verdict::Cancelled { .. });
        let recorded = self.report(key, held, verdict).await?;
        if recorded && discards {
            self.state().discarded += 1;
        }
        Ok(recorded)
    }

    /// Reports the end of a run; `false` when the lease had ended already.
    ///
    /// # Errors
    /// What the queue says. The job is reserved as before, so that the worker may say it again.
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

    /// Gives a job back that never reached its worker.
    pub(super) fn release(&self, key: &ReservationKey) {
        let held = self.state().reservations.take(key);
        held.iter().for_each(give_back);
    }
}
