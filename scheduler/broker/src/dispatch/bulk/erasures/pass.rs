//! Looks once through everything that a filter can match, and counts or deletes it.
//!
//! The sources of new jobs go first: schedules, streams, and the workflows of the jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use windlass_core::erasure::{ErasureRecord, parse_filter};
use windlass_core::filter::Filter;
use windlass_core::id::{JobId, QueueName, WorkflowId};
use windlass_core::job::Membership;
use windlass_core::requests::{ApiError, Erasure, ErasureCounts, ErrorCode, JobView};
use windlass_core::time::Timestamp;
use windlass_core::workflow::erasure::{matches_spec, matching_members, page};
use windlass_core::workflow::{Workflow, read};

use crate::dispatch::DispatcherParts;

/// The number of passes that also take the jobs that have arrived since the previous one. An erased job can
/// enqueue others until it has stopped, but an application that never stops must not keep an erasure going.
const OPEN_PASSES_MAX: u32 = 8;
/// The maximum number of jobs of workflows that one pass collects. The others are left to the next.
const MEMBERS_MAX: usize = 1_000_000;

/// The maximum number of shared workflows that an erasure names.
const SHARED_NAMED_MAX: usize = 100;

/// How far an erasure has come with its deletions.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) counts: ErasureCounts,
    pub(super) is_complete: bool,
    /// The jobs that could not be deleted yet, because they or their descendants were running.
    pub(super) stopping: BTreeSet<(QueueName, JobId)>,
    /// The workflows that the coordinator has yet to delete.
    pub(super) ending: BTreeSet<WorkflowId>,
    shared: BTreeSet<WorkflowId>,
    passes: u32,
    /// Jobs that were enqueued after this time stay.
    cutoff: Timestamp,
}

impl From<&Erasure> for Progress {
    fn from(view: &Erasure) -> Progress {
        Progress { counts: view.counts, shared: view.shared.iter().copied().collect(), ..Progress::default() }
    }
}

impl Progress {
    /// Deletes what has stopped since the last call. Unless something is left, it then makes a pass.
    pub(super) async fn advance(
        &mut self,
        parts: &DispatcherParts,
        record: &ErasureRecord,
    ) -> Result<(), ApiError> {
        if self.is_complete {
            return Ok(());
        }
        let mut pass = Pass::new(parts, parse_filter(&record.filter)?, Some(record.view.id), self);
        if !pass.finish_earlier().await? {
            return Ok(());
        }
        let before = pass.progress.counts;
        pass.progress.passes += 1;
        pass.run().await?;
        if pass.has_found || self.counts != before {
            return Ok(());
        }
        // A workflow may have been erased with its parent afterwards.
        for id in self.shared.clone() {
            if parts.workflows().get(id).await?.is_none() {
                self.shared.remove(&id);
            }
        }
        self.counts.shared_workflows = self.shared.len() as u64;
        self.is_complete = true;
        Ok(())
    }

    /// Copies the progress into what clients see.
    pub(super) fn show_in(&self, view: &mut Erasure) {
        (view.counts, view.shared) =
            (self.counts, self.shared.iter().copied().take(SHARED_NAMED_MAX).collect());
    }

    pub(super) fn obstacle(&self) -> Option<String> {
        let (queue, id) = self.stopping.first()?;
        Some(format!(
            "job {id} of queue {queue}, or a child of it, was terminated and has not stopped yet; if it hangs, stop its worker"
        ))
    }
}

type Members = BTreeMap<WorkflowId, Vec<(Membership, QueueName, JobId)>>;

pub(super) struct Pass<'a> {
    pub(super) parts: &'a DispatcherParts,
    filter: Arc<Filter>,
    /// The erasure, or `None` if the pass only counts.
    pub(super) erasure: Option<u64>,
    pub(super) progress: &'a mut Progress,
    /// Whether another pass is needed even if the counts have not changed.
    pub(super) has_found: bool,
}

