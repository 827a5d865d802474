//! Builds the views of the topology that clients see. A token that is limited to some names sees only those
//! queues and exchanges.

use std::collections::BTreeSet;

use super::topology::Hop;
use super::{Binding, Destination, QueueType, RoutingError, TopicSet, Topology};
use crate::access::Grant;
use crate::id::QueueName;
use crate::requests::{BindingView, ExchangeView, QueueRoutingView};

impl Topology {
    /// All exchanges with their bindings.
    pub fn list_exchanges(&self, grant: &Grant) -> Vec<ExchangeView> {
        let visible = self.exchanges.iter().filter(|(name, _)| grant.covers_exchange(name));
        let views = visible.map(|(name, exchange)| ExchangeView {
            name: name.clone(),
            kind: exchange.record.kind,
            bindings: exchange.bindings().filter_map(|binding| binding.view(grant)).collect(),
        });
        views.collect()
    }

    /// Returns each hop of a message with this routing key: bindings, alternate exchanges, and the
    /// subscriptions of the streams that it reaches. Their headers and filters may still exclude a message.
    /// The default exchange leads to the queue or stream that the key names, which must exist.
    ///
    /// # Errors
    /// [`RoutingError::NoExchange`] if the exchange does not exist.
    pub fn explain_route(
        &self,
        grant: &Grant,
        exchange: &str,
        routing_key: &str,
    ) -> Result<Vec<BindingView>, RoutingError> {
        let mut views = Vec::new();
        if exchange.is_empty() {
            let direct =
                QueueName::new(routing_key).map(|it| Binding::new("", routing_key, Destination::Queue(it)));
            views.extend(direct.ok().and_then(|binding| binding.view(grant)));
        } else {
            self.exchange(exchange)?;
            let passes = |it: &Binding| {
                (it.headers.is_empty() && it.filter.is_empty()).then(|| it.headers.matches(&|_| None))
            };
            self.walk(exchange, &[routing_key], passes, |hop| {
                views.extend(match hop {
                    Hop::Binding(binding) => binding.view(grant),
                    Hop::Alternate { from, to } => {
                        Binding::new(from, "#", Destination::Exchange(to.to_owned()))
                            .view(grant)
                            .map(|view| BindingView { filter: "no binding matches".to_owned(), ..view })
                    }
                });
            });
        }
        // The hops of one exchange stay together, after those that lead to it.
        views.chunk_by_mut(|one, next| one.exchange == next.exchange).for_each(<[_]>::sort_unstable);
        let reached = BTreeSet::from_iter(views.iter().filter_map(|view| view.queue.clone()));
        views.extend(reached.iter().flat_map(|name| self.subscriptions_for(grant, name, routing_key)));
        Ok(views)
    }

    /// Returns the subscriptions of a stream that take a routing key, as bindings to the stream.
    fn subscriptions_for(&self, grant: &Grant, name: &QueueName, routing_key: &str) -> Vec<BindingView> {
        let Some(stream) = self.stream(name) else { return Vec::new() };
        let feeds = self.feeds().filter(|(queue, feed)| {
            feed.stream == stream.no
                && grant.covers(queue)
                && (feed.topics.is_empty() || TopicSet::new(&feed.topics).matches(routing_key))
        });
        let views = feeds.map(|(queue, feed)| BindingView {
            queue: Some(queue.clone()),
            to_exchange: None,
            exchange: name.as_str().to_owned(),
            routing_key: if feed.topics.is_empty() { "#".to_owned() } else { feed.topics.join(" ") },
            headers: String::new(),
            filter: feed.filter.text().to_owned(),
        });
        views.collect()
    }

    /// The settings and bindings of a queue.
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
