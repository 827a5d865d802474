//! This module benchmarks delayed jobs and retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use windlass_protocol::time::millis;
use windlass_worker::{JobCtx, Verdict};

use super::phases::{CONFIRMED, fill};
use super::producers::{Offered, OfferedLoad, ScheduledFor, number_in, offer};
use super::scenario::{Measured, Scenario};
use super::worker_pool::{StartLatencies, WorkerPool};
use windlass_cli::error::CliError;
use windlass_cli::value;

/// The lowest enqueue rate that the benchmark expects, in jobs per second. The jobs are scheduled far enough
/// ahead that, at this rate, all of them are enqueued before they become due.
const ENQUEUE_RATE_MIN: u64 = 25_000;
/// Safety margin between the time at which all jobs should be enqueued and the time at which they become due.
const LEAD: Duration = Duration::from_secs(3);
/// Delay before a failed job's second attempt.
const RETRY_WAIT: Duration = Duration::from_secs(1);

fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Measures how late delayed jobs start: first with due times spread over one second, then with all jobs due
/// at the same instant.
///
/// # Errors
/// Fails if the server cannot be reached or refuses a request, or if jobs became due before all were
/// enqueued.
pub(super) async fn timers(bench: &Scenario) -> Result<Vec<Measured>, CliError> {
    let mut lines = due_together(bench, 1_000, ["timers_enqueue", "timers_run"], "within one second").await?;
    let names = ["timers_instant_enqueue", "timers_instant_run"];
    lines.extend(due_together(bench, 1, names, "at the same instant").await?);
    Ok(lines)
}

async fn due_together(
    bench: &Scenario,
    spread_ms: u64,
    [enqueue, run]: [&'static str; 2],
    when: &str,
) -> Result<Vec<Measured>, CliError> {
    let jobs = bench.jobs;
    let lead = LEAD + Duration::from_millis(jobs * 1_000 / ENQUEUE_RATE_MIN);
    let first = value::now().plus_ms(millis(lead));
    let due = Instant::now() + lead;
    let load = OfferedLoad { due: Some(ScheduledFor { first, spread_ms }), ..OfferedLoad::bulk(bench) };
    let phase = bench.begin(enqueue, format!("enqueue {jobs} delayed jobs, all due {when}"), jobs);
    let Offered { jobs, latencies } = offer(bench, &load, &phase.bar).await?;
    let filled = bench.end(phase, jobs).with_latencies(CONFIRMED, latencies);
    if Instant::now() >= due {
        return Err(CliError::failure(format!(
            "bench timers: the jobs became due after {lead:?}, while some were still being enqueued, \
             so their lateness cannot be measured; use a lower --jobs"
        )));
    }
    let (early, starts) = (Arc::new(AtomicU64::new(0)), StartLatencies::new());
    let base = bench.runs();
    let handler = lateness(bench, &starts, &early);
    let pool = WorkerPool::start(bench, bench.setting.workers(), &handler)?;
    tokio::time::sleep_until(due.into()).await;
    let phase = bench.begin(run, format!("run jobs due {when} (latency from the due time)"), jobs);
    bench.until(base + jobs, None, &phase.bar).await?;
    let line = bench.end(phase, jobs);
    pool.stop().await?;
    let line = line.with_latencies("time from the due time to the start of the handler", starts.take());
    Ok(vec![filled, line.with("early", early.load(Ordering::Relaxed))])
}

/// Returns a handler that records how late each job starts. Early starts are counted separately.
fn lateness(
    bench: &Scenario,
    starts: &StartLatencies,
    early: &Arc<AtomicU64>,
) -> impl Fn(JobCtx) -> std::future::Ready<()> + Clone + Send + Sync + use<> {
    let (meter, starts, early) = (bench.meter(), starts.clone(), Arc::clone(early));
    move |job| {
        if let Some(due_ms) = number_in(job.payload()) {
            match now_us().checked_sub(due_ms * 1_000) {
                Some(late) => {
                    let late = Duration::from_micros(late);
                    starts.record(late);
                    meter.note(late);
                }
                None => _ = early.fetch_add(1, Ordering::Relaxed),
            }
        }
        meter.count_run();
        std::future::ready(())
    }
}

/// Measures jobs that fail on the first attempt and succeed on the second, one second later.
///
/// # Errors
/// Fails if the server cannot be reached or refuses a request.
pub(super) async fn retries(bench: &Scenario) -> Result<Vec<Measured>, CliError> {
    let filled = fill(bench, "retries_enqueue", bench.jobs).await?;
    let jobs = filled.jobs;
    let base = bench.runs();
    let text = format!("run jobs that fail once and retry after {RETRY_WAIT:?}");
    let phase = bench.begin("retries_run", text, 2 * jobs);
    let meter = bench.meter();
    let handler = move |job: JobCtx| {
        meter.count_run();
        std::future::ready(match job.attempt() {
            1 => Verdict::retry_in(RETRY_WAIT, "this benchmark fails the first attempt on purpose"),
            _ => Verdict::done(),
        })
    };
    let pool = WorkerPool::start(bench, bench.setting.workers(), &handler)?;
    bench.until(base + 2 * jobs, None, &phase.bar).await?;
    pool.stop().await?;
    Ok(vec![filled, bench.end(phase, jobs).with("attempts", 2 * jobs)])
}
