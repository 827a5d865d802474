//! Tests bulk enqueues and the enqueues of handlers in the Rust library.

use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;
use windlass_core::job::AttemptOutcome;
use windlass_core::requests::LengthLimits;
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Job, JobCtx, Unique, Verdict};

use super::library::{TIMEOUT, client, start, wait_until, worker};
use super::workflows::Outcome;

#[tokio::test]
async fn jobs_of_a_stream_are_sent_while_it_waits() -> Outcome {
    let server = TestServer::start();
    let (client, (confirm, mut confirmed)) = (client(&server).await, mpsc::channel(2));
    let second = async { confirmed.recv().await.map(|()| Job::of_kind("second")).unwrap() };
    let jobs = stream::iter([Job::of_kind("first")]).chain(stream::once(second));
    let enqueue = client.enqueue_stream(jobs).on_result(|_, _| confirm.try_send(()).unwrap());
    assert_eq!(tokio::time::timeout(TIMEOUT, enqueue).await??.enqueued, 2);
    Ok(())
}

#[tokio::test]
async fn jobs_of_a_group_keep_their_order_although_one_is_refused() -> Outcome {
    let server = TestServer::start();
    let client = client(&server).await;
    let unique = |job: Job| job.unique(Unique::key("held").per_queue().or_refuse());
    client.enqueue(unique(Job::of_kind("holder"))).await?;
    let job = |n: u32| Job::new("k", &n).map(|job| if n == 7 { unique(job) } else { job }.group("a"));
    let error = client.enqueue_many((0..1_050).map(job)).await.unwrap_err();
    assert_eq!((error.index, error.summary.refused), (7, 1));
    let (ran, mut runs) = mpsc::channel(1);
    let _running = start(worker(&server).concurrency(1).handle("k", async move |n: u32| ran.send(n).await));
    for n in (0..1_050).filter(|n| *n != 7) {
        assert_eq!(tokio::time::timeout(TIMEOUT, runs.recv()).await?, Some(n));
    }
    Ok(())
}

#[tokio::test]
async fn full_queue_uses_no_attempt_if_its_error_is_wrapped_transparently() -> Outcome {
    async fn fan_out(job: JobCtx) -> std::io::Result<()> {
        // Like thiserror's `transparent`, this wrapper does not return its error from `source`.
        job.enqueue(Job::of_kind("k").queue("full")).await.map(drop).map_err(std::io::Error::other)
    }
    let server = TestServer::start();
    let (client, _running) = (client(&server).await, start(worker(&server).handle("fan out", fan_out)));
    client.set_queue_length("full", LengthLimits::new(Some(0), None)).await?;
    let id = client.enqueue(Job::of_kind("fan out")).await?.id;
    let job = wait_until(&client, id, |job| job.attempts.iter().any(|run| run.outcome.is_some())).await;
    assert_eq!(job.attempts[0].outcome, Some(AttemptOutcome::Snoozed));
    Ok(())
}

#[tokio::test]
async fn full_queue_uses_an_attempt_only_if_any_task_of_the_handler_has_enqueued() -> Outcome {
    async fn fan_out(mails_first: bool, job: JobCtx) -> Result<(), Verdict> {
        if mails_first {
            let client = job.client().clone();
            tokio::spawn(async move { client.enqueue(Job::of_kind("mail").queue("mail")).await }).await??;
        }
        job.client().enqueue_many([Job::of_kind("k").queue("full")]).await?;
        Ok(())
    }
    let server = TestServer::start();
    let (client, _running) = (client(&server).await, start(worker(&server).handle("fan out", fan_out)));
    client.set_queue_length("full", LengthLimits::new(Some(1), None)).await?;
    client.enqueue(Job::of_kind("k").queue("full")).await?;
    for (mails_first, outcome) in [(false, AttemptOutcome::Snoozed), (true, AttemptOutcome::Failed)] {
        let id = client.enqueue(Job::new("fan out", &mails_first)).await?.id;
        let job = wait_until(&client, id, |job| job.attempts.iter().any(|run| run.outcome.is_some())).await;
        assert_eq!(job.attempts[0].outcome, Some(outcome));
    }
    Ok(())
}

#[tokio::test]
async fn fan_out_waits_for_room_once_it_has_repeated_an_idempotency_key() -> Outcome {
    fn page(number: u32) -> Job {
        Job::of_kind("page").queue("pages").idempotency_key(format!("page-{number}"))
    }
    async fn fan_out(first: u32, job: JobCtx) -> Result<(), Verdict> {
        for number in first..first + 5 {
            job.enqueue(page(number)).await?;
        }
        Ok(())
    }
    for (first, outcome) in [(0, AttemptOutcome::Snoozed), (1, AttemptOutcome::Failed)] {
        let server = TestServer::start();
        let (client, _running) = (client(&server).await, start(worker(&server).handle("fan out", fan_out)));
        client.set_queue_length("pages", LengthLimits::new(Some(2), None)).await?;
        client.enqueue(page(0)).await?;
        let id = client.enqueue(Job::new("fan out", &first)).await?.id;
        let job = wait_until(&client, id, |job| job.attempts.iter().any(|run| run.outcome.is_some())).await;
        assert_eq!(job.attempts[0].outcome, Some(outcome));
    }
    Ok(())
}
