//! Reads the messages of a stream, and finds the offset for a time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use super::keys::{ChunkKey, chunks_from, each_chunk};
use super::{Bounds, ChunkCache, StreamNo, bound};
use crate::id::{JobId, QueueName};
use crate::job::{Chunk, Job, JobSpec, RunAt, header};
use crate::limits::{CHUNK_BYTES_MAX, PAGE_SCAN_MAX, STREAM_READ_TOPICS_MAX, STREAM_SCAN_BYTES_MAX};
use crate::requests::{ApiError, ErrorCode, StreamMessage, TOPIC_EXCHANGE};
use crate::routing::{Feed, MessageFilter, TopicSet};
use crate::store::{ReadError, Store};
use crate::time::Timestamp;

/// Selects messages by topic and filter. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    topics: Option<TopicSet>,
    filter: MessageFilter,
    feed: Option<u64>,
}

impl Selection {
    /// Selects the messages that match the filter and one of the topic patterns, or any topic if there is no
    /// pattern.
    pub fn new(topics: &[String], filter: MessageFilter) -> Selection {
        Selection { topics: (!topics.is_empty()).then(|| TopicSet::new(topics)), filter, feed: None }
    }

    /// Selects the messages for a subscription, without those that its queue has got through a binding.
    pub fn of_feed(queue: &QueueName, feed: &Feed) -> Selection {
        Selection {
            feed: Some(bound::tag(queue, feed.no)),
            ..Selection::new(&feed.topics, feed.filter.clone())
        }
    }

    /// Like [`new`](Selection::new), for a user's input.
    ///
    /// # Errors
    /// `Invalid` if a pattern or the filter is malformed or probably a mistake, or there are too many
    /// patterns.
    pub fn parse(topics: &[String], filter: &str) -> Result<Selection, ApiError> {
        if topics.len() > STREAM_READ_TOPICS_MAX {
            let text = format!("a reader can name at most {STREAM_READ_TOPICS_MAX} topics");
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        TopicSet::check(topics)?;
        Ok(Selection::new(topics, MessageFilter::parse_new(filter)?))
    }

    /// Whether a message will be selected once it is stored.
    pub(super) fn will_match(&self, message: &JobSpec, now: Timestamp) -> bool {
        let JobSpec { id, kind, payload, priority, run_at, options } = message.clone();
        let (id, run_at) = (id.unwrap_or(JobId([0; 16])), run_at.after(now));
        let job = Job {
            id,
            kind,
            payload,
            priority,
            enqueued_at: now,
            run_at,
            options,
            redelivers: false,
            past: None,
        };
        self.matches(&Entry { offset: 0, job })
    }

    fn matches(&self, entry: &Entry) -> bool {
        !entry.job.is_blank()
            && self.topics.as_ref().is_none_or(|topics| topics.matches(entry.destination().1))
            && self.filter.matches_message(|| entry.clone().into_message())
    }
}

/// A message with its offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The offset.
    pub offset: u64,
    /// The message. It has no routing headers if they follow from its kind.
    job: Job,
}

impl Entry {
    /// Returns the exchange and the routing key with which the message was published.
    pub fn destination(&self) -> (&str, &str) {
        let envelope = &*self.job.meta().envelope;
        let exchange = envelope.exchange.as_deref().unwrap_or(TOPIC_EXCHANGE);
        (exchange, envelope.routing_key.as_deref().unwrap_or(&self.job.kind))
    }

    /// Returns the stored message, whose routing headers may be missing; see
    /// [`destination`](Entry::destination).
    pub fn job(&self) -> &Job {
        &self.job
    }

    /// Returns the message as it was published, without its id.
    fn into_message(self) -> JobSpec {
        let Job { kind, payload, priority, enqueued_at, run_at, options, .. } = self.job;
        let run_at = if run_at > enqueued_at { RunAt::At(run_at) } else { RunAt::Now };
        let mut message = JobSpec { id: None, kind, payload, priority, run_at, options };
        if message.destination().is_none() {
            let topic = message.kind.clone();
            message.publish_to(TOPIC_EXCHANGE, &topic);
        }
        message
    }

