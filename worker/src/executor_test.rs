//! Tests that run handlers through the executor, without a server.

use std::sync::Mutex;

use super::*;
use crate::attempt_log::AttemptLog;
use crate::client::Client;
use crate::context::{Output, RunningJob, StateMap, StopReason};
use crate::error::Error;
use crate::handler::{BoxError, State};
use crate::job::Job;
use crate::peer_test::{TIMEOUT, delivery};
use crate::stop::Stop;
use crate::testing::{Performed, perform};
use crate::worker::{Worker, WorkerBuilder};
use tower::layer::layer_fn;
use tower::{ServiceExt, service_fn};

fn builder() -> WorkerBuilder {
    Worker::builder("127.0.0.1:7421")
}

fn job(payload: impl serde::Serialize) -> Job {
    Job::new("k", &payload).expect("JSON")
}

async fn verdict(builder: WorkerBuilder, job: Job) -> Verdict {
    let done = tokio::time::timeout(TIMEOUT, perform(&builder.build(), job)).await.expect("took too long");
    done.expect("a good worker").verdict
}

#[derive(Clone)]
struct Factor(u64);

#[tokio::test]
async fn handler_arguments_can_be_in_any_order() {
    async fn first(n: u64, State(factor): State<Factor>, job: JobCtx) -> Result<u64, String> {
        Ok(n * factor.0 + u64::from(job.attempt()))
    }
    async fn last(job: JobCtx, State(factor): State<Factor>, n: u64) -> Result<u64, String> {
        first(n, State(factor), job).await
    }
    for builder in [builder().handle("k", first), builder().handle("k", last)] {
        assert_eq!(verdict(builder.state(Factor(10)), job(4)).await, Verdict::result(&41));
    }
    assert_eq!(verdict(builder().handle("k", async || ()), job(())).await, Verdict::done());
    let blocking =
        builder().state(Factor(2)).handle_blocking(
            "k",
            |n: u64, State(f): State<Factor>| {
                if n > 0 { Ok(n * f.0) } else { Err("zero") }
            },
        );
    assert_eq!(verdict(blocking, job(4)).await, Verdict::result(&8));
}

#[tokio::test]
async fn handler_return_values_are_converted_to_job_outcomes() {
    async fn explicit(n: u8) -> Result<Verdict, std::fmt::Error> {
        match n {
            0 => Ok(Verdict::Snooze(Duration::from_secs(1))),
            _ => Err(std::fmt::Error),
        }
    }
    async fn by_error(n: u8) -> Result<u8, Verdict> {
        let text = if n == 0 { "x" } else { "7" };
        Ok(text.parse::<u8>()?)
    }
    assert_eq!(
        verdict(builder().handle("k", explicit), job(0)).await,
        Verdict::Snooze(Duration::from_secs(1))
    );
    assert!(matches!(verdict(builder().handle("k", explicit), job(1)).await, Verdict::Retry { .. }));
    assert_eq!(verdict(builder().handle("k", by_error), job(1)).await, Verdict::result(&7));
    assert!(matches!(verdict(builder().handle("k", by_error), job(0)).await,
        Verdict::Retry { error, .. } if error.contains("invalid digit")));
}

#[tokio::test]
async fn handler_panic_or_undecodable_payload_fails_the_attempt() {
    let error = |verdict: Verdict| match verdict {
        Verdict::Retry { error, retry_in: None } => error,
        other => panic!("expected a failed attempt, got {other:?}"),
    };
    async fn panics(n: u8) {
        assert!(n > 200, "{n} is too small");
    }
    let text = error(verdict(builder().handle("k", panics), job(3)).await);
    assert!(text.contains("panicked") && text.contains("3 is too small"), "{text}");

    let text = error(verdict(builder().handle("k", panics), job("three")).await);
    assert!(text.contains("the payload cannot be deserialised"), "{text}");

    let text =
        error(verdict(builder().handle_blocking("k", |n: u8| assert!(n > 200, "blocked")), job(3)).await);
    assert!(text.contains("blocked"), "{text}");
}

