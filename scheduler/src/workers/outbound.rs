//! What is shared between a session's actor, its writer, and the answers that come back from queues: the frames to send,
//! the requests under way, the leases held.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use foldhash::fast::RandomState;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use windlass_core::id::QueueName;
use windlass_core::job::{Job, amqp};
use windlass_core::time::Mono;
use windlass_core::wire::{Delivery, ServerFrame, Token, encode_frame};

use crate::mutex::lock;
use crate::queue::{Op, QueueHandle, WorkerLink};

/// Requests of one connection that may be under way; more are answered with `Busy`. Waits for results count too.
pub const CALLS_IN_FLIGHT_MAX: u32 = 8_192;
/// Bytes that wait to be sent to one peer; a peer that is further behind is closed.
pub const OUTGOING_BYTES_MAX: usize = 48 * 1024 * 1024;

const _: () = assert!(
    OUTGOING_BYTES_MAX > windlass_core::limits::FRAME_BYTES_MAX * 2,
    "a full frame fits behind another"
);

/// Longest wait of a frame for the next one. To write to a socket and to wake its peer is most of what a small frame costs, so
/// this is much longer than a busy worker waits for its next job.
const LINGER_MAX: Duration = Duration::from_millis(10);

/// Room for an answer or a small job, so that the buffer does not grow field by field.
const SMALL_FRAME_BYTES: usize = 256;

/// The shared part of one connection.
pub(crate) struct Outbound {
    /// Number of the session; later sessions have larger ones.
    pub session: u64,
    /// Ends the connection at once: the peer is gone, too slow, replaced or lost.
    pub broken: CancellationToken,
    /// Ends the connection after everything is sent.
    pub finish: CancellationToken,
    outgoing: Mutex<OutgoingFrames>,
    wake: Notify,
    lingering: Arc<Lingering>,
    /// There is a copy for each request under way.
    calls: Arc<()>,
    seen: AtomicU64,
    free_slots: AtomicU32,
    quiet: AtomicBool,
    leases: Mutex<ConnectionLeases>,
}

/// Frames on their way to the socket.
#[derive(Default)]
struct OutgoingFrames {
    bytes: BytesMut,
    /// Whether one of them waits for nothing.
    is_urgent: bool,
    /// Whether [`Lingering`] has the connection.
    lingers: bool,
}

impl OutgoingFrames {
    /// All of them, if one is urgent.
    fn take_urgent(&mut self) -> Option<BytesMut> {
        std::mem::take(&mut self.is_urgent).then(|| std::mem::take(&mut self.bytes))
    }
}

/// Connections with frames that may wait for the next one. They share a timer, which would otherwise cost a system call for each frame.
#[derive(Default)]
pub(crate) struct Lingering(Mutex<Vec<Arc<Outbound>>>);

impl Lingering {
    fn add(self: &Arc<Self>, link: &Arc<Outbound>) {
        let mut links = lock(&self.0);
        links.push(Arc::clone(link));
        if links.len() == 1 {
            let all = Arc::clone(self);
            actix_rt::spawn(async move {
                sleep(LINGER_MAX).await;
                let links = std::mem::take(&mut *lock(&all.0));
                links.iter().for_each(|link| link.linger_no_longer());
            });
        }
    }
}

#[derive(Default)]
struct ConnectionLeases {
    /// By their tokens: a job may come back to this worker while the answer to its last report is on its way.
    held: HashMap<QueueName, HashSet<Token, RandomState>, RandomState>,
    /// Queues that know this worker, to be told when it is gone.
    touched: BTreeMap<QueueName, QueueHandle>,
    subscribed: Subscribed,
}

/// What a worker has asked for, for lists.
#[derive(Debug, Clone, Default)]
pub(crate) struct Subscribed {
    pub queues: Vec<(QueueName, u32)>,
    pub strict: bool,
    pub labels: Arc<[String]>,
}

