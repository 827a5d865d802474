//! Implements group commit. The store writer collects the batches that the queue actors submit, and commits
//! all waiting batches together.
//!
//! Small groups are committed inline on the actors' thread, once it has no other work (`inline`). All other
//! groups are committed by a dedicated writer thread.
//!
//! A group costs one `fdatasync` regardless of its number of batches, so the writer thread does not delay a
//! commit to wait for more. It commits the batches that are waiting, and the next group accumulates in the
//! meantime. Groups therefore grow with the load. A remote store accepts further groups while the first is
//! still in flight (`thread`).
//!
//! The writer contains no queue logic and processes batches in the order of arrival. Results are reported in
//! the order of submission, and a sender's batch is never overtaken by a later one.
//!
//! In a simulation there are no threads, and a task performs the commits instead ([`simulated`]).

mod inline;
mod quota;
pub mod simulated;
mod thread;
#[doc(hidden)]
pub mod write;

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::Instant;

use windlass_core::store::keys::QueueNo;
use windlass_core::store::{Batch, CommitError, ReadError, RefusedQueues, Room, Space, Store};

use crate::backup::Backups;
use crate::support::fault::{self, Point};
use crate::support::mutex::lock;
use crate::support::panic_guard::PanicGuards;
use inline::InlineCommits;
use quota::Quota;

/// Maximum number of batches waiting for the writer. Further submissions fail with `Busy`.
pub(crate) const WAITING_BATCHES_MAX: usize = 16_384;
/// Default limit on the total size of the batches waiting for the writer, in bytes.
pub const WAITING_BYTES_DEFAULT: usize = 64 * 1024 * 1024;
/// Maximum number of batches in one commit group. This bounds the latency of the group's first batch.
pub(crate) const GROUP_BATCHES_MAX: usize = 4_096;
/// A commit group accepts no more batches once it has reached this size in bytes.
pub(crate) const GROUP_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The callback that receives the result of a batch. It is called once, on the thread that committed the
/// batch. It must neither block nor panic, because all other commits wait for it.
pub type Done = Box<dyn FnOnce(Result<(), CommitError>) + Send>;

/// A batch to commit, with the callback for its result.
pub struct Submission {
    /// The writes to commit.
    pub batch: Batch,
    /// The callback that receives the result.
    pub done: Done,
}

/// Whether a client's next step depends on the commit of a batch. It decides only which thread commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub enum Urgency {
    /// A client waits for the result, such as a producer for its confirmation.
    Awaited,
    /// No client waits, as with the leases and reports of workers that go on with their next jobs.
    Background,
}

/// The error returned when the writer does not accept a batch. Nothing was written, and the error returns the
/// submission to the caller.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// Too many batches are waiting. Retry when earlier batches have completed.
    #[error("the store writer is overloaded; try again in a moment")]
    Busy(Submission),
    /// The writer has stopped.
    #[error("the store writer has stopped")]
    Stopped(Submission),
}

impl std::fmt::Debug for Submission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Submission").field("batch", &self.batch).finish_non_exhaustive()
    }
}

/// A cheap handle to the writer. The writer thread exits on [`stop`](StoreWriter::stop) or when the last
/// handle is dropped, after committing the waiting batches.
#[derive(Clone)]
pub struct StoreWriter {
    shared: Arc<WriterShared>,
    sender: WriterSender,
}

/// The channel to the writer thread, or to the writer task in a simulation.
#[derive(Clone)]
enum WriterSender {
    Thread(Arc<SyncSender<WriterOrder>>),
    Task(tokio::sync::mpsc::Sender<WriterOrder>),
}

/// The result of sending a command to the writer. An error contains the rejected command.
type SendResult = Result<(), TrySendError<WriterOrder>>;

struct WriterShared {
    store: Arc<dyn Store>,
    waiting_batches: AtomicUsize,
    waiting_bytes: AtomicUsize,
    waiting_bytes_max: usize,
    groups: AtomicU64,
    batches: AtomicU64,
    /// The writer thread. `None` once it has been joined.
    thread: Mutex<Option<JoinHandle<Result<(), CommitError>>>>,
    /// The result of closing the store, kept for repeated calls to `stop`.
    closed: OnceLock<Result<(), CommitError>>,
    inline: InlineCommits,
    /// The queues for which the store has refused a batch. Their later batches are refused too, until the
    /// queue calls `resume`.
    refused: Mutex<RefusedQueues>,
    panic_guards: PanicGuards,
    backups: Backups,
    is_damaged: Arc<AtomicBool>,
    quota: Quota,
}

