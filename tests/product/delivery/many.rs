//! Tests the Rust library's handlers for many jobs against a real server.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Job, JobCtx, JobKind, JobState, Many, Verdict};

use super::library::{TIMEOUT, client, start, wait_until, worker};

/// Limits whose wait never ends within a test.
const FULL_ONLY: Many = Many::new().max_wait(Duration::from_secs(3_600));

#[derive(Serialize, Deserialize, Job)]
#[job(queue = "search", aliases("old_index"))]
struct Index {
    doc: u32,
}

/// Gives each job its document and the size of its call as its result.
async fn index(docs: Vec<Index>) -> Vec<Verdict> {
    docs.iter().map(|index| Verdict::result(&(index.doc, docs.len()))).collect()
}

#[tokio::test]
#[ignore = "long"]
async fn backlog_fills_calls_that_are_larger_than_the_concurrency() {
    for (concurrency, max_jobs, is_mixed) in
        [(1, 100, false), (1, 100, true), (16, 100, true), (4, 1_000, false)]
    {
        let server = TestServer::start();
        let client = client(&server).await;
        let jobs = (0..max_jobs * 3).map(|doc| Index { doc }.job().retention(Duration::from_secs(60)));
        let ids = client.enqueue_many(jobs).ids().await.expect("the jobs are stored");
        let builder =
            worker(&server).concurrency(concurrency).register_many(FULL_ONLY.max_jobs(max_jobs), index);
        let running = start(if is_mixed { builder.handle("other", async || ()) } else { builder });
        for (doc, id) in (0..).zip(ids) {
            assert_eq!(client.wait::<(u32, u32)>(id, TIMEOUT).await.expect("it succeeds"), (doc, max_jobs));
        }
        running.stop().await.expect("the worker stops cleanly");
    }
}

#[tokio::test]
async fn only_the_failed_job_of_a_call_is_retried() {
    async fn check(numbers: Vec<u8>, jobs: Vec<JobCtx>) -> Vec<Result<(u32, usize), Verdict>> {
        let outcome = |(n, job): (&u8, &JobCtx)| match (n, job.attempt()) {
            (0, _) => Err(Verdict::dead("zero")),
            (1, 1) => Err(Verdict::retry("not yet").after(Duration::ZERO)),
            (_, attempt) => Ok((attempt, jobs.len())),
        };
        numbers.iter().zip(&jobs).map(outcome).collect()
    }
    let server = TestServer::start();
    let client = client(&server).await;
    let ids = client.enqueue_many((0..3).map(|n| Job::new("check", &n))).ids().await.expect("stored");
    let running =
        start(worker(&server).handle_many("check", Many::new().max_wait(Duration::from_secs(1)), check));
    wait_until(&client, ids[0], |job| job.state == JobState::Dead).await;
    assert_eq!(client.wait::<(u32, usize)>(ids[1], TIMEOUT).await.expect("it succeeds"), (2, 1));
    assert_eq!(client.wait::<(u32, usize)>(ids[2], TIMEOUT).await.expect("it succeeds"), (1, 3));
    running.stop().await.expect("the worker stops cleanly");
}

#[tokio::test]
async fn gathering_neither_blocks_nor_hoards_jobs_of_other_kinds() {
    let server = TestServer::start();
    let client = client(&server).await;
    let builder = worker(&server).queues(["search"]).concurrency(2).register_many(FULL_ONLY, index);
    let running = start(builder.handle("slow", std::future::pending::<()>));
    let gathered = client.enqueue_many((0..20).map(|doc| Index { doc })).ids().await.expect("stored");
    wait_until(&client, gathered[19], |job| job.state == JobState::Running).await;

    let slow = (0..10).map(|_| Job::new("slow", &()).map(|job| job.queue("search")));
    let slow = client.enqueue_many(slow).ids().await.expect("stored");
    wait_until(&client, slow[1], |job| job.state == JobState::Running).await;
    running.stop().await.expect("the worker stops cleanly");
    for (position, id) in slow.into_iter().enumerate() {
        let job = wait_until(&client, id, |job| job.state == JobState::Ready).await;
        assert_eq!(job.attempts.len(), usize::from(position < 2), "only two jobs were delivered");
    }
}

#[tokio::test]
async fn cancelled_job_is_left_out_and_a_stopping_worker_runs_the_rest() {
    let server = TestServer::start();
    let client = client(&server).await;
    let renamed = Job::new("old_index", &Index { doc: 2 }).expect("JSON").queue("search");
    let jobs = [Index { doc: 0 }.job(), Index { doc: 1 }.job(), renamed];
    let ids = client.enqueue_many(jobs).ids().await.expect("the jobs are stored");
    let running = start(worker(&server).stop_deadline(TIMEOUT).register_many(FULL_ONLY, index));
    wait_until(&client, ids[2], |job| job.state == JobState::Running).await;
    client.cancel(ids[0]).await.expect("the job is running");
    wait_until(&client, ids[0], |job| job.state == JobState::Cancelled).await;
    running.stop().await.expect("the worker stops cleanly");
    for doc in [1, 2] {
        assert_eq!(client.wait::<(usize, u32)>(ids[doc], TIMEOUT).await.expect("it succeeds"), (doc, 2));
    }
}
