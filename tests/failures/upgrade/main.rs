//! `upgrade` tests a rolling upgrade and downgrade between two versions under load.
//! `tests/failures/upgrade/run` builds both versions and starts it.
//!
//! Usage: `upgrade --old DIR --new DIR
//! [--calm SECONDS]`, where each directory contains `windlass` and `soak`.
//!
//! Three nodes with one PostgreSQL database start on the old version. Clients and workers of that version
//! run throughout. Each node in turn is shut down gracefully and restarted on the new version. If the old
//! version still accepts the store, the nodes are then downgraded in the same way. Next the owner is killed
//! while the standbys run different versions. Finally all nodes are upgraded, and only then do new clients
//! and workers start, because they refuse an older server.
//!
//! The program prints statistics for each step. It exits with 1 if a confirmed job was lost, if a job ran
//! twice before the owner was killed, or if any other guarantee was violated.

mod nodes;
mod producers;
mod table;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use windlass_core::job::JobState;
use windlass_tests::check::{self, Options};
use windlass_tests::dump::Dump;
use windlass_tests::fleet::{WorkerPlan, WorkerProcess};
use windlass_tests::history::Recorder;
use windlass_tests::postgres::Postgres;
use windlass_worker::Client;

use nodes::{Nodes, Version};
use producers::Producers;
use table::Table;

/// The number of history files.
const PARTS: usize = 16;
/// Timeout for all jobs to finish after the load stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// The queues of the load.
const QUEUES: [&str; 2] = ["alpha", "beta"];

/// The command-line options.
struct Args {
    old: PathBuf,
    new: PathBuf,
    /// Time between two steps.
    calm: Duration,
}

fn main() -> Result<()> {
    let wanted = read(std::env::args().skip(1))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(run(&wanted))
}

fn read(mut args: impl Iterator<Item = String>) -> Result<Args> {
    let (mut old, mut new, mut calm) = (None, None, Duration::from_secs(3));
    while let Some(flag) = args.next() {
        let value = args.next().with_context(|| format!("{flag} needs a value"))?;
        match flag.as_str() {
            "--old" => old = Some(PathBuf::from(value)),
            "--new" => new = Some(PathBuf::from(value)),
            "--calm" => calm = Duration::try_from_secs_f64(value.parse()?)?,
            _ => bail!("unknown flag {flag}; use --old, --new or --calm"),
        }
    }
    Ok(Args { old: old.context("--old DIR is missing")?, new: new.context("--new DIR is missing")?, calm })
}

async fn run(wanted: &Args) -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let history = tempfile::Builder::new().prefix("windlass-upgrade-").tempdir()?;
    let recorder = Recorder::create(history.path(), "upgrade", PARTS)?;
    let mut table = Table::begin(recorder.clone());
    let versions = Version::both(&wanted.old, &wanted.new);
    let mut nodes = Nodes::start(postgres, &versions[0], recorder.clone())?;
    let servers = nodes.addresses().join(",");
    let mut workers = start_workers(&versions[0], &servers, history.path(), &recorder)?;
    let mut producers = Producers::start_old(&versions[0], &nodes.addresses(), &recorder)?;
    table.step(&nodes, "all old, calm");
    tokio::time::sleep(wanted.calm).await;
    let orderly = roll(&mut nodes, &versions, wanted.calm, &mut table).await;
    let orderly_until = table.step(&nodes, "an owner killed, both versions");
    let killed = async {
        orderly?;
        kill_an_owner(&mut nodes, &versions, wanted.calm).await?;
        replace_all(&mut nodes, &versions[1], wanted.calm, &mut table).await?;
        table.step(&nodes, "clients of both versions");
        workers.extend(start_workers(&versions[1], &servers, history.path(), &recorder)?);
        producers.add_new(&nodes.addresses(), &recorder).await?;
        tokio::time::sleep(wanted.calm).await;
        anyhow::Ok(())
    };
    let killed = killed.await;
    table.step(&nodes, "rest");
    let ended = producers.stop().await;
    let dump = async {
        killed.and(ended)?;
        let client = Client::connect(servers).await?;
        drain(&client).await?;
        Dump::take(&client).await
    };
    let dump = dump.await;
    let stopped = workers.iter_mut().map(WorkerProcess::stop).fold(Ok(()), Result::and);
    let figures = table.print(history.path())?;
    let dump = match dump.and_then(|dump| stopped.map(|()| dump)) {
        Ok(dump) => dump,
        Err(error) => bail!("{error:#}\nthe history is kept in {}", history.keep().display()),
    };
    let report = check::must_hold(history, dump, &Options { torn_max: 0, ..Options::default() })?;
    println!("{report}");
    let again = figures.again_before(orderly_until);
    ensure!(again == 0, "{again} jobs ran twice although every node was shut down gracefully");
    println!("0 confirmed jobs lost, none ran twice during graceful restarts");
    Ok(())
}

/// Starts two workers, one with gossip and one without.
fn start_workers(
    version: &Version,
    servers: &str,
    history: &Path,
    recorder: &Recorder,
) -> Result<Vec<WorkerProcess>> {
    let start = |number| {
        let plan = WorkerPlan {
            server: servers.to_owned(),
            history: history.to_owned(),
            name: format!("{}-worker-{number}", version.name),
            queues: QUEUES.map(str::to_owned).to_vec(),
            concurrency: 16,
            gossip: number == 1,
        };
        WorkerProcess::of(&version.program("soak"), plan, recorder)
    };
    (1..=2).map(start).collect()
}

/// Upgrades the nodes, and then downgrades them if the old version still accepts the store.
async fn roll(nodes: &mut Nodes, [old, new]: &[Version; 2], calm: Duration, table: &mut Table) -> Result<()> {
    replace_all(nodes, new, calm, table).await?;
    if let Err(why) = nodes.accepts_store(old) {
        println!("a downgrade is not possible: {why:#}");
        return Ok(());
    }
    replace_all(nodes, old, calm, table).await
}

/// Replaces the nodes of the other version one by one, and the owner last.
async fn replace_all(nodes: &mut Nodes, to: &Version, calm: Duration, table: &mut Table) -> Result<()> {
    for name in nodes.standbys_first()? {
        if nodes.version(&name) != to.name {
            let part = if nodes.owner()? == name { "owner" } else { "standby" };
            table.step(nodes, &format!("{part} {name} becomes {}", to.name));
            nodes.replace(&name, to).await?;
            tokio::time::sleep(calm).await;
        }
    }
    table.step(nodes, &format!("all {}, calm", to.name));
    tokio::time::sleep(calm).await;
    Ok(())
}

/// Switches one standby to the other version, and kills the owner.
async fn kill_an_owner(nodes: &mut Nodes, versions: &[Version; 2], calm: Duration) -> Result<()> {
    let standby = nodes.standbys_first()?.swap_remove(0);
    let other = if nodes.version(&standby) == versions[0].name { &versions[1] } else { &versions[0] };
    nodes.replace(&standby, other).await?;
    nodes.kill_the_owner().await?;
    tokio::time::sleep(calm).await;
    Ok(())
}

/// Waits until all jobs have finished.
async fn drain(client: &Client) -> Result<()> {
    let end = std::time::Instant::now() + DRAIN_TIMEOUT;
    loop {
        let queues = client.list_queues().await?;
        let open = |(state, count): (&JobState, &u64)| if state.is_final() { 0 } else { *count };
        let left: u64 = queues.iter().flat_map(|queue| queue.counts.iter()).map(open).sum();
        if left == 0 {
            return Ok(());
        }
        ensure!(std::time::Instant::now() < end, "{left} jobs did not finish within {DRAIN_TIMEOUT:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