    /// Returns the job for a subscribed queue. It has no id, because the queue would take a second replay
    /// with the message's id for a duplicate.
    pub fn into_job(self) -> JobSpec {
        let offset = Some(self.offset);
        let mut job = self.into_message();
        // A publisher's own header of this name would hide the real offset.
        job.meta_mut().headers.retain(|(name, _)| name != header::STREAM_OFFSET);
        job.meta_mut().envelope.stream_offset = offset;
        job
    }
}

impl From<Entry> for StreamMessage {
    fn from(entry: Entry) -> StreamMessage {
        let (exchange, topic) = entry.destination();
        let (exchange, topic) = (exchange.to_owned(), topic.to_owned());
        let hidden = [header::EXCHANGE, header::ROUTING_KEY, header::REDELIVER, header::AMQP_PROPERTIES];
        let mut headers = BTreeMap::new();
        if let Some(options) = &entry.job.options {
            headers.extend(options.meta.readable_headers());
            headers.retain(|name: &String, _| !hidden.contains(&name.as_str()));
        }
        let Job { id, kind, payload, enqueued_at: time, .. } = entry.job;
        StreamMessage { offset: entry.offset, id, time, exchange, topic, kind, payload, headers }
    }
}

/// The limits of a page. A page can always hold one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageSize {
    /// The maximum number of messages.
    pub messages: usize,
    /// The maximum stored size of the messages, in bytes.
    pub bytes: usize,
}

/// The result of [`read_page`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The selected messages, in order.
    pub entries: Vec<Entry>,
    /// The offset at which to go on. Every selected message before it is in `entries`.
    pub next: u64,
}

struct Scan<'a> {
    selection: &'a Selection,
    size: PageSize,
    page: Page,
    page_bytes: usize,
    scanned: usize,
    scanned_bytes: usize,
}

