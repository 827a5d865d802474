//! Goal: all guarantees hold, whichever process is killed and whenever. Method: a server and two worker
//! processes run a mixed load and are killed at random times. The checker then verifies the history.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use windlass_tests::check::Options;
use windlass_tests::load::{Load, Mix};
use windlass_tests::process::cycles;
use windlass_tests::test_bed::{TestBed, TestBedConfig};
use windlass_worker::Client;

/// Timeout for all jobs to finish after the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

/// The processes that a test kills.
#[derive(Clone, Copy)]
enum Victims {
    Server,
    Workers,
    Both,
}

async fn kill_at_random(victims: Victims, rounds: u32) -> Result<()> {
    let mut bed = TestBed::start(TestBedConfig::default())?;
    let client = Client::connect(bed.server.address()).await?;
    bed.schedule(&client, &[1]).await?;
    let load = Load::start(&bed.server.address(), &bed.recorder, &Mix::default()).await?;
    let mut rng = SmallRng::seed_from_u64(u64::from(rounds));
    let (started, mut printed_at) = (Instant::now(), Instant::now());
    for round in 0..rounds {
        tokio::time::sleep(Duration::from_millis(rng.random_range(60..600))).await;
        let server = match victims {
            Victims::Server => true,
            Victims::Workers => false,
            Victims::Both => rng.random_bool(0.5),
        };
        if server {
            bed.kill_server()?;
        } else {
            bed.kill_worker(rng.random_range(0..2))?;
        }
        if printed_at.elapsed() > Duration::from_secs(10) {
            printed_at = Instant::now();
            println!("{} of {rounds} kills after {:?}", round + 1, started.elapsed());
        }
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let seen = load.stop().await?;
    bed.drain(&client, DRAIN_TIMEOUT).await?;
    let report = bed.check_history(&client, Options::default()).await?;
    println!(
        "{rounds} kills in {:?}: {report}; longest outage {:?}",
        started.elapsed(),
        seen.longest_outage()
    );
    ensure!(report.confirmed > u64::from(rounds) * 5, "too little happened for a meaningful test: {report}");
    ensure!(report.firings > 0, "no schedule fired: {report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn delivery_guarantees_hold_when_the_server_is_killed() -> Result<()> {
    kill_at_random(Victims::Server, cycles(8)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn delivery_guarantees_hold_when_workers_are_killed() -> Result<()> {
    kill_at_random(Victims::Workers, cycles(8)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn delivery_guarantees_hold_when_server_and_workers_are_killed() -> Result<()> {
    kill_at_random(Victims::Both, cycles(10)).await
}