impl Outbound {
    pub(crate) fn new(now: Mono, lingering: Arc<Lingering>) -> Arc<Outbound> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Arc::new(Outbound {
            session: NEXT.fetch_add(1, Ordering::Relaxed),
            broken: CancellationToken::new(),
            finish: CancellationToken::new(),
            outgoing: Mutex::default(),
            wake: Notify::new(),
            lingering,
            calls: Arc::default(),
            seen: AtomicU64::new(now.0),
            free_slots: AtomicU32::new(0),
            quiet: AtomicBool::new(false),
            leases: Mutex::default(),
        })
    }

    /// Sends a frame, with those that wait. Ends the connection when the peer is too far behind.
    pub(crate) fn send(&self, frame: &ServerFrame) {
        self.push(frame, true);
    }

    /// The same for a frame that may wait for the next one, but not for long. Must be called on the actors' thread.
    pub(crate) fn send_soon(self: &Arc<Self>, frame: &ServerFrame) {
        self.push(frame, false);
        let mut outgoing = lock(&self.outgoing);
        if !outgoing.is_urgent && !std::mem::replace(&mut outgoing.lingers, true) {
            drop(outgoing);
            self.lingering.add(self);
        }
    }

    fn push(&self, frame: &ServerFrame, is_urgent: bool) {
        let mut outgoing = lock(&self.outgoing);
        outgoing.bytes.reserve(SMALL_FRAME_BYTES);
        encode_frame(&mut outgoing.bytes, frame);
        if outgoing.bytes.len() > OUTGOING_BYTES_MAX {
            outgoing.bytes = BytesMut::new();
            self.broken.cancel();
        }
        let is_news = is_urgent && !outgoing.is_urgent;
        outgoing.is_urgent |= is_urgent;
        drop(outgoing);
        if is_news {
            self.wake.notify_one();
        }
    }

    /// What has waited for the next frame leaves without it.
    fn linger_no_longer(&self) {
        let mut outgoing = lock(&self.outgoing);
        outgoing.lingers = false;
        if !outgoing.is_urgent && !outgoing.bytes.is_empty() {
            outgoing.is_urgent = true;
            drop(outgoing);
            self.wake.notify_one();
        }
    }

    /// Bytes that wait to be sent.
    pub(crate) fn outgoing_bytes(&self) -> usize {
        lock(&self.outgoing).bytes.len()
    }

    /// Everything that waits to be sent, as soon as one of the frames is urgent or has waited long enough.
    pub(crate) async fn next_outgoing(&self) -> BytesMut {
        loop {
            if let Some(frames) = lock(&self.outgoing).take_urgent() {
                return frames;
            }
            self.wake.notified().await;
        }
    }

    /// What is left to be sent, without waiting.
    pub(crate) fn take_outgoing(&self) -> BytesMut {
        std::mem::take(&mut lock(&self.outgoing).bytes)
    }

    /// Counts a request in until what is returned is dropped; `None` when too many are under way.
    pub(crate) fn begin_call(&self) -> Option<Arc<()>> {
        let under_way = Arc::strong_count(&self.calls) - 1;
        (under_way < CALLS_IN_FLIGHT_MAX as usize).then(|| Arc::clone(&self.calls))
    }

    pub(crate) fn saw(&self, now: Mono) {
        self.seen.store(now.0, Ordering::Relaxed);
    }

    /// Milliseconds since the last sign of life.
    pub(crate) fn silent_ms(&self, now: Mono) -> u64 {
        now.0.saturating_sub(self.seen.load(Ordering::Relaxed))
    }

    pub(crate) fn set_free_slots(&self, slots: u32) {
        self.free_slots.store(slots, Ordering::Relaxed);
    }

    pub(crate) fn free_slots(&self) -> u32 {
        self.free_slots.load(Ordering::Relaxed)
    }

    pub(crate) fn set_quiet(&self) {
        self.quiet.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.quiet.load(Ordering::Relaxed)
    }

    /// The worker holds these leases from now on.
    pub(crate) fn hold(&self, queue: &QueueName, leases: impl IntoIterator<Item = Token>) {
        let mut new = leases.into_iter().peekable();
        if new.peek().is_some() {
            lock(&self.leases).held.entry(queue.clone()).or_default().extend(new);
        }
    }

    /// The worker holds these leases no longer.
    pub(crate) fn let_go(&self, queue: &QueueName, leases: impl IntoIterator<Item = Token>) {
        // An empty set stays: the next job would allocate it again.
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

    /// The queue will know this worker.
    pub(crate) fn touch(&self, queue: &QueueHandle) {
        lock(&self.leases).touched.entry(queue.name().clone()).or_insert_with(|| queue.clone());
    }

    /// Queues that know this worker.
    pub(crate) fn touched(&self) -> Vec<QueueHandle> {
        lock(&self.leases).touched.values().cloned().collect()
    }

    /// Whoever can report on nothing any more holds nothing any more: all of it goes back unused, with what is still on its way.
    pub(crate) fn give_back(&self, worker: &WorkerLink) {
        for handle in self.touched() {
            let link = worker.clone();
            handle.tell(vec![Op::Resume { link, leases: Vec::new(), then: Box::new(|_| {}) }]);
        }
        lock(&self.leases).held.clear();
    }

    pub(crate) fn subscribe(&self, subscribed: Subscribed) {
        lock(&self.leases).subscribed = subscribed;
    }

    pub(crate) fn subscribed(&self) -> Subscribed {
        lock(&self.leases).subscribed.clone()
    }
}

/// A job as its worker gets it.
pub(crate) fn delivery(queue: &QueueName, job: &Job, token: Token, attempt: u32) -> Delivery {
    let options = job.options.as_deref();
    Delivery {
        queue: queue.clone(),
        id: job.id,
        token,
        attempt,
        max_attempts: job.max_attempts(),
        kind: job.kind.clone(),
        payload: job.payload.clone(),
        enqueued_at: job.enqueued_at,
        timeout_ms: options.and_then(|o| o.timeout_ms),
        headers: options.map(|o| amqp::readable_headers(&o.headers).into_owned()).unwrap_or_default(),
        tags: options.map(|o| o.tags.clone()).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::timeout;
    use windlass_core::wire::{PREFIX_BYTES, next_frame};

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
    async fn a_frame_that_may_wait_goes_with_the_next_one() {
        let link = Outbound::new(Mono(0), Arc::default());
        link.send_soon(&frame(1));
        assert!(link.next_outgoing().now_or_never().is_none());
        link.send(&frame(2));
        assert_eq!(link.next_outgoing().now_or_never().map(count), Some(2));
        link.send(&frame(3));
        link.send_soon(&frame(4));
        assert_eq!(link.next_outgoing().now_or_never().map(count), Some(2), "an urgent one waits for nobody");
    }

    #[actix_rt::test]
    async fn a_frame_that_nothing_follows_leaves_alone() {
        let link = Outbound::new(Mono(0), Arc::default());
        link.send_soon(&frame(1));
        let sent = timeout(Duration::from_secs(10), link.next_outgoing()).await;
        assert_eq!(sent.map(count), Ok(1));
    }
}