enum WriterOrder {
    Commit {
        submission: Submission,
        bytes: usize,
        urgency: Urgency,
    },
    Resume(QueueNo),
    /// Wakes the writer thread because the store has reported the result of a group in flight.
    Answered,
    Stop,
}

/// Statistics of the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriterStats {
    /// Number of group commits since the writer started.
    pub groups: u64,
    /// Number of batches committed or refused since the writer started.
    pub batches: u64,
    /// Number of batches currently waiting, including those being committed.
    pub(crate) waiting_batches: usize,
    /// Total size of the waiting batches, in bytes.
    pub waiting_bytes: usize,
}

impl StoreWriter {
    /// Starts the writer thread, with [`WAITING_BYTES_DEFAULT`] as the limit for waiting batches.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(store: Arc<dyn Store>) -> std::io::Result<StoreWriter> {
        StoreWriter::bounded(store, WAITING_BYTES_DEFAULT)
    }

    /// Starts the writer thread. At most `waiting_bytes_max` bytes of batches may wait, except that a larger
    /// batch is accepted if no other is waiting.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn bounded(store: Arc<dyn Store>, waiting_bytes_max: usize) -> std::io::Result<StoreWriter> {
        // Create the shared state first, because the thread needs it. The thread's join handle is added to it
        // after spawning.
        let shared = WriterShared::new(store, waiting_bytes_max);
        // The channel has one extra slot, so that the stop command always fits.
        let (sender, receiver) = sync_channel(WAITING_BATCHES_MAX + 1);
        let sender = Arc::new(sender);
        let (theirs, wake) = (Arc::clone(&shared), Arc::downgrade(&sender));
        let thread = std::thread::Builder::new().name("store-writer".to_owned()).spawn(move || {
            let _guard = theirs.panic_guards.hold("the store writer");
            thread::WriterThread::new(Arc::clone(&theirs), receiver, wake).run()
        })?;
        *lock(&shared.thread) = Some(thread);
        Ok(StoreWriter { shared, sender: WriterSender::Thread(sender) })
    }

    /// Submits a batch without blocking. `done` is called once, after the callbacks of all earlier
    /// submissions.
    ///
    /// # Errors
    /// Returns [`SubmitError`], which contains the submission, if the writer is busy or has stopped.
    pub fn submit(&self, batch: Batch, done: Done) -> Result<(), SubmitError> {
        self.submit_with(batch, done, Urgency::Awaited)
    }

    /// Like [`submit`](StoreWriter::submit), with the given urgency.
    #[doc(hidden)]
    pub fn submit_with(&self, batch: Batch, done: Done, urgency: Urgency) -> Result<(), SubmitError> {
        let bytes = batch.bytes();
        let submission = Submission { batch, done };
        let shared = &self.shared;
        let batches_before = shared.waiting_batches.fetch_add(1, Ordering::Relaxed);
        let bytes_before = shared.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        // A batch larger than the limit is accepted when nothing else is waiting. Otherwise it could never be
        // written.
        let fits = batches_before < WAITING_BATCHES_MAX
            && (bytes_before == 0 || bytes_before.saturating_add(bytes) <= shared.waiting_bytes_max);
        if !fits {
            shared.release(1, bytes);
            return Err(SubmitError::Busy(submission));
        }
        self.send(WriterOrder::Commit { submission, bytes, urgency }).map_err(|refused| {
            shared.release(1, bytes);
            let is_full = matches!(refused, TrySendError::Full(_));
            let (TrySendError::Full(order) | TrySendError::Disconnected(order)) = refused;
            let WriterOrder::Commit { submission, .. } = order else {
                unreachable!("a failed send returns the commit that was sent")
            };
            if is_full { SubmitError::Busy(submission) } else { SubmitError::Stopped(submission) }
        })
    }

    /// Allows the batches of `queue` to be written again. After the store refuses a batch, the writer refuses
    /// all later batches of that queue, so that they stay in order. The queue must call this once all its
    /// earlier batches have their results, and then resubmit starting with the refused batch.
    ///
    /// Returns `false` if the writer is busy, in which case the caller should retry shortly.
    pub fn resume(&self, queue: QueueNo) -> bool {
        // If the writer has stopped, the next `submit` reports that.
        !matches!(self.send(WriterOrder::Resume(queue)), Err(TrySendError::Full(_)))
    }

    fn send(&self, order: WriterOrder) -> SendResult {
        use tokio::sync::mpsc::error::TrySendError as NotSent;
        match &self.sender {
            WriterSender::Thread(thread) => self.shared.inline.send(order, thread),
            WriterSender::Task(task) => task.try_send(order).map_err(|refused| match refused {
                NotSent::Full(order) => TrySendError::Full(order),
                NotSent::Closed(order) => TrySendError::Disconnected(order),
            }),
        }
    }

    /// Returns whether the number and the total size of the waiting batches are both below half of their
    /// limits. If not, new work should be refused as busy, so that the remaining capacity is reserved for
    /// batches that complete existing jobs.
    pub fn has_room(&self) -> bool {
        self.shared.waiting_batches.load(Ordering::Relaxed) < WAITING_BATCHES_MAX / 2
            && self.shared.waiting_bytes.load(Ordering::Relaxed) < self.shared.waiting_bytes_max / 2
    }

    /// Returns whether the store has space for new work. Cheap to call.
    pub fn space(&self) -> Space {
        if self.room() == Room::Ample { Space::Ample } else { Space::Low }
    }

    /// Returns the room that the store and the namespace's quota leave. Cheap to call.
    pub fn room(&self) -> Room {
        self.shared.quota.room().max(self.shared.store.room())
    }

    /// Returns why no new work is accepted, or `None` if it is.
    #[doc(hidden)]
    pub fn trouble(&self) -> Option<String> {
        self.shared.store.trouble().or_else(|| self.shared.quota.message())
    }

    /// Returns the size of the namespace and its limit.
    #[doc(hidden)]
    pub fn quota(&self) -> &Quota {
        &self.shared.quota
    }

    /// Returns the panic guards of the node. Essential components, such as the writer thread, hold a guard so
    /// that a panic in one of them stops the node.
    pub fn panic_guards(&self) -> &PanicGuards {
        &self.shared.panic_guards
    }

    /// Runs `work` against the store on the blocking thread pool, so that the read does not delay the actors.
    pub fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Store) -> Result<T, ReadError> + Send + 'static,
    ) -> impl Future<Output = Result<T, ReadError>> + Send + 'static {
        let (store, is_damaged) = (Arc::clone(&self.shared.store), Arc::clone(&self.shared.is_damaged));
        let work = move |store: &dyn Store| {
            work(store).inspect_err(|error| {
                is_damaged.fetch_or(matches!(error, ReadError::Damaged(_)), Ordering::Relaxed);
            })
        };
        let on_thread = matches!(self.sender, WriterSender::Thread(_));
        async move {
            if on_thread {
                let reading = crate::threads::on_blocking_pool(move || work(&*store));
                reading.await.unwrap_or_else(|e| Err(ReadError::Failed(e.to_string())))
            } else {
                tokio::time::sleep(simulated::READ).await;
                work(&*store)
            }
        }
    }

    /// Returns whether a [read](StoreWriter::read) has found damaged data.
    #[doc(hidden)]
    pub fn has_found_damage(&self) -> bool {
        self.shared.is_damaged.load(Ordering::Relaxed)
    }

    /// Returns the backups of the store. They end when the writer stops.
    #[doc(hidden)]
    pub fn backups(&self) -> &Backups {
        &self.shared.backups
    }

    /// Returns the underlying store. Reads from it may block.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.shared.store
    }

    /// Returns the statistics for metrics.
    pub fn stats(&self) -> WriterStats {
        let shared = &self.shared;
        WriterStats {
            groups: shared.groups.load(Ordering::Relaxed),
            batches: shared.batches.load(Ordering::Relaxed),
            waiting_batches: shared.waiting_batches.load(Ordering::Relaxed),
            waiting_bytes: shared.waiting_bytes.load(Ordering::Relaxed),
        }
    }

    /// Commits all waiting batches, runs their callbacks, closes the store and joins the writer thread.
    /// Blocks until that is done, and may be called more than once. Must not be called from a [`Done`]
    /// callback.
    ///
    /// A simulated writer is only signalled to stop. It exits once no batches are waiting.
    ///
    /// # Errors
    /// Returns the error from closing the store. No confirmed data is lost even then.
    pub fn stop(&self) -> Result<(), CommitError> {
        self.shared.backups.end_all();
        self.shared.store.end();
        match &self.sender {
            WriterSender::Thread(thread) => {
                self.shared.inline.close(thread);
                // The send fails only if the thread has already exited.
                let _ = thread.send(WriterOrder::Stop);
            }
            // The send fails only if the task has exited or the channel already holds a stop command.
            WriterSender::Task(task) => _ = task.try_send(WriterOrder::Stop),
        }
        // Hold the lock until the thread is joined, so that a concurrent caller waits too.
        let mut thread = lock(&self.shared.thread);
        if let Some(thread) = thread.take() {
            let died = |_| Err(CommitError::Failed("the store writer's thread has panicked".to_owned()));
            let _ = self.shared.closed.set(thread.join().unwrap_or_else(died));
        }
        self.shared.closed.get().cloned().unwrap_or(Ok(()))
    }
}

