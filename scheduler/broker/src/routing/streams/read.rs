//! Reads streams for every protocol, and for subscriptions.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use windlass_core::limits::STREAM_READERS_MAX;
use windlass_core::requests::{ApiError, ErrorCode, StreamStart};
use windlass_core::store::{ReadError, Store};
use windlass_core::stream::{
    Entry, Page, PageSize, Selection, StreamNo, offset_at, read_cached_page, read_cached_tail,
};
use windlass_core::time::Timestamp;

use super::memory::{FREE_PAGE, Lane, MemoryWait, PageMemory};
use crate::queue::{stopping, unreadable};
use crate::routing::Router;

/// How long a reader waits for a selected message before it is told how far it has read.
const PROGRESS_WAIT: Duration = Duration::from_millis(500);

/// The most stored bytes that a read decodes on its caller's thread, which may be that of the namespace.
const TAIL_BYTES_MAX: usize = 32 * 1024;

/// What a reader wants next.
#[derive(Debug, Clone)]
pub struct StreamCursor {
    /// The stream to read.
    pub stream: StreamNo,
    /// The offset at which the read begins.
    pub offset: u64,
    /// Selects the messages that the reader wants.
    pub selection: Arc<Selection>,
    /// The limits of the page.
    pub size: PageSize,
    /// The kind of reader, which decides whose memory the page uses.
    pub lane: Lane,
    /// How the read waits for memory.
    pub wait: MemoryWait,
}

/// The result of [`Router::read_stream`].
#[derive(Debug, Default)]
pub struct Found {
    /// The selected messages, in the order of their offsets.
    pub entries: Vec<Entry>,
    /// The offset at which to go on.
    pub next: u64,
    /// The durable end of the stream.
    pub end: u64,
    /// The number of messages before `entries` that had been deleted.
    pub missed: u64,
    /// The memory of `entries`, which must be kept until they have been sent or stored.
    pub memory: PageMemory,
}

