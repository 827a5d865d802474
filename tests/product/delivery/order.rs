//! Tests delivery order: higher priority first, then arrival, and never before a job is due.

use windlass_core::job::RunAt;
use windlass_scheduler::testing::TestServer;

use crate::delivery::peer::{Peer, job, kinds};

#[tokio::test]
async fn jobs_are_delivered_by_priority_then_arrival() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let with = |kind: &str, priority| {
        let mut spec = job(kind);
        spec.priority = priority;
        spec
    };
    client.enqueue("q", vec![with("first", 0), with("low", -5), with("second", 0)]).await;
    client.enqueue("q", vec![with("high", 100), with("third", 0)]).await;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 10).await;
    assert_eq!(kinds(&worker.jobs(5).await), ["high", "first", "second", "third", "low"]);
}

#[tokio::test]
async fn delayed_job_is_not_delivered_early() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let mut late = job("late");
    late.run_at = RunAt::AfterMs(3_600_000);
    client.enqueue("q", vec![late, job("now")]).await;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 10).await;
    assert_eq!(kinds(&worker.jobs(1).await), ["now"]);
    server.advance_ms(3_599_999);
    worker.no_jobs().await;
    server.advance_ms(1);
    assert_eq!(kinds(&worker.jobs(1).await), ["late"]);
}

/// Uses the system clock. No job may start early, and on an idle server the median lateness must be at most
/// 10 ms.
#[tokio::test]
async fn delayed_jobs_start_within_10_ms_of_their_due_time_at_the_median() {
    let server = TestServer::with(TestServer::config()).unwrap();
    let mut client = Peer::client(server.native_addr()).await;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 1_000).await;
    let mut lateness = Vec::new();
    for round in 0..40_u64 {
        let mut spec = job("timed");
        spec.run_at = RunAt::AfterMs(15 + round % 7);
        let id = client.enqueue("q", vec![spec]).await[0].id;
        let due = client.view(id).await.run_at;
        worker.jobs(1).await;
        let started = client.view(id).await.attempts[0].started_at;
        assert!(started >= due, "started {started:?}, due {due:?}");
        lateness.push(started.since_ms(due));
    }
    lateness.sort_unstable();
    assert!(lateness[lateness.len() / 2] <= 10, "late by {lateness:?} ms");
}

#[tokio::test]
async fn duplicate_id_does_not_create_a_second_job() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let first = client.enqueue("q", vec![job("a")]).await.remove(0);
    assert!(!first.duplicate);
    let mut again = job("b");
    again.id = Some(first.id);
    let second = client.enqueue("q", vec![again]).await.remove(0);
    assert!(second.duplicate && second.id == first.id);
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 10).await;
    assert_eq!(kinds(&worker.jobs(1).await), ["a"]);
    worker.no_jobs().await;
}
