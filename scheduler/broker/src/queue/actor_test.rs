//! Tests a queue actor with a store that can be made to fail.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};
use std::time::Duration;

use windlass_core::id::{QueueName, WorkerId};
use windlass_core::job::{JobSpec, JobState, Payload};
use windlass_core::queue::{Command, Queue};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::scripted::{Script, ScriptedStore};
use windlass_core::store::{Batch, CommitError, Space, Store};
use windlass_core::wire::{ReportResult, Token, Verdict};

use crate::clock::Clock;
use crate::queue::{
    FromQueue, MemoryBudget, Op, QueueHandle, QueueRegistry, QueueRegistryParts, WorkerEvent, WorkerLink,
};
use crate::rng::Rng;
use crate::store::writer::StoreWriter;

const HEALTHY: u8 = 0;
/// The store reports low space, but commits still succeed.
const LOW: u8 = 1;
/// Commits fail because the disk is full.
const FULL: u8 = 2;
/// Commits fail with a fatal error.
const BROKEN: u8 = 3;

/// The simulated state of the store: `HEALTHY`, `LOW`, `FULL` or `BROKEN`.
struct StoreState(AtomicU8);

impl Script for StoreState {
    fn commit(&self, memory: &MemoryStore, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        let error = match self.0.load(Ordering::SeqCst) {
            FULL => CommitError::Full("test".to_owned()),
            BROKEN => CommitError::Failed("the disk is on fire".to_owned()),
            _ => return memory.commit(group),
        };
        vec![Err(error); group.len()]
    }
    fn space(&self) -> Space {
        if self.0.load(Ordering::SeqCst) == LOW { Space::Low } else { Space::Ample }
    }
}

struct Fixture {
    store: Arc<ScriptedStore<StoreState>>,
    registry: QueueRegistry,
}

/// Counts the commits that run on the writer thread and on any other.
#[derive(Default)]
struct CommitThreads {
    on_writer: AtomicU32,
    inline: AtomicU32,
}

impl Script for CommitThreads {
    fn commit(&self, memory: &MemoryStore, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        let is_writer = std::thread::current().name() == Some("store-writer");
        (if is_writer { &self.on_writer } else { &self.inline }).fetch_add(1, Ordering::SeqCst);
        memory.commit(group)
    }
}

/// Recovers the queues of a store. The queue actors have not started running when this function returns.
fn registry(store: &Arc<ScriptedStore<StoreState>>, resume_grace_ms: u64) -> QueueRegistry {
    registry_with(StoreWriter::start(store.clone()).unwrap(), resume_grace_ms)
}

fn registry_with(writer: StoreWriter, resume_grace_ms: u64) -> QueueRegistry {
    let parts = QueueRegistryParts {
        writer,
        clock: Clock::system(),
        rng: Rng::system(),
        lease_ms: 8_000,
        resume_grace_ms,
        memory: MemoryBudget::new(1 << 30),
        ids: windlass_core::queue::Memory::default(),
    };
    QueueRegistry::recover(parts).unwrap()
}

/// Runs a test on its own arbiter.
fn on_arbiter<F: Future<Output = ()>>(test: impl FnOnce(Fixture) -> F) {
    actix_rt::System::new().block_on(async {
        let store = Arc::new(ScriptedStore {
            memory: MemoryStore::new(),
            script: StoreState(AtomicU8::new(HEALTHY)),
        });
        let registry = registry(&store, 3_000);
        tokio::time::timeout(Duration::from_secs(20), test(Fixture { store, registry }))
            .await
            .expect("the test finishes in time");
    });
}

impl Fixture {
    fn set_store_state(&self, state: u8) {
        self.store.script.0.store(state, Ordering::SeqCst);
    }

    async fn enqueue(&self, count: usize) -> Result<usize, ApiError> {
        let jobs = vec![JobSpec::new("a", Payload::json("1")); count];
        self.registry.enqueue(&QueueName::default(), jobs, Vec::new()).await.map(|answers| answers.len())
    }

    fn queue(&self) -> QueueHandle {
        self.registry.find(&QueueName::default()).expect("the first job created the queue")
    }

    async fn count(&self, state: JobState) -> u64 {
        let view = self.queue().read(Queue::snapshot).await.expect("a snapshot needs no store");
        view.counts.get(&state).copied().unwrap_or(0)
    }
}

