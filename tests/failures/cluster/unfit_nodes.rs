//! Tests nodes with a wrong clock, an incomplete configuration or a log that cannot be written.

use anyhow::Result;
use serde_json::json;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::Server;
use windlass_tests::wait::until;

use super::maintenance::windlass;
use super::namespaces::{TIMEOUT, enqueue, fleet, put, through, wait_for_owner};
use crate::machine::clock::FakeClock;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn node_is_drained_until_its_clock_is_corrected() -> Result<()> {
    let Some(mut fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    put(&through(fleet.nodes["a"].native, "default").await?, "shop", json!({"pin": "a"})).await?;
    let dir = tempfile::tempdir()?;
    let clock = FakeClock::new(dir.path())?;
    clock.set_offset(30 * 86_400)?;
    fleet.node("b").kill()?;
    fleet.node("b").setting = clock.setting();
    fleet.node("b").restart()?;
    let drained = || fleet.postgres.sql("SELECT name FROM windlass.node WHERE drained_until > now()");
    until("b is drained", TIMEOUT, async || drained().is_ok_and(|names| names == "b")).await?;
    let has_alert = || {
        windlass(&fleet, "alert list")
            .unwrap_or_else(|error| error.to_string())
            .contains("differ by 43200 minutes")
    };
    until("the owner has an alert", TIMEOUT, async || has_alert()).await?;
    clock.set_offset(0)?;
    until("the drain has ended", TIMEOUT, async || drained().is_ok_and(|names| names.is_empty())).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn namespace_whose_owner_restarts_without_its_database_raises_an_alert() -> Result<()> {
    let Some(mut second) = Postgres::start()? else { return Ok(()) };
    let flags = ["--database".to_owned(), format!("eu={}", second.url())];
    let Some(mut fleet) = fleet(&["a", "b"], &flags)? else { return Ok(()) };
    let admin = through(fleet.nodes["a"].native, "default").await?;
    windlass(&fleet, "namespace pin default --node a")?;
    put(&admin, "shop", json!({"database": "eu", "pin": "b"})).await?;
    wait_for_owner(&admin, "shop", "b").await?;
    second.kill()?;
    fleet.node("b").kill()?;
    fleet.node("b").restart()?;
    let has_alert = || windlass(&fleet, "alert list").is_ok_and(|list| list.contains("cannot be opened"));
    until("default has the alert", TIMEOUT, async || has_alert()).await?;
    second.go()?;
    until("the alert has ended", TIMEOUT, async || !has_alert()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_without_the_amqp_port_of_the_other_nodes_raises_an_alert() -> Result<()> {
    let Some(fleet) = fleet(&["a"], &[])? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let _without = Server::start(dir.path(), &["--store", &fleet.postgres.url(), "--name", "b"])?;
    let admin = through(fleet.nodes["a"].native, "default").await?;
    put(&admin, "shop", json!({"pin": "b"})).await?;
    wait_for_owner(&admin, "shop", "b").await?;
    let has_alert = |namespace| {
        let alerts = windlass(&fleet, &format!("alert list --namespace {namespace}"));
        alerts.unwrap_or_else(|error| error.to_string()).contains("lacks an AMQP port")
    };
    until("shop has the alert", TIMEOUT, async || has_alert("shop")).await?;
    assert!(!has_alert("default"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(target_os = "linux")]
async fn server_works_although_the_disk_of_its_log_is_full() -> Result<()> {
    let wrapper = ["sh", "-c", r#"exec "$0" "$@" 2>/dev/full"#].map(str::to_owned).to_vec();
    let (dir, setting) =
        (tempfile::tempdir()?, windlass_tests::process::Setting { wrapper, ..Default::default() });
    let mut server = Server::start_in(setting, dir.path(), &[])?;
    enqueue(&through(server.native, "default").await?, "mail").await?;
    server.stop()
}
