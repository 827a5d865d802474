//! Goal: three nodes over a PostgreSQL that Patroni replicates lose no confirmed job. Method: while several
//! namespaces are under load, the test kills a node and then the database's primary.

use std::time::Duration;

use anyhow::{Context, Result};
use windlass_core::requests::ops;
use windlass_tests::patroni::Patroni;
use windlass_tests::process::{Server, cycles};
use windlass_worker::Client;

use crate::cluster::fleet::{Running, load};

const NAMESPACES: [&str; 3] = ["default", "shop", "mail"];
const LIMIT: Duration = Duration::from_secs(120);

/// Waits until each namespace has confirmed and run further jobs.
async fn progress(loads: &[Running], after: &str) -> Result<()> {
    for running in loads {
        running.progress(after, LIMIT).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn no_confirmed_job_is_lost_when_a_node_or_the_patroni_primary_is_killed() -> Result<()> {
    let Some(mut patroni) = Patroni::start()? else { return Ok(()) };
    let (dir, url) = (tempfile::tempdir()?, patroni.url());
    let mut nodes: Vec<Server> = Vec::new();
    for name in ["0", "1", "2"] {
        let seed =
            nodes.first().and_then(|first| first.gossip).map_or("none".to_owned(), |at| at.to_string());
        nodes.push(Server::start(
            dir.path(),
            &["--store", &url, "--name", name, "--seed", &seed, "--grace", "10s"],
        )?);
    }
    let addresses = nodes.iter().map(Server::address).collect::<Vec<_>>().join(",");
    let admin = Client::connect(&addresses).await?;
    let mut loads = Vec::new();
    for name in NAMESPACES {
        if name != "default" {
            admin.call(ops::CreateNamespace { name: name.parse()?, change: Box::default() }).await?;
        }
        loads.push(load(&[format!("{addresses}/{name}")], 2, 1).await?);
    }
    for cycle in 0..cycles(1) {
        let primary = patroni.wait_for_primary(2)?;
        progress(&loads, "the start").await?;
        let shard = cycle as usize % NAMESPACES.len();
        let owner = patroni.sql(primary, &format!("SELECT owner FROM windlass.shard WHERE id = {shard}"))?;
        let node = &mut nodes[owner.parse::<usize>().context("the shard has no owner")?];
        node.kill()?;
        progress(&loads, "the loss of a node").await?;
        node.restart()?;
        patroni.kill(primary)?;
        patroni.wait_for_primary(1)?;
        progress(&loads, "the loss of the primary").await?;
        if cycle + 1 < cycles(1) {
            patroni.start_member(primary)?;
        }
    }
    for (name, running) in NAMESPACES.into_iter().zip(loads) {
        let longest_ms = running.load.longest_enqueue.take();
        let (confirmed, ran, again) = running.settle(LIMIT).await?;
        println!(
            "{name}: {confirmed} jobs confirmed, {ran} run, {again} repeated runs, longest pause {longest_ms} ms"
        );
    }
    Ok(())
}
