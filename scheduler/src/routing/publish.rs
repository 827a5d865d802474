//! Takes messages for queues. One queue gets its messages directly; several get theirs by [transfers](windlass_core::transfer), so
//! that each message is in all of its queues or in none.
//!
//! Nothing is refused for want of room: messages wait, in order. Whoever publishes limits how many are under way.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use windlass_core::id::JobId;
use windlass_core::job::JobSpec;
use windlass_core::queue::{Command, Length, NewJobs};
use windlass_core::requests::ApiError;
use windlass_core::store::keys::QueueNo;
use windlass_core::store::{Batch, Space, Write};
use windlass_core::transfer;

use super::{Router, RoutingRecoverError};
use crate::fault::{self, Point};
use crate::mutex::lock;
use crate::queue::{Op, QueueHandle, Then, stopping, unwritten};
use crate::store::writer::write::Unwritten;
use crate::store::writer::{StoreWriter, Submission, SubmitError};

/// Wait before queues and the store are offered again what they had no room for.
const RETRY: Duration = Duration::from_millis(10);

/// Jobs for a queue.
pub(crate) struct JobsFor {
    pub(crate) queue: QueueHandle,
    pub(crate) jobs: Vec<JobSpec>,
    /// The limit of ready jobs there; the first ones make room for these.
    pub(crate) ready_max: Option<Length>,
}

/// Called once with what became of messages, on any thread; it must not block.
pub(crate) type Published = Box<dyn FnOnce(Result<(), ApiError>) + Send>;

/// Keeps the messages of one publisher in order, in each queue.
#[derive(Default)]
pub(crate) struct PublishOrder {
    /// Batches of transfers that their queues have not got.
    transfers: Arc<AtomicUsize>,
}

/// Tells a publisher what became of its messages, when the last queue that has got its jobs lets go of this.
struct Receipt {
    transfers: Arc<AtomicUsize>,
    /// Locked by nobody: this is how several threads may hold it.
    then: Mutex<Option<Published>>,
    result: Result<(), ApiError>,
}

impl Drop for Receipt {
    fn drop(&mut self) {
        self.transfers.fetch_sub(1, Ordering::Release);
        if let Some(then) = self.then.get_mut().unwrap_or_else(PoisonError::into_inner).take() {
            then(std::mem::replace(&mut self.result, Ok(())));
        }
    }
}

/// Messages on their way to the store and to their queues.
pub(super) struct Transfers {
    writer: StoreWriter,
    batches: Mutex<Batches>,
    /// What queues were too busy to take, in order.
    waiting: Mutex<BTreeMap<QueueNo, Waiting>>,
    wake: Notify,
}

/// Locked while a batch is submitted, so that batches are written in the order of their numbers.
#[derive(Default)]
struct Batches {
    /// Number of the last one.
    last: u64,
    /// Those that the store has no room for.
    waiting: VecDeque<Submission>,
}

struct Waiting {
    queue: QueueHandle,
    ops: Vec<Op>,
    receipts: Vec<Arc<Receipt>>,
}

impl Router {
    /// Takes messages, each of which is in all of its queues or in none, and commits the writes `alongside` with them. `then` is called when
    /// that is certain, and when whatever is published afterwards arrives behind them.
    pub(crate) fn publish(
        &self,
        order: &PublishOrder,
        mut jobs: Vec<JobsFor>,
        alongside: Vec<Write>,
        then: Published,
    ) {
        let transfers = &self.inner.transfers;
        let is_direct = jobs.len() == 1 && order.transfers.load(Ordering::Acquire) == 0;
        if is_direct && let Some(JobsFor { queue, jobs, ready_max }) = jobs.pop() {
            let then = Box::new(move |result: Result<_, _>| then(result.map(drop)));
            let new = NewJobs { jobs, alongside, ..NewJobs::default() };
            return transfers.hand_over(queue, take_on(new, ready_max, then), None);
        }
        let now = self.inner.clock.now().wall;
        for job in jobs.iter_mut().flat_map(|to| &mut to.jobs) {
            job.id.get_or_insert_with(|| JobId::v7(now, self.inner.chance.u128()));
        }
        order.transfers.fetch_add(1, Ordering::Relaxed);
        let (count, then) = (Arc::clone(&order.transfers), Mutex::new(Some(then)));
        // What a writer says that has stopped and takes no batch.
        let mut receipt = Receipt { transfers: count, then, result: Err(stopping()) };
        let (queues, jobs): (Vec<_>, Vec<_>) = jobs
            .into_iter()
            .map(|to| ((to.queue.clone(), to.ready_max), (to.queue.name().clone(), to.jobs)))
            .unzip();
        let mut batches = lock(&transfers.batches);
        batches.last += 1;
        let number = (transfers.writer.store().epoch(), batches.last);
        let (mut writes, begun) = transfer::begin(number, now, jobs);
        writes.extend(alongside);
        let to_queues = Arc::clone(transfers);
        let done = Box::new(move |result: Result<(), _>| {
            receipt.result = result.map_err(|error| unwritten(Unwritten::Refused(error)));
            if receipt.result.is_ok() {
                fault::pass(Point::TransferAfterCommit);
                let receipt = Arc::new(receipt);
                for ((queue, ready_max), transfer) in queues.into_iter().zip(begun) {
                    let ops = take_on(transfer.new, ready_max, Box::new(|_| {}));
                    to_queues.hand_over(queue, ops, Some(&receipt));
                }
            }
        });
        // There was room for new work when it was submitted.
        let batch = Batch { writes, settles: true, queue: None };
        batches.waiting.push_back(Submission { batch, done });
        transfers.submit(batches);
    }

