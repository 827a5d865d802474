//! Tests queue deletion on a memory store.

use std::sync::Arc;
use std::time::Duration;

use windlass_core::id::{JobId, QueueName, WorkerId};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::queue::{Command, DELETED_PREFIX, Memory, QueueRecord};
use windlass_core::requests::ErrorCode;
use windlass_core::store::keys::{self, region};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store};
use windlass_core::wire::{ReportResult, Token, Verdict};

use super::op::{FromQueue, Op, WorkerLink};
use super::{MemoryBudget, QueueRegistry, QueueRegistryParts, WorkerEvent, next_request};
use crate::clock::Clock;
use crate::rng::Rng;
use crate::store::writer::StoreWriter;

const WORKER: WorkerId = WorkerId([1; 16]);

fn name() -> QueueName {
    QueueName::new("img").expect("a name")
}

fn registry(store: &Arc<MemoryStore>) -> QueueRegistry {
    let writer = StoreWriter::start(store.clone()).expect("a writer");
    let (clock, rng, memory) = (Clock::system(), Rng::system(), MemoryBudget::new(1 << 30));
    let (lease_ms, resume_grace_ms, ids) = (8_000, 3_000, Memory::default());
    let parts = QueueRegistryParts { writer, clock, rng, lease_ms, resume_grace_ms, memory, ids };
    QueueRegistry::recover(parts).expect("whole")
}

/// Runs a test on its own arbiter. Dropping the arbiter at the end acts like `kill -9`.
fn on_arbiter(test: impl AsyncFnOnce()) {
    actix_rt::System::new().block_on(async {
        tokio::time::timeout(Duration::from_secs(20), test()).await.expect("the test finishes in time");
    });
}

/// A fake worker session that collects queue events.
struct EventCollector(tokio::sync::mpsc::Sender<WorkerEvent>);

impl actix::Actor for EventCollector {
    type Context = actix::Context<EventCollector>;
}

impl actix::Handler<FromQueue> for EventCollector {
    type Result = ();
    fn handle(&mut self, received: FromQueue, _: &mut Self::Context) {
        received.events.into_iter().for_each(|event| drop(self.0.try_send(event)));
    }
}

fn worker() -> (WorkerLink, tokio::sync::mpsc::Receiver<WorkerEvent>) {
    let (sender, received) = tokio::sync::mpsc::channel(100);
    let to = actix::Actor::start(EventCollector(sender)).recipient();
    (
        WorkerLink {
            worker: WORKER,
            session: next_request().0,
            to,
            broken: Default::default(),
            labels: Default::default(),
        },
        received,
    )
}

async fn enqueue(registry: &QueueRegistry, count: usize) -> Vec<JobId> {
    let job = |n: usize| {
        let mut job = JobSpec::new("a", Payload::json("1"));
        // Some jobs are delayed, and some have explicit ids that need an index entry.
        if n.is_multiple_of(3) {
            job.run_at = windlass_core::job::RunAt::AfterMs(3_600_000);
        }
        job.id = n.is_multiple_of(2).then(|| JobId(u128::from(next_request().0).to_be_bytes()));
        job
    };
    let answers = registry.enqueue(&name(), (0..count).map(job).collect(), Vec::new()).await;
    answers.expect("taken").into_iter().map(|entry| entry.id).collect()
}

async fn fetch(registry: &QueueRegistry, slots: u32) -> Vec<(JobId, Token)> {
    let (link, mut received) = worker();
    assert!(registry.open(&[name()]).await.expect("open")[0].post(vec![Op::Fetch { link, slots }]).is_ok());
    let Some(WorkerEvent::Deliver { jobs, .. }) = received.recv().await else { panic!("not a delivery") };
    jobs.into_iter().map(|(job, token, _)| (job.id, token)).collect()
}

/// Every key of the store.
fn left(store: &MemoryStore) -> Vec<String> {
    let mut keys = Vec::new();
    let mut each = |key: &[u8], _| {
        keys.push(String::from_utf8_lossy(key).into_owned());
        true
    };
    store.scan(&[], &[0xff], &mut each).expect("memory can be read");
    keys
}

