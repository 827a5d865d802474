//! Gives messages their offsets, and tracks the bounds and the readers of every stream.

use std::collections::{BTreeMap, BTreeSet};

use litemap::LiteMap;

use super::append::Run;
use super::keys::{self, ChunkKey};
use super::recent::{RecentRequests, RequestKey, RequestState};
use super::{Appends, Bounds, Mark, Position, Reader, Readers, Selection, StreamNo, bound};
use crate::horizon::is_misdated;
use crate::id::{JobId, QueueName};
use crate::job::{Chunk, Job};
use crate::limits::{CHUNK_BYTES_MAX, CHUNK_JOBS_MAX};
use crate::requests::{ApiError, ErrorCode};
use crate::routing::{Feed, Topology};
use crate::store::{ReadError, Store, Write, versioned};
use crate::time::Timestamp;

#[derive(Debug, Default)]
struct Log {
    /// The end of the stream including the batches in flight.
    head: Mark,
    bounds: Bounds,
    positions: BTreeMap<Reader, Position>,
    readers: Readers,
}

/// A subscription, as far as it matters to the bindings of its queue.
#[derive(Debug, Default)]
struct Subscriber {
    stream: StreamNo,
    tag: u64,
    /// `None` until the subscription is stored.
    selection: Option<Selection>,
    /// Whether the queue drops its oldest jobs at a length limit.
    drops_oldest: bool,
    /// The number of the subscription, and the offset at which it starts.
    no: u64,
    start: u64,
    /// The offset that the subscription must reach before a binding may deliver messages. `None` until the
    /// first message for a binding.
    lag_end: Option<u64>,
}

impl Subscriber {
    /// Returns whether a message through a binding would overtake older ones. If so, the `count` messages
    /// that are appended next become part of the lag.
    fn extend_lag(&mut self, log: &Log, count: usize) -> bool {
        let stored = log.positions.get(&Reader::Feed(self.no)).map_or(0, |position| position.offset);
        let is_behind = stored.max(self.start) < *self.lag_end.get_or_insert(log.head.offset);
        if is_behind {
            self.lag_end = Some(log.head.offset + count as u64);
        }
        is_behind
    }
}

/// The state of all streams of a namespace.
#[derive(Debug, Default)]
pub struct Logs {
    logs: LiteMap<StreamNo, Log>,
    recent: RecentRequests,
    /// The subscription of each queue.
    feeds: BTreeMap<QueueName, Subscriber>,
    /// The queue in `feeds` whose subscription is not stored yet.
    expected: Option<QueueName>,
}

/// What a batch in flight appends. It must be passed to [`Logs::settle`].
#[derive(Debug, Default)]
#[must_use]
pub struct Appended {
    ends: Vec<(StreamNo, Mark)>,
    requests: Vec<(RequestKey, Timestamp)>,
    /// For each queue, the [messages](super::Beside::message) that its bindings must not deliver.
    pub(crate) left_to_feeds: BTreeMap<QueueName, BTreeSet<usize>>,
    repeated: Option<(u64, String)>,
}

impl Appended {
    /// Returns the number of messages that a stream knew already, and the kind and id of the first.
    pub fn repeated(&self) -> Option<(u64, &str)> {
        self.repeated.as_ref().map(|(count, first)| (*count, first.as_str()))
    }

    fn count_repeated(&mut self, run: &Run) {
        let Some(first) = run.messages.first() else { return };
        let id = || first.id.map(|id| id.to_string()).unwrap_or_default();
        self.repeated.get_or_insert_with(|| (0, format!("'{}' {}", first.kind, id()))).0 +=
            run.messages.len() as u64;
    }

    /// Decides whether the binding or the subscription of a queue delivers each message. The subscription
    /// does if the stream already has the message, or if a copy could overtake other messages or push them
    /// out of the queue.
    fn choose_deliveries(
        &mut self,
        feeds: &mut BTreeMap<QueueName, Subscriber>,
        stream: StreamNo,
        log: &Log,
        run: &mut Run,
        is_repeated: bool,
        now: Timestamp,
    ) {
        let count = run.messages.len();
        for (index, beside) in &run.bound {
            let (message, mut tags) = (&mut run.messages[*index], Vec::new());
            for (place, queue) in beside.queues.iter().enumerate() {
                let Some(feed) = feeds.get_mut(queue).filter(|feed| feed.stream == stream) else { continue };
                if place < beside.copies
                    && feed.selection.as_ref().is_some_and(|it| it.will_match(message, now))
                    && (is_repeated || feed.drops_oldest || feed.extend_lag(log, count))
                {
                    self.left_to_feeds.entry(queue.clone()).or_default().insert(beside.message);
                } else {
                    tags.push(feed.tag);
                }
            }
            bound::mark(message, tags.into_iter());
        }
    }