#[tokio::test]
async fn job_timeout_drops_the_handler_future_and_marks_the_job_context_as_cancelled() {
    struct OnDrop(Arc<Mutex<bool>>);
    impl Drop for OnDrop {
        fn drop(&mut self) {
            *self.0.lock().expect("no panic") = true;
        }
    }
    let (dropped, kept) = (Arc::new(Mutex::new(false)), Arc::new(Mutex::new(None)));
    let (sentinel, keep) = (Arc::clone(&dropped), Arc::clone(&kept));
    let builder = builder().handle("k", async move |job: JobCtx| {
        let _sentinel = OnDrop(sentinel);
        *keep.lock().expect("no panic") = Some(job);
        std::future::pending::<()>().await;
    });
    let ended = verdict(builder, job(()).timeout(Duration::from_millis(20))).await;
    assert!(matches!(ended, Verdict::Retry { error, .. } if error.contains("timeout of 20ms")));
    assert!(*dropped.lock().expect("no panic"), "the future was not dropped");
    assert!(kept.lock().expect("no panic").as_ref().expect("ran").is_cancelled());
}

#[tokio::test]
async fn handler_can_clean_up_after_its_timeout_but_the_attempt_fails() {
    let cleaned = Arc::new(Mutex::new(Vec::new()));
    let (by_future, by_thread) = (Arc::clone(&cleaned), Arc::clone(&cleaned));
    let waiting = builder().handle("k", async move |job: JobCtx| {
        job.cancelled().await;
        tokio::time::sleep(Duration::from_millis(20)).await;
        by_future.lock().expect("no panic").push(job.stop_reason());
    });
    let blocking = builder().handle_blocking("k", move |job: JobCtx| {
        while !job.is_cancelled() {
            std::thread::sleep(Duration::from_millis(5));
        }
        std::thread::sleep(Duration::from_millis(20));
        by_thread.lock().expect("no panic").push(job.stop_reason());
    });
    for builder in [waiting, blocking] {
        let ended = verdict(builder, job(()).timeout(Duration::from_millis(500))).await;
        assert!(matches!(ended, Verdict::Retry { error, .. } if error.contains("timeout of 500ms")));
        assert_eq!(cleaned.lock().expect("no panic").pop(), Some(Some(crate::StopReason::TimedOut)));
    }
}

#[tokio::test]
async fn tower_layers_wrap_the_handler_and_their_errors_fail_the_attempt() {
    let count = Arc::new(Mutex::new(Vec::new()));
    let note = |name: &'static str| {
        let count = Arc::clone(&count);
        layer_fn(move |inner: JobService| {
            let count = Arc::clone(&count);
            service_fn(move |job: JobCtx| {
                count.lock().expect("no panic").push(name);
                inner.clone().oneshot(job)
            })
        })
    };
    let ended =
        verdict(builder().layer(note("inner")).handle("k", async || ()).layer(note("outer")), job(())).await;
    assert_eq!((ended, &**count.lock().expect("no panic")), (Verdict::done(), &["outer", "inner"][..]));

    let refuse =
        layer_fn(|_: JobService| service_fn(async |_: JobCtx| Err::<Verdict, BoxError>("not today".into())));
    let ended = verdict(builder().handle("k", async || ()).layer(refuse), job(())).await;
    assert_eq!(ended, Verdict::retry("not today"));
}

#[tokio::test]
async fn worker_configuration_errors_are_reported_when_the_worker_starts() {
    async fn needs(State(_): State<Factor>) {}
    let cases = [
        (builder().handle("k", needs), "no state of type"),
        (builder().handle("k", async || ()).handle_blocking("k", || ()), "two handlers"),
        (builder().handle("k", async || ()).concurrency(0), "concurrency"),
        (builder().handle("k", async || ()).queue_weight("low", 0), "weight 0"),
        (builder(), "no handler"),
        (builder().handle("k", async |_: String, _: u8| ()), "both alloc::string::String and u8"),
        (builder().handle_blocking("k", |_: u8, _: JobCtx, _: u8| ()), "`State(value): State<u8>`"),
    ];
    for (builder, part) in cases {
        let error = builder.build().run().await.expect_err("a mistake");
        assert!(matches!(&error, Error::Setup(text) if text.contains(part)), "{error}");
    }
}

/// The ways in which a test handler reacts to a stop request.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Reaction {
    /// Ignores the request and never returns.
    Ignores,
    /// Returns the error from `check`.
    Checks,
    /// Sees the request and returns `Ok` with partial work.
    Breaks,
    /// Returns `Verdict::cancel`.
    Cancels,
    /// Returns `Verdict::dead`.
    Refuses,
    /// Finishes its work without checking for a stop request.
    Finishes,
    /// Sees the request, finishes its work and calls `complete_anyway`.
    CompletesAnyway,
}

