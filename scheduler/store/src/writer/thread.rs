//! Implements the writer thread, which collects batches into groups, passes them to the store and reports the
//! results.
//!
//! A local store commits synchronously, one group after another. A remote store accepts further groups while
//! the first is in flight. An idle writer sends a group immediately, but pipelines a further group only if it
//! is large. A small group keeps growing until the earlier groups complete, because more and smaller commits
//! would reduce the store's throughput.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Weak};

use windlass_core::store::{CommitError, GroupDone, GroupStart};

use super::{CommitGroup, Committer, ResultSlot, Results, WriterOrder, WriterShared};

/// Minimum size in bytes that a commit group must have to be sent while other groups are still in flight.
const PIPELINE_BYTES_MIN: usize = 64 * 1024;

/// The state of the writer thread.
pub(super) struct WriterThread {
    committer: Committer,
    orders: Receiver<WriterOrder>,
    /// A sender for the thread's own command channel, which the store uses to wake it. It is weak, so that it
    /// does not keep the channel open.
    wake: Weak<SyncSender<WriterOrder>>,
    /// The commit groups in flight, oldest first. Their batches have been moved to the store.
    flight: VecDeque<(GroupAnswer, CommitGroup)>,
    flight_max: usize,
    /// The commit group that is being collected and will be sent next.
    forming: CommitGroup,
}

/// The store's handle for reporting the result of a commit. Dropping it wakes the writer thread, with or
/// without a result.
struct CompletionHandle {
    report: Option<SyncSender<Results>>,
    wake: Option<Arc<SyncSender<WriterOrder>>>,
}

impl Drop for CompletionHandle {
    fn drop(&mut self) {
        self.report = None;
        // The send may fail on a full channel, but then the thread has commands to process and wakes up
        // anyway.
        let _ = self.wake.take().map(|wake| wake.try_send(WriterOrder::Answered));
    }
}

enum GroupAnswer {
    Awaited(Receiver<Results>),
    Here(Results),
}

impl WriterThread {
    pub(super) fn new(
        shared: Arc<WriterShared>,
        orders: Receiver<WriterOrder>,
        wake: Weak<SyncSender<WriterOrder>>,
    ) -> WriterThread {
        let flight_max = shared.store.groups_in_flight_max();
        WriterThread {
            committer: Committer::new(shared),
            orders,
            wake,
            flight: VecDeque::new(),
            flight_max,
            forming: CommitGroup::default(),
        }
    }

    /// Runs until a stop command arrives or all senders are dropped. Commits the waiting batches before it
    /// exits.
    pub(super) fn run(mut self) -> Result<(), CommitError> {
        loop {
            // Check for commit results after draining the command channel, not before. Draining may consume
            // the wake-up message for a result that has just arrived, and that message is sent only once.
            self.committer.gather(&mut self.forming, || self.orders.try_recv().ok());
            while self.report(false) {}
            if self.may_begin() {
                self.begin();
            } else if !self.flight.is_empty() {
                self.wait();
            } else if self.committer.stopping {
                // All batches that `submit` accepted before the stop command have been committed by now.
                break;
            } else if let Ok(order) = self.orders.recv() {
                self.committer.put(&mut self.forming, order);
            } else {
                // All senders have been dropped.
                break;
            }
        }
        if self.committer.shared.inline.has_panicked() {
            // Do not close a store whose commit was interrupted by a panic. A clean close could mark
            // unverified data as complete.
            return Err(CommitError::Failed("a commit has panicked".to_owned()));
        }
        self.committer.shared.store.close()
    }

    fn may_begin(&self) -> bool {
        // Process a group even if it contains only `Resume` commands and no batches, because inline commits
        // wait until this thread has finished all its commands.
        // The store lowers its limit when it finds a pooler.
        if self.forming.orders == 0 || self.flight.len() >= self.committer.shared.store.groups_in_flight_max()
        {
            return false;
        }
        self.flight.is_empty() || self.committer.stopping || self.forming.bytes >= PIPELINE_BYTES_MIN
    }

    /// Passes the collected commit group to the store.
    fn begin(&mut self) {
        let mut group = std::mem::take(&mut self.forming);
        if self.flight_max == 1 {
            // The group is durable when `commit` returns, so no wake-up is needed.
            let results = self.committer.commit(&mut group);
            return self.flight.push_back((GroupAnswer::Here(results), group));
        }
        let batches = std::mem::take(&mut group.batches);
        let count = batches.len();
        let (report, answer) = sync_channel(1);
        let end = CompletionHandle { report: Some(report), wake: self.wake.upgrade() };
        let done: GroupDone = Box::new(move |results| {
            // The send fails only if the writer thread has panicked.
            let _ = end.report.as_ref().map(|report| report.send(results));
        });
        let begun = if count == 0 {
            GroupStart::Settled(Vec::new())
        } else {
            self.committer.shared.store.begin(batches, done)
        };
        let (GroupStart::Settled(results) | GroupStart::OnItsWay(results)) = &begun;
        debug_assert_eq!(results.len(), count, "a store returns one result per batch");
        self.committer.note(&group.slots, results);
        let answer = match begun {
            GroupStart::Settled(results) => GroupAnswer::Here(results),
            GroupStart::OnItsWay(_) => GroupAnswer::Awaited(answer),
        };
        self.flight.push_back((answer, group));
    }

