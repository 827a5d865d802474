//! Refuses messages whose idempotency key was used for other content. They would be dropped as repetitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobSpec;
use windlass_core::queue::{Queue, is_id_expired, read};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::stream::{StreamNo, keyed_request_id, request_id};

use super::{Router, Targets};
use crate::queue::{QueueHandle, unreadable};

/// Maximum number of queues that are searched for an earlier version of one message.
const COMPARED_QUEUES_MAX: usize = 8;

/// How a message is compared with an earlier one that has its id.
#[derive(Clone, Copy)]
pub(super) enum Comparison {
    /// It is not compared, because no publisher waits for the result.
    None,
    /// Like a job, if a library has derived the id from an idempotency key.
    Payload,
    /// Exactly, as a part of a request with an `Idempotency-Key`, which streams know by this id.
    Request(Option<JobId>),
}

/// The messages with idempotency keys, and their destinations.
#[derive(Default)]
pub(super) struct KeyedMessages {
    /// The id by which streams know the request, if it has an `Idempotency-Key`.
    request: Option<JobId>,
    contents: HashMap<JobId, JobSpec>,
    queues: BTreeMap<QueueName, (QueueHandle, Vec<JobId>)>,
    streams: BTreeSet<StreamNo>,
}

impl KeyedMessages {
    pub(super) fn add(&mut self, job: &JobSpec, targets: &Targets, comparison: Comparison) {
        match comparison {
            Comparison::Request(request) => {
                self.request = request;
                self.streams.extend(&targets.streams);
            }
            Comparison::Payload if job.id.is_some_and(|id| id.is_derived()) => {}
            Comparison::Payload | Comparison::None => return,
        }
        // The payload of a unique job may have been replaced since.
        let Some(id) = job.id.filter(|_| job.unique().is_none()) else { return };
        self.contents.insert(id, job.clone());
        for (queue, _) in targets.queues.iter().take(COMPARED_QUEUES_MAX) {
            self.queues.entry(queue.name().clone()).or_insert_with(|| (queue.clone(), Vec::new())).1.push(id);
        }
    }

    /// Compares the messages with those that their queues still have, and that their streams remember.
    ///
    /// # Errors
    /// Returns `Conflict` if one differs, `Busy`, or the store's error.
    pub(super) async fn compare(mut self, router: &Router) -> Result<(), ApiError> {
        for (queue, mut ids) in self.queues.into_values() {
            ids.retain(|id| self.contents.contains_key(id));
            let count = ids.len();
            let taken = taken_ids(router, &queue, ids).await?;
            let has_new = taken.len() < count;
            for id in taken {
                let Some(known) = queue.job(id).await? else { continue };
                // Without its content, only the other messages show that this is not the same batch.
                let differs = match known.has_details() {
                    true => self.contents.remove(&id).is_some_and(|sent| match self.request {
                        Some(_) => (sent.kind, sent.payload) != (known.kind, known.payload),
                        None => known.has_other_payload_than(&sent),
                    }),
                    false => has_new && self.request.is_some(),
                };
                if differs {
                    return Err(reused_key(&format!("a different message ({id})")));
                }
            }
        }
        let Some(request) = self.request else { return Ok(()) };
        let now = router.clock().now().wall;
        let is_reused =
            |stream| router.inner.streams.with_logs(|logs| logs.is_key_reused(stream, request, now));
        if self.streams.into_iter().any(is_reused) {
            Err(reused_key("a different message or batch"))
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

/// Returns those of `ids` that the queue would treat as duplicates.
async fn taken_ids(router: &Router, queue: &QueueHandle, ids: Vec<JobId>) -> Result<Vec<JobId>, ApiError> {
    let in_memory = move |queue: &Queue, _| {
        let lookups = queue.suspects(ids.iter().copied());
        (Vec::from_iter(ids.into_iter().filter(|id| queue.holds(id) && !is_id_expired(queue, id))), lookups)
    };
    let (mut taken, lookups) = queue.read(in_memory).await?;
    if !lookups.is_empty() {
        let no = queue.keys_no();
        let reading = router.inner.writer.read(move |store| read::known(store, no, &lookups));
        let known = reading.await.map_err(unreadable)?.into_iter();
        taken.extend(known.filter(|it| it.place.as_archived().is_none()).map(|it| it.id));
    }
    Ok(taken)
}

fn reused_key(earlier: &str) -> ApiError {
    let text = format!("the idempotency key was already used for {earlier}; use a new key");
    ApiError::new(ErrorCode::Conflict, text)
}
