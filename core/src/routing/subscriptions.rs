//! The rules for subscriptions and bindings that users create over HTTP, the native protocol and the command
//! line. Unlike AMQP bindings, these create the queue if necessary and refuse patterns that are probably
//! mistakes.
//!
//! A subscription without `expires_ms` makes its queue permanent, and a permanent queue cannot become
//! temporary. Only its creator or an operator can make a temporary queue expire sooner. A restart resets the
//! timer.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::change::{Planner, check_length};
use super::{Binding, DeclaredQueue, Destination, MessageFilter, RoutingError, check_topic, words};
use crate::access::Operation;
use crate::id::QueueName;
use crate::job::JobState;
use crate::requests::{self, ApiError, EVENTS_EXCHANGE, ErrorCode, ExchangeKind, Subscribe, TOPIC_EXCHANGE};

/// Allowed expiry of a subscription, in milliseconds. Other values probably have the wrong unit.
const EXPIRES_MS: RangeInclusive<u64> = 1_000..=u32::MAX as u64;
/// The maximum number of bindings listed in an error message.
const LISTED_MAX: usize = 10;

/// Whether a pattern can match an event topic, which has the form `job.STATE.QUEUE`. The queue name may have
/// several words.
fn matches_events(pattern: &str) -> bool {
    let is_end = |word: &str| JobState::ALL.into_iter().any(|state| state.is_final() && state.name() == word);
    match words(pattern).collect::<Vec<_>>()[..] {
        ["#", ..] | ["job" | "*", "#", ..] => true,
        ["job" | "*", state, _, ..] => state == "*" || is_end(state),
        _ => false,
    }
}

/// Checks the routing key of a new binding.
fn check_routing_key(exchange: &str, kind: ExchangeKind, key: &str) -> Result<(), RoutingError> {
    match kind {
        ExchangeKind::Topic if key.is_empty() && exchange != EVENTS_EXCHANGE => {
            return Err(RoutingError::invalid(format!(
                "exchange {exchange} routes by topic, so the binding needs a topic; use \"#\" to \
                 match all messages"
            )));
        }
        ExchangeKind::Topic => check_topic(key)?,
        ExchangeKind::Direct if words(key).any(|word| word == "*" || word == "#") => {
            return Err(RoutingError::invalid(format!(
                "exchange {exchange} is direct and compares whole routing keys; the pattern {key:?} needs a \
                 topic exchange"
            )));
        }
        _ => {}
    }
    if exchange == EVENTS_EXCHANGE && !matches_events(key) {
        return Err(RoutingError::invalid(format!(
            "the topic {key:?} matches no event; event topics have the form job.STATE.QUEUE, where \
             STATE is succeeded, dead, cancelled or expired; use a pattern such as \"job.dead.#\""
        )));
    }
    Ok(())
}

