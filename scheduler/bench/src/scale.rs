//! This module benchmarks a backlog of millions of jobs, and thousands of queues.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use tokio::time::timeout;
use windlass_protocol::id::QueueName;
use windlass_protocol::limits;

use super::phases::{CONFIRMED, fill, kill, run_some, warm_up};
use super::producers::{Offered, OfferedLoad, latencies, offer, record};
use super::scenario::{Measured, Scenario};
use super::worker_pool::{WorkerPool, counting};
use windlass_cli::error::CliError;

/// Maximum number of jobs in the small backlog. The throughput with the large backlog is compared with the
/// throughput with this one.
const SMALL_JOBS: u64 = 10_000;
/// Number of times the small backlog is filled and run, so that the total time is long enough to measure.
const SMALL_ROUNDS: u32 = 5;
/// Number of times the first page of the job list is fetched.
const PAGES: u32 = 50;
/// Concurrent jobs per worker in the benchmark with many queues.
const SHARE_CONCURRENCY: u32 = 16;

/// Fills a backlog, lists it, kills the server, and runs the jobs after a restart.
///
/// # Errors
/// Fails if the server cannot be reached, refuses a request, or does not restart with all jobs.
pub(super) async fn backlog(bench: &mut Scenario) -> Result<Vec<Measured>, CliError> {
    let jobs = bench.jobs;
    warm_up(bench).await?;
    let small = small_rounds(bench).await?;
    let filled = fill(bench, "backlog_enqueue", jobs).await?.with("waiting", jobs);
    let page = pages(bench, jobs).await?;
    let phase = format!("restart after kill -9, {jobs} jobs waiting");
    let restart = kill(bench, "backlog_restart", phase, jobs).await?;
    let time_limit = bench.setting.seconds;
    let phase = format!("run a backlog of {jobs}, for at most {time_limit:?}");
    let large = run_some(bench, "backlog_run", &phase, jobs, time_limit).await?;
    let beside = large.rate() as f64 / small.rate().max(1) as f64;
    let large = large.with("waiting", jobs).with("rate_beside_small", (beside * 100.0).round() / 100.0);
    Ok(vec![small, filled, page, restart, large])
}

/// Measures the throughput for a small backlog, summed over several rounds.
async fn small_rounds(bench: &Scenario) -> Result<Measured, CliError> {
    let jobs = SMALL_JOBS.min(bench.jobs);
    let phase = format!("run a backlog of {jobs} jobs, {SMALL_ROUNDS} times");
    let round = async || {
        fill(bench, "backlog_small_enqueue", jobs).await?;
        run_some(bench, "backlog_small_run", &phase, jobs, Duration::MAX).await
    };
    let mut sum = round().await?;
    for _ in 1..SMALL_ROUNDS {
        let next = round().await?;
        sum.jobs += next.jobs;
        sum.elapsed += next.elapsed;
    }
    Ok(sum)
}

/// Fetches a page over a new connection. Returns its status and its body.
async fn get(url: &str) -> Result<(u16, Bytes), Box<dyn std::error::Error>> {
    const TIMEOUT: Duration = Duration::from_secs(30);
    let client = legacy::Client::builder(TokioExecutor::new()).build_http::<String>();
    let response = timeout(TIMEOUT, client.get(url.parse()?)).await??;
    Ok((response.status().as_u16(), timeout(TIMEOUT, response.collect()).await??.to_bytes()))
}

/// Measures the latency of listing jobs while the backlog is waiting.
async fn pages(bench: &Scenario, jobs: u64) -> Result<Measured, CliError> {
    let http = bench.own.as_ref().and_then(|own| own.http()).unwrap_or_default().to_owned();
    let url = format!("http://{http}/api/v1/jobs?queue={}&state=ready&limit=50", bench.queue);
    let mut times = latencies();
    let phase = bench.begin("backlog_page", format!("job list, 50 of {jobs} waiting"), u64::from(PAGES));
    for _ in 0..PAGES {
        let sent_at = Instant::now();
        let page = get(&url).await.map_err(|error| CliError::failure(format!("bench: {url}: {error}")));
        let (status, body) = page?;
        record(&mut times, sent_at.elapsed());
        phase.bar.inc(1);
        if status != 200 || !String::from_utf8_lossy(&body).contains("\"jobs\":[{") {
            return Err(CliError::failure(format!(
                "bench: the request for the job list returned no jobs (status {status}, {} bytes); check \
                 that the server has the same version as this program",
                body.len()
            )));
        }
    }
    let line = bench.end(phase, u64::from(PAGES));
    Ok(line
        .with_latencies("time from requesting a page to receiving its last byte", times)
        .with("waiting", jobs))
}

/// Fills many queues with a few jobs each, then divides the queues among several workers and runs the jobs.
///
/// # Errors
/// Fails if the server cannot be reached or refuses a request.
pub(super) async fn queues(bench: &Scenario) -> Result<Vec<Measured>, CliError> {
    let setting = &bench.setting;
    let names: Vec<QueueName> = (0..setting.queues)
        .map(|number| QueueName::new(&format!("{}-{number}", bench.queue)))
        .collect::<Result<_, _>>()?;
    let each = (bench.jobs / u64::from(setting.queues)).max(1);
    let jobs = each * u64::from(setting.queues);
    let batch = usize::try_from(each).unwrap_or(usize::MAX).min(setting.batch);
    let load = OfferedLoad {
        queues: names.clone().into(),
        jobs,
        ..OfferedLoad::bulk(bench).sized(setting.payload_bytes, batch)
    };
    let text = format!("enqueue to {} queues, {batch} per request", setting.queues);
    let phase = bench.begin("queues_enqueue", text, jobs);
    let Offered { jobs, latencies } = offer(bench, &load, &phase.bar).await?;
    let filled = bench.end(phase, jobs).with_latencies(CONFIRMED, latencies).with("queues", setting.queues);

    let shares: Vec<&[QueueName]> = names.chunks(limits::WORKER_QUEUES_MAX).collect();
    let text = format!("run jobs from {} queues, {} workers", setting.queues, shares.len());
    let base = bench.runs();
    let phase = bench.begin("queues_run", text, jobs);
    let pool = WorkerPool::for_shares(bench, &shares, SHARE_CONCURRENCY, &counting(bench))?;
    bench.until(base + jobs, None, &phase.bar).await?;
    pool.stop().await?;
    let ran = bench.end(phase, jobs).with("queues", setting.queues).with("workers", shares.len());
    Ok(vec![filled, ran.with("concurrency", SHARE_CONCURRENCY)])
}