    /// Returns the streams that get messages.
    pub fn streams(&self) -> impl Iterator<Item = StreamNo> {
        self.ends.iter().map(|(stream, _)| *stream)
    }
}

impl Logs {
    /// Reads the state of these streams. It reads no messages.
    ///
    /// # Errors
    /// [`ReadError`] if the store cannot be read. A damaged chunk is no error here, so that it fails only its
    /// readers.
    pub fn recover(
        store: &dyn Store,
        streams: impl IntoIterator<Item = StreamNo>,
        now: Timestamp,
    ) -> Result<Logs, ReadError> {
        Logs::recover_with(store, streams, now, 0)
    }

    /// Like [`recover`](Logs::recover), but a request with a chosen id is recognised for `chosen_ms`
    /// milliseconds, if that is longer than for a generated one.
    ///
    /// # Errors
    /// See [`recover`](Logs::recover).
    pub fn recover_with(
        store: &dyn Store,
        streams: impl IntoIterator<Item = StreamNo>,
        now: Timestamp,
        chosen_ms: u64,
    ) -> Result<Logs, ReadError> {
        let mut logs = Logs { recent: RecentRequests::new(chosen_ms), ..Logs::default() };
        for stream in streams {
            let mut log = Log::recover(store, stream)?;
            let Bounds { first, end } = &mut log.bounds;
            let oldest = keys::each_chunk(store, stream, first.offset..end.offset, |chunk| {
                first.at = chunk.at;
                false
            });
            for outcome in [oldest, logs.recent.recover(store, stream, log.bounds, now)] {
                if !matches!(outcome, Err(ReadError::Damaged(_))) {
                    outcome?;
                }
            }
            logs.logs.insert(stream, log);
        }
        Ok(logs)
    }

    /// Starts tracking a new stream.
    pub fn open(&mut self, stream: StreamNo) {
        self.logs.entry(stream).or_default();
    }

    /// Stops tracking a deleted stream. Messages for it are discarded from now on.
    pub fn close(&mut self, stream: StreamNo) {
        self.logs.remove(&stream);
    }

    /// Takes note of the subscriptions. It must be called whenever they or their queues change.
    pub fn follow_feeds(&mut self, table: &Topology) {
        let entry = |(queue, feed): (&QueueName, &Feed)| {
            let subscriber = Subscriber {
                stream: feed.stream,
                tag: bound::tag(queue, feed.no),
                selection: Some(Selection::new(&feed.topics, feed.filter.clone())),
                drops_oldest: table.queue(queue).is_some_and(|it| it.settings.ready_max().is_some()),
                no: feed.no,
                start: feed.start,
                lag_end: None,
            };
            (queue.clone(), subscriber)
        };
        (self.feeds, self.expected) = (table.feeds().map(entry).collect(), None);
    }

    /// Takes note of the next subscription of `table` before it is stored, because its queue may still be
    /// bound meanwhile. Returns the first offset whose message takes it into account.
    pub fn expect_feed(&mut self, table: &Topology, queue: &QueueName, stream: StreamNo) -> u64 {
        if let Some(refused) = self.expected.replace(queue.clone()) {
            self.feeds.remove(&refused);
        }
        let tag = bound::tag(queue, table.last_stream_no() + 1);
        self.feeds.insert(queue.clone(), Subscriber { stream, tag, ..Subscriber::default() });
        self.logs.get(&stream).map_or(0, |log| log.head.offset)
    }

    /// Returns the position of a subscription.
    pub fn feed_position(&self, feed: &Feed) -> Position {
        let stored = self.position(feed.stream, &Reader::Feed(feed.no)).unwrap_or_default();
        Position { offset: stored.offset.max(feed.start), ..stored }
    }

    /// Returns the offset of the first message of a stream that a subscribed queue has yet to get.
    pub fn needed_from(&self, stream: StreamNo) -> u64 {
        let feeds = self.feeds.values().filter(|feed| feed.stream == stream && feed.selection.is_some());
        let stored = |no| self.position(stream, &Reader::Feed(no)).unwrap_or_default().offset;
        feeds.map(|feed| stored(feed.no).max(feed.start)).min().unwrap_or(u64::MAX)
    }

    /// Returns the part of a stream that readers can see, or `None` if it has been deleted.
    pub fn bounds(&self, stream: StreamNo) -> Option<Bounds> {
        self.logs.get(&stream).map(|log| log.bounds)
    }

