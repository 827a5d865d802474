//! Refuses messages whose idempotency key was used for other content. They would be dropped as repetitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{Job, JobSpec, Payload};
use windlass_core::queue::Queue;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::stream::StreamNo;

use super::{Router, Targets};
use crate::queue::QueueHandle;

/// Maximum number of queues that are searched for an earlier version of one message.
const COMPARED_QUEUES_MAX: usize = 8;

/// The messages of a request with an idempotency key, and their destinations.
#[derive(Default)]
pub(super) struct KeyedMessages {
    /// The id by which streams know the request.
    request: Option<JobId>,
    contents: HashMap<JobId, (String, Payload)>,
    queues: BTreeMap<QueueName, (QueueHandle, Vec<JobId>)>,
    streams: BTreeSet<StreamNo>,
}

impl KeyedMessages {
    pub(super) fn add(&mut self, job: &JobSpec, targets: &Targets, request: Option<JobId>) {
        // The payload of a unique job may have been replaced since.
        let Some(id) = job.id.filter(|_| job.unique().is_none()) else { return };
        self.request = request;
        self.contents.insert(id, (job.kind.clone(), job.payload.clone()));
        self.streams.extend(&targets.streams);
        for (queue, _) in targets.queues.iter().take(COMPARED_QUEUES_MAX) {
            self.queues.entry(queue.name().clone()).or_insert_with(|| (queue.clone(), Vec::new())).1.push(id);
        }
    }

    /// Compares the messages with those that their queues and streams still have. The request has `count`
    /// messages.
    ///
    /// # Errors
    /// Returns `Conflict` if one differs, `Busy`, or the store's error.
    pub(super) async fn compare(mut self, router: &Router, count: usize) -> Result<(), ApiError> {
        let Some(request) = self.request else { return Ok(()) };
        for (queue, mut ids) in self.queues.into_values() {
            ids.retain(|id| self.contents.contains_key(id));
            let maybe_known = move |queue: &Queue, _| {
                ids.retain(|id| queue.holds(id) || queue.may_store(id));
                ids
            };
            for id in queue.read(maybe_known).await? {
                if let Some(known) = queue.job(id).await?.filter(|known| known.has_details())
                    && self.contents.remove(&id).is_some_and(|sent| sent != (known.kind, known.payload))
                {
                    return Err(reused_key(id));
                }
            }
        }
        if self.contents.is_empty() {
            return Ok(());
        }
        let contents = Arc::new(self.contents);
        for stream in self.streams {
            let contents = Arc::clone(&contents);
            let differs = move |known: &Job| {
                let sent = contents.get(&known.id);
                sent.is_some_and(|(kind, payload)| *kind != known.kind || *payload != known.payload)
            };
            if let Some(id) = router.find_in_known_request(stream, (request, count), differs).await? {
                return Err(reused_key(id));
            }
        }
        Ok(())
    }
}

fn reused_key(id: JobId) -> ApiError {
    let text = format!("the Idempotency-Key was already used for a different message ({id}); use a new key");
    ApiError::new(ErrorCode::Conflict, text)
}