    /// Reports the results of the oldest group in flight. Returns `false` if there is no such group, or if
    /// its results are not ready and `wait` is `false`.
    fn report(&mut self, wait: bool) -> bool {
        let Some((answer, CommitGroup { slots, .. })) = self.flight.front_mut() else { return false };
        let results = match answer {
            GroupAnswer::Here(results) => std::mem::take(results),
            GroupAnswer::Awaited(answer) if wait => answer.recv().unwrap_or_else(|_| unknown_results(slots)),
            GroupAnswer::Awaited(answer) => match answer.try_recv() {
                Ok(results) => results,
                Err(TryRecvError::Empty) => return false,
                Err(TryRecvError::Disconnected) => unknown_results(slots),
            },
        };
        if let Some((_, group)) = self.flight.pop_front() {
            let orders = group.orders;
            self.committer.report(group, results);
            self.committer.shared.inline.finished(orders);
        }
        true
    }

    /// Blocks while groups are in flight, until one completes or a new command arrives that could be
    /// pipelined after them.
    fn wait(&mut self) {
        let nothing_more =
            self.flight.len() >= self.flight_max || self.forming.is_full() || self.committer.stopping;
        if nothing_more {
            self.report(true);
            return;
        }
        match self.orders.recv() {
            Ok(order) => self.committer.put(&mut self.forming, order),
            // All senders have been dropped, so just wait for the oldest group.
            Err(_) => _ = self.report(true),
        }
    }
}

