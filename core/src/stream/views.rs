//! Describes streams and their readers, and finds the readers that need an operator.
//!
//! One row counts what readers without a name, and AMQP consumers that have gone, have missed since the
//! start.

use super::{Bounds, Logs, Position, Reader, Readers};
use crate::access::Grant;
use crate::id::QueueName;
use crate::quantity::duration_text;
use crate::requests::{StreamConsumer, StreamView, TOPIC_EXCHANGE};
use crate::routing::{Destination, Feed, Topology};
use crate::time::Timestamp;

/// A subscription that has messages and has not advanced for this many minutes needs an operator.
const HELD_MINUTES: u64 = 5;
/// The name of the row for the readers that are not listed by themselves.
const OTHERS: &str = "(unnamed or disconnected readers)";

/// Returns the effect that the lag of a reader has, or will soon have. `slowest` is the offset of the slowest
/// subscribed queue.
fn lateness(reader: &StreamConsumer, readers: &Readers, slowest: u64) -> Option<&'static str> {
    let (offset, late) = (reader.offset, readers.late);
    if reader.is_queue && readers.is_full && offset == slowest {
        Some(
            "the stream is full and refuses new messages; let the queue catch up, unsubscribe it, or run \
             `windlass stream set` with `--max-bytes none`",
        )
    } else if offset < if reader.is_queue { late.queues } else { late.consumers } {
        Some("it will soon miss messages")
    } else {
        (reader.is_queue && offset < late.filling).then_some("the stream will soon refuse new messages")
    }
}

impl Topology {
    /// Describes a stream with all its readers, or returns `None` if it does not exist.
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
            Reader::Consumer(name) => Some(consumer_view(name, *position, bounds, now)),
            Reader::Feed(_) => None,
        });
        let feeds = self.feeds().filter(|(queue, feed)| feed.stream == record.no && grant.covers(queue));
        let queues = feeds.filter_map(|(queue, feed)| self.describe_feed(name, queue, feed, logs, now));
        let readers = logs.readers(record.no)?;
        let unstored = |name: &str, position| StreamConsumer {
            is_connection: true,
            ..consumer_view(name, position, bounds, now)
        };
        let connected = readers.connected.values().map(|(name, position)| unstored(name, *position));
        let others =
            Some(Position { offset: bounds.end.offset, ..readers.others }).filter(|it| it.missed > 0);
        let others = others.map(|position| unstored(OTHERS, position));
        let mut consumers: Vec<_> = named.chain(queues).chain(connected).chain(others).collect();
        let slowest = logs.needed_from(record.no);
        for reader in consumers.iter_mut().filter(|it| it.lag > 0) {
            if let Some(problem) = lateness(reader, readers, slowest) {
                reader.problem = format!("is so far behind that {problem}");
            }
        }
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
            consumer_expiry_ms: self.options(name).consumer_expiry_ms,
        })
    }

    fn describe_feed(
        &self,
        stream: &QueueName,
        queue: &QueueName,
        feed: &Feed,
        logs: &Logs,
        now: Timestamp,
    ) -> Option<StreamConsumer> {
        let position = logs.feed_position(feed);
        let hold = logs.readers(feed.stream)?.holds.get(&feed.no);
        let problem = match (self.unreceived(stream, feed.topics.iter()), hold) {
            (_, Some((_, since))) if now.since_ms(*since) >= HELD_MINUTES * 60_000 => {
                format!("has not advanced for more than {}", duration_text(HELD_MINUTES * 60_000))
            }
            (Some(topic), _) => format!("has the topic {topic:?}, which the stream does not receive"),
            _ => String::new(),
        };
        Some(StreamConsumer {
            is_queue: true,
            topics: feed.topics.clone(),
            filter: feed.filter.text().to_owned(),
            waits_because: hold.map(|(hold, _)| hold.to_string()).unwrap_or_default(),
            problem,
            ..consumer_view(queue.as_str(), position, logs.bounds(feed.stream)?, now)
        })
    }

    /// Returns the number of messages that wait in a stream for a subscribed queue.
    pub fn lag_of(&self, queue: &QueueName, logs: &Logs) -> Option<u64> {
        let feed = self.feed(queue)?;
        let offset = logs.feed_position(feed).offset;
        logs.bounds(feed.stream)
            .map(|bounds| bounds.end.offset.saturating_sub(offset.max(bounds.first.offset)))
    }
}

/// Describes a consumer. Messages that it can no longer read already count as missed.
pub fn consumer_view(name: &str, position: Position, bounds: Bounds, now: Timestamp) -> StreamConsumer {
    let first = bounds.first.offset;
    let Position { offset: readable, missed, missed_at } =
        position.moved(position.offset.max(first), first, now);
    let (offset, lag) = (position.offset, bounds.end.offset.saturating_sub(readable));
    StreamConsumer { name: name.to_owned(), offset, lag, missed, missed_at, ..StreamConsumer::default() }
}
