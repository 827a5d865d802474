//! Publishes the messages of one request together, all or none.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use windlass_core::id::JobId;
use windlass_core::job::{Compare, JobSpec};
use windlass_core::limits::COMMIT_BYTES_MAX;
use windlass_core::requests::{ApiError, ErrorCode, PublishMany, PublishedMany, TOPIC_EXCHANGE};
use windlass_core::store::keys::QueueNo;
use windlass_core::stream::request_id;

use super::keyed_messages::{KeySource, KeyedMessages};
use super::publish_request::{Refused, no_destination};
use super::{MessageFacts, Outgoing, QueueSettings, Router, Targets};
use crate::dropped::DropReason;
use crate::queue::QueueHandle;

/// The maximum size of the copies of one request's messages, in bytes. It leaves room in the commit for
/// the keys.
const COPIES_BYTES_MAX: usize = COMMIT_BYTES_MAX / 4 * 3;
/// The maximum number of routing keys whose destinations one request remembers.
const ROUTES_MAX: usize = 256;

/// The messages of a request, ready to be published.
#[derive(Default)]
struct PreparedMessages {
    outgoing: Outgoing,
    keyed: KeyedMessages,
    /// The routing keys of the messages that have no destination.
    unrouted: Vec<String>,
    /// Each queue with the id of its last message.
    queues: BTreeMap<QueueNo, (QueueHandle, QueueSettings, Option<JobId>)>,
}

/// Whether the ids come from one idempotency key, which the first message shows.
pub(super) fn has_key(jobs: &[JobSpec]) -> bool {
    jobs.first().is_some_and(|job| job.meta().envelope.compare == Some(Compare::Content))
}

/// Whether a client has chosen ids that it may send again in another batch. Streams must then remember each
/// of them, which costs a chunk for each message. The libraries generate a UUIDv7 for every other message.
fn has_chosen_ids(jobs: &[JobSpec]) -> bool {
    jobs.iter().any(|job| {
        job.id.is_none_or(|id| id.time().is_none()) || job.meta().envelope.compare == Some(Compare::Id)
    })
}

impl Router {
    /// Publishes messages. Relative expiries must already have been converted to absolute times.
    ///
    /// # Errors
    /// Fails like [`publish_message`](Router::publish_message), and with `TooLarge` if the copies do not fit
    /// into one commit.
    pub(crate) async fn publish_many(&self, request: PublishMany) -> Result<PublishedMany, ApiError> {
        let count = request.jobs.len();
        let exchange = request.exchange.clone().unwrap_or_else(|| TOPIC_EXCHANGE.to_owned());
        let unrouted = self.try_publish_many(&exchange, request).await.map_err(|(reason, error)| {
            self.dropped().record(reason, count as u64, format_args!("exchange '{exchange:.255}': {error}"));
            error
        })?;
        let now = self.clock().now().wall;
        (unrouted.len()..count).for_each(|_| self.traffic().count(now, &exchange, None));
        unrouted.iter().for_each(|routing_key| self.count_unrouted(&exchange, routing_key));
        Ok(PublishedMany { routed: (count - unrouted.len()) as u32, unrouted: unrouted.len() as u32 })
    }

    async fn try_publish_many(&self, exchange: &str, request: PublishMany) -> Result<Vec<String>, Refused> {
        let must_route = request.must_route;
        let PreparedMessages { outgoing, keyed, unrouted, queues } = self.gather(exchange, request)?;
        if let Some(routing_key) = unrouted.first().filter(|_| must_route) {
            return Err((DropReason::Unroutable, no_destination(exchange, routing_key)));
        }
        keyed.compare(self).await.map_err(|error| (DropReason::Invalid, error))?;
        if !outgoing.is_empty() {
            self.publish_within_limits(outgoing, queues.into_values().collect(), Vec::new()).await?;
        }
        Ok(unrouted)
    }

    fn gather(&self, exchange: &str, request: PublishMany) -> Result<PreparedMessages, Refused> {
        let PublishMany { routing_keys, jobs, .. } = request;
        if routing_keys.len() != jobs.len() {
            return Err((
                DropReason::Invalid,
                ApiError::new(ErrorCode::Invalid, "each message needs one routing key"),
            ));
        }
        self.check_store_room()?;
        let (has_key, now) = (has_key(&jobs), self.clock().now().wall);
        let whole = if has_key {
            self.keyed_request(&jobs)
        } else if has_chosen_ids(&jobs) {
            self.known_by_ids(&jobs)
        } else {
            request_id(&jobs)
        };
        let (mut gathered, mut routes) = (PreparedMessages::default(), BTreeMap::new());
        for (index, (routing_key, mut job)) in routing_keys.into_iter().zip(jobs).enumerate() {
            let request = whole.or(job.id);
            job.publish_to(exchange, &routing_key);
            job.meta_mut().envelope.compare = None;
            job.id.get_or_insert_with(|| JobId::v7(now, self.inner.rng.u128()));
            let numbered = |(reason, error): Refused| {
                (reason, ApiError { message: format!("message {}: {}", index + 1, error.message), ..error })
            };
            let targets = self.remembered_targets(&job, &mut routes, now).map_err(numbered)?;
            if targets.is_empty() {
                gathered.unrouted.push(routing_key);
                continue;
            }
            self.check_stream_room(&targets, request).map_err(|error| (DropReason::QueueFull, error))?;
            for (queue, settings) in &targets.queues {
                let new = || (queue.clone(), settings.clone(), None);
                let (.., last) = gathered.queues.entry(queue.no()).or_insert_with(new);
                *last = job.id;
            }
            let source = if has_key { KeySource::Request(request) } else { KeySource::Library };
            gathered.keyed.add(&job, &targets, source);
            let copies = self.copies(&job, &targets.queues);
            gathered.outgoing.add_with_streams(job, copies, (&targets.streams, request));
            if gathered.outgoing.bytes() > COPIES_BYTES_MAX {
                let text = format!(
                    "the copies of these messages for all their queues and streams exceed {} MiB; publish at most \
                     {index} of them at a time",
                    COPIES_BYTES_MAX >> 20
                );
                return Err((DropReason::TooLarge, ApiError::new(ErrorCode::TooLarge, text)));
            }
        }
        Ok(gathered)
    }

    /// Validates and routes a message. The destinations are remembered for its routing key, unless a binding
    /// has looked at the message itself.
    fn remembered_targets(
        &self,
        job: &JobSpec,
        routes: &mut BTreeMap<String, Rc<Targets>>,
        now: windlass_core::time::Timestamp,
    ) -> Result<Rc<Targets>, Refused> {
        let (_, routing_key) = job.destination().unwrap_or_default();
        super::publish_request::check_message(job, now)?;
        let targets = if let Some(known) = routes.get(routing_key) {
            Rc::clone(known)
        } else {
            let was_inspected = Cell::new(false);
            let targets = MessageFacts::of(job, |facts| {
                let header = |name: &str| {
                    was_inspected.set(true);
                    (facts.header)(name)
                };
                let view = || {
                    was_inspected.set(true);
                    (facts.job)()
                };
                self.route_message(job, MessageFacts { header: &header, job: &view })
            });
            let targets = Rc::new(targets?);
            if !was_inspected.get() && routes.len() < ROUTES_MAX {
                routes.insert(routing_key.to_owned(), Rc::clone(&targets));
            }
            targets
        };
        targets.check_size(job).map_err(|error| (DropReason::TooLarge, error))?;
        Ok(targets)
    }
}
