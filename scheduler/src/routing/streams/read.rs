//! Reads streams for every protocol, and for subscriptions. The server keeps nothing for a reader but its
//! waiting request.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use windlass_core::limits::STREAM_READERS_MAX;
use windlass_core::requests::{ApiError, ErrorCode, StreamStart};
use windlass_core::store::{ReadError, Store};
use windlass_core::stream::{Entry, PageSize, Selection, StreamNo, offset_at, read_page};
use windlass_core::time::Timestamp;

use crate::queue::{stopping, unreadable};
use crate::routing::Router;

/// What a reader wants next.
#[derive(Debug, Clone)]
pub(crate) struct StreamCursor {
    pub(crate) stream: StreamNo,
    pub(crate) offset: u64,
    pub(crate) selection: Arc<Selection>,
    pub(crate) size: PageSize,
}

/// The result of [`Router::read_stream`].
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) entries: Vec<Entry>,
    /// The offset at which to go on.
    pub(crate) next: u64,
    /// The durable end of the stream.
    pub(crate) end: u64,
    /// The number of messages before `entries` that had been deleted.
    pub(crate) missed: u64,
}

impl Router {
    /// Counts a reader that waits for messages, until the permit is dropped.
    ///
    /// # Errors
    /// Returns `Busy` if there are too many.
    pub(crate) fn admit_stream_reader(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.inner.streams.readers).try_acquire_owned().map_err(|_| {
            let text =
                format!("{STREAM_READERS_MAX} readers are already waiting for streams; try again later");
            ApiError::new(ErrorCode::Busy, text)
        })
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
    pub(crate) async fn stream_offset(&self, stream: StreamNo, start: StreamStart) -> Result<u64, ApiError> {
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

    /// Reads the next page. At the end of the stream it waits up to `wait` for a selected message, unless it
    /// has missed some.
    ///
    /// # Errors
    /// Returns `NotFound` if the stream has been deleted, `Unavailable` if the server stops, or the store's
    /// error.
    pub(crate) async fn read_stream(&self, cursor: StreamCursor, wait: Duration) -> Result<Found, ApiError> {
        let (StreamCursor { stream, offset, selection, size }, streams) = (cursor, &self.inner.streams);
        let (deadline, mut found) = (Instant::now() + wait, Found { next: offset, ..Found::default() });
        loop {
            let (bounds, mut appended) = streams.watch(stream)?;
            found.missed += bounds.first.offset.saturating_sub(found.next);
            (found.next, found.end) = (found.next.max(bounds.first.offset), bounds.end.offset);
            if found.next < found.end {
                let (offsets, selection) = (found.next..found.end, Arc::clone(&selection));
                let page =
                    self.scan(move |store| read_page(store, stream, offsets, (&selection, size))).await?;
                if streams.bounds(stream)?.first.offset > found.next {
                    continue;
                }
                (found.entries, found.next) = (page.entries, page.next);
            }
            let is_complete = !found.entries.is_empty() || found.next < found.end || found.missed > 0;
            if is_complete
                || Instant::now() >= deadline
                || tokio::time::timeout_at(deadline, appended.changed()).await.is_err()
            {
                return Ok(found);
            }
        }
    }
}