async fn react(reaction: Reaction, job: JobCtx) -> Result<u32, Verdict> {
    if reaction == Reaction::Ignores {
        std::future::pending::<()>().await;
    }
    // Wait for the stop request without marking it as seen.
    job.running().stop.raised(None).await;
    match reaction {
        Reaction::Ignores | Reaction::Finishes => Ok(3_000),
        Reaction::Checks => job.check().map(|()| 0).map_err(Verdict::from),
        Reaction::Breaks => Ok(if job.is_cancelled() { 179 } else { 3_000 }),
        Reaction::Cancels => Err(Verdict::cancel("cancelled by the user")),
        Reaction::Refuses => Err(Verdict::dead("aborted")),
        Reaction::CompletesAnyway => {
            assert!(job.stop_reason().is_some());
            job.complete_anyway();
            Ok(3_000)
        }
    }
}

/// Starts a handler, asks it to stop for `reason`, and returns the reported outcome.
async fn stopped(reason: StopLevel, reaction: Reaction) -> Option<wire::Verdict> {
    let handler = JobService::from_async(async move |job: JobCtx| react(reaction, job).await);
    let registry = HandlerRegistry {
        handlers: HashMap::from([("k".to_owned(), handler)]),
        cancel_grace: if reaction == Reaction::Ignores { Duration::ZERO } else { TIMEOUT },
        blocking_grace: TIMEOUT,
        unknown: crate::mutex::Mutex::default(),
    };
    let (outcomes, mut ends) = mpsc::channel(1);
    let job = running_job();
    tokio::spawn(execute(Arc::new(registry), WorkerSlot::new(job.clone(), outcomes)));
    tokio::task::yield_now().await;
    job.running().stop.raise(reason);
    let ended = tokio::time::timeout(TIMEOUT, ends.recv()).await.expect("took too long");
    ended.expect("every job has an outcome").verdict
}

fn running_job() -> JobCtx {
    let (progress, _notes) = mpsc::channel(1);
    JobCtx::new(Arc::new(RunningJob {
        output: Output::default(),
        delivery: delivery(1, "k", "null"),
        stop: Stop::default(),
        log: AttemptLog::default(),
        states: Arc::new(StateMap::default()),
        progress,
        client: Client::of_worker().0,
        job_client: std::sync::OnceLock::new(),
        meta: std::sync::OnceLock::new(),
        slots: None,
        steps: crate::steps::Steps::default(),
    }))
}

#[tokio::test]
async fn worker_shutdown_returns_the_job_to_the_queue_unless_the_handler_completes_it() {
    for reaction in
        [Reaction::Ignores, Reaction::Checks, Reaction::Breaks, Reaction::Cancels, Reaction::Refuses]
    {
        for reason in [StopLevel::Shutdown, StopLevel::Now] {
            // `StopLevel::Now` has no grace period, so it is only tested with the handler that never returns.
            if reason == StopLevel::Shutdown || reaction == Reaction::Ignores {
                assert_eq!(stopped(reason, reaction).await, Some(wire::Verdict::Released), "{reaction:?}");
            }
        }
    }
    for reaction in [Reaction::Finishes, Reaction::CompletesAnyway] {
        let done = stopped(StopLevel::Shutdown, reaction).await;
        assert!(
            matches!(&done, Some(wire::Verdict::Done(Some(rows))) if &rows.data[..] == b"3000"),
            "{done:?}"
        );
    }
}

#[tokio::test]
async fn cancelled_job_is_reported_as_cancelled_unless_the_handler_completes_it() {
    for reaction in [Reaction::Ignores, Reaction::Checks, Reaction::Breaks, Reaction::Cancels] {
        let ended = stopped(StopLevel::Cancelled, reaction).await;
        assert!(matches!(ended, Some(wire::Verdict::Cancelled { .. })), "{reaction:?}: {ended:?}");
    }
    let done = stopped(StopLevel::Cancelled, Reaction::Finishes).await;
    assert!(matches!(done, Some(wire::Verdict::Done(Some(_)))), "{done:?}");
    assert_eq!(stopped(StopLevel::LeaseLost, Reaction::Checks).await, None);
}