/// Returns an `Unknown` result for each batch. Used when the store dropped a group's callback without calling
/// it.
fn unknown_results(slots: &[ResultSlot]) -> Results {
    let unknown =
        || Err(CommitError::Unknown("the store did not report the result of the commit".to_owned()));
    slots.iter().map(|_| unknown()).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::mpsc::RecvTimeoutError;
    use std::time::{Duration, Instant};

    use bytes::Bytes;
    use windlass_core::store::keys::QueueNo;
    use windlass_core::store::memory::MemoryStore;
    use windlass_core::store::scripted::{Script, ScriptedStore};
    use windlass_core::store::{Batch, Store, Write};

    use super::*;
    use crate::writer::StoreWriter;

    /// A fake remote store that accepts groups and lets the test decide when each one completes.
    struct RemoteStore {
        begun: SyncSender<(usize, GroupDone)>,
        /// Whether the next batch is refused immediately.
        refuses: Mutex<bool>,
    }

    impl Script for RemoteStore {
        fn begin(&self, _: &MemoryStore, group: Vec<Batch>, done: GroupDone) -> GroupStart {
            let refused = std::mem::take(&mut *self.refuses.lock().unwrap());
            let each = |at: usize| {
                if refused && at == 0 { Err(CommitError::Full("test".to_owned())) } else { Ok(()) }
            };
            let results: Vec<_> = (0..group.len()).map(each).collect();
            self.begun.send((group.len(), done)).unwrap();
            GroupStart::OnItsWay(results)
        }

        fn groups_in_flight_max(&self) -> usize {
            3
        }
    }

    /// Timeout for an event that must happen.
    const TIMEOUT: Duration = Duration::from_secs(20);
    /// How long to wait for an event that must not happen.
    const MOMENT: Duration = Duration::from_millis(50);

    struct PipelinedWriter {
        writer: StoreWriter,
        store: Arc<ScriptedStore<RemoteStore>>,
        begun: Receiver<(usize, GroupDone)>,
        report: SyncSender<(u32, Result<(), CommitError>)>,
        reported: Receiver<(u32, Result<(), CommitError>)>,
    }

    impl PipelinedWriter {
        fn new() -> PipelinedWriter {
            let (begin, begun) = sync_channel(10);
            let script = RemoteStore { begun: begin, refuses: Mutex::new(false) };
            let store = Arc::new(ScriptedStore { memory: MemoryStore::new(), script });
            let (report, reported) = sync_channel(100);
            let writer = StoreWriter::start(Arc::clone(&store) as Arc<dyn Store>).unwrap();
            PipelinedWriter { writer, store, begun, report, reported }
        }

        fn submit(&self, number: u32, bytes: usize, queue: Option<QueueNo>) {
            let key = Bytes::copy_from_slice(&number.to_be_bytes());
            let writes = vec![Write::Put { key, value: Bytes::from(vec![0; bytes]) }];
            let report = self.report.clone();
            let done = Box::new(move |result| report.send((number, result)).unwrap());
            let batch = Batch { writes, settles: false, queue };
            assert!(self.writer.submit(batch, done).is_ok());
        }

        fn handed_over(&self) -> (usize, GroupDone) {
            self.begun.recv_timeout(TIMEOUT).expect("a group is passed to the store")
        }

        fn nothing_is_handed_over(&self) {
            assert!(matches!(self.begun.recv_timeout(MOMENT), Err(RecvTimeoutError::Timeout)));
        }

        fn reported(&self) -> (u32, Result<(), CommitError>) {
            self.reported.recv_timeout(TIMEOUT).expect("a result is reported")
        }
    }

    /// The test submits no new batch while one is in flight, as happens when all clients are waiting for a
    /// response. Nothing else wakes the writer thread, so a lost wake-up would hang it.
    #[test]
    fn writer_thread_never_misses_the_wake_up_for_a_commit_result() {
        let writer = PipelinedWriter::new();
        for number in 0..20_000 {
            writer.submit(number, 10, None);
            // Poll without sleeping, so that the result arrives while the writer thread is still busy, at a
            // different point each time.
            let asked = Instant::now();
            let (_, done) = loop {
                if let Ok(handed_over) = writer.begun.try_recv() {
                    break handed_over;
                }
                assert!(asked.elapsed() < TIMEOUT, "group {number} was not passed to the store");
            };
            (0..number % 512).for_each(|_| std::hint::spin_loop());
            done(vec![Ok(())]);
            assert_eq!(writer.reported(), (number, Ok(())));
        }
    }

    #[test]
    fn only_large_commit_groups_are_sent_while_another_commit_is_in_flight() {
        let writer = PipelinedWriter::new();
        writer.submit(0, 10, None);
        let (_, first) = writer.handed_over();
        writer.submit(1, 10, None);
        writer.nothing_is_handed_over();
        writer.submit(2, PIPELINE_BYTES_MIN, None);
        let (count, second) = writer.handed_over();
        assert_eq!(count, 2, "the small batch waited and joined the large one");
        writer.submit(3, PIPELINE_BYTES_MIN, None);
        let (_, third) = writer.handed_over();
        writer.submit(4, PIPELINE_BYTES_MIN, None);
        writer.nothing_is_handed_over();
        first(vec![Ok(())]);
        assert_eq!(writer.reported(), (0, Ok(())));
        let (_, fourth) = writer.handed_over();
        third(vec![Ok(())]);
        assert!(writer.reported.recv_timeout(MOMENT).is_err(), "the previous group is not durable yet");
        second(vec![Ok(()), Ok(())]);
        for number in 1..=3 {
            assert_eq!(writer.reported(), (number, Ok(())));
        }
        writer.submit(5, 10, None);
        writer.nothing_is_handed_over();
        fourth(vec![Ok(())]);
        assert_eq!(writer.reported(), (4, Ok(())));
        let (_, last) = writer.handed_over();
        last(vec![Ok(())]);
        assert_eq!(writer.reported(), (5, Ok(())));
        writer.writer.stop().unwrap();
    }

    /// The store refuses the batch as soon as it receives the group, but the results are still reported in
    /// submission order.
    #[test]
    fn refused_batch_in_a_pipelined_commit_fails_later_batches_of_the_same_queue() {
        let writer = PipelinedWriter::new();
        *writer.store.script.refuses.lock().unwrap() = true;
        writer.submit(0, 10, Some(7));
        let (_, first) = writer.handed_over();
        writer.submit(1, PIPELINE_BYTES_MIN, Some(7));
        writer.submit(2, PIPELINE_BYTES_MIN, Some(8));
        let (count, second) = writer.handed_over();
        assert_eq!(count, 1, "only the other queue's batch is sent");
        let full = Err(CommitError::Full("test".to_owned()));
        assert!(writer.reported.recv_timeout(MOMENT).is_err(), "results are reported in order");
        first(vec![full.clone()]);
        second(vec![Ok(())]);
        assert_eq!(
            (writer.reported(), writer.reported(), writer.reported()),
            ((0, full.clone()), (1, full), (2, Ok(())))
        );
        assert!(writer.writer.resume(7));
        writer.submit(3, 10, Some(7));
        let (_, third) = writer.handed_over();
        third(vec![Ok(())]);
        assert_eq!(writer.reported(), (3, Ok(())));
        writer.writer.stop().unwrap();
    }

    #[test]
    fn commit_result_is_unknown_if_the_store_drops_the_callback() {
        let writer = PipelinedWriter::new();
        writer.submit(0, 10, None);
        drop(writer.handed_over());
        assert!(matches!(writer.reported(), (0, Err(CommitError::Unknown(_)))));
        writer.writer.stop().unwrap();
    }
}
