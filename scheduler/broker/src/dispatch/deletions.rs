//! Counts what a deletion would remove.

use std::collections::BTreeSet;

use windlass_core::filter::Filter;
use windlass_core::id::{JobId, QueueName, WorkflowId};
use windlass_core::job::JobState;
use windlass_core::limits::PAGE_MAX;
use windlass_core::queue::Queue;
use windlass_core::queue::read::load;
use windlass_core::requests::{
    ApiError, Deletion, DeletionCount, ErrorCode, JobQuery, JobView, RetentionChange,
};
use windlass_core::time::{Now, Timestamp};
use windlass_core::workflow::read;

use super::DispatcherParts;
use crate::queue::{QueueHandle, unreadable};

/// The maximum number of jobs of one state that a count reads, so that the user does not wait long for the
/// confirmation prompt.
const SCANNED_MAX: u64 = 50_000;
/// The maximum number of workflows that a count looks up.
const WORKFLOWS_MAX: usize = 1_000;
/// The maximum number of pages that the count for a retention reads. Most have about 1 MiB.
const HISTORY_PAGES_MAX: usize = 256;

/// A count in progress.
struct Counter<'a> {
    parts: &'a DispatcherParts,
    queue: &'a QueueName,
    count: DeletionCount,
    workflows: BTreeSet<WorkflowId>,
    /// The jobs that may have started workflows, which end with them.
    parents: Vec<(JobId, Timestamp)>,
}

/// Returns the jobs of each state that a deletion of all of them removes.
fn totals(queue: &Queue, now: Now) -> Vec<(JobState, u64)> {
    let mut totals: Vec<_> = queue
        .snapshot(now)
        .counts
        .into_iter()
        .filter(|it| !it.0.is_final() || it.0 == JobState::Dead)
        .collect();
    let dead: u64 = totals.iter().filter(|it| it.0 == JobState::Dead).map(|it| it.1).sum();
    totals.push((JobState::Succeeded, queue.stored_ended().saturating_sub(dead)));
    totals
}

impl DispatcherParts {
    pub(super) async fn count_deletion(
        &self,
        name: &QueueName,
        deletion: Deletion,
    ) -> Result<DeletionCount, ApiError> {
        let queue = self.queue(name)?;
        let mut counter = Counter {
            parts: self,
            queue: name,
            count: DeletionCount::default(),
            workflows: BTreeSet::new(),
            parents: Vec::new(),
        };
        match deletion {
            Deletion::Queue => {
                counter.all(&queue, |_| true).await?;
                // A node that is held has no job yet.
                let using = counter.using_workflow().await?;
                counter.workflows.extend(using);
            }
            Deletion::Purge { all } => {
                counter.all(&queue, |state| state != JobState::Running && (all || !state.is_final())).await?;
            }
            Deletion::Dead { kind: None } => counter.all(&queue, |state| state == JobState::Dead).await?,
            Deletion::Dead { kind: Some(kind) } => {
                let jobs = counter.scan(JobState::Dead, |job| job.kind == kind).await?;
                counter.count.add_jobs(JobState::Dead, jobs);
            }
            Deletion::Retention(change) => counter.retention(&queue, *change).await?,
            Deletion::Jobs(ids) => counter.jobs(&queue, ids).await?,
        }
        counter.note_children().await?;
        for id in counter.workflows {
            counter.count.workflows +=
                u64::from(self.workflows().get(id).await?.is_some_and(|it| it.is_unfinished()));
        }
        Ok(counter.count)
    }
}

