//! Tests of handlers for many jobs, without a server or with a mock server.

use std::sync::Arc;

use tokio::sync::{Semaphore, mpsc};
use tower::layer::layer_fn;
use tower::{ServiceExt, service_fn};
use windlass_protocol::wire::{self, ClientFrame, Delivery, ServerFrame};

use super::*;
use crate::peer_test::{MockConnection, MockServer, TIMEOUT, delivery, lease};
use crate::testing::{perform, perform_many};
use crate::{BoxError, Job, JobCtx, JobService, RunningWorker, State, Verdict, Worker, WorkerBuilder};

/// Limits whose wait never ends within a test.
const FULL_ONLY: Many = Many::new().max_wait(WAIT_MAX);

fn builder() -> WorkerBuilder {
    Worker::builder("127.0.0.1:7421")
}

fn job(payload: impl serde::Serialize) -> Job {
    Job::new("k", &payload).expect("JSON")
}

async fn verdicts(builder: WorkerBuilder, jobs: impl IntoIterator<Item = Job>) -> Vec<Verdict> {
    let done = tokio::time::timeout(TIMEOUT, perform_many(&builder.build(), jobs)).await;
    done.expect("took too long").expect("a good worker").into_iter().map(|done| done.verdict).collect()
}

/// Runs two jobs through a handler.
async fn both<M: 'static>(handler: impl ManyHandler<M, Item = u8>) -> Vec<Verdict> {
    verdicts(builder().handle_many("k", FULL_ONLY, handler), [job(1), job(2)]).await
}

fn twice(verdict: Verdict) -> [Verdict; 2] {
    [verdict.clone(), verdict]
}

/// Gives each job the size of its call as its result.
async fn call_size<T>(items: Vec<T>) -> Vec<Verdict> {
    vec![Verdict::result(&items.len()); items.len()]
}

#[tokio::test]
async fn each_job_has_its_own_context_and_outcome() {
    async fn add(
        numbers: Vec<u8>,
        State(base): State<u8>,
        jobs: Vec<JobCtx>,
    ) -> Vec<Result<String, Verdict>> {
        let outcome = |(n, job): (&u8, &JobCtx)| match n {
            0 => Err(Verdict::dead("zero")),
            n => Ok(format!("{} {} of {}", job.tags()[0], n + base, jobs.len())),
        };
        numbers.iter().zip(&jobs).map(outcome).collect()
    }
    let jobs = [job(1).tag("a"), job("one"), job(0), job(2).tag("b")];
    let done = verdicts(builder().state(10_u8).handle_many("k", FULL_ONLY, add), jobs).await;
    assert_eq!([&done[0], &done[3]], [&Verdict::result("a 11 of 3"), &Verdict::result("b 12 of 3")]);
    assert!(matches!(&done[1], Verdict::Retry { error, .. } if error.contains("cannot be deserialised")));
    assert_eq!(done[2], Verdict::dead("zero"));
}

#[tokio::test]
async fn single_outcome_panic_or_wrong_length_applies_to_all_jobs() {
    async fn panics(_: Vec<u8>) {
        panic!("broken");
    }
    let no = twice(Verdict::retry("no"));
    assert_eq!(both(async |_: Vec<u8>| ()).await, twice(Verdict::done()));
    assert_eq!(both(async |_: Vec<u8>| Ok::<_, std::io::Error>(())).await, twice(Verdict::done()));
    assert_eq!(both(async |_: Vec<u8>| Err::<(), _>("no")).await, no);
    assert_eq!(both(async |_: Vec<u8>| Err::<Vec<Verdict>, BoxError>("no".into())).await, no);
    assert_eq!(both(async |_: Vec<u8>| Err::<(), _>(Verdict::dead("no"))).await, twice(Verdict::dead("no")));
    assert_eq!(both(panics).await, twice(Verdict::retry("the handler panicked: broken")));
    for length in [0, 1, 3] {
        let text = format!(
            "the handler returned {length} outcomes for 2 jobs; return one for each job, in the same order"
        );
        assert_eq!(both(async move |_: Vec<u8>| vec![(); length]).await, twice(Verdict::retry(text)));
    }
}

