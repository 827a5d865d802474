//! The rules for subscribing queues to streams. A subscription is a binding with a position: it gets only
//! what its stream receives.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::change::Planner;
use super::patterns::overlap;
use super::records::json;
use super::streams::{FEEDS, StreamNo, conflict, key};
use super::topology::Edit;
use super::{Binding, Destination, Feed, MessageFilter, RoutingError, Topology, no_stream};
use crate::access::Operation;
use crate::id::QueueName;
use crate::limits::STREAM_CONSUMERS_MAX;
use crate::requests::{ExchangeKind, Subscribe, SubscribeToStream, TOPIC_EXCHANGE};
use crate::store::Write;
use crate::stream::Selection;

impl Topology {
    /// Returns a topic of which the stream can receive no message. A stream without topics, or with bindings
    /// to other exchanges, may have any.
    pub(crate) fn unreceived<'a>(
        &self,
        stream: &QueueName,
        mut topics: impl Iterator<Item = &'a String>,
    ) -> Option<&'a String> {
        let bindings = || self.bindings_to(Destination::Queue(stream.clone()));
        if bindings().next().is_none() || bindings().any(|binding| binding.exchange != TOPIC_EXCHANGE) {
            return None;
        }
        // The default exchange routes by the stream's name. A pattern such as `orders.#` matches the name
        // `orders` only by accident.
        let received = || bindings().map(|binding| binding.routing_key.as_str());
        topics.find(|topic| *topic != stream.as_str() && !received().any(|pattern| overlap(pattern, topic)))
    }

    /// Returns what a new binding would mean for a queue whose messages an operator has selected otherwise,
    /// or `None` if the binding exists or there is no such selection.
    pub fn conflict_of(&self, binding: &Binding) -> Option<BindingConflict> {
        let Destination::Queue(queue) = &binding.to else { return None };
        if self.bindings.contains(binding) {
            return None;
        }
        let covers = |other: &Arc<Binding>| {
            let is_topic = self.exchange(&other.exchange).is_ok_and(|it| it.kind == ExchangeKind::Topic);
            other.exchange == binding.exchange
                && (other.routing_key == binding.routing_key || is_topic && other.routing_key == "#")
        };
        let filtered =
            || self.bindings_to(binding.to.clone()).filter(|other| !other.filter.text().is_empty());
        let feed = self.feed(queue).filter(|feed| !feed.filter.text().is_empty() || !feed.topics.is_empty());
        let stream = feed.and_then(|feed| self.streams().find(|(_, record)| record.no == feed.stream));
        let is_received =
            stream.is_some_and(|(name, _)| self.bindings_to(Destination::Queue(name.clone())).any(covers));
        if is_received || filtered().any(covers) {
            Some(BindingConflict::Superseded)
        } else {
            (feed.is_some() || filtered().next().is_some()).then_some(BindingConflict::Bypasses)
        }
    }
}

/// The relation of a binding to the filter or the topics that its queue already has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BindingConflict {
    /// All its messages already pass through that selection, so the binding would only undo it.
    Superseded,
    /// Some of its messages would otherwise not be offered to the queue.
    Bypasses,
}