impl Counter<'_> {
    async fn using_workflow(&self) -> Result<Option<WorkflowId>, ApiError> {
        let name = self.queue.clone();
        Ok(self.parts.workflows().read(move |store| read::using(store, &name)).await?.map(|it| it.id()))
    }

    async fn note_children(&mut self) -> Result<(), ApiError> {
        let (queue, parents) = (self.queue.clone(), std::mem::take(&mut self.parents));
        let workflows = self.parts.workflows();
        let children = workflows.read(move |store| {
            let of_parent = |(id, enqueued_at)| read::children(store, (&queue, id, enqueued_at));
            parents.into_iter().map(of_parent).collect::<Result<Vec<_>, _>>()
        });
        children.await?.into_iter().flatten().for_each(|id| self.add_workflow(id));
        Ok(())
    }

    /// Counts all jobs in the states that are deleted.
    async fn all(
        &mut self,
        queue: &QueueHandle,
        is_deleted: impl Fn(JobState) -> bool,
    ) -> Result<(), ApiError> {
        let has_workflows =
            self.using_workflow().await?.is_some() || queue.read(|it, _| it.has_steps()).await?;
        for (state, jobs) in queue.read(totals).await?.into_iter().filter(|it| it.1 > 0 && is_deleted(it.0)) {
            self.count.add_jobs(state, jobs);
            if has_workflows && state != JobState::Succeeded {
                self.scan(state, |_| true).await?;
            }
        }
        Ok(())
    }

    async fn jobs(&mut self, queue: &QueueHandle, ids: Vec<JobId>) -> Result<(), ApiError> {
        if ids.len() > PAGE_MAX as usize {
            return Err(ApiError::new(ErrorCode::Invalid, format!("name at most {PAGE_MAX} jobs")));
        }
        for id in ids {
            if let Some(job) = queue.job(id).await? {
                self.count.add_jobs(job.state, 1);
                self.note_workflow(&job);
            }
        }
        Ok(())
    }

    async fn retention(&mut self, queue: &QueueHandle, change: RetentionChange) -> Result<(), ApiError> {
        change.validate()?;
        let begin = move |queue: &Queue, now: Now| queue.preview_retention(&change, now.wall);
        let Some(mut preview) = queue.read(begin).await? else { return Ok(()) };
        self.count.stored += preview.unread;
        let no = queue.keys_no();
        for _ in 0..HISTORY_PAGES_MAX {
            let Some(from) = preview.next_load() else { return Ok(()) };
            if self.count.jobs() - preview.unread >= SCANNED_MAX {
                break;
            }
            let page =
                self.parts.writer.read(move |store| load(store, no, from)).await.map_err(unreadable)?;
            let deleted;
            (deleted, preview) =
                queue.read(move |queue, _| (queue.preview_page(&mut preview, page), preview)).await?;
            for job in deleted {
                self.count.add_jobs(job.state, 1);
                self.note_workflow(&job);
            }
        }
        self.count.is_partial = true;
        Ok(())
    }

    /// Returns the number of deleted jobs in a state, and notes their workflows.
    async fn scan(
        &mut self,
        state: JobState,
        mut is_deleted: impl FnMut(&JobView) -> bool,
    ) -> Result<u64, ApiError> {
        let query = JobQuery { queue: Some(self.queue.clone()), state: Some(state), ..JobQuery::default() };
        let (filter, now) = (Filter::of_query(&query), self.parts.clock.now().wall);
        let (mut pages, mut scanned, mut deleted) = (self.parts.registry.pages(&filter), 0, 0);
        while scanned < SCANNED_MAX
            && let Some(page) = pages.next(now).await?
        {
            for job in page.jobs.iter().filter(|job| is_deleted(job)) {
                deleted += 1;
                self.note_workflow(job);
            }
            // A page of large jobs has few of them, but takes as long as a full one.
            scanned += u64::from(PAGE_MAX);
        }
        self.count.is_partial |= pages.has_more();
        Ok(deleted)
    }

    fn note_workflow(&mut self, job: &JobView) {
        if job.state.is_final() && job.state != JobState::Dead {
            return;
        }
        if let Some(of) = job.meta.run.membership {
            self.add_workflow(of.workflow);
        }
        match job.meta.run.steps {
            Some(_) if self.parents.len() < WORKFLOWS_MAX => self.parents.push((job.id, job.enqueued_at)),
            Some(_) => self.count.is_partial = true,
            None => {}
        }
    }

    fn add_workflow(&mut self, id: WorkflowId) {
        match self.workflows.len() < WORKFLOWS_MAX {
            true => _ = self.workflows.insert(id),
            false => self.count.is_partial = true,
        }
    }
}
