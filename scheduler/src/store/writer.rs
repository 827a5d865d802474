//! The store writer commits what all queue actors submit, as many batches at a time as wait.
//!
//! Small groups are committed in place, at the end of a turn of the actors' thread (`turn`); all others by a thread of the writer's own.
//!
//! A group costs one `fdatasync` however many batches are in it, so the thread never waits for company: it takes
//! what is there, commits it, and finds the next group waiting when it returns. Under load the groups grow by themselves.
//! A store at the other end of a wire takes further groups while the first is on its way (`thread`).
//!
//! The writer decides nothing about queues and holds no order but that of arrival: results are told in the order of
//! submission, and a batch of one sender is never overtaken by a later one.
//!
//! A simulation has no threads: there the same groups are committed by a task ([`simulated`]).

pub mod simulated;
mod thread;
mod turn;
pub(crate) mod write;

use std::future::Future;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::Instant;

use windlass_core::store::keys::QueueNo;
use windlass_core::store::{Batch, CommitError, ReadError, RefusedQueues, Space, Store};

use crate::fault::{self, Point};
use crate::mutex::lock;
use crate::panic_guard::PanicGuards;
use turn::Turn;

/// Most batches that wait for the writer; more is back-pressure.
pub const WAITING_BATCHES_MAX: usize = 16_384;
/// Most bytes of batches that wait for the writer, where nobody says otherwise.
pub const WAITING_BYTES_DEFAULT: usize = 64 * 1024 * 1024;
/// Most batches in one group: bounds how long the first of them waits for the last.
pub const GROUP_BATCHES_MAX: usize = 4_096;
/// Bytes after which a group takes no further batch.
pub const GROUP_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Called once with the outcome of a batch, on the thread that has committed it. It must neither block nor panic: everybody waits.
pub type Done = Box<dyn FnOnce(Result<(), CommitError>) + Send>;

/// A batch on its way, with what to do when its outcome is known.
pub struct Submission {
    /// What is to be written.
    pub batch: Batch,
    /// Who wants to know.
    pub done: Done,
}

/// Why a batch was not taken. Nothing was written and nothing is lost: the submission comes back.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// Too much waits already; try again when earlier batches are done.
    #[error("the store writer has too much waiting; try again in a moment")]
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

/// A cheap handle of the writer. The thread ends with [`stop`](StoreWriter::stop) or when the last handle is gone; it
/// finishes what waits first.
#[derive(Clone)]
pub struct StoreWriter {
    shared: Arc<WriterShared>,
    sender: WriterSender,
}

/// The way to whoever commits.
#[derive(Clone)]
enum WriterSender {
    Thread(Arc<SyncSender<WriterOrder>>),
    Task(tokio::sync::mpsc::Sender<WriterOrder>),
}

/// An order that was not taken comes back.
type SendResult = Result<(), TrySendError<WriterOrder>>;

struct WriterShared {
    store: Arc<dyn Store>,
    waiting_batches: AtomicUsize,
    waiting_bytes: AtomicUsize,
    waiting_bytes_max: usize,
    groups: AtomicU64,
    batches: AtomicU64,
    /// The thread, until somebody has joined it.
    thread: Mutex<Option<JoinHandle<Result<(), CommitError>>>>,
    /// What closing the store said.
    closed: OnceLock<Result<(), CommitError>>,
    turn: Turn,
    /// Nothing of these queues is written.
    refused: Mutex<RefusedQueues>,
    lifelines: PanicGuards,
}

enum WriterOrder {
    Commit {
        submission: Submission,
        bytes: usize,
    },
    Resume(QueueNo),
    /// The store has told something of a group on its way.
    Answered,
    Stop,
}

/// Figures of the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriterStats {
    /// Groups committed since the start.
    pub groups: u64,
    /// Batches committed or refused since the start.
    pub batches: u64,
    /// Batches that wait now, those of the group under way included.
    pub waiting_batches: usize,
    /// Their bytes.
    pub waiting_bytes: usize,
}

