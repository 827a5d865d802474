//! Handles the requests about the steps and signals of a job.

use windlass_core::job::{Payload, steps_in};
use windlass_core::limits;
use windlass_core::queue::{Command, Reply};
use windlass_core::requests::{ApiError, Response, SignalSent, StepPage, StepView};
use windlass_core::step::{StepAction, StepOwner};
use windlass_core::wire::LeaseRef;

use super::DispatcherParts;
use super::jobs::{Purpose, Wanted};
use super::workflows::page_size;
use crate::queue::{Op, stale_lease, unreadable};
use crate::workflows::step_command;

impl DispatcherParts {
    pub(super) async fn list_steps(
        &self,
        wanted: Wanted<'_>,
        (cursor, limit): (Option<String>, Option<u32>),
    ) -> Result<Response, ApiError> {
        let limit = page_size(limit, limits::PAGE_MAX)?;
        let (queue, job) = self.find_job(wanted, Purpose::Read).await?;
        if steps_in(&job.headers).is_none() {
            return Ok(Response::Steps(StepPage::default()));
        }
        // The job may have been delivered again before the last step of its previous run became durable.
        queue.ask::<u64>(Op::Flush).await?;
        let owner = StepOwner { queue: queue.keys_no(), job: job.id, enqueued_at: job.enqueued_at };
        let page =
            self.writer.read(move |store| owner.page(store, cursor.as_deref().unwrap_or_default(), limit));
        page.await.map(Response::Steps).map_err(unreadable)
    }

    pub(super) async fn save_step(
        &self,
        lease: &LeaseRef,
        name: String,
        value: Payload,
    ) -> Result<Response, ApiError> {
        let count = self.under_lease(lease, name, StepAction::Save(lease.token, value)).await?;
        Ok(Response::Done { count })
    }

    pub(super) async fn await_signal(
        &self,
        lease: &LeaseRef,
        name: String,
        timeout_ms: Option<u64>,
    ) -> Result<Response, ApiError> {
        let action = StepAction::Wait { token: lease.token, timeout_ms };
        self.under_lease::<Box<StepView>>(lease, name, action).await.map(Response::Step)
    }

    async fn under_lease<T: TryFrom<Reply, Error = ApiError>>(
        &self,
        lease: &LeaseRef,
        name: String,
        action: StepAction,
    ) -> Result<T, ApiError> {
        let (id, step) = (lease.id, step_command(name, action)?);
        let queue = self.registry.find(&lease.queue).ok_or_else(|| stale_lease(id))?;
        queue.request(|reply| Command::Step { reply, id, known: None, step }).await
    }

    pub(super) async fn signal_job(
        &self,
        wanted: Wanted<'_>,
        name: String,
        value: Payload,
    ) -> Result<Response, ApiError> {
        let step = step_command(name, StepAction::Signal { value, even_if_dead: false })?;
        let (queue, job) = self.find_job(wanted, Purpose::Change).await?;
        let stored: u64 =
            queue.request(|reply| Command::Step { reply, id: job.id, known: None, step }).await?;
        Ok(Response::SignalSent(SignalSent { duplicate: stored == 0 }))
    }
}