impl Planner<'_> {
    pub(super) fn subscribe(&mut self, wanted: &Subscribe) -> Result<(), RoutingError> {
        let filter = self.begin_subscription(wanted)?;
        match self.table.feed(&wanted.queue) {
            Some(feed) if !wanted.topics.is_empty() => return self.change_feed(wanted, feed),
            _ => self.end_feed(&wanted.queue)?,
        }
        self.replace_topics(&wanted.queue, &wanted.topics, &filter)
    }

    pub(super) fn add_topics(&mut self, wanted: &Subscribe) -> Result<(), RoutingError> {
        if wanted.topics.is_empty() {
            return Err(RoutingError::invalid("give at least one topic to add"));
        }
        let (table, queue) = (self.table, &wanted.queue);
        let filter = self.begin_subscription(wanted)?;
        let added = BTreeSet::from_iter(&wanted.topics);
        let present: BTreeSet<&String> = if let Some(feed) = table.feed(queue) {
            self.add_to_feed(wanted, feed)?;
            feed.topics.iter().collect()
        } else {
            self.replace_topics_where(queue, &wanted.topics, &filter, |topic| added.contains(topic))?;
            let bindings = table.bindings_to(Destination::Queue(queue.clone()));
            bindings.filter(|it| it.exchange == TOPIC_EXCHANGE).map(|it| &it.routing_key).collect()
        };
        self.plan.count = present.difference(&added).count() as u64;
        Ok(())
    }

    /// Checks the rights for a subscription and declares its queue. Returns its filter.
    fn begin_subscription(&mut self, wanted: &Subscribe) -> Result<MessageFilter, RoutingError> {
        let to = Destination::Queue(wanted.queue.clone());
        self.check_binding_rights(Operation::Subscribe, TOPIC_EXCHANGE, &to)?;
        self.table.check_unlocked(self.context.requester, &wanted.queue)?;
        let filter = MessageFilter::parse(&wanted.filter)?;
        self.set_expiry(&wanted.queue, wanted.expires_ms)?;
        Ok(filter)
    }

    /// Replaces the bindings from [`TOPIC_EXCHANGE`] to a queue or stream.
    pub(super) fn replace_topics(
        &mut self,
        name: &QueueName,
        topics: &[String],
        filter: &MessageFilter,
    ) -> Result<(), RoutingError> {
        self.replace_topics_where(name, topics, filter, |_| true)
    }

    /// Like `replace_topics`, but leaves the bindings of the topics that `is_affected` excludes.
    fn replace_topics_where(
        &mut self,
        name: &QueueName,
        topics: &[String],
        filter: &MessageFilter,
        is_affected: impl Fn(&String) -> bool,
    ) -> Result<(), RoutingError> {
        let (table, to) = (self.table, Destination::Queue(name.clone()));
        let topics: BTreeSet<&str> = topics.iter().map(String::as_str).collect();
        if topics.len() > self.context.limits.bindings {
            return Err(RoutingError::Full { what: "bindings", max: self.context.limits.bindings });
        }
        let present = table
            .bindings_to(to.clone())
            .filter(|binding| binding.exchange == TOPIC_EXCHANGE && is_affected(&binding.routing_key));
        let (kept, old): (Vec<_>, Vec<_>) =
            present.partition(|binding| binding.filter == *filter && topics.contains(&*binding.routing_key));
        // Topics that are already bound are not validated again, because applications resubscribe at every
        // start.
        let kept: BTreeSet<&str> = kept.iter().map(|binding| binding.routing_key.as_str()).collect();
        let mut new = Vec::new();
        for topic in topics.difference(&kept) {
            check_length("topic", topic)?;
            check_topic(topic)?;
            new.push(Binding { filter: filter.clone(), ..Binding::new(TOPIC_EXCHANGE, topic, to.clone()) });
        }
        if !new.is_empty() {
            filter.check_spelling()?;
        }
        self.plan.count = (old.len() + new.len()) as u64;
        self.replace_bindings(old, new)
    }

    /// Declares the queue of a subscription. A temporary queue can become permanent, but not the reverse.
    fn set_expiry(&mut self, name: &QueueName, expires_ms: Option<u64>) -> Result<(), RoutingError> {
        if expires_ms.is_some_and(|ms| !EXPIRES_MS.contains(&ms)) {
            return Err(RoutingError::invalid(
                "the expiry of a queue must be between one second and 49 days",
            ));
        }
        let conflict = |text: String| Err(ApiError::new(ErrorCode::Conflict, text).into());
        let known = self.table.queue(name);
        let present_ms = known.and_then(|queue| queue.settings.expires_ms);
        let declared_ms = known.and_then(|queue| queue.as_declared().expires_ms);
        if present_ms.is_none() && declared_ms.is_some() && expires_ms == declared_ms {
            // A restore has removed this expiry, so that the queue stays.
            return self.ensure_queue(name, None);
        }
        if known.is_some_and(|queue| !queue.follows_subscriptions()) {
            if expires_ms.is_some() && expires_ms != present_ms {
                return conflict(format!(
                    "queue {name} was declared by an AMQP client, so a subscription cannot change its \
                     expiry (x-expires); subscribe without expires_ms"
                ));
            }
            return self.ensure_queue(name, None);
        }
        let creator = known.and_then(|queue| queue.creator);
        let is_shortened = expires_ms.is_some_and(|ms| present_ms.is_none_or(|present| ms < present));
        if is_shortened && self.queue_exists(name) {
            if !self.context.requester.is_creator(creator) {
                self.check_may_remove_jobs(name, "this expiry")?;
            }
            if present_ms.is_none() {
                return conflict(format!(
                    "queue {name} is permanent, and an expiry would delete it with its jobs; subscribe \
                     without expires_ms, or use a new queue"
                ));
            }
        }
        if known.is_some() && expires_ms != present_ms {
            self.put_queue(
                name,
                DeclaredQueue { creator, ..DeclaredQueue::implicit(expires_ms, self.context.now) },
            );
            return Ok(());
        }
        self.ensure_queue(name, expires_ms)
    }

    /// Checks the requester's rights and the exchange, and converts the request to a [`Binding`].
    fn binding_from_request(
        &self,
        wanted: &requests::Binding,
    ) -> Result<(Binding, ExchangeKind), RoutingError> {
        let requests::Binding { exchange, queue, routing_key, filter } = wanted;
        let binding = Binding::new(exchange, routing_key, Destination::Queue(queue.clone()));
        self.check_binding_rights(Operation::BindQueue, exchange, &binding.to)?;
        check_length("routing key", routing_key)?;
        let filter = MessageFilter::parse(filter)?;
        match self.table.exchange(exchange)?.kind {
            ExchangeKind::Headers => Err(RoutingError::invalid(format!(
                "exchange {exchange} routes by headers; bind its queues over AMQP"
            ))),
            kind => Ok((Binding { filter, ..binding }, kind)),
        }
    }

    pub(super) fn bind_queue(&mut self, wanted: &requests::Binding) -> Result<(), RoutingError> {
        let (binding, kind) = self.binding_from_request(wanted)?;
        if !self.table.bindings.contains(&binding) {
            check_routing_key(&binding.exchange, kind, &binding.routing_key)?;
            binding.filter.check_spelling()?;
        }
        self.table.check_unlocked(self.context.requester, &wanted.queue)?;
        if self.table.stream(&wanted.queue).is_none() {
            self.ensure_queue(&wanted.queue, None)?;
        }
        self.add_binding(binding)
    }

    /// Removes a queue's bindings with this routing key and filter. If the queue has no binding to the
    /// exchange at all, this succeeds with a count of zero, so that the request can be repeated.
    pub(super) fn unbind_queue(&mut self, wanted: &requests::Binding) -> Result<(), RoutingError> {
        let (binding, kind) = self.binding_from_request(wanted)?;
        self.table.check_unbind(self.context.requester, &binding.to)?;
        let present =
            self.table.bindings_to(binding.to.clone()).filter(|other| other.exchange == binding.exchange);
        let (found, others): (Vec<_>, Vec<_>) = present.partition(|other| {
            other.filter == binding.filter
                && (kind == ExchangeKind::Fanout || other.routing_key == binding.routing_key)
        });
        if found.is_empty() && !others.is_empty() {
            let text = format!(
                "queue {} is not bound to exchange {} with {}; name one of its bindings: {}",
                wanted.queue,
                binding.exchange,
                describe(&binding),
                list(&others)
            );
            return Err(ApiError::new(ErrorCode::NotFound, text).into());
        }
        self.plan.count = found.len() as u64;
        self.remove_bindings(found, None);
        Ok(())
    }
}

impl DeclaredQueue {
    /// Whether the queue's settings come from subscriptions rather than from an AMQP client. Older versions
    /// did not record this, so for their records it is inferred from the settings.
    fn follows_subscriptions(&self) -> bool {
        let plain = DeclaredQueue::implicit(None, self.used_at).settings;
        self.is_implicit || self.is_old_expiring_subscription() || self.settings == plain
    }
}

fn describe(binding: &Binding) -> String {
    match binding.filter.text() {
        "" => format!("{:?}", binding.routing_key),
        filter => format!("{:?} where {filter:?}", binding.routing_key),
    }
}

fn list(bindings: &[&Arc<Binding>]) -> String {
    let listed: Vec<_> = bindings.iter().take(LISTED_MAX).map(|binding| describe(binding)).collect();
    match bindings.len() - listed.len() {
        0 => listed.join(", "),
        more => format!("{} and {more} more", listed.join(", ")),
    }
}
