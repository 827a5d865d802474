//! This module implements the standard benchmark phases: enqueue, stream, run, enqueue and run concurrently,
//! latency, and payload sizes. Each phase fails if the server cannot be reached or refuses the jobs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use windlass_worker::Job;

use super::producers::{KIND, Offered, OfferedLoad, offer, payload};
use super::scenario::{Measured, Scenario};
use super::worker_pool::{StartLatencies, WorkerPool, counting, timing};
use windlass_cli::error::CliError;

/// Requests per second in the latency phase. The rate is low enough that even a slow machine does not build
/// up a backlog.
const LATENCY_RATE: f64 = 200.0;
/// Maximum number of jobs in the latency phase. At `LATENCY_RATE`, this many jobs take ten seconds.
const LATENCY_JOBS: u64 = 2_000;
/// Number of producers in the second streaming phase. It is chosen to be more than the CPU count of a small
/// machine, and less than that of a large one.
const STREAM_PRODUCERS: u32 = 4;
/// Payload sizes to compare.
const PAYLOAD_BYTES: [usize; 3] = [100, 1_000, 64_000];
/// Maximum total payload size per phase, so that phases with large payloads do not take too long.
const PAYLOAD_BYTES_ALL: u64 = 512 * 1024 * 1024;

/// The label in the report for latencies that a producer measures.
pub(super) const CONFIRMED: &str = "time from the request to its durable confirmation";
/// The label in the report for latencies that a worker measures.
pub(super) const STARTED: &str = "time from the request to the start of the handler";

type ReportLines = Result<Vec<Measured>, CliError>;

/// Runs the standard phases: enqueueing jobs, running jobs, doing both concurrently, and measuring latency.
pub(super) async fn all(bench: &Scenario) -> ReportLines {
    let mut lines = producers(bench).await?;
    lines.push(run_backlog(bench, lines.iter().map(|line| line.jobs).sum()).await?);
    lines.push(together(bench, &OfferedLoad::bulk(bench)).await?);
    lines.push(at_rate(bench, "latency_200", LATENCY_RATE, LATENCY_JOBS, 1).await?);
    Ok(lines)
}

/// Enqueues one job per request with one producer and with many, and then enqueues in batches.
pub(super) async fn enqueue(bench: &Scenario) -> ReportLines {
    let lines = producers(bench).await?;
    // Run the enqueued jobs, so that none are left behind on an existing server that was chosen with
    // `--server`.
    run_backlog(bench, lines.iter().map(|line| line.jobs).sum()).await?;
    Ok(lines)
}

async fn producers(bench: &Scenario) -> ReportLines {
    let one = OfferedLoad::one_by_one(bench, 1);
    let many = OfferedLoad::one_by_one(bench, bench.setting.producers);
    Ok(vec![
        confirmed(bench, "enqueue_one", &one).await?,
        confirmed(bench, "enqueue_many", &many).await?,
        confirmed(bench, "enqueue_batches", &OfferedLoad::bulk(bench)).await?,
    ])
}

pub(super) async fn confirmed(
    bench: &Scenario,
    name: &'static str,
    load: &OfferedLoad,
) -> Result<Measured, CliError> {
    let text = match load.batch {
        1 => format!("enqueue one by one, {}", load.producers_text()),
        batch => format!("enqueue in batches of {batch}, {}", load.producers_text()),
    };
    let phase = bench.begin(name, text, load.jobs);
    let Offered { jobs, latencies } = offer(bench, load, &phase.bar).await?;
    Ok(described(bench.end(phase, jobs).with_latencies(CONFIRMED, latencies), load))
}

fn described(line: Measured, load: &OfferedLoad) -> Measured {
    line.with("producers", load.producers).with("batch", load.batch).with("payload_bytes", load.payload_bytes)
}

