//! Submits batches of transfers to the store, and hands messages to their queues in order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use windlass_core::job::JobSpec;
use windlass_core::queue::NewJobs;
use windlass_core::requests::ErrorCode;
use windlass_core::store::keys::QueueNo;
use windlass_core::store::{Batch, Space, Write};
use windlass_core::transfer::{Pending, Transfer};

use super::{Published, Receipt, Recipient};
use crate::dispatch::CountedBytes;
use crate::mutex::lock;
use crate::queue::{Op, QueueHandle, no_queue, unwritten};
use crate::store::writer::write::Unwritten;
use crate::store::writer::{StoreWriter, Submission, SubmitError};

/// Wait before queues and the store are offered again what they had no room for.
const RETRY: Duration = Duration::from_millis(10);
/// Bytes of copies of shared records that queues are writing, after which no further copy is made.
const COPYING_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Messages on their way to the store and to their queues.
pub(in crate::routing) struct Transfers {
    writer: StoreWriter,
    pub(super) batches: Mutex<Batches>,
    /// Messages that their queues have not received.
    waiting: Mutex<BTreeMap<QueueNo, Waiting>>,
    /// For each shared record, the number of its transfers that are still stored.
    shared_records: Mutex<BTreeMap<Bytes, usize>>,
    /// Bytes of batches whose publishers have not been answered.
    pub(super) unanswered_bytes: Arc<AtomicUsize>,
    /// See [`COPYING_BYTES_MAX`].
    copying_bytes: Arc<AtomicUsize>,
    wake: Notify,
}

/// Locked while a batch is submitted, so that batches are written in the order of their numbers.
#[derive(Default)]
pub(super) struct Batches {
    /// Number of the last one.
    pub(super) last: u64,
    /// Those that the store has no room for.
    pub(super) waiting: VecDeque<Submission>,
}

/// Messages for one queue.
enum Parcel {
    Ops(Vec<Op>),
    /// Becomes operations when there is room for its copies.
    Shared(Recipient, Pending),
}

struct Waiting {
    queue: QueueHandle,
    /// Each with [`Recipient::deletions`].
    parcels: VecDeque<(Parcel, u32, Option<Arc<Receipt>>)>,
}

impl Transfers {
    pub(in crate::routing) fn new(writer: StoreWriter) -> Transfers {
        Transfers {
            writer,
            batches: Mutex::default(),
            waiting: Mutex::default(),
            shared_records: Mutex::default(),
            unanswered_bytes: Arc::default(),
            copying_bytes: Arc::default(),
            wake: Notify::new(),
        }
    }

    /// Submits waiting batches while the store takes new work. Returns whether none is left.
    pub(super) fn submit(&self, mut batches: MutexGuard<'_, Batches>) -> bool {
        while self.writer.space() == Space::Ample
            && self.writer.has_room()
            && let Some(Submission { batch, done }) = batches.waiting.pop_front()
        {
            // A writer that has stopped drops the receipt, which answers the publisher.
            if let Err(SubmitError::Busy(back)) = self.writer.submit(batch, done) {
                batches.waiting.push_front(back);
                break;
            }
        }
        if !batches.waiting.is_empty() {
            self.wake.notify_one();
        }
        batches.waiting.is_empty()
    }

    /// Hands stored transfers to their queues. `transfers` must include all that refer to the same shared record.
    pub(super) fn hand_over_all(
        self: &Arc<Self>,
        transfers: Vec<(Recipient, Pending)>,
        receipt: Option<&Arc<Receipt>>,
    ) {
        for key in transfers.iter().filter_map(|(_, pending)| pending.shared_record()) {
            *lock(&self.shared_records).entry(key).or_default() += 1;
        }
        for (to, pending) in transfers {
            let (queue, deletions) = (to.queue.clone(), to.deletions);
            let parcel = if pending.is_shared() {
                Parcel::Shared(to, pending)
            } else {
                Parcel::Ops(self.transfer_ops(&to, pending))
            };
            self.push(queue, deletions, parcel, receipt.cloned());
        }
    }

    /// Posts jobs to a queue, after the messages that already wait for it.
    pub(super) fn hand_over(self: &Arc<Self>, to: &Recipient, new: NewJobs, then: Published) {
        self.push(to.queue.clone(), to.deletions, Parcel::Ops(self.ops(to, new, then)), None);
    }

    /// After this returns, no message that was routed earlier is posted to the queue.
    pub(super) fn note_deletion(&self, queue: &QueueHandle) {
        // Messages are checked and posted under this lock.
        let _waiting = lock(&self.waiting);
        queue.note_deletion();
    }

