//! Holds the state of the streams, which publishers and readers share. The rules are in
//! [`windlass_core::stream`].
//!
//! Streams have no actor. [`Router::publish`] appends to them in the batch of its transfers, and readers scan
//! the store.
//!
//! - `read` reads pages and waits for new messages, and `memory` limits the pages of all readers.
//! - `lines` lets the streams take turns at these limits.
//! - `consumers` stores the positions of named consumers, and `connected` lists the other readers.
//! - `feeds` turns messages into the jobs of subscribed queues.
//! - `erase` replaces messages by blanks.
//! - `upkeep` deletes old messages and deleted streams, and starts the feeds.

mod connected;
mod consumers;
mod erase;
mod feeds;
mod lines;
mod memory;
mod read;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use tokio::sync::{Notify, OnceCell, Semaphore, watch};
use windlass_core::access::Grant;
use windlass_core::id::{JobId, QueueName};
use windlass_core::limits::STREAM_READERS_MAX;
use windlass_core::requests::{ApiError, ErrorCode, StreamView};
use windlass_core::routing::{Topology, no_stream};
use windlass_core::store::{ReadError, Store, Write};
use windlass_core::stream::{Appended, Appends, Bounds, ChunkCache, Logs, StreamNo, keys};
use windlass_core::time::Timestamp;

pub use connected::ConnectedReader;
use memory::PageBudget;
pub use memory::{Lane, MemoryWait, PageMemory};
pub use read::{Found, StreamCursor};
pub(super) use upkeep::keep_streams;

use super::{Router, Targets};
use crate::mutex::lock;
use crate::queue::{QueueNotices, stopping, unwritten};

/// The maximum number of scans that run at a time. More would only compete for the disk, and take the
/// threads that queues need for their reads.
const SCANS_MAX: usize = 4;

/// The state of all streams of a namespace.
pub(super) struct Streams {
    state: Mutex<State>,
    /// Notified when a stream or a subscription has changed.
    changed: Notify,
    scans: Semaphore,
    scan_lines: lines::Lines<(StreamNo, Lane), { SCANS_MAX - 1 }>,
    cache: Arc<Mutex<ChunkCache>>,
    /// The budgets by [`Lane`].
    pages: [PageBudget; 2],
    /// One permit for each waiting request and each AMQP consumer.
    readers: Arc<Semaphore>,
    /// The value of [`keys::incarnation_base`], once it is durable.
    incarnation_base: OnceCell<u64>,
    /// The value to store. It is chosen once, because the write of a cancelled request may still succeed.
    new_base: OnceLock<u64>,
}

struct State {
    logs: Logs,
    /// For each stream, a channel that wakes its readers. Dropping the sender wakes them too.
    appended: BTreeMap<StreamNo, watch::Sender<()>>,
    is_stopping: bool,
}

impl Streams {
    pub(super) fn recover(
        store: &dyn Store,
        table: &Topology,
        limits: &QueueNotices,
        now: Timestamp,
    ) -> Result<Streams, ReadError> {
        let numbers = table.streams().map(|(_, record)| record.no);
        let logs = Logs::recover_with(store, numbers, now, limits.chosen_ids_ms)?;
        let base = store.get(&keys::incarnation_base())?;
        let base = base.and_then(|value| value.first_chunk().copied()).map(u64::from_be_bytes);
        let streams = Streams {
            state: Mutex::new(State { logs, appended: BTreeMap::new(), is_stopping: false }),
            changed: Notify::new(),
            scans: Semaphore::new(SCANS_MAX),
            scan_lines: lines::Lines::default(),
            cache: Arc::new(Mutex::new(ChunkCache::new(limits.stream_page_bytes / 2))),
            pages: [(); 2].map(|()| PageBudget::new(limits.stream_page_bytes)),
            readers: Arc::new(Semaphore::new(STREAM_READERS_MAX)),
            incarnation_base: OnceCell::new_with(base),
            new_base: OnceLock::new(),
        };
        streams.follow(table);
        Ok(streams)
    }

    /// Locks the state. The routing table and the waiting batches must be locked first, if at all.
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Opens and closes logs so that they match the streams of the routing table.
    pub(super) fn follow(&self, table: &Topology) {
        let mut state = self.state();
        let mut closed = std::mem::take(&mut state.appended);
        for (_, record) in table.streams() {
            state.logs.open(record.no);
            state.appended.insert(record.no, closed.remove(&record.no).unwrap_or_default());
        }
        closed.into_keys().for_each(|stream| state.logs.close(stream));
        state.logs.follow_feeds(table);
        self.changed.notify_one();
    }

    /// See [`Logs::append`]. Returns `None` if there are no messages for streams.
    pub(super) fn append(
        self: &Arc<Self>,
        appends: Appends,
        now: Timestamp,
        new_id: impl FnMut() -> JobId,
        writes: &mut Vec<Write>,
    ) -> Result<Option<InFlight>, ApiError> {
        if appends.is_empty() {
            return Ok(None);
        }
        let appended = self.state().logs.append(appends, (now, new_id), writes)?;
        Ok(Some(InFlight { streams: Arc::clone(self), appended }))
    }