/// Enqueues with `Client::enqueue_many`, first with one producer and then with several.
pub(super) async fn stream(bench: &Scenario) -> ReportLines {
    let mut lines = Vec::new();
    for (name, producers) in [("stream_one", 1), ("stream_many", STREAM_PRODUCERS)] {
        let plural = if producers == 1 { "" } else { "s" };
        let text = format!("enqueue as a stream, {producers} producer{plural}");
        let phase = bench.begin(name, text, bench.jobs);
        let mut streams = JoinSet::new();
        for number in 0..u64::from(producers) {
            let share =
                bench.jobs / u64::from(producers) + u64::from(number < bench.jobs % u64::from(producers));
            let (client, meter, bar) = (bench.connect().await?, bench.meter(), phase.bar.clone());
            // All clones of this job share one payload buffer, as they would in a producer that sends the
            // same text to many recipients.
            let job = Job::raw(KIND, payload(0, bench.setting.payload_bytes)).queue(bench.queue.as_str());
            streams.spawn(async move {
                let jobs = (0..share).map(|_| job.clone());
                let done = client.enqueue_many(jobs).on_result(|_, result| {
                    if result.is_ok() {
                        meter.enqueued.fetch_add(1, Ordering::Relaxed);
                    }
                });
                let done = done.await;
                bar.inc(share);
                done
            });
        }
        let mut jobs = 0;
        while let Some(ended) = streams.join_next().await {
            let ended = ended.map_err(|e| CliError::failure(format!("bench: a producer failed: {e}")))?;
            jobs += ended.map_err(|e| CliError::failure(format!("bench: {e}")))?.enqueued;
        }
        let line = bench.end(phase, jobs);
        lines.push(line.with("producers", producers).with("payload_bytes", bench.setting.payload_bytes));
        run_backlog(bench, jobs).await?;
    }
    Ok(lines)
}

/// Enqueues a backlog and runs it.
pub(super) async fn run(bench: &Scenario) -> ReportLines {
    let filled = confirmed(bench, "enqueue_batches", &OfferedLoad::bulk(bench)).await?;
    let ran = run_backlog(bench, filled.jobs).await?;
    Ok(vec![filled, ran])
}

/// Runs waiting jobs with the configured number of workers.
async fn run_backlog(bench: &Scenario, jobs: u64) -> Result<Measured, CliError> {
    run_backlog_with(bench, "run", bench.setting.workers(), jobs).await
}

async fn run_backlog_with(
    bench: &Scenario,
    name: &'static str,
    workers: u32,
    jobs: u64,
) -> Result<Measured, CliError> {
    let concurrency = bench.setting.concurrency;
    let prefetch = if bench.setting.prefetch { ", with prefetch" } else { "" };
    let text = match workers {
        1 => format!("run the backlog, {concurrency} at a time{prefetch}"),
        _ => format!("run the backlog, {workers} workers, {concurrency} at a time each{prefetch}"),
    };
    let base = bench.runs();
    let phase = bench.begin(name, text, jobs);
    let pool = WorkerPool::start(bench, workers, &counting(bench))?;
    bench.until(base + jobs, None, &phase.bar).await?;
    // This returns once the server has confirmed the completion of every job.
    pool.stop().await?;
    Ok(bench.end(phase, jobs).with("workers", workers).with("concurrency", concurrency))
}

/// Enqueues and runs a backlog once for each configured number of workers.
pub(super) async fn drain(bench: &Scenario) -> ReportLines {
    let workers = match &bench.setting.workers[..] {
        [] => vec![1, 2, 8],
        some => some.to_vec(),
    };
    let mut lines = Vec::new();
    for workers in workers {
        let filled = confirmed(bench, "enqueue_batches", &OfferedLoad::bulk(bench)).await?;
        lines.push(run_backlog_with(bench, "drain", workers, filled.jobs).await?);
    }
    Ok(lines)
}

/// Enqueues and runs jobs concurrently, first in batches and then with one job per request.
pub(super) async fn both(bench: &Scenario) -> ReportLines {
    let one_by_one = OfferedLoad::one_by_one(bench, bench.setting.producers);
    Ok(vec![together(bench, &OfferedLoad::bulk(bench)).await?, together(bench, &one_by_one).await?])
}

async fn together(bench: &Scenario, load: &OfferedLoad) -> Result<Measured, CliError> {
    let (name, text) = match load.batch {
        1 => ("both_one_by_one", format!("enqueue and run, one by one, {}", load.producers_text())),
        batch => ("both", format!("enqueue and run, batches of {batch}")),
    };
    let base = bench.runs();
    let workers = bench.setting.workers();
    let pool = WorkerPool::start(bench, workers, &counting(bench))?;
    let phase = bench.begin(name, text, load.jobs);
    let offered = offer(bench, load, &phase.bar).await?;
    bench.until(base + offered.jobs, None, &phase.bar).await?;
    pool.stop().await?;
    let line = bench.end(phase, offered.jobs).with_latencies(CONFIRMED, offered.latencies);
    Ok(described(line, load).with("workers", workers).with("concurrency", bench.setting.concurrency))
}

