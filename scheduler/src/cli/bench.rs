//! `windlass bench`: measures this machine through the client library.
//!
//! The report also contains CPU time of server and clients and the disk's sync time, to show what limits each
//! rate.

mod delays;
mod disk_bound;
mod groups;
mod hardware;
mod http_get;
mod idle_workers;
mod phases;
mod producers;
mod scale;
mod scenario;
mod series;
mod server_process;
mod table;
mod worker_pool;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use tokio::runtime::Builder;
use windlass_core::limits;

use super::error::CliError;
use super::output::{self, Output};
use super::{runner, value};
use scenario::{Measured, Scenario};
use series::Series;

/// Arguments of `windlass bench`.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "\
Examples:
  windlass bench                                     the short set, on a server of its own here
  windlass bench enqueue stream --jobs 1000000 --payload-bytes 1000
  windlass bench drain --workers 1,2,8
  windlass bench backlog --jobs 10000000 --series backlog.csv
  windlass bench groups --jobs 10000000 --groups 1,1000,1000000
  windlass bench run --concurrency 64 --server 10.0.0.5:7421
  windlass bench --json > rates.json")]
pub(crate) struct BenchArgs {
    /// What is measured; every scenario gets a fresh server
    #[arg(value_enum, default_value = "all")]
    what: Vec<What>,
    /// Jobs per phase; phases that take one job at a time end after --seconds [default: 100000; backlog 1000000]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: Option<u64>,
    /// Bytes of each payload
    #[arg(long, default_value_t = 100, value_parser = RangedU64ValueParser::<usize>::new().range(20..=limits::PAYLOAD_BYTES_MAX as u64))]
    payload_bytes: usize,
    /// Producers, each with a connection of its own
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1024))]
    producers: u32,
    /// Jobs per request where jobs are enqueued in batches
    #[arg(long, default_value_t = 1_000, value_parser = RangedU64ValueParser::<usize>::new().range(1..=limits::BATCH_JOBS_MAX as u64))]
    batch: usize,
    /// Requests that each producer of batches keeps under way
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=64))]
    in_flight: u32,
    /// Workers, each with a connection of its own; drain takes several numbers [default: 1; drain 1,2,8]
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=1024))]
    workers: Vec<u32>,
    /// Jobs that each worker runs at a time
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=limits::WORKER_SLOTS_MAX as i64))]
    concurrency: u32,
    /// Longest time of a phase that takes one job at a time
    #[arg(long, default_value = "10s", value_parser = value::duration)]
    seconds: Duration,
    /// Queues of the scenario queues
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=limits::QUEUES_MAX as i64 - 1))]
    queues: u32,
    /// Groups of the scenario groups, which takes several numbers; 0 stands for jobs without a group
    #[arg(long, value_delimiter = ',', default_value = "0,1,1000", value_parser = clap::value_parser!(u64).range(0..=limits::GROUPS_MAX as u64))]
    groups: Vec<u64>,
    /// Idle workers of the scenario connections
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=limits::CONNECTIONS_MAX as i64 - 10))]
    connections: u32,
    /// Write a line per 100 ms to this file: jobs confirmed and run, memory, disk, p99
    #[arg(long, value_name = "FILE.csv")]
    series: Option<PathBuf>,
    /// Measure this server instead of a temporary one [default: an own process in a directory here, removed at the end]
    #[arg(long, value_name = "HOST:PORT")]
    server: Option<String>,
    /// Store of the temporary server: sled or memory
    #[arg(long, default_value = "sled", conflicts_with = "server")]
    store: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum What {
    /// The short set: enqueue, run, both at once, latency at 200/s
    All,
    /// One job per request by one producer and by many; then in batches
    Enqueue,
    /// The client's bulk call over one endless list: one producer, then four
    Stream,
    /// A backlog, run by the workers
    Run,
    /// The same with 1, 2 and 8 workers
    Drain,
    /// Producing and running at the same time
    Both,
    /// From the request to the start of the handler, at 200/s and at half load
    Latency,
    /// Payloads of 100 B, 1 KB and 64 KB
    Payloads,
    /// Many waiting jobs: rates, memory, disk, job list, restart after SIGKILL
    Backlog,
    /// Many waiting jobs of one, many and very many groups: rates, memory, restart after SIGKILL
    Groups,
    /// Many queues with a few jobs each
    Queues,
    /// Many idle workers, each with a connection
    Connections,
    /// Delayed jobs, all due in the same second: how late, and was any early
    Timers,
    /// Jobs that fail once and are run again
    Retries,
}

