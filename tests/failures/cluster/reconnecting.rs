//! Goal: a node finds its database again without a restart. Method: the password is changed, or the primary
//! is suspended and its standby promoted.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_scheduler::store::postgres::database::{Database, DatabaseUrl, DbConnection, DbError};
use windlass_tests::api::{Api, TIMEOUT};
use windlass_tests::postgres::Postgres;
use windlass_tests::process::Server;
use windlass_tests::wait::until;

#[tokio::test(flavor = "multi_thread")]
async fn node_reads_a_rotated_password() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let (file, rules) = (dir.path().join("store"), postgres.sql("SHOW hba_file")?);
    std::fs::write(&rules, format!("host all node all password\n{}", std::fs::read_to_string(&rules)?))?;
    postgres.sql("CREATE ROLE node LOGIN SUPERUSER; SELECT pg_reload_conf()")?;
    let rotate = |password: &str| {
        std::fs::write(&file, postgres.url().replace("windlass@", &format!("node:{password}@")) + "\r\n")?;
        postgres.sql(&format!("ALTER ROLE node PASSWORD '{password}'"))?;
        postgres.sql("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'node'")
    };
    rotate("one")?;
    let server = Server::start(dir.path(), &["--store-file", &file.to_string_lossy()])?;
    rotate("two")?;
    let enqueue = || Api::new(server.http).send("POST /jobs", &[], &json!({"kind": "k"}));
    until("a job is accepted", TIMEOUT, async || enqueue().is_ok_and(|answer| answer.status == 201))
        .await
        .map(drop)
}

#[test]
#[ignore = "long"]
fn statement_on_a_hung_primary_ends_with_the_promotion_of_its_standby() -> Result<()> {
    let Some(mut primary) = Postgres::start()? else { return Ok(()) };
    let standby = primary.follower("second")?;
    let both =
        format!("postgres://windlass@{},{}/windlass?sslmode=disable", primary.address(), standby.address());
    let database = DatabaseUrl::parse(&both).and_then(Database::new).map_err(anyhow::Error::msg)?;
    let mut session = DbConnection::new(database.clone());
    let mut session = database.wait(async move { session.batch("SELECT 1").await.map(|()| session) })?;
    let backend = primary.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'windlass'")?;
    ensure!(Command::new("sh").args(["-c", &format!("kill -STOP {backend}")]).status()?.success());
    standby.promote()?;
    let hung = database.wait(async move {
        let hung = session.batch("SELECT 1").await;
        session.batch("CREATE TABLE promoted ()").await.map(|()| hung)
    });
    primary.kill()?;
    assert_eq!(hung?, Err(DbError::Lost("another server has become the primary".to_owned())));
    standby.sql("SELECT * FROM promoted").map(drop)
}
