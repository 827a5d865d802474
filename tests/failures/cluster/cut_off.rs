//! Tests nodes and commands that are cut off from a database.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;
use windlass_tests::api::Api;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::Server;
use windlass_tests::wait::until;
use windlass_worker::{Client, Job};

use super::fleet::Fleet;
use super::maintenance::windlass;
use super::namespaces::{TIMEOUT, enqueue, fleet, put, through, wait_for_owner};

/// Returns a URL with a role that [`cut`] locks out.
pub(super) fn fragile_url(postgres: &Postgres) -> Result<String> {
    postgres.sql("CREATE ROLE fragile SUPERUSER LOGIN")?;
    Ok(postgres.url().replace("windlass@", "fragile@"))
}

pub(super) fn cut(postgres: &Postgres) -> Result<()> {
    postgres.sql("ALTER ROLE fragile NOLOGIN")?;
    postgres.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'fragile'").map(drop)
}

fn start_b(fleet: &Fleet, dir: &tempfile::TempDir, flags: &[&str]) -> Result<Server> {
    let (url, seed) = (fleet.postgres.url(), fleet.nodes["a"].gossip.context("no gossip")?.to_string());
    Server::start(dir.path(), &[&["--store", &url, "--name", "b", "--seed", &seed], flags].concat())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn clients_leave_a_replaced_owner_that_cannot_reach_the_database() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let (url, dir) = (fragile_url(&postgres)?, tempfile::tempdir()?);
    let fleet = Fleet::over(postgres, &url, &["a"], false, &[])?;
    let b = start_b(&fleet, &dir, &[])?;
    let client = Client::connect(format!("{},{}", fleet.nodes["a"].address(), b.address())).await?;
    cut(&fleet.postgres)?;
    fleet.wait_for_new_owner("a", TIMEOUT).await?;
    until("the client reaches b", TIMEOUT, async || client.enqueue(Job::of_kind("k")).await.is_ok())
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn node_without_a_second_database_finds_the_new_owner_of_its_namespace() -> Result<()> {
    let (Some(second), dir) = (Postgres::start()?, tempfile::tempdir()?) else { return Ok(()) };
    let flags = ["--database".to_owned(), format!("eu={}", fragile_url(&second)?)];
    let Some(fleet) = fleet(&["a"], &flags)? else { return Ok(()) };
    let admin = through(fleet.nodes["a"].native, "default").await?;
    windlass(&fleet, "namespace pin default --node a")?;
    put(&admin, "shop", json!({"database": "eu", "pin": "a"})).await?;
    wait_for_owner(&admin, "shop", "a").await?;
    let _b = start_b(&fleet, &dir, &["--database", &format!("eu={}", second.url())])?;
    cut(&second)?;
    wait_for_owner(&admin, "shop", "b").await?;
    Api::new(fleet.nodes["a"].http).until("/cluster", |view| view["shards"][1]["owner"] == "b");
    enqueue(&through(fleet.nodes["a"].native, "shop").await?, "forwarded").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn replaced_owner_without_the_database_is_not_ready() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let (url, dir) = (fragile_url(&postgres)?, tempfile::tempdir()?);
    let fleet = Fleet::over(postgres, &url, &["a"], false, &[])?;
    let _b = start_b(&fleet, &dir, &[])?;
    let admin = through(fleet.nodes["a"].native, "default").await?;
    windlass(&fleet, "namespace pin default --node a")?;
    put(&admin, "shop", json!({"pin": "b"})).await?;
    wait_for_owner(&admin, "shop", "b").await?;
    cut(&fleet.postgres)?;
    fleet.wait_for_new_owner("a", TIMEOUT).await?;
    let is_unready = async || fleet.get("a", "/readyz").is_ok_and(|it| it.0 == 503);
    until("a is not ready", TIMEOUT, is_unready).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn standby_without_the_database_is_named_in_the_status_and_prevents_a_drain() -> Result<()> {
    let (Some(fleet), dir) = (fleet(&["a"], &[])?, tempfile::tempdir()?) else { return Ok(()) };
    let (url, seed) =
        (fragile_url(&fleet.postgres)?, fleet.nodes["a"].gossip.context("no gossip")?.to_string());
    let _b = Server::start(dir.path(), &["--store", &url, "--name", "b", "--seed", &seed])?;
    let is_named =
        || windlass(&fleet, "cluster status").map(|it| it.contains("node b cannot reach the database"));
    anyhow::ensure!(!is_named()?);
    cut(&fleet.postgres)?;
    until("b is named", TIMEOUT, async || is_named().is_ok_and(|it| it)).await?;
    anyhow::ensure!(windlass(&fleet, "node drain a").is_err(), "no node could take over");
    fleet.postgres.sql("ALTER ROLE fragile LOGIN")?;
    until("b has recovered", TIMEOUT, async || is_named().is_ok_and(|it| !it)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn node_that_dies_while_the_database_is_away_is_shown_as_gone() -> Result<()> {
    let Some(mut fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    let admin = through(fleet.nodes["a"].native, "default").await?;
    put(&admin, "shop", json!({"pin": "b"})).await?;
    wait_for_owner(&admin, "shop", "b").await?;
    let api = Api::new(fleet.nodes["a"].http);
    api.until("/cluster", |view| view["nodes"][1]["gossip"].as_str().is_some_and(|it| !it.is_empty()));
    fleet.postgres.kill()?;
    fleet.node("b").kill()?;
    let is_gone = async || {
        windlass(&fleet, "cluster status").is_err_and(|it| it.to_string().contains("some namespaces"))
    };
    until("b is gone", TIMEOUT, is_gone).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn change_is_audited_although_its_client_has_left() -> Result<()> {
    let Some(mut fleet) = fleet(&["a"], &[])? else { return Ok(()) };
    let admin = through(fleet.nodes["a"].native, "default").await?;
    put(&admin, "shop", json!({})).await?;
    wait_for_owner(&admin, "shop", "a").await?;
    fleet.postgres.kill()?;
    let mut command = std::process::Command::new(windlass_tests::process::binary());
    command.args(["namespace", "create", "late", "--server", &fleet.nodes["a"].address()]);
    let mut command = windlass_tests::process::Process::spawn(&mut command)?;
    // Nothing shows that the request has arrived. If it has not, the command below creates the namespace.
    tokio::time::sleep(Duration::from_secs(2)).await;
    command.kill()?;
    fleet.postgres.go()?;
    until("the catalog is written", TIMEOUT, async || put(&admin, "other", json!({})).await.is_ok()).await?;
    if !windlass(&fleet, "namespace list")?.contains("late") {
        windlass(&fleet, "namespace create late")?;
    }
    Api::new(fleet.nodes["a"].http).until("/audit", |log| log.to_string().contains("late"));
    Ok(())
}
