//! Publishes messages for callers that wait for the result: HTTP, the native protocol, schedules and
//! outboxes.

use windlass_core::id::JobId;
use windlass_core::job::JobSpec;
use windlass_core::limits;
use windlass_core::queue::{Length, Origin};
use windlass_core::requests::{
    ApiError, ErrorCode, Publish, Published, ROUTING_KEY_BYTES_MAX, TOPIC_EXCHANGE,
};
use windlass_core::store::{Space, Write};
use windlass_core::time::Timestamp;
use windlass_core::transfer::JobCopy;

use super::keyed_messages::{KeySource, KeyedMessages};
use super::publish_many::has_key;
use super::{CopyFor, MessageFacts, Outgoing, QueueSettings, Recipient, Router, Targets, with_permits};
use crate::dropped::DropReason;
use crate::mutex::lock;
use crate::queue::{Permit, QueueHandle, busy, store_full};

/// The cause that is logged for a message without a matching binding.
const NO_QUEUE: &str = "no queue matches";

/// The reason under which a refused message is counted, and the error for its publisher.
pub(super) type Refused = (DropReason, ApiError);

fn invalid(text: String) -> ApiError {
    ApiError::new(ErrorCode::Invalid, text)
}

fn check_length(what: &str, text: &str) -> Result<(), ApiError> {
    if text.len() <= ROUTING_KEY_BYTES_MAX {
        return Ok(());
    }
    Err(invalid(format!("the {what} is {} bytes long, but the limit is {ROUTING_KEY_BYTES_MAX}", text.len())))
}

/// Returns the error for a message that must be routed, but matches no binding.
pub(super) fn no_destination(exchange: &str, routing_key: &str) -> ApiError {
    let text = format!(
        "no queue is bound to the exchange {exchange} for the routing key \
         {routing_key:?}; run `windlass exchange list` to see the bindings"
    );
    ApiError::new(ErrorCode::NotFound, text)
}

/// Checks everything about a message that does not depend on its destinations.
pub(super) fn check_message(job: &JobSpec, now: Timestamp) -> Result<(), Refused> {
    let (_, routing_key) = job.destination().unwrap_or_default();
    check_length("routing key", routing_key).map_err(|error| (DropReason::Invalid, error))?;
    job.validate(now).map_err(|error| {
        let is_large = job.payload.data.len() > limits::PAYLOAD_BYTES_MAX;
        (if is_large { DropReason::TooLarge } else { DropReason::Invalid }, invalid(error.0))
    })
}

impl Router {
    /// Publishes a message. A relative expiry must already have been converted to an absolute time.
    ///
    /// # Errors
    /// Returns `Invalid` for an invalid message, `NotFound` if the exchange is unknown or `must_route` is set
    /// and no queue matches, `Conflict` for a reused idempotency key, `Busy`, or the error of the store or of
    /// [`check_quota`](Router::check_quota). After an error no queue has the message, unless the store itself
    /// has failed.
    pub(crate) async fn publish_message(&self, message: Publish) -> Result<Published, ApiError> {
        let Publish { exchange, routing_key, mut job, must_route } = message;
        let exchange = exchange.as_deref().unwrap_or(TOPIC_EXCHANGE);
        job.publish_to(exchange, &routing_key);
        let is_compared = has_key(std::slice::from_ref(&job));
        job.meta_mut().envelope.compare = None;
        // No client can repeat an id that the server generates, so streams need not remember it.
        let request = if is_compared { self.keyed_request(std::slice::from_ref(&job)) } else { job.id };
        let id = *job.id.get_or_insert_with(|| JobId::v7(self.inner.clock.now().wall, self.inner.rng.u128()));
        let source = if is_compared { KeySource::Request(request) } else { KeySource::Library };
        let queues = self.publish_counted(&job, request, Vec::new(), source).await?;
        if queues == 0 && must_route {
            return Err(no_destination(exchange, &routing_key));
        }
        Ok(Published { id, queues })
    }

    /// Checks whether a job can be published to its destination, if it has one.
    ///
    /// # Errors
    /// Returns `Invalid` for a bad destination, or `NotFound` for an unknown exchange.
    pub(crate) fn check_destination(&self, job: &JobSpec) -> Result<(), ApiError> {
        let Some((exchange, routing_key)) = job.destination() else { return Ok(()) };
        check_length("routing key", routing_key)?;
        self.route(exchange, &[routing_key], MessageFacts::NONE)?;
        Ok(())
    }

