//! Tests the rules of steps that are particular to the Rust library. `conformance` has the shared ones.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Error, Job, JobCtx, JobState, State, StepRetries, Workflow};

use super::library::{TIMEOUT, client, start};
use super::workflows::{Log, Outcome, basic, echo, retried_at_once, suspended};

const NEVER: Duration = Duration::MAX;
pub(super) const SHORT: Duration = Duration::from_millis(20);

/// Starts a server with the system clock, so that short waits end.
pub(super) fn server() -> TestServer {
    TestServer::with(TestServer::config()).expect("the server starts")
}

#[tokio::test]
async fn step_that_ends_because_of_a_timeout_is_not_saved() -> Outcome {
    async fn copy(State(log): State<Log>, job: JobCtx) -> Result<(), Error> {
        let work = async |fails: bool| {
            if log.add("copy").await? % 2 == 1 {
                job.cancelled().await;
                anyhow::ensure!(!fails, "stopped");
            }
            anyhow::Ok(())
        };
        job.step("plain", || work(false)).await?;
        job.try_step("tried", 1, || work(true)).await
    }
    let (server, log) = (server(), Log::default());
    let (client, _worker) = (client(&server).await, start(basic(&server, &log).handle("copy", copy)));
    let id = client.enqueue(retried_at_once("copy").timeout(Duration::from_secs(1))).await?.id;
    assert_eq!(client.job(id).wait_end(TIMEOUT).await?.state, JobState::Succeeded);
    assert_eq!(log.entries().len(), 4);
    Ok(())
}

#[tokio::test]
async fn blocking_work_belongs_to_its_step() -> Outcome {
    async fn ship(job: JobCtx) -> Result<(bool, Option<String>), Error> {
        let (shipped, news) = tokio::sync::oneshot::channel();
        let slow = move || {
            std::thread::sleep(10 * SHORT);
            shipped.send(()).map_err(|()| "nobody listens")
        };
        job.step_with_timeout("ship", SHORT, || job.blocking(slow)).await?;
        let (own, has_ended) = (job.clone(), !news.is_empty());
        let key = job.step("key", || job.blocking(move || Ok::<_, Error>(own.step_key()))).await?;
        Ok((has_ended, key))
    }
    let server = server();
    let (client, _worker) =
        (client(&server).await, start(basic(&server, &Log::default()).handle("ship", ship)));
    let id = client.enqueue(Job::of_kind("ship")).await?.id;
    let result = client.job(id).wait_end(TIMEOUT).await?.result.expect("the job succeeds");
    assert_eq!(result.data, format!("[true,\"{id}:key\"]"));
    Ok(())
}

#[tokio::test]
async fn suspension_does_not_count_as_a_cancellation() -> Outcome {
    async fn nap(State(log): State<Log>, job: JobCtx) -> Result<usize, Error> {
        tokio::select! {
            biased;
            _ = job.sleep("nap", 10 * SHORT) => log.add("woken").await,
            () = job.cancelled() => log.add("cleaned up").await,
        }
    }
    let (server, log) = (server(), Log::default());
    let (client, _worker) = (client(&server).await, start(basic(&server, &log).handle("nap", nap)));
    let id = client.enqueue(Job::of_kind("nap")).await?.id;
    client.job(id).wait_end(TIMEOUT).await?;
    assert_eq!(log.entries(), ["woken"]);
    Ok(())
}

#[tokio::test]
async fn each_wait_of_a_select_wakes_the_job_and_every_run_takes_the_same_branch() -> Outcome {
    async fn decide(job: JobCtx) -> Result<bool, Error> {
        let is_approved = tokio::select! {
            answer = job.wait_for::<()>("approve", NEVER) => answer?.is_some(),
            answer = job.wait_for::<()>("reject", NEVER) => answer?.is_none(),
        };
        job.wait_for::<()>("end", NEVER).await.map(|_| is_approved)
    }
    let server = server();
    let (client, _worker) =
        (client(&server).await, start(basic(&server, &Log::default()).handle("decide", decide)));
    for is_approved in [true, false].repeat(5) {
        let id = client.enqueue(Job::of_kind("decide")).await?.id;
        super::library::wait_until(&client, id, |job| job.state == JobState::Scheduled).await;
        let [first, second] = if is_approved { ["approve", "reject"] } else { ["reject", "approve"] };
        client.job(id).signal(first, &()).await?;
        suspended(&client, id, "end").await?;
        client.job(id).signal(second, &()).await?;
        client.job(id).signal("end", &()).await?;
        assert_eq!(client.job(id).wait::<bool>(TIMEOUT).await?, is_approved);
    }
    Ok(())
}