impl StoreWriter {
    /// Starts the writer's thread, with [`WAITING_BYTES_DEFAULT`].
    ///
    /// # Errors
    /// When the system gives no thread.
    pub fn start(store: Arc<dyn Store>) -> std::io::Result<StoreWriter> {
        StoreWriter::bounded(store, WAITING_BYTES_DEFAULT)
    }

    /// Starts the writer's thread. At most `waiting_bytes_max` bytes of batches wait for it, or one batch that is larger.
    ///
    /// # Errors
    /// When the system gives no thread.
    pub fn bounded(store: Arc<dyn Store>, waiting_bytes_max: usize) -> std::io::Result<StoreWriter> {
        // The thread needs the shared part, and the shared part its handle, which is set below.
        let shared = WriterShared::new(store, waiting_bytes_max);
        // One slot more than batches may wait, so that the order to stop always fits.
        let (sender, receiver) = sync_channel(WAITING_BATCHES_MAX + 1);
        let sender = Arc::new(sender);
        let (theirs, wake) = (Arc::clone(&shared), Arc::downgrade(&sender));
        let thread = std::thread::Builder::new().name("store-writer".to_owned()).spawn(move || {
            let _line = theirs.lifelines.hold("the store writer");
            thread::WriterThread::new(Arc::clone(&theirs), receiver, wake).run()
        })?;
        *lock(&shared.thread) = Some(thread);
        Ok(StoreWriter { shared, sender: WriterSender::Thread(sender) })
    }

    /// Hands a batch to the writer without waiting. `done` is called once, after every earlier submission's.
    ///
    /// # Errors
    /// [`SubmitError`], with the submission inside.
    pub fn submit(&self, batch: Batch, done: Done) -> Result<(), SubmitError> {
        let bytes = batch.bytes();
        let submission = Submission { batch, done };
        let shared = &self.shared;
        let batches_before = shared.waiting_batches.fetch_add(1, Ordering::Relaxed);
        let bytes_before = shared.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        // A batch larger than the bound passes when nothing else waits, or it never would.
        let fits = batches_before < WAITING_BATCHES_MAX
            && (bytes_before == 0 || bytes_before.saturating_add(bytes) <= shared.waiting_bytes_max);
        if !fits {
            shared.forget(1, bytes);
            return Err(SubmitError::Busy(submission));
        }
        self.send(WriterOrder::Commit { submission, bytes }).map_err(|refused| {
            shared.forget(1, bytes);
            let is_full = matches!(refused, TrySendError::Full(_));
            let (TrySendError::Full(order) | TrySendError::Disconnected(order)) = refused;
            let WriterOrder::Commit { submission, .. } = order else {
                unreachable!("what comes back is what was sent: a commit")
            };
            if is_full { SubmitError::Busy(submission) } else { SubmitError::Stopped(submission) }
        })
    }

    /// After a batch of `queue` was refused nothing of that queue is written, so that its batches stay in order. This says
    /// that they are sent again from the refused one on; to be called once all earlier ones are answered. `false`: the writer has
    /// too much waiting, call again in a moment.
    pub fn resume(&self, queue: QueueNo) -> bool {
        // A writer that has stopped answers the next batch with its reason.
        !matches!(self.send(WriterOrder::Resume(queue)), Err(TrySendError::Full(_)))
    }

    fn send(&self, order: WriterOrder) -> SendResult {
        use tokio::sync::mpsc::error::TrySendError as NotSent;
        match &self.sender {
            WriterSender::Thread(thread) => self.shared.turn.send(order, thread),
            WriterSender::Task(task) => task.try_send(order).map_err(|refused| match refused {
                NotSent::Full(order) => TrySendError::Full(order),
                NotSent::Closed(order) => TrySendError::Disconnected(order),
            }),
        }
    }

