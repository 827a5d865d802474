//! Damages backups in turn, and compares the verdict of the check with a real restore.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_core::catalog::{CatalogWrite, mirror_writes, read_catalog};
use windlass_core::namespace::{NamespaceRecord, NamespaceState};
use windlass_core::store::Batch;
use windlass_scheduler::store::{self, StoreConfig, namespaces};
use windlass_tests::api::{Api, text};
use windlass_tests::process::Server;
use windlass_tests::wait::until_blocking;
use windlass_tests::{http, probe};

use super::TIMEOUT;
use super::continuous::{BackedUp, enqueue, records};

/// The records of each namespace.
type Content = BTreeMap<String, BTreeMap<Vec<u8>, bytes::Bytes>>;

fn content(dir: &Path) -> Result<Content> {
    let catalog = read_catalog(&*store::open(&StoreConfig::sled(dir))?).map_err(anyhow::Error::msg)?;
    let read = |record| {
        let mut records = records(&namespaces::directory(dir, record))?;
        // A namespace may get another shard, which is in its own record.
        let own = windlass_core::catalog::own_record_write(record);
        records.retain(|key, _| key[..] != own.key()[..]);
        Ok((record.name.to_string(), records))
    };
    catalog.active().map(read).collect()
}

/// Returns a stopped server that has deleted the namespace `gone`, and has deleted and created `shop` again.
fn with_history() -> Result<BackedUp> {
    let mut node = BackedUp::in_directory()?;
    node.run("namespace create gone", 0, "")?;
    until_bases(&node, 3);
    enqueue(&node.api.in_namespace("shop"), 1);
    node.run("namespace delete gone --force --yes", 0, "")?;
    node.run("namespace delete shop --force --yes", 0, "")?;
    until_blocking("shop is created again", TIMEOUT, || node.run("namespace create shop", 0, "").ok());
    until_bases(&node, 4);
    enqueue(&node.api.in_namespace("shop"), 7);
    node.server.stop()?;
    Ok(node)
}

/// Waits until the log has made this number of bases valid.
fn until_bases(node: &BackedUp, count: usize) {
    until_blocking("the bases are complete", TIMEOUT, || {
        node.objects("bases").ok().filter(|it| it.len() >= count)?;
        node.run("store check TARGET", 0, "").ok()
    });
}

/// Returns the bases of a namespace, and their parts.
fn full_copies(node: &BackedUp, name: &str) -> Result<(Vec<PathBuf>, Vec<PathBuf>)> {
    let mut bases = node.objects("bases")?;
    bases.retain(|path| path.to_string_lossy().ends_with(&format!("_{name}")));
    let part = |base: &PathBuf| {
        let name = base.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let fields = Vec::from_iter(name.split('_'));
        base.with_file_name(format!("../parts/{}_{}_0", fields[1], fields[7]))
    };
    let parts = bases.iter().map(part).collect();
    Ok((bases, parts))
}

/// Runs `test` while some files or folders are away.
fn without(node: &BackedUp, paths: &[PathBuf], test: impl FnOnce() -> Result<()>) -> Result<()> {
    let away = || paths.iter().enumerate().map(|(index, path)| (path, node.path(&format!("away-{index}"))));
    away().try_for_each(|(path, away)| fs::rename(path, away))?;
    test().with_context(|| format!("without {paths:?}"))?;
    Ok(away().try_for_each(|(path, away)| fs::rename(away, path))?)
}

/// Restores the target into `~/copy`, and returns the namespaces that are reported as complete. These must
/// equal the `expected` ones, and the check must pass exactly if they are all.
fn compare(node: &BackedUp, expected: &Content, check: &str) -> Result<Vec<String>> {
    let copy = node.path("copy");
    copy.exists().then(|| fs::remove_dir_all(&copy)).transpose()?;
    let restore = node.output("backup ~/copy --from TARGET --json")?;
    node.run(check, if restore.status.success() { 0 } else { 6 }, "")?;
    if !copy.exists() {
        ensure!(!restore.status.success());
        return Ok(Vec::new());
    }
    let (report, found) = (serde_json::from_slice::<Value>(&restore.stdout)?, content(&copy)?);
    let complete = report["namespaces"].as_array().into_iter().flatten().filter(|it| it["problem"].is_null());
    let complete = Vec::from_iter(complete.map(|it| text(&it["namespace"]).to_owned()));
    ensure!(complete.iter().all(|name| found.get(name) == expected.get(name)), "{report}");
    ensure!(restore.status.success() == (complete.len() == expected.len()), "{report}");
    Ok(complete)
}

fn intact_content(node: &BackedUp) -> Result<Content> {
    node.run("backup ~/intact --from TARGET", 0, "")?;
    content(&node.path("intact"))
}

