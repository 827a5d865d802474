//! Tests that results are reported in order regardless of which thread commits, and that a slow disk blocks
//! the actors' thread only once.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::ThreadId;

use bytes::Bytes;
use windlass_core::store::keys::QueueNo;
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::scripted::{Script, ScriptedStore};
use windlass_core::store::{Batch, CommitError, Store, Write};

use super::*;

/// A fake disk that the test can make slow, full or busy with other work.
#[derive(Default)]
struct Disk {
    commit_ms: AtomicU64,
    is_full: AtomicBool,
    is_taken: AtomicBool,
}

impl Script for Disk {
    fn commit(&self, memory: &MemoryStore, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        std::thread::sleep(Duration::from_millis(self.commit_ms.load(Ordering::Relaxed)));
        if self.is_full.load(Ordering::Relaxed) {
            return group.iter().map(|_| Err(CommitError::Full("test".to_owned()))).collect();
        }
        memory.commit(group)
    }

    fn commits_at_once(&self) -> bool {
        !self.is_taken.load(Ordering::Relaxed)
    }
}

/// The number of a batch, its result, and the thread that reported the result.
type Reported = (u32, Result<(), CommitError>, ThreadId);

struct InlineWriter {
    writer: StoreWriter,
    disk: Arc<ScriptedStore<Disk>>,
    report: SyncSender<Reported>,
    reported: Receiver<Reported>,
}

impl InlineWriter {
    fn new() -> InlineWriter {
        let disk = Arc::new(ScriptedStore::<Disk>::default());
        let writer = StoreWriter::start(Arc::clone(&disk) as Arc<dyn Store>).unwrap();
        writer.start_inline_commits();
        let (report, reported) = sync_channel(10_000);
        InlineWriter { writer, disk, report, reported }
    }

    fn submit(&self, number: u32, bytes: usize, queue: Option<QueueNo>) {
        self.submit_with(number, bytes, queue, Urgency::Awaited);
    }

    fn submit_with(&self, number: u32, bytes: usize, queue: Option<QueueNo>, urgency: Urgency) {
        let key = Bytes::copy_from_slice(&number.to_be_bytes());
        let writes = vec![Write::Put { key, value: Bytes::from(vec![0; bytes]) }];
        let report = self.report.clone();
        let done =
            Box::new(move |result| report.send((number, result, std::thread::current().id())).unwrap());
        assert!(self.writer.submit_with(Batch { writes, settles: false, queue }, done, urgency).is_ok());
    }

    /// Returns the next batch number and result, and whether it was reported on this thread.
    async fn reported(&self) -> (u32, Result<(), CommitError>, bool) {
        let begun = Instant::now();
        loop {
            if let Ok((number, result, thread)) = self.reported.try_recv() {
                return (number, result, thread == std::thread::current().id());
            }
            assert!(begun.elapsed() < Duration::from_secs(20), "no result was reported");
            yield_now().await;
        }
    }

    /// Keeps the writer thread busy with a large batch until the returned sender is dropped.
    fn occupy_thread(&self) -> SyncSender<()> {
        let (release, released) = sync_channel(0);
        let writes =
            vec![Write::Put { key: Bytes::from_static(b"large"), value: vec![0; BATCH_BYTES_MAX].into() }];
        let done = Box::new(move |_| released.iter().for_each(drop));
        assert!(self.writer.submit(Batch { writes, ..Batch::default() }, done).is_ok());
        release.send(()).unwrap();
        release
    }

    /// Yields long enough for any inline commit to run, and asserts that no result was reported.
    async fn assert_no_result(&self) {
        for _ in 0..2 * YIELDS_MAX {
            yield_now().await;
        }
        assert!(self.reported.try_recv().is_err());
    }

    /// Submits a small batch and returns whether it was committed inline.
    async fn is_in_place(&self) -> bool {
        self.submit(0, 10, None);
        let (_, result, in_place) = self.reported().await;
        assert_eq!(result, Ok(()));
        in_place
    }

    /// Waits until commits run inline and the disk is not considered slow, which can take a while on a busy
    /// machine.
    async fn settled(&self) {
        while !self.is_in_place().await || self.writer.shared.inline.is_slow() {}
    }
}