/// Collects the events that a queue sends to a worker.
struct EventCollector(tokio::sync::mpsc::Sender<FromQueue>);

impl actix::Actor for EventCollector {
    type Context = actix::Context<EventCollector>;
}

impl actix::Handler<FromQueue> for EventCollector {
    type Result = ();
    fn handle(&mut self, received: FromQueue, _: &mut Self::Context) {
        // The test may have dropped the receiver.
        let _ = self.0.try_send(received);
    }
}

fn worker() -> (WorkerLink, tokio::sync::mpsc::Receiver<FromQueue>) {
    let (sender, received) = tokio::sync::mpsc::channel(100);
    let to = actix::Actor::start(EventCollector(sender)).recipient();
    // Each link has a higher session number for the same worker, so the queue sends its events to the most
    // recent link.
    let session = crate::queue::next_request().0;
    (
        WorkerLink {
            worker: WorkerId([1; 16]),
            session,
            to,
            broken: Default::default(),
            labels: Default::default(),
        },
        received,
    )
}

async fn fetch(fixture: &Fixture, slots: u32) -> Vec<(windlass_core::id::JobId, Token)> {
    let (link, mut received) = worker();
    assert!(fixture.queue().post(vec![Op::Fetch { link, slots }]).is_ok());
    let event = received.recv().await.expect("an answer").events.remove(0);
    let WorkerEvent::Deliver { jobs, .. } = event else { panic!("not a delivery") };
    jobs.into_iter().map(|(job, token, _)| (job.id, token)).collect()
}

#[test]
fn failed_commit_stops_the_queue_and_later_requests_get_the_same_error() {
    on_arbiter(async |fixture: Fixture| {
        assert_eq!(fixture.enqueue(1).await, Ok(1));
        fixture.set_store_state(BROKEN);
        for _ in 0..2 {
            let error = fixture.enqueue(1).await.unwrap_err();
            assert_eq!(error.code, ErrorCode::StoreFailed);
            assert!(error.message.contains("on fire"), "{error}");
            // The queue stays stopped even if the store recovers, because its memory and the store have
            // diverged.
            fixture.set_store_state(HEALTHY);
        }
        assert_eq!(fetch(&fixture, 5).await, [], "a stopped queue delivers no jobs");
        assert!(fixture.queue().figures().stopped.load(Ordering::Relaxed));
        let flush = fixture.queue().ask::<u64>(Op::Flush).await;
        assert_eq!(flush.unwrap_err().code, ErrorCode::StoreFailed);
    });
}

#[test]
fn low_disk_space_refuses_new_jobs_but_lets_running_jobs_finish() {
    on_arbiter(async |fixture: Fixture| {
        assert_eq!(fixture.enqueue(2).await, Ok(2));
        let held = fetch(&fixture, 1).await;
        fixture.set_store_state(LOW);
        assert_eq!(fixture.enqueue(1).await.unwrap_err().code, ErrorCode::StoreFull);
        let outcomes = vec![(held[0].0, held[0].1, Verdict::Done(None))];
        let reported = fixture.queue().request(|reply| Command::Report { reply, outcomes }).await;
        assert_eq!(reported, Ok(vec![ReportResult::Recorded]));
        assert_eq!((fixture.count(JobState::Ready).await, fixture.count(JobState::Succeeded).await), (1, 1));
        fixture.set_store_state(HEALTHY);
        assert_eq!(fixture.enqueue(1).await, Ok(1));
    });
}

/// Jobs that were accepted before the disk turned out to be full are confirmed once there is space again.
#[test]
fn full_disk_delays_accepted_jobs_without_losing_them() {
    on_arbiter(async |fixture: Fixture| {
        assert_eq!(fixture.enqueue(1).await, Ok(1));
        fixture.set_store_state(FULL);
        let delayed = fixture.enqueue(3);
        tokio::pin!(delayed);
        let early = tokio::time::timeout(Duration::from_millis(600), &mut delayed).await;
        assert!(early.is_err(), "confirmed without being stored: {early:?}");
        assert_eq!(fixture.enqueue(1).await.unwrap_err().code, ErrorCode::StoreFull);
        fixture.set_store_state(HEALTHY);
        assert_eq!(delayed.await, Ok(3));
        assert_eq!(fixture.enqueue(1).await, Ok(1));
        assert_eq!(fixture.count(JobState::Ready).await, 5);
        assert_eq!(fetch(&fixture, 10).await.len(), 5);
    });
}