#[tokio::test]
async fn error_callbacks_and_layers_see_each_job() {
    async fn parse(texts: Vec<String>) -> anyhow::Result<Vec<anyhow::Result<u8>>> {
        texts[0].parse::<u8>()?;
        Ok(texts.iter().map(|text| Ok(text.parse()?)).collect())
    }
    let skip = layer_fn(|inner: JobService| {
        service_fn(move |job: JobCtx| {
            let inner = inner.clone();
            async move {
                if job.tags().is_empty() { Ok(Verdict::cancel("skipped")) } else { inner.oneshot(job).await }
            }
        })
    });
    let worker = || {
        let dead =
            |_: &std::num::ParseIntError, job: &JobCtx| Some(Verdict::dead(format!("[{}]", job.tags()[0])));
        builder().handle_many("k", FULL_ONLY, parse).on_error(dead).layer(skip)
    };
    let done = verdicts(worker(), [job("x"), job("1").tag("a"), job("x").tag("b")]).await;
    assert_eq!(done, [Verdict::cancel("skipped"), Verdict::result(&1), Verdict::dead("[b]")]);
    let done = verdicts(worker(), [job("x").tag("a"), job("1").tag("b")]).await;
    assert_eq!(done, [Verdict::dead("[a]"), Verdict::dead("[b]")]);
}

#[tokio::test]
async fn calls_are_limited_in_jobs_and_bytes() {
    let sizes = |sizes: &[u8]| sizes.iter().map(Verdict::result).collect::<Vec<_>>();
    let worker = builder().handle_many("k", FULL_ONLY.max_jobs(2), call_size::<u8>);
    assert_eq!(verdicts(worker, (0..5).map(job)).await, sizes(&[2, 2, 2, 2, 1]));
    let large = Job::raw("k", crate::Payload::json(vec![b'1'; 4 << 20]));
    let worker = builder().handle_many("k", FULL_ONLY, call_size::<crate::RawPayload>);
    assert_eq!(verdicts(worker, vec![large; 5]).await, sizes(&[4, 4, 4, 4, 1]));
}

