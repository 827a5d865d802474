//! The state that a session's actor, its socket writer and queue callbacks share: outgoing frames, requests
//! in flight and held leases.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use foldhash::fast::RandomState;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use windlass_broker::queue::QueueHandle;
use windlass_broker::support::task;
use windlass_broker::workers::WorkerConnection;
use windlass_core::connection_memory::{Account, FREE_BYTES, Held, Priority};
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::requests::{ApiError, Response};
use windlass_core::wire::{ServerFrame, Token};
use windlass_core::workers::{Connection, Subscription, Usage};

use crate::mutex::lock;

/// Maximum number of requests in flight per connection, including waits for results. Further requests get
/// `Busy`.
pub const CALLS_IN_FLIGHT_MAX: u32 = 8_192;
/// Maximum unsent bytes for one peer. A peer that falls further behind is disconnected.
pub(crate) const OUTGOING_BYTES_MAX: usize = 48 * 1024 * 1024;

const _: () = assert!(
    OUTGOING_BYTES_MAX > windlass_core::limits::FRAME_BYTES_MAX * 2,
    "the buffer must fit two frames of maximum size"
);

/// How long a non-urgent frame may be delayed so that it can be sent in one write with the next frame. The
/// write and the peer's wake-up dominate the cost of a small frame, so the delay is much longer than the gap
/// between a busy worker's jobs.
const LINGER_MAX: Duration = Duration::from_millis(10);

/// Bytes reserved before encoding a frame. They fit a reply or a small job, so that the buffer does not grow
/// field by field.
const SMALL_FRAME_BYTES: usize = 256;

/// The state of one connection that its session actor, its socket writer and queue callbacks share.
pub(crate) struct Outbound {
    /// Cancel this to close the connection immediately, when the peer is gone, too slow, replaced or lost.
    pub broken: CancellationToken,
    /// Cancel this to close the connection after all frames are sent.
    pub finish: CancellationToken,
    /// Counts the unsent frames.
    pub memory: Account,
    /// The protocol version of the peer.
    protocol: u16,
    outgoing: Mutex<OutgoingFrames>,
    wake: Notify,
    lingering: Arc<Lingering>,
    /// Each request in flight holds a clone of this `Arc`, so its reference count gives the number of such
    /// requests.
    calls: Arc<()>,
    free_slots: AtomicU32,
    quiet: AtomicBool,
    leases: Mutex<ConnectionLeases>,
}

/// Encoded frames that have not been written to the socket yet.
struct OutgoingFrames {
    /// Counts `bytes` and `taken_bytes`.
    held: Held,
    bytes: BytesMut,
    /// The size of the frames that the writer has taken.
    taken_bytes: usize,
    /// Whether any of the frames must be sent immediately.
    is_urgent: bool,
    /// Whether the connection is registered in [`Lingering`].
    lingers: bool,
    /// Payloads that keep the memory of the pages in `bytes` reserved, and of those that are being written.
    pages: Vec<Bytes>,
    written_pages: Vec<Bytes>,
}

impl OutgoingFrames {
    fn new(memory: &Account) -> OutgoingFrames {
        let (bytes, taken_bytes, is_urgent, lingers, pages, written_pages) = Default::default();
        OutgoingFrames { held: memory.hold(0), bytes, taken_bytes, is_urgent, lingers, pages, written_pages }
    }

    /// Removes and returns all frames if any of them is urgent.
    fn take_urgent(&mut self) -> Option<BytesMut> {
        self.written_pages = if self.is_urgent { std::mem::take(&mut self.pages) } else { Vec::new() };
        let frames = std::mem::take(&mut self.is_urgent).then(|| std::mem::take(&mut self.bytes));
        self.taken_bytes = frames.as_ref().map_or(0, BytesMut::len);
        self.count();
        frames
    }

    fn count(&mut self) {
        self.held.resize(self.bytes.len() + self.taken_bytes);
    }
}

/// Connections that are holding back non-urgent frames. They share one timer, because a timer per frame would
/// cost a system call each.
#[derive(Default)]
pub(crate) struct Lingering(Mutex<Vec<Arc<Outbound>>>);

impl Lingering {
    fn add(self: &Arc<Self>, link: &Arc<Outbound>) {
        let mut links = lock(&self.0);
        links.push(Arc::clone(link));
        if links.len() == 1 {
            let all = Arc::clone(self);
            task::spawn_local(async move {
                sleep(LINGER_MAX).await;
                let links = std::mem::take(&mut *lock(&all.0));
                links.iter().for_each(|link| link.flush_lingering());
            });
        }
    }
}

