//! Tests live waits and the stored order of steps with the combinators of tokio and `futures`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use windlass_scheduler::testing::TestServer;
use windlass_worker::testing::perform;
use windlass_worker::{
    BoxError, Client, Error, Job, JobCtx, JobId, JobState, State, Verdict, Worker, WorkerBuilder,
};

use super::library::{TIMEOUT, client, start, wait_until, worker};
use super::sagas::{SHORT, server};
use super::workflows::{Outcome, suspended};

const NEVER: Duration = Duration::MAX;

async fn step(job: &JobCtx, name: &str, ms: u64) -> Result<String, Error> {
    job.step(name, async || {
        if ms > 0 {
            tokio::time::sleep(Duration::from_millis(ms)).await;
        }
        Ok::<_, Error>(name.to_owned())
    })
    .await
}

/// Runs the handler three times, and fails unless each run passes the same value.
async fn check_in_later_runs(job: &JobCtx, value: String) -> Result<String, BoxError> {
    let first = job.step("first value", async || Ok::<_, Error>(value.clone())).await?;
    if first != value {
        let records = job.client().job(job.id()).steps().await?;
        let times = Vec::from_iter(records.into_iter().map(|record| (record.name, record.at.0)));
        return Err(format!("the first run had {first}, and this one has {value}; stored: {times:?}").into());
    }
    for name in ["one", "two"] {
        // A short sleep could end without a suspension.
        let mut is_new = false;
        job.step(name, || std::future::ready(Ok::<_, Error>(()).inspect(|()| is_new = true))).await?;
        if is_new {
            return Err(Verdict::Snooze(SHORT).into_error());
        }
    }
    Ok(value)
}

async fn run_jobs<T: DeserializeOwned>(client: &Client, kind: &str, count: u64) -> anyhow::Result<Vec<T>> {
    let run = async |number: u64| {
        let id = client.enqueue(Job::new(kind, &number)?.max_attempts(1)).await?.id;
        anyhow::Ok(client.job(id).wait(TIMEOUT).await?)
    };
    try_join_all((0..count).map(run)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn select_of_two_steps_has_one_winner_in_all_runs() -> Outcome {
    async fn race(number: u64, job: JobCtx) -> Result<String, BoxError> {
        let winner = tokio::select! {
            name = step(&job, "a", number % 3) => name?,
            name = step(&job, "b", number / 3 % 3) => name?,
        };
        check_in_later_runs(&job, winner).await
    }
    let server = server();
    let _worker = start(worker(&server).handle("race", race));
    run_jobs::<String>(&client(&server).await, "race", 45).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn select_of_a_step_and_a_signal_has_one_winner_in_all_runs() -> Outcome {
    async fn race(number: u64, job: JobCtx) -> Result<String, BoxError> {
        let own = job.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(number % 5)).await;
            own.client().job(own.id()).signal("stop", &()).await
        });
        let winner = tokio::select! {
            name = step(&job, "work", number / 5 % 4) => name?,
            signal = job.wait_for::<()>("stop", NEVER) => signal.map(|_| "stop".to_owned())?,
        };
        check_in_later_runs(&job, winner).await
    }
    let server = server();
    let _worker = start(worker(&server).handle("race", race));
    run_jobs::<String>(&client(&server).await, "race", 40).await.map(drop)
}

#[tokio::test]
async fn sleep_wins_against_a_step_that_never_ends() -> Outcome {
    async fn race(job: JobCtx) -> Result<(), Error> {
        tokio::select! {
            outcome = job.step("work", std::future::pending::<Result<(), Error>>) => outcome,
            outcome = job.sleep("limit", SHORT) => outcome,
        }
    }
    let server = server();
    let _worker = start(worker(&server).handle("race", race));
    run_jobs::<()>(&client(&server).await, "race", 1).await.map(drop)
}

