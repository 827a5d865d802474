//! Writes multi-queue messages (transfers) to the store in batches, and posts messages to their queues in
//! order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobSpec;
use windlass_core::queue::{NewJobs, Origin, Reply};
use windlass_core::requests::{EnqueueOutcome, ErrorCode};
use windlass_core::store::keys::QueueNo;
use windlass_core::store::{Batch, Room, Write};
use windlass_core::transfer::{Pending, Transfer, TransferBatch};

use super::{Publication, Published, Receipt, Recipient};
use crate::clock::Clock;
use crate::counted_bytes::CountedBytes;
use crate::dropped::DropReason;
use crate::fault::{self, Point};
use crate::mutex::lock;
use crate::queue::{Op, Permit, QueueHandle, QueueNotices, no_queue, unwritten};
use crate::rng::Rng;
use crate::routing::streams::Streams;
use crate::store::writer::write::Unwritten;
use crate::store::writer::{StoreWriter, Submission, SubmitError};

/// Delay before messages are offered again to a busy queue or store.
const RETRY: Duration = Duration::from_millis(10);
/// A message body that several queues share is stored once and then copied to each queue. This is the maximum
/// total size of the copies that queues are still writing, in bytes.
const COPYING_BYTES_MAX: usize = 16 * 1024 * 1024;
/// After this many retries without ample room, stored messages are confirmed although their copies still
/// wait. Their publishers could otherwise get no response until somebody frees space.
const RETRIES_BEFORE_CONFIRM: u32 = 100;

/// Tracks the messages that have not yet been written to the store or posted to their queues.
pub(in crate::routing) struct Transfers {
    writer: StoreWriter,
    notices: Arc<QueueNotices>,
    streams: Arc<Streams>,
    clock: Clock,
    rng: Rng,
    batches: Mutex<Batches>,
    /// The messages that each queue has not received yet.
    waiting: Mutex<BTreeMap<QueueNo, WaitingParcels>>,
    /// The reference count of each stored record that several queues share: the number of stored transfers
    /// that still refer to it.
    shared_records: Mutex<BTreeMap<Bytes, usize>>,
    /// Bytes of the batches whose publishers have not received a result yet.
    pub(super) unanswered_bytes: Arc<AtomicUsize>,
    /// See [`COPYING_BYTES_MAX`].
    copying_bytes: Arc<AtomicUsize>,
    promised_bytes: Arc<AtomicUsize>,
    /// Held from a request's check of the quota until its copies are promised.
    pub(in crate::routing) admission: Mutex<()>,
    wake: Notify,
}

/// The transfer batches that are waiting to be submitted to the store. This struct stays locked during a
/// submission, so that batches are written in the order of their sequence numbers and stream offsets.
#[derive(Default)]
struct Batches {
    /// The number of the latest batch.
    last: u64,
    /// Each batch with the room that it needs. The first one for which there is room is submitted next.
    waiting: VecDeque<(Room, Unsubmitted)>,
}

enum Unsubmitted {
    /// Messages get their offsets only when they are submitted, so that later batches can pass them.
    Messages(Box<Publication>),
    Built(Submission),
}

/// Messages for one queue.
enum Parcel {
    Ops(Vec<Op>),
    /// A multi-queue publish whose messages are stored in one record that all destination queues share. It is
    /// converted to `Ops` once enough memory is free to copy the messages.
    Shared {
        origin: Origin,
        pending: Pending,
        _promise: Option<CountedBytes>,
    },
}

#[derive(Default)]
struct WaitingParcels {
    /// The batches of messages that wait to be sent to one queue, in order. Each comes with the handle that
    /// notifies its publisher.
    parcels: VecDeque<(Parcel, Recipient, Option<Arc<Receipt>>)>,
}

fn count_duplicates(notices: &QueueNotices, queue: &QueueName, reply: &Reply) {
    let Reply::Enqueued(jobs) = reply else { return };
    let mut known = jobs.iter().filter(|job| job.duplicate);
    if let Some(EnqueueOutcome { id, .. }) = known.next() {
        let detail = format_args!("queue {queue} knows the message as job {id}");
        notices.dropped.record(DropReason::Duplicate, 1 + known.count() as u64, detail);
    }
}

