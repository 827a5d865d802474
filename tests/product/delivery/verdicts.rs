//! Tests how each outcome that a worker can report affects the job, and that reports with an invalid lease
//! token are refused.

use windlass_core::job::{AttemptOutcome, JobState, Payload};
use windlass_core::requests::{ErrorCode, ops};
use windlass_core::retry::Backoff;
use windlass_core::wire::{Hello, PROTOCOL_OLDEST, ReportResult, Token, Verdict};
use windlass_scheduler::testing::TestServer;

use crate::delivery::peer::{Peer, hello, job, kinds, outcome, queue, worker_hello};

#[tokio::test]
#[ignore = "long"]
async fn thousands_of_single_waits_do_not_overload_their_queue() {
    let server = TestServer::start();
    let (mut client, mut calls) = (Peer::client(server.native_addr()).await, Vec::new());
    for entry in client.enqueue("q", vec![job("a"); 4_000]).await {
        calls.push(client.start_call(ops::WaitJob { id: entry.id, queue: None, timeout_ms: 500 }).await);
    }
    for call in calls {
        assert_eq!(client.answer(call).await.unwrap_err().code, ErrorCode::Timeout);
    }
}

#[tokio::test]
async fn successful_job_keeps_its_result() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let id = client.enqueue("q", vec![job("a")]).await[0].id;
    let waiting = client.start_call(ops::WaitJob { id, queue: None, timeout_ms: 10_000 }).await;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    let held = worker.jobs(1).await;
    assert_eq!(client.view(id).await.state, JobState::Running);
    let result = Payload::json("[1,2]");
    assert_eq!(worker.report(&held[0], Verdict::Done(Some(result.clone()))).await, ReportResult::Recorded);
    let Ok(windlass_core::requests::Response::Job(view)) = client.answer(waiting).await else {
        panic!("no job")
    };
    assert_eq!((view.state, view.result, view.attempt), (JobState::Succeeded, Some(result), 1));
    assert_eq!(view.attempts[0].outcome, Some(AttemptOutcome::Succeeded));
    assert_eq!(view.attempts[0].worker_name, "worker-1");
}

#[tokio::test]
async fn failed_job_is_retried_after_backoff_and_dead_after_its_last_attempt() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let mut spec = job("a");
    spec.options_mut().max_attempts = Some(2);
    spec.options_mut().backoff = Some(Backoff::Fixed { delay_ms: 5_000, jitter_percent: 0 });
    let id = client.enqueue("q", vec![spec]).await[0].id;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 5).await;
    let fail = |error: &str| Verdict::Retry { error: error.to_owned(), retry_in_ms: None };
    let held = worker.jobs(1).await;
    worker.report(&held[0], fail("first")).await;
    let view = client.view(id).await;
    assert_eq!((view.state, view.attempt, view.reason.as_str()), (JobState::Retrying, 1, "first"));
    server.advance_ms(4_999);
    worker.no_jobs().await;
    server.advance_ms(1);
    let held = worker.jobs(1).await;
    assert_eq!(held[0].attempt, 2);
    worker.report(&held[0], fail("second")).await;
    let view = client.view(id).await;
    assert_eq!((view.state, view.attempts.len()), (JobState::Dead, 2));
    assert_eq!(view.attempts[1].error, "second");

    // A manual retry grants one more attempt.
    client.call(ops::RetryJob { id, queue: None, reset_attempts: false }).await.unwrap();
    let held = worker.jobs(1).await;
    assert_eq!(held[0].attempt, 3);
    worker.ack(&held[0]).await;
    assert_eq!(client.view(id).await.state, JobState::Succeeded);
}

#[tokio::test]
async fn snoozing_or_releasing_a_job_does_not_consume_an_attempt() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let id = client.enqueue("q", vec![job("a")]).await[0].id;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 5).await;
    let held = worker.jobs(1).await;
    worker.report(&held[0], Verdict::Snooze { ms: 1_000 }).await;
    assert_eq!(client.view(id).await.attempt, 0);
    server.advance_ms(1_000);
    let held = worker.jobs(1).await;
    assert_eq!(held[0].attempt, 1);
    worker.report(&held[0], Verdict::Released).await;
    let held = worker.jobs(1).await;
    assert_eq!(held[0].attempt, 1);
    worker.report(&held[0], Verdict::Dead { error: "no use".to_owned() }).await;
    let view = client.view(id).await;
    assert_eq!((view.state, view.reason.as_str()), (JobState::Dead, "no use"));
}

