//! `windlass bench` measures throughput and latency on this machine, using the client library.
//!
//! To show what limits each rate, the report includes the CPU usage of the server and the clients, as well as
//! the disk's fsync time.

mod delays;
mod disk_bound;
mod groups;
mod hardware;
mod idle_workers;
mod nodes;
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
use windlass_protocol::limits;

use scenario::{Measured, Scenario};
use series::Series;
use windlass_cli::error::CliError;
use windlass_cli::output::{self, Output};
use windlass_cli::{runner, value};

/// Arguments of `windlass bench`.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "\
Examples:
  windlass bench
  windlass bench enqueue stream --jobs 1000000 --payload-bytes 1000
  windlass bench drain --workers 1,2,8
  windlass bench backlog --jobs 10000000 --series backlog.csv
  windlass bench groups --jobs 10000000 --groups 1,1000,1000000
  windlass bench nodes --nodes 1,2,3 --namespaces 6 --cpu 0.1 \\
      --store postgres://windlass@127.0.0.1/empty
  windlass bench run --concurrency 64 --server 10.0.0.5:7421
  windlass bench --json > rates.json

Without --server, the benchmark starts a temporary server with its data below the current directory, so \
it measures that directory's disk.")]
pub struct BenchArgs {
    /// Scenarios to run; each gets a new temporary server unless --server is given
    #[arg(value_enum, value_name = "SCENARIO", default_value = "all")]
    what: Vec<ScenarioKind>,
    /// Jobs per phase; phases that send one job per request stop after --seconds at the latest
    /// [default: 100000; 1000000 for backlog and groups]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: Option<u64>,
    /// Size of each payload in bytes
    #[arg(long, default_value_t = 100, value_parser = RangedU64ValueParser::<usize>::new().range(20..=limits::PAYLOAD_BYTES_MAX as u64))]
    payload_bytes: usize,
    /// Number of producers, each with its own connection
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1024))]
    producers: u32,
    /// Jobs per request in phases that enqueue in batches
    #[arg(long, default_value_t = 1_000, value_parser = RangedU64ValueParser::<usize>::new().range(1..=limits::BATCH_JOBS_MAX as u64))]
    batch: usize,
    /// Number of batch requests that each producer keeps in flight
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=64))]
    in_flight: u32,
    /// Number of workers, each with its own connection; the drain scenario accepts a comma-separated list
    /// [default: 1; 1,2,8 for drain]
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=1024))]
    workers: Vec<u32>,
    /// Number of jobs that each worker runs concurrently
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=limits::WORKER_SLOTS_MAX as i64))]
    concurrency: u32,
    /// Let the workers fetch jobs before a slot is free; not for the nodes scenario
    #[arg(long)]
    prefetch: bool,
    /// Time limit for phases that send one job per request; it also limits how long the backlog and groups
    /// scenarios run jobs
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = value::duration)]
    seconds: Duration,
    /// Number of queues in the queues scenario
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=limits::QUEUES_MAX as i64 - 1))]
    queues: u32,
    /// Comma-separated numbers of groups to compare in the groups scenario; 0 means jobs without a group
    #[arg(long, value_delimiter = ',', default_value = "0,1,1000", value_parser = clap::value_parser!(u64).range(0..=limits::GROUPS_MAX as u64))]
    groups: Vec<u64>,
    /// Number of idle workers in the connections scenario
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=limits::CONNECTIONS_MAX as i64 - 10))]
    connections: u32,
    /// Write a CSV line to this file every 100 ms, with jobs confirmed, jobs run, memory, disk usage and p99
    /// latency
    #[arg(long, value_name = "FILE.csv")]
    series: Option<PathBuf>,
    /// Measure this running server [default: start a temporary server in a new subdirectory, which is removed
    /// afterwards]
    #[arg(long, value_name = "HOST:PORT")]
    server: Option<String>,
    /// Storage engine of the temporary server: sled or memory; for the nodes scenario, the URL of a
    /// PostgreSQL database without Windlass's tables, or @FILE to read it from a file
    #[arg(long, default_value = "sled", conflicts_with = "server", value_parser = read_store)]
    store: String,
    #[command(flatten)]
    cluster: nodes::NodesArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum ScenarioKind {
    /// The standard set: enqueue, run, both concurrently, and latency at 200 jobs/s
    All,
    /// Enqueue one job per request, with one producer and with many, and then in batches
    Enqueue,
    /// Enqueue a stream of jobs with the client's enqueue_many, with one producer and with four
    Stream,
    /// Enqueue a backlog, then run it
    Run,
    /// Run a backlog with 1, 2 and 8 workers
    Drain,
    /// Enqueue and run jobs concurrently
    Both,
    /// Time from the enqueue request to the start of the handler, at 200 jobs/s and at half of the maximum
    /// rate
    Latency,
    /// Enqueue and run jobs with payloads of 100 B, 1 KB and 64 KB
    Payloads,
    /// A large backlog: throughput, memory, disk usage, listing jobs, and restart after SIGKILL
    Backlog,
    /// A large backlog spread over job groups: throughput, memory, and restart after SIGKILL
    Groups,
    /// Many queues with a few jobs each
    Queues,
    /// Many idle workers, each with its own connection
    Connections,
    /// Delayed jobs that are all due in the same second: how late they start, and whether any start early
    Timers,
    /// Jobs that fail once and are retried
    Retries,
    /// Enqueue and run jobs in several namespaces, on clusters of different sizes
    Nodes,
}