#[tokio::test]
async fn step_does_not_begin_in_a_race_against_a_wait_that_has_ended() -> Outcome {
    async fn race(job: JobCtx, State(calls): State<Arc<AtomicUsize>>) -> Result<(), BoxError> {
        let mut stop = std::pin::pin!(job.wait_for::<()>("stop", NEVER));
        tokio::select! {
            _ = &mut stop => return Err("the wait has ended without a signal".into()),
            name = step(&job, "first", 50) => name?,
        };
        // The handler does not poll the wait during this step, but the worker checks it every 500 ms.
        let signal = async || {
            job.client().job(job.id()).signal("stop", &()).await?;
            tokio::time::sleep(Duration::from_millis(1_500)).await;
            Ok::<_, Error>(())
        };
        job.step("signal", signal).await?;
        let work = async || Ok::<_, Error>(calls.fetch_add(1, Ordering::Relaxed));
        tokio::select! {
            signal = stop => Ok(signal.map(drop)?),
            _ = job.step("work", work) => Err("the step has won".into()),
        }
    }
    let (server, calls) = (server(), Arc::new(AtomicUsize::new(0)));
    let _worker = start(worker(&server).state(Arc::clone(&calls)).handle("race", race));
    run_jobs::<()>(&client(&server).await, "race", 8).await?;
    assert_eq!(calls.load(Ordering::Relaxed), 0);
    Ok(())
}

#[tokio::test]
async fn step_that_has_lost_a_race_does_not_begin_again_in_later_runs() -> Outcome {
    async fn race(job: JobCtx, State(calls): State<Arc<AtomicUsize>>) -> Result<String, BoxError> {
        let work = || {
            calls.fetch_add(1, Ordering::Relaxed);
            std::future::pending::<Result<(), Error>>()
        };
        tokio::select! {
            biased;
            outcome = job.step("work", work) => outcome?,
            outcome = job.sleep("limit", SHORT) => outcome?,
        }
        check_in_later_runs(&job, String::new()).await
    }
    let (server, calls) = (server(), Arc::new(AtomicUsize::new(0)));
    let _worker = start(worker(&server).state(Arc::clone(&calls)).handle("race", race));
    run_jobs::<String>(&client(&server).await, "race", 1).await?;
    assert_eq!(calls.load(Ordering::Relaxed), 1);
    Ok(())
}