    /// Returns the bounds of a stream, and a receiver that is notified when they have grown since.
    fn watch(&self, stream: StreamNo) -> Result<(Bounds, watch::Receiver<()>), ApiError> {
        let state = self.state();
        if state.is_stopping {
            return Err(stopping());
        }
        let found = state.logs.bounds(stream).zip(state.appended.get(&stream).map(watch::Sender::subscribe));
        found.ok_or_else(deleted)
    }

    pub(super) fn with_logs<T>(&self, read: impl FnOnce(&Logs) -> T) -> T {
        read(&self.state().logs)
    }

    fn bounds(&self, stream: StreamNo) -> Result<Bounds, ApiError> {
        self.state().logs.bounds(stream).ok_or_else(deleted)
    }
}

fn deleted() -> ApiError {
    ApiError::new(ErrorCode::NotFound, "the stream has been deleted")
}

/// The messages that a batch in flight appends.
pub(super) struct InFlight {
    streams: Arc<Streams>,
    pub(super) appended: Appended,
}

impl InFlight {
    /// Records the outcome of the batch, and wakes the readers.
    pub(super) fn settle(self, is_durable: bool) {
        let mut state = self.streams.state();
        state.logs.settle(&self.appended, is_durable);
        for sender in self.appended.streams().filter_map(|stream| state.appended.get(&stream)) {
            sender.send_replace(());
        }
    }
}

impl Router {
    /// Returns the number of a stream.
    ///
    /// # Errors
    /// Returns `NotFound` if there is no such stream.
    pub fn stream_no(&self, name: &QueueName) -> Result<StreamNo, ApiError> {
        self.state().table.stream(name).map(|record| record.no).ok_or_else(|| no_stream(name))
    }

    /// Checks that no stream of a message is full. A repeated `request` passes, because it adds nothing.
    /// Dead letters and job events are not checked, because they have no publisher that could be refused.
    ///
    /// # Errors
    /// Returns [`ApiError::full_stream`].
    pub fn check_stream_room(&self, targets: &Targets, request: Option<JobId>) -> Result<(), ApiError> {
        for (stream, name) in targets.streams.iter().zip(&targets.stream_names) {
            let logs = &self.inner.streams.state().logs;
            let is_full = logs.readers(*stream).is_some_and(|readers| readers.is_full);
            if is_full && !request.is_some_and(|id| logs.knows_request(id)) {
                return Err(ApiError::full_stream(name));
            }
        }
        Ok(())
    }

    /// Returns the size of all streams, in bytes.
    pub(crate) fn stream_bytes(&self) -> u64 {
        self.describe_streams(&Grant::ALL).map(|stream| stream.bytes).sum()
    }

    /// Returns the number of messages in all streams.
    pub(crate) fn retained_messages(&self) -> u64 {
        let streams: Vec<_> = self.with_table(|table| table.streams().map(|(_, record)| record.no).collect());
        let bounds = streams.into_iter().filter_map(|stream| self.inner.streams.bounds(stream).ok());
        bounds.map(|bounds| bounds.end.offset - bounds.first.offset).sum()
    }

    /// Returns the number to which that of a stream is added to give its incarnation.
    ///
    /// # Errors
    /// Returns the store's error if the number is new and cannot be written.
    pub(crate) async fn incarnation_base(&self) -> Result<u64, ApiError> {
        let streams = &self.inner.streams;
        let create = || async {
            // JavaScript has exact numbers only below 2^53.
            let base = *streams.new_base.get_or_init(|| self.inner.rng.u64() >> 16);
            let write =
                Write::Put { key: keys::incarnation_base(), value: base.to_be_bytes().to_vec().into() };
            self.inner.writer.write(vec![write], true).await.map(|()| base).map_err(unwritten)
        };
        streams.incarnation_base.get_or_try_init(create).await.copied()
    }

    /// Returns the bounds of a stream, or `None` if there is no stream with this name.
    pub fn stream_bounds(&self, name: &QueueName) -> Option<Bounds> {
        let stream = self.state().table.stream(name)?.no;
        self.inner.streams.bounds(stream).ok()
    }

    /// Describes a stream with all its readers.
    ///
    /// # Errors
    /// Returns `NotFound` if there is no such stream.
    pub(crate) fn describe_stream(&self, grant: &Grant, name: &QueueName) -> Result<StreamView, ApiError> {
        let (now, state) = (self.clock().now().wall, self.state());
        let view = state.table.describe_stream(grant, name, &self.inner.streams.state().logs, now);
        view.ok_or_else(|| no_stream(name))
    }

    /// Describes the streams that the caller may see, one at a time, so that publishers are not blocked for
    /// long.
    pub(crate) fn describe_streams(&self, grant: &Grant) -> impl Iterator<Item = StreamView> {
        let names: Vec<_> = self.state().table.streams().map(|(name, _)| name.clone()).collect();
        names
            .into_iter()
            .filter(|name| grant.covers(name))
            .filter_map(|name| self.describe_stream(grant, &name).ok())
    }

    /// Ends all reads of streams with `Unavailable`, so that a shutdown does not wait for them.
    pub(crate) fn stop_stream_readers(&self) {
        let mut state = self.inner.streams.state();
        state.is_stopping = true;
        state.appended.values().for_each(|sender| sender.send_replace(()));
    }
}
