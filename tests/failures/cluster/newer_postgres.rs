//! Goal: a node works with a newer PostgreSQL than Debian's, and lives through an upgrade to it. Method: the
//! step `postgres` of CI installs that version, and names its programs in `WINDLASS_NEWER_POSTGRES`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;
use windlass_scheduler::store::postgres::database::DbConnection;
use windlass_tests::api::{Api, TIMEOUT};
use windlass_tests::clients::run;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, binary};
use windlass_tests::wait::until_blocking;

use super::conformance::database;
use super::managed::{enqueue, follow_the_page, offer_tls};
use super::open_snapshot::check_commits;

fn programs() -> Option<PathBuf> {
    let programs = std::env::var_os("WINDLASS_NEWER_POSTGRES").map(PathBuf::from);
    if programs.is_none() {
        windlass_tests::skip(
            "set WINDLASS_NEWER_POSTGRES to the programs of PostgreSQL 18, or run .ci/run postgres",
        );
    }
    programs
}

fn start() -> Result<Option<Postgres>> {
    programs().map(Postgres::start_with).transpose()
}

#[test]
#[ignore = "needs a second PostgreSQL"]
fn administrator_who_is_no_superuser_sets_up_the_roles_and_changes_their_passwords() -> Result<()> {
    start()?.map_or(Ok(()), follow_the_page)
}

#[test]
#[ignore = "needs a second PostgreSQL"]
fn commits_skip_old_row_versions_and_stay_fenced() -> Result<()> {
    start()?.as_ref().map_or(Ok(()), check_commits)
}

/// Makes `new` a synchronous standby of `old`, and then promotes it in its place.
fn fail_over(server: &Server, old: &mut Postgres, new: &mut Postgres) -> Result<()> {
    new.follow(old, "standby")?;
    old.demand_standby("standby")?;
    enqueue(server);
    old.kill()?;
    new.promote()?;
    enqueue(server);
    Ok(())
}

fn upgrade_between_fail_overs(restriction: &str) -> Result<()> {
    let (Some(newer), Some(mut first)) = (programs(), Postgres::start()?) else { return Ok(()) };
    first
        .sql(&format!("CREATE ROLE node LOGIN; GRANT CREATE ON DATABASE windlass TO node; {restriction}"))?;
    let (mut second, dir) = (first.follower("standby")?, tempfile::tempdir()?);
    let both = format!("postgres://node@{},{}/windlass?sslmode=disable", first.address(), second.address());
    let mut server = Server::start(dir.path(), &["--store", &both])?;
    let timeline =
        |postgres: &Postgres| postgres.sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)");
    fail_over(&server, &mut first, &mut second)?;
    fail_over(&server, &mut second, &mut first)?;
    assert_eq!(timeline(&first)?, "00000003");
    first.upgrade(newer)?;
    fail_over(&server, &mut first, &mut second)?;
    assert_eq!(timeline(&second)?, "00000002");
    // An enqueue whose result was unknown may have been stored too.
    ensure!(Api::new(server.http).jobs("default", "ready").len() >= 6, "confirmed jobs are missing");
    server.stop()
}

#[test]
#[ignore = "needs a second PostgreSQL"]
fn node_follows_a_fail_over_after_pg_upgrade() -> Result<()> {
    upgrade_between_fail_overs("")
}

#[test]
#[ignore = "needs a second PostgreSQL"]
fn node_that_may_not_read_the_system_identifier_follows_a_fail_over_after_pg_upgrade() -> Result<()> {
    upgrade_between_fail_overs("REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC")
}

/// Forwards only connections that begin with a TLS handshake, as a proxy that routes by server name does.
async fn forward_direct_tls(listener: TcpListener, to: String) {
    const HANDSHAKE: u8 = 22;
    while let Ok((mut client, _)) = listener.accept().await {
        let to = to.clone();
        tokio::spawn(async move {
            let mut first = [0];
            client.peek(&mut first).await?;
            ensure!(first == [HANDSHAKE]);
            tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(to).await?).await?;
            Ok(())
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs a second PostgreSQL"]
async fn store_outbox_and_cancellation_use_direct_tls() -> Result<()> {
    let Some(postgres) = start()? else { return Ok(()) };
    let (authority, listener) = (offer_tls(&postgres)?, TcpListener::bind("127.0.0.1:0").await?);
    let options =
        format!("sslmode=verify-full&sslnegotiation=direct&sslrootcert={}", authority.ca().display());
    let url = format!("postgresql://windlass@{}/windlass?{options}", listener.local_addr()?);
    let _proxy = AbortOnDropHandle::new(tokio::spawn(forward_direct_tls(listener, postgres.address())));
    postgres.sql(&run(Command::new(binary()).args(["outbox", "sql"]))?)?;
    postgres.sql(r#"INSERT INTO windlass_outbox (job) VALUES ('{"kind": "k"}')"#)?;
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &["--store", &url, "--outbox", &url])?;
    Api::new(server.http).take("k").ack(serde_json::Value::Null);
    server.stop()?;

    let await_sleepers = |count: &str| {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        until_blocking(&format!("{count} statements sleep"), TIMEOUT, || {
            postgres.sql(sql).ok().filter(|it| it == count)
        });
    };
    let database = database(&url);
    let mut session = DbConnection::new(database.clone());
    let statement = database.spawn(async move { session.batch("SELECT pg_sleep(600)").await })?;
    await_sleepers("1");
    statement.abort();
    await_sleepers("0");
    Ok(())
}