/// A restarted node sees exactly the jobs that were confirmed.
#[test]
fn queue_registry_recovers_ready_and_running_jobs_after_a_restart() {
    on_arbiter(async |fixture: Fixture| {
        for _ in 0..20 {
            assert_eq!(fixture.enqueue(500).await, Ok(500));
        }
        let held = fetch(&fixture, 700).await;
        fixture.queue().ask::<u64>(Op::Flush).await.unwrap();
        let next = Fixture { registry: registry(&fixture.store, 60_000), store: fixture.store.clone() };
        assert_eq!(next.count(JobState::Running).await, held.len() as u64);
        assert_eq!(next.count(JobState::Ready).await, 10_000 - held.len() as u64);
        let mut rest = std::collections::BTreeSet::new();
        while rest.len() < 10_000 - held.len() {
            let (link, mut received) = worker();
            assert!(next.queue().post(vec![Op::Fetch { link, slots: 1_000 }]).is_ok());
            let mut drained = false;
            while !drained {
                for event in received.recv().await.expect("an answer").events {
                    if let WorkerEvent::Deliver { jobs, .. } = event {
                        drained = true;
                        for (job, ..) in jobs {
                            assert!(rest.insert(job.id), "a job was delivered twice");
                        }
                    }
                }
            }
            tokio::task::yield_now().await;
        }
        assert!(held.iter().all(|(id, _)| !rest.contains(id)));
    });
}

#[test]
fn queue_mailbox_accepts_many_operations_before_its_actor_has_started() {
    on_arbiter(async |fixture: Fixture| {
        assert_eq!(fixture.enqueue(1).await, Ok(1));
        let next = Fixture { registry: registry(&fixture.store, 3_000), store: fixture.store.clone() };
        for _ in 0..500 {
            assert!(next.queue().post(vec![Op::Tell(Command::Tick)]).is_ok());
        }
    });
}

/// Runs 300 jobs one by one, and returns how many commits of the last 250 ran inline and on the writer
/// thread.
fn commits_of_a_backlog(fetches_with_report: bool) -> (u32, u32) {
    actix_rt::System::new().block_on(async {
        let store = Arc::new(ScriptedStore::<CommitThreads>::default());
        let writer = StoreWriter::start(store.clone()).unwrap();
        writer.start_inline_commits();
        let (registry, name) = (registry_with(writer, 3_000), QueueName::default());
        registry.enqueue(&name, vec![JobSpec::new("a", Payload::json("1")); 301], Vec::new()).await.unwrap();
        let (queue, (link, mut received)) = (registry.find(&name).unwrap(), worker());
        let fetch = || Op::Fetch { link: link.clone(), slots: 1 };
        let CommitThreads { on_writer, inline } = &store.script;
        assert!(queue.post(vec![fetch()]).is_ok());
        for number in 0..300 {
            if number == 50 {
                on_writer.store(0, Ordering::SeqCst);
                inline.store(0, Ordering::SeqCst);
            }
            let event = received.recv().await.unwrap().events.remove(0);
            let WorkerEvent::Deliver { jobs, .. } = event else { panic!("not a delivery") };
            let outcomes = vec![(jobs[0].0.id, jobs[0].1, Verdict::Done(None))];
            let (answer, answered) = tokio::sync::oneshot::channel();
            let report = Command::Report { reply: crate::queue::next_request(), outcomes };
            let mut ops = vec![Op::Ask(report, Box::new(move |reply| _ = answer.send(reply.is_ok())))];
            ops.extend(fetches_with_report.then(fetch));
            assert!(queue.post(ops).is_ok());
            assert!(answered.await.unwrap());
            assert!(fetches_with_report || queue.post(vec![fetch()]).is_ok());
        }
        (inline.load(Ordering::SeqCst), on_writer.load(Ordering::SeqCst))
    })
}

#[test]
fn reports_of_a_worker_that_fetches_with_them_are_committed_by_the_writer_thread() {
    assert_eq!(commits_of_a_backlog(true), (0, 250));
}

#[test]
fn reports_of_a_worker_that_waits_for_the_reply_are_committed_inline() {
    // Try several times, because on a busy machine a commit may make the disk look slow.
    assert!((0..20).any(|_| commits_of_a_backlog(false).1 == 0));
}