#[test]
fn lost_full_copy_fails_the_check_and_blocks_no_other_namespace() -> Result<()> {
    let node = with_history()?;
    let (expected, default, shop) =
        (intact_content(&node)?, full_copies(&node, "default")?, full_copies(&node, "shop")?);
    for (lost, check, complete) in [
        (&shop.0[..], "store check TARGET --verify", &["default"][..]),
        (&shop.1[..1], "store check TARGET --verify", &["default", "shop"]),
        (&default.0, "store check TARGET", &["shop"]),
        (&default.1, "store check TARGET --write --verify", &["shop"]),
    ] {
        without(&node, lost, || {
            ensure!(compare(&node, &expected, check)? == complete);
            ensure!(content(&node.path("copy"))?.keys().eq(expected.keys()));
            Ok(())
        })?;
    }
    without(&node, &default.1, || {
        node.run("backup ~/shop --from TARGET --namespace shop", 0, "no quotas")?;
        node.run("backup ~/closed --from TARGET", 6, "authentication is now on")?;
        node.run("backup ~/open --from TARGET --no-tokens", 6, "").map(drop)
    })?;
    let closed = Server::start(&node.path("closed"), &["--require-store"])?;
    for path in ["/api/v1/jobs", "/n/shop/api/v1/jobs"] {
        until_blocking("a token is required", TIMEOUT, || {
            http::get(closed.http, path).ok().filter(|it| it.0 == 401)
        });
    }
    let server = Server::start(&node.path("open"), &["--require-store"])?;
    ensure!(Api::new(server.http).in_namespace("shop").jobs("default", "ready").len() == 7);
    // The backup of one namespace opens as if it were `default`.
    ensure!(content(&node.path("shop"))?["default"] == expected["shop"]);
    Ok(())
}

#[test]
#[ignore = "long"]
fn check_agrees_with_the_restore_whichever_object_is_lost_or_damaged() -> Result<()> {
    let mut node = with_history()?;
    node.server.restart()?;
    node.catch_up();
    for name in ["shop", "shop", "shop", "default", "shop"] {
        let objects = || node.objects("log").map_or(0, |it| it.len());
        let before = objects();
        enqueue(&node.api.in_namespace(name), 1);
        until_blocking("the log grows", TIMEOUT, || (objects() > before).then_some(()));
    }
    node.server.stop()?;
    let (expected, mut outcomes) = (intact_content(&node)?, Vec::new());
    let folders = ["runs", "bases", "parts", "log"];
    let objects =
        folders.map(|folder| node.objects(folder)).into_iter().collect::<Result<Vec<_>>>()?.concat();
    for (index, path) in objects.iter().enumerate() {
        let (intact, other) = (fs::read(path)?, &objects[(index + 1) % objects.len()]);
        let mut flipped = intact.clone();
        flipped[index * 7_919 % intact.len()] ^= 1;
        let damaged = [flipped, intact[..intact.len() / 2].to_vec(), fs::read(other)?, Vec::new()];
        fs::write(path, &damaged[index % damaged.len()])?;
        let complete = compare(&node, &expected, "store check TARGET --verify");
        outcomes.push(complete.with_context(|| format!("with damage in {}", path.display()))?);
        fs::write(path, intact)?;
        // Nothing shows that the end of the log is missing.
        if index + 1 < objects.len() {
            let check = ["store check TARGET --verify", "store check TARGET"][index % 2];
            without(&node, std::slice::from_ref(path), || compare(&node, &expected, check).map(drop))?;
        }
    }
    for folder in folders {
        without(&node, &[Path::new(&node.target).join(folder)], || {
            let complete = compare(&node, &expected, "store check TARGET --verify")?;
            ensure!(complete.len() == if folder == "runs" { 2 } else { 0 });
            Ok(())
        })?;
    }
    // A damaged log object spares the namespaces that have no change in it.
    let of_log = &outcomes[outcomes.len() - node.objects("log")?.len()..];
    for complete in [&["default"][..], &["shop"], &["default", "shop"]] {
        ensure!(of_log.iter().any(|it| it == complete), "{complete:?} is not in {of_log:?}");
    }
    Ok(())
}

