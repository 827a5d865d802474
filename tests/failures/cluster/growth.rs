//! Goal: namespaces under load move to a new node and away from a killed one, without disturbing the others.
//! Method: six namespaces run on real nodes, and the test compares their leader rows before and after.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use windlass_core::requests::ops;
use windlass_tests::http;
use windlass_tests::process::{Server, cycles};
use windlass_tests::wait::until;
use windlass_worker::Client;

use crate::cluster::fleet::{Fleet, Running, load, spread_load};
use crate::cluster::namespaces::TIMEOUT;
use crate::random::ports::native::NativeClient;

/// The names, in the order of their shards.
const NAMESPACES: [&str; 6] = ["default", "one", "two", "three", "four", "five"];
const NODES: [&str; 3] = ["a", "b", "c"];

/// Starts the nodes, and creates the namespaces. Returns the addresses of the nodes as one list.
async fn start(nodes: &[&str]) -> Result<Option<(Fleet, String)>> {
    let Some(fleet) = Fleet::start(nodes, false)? else { return Ok(None) };
    let addresses = fleet.addresses().join(",");
    for name in &NAMESPACES[1..] {
        create(&fleet, name)?;
    }
    let is_even = async || counts(&fleet).is_ok_and(|counts| counts == vec![6 / nodes.len(); nodes.len()]);
    until("the namespaces are spread evenly", TIMEOUT, is_even).await?;
    Ok(Some((fleet, addresses)))
}

fn create(fleet: &Fleet, name: &str) -> Result<()> {
    let created =
        http::send(fleet.nodes["a"].http, "PUT", &format!("/api/v1/namespaces/{name}"), &[], b"{}")?;
    ensure!(created.status == 201, "{}", created.body);
    Ok(())
}

async fn load_each(addresses: &str) -> Result<Vec<Running>> {
    let mut loads = Vec::new();
    for name in NAMESPACES {
        loads.push(load(&[format!("{addresses}/{name}")], 1, 1).await?);
    }
    Ok(loads)
}

/// Returns the owner of each namespace, or an empty string, and its epoch.
fn leaders(fleet: &Fleet) -> Result<Vec<(String, u64)>> {
    let rows = fleet
        .postgres
        .sql("SELECT coalesce(owner, ''), epoch FROM windlass.shard WHERE id >= 0 ORDER BY id")?;
    let parse = |row: &str| {
        let (owner, epoch) = row.split_once('|').context("expected two columns")?;
        Ok((owner.to_owned(), epoch.parse()?))
    };
    rows.lines().map(parse).collect()
}

