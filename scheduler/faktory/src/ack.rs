//! Ends reservations: handles `ACK` and `FAIL`, and fails the jobs whose reservations expire. Also restores
//! the reservations when the server starts.

use tokio::sync::oneshot;
use windlass_broker::queue::stopping;
use windlass_broker::support::task;
use windlass_core::access::Grant;
use windlass_core::id::WorkerId;
use windlass_core::requests::{ApiError, HeldLease};
use windlass_core::wire::{LeaseRef, ReportResult, Verdict};
use windlass_core::workers::Reservation;
use windlass_core::workers::ids::is_faktory;

use crate::arguments;
use crate::failure::FailArguments;
use crate::fetched_job::FetchedJob;
use crate::reply::{CommandError, FaktoryReply};
use crate::shared_state::FaktoryState;

impl FaktoryState {
    /// Handles `ACK`. A jid that is not reserved is not an error, because the worker could do nothing about
    /// it.
    pub(super) async fn ack(
        &self,
        grant: &Grant,
        holder: WorkerId,
        text: &str,
    ) -> Result<FaktoryReply, CommandError> {
        let jid = arguments::jid_of_ack(text)?;
        if let Some(reservation) =
            self.workers().read(|workers| workers.find_reservation(&jid, grant, holder))
        {
            self.report(reservation.held, Verdict::Done(None)).await?;
        }
        Ok(FaktoryReply::Ok)
    }

    /// Handles `FAIL`.
    pub(super) async fn fail(
        &self,
        grant: &Grant,
        holder: WorkerId,
        text: &str,
    ) -> Result<FaktoryReply, CommandError> {
        let report = FailArguments::read(text)?;
        if let Some(reservation) =
            self.workers().read(|workers| workers.find_reservation(&report.jid, grant, holder))
            && self.report_failure(reservation, &report).await?
        {
            return Ok(FaktoryReply::Ok);
        }
        Err(format!("Job not found {}", report.jid).into())
    }

    /// Ends each reservation that expires as if its worker had sent `FAIL`.
    pub(super) async fn fail_expired(self) {
        let mut expired = self.workers().expired_reservations();
        while let Some(reservation) = expired.recv().await {
            let (shared, lease) = (self.clone(), &reservation.held.lease);
            tracing::warn!(job_id = %lease.id, queue = %lease.queue, "reservation expired");
            // If the queue refuses the report, the reservation expires again later.
            task::spawn_local(async move {
                let report = FailArguments::expired(&reservation.jid);
                let _ = shared.report_failure(reservation, &report).await;
            });
        }
    }

    async fn report_failure(
        &self,
        reservation: Reservation,
        report: &FailArguments,
    ) -> Result<bool, ApiError> {
        let verdict = report.verdict(&reservation.terms, self.parts().rng.u64());
        let discards = matches!(verdict, Verdict::Cancelled { .. });
        let recorded = self.report(reservation.held, verdict).await?;
        if recorded && discards {
            self.state().discarded += 1;
        }
        Ok(recorded)
    }

    /// Reports the outcome of an attempt. Returns `false` if the lease had already ended.
    ///
    /// # Errors
    /// Returns the queue's error. The job stays reserved, so that the worker can retry the report.
    pub(super) async fn report(&self, held: HeldLease, verdict: Verdict) -> Result<bool, ApiError> {
        let (LeaseRef { queue, id, token }, (reply, results)) = (held.lease, oneshot::channel());
        let outcomes = vec![(id, token, verdict)];
        self.workers().report(|workers, now| workers.begin_report(now, held.worker, queue, outcomes), reply);
        Ok(results.await.map_err(|_| stopping())?? == [ReportResult::Recorded])
    }

    /// Restores reservations from the leases that Faktory workers held before the restart. These workers may
    /// still be running their jobs and will report the outcomes.
    ///
    /// # Errors
    /// Fails if a queue cannot be read.
    pub async fn recover_reservations(&self) -> Result<(), ApiError> {
        for queue in self.registry().all() {
            for job in queue.running_by(is_faktory).await? {
                let Some((run, token)) = job.attempts.last().and_then(|run| Some((run, run.token?))) else {
                    continue;
                };
                let held = HeldLease {
                    worker: run.worker,
                    lease: LeaseRef { queue: queue.name().clone(), id: job.id, token },
                };
                let serialised = FetchedJob::of_view(&job).serialise();
                let reservation = Reservation { held, jid: serialised.jid.into(), terms: serialised.terms };
                self.workers().change(|workers, now| {
                    workers.recover_reservation(now, &queue, reservation, now.wall.since_ms(run.started_at));
                });
            }
        }
        Ok(())
    }
}
