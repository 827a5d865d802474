//! Goal: a confirmed commit is also on the disk of PostgreSQL's synchronous standby, and an unavailable
//! standby only delays commits. Method: a commit waits for a missing standby while the test cancels the wait,
//! weakens the settings, or does nothing.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use windlass_core::store::conformance::{batch, put};
use windlass_core::store::{CommitError, Store};
use windlass_scheduler::store::postgres::PgStore;
use windlass_scheduler::store::postgres::database::DbConnection;
use windlass_tests::postgres::Postgres;

use crate::cluster::conformance::{TINY, claim, database};

const STANDBY: &str = "second";

/// The handle of a thread that is blocked in a commit. Joining it returns the store and the commit's result.
type Waiting = JoinHandle<(PgStore, Vec<Result<(), CommitError>>)>;

/// Claims the shard, requires a synchronous standby that does not exist, and starts a commit.
fn commit_alone(server: &Postgres) -> Result<Waiting> {
    let store = claim(&database(&server.url()), "owner", TINY)?;
    server.set("synchronous_standby_names", STANDBY)?;
    Ok(std::thread::spawn(move || {
        let answer = store.commit(vec![batch(vec![put("job", "confirmed")])]);
        (store, answer)
    }))
}

/// Returns the number of statements that wait for the standby or for a lock.
fn waiting(server: &Postgres) -> Result<u32> {
    let waiting =
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' OR wait_event_type = 'Lock'";
    Ok(server.sql(waiting)?.parse()?)
}

/// If an administrator cancels a statement that waits for the standby, PostgreSQL reports the commit as
/// successful and only adds a warning. A statement whose connection is terminated is also committed locally.
#[test]
#[ignore = "long"]
fn commit_is_not_confirmed_if_its_wait_for_replication_is_cancelled() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    // With this setting PostgreSQL sends no warnings, unless the store overrides it.
    server.sql("ALTER ROLE windlass SET client_min_messages = 'error'")?;
    let commit = commit_alone(&server)?;
    let (begun, mut cancelled) = (Instant::now(), 0);
    while cancelled < 5 {
        ensure!(!commit.is_finished(), "the commit was confirmed before it was replicated");
        ensure!(begun.elapsed() < Duration::from_secs(20), "only {cancelled} waits were cancelled");
        let act = if cancelled % 2 == 0 { "pg_cancel_backend" } else { "pg_terminate_backend" };
        let ended = format!("SELECT count({act}(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
        cancelled += server.sql(&ended)?.parse::<u32>()?;
        std::thread::sleep(Duration::from_millis(100));
    }
    let standby = server.follower(STANDBY)?;
    let (_store, answer) = commit.join().expect("the thread does not panic");
    ensure!(answer == [Ok(())], "{answer:?}");
    let journal = "SELECT count(*) FROM windlass.journal";
    ensure!(standby.sql(journal)? == "1", "the standby must have the commit exactly once");
    Ok(())
}

/// `synchronous_commit = local` waits only for the local disk, and `off` waits for nothing. Both can be set
/// per role at any time.
#[test]
#[ignore = "long"]
fn commit_waits_for_replication_even_if_the_database_role_disables_it() -> Result<()> {
    for level in ["local", "off"] {
        let Some(server) = Postgres::start()? else { return Ok(()) };
        server.sql(&format!("ALTER ROLE windlass SET synchronous_commit = '{level}'"))?;
        let commit = commit_alone(&server)?;
        std::thread::sleep(Duration::from_secs(2));
        ensure!(!commit.is_finished(), "{level}: the commit was confirmed before it was replicated");
        // This is how an administrator turns synchronous replication off.
        server.set("synchronous_standby_names", "")?;
        let (_store, answer) = commit.join().expect("the thread does not panic");
        ensure!(answer == [Ok(())], "{answer:?}");
    }
    Ok(())
}

/// While PostgreSQL waits for a standby, it does not notice that a connection has closed. Abandoned
/// statements could therefore use up all connections.
#[test]
#[ignore = "long"]
fn statements_do_not_accumulate_while_the_synchronous_standby_is_down() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let commit = commit_alone(&server)?;
    // Wait for three times the statement timeout.
    std::thread::sleep(Duration::from_secs(34));
    ensure!(!commit.is_finished(), "the commit was confirmed before it was replicated");
    let left = waiting(&server)?;
    ensure!(left <= 3, "{left} statements of one owner are waiting");
    server.set("synchronous_standby_names", "")?;
    let (_store, answer) = commit.join().expect("the thread does not panic");
    ensure!(answer == [Ok(())], "{answer:?}");
    Ok(())
}

#[test]
fn dropping_a_database_connection_cancels_its_running_statement() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    server.set("synchronous_standby_names", STANDBY)?;
    for _ in 0..3 {
        let theirs = database.clone();
        database.wait(async move {
            let mut session = DbConnection::new(theirs);
            let asked = session.query("UPDATE windlass.shard SET beat = beat + 1", &[]);
            let late = tokio::time::timeout(Duration::from_millis(500), asked).await;
            assert!(late.is_err(), "the statement must wait for the missing standby");
            Ok(())
        })?;
    }
    let begun = Instant::now();
    while waiting(&server)? > 0 {
        ensure!(
            begun.elapsed() < Duration::from_secs(10),
            "statements of dropped connections are still waiting"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}