#[derive(Default)]
struct ConnectionLeases {
    /// The leases that the worker holds, by queue. A lease is identified by its token and not by the job id,
    /// because a job may be redelivered to this worker before its previous report is confirmed.
    held: HashMap<QueueName, HashSet<Token, RandomState>, RandomState>,
    /// The queues that this worker has used, which must be notified when it leaves.
    touched: BTreeMap<QueueName, QueueHandle>,
    subscription: Subscription,
}

impl Outbound {
    pub(crate) fn new(protocol: u16, lingering: Arc<Lingering>, memory: &Account) -> Arc<Outbound> {
        Arc::new(Outbound {
            broken: CancellationToken::new(),
            finish: CancellationToken::new(),
            memory: memory.clone(),
            protocol,
            outgoing: Mutex::new(OutgoingFrames::new(memory)),
            wake: Notify::new(),
            lingering,
            calls: Arc::default(),
            free_slots: AtomicU32::new(0),
            quiet: AtomicBool::new(false),
            leases: Mutex::default(),
        })
    }

    /// Sends a frame together with any held-back frames. Closes the connection if the peer is too far behind.
    pub(crate) fn send(&self, frame: &ServerFrame) {
        self.push(frame, None, true);
    }

    /// Like [`send`](Outbound::send), but fails with `Busy` if a large frame does not fit.
    pub(crate) fn try_send(&self, frame: &ServerFrame, priority: Priority) -> Result<(), ApiError> {
        // A refused frame must not leave the connection's buffer enlarged.
        let mut encoded = BytesMut::with_capacity(SMALL_FRAME_BYTES);
        frame.encode_for(self.protocol, &mut encoded);
        if encoded.len() > FREE_BYTES && !self.memory.has_room(encoded.len(), priority) {
            return Err(self.memory.refusal());
        }
        self.push(frame, Some(encoded), true);
        Ok(())
    }

    /// Sends a frame that may be held back for up to [`LINGER_MAX`] to share a write with the next one. Must
    /// be called on the actors' thread.
    pub(crate) fn send_soon(self: &Arc<Self>, frame: &ServerFrame) {
        self.push(frame, None, false);
        let mut outgoing = lock(&self.outgoing);
        if !outgoing.is_urgent && !std::mem::replace(&mut outgoing.lingers, true) {
            drop(outgoing);
            self.lingering.add(self);
        }
    }

    fn push(&self, frame: &ServerFrame, encoded: Option<BytesMut>, is_urgent: bool) {
        let mut outgoing = lock(&self.outgoing);
        if let Some(encoded) = encoded {
            outgoing.bytes.unsplit(encoded);
        } else {
            outgoing.bytes.reserve(SMALL_FRAME_BYTES);
            frame.encode_for(self.protocol, &mut outgoing.bytes);
        }
        if let ServerFrame::Reply { result: Ok(Response::StreamPage(page)), .. } = frame {
            outgoing.pages.extend(page.messages.first().map(|first| first.payload.data.clone()));
        }
        if outgoing.bytes.len() > OUTGOING_BYTES_MAX {
            outgoing.bytes = BytesMut::new();
            self.broken.cancel();
        }
        outgoing.count();
        let must_wake = is_urgent && !outgoing.is_urgent;
        outgoing.is_urgent |= is_urgent;
        drop(outgoing);
        if must_wake {
            self.wake.notify_one();
        }
    }

    /// Sends the held-back frames now, since no urgent frame has followed them.
    fn flush_lingering(&self) {
        let mut outgoing = lock(&self.outgoing);
        outgoing.lingers = false;
        if !outgoing.is_urgent && !outgoing.bytes.is_empty() {
            outgoing.is_urgent = true;
            drop(outgoing);
            self.wake.notify_one();
        }
    }

    /// Returns the number of unsent bytes.
    pub(crate) fn outgoing_bytes(&self) -> usize {
        lock(&self.outgoing).bytes.len()
    }

    /// Waits until a frame is urgent or has been held back long enough, and returns all unsent bytes.
    pub(crate) async fn next_outgoing(&self) -> BytesMut {
        loop {
            if let Some(frames) = lock(&self.outgoing).take_urgent() {
                return frames;
            }
            self.wake.notified().await;
        }
    }

    /// Removes and returns all unsent bytes without waiting.
    pub(crate) fn take_outgoing(&self) -> BytesMut {
        std::mem::take(&mut lock(&self.outgoing).bytes)
    }

    /// Frees the unsent frames of a closed connection. Queue callbacks may keep this value for longer.
    pub(crate) fn discard_outgoing(&self) {
        *lock(&self.outgoing) = OutgoingFrames::new(&self.memory);
    }

