//! Tests the continuous backup to a directory, and the restores from it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use windlass_broker::clock::Clock;
use windlass_core::quantity::instant;
use windlass_core::stream::keys::incarnation_base;
use windlass_scheduler::store::{self, StoreConfig, namespaces};
use windlass_tests::api::{Api, text};
use windlass_tests::disk::Disk;
use windlass_tests::process::{Server, Setting};
use windlass_tests::wait::until_blocking;
use windlass_tests::{http, probe};

use super::{TIMEOUT, expect, windlass};
use crate::machine::clock::FakeClock;

const ONLY_NATIVE: &str = "--native 127.0.0.1:0 --http off --faktory off --gossip off";

/// A server with the namespaces `default` and `shop`, and its backup.
pub(super) struct BackedUp {
    pub(super) server: Server,
    pub(super) api: Api,
    pub(super) target: String,
    dir: TempDir,
}

impl BackedUp {
    pub(super) fn in_directory() -> Result<BackedUp> {
        BackedUp::start(None, Setting::default())
    }

    pub(super) fn start(target: Option<&str>, setting: Setting) -> Result<BackedUp> {
        let dir = tempfile::tempdir()?;
        fs::create_dir(dir.path().join("备份"))?;
        let target = target.map_or_else(|| format!("{}/备份", dir.path().display()), str::to_owned);
        let flags = ["--backup-to", &target, "--backup-interval", "100ms"];
        let server = Server::start_in(setting, &dir.path().join("data"), &flags)?;
        let node = BackedUp { api: Api::new(server.http), server, target, dir };
        node.run("namespace create shop", 0, "")?;
        node.catch_up();
        Ok(node)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a command, in which `~` is the test's directory and `TARGET` the backup.
    pub(super) fn output(&self, line: &str) -> Result<std::process::Output> {
        let line = line.replace('~', &self.dir.path().to_string_lossy()).replace("TARGET", &self.target);
        windlass(&self.server, &line)
    }

    /// Runs a [command](Self::output), checks its result, and returns its stdout.
    pub(super) fn run(&self, line: &str, code: i32, mentions: &str) -> Result<String> {
        let output = self.output(line)?;
        expect(&output, code, mentions)?;
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Waits until the present moment can be restored in both namespaces, and returns a time after it.
    pub(super) fn catch_up(&self) -> String {
        let now = Clock::system().now().wall;
        until_blocking("the backup catches up", TIMEOUT, || {
            // An idle server uploads nothing.
            self.api.ok("POST /jobs", &json!({"queue": "ticks", "kind": "k"}));
            let periods = self.run("store check TARGET", 0, "").ok()?;
            let ends = periods.lines().filter_map(|line| instant(line.split_once(" to ")?.1).ok());
            (ends.filter(|end| *end > now).count() == 2).then_some(())
        });
        Clock::system().now().wall.to_rfc3339()
    }

    pub(super) fn until_uploads_fail(&self) {
        until_blocking("an upload fails", TIMEOUT, || {
            // The timeouts take half a minute, and each poll renders a page.
            std::thread::sleep(Duration::from_millis(200));
            http::get(self.server.http, "/cluster").ok().filter(|page| page.1.contains("Failing"))
        });
    }

    pub(super) fn objects(&self, folder: &str) -> Result<Vec<PathBuf>> {
        let mut paths =
            Vec::from_iter(fs::read_dir(Path::new(&self.target).join(folder))?.flatten().map(|it| it.path()));
        paths.sort();
        Ok(paths)
    }

    /// Returns the number of ready jobs in `default` of a restored directory.
    fn jobs_in(&self, name: &str) -> Result<usize> {
        let server = Server::start(&self.path(name), &["--require-store"])?;
        Ok(Api::new(server.http).jobs("default", "ready").len())
    }

    /// Starts a server on a directory that must not continue the backup, and returns the run in its alert.
    fn refused_run(&self, name: &str, why: &str) -> Result<String> {
        let server = Server::start(&self.path(name), &["--backup-to", &self.target])?;
        let alerts = Api::new(server.http).until("/alerts", |alerts| alerts.to_string().contains(why));
        Ok(text(&alerts[0]["text"]).rsplit(' ').next().unwrap_or_default().to_owned())
    }

    /// Loses the data directory twice, so that the restored server must have continued the backup.
    pub(super) fn lose_the_disk(&mut self) -> Result<()> {
        let (shop, large) = (self.api.in_namespace("shop"), "x".repeat((4 << 20) - 2));
        shop.ok("PUT /streams/log", &json!({"topics": ["#"]}));
        for round in 1..=2 {
            self.api.start(&format!("w{round}"), json!({"a": {}, "b": {"after": ["a"]}}));
            self.api.take("a").ack(json!(round));
            shop.ok("POST /jobs", &json!({"kind": "large", "payload": large}));
            shop.ok("POST /publish/sold", &json!(round));
            self.catch_up();
            self.server.kill()?;
            fs::remove_dir_all(self.path("data"))?;
            let start = format!("server {ONLY_NATIVE} --data-dir ~/data --backup-to TARGET");
            self.run(&start, 1, "restore it with `windlass backup")?;
            self.run("backup ~/data --from TARGET", 0, "restored namespace shop with everything")?;
            self.server.restart()?;
            self.api.take("b").ack(Value::Null);
            self.api.until_state(&format!("w{round}"), "succeeded");
            let job = shop.take("large");
            ensure!(*job.payload() == large && shop.get("/streams/log")["end"] == round);
            job.ack(Value::Null);
        }
        self.catch_up();
        self.run("store check TARGET --write --verify", 0, "objects are intact").map(drop)
    }
}

pub(super) fn enqueue(api: &Api, count: usize) {
    (0..count).for_each(|n| drop(api.ok("POST /jobs", &json!({"kind": "k", "payload": n}))));
}

pub(super) fn records(dir: &Path) -> Result<BTreeMap<Vec<u8>, bytes::Bytes>> {
    let mut records = BTreeMap::new();
    store::open(&StoreConfig::sled(dir))?
        .scan(&[], &[0xff], &mut |key, value| records.insert(key.to_vec(), value).is_none())?;
    Ok(records)
}

#[test]
#[ignore = "long"]
fn lost_data_directory_is_restored_and_continues_the_backup() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    node.lose_the_disk()?;
    ensure!(http::get(node.server.http, "/metrics")?.1.contains("\nwindlass_backup_lag_seconds"));
    ensure!(http::get(node.server.http, "/cluster")?.1.contains("Restorable from"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn earlier_time_undoes_a_purge_and_the_deletion_of_a_namespace() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    enqueue(&node.api, 3);
    enqueue(&node.api.in_namespace("shop"), 2);
    let before = node.catch_up();
    node.run("queue purge default --yes", 0, "")?;
    node.run("namespace delete shop --force --yes", 0, "")?;
    node.server.stop()?;
    node.run("backup ~/last --from TARGET", 0, "")?;
    node.run(&format!("backup ~/before --from TARGET --at {before}"), 0, "shop")?;
    ensure!((node.jobs_in("before")?, node.jobs_in("last")?) == (3, 0));
    node.run("backup ~/shop --from TARGET --namespace shop", 3, "no namespace shop")?;
    node.run("backup ~/shop --from TARGET --at 2020-01-01T00:00:00Z", 3, "begins at")?;
    node.run("backup ~/shop --from TARGET --at 2100-01-01T00:00:00Z", 2, "future")?;
    node.run(&format!("backup ~/shop --from TARGET --namespace shop --at {before}"), 0, "")?;
    node.server.restart()?;
    node.run("namespace restore shop ~/shop", 0, "")?;
    ensure!(node.api.in_namespace("shop").jobs("default", "ready").len() == 2);
    Ok(())
}

#[test]
fn check_without_verify_reports_a_damaged_last_object() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    enqueue(&node.api, 2);
    node.catch_up();
    node.server.stop()?;
    node.run("store check TARGET", 0, "period")?;
    fs::write(node.objects("log")?.pop().unwrap_or_default(), "damaged")?;
    node.run("store check TARGET", 6, "is missing or damaged").map(drop)
}

#[test]
#[ignore = "long"]
fn damaged_object_ends_the_restore_there_and_is_reported() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    enqueue(&node.api, 2);
    let before = node.catch_up();
    node.catch_up();
    node.api.ok("POST /jobs", &json!({"kind": "k", "payload": "the third job"}));
    node.catch_up();
    node.catch_up();
    node.server.stop()?;
    for path in node.objects("log")? {
        if String::from_utf8_lossy(&fs::read(&path)?).contains("the third job") {
            fs::write(path, "damaged")?;
        }
    }
    node.run(&format!("store check TARGET --verify --at {before}"), 0, "warning")?;
    node.run("store check TARGET --verify", 6, "is missing or damaged")?;
    node.run("backup ~/copy --from TARGET --no-tokens", 6, "it ends there because the object log/")?;
    node.run("store check ~/copy --verify", 2, "check it with `windlass doctor")?;
    ensure!(node.jobs_in("copy")? == 2);
    let report = node.run("store check TARGET --verify", 6, "")?;
    let run = report.split(" --backup-take-over ").nth(1).and_then(|rest| rest.split(';').next());
    node.server
        .setting
        .env
        .push(("WINDLASS_BACKUP_TAKE_OVER".to_owned(), run.unwrap_or_default().to_owned()));
    node.server.restart()?;
    node.catch_up();
    node.server.stop()?;
    node.run("backup ~/renewed --from TARGET", 0, "a take-over")?;
    node.run("store check TARGET --verify", 0, "is missing or damaged")?;
    ensure!(node.jobs_in("renewed")? == 3);
    node.objects("parts")?.iter().try_for_each(fs::remove_file)?;
    node.run("backup ~/nothing --from TARGET", 6, "the object parts/")?;
    ensure!(!node.path("nothing").exists());
    Ok(())
}

#[test]
#[ignore = "long"]
fn deleted_objects_are_reported_and_replaced_with_new_bases() -> Result<()> {
    for folder in ["parts", "bases", "log"] {
        let mut node = BackedUp::in_directory()?;
        enqueue(&node.api, 2);
        node.catch_up();
        enqueue(&node.api, 1);
        node.server.stop()?;
        // The last log object stays, because it says that there are bases.
        node.objects(folder)?.iter().rev().skip((folder == "log").into()).try_for_each(fs::remove_file)?;
        node.run("store check TARGET", 6, "FAIL")?;
        let bases = node.objects("bases")?;
        node.server.restart()?;
        let new_bases = || Some(node.objects("bases").ok()?.iter().filter(|it| !bases.contains(it)).count());
        until_blocking("there are new bases", TIMEOUT, || new_bases().filter(|count| *count == 2));
        node.server.stop()?;
        node.run("backup ~/copy --from TARGET", 0, "")?;
        ensure!(node.jobs_in("copy")? == 3);
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn full_target_raises_an_alert_at_a_start_and_is_freed_by_a_shorter_period() -> Result<()> {
    crate::machine::repeat(|| {
        let (disk, dir) =
            (Disk::mount(16).map_err(|error| probe::Skip(error.to_string()))?, tempfile::tempdir()?);
        let (clock, target) = (FakeClock::new(dir.path())?, disk.path().to_string_lossy());
        let mut node = BackedUp::start(Some(&target), clock.setting())?;
        node.api.ok("POST /jobs", &json!({"kind": "large", "payload": "x".repeat(1 << 20)}));
        let until_bases = |node: &BackedUp, count| {
            until_blocking("the bases", TIMEOUT, || {
                node.objects("bases").ok().filter(|it| it.len() == count)
            });
        };
        for day in 1..=2 {
            node.server.stop()?;
            clock.set_offset(day * 25 * 3_600)?;
            node.server.restart()?;
            node.run("clock accept --yes", 0, "")?;
            until_bases(&node, 2 * day as usize + 2);
        }
        node.server.stop()?;
        disk.fill()?;
        node.server.restart()?;
        node.api.until("/alerts", |alerts| alerts.to_string().contains("is not running: No space"));
        ensure!(http::get(node.server.http, "/cluster")?.1.contains("Failing"));
        node.server.stop()?;
        node.server.setting.env.push(("WINDLASS_BACKUP_KEEP".to_owned(), "1h".to_owned()));
        node.server.restart()?;
        until_bases(&node, 4);
        node.api.until("/alerts", |alerts| !alerts.to_string().contains("is not running"));
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn lost_namespace_raises_an_alert_and_stays_restorable() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    enqueue(&node.api.in_namespace("shop"), 2);
    node.server.stop()?;
    fs::remove_dir_all(node.path("data/namespaces"))?;
    node.server.restart()?;
    node.run("alert list", 0, "another namespace cannot be opened")?;
    node.run("backup ~/copy --from TARGET", 0, "")?;
    node.run("namespace restore again ~/copy --from shop", 0, "")?;
    ensure!(node.api.in_namespace("again").jobs("default", "ready").len() == 2);
    Ok(())
}

#[test]
#[ignore = "long"]
fn outdated_copy_does_not_continue_the_backup_until_it_takes_over() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    enqueue(&node.api, 1);
    node.catch_up();
    node.run("backup ~/restored --from TARGET", 0, "")?;
    node.run("backup ~/manual", 0, "")?;
    node.server.process().signal(rustix::process::Signal::STOP)?;
    probe::run(
        "cp",
        &["-a", &node.path("data").to_string_lossy(), &node.path("snapshot").to_string_lossy()],
    )?;
    node.server.process().signal(rustix::process::Signal::CONT)?;
    enqueue(&node.api, 4);
    let before = node.catch_up();
    node.server.stop()?;
    let log = node.objects("log")?;
    node.refused_run("restored", "the original has written")?;
    node.refused_run("manual", "another data directory")?;
    let run = node.refused_run("snapshot", "this data directory lacks")?;
    ensure!(node.objects("log")? == log);
    node.server =
        Server::start(&node.path("snapshot"), &["--backup-to", &node.target, "--backup-take-over", &run])?;
    node.api = Api::new(node.server.http);
    node.catch_up();
    node.run("backup ~/new --from TARGET", 0, "")?;
    // The exit code depends on whether the original has uploaded anything after that time.
    windlass(
        &node.server,
        &format!("backup {} --from {} --at {before} --no-tokens", node.path("old").display(), node.target),
    )?;
    ensure!((node.jobs_in("new")?, node.jobs_in("old")?) == (1, 5));
    node.refused_run("data", "another data directory").map(drop)
}

#[test]
#[ignore = "long"]
fn restored_copy_takes_the_target_only_when_told_and_the_original_resumes() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    node.run("backup ~/copy --from TARGET", 0, "")?;
    let run = node.refused_run("copy", "the original has written")?;
    let copy = Server::start(&node.path("copy"), &["--backup-to", &node.target, "--backup-take-over", &run])?;
    node.api.until("/alerts", |alerts| alerts.to_string().contains("another data directory"));
    enqueue(&node.api, 3);
    drop(copy);
    node.catch_up();
    node.server.stop()?;
    node.run("backup ~/last --from TARGET", 0, "a take-over has abandoned")?;
    ensure!(node.jobs_in("last")? == 3);
    Ok(())
}

#[test]
#[ignore = "long"]
fn time_before_a_restart_is_reported_only_if_changes_were_unsent() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    let away = node.path("away");
    for (name, is_away, code, mentions) in [("whole", false, 0, ""), ("holed", true, 6, "have no times")] {
        if is_away {
            fs::rename(&node.target, &away)?;
        }
        enqueue(&node.api, 1);
        node.server.stop()?;
        let at = Clock::system().now().wall.to_rfc3339();
        // A shorter time counts as the precision of a restore.
        std::thread::sleep(Duration::from_secs(3));
        node.server.restart()?;
        if is_away {
            fs::rename(&away, &node.target)?;
        }
        node.catch_up();
        let report = node.run(&format!("backup ~/{name} --from TARGET --at {at}"), code, mentions)?;
        // Whether the idle namespace counts as restored into the gap depends on the first upload after it.
        let reached =
            Vec::from_iter(report.split("confirmed before ").skip(1).filter_map(|it| it.split_once('Z')));
        let [(default, _), (shop, _)] = reached[..] else { anyhow::bail!("{report}") };
        ensure!(report.contains("authentication") == (is_away && shop > default), "{report}");
        ensure!(node.run("store check TARGET", 0, "")?.contains("default, after a gap") == is_away);
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn backup_without_its_runs_is_restored_and_refused_by_an_empty_server() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    node.server.stop()?;
    for _ in 0..2 {
        node.server.restart()?;
        enqueue(&node.api, 1);
        node.server.stop()?;
    }
    for (folder, code) in [("runs", 0), ("log", 6), ("bases", 3)] {
        fs::remove_dir_all(Path::new(&node.target).join(folder))?;
        node.run(&format!("server {ONLY_NATIVE} --data-dir ~/new --backup-to TARGET"), 1, "it has a backup")?;
        node.run(&format!("backup ~/without-{folder} --from TARGET"), code, "")?;
    }
    ensure!(node.jobs_in("without-runs")? == 2);
    Ok(())
}

#[test]
fn unusable_settings_and_an_unmounted_target_are_named() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    for (flags, code, why) in [
        ("--backup-to ~/missing", 1, "does not exist"),
        ("--backup-to ~/new/inner", 1, "inside the data directory"),
        ("--backup-to TARGET --store memory", 2, "needs the embedded store"),
        ("--backup-to TARGET --backup-keep 7", 2, "unit"),
        ("--backup-to https://127.0.0.1/bucket", 2, "AWS_ENDPOINT_URL"),
    ] {
        node.run(&format!("server {ONLY_NATIVE} --data-dir ~/new {flags}"), code, why)?;
    }
    node.server.stop()?;
    fs::remove_dir_all(&node.target)?;
    fs::create_dir(&node.target)?;
    node.refused_run("data", "check that its disk is mounted")?;
    ensure!(fs::read_dir(&node.target)?.count() == 0 && !node.path("new").exists());
    Ok(())
}

#[test]
#[ignore = "long"]
fn fifty_kills_under_load_cause_no_gap_and_no_further_base() -> Result<()> {
    let mut node = BackedUp::in_directory()?;
    let (api, shop) = (node.api.clone(), node.api.in_namespace("shop"));
    shop.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    for round in 0..50 {
        api.start(&format!("w{round}"), json!({"a": {}}));
        shop.ok("POST /jobs", &json!({"kind": "large", "payload": "x".repeat(2 << 20)}));
        shop.take("large").ack(Value::Null);
        std::thread::scope(|scope| {
            scope.spawn(|| while api.send("POST /jobs", &[], &json!({"kind": "k"})).is_ok() {});
            scope.spawn(|| while shop.send("POST /publish/sold", &[], &json!(1)).is_ok() {});
            std::thread::sleep(Duration::from_millis(round * 37 % 150));
            node.server.kill()
        })?;
        node.server.restart()?;
    }
    node.catch_up();
    node.server.stop()?;
    ensure!(node.objects("bases")?.len() == 2);
    node.run("backup ~/copy --from TARGET", 0, "")?;
    ensure!(records(&node.path("copy"))? == records(&node.path("data"))?);
    let of_shop = |name| records(&namespaces::directories(&node.path(name))?[0]);
    let (mut copy, mut original) = (of_shop("copy")?, of_shop("data")?);
    // A restore adds the name of the namespace, and makes its streams distinguishable from the original's.
    copy.retain(|key, _| *key != *windlass_core::catalog::own_record_write(&Default::default()).key());
    ensure!(original.remove(&incarnation_base()[..]).is_some() && copy == original);
    Ok(())
}
