//! Tests restores into a cluster with several databases.

use std::process::Command;

use anyhow::Result;
use serde_json::json;
use windlass_scheduler::store::{self, StoreConfig};
use windlass_tests::clients::run;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, binary};
use windlass_tests::wait::until;

use super::fleet::Fleet;
use super::maintenance::windlass;
use super::namespaces::{TIMEOUT, enqueue, put, queues, through, views};

/// Starts a node whose namespace `shop` is in the database `eu`. Also returns the value of `--database`.
async fn fleet_with_shop() -> Result<Option<(Fleet, String)>> {
    let Some(postgres) = Postgres::start()? else { return Ok(None) };
    let (url, eu) = (postgres.url(), format!("eu={}", postgres.database("eu")?));
    let fleet = Fleet::over(postgres, &url, &["a"], false, &["--database".to_owned(), eu.clone()])?;
    let settings = json!({"database": "eu", "max_connections": 9});
    put(&through(fleet.nodes["a"].native, "default").await?, "shop", settings).await?;
    enqueue(&through(fleet.nodes["a"].native, "shop").await?, "orders").await?;
    Ok(Some((fleet, eu)))
}

async fn assert_is_like_shop(fleet: &Fleet, name: &str) -> Result<()> {
    assert_eq!(queues(&through(fleet.nodes["a"].native, name).await?).await?, ["orders"]);
    let all = views(&through(fleet.nodes["a"].native, "default").await?).await?;
    let found = all.iter().find(|view| view.name.as_str() == name);
    assert_eq!(
        found.map(|it| (it.database.as_deref(), it.settings.max_connections)),
        Some((Some("eu"), Some(9)))
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn namespace_is_restored_into_a_running_cluster_with_its_settings_and_database() -> Result<()> {
    let Some((fleet, _)) = fleet_with_shop().await? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let backup = dir.path().display();
    windlass(&fleet, &format!("backup {backup} --namespace shop"))?;
    windlass(&fleet, "namespace delete shop --force --yes")?;
    let admin = through(fleet.nodes["a"].native, "default").await?;
    until("shop is gone", TIMEOUT, async || views(&admin).await.is_ok_and(|all| all.len() == 1)).await?;
    windlass(&fleet, &format!("namespace restore shop {backup}"))?;
    assert_is_like_shop(&fleet, "shop").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn namespace_whose_database_is_lost_is_restored_under_its_name() -> Result<()> {
    let Some((mut fleet, _)) = fleet_with_shop().await? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let backup = dir.path().display();
    windlass(&fleet, &format!("backup {backup} --namespace shop"))?;
    fleet.node("a").stop()?;
    fleet.postgres.sql("DROP DATABASE eu WITH (FORCE)")?;
    fleet.node("a").restart()?;
    windlass(&fleet, "namespace delete shop --force --yes")?;
    windlass(&fleet, &format!("namespace restore shop {backup} --database main"))?;
    assert_eq!(queues(&through(fleet.nodes["a"].native, "shop").await?).await?, ["orders"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn restored_cluster_keeps_the_placement_and_can_adopt_or_delete_older_shards() -> Result<()> {
    let Some((mut old, eu)) = fleet_with_shop().await? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let backup = dir.path().display();
    windlass(&old, &format!("backup {backup}"))?;
    windlass(&old, "namespace create later --database eu")?;
    enqueue(&through(old.nodes["a"].native, "later").await?, "newer").await?;
    let url = old.postgres.database("new")?;
    let store =
        |line: &str| run(Command::new(binary()).arg("store").args(line.split(' ')).args(["--database", &eu]));
    store(&format!("copy {backup} {url}"))?;
    assert_eq!(store(&format!("orphans --store {url}"))?, "eu/1\neu/2\n");
    let delete = |shard: &str| store(&format!("orphans --store {url} --delete {shard} --yes"));
    assert!(delete("eu/1").is_err(), "the old cluster still owns it");
    old.node("a").stop()?;
    assert!(delete("eu/3").is_err(), "the new cluster uses it");
    delete("eu/1")?;
    store(&format!("orphans --store {url} --adopt eu/2 --as later"))?;
    assert!(store(&format!("orphans --store {url}"))?.contains("every shard belongs"));
    let (names, line) = (tempfile::NamedTempFile::new()?, eu.replacen('=', " ", 1));
    std::fs::write(&names, format!("{line}\nalso-{line}\n"))?;
    let with_alias = run(Command::new(binary())
        .args(["store", "orphans", "--store", &url, "--database-file"])
        .arg(names.path()))?;
    assert!(with_alias.contains("every shard belongs"), "{with_alias}");
    let new = Fleet::over(old.postgres, &url, &["a"], false, &["--database".to_owned(), eu.clone()])?;
    assert_eq!(queues(&through(new.nodes["a"].native, "later").await?).await?, ["newer"]);
    assert_is_like_shop(&new, "shop").await
}

#[test]
fn repeated_restores_of_one_backup_never_lower_the_epoch_in_either_store() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let command = |line: &str| run(Command::new(binary()).args(line.split(' ')).current_dir(&dir));
    command("store create backup")?;
    let mut epochs = Vec::new();
    for name in ["first", "second"] {
        let url = postgres.database(name)?;
        command(&format!("store copy backup {url}"))?;
        // This is a further change of the owner.
        command(&format!("store pause {url}"))?;
        epochs.push(postgres.sql_in(name, "SELECT epoch FROM windlass.shard WHERE id = 0")?.parse()?);
        command(&format!("store copy backup {name}"))?;
        epochs.push(store::open(&StoreConfig::sled(dir.path().join(name)))?.epoch());
    }
    assert!(epochs.is_sorted_by(|earlier, later| earlier < later), "{epochs:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn list_says_why_the_database_of_a_namespace_does_not_serve_it() -> Result<()> {
    let Some((mut fleet, _)) = fleet_with_shop().await? else { return Ok(()) };
    let says = async |fleet: &Fleet, text: &str| {
        until(text, TIMEOUT, async || windlass(fleet, "namespace list").is_ok_and(|list| list.contains(text)))
            .await
    };
    fleet.node("a").stop()?;
    fleet.postgres.sql_in("eu", "DELETE FROM windlass.namespace WHERE shard = 1")?;
    fleet.node("a").restart()?;
    says(&fleet, "its database does not contain it").await?;
    fleet.postgres.sql("DROP DATABASE eu WITH (FORCE)")?;
    says(&fleet, "its database cannot be read").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn node_in_maintenance_is_ready_for_a_namespace_whose_database_no_other_node_has() -> Result<()> {
    let Some((fleet, _)) = fleet_with_shop().await? else { return Ok(()) };
    let (dir, url) = (tempfile::tempdir()?, fleet.postgres.url());
    let _other = Server::start(dir.path(), &["--store", &url, "--name", "b", "--seed", "none"])?;
    assert!(windlass(&fleet, "node maintenance a --timeout 10s").unwrap_err().to_string().contains("shop"));
    let probes = || ["/readyz", "/n/shop/readyz"].map(|path| fleet.get("a", path).map_or(0, |it| it.0));
    until("only shop is ready", TIMEOUT, async || probes() == [503, 200]).await.map(drop)
}