impl Transfers {
    pub(in crate::routing) fn new(
        writer: StoreWriter,
        notices: Arc<QueueNotices>,
        streams: Arc<Streams>,
        clock: Clock,
        rng: Rng,
    ) -> Transfers {
        Transfers {
            writer,
            notices,
            streams,
            clock,
            rng,
            batches: Mutex::default(),
            waiting: Mutex::default(),
            shared_records: Mutex::default(),
            unanswered_bytes: Arc::default(),
            copying_bytes: Arc::default(),
            promised_bytes: Arc::default(),
            admission: Mutex::default(),
            wake: Notify::new(),
        }
    }

    /// Returns the size of the accepted copies that their queues have not stored yet. They are counted only
    /// while there is a quota.
    pub(super) fn promised_bytes(&self) -> u64 {
        self.promised_bytes.load(Ordering::Relaxed) as u64
    }

    pub(super) fn promise(&self, bytes: impl FnOnce() -> usize) -> Option<CountedBytes> {
        self.writer.quota().limit().map(|_| CountedBytes::new(&self.promised_bytes, bytes()))
    }

    /// Returns the room for further messages. It is not ample if the promised copies will reach the quota.
    pub(super) fn room(&self) -> Room {
        let (room, quota) = (self.writer.room(), self.writer.quota());
        let will_be_full = quota.limit().is_some_and(|max| quota.bytes() + self.promised_bytes() >= max);
        if will_be_full { room.max(Room::Low) } else { room }
    }

    /// Stores messages once the store has `room`, and then posts them to their queues.
    pub(super) fn begin(self: &Arc<Self>, room: Room, messages: Publication) {
        let mut batches = lock(&self.batches);
        batches.waiting.push_back((room, Unsubmitted::Messages(Box::new(messages))));
        self.submit(batches);
    }

    /// Submits waiting batches for as long as the store accepts them. Returns `true` if none remain.
    fn submit(self: &Arc<Self>, mut batches: MutexGuard<'_, Batches>) -> bool {
        while self.writer.has_room() {
            let room = self.room();
            let at = batches.waiting.iter().position(|(needed, _)| room.admits(*needed));
            let submission = match at.and_then(|at| batches.waiting.remove(at)) {
                None => break,
                Some((_, Unsubmitted::Built(submission))) => Some(submission),
                Some((_, Unsubmitted::Messages(messages))) => {
                    batches.last += 1;
                    self.build(batches.last, *messages)
                }
            };
            // If the writer has stopped, it drops the batch's `Receipt`, and that reports an error to the
            // publisher.
            if let Some(Submission { batch, done }) = submission
                && let Err(SubmitError::Busy(back)) = self.writer.submit(batch, done)
            {
                // The batch has its offsets, so it must be the next one whatever the room is.
                batches.waiting.push_front((Room::Closed, Unsubmitted::Built(back)));
                break;
            }
        }
        if !batches.waiting.is_empty() {
            self.wake.notify_one();
        }
        batches.waiting.is_empty()
    }

    /// Builds the batch with this number. Returns `None` if a stream refuses the messages.
    fn build(self: &Arc<Self>, number: u64, publication: Publication) -> Option<Submission> {
        let Publication { origin, mut messages, alongside, mut receipt, .. } = publication;
        let now = self.clock.now().wall;
        let new_id = || JobId::v7(now, self.rng.u128());
        let mut appends = Vec::new();
        let appended = match self.streams.append(messages.take_appends(), now, new_id, &mut appends) {
            Ok(appended) => appended,
            Err(error) => {
                receipt.result = Err(error);
                return None;
            }
        };
        appended.iter().for_each(|it| messages.leave_to_subscriptions(&it.appended));
        if let Some((count, first)) = appended.as_ref().and_then(|it| it.appended.repeated()) {
            let detail = format_args!("a stream knows the message {first}");
            self.notices.dropped.record(DropReason::Duplicate, count, detail);
        }
        let promise = self.promise(|| messages.copies_bytes());
        let TransferBatch { mut writes, transfers } =
            messages.begin((self.writer.store().epoch(), number), now, new_id);
        self.writer.quota().grow_streams(appends.iter().map(Write::bytes).sum::<usize>() as u64);
        writes.extend(alongside.into_iter().chain(appends));
        let to_queues = Arc::clone(self);
        let done = Box::new(move |result: Result<(), _>| {
            if let Some(appended) = appended {
                appended.settle(result.is_ok());
            }
            receipt.result = result.map_err(|error| unwritten(Unwritten::Refused(error)));
            if receipt.result.is_ok() {
                fault::pass(Point::TransferAfterCommit);
                let receipt = Arc::new(receipt);
                to_queues.hand_over_all(origin, transfers, Some(&receipt));
                // Each queue's copy has its own promise by now.
                drop(promise);
            }
        });
        // The batch is submitted only while there is room for its origin, so the store need not check that.
        Some(Submission { batch: Batch { writes, settles: true, queue: None }, done })
    }

