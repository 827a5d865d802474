//! Tests job management over the native protocol: cancel, retry, delete, pause, wait and list.

use std::time::Duration;

use windlass_core::job::{JobState, RunAt};
use windlass_core::requests::{ErrorCode, JobQuery, Response, ops};
use windlass_core::wire::{ServerFrame, Verdict};
use windlass_scheduler::testing::TestServer;
use windlass_worker::Job;

use crate::delivery::peer::{Peer, job, kinds, lease, queue};

#[tokio::test]
async fn cancelling_a_running_job_notifies_its_worker() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let id = client.enqueue("q", vec![job("a")]).await[0].id;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    let held = worker.jobs(1).await.remove(0);
    let view = client.call(ops::CancelJob { id, queue: None }).await.unwrap();
    assert!(view.state == JobState::Running && view.cancel_requested);
    let received = worker
        .pick(|frame| if let ServerFrame::CancelJob(lease) = frame { Some(lease.clone()) } else { None });
    assert_eq!(received.await, lease(&held));
    worker.report(&held, Verdict::Cancelled { reason: "asked to".to_owned() }).await;
    assert_eq!(client.view(id).await.state, JobState::Cancelled);
}

#[tokio::test]
async fn waiting_jobs_can_be_cancelled_retried_and_deleted() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let mut later = job("later");
    later.run_at = RunAt::AfterMs(60_000);
    let ids: Vec<_> = client.enqueue("q", vec![job("now"), later]).await.iter().map(|e| e.id).collect();
    for id in &ids {
        let view = client.call(ops::CancelJob { id: *id, queue: None }).await.unwrap();
        assert_eq!(view.state, JobState::Cancelled);
        let error = client.call(ops::CancelJob { id: *id, queue: None }).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Conflict, "{error}");
    }
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 5).await;
    worker.no_jobs().await;
    client.call(ops::RetryJob { id: ids[1], queue: None, reset_attempts: false }).await.unwrap();
    assert_eq!(kinds(&worker.jobs(1).await), ["later"]);
    let error = client.call(ops::DeleteJob { id: ids[1], queue: None }).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Conflict, "a running job is not deleted: {error}");
    assert_eq!(client.done(ops::DeleteJob { id: ids[0], queue: None }).await, 1);
    assert_eq!(
        client.call(ops::GetJob { id: ids[0], queue: None }).await.unwrap_err().code,
        ErrorCode::NotFound
    );
    assert_eq!(
        client.call(ops::DeleteJob { id: ids[0], queue: None }).await.unwrap_err().code,
        ErrorCode::NotFound
    );
}

#[tokio::test]
async fn paused_queue_accepts_jobs_but_delivers_none() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 5).await;
    worker.no_jobs().await;
    client.done(ops::PauseQueue { queue: queue("q") }).await;
    client.enqueue("q", vec![job("a")]).await;
    worker.no_jobs().await;
    let view = client.queues().await.remove(0);
    assert!(view.paused && view.workers == 1);
    let overview = client.call(ops::GetOverview).await.expect("an overview");
    assert!(overview.problems.iter().any(|text| text.contains("paused")), "{:?}", overview.problems);
    client.done(ops::ResumeQueue { queue: queue("q") }).await;
    assert_eq!(kinds(&worker.jobs(1).await), ["a"]);
    let error = client.call(ops::PauseQueue { queue: queue("no-such") }).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::NotFound);
}

#[tokio::test]
async fn waiting_for_a_job_returns_when_it_finishes_or_the_timeout_expires() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let id = client.enqueue("q", vec![job("a")]).await[0].id;
    assert_eq!(client.wait(id, 30).await.unwrap_err().code, ErrorCode::Timeout);
    assert_eq!(client.wait(id, u64::MAX).await.unwrap_err().code, ErrorCode::Invalid);
    let waiting = client.start_call(ops::WaitJob { id, queue: None, timeout_ms: 10_000 }).await;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    let held = worker.jobs(1).await;
    worker.ack(&held[0]).await;
    assert!(
        matches!(client.answer(waiting).await, Ok(Response::Job(view)) if view.state == JobState::Succeeded)
    );
    // Waiting for a finished job returns immediately.
    assert_eq!(client.wait(id, 0).await.map(|view| view.state), Ok(JobState::Succeeded));
}