impl What {
    /// Whether it restarts the server, or leaves data that can only be removed with the server's directory.
    fn needs_own_server(self) -> bool {
        matches!(self, What::Backlog | What::Groups | What::Queues)
    }

    fn jobs_default(self) -> u64 {
        if matches!(self, What::Backlog | What::Groups) { 1_000_000 } else { 100_000 }
    }
}

impl BenchArgs {
    /// Number of workers for phases that need a single one.
    fn workers(&self) -> u32 {
        self.workers.first().copied().unwrap_or(1)
    }
}

/// Runs `windlass bench`.
///
/// # Errors
/// [`CliError`] when the server cannot be started or reached, or refuses the jobs.
pub(crate) fn run(args: BenchArgs, out: Output) -> Result<(), CliError> {
    if let Some(what) = args.what.iter().find(|what| what.needs_own_server() && args.server.is_some()) {
        let name = format!("{what:?}").to_lowercase();
        return Err(CliError::usage(format!(
            "bench {name}: it needs a server of its own, to restart and to throw away; leave out --server"
        )));
    }
    if cfg!(debug_assertions) {
        output::note("windlass: this is a debug build; rates are several times lower than with --release");
    }
    super::process::raise_file_limit();
    // The other half is for the server. With a thread per CPU, client threads would wake each other for every
    // confirmation and take time from the server: on two CPUs, one producer gets a third fewer confirmations.
    let threads = (hardware::processors() / 2).max(1);
    // One thread needs no work stealing; the load for other queues in `bench/loadgen` runs the same way.
    let mut runtime = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    runner::block_on_runtime(runtime.worker_threads(threads), async move {
        let machine = hardware::examine(args.server.is_none().then_some(args.producers));
        let series = args.series.as_deref().map(Series::create).transpose()?;
        let mut all = Vec::new();
        for what in &args.what {
            all.extend(scenario(&args, *what, series.as_ref(), out).await?);
        }
        table::print(&args, &machine, &all, out)
    })
}

/// Runs one scenario. Stops at the first failure, since incomplete results are misleading.
async fn scenario(
    args: &BenchArgs,
    what: What,
    series: Option<&Series>,
    out: Output,
) -> Result<Vec<Measured>, CliError> {
    let mut bench = Scenario::open(args, what, out).await?;
    let sampler = series.map(|series| series.follow(bench.meter()));
    let measured = match what {
        What::All => phases::all(&bench).await,
        What::Enqueue => phases::enqueue(&bench).await,
        What::Stream => phases::stream(&bench).await,
        What::Run => phases::run(&bench).await,
        What::Drain => phases::drain(&bench).await,
        What::Both => phases::both(&bench).await,
        What::Latency => phases::latency(&bench).await,
        What::Payloads => phases::payloads(&bench).await,
        What::Backlog => scale::backlog(&mut bench).await,
        What::Groups => groups::groups(&mut bench).await,
        What::Queues => scale::queues(&bench).await,
        What::Connections => idle_workers::connections(&bench).await,
        What::Timers => delays::timers(&bench).await,
        What::Retries => delays::retries(&bench).await,
    };
    let written = match sampler {
        Some(sampler) => sampler.stop().await,
        None => Ok(()),
    };
    bench.close().await;
    let measured = measured?;
    written?;
    Ok(measured)
}
