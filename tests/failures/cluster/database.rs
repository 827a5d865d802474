//! Goal: a database outage delays jobs but loses none. Method: the database is killed under load, and is then
//! either restarted or replaced by its synchronous standby.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use windlass_tests::http;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Process, ReservedPort, binary, cycles};

use crate::cluster::fleet::{Fleet, load};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn no_confirmed_job_is_lost_when_the_database_is_killed() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["n1", "n2"], false)? else { return Ok(()) };
    let running = load(&fleet.addresses(), 4, 2).await?;
    for _ in 0..cycles(2) {
        tokio::time::sleep(Duration::from_secs(1)).await;
        fleet.postgres.kill()?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        // The server reports the outage, and refuses jobs that it cannot store.
        let (status, body) = windlass_tests::http::post(
            fleet.nodes["n1"].http,
            "/api/v1/jobs",
            r#"{"kind": "record", "payload": "x"}"#,
        )?;
        ensure!(status == 503 || status == 507 || status == 429, "{status}: {body}");
        fleet.postgres.go()?;
        let back = Instant::now();
        running.load.longest_enqueue.take();
        tokio::time::sleep(Duration::from_secs(3)).await;
        println!("recovered within {:?}", back.elapsed());
    }
    let (confirmed, ran, again) = running.settle(Duration::from_secs(60)).await?;
    println!("{confirmed} jobs confirmed, {ran} run, {again} repeated runs");
    ensure!(
        confirmed > 100,
        "only {confirmed} jobs were confirmed: too little happened for a meaningful test"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn no_confirmed_job_is_lost_when_a_synchronous_postgres_standby_is_promoted() -> Result<()> {
    let Some(primary) = Postgres::start()? else { return Ok(()) };
    let standby = primary.follower("second")?;
    primary.demand_standby("second")?;
    let both =
        format!("postgres://windlass@{},{}/windlass?sslmode=disable", primary.address(), standby.address());
    let mut fleet = Fleet::over(primary, &both, &["n1", "n2"], false, &[])?;
    let running = load(&fleet.addresses(), 4, 2).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    fleet.postgres.kill()?;
    let killed = Instant::now();
    standby.promote()?;
    running.load.longest_enqueue.take();
    tokio::time::sleep(Duration::from_secs(5)).await;
    fleet.postgres = standby;
    let (confirmed, ran, again) = running.settle(Duration::from_secs(60)).await?;
    println!(
        "promoted within {:?}: {confirmed} jobs confirmed, {ran} run, {again} repeated runs",
        killed.elapsed()
    );
    ensure!(
        confirmed > 100,
        "only {confirmed} jobs were confirmed: too little happened for a meaningful test"
    );
    Ok(())
}

#[test]
#[ignore = "long"]
fn starting_node_prefers_the_promoted_standby_to_an_old_primary_that_accepts_writes() -> Result<()> {
    let Some(primary) = Postgres::start()? else { return Ok(()) };
    let (standby, data) = (primary.follower("second")?, tempfile::tempdir()?);
    standby.promote()?;
    let both =
        format!("postgres://windlass@{},{}/windlass?sslmode=disable", primary.address(), standby.address());
    let has_tables = |database: &Postgres| database.sql("SELECT to_regclass('windlass.shard') IS NOT NULL");
    let mut server = windlass_tests::process::Server::start(data.path(), &["--store", &both])?;
    assert_eq!([has_tables(&primary)?, has_tables(&standby)?], ["f", "t"]);
    server.stop()
}

/// A server process that logs to a file. Its HTTP port is chosen in advance, so that it can be probed before
/// it is ready.
struct LoggedNode {
    http: SocketAddr,
    log: PathBuf,
    _process: Process,
    _port: ReservedPort,
}

impl LoggedNode {
    fn start(dir: &Path, postgres: &Postgres, name: &str) -> Result<LoggedNode> {
        let port = ReservedPort::loopback()?;
        let http = port.address;
        let log = dir.join(name);
        let mut command = Command::new(binary());
        command.args(["server", "--store", &postgres.url(), "--name", name, "--http", &http.to_string()]);
        command.args(["--native", "127.0.0.1:0", "--faktory", "off", "--gossip", "off"]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?).current_dir(dir);
        Ok(LoggedNode { http, log, _process: Process::adopt(command.spawn()?), _port: port })
    }

    fn until(&self, path: &str, status: u16) -> Result<()> {
        let begun = Instant::now();
        while !http::get(self.http, path).is_ok_and(|(found, _)| found == status) {
            ensure!(
                begun.elapsed() < Duration::from_secs(40),
                "{path} did not return {status}: {}",
                self.log_text()?
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn log_text(&self) -> Result<String> {
        Ok(std::fs::read_to_string(&self.log)?)
    }
}

/// If `/healthz` failed during the wait, a liveness probe would kill the node.
#[test]
fn node_is_healthy_but_not_ready_while_it_waits_for_the_database() -> Result<()> {
    let Some(mut postgres) = Postgres::start()? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    postgres.kill()?;
    let node = LoggedNode::start(dir.path(), &postgres, "n1")?;
    node.until("/healthz", 200)?;
    node.until("/readyz", 503)?;
    postgres.go()?;
    node.until("/readyz", 200)
}

/// Resets the leader row to an earlier state, as restoring a backup would.
#[test]
fn standby_logs_that_the_database_was_restored_to_an_earlier_state() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let owner = LoggedNode::start(dir.path(), &postgres, "n1")?;
    owner.until("/readyz", 200)?;
    let standby = LoggedNode::start(dir.path(), &postgres, "n2")?;
    standby.until("/readyz", 200)?;
    ensure!(!standby.log_text()?.contains("gone back in time"), "{}", standby.log_text()?);
    let begun = Instant::now();
    while !standby.log_text()?.contains("gone back in time") {
        ensure!(begun.elapsed() < Duration::from_secs(20), "{}", standby.log_text()?);
        // Repeat the update, because the owner may write its next heartbeat before the standby reads the row.
        postgres.sql("UPDATE windlass.shard SET beat = 1")?;
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// The owner must detect a restored backup too, because it may be the only node. To do so, the owner compares
/// the leader row with the value that it last wrote, and not with the value that it read before claiming the
/// shard.
#[test]
#[ignore = "long"]
fn owner_logs_that_the_database_was_restored_to_an_earlier_state() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let owner = LoggedNode::start(dir.path(), &postgres, "n1")?;
    owner.until("/readyz", 200)?;
    let begun = Instant::now();
    while postgres.sql("SELECT beat FROM windlass.shard")?.parse::<u64>()? < 30 {
        ensure!(
            begun.elapsed() < Duration::from_secs(40),
            "the owner wrote too few heartbeats: {}",
            owner.log_text()?
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    postgres.sql("UPDATE windlass.shard SET beat = 10, nonce = '\\x00'")?;
    while !owner.log_text()?.contains("gone back in time") {
        ensure!(begun.elapsed() < Duration::from_secs(60), "{}", owner.log_text()?);
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// Tools such as Patroni clear `synchronous_standby_names` when no standby is available, so that commits can
/// continue.
#[test]
fn owner_warns_when_synchronous_replication_is_turned_off() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let owner = LoggedNode::start(dir.path(), &postgres, "n1")?;
    owner.until("/readyz", 200)?;
    // Here `off` is the name of a standby. It does not turn the setting off.
    postgres.set("synchronous_standby_names", "off")?;
    std::thread::sleep(Duration::from_secs(3));
    ensure!(!owner.log_text()?.contains("no longer wait for a synchronous standby"), "{}", owner.log_text()?);
    ensure!(!owner.log_text()?.contains("could be lost"), "{}", owner.log_text()?);
    postgres.set("synchronous_standby_names", "")?;
    let begun = Instant::now();
    while !owner.log_text()?.contains("no longer wait for a synchronous standby") {
        ensure!(begun.elapsed() < Duration::from_secs(20), "{}", owner.log_text()?);
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