impl Planner<'_> {
    pub(super) fn feed_queue(
        &mut self,
        wanted: &SubscribeToStream,
        stream: StreamNo,
        past: Range<u64>,
        is_forward: bool,
    ) -> Result<(), RoutingError> {
        let (table, requester, queue) = (self.table, self.context.requester, &wanted.queue);
        requester.check(Operation::SubscribeToStream, Some(&wanted.stream))?;
        table.check_queue(requester, Operation::SubscribeToStream, queue)?;
        table.check_unlocked(requester, queue)?;
        table
            .stream(&wanted.stream)
            .filter(|record| record.no == stream)
            .ok_or_else(|| no_stream(&wanted.stream))?;
        Selection::parse(&wanted.topics, &wanted.filter)?;
        self.ensure_queue(queue, None)?;
        let known = table.feed(queue);
        if known.is_none() {
            // The bindings go first, because a crash in between would otherwise deliver messages twice.
            self.replace_topics(queue, &[], &MessageFilter::default())?;
        }
        if known.is_some_and(|known| known.stream != stream) {
            return Err(conflict(format!(
                "queue {queue} is subscribed to another stream, and can have only one; use another queue, or \
                 unsubscribe this one first"
            )));
        }
        if known.is_none()
            && table.feeds().filter(|(_, feed)| feed.stream == stream).count() >= STREAM_CONSUMERS_MAX
        {
            let text =
                format!("stream {} already has {STREAM_CONSUMERS_MAX} subscribed queues", wanted.stream);
            return Err(conflict(text));
        }
        // Applications subscribe again at every start, which must not begin to fail.
        let new =
            wanted.topics.iter().filter(|topic| known.is_none_or(|known| !known.topics.contains(topic)));
        self.check_received(queue, &wanted.stream, new)?;
        let (no, start, replay_end) = match known {
            Some(known) if !wanted.restart => (known.no, known.start, known.replay_end),
            Some(known) if is_forward => (known.no, past.start, known.replay_end),
            _ => (self.next_no(), past.start, (!past.is_empty()).then_some(past.end)),
        };
        let filter = MessageFilter::parse(&wanted.filter)?;
        let feed = Feed { no, stream, start, replay_end, topics: wanted.topics.clone(), filter };
        if known != Some(&feed) {
            (self.plan.count, self.plan.audit) = (self.plan.count + 1, Some(Operation::SubscribeToStream));
            let write = Write::Put { key: key(FEEDS, queue), value: json(&feed).into() };
            self.plan.push(Edit::PutFeed(queue.clone(), Box::new(feed)), vec![write]);
        }
        Ok(())
    }

    fn check_received<'t>(
        &self,
        queue: &QueueName,
        stream: &QueueName,
        topics: impl Iterator<Item = &'t String>,
    ) -> Result<(), RoutingError> {
        let Some(topic) = self.table.unreceived(stream, topics) else { return Ok(()) };
        Err(conflict(format!(
            "queue {queue} gets its messages from stream {stream}, which receives none with the topic \
             {topic:?}; add that topic to the stream, or use another queue"
        )))
    }

    /// Adds the topics of a starting worker. The subscription keeps its filter unless the worker has one.
    pub(super) fn add_to_feed(&mut self, wanted: &Subscribe, feed: &Feed) -> Result<(), RoutingError> {
        let mut topics = feed.topics.clone();
        if !topics.is_empty() {
            let mut seen = BTreeSet::from_iter(&feed.topics);
            topics.extend(wanted.topics.iter().filter(|topic| seen.insert(*topic)).cloned());
        } else if let Some((stream, _)) = self.table.streams().find(|(_, record)| record.no == feed.stream) {
            // A subscription without topics gets all messages, so adding one would exclude the others.
            Selection::parse(&wanted.topics, &wanted.filter)?;
            self.check_received(&wanted.queue, stream, wanted.topics.iter())?;
        }
        let filter = if wanted.filter.trim().is_empty() { feed.filter.text() } else { &wanted.filter };
        self.change_feed(&Subscribe { topics, filter: filter.to_owned(), ..wanted.clone() }, feed)
    }

    /// Ends the subscription of a queue to a stream, if it has one.
    pub(super) fn remove_feed(&mut self, queue: &QueueName) {
        if self.table.feed(queue).is_some() {
            self.plan.push(Edit::RemoveFeed(queue.clone()), vec![Write::Delete { key: key(FEEDS, queue) }]);
        }
    }

    /// Ends a subscription on request. That loses its position, so it needs the right that creates one.
    pub(super) fn end_feed(&mut self, queue: &QueueName) -> Result<(), RoutingError> {
        let (table, requester) = (self.table, self.context.requester);
        let Some(feed) = table.feed(queue) else { return Ok(()) };
        let stream = table.streams().find(|(_, record)| record.no == feed.stream).map(|(name, _)| name);
        requester.check(Operation::SubscribeToStream, stream)?;
        self.plan.audit = Some(Operation::SubscribeToStream);
        self.remove_feed(queue);
        Ok(())
    }

    /// Changes the topics and filter of a subscription to a stream. Workers subscribe their queues without
    /// knowing about a stream, and bindings in its place would skip the unread messages.
    pub(super) fn change_feed(&mut self, wanted: &Subscribe, feed: &Feed) -> Result<(), RoutingError> {
        let stream = self.table.streams().find(|(_, record)| record.no == feed.stream);
        let is_same = feed.topics == wanted.topics && feed.filter.text() == wanted.filter.trim();
        let Some((stream, _)) = stream.filter(|_| !is_same) else { return Ok(()) };
        let Subscribe { queue, topics, filter, .. } = wanted.clone();
        let wanted = SubscribeToStream {
            queue,
            stream: stream.clone(),
            topics,
            filter,
            ..SubscribeToStream::default()
        };
        self.feed_queue(&wanted, feed.stream, feed.start..feed.start, false)
    }
}