#[tokio::test]
async fn pagination_lists_every_job_exactly_once() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    for name in ["a.1", "b"] {
        let mut specs: Vec<_> = (0..30).map(|_| job("plain")).collect();
        for index in 0..7 {
            let mut later = job("later");
            later.run_at = RunAt::AfterMs(60_000 + index);
            specs.push(later);
        }
        client.enqueue(name, specs).await;
    }
    let mut worker = Peer::worker_of(server.native_addr(), 1, "b", 5).await;
    let held = worker.jobs(5).await;
    worker.ack(&held[0]).await;
    worker.report(&held[1], Verdict::Dead { error: "no".to_owned() }).await;
    worker.report(&held[2], Verdict::Retry { error: "again".to_owned(), retry_in_ms: Some(5_000) }).await;

    let all = all_pages(&mut client, JobQuery { limit: Some(10), ..JobQuery::default() }).await;
    assert_eq!(all.len(), 74);
    let states = |state| all.iter().filter(|(_, s)| *s == state).count();
    assert_eq!(states(JobState::Ready), 55);
    assert_eq!(states(JobState::Scheduled), 14);
    assert_eq!(states(JobState::Running), 2);
    assert_eq!((states(JobState::Retrying), states(JobState::Dead), states(JobState::Succeeded)), (1, 1, 1));

    for (state, count) in
        [(JobState::Ready, 25), (JobState::Scheduled, 7), (JobState::Running, 2), (JobState::Dead, 1)]
    {
        let query =
            JobQuery { queue: Some(queue("b")), state: Some(state), limit: Some(3), ..JobQuery::default() };
        assert_eq!(all_pages(&mut client, query).await.len(), count, "{state}");
    }
    let later = JobQuery { kind: Some("later".to_owned()), limit: Some(4), ..JobQuery::default() };
    assert_eq!(all_pages(&mut client, later).await.len(), 14);

    // A delayed job that is due is listed as ready, even if it is still stored with the delayed jobs.
    server.advance_ms(100_000);
    let ready = JobQuery { queue: Some(queue("a.1")), state: Some(JobState::Ready), ..JobQuery::default() };
    assert_eq!(all_pages(&mut client, ready).await.len(), 37);
    for bad in [
        JobQuery { cursor: Some("nonsense".to_owned()), ..JobQuery::default() },
        JobQuery { limit: Some(0), ..JobQuery::default() },
        JobQuery { limit: Some(1_000_000), ..JobQuery::default() },
    ] {
        assert_eq!(client.call(ops::SearchJobs::from(bad)).await.unwrap_err().code, ErrorCode::Invalid);
    }
}

/// Reads all pages, and asserts that no job appears twice.
async fn all_pages(client: &mut Peer, mut query: JobQuery) -> Vec<(windlass_core::id::JobId, JobState)> {
    let mut seen = Vec::new();
    let mut ids = std::collections::BTreeSet::new();
    loop {
        let page = client.page(query.clone()).await;
        assert!(page.jobs.len() <= query.limit.unwrap_or(50) as usize);
        for job in page.jobs {
            assert!(ids.insert(job.id), "job {} was listed twice", job.id);
            seen.push((job.id, job.state));
        }
        match page.next {
            Some(next) => query.cursor = Some(next),
            None => return seen,
        }
    }
}

#[tokio::test]
async fn all_dead_jobs_of_one_kind_can_be_retried_or_deleted() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let specs: Vec<_> = (0..2_500).map(|n| job(if n % 5 == 0 { "odd" } else { "common" })).collect();
    client.enqueue("q", specs).await;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 2_500).await;
    let held = worker.jobs(2_500).await;
    let dead = |job| crate::delivery::peer::outcome(job, Verdict::Dead { error: "no".to_owned() });
    worker.report_all(held.iter().map(dead).collect()).await;
    let kind = Some("odd".to_owned());
    assert_eq!(client.done(ops::RetryDead { queue: queue("q"), kind, reset_attempts: false }).await, 500);
    worker.credit(10_000).await;
    let again = worker.jobs(500).await;
    assert!(again.iter().all(|job| job.kind == "odd"));
    assert_eq!(client.done(ops::DeleteDead { queue: queue("q"), kind: None }).await, 2_000);
    assert_eq!(client.done(ops::DeleteDead { queue: queue("q"), kind: None }).await, 0);
    let counts = client.queues().await.remove(0).counts;
    assert_eq!(counts.get(&JobState::Dead), Some(&0));
}

#[tokio::test]
async fn progress_is_visible_while_the_job_runs() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let id = client.enqueue("q", vec![job("a")]).await[0].id;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 1).await;
    let held = worker.jobs(1).await.remove(0);
    let progress = windlass_core::wire::ClientFrame::Progress {
        lease: lease(&held),
        percent: 40,
        message: "half way".to_owned(),
    };
    worker.send(progress).await;
    worker.heartbeat().await;
    assert_eq!(client.view(id).await.progress, Some((40, "half way".to_owned())));
}

#[tokio::test(flavor = "multi_thread")]
async fn list_has_a_job_while_its_end_is_being_committed() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let server = windlass_tests::process::Server::start(dir.path(), &[])?;
    let client = windlass_worker::Client::connect(server.address()).await?;
    for _ in 0..40 {
        let id = client.enqueue(Job::of_kind("k").retention(Duration::from_secs(600))).await?.id;
        let (cancelled, page) = tokio::join!(client.cancel(id), client.list_jobs(JobQuery::default()));
        cancelled?;
        assert_eq!(page?.jobs.iter().filter(|job| job.id == id).count(), 1);
    }
    Ok(())
}

#[tokio::test]
async fn jobs_are_counted_by_a_filter() -> anyhow::Result<()> {
    let server = TestServer::start();
    let client = windlass_worker::Client::connect(server.native_addr().to_string()).await?;
    client.enqueue_many(["a", "b", "a"].map(Job::of_kind)).await?;
    assert_eq!((client.count_jobs("kind:a").await?, client.count_jobs("").await?), (2, 3));
    assert!(client.count_jobs("state:unheard").await.is_err());
    Ok(())
}
