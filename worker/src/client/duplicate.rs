//! Refuses an idempotency key that a job of another kind has used, and warns about other reuses of a key or
//! id.

use std::sync::atomic::Ordering;

use tokio::runtime::Handle;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{Enqueued, JobAct, JobView, Response};
use windlass_core::unique::Unique;

use super::{Client, LOOKUP_TIMEOUT};
use crate::error::Error;
use crate::log;

/// A job that was enqueued with an id chosen by the caller.
pub(super) struct ExpectedJob {
    pub(super) queue: QueueName,
    id: JobId,
    kind: String,
    payload: Payload,
}

impl ExpectedJob {
    /// Returns `None` if the caller did not set a job id, because no comparison is needed then. The client
    /// generates a fresh id, so a duplicate can only be a resend of the same job.
    pub(super) fn of(queue: &QueueName, job: &JobSpec) -> Option<ExpectedJob> {
        let id = job.id?;
        Some(ExpectedJob { queue: queue.clone(), id, kind: job.kind.clone(), payload: job.payload.clone() })
    }

    fn is_like(&self, known: &JobView) -> bool {
        // Assume that the jobs match if they cannot be compared. There are two such cases: the existing job
        // ended so long ago that the server keeps only its id, or the existing job has a unique key, so a
        // later enqueue may have replaced its payload.
        !known.has_details()
            || Unique::of(&known.headers).is_some()
            || self.kind == known.kind && is_same(&self.payload, &known.payload)
    }
}

fn is_same(one: &Payload, other: &Payload) -> bool {
    let value = |payload: &Payload| serde_json::from_slice::<serde_json::Value>(&payload.data).ok();
    one.mime() == other.mime()
        && (one.data == other.data
            // Compare the parsed JSON, because object keys can be serialised in any order.
            || one.is_json() && value(one).is_some_and(|one| Some(one) == value(other)))
}

/// Returns the id and the kind of a job whose id may come from an idempotency key.
pub(super) fn keyed(job: &JobSpec) -> Option<(JobId, String)> {
    job.id.filter(JobId::is_derived).map(|id| (id, job.kind.clone()))
}

impl Client {
    /// Fails if `answer` says that a [`keyed`] job already exists, and the existing job has another kind.
    pub(super) async fn check_kind(
        &self,
        queue: &QueueName,
        keyed: Option<&(JobId, String)>,
        answer: Enqueued,
    ) -> Result<Enqueued, Error> {
        let Some((id, kind)) = keyed.filter(|(id, _)| answer.duplicate && answer.id == *id) else {
            return Ok(answer);
        };
        let request = JobAct::Get.on(*id, Some(queue.clone()));
        let known = Box::pin(self.ask_with_retries::<Box<JobView>>(request, "enqueue")).await;
        // The server has confirmed a duplicate, so a failed comparison does not fail the enqueue.
        match known.as_ref().ok().and_then(|known| known.kind_other_than(kind)) {
            Some(other) => Err(Error::IdempotencyKeyReused { id: *id, other_kind: other.to_owned() }),
            None => Ok(answer),
        }
    }

    /// Fetches the existing job and logs a warning if it differs from `expected`. Only one such request is in
    /// flight at a time, so that enqueuing thousands of duplicates does not double the number of requests.
    pub(super) fn compare_duplicate(&self, expected: ExpectedJob) {
        // Skip the comparison if the caller is not running inside a tokio runtime.
        let Ok(runtime) = Handle::try_current() else { return };
        if self.shared.is_comparing.swap(true, Ordering::AcqRel) {
            return;
        }
        let client = self.clone();
        runtime.spawn(async move {
            let asked = client.call(JobAct::Get.on(expected.id, Some(expected.queue.clone())));
            if let Ok(Ok(Response::Job(known))) = tokio::time::timeout(LOOKUP_TIMEOUT, asked).await
                && !expected.is_like(&known)
            {
                log::warning!(
                    id = %expected.id, queue = %expected.queue, kind = expected.kind, known_kind = known.kind,
                    "the id or idempotency key belongs to a job with another kind or payload; the existing \
                     job is kept, and the new job was not stored"
                );
            }
            client.shared.is_comparing.store(false, Ordering::Release);
        });
    }
}
