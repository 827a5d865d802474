//! Goal: whatever happens to the owner, another node takes over within seconds, no confirmed job is lost, and
//! only the owner writes. Method: three nodes run under load, and the owner is killed, suspended, drained, or
//! cut off from gossip.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use windlass_core::limits;
use windlass_core::requests::{NodeState, ops};
use windlass_tests::process::cycles;
use windlass_worker::Client;

use crate::cluster::fleet::{Fleet, firings, load, schedule_every_second};
use crate::cluster::raw::{Native, dial};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// After an owner is killed, enqueueing and delivery must continue within this time. It depends on the
/// machine's load, so it is checked only when `WINDLASS_CHAOS` is set.
const RESUMED_MS: u64 = 5_000;

fn percentile(sorted: &[u64], part: f64) -> u64 {
    sorted[((sorted.len() as f64 * part).ceil() as usize).clamp(1, sorted.len()) - 1]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn standby_takes_over_when_the_owner_is_killed() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&NAMES, false)? else { return Ok(()) };
    let running = load(&fleet.addresses(), 6, 3).await?;
    let kills = cycles(4);
    let (mut enqueues, mut runs) = (Vec::new(), Vec::new());
    for _ in 0..kills {
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        running.load.longest_enqueue.take();
        running.load.longest_run.take();
        let (owner, epoch) = fleet.owner()?;
        fleet.node(&owner).kill()?;
        let (next, later) = fleet.wait_for_new_owner(&owner, Duration::from_secs(20)).await?;
        ensure!(later > epoch && next != owner, "epoch {later} of {next} after {epoch} of {owner}");
        tokio::time::sleep(Duration::from_secs(2)).await;
        fleet.node(&owner).restart()?;
        tokio::time::sleep(Duration::from_millis(1_000)).await;
        enqueues.push(running.load.longest_enqueue.take());
        runs.push(running.load.longest_run.take());
    }
    let (confirmed, ran, again) = running.settle(Duration::from_secs(60)).await?;
    enqueues.sort_unstable();
    runs.sort_unstable();
    println!(
        "{kills} owners killed: {confirmed} jobs confirmed, {ran} run, {again} repeated runs; longest without an enqueue {} ms \
         (p50 {}, p99 {}), without a start {} ms (p50 {}, p99 {})",
        enqueues[enqueues.len() - 1],
        percentile(&enqueues, 0.5),
        percentile(&enqueues, 0.99),
        runs[runs.len() - 1],
        percentile(&runs, 0.5),
        percentile(&runs, 0.99),
    );
    ensure!(
        confirmed > 100,
        "only {confirmed} jobs were confirmed: too little happened for a meaningful test"
    );
    let is_quick = enqueues.iter().chain(&runs).all(|gap| *gap < RESUMED_MS);
    ensure!(is_quick || cycles(0) == 0, "{enqueues:?} {runs:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn suspended_owner_writes_nothing_after_it_resumes() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&NAMES, false)? else { return Ok(()) };
    let running = load(&fleet.addresses(), 6, 3).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (owner, epoch) = fleet.owner()?;
    fleet.node(&owner).process().signal(rustix::process::Signal::STOP)?;
    let (_, later) = fleet.wait_for_new_owner(&owner, Duration::from_secs(20)).await?;
    ensure!(later > epoch);
    let stopped = if cycles(0) > 0 { 60 } else { 6 };
    tokio::time::sleep(Duration::from_secs(stopped)).await;
    fleet.node(&owner).process().signal(rustix::process::Signal::CONT)?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    // The resumed node does not take the shard back. It proxies connections to the new owner.
    let (still, same) = fleet.owner()?;
    ensure!(same == later && still != owner, "epoch {same} of {still} after {later}");
    ensure!(fleet.get(&owner, "/readyz")?.0 == 200);
    let (confirmed, ran, again) = running.settle(Duration::from_secs(60)).await?;
    println!("stopped for {stopped} s: {confirmed} jobs confirmed, {ran} run, {again} repeated runs");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn standbys_without_gossip_do_not_replace_a_live_owner() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&NAMES, true)? else { return Ok(()) };
    let (owner, epoch) = fleet.owner()?;
    let running = load(&fleet.addresses(), 3, 3).await?;
    tokio::time::sleep(Duration::from_secs(8)).await;
    ensure!(fleet.owner()? == (owner.clone(), epoch), "the shard moved although its owner is alive");
    // A dead owner is still replaced, because it sends no heartbeats and its port is closed.
    let killed = Instant::now();
    fleet.node(&owner).kill()?;
    let (_, later) = fleet.wait_for_new_owner(&owner, Duration::from_secs(20)).await?;
    println!("taken over without gossip after {:?}", killed.elapsed());
    ensure!(later > epoch);
    // A takeover this fast shows that the standby found the owner's port closed. Otherwise the standby would
    // have waited until the owner had sent no heartbeat for three seconds.
    let why = fleet.postgres.sql(&format!("SELECT why FROM windlass.move WHERE epoch = {later}"))?;
    let silent_ms = why.split(' ').find_map(|word| word.parse::<u64>().ok()).with_context(|| why.clone())?;
    ensure!(silent_ms < limits::SILENCE_MS, "the standby did not probe the owner's port: {why}");
    fleet.node(&owner).restart()?;
    running.settle(Duration::from_secs(60)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn graceful_shutdown_of_the_owner_moves_the_shard_immediately_and_runs_no_job_twice() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&NAMES, false)? else { return Ok(()) };
    let running = load(&fleet.addresses(), 6, 3).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut longest = Duration::ZERO;
    for _ in 0..cycles(2) {
        let (owner, _) = fleet.owner()?;
        let asked = Instant::now();
        fleet.node(&owner).stop()?;
        fleet.wait_for_new_owner(&owner, Duration::from_secs(20)).await?;
        longest = longest.max(asked.elapsed());
        fleet.node(&owner).restart()?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let (confirmed, ran, again) = running.settle(Duration::from_secs(60)).await?;
    println!("hand-over within {longest:?}: {confirmed} jobs confirmed, {ran} run, {again} repeated runs");
    ensure!(again == 0, "{again} jobs ran twice");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn draining_the_owner_moves_the_shard_and_updates_the_cluster_view() -> Result<()> {
    let Some(fleet) = Fleet::start(&NAMES, false)? else { return Ok(()) };
    let running = load(&fleet.addresses(), 6, 3).await?;
    let client = Client::connect(fleet.addresses().join(",")).await?;
    // Drain more often than there are nodes, so that some node becomes the owner a second time.
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        let (owner, epoch) = fleet.owner()?;
        let view = client.call(ops::GetCluster).await?;
        ensure!(view.shards[0].owner.as_deref() == Some(&owner) && view.shards[0].epoch == epoch, "{view:?}");
        ensure!(view.nodes.len() == 3 && view.nodes[0].name == owner, "{:?}", view.nodes);
        ensure!(
            view.nodes.iter().filter(|node| node.state == NodeState::Standby).count() == 2,
            "{:?}",
            view.nodes
        );
        let asked = Instant::now();
        client.call(ops::DrainNode { node: Some(owner.clone()), hold_ms: 1_000 }).await?;
        let (next, later) = fleet.wait_for_new_owner(&owner, Duration::from_secs(20)).await?;
        println!("{owner} drained, {next} owns epoch {later} after {:?}", asked.elapsed());
    }
    // The cluster view lists every change of owner, newest first.
    let view = client.call(ops::GetCluster).await?;
    ensure!(view.moves.len() == 5 && view.moves[0].to == view.shards[0].owner, "{:?}", view.moves);
    let (confirmed, ran, again) = running.settle(Duration::from_secs(60)).await?;
    println!("{confirmed} jobs confirmed, {ran} run, {again} repeated runs");
    ensure!(again == 0, "{again} jobs ran twice");
    Ok(())
}