    /// Posts stored transfers to their queues. All transfers that refer to one shared record must be passed
    /// in the same call.
    pub(super) fn hand_over_all(
        self: &Arc<Self>,
        origin: Origin,
        transfers: Vec<(Recipient, Pending)>,
        receipt: Option<&Arc<Receipt>>,
    ) {
        for key in transfers.iter().filter_map(|(_, pending)| pending.shared_record()) {
            *lock(&self.shared_records).entry(key).or_default() += 1;
        }
        for (to, pending) in transfers {
            let parcel = if pending.is_shared() {
                Parcel::Shared { origin, _promise: self.promise(|| pending.bytes()), pending }
            } else {
                Parcel::Ops(self.transfer_ops(origin, pending))
            };
            self.push(to, parcel, receipt.cloned());
        }
    }

    /// Posts jobs to a queue, after any messages that are already waiting for it.
    pub(super) fn hand_over(self: &Arc<Self>, to: Recipient, origin: Origin, new: NewJobs, then: Published) {
        let parcel = Parcel::Ops(self.ops(origin, to.queue.name(), new, then));
        self.push(to, parcel, None);
    }

    /// Records that a queue was deleted. After this returns, no message that was routed earlier is posted to
    /// it.
    pub(super) fn note_deletion(&self, queue: &QueueHandle) {
        // Messages are checked against the queue's deletion count and posted while this same lock is held, so
        // no earlier message can be posted after the count has changed.
        let _waiting = lock(&self.waiting);
        queue.note_deletion();
    }

    fn push(&self, to: Recipient, parcel: Parcel, receipt: Option<Arc<Receipt>>) {
        let no = to.queue.no();
        let mut waiting = lock(&self.waiting);
        let mut next = waiting.remove(&no).unwrap_or_default();
        next.parcels.push_back((parcel, to, receipt));
        // Do not copy messages from shared records here. Only `offer_all` does that, so that the limited
        // memory for copies is shared fairly among the queues.
        next.offer(|_| None);
        if !next.parcels.is_empty() {
            waiting.insert(no, next);
            self.wake.notify_one();
        }
    }

    /// Returns the operations that enqueue `new`. If the queue is deleted first, the writes in
    /// `new.alongside` are committed without the jobs.
    fn ops(self: &Arc<Self>, origin: Origin, queue: &QueueName, new: NewJobs, then: Published) -> Vec<Op> {
        let alongside = (!new.alongside.is_empty()).then(|| (Arc::clone(self), new.alongside.clone()));
        let is_published = matches!(origin, Origin::Message | Origin::Transfer | Origin::Progress);
        let notices = is_published.then(|| (Arc::clone(&self.notices), queue.clone()));
        let is_accepted = origin.rules().room != Room::Ample;
        let promise = is_accepted.then(|| self.promise(|| new.jobs.iter().map(JobSpec::weight).sum()));
        vec![Op::Admit(
            origin,
            new,
            Box::new(move |result| {
                drop(promise);
                match result {
                    Err(error) if error.code == ErrorCode::NotFound => match alongside {
                        Some((transfers, writes)) => transfers.commit(writes, then),
                        None => then(Ok(())),
                    },
                    result => {
                        if let (Ok(reply), Some((notices, queue))) = (&result, &notices) {
                            count_duplicates(notices, queue, reply);
                        }
                        then(result.map(drop));
                    }
                }
            }),
        )]
    }

    /// Returns the operations that enqueue the messages of a transfer.
    fn transfer_ops(self: &Arc<Self>, origin: Origin, pending: Pending) -> Vec<Op> {
        let shared_record = pending.shared_record();
        let Transfer { queue, new } = pending.into_transfer();
        let shared = shared_record.map(|key| {
            let copying = CountedBytes::new(&self.copying_bytes, new.jobs.iter().map(JobSpec::weight).sum());
            (Arc::clone(self), key, copying)
        });
        self.ops(
            origin,
            &queue.clone(),
            new,
            Box::new(move |result| match (result, shared) {
                (Err(error), _) => {
                    tracing::warn!(%queue, %error, "cannot move stored messages to their queue; will retry at the next start");
                }
                (Ok(()), Some((transfers, key, _))) => transfers.release(key),
                (Ok(()), None) => {}
            }),
        )
    }