#[test]
fn archive_is_checked_as_it_is_restored_and_a_full_backup_needs_no_intact_default() -> Result<()> {
    let node = BackedUp::in_directory()?;
    enqueue(&node.api.in_namespace("shop"), 2);
    let (path, url) = (node.path("archive"), format!("http://{}/api/v1/backup", node.server.http));
    probe::run("curl", &["-sf", "--noproxy", "*", "-o", &path.to_string_lossy(), &url])?;
    let intact = fs::read(&path)?;
    for (archive, code) in [(intact[..intact.len() - 1].to_vec(), 6), (intact.repeat(2), 6), (intact, 0)] {
        fs::write(&path, archive)?;
        node.run("store check ~/archive --verify", code, "archive")?;
        node.run("backup ~/unpacked --from ~/archive", code, "")?;
    }
    node.run("backup ~/full", 0, "")?;
    fs::write(node.path("full/MANIFEST"), "damaged")?;
    node.run("namespace restore again ~/full --from shop", 0, "")?;
    ensure!(node.api.in_namespace("again").jobs("default", "ready").len() == 2);
    Ok(())
}

#[test]
fn namespace_that_is_restored_beside_its_original_has_a_backup_of_its_own() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    enqueue(&node.api.in_namespace("shop"), 1);
    node.run("backup ~/earlier --namespace shop", 0, "")?;
    enqueue(&node.api.in_namespace("shop"), 2);
    node.server.stop()?;
    node.run("store restore twin ~/earlier ~/data", 0, "")?;
    node.server.restart()?;
    until_bases(&node, 3);
    node.server.stop()?;
    node.run("backup ~/copy --from TARGET", 0, "twin")?;
    let server = Server::start(&node.path("copy"), &["--require-store"])?;
    let jobs = |name| Api::new(server.http).in_namespace(name).jobs("default", "ready").len();
    ensure!(["shop", "twin"].map(jobs) == [3, 1]);
    Ok(())
}

#[test]
fn namespaces_with_one_id_fail_the_check_and_the_restore() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    node.server.stop()?;
    // In version 0.1.4, `store restore` has left such a pair.
    let config = StoreConfig::sled(node.path("data"));
    let main = store::open(&config)?;
    let mut catalog = read_catalog(&*main).map_err(anyhow::Error::msg)?;
    let shop = catalog.active().last().context("there is no namespace")?;
    let name = "twin".parse().ok().context("the name is invalid")?;
    let twin = NamespaceRecord::new(shop.shard + 1, name, shop.id).in_state(NamespaceState::Active);
    namespaces::create(&config, &twin)?;
    catalog.apply(CatalogWrite::Namespace(twin));
    let writes = mirror_writes(&*main, &catalog).map_err(anyhow::Error::msg)?;
    ensure!(main.commit(vec![Batch { writes, ..Batch::default() }]) == [Ok(())] && main.close().is_ok());
    drop(main);
    node.server.restart()?;
    let check = || node.run("store check TARGET --verify", 6, "same id as the namespace twin").ok();
    until_blocking("the check reports the pair", TIMEOUT, check);
    node.server.stop()?;
    node.run("backup ~/copy --from TARGET", 6, "same id as the namespace shop")?;
    node.run("backup ~/shop --from TARGET --namespace shop", 6, "same id as the namespace twin").map(drop)
}

#[test]
#[ignore = "long"]
fn restore_reports_the_loss_of_the_object_that_shows_a_rollback() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    let before = node.catch_up();
    node.catch_up();
    node.server.stop()?;
    fs::remove_dir_all(node.path("data"))?;
    node.run(&format!("backup ~/data --from TARGET --at {before}"), 0, "")?;
    node.server.restart()?;
    node.catch_up();
    node.server.stop()?;
    node.run("backup ~/intact --from TARGET", 0, "a rollback has abandoned")?;
    let mut first = node.objects("log")?;
    first.retain(|path| {
        fs::read(path).is_ok_and(|it| String::from_utf8_lossy(&it).contains(r#""is_restored":true"#))
    });
    ensure!(first.len() == 1);
    without(&node, &first, || {
        node.run("backup ~/copy --from TARGET", 0, "unknown whether changes of an earlier run").map(drop)
    })
}

#[test]
fn lag_is_not_reset_by_a_restart() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    let lag = |node: &BackedUp| {
        let metrics = http::get(node.server.http, "/metrics").ok()?.1;
        let line = metrics.lines().find(|line| line.starts_with("windlass_backup_lag_seconds"))?;
        line.rsplit(' ').next()?.parse::<f64>().ok()
    };
    fs::rename(&node.target, node.path("away"))?;
    node.api.ok("POST /jobs", &json!({"kind": "k"}));
    let before = until_blocking("the backup lags", TIMEOUT, || lag(&node).filter(|it| *it >= 2.0));
    until_blocking("the lag is saved", TIMEOUT, || node.path("data/BACKUP-LAG").exists().then_some(()));
    node.server.kill()?;
    node.server.restart()?;
    ensure!(lag(&node) >= Some(before));
    fs::rename(node.path("away"), &node.target)?;
    until_blocking("the lag has ended", TIMEOUT, || (!node.path("data/BACKUP-LAG").exists()).then_some(()));
    Ok(())
}