async fn until_swept(store: &MemoryStore) {
    while !left(store).is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn deleted_queue_leaves_no_keys_and_its_name_can_be_reused() {
    let store = Arc::new(MemoryStore::new());
    on_arbiter(async || {
        let registry = registry(&store);
        let old = enqueue(&registry, 9_000).await;
        let held = fetch(&registry, 40).await;
        let delete = async |if_empty, running| registry.delete(&name(), if_empty, running).await;
        let refused = [delete(false, false).await, delete(true, true).await];
        let texts = refused.map(|refused| refused.expect_err("refused").message);
        assert!(texts[0].contains("40 jobs") && texts[1].contains("9000 jobs"), "{texts:?}");

        // A client is waiting for the result of a job when the queue is deleted.
        let handle = registry.find(&name()).expect("there");
        let (request, id) = (next_request(), old[0]);
        let waiting = handle.ask_job(Command::Watch { reply: request, id, known: None });
        tokio::pin!(waiting);
        assert!(futures_util::poll!(&mut waiting).is_pending());
        assert_eq!(delete(false, true).await, Ok(9_000));
        assert_eq!(waiting.await.expect_err("gone").code, ErrorCode::NotFound);
        until_swept(&store).await;

        // A report from before the deletion is stale, and the old job ids can be used for new jobs.
        let outcomes = vec![(held[0].0, held[0].1, Verdict::Done(None))];
        let reported: Vec<_> =
            handle.request(|reply| Command::Report { reply, outcomes }).await.expect("answered");
        assert!(matches!(reported[0], ReportResult::Refused(ErrorCode::StaleLease)), "{reported:?}");
        let mut again = JobSpec::new("a", Payload::json("2"));
        again.id = Some(held[0].0);
        let answers = registry.enqueue(&name(), vec![again], Vec::new()).await.expect("taken");
        assert!(!answers[0].duplicate);
        let refetched = fetch(&registry, 5).await;
        assert_eq!(refetched.len(), 1);
        assert_ne!(refetched[0], held[0], "lease tokens are not reused");
    });
    on_arbiter(async || {
        let registry = registry(&store);
        assert_eq!(registry.count(), 1);
        assert!(registry.find(&name()).is_some_and(|queue| !queue.is_vacant()));
    });
}

/// The process dies right after the deletion is committed. After a restart the queue is gone and its keys are
/// removed. Its queue number is not reused before then.
#[test]
fn interrupted_queue_deletion_is_completed_after_a_restart() {
    let store = Arc::new(MemoryStore::new());
    on_arbiter(async || drop(enqueue(&registry(&store), 5_000).await));
    let record = store.get(&keys::queue_key(&name())).expect("read").expect("recorded");
    let no = QueueRecord::from_bytes(&record).expect("whole").no;
    on_arbiter(async || {
        // Commit only the writes that mark the queue as deleted, and do not remove its keys.
        let (store, clock) = (&*store, Clock::system());
        let config = windlass_core::queue::QueueConfig {
            epoch: 1,
            seed: 1,
            lease_ms: 1,
            resume_grace_ms: 1,
            window: Default::default(),
            chunk: Default::default(),
            dispatch: Default::default(),
            memory: Memory::default(),
        };
        let record = QueueRecord::from_bytes(&record).expect("whole");
        let (queue, _) = windlass_core::queue::read::recover(store, name(), record, config, clock.now())
            .expect("recovered");
        let last = Batch { writes: queue.last_writes(), ..Batch::default() };
        store.commit(vec![last]).remove(0).expect("taken");
    });
    assert!(left(&store).iter().any(|key| key.starts_with(&format!("q{DELETED_PREFIX}"))));
    on_arbiter(async || {
        let registry = registry(&store);
        assert_eq!(registry.count(), 0);
        let queue = registry.open(&[name()]).await.expect("open").remove(0);
        assert!(queue.keys_no() > no, "the deleted queue's number is not reused");
        until_swept(&store).await;
    });
}

#[test]
fn fetching_from_an_unknown_queue_stores_nothing() {
    let store = Arc::new(MemoryStore::new());
    on_arbiter(async || {
        let registry = registry(&store);
        assert_eq!(fetch(&registry, 5).await, []);
        assert!(left(&store).is_empty(), "{:?}", left(&store));
        let queue = registry.find(&name()).expect("open");
        assert!(queue.is_vacant());
        queue.set_paused(true).await.expect("paused");
        assert!(!queue.is_vacant(), "a setting is kept");
        let marker = QueueName::new(&format!("{DELETED_PREFIX}7")).expect("a name");
        assert_eq!(registry.open(&[marker]).await.err().map(|error| error.code), Some(ErrorCode::Invalid));
    });
    assert_eq!(left(&store), ["qimg"]);
}

/// `region::OF_QUEUES` must list every key prefix (region) under which keys contain a queue number. Otherwise
/// a deletion would leave keys behind.
#[test]
fn queue_deletion_covers_every_key_prefix_that_a_queue_uses() {
    let store = Arc::new(MemoryStore::new());
    on_arbiter(async || {
        let registry = registry(&store);
        enqueue(&registry, 3_000).await;
        fetch(&registry, 100).await;
        registry.find(&name()).expect("there").ask::<u64>(Op::Flush).await.expect("flushed");
    });
    let store_wide = [region::QUEUE, region::META];
    let unknown = left(&store).into_iter().filter(|key| {
        let region = key.as_bytes()[0];
        !store_wide.contains(&region) && !region::OF_QUEUES.contains(&region)
    });
    assert_eq!(unknown.collect::<Vec<_>>(), Vec::<String>::new());
}