#[tokio::test]
async fn handler_sees_the_most_severe_of_several_stop_reasons() {
    let job = running_job();
    assert_eq!((job.stop_reason(), job.check()), (None, Ok(())));
    job.running().stop.raise(StopLevel::Shutdown);
    assert_eq!(job.check().expect_err("told to stop").reason(), StopReason::WorkerStops);
    job.running().stop.raise(StopLevel::LeaseLost);
    assert_eq!(job.stop_reason(), Some(StopReason::LeaseLost), "a lost lease takes precedence");
}

#[tokio::test]
async fn blocking_handler_runs_inside_the_tokio_runtime_and_the_tracing_span_of_its_job() {
    fn fetch(job: JobCtx) -> Result<u32, BoxError> {
        let runtime = tokio::runtime::Handle::current();
        let spawned = tokio::spawn(async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            1
        });
        let slept = runtime.block_on(tokio::time::timeout(TIMEOUT, spawned))??;
        tracing::info!(marker = "from-a-thread", attempt = job.attempt());
        Ok(slept)
    }
    crate::log_test::listen();
    assert_eq!(verdict(builder().handle_blocking("k", fetch), job(())).await, Verdict::result(&1));
    let line = crate::log_test::line("from-a-thread");
    assert!(line.contains("job{id="), "{line}");
}

/// The first attempt has timed out, but its handler still occupies the only thread.
#[tokio::test]
async fn job_that_times_out_waiting_for_a_blocking_thread_does_not_use_an_attempt() {
    let runs = Arc::new(std::sync::atomic::AtomicU32::new(0));
    let counted = Arc::clone(&runs);
    let (release, gate) = std::sync::mpsc::sync_channel::<()>(1);
    let gate = Arc::new(Mutex::new(gate));
    let handler = move || {
        counted.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        gate.lock().expect("no panic").recv_timeout(TIMEOUT).map_err(|e| e.to_string())
    };
    let grace = Duration::from_millis(30);
    let worker = builder().cancel_grace(grace).blocking_threads(1).handle_blocking("k", handler).build();
    let attempt =
        async |timeout| perform(&worker, job(()).timeout(timeout)).await.expect("a good worker").verdict;
    let short = Duration::from_millis(30);
    assert!(
        matches!(attempt(short).await, Verdict::Retry { error, .. } if error.contains("timeout of 30ms"))
    );
    assert_eq!(attempt(short).await, Verdict::Snooze(Duration::from_secs(1)), "no thread was free");
    let without_timeout = perform(&worker, job(())).await.expect("a good worker").verdict;
    assert_eq!(without_timeout, Verdict::Snooze(Duration::from_secs(1)), "the thread may never be free");
    // Unblock the handler twice, for the first and the last attempt. The others must not start now.
    release.send(()).expect("the first run waits");
    release.send(()).expect("the first run is released");
    assert_eq!(attempt(TIMEOUT).await, Verdict::done());
    assert_eq!(runs.load(std::sync::atomic::Ordering::SeqCst), 2, "the abandoned run must not start later");
}

#[tokio::test]
async fn jobs_without_a_handler_are_delayed_and_cause_only_one_warning() {
    crate::log_test::listen();
    let registry = Arc::new(HandlerRegistry {
        handlers: HashMap::new(),
        cancel_grace: TIMEOUT,
        blocking_grace: TIMEOUT,
        unknown: crate::mutex::Mutex::default(),
    });
    for _ in 0..3 {
        let (outcomes, mut ends) = mpsc::channel(1);
        execute(Arc::clone(&registry), WorkerSlot::new(running_job(), outcomes)).await;
        let ended = ends.recv().await.expect("an outcome").verdict;
        assert_eq!(ended, Some(wire::Verdict::Snooze { ms: 5_000 }));
    }
    let mut lines = crate::log_test::lines("this worker has no handler for the kind");
    // The log is shared with other tests, which use other kinds.
    lines.retain(|line| line.contains("kind=\"k\""));
    assert!(lines.len() == 1 && lines[0].contains("WARN"), "{lines:?}");

    let alone = perform(&builder().handle("other", async || ()).build(), job(3)).await;
    assert!(
        matches!(&alone, Err(Error::Setup(text)) if text.contains("no handler for the kind \"k\"")),
        "{alone:?}"
    );
}

