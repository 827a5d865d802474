//! Sends published messages to their queues. A message for one queue is enqueued directly. A message for
//! several queues uses a [transfer](windlass_core::transfer), so that it reaches all of them or none.
//! Messages for streams are appended in the batch of the transfers.
//!
//! This module never refuses a message because a queue or the store is busy; messages wait in order instead.
//! Each publisher limits its own messages in flight. If a queue is deleted while a message waits, that
//! queue's copy is discarded and counts as delivered.

mod handover;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

pub(super) use handover::Transfers;
use tokio::sync::oneshot;
use windlass_core::id::QueueName;
use windlass_core::quantity::size_text;
use windlass_core::queue::{NewJobs, Origin};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::store::{Room, Write};
use windlass_core::transfer::{self, JobCopy, Pending, Unfinished};
use windlass_core::workflow;

use super::publish_request::Refused;
use super::{Router, RoutingRecoverError};
use crate::counted_bytes::CountedBytes;
use crate::dropped::{DropReason, DroppedMessages};
use crate::mutex::lock;
use crate::queue::{Permit, QueueHandle, stopping, unwritten};

/// The limit for the total size of multi-queue messages in flight, in bytes. Above it, publishers that can
/// retry get `Busy`.
const UNANSWERED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A queue that receives messages.
pub struct Recipient {
    queue: QueueHandle,
    /// The queue's [deletion count](QueueHandle::deletions) at the time when the message was routed. If the
    /// count has changed since, the queue was deleted and the message is discarded.
    deletions: u32,
    permits: Vec<Permit>,
}

/// The copy of a message for one queue.
pub type CopyFor = (QueueName, Recipient, JobCopy);

/// Messages that are published together.
pub type Outgoing = transfer::Outgoing<Recipient>;

impl Recipient {
    fn new(queue: QueueHandle) -> Recipient {
        Recipient { deletions: queue.deletions(), queue, permits: Vec::new() }
    }

    /// Creates the copy of a message that goes to `queue`.
    pub fn of(queue: QueueHandle, copy: JobCopy) -> CopyFor {
        (queue.name().clone(), Recipient::new(queue), copy)
    }
}

/// Makes permits travel with their messages. No further message may be added.
pub fn with_permits(mut messages: Outgoing, permits: Vec<Permit>) -> Outgoing {
    for permit in permits {
        if let Some(to) = messages.recipient_mut(permit.queue.name()) {
            to.permits.push(permit);
        }
    }
    messages
}

/// Called once with the result of a publish, on any thread; it must not block.
pub(crate) type Published = Box<dyn FnOnce(Result<(), ApiError>) + Send>;

/// Keeps the messages of one publisher in order, in each queue.
#[derive(Default)]
pub struct PublishOrder {
    /// The number of batches of multi-queue messages that have not reached their queues yet.
    transfers: Arc<AtomicUsize>,
    /// The number of those batches that wait for ample room.
    blocked: Arc<AtomicUsize>,
}

impl PublishOrder {
    /// Returns whether this publisher has multi-queue messages in flight. If so, a request that is sent to a
    /// queue now could arrive before them.
    pub fn has_transfers(&self) -> bool {
        self.transfers.load(Ordering::Acquire) > 0
    }
}

/// Reports the result to the publisher when dropped, which happens once the last queue has received its jobs.
struct Receipt {
    transfers: Arc<AtomicUsize>,
    then: Mutex<Option<Published>>,
    result: Result<(), ApiError>,
    /// Whether the publisher gets its result earlier if stored copies must wait for room. The server's own
    /// publishers wait, because their next commands to a queue must come after the jobs.
    is_for_client: bool,
    _unanswered: CountedBytes,
}

impl Receipt {
    /// Reports the result, unless that has been done.
    fn respond(&self) {
        let Some(then) = lock(&self.then).take() else { return };
        self.transfers.fetch_sub(1, Ordering::Release);
        then(self.result.clone());
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        self.respond();
    }
}

/// Messages for several queues or for streams, which have not been submitted to the store yet.
struct Publication {
    origin: Origin,
    messages: Outgoing,
    alongside: Vec<Write>,
    receipt: Receipt,
    /// Counts towards [`PublishOrder::blocked`].
    _blocked: Option<CountedBytes>,
    /// Counts the copies of accepted messages while the store is too busy to take them.
    _promise: Option<CountedBytes>,
}

