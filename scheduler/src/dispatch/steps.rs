//! Handles the requests about the steps and signals of a job.

mod reasons;

use futures_util::future::try_join_all;
use windlass_core::access::Grant;
use windlass_core::filter::Filter;
use windlass_core::id::InvalidName;
use windlass_core::job::{ON_CANCEL, steps_in};
use windlass_core::limits;
use windlass_core::queue::Command;
use windlass_core::requests::calls::{
    AwaitAny, EndedWaits, FailuresReset, Recipient, ResetFailures, SaveValue, SendSignal, StepSaved,
};
use windlass_core::requests::{
    ApiError, ErrorCode, JobView, Response, SignalSent, StepKind, StepPage, StepState, StepView,
};
use windlass_core::step::{SERIES_ADVANCED, StepAction, StepCommand, StepOptions, StepOwner, first_signal};
use windlass_core::time::Timestamp;
use windlass_core::wire::LeaseRef;
use windlass_core::workflow::{Workflow, child_name, end_signal_name, read};

use super::jobs::{Purpose, Wanted};
use super::workflows::page_size;
use super::{DispatcherParts, wrong_response};
use crate::access::rights::denied;
use crate::queue::{Op, QueueHandle, stale_lease, unreadable};
use crate::workflows::{Workflows, step_command};

/// The number of dead jobs whose steps are read at a time.
const RESETS_AT_ONCE: usize = 16;

fn invalid(error: InvalidName) -> ApiError {
    ApiError::new(ErrorCode::Invalid, error.0)
}

/// A saved step without its value.
struct SavedStep {
    name: String,
    at: Timestamp,
    has_failed: bool,
    /// Whether the job's last error names the step's failure.
    is_named: bool,
}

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
        let (LeaseRef { queue, id, token }, value) = (call.lease, call.value);
        let action = match call.forget {
            Some(forgotten) => StepAction::SaveAndForget(token, value, forgotten),
            None => StepAction::Save(token, value),
        };
        let mut step = step_command(call.name, action)?;
        step.set_options(StepOptions {
            keep_attempts: call.keep_attempts,
            abandon: call.abandon,
            close: call.close,
            ..StepOptions::default()
        })
        .map_err(invalid)?;
        let queue = self.registry.find(&queue).ok_or_else(|| stale_lease(id))?;
        queue.request(|reply| Command::Step { reply, id, known: None, step }).await.map(StepSaved::of_count)
    }

    pub(super) async fn await_any(&self, call: AwaitAny) -> Result<EndedWaits, ApiError> {
        let LeaseRef { queue, id, token } = call.lease;
        let step = Box::new(StepCommand::wait_for_any(token, call.waits).map_err(invalid)?);
        let queue = self.registry.find(&queue).ok_or_else(|| stale_lease(id))?;
        Ok(EndedWaits { ended: queue.request(|reply| Command::Step { reply, id, known: None, step }).await? })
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

    pub(super) async fn send_signal(&self, grant: &Grant, call: SendSignal) -> Result<SignalSent, ApiError> {
        let SendSignal { to, name, value, key, turn, .. } = call;
        let options = StepOptions { key, turn, ..StepOptions::default() };
        let sent = match to {
            Recipient::Job(id, queue) => {
                let action = StepAction::Signal { value, even_if_dead: false };
                self.signal_job(Wanted { id, queue: queue.as_ref(), grant }, name, action, options).await?
            }
            Recipient::Node(node) => self.signal_node(grant, &node, name, value, options).await?,
        };
        sent.try_into().map_err(|_| wrong_response())
    }

    /// Stores, appends or replaces a signal.
    pub(super) async fn signal_job(
        &self,
        wanted: Wanted<'_>,
        name: String,
        action: StepAction,
        options: StepOptions,
    ) -> Result<Response, ApiError> {
        let is_single = matches!(action, StepAction::Signal { .. });
        let correction = if let StepAction::Replace(value) = &action { Some(value.clone()) } else { None };
        let mut step = step_command(name.clone(), action)?;
        step.set_options(options).map_err(invalid)?;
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
        self.pick_steps(queue, job, |it| {
            it.taken_signal().filter(|signal| *signal != it.name).map(|signal| (it.name, signal))
        })
        .await
    }

    /// Reads all steps of a job, and returns the values that `pick` finds in them.
    async fn pick_steps<T>(
        &self,
        queue: &QueueHandle,
        job: &JobView,
        pick: impl Fn(StepView) -> Option<T>,
    ) -> Result<Vec<T>, ApiError> {
        let owner = StepOwner { queue: queue.keys_no(), job: job.id, enqueued_at: job.enqueued_at };
        let (mut cursor, mut picked) = (Some(String::new()), Vec::new());
        while let Some(from) = cursor {
            let page = self.writer.read(move |store| owner.page(store, &from, limits::PAGE_MAX as usize));
            let StepPage { steps, next, .. } = page.await.map_err(unreadable)?;
            picked.extend(steps.into_iter().filter_map(&pick));
            cursor = next;
        }
        Ok(picked)
    }

    /// Resets the failures of one page of dead jobs.
    pub(super) async fn reset_failures(
        &self,
        grant: &Grant,
        call: ResetFailures,
    ) -> Result<FailuresReset, ApiError> {
        let filter = Filter::parse("state:dead")?.and(Filter::parse(&call.filter)?).within(&grant.queues);
        let page = self
            .registry
            .list_jobs(&filter, call.cursor.as_deref(), Some(limits::PAGE_MAX), self.clock.now().wall)
            .await?;
        let mut count = 0;
        for jobs in page.jobs.chunks(RESETS_AT_ONCE) {
            count += try_join_all(jobs.iter().map(|job| self.reset_failure(job))).await?.iter().sum::<u64>();
        }
        Ok(FailuresReset { count, next: page.next })
    }

    /// Deletes the failure that has made a job dead, and later ones of parallel steps. A failure that the
    /// handler may have acted on stays. Returns 1 if there was a failure to delete.
    async fn reset_failure(&self, job: &JobView) -> Result<u64, ApiError> {
        let Some(last) = steps_in(&job.headers).and(job.attempts.last()) else { return Ok(0) };
        let queue = self.queue(&job.queue)?;
        let saved = self
            .pick_steps(&queue, job, |it| {
                (it.state == StepState::Saved).then(|| SavedStep {
                    has_failed: it.has_failed(),
                    is_named: it.is_cause_of(&last.error),
                    at: it.at,
                    name: it.name,
                })
            })
            .await?;
        // A chain of errors can also name an earlier failure, which the handler was dealing with.
        let Some(cause) = saved.iter().filter(|it| it.is_named).max_by_key(|it| it.at) else { return Ok(0) };
        let progress = saved.iter().filter(|it| !it.has_failed).map(|it| it.at).max();
        let parallel =
            saved.iter().filter(|it| it.at >= cause.at && Some(it.at) > progress && it.name != cause.name);
        // The cause is deleted last, so that a repeated request still finds the others.
        let names: Vec<_> = parallel.chain([cause]).map(|it| it.name.clone()).collect();
        for name in names {
            let step = step_command(name, StepAction::Reset(StepKind::Step))?;
            match queue.request::<u64>(|reply| Command::Step { reply, id: job.id, known: None, step }).await {
                // The job has been retried or deleted since it was listed.
                Err(error) if matches!(error.code, ErrorCode::Conflict | ErrorCode::NotFound) => {
                    return Ok(0);
                }
                reset => reset?,
            };
        }
        Ok(1)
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
}