fn on_arbiter(test: impl Future<Output = ()>) {
    actix_rt::System::new().block_on(test);
}

#[test]
fn small_batches_submitted_together_are_committed_as_one_group_on_the_actor_thread() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        (0..100).for_each(|number| writer.submit(number, 10, None));
        for number in 0..100 {
            assert_eq!(writer.reported().await, (number, Ok(()), true));
        }
        assert_eq!(writer.writer.stats().groups, 1);
    });
}

/// A batch that arrives while others are being collected shares their commit, but the commit is not delayed
/// indefinitely.
#[test]
fn commit_on_the_actor_thread_waits_only_briefly_for_more_batches() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        writer.settled().await;
        let before = writer.writer.stats().groups;
        for number in 0..100 {
            writer.submit(number, 10, None);
            yield_now().await;
        }
        for number in 0..100 {
            assert_eq!(writer.reported().await.0, number);
        }
        let groups = writer.writer.stats().groups - before;
        assert!((2..=25).contains(&groups), "{groups} groups for 100 batches, with one batch per yield");
    });
}

#[test]
fn large_batch_and_all_earlier_batches_are_committed_by_the_writer_thread() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        writer.submit(0, 10, None);
        writer.submit(1, BATCH_BYTES_MAX + 1, None);
        assert_eq!(writer.reported().await, (0, Ok(()), false));
        assert_eq!(writer.reported().await, (1, Ok(()), false));
        // A group of many small batches counts as large too, because it takes as long to write as one large
        // batch.
        (0..8).for_each(|number| writer.submit(number, BATCH_BYTES_MAX - 10, None));
        for number in 0..8 {
            let (reported, result, _) = writer.reported().await;
            assert_eq!((reported, result), (number, Ok(())));
        }
        while !writer.is_in_place().await {}
    });
}

#[test]
fn results_stay_in_order_when_commits_alternate_between_actor_and_writer_thread() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        let mut places = [0, 0];
        let mut first = 0;
        // On a busy machine, the writer thread may commit all batches of an iteration, so repeat until both
        // threads have committed.
        while first < 5_000 || places.contains(&0) {
            writer.settled().await;
            let round = first..first + 500_u32;
            for number in round.clone() {
                let is_large = number.wrapping_mul(2_654_435_761) >> 28 == 0;
                writer.submit(number, if is_large { BATCH_BYTES_MAX * 2 } else { 20 }, None);
                if number % 7 == 0 {
                    yield_now().await;
                }
            }
            first = round.end;
            for number in round {
                let (reported, result, in_place) = writer.reported().await;
                assert_eq!((reported, result), (number, Ok(())));
                places[usize::from(in_place)] += 1;
            }
            assert!(first < 1_000_000, "both threads must commit: {places:?}");
        }
    });
}

#[test]
fn background_batches_go_to_the_writer_thread_only_while_no_client_waits_for_a_commit() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        let is_inline = async |urgency| {
            writer.submit_with(0, 10, None, urgency);
            writer.reported().await.2
        };
        // Try several times, because on a busy machine a commit may make the disk look slow.
        for _ in 0..20 {
            writer.settled().await;
            let mut places = Vec::new();
            for _ in 0..BACKGROUND_BATCHES_INLINE {
                places.push(is_inline(Urgency::Background).await);
            }
            for _ in 0..10 {
                assert!(!is_inline(Urgency::Background).await);
            }
            places.extend([is_inline(Urgency::Awaited).await, is_inline(Urgency::Background).await]);
            if !places.contains(&false) {
                return;
            }
        }
        panic!("the writer thread committed batches that belong on the actors' thread");
    });
}

#[test]
fn stalled_disk_blocks_the_actor_thread_only_once() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        writer.settled().await;
        writer.disk.script.commit_ms.store(120, Ordering::Relaxed);
        assert!(writer.is_in_place().await, "the first slow commit cannot be predicted");
        for _ in 0..3 {
            assert!(!writer.is_in_place().await);
        }
        writer.disk.script.commit_ms.store(0, Ordering::Relaxed);
        assert!(!writer.is_in_place().await, "the disk may stall again");
    });
}