impl Router {
    /// The counters of refused and dropped messages.
    pub fn dropped(&self) -> &DroppedMessages {
        &self.registry().notices().dropped
    }

    /// Discards the messages that were routed to a deleted queue and are not in its mailbox yet. The queue
    /// must already be removed from the routing table.
    pub(super) fn discard_messages_for(&self, name: &QueueName) {
        if let Some(queue) = self.registry().find(name) {
            self.inner.transfers.note_deletion(&queue);
        }
    }

    /// Returns whether the store and the queues can accept more messages.
    pub(super) fn has_room_for_messages(&self) -> bool {
        let unanswered = self.inner.transfers.unanswered_bytes.load(Ordering::Relaxed);
        self.inner.writer.has_room() && unanswered < UNANSWERED_BYTES_MAX
    }

    /// Checks that the copies of messages fit into the quota and its allowance, so that no queue has to wait
    /// for its copy. `copies_bytes` is called only if there is a quota.
    ///
    /// # Errors
    /// Returns `TooLarge` if they would not fit into an empty namespace either, and otherwise `StoreFull`.
    pub fn check_quota(&self, origin: Origin, copies_bytes: impl FnOnce() -> usize) -> Result<(), Refused> {
        let quota = self.inner.writer.quota();
        let Some(max) = quota.limit() else { return Ok(()) };
        let used = match origin {
            // The promises are read first, so that a copy which is stored meanwhile is not missed.
            Origin::Request => self.inner.transfers.promised_bytes() + quota.bytes(),
            // Such a message waits until the namespace and its promised copies are below the quota.
            Origin::Message => quota.bytes().min(max),
            // A consumer may need the message to finish its work, which is what frees space.
            _ => 0,
        };
        let (needed, ceiling) = (copies_bytes() as u64, max.saturating_add(quota.allowance()));
        let left = ceiling.saturating_sub(used);
        if needed <= left {
            return Ok(());
        }
        let (reason, code, room, advice) = if needed > ceiling {
            (DropReason::TooLarge, ErrorCode::TooLarge, ceiling, "publish less, bind fewer queues")
        } else {
            (DropReason::NotStored, ErrorCode::StoreFull, left, "free space")
        };
        let text = format!(
            "the copies for all queues and streams need {}MiB, but the namespace's size limit of {} and its \
             allowance leave {}MiB; nothing was stored; {advice} or raise the limit",
            needed.div_ceil(1 << 20),
            size_text(max),
            room >> 20
        );
        Err((reason, ApiError::new(code, text)))
    }

    /// Publishes messages, each to all of its queues and streams or to none, and commits the writes in
    /// `alongside` with them. `then` is called once the messages are durable and later publishes can no
    /// longer overtake them.
    pub fn publish(
        &self,
        origin: Origin,
        order: &PublishOrder,
        mut messages: Outgoing,
        alongside: Vec<Write>,
        then: Published,
    ) {
        let transfers = &self.inner.transfers;
        if !order.has_transfers()
            && let Some((to, jobs)) = messages.take_for_only_queue()
        {
            return transfers.hand_over(to, origin, NewJobs { jobs, alongside, ..NewJobs::default() }, then);
        }
        // A message that is accepted now must not wait because its own size reaches the quota.
        let needed = origin.rules().room;
        let accepted = if transfers.room().admits(needed) { origin.stored() } else { origin };
        // Of a publisher's messages, only replies and forwards to queues may pass its blocked ones.
        let is_behind =
            order.blocked.load(Ordering::Relaxed) > 0 && (needed == Room::Ample || messages.has_appends());
        let room = if is_behind { Room::Ample } else { accepted.rules().room };
        order.transfers.fetch_add(1, Ordering::Relaxed);
        let receipt = Receipt {
            transfers: Arc::clone(&order.transfers),
            then: Mutex::new(Some(then)),
            // This initial result is reported if the store writer has stopped and drops the batch.
            result: Err(stopping()),
            is_for_client: matches!(origin, Origin::Message | Origin::Transfer | Origin::Progress),
            _unanswered: CountedBytes::new(&transfers.unanswered_bytes, messages.bytes()),
        };
        let blocked = (room == Room::Ample).then(|| CountedBytes::new(&order.blocked, 1));
        let promise = blocked.is_none().then(|| transfers.promise(|| messages.copies_bytes())).flatten();
        let origin = origin.stored();
        transfers.begin(
            room,
            Publication { origin, messages, alongside, receipt, _blocked: blocked, _promise: promise },
        );
    }

