//! Answers the requests for searches and failures. The number of dead and retrying jobs of a failure comes
//! from a scan of the jobs themselves, so it is right after a crash too. Its attempts come from the history.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use windlass_core::access::Grant;
use windlass_core::failure::Cause;
use windlass_core::filter::{Filter, quote};
use windlass_core::id::QueueName;
use windlass_core::job::HEADER_SCHEDULE;
use windlass_core::requests::{
    ApiError, ErrorCode, FailureId, FailureList, FailureQuery, FailureSeries, FailureView, JobSummary,
    SeriesQuery, SummaryQuery,
};
use windlass_core::requests::{AttemptView, SeriesView};
use windlass_core::series::{DAY_MS, HOUR_MS, Tier};

use super::DispatcherParts;
use crate::queue::{FailedJobs, JobRef, ScanContext, ScanRequest, Tally};

/// How long a response waits for the texts of its errors. The most frequent are read first.
const ERRORS_TIME_MAX: Duration = Duration::from_secs(1);

/// Selects the jobs that are counted by failure.
const FAILED: &str = "state:dead,retrying";

impl DispatcherParts {
    pub(super) async fn summarize(&self, grant: &Grant, query: SummaryQuery) -> Result<JobSummary, ApiError> {
        let request = ScanRequest {
            filter: query.filter,
            visible_queues: grant.queues.clone(),
            cursor: query.cursor,
            skips_temporary: query.skip_temporary,
            counts_failures: false,
        };
        let is_temporary = |queue: &_| self.router.is_temporary(queue);
        let (now, actions) = (self.clock.now(), self.audit.entries());
        let context = ScanContext { now, within_ms: query.within_ms, actions, is_temporary: &is_temporary };
        let mut summary = self.registry.summarize(request, context).await?;
        self.name_workers(&mut summary.jobs).await;
        Ok(summary)
    }

    async fn failed_jobs(&self, grant: &Grant, query: &FailureQuery) -> Result<Tally, ApiError> {
        let queue = query.queue.as_ref().map(|queue| format!(" queue:{}", quote(queue.as_str())));
        let request = ScanRequest {
            filter: format!("{FAILED}{}", queue.unwrap_or_default()),
            visible_queues: grant.queues.clone(),
            counts_failures: true,
            ..ScanRequest::default()
        };
        let (now, actions) = (self.clock.now(), self.audit.entries());
        let context = ScanContext { now, within_ms: query.within_ms, actions, is_temporary: &|_| false };
        self.registry.tally(request, context).await
    }

    pub(super) async fn failures(&self, grant: &Grant, query: FailureQuery) -> Result<FailureList, ApiError> {
        let of_range =
            SeriesQuery { queue: query.queue.clone(), range_ms: query.range_ms, ..SeriesQuery::default() };
        let of_day = SeriesQuery { range_ms: Some(DAY_MS + HOUR_MS), ..of_range.clone() };
        let of_hours = SeriesQuery { range_ms: Some(Tier::STORED[0].range_ms_max), ..of_range.clone() };
        let (range, day, hours, tally) = tokio::try_join!(
            self.series(grant, SeriesQuery { compare: true, ..of_range }),
            self.series(grant, of_day),
            self.series(grant, of_hours),
            self.failed_jobs(grant, &query),
        )?;
        self.history.series.load_last_failures(&self.writer).await;
        let mut failures: BTreeMap<FailureId, FailureView> = BTreeMap::new();
        let mut newest: Vec<JobRef> = Vec::new();
        for (cause, jobs) in &tally.failures {
            let id = cause.id();
            if query.id == Some(id) {
                newest.extend(jobs.listed().cloned());
            }
            failures.insert(id, view_of(cause.clone(), jobs));
        }
        range.failures.into_iter().for_each(|seen| add_attempts(&mut failures, seen));
        // After a restart only the stored rows know the time. Those of the last hours cover a minute each.
        for seen in hours.failures {
            failures.entry(seen.id).and_modify(|failure| failure.last_at = failure.last_at.max(seen.last_at));
        }
        for (id, failure) in &mut failures {
            let last = self.history.series.last_failures(*id, &failure.queues);
            failure.last_at = last.into_iter().map(|(at, ..)| at).fold(failure.last_at, Ord::max);
            [failure.dead, failure.retrying] =
                tally.unlisted_counts(*id).unwrap_or([failure.dead, failure.retrying]);
        }
        // The rows of a day cover a quarter of an hour each, so "new" lasts for up to 75 minutes.
        let new_since = self.clock.now().wall.0.saturating_sub(HOUR_MS + day.step_ms);
        for seen in day.failures {
            failures.entry(seen.id).and_modify(|failure| failure.new = seen.first_at.0 > new_since);
        }
        let mut failures: Vec<_> =
            failures.into_values().filter(|failure| query.id.is_none_or(|id| id == failure.id)).collect();
        failures.sort_by_key(|failure| {
            Reverse((failure.dead + failure.retrying, failure.attempts, failure.last_at))
        });
        read_errors(self, failures.iter_mut().map(|it| (it.id, &it.queues[..], &mut it.error)).collect())
            .await;
        if let Some(id) = query.id {
            match failures.first_mut() {
                Some(failure) => failure.jobs = self.jobs_of_failure(id, &newest).await?,
                None if tally.progress.complete => return Err(no_failure(id)),
                None => {}
            }
        }
        Ok(FailureList {
            failures,
            unlisted_jobs: tally.unlisted_jobs,
            range_ms: range.range_ms,
            total: range.total,
            previous: range.previous,
            scan: tally.progress,
        })
    }

