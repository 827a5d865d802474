//! Tests `Inbox::take` against real queue actors.

use std::future::{pending, ready};

use futures_util::{FutureExt, poll};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::queue::Memory;
use windlass_core::store::memory::MemoryStore;

use super::*;
use crate::clock::Clock;
use crate::queue::{MemoryBudget, QueueRegistry, QueueRegistryParts};
use crate::store::writer::StoreWriter;

/// The timeout for each test, far longer than any of them needs.
const LIMIT: Duration = Duration::from_secs(20);

/// Runs a test on its own arbiter, with queues `a` and `b`.
fn on_arbiter(test: impl AsyncFnOnce(QueueRegistry, Vec<QueueHandle>)) {
    actix_rt::System::new().block_on(async {
        let parts = QueueRegistryParts {
            writer: StoreWriter::start(Arc::new(MemoryStore::new())).unwrap(),
            clock: Clock::system(),
            rng: Rng::system(),
            lease_ms: 8_000,
            resume_grace_ms: 3_000,
            memory: MemoryBudget::new(1 << 30),
            ids: Memory::default(),
        };
        let registry = QueueRegistry::recover(parts).unwrap();
        let queues = registry.open(&[name("a"), name("b")]).await.unwrap();
        tokio::time::timeout(LIMIT, test(registry, queues)).await.expect("the test finishes in time");
    });
}

fn name(text: &str) -> QueueName {
    text.parse().unwrap()
}

fn inbox(worker: u8) -> Inbox {
    let on_event = Box::new(|_: &_, _: &_| {});
    Inbox::open(WorkerId([worker; 16]), 1, CancellationToken::new(), Rng::system(), on_event)
}

fn request(queues: &[QueueHandle], count: u32) -> JobRequest {
    let queues = queues.iter().map(|queue| (queue.clone(), 1)).collect();
    JobRequest { queues, strict: true, count, kinds: Kinds::new(&["known"]), ..JobRequest::default() }
}

async fn enqueue(registry: &QueueRegistry, queue: &str, kind: &str) {
    let jobs = vec![JobSpec::new(kind, Payload::json("1"))];
    registry.enqueue(&name(queue), jobs, Vec::new()).await.unwrap();
}

#[test]
fn fetch_polls_each_queue_once_even_if_its_deadline_has_passed() {
    on_arbiter(async |registry, queues| {
        let (inbox, request) = (inbox(1), request(&queues, 9));
        assert!(inbox.take(&request, ready(())).await.is_empty());
        enqueue(&registry, "b", "known").await;
        enqueue(&registry, "a", "known").await;
        let taken = inbox.take(&request, ready(())).await;
        let from: Vec<_> = taken.iter().map(|job| job.queue.name().as_str()).collect();
        assert_eq!(from, ["a", "b"]);
    });
}

/// A queue wakes the worker that has waited longest. If that worker has stopped waiting, the others would
/// miss the job.
#[test]
fn worker_that_stopped_waiting_does_not_consume_the_wake_up_of_another_worker() {
    on_arbiter(async |registry, queues| {
        let (gone, here, request) = (inbox(1), inbox(2), request(&queues, 1));
        assert!(gone.take(&request, ready(())).await.is_empty());
        let mut dropped = Box::pin(gone.take(&request, pending()));
        assert!(dropped.as_mut().now_or_never().is_none());
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert!(dropped.as_mut().now_or_never().is_none());
        drop(dropped);
        let mut waits = Box::pin(here.take(&request, pending()));
        assert!(poll!(&mut waits).is_pending());
        enqueue(&registry, "b", "known").await;
        assert_eq!(waits.await.len(), 1);
    });
}

#[test]
fn job_is_requeued_if_it_is_delivered_after_the_fetch_was_cancelled() {
    on_arbiter(async |registry, queues| {
        let (gone, here, request) = (inbox(1), inbox(2), request(&queues, 1));
        enqueue(&registry, "a", "known").await;
        // Send the fetch, and drop the future before the reply arrives.
        assert!(gone.take(&request, pending()).now_or_never().is_none());
        assert!(gone.is_owed_jobs());
        let taken = here.take(&request, pending()).await;
        assert_eq!(taken[0].attempt, 1);
        assert!(!gone.is_owed_jobs());
    });
}

#[test]
fn jobs_of_unsupported_kinds_do_not_count_towards_the_requested_number_of_jobs() {
    on_arbiter(async |registry, queues| {
        for kind in ["newer", "newer", "known"] {
            enqueue(&registry, "a", kind).await;
        }
        let taken = inbox(1).take(&request(&queues, 1), pending()).await;
        assert_eq!(taken[0].job.kind, "known");
    });
}
