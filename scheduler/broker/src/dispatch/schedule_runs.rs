//! Follows the runs of schedules to their end. They are looked up from outside, so that other jobs pay
//! nothing for it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use windlass_core::access::Grant;
use windlass_core::requests::ops::{FollowedJob, LastRuns, RunList};
use windlass_core::requests::{ApiError, ErrorCode, JobView};
use windlass_core::schedule::{HEADER_SCHEDULE, Run, RunState, ScheduleRun};
use windlass_core::workflow::DELETED_ERROR;

use super::DispatcherParts;
use crate::background::Next;
use crate::mutex::lock;
use crate::queue::{unreadable, unwritten};
use crate::schedules::runs::{StoredRun, read_runs};

/// The shortest pause between two rounds of lookups.
const PAUSE: Duration = Duration::from_secs(1);
/// A pause lasts this many times as long as the round before it, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(30);
const DELETIONS_PAUSE: Duration = Duration::from_millis(20);
const BATCH_RUNS_MAX: usize = 100;
/// The number of longest-running jobs of a queue among which running runs are looked for.
const RUNNING_JOBS_MAX: usize = 100;
/// The numbers of last events to read, until they fit into one page.
const OUTPUT_EVENTS: [u64; 3] = [100, 10, 1];

fn mark_gone(stored: &mut StoredRun) {
    stored.is_gone = true;
    if stored.run.state.is_open() {
        stored.run.state = if stored.run.error.is_some() { RunState::Failed } else { RunState::Unknown };
    }
}

pub(super) fn may_see(grant: &Grant, run: &ScheduleRun) -> bool {
    run.queues.iter().all(|queue| grant.covers(queue))
}

impl DispatcherParts {
    /// Starts the task that follows the runs.
    pub fn keep_following_runs(self: &Arc<Self>) {
        let parts = Arc::downgrade(self);
        self.registry.background().repeat("record the runs of schedules", async move || {
            let Some(parts) = parts.upgrade() else { return Ok(Next::Never) };
            let (runs, start) = (Arc::clone(&parts.schedules.runs), Instant::now());
            let run_deleted = Arc::clone(&parts.registry.notices().run_deleted);
            forget_deleted_runs(&parts).await?;
            let is_idle = parts.follow_runs().await? == 0;
            let pause = (start.elapsed() * PAUSE_FACTOR).clamp(PAUSE, PAUSE_MAX);
            Ok(Next::after(async move {
                let due = async {
                    if is_idle {
                        runs.added.notified().await;
                    }
                    sleep(pause).await;
                };
                tokio::select! {
                    () = due => {}
                    // The short pause gathers the jobs of a bulk deletion.
                    () = run_deleted.notified() => sleep(DELETIONS_PAUSE).await,
                }
            }))
        });
    }

    /// Looks up the runs that can still change, stores the changes, and returns the number of these runs.
    pub async fn follow_runs(&self) -> Result<usize, ApiError> {
        let _following = self.schedules.runs.following.lock().await;
        let (runs, mut failure) = (self.schedules.runs.unsettled(), None);
        for batch in runs.chunks(BATCH_RUNS_MAX) {
            let (mut writes, mut changed) = (Vec::new(), Vec::new());
            for stored in batch {
                match self.follow_run(stored).await {
                    // The stored record keeps the output of a dead job whose retention has ended.
                    Ok(Some(new)) if new.is_gone && stored.run.error.is_some() => {
                        self.schedules.runs.settle(new);
                    }
                    Ok(Some(new)) => {
                        writes.extend(self.schedules.runs.record(new.clone()));
                        changed.push(new);
                    }
                    Ok(None) => {}
                    Err(error) => failure = Some(error),
                }
            }
            if !writes.is_empty() {
                self.writer.write(writes, true).await.map_err(unwritten)?;
            }
            changed.into_iter().for_each(|run| self.schedules.runs.settle(run));
        }
        failure.map_or(Ok(runs.len()), Err)
    }

    async fn follow_run(&self, old: &StoredRun) -> Result<Option<StoredRun>, ApiError> {
        let mut new = old.clone();
        match self.look_up(&mut new.run).await {
            Err(error) if error.code == ErrorCode::NotFound => {
                mark_gone(&mut new);
            }
            Err(error) => return Err(error),
            Ok(_) if new.run == old.run && !old.is_unsaved => return Ok(None),
            Ok(Some(job)) => new.run.set_output(&job, &self.emitted_text(&job).await?),
            Ok(None) => {}
        }
        Ok(Some(new))
    }

    async fn look_up(&self, run: &mut ScheduleRun) -> Result<Option<JobView>, ApiError> {
        let (Some(id), Some(queue)) = (run.job, run.queues.first()) else {
            let workflow = self.workflows().find(run.workflow.as_deref().unwrap_or_default()).await?;
            run.follow_workflow(&workflow.summary());
            return Ok(None);
        };
        let job = self.queue(queue)?.job(id).await?;
        let job = job.ok_or_else(|| ApiError::new(ErrorCode::NotFound, "the job was deleted"))?;
        run.follow_job(&job);
        Ok(Some(*job))
    }

