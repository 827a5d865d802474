//! Goal: the concurrency limits of job groups and job kinds hold when another node takes over, and no
//! concurrency slot is leaked. Method: the owner is killed while jobs with such limits run.

use std::time::Duration;

use anyhow::Result;
use windlass_tests::limited::LimitedLoad;
use windlass_tests::process::cycles;

use crate::cluster::fleet::Fleet;

const RUNS_BETWEEN_KILLS: usize = 60;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn concurrency_limits_hold_when_another_node_takes_over() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["n1", "n2"], false)? else { return Ok(()) };
    let load = LimitedLoad::start(fleet.addresses().join(",")).await?;
    let kills = cycles(3);
    for _ in 0..kills {
        load.more(RUNS_BETWEEN_KILLS).await?;
        let (owner, _) = fleet.owner()?;
        fleet.node(&owner).kill()?;
        fleet.wait_for_new_owner(&owner, Duration::from_secs(20)).await?;
        fleet.node(&owner).restart()?;
    }
    println!("{kills} owners killed: {} runs", load.finish().await?);
    Ok(())
}
