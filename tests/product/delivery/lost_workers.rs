//! Tests workers that disconnect, reconnect or stop responding.

use std::time::{Duration, Instant};

use windlass_core::job::{AttemptOutcome, JobState};
use windlass_core::requests::ErrorCode;
use windlass_core::wire::{ClientFrame, ReportResult, ServerFrame, Verdict};
use windlass_scheduler::testing::TestServer;

use crate::delivery::peer::{Peer, hello, job, lease, worker_hello};

/// Starts a server with short timeouts on the system clock.
fn quick() -> TestServer {
    let mut config = TestServer::config();
    config.heartbeat_ms = 100;
    config.lease_ms = 800;
    config.resume_grace_ms = 300;
    TestServer::with(config).expect("the server starts")
}

#[tokio::test]
async fn job_is_redelivered_after_its_worker_disconnects() {
    let server = quick();
    let mut client = Peer::client(server.native_addr()).await;
    let id = client.enqueue("q", vec![job("a")]).await[0].id;
    let mut crashing = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    crashing.jobs(1).await;
    let mut successor = Peer::worker_of(server.native_addr(), 2, "q", 1).await;
    let gone = Instant::now();
    drop(crashing);
    let held = successor.jobs(1).await;
    let took = gone.elapsed();
    assert!(took >= Duration::from_millis(250), "the job was redelivered within the grace period: {took:?}");
    assert!(took < Duration::from_secs(3), "took {took:?}");
    assert_eq!(held[0].attempt, 1);
    successor.ack(&held[0]).await;
    let view = client.view(id).await;
    assert_eq!((view.state, view.crashes), (JobState::Succeeded, 1));
    assert_eq!(view.attempts[0].outcome, Some(AttemptOutcome::Lost));
}

/// The worker stays connected but sends nothing, as if it hangs or the network drops its packets.
#[tokio::test]
async fn unresponsive_worker_loses_its_job_and_is_disconnected() {
    let server = quick();
    let mut client = Peer::client(server.native_addr()).await;
    client.enqueue("q", vec![job("a")]).await;
    let mut silent = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    let lost = silent.jobs(1).await.remove(0);
    while let Some(frame) = silent.next().await {
        assert!(!matches!(frame, ServerFrame::Refused(_)), "{frame:?}");
    }
    let mut successor = Peer::worker_of(server.native_addr(), 2, "q", 1).await;
    let held = successor.jobs(1).await.remove(0);
    assert!(held.token > lost.token);
    // The worker reconnects and learns that its lease is lost.
    let mut back = Peer::worker(server.native_addr(), 1).await;
    let (kept, gone) = back.resume(vec![lease(&lost)]).await;
    assert_eq!((kept, gone), (vec![], vec![lease(&lost)]));
    assert_eq!(back.report(&lost, Verdict::Done(None)).await, ReportResult::Refused(ErrorCode::StaleLease));
    successor.ack(&held).await;
}

