//! This module benchmarks thousands of idle workers. The workers share the benchmark's runtime, because ten
//! thousand threads would distort the measurement.

use std::time::Duration;

use futures_util::future::try_join_all;
use indicatif::ProgressBar;
use rustix::process::{Resource, getrlimit};
use tokio::sync::mpsc;
use windlass_worker::ConnectionEvent;

use super::phases::STARTED;
use super::producers::{KIND, OfferedLoad, offer};
use super::scenario::{Measured, Scenario};
use super::worker_pool::{StartLatencies, timing, worker};
use windlass_cli::error::CliError;
use windlass_cli::runner::{self, RunningWorker};

/// Maximum number of concurrent connection attempts, so that the server's listen backlog does not overflow.
const OPENING_MAX: u32 = 64;
/// Timeout for connecting, including the handshake.
const OPENING_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum duration of the idle phase, and of the latency phase that follows it.
const WATCH_MAX: Duration = Duration::from_secs(5);
/// Jobs per second during the measurement.
const RATE: f64 = 200.0;
/// Number of file descriptors that the process needs in addition to the connections.
const OTHER_DESCRIPTORS: u64 = 100;

/// Opens the connections, measures the idle server, then runs some jobs.
///
/// # Errors
/// Fails if the limit of open files is too low, or if the server refuses a connection.
pub(super) async fn connections(bench: &Scenario) -> Result<Vec<Measured>, CliError> {
    let count = bench.setting.connections;
    check_descriptors(count)?;
    let starts = StartLatencies::new();
    let phase = bench.begin("connections_open", format!("connect {count} workers"), u64::from(count));
    let idlers = open(bench, &phase.bar, &starts).await?;
    let opened = bench.end(phase, u64::from(count));
    let per = opened.server_rss.map(|rss| rss / u64::from(count));
    let opened = opened.with("connections", count).with("rss_bytes_per_connection", per);

    let watch = bench.setting.seconds.min(WATCH_MAX);
    let phase = bench.begin("connections_idle", format!("{count} idle workers, heartbeats only"), 0);
    tokio::time::sleep(watch).await;
    let idle = bench.end(phase, 0);

    let jobs = (RATE * watch.as_secs_f64()).round().max(1.0) as u64;
    let base = bench.runs();
    let load = OfferedLoad { jobs, seconds: None, rate: Some(RATE), ..OfferedLoad::one_by_one(bench, 1) };
    let text = format!("latency at {RATE} jobs/s with {count} workers");
    let phase = bench.begin("connections_latency", text, jobs);
    let offered = offer(bench, &load, &phase.bar).await?;
    bench.until(base + offered.jobs, None, &phase.bar).await?;
    let busy = bench.end(phase, offered.jobs).with_latencies(STARTED, starts.take());
    try_join_all(idlers.into_iter().map(RunningWorker::stop)).await?;
    Ok(vec![opened, idle.with("connections", count), busy.with("connections", count)])
}

/// Starts all workers, at most `OPENING_MAX` at a time, and waits until they are connected.
async fn open(
    bench: &Scenario,
    bar: &ProgressBar,
    starts: &StartLatencies,
) -> Result<Vec<RunningWorker>, CliError> {
    let count = bench.setting.connections;
    let failed = |why| CliError::failure(format!("bench connections: {why}; lower --connections"));
    let (sender, mut receiver) = mpsc::channel(count as usize);
    let mut opened = async || match tokio::time::timeout(OPENING_TIME_MAX, receiver.recv()).await {
        Ok(Some(Ok(()))) => Ok(()),
        Ok(Some(Err(why))) => Err(failed(why)),
        _ => Err(failed(format!("the handshake did not complete within {OPENING_TIME_MAX:?}"))),
    };
    let mut idlers = Vec::new();
    for number in 0..count {
        if number >= OPENING_MAX {
            opened().await?;
        }
        let sender = sender.clone();
        let on_event = move |event: &ConnectionEvent| {
            let opened = match event {
                ConnectionEvent::Connected { .. } => Ok(()),
                ConnectionEvent::Unreachable { reason, .. } | ConnectionEvent::Lost { reason } => {
                    Err(format!("worker {number} of {count}: {reason}"))
                }
                _ => return,
            };
            // The receiver is dropped once all workers are connected.
            let _ = sender.try_send(opened);
        };
        let idler = worker(bench, std::slice::from_ref(&bench.queue), 1).gossip(false).on_event(on_event);
        idlers.push(runner::start(bench.server(), idler.handle(KIND, timing(bench, starts)).build())?);
        bar.inc(1);
    }
    for _ in 0..count.min(OPENING_MAX) {
        opened().await?;
    }
    Ok(idlers)
}

/// Checks that the limit of open files is high enough. This process needs one descriptor per worker. The
/// server runs on the same machine and needs more, because it reserves a quarter of its descriptors for HTTP.
fn check_descriptors(count: u32) -> Result<(), CliError> {
    let wanted = (u64::from(count) + OTHER_DESCRIPTORS) * 4 / 3;
    match getrlimit(Resource::Nofile).current {
        Some(limit) if limit < wanted => Err(CliError::failure(format!(
            "bench connections: {count} workers need {wanted} open files, but the limit is {limit}; raise \
             the hard limit (ulimit -Hn {wanted}, or LimitNOFILE= in systemd), or lower --connections"
        ))),
        _ => Ok(()),
    }
}