    /// Counts a request as in flight until the returned guard is dropped. Returns `None` if the limit is
    /// reached.
    pub(crate) fn begin_call(&self) -> Option<Arc<()>> {
        let in_flight = Arc::strong_count(&self.calls) - 1;
        (in_flight < CALLS_IN_FLIGHT_MAX as usize).then(|| Arc::clone(&self.calls))
    }

    pub(crate) fn set_free_slots(&self, slots: u32) {
        self.free_slots.store(slots, Ordering::Relaxed);
    }

    pub(crate) fn set_quiet(&self, is_quiet: bool) {
        self.quiet.store(is_quiet, Ordering::Relaxed);
    }

    /// Records that the worker holds these leases.
    pub(crate) fn hold(&self, queue: &QueueName, leases: impl IntoIterator<Item = Token>) {
        let mut new = leases.into_iter().peekable();
        if new.peek().is_some() {
            lock(&self.leases).held.entry(queue.clone()).or_default().extend(new);
        }
    }

    /// Records that the worker no longer holds these leases.
    pub(crate) fn remove_leases(&self, queue: &QueueName, leases: impl IntoIterator<Item = Token>) {
        // Keep the set even if it is empty, so that the next job does not allocate it again.
        if let Some(held) = lock(&self.leases).held.get_mut(queue) {
            leases.into_iter().for_each(|token| _ = held.remove(&token));
        }
    }

    /// Queues in which the worker holds leases.
    pub(crate) fn lease_queues(&self) -> Vec<QueueName> {
        let state = lock(&self.leases);
        state.held.iter().filter(|(_, held)| !held.is_empty()).map(|(queue, _)| queue.clone()).collect()
    }

    /// How many leases the worker holds.
    pub(crate) fn held_count(&self) -> usize {
        lock(&self.leases).held.values().map(HashSet::len).sum()
    }

    /// Records that this worker uses `queue`.
    pub(crate) fn touch(&self, queue: &QueueHandle) {
        lock(&self.leases).touched.entry(queue.name().clone()).or_insert_with(|| queue.clone());
    }

    pub(crate) fn subscribe(&self, subscription: Subscription) {
        lock(&self.leases).subscription = subscription;
    }
}

/// The connection of a worker, for the table of workers.
pub(super) struct NativeWorker {
    pub(super) id: WorkerId,
    pub(super) link: Arc<Outbound>,
}

impl Connection<QueueHandle> for NativeWorker {
    fn holders(&self) -> Vec<(WorkerId, QueueHandle)> {
        lock(&self.link.leases).touched.values().map(|queue| (self.id, queue.clone())).collect()
    }

    fn usage(&self) -> Option<Usage> {
        let (link, held) = (&self.link, self.link.held_count());
        Some(Usage {
            subscription: lock(&link.leases).subscription.clone(),
            free_slots: link.free_slots.load(Ordering::Relaxed),
            held,
            is_quiet: link.quiet.load(Ordering::Relaxed),
        })
    }
}

impl WorkerConnection for NativeWorker {
    fn close(&self) {
        self.link.broken.cancel();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::timeout;
    use windlass_core::connection_memory::ConnectionMemory;
    use windlass_core::wire::{PREFIX_BYTES, PROTOCOL, next_frame};

    use super::*;

    fn frame(seq: u64) -> ServerFrame {
        ServerFrame::HeartbeatAck { seq }
    }

    fn count(mut bytes: BytesMut) -> usize {
        let mut frames = 0;
        while let Ok(Some(_)) = next_frame(&mut bytes, usize::MAX - PREFIX_BYTES) {
            frames += 1;
        }
        frames
    }

    #[actix_rt::test]
    async fn non_urgent_frame_is_sent_together_with_the_next_urgent_frame() {
        let link = Outbound::new(PROTOCOL, Arc::default(), &ConnectionMemory::default().requests());
        link.send_soon(&frame(1));
        assert!(link.next_outgoing().now_or_never().is_none());
        link.send(&frame(2));
        assert_eq!(link.next_outgoing().now_or_never().map(count), Some(2));
        link.send(&frame(3));
        link.send_soon(&frame(4));
        assert_eq!(link.next_outgoing().now_or_never().map(count), Some(2), "an urgent frame is not delayed");
    }

    #[actix_rt::test]
    async fn non_urgent_frame_is_sent_after_a_delay_if_no_other_frame_follows() {
        let link = Outbound::new(PROTOCOL, Arc::default(), &ConnectionMemory::default().requests());
        link.send_soon(&frame(1));
        let sent = timeout(Duration::from_secs(10), link.next_outgoing()).await;
        assert_eq!(sent.map(count), Ok(1));
    }
}
