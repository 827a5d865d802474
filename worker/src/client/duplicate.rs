//! Refuses an enqueue whose work would be lost if it counted as a duplicate.

use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, PAYLOAD_DIGEST};
use windlass_core::requests::{Enqueued, ops};
use windlass_core::unique::HEADER as UNIQUE;

use super::Client;
use crate::error::Error;
use crate::room;
use crate::steps::threads::is_in_blocking_work;

/// Returns a copy of a job whose id may come from an idempotency key.
pub(super) fn keyed(job: &JobSpec) -> Option<Box<JobSpec>> {
    job.id.filter(JobId::is_derived).map(|_| Box::new(job.clone()))
}

pub(super) fn has_unique_key(job: &JobSpec) -> bool {
    job.options.as_ref().is_some_and(|options| options.headers.iter().any(|(name, _)| name == UNIQUE))
}

impl Client {
    /// A retry of a handler may compute another payload for the same idempotency key.
    fn is_in_handler(&self) -> bool {
        room::is_in_handler() || self.job.strong_count() > 0 || is_in_blocking_work()
    }

    /// Makes the server take a handler's row or message as a duplicate, whatever its payload is.
    pub(crate) fn allow_other_payload(client: Option<&Client>, job: &mut JobSpec) {
        if job.id.is_some_and(|id| id.is_derived())
            && client.map_or_else(room::is_in_handler, Client::is_in_handler)
        {
            job.options_mut().headers.push((PAYLOAD_DIGEST.to_owned(), "*".to_owned()));
        }
    }

    /// Fails if the running job is the duplicate of a job with a unique key that its handler has enqueued.
    pub(super) fn check_not_own(&self, has_unique_key: bool, answer: Enqueued) -> Result<Enqueued, Error> {
        let own = || self.job.upgrade().map(|job| job.delivery.id).or_else(room::current_job);
        if answer.duplicate && has_unique_key && own() == Some(answer.id) {
            let text = "the running job holds this unique key itself, so the new job would be dropped; use \
                        `unique_rerun`, `Unique::until_start` or another unique key";
            return Err(Error::Invalid(text.to_owned()));
        }
        Ok(answer)
    }

    /// Fails if `answer` says that a [`keyed`] job exists in `member`, but with another kind or payload.
    pub(super) async fn check_duplicate(
        &self,
        member: &Client,
        queue: &QueueName,
        job: &JobSpec,
        answer: Enqueued,
    ) -> Result<Enqueued, Error> {
        let id = answer.id;
        if !answer.duplicate || job.id != Some(id) {
            return Ok(answer);
        }
        let request = ops::GetJob { id, queue: Some(queue.clone()) };
        // The server has confirmed a duplicate, so a failed comparison does not fail the enqueue.
        let Ok(known) = Box::pin(member.call_with_retries(request)).await else {
            return Ok(answer);
        };
        match known.kind_other_than(&job.kind) {
            Some(other) => Err(Error::IdempotencyKeyReused { id, other_kind: other.to_owned() }),
            None if !self.is_in_handler() && known.has_other_payload_than(job) => {
                Err(Error::OtherPayload { id })
            }
            None => Ok(answer),
        }
    }
}