    fn push(&self, queue: QueueHandle, deletions: u32, parcel: Parcel, receipt: Option<Arc<Receipt>>) {
        let no = queue.no();
        let mut waiting = lock(&self.waiting);
        let mut next = waiting.remove(&no).unwrap_or_else(|| Waiting { queue, parcels: VecDeque::new() });
        next.parcels.push_back((parcel, deletions, receipt));
        // Only `offer_all` makes copies, so that the queues take turns.
        next.offer(|_| None);
        if !next.parcels.is_empty() {
            waiting.insert(no, next);
            self.wake.notify_one();
        }
    }

    /// The operations with which a queue takes jobs. If it is deleted first, the writes that come with them are committed alone.
    fn ops(self: &Arc<Self>, to: &Recipient, new: NewJobs, then: Published) -> Vec<Op> {
        let alongside = (!new.alongside.is_empty()).then(|| (Arc::clone(self), new.alongside.clone()));
        to.ops(
            new,
            Box::new(move |result| match result {
                Err(error) if error.code == ErrorCode::NotFound => match alongside {
                    Some((transfers, writes)) => transfers.commit(writes, then),
                    None => then(Ok(())),
                },
                result => then(result.map(drop)),
            }),
        )
    }

    /// The operations with which a queue takes a transfer.
    fn transfer_ops(self: &Arc<Self>, to: &Recipient, pending: Pending) -> Vec<Op> {
        let shared_record = pending.shared_record();
        let Transfer { queue, new } = pending.into_transfer();
        let shared = shared_record.map(|key| {
            let copying = CountedBytes::new(&self.copying_bytes, new.jobs.iter().map(JobSpec::weight).sum());
            (Arc::clone(self), key, copying)
        });
        self.ops(
            to,
            new,
            Box::new(move |result| match (result, shared) {
                (Err(error), _) => {
                    tracing::warn!(%queue, %error, "stored messages stay in the store until the next start");
                }
                (Ok(()), Some((transfers, key, _))) => transfers.release(key),
                (Ok(()), None) => {}
            }),
        )
    }

    /// Deletes a shared record if its last transfer has just been deleted.
    fn release(&self, key: Bytes) {
        let mut records = lock(&self.shared_records);
        let Some(left) = records.get_mut(&key) else { return };
        *left -= 1;
        if *left > 0 {
            return;
        }
        records.remove(&key);
        drop(records);
        // If this fails, the next start deletes the record.
        self.commit(vec![Write::Delete { key }], Box::new(|_| {}));
    }

    /// Commits writes as soon as the store has room.
    fn commit(&self, writes: Vec<Write>, then: Published) {
        let batch = Batch { writes, settles: true, queue: None };
        let done = Box::new(move |result: Result<(), _>| {
            then(result.map_err(|error| unwritten(Unwritten::Refused(error))));
        });
        let mut batches = lock(&self.batches);
        batches.waiting.push_back(Submission { batch, done });
        // This may run on the writer's thread, so the task of `retry` submits the batch.
        self.wake.notify_one();
    }

    /// Offers the waiting messages to their queues, beginning with the queue `first`. Sets `first` to the queue that is next in turn for
    /// copies. Returns whether no message is left.
    fn offer_all(self: &Arc<Self>, first: &mut QueueNo) -> bool {
        let mut waiting = lock(&self.waiting);
        let mut earlier = std::mem::take(&mut *waiting);
        let later = earlier.split_off(first);
        for (no, mut next) in later.into_iter().chain(earlier) {
            next.offer(|parcel| {
                if self.copying_bytes.load(Ordering::Relaxed) >= COPYING_BYTES_MAX {
                    return None;
                }
                let Parcel::Shared(to, pending) = std::mem::replace(parcel, Parcel::Ops(Vec::new())) else {
                    return None;
                };
                *first = no.wrapping_add(1);
                Some(self.transfer_ops(&to, pending))
            });
            if !next.parcels.is_empty() {
                waiting.insert(no, next);
            }
        }
        waiting.is_empty()
    }

    /// Retries whatever waits. Ends with the arbiter.
    pub(in crate::routing) async fn retry(self: Arc<Transfers>) {
        let mut first = 0;
        loop {
            self.wake.notified().await;
            while !(self.submit(lock(&self.batches)) & self.offer_all(&mut first)) {
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

impl Waiting {
    /// Posts parcels in order until the queue is busy. `copy` turns a shared parcel into operations, if there is room for that.
    fn offer(&mut self, mut copy: impl FnMut(&mut Parcel) -> Option<Vec<Op>>) {
        while let Some((parcel, deletions, _)) = self.parcels.front_mut() {
            let ops = match parcel {
                Parcel::Ops(ops) => Some(std::mem::take(ops)),
                Parcel::Shared(..) => copy(parcel),
            };
            let Some(ops) = ops else { return };
            if *deletions != self.queue.deletions() {
                for op in ops {
                    if let Op::Publish(_, then) = op {
                        then(Err(no_queue(self.queue.name())));
                    }
                }
                self.parcels.pop_front();
                continue;
            }
            match self.queue.post(ops) {
                Ok(()) => {}
                // The node is stopping. Transfers are left for the next start.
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