    /// Like [`publish`](Router::publish), but returns the result as a future. The messages are published even
    /// if nobody polls it.
    ///
    /// # Errors
    /// Returns the error of the store or of a queue.
    pub(crate) fn publish_and_wait(
        &self,
        origin: Origin,
        messages: Outgoing,
        alongside: Vec<Write>,
    ) -> impl Future<Output = Result<(), ApiError>> + use<> {
        let (sender, receiver) = oneshot::channel();
        // The caller may have stopped waiting.
        let then = Box::new(|result| _ = sender.send(result));
        self.publish(origin, &PublishOrder::default(), messages, alongside, then);
        async { receiver.await.unwrap_or_else(|_| Err(stopping())) }
    }

    /// Resumes the transfers that were unfinished before the restart. Transfers to queues that no longer
    /// exist are deleted.
    pub(super) async fn resume_transfers(&self) -> Result<(), RoutingRecoverError> {
        let Unfinished { transfers, mut unused } = transfer::unfinished(&**self.inner.writer.store())?;
        if !transfers.is_empty() {
            tracing::info!(
                transfers = transfers.len(),
                "resuming unfinished transfers of messages to their queues"
            );
        }
        let mut shared_records: BTreeSet<_> = transfers.iter().filter_map(Pending::shared_record).collect();
        let mut resumed = Vec::new();
        for pending in transfers {
            let mut queue = self.registry().find(&pending.queue);
            // A queue has no record before its first job, which may be in this transfer.
            if queue.is_none()
                && workflow::read::using(&**self.inner.writer.store(), &pending.queue)?.is_some()
            {
                queue = self.registry().open_recovered(vec![pending.queue.clone()]).await?.pop();
            }
            if let Some(queue) = queue {
                if let Some(key) = pending.shared_record() {
                    shared_records.remove(&key);
                }
                resumed.push((Recipient::new(queue), pending));
            } else {
                unused.extend(pending.into_transfer().new.alongside);
            }
        }
        unused.extend(shared_records.into_iter().map(|key| Write::Delete { key }));
        if !unused.is_empty() {
            self.inner.writer.write(unused, true).await.map_err(unwritten)?;
        }
        self.inner.transfers.hand_over_all(Origin::Transfer, resumed, None);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::id::JobId;
    use windlass_core::job::{JobSpec, Payload};
    use windlass_core::queue::Command;

    use super::*;
    use crate::queue::Op;
    use crate::routing::QueueSettings;

    #[test]
    fn message_published_to_a_queue_with_a_full_mailbox_is_delivered_later() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            let name = "busy".parse().unwrap();
            let settings = QueueSettings { max_length: Some(2), ..QueueSettings::default() };
            let queue = router.declare_queue(&name, settings, 1).await.unwrap();
            // The queue actor cannot drain its mailbox until this test awaits.
            while queue.post(vec![Op::Tell(Command::Tick)]).is_ok() {}
            let copies = |number: u8| {
                let mut job = JobSpec::new("a", Payload::json("1"));
                job.id = Some(JobId([number; 16]));
                let copy = Recipient::of(queue.clone(), JobCopy::new(&job, |_| {}));
                let mut messages = Outgoing::default();
                messages.add(job, [copy]);
                messages
            };
            let published =
                (1..=3).map(|number| router.publish_and_wait(Origin::Message, copies(number), Vec::new()));
            for result in futures_util::future::join_all(published).await {
                result.unwrap();
            }
            let ready = queue.read(|queue, _| queue.ready_count()).await.unwrap();
            assert_eq!(ready, 2, "the oldest message was dropped to make room");
        });
    }
}