    /// Gives offsets to the messages, and adds their records to `writes`. Batches must be submitted to the
    /// store in the order of these calls. `new_id` is called for messages without an id.
    ///
    /// # Errors
    /// `Busy` if a request repeats one that is still in flight, whose outcome is not known yet. Nothing has
    /// changed then.
    pub fn append(
        &mut self,
        mut appends: Appends,
        (now, mut new_id): (Timestamp, impl FnMut() -> JobId),
        writes: &mut Vec<Write>,
    ) -> Result<Appended, ApiError> {
        for (stream, runs) in &mut appends.streams {
            for id in runs.iter_mut().filter_map(|run| run.request.as_mut()) {
                *id = self.recent.resolve((*stream, *id), now);
                if self.recent.state(&(*stream, *id)) == Some(RequestState::InFlight) {
                    return Err(ApiError::new(
                        ErrorCode::Busy,
                        "the same message is still being stored; try again",
                    ));
                }
            }
        }
        let mut appended = Appended::default();
        for (stream, runs) in appends.streams {
            let Some(log) = self.logs.get_mut(&stream) else { continue };
            let before = log.head.offset;
            for mut run in runs {
                let is_repeated = run.request.is_some_and(|id| !self.recent.begin((stream, id), now));
                appended.choose_deliveries(&mut self.feeds, stream, log, &mut run, is_repeated, now);
                if is_repeated {
                    appended.count_repeated(&run);
                    continue;
                }
                // Times only go back after the correction of a wrong clock.
                log.head.at = if is_misdated(log.head.at, now) { now } else { log.head.at.max(now) };
                appended.requests.extend(run.request.map(|id| ((stream, id), log.head.at)));
                log.put_chunks(stream, run, now, &mut new_id, writes);
            }
            if log.head.offset > before {
                let key = keys::of_stream(keys::HEADS, stream);
                writes.push(Write::Put { key, value: versioned::encode(&log.head) });
                appended.ends.push((stream, log.head));
            }
        }
        Ok(appended)
    }

    /// Records the outcome of a batch. The offsets of a refused batch stay unused.
    pub fn settle(&mut self, appended: &Appended, is_durable: bool) {
        if !is_durable {
            return appended.requests.iter().for_each(|(request, _)| self.recent.refuse(request));
        }
        for (request, at) in &appended.requests {
            self.recent.confirm(*request, *at);
        }
        for (stream, end) in &appended.ends {
            let Some(Log { bounds, .. }) = self.logs.get_mut(stream) else { continue };
            if bounds.messages() == 0 {
                bounds.first.at = end.at;
            }
            if end.offset > bounds.end.offset {
                bounds.end = *end;
            }
        }
    }

    /// Hides the messages before `first` from readers. Call this before they are deleted: a reader that
    /// checks the bounds after its scan then notices every deletion.
    pub fn hide_before(&mut self, stream: StreamNo, first: Mark) {
        if let Some(log) = self.logs.get_mut(&stream) {
            log.bounds.first = first;
        }
    }

    /// Adds to the deletions of a [`Trim`](super::Trim) the records of the requests that must still be
    /// recognised after a restart.
    pub fn keep_requests(&mut self, writes: &mut Vec<Write>) {
        let chunks = writes.iter().filter_map(|write| match write {
            Write::Delete { key } => ChunkKey::decode(key).ok(),
            _ => None,
        });
        let kept: Vec<_> = chunks.filter_map(|chunk| self.recent.keep(chunk)).collect();
        writes.extend(kept);
    }

    /// Returns the deletions of some records of [`keep_requests`](Logs::keep_requests) that are no longer
    /// needed. If they are not committed, the next start finds the records again.
    pub fn forgotten_requests(&mut self) -> Vec<Write> {
        self.recent.take_forgotten()
    }

    /// Whether a stream knows the idempotency key of a [keyed request](super::keyed_request_id) with other
    /// content.
    pub fn is_key_reused(&self, stream: StreamNo, request: JobId, now: Timestamp) -> bool {
        let known = request.0.first_chunk().and_then(|key| self.recent.with_key(stream, key, now));
        known.is_some_and(|known| known != request)
    }

    /// Whether any stream remembers a request.
    pub fn knows_request(&self, request: JobId) -> bool {
        self.logs.keys().any(|stream| self.recent.state(&(*stream, request)).is_some())
    }

    /// Frees the memory of request ids that are too old to be recognised.
    pub fn expire_requests(&mut self, now: Timestamp) {
        self.recent.expire(now);
    }

    /// Returns the stored position of a reader.
    pub fn position(&self, stream: StreamNo, reader: &Reader) -> Option<Position> {
        self.logs.get(&stream)?.positions.get(reader).copied()
    }

    /// Returns the stored positions of a stream.
    pub fn positions(&self, stream: StreamNo) -> impl Iterator<Item = (&Reader, &Position)> {
        self.logs.get(&stream).into_iter().flat_map(|log| &log.positions)
    }

