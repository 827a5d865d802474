//! Goal: after `kill -9` of the server, no group or kind exceeds its concurrency limit or stays blocked.
//! Method: jobs of several groups run while the server is killed repeatedly, and the handlers record which
//! jobs overlap.

use std::time::Duration;

use anyhow::Result;
use windlass_tests::limited::LimitedLoad;
use windlass_tests::process::{Server, cycles};

const RUNS_BETWEEN_KILLS: usize = 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn group_and_kind_concurrency_limits_hold_when_the_server_is_killed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    let load = LimitedLoad::start(server.address()).await?;
    let kills = cycles(10);
    for cycle in 0..kills {
        load.more(RUNS_BETWEEN_KILLS).await?;
        tokio::time::sleep(Duration::from_millis(u64::from(cycle * 37 % 240))).await;
        server.kill()?;
        server.restart()?;
    }
    println!("{kills} kills: {} runs", load.finish().await?);
    server.stop()
}