#[tokio::test]
async fn failed_step_lets_its_sibling_finish_and_a_wait_names_a_step_that_is_not_polled() -> Outcome {
    async fn both(State(log): State<Log>, job: JobCtx) -> Result<(), Error> {
        let charge = job.step("charge", async || {
            log.add("charge").await?;
            tokio::time::sleep(10 * SHORT).await;
            Ok::<_, Error>(())
        });
        let stock = job.step("stock", async || {
            tokio::task::yield_now().await;
            if log.add("stock").await? < 3 { anyhow::bail!("busy") } else { Ok(()) }
        });
        tokio::try_join!(charge, stock).map(drop)
    }
    async fn buffered(job: JobCtx) -> Result<(), Error> {
        let send = |n: u32| {
            let job = job.clone();
            async move {
                job.step(&format!("send-{n}"), async || {
                    tokio::time::sleep(n * 100 * SHORT).await;
                    Ok::<_, Error>(())
                })
                .await
            }
        };
        let mut sent = stream::iter(0..2).map(send).buffered(2);
        sent.next().await;
        job.sleep("pause", Duration::MAX).await
    }
    let (server, log) = (server(), Log::default());
    let client = client(&server).await;
    let _worker = start(basic(&server, &log).handle("both", both).handle("buffered", buffered));
    client.job(client.enqueue(retried_at_once("both")).await?.id).wait::<()>(TIMEOUT).await?;
    assert_eq!(log.entries().iter().filter(|entry| **entry == "charge").count(), 1);
    let stuck = client.job(client.enqueue(Job::of_kind("buffered")).await?.id).wait_end(TIMEOUT).await?;
    assert!(stuck.state == JobState::Dead && stuck.reason.contains("send-1"), "{}", stuck.reason);
    Ok(())
}