impl Router {
    /// Counts a reader that waits for messages, until the permit is dropped.
    ///
    /// # Errors
    /// Returns `Busy` if there are too many.
    pub fn admit_stream_reader(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.inner.streams.readers).try_acquire_owned().map_err(|_| {
            let text =
                format!("{STREAM_READERS_MAX} readers are already waiting for streams; try again later");
            ApiError::new(ErrorCode::Busy, text)
        })
    }

    /// Returns a stream whose clients cannot read large messages, because others hold the memory for them.
    pub(crate) fn starved_stream(&self) -> Option<StreamNo> {
        self.inner.streams.pages[Lane::Clients as usize].starved()
    }

    /// Whether slow clients should release their pages.
    pub fn lacks_page_memory(&self) -> bool {
        self.inner.streams.pages[Lane::Clients as usize].is_scarce()
    }

    pub(super) async fn scan<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Store) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let _permit = self.inner.streams.scans.acquire().await.map_err(|_| stopping())?;
        self.inner.writer.read(work).await.map_err(unreadable)
    }

    /// Returns the offset that `start` stands for now. An explicit offset is returned even if it has been
    /// deleted.
    ///
    /// # Errors
    /// Returns `Conflict` for an offset beyond the end, `NotFound` if the stream has been deleted, or the
    /// store's error.
    pub async fn stream_offset(&self, stream: StreamNo, start: StreamStart) -> Result<u64, ApiError> {
        let bounds = self.inner.streams.bounds(stream)?;
        let (first, end) = (bounds.first.offset, bounds.end.offset);
        let time = match start {
            StreamStart::First => return Ok(first),
            StreamStart::Last => return Ok(end.saturating_sub(1).max(first)),
            // Waiting for such an offset would silently skip messages, for example in a stream that was
            // deleted and created again.
            StreamStart::Offset(offset) if offset > end => {
                let text =
                    format!("offset {offset} is beyond the end of the stream, whose next offset is {end}");
                return Err(ApiError::new(ErrorCode::Conflict, text));
            }
            StreamStart::Offset(offset) => return Ok(offset),
            StreamStart::Time(time) => time,
            StreamStart::AgeMs(ms) => Timestamp(self.clock().now().wall.0.saturating_sub(ms)),
            _ => return Ok(end),
        };
        self.scan(move |store| offset_at(store, stream, bounds, time)).await
    }

    /// Waits until the stream has a message at or after `offset`.
    ///
    /// # Errors
    /// Returns `NotFound` if the stream has been deleted, or `Unavailable` if the server stops.
    pub async fn await_messages(&self, stream: StreamNo, offset: u64) -> Result<(), ApiError> {
        loop {
            let (bounds, mut appended) = self.inner.streams.watch(stream)?;
            if bounds.end.offset > offset {
                return Ok(());
            }
            // The next turn reports a deletion.
            let _ = appended.changed().await;
        }
    }

    /// Like `follow_stream`, but returns an empty page at the end of the stream.
    pub async fn read_stream(&self, cursor: StreamCursor) -> Result<Found, ApiError> {
        self.follow_stream(cursor, Duration::ZERO, false).await
    }

    /// Reads the next page. At the end of the stream it waits up to `wait` for a selected message, unless it
    /// has missed some. A reader that stores its position waits less once it has passed other messages.
    ///
    /// # Errors
    /// Returns `Busy` if no memory becomes free, the errors of [`await_messages`](Router::await_messages), or
    /// the store's error.
    pub(crate) async fn follow_stream(
        &self,
        mut cursor: StreamCursor,
        wait: Duration,
        stores_position: bool,
    ) -> Result<Found, ApiError> {
        let (stream, streams, started) = (cursor.stream, &self.inner.streams, Instant::now());
        let (mut deadline, mut found) = (started + wait, Found { next: cursor.offset, ..Found::default() });
        loop {
            let (bounds, _) = streams.watch(stream)?;
            found.missed += bounds.first.offset.saturating_sub(found.next);
            (found.next, found.end) = (found.next.max(bounds.first.offset), bounds.end.offset);
            if found.next < found.end {
                cursor.offset = found.next;
                let (page, memory) = self.read_within_budget(&cursor, found.end).await?;
                if streams.bounds(stream)?.first.offset > found.next {
                    continue;
                }
                (found.entries, found.next, found.memory) = (page.entries, page.next, memory);
                if stores_position {
                    deadline = deadline.min(started + PROGRESS_WAIT);
                }
            }
            if !found.entries.is_empty()
                || found.next < found.end
                || found.missed > 0
                || Instant::now() >= deadline
            {
                return Ok(found);
            }
            match tokio::time::timeout_at(deadline, self.await_messages(stream, found.next)).await {
                Ok(arrived) => arrived?,
                Err(_) => return Ok(found),
            }
        }
    }

    /// Reads a page and reserves its memory. No page is held while waiting for that.
    async fn read_within_budget(
        &self,
        cursor: &StreamCursor,
        end: u64,
    ) -> Result<(Page, PageMemory), ApiError> {
        let budget = &self.inner.streams.pages[cursor.lane as usize];
        let read = |end, size| {
            let (stream, offsets, selection) =
                (cursor.stream, cursor.offset..end, Arc::clone(&cursor.selection));
            let cache = Arc::clone(&self.inner.streams.cache);
            async move {
                let _place = self.inner.streams.scan_lines.pass((stream, cursor.lane)).await;
                // Readers that follow a stream want the same few messages, which the first of them loads.
                // Passing each read to the pool and back would cost more than the read itself.
                if let Some(page) =
                    read_cached_tail(&cache, TAIL_BYTES_MAX, stream, offsets.clone(), (&selection, size))
                {
                    return Ok(page);
                }
                self.scan(move |store| read_cached_page((store, &cache), stream, offsets, (&selection, size)))
                    .await
            }
        };
        let mut page = read(end, cursor.size).await?;
        if let Some(memory) = budget.try_reserve(budget.needed(&page.entries)) {
            return Ok((page, memory));
        }
        // Without memory, a reader goes on in small steps, unless its next message is large.
        let mut bytes = 0;
        let is_beyond = |entry: &Entry| {
            bytes += entry.job().weight();
            bytes > FREE_PAGE.bytes
        };
        let count = page
            .entries
            .iter()
            .take(FREE_PAGE.messages)
            .position(is_beyond)
            .unwrap_or(FREE_PAGE.messages)
            .max(1);
        page.next = page.entries.get(count).map_or(page.next, |entry| entry.offset);
        page.entries.truncate(count);
        page.entries.shrink_to_fit();
        let needed = budget.needed(&page.entries);
        if let Some(memory) = budget.try_reserve_smallest(cursor.stream, needed) {
            return Ok((page, memory));
        }
        drop(page);
        let busy =
            || ApiError::new(ErrorCode::Busy, "other readers hold the memory for large messages; try again");
        let memory = budget.reserve(cursor.stream, needed, cursor.wait).await.ok_or_else(busy)?;
        Ok((read(end, PageSize { messages: count, ..cursor.size }).await?, memory))
    }
}
