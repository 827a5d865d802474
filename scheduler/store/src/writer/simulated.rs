//! Implements the writer for simulations, as a task on the actors' thread. It has the same grouping, ordering
//! and limits as the real writer. The simulated disk decides how long a commit takes in tokio's virtual time,
//! so stopping the simulated host can interrupt a commit like a crash.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use windlass_core::store::Store;

use super::{
    CommitGroup, Committer, StoreWriter, WAITING_BATCHES_MAX, WAITING_BYTES_DEFAULT, WriterOrder,
    WriterSender, WriterShared,
};

/// The simulated duration of a read from the store.
pub(super) const READ: Duration = Duration::from_millis(1);

/// Models the latency of the disk under a simulated store.
pub trait Disk: 'static {
    /// Resolves when a group's simulated write has finished, after which the group is passed to the store.
    fn write(&mut self) -> impl Future<Output = ()>;

    /// Resolves when the batches that were passed to the store are durable. Their results are reported only
    /// after that.
    fn sync(&mut self) -> impl Future<Output = ()>;
}

impl StoreWriter {
    /// Starts a writer without a thread. Must be called on an actix arbiter, and stops with that arbiter.
    pub fn simulated(store: Arc<dyn Store>, disk: impl Disk) -> StoreWriter {
        let shared = WriterShared::new(store, WAITING_BYTES_DEFAULT);
        // The channel has one extra slot, so that the stop command always fits.
        let (sender, receiver) = mpsc::channel(WAITING_BATCHES_MAX + 1);
        actix_rt::spawn(run(Arc::clone(&shared), receiver, disk));
        StoreWriter { shared, sender: WriterSender::Task(sender) }
    }
}

async fn run(shared: Arc<WriterShared>, mut receiver: mpsc::Receiver<WriterOrder>, mut disk: impl Disk) {
    let _guard = shared.panic_guards.hold("the store writer");
    let mut committer = Committer::new(Arc::clone(&shared));
    // After the stop command, still commit the batches in the channel, because `submit` has already accepted
    // them.
    while let Some(first) = if committer.stopping { receiver.try_recv().ok() } else { receiver.recv().await }
    {
        let mut group = CommitGroup::default();
        committer.put(&mut group, first);
        committer.gather(&mut group, || receiver.try_recv().ok());
        disk.write().await;
        let results = committer.commit(&mut group);
        disk.sync().await;
        committer.report(group, results);
    }
    if let Err(error) = committer.shared.store.close() {
        tracing::error!(%error, "the simulated store was not closed cleanly");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use bytes::Bytes;
    use windlass_core::store::memory::MemoryStore;
    use windlass_core::store::{Batch, Write};

    struct Instant(Arc<AtomicUsize>);

    impl Disk for Instant {
        async fn write(&mut self) {}

        async fn sync(&mut self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn put(number: u64) -> Batch {
        let key = Bytes::copy_from_slice(&number.to_be_bytes());
        Batch { writes: vec![Write::Put { value: key.clone(), key }], settles: false, queue: None }
    }

    #[test]
    fn simulated_writer_reports_results_in_order_after_the_disk_sync() {
        let system = actix_rt::System::new();
        system.block_on(async {
            let syncs = Arc::new(AtomicUsize::new(0));
            let writer = StoreWriter::simulated(Arc::new(MemoryStore::new()), Instant(Arc::clone(&syncs)));
            let (report, mut reported) = mpsc::channel(100);
            for number in 0..100 {
                let (report, syncs) = (report.clone(), Arc::clone(&syncs));
                let done = Box::new(move |result| {
                    let reported = (number, result, syncs.load(Ordering::Relaxed));
                    report.try_send(reported).expect("the channel has a slot for each result");
                });
                assert!(writer.submit(put(number), done).is_ok());
            }
            for number in 0..100 {
                assert_eq!(
                    reported.recv().await,
                    Some((number, Ok(()), 1)),
                    "one group, reported after its sync"
                );
            }
            let value = writer.read(|store| store.get(&99_u64.to_be_bytes())).await;
            assert_eq!(value.map(|value| value.is_some()), Ok(true));
            writer.stop().expect("stopping a simulated writer only signals it");
            tokio::task::yield_now().await;
            let refused = writer.submit(put(0), Box::new(|_| {}));
            assert!(matches!(refused, Err(super::super::SubmitError::Stopped(_))));
        });
    }
}
