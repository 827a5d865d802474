//! Asks the queues and streams of messages whether their idempotency keys were used for other content. This
//! precedes the publish, because a message reaches all its destinations or none.

use std::collections::{BTreeMap, BTreeSet};

use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobSpec;
use windlass_core::queue::NewJobs;
use windlass_core::requests::{ApiError, EnqueueOutcome};
use windlass_core::stream::{StreamNo, keyed_request_id, request_id};

use super::{Router, Targets};
use crate::queue::{Op, QueueHandle};

/// The maximum number of queues that are asked about one message. Each gets a copy of it.
const COMPARED_QUEUES_MAX: usize = 8;

/// Where the idempotency key of a message comes from.
#[derive(Clone, Copy)]
pub(super) enum KeySource {
    /// The key is not checked, because no publisher waits for the result.
    None,
    /// A library may have derived the message's id from a key.
    Library,
    /// The whole request has an `Idempotency-Key`, and streams know it by this id.
    Request(Option<JobId>),
}

/// The messages with idempotency keys, and their destinations.
#[derive(Default)]
pub(super) struct KeyedMessages {
    /// The id by which streams know the request, if it has an `Idempotency-Key`.
    request: Option<JobId>,
    queues: BTreeMap<QueueName, (QueueHandle, Vec<JobSpec>)>,
    streams: BTreeSet<StreamNo>,
}

impl KeyedMessages {
    pub(super) fn add(&mut self, job: &JobSpec, targets: &Targets, source: KeySource) {
        match source {
            KeySource::Request(request) => {
                self.request = request;
                self.streams.extend(&targets.streams);
            }
            KeySource::Library if job.id.is_some_and(|id| id.is_derived()) => {}
            KeySource::Library | KeySource::None => return,
        }
        // The payload of a unique job may have been replaced since.
        for (queue, _) in targets.queues.iter().take(COMPARED_QUEUES_MAX).filter(|_| job.unique().is_none()) {
            let new = || (queue.clone(), Vec::new());
            self.queues.entry(queue.name().clone()).or_insert_with(new).1.push(job.clone());
        }
    }

    /// Compares the messages with those that their queues still have, and that their streams remember.
    ///
    /// # Errors
    /// Returns `Conflict` if one differs, `Busy`, or the store's error.
    pub(super) async fn compare(self, router: &Router) -> Result<(), ApiError> {
        let mut same = BTreeSet::new();
        for (queue, mut jobs) in self.queues.into_values() {
            jobs.retain(|job| !same.contains(&job.id));
            let new = NewJobs { jobs, ..NewJobs::default() };
            let outcomes: Vec<EnqueueOutcome> = queue.ask(|then| Op::Compare(new, then)).await?;
            // If the content of a message is gone, only new messages show that this is not the same batch.
            let is_other_batch = self.request.is_some() && outcomes.iter().any(|it| !it.duplicate);
            for outcome in outcomes.iter().filter(|it| it.duplicate) {
                let is_reused = match &outcome.comparison {
                    Some(comparison) if self.request.is_none() => comparison.other_payload,
                    Some(_) => outcome.differs(),
                    None => is_other_batch,
                };
                if is_reused {
                    return Err(ApiError::key_reused(&format!("a different message ({})", outcome.id)));
                }
                same.extend(outcome.comparison.is_some().then_some(Some(outcome.id)));
            }
        }
        let Some(request) = self.request else { return Ok(()) };
        let now = router.clock().now().wall;
        let is_reused =
            |stream| router.inner.streams.with_logs(|logs| logs.is_key_reused(stream, request, now));
        if self.streams.into_iter().any(is_reused) {
            Err(ApiError::key_reused("a different message or batch"))
        } else {
            Ok(())
        }
    }
}

impl Router {
    /// Returns the id of a request if a stream knows it only by the ids of all its messages. Version 0.1.1
    /// has stored every request in that way.
    pub(super) fn known_by_ids(&self, messages: &[JobSpec]) -> Option<JobId> {
        request_id(messages).filter(|id| self.inner.streams.with_logs(|logs| logs.knows_request(*id)))
    }

    /// Returns the id by which streams recognise a request with an idempotency key.
    pub(super) fn keyed_request(&self, messages: &[JobSpec]) -> Option<JobId> {
        self.known_by_ids(messages).or_else(|| keyed_request_id(messages))
    }
}
