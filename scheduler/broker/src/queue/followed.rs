//! Keeps the newest state of each job that has followers. Their requests then cost the queue's actor nothing.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use windlass_core::id::JobId;
use windlass_core::output::stored::OutputTip;
use windlass_core::queue::{Command, Refusal};
use windlass_core::requests::ApiError;

use super::{Op, QueueHandle, next_request, unreadable};
use crate::mutex::lock;
use crate::store::writer::StoreWriter;

/// The interval at which a job without followers is removed.
const IDLE_CHECK: Duration = Duration::from_secs(10);

/// The state of a followed job.
#[derive(Debug, Default)]
pub(crate) struct FollowedState {
    pub(crate) tip: OutputTip,
    /// `None` until the tip is complete. After an error it is no longer updated.
    pub(crate) status: Option<Result<(), ApiError>>,
}

/// The followed jobs of a queue. Each is one of the queue's waits for a result, which are limited.
#[derive(Debug, Default)]
pub(super) struct FollowedJobs(Mutex<HashMap<JobId, watch::Sender<FollowedState>>>);

impl FollowedJobs {
    pub(super) fn update(&self, id: JobId, tip: OutputTip) {
        if let Some(job) = lock(&self.0).get(&id) {
            job.send_modify(|job| job.tip = OutputTip { offset: job.tip.offset.max(tip.offset), ..tip });
        }
    }

    /// Removes a job once it has no followers.
    async fn remove_when_idle(&self, id: JobId) {
        loop {
            tokio::time::sleep(IDLE_CHECK).await;
            let mut jobs = lock(&self.0);
            if jobs.get(&id).is_none_or(watch::Sender::is_closed) {
                jobs.remove(&id);
                return;
            }
        }
    }
}

impl QueueHandle {
    /// Follows a job. `lookups` limits the jobs that are read at a time.
    pub(crate) fn follow(
        &self,
        id: JobId,
        writer: &StoreWriter,
        lookups: &Arc<Semaphore>,
    ) -> watch::Receiver<FollowedState> {
        let start = || {
            let state = watch::Sender::default();
            crate::task::spawn(self.clone().track(id, state.clone(), writer.clone(), Arc::clone(lookups)));
            state
        };
        lock(&self.0.gauges.followed.0).entry(id).or_insert_with(start).subscribe()
    }

    async fn track(
        self,
        id: JobId,
        state: watch::Sender<FollowedState>,
        writer: StoreWriter,
        lookups: Arc<Semaphore>,
    ) {
        let (jobs, reply) = (&self.0.gauges.followed, next_request());
        let until_end = async {
            let turn = lookups.acquire().await;
            self.load_tip(id, &state, writer).await?;
            drop(turn);
            self.ask_job(Command::Watch { reply, id, known: None })
                .await?
                .ok_or_else(|| Refusal::NoJob(id).into())
        };
        let ended = tokio::select! {
            ended = until_end => ended,
            () = jobs.remove_when_idle(id) => return self.tell(vec![Op::Tell(Command::Unwatch { reply, id })]),
        };
        // The job may be retried, so later followers must read it again.
        lock(&jobs.0).remove(&id);
        state.send_modify(|FollowedState { tip, status }| {
            *status = Some(ended.map(|job| {
                *tip = OutputTip {
                    offset: tip.offset,
                    end: Some(Some(job.state)),
                    ..OutputTip::of(&job, self.keys_no())
                };
            }));
        });
    }

    async fn load_tip(
        &self,
        id: JobId,
        state: &watch::Sender<FollowedState>,
        writer: StoreWriter,
    ) -> Result<(), ApiError> {
        let job = self.job(id).await?.ok_or(Refusal::NoJob(id))?;
        let mut found = OutputTip::of(&job, self.keys_no());
        if let Some(owner) = found.owner {
            found.offset =
                writer.read(move |store| OutputTip::read_offset(store, owner)).await.map_err(unreadable)?;
        }
        state.send_modify(|FollowedState { tip, status }| {
            // The actor may have sent a newer state meanwhile.
            (tip.owner, tip.offset) = (tip.owner.or(found.owner), tip.offset.max(found.offset));
            tip.progress = tip.progress.take().or(found.progress);
            *status = (!job.state.is_final()).then_some(Ok(()));
        });
        Ok(())
    }
}