/// Measures latency at 200 jobs per second, and at half of the maximum rate reached with one job per request.
pub(super) async fn latency(bench: &Scenario) -> ReportLines {
    let time = bench.setting.seconds.as_secs_f64();
    let jobs = (LATENCY_RATE * time).round().clamp(1.0, LATENCY_JOBS as f64) as u64;
    let idle = at_rate(bench, "latency_200", LATENCY_RATE, jobs, 1).await?;
    let mut load = OfferedLoad::one_by_one(bench, bench.setting.producers);
    load.seconds = Some(bench.setting.seconds / 2);
    // Remove the limit on the number of jobs, so that only the time limit ends the measurement of the maximum
    // rate.
    load.jobs = u64::MAX / 2;
    let full = together(bench, &load).await?;
    let half = (full.rate() as f64 / 2.0).max(1.0);
    let jobs = (half * time).round().max(1.0) as u64;
    let line = at_rate(bench, "latency_half", half, jobs, bench.setting.producers).await?;
    Ok(vec![idle, line.with("full_load_jobs_per_second", full.rate())])
}

async fn at_rate(
    bench: &Scenario,
    name: &'static str,
    rate: f64,
    jobs: u64,
    producers: u32,
) -> Result<Measured, CliError> {
    let base = bench.runs();
    let starts = StartLatencies::new();
    let workers = bench.setting.workers();
    let pool = WorkerPool::start(bench, workers, &timing(bench, &starts))?;
    let load =
        OfferedLoad { jobs, seconds: None, rate: Some(rate), ..OfferedLoad::one_by_one(bench, producers) };
    let phase = bench.begin(name, format!("latency at {rate:.0} jobs/s"), jobs);
    let offered = offer(bench, &load, &phase.bar).await?;
    bench.until(base + offered.jobs, None, &phase.bar).await?;
    let line = bench.end(phase, offered.jobs).with_latencies(STARTED, starts.take());
    pool.stop().await?;
    let confirmed = offered.latencies.value_at_quantile(0.5);
    Ok(described(line, &load).with("confirmation_p50_us", confirmed))
}

/// Enqueues and runs a backlog for each size in `PAYLOAD_BYTES`.
pub(super) async fn payloads(bench: &Scenario) -> ReportLines {
    let mut lines = Vec::new();
    for bytes in PAYLOAD_BYTES {
        let mut load = OfferedLoad::bulk(bench).sized(bytes, bench.setting.batch);
        load.jobs = bench.jobs.min(PAYLOAD_BYTES_ALL / bytes as u64);
        let mut filled = confirmed(bench, "payloads_enqueue", &load).await?;
        filled.phase = format!("{}, {bytes} B", filled.phase);
        let mut ran = run_backlog_with(bench, "payloads_run", bench.setting.workers(), filled.jobs).await?;
        ran.phase = format!("{}, {bytes} B", ran.phase);
        lines.extend([filled, ran.with("payload_bytes", bytes)]);
    }
    Ok(lines)
}

/// Runs a few jobs before the measurements, to open connections, fill caches and create the first journal
/// segment.
pub(super) async fn warm_up(bench: &Scenario) -> Result<(), CliError> {
    let load = OfferedLoad { jobs: 1_000, ..OfferedLoad::bulk(bench) };
    let filled = confirmed(bench, "warm_up", &load).await?;
    run_backlog_with(bench, "warm_up", 1, filled.jobs).await.map(drop)
}

/// Runs jobs from a backlog until `jobs` have finished or `time_limit` has passed.
pub(super) async fn run_some(
    bench: &Scenario,
    name: &'static str,
    text: &str,
    jobs: u64,
    time_limit: Duration,
) -> Result<Measured, CliError> {
    let base = bench.runs();
    let phase = bench.begin(name, text.to_owned(), jobs);
    let workers = bench.setting.workers();
    let pool = WorkerPool::start(bench, workers, &counting(bench))?;
    bench.until(base + jobs, Some(time_limit), &phase.bar).await?;
    let line = bench.end(phase, bench.runs() - base);
    pool.stop().await?;
    Ok(line.with("workers", workers).with("concurrency", bench.setting.concurrency))
}

/// Fills the benchmark's queue and returns the measurements for the report.
pub(super) async fn fill(bench: &Scenario, name: &'static str, jobs: u64) -> Result<Measured, CliError> {
    confirmed(bench, name, &OfferedLoad { jobs, ..OfferedLoad::bulk(bench) }).await
}

/// Kills the server and measures how long it takes to become ready again.
///
/// # Errors
/// Fails if the server does not restart.
pub(super) async fn kill(
    bench: &mut Scenario,
    name: &'static str,
    text: String,
    jobs: u64,
) -> Result<Measured, CliError> {
    let phase = bench.begin(name, text, jobs);
    bench.crash().await?;
    let mut restart = bench.end(phase, jobs);
    // The server is now a different process, so its CPU times before and after are not comparable.
    (restart.server_cores, restart.client_cores) = (None, None);
    Ok(restart)
}
