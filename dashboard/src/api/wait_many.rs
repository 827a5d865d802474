//! Handles `POST /api/v1/jobs/wait`, which waits for many jobs with one request.
//!
//! It responds within half a second after the first job has ended, with up to about 4 MiB of jobs. A
//! namespace can have 100,000 jobs awaited in this way.

use actix_web::http::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use utoipa::ToSchema;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::limits;
use windlass_protocol::limits::WAIT_JOBS_MAX;
use windlass_protocol::requests::{ApiError, ErrorCode, JobView, ops};

use super::jobs::wait_timeout;
use super::{JsonRequest, json};
use crate::problem::{HttpResult, Problem};

/// Has room for that many jobs with the longest queue names, in bytes.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Limits the jobs for which all such requests of a namespace wait together.
pub(crate) struct AwaitedJobs(Semaphore);

impl Default for AwaitedJobs {
    fn default() -> AwaitedJobs {
        AwaitedJobs(Semaphore::new(limits::WATCHERS_PER_QUEUE_MAX))
    }
}

/// The jobs to wait for.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct WaitForJobs {
    #[schema(min_items = 1, max_items = 1000)]
    jobs: Vec<AwaitedJob>,
    /// How long to wait for the first job, in milliseconds. Defaults to 30,000.
    #[schema(maximum = 600_000)]
    timeout_ms: Option<u64>,
}

/// A job to wait for.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AwaitedJob {
    id: JobId,
    /// Without it, all queues are searched.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "windlass_protocol::id::typed_queue")]
    queue: Option<QueueName>,
}

/// Some of the jobs that have ended or cannot be awaited. Both lists are empty after the timeout.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct EndedJobs {
    jobs: Vec<JobView>,
    errors: Vec<WaitError>,
}

/// A job that cannot be awaited.
#[derive(Serialize, ToSchema)]
struct WaitError {
    id: JobId,
    /// The queue, if the request named it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    queue: Option<QueueName>,
    /// The code of the error, such as `not_found` or `result_gone`.
    code: &'static str,
    detail: String,
}

pub(crate) async fn wait_for_jobs(request: JsonRequest<WaitForJobs, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, body: WaitForJobs { jobs, timeout_ms }, .. } = request;
    let timeout_ms = wait_timeout(timeout_ms)?;
    let count =
        u32::try_from(jobs.len()).ok().filter(|count| (1..=WAIT_JOBS_MAX).contains(&(*count as usize)));
    let count = count.ok_or_else(|| {
        Problem::invalid(format!("jobs must have 1 to {WAIT_JOBS_MAX} entries, not {}", jobs.len()))
    })?;
    let _places = dashboard.inner.awaited_jobs.0.try_acquire_many(count).map_err(|_| {
        let max = limits::WATCHERS_PER_QUEUE_MAX;
        ApiError::new(
            ErrorCode::Busy,
            format!("clients may wait for at most {max} jobs of a namespace at once"),
        )
    })?;
    let wanted = jobs.iter().map(|job| (job.id, job.queue.clone())).collect();
    let mut ended = EndedJobs::default();
    for (index, outcome) in dashboard.call(ops::WaitJobs { jobs: wanted, timeout_ms }).await? {
        let (code, detail) = match outcome {
            Ok(job) => {
                let Some(Problem { code, detail, .. }) = job.lost_result().map(Problem::result_gone) else {
                    ended.jobs.push(*job);
                    continue;
                };
                (code, detail)
            }
            Err(error) => (error.code.name(), error.message),
        };
        let AwaitedJob { id, queue } = &jobs[index as usize];
        ended.errors.push(WaitError { id: *id, queue: queue.clone(), code, detail });
    }
    Ok(json(StatusCode::OK, &ended))
}