#[tokio::test]
async fn failed_attempt_logs_a_warning_but_a_failed_last_attempt_logs_an_error() {
    crate::log_test::listen();
    let fails = |text: &'static str| builder().handle("k", async move || Err::<(), _>(text));
    verdict(fails("first-of-two"), job(()).max_attempts(2)).await;
    verdict(fails("only-one"), job(()).max_attempts(1)).await;
    assert!(crate::log_test::line("first-of-two").contains("WARN"));
    assert!(crate::log_test::line("only-one").contains("ERROR"));
    verdict(builder().handle("k", async || Ok::<_, String>(vec![0_u8; 1 << 20])), job(())).await;
    assert!(crate::log_test::line("has finished, but its result").contains("ERROR"));
}

#[tokio::test]
async fn job_is_returned_to_the_queue_if_its_task_is_dropped() {
    let (outcomes, mut ends) = mpsc::channel(1);
    drop(WorkerSlot::new(running_job(), outcomes));
    assert_eq!(ends.recv().await.expect("an outcome").verdict, Some(wire::Verdict::Released));
}

#[tokio::test]
async fn job_whose_task_is_dropped_counts_as_interrupted_if_it_has_started() {
    for has_started in [true, false] {
        let job = running_job();
        has_started.then(|| job.running().stop.start());
        drop(WorkerSlot::new(job.clone(), mpsc::channel(1).0));
        assert_eq!(job.running().stop.was_interrupted(), has_started);
    }
}

#[tokio::test]
async fn job_that_times_out_waiting_for_a_layer_does_not_use_an_attempt() {
    #[derive(Clone)]
    struct Saturated;
    impl tower::Service<JobCtx> for Saturated {
        type Response = Verdict;
        type Error = BoxError;
        type Future = std::future::Ready<Result<Verdict, BoxError>>;

        fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), BoxError>> {
            std::task::Poll::Pending
        }

        fn call(&mut self, _: JobCtx) -> Self::Future {
            std::future::ready(Ok(Verdict::done()))
        }
    }
    let worker = builder().handle("k", async || ()).layer(layer_fn(|_: JobService| Saturated));
    assert_eq!(
        verdict(worker, job(()).timeout(Duration::from_millis(10))).await,
        Verdict::Snooze(NOT_STARTED_WAIT)
    );
}

#[tokio::test]
async fn progress_updates_are_reported_in_order_and_clamped_to_their_limits() {
    let worker = builder()
        .handle("k", async |job: JobCtx| {
            job.progress(10, "begun").await;
            job.try_progress(200, "x".repeat(10_000));
        })
        .build();
    let Performed { progress, .. } = perform(&worker, job(())).await.expect("a good worker");
    assert_eq!(progress[0], (10, "begun".to_owned()));
    assert_eq!(progress[1].0, 100);
    assert!(progress[1].1.len() <= windlass_protocol::limits::PROGRESS_BYTES_MAX);
}

#[tokio::test]
async fn error_of_the_application_in_a_loop_keeps_its_type() {
    async fn read(uses_anyhow: bool, job: JobCtx) -> Result<u8, Error> {
        let turn = |n| async move {
            let error = || Err::<(), _>(std::io::Error::other("no such page"));
            if uses_anyhow {
                error().map_err(anyhow::Error::from)?;
            }
            error()?;
            Ok(Some(n + 1))
        };
        job.repeat("pages", 0, turn).await
    }
    for uses_anyhow in [false, true] {
        let builder =
            builder().on_error(|error: &std::io::Error, _| Some(Verdict::dead(error))).handle("k", read);
        assert_eq!(verdict(builder, job(uses_anyhow)).await, Verdict::dead("no such page"));
    }
}

#[tokio::test]
async fn output_from_a_task_that_a_step_has_spawned_gets_a_warning() {
    async fn answer(spawns: bool, job: JobCtx) -> Result<(), Error> {
        let own = job.clone();
        let emit = async move { own.emit("word") };
        if spawns {
            return job.step("answer", || tokio::spawn(emit)).await;
        }
        let step = job.step("answer", || tokio::spawn(tokio::task::yield_now()));
        tokio::join!(step, tokio::task::yield_now().then(|()| emit)).0
    }
    crate::log_test::listen();
    for spawns in [false, true] {
        assert_eq!(verdict(builder().handle("k", answer), job(spawns)).await, Verdict::done());
        assert_eq!(crate::log_test::lines("does not belong to the running step").len(), usize::from(spawns));
    }
}