impl WriterShared {
    fn new(store: Arc<dyn Store>, waiting_bytes_max: usize) -> Arc<WriterShared> {
        Arc::new(WriterShared {
            backups: Backups::new(Arc::clone(&store)),
            is_damaged: Arc::default(),
            waiting_bytes_max,
            store,
            waiting_batches: AtomicUsize::new(0),
            waiting_bytes: AtomicUsize::new(0),
            groups: AtomicU64::new(0),
            batches: AtomicU64::new(0),
            thread: Mutex::default(),
            closed: OnceLock::new(),
            inline: InlineCommits::default(),
            refused: Mutex::default(),
            panic_guards: PanicGuards::default(),
            quota: Quota::default(),
        })
    }

    fn release(&self, batches: usize, bytes: usize) {
        self.waiting_batches.fetch_sub(batches, Ordering::Relaxed);
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// A group of batches that are committed together.
#[derive(Default)]
struct CommitGroup {
    batches: Vec<Batch>,
    /// One slot for each submission in the group, in the order in which results are reported.
    slots: Vec<ResultSlot>,
    /// Number of writer commands in the commit group. This includes `Resume` commands, which have no result
    /// slot.
    orders: usize,
    bytes: usize,
}

/// A submission that is waiting for its result.
struct ResultSlot {
    queue: Option<QueueNo>,
    done: Done,
    /// Set if the batch was left out of the group because an earlier batch of its queue was refused. Holds
    /// that error.
    refused: Option<CommitError>,
}

/// The store's result for each batch of a commit group.
type Results = Vec<Result<(), CommitError>>;

/// Collects batches into commit groups, commits them and reports the results. After the store refuses a
/// batch, it also refuses the later batches of that queue to preserve their order. The writer thread and the
/// inline commit task each have a `Committer`.
struct Committer {
    shared: Arc<WriterShared>,
    /// Whether a stop command has been received.
    stopping: bool,
}

impl CommitGroup {
    fn is_full(&self) -> bool {
        self.slots.len() >= GROUP_BATCHES_MAX || self.bytes >= GROUP_BYTES_MAX
    }
}

impl Committer {
    fn new(shared: Arc<WriterShared>) -> Committer {
        Committer { shared, stopping: false }
    }

    /// Adds waiting commands to `group` until it is full or none are left.
    fn gather(&mut self, group: &mut CommitGroup, mut next: impl FnMut() -> Option<WriterOrder>) {
        while !group.is_full()
            && let Some(order) = next()
        {
            self.put(group, order);
        }
    }

    fn put(&mut self, group: &mut CommitGroup, order: WriterOrder) {
        group.orders += usize::from(matches!(order, WriterOrder::Commit { .. } | WriterOrder::Resume(_)));
        match order {
            WriterOrder::Commit { submission: Submission { batch, done }, bytes, .. } => {
                let refused = lock(&self.shared.refused).behind(&batch);
                group.bytes += bytes;
                group.slots.push(ResultSlot { queue: batch.queue, done, refused: refused.clone() });
                group.batches.extend(refused.is_none().then_some(batch));
            }
            WriterOrder::Resume(queue) => lock(&self.shared.refused).forget(queue),
            WriterOrder::Answered => {}
            WriterOrder::Stop => self.stopping = true,
        }
    }

    /// Commits the batches of a group and returns the results, which the caller must then report.
    fn commit(&mut self, group: &mut CommitGroup) -> Results {
        let batches = std::mem::take(&mut group.batches);
        let count = batches.len();
        let begun = Instant::now();
        let results = if count == 0 { Vec::new() } else { self.shared.store.commit(batches) };
        debug_assert_eq!(results.len(), count, "a store returns one result per batch");
        self.shared.inline.record_duration(begun.elapsed());
        self.note(&group.slots, &results);
        results
    }

    /// Records the queues whose batches were refused, so that their later batches are not written either.
    fn note(&mut self, slots: &[ResultSlot], results: &[Result<(), CommitError>]) {
        let taken = slots.iter().filter(|place| place.refused.is_none());
        for (place, result) in taken.zip(results) {
            if let Err(error) = result {
                lock(&self.shared.refused).note(place.queue, error);
            }
        }
    }

    fn report(&self, group: CommitGroup, results: Results) {
        let count = group.slots.len();
        if count == 0 {
            return;
        }
        let shared = &self.shared;
        shared.groups.fetch_add(1, Ordering::Relaxed);
        shared.batches.fetch_add(count as u64, Ordering::Relaxed);
        fault::pass(Point::WriterBeforeTell);
        // Release the capacity before running the callbacks, because they often submit the next batch.
        shared.release(count, group.bytes);
        let mut results = results.into_iter();
        for ResultSlot { done, refused, .. } in group.slots {
            let result = match refused {
                Some(error) => Err(error),
                None => results.next().expect("a store returns one result per batch"),
            };
            done(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use windlass_core::store::Write;
    use windlass_core::store::memory::MemoryStore;

    fn put(number: u64) -> Batch {
        let key = Bytes::copy_from_slice(&number.to_be_bytes());
        Batch { writes: vec![Write::Put { value: key.clone(), key }], ..Batch::default() }
    }

    #[test]
    fn writer_reports_results_in_submission_order_after_the_commit() {
        let writer = StoreWriter::start(Arc::new(MemoryStore::new())).unwrap();
        let (report, reported) = sync_channel(1_000);
        for number in 0..1_000 {
            let report = report.clone();
            writer
                .submit(put(number), Box::new(move |result| report.send((number, result)).unwrap()))
                .unwrap_or_else(|refused| panic!("{refused}"));
        }
        for number in 0..1_000 {
            assert_eq!(reported.recv().unwrap(), (number, Ok(())));
            assert!(writer.store().get(&number.to_be_bytes()).unwrap().is_some());
        }
        assert_eq!(writer.stats().batches, 1_000);
        assert_eq!(writer.stats().waiting_bytes, 0);
        writer.stop().unwrap();
        writer.stop().unwrap();
    }

    #[test]
    fn stopping_the_writer_commits_waiting_batches_and_rejects_new_batches() {
        let writer = StoreWriter::start(Arc::new(MemoryStore::new())).unwrap();
        let (report, reported) = sync_channel(1_000);
        for number in 0..100 {
            let report = report.clone();
            let done: Done = Box::new(move |result| report.send(result).unwrap());
            assert!(writer.submit(put(number), done).is_ok());
        }
        writer.stop().unwrap();
        drop(report);
        assert_eq!(reported.iter().filter(Result::is_ok).count(), 100);
        assert!(matches!(writer.submit(put(0), Box::new(|_| {})), Err(SubmitError::Stopped(_))));
    }

    #[test]
    fn overloaded_writer_rejects_a_batch_as_busy_and_returns_it_to_the_caller() {
        let writer = StoreWriter::start(Arc::new(MemoryStore::new())).unwrap();
        // The first callback blocks the writer, so that later batches pile up.
        let (release, released) = sync_channel::<()>(1);
        let (entered, has_entered) = sync_channel(1);
        let hold: Done = Box::new(move |_| {
            entered.send(()).unwrap();
            released.recv().unwrap();
        });
        assert!(writer.submit(put(0), hold).is_ok());
        has_entered.recv().unwrap();
        let mut taken = 0;
        let refused = loop {
            match writer.submit(put(taken), Box::new(|_| {})) {
                Ok(()) => taken += 1,
                Err(refused) => break refused,
            }
        };
        assert_eq!(taken, WAITING_BATCHES_MAX as u64);
        assert!(!writer.has_room());
        assert!(matches!(refused, SubmitError::Busy(Submission { batch, .. }) if batch == put(taken)));
        release.send(()).unwrap();
        writer.stop().unwrap();
        assert!(writer.has_room());
    }
}