    async fn emitted_text(&self, job: &JobView) -> Result<String, ApiError> {
        for count in
            OUTPUT_EVENTS.into_iter().filter(|_| job.meta.run.output.is_some() && job.state.is_final())
        {
            let mut position = FollowedJob::new(job.id, Some(job.queue.clone()), 0);
            position.last = Some(count);
            let page = self.follow_jobs(&Grant::ALL, position.into()).await?.single()?.unwrap_or_default();
            if !page.more {
                return Ok(page.into_text());
            }
        }
        Ok(String::new())
    }

    pub(super) async fn list_runs(&self, grant: &Grant, name: String) -> Result<RunList, ApiError> {
        self.schedules.get(&name).await?;
        forget_deleted_runs(self).await?;
        let mut runs = self.schedules.runs.of(&name);
        let mut running = running_runs(self, runs.iter().map(|it| &it.run)).await;
        running.retain(|(schedule, _)| *schedule == name);
        let reading = self.writer.read(move |store| {
            read_runs(store, Some(&name), |stored| {
                if let Some(kept) =
                    runs.iter_mut().find(|it| it.run.job.is_some() && it.run.job == stored.run.job)
                {
                    kept.run.output = stored.run.output;
                }
            })?;
            Ok(runs)
        });
        let mut list = RunList::default();
        list.runs.extend(reading.await.map_err(unreadable)?.into_iter().rev().map(|it| it.run));
        for (_, run) in running {
            match list.runs.iter_mut().find(|known| known.job == run.job) {
                Some(known) => known.state = run.state,
                None => list.runs.insert(list.runs.partition_point(|it| it.fired_at > run.fired_at), run),
            }
        }
        list.runs.retain(|run| may_see(grant, run));
        Ok(list)
    }
}

/// Returns the runs that are running in the queues of `known`, with their schedules, longest running first.
/// Behind a backlog, they are older than all runs that are kept.
async fn running_runs(
    parts: &DispatcherParts,
    known: impl Iterator<Item = &ScheduleRun>,
) -> Vec<(String, ScheduleRun)> {
    let names = BTreeSet::from_iter(known.filter(|run| run.job.is_some()).flat_map(|run| &run.queues));
    let queues = Vec::from_iter(names.into_iter().filter_map(|name| parts.registry.find(name)));
    let reads = queues.iter().map(|queue| queue.read(|it, _| it.longest_running(None, RUNNING_JOBS_MAX)));
    let run_of = |job: JobView| {
        let mut run =
            ScheduleRun::new(Run::Job { queue: job.queue.clone(), id: job.id }, Vec::new(), job.enqueued_at);
        run.follow_job(&job);
        Some((job.header(HEADER_SCHEDULE)?.to_owned(), run))
    };
    join_all(reads).await.into_iter().flatten().flatten().filter_map(run_of).collect()
}

pub(super) async fn last_runs(parts: &DispatcherParts, grant: &Grant) -> LastRuns {
    let mut last = LastRuns::default();
    last.runs = parts.schedules.runs.last(|run| may_see(grant, run));
    last.open = parts.schedules.runs.open(|run| may_see(grant, run));
    for (schedule, run) in running_runs(parts, last.open.values()).await.into_iter().rev() {
        last.open.entry(schedule).and_modify(|open| *open = run);
    }
    last
}

/// Drops the errors and the output of the runs whose jobs have been deleted on request.
pub(super) async fn forget_deleted_runs(parts: &DispatcherParts) -> Result<(), ApiError> {
    let deleted = &parts.registry.notices().deleted_runs;
    let ids = lock(deleted).clone();
    if !ids.is_empty() {
        forget_runs(parts, |run| run.job.is_some_and(|id| ids.contains(&id))).await?;
        lock(deleted).retain(|id| !ids.contains(id));
    }
    Ok(())
}

/// Drops the errors and the output of the selected runs. Their states and times stay.
pub(super) async fn forget_runs(
    parts: &DispatcherParts,
    is_selected: impl Fn(&ScheduleRun) -> bool,
) -> Result<(), ApiError> {
    let _following = parts.schedules.runs.following.lock().await;
    for batch in parts.schedules.runs.all(is_selected).chunks_mut(BATCH_RUNS_MAX) {
        for stored in &mut *batch {
            // The copy in memory has no output.
            stored.run.error.iter_mut().for_each(|error| DELETED_ERROR.clone_into(error));
            mark_gone(stored);
        }
        let writes = batch.iter().filter_map(|stored| parts.schedules.runs.record(stored.clone())).collect();
        parts.writer.write(writes, true).await.map_err(unwritten)?;
        batch.iter().for_each(|stored| parts.schedules.runs.settle(stored.clone()));
    }
    Ok(())
}
