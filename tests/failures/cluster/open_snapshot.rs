//! Goal: another program's long transaction hardly slows commits, does not weaken the fence, and is named in
//! an alert. Method: a session holds a snapshot, and PostgreSQL counts the searches of the leader rows.

use anyhow::{Result, ensure};
use windlass_core::limits::COMMITS_IN_FLIGHT_MAX;
use windlass_core::store::CommitError;
use windlass_scheduler::store::postgres::database::DbConnection;
use windlass_scheduler::store::postgres::{PgMemoryLimits, PgStore};
use windlass_tests::api::{Api, TIMEOUT};
use windlass_tests::postgres::Postgres;
use windlass_tests::process::Server;
use windlass_tests::wait::until_blocking;

use super::conformance::{TINY, claim, database};
use super::in_flight::{Results, begin, expect_results};

const SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1";
/// No checkpoint moves the leader row with these limits.
const ROOMY: PgMemoryLimits = PgMemoryLimits { overlay_bytes: 16 << 20, ..TINY };
/// Enough commits for the table to count as large.
const FILLING: u32 = 1_500;

/// Runs `sql` in a session of the application `report`, which lasts until the result is dropped.
fn hold(url: &str, sql: &'static str) -> Result<DbConnection> {
    let database = database(&format!("{url}&application_name=report"));
    let mut session = DbConnection::new(database.clone());
    Ok(database.wait(async move { session.batch(sql).await.map(|()| session) })?)
}

#[track_caller]
fn await_true(server: &Postgres, sql: &str) {
    until_blocking(sql, TIMEOUT, || server.sql(sql).ok().filter(|found| found == "t"));
}

/// Commits as many groups at a time as can be in flight.
fn commit(store: &PgStore, count: u32) -> Result<()> {
    let each = 0..COMMITS_IN_FLIGHT_MAX as u32;
    (0..count).step_by(each.len()).try_for_each(|_| expect_results(&begin(store, each.clone()), each.clone()))
}

/// Begins a commit, and makes `change` to the leader row while the commit waits for it.
fn commit_during(server: &Postgres, store: &PgStore, change: &'static str) -> Result<Results> {
    let (database, blocked) =
        (store.database(), "SELECT bool_or(wait_event_type = 'Lock') FROM pg_stat_activity");
    let mut session = DbConnection::new(database.clone());
    // The lock follows a commit at once, so that the next commit waits for it, and not a heartbeat.
    let mut session = database.wait(async move { session.batch("BEGIN").await.map(|()| session) })?;
    commit(store, 1)?;
    let mut session = database.wait(async move { session.batch(change).await.map(|()| session) })?;
    let results = begin(store, 0..1);
    await_true(server, blocked);
    database.wait(async move { session.batch("COMMIT").await })?;
    Ok(results)
}

fn check_searches(server: &Postgres, url: &str) -> Result<PgStore> {
    const COMMITS: u32 = 3 * FILLING;
    let store = claim(&database(url), "owner", ROOMY)?;
    commit(&store, COMMITS)?;
    let table = "FROM pg_stat_user_tables WHERE relname = 'shard'";
    await_true(server, &format!("SELECT n_tup_upd > {COMMITS} {table}"));
    let searches: u32 = server.sql(&format!("SELECT seq_scan + idx_scan {table}"))?.parse()?;
    ensure!(searches < COMMITS / 2, "{searches} of {COMMITS} commits have visited all old versions");
    Ok(store)
}

pub(super) fn check_commits(server: &Postgres) -> Result<()> {
    let _snapshot = hold(&server.url(), SNAPSHOT)?;
    let store = check_searches(server, &server.url())?;
    let epoch = server.sql("SELECT epoch FROM windlass.shard")?;

    // A checkpoint moves the row like this.
    expect_results(&commit_during(server, &store, "UPDATE windlass.shard SET rested = rested")?, 0..1)?;
    assert_eq!(server.sql("SELECT epoch FROM windlass.shard")?, epoch, "the commit had to be sent again");

    let claimed = commit_during(server, &store, "UPDATE windlass.shard SET nonce = 'another', rested = seq")?;
    let (_, results) = claimed.recv_timeout(TIMEOUT)?;
    ensure!(matches!(results[..], [Err(CommitError::Fenced { .. })]), "{results:?}");
    let journal = "SELECT count(*) = rested AND max(j.seq) = rested FROM windlass.journal j, windlass.shard GROUP BY rested";
    assert_eq!(server.sql(journal)?, "t", "the journal must end with the last commit before the claim");
    Ok(())
}

#[test]
fn commits_skip_old_row_versions_and_stay_fenced() -> Result<()> {
    Postgres::start()?.as_ref().map_or(Ok(()), check_commits)
}

#[test]
#[ignore = "long"]
fn commits_behind_a_pooler_skip_old_row_versions() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let Some(pooler) = server.pooler()? else { return Ok(()) };
    let _snapshot = hold(&server.url(), SNAPSHOT)?;
    check_searches(&server, &pooler.url("windlass")).map(drop)
}

#[test]
fn commit_finds_the_leader_row_after_its_table_has_shrunk() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let mut holder = hold(&server.url(), SNAPSHOT)?;
    let store = claim(&database(&server.url()), "owner", ROOMY)?;
    commit(&store, FILLING)?;
    store.database().wait(async move {
        holder.batch("COMMIT").await?;
        holder.batch("VACUUM FULL windlass.shard").await
    })?;
    commit(&store, 1)
}

#[test]
#[ignore = "long"]
fn alert_names_each_long_transaction_of_another_role_until_it_ends() -> Result<()> {
    let Some(mut postgres) = Postgres::start()? else { return Ok(()) };
    postgres.sql("ALTER SYSTEM SET max_prepared_transactions = 1")?;
    postgres.kill()?;
    postgres.go()?;
    postgres.sql("CREATE ROLE node LOGIN; GRANT CREATE ON DATABASE windlass TO node")?;
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &["--store", &postgres.url().replace("windlass@", "node@")])?;
    let _snapshot = hold(&postgres.url(), SNAPSHOT)?;
    let _writer = hold(&postgres.database("shop")?, "BEGIN; SELECT txid_current()")?;
    postgres.sql("BEGIN; PREPARE TRANSACTION 'forgotten'")?;
    // This leaves as many old versions and transaction ids as 260,000 commits, but sooner.
    postgres.sql(
        "DO $$ BEGIN ALTER TABLE windlass.shard SET (fillfactor = 100); COMMIT; \
         FOR round IN 1..10 LOOP \
           INSERT INTO windlass.shard (id) SELECT generate_series(-26001, -2); \
           DELETE FROM windlass.shard WHERE id < -1; COMMIT; END LOOP; \
         FOR round IN 1..260000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$",
    )?;
    let api = Api::new(server.http);
    let await_alert =
        |text: &str| api.until("/alerts", |alerts| alerts.to_string().contains(text)).to_string();
    for database in ["windlass", "shop"] {
        let sessions = "SELECT pid FROM pg_stat_activity WHERE state = 'idle in transaction'";
        let pid = postgres.sql(&format!("{sessions} AND datname = '{database}'"))?;
        let repair = format!("SELECT pg_terminate_backend({pid})");
        ensure!(await_alert(&repair).contains("(windlass, report)"));
        postgres.sql(&repair)?;
    }
    await_alert("the prepared transaction 'forgotten' in the database windlass");
    postgres.sql("ROLLBACK PREPARED 'forgotten'")?;
    api.until("/alerts", |alerts| !alerts.to_string().contains("old row versions"));
    server.stop()
}