#[tokio::test]
async fn heartbeats_renew_the_lease_of_a_long_job() {
    let server = quick();
    let mut client = Peer::client(server.native_addr()).await;
    client.enqueue("q", vec![job("long")]).await;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    let held = worker.jobs(1).await;
    let mut rival = Peer::worker_of(server.native_addr(), 2, "q", 1).await;
    let until = Instant::now() + Duration::from_millis(2_000);
    while Instant::now() < until {
        worker.heartbeat().await;
        rival.heartbeat().await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    rival.no_jobs().await;
    worker.ack(&held[0]).await;
}

#[tokio::test]
async fn worker_keeps_its_jobs_if_it_reconnects_in_time() {
    let server = TestServer::with(TestServer::config()).unwrap();
    let mut client = Peer::client(server.native_addr()).await;
    client.enqueue("q", vec![job("a"), job("b"), job("c")]).await;
    let mut first = Peer::worker_of(server.native_addr(), 1, "q", 3).await;
    let held = first.jobs(3).await;
    drop(first);
    // The worker resumes only two of its three leases.
    let mut back = Peer::worker(server.native_addr(), 1).await;
    let (kept, lost) = back.resume(vec![lease(&held[0]), lease(&held[1])]).await;
    assert_eq!((kept.len(), lost.len()), (2, 0));
    back.subscribe(&[("q", 1)], true).await;
    back.ack(&held[0]).await;
    // The server assumes that the worker never received the third job, and redelivers it at once without
    // using an attempt.
    back.credit(1).await;
    let again = back.jobs(1).await.remove(0);
    assert_eq!((again.id, again.attempt), (held[2].id, 1));
    back.ack(&held[1]).await;
    back.ack(&again).await;
}

/// A worker's new connection replaces its old one, which the server may still consider alive.
#[tokio::test]
async fn second_connection_of_a_worker_replaces_its_first_connection() {
    let server = TestServer::with(TestServer::config()).unwrap();
    let mut client = Peer::client(server.native_addr()).await;
    client.enqueue("q", vec![job("a")]).await;
    let mut first = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    let held = first.jobs(1).await.remove(0);
    let mut second = Peer::worker(server.native_addr(), 1).await;
    let (kept, _) = second.resume(vec![lease(&held)]).await;
    assert_eq!(kept, [lease(&held)]);
    assert_eq!(first.next().await, None, "the first connection is closed");
    second.ack(&held).await;
    assert_eq!(client.workers().await.len(), 1);
}

/// If a worker reconnects without resuming its leases, the server assumes that the worker is no longer
/// running those jobs.
#[tokio::test]
async fn leases_are_released_if_a_reconnecting_worker_does_not_resume_them() {
    let server = TestServer::with(TestServer::config()).unwrap();
    let mut client = Peer::client(server.native_addr()).await;
    client.enqueue("q", vec![job("a")]).await;
    let mut first = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    let held = first.jobs(1).await.remove(0);
    drop(first);
    let mut second = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    let again = second.jobs(1).await.remove(0);
    assert_eq!(again.id, held.id);
    second.ack(&again).await;
}

#[tokio::test]
async fn goodbye_frame_immediately_requeues_the_jobs_of_a_worker_and_removes_it() {
    let server = TestServer::with(TestServer::config()).unwrap();
    let mut client = Peer::client(server.native_addr()).await;
    client.enqueue("q", vec![job("a")]).await;
    let mut leaver = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    leaver.jobs(1).await;
    let mut successor = Peer::worker_of(server.native_addr(), 2, "q", 1).await;
    let left = Instant::now();
    leaver.send(ClientFrame::Goodbye).await;
    successor.jobs(1).await;
    assert!(left.elapsed() < Duration::from_secs(2), "a goodbye must skip the grace period");
    assert_eq!(leaver.next().await, None);
    assert_eq!(client.workers().await.len(), 1);
}

/// A poison job that crashes its worker three times is not delivered a fourth time.
#[tokio::test]
async fn job_becomes_dead_after_crashing_three_workers() {
    let server = quick();
    let mut client = Peer::client(server.native_addr()).await;
    let id = client.enqueue("q", vec![job("poison")]).await[0].id;
    for victim in 1..=3 {
        let mut worker = Peer::worker_of(server.native_addr(), victim, "q", 1).await;
        worker.jobs(1).await;
    }
    let view = client.wait(id, 10_000).await.unwrap();
    assert_eq!((view.state, view.crashes), (JobState::Dead, 3));
    assert!(view.reason.contains("3 times"), "{}", view.reason);
}

#[tokio::test]
async fn worker_list_shows_status_and_running_jobs() {
    let server = TestServer::with(TestServer::config()).unwrap();
    let mut client = Peer::client(server.native_addr()).await;
    client.enqueue("q", vec![job("a")]).await;
    let mut hello_body = hello(Some(worker_hello(7)));
    hello_body.client = "test/2".to_owned();
    let mut worker = Peer::greeted(server.native_addr(), hello_body).await;
    worker.subscribe(&[("q", 3), ("r", 1)], false).await;
    worker.credit(4).await;
    let held = worker.jobs(1).await;
    let listed = client.workers().await.remove(0);
    assert_eq!(
        (listed.name.as_str(), listed.client.as_str(), listed.status.as_str()),
        ("worker-7", "test/2", "connected")
    );
    assert_eq!((listed.free_slots, listed.running_count, listed.running[0].id), (Some(3), 1, held[0].id));
    assert_eq!(listed.queues.len(), 2);
    assert_eq!(listed.gossip, "unknown");
    let q = client.queues().await.into_iter().find(|queue| queue.name.as_str() == "q").unwrap();
    assert_eq!(q.workers, 1);
    drop(worker);
    let away = loop {
        let listed = client.workers().await;
        if listed.first().is_none_or(|worker| worker.status != "connected") {
            break listed;
        }
    };
    assert_eq!(away[0].status, "away");
}

#[tokio::test]
async fn loss_of_a_quiet_worker_is_no_crash() {
    let server = quick();
    let mut client = Peer::client(server.native_addr()).await;
    let id = client.enqueue("q", vec![job("a")]).await[0].id;
    let mut stopping = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    stopping.jobs(1).await;
    stopping.send(ClientFrame::Quiet).await;
    stopping.heartbeat().await;
    drop(stopping);
    let mut successor = Peer::worker_of(server.native_addr(), 2, "q", 1).await;
    assert_eq!(successor.jobs(1).await[0].attempt, 1);
    assert_eq!(client.view(id).await.crashes, 0);
}