    /// Publishes a job to its destination exchange, and returns the number of queues and streams that
    /// received it. The job must already have an id. The writes in `alongside` are committed with the job,
    /// even if it is unroutable.
    ///
    /// # Errors
    /// See [`publish_message`](Router::publish_message).
    pub(crate) async fn publish_job(&self, job: &JobSpec, alongside: Vec<Write>) -> Result<u32, ApiError> {
        self.publish_counted(job, job.id, alongside, KeySource::None).await
    }

    /// Publishes a job, and counts it as dropped if no queue receives it.
    async fn publish_counted(
        &self,
        job: &JobSpec,
        request: Option<JobId>,
        alongside: Vec<Write>,
        source: KeySource,
    ) -> Result<u32, ApiError> {
        let published = self.try_publish(job, request, alongside, source).await;
        match &published {
            Ok(queues) => self.count_published(job, *queues > 0),
            Err((reason, error)) => {
                let (exchange, routing_key) = job.destination().unwrap_or_default();
                self.record_drop(exchange, routing_key, *reason, &error.message);
            }
        }
        published.map_err(|(_, error)| error)
    }

    async fn try_publish(
        &self,
        job: &JobSpec,
        request: Option<JobId>,
        alongside: Vec<Write>,
        source: KeySource,
    ) -> Result<u32, Refused> {
        let (targets, mut keyed) = (self.targets_of(job)?, KeyedMessages::default());
        self.check_stream_room(&targets, request).map_err(|error| (DropReason::QueueFull, error))?;
        keyed.add(job, &targets, source);
        let Targets { queues, streams, .. } = targets;
        let count = u32::try_from(queues.len() + streams.len()).unwrap_or(u32::MAX);
        if count == 0 && alongside.is_empty() {
            return Ok(count);
        }
        // Create the copies before the first await. Each copy records its queue's deletion count, so a
        // deletion during the await is detected.
        let copies = self.copies(job, &queues);
        keyed.compare(self).await.map_err(|error| (DropReason::Invalid, error))?;
        self.check_store_room()?;
        let mut message = Outgoing::default();
        message.add_with_streams(job.clone(), copies, (&streams, request));
        let queues = queues.into_iter().map(|(queue, settings)| (queue, settings, job.id)).collect();
        self.publish_within_limits(message, queues, alongside).await.map(|()| count)
    }

    /// Publishes the messages of a request if all their queues have room. Each queue comes with the id of its
    /// last message.
    pub(super) async fn publish_within_limits(
        &self,
        messages: Outgoing,
        queues: Vec<(QueueHandle, QueueSettings, Option<JobId>)>,
        alongside: Vec<Write>,
    ) -> Result<(), Refused> {
        let mut permits = Vec::new();
        for (queue, settings, last) in &queues {
            match self.registry().reserve(queue, settings, messages.length_for(queue.name())) {
                Ok(permit) => permits.extend(permit),
                // A repeated request adds nothing to a queue that already has its messages.
                Err(_) if has_job(queue, *last).await => {}
                Err(error) => return Err((DropReason::QueueFull, error)),
            }
        }
        let messages = with_permits(messages, permits);
        let publish = |messages| self.publish_and_wait(Origin::Transfer, messages, alongside);
        let admitted = {
            // Requests come from several threads, and two of them must not count on the same room.
            let _admission = self.inner.writer.quota().limit().map(|_| lock(&self.inner.transfers.admission));
            match self.check_quota(Origin::Request, || messages.copies_bytes()) {
                Ok(()) => Ok(publish(messages)),
                Err(refused) => Err((refused, publish, messages)),
            }
        };
        let published = match (admitted, queues.first()) {
            (Ok(published), _) => published,
            (Err((_, publish, messages)), Some((queue, _, last))) if has_job(queue, *last).await => {
                publish(messages)
            }
            (Err((refused, ..)), _) => return Err(refused),
        };
        published.await.map_err(|error| (DropReason::NotStored, error))
    }