    async fn jobs_of_failure(
        &self,
        id: FailureId,
        found: &[JobRef],
    ) -> Result<Vec<windlass_core::requests::JobView>, ApiError> {
        let filter = Filter::parse(&format!("{FAILED} failure:{id}")).expect("the filter has no user input");
        let (mut jobs, _) = self.registry.current_views(found, &filter, self.clock.now().wall).await?;
        self.name_workers(&mut jobs).await;
        Ok(jobs)
    }
}

fn view_of(cause: Cause, jobs: &FailedJobs) -> FailureView {
    FailureView {
        id: cause.id(),
        kind: cause.kind,
        error: cause.error,
        queues: jobs.queues.iter().cloned().collect(),
        dead: jobs.dead,
        retrying: jobs.retrying,
        attempts: 0,
        trend: Vec::new(),
        last_at: jobs.last_at(),
        new: false,
        jobs: Vec::new(),
    }
}

/// Adds what the history knows about a failure, which may have no dead or retrying jobs.
fn add_attempts(failures: &mut BTreeMap<FailureId, FailureView>, seen: FailureSeries) {
    let cause = Cause { kind: seen.kind, error: seen.error };
    let failure = failures.entry(seen.id).or_insert_with(|| view_of(cause, &FailedJobs::default()));
    (failure.attempts, failure.trend) = (seen.attempts, seen.trend);
    failure.last_at = failure.last_at.max(seen.last_at);
    failure.queues.extend(seen.queues);
    failure.queues.sort();
    failure.queues.dedup();
    failure.queues.truncate(FailureView::QUEUES_MAX);
}

fn no_failure(id: FailureId) -> ApiError {
    let text =
        format!("there is no failure {id}: it has no dead or retrying jobs, and no attempts in this range");
    ApiError::new(ErrorCode::NotFound, text)
}

pub(super) async fn series_with_errors(
    parts: &DispatcherParts,
    grant: &Grant,
    query: SeriesQuery,
) -> Result<SeriesView, ApiError> {
    let mut view = parts.series(grant, query).await?;
    if !view.failures.is_empty() {
        parts.history.series.load_last_failures(&parts.writer).await;
        read_errors(
            parts,
            view.failures.iter_mut().map(|it| (it.id, &it.queues[..], &mut it.error)).collect(),
        )
        .await;
    }
    Ok(view)
}

/// Replaces the ids that stand for errors by their texts, as far as the last jobs still have them.
async fn read_errors(parts: &DispatcherParts, mut failures: Vec<(FailureId, &[QueueName], &mut String)>) {
    failures.retain(|(id, _, error)| **error == id.as_error());
    let read = async {
        for (id, queues, error) in failures {
            for (_, queue, job) in parts.history.series.last_failures(id, queues) {
                let Some(queue) = parts.registry.find(&queue) else { continue };
                let Ok(Some(job)) = queue.job(job).await else { continue };
                let cause = |it: &AttemptView| {
                    Cause::new(&job.kind, &it.error).in_schedule(job.header(HEADER_SCHEDULE))
                };
                if let Some(cause) = job.attempts.iter().map(cause).find(|cause| cause.id() == id) {
                    *error = cause.error;
                    break;
                }
            }
        }
    };
    let _ = tokio::time::timeout(ERRORS_TIME_MAX, read).await;
}