impl<'a> Scan<'a> {
    fn new(selection: &'a Selection, size: PageSize, next: u64) -> Scan<'a> {
        let page = Page { entries: Vec::new(), next };
        Scan { selection, size, page, page_bytes: 0, scanned: 0, scanned_bytes: 0 }
    }

    /// Adds the selected messages of a chunk to the page. Returns whether the scan goes on.
    fn visit(&mut self, key: ChunkKey, value: Bytes) -> Result<bool, ReadError> {
        let damaged = |why: String| {
            ReadError::Damaged(format!(
                "the messages at offsets {} to {} cannot be read: {why}",
                key.first(),
                key.last
            ))
        };
        self.scanned_bytes += value.len();
        let chunk = Chunk::decode(value).map_err(|error| damaged(error.to_string()))?;
        if chunk.jobs() != usize::from(key.count) {
            return Err(damaged("their number differs from their key".to_owned()));
        }
        let skipped = self.page.next.saturating_sub(key.first()) as usize;
        for (index, offset) in (key.first()..=key.last).enumerate().skip(skipped) {
            let mut entry =
                Entry { offset, job: chunk.job(index).map_err(|error| damaged(error.to_string()))? };
            if !bound::unmark(&mut entry.job.options, self.selection.feed) && self.selection.matches(&entry) {
                self.page_bytes += chunk.job_bytes(index);
                if self.page_bytes > self.size.bytes && !self.page.entries.is_empty() {
                    return Ok(false);
                }
                self.page.entries.push(entry);
            }
            self.page.next = offset + 1;
            self.scanned += 1;
            if self.page.entries.len() >= self.size.messages || self.scanned >= PAGE_SCAN_MAX {
                return Ok(false);
            }
        }
        Ok(self.scanned_bytes < STREAM_SCAN_BYTES_MAX)
    }
}

/// Reads the selected messages in `offsets`, whose end must be a durable end of the stream. The scan looks at
/// a limited number of messages, so a page can be empty before the end.
///
/// Chunks that retention deletes during the scan are skipped silently. The caller must therefore discard the
/// page if the stream's first offset has passed the start of `offsets` by the time that the scan ends.
///
/// # Errors
/// [`ReadError`] if the first chunk cannot be read. A later one only ends the page, so that a reader gets
/// everything before the damage.
pub fn read_page(
    store: &dyn Store,
    stream: StreamNo,
    offsets: Range<u64>,
    wanted: (&Selection, PageSize),
) -> Result<Page, ReadError> {
    read_cached_page((store, &Mutex::default()), stream, offsets, wanted)
}

/// Like [`read_page`], if `cache` has all of `offsets` in chunks of at most `bytes_max` in total. It then
/// needs no I/O and little time, so the caller does not have to change to another thread.
pub fn read_cached_tail(
    cache: &Mutex<ChunkCache>,
    bytes_max: usize,
    stream: StreamNo,
    offsets: Range<u64>,
    (selection, size): (&Selection, PageSize),
) -> Option<Page> {
    let (mut chunks, mut next, mut bytes) = (Vec::new(), offsets.start, 0);
    while next < offsets.end {
        let (key, chunk) = cache.lock().unwrap_or_else(PoisonError::into_inner).get(stream, next)?;
        (next, bytes) = (key.last + 1, bytes + chunk.len());
        chunks.push((bytes <= bytes_max).then_some((key, chunk))?);
    }
    let mut scan = Scan::new(selection, size, offsets.start);
    for (key, chunk) in chunks {
        // The full read reports the damage.
        if !scan.visit(key, chunk).ok()? {
            break;
        }
    }
    Some(scan.page)
}

/// Like [`read_page`], but takes the chunks from `cache` if it has them, and otherwise adds them.
///
/// # Errors
/// See [`read_page`].
pub fn read_cached_page(
    (store, cache): (&dyn Store, &Mutex<ChunkCache>),
    stream: StreamNo,
    offsets: Range<u64>,
    (selection, size): (&Selection, PageSize),
) -> Result<Page, ReadError> {
    let cache = || cache.lock().unwrap_or_else(PoisonError::into_inner);
    let mut scan = Scan::new(selection, size, offsets.start);
    let mut goes_on = Ok(true);
    while goes_on == Ok(true) && scan.page.next < offsets.end {
        let Some((key, chunk)) = cache().get(stream, scan.page.next) else { break };
        goes_on = scan.visit(key, chunk);
    }
    let (mut scanned, mut loaded) = (Ok(()), 0);
    if goes_on == Ok(true) && scan.page.next < offsets.end {
        let (from, to) = (chunks_from(stream, scan.page.next), chunks_from(stream, offsets.end));
        scanned = store.scan(&from, &to, &mut |key, value| {
            loaded += key.len() + value.len();
            let chunk = ChunkKey::decode(key).map(|key| (key, cache().insert(key, &value)));
            if goes_on == Ok(true) {
                goes_on = chunk.and_then(|(key, chunk)| scan.visit(key, chunk));
            }
            // A reader with small pages finds its next ones in the cache.
            goes_on == Ok(true) || goes_on.is_ok() && loaded < CHUNK_BYTES_MAX / 2
        });
    }
    match scanned.and(goes_on) {
        Ok(true) => scan.page.next = offsets.end.max(offsets.start),
        Err(error) if scan.scanned == 0 => return Err(error),
        Ok(false) | Err(_) => {}
    }
    Ok(scan.page)
}

/// Returns the offset of the first message that was stored at or after `time`, or else the end of the stream.
///
/// # Errors
/// [`ReadError`] if the store cannot be read.
pub fn offset_at(
    store: &dyn Store,
    stream: StreamNo,
    bounds: Bounds,
    time: Timestamp,
) -> Result<u64, ReadError> {
    offset_after(store, stream, bounds, |at| at < time)
}

/// Returns the offset after the chunks at the beginning of a stream whose times are `skipped`.
pub(super) fn offset_after(
    store: &dyn Store,
    stream: StreamNo,
    bounds: Bounds,
    skipped: impl Fn(Timestamp) -> bool,
) -> Result<u64, ReadError> {
    let (mut low, mut high) = (bounds.first.offset, bounds.end.offset);
    while low < high {
        let (middle, mut found) = (low + (high - low) / 2, None);
        each_chunk(store, stream, middle..bounds.end.offset, |chunk| {
            found = Some(chunk);
            false
        })?;
        match found {
            Some(chunk) if skipped(chunk.at) => low = chunk.last + 1,
            Some(chunk) => high = middle.min(chunk.first()),
            None => high = middle,
        }
    }
    Ok(low)
}