/// Returns how many namespaces each owner has.
fn counts(fleet: &Fleet) -> Result<Vec<usize>> {
    let mut counts = BTreeMap::new();
    for (owner, _) in leaders(fleet)?.into_iter().filter(|(owner, _)| !owner.is_empty()) {
        *counts.entry(owner).or_default() += 1;
    }
    Ok(counts.into_values().collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn third_node_takes_two_loaded_namespaces_and_no_job_runs_twice() -> Result<()> {
    let Some((mut fleet, addresses)) = start(&NODES[..2]).await? else { return Ok(()) };
    let (loads, dir) = (load_each(&addresses).await?, tempfile::tempdir()?);
    let moves =
        |fleet: &Fleet| anyhow::Ok(fleet.postgres.sql("SELECT count(*) FROM windlass.move")?.parse::<u32>()?);
    let (before, begun) = (moves(&fleet)?, Instant::now());
    let seed = fleet.nodes["a"].gossip.context("no gossip address")?.to_string();
    let flags = ["--store", &fleet.postgres.url(), "--name", "c", "--seed", &seed, "--grace", "10s"];
    fleet.nodes.insert("c".to_owned(), Server::start(dir.path(), &flags)?);
    until("each node has two namespaces", TIMEOUT * 2, async || {
        counts(&fleet).is_ok_and(|all| all == [2, 2, 2])
    })
    .await?;
    let (took, mut pauses) = (begun.elapsed(), Vec::new());
    for running in loads {
        running.progress("the moves", TIMEOUT).await?;
        pauses.push(running.load.longest_enqueue.take());
        ensure!(running.settle(TIMEOUT).await?.2 == 0, "a job ran twice");
    }
    println!("even after {took:.1?}; longest pause of each namespace: {pauses:?} ms");
    ensure!(moves(&fleet)? == before + 2, "{} moves instead of two", moves(&fleet)? - before);
    Ok(())
}

/// The nodes are killed in turn, so none runs long enough to be given a namespace for balance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn killed_node_loses_no_job_and_does_not_disturb_the_namespaces_of_the_survivors() -> Result<()> {
    let Some((mut fleet, addresses)) = start(&NODES).await? else { return Ok(()) };
    let loads = load_each(&addresses).await?;
    let (mut moved, mut stayed) = (Vec::new(), Vec::new());
    for victim in NODES.into_iter().cycle().take(cycles(3) as usize) {
        let before = leaders(&fleet)?;
        let mut direct = Vec::new();
        for (at, name) in NAMESPACES.into_iter().enumerate().filter(|(at, _)| before[*at].0 != victim) {
            let owner = fleet.nodes[&before[at].0].native;
            direct.push((at, NativeClient::connect_in(owner, Some(name.parse()?), "", None)?));
        }
        loads.iter().for_each(|running| _ = running.load.longest_enqueue.take());
        fleet.node(victim).kill()?;
        for (running, (owner, _)) in loads.iter().zip(&before) {
            running.progress("the kill", TIMEOUT).await?;
            if owner == victim { &mut moved } else { &mut stayed }.push(running.load.longest_enqueue.take());
        }
        let after = leaders(&fleet)?;
        for (at, mut client) in direct {
            ensure!(after[at] == before[at], "{victim} was killed: {before:?} became {after:?}");
            ensure!(client.call(ops::ListQueues)?.is_some(), "the connection to {} broke", NAMESPACES[at]);
        }
        fleet.node(victim).restart()?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let (mut confirmed, mut again) = (0, 0);
    for running in loads {
        let counts = running.settle(TIMEOUT).await?;
        (confirmed, again) = (confirmed + counts.0, again + counts.2);
    }
    moved.sort_unstable();
    println!(
        "{confirmed} jobs confirmed, {again} repeated runs; {} fail-overs paused for {} ms (median), {:?} ms at most; \
         other namespaces for {:?} ms at most",
        moved.len(),
        moved[moved.len() / 2],
        moved.last(),
        stayed.iter().max(),
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn spread_application_uses_every_node_and_loses_no_job_when_one_is_killed() -> Result<()> {
    let Some((mut fleet, addresses)) = start(&NODES).await? else { return Ok(()) };
    let running = spread_load(std::slice::from_ref(&addresses), &NAMESPACES, 4, 2).await?;
    running.progress("the start", TIMEOUT).await?;
    fleet.node("a").kill()?;
    running.progress("the kill", TIMEOUT).await?;
    running.settle(TIMEOUT).await?;
    for name in NAMESPACES {
        let queues = Client::connect(format!("{addresses}/{name}")).await?.call(ops::ListQueues).await?;
        ensure!(format!("{queues:?}").contains("default"), "{name} got no job");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "measurement"]
async fn manual_idle_namespaces() -> Result<()> {
    const WINDOW: Duration = Duration::from_secs(20);
    let Some(mut fleet) = Fleet::start(&["a"], false)? else { return Ok(()) };
    let pid = fleet.node("a").process().pid();
    let ticks = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let fields = stat.rsplit_once(')').context("no process name")?.1.split_whitespace();
        anyhow::Ok(fields.skip(11).take(2).map(str::parse::<u32>).sum::<Result<u32, _>>()?)
    };
    for count in [1, 64] {
        for number in 1..count {
            create(&fleet, &format!("idle-{number}"))?;
            if number % 8 == 0 {
                // A new namespace uses three of the database's 100 connections until it has been idle for 10
                // s.
                tokio::time::sleep(Duration::from_secs(12)).await;
            }
        }
        tokio::time::sleep(WINDOW).await;
        let before = ticks()?;
        tokio::time::sleep(WINDOW).await;
        // Linux reports processor time in hundredths of a second.
        let cores = f64::from(ticks()? - before) / 100.0 / WINDOW.as_secs_f64();
        println!(
            "{count} namespaces: {cores:.3} cores, {} MiB",
            fleet.node("a").process().resident_bytes()? >> 20
        );
    }
    Ok(())
}