fn read_store(text: &str) -> Result<String, String> {
    value::read_place(text).map_err(|error| error.text)
}

impl ScenarioKind {
    /// Returns whether the scenario needs a temporary server, because it restarts the server or leaves data
    /// that can only be removed by deleting the data directory.
    fn needs_own_server(self) -> bool {
        matches!(self, ScenarioKind::Backlog | ScenarioKind::Groups | ScenarioKind::Queues)
    }

    fn jobs_default(self) -> u64 {
        if matches!(self, ScenarioKind::Backlog | ScenarioKind::Groups) { 1_000_000 } else { 100_000 }
    }
}

impl BenchArgs {
    /// Returns the number of workers to start, which is the first value of `--workers`. Only the `drain`
    /// scenario uses the other values.
    fn workers(&self) -> u32 {
        self.workers.first().copied().unwrap_or(1)
    }
}

/// Runs `windlass bench`.
///
/// # Errors
/// Fails if the server cannot be started or reached, or refuses the jobs.
pub fn run(args: BenchArgs, out: Output) -> Result<(), CliError> {
    if let Some(what) = args.what.iter().find(|what| what.needs_own_server() && args.server.is_some()) {
        let name = format!("{what:?}").to_lowercase();
        return Err(CliError::usage(format!(
            "bench {name}: this scenario needs a temporary server that it can restart and delete; remove \
             --server"
        )));
    }
    let is_nodes = nodes::is_chosen(&args)?;
    if let Some(text) = windlass_cli::process::UNOPTIMISED {
        output::note(format!("windlass: warning: {text}"));
    }
    windlass_cli::process::raise_file_limit();
    // Leave half of the CPUs to the server. With a thread per CPU, the client threads would wake each other
    // for every confirmation and take CPU time from the server: on two CPUs, a single producer gets a third
    // fewer confirmations.
    let threads = (hardware::processors() / 2).max(1);
    // With a single thread, use the current-thread runtime, which has no work-stealing overhead. The load
    // generator for other queue systems (`bench/loadgen`) does the same.
    let mut runtime = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    runner::block_on_runtime(runtime.worker_threads(threads), async move {
        if is_nodes {
            return nodes::run(&args, out).await;
        }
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
    what: ScenarioKind,
    series: Option<&Series>,
    out: Output,
) -> Result<Vec<Measured>, CliError> {
    let mut bench = Scenario::open(args, what, out).await?;
    let sampler = series.map(|series| series.follow(bench.meter()));
    let measured = match what {
        ScenarioKind::All => phases::all(&bench).await,
        ScenarioKind::Enqueue => phases::enqueue(&bench).await,
        ScenarioKind::Stream => phases::stream(&bench).await,
        ScenarioKind::Run => phases::run(&bench).await,
        ScenarioKind::Drain => phases::drain(&bench).await,
        ScenarioKind::Both => phases::both(&bench).await,
        ScenarioKind::Latency => phases::latency(&bench).await,
        ScenarioKind::Payloads => phases::payloads(&bench).await,
        ScenarioKind::Backlog => scale::backlog(&mut bench).await,
        ScenarioKind::Groups => groups::groups(&mut bench).await,
        ScenarioKind::Queues => scale::queues(&bench).await,
        ScenarioKind::Connections => idle_workers::connections(&bench).await,
        ScenarioKind::Timers => delays::timers(&bench).await,
        ScenarioKind::Retries => delays::retries(&bench).await,
        ScenarioKind::Nodes => unreachable!("this scenario starts its own cluster"),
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