    /// The same for a publisher that waits.
    ///
    /// # Errors
    /// What the store or a queue says.
    pub(crate) async fn publish_and_wait(
        &self,
        jobs: Vec<JobsFor>,
        alongside: Vec<Write>,
    ) -> Result<(), ApiError> {
        let (tell, told) = oneshot::channel();
        // Nobody listens when the caller has given up.
        let then = Box::new(|result| _ = tell.send(result));
        self.publish(&PublishOrder::default(), jobs, alongside, then);
        told.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Hands over what the last run has left. Queues that are gone by now get nothing.
    pub(super) async fn resume_transfers(&self) -> Result<(), RoutingRecoverError> {
        let left = transfer::left(&**self.inner.writer.store())?;
        if !left.is_empty() {
            tracing::info!(transfers = left.len(), "messages go on to their queues");
        }
        for transfer in left {
            match self.registry().find(&transfer.queue) {
                Some(queue) => {
                    let ops = take_on(transfer.new, None, Box::new(|_| {}));
                    self.inner.transfers.hand_over(queue, ops, None);
                }
                None => self.write(transfer.new.alongside, true).await.map_err(ApiError::from)?,
            }
        }
        Ok(())
    }
}

/// What a queue does to take jobs on. One that cannot write any more leaves a transfer for the next start.
fn take_on(new: NewJobs, ready_max: Option<Length>, then: Then) -> Vec<Op> {
    let trim = ready_max.map(|max| Op::Tell(Command::Trim(max)));
    [Op::Publish(new, then)].into_iter().chain(trim).collect()
}

impl Transfers {
    pub(super) fn new(writer: StoreWriter) -> Transfers {
        Transfers { writer, batches: Mutex::default(), waiting: Mutex::default(), wake: Notify::new() }
    }

    /// Submits what waits, while the store takes new work. Returns whether nothing waits any more.
    fn submit(&self, mut batches: MutexGuard<'_, Batches>) -> bool {
        while self.writer.space() == Space::Ample
            && self.writer.has_room()
            && let Some(Submission { batch, done }) = batches.waiting.pop_front()
        {
            // A writer that has stopped lets go of the receipt, which tells the publisher.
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

    fn hand_over(&self, queue: QueueHandle, ops: Vec<Op>, receipt: Option<&Arc<Receipt>>) {
        let no = queue.no();
        let mut waiting = lock(&self.waiting);
        let new = || Waiting { queue, ops: Vec::new(), receipts: Vec::new() };
        let mut next = waiting.remove(&no).unwrap_or_else(new);
        next.ops.extend(ops);
        next.receipts.extend(receipt.cloned());
        if let Some(next) = next.offer() {
            waiting.insert(no, next);
            self.wake.notify_one();
        }
    }

    /// Offers queues again what they were too busy to take. Returns whether nothing waits any more.
    fn offer_all(&self) -> bool {
        let mut waiting = lock(&self.waiting);
        let offered = std::mem::take(&mut *waiting).into_iter();
        waiting.extend(offered.filter_map(|(no, next)| Some((no, next.offer()?))));
        waiting.is_empty()
    }

    /// Goes on with what waits, whenever there is something. Ends with the arbiter.
    pub(super) async fn retry(self: Arc<Transfers>) {
        loop {
            self.wake.notified().await;
            while !(self.submit(lock(&self.batches)) & self.offer_all()) {
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

impl Waiting {
    /// Returns what the queue is too busy to take.
    fn offer(mut self) -> Option<Waiting> {
        match self.queue.post(self.ops) {
            Ok(()) => None,
            // The node stops. Transfers are left for the next start.
            Err(back) if back.closed => {
                back.refuse();
                None
            }
            Err(back) => {
                self.ops = back.ops;
                Some(self)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::job::Payload;

    use super::*;
    use crate::routing::QueueSettings;

    #[test]
    fn a_queue_that_is_too_busy_gets_its_messages_later() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            let name = "busy".parse().unwrap();
            let queue = router.declare_queue(&name, QueueSettings::default(), 1).await.unwrap();
            // It takes nothing from its mailbox before this test waits.
            while queue.post(vec![Op::Tell(Command::Tick)]).is_ok() {}
            let copies = |number: u8| {
                let mut job = JobSpec::new("a", Payload::json("1"));
                job.id = Some(JobId([number; 16]));
                vec![JobsFor {
                    queue: queue.clone(),
                    jobs: vec![job],
                    ready_max: Some(Length { jobs: 2, ..Length::MAX }),
                }]
            };
            let published = (1..=3).map(|number| router.publish_and_wait(copies(number), Vec::new()));
            for result in futures_util::future::join_all(published).await {
                result.unwrap();
            }
            let ready = queue.read(|queue, _| queue.ready_count()).await.unwrap();
            assert_eq!(ready, 2, "the first one has made room");
        });
    }
}