    /// Adds a message to a batch for [`publish_and_wait`](Router::publish_and_wait). A refused message is not
    /// counted as dropped, because the caller keeps it.
    ///
    /// # Errors
    /// Fails like [`publish_message`](Router::publish_message), and with `TooLarge` if the message alone
    /// exceeds the length limit of a queue, so that waiting would not help.
    pub(crate) fn add_to_batch(&self, batch: &mut Outgoing, job: &JobSpec) -> Result<Vec<Permit>, ApiError> {
        let targets = self.targets_of(job).map_err(|(_, error)| error)?;
        self.check_stream_room(&targets, job.id)?;
        self.check_quota(Origin::Message, || targets.copies_bytes(job)).map_err(|(_, error)| error)?;
        let Targets { queues, streams, .. } = targets;
        if queues.is_empty() && streams.is_empty() {
            self.count_published(job, false);
            return Ok(Vec::new());
        }
        self.check_store_room().map_err(|(_, error)| error)?;
        let mut permits = Vec::new();
        for (queue, settings) in &queues {
            match self.registry().reserve(queue, settings, Length::of(job)) {
                Err(_) if settings.refuses(|| Length::of(job)) => {
                    let text =
                        format!("the message alone exceeds the length limit of queue {}", queue.name());
                    return Err(ApiError::new(ErrorCode::TooLarge, text));
                }
                permit => permits.extend(permit?),
            }
        }
        batch.add_with_streams(job.clone(), self.copies(job, &queues), (&streams, job.id));
        self.count_published(job, true);
        Ok(permits)
    }

    /// Validates a message, and returns the queues and streams that it is routed to.
    ///
    /// # Errors
    /// Returns `Invalid` for an invalid message, or `NotFound` for an unknown exchange.
    pub(crate) fn targets_of(&self, job: &JobSpec) -> Result<Targets, Refused> {
        check_message(job, self.inner.clock.now().wall)?;
        let targets = MessageFacts::of(job, |facts| self.route_message(job, facts))?;
        targets.check_size(job).map_err(|error| (DropReason::TooLarge, error))?;
        Ok(targets)
    }

    pub(super) fn route_message(&self, job: &JobSpec, facts: MessageFacts<'_>) -> Result<Targets, Refused> {
        let (exchange, routing_key) = job.destination().unwrap_or_default();
        self.route(exchange, &[routing_key], facts).map_err(|error| (DropReason::Unroutable, error.into()))
    }

    pub(super) fn copies(&self, job: &JobSpec, queues: &[(QueueHandle, QueueSettings)]) -> Vec<CopyFor> {
        let now = self.inner.clock.now().wall;
        let copy = |(queue, settings): &(QueueHandle, QueueSettings)| {
            Recipient::of(queue.clone(), JobCopy::new(job, |copy| settings.apply(copy, now)))
        };
        queues.iter().map(copy).collect()
    }

    /// The callers of this module can retry after an error, whereas AMQP publishers wait for room.
    pub(super) fn check_store_room(&self) -> Result<(), Refused> {
        match self.inner.writer.space() {
            Space::Low => Err((DropReason::NotStored, store_full(&self.inner.writer))),
            Space::Ample if !self.has_room_for_messages() => Err((DropReason::NotStored, busy())),
            Space::Ample => Ok(()),
        }
    }

    fn count_published(&self, job: &JobSpec, is_routed: bool) {
        let (exchange, routing_key) = job.destination().unwrap_or_default();
        if is_routed {
            self.traffic().count(self.inner.clock.now().wall, exchange, None);
        } else {
            self.count_unrouted(exchange, routing_key);
        }
    }

    pub(super) fn count_unrouted(&self, exchange: &str, routing_key: &str) {
        self.traffic().count(self.inner.clock.now().wall, exchange, Some(routing_key));
        self.record_drop(exchange, routing_key, DropReason::Unroutable, NO_QUEUE);
    }

    fn record_drop(&self, exchange: &str, routing_key: &str, reason: DropReason, cause: &str) {
        // Truncate the names, since excessive length may be the reason for the refusal.
        let detail = format_args!("exchange '{exchange:.255}', routing key '{routing_key:.255}': {cause}");
        self.dropped().record(reason, 1, detail);
    }
}

/// Returns whether a queue already knows the id of a message.
async fn has_job(queue: &QueueHandle, id: Option<JobId>) -> bool {
    let Some(id) = id else { return false };
    queue.job(id).await.is_ok_and(|known| known.is_some())
}