/// Only the current lease token is valid. A report with an old token, a forged token or an unknown queue
/// changes nothing.
#[tokio::test]
async fn report_with_a_stale_lease_token_is_refused() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let id = client.enqueue("q", vec![job("a")]).await[0].id;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 5).await;
    let first = worker.jobs(1).await.remove(0);
    worker.report(&first, Verdict::Released).await;
    let second = worker.jobs(1).await.remove(0);
    assert!(second.token > first.token, "tokens increase");
    let stale = ReportResult::Refused(ErrorCode::StaleLease);
    assert_eq!(worker.report(&first, Verdict::Done(None)).await, stale);
    let mut forged = second.clone();
    forged.token = Token { epoch: u64::MAX, delivery: second.token.delivery };
    assert_eq!(worker.report(&forged, Verdict::Done(None)).await, stale);
    let mut elsewhere = second.clone();
    elsewhere.queue = queue("no-such-queue");
    assert_eq!(worker.report(&elsewhere, Verdict::Done(None)).await, stale);
    assert_eq!(client.view(id).await.state, JobState::Running);
    assert_eq!(client.queues().await.len(), 1, "a report does not create a queue");
    worker.ack(&second).await;
    assert_eq!(worker.report(&second, Verdict::Done(None)).await, stale, "a token cannot be used twice");
}

#[tokio::test]
async fn batch_report_for_several_queues_returns_its_results_in_request_order() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    client.enqueue("a", vec![job("a")]).await;
    client.enqueue("b", vec![job("b")]).await;
    let mut worker = Peer::worker(server.native_addr(), 1).await;
    worker.subscribe(&[("a", 1), ("b", 1)], true).await;
    worker.credit(2).await;
    let held = worker.jobs(2).await;
    assert_eq!(kinds(&held), ["a", "b"]);
    let mut stale = held[1].clone();
    stale.token.delivery += 1;
    let outcomes = vec![
        outcome(&stale, Verdict::Done(None)),
        outcome(&held[0], Verdict::Done(None)),
        outcome(&held[1], Verdict::Done(None)),
    ];
    let results = worker.report_all(outcomes).await;
    assert_eq!(
        results,
        [ReportResult::Refused(ErrorCode::StaleLease), ReportResult::Recorded, ReportResult::Recorded]
    );
    assert_eq!(worker.report_all(Vec::new()).await, []);
}

#[tokio::test]
async fn native_worker_receives_only_the_job_kinds_that_it_declares() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let mut greeting = worker_hello(1);
    greeting.kinds = vec!["orders.#".to_owned()];
    let mut worker = Peer::greeted(server.native_addr(), hello(Some(greeting))).await;
    worker.subscribe(&[("q", 1)], true).await;
    worker.credit(2).await;
    let ids = client.enqueue("q", vec![job("mail"), job("orders.eu")]).await;
    assert_eq!(kinds(&worker.jobs(1).await), ["orders.eu"]);
    assert_eq!(client.view(ids[0].id).await.reason, "no worker of queue q has a handler for the kind mail");
}

/// Servers are upgraded first, so they must serve the workers of the previous release.
#[tokio::test]
async fn worker_with_the_oldest_protocol_receives_only_jobs_that_it_has_handlers_for() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let ids = client.enqueue("q", vec![job("new"), job("a"), job("new"), job("a")]).await;
    let mut greeting = worker_hello(1);
    greeting.kinds = vec!["a".to_owned()];
    let greeting = Hello { protocol: PROTOCOL_OLDEST, ..hello(Some(greeting)) };
    let mut old = Peer::greeted(server.native_addr(), greeting).await;
    old.subscribe(&[("q", 1)], true).await;
    old.credit(2).await;
    let jobs = old.jobs(2).await;
    assert_eq!(kinds(&jobs), ["a", "a"]);
    let waiting = client.view(ids[0].id).await;
    assert_eq!((waiting.state, waiting.attempt), (JobState::Ready, 0));

    let mut new = Peer::worker_of(server.native_addr(), 2, "q", 10).await;
    assert_eq!(kinds(&new.jobs(2).await), ["new", "new"]);
}
