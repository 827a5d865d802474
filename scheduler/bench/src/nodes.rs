//! `windlass bench nodes` measures how the rate grows with the number of nodes.
//!
//! All nodes run on this machine, so each gets the same CPU quota. Without one, they would only compete for
//! the same cores. The database and the clients have no quota.

mod cluster;
mod load;
mod quota;
mod report;
mod tables;

use std::time::{Duration, Instant};

use clap::builder::RangedU64ValueParser;
use tokio::signal::unix::{SignalKind, signal};
use windlass_protocol::limits;

use self::cluster::BenchCluster;
use self::load::Load;
use self::quota::Quota;
use self::report::Sample;
use self::tables::Tables;
use super::{BenchArgs, ScenarioKind};
use windlass_cli::error::CliError;
use windlass_cli::output::{self, Output};
use windlass_store::postgres::database::is_database_url;
use windlass_support::system::cpu_seconds;

/// Time under load before a measurement begins. Clients use it to find the owners of their namespaces.
const WARM_UP: Duration = Duration::from_secs(3);
const CORES_DEFAULT: f64 = 0.1;

/// The arguments that apply only to the nodes scenario.
#[derive(Debug, Clone, PartialEq, Default, clap::Args)]
#[command(next_help_heading = "Nodes scenario")]
pub(super) struct NodesArgs {
    /// Comma-separated numbers of nodes to compare [default: 1,2,3]
    #[arg(long, value_name = "COUNTS", value_delimiter = ',', value_parser = node_count)]
    nodes: Vec<usize>,
    /// Number of namespaces, each with its own producers and worker [default: 6]
    #[arg(long, value_name = "COUNT", value_parser = RangedU64ValueParser::<usize>::new().range(1..=limits::NAMESPACES_MAX as u64))]
    namespaces: Option<usize>,
    /// CPU cores for each node, from 0.02 to 64, or off; the quota needs Linux and permission to create
    /// cgroups [default: 0.1]
    #[arg(long, value_name = "CORES", value_parser = cores)]
    cpu: Option<Cores>,
    /// Number of measurements for each number of nodes; the report shows the median [default: 3]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Measure one application that spreads its queue over all namespaces
    #[arg(long)]
    spread: bool,
}

/// The CPU quota of each node, or `None` for no quota.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Cores(Option<f64>);

fn node_count(text: &str) -> Result<usize, String> {
    let count = text.trim().parse().ok().filter(|count| (1..=16).contains(count));
    count.ok_or_else(|| "expected a number from 1 to 16".to_owned())
}

fn cores(text: &str) -> Result<Cores, String> {
    match text.trim().parse::<f64>() {
        Ok(cores) if (0.02..=64.0).contains(&cores) => Ok(Cores(Some(cores))),
        _ if text.trim() == "off" => Ok(Cores(None)),
        _ => Err("expected a number of cores from 0.02 to 64, or off".to_owned()),
    }
}

impl NodesArgs {
    fn counts(&self) -> &[usize] {
        if self.nodes.is_empty() { &[1, 2, 3] } else { &self.nodes }
    }

    fn namespaces(&self) -> usize {
        self.namespaces.unwrap_or(6)
    }

    fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(3)
    }
}

/// Returns whether the nodes scenario is chosen.
///
/// # Errors
/// Fails if an argument does not apply to the chosen scenarios.
pub(super) fn is_chosen(args: &BenchArgs) -> Result<bool, CliError> {
    let problem = if !args.what.contains(&ScenarioKind::Nodes) {
        if args.cluster == NodesArgs::default() {
            return Ok(false);
        }
        "bench: --nodes, --namespaces, --cpu, --rounds and --spread apply only to the nodes scenario"
    } else if args.what.len() > 1 {
        "bench nodes: this scenario cannot be combined with others"
    } else if args.server.is_some()
        || args.series.is_some()
        || args.jobs.is_some()
        || !args.workers.is_empty()
        || args.prefetch
    {
        "bench nodes: --server, --series, --jobs, --workers and --prefetch do not apply; this scenario starts \
         its own nodes and runs for --seconds"
    } else if !is_database_url(&args.store) {
        "bench nodes: pass the URL of an empty database, as in --store postgres://windlass@127.0.0.1/empty"
    } else {
        return Ok(true);
    };
    Err(CliError::usage(problem))
}