#[test]
fn commits_return_to_the_actor_thread_soon_after_a_single_slow_commit() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        writer.disk.script.commit_ms.store(8, Ordering::Relaxed);
        let begun = Instant::now();
        assert!(writer.is_in_place().await);
        assert!(!writer.is_in_place().await || begun.elapsed() > SLOW[1].1);
        writer.disk.script.commit_ms.store(0, Ordering::Relaxed);
        let begun = Instant::now();
        while !writer.is_in_place().await {
            assert!(begun.elapsed() < Duration::from_secs(5), "inline commits did not resume");
        }
    });
}

#[test]
fn commit_goes_to_the_writer_thread_if_the_store_would_block() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        writer.disk.script.is_taken.store(true, Ordering::Relaxed);
        assert!(!writer.is_in_place().await);
        writer.disk.script.is_taken.store(false, Ordering::Relaxed);
        while !writer.is_in_place().await {}
    });
}

/// Each thread must know about the batches that were refused on the other thread.
#[test]
fn batch_refused_on_the_actor_thread_fails_later_batches_of_the_same_queue() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        let full = Err(CommitError::Full("test".to_owned()));
        writer.disk.script.is_full.store(true, Ordering::Relaxed);
        writer.submit(0, 10, Some(7));
        assert_eq!(writer.reported().await, (0, full.clone(), true));
        writer.disk.script.is_full.store(false, Ordering::Relaxed);
        writer.submit(1, BATCH_BYTES_MAX + 1, Some(7));
        assert_eq!(writer.reported().await, (1, full, false));
        assert!(writer.writer.resume(7));
        writer.submit(2, 10, Some(7));
        let (number, result, _) = writer.reported().await;
        assert_eq!((number, result), (2, Ok(())));
    });
}

/// If the actors' thread did not wait for the writer thread, it could refuse a batch while the writer thread
/// writes the next batch of the same queue.
#[test]
fn actor_thread_does_not_commit_while_the_writer_thread_has_a_pending_resume_command() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        writer.disk.script.is_full.store(true, Ordering::Relaxed);
        writer.submit(0, 10, Some(7));
        assert!(writer.reported().await.1.is_err());
        writer.disk.script.is_full.store(false, Ordering::Relaxed);
        let release = writer.occupy_thread();
        let WriterSender::Thread(thread) = &writer.writer.sender else { unreachable!() };
        assert!(writer.writer.shared.inline.send_to_thread(WriterOrder::Resume(7), thread).is_ok());
        writer.submit(1, 10, Some(7));
        writer.assert_no_result().await;
        drop(release);
        assert_eq!(writer.reported().await.1, Ok(()));
    });
}

/// Small batches wait for the writer thread to become idle instead of being sent to it. Otherwise one large
/// batch would move all commits to the writer thread for as long as the load lasts.
#[test]
fn small_batch_is_committed_on_the_actor_thread_once_the_writer_thread_is_idle() {
    on_arbiter(async {
        let writer = InlineWriter::new();
        // Try several times, because on a busy machine the large commit may make the disk look slow.
        for _ in 0..20 {
            writer.settled().await;
            let release = writer.occupy_thread();
            writer.submit(1, 10, None);
            writer.assert_no_result().await;
            drop(release);
            if writer.reported().await == (1, Ok(()), true) {
                return;
            }
        }
        panic!("the writer thread committed the small batch every time");
    });
}

#[test]
fn stopping_the_writer_commits_batches_pending_on_the_actor_thread() {
    let system = actix_rt::System::new();
    let writer = system.block_on(async {
        let writer = InlineWriter::new();
        (0..10).for_each(|number| writer.submit(number, 10, None));
        writer
    });
    drop(system);
    writer.writer.stop().unwrap();
    let InlineWriter { writer, report, reported, .. } = writer;
    drop(report);
    assert_eq!(reported.iter().filter(|(_, result, _)| result.is_ok()).count(), 10);
    let refused = writer.submit(Batch::default(), Box::new(|_| {}));
    assert!(matches!(refused, Err(super::super::SubmitError::Stopped(_))));
}