    /// Decrements the reference count of a shared record, and deletes the record when it reaches zero.
    fn release(&self, key: Bytes) {
        let mut records = lock(&self.shared_records);
        let Some(left) = records.get_mut(&key) else { return };
        *left -= 1;
        if *left > 0 {
            return;
        }
        records.remove(&key);
        drop(records);
        // Ignore the result. If this deletion fails, the record is deleted at the next startup.
        self.commit(vec![Write::Delete { key }], Box::new(|_| {}));
    }

    /// Commits writes as soon as the store has room.
    fn commit(&self, writes: Vec<Write>, then: Published) {
        let batch = Batch { writes, settles: true, queue: None };
        let done = Box::new(move |result: Result<(), _>| {
            then(result.map_err(|error| unwritten(Unwritten::Refused(error))));
        });
        lock(&self.batches)
            .waiting
            .push_back((Room::Exhausted, Unsubmitted::Built(Submission { batch, done })));
        // This may run on the writer's thread, so leave the submission to the `retry` task.
        self.wake.notify_one();
    }

    /// Tries to post the waiting messages to their queues, starting with the queue `first`. For fairness,
    /// `first` is then advanced past the last queue that got memory for copying messages. Returns `true` if
    /// no messages remain.
    fn offer_all(self: &Arc<Self>, first: &mut QueueNo) -> bool {
        let mut waiting = lock(&self.waiting);
        let mut earlier = std::mem::take(&mut *waiting);
        let later = earlier.split_off(first);
        for (no, mut next) in later.into_iter().chain(earlier) {
            next.offer(|parcel| {
                if self.copying_bytes.load(Ordering::Relaxed) >= COPYING_BYTES_MAX {
                    return None;
                }
                let Parcel::Shared { origin, pending, _promise } =
                    std::mem::replace(parcel, Parcel::Ops(Vec::new()))
                else {
                    return None;
                };
                *first = no.wrapping_add(1);
                Some(self.transfer_ops(origin, pending))
            });
            if !next.parcels.is_empty() {
                waiting.insert(no, next);
            }
        }
        waiting.is_empty()
    }

    /// Responds to the clients whose stored messages still wait for their queues. Later messages cannot
    /// overtake these, because they wait in the same lists.
    fn confirm_waiting(&self) {
        let waiting = lock(&self.waiting);
        let receipts =
            waiting.values().flat_map(|it| &it.parcels).filter_map(|(.., receipt)| receipt.as_ref());
        receipts.filter(|receipt| receipt.is_for_client).for_each(|receipt| receipt.respond());
    }

    /// Retries waiting batches and messages. Runs until the arbiter stops.
    pub(in crate::routing) async fn retry(self: Arc<Transfers>) {
        let mut first = 0;
        loop {
            self.wake.notified().await;
            let mut retries_without_room = 0;
            while !(self.submit(lock(&self.batches)) & self.offer_all(&mut first)) {
                retries_without_room += u32::from(self.writer.room() != Room::Ample);
                if retries_without_room == RETRIES_BEFORE_CONFIRM {
                    retries_without_room = 0;
                    self.confirm_waiting();
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

impl WaitingParcels {
    /// Posts the waiting groups of messages (parcels) in order until the queue is busy. `copy` turns a parcel
    /// that refers to a shared record into operations, or returns `None` if there is not enough memory.
    fn offer(&mut self, mut copy: impl FnMut(&mut Parcel) -> Option<Vec<Op>>) {
        while let Some((parcel, to, _)) = self.parcels.front_mut() {
            let ops = match parcel {
                Parcel::Ops(ops) => Some(std::mem::take(ops)),
                Parcel::Shared { .. } => copy(parcel),
            };
            let Some(mut ops) = ops else { return };
            ops.extend(Permit::arrival(std::mem::take(&mut to.permits)));
            if to.deletions != to.queue.deletions() {
                for op in ops {
                    if let Op::Admit(_, _, then) = op {
                        then(Err(no_queue(to.queue.name())));
                    }
                }
                self.parcels.pop_front();
                continue;
            }
            match to.queue.post(ops) {
                Ok(()) => {}
                // The queue has stopped because the node is shutting down. The stored transfers are resumed
                // at the next startup.
                Err(back) if back.closed => back.refuse(),
                Err(back) => {
                    *parcel = Parcel::Ops(back.ops);
                    return;
                }
            }
            self.parcels.pop_front();
        }
    }
}