/// A client that gets no reply would retry the drain request, and so would drain the next owner too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn drain_request_is_answered_before_the_connection_closes() -> Result<()> {
    let Some(fleet) = Fleet::start(&["n1", "n2"], false)? else { return Ok(()) };
    for round in 0..6 {
        let (owner, epoch) = fleet.owner()?;
        let standby = if owner == "n1" { "n2" } else { "n1" };
        // Wait first, because a node refuses a drain request if it has not yet seen another node or if the
        // previous drain was too recent.
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        let asked = if round % 2 == 0 { &owner } else { standby };
        let mut client = Native::open(dial("127.0.0.1", fleet.nodes[asked].native)?, b"")?;
        let answer = client.call(ops::DrainNode { node: Some(owner.clone()), hold_ms: 1_000 });
        answer.with_context(|| format!("round {round}: {owner} of epoch {epoch} through {asked}"))?;
        fleet.wait_for_new_owner(&owner, Duration::from_secs(20)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn schedule_fires_each_occurrence_exactly_once_across_fail_overs() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&NAMES, false)? else { return Ok(()) };
    let client = Client::connect(fleet.addresses().pop().expect("three")).await?;
    schedule_every_second(&client).await?;
    let kills = cycles(3);
    for _ in 0..kills {
        tokio::time::sleep(Duration::from_millis(2_300)).await;
        let (owner, _) = fleet.owner()?;
        fleet.node(&owner).kill()?;
        fleet.wait_for_new_owner(&owner, Duration::from_secs(20)).await?;
        fleet.node(&owner).restart()?;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    let (fired, twice, missing) = firings(&client).await?;
    println!("{fired} firings over {kills} kills");
    ensure!(twice == 0 && missing == 0, "{twice} fired twice, {missing} missing, of {fired}");
    ensure!(fired > usize::try_from(kills)? * 2, "only {fired} firings");
    Ok(())
}

/// A standby of an older version must not take over if it cannot read the owner's data. Here the last journal
/// row has an unknown format.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn standby_does_not_take_over_if_it_cannot_read_the_journal() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&NAMES[..2], false)? else { return Ok(()) };
    let (owner, epoch) = fleet.owner()?;
    let standby = NAMES.iter().find(|name| **name != owner).expect("two nodes");
    let client = Client::connect(fleet.nodes[*standby].address()).await?;
    let id = client.enqueue(windlass_worker::Job::new("kept", &1)?).await?.id;
    fleet.node(&owner).kill()?;
    let format = |number: &str| {
        format!(
            "UPDATE windlass.journal SET data = overlay(data PLACING '\\x{number}000000'::bytea FROM 1 FOR 4) \
             WHERE seq = (SELECT max(seq) FROM windlass.journal)"
        )
    };
    fleet.postgres.sql(&format("63"))?;
    // Wait twice as long as a takeover would need.
    tokio::time::sleep(Duration::from_secs(8)).await;
    ensure!(fleet.owner()? == (owner.clone(), epoch), "the shard was claimed: {:?}", fleet.owner()?);
    let url = fleet.postgres.url();
    let checked = std::process::Command::new(windlass_tests::process::binary())
        .args(["store", "check", &url])
        .output()?;
    let said = String::from_utf8_lossy(&checked.stdout).into_owned();
    ensure!(!checked.status.success() && said.contains("the journal has format 99"), "{said}");
    fleet.postgres.sql(&format("01"))?;
    fleet.wait_for_new_owner(&owner, Duration::from_secs(30)).await?;
    ensure!(client.status(id).await?.is_some(), "the confirmed job is gone");
    Ok(())
}
