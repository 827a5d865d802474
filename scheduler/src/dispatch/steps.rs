//! Handles the requests about the steps and signals of a job.

use windlass_core::access::Grant;
use windlass_core::id::QueueName;
use windlass_core::job::{JobSpec, Payload, steps_in};
use windlass_core::limits;
use windlass_core::queue::{Command, Queue, Reply};
use windlass_core::requests::{
    ApiError, ErrorCode, JobView, Response, SignalSent, StepPage, StepView, WorkflowParent,
};
use windlass_core::step::{StepAction, StepOwner, suspended_at};
use windlass_core::wire::LeaseRef;
use windlass_core::workflow::{Workflow, child_name};

use super::DispatcherParts;
use super::jobs::{Purpose, Wanted};
use super::workflows::{may_see, page_size};
use crate::queue::{Op, stale_lease, unreadable};
use crate::workflows::{Workflows, step_command};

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
        replace: bool,
    ) -> Result<Response, ApiError> {
        let action = match replace {
            true => StepAction::Replace(value),
            false => StepAction::Signal { value, even_if_dead: false },
        };
        let step = step_command(name.clone(), action)?;
        let (queue, job) = self.find_job(wanted, Purpose::Change).await?;
        if !replace && self.children_of(&job, &name).await.is_some() {
            let text =
                format!("job {} gets {name:?} from the jobs that it has started, not from a signal", job.id);
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let stored: u64 =
            queue.request(|reply| Command::Step { reply, id: job.id, known: None, step }).await?;
        Ok(Response::SignalSent(SignalSent { duplicate: stored == 0 }))
    }

    /// Returns the workflow that a job has started for one of its waits.
    async fn children_of(&self, job: &JobView, step: &str) -> Option<Workflow> {
        steps_in(&job.headers)?;
        Workflows::of(&self.router).find(&child_name(&job.queue, job.id, job.enqueued_at, step)).await.ok()
    }

    /// Explains what a suspended job waits for.
    pub(super) async fn why_suspended(&self, grant: &Grant, job: &JobView) -> Option<String> {
        let step = job.awaited(self.clock.now().wall)?;
        let Some(children) = self.children_of(job, step).await.filter(|found| may_see(grant, found)) else {
            return Some(suspended_at(step));
        };
        let (id, nodes) = (children.id(), children.view().nodes);
        let why = nodes.iter().map(|node| node.reason.as_str()).find(|why| !why.is_empty());
        Some(format!("waits for the workflow {id}: {}", why.unwrap_or("its jobs have succeeded")))
    }

    /// Refuses children that would wait behind their suspended parent in its ordered group, for ever.
    pub(super) async fn check_children(
        &self,
        parent: &WorkflowParent,
        jobs: &[(QueueName, JobSpec)],
    ) -> Result<(), ApiError> {
        let jobs: Vec<_> =
            jobs.iter().filter(|(queue, _)| *queue == parent.queue).map(|(_, job)| job).collect();
        let Some(queue) = jobs.first().and_then(|_| self.registry.find(&parent.queue)) else { return Ok(()) };
        let Some(group) = queue.job(parent.job).await?.and_then(|job| Some(job.group()?.to_owned())) else {
            return Ok(());
        };
        let name = group.clone();
        let read = move |queue: &Queue, _| {
            queue.group(&name).filter(|group| group.limits.in_order).map(|_| queue.groups().group_by)
        };
        let Some(group_by) = queue.read(read).await? else { return Ok(()) };
        let is_behind = |job: &JobSpec| match job.options.as_ref().and_then(|options| options.group()) {
            Some(own) => own == group,
            None => {
                group_by.as_ref().and_then(|path| job.payload.group_at(path)).is_some_and(|own| own == group)
            }
        };
        if !jobs.into_iter().any(is_behind) {
            return Ok(());
        }
        let text = format!(
            "the jobs of group {group} run in order, so job {} would wait for ever for jobs that it puts into \
             its own group; give them another group or queue",
            parent.job
        );
        Err(ApiError::new(ErrorCode::Invalid, text))
    }
}