impl<'a> Pass<'a> {
    pub(super) fn new(
        parts: &'a DispatcherParts,
        filter: Filter,
        erasure: Option<u64>,
        progress: &'a mut Progress,
    ) -> Pass<'a> {
        Pass { parts, filter: Arc::new(filter), erasure, progress, has_found: false }
    }

    fn now(&self) -> Timestamp {
        self.parts.clock.now().wall
    }

    /// Returns whether nothing that an earlier pass has stopped is left.
    async fn finish_earlier(&mut self) -> Result<bool, ApiError> {
        self.erase_members(self.progress.stopping.iter().cloned().collect()).await?;
        for id in self.progress.ending.clone() {
            if self.parts.workflows().read(move |store| read::size(store, id)).await? == 0 {
                self.progress.ending.remove(&id);
            }
        }
        self.has_found = false;
        Ok(self.progress.stopping.is_empty() && self.progress.ending.is_empty())
    }

    pub(super) async fn run(&mut self) -> Result<(), ApiError> {
        if self.progress.passes <= OPEN_PASSES_MAX {
            self.progress.cutoff = self.now();
        }
        if self.filter.states().is_none() {
            self.schedules().await?;
            self.streams().await?;
        }
        let mut members = self.jobs().await?;
        self.workflows(&members).await?;
        while let Some((_, jobs)) = members.pop_first().filter(|_| self.erasure.is_some()) {
            self.erase_members(jobs.into_iter().map(|(_, queue, id)| (queue, id)).collect()).await?;
        }
        Ok(())
    }

    /// Returns the test for whether a job has arrived in time. One from the future was enqueued while the
    /// clock was wrong.
    fn is_early(&self) -> impl Fn(&JobView) -> bool + use<> {
        let (cutoff, clock) = (self.progress.cutoff, self.parts.clock.clone());
        move |job| job.enqueued_at <= cutoff || job.enqueued_at > clock.now().wall
    }

    /// Deletes the schedules of which every job matches.
    async fn schedules(&mut self) -> Result<(), ApiError> {
        let now = self.now();
        for schedule in self.parts.schedules.list().await? {
            let mut jobs = schedule.spec.jobs(now).into_iter().peekable();
            if jobs.peek().is_none()
                || !jobs.all(|(queue, job)| matches_spec(&self.filter, &queue, job, now, now))
            {
                continue;
            }
            if self.erasure.is_some() {
                unless_gone(self.parts.schedules.delete(&schedule.spec.name).await)?;
            }
            self.progress.counts.schedules += 1;
        }
        Ok(())
    }

    async fn streams(&mut self) -> Result<(), ApiError> {
        let router = &self.parts.router;
        let names: Vec<_> =
            router.with_table(|table| table.streams().map(|(name, _)| name.clone()).collect());
        for name in names {
            if !self.filter.may_take_queue(&name) {
                continue;
            }
            let (filter, is_early, now) = (Arc::clone(&self.filter), self.is_early(), self.now());
            let is_selected = move |message: &JobView| filter.matches(message, now) && is_early(message);
            let count = &mut self.progress.counts.messages;
            router.erase_messages(&name, Arc::new(is_selected), self.erasure.is_some(), count).await?;
        }
        Ok(())
    }

    /// Erases the matching jobs that belong to no workflow, and returns the others.
    async fn jobs(&mut self) -> Result<Members, ApiError> {
        let (filter, is_early) = (Arc::clone(&self.filter), self.is_early());
        let (mut pages, mut members, mut collected) = (self.parts.registry.pages(&filter), Members::new(), 0);
        // The filter may name a stream, or a queue that has been deleted.
        while let Some(page) = unless_gone(pages.next(self.now()).await)?.flatten() {
            let mut others = Vec::new();
            for job in page.jobs.into_iter().filter(&is_early) {
                self.progress.counts.jobs += u64::from(self.erasure.is_none());
                match job.meta.run.membership {
                    Some(_) if collected == MEMBERS_MAX => {}
                    Some(of) => {
                        members.entry(of.workflow).or_default().push((of, job.queue, job.id));
                        collected += 1;
                    }
                    None => others.push(job),
                }
            }
            if self.erasure.is_some() {
                self.erase_selected(others).await?;
            }
        }
        Ok(members)
    }

    async fn workflows(&mut self, members: &Members) -> Result<(), ApiError> {
        let mut after = None;
        loop {
            let (filter, now, workflows) = (Arc::clone(&self.filter), self.now(), self.parts.workflows());
            let reading = workflows.read(move |store| {
                let with_matches = |it| matching_members(store, &it, &filter, now).map(|found| (it, found));
                page(store, after)?.into_iter().map(with_matches).collect::<Result<Vec<_>, _>>()
            });
            let found = reading.await?;
            let Some((last, _)) = found.last() else { return Ok(()) };
            after = Some(last.id());
            for (workflow, mut matching) in found {
                matching.extend(members.get(&workflow.id()).into_iter().flatten().map(|(of, ..)| *of));
                matching.sort_unstable_by_key(|of| (of.node, of.member));
                matching.dedup();
                self.workflow(&workflow, &matching).await?;
            }
        }
    }

    /// Erases a workflow if all its jobs match, and otherwise only what it stores about those.
    async fn workflow(&mut self, workflow: &Workflow, matching: &[Membership]) -> Result<(), ApiError> {
        let (id, workflows) = (workflow.id(), self.parts.workflows());
        if workflow.is_erased() && self.erasure.is_some() {
            self.has_found = true;
            self.progress.ending.insert(id);
            return Ok(());
        }
        let is_late = workflow.started_at() > self.progress.cutoff && workflow.started_at() <= self.now();
        if matching.is_empty() || is_late {
            return Ok(());
        }
        let is_whole = matching.len() as u64 >= workflow.member_count();
        match self.erasure {
            None if is_whole => self.progress.counts.workflows += 1,
            None => self.progress.counts.shared_workflows += 1,
            // A parent that does not find its children would start them again.
            Some(_) if is_whole && !workflows.is_needed_by_parent(workflow).await? => {
                self.erase_workflow(workflow).await?;
            }
            Some(erasure) => {
                // Nothing would lead to the workflow after a crash.
                if self.progress.shared.insert(id) && self.progress.shared.len() <= SHARED_NAMED_MAX {
                    let records = self.parts.bulks.erasures.select(|record| record.view.id == erasure);
                    super::save_erasures(self.parts, records, |it| self.progress.show_in(&mut it.view))
                        .await?;
                }
                workflows.forget(matching).await?;
                self.has_found = true;
            }
        }
        Ok(())
    }
}

/// Turns the error for something that no longer exists into `None`.
pub(super) fn unless_gone<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(error) if error.code == ErrorCode::NotFound => Ok(None),
        result => result.map(Some),
    }
}