    /// Whether less than half of the bounds is in use. New work should be refused as busy when not, so that the other
    /// half stays for batches that settle work taken on before.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.shared.waiting_batches.load(Ordering::Relaxed) < WAITING_BATCHES_MAX / 2
            && self.shared.waiting_bytes.load(Ordering::Relaxed) < self.shared.waiting_bytes_max / 2
    }

    /// Whether the store takes new work; cheap.
    #[must_use]
    pub fn space(&self) -> Space {
        self.shared.store.space()
    }

    /// Where parts that cannot be done without attach themselves; the writer's thread is one.
    #[must_use]
    pub fn lifelines(&self) -> &PanicGuards {
        &self.shared.lifelines
    }

    /// Reads the store where that keeps nobody else waiting.
    pub fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Store) -> Result<T, ReadError> + Send + 'static,
    ) -> impl Future<Output = Result<T, ReadError>> + Send + 'static {
        let store = Arc::clone(&self.shared.store);
        let on_thread = matches!(self.sender, WriterSender::Thread(_));
        async move {
            if on_thread {
                let reading = tokio::task::spawn_blocking(move || work(&*store));
                reading.await.unwrap_or_else(|e| Err(ReadError::Failed(e.to_string())))
            } else {
                tokio::time::sleep(simulated::READ).await;
                work(&*store)
            }
        }
    }

    /// The store itself, for reads that may block.
    #[must_use]
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.shared.store
    }

    /// Figures for metrics.
    #[must_use]
    pub fn stats(&self) -> WriterStats {
        let shared = &self.shared;
        WriterStats {
            groups: shared.groups.load(Ordering::Relaxed),
            batches: shared.batches.load(Ordering::Relaxed),
            waiting_batches: shared.waiting_batches.load(Ordering::Relaxed),
            waiting_bytes: shared.waiting_bytes.load(Ordering::Relaxed),
        }
    }

    /// Commits all that waits, tells everybody, closes the store and ends the thread. Blocks until then; legal twice.
    /// Must not be called from a [`Done`]. A simulated writer is only told to; it is done when nothing waits any more.
    ///
    /// # Errors
    /// What the store said when it was closed; nothing confirmed is lost even then.
    pub fn stop(&self) -> Result<(), CommitError> {
        self.shared.store.end();
        match &self.sender {
            WriterSender::Thread(thread) => {
                self.shared.turn.close(thread);
                // A closed channel: the thread is gone already.
                let _ = thread.send(WriterOrder::Stop);
            }
            // The same, or so many handles asked to stop that it will go.
            WriterSender::Task(task) => _ = task.try_send(WriterOrder::Stop),
        }
        // Locked until the end, so that a second caller waits too.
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
            waiting_bytes_max,
            store,
            waiting_batches: AtomicUsize::new(0),
            waiting_bytes: AtomicUsize::new(0),
            groups: AtomicU64::new(0),
            batches: AtomicU64::new(0),
            thread: Mutex::default(),
            closed: OnceLock::new(),
            turn: Turn::default(),
            refused: Mutex::default(),
            lifelines: PanicGuards::default(),
        })
    }

    fn forget(&self, batches: usize, bytes: usize) {
        self.waiting_batches.fetch_sub(batches, Ordering::Relaxed);
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// What is committed together.
#[derive(Default)]
struct CommitGroup {
    batches: Vec<Batch>,
    /// Everybody who is told of this group, in order.
    places: Vec<ResultSlot>,
    /// How many orders it took: a queue that resumes has no place.
    orders: usize,
    bytes: usize,
}

/// A submission's place in the row of those who are told.
struct ResultSlot {
    queue: Option<QueueNo>,
    done: Done,
    /// Why its batch is not in the group, when it stands behind one that was refused.
    refused: Option<CommitError>,
}

/// What a store says of a group, batch by batch.
type Results = Vec<Result<(), CommitError>>;

/// Whoever commits: gathers, commits, tells, and keeps the batches of a queue in order across a refusal.
struct Committer {
    shared: Arc<WriterShared>,
    /// Whether an order to stop has come.
    stopping: bool,
}

impl CommitGroup {
    fn is_full(&self) -> bool {
        self.places.len() >= GROUP_BATCHES_MAX || self.bytes >= GROUP_BYTES_MAX
    }
}

impl Committer {
    fn new(shared: Arc<WriterShared>) -> Committer {
        Committer { shared, stopping: false }
    }

    /// Adds what waits, within the bounds of a group.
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
            WriterOrder::Commit { submission: Submission { batch, done }, bytes } => {
                let refused = lock(&self.shared.refused).behind(&batch);
                group.bytes += bytes;
                group.places.push(ResultSlot { queue: batch.queue, done, refused: refused.clone() });
                group.batches.extend(refused.is_none().then_some(batch));
            }
            WriterOrder::Resume(queue) => lock(&self.shared.refused).forget(queue),
            WriterOrder::Answered => {}
            WriterOrder::Stop => self.stopping = true,
        }
    }

    /// Makes the batches of a group durable; what is left is to tell.
    fn commit(&mut self, group: &mut CommitGroup) -> Results {
        let batches = std::mem::take(&mut group.batches);
        let count = batches.len();
        let begun = Instant::now();
        let results = if count == 0 { Vec::new() } else { self.shared.store.commit(batches) };
        debug_assert_eq!(results.len(), count, "a store answers every batch");
        self.shared.turn.note_pace(begun.elapsed());
        self.note(&group.places, &results);
        results
    }

    /// Nothing of a queue is written behind what was refused of it.
    fn note(&mut self, places: &[ResultSlot], results: &[Result<(), CommitError>]) {
        let taken = places.iter().filter(|place| place.refused.is_none());
        for (place, result) in taken.zip(results) {
            if let Err(error) = result {
                lock(&self.shared.refused).note(place.queue, error);
            }
        }
    }

    fn tell(&self, group: CommitGroup, results: Results) {
        let count = group.places.len();
        if count == 0 {
            return;
        }
        let shared = &self.shared;
        shared.groups.fetch_add(1, Ordering::Relaxed);
        shared.batches.fetch_add(count as u64, Ordering::Relaxed);
        fault::pass(Point::WriterBeforeTell);
        // Room is made before the callbacks, since they often submit the next batch.
        shared.forget(count, group.bytes);
        let mut results = results.into_iter();
        for ResultSlot { done, refused, .. } in group.places {
            let result = match refused {
                Some(error) => Err(error),
                None => results.next().expect("a store answers every batch"),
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
    fn results_come_in_order_and_the_batches_are_there() {
        let writer = StoreWriter::start(Arc::new(MemoryStore::new())).unwrap();
        let (tell, told) = sync_channel(1_000);
        for number in 0..1_000 {
            let tell = tell.clone();
            writer
                .submit(put(number), Box::new(move |result| tell.send((number, result)).unwrap()))
                .unwrap_or_else(|refused| panic!("{refused}"));
        }
        for number in 0..1_000 {
            assert_eq!(told.recv().unwrap(), (number, Ok(())));
            assert!(writer.store().get(&number.to_be_bytes()).unwrap().is_some());
        }
        assert_eq!(writer.stats().batches, 1_000);
        assert_eq!(writer.stats().waiting_bytes, 0);
        writer.stop().unwrap();
        writer.stop().unwrap();
    }

    #[test]
    fn stop_finishes_what_waits_and_takes_nothing_more() {
        let writer = StoreWriter::start(Arc::new(MemoryStore::new())).unwrap();
        let (tell, told) = sync_channel(1_000);
        for number in 0..100 {
            let tell = tell.clone();
            let done: Done = Box::new(move |result| tell.send(result).unwrap());
            assert!(writer.submit(put(number), done).is_ok());
        }
        writer.stop().unwrap();
        drop(tell);
        assert_eq!(told.iter().filter(Result::is_ok).count(), 100);
        assert!(matches!(writer.submit(put(0), Box::new(|_| {})), Err(SubmitError::Stopped(_))));
    }

    #[test]
    fn a_full_writer_refuses_and_gives_the_batch_back() {
        let writer = StoreWriter::start(Arc::new(MemoryStore::new())).unwrap();
        // The first callback holds the writer, so that what follows has to wait.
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