    /// Returns what is not stored about the readers of a stream.
    pub fn readers(&self, stream: StreamNo) -> Option<&Readers> {
        self.logs.get(&stream).map(|log| &log.readers)
    }

    /// Like [`readers`](Logs::readers), for changes.
    pub fn readers_mut(&mut self, stream: StreamNo) -> Option<&mut Readers> {
        self.logs.get_mut(&stream).map(|log| &mut log.readers)
    }

    /// Removes the consumers that have had unread messages for `expiry_ms` milliseconds without a use, and
    /// returns their names and offsets. It must be called regularly, to notice when that begins.
    pub fn expire_consumers(
        &mut self,
        stream: StreamNo,
        expiry_ms: Option<u64>,
        now: Timestamp,
    ) -> Vec<(String, u64)> {
        let Some(Log { positions, readers, bounds, .. }) = self.logs.get_mut(&stream) else {
            return Vec::new();
        };
        let mut before = std::mem::take(&mut readers.idle);
        readers.in_use.values().for_each(|name| _ = before.remove(name));
        let Some(expiry_ms) = expiry_ms else { return Vec::new() };
        let mut expired = Vec::new();
        for (reader, position) in positions.iter().filter(|(_, it)| it.offset < bounds.end.offset) {
            let Reader::Consumer(name) = reader else { continue };
            let since =
                before.get(name).filter(|(offset, _)| *offset == position.offset).map_or(now, |it| it.1);
            if now.since_ms(since) >= expiry_ms {
                expired.push((name.clone(), position.offset));
            } else {
                readers.idle.insert(name.clone(), (position.offset, since));
            }
        }
        expired.iter().for_each(|(name, _)| _ = positions.remove(&Reader::Consumer(name.clone())));
        expired
    }

    /// Sets or removes a position in memory. [`Reader::write`] stores it.
    pub fn set_position(&mut self, stream: StreamNo, reader: Reader, position: Option<Position>) {
        let Some(log) = self.logs.get_mut(&stream) else { return };
        match position {
            Some(position) => log.positions.insert(reader, position),
            None => log.positions.remove(&reader),
        };
    }
}

impl Log {
    fn recover(store: &dyn Store, stream: StreamNo) -> Result<Log, ReadError> {
        let mark = |prefix| match store.get(&keys::of_stream(prefix, stream))? {
            Some(value) => versioned::decode::<Mark>("the bounds of a stream", &value),
            None => Ok(Mark::default()),
        };
        let bounds = Bounds { first: mark(keys::FLOORS)?, end: mark(keys::HEADS)? };
        let (prefix, mut records) = (keys::of_stream(keys::POSITIONS, stream), Vec::new());
        store.scan(&prefix, &versioned::prefix_end(&prefix), &mut |key, value| {
            records.extend(keys::reader_of(key).map(|reader| (reader, value)));
            true
        })?;
        let positions = records
            .into_iter()
            .map(|(reader, value)| Ok((reader, versioned::decode("a position in a stream", &value)?)));
        let positions = positions.collect::<Result<_, ReadError>>()?;
        Ok(Log { head: bounds.end, bounds, positions, readers: Readers::default() })
    }

    fn put_chunks(
        &mut self,
        stream: StreamNo,
        Run { mut request, messages, .. }: Run,
        now: Timestamp,
        new_id: &mut impl FnMut() -> JobId,
        writes: &mut Vec<Write>,
    ) {
        let mut messages = messages.into_iter().peekable();
        while messages.peek().is_some() {
            let (mut jobs, mut bytes) = (Vec::new(), 0);
            while jobs.len() < CHUNK_JOBS_MAX
                && let Some(message) =
                    messages.next_if(|next| jobs.is_empty() || bytes + next.weight() <= CHUNK_BYTES_MAX)
            {
                bytes += message.weight();
                jobs.push(Job {
                    id: message.id.unwrap_or_else(&mut *new_id),
                    kind: message.kind,
                    payload: message.payload,
                    priority: message.priority,
                    enqueued_at: self.head.at,
                    run_at: message.run_at.after(now),
                    options: message.options,
                    redelivers: false,
                    past: None,
                });
            }
            let value = Chunk::encode(jobs.iter());
            self.head.offset += jobs.len() as u64;
            self.head.bytes += value.len() as u64;
            let key = ChunkKey {
                stream,
                last: self.head.offset - 1,
                count: u16::try_from(jobs.len()).expect("a chunk has at most 1,024 messages"),
                at: self.head.at,
                end_bytes: self.head.bytes,
                bytes: u32::try_from(value.len()).expect("a chunk is far smaller than 4 GiB"),
                request: request.take(),
            };
            writes.push(Write::Put { key: key.encode(), value });
        }
    }
}