/// The stream is not polled while its consumer runs a step.
async fn store_as_completed(number: u64, job: JobCtx) -> Result<String, BoxError> {
    let job = &job;
    let fetch = |item: u64| async move { step(job, &format!("fetch-{item}"), (item * 7 + number) % 4).await };
    let (mut fetched, mut names) = (stream::iter(0..8).map(fetch).buffer_unordered(4), Vec::new());
    while let Some(name) = fetched.try_next().await? {
        step(job, &format!("store-{}", names.len()), 0).await?;
        names.push(name);
    }
    check_in_later_runs(job, names.join(" ")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_stream_holds_back_no_step_and_has_one_order_in_all_runs() -> Outcome {
    let server = server();
    let _worker = start(worker(&server).handle("store", store_as_completed));
    run_jobs::<String>(&client(&server).await, "store", 12).await.map(drop)
}

#[tokio::test]
async fn job_is_suspended_beside_an_ended_wait_that_is_not_polled() -> Outcome {
    async fn pause(job: JobCtx) -> Result<(), Error> {
        let (a, b) = (job.sleep("a", Duration::ZERO), job.sleep("b", Duration::ZERO));
        let mut sleeps = FuturesUnordered::from_iter([a, b]);
        sleeps.try_next().await?;
        job.wait_for::<()>("deployed", NEVER).await.map(drop)
    }
    let server = server();
    let (client, _worker) = (client(&server).await, start(worker(&server).handle("k", pause)));
    let id = start_suspended_job(&client).await?;
    wait_until(&client, id, |job| job.state == JobState::Scheduled).await;
    client.job(id).signal("deployed", &()).await?;
    Ok(client.job(id).wait(TIMEOUT).await?)
}

#[tokio::test]
async fn checks_do_not_hide_a_step_that_is_not_polled() -> Outcome {
    async fn pause(job: JobCtx) -> Result<(), Error> {
        let mut work = std::pin::pin!(step(&job, "paused", 1));
        assert!(work.as_mut().now_or_never().is_none());
        job.sleep("nap", NEVER).await
    }
    let server = server();
    let (client, _worker) = (client(&server).await, start(worker(&server).handle("k", pause)));
    let job = client.job(client.enqueue(Job::of_kind("k")).await?.id).wait_end(TIMEOUT).await?;
    assert!(job.state == JobState::Dead && job.reason.contains("paused"), "{}", job.reason);
    Ok(())
}

#[tokio::test]
async fn many_concurrent_steps_have_one_order_in_all_runs() -> Outcome {
    async fn fan_out(job: JobCtx) -> Result<String, BoxError> {
        let job = &job;
        let fetch = |item: u64| async move { step(job, &item.to_string(), item * 7 % 20).await };
        let names: Vec<_> = stream::iter(0..400).map(fetch).buffer_unordered(400).try_collect().await?;
        check_in_later_runs(job, names.join(" ")).await
    }
    let server = server();
    let _worker = start(worker(&server).handle("fan-out", fan_out));
    run_jobs::<String>(&client(&server).await, "fan-out", 1).await.map(drop)
}

#[tokio::test]
async fn saved_loser_of_a_race_does_not_win_in_the_next_turn() -> Outcome {
    async fn turns(job: JobCtx) -> Result<u64, Error> {
        let job = &job;
        job.repeat("turns", 0, |turn: u64| async move {
            let work = async || Ok::<_, Error>(turn);
            let value = tokio::select! {
                value = job.step("a", work) => value?,
                value = job.step("b", work) => value?,
            };
            Ok((value == turn && turn < 10).then_some(turn + 1))
        })
        .await
    }
    let server = server();
    let _worker = start(worker(&server).handle("turns", turns));
    assert_eq!(run_jobs::<u64>(&client(&server).await, "turns", 1).await?, [10]);
    let worker = worker(&server).handle("turns", turns).build();
    assert_eq!(perform(&worker, Job::of_kind("turns")).await?.result::<u64>()?, 10);
    Ok(())
}

async fn start_suspended_job(client: &Client) -> anyhow::Result<JobId> {
    let id = client.enqueue(Job::of_kind("k")).await?.id;
    suspended(client, id, "deployed").await.map(|()| id)
}

/// Returns a worker behind a proxy, and the number of its requests with `not_before_ms`.
async fn proxied(server: &TestServer) -> anyhow::Result<(WorkerBuilder, Arc<AtomicUsize>)> {
    const MEMBER: &[u8] = b"not_before_ms";
    let (listener, count) = (TcpListener::bind("127.0.0.1:0").await?, Arc::new(AtomicUsize::new(0)));
    let worker = Worker::builder(listener.local_addr()?.to_string()).gossip(false).follow(false);
    let (mut responses, mut to_server) = TcpStream::connect(server.native_addr()).await?.into_split();
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        let (mut requests, mut to_worker) = listener.accept().await?.0.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_worker).await });
        let mut bytes = Vec::with_capacity(1 << 16);
        while requests.read_buf(&mut bytes).await? > 0 {
            for at in 0..bytes.len() {
                if bytes[at..].starts_with(MEMBER) {
                    counted.fetch_add(1, Ordering::AcqRel);
                }
            }
            to_server.write_all(&bytes).await?;
            bytes.clear();
        }
        anyhow::Ok(())
    });
    Ok((worker, count))
}

#[tokio::test]
async fn steps_and_a_lone_wait_send_one_request_each() -> Outcome {
    async fn sequential(job: JobCtx) -> Result<String, Error> {
        tokio::try_join!(step(&job, "a", 0), step(&job, "b", 600))?;
        job.wait_for::<()>("deployed", NEVER).await?;
        step(&job, "c", 0).await
    }
    let server = server();
    let (client, (worker, requests)) = (client(&server).await, proxied(&server).await?);
    let _worker = start(worker.handle("k", sequential));
    let id = start_suspended_job(&client).await?;
    client.job(id).signal("deployed", &()).await?;
    client.job(id).wait::<String>(TIMEOUT).await?;
    assert_eq!(requests.load(Ordering::Acquire), 4);
    Ok(())
}
