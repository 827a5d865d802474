//! Tests that the Rust library passes values on unchanged, and takes no failed work for a success.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use windlass_core::job::JobState;
use windlass_scheduler::testing::TestServer;
use windlass_worker::{BoxError, Error, Job, JobCtx, JobView, Many, Unique, Verdict, WorkerBuilder};

use super::library::{TIMEOUT, client, start, wait_until, worker};

/// Runs a job of the kind `k`, and returns it after its first attempt.
async fn first_attempt(add_handler: impl FnOnce(WorkerBuilder) -> WorkerBuilder) -> JobView {
    let server = TestServer::start();
    let (client, _worker) = (client(&server).await, start(add_handler(worker(&server))));
    let id = client.enqueue(Job::of_kind("k")).await.expect("the job is enqueued").id;
    wait_until(&client, id, |job| job.state.is_final() || job.state == JobState::Retrying).await
}

#[tokio::test]
async fn error_inside_ok_fails_the_attempt() {
    let declined = async || anyhow::Ok(Err::<u32, _>("card declined".to_owned()));
    let in_step = async move |job: JobCtx| job.step("pay", declined).await.map(|paid| [paid]);
    let dropped = async move |job: JobCtx| in_step(job).await.map(drop);
    for job in [
        first_attempt(|worker| worker.handle("k", declined)).await,
        first_attempt(|worker| worker.handle("k", dropped)).await,
    ] {
        assert_eq!(job.state, JobState::Retrying);
        assert!(job.attempts[0].error.contains("card declined"), "{}", job.attempts[0].error);
    }
}

#[tokio::test]
async fn broken_rule_of_steps_or_a_steps_verdict_makes_the_job_dead() {
    let twice = async |job: JobCtx| {
        job.step("a", async || anyhow::Ok(1)).await?;
        job.step("a", async || anyhow::Ok(2)).await
    };
    let not_a_number = async |job: JobCtx| job.step("a", async || anyhow::Ok(f64::NAN)).await;
    let refused = async |job: JobCtx| {
        job.step("a", async || Err::<(), BoxError>(Verdict::dead("no such card").into_error())).await?;
        Ok::<_, Verdict>(())
    };
    for (job, cause) in [
        (first_attempt(|worker| worker.handle("k", twice)).await, "used twice"),
        (first_attempt(|worker| worker.handle("k", not_a_number)).await, "NaN"),
        (first_attempt(|worker| worker.handle("k", refused)).await, "no such card"),
    ] {
        assert_eq!(job.state, JobState::Dead, "{cause}");
        assert!(job.reason.contains(cause), "{}", job.reason);
    }
}

#[tokio::test]
async fn idempotency_key_of_another_kind_is_refused() {
    let server = TestServer::start();
    let client = client(&server).await;
    let job = |kind| Job::of_kind(kind).idempotency_key("order-7");
    client.enqueue(job("receipt")).await.unwrap();
    assert!(client.enqueue(job("receipt")).await.unwrap().duplicate);
    let error = client.enqueue(job("invoice")).await.unwrap_err();
    assert!(matches!(error, Error::IdempotencyKeyReused { other_kind, .. } if other_kind == "receipt"));
    let error = client.enqueue_many([Job::of_kind("other"), job("invoice")]).await.unwrap_err();
    assert_eq!((error.index, error.summary.enqueued, error.summary.refused), (1, 1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handler_for_many_jobs_gets_them_in_order() {
    let server = TestServer::start();
    let client = client(&server).await;
    let ids = client.enqueue_many((0..1_000).map(|n| Job::new("k", &n))).ids().await.unwrap();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&calls);
    let handler = async move |numbers: Vec<u32>| seen.lock().unwrap().push(numbers);
    let _worker = start(worker(&server).concurrency(1).handle_many("k", Many::new(), handler));
    client.wait_end(ids[999], TIMEOUT).await.unwrap();
    assert!(calls.lock().unwrap().iter().all(|call| call.is_sorted()), "{calls:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn more_waits_than_a_connection_takes_neither_fail_nor_displace_other_calls() {
    let server = TestServer::start();
    let client = client(&server).await;
    let jobs = (0..9_000).map(|n| Job::new("k", &n).map(|job| job.retention(Duration::from_secs(3_600))));
    let ids = client.enqueue_many(jobs).ids().await.unwrap();
    let waits = join_all(ids.iter().map(|id| client.wait::<u32>(*id, 10 * TIMEOUT)));
    let work = async {
        while client.buffered().0 < ids.len() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        client.enqueue(Job::of_kind("other")).await.unwrap();
        start(worker(&server).concurrency(200).handle("k", async |n: u32| anyhow::Ok(n)))
    };
    let (results, _worker) = tokio::join!(waits, tokio::time::timeout(TIMEOUT, work));
    assert!(results.into_iter().map(Result::unwrap).eq(0..9_000));
}

#[tokio::test]
async fn fake_refuses_an_idempotency_key_of_another_kind() {
    let client = windlass_worker::testing::Fake::new().client();
    let enqueue = |kind| client.enqueue(Job::of_kind(kind).idempotency_key("order-7"));
    assert!(!enqueue("charge").await.unwrap().duplicate);
    assert!(matches!(enqueue("refund").await, Err(Error::IdempotencyKeyReused { .. })));
    assert!(enqueue("charge").await.unwrap().duplicate);
}

#[tokio::test]
async fn idempotency_key_with_another_payload_is_refused_outside_handlers() {
    let (server, fake) = (TestServer::start(), windlass_worker::testing::Fake::new());
    let pay = |sum: u32| Job::new("pay", &sum).unwrap().queue("bank").idempotency_key("order-7");
    for client in [client(&server).await, fake.client()] {
        let first = client.enqueue(pay(10)).await.unwrap().id;
        assert!(client.enqueue(pay(10)).await.unwrap().duplicate);
        assert!(matches!(client.enqueue(pay(999)).await, Err(Error::OtherPayload { id }) if id == first));
        let error = client.enqueue_many([pay(10), pay(999)]).await.unwrap_err();
        assert_eq!((error.index, error.summary.duplicates), (1, 1));
    }
    let retry = async move |job: JobCtx| {
        job.enqueue(pay(10)).await?;
        job.enqueue(pay(999)).await.map(|enqueued| enqueued.duplicate)
    };
    assert_eq!(first_attempt(|worker| worker.handle("k", retry)).await.result.unwrap().data, "true");
}

#[tokio::test]
async fn handler_cannot_enqueue_the_unique_key_that_its_job_holds() {
    let page = |number: u8| Job::new("k", &[number]).unwrap().unique(Unique::key("pages"));
    let server = TestServer::start();
    let client = client(&server).await;
    let other = client.clone();
    let next = move |job: JobCtx| {
        let other = other.clone();
        async move {
            let many = job.client().enqueue_many([page(2)]).await.map_err(|error| error.first).map(drop);
            let errors = [many, other.enqueue(page(2)).await.map(drop)];
            Ok::<_, Error>(
                errors.map(|it| it.is_err_and(|error| error.to_string().contains("holds this unique"))),
            )
        }
    };
    let _worker = start(worker(&server).handle("k", next));
    let id = client.enqueue(page(1)).await.unwrap().id;
    assert_eq!(client.wait::<[bool; 2]>(id, TIMEOUT).await.unwrap(), [true; 2]);
}
