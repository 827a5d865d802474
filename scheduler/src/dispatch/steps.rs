//! Handles the requests about the steps and signals of a job.

use windlass_core::access::Grant;
use windlass_core::job::{ON_CANCEL, Payload, signals_awaited_in, steps_in};
use windlass_core::limits;
use windlass_core::queue::Command;
use windlass_core::requests::calls::{SaveValue, StepSaved};
use windlass_core::requests::{
    ApiError, ErrorCode, JobView, Response, SignalSent, StepKind, StepPage, StepState,
};
use windlass_core::step::{SERIES_ADVANCED, StepAction, StepOwner, first_signal, suspended_at};
use windlass_core::wire::LeaseRef;
use windlass_core::workflow::{END_SIGNAL_PREFIX, Workflow, child_name, end_signal_name, read};

use super::DispatcherParts;
use super::jobs::{Purpose, Wanted};
use super::workflows::page_size;
use crate::access::rights::denied;
use crate::queue::{Op, QueueHandle, stale_lease, unreadable};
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

    /// Executes an action of a running job on one of its steps.
    pub(super) async fn under_lease(
        &self,
        lease: &LeaseRef,
        name: String,
        action: StepAction,
    ) -> Result<Response, ApiError> {
        let is_wait = matches!(action, StepAction::Wait { .. } | StepAction::WaitForFirst { .. });
        let (id, step) = (lease.id, step_command(name, action)?);
        let queue = self.registry.find(&lease.queue).ok_or_else(|| stale_lease(id))?;
        let command = |reply| Command::Step { reply, id, known: None, step };
        match is_wait {
            true => queue.request(command).await.map(Response::Step),
            false => queue.request(command).await.map(|count| Response::Done { count }),
        }
    }

    pub(super) async fn save_value(&self, call: SaveValue) -> Result<StepSaved, ApiError> {
        let (LeaseRef { queue, id, token }, value) = (call.lease, Payload::json(call.value));
        let action = match call.forget {
            Some(forgotten) => StepAction::SaveAndForget(token, value, forgotten),
            None => StepAction::Save(token, value),
        };
        let mut step = step_command(call.name, action)?;
        step.keeps_attempts = call.keep_attempts;
        let queue = self.registry.find(&queue).ok_or_else(|| stale_lease(id))?;
        queue.request(|reply| Command::Step { reply, id, known: None, step }).await.map(StepSaved::of_count)
    }

    /// Asks for a job to be woken by a cancellation. A job that has been woken is suspended until its earlier
    /// children have ended.
    pub(super) async fn wake_on_cancel(&self, lease: &LeaseRef) -> Result<Response, ApiError> {
        let (id, token) = (lease.id, lease.token);
        let step = step_command(ON_CANCEL.to_owned(), StepAction::WakeOnCancel(token))?;
        let queue = self.registry.find(&lease.queue).ok_or_else(|| stale_lease(id))?;
        let woken: Option<Box<JobView>> =
            queue.request(|reply| Command::Step { reply, id, known: None, step }).await?;
        let mut last = None;
        while let Some(woken) = &woken
            && let Some(children) = Workflows::of(&self.router).ending_children(woken).await?
        {
            let wait = StepAction::Wait { token, timeout_ms: None };
            match self.under_lease(lease, end_signal_name(children), wait).await? {
                Response::Step(step) if step.state == StepState::Suspended => return Err(stale_lease(id)),
                // Somebody has sent this signal by hand to end the wait.
                _ if last.replace(children) == Some(children) => break,
                _ => {}
            }
        }
        Ok(Response::Done { count: 1 })
    }

    /// Stores, appends or replaces a signal.
    pub(super) async fn signal_job(
        &self,
        wanted: Wanted<'_>,
        name: String,
        action: StepAction,
    ) -> Result<Response, ApiError> {
        let is_single = matches!(action, StepAction::Signal { .. });
        let correction = if let StepAction::Replace(value) = &action { Some(value.clone()) } else { None };
        let step = step_command(name.clone(), action)?;
        let (queue, job) = self.find_job(wanted, Purpose::Change).await?;
        if is_single && self.children_of(&job, &name).await.is_some() {
            let text =
                format!("job {} gets {name:?} from the jobs that it has started, not from a signal", job.id);
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let mut stored = SERIES_ADVANCED;
        while stored == SERIES_ADVANCED {
            stored = queue
                .request(|reply| Command::Step { reply, id: job.id, known: None, step: step.clone() })
                .await?;
        }
        if let Some(value) = correction {
            self.change_waits((&queue, &job), &name, StepAction::Replace(first_signal(&name, &value)))
                .await?;
        }
        Ok(Response::SignalSent(SignalSent { duplicate: stored == 0 }))
    }

    /// Applies an action to the waits for the first of several signals that have a copy of this signal.
    async fn change_waits(
        &self,
        (queue, job): (&QueueHandle, &JobView),
        signal: &str,
        action: StepAction,
    ) -> Result<(), ApiError> {
        for (wait, _) in self.taken_signals((queue, job)).await?.into_iter().filter(|it| it.1 == signal) {
            let step = step_command(wait, action.clone())?;
            queue.request::<u64>(|reply| Command::Step { reply, id: job.id, known: None, step }).await?;
        }
        Ok(())
    }

    /// Returns the names of the job's waits for the first of several signals, each with the signal it took.
    async fn taken_signals(
        &self,
        (queue, job): (&QueueHandle, &JobView),
    ) -> Result<Vec<(String, String)>, ApiError> {
        let owner = StepOwner { queue: queue.keys_no(), job: job.id, enqueued_at: job.enqueued_at };
        let (mut cursor, mut taken) = (Some(String::new()), Vec::new());
        while let Some(from) = cursor {
            let page = self.writer.read(move |store| owner.page(store, &from, limits::PAGE_MAX as usize));
            let StepPage { steps, next, .. } = page.await.map_err(unreadable)?;
            let pairs = steps.iter().filter_map(|it| Some((it.name.clone(), it.taken_signal()?)));
            taken.extend(pairs.filter(|(wait, signal)| wait != signal));
            cursor = next;
        }
        Ok(taken)
    }

    pub(super) async fn reset_step(
        &self,
        wanted: Wanted<'_>,
        name: String,
        kind: StepKind,
    ) -> Result<Response, ApiError> {
        let step = step_command(name.clone(), StepAction::Reset(kind))?;
        let (queue, job) = self.find_job(wanted, Purpose::Change).await?;
        // The next run would find its finished children, which signal it only once.
        let children = match kind {
            _ if !job.state.can_be_corrected() => Vec::new(),
            StepKind::Wait => Vec::from_iter(self.children_of(&job, &name).await),
            _ => self.children_in_loop(&job, name.clone()).await?,
        };
        if !children.iter().all(|children| children.is_visible_to(wanted.grant)) {
            return Err(denied("the access token does not cover the queues of the job's children"));
        }
        let workflows = Workflows::of(&self.router);
        let reset =
            |step| queue.request::<u64>(|reply| Command::Step { reply, id: job.id, known: None, step });
        for children in children.iter().filter(|it| kind == StepKind::Wait || it.is_unfinished()) {
            // This refuses the reset while they can run.
            workflows.discard(children.id()).await?;
        }
        if kind == StepKind::Wait {
            let taken = self.taken_signals((&queue, &job)).await?.into_iter().find(|it| it.0 == name);
            let count = reset(step).await?;
            // A wait for the first of several signals would take the same one again.
            if let Some((_, signal)) = &taken {
                let deleted = reset(step_command(signal.clone(), StepAction::Reset(kind))?).await;
                deleted.err().filter(|error| error.code != ErrorCode::Conflict).map_or(Ok(()), Err)?;
            }
            let signal = taken.map_or(name, |it| it.1);
            self.change_waits((&queue, &job), &signal, StepAction::Reset(kind)).await?;
            return Ok(Response::Done { count });
        }
        let count = reset(step).await?;
        for (id, parent) in children.iter().filter_map(|it| Some((it.id(), it.parent()?))) {
            let discarded = workflows.discard(id).await;
            let wait = reset(step_command(parent.step.clone(), StepAction::Reset(StepKind::Wait))?).await;
            // The workflow may have expired, and only an unfinished turn still has its wait.
            discarded.err().filter(|error| error.code != ErrorCode::NotFound).map_or(Ok(()), Err)?;
            wait.err().filter(|error| error.code != ErrorCode::Conflict).map_or(Ok(()), Err)?;
        }
        Ok(Response::Done { count })
    }

    async fn children_in_loop(&self, job: &JobView, name: String) -> Result<Vec<Workflow>, ApiError> {
        let (queue, id, at) = (job.queue.clone(), job.id, job.enqueued_at);
        self.writer
            .read(move |store| read::children_in_loop(store, (&queue, id, at), &name))
            .await
            .map_err(unreadable)
    }

    /// Returns the workflow that a job has started for one of its waits.
    pub(super) async fn children_of(&self, job: &JobView, step: &str) -> Option<Workflow> {
        steps_in(&job.headers)?;
        Workflows::of(&self.router).find(&child_name(&job.queue, job.id, job.enqueued_at, step)).await.ok()
    }

    /// Explains the wait between two tries of a step, which the libraries name in the step's value.
    async fn why_backing_off(&self, job: &JobView, wait: &str) -> Option<String> {
        let queue = self.registry.find(&job.queue).filter(|_| wait.starts_with("retry-"))?;
        let owner = StepOwner { queue: queue.keys_no(), job: job.id, enqueued_at: job.enqueued_at };
        let page =
            self.writer.read(move |store| owner.page(store, "", limits::PAGE_MAX as usize)).await.ok()?;
        page.steps.iter().find_map(|step| {
            let value: serde_json::Value = serde_json::from_slice(&step.value.as_ref()?.data).ok()?;
            let failed = value.get("windlass_failed").filter(|failed| failed["wait"] == wait)?;
            let (name, count, error) = (&step.name, &failed["failures"], failed["error"].as_str()?);
            Some(format!(
                "step {name:?} has failed on try {count}: {error}; the signal {wait} ends its backoff"
            ))
        })
    }

    /// Explains what a suspended job waits for.
    pub(super) async fn why_suspended(&self, grant: &Grant, job: &JobView) -> Option<String> {
        let step = job.awaited(self.clock.now().wall)?;
        let children = match step.strip_prefix(END_SIGNAL_PREFIX) {
            Some(id) => Workflows::of(&self.router).find(id).await.ok(),
            None => None,
        };
        let children = if children.is_some() { children } else { self.children_of(job, step).await };
        let Some(children) = children.filter(|found| found.is_visible_to(grant)) else {
            if let Some(reason) = self.why_backing_off(job, step).await {
                return Some(reason);
            }
            let signals = signals_awaited_in(&job.headers).join(", ");
            let until = if signals.is_empty() { "" } else { " until one of these signals: " };
            return Some(format!("{}{until}{signals}", suspended_at(step)));
        };
        let (id, nodes) = (children.id(), children.view().nodes);
        let why = nodes.iter().map(|node| node.reason.as_str()).find(|why| !why.is_empty());
        Some(format!("waits for the workflow {id}: {}", why.unwrap_or("its jobs have succeeded")))
    }
}