#[tokio::test]
async fn timeout_fails_only_its_own_job() {
    async fn outlast(_: Vec<u8>, jobs: Vec<JobCtx>) {
        jobs[0].cancelled().await;
    }
    let worker = builder().handle_many("k", FULL_ONLY, outlast);
    let done = verdicts(worker, [job(1).timeout(Duration::from_millis(500)), job(2)]).await;
    assert_eq!(
        done,
        [
            Verdict::retry("the attempt took longer than its timeout of 500ms"),
            Verdict::Snooze(Duration::ZERO)
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_call_does_not_count_towards_the_timeout() {
    async fn slow(_: Vec<u8>) {
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    // The layer holds the second job back, so the first one waits for its call.
    let hold = layer_fn(|inner: JobService| {
        service_fn(move |job: JobCtx| {
            let (inner, wait) =
                (inner.clone(), Duration::from_millis(1_500) * u32::from(job.deadline().is_none()));
            async move {
                tokio::time::sleep(wait).await;
                inner.oneshot(job).await
            }
        })
    });
    let worker = builder().handle_many("k", FULL_ONLY, slow).layer(hold);
    assert_eq!(
        verdicts(worker, [job(1).timeout(Duration::from_secs(4)), job(2)]).await,
        twice(Verdict::done())
    );
}

#[tokio::test]
async fn blocking_work_of_a_call_holds_back_the_retries_of_all_its_jobs() {
    async fn export(
        _: Vec<u8>,
        State(ended): State<Arc<Semaphore>>,
        jobs: Vec<JobCtx>,
    ) -> Result<(), String> {
        let work = jobs[1].blocking(move || {
            std::thread::sleep(Duration::from_millis(200));
            ended.add_permits(1);
        });
        tokio::time::timeout(Duration::from_millis(10), work).await.map_err(|error| error.to_string())
    }
    let (ended, (sender, mut seen)) = (Arc::new(Semaphore::new(0)), mpsc::channel(2));
    let watched = Arc::clone(&ended);
    let watch = layer_fn(move |inner: JobService| {
        let (sender, ended) = (sender.clone(), Arc::clone(&watched));
        service_fn(move |job: JobCtx| {
            let (inner, sender, ended) = (inner.clone(), sender.clone(), Arc::clone(&ended));
            async move {
                let verdict = inner.oneshot(job.clone()).await;
                job.running().stop.threads_ended().await;
                sender.try_send(ended.available_permits()).unwrap();
                verdict
            }
        })
    });
    verdicts(builder().state(ended).handle_many("k", FULL_ONLY, export).layer(watch), [job(1), job(2)]).await;
    assert_eq!([seen.recv().await, seen.recv().await], [Some(1); 2]);
}

#[tokio::test]
async fn no_job_succeeds_if_the_handler_has_seen_one_of_the_stops() {
    async fn export(_: Vec<u8>, jobs: Vec<JobCtx>) {
        jobs[..2].iter().for_each(|job| job.running().stop.raise(crate::stop::StopLevel::Cancelled));
        jobs[0].cancelled().await;
    }
    let done = verdicts(builder().handle_many("k", FULL_ONLY, export), (0..3).map(job)).await;
    assert_eq!(done[..2], twice(Verdict::cancel("cancelled while it ran")));
    assert_eq!(done[2], Verdict::Snooze(Duration::ZERO));
}

#[tokio::test]
async fn call_is_dropped_when_all_of_its_jobs_have_timed_out() {
    let (sender, mut dropped) = mpsc::channel::<()>(1);
    let sender = Arc::new(std::sync::Mutex::new(Some(sender)));
    let hang = async move |_: Vec<u8>| {
        let _sender = sender.lock().expect("not poisoned").take();
        std::future::pending::<()>().await;
    };
    let worker = builder().handle_many("k", FULL_ONLY, hang).build();
    let done = perform(&worker, job(1).timeout(Duration::from_millis(500))).await.expect("a good worker");
    assert!(matches!(done.verdict, Verdict::Retry { .. }), "{done:?}");
    assert_eq!(tokio::time::timeout(TIMEOUT, dropped.recv()).await, Ok(None));
}

#[tokio::test]
async fn invalid_limits_missing_state_and_second_handler_are_setup_errors() {
    let with = |limits| builder().handle_many("k", limits, call_size::<u8>);
    let cases = [
        (with(Many::new().max_jobs(0)), "max_jobs must be from 1 to 1000"),
        (with(Many::new().max_jobs(1_001)), "max_jobs must be from 1 to 1000"),
        (with(Many::new().max_wait(Duration::MAX)), "max_wait must be at most"),
        (with(Many::new()).handle("k", async || ()), "two handlers"),
        (builder().handle_many("k", Many::new(), async |_: Vec<u8>, _: State<u8>| ()), "no state of type u8"),
    ];
    for (builder, expected) in cases {
        let error = builder.build().start().expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// Starts a worker against a mock server, and waits for its first credit.
async fn connected(
    configure: impl FnOnce(WorkerBuilder) -> WorkerBuilder,
) -> (RunningWorker, MockConnection) {
    let server = MockServer::bind().await;
    let worker =
        configure(Worker::builder(server.address()).gossip(false)).build().start().expect("it starts");
    let mut conn = server.accept().await;
    conn.expect_credit().await;
    (worker, conn)
}

fn numbered(number: u8) -> Delivery {
    delivery(number, "k", &number.to_string())
}

/// Delivers jobs, and waits until the worker has gathered them and requests as many more.
async fn gather(conn: &mut MockConnection, numbers: &[u8]) {
    let credit = conn.credit + u32::try_from(numbers.len()).expect("a few");
    conn.send(ServerFrame::Deliver(numbers.iter().copied().map(numbered).collect())).await;
    while conn.credit < credit {
        assert!(matches!(conn.next_non_heartbeat().await, ClientFrame::Credit { .. }));
    }
}

/// Returns the next `count` reported outcomes, ordered by job.
async fn outcomes(conn: &mut MockConnection, count: usize) -> Vec<(u8, wire::Verdict)> {
    let mut all = Vec::new();
    while all.len() < count {
        all.extend(conn.record().await.into_iter().map(|outcome| (outcome.id.0[0], outcome.verdict)));
    }
    all.sort_by_key(|(number, _)| *number);
    all
}

fn in_call_of(jobs: u8) -> wire::Verdict {
    Verdict::result(&jobs).into_wire()
}

#[tokio::test]
async fn cancelled_and_lost_jobs_are_left_out_and_a_stopping_worker_runs_the_rest() {
    let (worker, mut conn) = connected(|worker| worker.handle_many("k", FULL_ONLY, call_size::<u8>)).await;
    gather(&mut conn, &[1, 2, 3, 4]).await;
    conn.send(ServerFrame::LeaseLost(lease(&numbered(1)))).await;
    conn.send(ServerFrame::CancelJob(lease(&numbered(2)))).await;
    let cancelled = Verdict::cancel("cancelled before its handler started").into_wire();
    assert_eq!(outcomes(&mut conn, 1).await, [(2, cancelled)]);
    let _stopping = tokio::spawn(worker.stop());
    assert_eq!(outcomes(&mut conn, 2).await, [(3, in_call_of(2)), (4, in_call_of(2))]);
}

#[tokio::test]
async fn worker_that_stops_immediately_releases_its_gathered_jobs() {
    let (worker, mut conn) = connected(|worker| worker.handle_many("k", FULL_ONLY, call_size::<u8>)).await;
    gather(&mut conn, &[1]).await;
    let _stopping = tokio::spawn(worker.stop_now());
    assert_eq!(outcomes(&mut conn, 1).await, [(1, wire::Verdict::Released)]);
}

#[tokio::test]
async fn last_retry_of_a_job_runs_in_a_call_of_its_own() {
    let (worker, mut conn) = connected(|worker| worker.handle_many("k", FULL_ONLY, call_size::<u8>)).await;
    gather(&mut conn, &[1, 2]).await;
    let last = |number| Delivery { attempt: 3, max_attempts: 3, ..numbered(number) };
    conn.send(ServerFrame::Deliver(vec![last(3), last(4)])).await;
    assert_eq!(outcomes(&mut conn, 2).await, [(3, in_call_of(1)), (4, in_call_of(1))]);
    let _stopping = tokio::spawn(worker.stop());
    assert_eq!(outcomes(&mut conn, 2).await, [(1, in_call_of(2)), (2, in_call_of(2))]);
}

#[tokio::test]
async fn call_starts_after_max_wait_or_half_of_a_timeout() {
    for (limits, timeout_ms) in [(Many::new(), None), (FULL_ONLY, Some(4_000))] {
        let (_worker, mut conn) = connected(|worker| worker.handle_many("k", limits, call_size::<u8>)).await;
        let began = std::time::Instant::now();
        conn.send(ServerFrame::Deliver(vec![Delivery { timeout_ms, ..numbered(1) }])).await;
        assert_eq!(outcomes(&mut conn, 1).await, [(1, in_call_of(1))]);
        assert!(began.elapsed() >= Duration::from_millis(100), "the call did not wait for more jobs");
    }
}

#[tokio::test]
async fn throttle_returned_for_the_whole_call_applies_to_every_job() {
    let throttle = async |_: Vec<u8>, jobs: Vec<JobCtx>| jobs[0].throttle(Duration::from_secs(3));
    let (_worker, mut conn) =
        connected(|worker| worker.handle_many("k", FULL_ONLY.max_jobs(2), throttle)).await;
    conn.send(ServerFrame::Deliver(vec![numbered(1), numbered(2)])).await;
    let throttled = wire::Verdict::Throttle { ms: 3_000 };
    assert_eq!(outcomes(&mut conn, 2).await, [(1, throttled.clone()), (2, throttled)]);
}

/// Blocks until the test adds a permit.
async fn held(_: Vec<u8>, State(release): State<Arc<Semaphore>>, jobs: Vec<JobCtx>) {
    jobs[0].progress(0, "begun").await;
    let _ = release.acquire().await;
}

async fn call_begun(conn: &mut MockConnection) {
    while !matches!(conn.next_non_heartbeat().await, ClientFrame::Progress { .. }) {}
}

#[tokio::test]
async fn cancelling_one_job_does_not_abort_the_call_of_the_others() {
    let release = Arc::new(Semaphore::new(0));
    let (_worker, mut conn) = connected(|worker| {
        let worker = worker.state(Arc::clone(&release)).cancel_grace(Duration::ZERO);
        worker.handle_many("k", FULL_ONLY.max_jobs(2), held)
    })
    .await;
    conn.send(ServerFrame::Deliver(vec![numbered(1), numbered(2)])).await;
    call_begun(&mut conn).await;
    conn.send(ServerFrame::CancelJob(lease(&numbered(1)))).await;
    assert!(matches!(outcomes(&mut conn, 1).await[..], [(1, wire::Verdict::Cancelled { .. })]));
    release.add_permits(1);
    assert_eq!(outcomes(&mut conn, 1).await, [(2, wire::Verdict::Done(None))]);
}

#[tokio::test]
async fn single_job_does_not_start_while_a_call_occupies_the_only_slot() {
    let (_worker, mut conn) = connected(|worker| {
        let worker = worker.state(Arc::new(Semaphore::new(0))).concurrency(1).handle("single", async || ());
        worker.handle_many("k", Many::new().max_wait(Duration::from_secs(1)), held)
    })
    .await;
    gather(&mut conn, &[1]).await;
    call_begun(&mut conn).await;
    // This uses the credit that the worker granted while it was gathering.
    let single = Delivery { timeout_ms: Some(50), ..delivery(2, "single", "null") };
    conn.send(ServerFrame::Deliver(vec![single])).await;
    // Its timeout has not begun, so it keeps its position in the queue.
    assert_eq!(outcomes(&mut conn, 1).await, [(2, wire::Verdict::Released)]);
    assert_eq!(conn.credit, 2, "a worker without a free slot must not request jobs");
}

#[tokio::test]
async fn job_with_one_attempt_waits_neither_for_more_jobs_nor_for_a_slot() {
    let (_worker, mut conn) = connected(|worker| {
        let worker = worker.state(Arc::new(Semaphore::new(0))).concurrency(1);
        worker.handle_many("k", FULL_ONLY, held)
    })
    .await;
    let once = |delivery| ServerFrame::Deliver(vec![Delivery { max_attempts: 1, ..delivery }]);
    conn.send(once(numbered(1))).await;
    call_begun(&mut conn).await;
    conn.send(once(numbered(2))).await;
    assert_eq!(outcomes(&mut conn, 1).await, [(2, wire::Verdict::Released)]);
}
