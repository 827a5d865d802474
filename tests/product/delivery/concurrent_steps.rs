//! Tests cancellations and failures beside other steps in the Rust library.

use std::time::Duration;

use windlass_worker::{Error, Job, JobCtx, JobState, State, StepRetries, Verdict};

use super::library::{TIMEOUT, client, start};
use super::sagas::{SHORT, server};
use super::workflows::{Log, Outcome, basic};

async fn until_saved(job: &JobCtx, step: &str) -> Result<(), Error> {
    while job.saved::<serde_json::Value>(step).await?.is_none() {
        tokio::time::sleep(SHORT).await;
    }
    Ok(())
}

#[tokio::test]
async fn cancellation_lets_the_running_steps_finish_before_the_compensation() -> Outcome {
    async fn trip(State(log): State<Log>, job: JobCtx) -> Result<(), Error> {
        job.on_cancel(async || {
            let entry = if job.saved::<()>("hotel").await?.is_some() { "undo hotel" } else { "undo" };
            job.step("undo", || log.add(entry)).await.map(drop)
        })
        .await?;
        let hotel = job.step("hotel", async || {
            until_saved(&job, "flight").await?;
            job.step("room", || log.add("room")).await.map(drop)
        });
        let flight = job.step("flight", async || job.client().cancel(job.id()).await.map(drop));
        tokio::try_join!(hotel, flight).map(drop)
    }
    let (server, log) = (server(), Log::default());
    let (client, _worker) = (client(&server).await, start(basic(&server, &log).handle("trip", trip)));
    let id = client.enqueue(Job::of_kind("trip").max_attempts(1)).await?.id;
    assert_eq!(client.job(id).wait_end(TIMEOUT).await?.state, JobState::Cancelled);
    assert_eq!(log.entries(), ["room", "undo hotel"]);
    Ok(())
}

#[tokio::test]
async fn every_run_gets_the_failure_of_the_first_call() -> Outcome {
    async fn trip(quick: String, State(log): State<Log>, job: JobCtx) -> Result<(), Error> {
        let fail = async |name: &'static str| {
            if name != quick {
                until_saved(&job, &quick).await?;
            }
            Err::<(), _>(anyhow::anyhow!("sold out"))
        };
        let flight = job.try_step("flight", 1, || fail("flight"));
        let both = tokio::try_join!(flight, job.try_step("hotel", 1, || fail("hotel")));
        let is_first = matches!(both, Err(Error::StepFailed { name, .. }) if name == "flight");
        let _ = log.add(if is_first { "flight" } else { "other" }).await;
        job.sleep("pause", SHORT).await
    }
    let (server, log) = (server(), Log::default());
    let (client, _worker) = (client(&server).await, start(basic(&server, &log).handle("trip", trip)));
    for quick in ["flight", "hotel"] {
        client.job(client.enqueue(Job::new("trip", quick)).await?.id).wait_end(TIMEOUT).await?;
    }
    assert_eq!(log.entries(), ["flight"; 4]);
    Ok(())
}

#[tokio::test]
async fn delay_that_a_step_asks_for_replaces_its_backoff() -> Outcome {
    async fn call(State(log): State<Log>, job: JobCtx) -> Result<(), Error> {
        let busy = || Verdict::Retry { error: "busy".to_owned(), retry_in: Some(SHORT) }.into_error();
        let work = async || if matches!(log.add("call").await, Ok(1)) { Err(busy()) } else { Ok(()) };
        job.try_step("call", StepRetries::new(2, Duration::from_secs(3_600)), work).await
    }
    let (server, log) = (server(), Log::default());
    let (client, _worker) = (client(&server).await, start(basic(&server, &log).handle("call", call)));
    let id = client.enqueue(Job::of_kind("call").max_attempts(1)).await?.id;
    assert_eq!(client.job(id).wait_end(TIMEOUT).await?.state, JobState::Succeeded);
    assert_eq!(log.entries(), ["call"; 2]);
    Ok(())
}

#[tokio::test]
async fn step_is_retried_while_another_one_waits_for_its_lock() -> Outcome {
    async fn order(State(log): State<Log>, job: JobCtx) -> Result<(), Error> {
        let lock = tokio::sync::Mutex::new(());
        let held = lock.lock().await;
        let work = async || if matches!(log.add("charge").await, Ok(1)) { Err("busy") } else { Ok(()) };
        let charge =
            async { job.try_step("charge", StepRetries::new(2, SHORT), work).await.map(|()| drop(held)) };
        let ship = job.step("ship", async || {
            let _held = lock.lock().await;
            log.add("ship").await
        });
        tokio::try_join!(charge, ship).map(drop)
    }
    let (server, log) = (server(), Log::default());
    let (client, _worker) = (client(&server).await, start(basic(&server, &log).handle("order", order)));
    client.job(client.enqueue(Job::of_kind("order")).await?.id).wait_end(TIMEOUT).await?;
    assert_eq!(log.entries(), ["charge", "charge", "ship"]);
    Ok(())
}
