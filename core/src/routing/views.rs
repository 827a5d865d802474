//! Builds the views of the topology that clients see. A token that is limited to some names sees only those
//! queues and exchanges.

use super::{Binding, Destination, QueueType, RoutingError, Topology};
use crate::access::Grant;
use crate::id::QueueName;
use crate::requests::{
    BindingView, ExchangeView, QueueRoutingView, StreamConsumer, StreamView, TOPIC_EXCHANGE,
};
use crate::stream::{Bounds, Logs, Position, Reader};
use crate::time::Timestamp;

impl Topology {
    /// All exchanges with their bindings.
    #[must_use]
    pub fn list_exchanges(&self, grant: &Grant) -> Vec<ExchangeView> {
        let visible = self.exchanges.iter().filter(|(name, _)| grant.covers_exchange(name));
        let views = visible.map(|(name, exchange)| ExchangeView {
            name: name.clone(),
            kind: exchange.record.kind,
            bindings: exchange.bindings().filter_map(|binding| binding.view(grant)).collect(),
        });
        views.collect()
    }

    /// The bindings of an exchange that match a routing key. Their headers and filters may still exclude a
    /// message.
    ///
    /// # Errors
    /// [`RoutingError::NoExchange`] if the exchange does not exist.
    pub fn explain_route(
        &self,
        grant: &Grant,
        exchange: &str,
        routing_key: &str,
    ) -> Result<Vec<BindingView>, RoutingError> {
        let found =
            self.exchanges.get(exchange).ok_or_else(|| RoutingError::NoExchange(exchange.to_owned()))?;
        let mut views: Vec<_> =
            found.candidates(routing_key).filter_map(|binding| binding.view(grant)).collect();
        views.sort_unstable();
        Ok(views)
    }

    /// The settings and bindings of a queue.
    #[must_use]
    pub fn describe_queue(&self, grant: &Grant, name: &QueueName) -> QueueRoutingView {
        let settings = self.queue(name).map(|queue| queue.settings.clone()).unwrap_or_default();
        let overflow = match (settings.refuses_beyond, settings.dead_letters_refused) {
            (false, _) => "drop-head",
            (true, false) => "reject-publish",
            (true, true) => "reject-publish-dlx",
        };
        let type_name = |queue_type| match queue_type {
            QueueType::Classic => "classic".to_owned(),
            QueueType::Quorum => "quorum".to_owned(),
        };
        let bindings = self.bindings_to(Destination::Queue(name.clone()));
        QueueRoutingView {
            is_declared: self.queue(name).is_some(),
            queue_type: settings.queue_type.map(type_name),
            exclusive: settings.exclusive,
            auto_delete: settings.auto_delete,
            single_active_consumer: settings.single_active_consumer,
            expires_ms: settings.expires_ms,
            message_ttl_ms: settings.message_ttl_ms,
            max_length: settings.max_length,
            max_length_bytes: settings.max_length_bytes,
            overflow: overflow.to_owned(),
            delivery_limit: settings.effective_delivery_limit(),
            dead_letter_exchange: settings.dead_letter.as_ref().map(|target| target.exchange.clone()),
            dead_letter_routing_key: settings.dead_letter.and_then(|target| target.routing_key),
            bindings: bindings.filter_map(|binding| binding.view(grant)).collect(),
        }
    }
}

impl Topology {
    /// Describes a stream with all its readers, or returns `None` if it does not exist.
    #[must_use]
    pub fn describe_stream(
        &self,
        grant: &Grant,
        name: &QueueName,
        logs: &Logs,
        now: Timestamp,
    ) -> Option<StreamView> {
        let record = self.stream(name)?;
        let bounds = logs.bounds(record.no)?;
        let named = logs.positions(record.no).filter_map(|(reader, position)| match reader {
            Reader::Consumer(name) => Some(StreamConsumer::of(name, *position, bounds, now)),
            Reader::Feed(_) => None,
        });
        let feeds = self.feeds().filter(|(queue, feed)| feed.stream == record.no && grant.covers(queue));
        let queues = feeds.map(|(queue, feed)| {
            let position =
                logs.position(record.no, &Reader::Feed(feed.no)).unwrap_or(Position::at(feed.start));
            StreamConsumer {
                is_queue: true,
                topics: feed.topics.clone(),
                filter: feed.filter.text().to_owned(),
                ..StreamConsumer::of(queue.as_str(), position, bounds, now)
            }
        });
        let mut consumers: Vec<_> = named.chain(queues).collect();
        consumers.sort_by_key(|consumer| consumer.offset);
        let bindings = self.bindings_to(Destination::Queue(name.clone()));
        let topics = bindings.filter(|binding| binding.exchange == TOPIC_EXCHANGE);
        Some(StreamView {
            name: name.clone(),
            topics: topics.map(|binding| binding.routing_key.clone()).collect(),
            max_age_ms: record.limits.max_age_ms,
            max_bytes: record.limits.max_bytes,
            first: bounds.first.offset,
            end: bounds.end.offset,
            bytes: bounds.bytes(),
            oldest_at: (bounds.messages() > 0).then_some(bounds.first.at),
            newest_at: (bounds.messages() > 0).then_some(bounds.end.at),
            consumer_count: u32::try_from(consumers.len()).unwrap_or(u32::MAX),
            consumers,
        })
    }
}

impl StreamConsumer {
    /// Describes a consumer. Messages that it can no longer read already count as missed.
    #[doc(hidden)]
    #[must_use]
    pub fn of(name: &str, position: Position, bounds: Bounds, now: Timestamp) -> StreamConsumer {
        let first = bounds.first.offset;
        let Position { offset: readable, missed, missed_at } =
            position.moved(position.offset.max(first), first, now);
        let (offset, lag) = (position.offset, bounds.end.offset.saturating_sub(readable));
        StreamConsumer { name: name.to_owned(), offset, lag, missed, missed_at, ..StreamConsumer::default() }
    }
}

impl Binding {
    /// Returns the client's view of the binding, or `None` unless the grant covers both its source and its
    /// destination.
    fn view(&self, grant: &Grant) -> Option<BindingView> {
        let (queue, to_exchange) = match &self.to {
            _ if !grant.covers_exchange(&self.exchange) => return None,
            Destination::Queue(queue) if grant.covers(queue) => (Some(queue.clone()), None),
            Destination::Exchange(name) if grant.covers_exchange(name) => (None, Some(name.clone())),
            _ => return None,
        };
        let headers = Some(&self.headers).filter(|rule| !rule.is_empty());
        Some(BindingView {
            queue,
            to_exchange,
            exchange: self.exchange.clone(),
            routing_key: self.routing_key.clone(),
            headers: headers.and_then(|rule| serde_json::to_string(rule).ok()).unwrap_or_default(),
            filter: self.filter.text().to_owned(),
        })
    }
}