/// Runs the scenario and prints its report. The nodes, cgroups and tables are also removed after an error or
/// Ctrl-C.
pub(super) async fn run(args: &BenchArgs, out: Output) -> Result<(), CliError> {
    let listen =
        |kind| signal(kind).map_err(|e| CliError::failure(format!("bench: cannot listen for signals: {e}")));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let tables = Tables::reserve(&args.store).await?;
    let cores = args.cluster.cpu.map_or(Some(CORES_DEFAULT), |cores| cores.0);
    let cores = cores.filter(|cores| {
        let tried = Quota::create(0, *cores).map(drop);
        tried
            .map_err(|error| output::note(format!("windlass: cannot limit the CPU of the nodes: {error}")))
            .is_ok()
    });
    let mut samples = Vec::new();
    // The sizes alternate, so that a change in the machine's speed affects all of them.
    for &nodes in (0..args.cluster.rounds()).flat_map(|_| args.cluster.counts()) {
        let mut cluster = BenchCluster::default();
        let measured = tokio::select! {
            measured = measure(args, &mut cluster, nodes, cores, &tables, out) => measured,
            _ = interrupt.recv() => Err(CliError::failure("bench: interrupted")),
            _ = terminate.recv() => Err(CliError::failure("bench: interrupted")),
        };
        cluster.stop().await;
        let dropped = tables.drop_all().await;
        samples.extend(measured?);
        dropped?;
    }
    report::print(args, cores, &samples, out)
}

/// Starts a cluster and measures it with one job per request and with batches.
async fn measure(
    args: &BenchArgs,
    cluster: &mut BenchCluster,
    nodes: usize,
    cores: Option<f64>,
    tables: &Tables,
    out: Output,
) -> Result<Vec<Sample>, CliError> {
    let bar = out.bar(None, "{spinner} {msg} [{elapsed}]");
    bar.enable_steady_tick(Duration::from_millis(100));
    bar.set_message(format!("nodes: {nodes}"));
    cluster.start(&args.store, nodes).await?;
    let namespaces = cluster.create_namespaces(args.cluster.namespaces()).await?;
    let owners = cluster.wait_until_even().await?;
    if let Some(cores) = cores {
        cluster.limit(cores)?;
    }
    let mut samples = Vec::new();
    for in_batches in [false, true] {
        let load = Load::start(args, cluster.address(), &namespaces, in_batches).await?;
        tokio::time::sleep(WARM_UP).await;
        let before = Counters::read(cluster, &load, tables).await?;
        tokio::time::sleep(args.seconds).await;
        samples.push(Counters::read(cluster, &load, tables).await?.since(&before, nodes, in_batches));
        load.finish().await?;
    }
    bar.finish_and_clear();
    if cluster.owners().await? != owners {
        return Err(CliError::failure(
            "bench nodes: a namespace changed its owner during the measurement; raise --cpu",
        ));
    }
    Ok(samples)
}

/// The counters whose increase makes a [`Sample`].
struct Counters {
    at: Instant,
    runs: u64,
    node_seconds: Option<f64>,
    client_seconds: Option<f64>,
    /// The CPU time of each process of the database, if it runs on this machine.
    database_seconds: std::collections::BTreeMap<u32, f64>,
    /// All periods of the quotas, and those in which a node used up its quota.
    periods: (u64, u64),
}

impl Counters {
    async fn read(cluster: &BenchCluster, load: &Load, tables: &Tables) -> Result<Counters, CliError> {
        let processes = tables.local_processes().await?;
        Ok(Counters {
            at: Instant::now(),
            runs: load.runs(),
            node_seconds: cluster.cpu_seconds(),
            client_seconds: cpu_seconds(std::process::id()),
            database_seconds: processes
                .into_iter()
                .filter_map(|pid| Some((pid, cpu_seconds(pid)?)))
                .collect(),
            periods: cluster.periods(),
        })
    }

    fn since(&self, before: &Counters, nodes: usize, in_batches: bool) -> Sample {
        let seconds = (self.at - before.at).as_secs_f64().max(1e-9);
        let cores = |before: Option<f64>, after: Option<f64>| Some((after? - before?).max(0.0) / seconds);
        let used = |(pid, after): (&u32, &f64)| after - before.database_seconds.get(pid).unwrap_or(&0.0);
        let database = self.database_seconds.iter().map(used).reduce(|sum, more| sum + more);
        Sample {
            nodes,
            in_batches,
            rate: (self.runs - before.runs) as f64 / seconds,
            node_cores: cores(before.node_seconds, self.node_seconds),
            database_cores: cores(Some(0.0), database),
            client_cores: cores(before.client_seconds, self.client_seconds),
            periods: self.periods.0.saturating_sub(before.periods.0),
            throttled: self.periods.1.saturating_sub(before.periods.1),
        }
    }
}
