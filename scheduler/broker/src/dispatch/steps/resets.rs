//! Deletes steps, waits and signals, so that a job runs them again.

use futures_util::future::try_join_all;
use windlass_core::access::Grant;
use windlass_core::filter::Filter;
use windlass_core::job::JobState;
use windlass_core::limits;
use windlass_core::queue::Command;
use windlass_core::requests::ops::{Done, FailuresReset, ResetFailures};
use windlass_core::requests::{ApiError, ErrorCode, JobView, StepKind, StepState};
use windlass_core::step::StepAction;
use windlass_core::time::Timestamp;
use windlass_core::workflow::{Workflow, read};

use super::{change_waits, pick_steps, taken_signals};
use crate::access::rights::denied;
use crate::dispatch::DispatcherParts;
use crate::queue::{Purpose, QueueRegistry, Wanted, step_command, unreadable};
use crate::store::writer::StoreWriter;

/// The number of dead jobs whose steps are read at a time.
const RESETS_AT_ONCE: usize = 16;

/// A saved step without its value.
struct SavedStep {
    name: String,
    at: Timestamp,
    has_failed: bool,
    /// Whether the job's last error names the step's failure.
    is_named: bool,
}

impl DispatcherParts {
    /// Resets the failures of one page of dead jobs.
    pub(in crate::dispatch) async fn reset_failures(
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
            let resets = jobs.iter().map(async |job| match call.hooks {
                true => reopen(&self.registry, grant, job).await,
                false => self.reset_failure(job).await,
            });
            count += try_join_all(resets).await?.iter().sum::<u64>();
        }
        Ok(FailuresReset { count, next: page.next })
    }

    /// Deletes the failure that has made a job dead, and later ones of parallel steps. A failure that the
    /// handler may have acted on stays. Returns 1 if there was a failure to delete.
    async fn reset_failure(&self, job: &JobView) -> Result<u64, ApiError> {
        let Some(last) = job.meta.run.steps.as_ref().and(job.attempts.last()) else { return Ok(0) };
        let queue = self.queue(&job.queue)?;
        let saved = pick_steps(&self.writer, &queue, job, |it| {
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

    pub(in crate::dispatch) async fn reset_step(
        &self,
        wanted: Wanted<'_>,
        name: String,
        kind: StepKind,
    ) -> Result<Done, ApiError> {
        let step = step_command(name.clone(), StepAction::Reset(kind))?;
        let (queue, job) = self.registry.find_job(wanted, Purpose::Change).await?;
        // The children must be deleted too. Otherwise the next run would find them finished and wait for
        // ever, because they signal their parent only once.
        let children = match kind {
            _ if !job.state.can_be_corrected() => Vec::new(),
            StepKind::Wait => Vec::from_iter(self.workflows().children_of(&job, &name).await),
            _ => children_in_loop(&self.writer, &job, name.clone()).await?,
        };
        if !children.iter().all(|children| children.is_visible_to(wanted.grant)) {
            return Err(denied("the access token does not cover the queues of the job's children"));
        }
        let workflows = self.workflows();
        let reset =
            |step| queue.request::<u64>(|reply| Command::Step { reply, id: job.id, known: None, step });
        for children in children.iter().filter(|it| kind == StepKind::Wait || it.is_unfinished()) {
            // Deleting the children fails while their jobs can still run, and the reset is then refused.
            workflows.discard(children.id()).await?;
        }
        if kind == StepKind::Wait {
            let taken = taken_signals(&self.writer, &queue, &job).await?.into_iter().find(|it| it.0 == name);
            let count = reset(step).await?;
            // Delete the signal too, because a wait for the first of several signals would otherwise take it
            // again.
            if let Some((_, signal)) = &taken {
                let deleted = reset(step_command(signal.clone(), StepAction::Reset(kind))?).await;
                deleted.err().filter(|error| error.code != ErrorCode::Conflict).map_or(Ok(()), Err)?;
            }
            let signal = taken.map_or(name, |it| it.1);
            change_waits(&self.writer, &queue, &job, &signal, StepAction::Reset(kind)).await?;
            return Ok(Done { count });
        }
        let count = reset(step).await?;
        for (id, parent) in children.iter().filter_map(|it| Some((it.id(), it.parent()?))) {
            let discarded = workflows.discard(id).await;
            let wait = reset(step_command(parent.step.clone(), StepAction::Reset(StepKind::Wait))?).await;
            // The workflow may have expired, and only an unfinished turn still has its wait.
            discarded.err().filter(|error| error.code != ErrorCode::NotFound).map_or(Ok(()), Err)?;
            wait.err().filter(|error| error.code != ErrorCode::Conflict).map_or(Ok(()), Err)?;
        }
        Ok(Done { count })
    }
}

/// Allows a job to be retried after its failure hook, unless that hook can still run and would then undo
/// the retry too. Returns 1 if the job was changed.
async fn reopen(registry: &QueueRegistry, grant: &Grant, job: &JobView) -> Result<u64, ApiError> {
    let Some(id) = job.hook().filter(|_| job.meta.run.is_closed) else { return Ok(0) };
    match registry.find_job(Wanted { id, queue: Some(&job.queue), grant }, Purpose::Change).await {
        Ok((_, hook)) if hook.state == JobState::Dead || !hook.state.is_final() => Ok(0),
        Err(error) if error.code != ErrorCode::NotFound => Err(error),
        _ => registry.change_job(job.queue.clone(), job.id, StepAction::Reopen).await,
    }
}

async fn children_in_loop(
    writer: &StoreWriter,
    job: &JobView,
    name: String,
) -> Result<Vec<Workflow>, ApiError> {
    let (queue, id, at) = (job.queue.clone(), job.id, job.enqueued_at);
    writer.read(move |store| read::children_in_loop(store, (&queue, id, at), &name)).await.map_err(unreadable)
}