#[tokio::test]
async fn order_of_a_map_adds_no_job_twice_but_another_order_of_children_fails() -> Outcome {
    async fn adds(job: JobCtx) -> anyhow::Result<()> {
        job.batch()?.add([echo((0..8).map(|n| (n, n)).collect::<HashMap<u32, u32>>())]).await?;
        anyhow::ensure!(job.attempt() == 3, "try again");
        Ok(())
    }
    async fn shuffles(State(log): State<Log>, job: JobCtx) -> Result<Vec<usize>, Error> {
        let run = log.add("run").await?;
        let later = |n: usize| echo(n).delay(25 * SHORT);
        job.run_all("all", [later(run % 2), later(1 - run % 2)]).await
    }
    let server = server();
    let client = client(&server).await;
    let _worker = start(basic(&server, &Log::default()).handle("adds", adds).handle("shuffles", shuffles));
    let batch = client.start(Workflow::new().batch("b")).await?;
    batch.fill("b", [retried_at_once("adds")]).await?;
    assert_eq!(batch.wait(TIMEOUT).await?.nodes[0].batch.map(|counts| counts.total), Some(2));

    let order = Workflow::new()
        .job("parent", Job::of_kind("shuffles").max_attempts(1))
        .on_failure("report", Job::of_kind("echo"));
    let order = client.start(order).await?;
    let failure: serde_json::Value = order.result("report", TIMEOUT).await?;
    assert!(failure["error"].as_str().is_some_and(|error| error.contains("same order")), "{failure}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sleep_wins_a_select_against_every_kind_of_wait_that_does_not_end() -> Outcome {
    async fn race(other: String, job: JobCtx) -> Result<(), Error> {
        let other = async {
            match other.as_str() {
                "signal" => job.wait_for::<()>("approved", NEVER).await.map(drop),
                "series" => job.receive::<()>("chunk", NEVER).await.map(drop),
                _ => job.run_all::<(), _>("children", [Job::of_kind("k").queue("unserved")]).await.map(drop),
            }
        };
        tokio::select! {
            outcome = other => panic!("the other wait has ended with {outcome:?}"),
            outcome = job.sleep("limit", SHORT) => outcome,
        }
    }
    let server = server();
    let (client, _worker) =
        (client(&server).await, start(basic(&server, &Log::default()).handle("race", race)));
    let mut ids = Vec::new();
    for other in ["signal", "series", "children"].repeat(20) {
        ids.push(client.enqueue(Job::new("race", other)?.max_attempts(1)).await?.id);
    }
    for id in ids {
        client.job(id).wait::<()>(TIMEOUT).await?;
    }
    Ok(())
}

#[tokio::test]
async fn signal_of_a_series_wins_a_select_against_a_sleep() -> Outcome {
    async fn race(job: JobCtx) -> Result<Option<u8>, Error> {
        tokio::select! {
            value = job.receive("chunk", NEVER) => value,
            outcome = job.sleep("limit", 100 * TIMEOUT) => outcome.map(|()| None),
        }
    }
    let server = server();
    let (client, _worker) =
        (client(&server).await, start(basic(&server, &Log::default()).handle("race", race)));
    // The branches are polled in a random order.
    for _ in 0..50 {
        let id = client.enqueue(Job::of_kind("race")).await?.id;
        super::library::wait_until(&client, id, |job| job.state == JobState::Scheduled).await;
        client.job(id).send("chunk", &7).await?;
        assert_eq!(client.job(id).wait::<u8>(TIMEOUT).await?, 7);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn backlog_of_a_series_is_limited_and_leaves_room_for_the_steps_of_its_job() -> Outcome {
    async fn read(job: JobCtx) -> Result<usize, Error> {
        let step = job.step("large", async || Ok::<_, Error>("x".repeat(3 << 20))).await;
        step.map(|value| value.len())
    }
    let server = server();
    let client = client(&server).await;
    let (id, value) = (client.enqueue(Job::of_kind("read")).await?.id, "x".repeat(3 << 20));
    for _ in 0..21 {
        client.job(id).send("part", &value).await?;
    }
    let refusal = client.job(id).send("part", &value).await.expect_err("the backlog has 63 MiB");
    assert!(refusal.to_string().contains("unread signals"), "{refusal}");
    let _worker = start(basic(&server, &Log::default()).handle("read", read));
    assert_eq!(client.job(id).wait::<usize>(TIMEOUT).await?, 3 << 20);
    Ok(())
}

#[tokio::test]
async fn handler_that_meets_a_length_limit_loses_no_attempt_if_it_is_safe_to_repeat() -> Outcome {
    async fn fan_out(has_effect: bool, job: JobCtx) -> Result<(), Error> {
        if has_effect {
            job.enqueue(Job::of_kind("k").queue("open")).await?;
        }
        let child = || Job::of_kind("k").queue("full");
        job.try_step("child", 1, async || job.client().enqueue(child()).await.map(drop)).await
    }
    let server = server();
    let client = client(&server).await;
    let limits = windlass_worker::LengthLimits { max_length: Some(0), ..Default::default() };
    client.set_queue_length("full", limits).await?;
    let _worker = start(basic(&server, &Log::default()).handle("fan-out", fan_out));
    for (attempts, has_effect, state) in
        [(2, false, JobState::Scheduled), (1, false, JobState::Dead), (2, true, JobState::Dead)]
    {
        let id = client.enqueue(Job::new("fan-out", &has_effect)?.max_attempts(attempts)).await?.id;
        super::library::wait_until(&client, id, |job| job.state == state).await;
    }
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

#[tokio::test]
async fn cancellation_stops_a_handler_with_a_compensation_only_outside_steps() -> Outcome {
    async fn export(in_step: bool, State(log): State<Log>, job: JobCtx) -> Result<(), Error> {
        job.on_cancel(async || log.add("compensated").await.map(drop)).await?;
        let work = async || {
            job.client().cancel(job.id()).await?;
            let limit = if in_step { Duration::from_millis(2_500) } else { TIMEOUT };
            let stopped = tokio::time::timeout(limit, job.cancelled()).await;
            log.add(if stopped.is_ok() { "stopped" } else { "worked" }).await
        };
        if in_step { job.step("work", work).await } else { work().await }.map(drop)
    }
    for (in_step, first) in [(false, "stopped"), (true, "worked")] {
        let (server, log) = (server(), Log::default());
        let builder = basic(&server, &log).handle("export", export);
        let (client, _worker) = (client(&server).await, start(builder));
        let id = client.enqueue(Job::new("export", &in_step)?).await?.id;
        assert_eq!(client.job(id).wait_end(TIMEOUT).await?.state, JobState::Cancelled);
        assert_eq!(log.entries(), [first, "compensated"]);
    }
    Ok(())
}
