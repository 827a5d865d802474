//! Lists the readers without a stored position on the page of their stream.

use std::sync::Arc;

use windlass_core::id::QueueName;
use windlass_core::stream::{Position, Reader, StreamNo};

use super::Streams;
use crate::clock::Clock;
use crate::routing::Router;

/// A reader that is listed until this is dropped. What it has missed stays listed.
pub struct ConnectedReader {
    streams: Arc<Streams>,
    clock: Clock,
    stream: StreamNo,
    no: u64,
    /// Whether it reads through requests, which may have counted its gap already.
    uses_requests: bool,
}

impl ConnectedReader {
    /// Records that the reader has got to `offset`, and has missed the messages below `first`.
    pub fn moved(&self, offset: u64, first: u64) {
        let logs = &mut self.streams.state().logs;
        let Some(readers) = logs.readers_mut(self.stream) else { return };
        if let Some((_, position)) = readers.connected.get_mut(&self.no) {
            *position = position.moved(offset, first, self.clock.now().wall);
        }
    }
}

impl Drop for ConnectedReader {
    fn drop(&mut self) {
        let logs = &mut self.streams.state().logs;
        let first = logs.bounds(self.stream).unwrap_or_default().first.offset;
        if let Some(readers) = logs.readers_mut(self.stream)
            && let Some((_, position)) = readers.connected.remove(&self.no)
        {
            readers.in_use.remove(&self.no);
            if self.uses_requests {
                return readers.add_gap(position.offset, first, self.clock.now().wall);
            }
            let Position { missed, missed_at, .. } = position.moved(first, first, self.clock.now().wall);
            readers.add_missed(missed, missed_at);
        }
    }
}

impl Router {
    /// Lists a reader of a stream until the returned value is dropped.
    pub fn connect_reader(&self, stream: StreamNo, name: String, offset: u64) -> ConnectedReader {
        let (streams, no) = (Arc::clone(&self.inner.streams), self.inner.rng.u64());
        if let Some(readers) = streams.state().logs.readers_mut(stream) {
            readers.connected.insert(no, (name, Position::at(offset)));
        }
        ConnectedReader { streams, clock: self.clock().clone(), stream, no, uses_requests: false }
    }

    /// Lists a reader of server-sent events. The number in its name tells the readers of one address apart.
    pub(crate) fn connect_event_reader(
        &self,
        stream: StreamNo,
        from: &str,
        consumer: Option<String>,
        offset: u64,
    ) -> ConnectedReader {
        let name = format!("events: {from} #{:08x}", self.inner.rng.u64() >> 32);
        let mut reader = self.connect_reader(stream, name, offset);
        reader.uses_requests = true;
        if let Some(readers) = self.inner.streams.state().logs.readers_mut(stream) {
            readers.in_use.extend(consumer.map(|name| (reader.no, name)));
        }
        reader
    }

    /// Counts the messages that a reader has missed, unless a consumer's position already shows them. The
    /// libraries do not name their consumer in a read, so any reader that `skips` messages may be one.
    pub(crate) fn count_missed(&self, stream: StreamNo, offset: u64, missed: u64, skips: bool) {
        let logs = &mut self.inner.streams.state().logs;
        let is_counted = skips
            && logs
                .positions(stream)
                .any(|(reader, it)| matches!(reader, Reader::Consumer(_)) && it.offset <= offset);
        if let Some(readers) = logs.readers_mut(stream).filter(|_| !is_counted) {
            readers.add_gap(offset, offset + missed, self.clock().now().wall);
        }
    }

    /// Returns the number of messages that wait for a queue in its stream.
    pub fn lag_of(&self, queue: &QueueName) -> u64 {
        self.state().table.lag_of(queue, &self.inner.streams.state().logs).unwrap_or(0)
    }
}
