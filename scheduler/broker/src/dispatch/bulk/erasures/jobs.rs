//! Deletes jobs with their descendants and failure hooks, without running any compensation or hook.
//!
//! A job is deleted after its descendants, because only it leads to them when an erasure resumes.

use futures_util::future::{BoxFuture, try_join_all};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobState;
use windlass_core::queue::{CancelMode, Command};
use windlass_core::requests::{ApiError, JobView};
use windlass_core::workflow::{Workflow, read};

use super::pass::{Pass, unless_gone};
use crate::dispatch::schedule_runs::forget_runs;
use crate::queue::{Act, next_request, retry_while_busy};
use crate::workflows::had_effect;

/// The number of jobs that are looked up at once. Each may have a large payload.
const LOOKUPS_AT_ONCE: usize = 64;

type JobKey = (QueueName, JobId);

impl Pass<'_> {
    /// Erases jobs that may belong to workflows, with the results that they have stored there meanwhile.
    pub(super) async fn erase_members(&mut self, keys: Vec<JobKey>) -> Result<(), ApiError> {
        for some in keys.chunks(LOOKUPS_AT_ONCE) {
            let jobs = self.look_up(some).await?;
            let members = Vec::from_iter(jobs.iter().filter_map(|job| job.meta.run.membership));
            let left = self.erase_selected(jobs).await?;
            self.parts.workflows().forget(&members).await?;
            some.iter()
                .filter(|key| !left.contains(key))
                .for_each(|key| _ = self.progress.stopping.remove(key));
        }
        Ok(())
    }

    /// Erases jobs that match the filter. Returns those that must be tried again, which are also noted.
    pub(super) async fn erase_selected(&mut self, jobs: Vec<JobView>) -> Result<Vec<JobKey>, ApiError> {
        self.has_found |= !jobs.is_empty();
        let left = self.erase_jobs(jobs).await?;
        self.progress.stopping.extend(left.iter().cloned());
        let counts = self.progress.counts;
        self.erasure
            .into_iter()
            .for_each(|id| self.parts.bulks.erasures.show(id, |view| view.counts = counts));
        Ok(left)
    }

    pub(super) async fn erase_workflow(&mut self, workflow: &Workflow) -> Result<(), ApiError> {
        let id = workflow.id();
        forget_runs(self.parts, |run| run.workflow.as_deref() == Some(workflow.name())).await?;
        if unless_gone(self.parts.workflows().erase(id).await)?.is_some() && self.progress.ending.insert(id) {
            self.progress.counts.workflows += 1;
        }
        Ok(())
    }

    /// Returns those of the jobs that still have data.
    async fn look_up(&self, keys: &[JobKey]) -> Result<Vec<JobView>, ApiError> {
        let mut jobs = Vec::new();
        for some in keys.chunks(LOOKUPS_AT_ONCE) {
            let wanted: Vec<_> =
                some.iter().filter_map(|(queue, id)| Some((self.parts.registry.find(queue)?, *id))).collect();
            let lookups: Vec<_> =
                wanted.iter().map(|(queue, id)| retry_while_busy(|| queue.job(*id))).collect();
            let found = try_join_all(lookups).await?.into_iter().flatten();
            jobs.extend(found.filter(|job| job.has_details()).map(|job| *job));
        }
        Ok(jobs)
    }

    /// Deletes jobs, and returns those that are left because they or their descendants are still running.
    async fn erase_jobs(&mut self, jobs: Vec<JobView>) -> Result<Vec<JobKey>, ApiError> {
        let (mut left, mut free) = (Vec::new(), Vec::new());
        for job in jobs {
            let is_parent = job.meta.run.steps.is_some();
            let must_stop = job.state == JobState::Running || is_parent && !job.state.is_final();
            let is_terminated = job.cancel_requested && job.meta.run.skips_hook;
            if let Some(queue) = self.parts.registry.find(&job.queue).filter(|_| must_stop && !is_terminated)
            {
                let how = CancelMode::AtOnce;
                let command = || Command::End { reply: next_request(), id: job.id, known: None, how };
                had_effect(retry_while_busy(|| queue.ask_job(command())).await)?;
            }
            // A running job can start further children.
            let hook = Vec::from_iter(job.meta.run.hook.map(|id| (job.queue.clone(), id)));
            if job.state == JobState::Running
                || is_parent && !self.erase_children(&job).await?
                || !self.erase_descendants(&job, &hook).await?
            {
                left.push((job.queue, job.id));
            } else {
                free.push(job);
            }
        }
        for jobs in free.chunk_by(|a, b| a.queue == b.queue) {
            let Some(queue) = self.parts.registry.find(&jobs[0].queue) else { continue };
            let before = self.progress.counts.jobs;
            queue.act_on(Act::Delete, jobs, &mut self.progress.counts.jobs).await?;
            if self.progress.counts.jobs - before < jobs.len() as u64 {
                let keys = Vec::from_iter(jobs.iter().map(|job| (job.queue.clone(), job.id)));
                left.extend(self.look_up(&keys).await?.into_iter().map(|job| (job.queue, job.id)));
            }
        }
        Ok(left)
    }

    /// Erases the workflows that a job has started, with their jobs. Returns whether none is left.
    async fn erase_children(&mut self, parent: &JobView) -> Result<bool, ApiError> {
        let (workflows, mut is_done) = (self.parts.workflows(), true);
        let (queue, id, enqueued_at) = (parent.queue.clone(), parent.id, parent.enqueued_at);
        for id in workflows.read(move |store| read::children(store, (&queue, id, enqueued_at))).await? {
            had_effect(workflows.terminate(id).await)?;
            let Some(workflow) = workflows.get(id).await? else { continue };
            let mut is_empty = self.erase_descendants(parent, &workflow.single_jobs()).await?;
            for node in Vec::from_iter(workflow.batches().map(|(node, _)| node)) {
                let mut from = 0;
                loop {
                    let workflow = workflow.clone();
                    let page =
                        workflows.read(move |store| read::members(store, (&workflow, node), from)).await?;
                    if page.jobs.is_empty() {
                        break;
                    }
                    from += page.jobs.len() as u64;
                    is_empty &= self.erase_descendants(parent, &page.jobs).await?;
                }
            }
            if is_empty {
                self.erase_workflow(&workflow).await?;
            }
            is_done &= is_empty;
        }
        Ok(is_done)
    }

    /// Erases those of a job's children that have no subject of their own. Returns whether none is left.
    async fn erase_descendants(&mut self, parent: &JobView, keys: &[JobKey]) -> Result<bool, ApiError> {
        let mut is_done = true;
        for some in keys.chunks(LOOKUPS_AT_ONCE) {
            let mut jobs = self.look_up(some).await?;
            jobs.retain(|job| job.meta.subject().is_none_or(|own| parent.meta.subject() == Some(own)));
            is_done &= self.erase_jobs_boxed(jobs).await?.is_empty();
        }
        Ok(is_done)
    }

    /// Ends the recursion of the types of the futures.
    fn erase_jobs_boxed(&mut self, jobs: Vec<JobView>) -> BoxFuture<'_, Result<Vec<JobKey>, ApiError>> {
        Box::pin(self.erase_jobs(jobs))
    }
}
