//! Runs `windlass store repair` on damaged stores. The source must stay unchanged, the repaired store must
//! start and run all its jobs, and the report must cover everything that is missing.

mod shop;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_tests::api::{Api, TIMEOUT, text};
use windlass_tests::process::{Server, Setting, binary};
use windlass_tests::wait::until_blocking;

use self::shop::{MESSAGES, NAMESPACES, Shop};
use super::base::{Files, read_files, write_files};
use super::place;
use crate::recovery::support::{Random, from_env};

static SHOP: LazyLock<Shop> = LazyLock::new(|| Shop::new().expect("the store can be filled"));

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("expected a list: {value}"))
}

fn repair(from: &Path, to: &Path, flags: &[&str]) -> Result<Output> {
    Ok(Command::new(binary()).args(["store", "repair"]).args([from, to]).args(flags).output()?)
}

/// Returns the files of the shop with a wrong byte wherever `default` has stored `needle`.
fn damaged_at(needle: &str) -> Files {
    let mut files = SHOP.files.clone();
    for (_, bytes) in
        files.iter_mut().filter(|(path, _)| path.starts_with("journal") || path.starts_with("rest-000001"))
    {
        let places: Vec<_> = memchr::memmem::find_iter(bytes, needle).collect();
        places.into_iter().for_each(|at| bytes[at + 1] ^= 0x55);
    }
    assert!(files != SHOP.files, "{needle:?} is not stored");
    files
}

/// Repairs and checks a store. Returns the report.
fn repair_and_drain(files: &Files) -> Result<Value> {
    let (from, to) = (place(), place());
    write_files(from.path(), files);
    let output = repair(from.path(), to.path(), &["--json", "--no-tokens"])?;
    let report: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    ensure!(output.status.code() == Some(if report["complete"] == true { 0 } else { 6 }), "{output:?}");
    ensure!(report == serde_json::from_slice::<Value>(&std::fs::read(to.path().join("REPAIR.json"))?)?);
    ensure!(read_files(from.path()) == *files, "the source has changed");
    let server = Server::start(to.path(), &["--require-store"])?;
    for (at, name) in NAMESPACES.into_iter().enumerate() {
        let (api, report) = (Api::new(server.http).in_namespace(name), &report["namespaces"][at]);
        ensure!(report["name"] == name, "{report}");
        let checked = drain(&api, report).and_then(|present| check_coverage(&api, &present, report));
        checked.with_context(|| report.to_string())?;
    }
    Ok(report)
}

/// Runs all ready jobs and all workflows. Returns the ids of all jobs that were found.
fn drain(api: &Api, report: &Value) -> Result<BTreeSet<String>> {
    let queues = api.until("/queues", Value::is_array);
    let (mut names, mut jobs) = (BTreeSet::from(["depot", "charges"]), Vec::new());
    for queue in list(&queues) {
        let name = text(&queue["name"]);
        let is_affected = list(&report["queues"]).iter().any(|it| it["name"] == name);
        ensure!(queue["paused_at"].is_null() != is_affected, "{queue}");
        jobs.extend(["scheduled", "running", "dead"].into_iter().flat_map(|state| api.jobs(name, state)));
        api.post(&format!("/queues/{name}/resume"));
        names.insert(name);
    }
    until_blocking("no job is ready, and no workflow runs", TIMEOUT, || {
        let leased = api.fetch(json!({"queues": names, "count": 100, "wait_ms": 0}));
        leased.iter().for_each(|job| job.ack(json!(1)));
        jobs.extend(leased.into_iter().map(|leased| leased.job));
        let is_empty = |queue: &Value| queue["counts"]["ready"].as_u64().unwrap_or(0) == 0;
        let has_ended = |workflow: &Value| workflow["state"] != "running";
        (list(&api.get("/queues")).iter().all(is_empty)
            && list(&api.get("/workflows")["workflows"]).iter().all(has_ended))
        .then_some(())
    });
    let mut present = BTreeSet::new();
    for job in jobs {
        let id = text(&job["id"]);
        ensure!(present.insert(id.to_owned()), "job {id} is stored twice");
        let sent = SHOP.jobs.get(id).filter(|_| job.get("lease").is_some());
        ensure!(sent.is_none_or(|(_, sent)| sent["payload"] == job["payload"]), "{job} has changed");
    }
    Ok(present)
}

fn check_coverage(api: &Api, present: &BTreeSet<String>, report: &Value) -> Result<()> {
    let is_uncounted = report["lost"]["commits"] != 0 || report["lost"]["doubts"] != json!([]);
    let mentions = |what: &str| is_uncounted || report["notes"].to_string().contains(what);
    let queues = list(&report["queues"]);
    let named = queues.iter().flat_map(|it| [&it["lost"], &it["lost_or_finished"]]).flat_map(list);
    let named: BTreeSet<_> = named.map(|id| text(id).to_owned()).collect();
    ensure!(named.is_disjoint(present), "a job is reported as lost, but is present");
    for (id, (_, job)) in SHOP.jobs.iter().filter(|(_, (namespace, _))| report["name"] == *namespace) {
        let may_be_missing = match queues.iter().find(|it| it["name"] == job["queue"]) {
            Some(queue) => queue["may_lack_others"] == true,
            None => mentions("whole queues"),
        };
        ensure!(present.contains(id) || named.contains(id) || may_be_missing, "{id} is missing: {job:.200}");
    }
    for name in ["order-0", "order-1"] {
        let workflow = api.answer(&format!("GET /workflows/{name}"), &Value::Null).json();
        ensure!(workflow["state"] == "succeeded" || mentions(name) || mentions("workflows"), "{workflow}");
    }
    let mut messages = 0;
    for stream in list(&api.get("/streams")) {
        let page = api.get(&format!("/streams/{}/messages?from=first", text(&stream["name"])));
        messages += list(&page["messages"]).len() as u64;
    }
    ensure!(messages == MESSAGES || mentions("stream"), "only {messages} messages are left");
    Ok(())
}

/// Damages one file, and describes the damage.
fn damage(files: &mut Files, random: &mut Random) -> Result<String> {
    // Most of the data is in the first segment and in sled's log.
    let part = ["", "", "01.journal", "/db"][random.below(4) as usize];
    let paths: Vec<_> = files.keys().filter(|path| path.to_string_lossy().ends_with(part)).collect();
    let Some(path) = paths.get(random.below(paths.len() as u64) as usize).copied().cloned() else {
        return Ok("nothing".to_owned());
    };
    let bytes = files.get_mut(&path).context("the file exists")?;
    let used: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    let kind = random.below(8);
    let mut offset = || used.get(random.below(used.len() as u64) as usize).copied().unwrap_or(0);
    match kind {
        0 => drop(files.remove(&path)),
        1 => bytes.truncate(offset()),
        2 => bytes.iter_mut().skip(offset()).take(4096).for_each(|byte| *byte = 0),
        _ => (2..kind).for_each(|_| bytes.iter_mut().skip(offset()).take(1).for_each(|byte| *byte ^= 0x55)),
    }
    Ok(format!("damage of kind {kind} in {}", path.display()))
}

#[test]
#[ignore = "long"]
fn every_job_is_present_or_reported_after_random_damage() -> Result<()> {
    let mut random = Random::new("repair");
    for trial in 0..from_env("WINDLASS_REPAIR_TRIALS").unwrap_or(16) {
        let mut files = SHOP.files.clone();
        for _ in 0..=random.below(3) {
            println!("trial {trial}: {}", damage(&mut files, &mut random)?);
        }
        println!("trial {trial}: complete: {}", repair_and_drain(&files)?["complete"]);
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn nothing_is_lost_with_a_file_that_can_be_rebuilt() -> Result<()> {
    for lost in [&["directory-"][..], &["conf", "snap.", "03.journal"]] {
        let mut files = SHOP.files.clone();
        files.retain(|path, _| !lost.iter().any(|name| path.to_string_lossy().contains(name)));
        let report = repair_and_drain(&files)?;
        ensure!(files.len() < SHOP.files.len() && report["complete"] == true, "{lost:?}: {report}");
    }
    Ok(())
}

#[test]
fn store_without_a_manifest_keeps_all_jobs_but_is_not_proved_complete() -> Result<()> {
    let mut files = SHOP.files.clone();
    files.retain(|path, _| !path.ends_with("MANIFEST"));
    let report = repair_and_drain(&files)?;
    let queues = list(&report["namespaces"]).iter().flat_map(|it| list(&it["queues"]));
    let own = queues.filter(|it| ["mail", "sync", "video"].contains(&text(&it["name"])));
    let kept: u64 = own.filter_map(|it| it["kept"].as_u64()).sum();
    ensure!(kept == SHOP.jobs.len() as u64 && report["complete"] == false, "{report}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn jobs_of_a_lost_value_are_named_and_only_their_queue_is_paused() -> Result<()> {
    for (needle, name, count) in [("default-large-0-1", "video", 1), ("default-chunked-0-7", "mail", 30)] {
        let report = repair_and_drain(&damaged_at(needle))?;
        let [queue] = list(&report["namespaces"][0]["queues"]) else { anyhow::bail!("{report}") };
        ensure!(queue["name"] == name && list(&queue["lost"]).len() == count, "{queue}");
        ensure!(queue["may_lack_others"] == false, "{queue}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn report_names_the_effect_of_each_lost_record() -> Result<()> {
    for (needle, effect) in [
        ("running-node-0", "node pack of workflow order-0 is dead"),
        ("held-node-0", "node ship of workflow order-0 is dead"),
        ("receipt-0", "node ship of workflow order-0 is dead"),
        ("message-3-0", "stream orders has no messages at the offsets 3 to 3"),
        ("=n\0\x01", "added to the catalog again"),
        // Without the bitmap of their chunk, the jobs that have left it are stored twice.
        ("h\0\0\0\x01\x7f", "\"name\":\"mail\""),
        ("qvideo", "is now called recovered-"),
        ("default-single-1-3", "\"commits\":1"),
    ] {
        let report = repair_and_drain(&damaged_at(needle))?.to_string();
        ensure!(report.contains(effect), "{needle}: {report}");
    }
    Ok(())
}

#[test]
fn store_that_may_have_lost_its_tokens_needs_the_admin_token() -> Result<()> {
    const TOKEN: &str = "the-token-of-this-test";
    let (from, to) = (place(), place());
    write_files(from.path(), &damaged_at("=n\0\x01"));
    let output = repair(from.path(), to.path(), &[])?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("authentication is now on"), "{output:?}");
    let mut server = Server::start(to.path(), &[])?;
    ensure!(Api::new(server.http).answer("GET /queues", &Value::Null).status == 401);
    server.stop()?;
    let env = vec![("WINDLASS_ADMIN_TOKEN".to_owned(), TOKEN.to_owned())];
    let server = Server::start_in(Setting { env, ..Setting::default() }, to.path(), &[])?;
    ensure!(Api::new(server.http).with_token(TOKEN).answer("GET /queues", &Value::Null).status == 200);
    Ok(())
}

#[test]
fn repaired_namespace_can_replace_its_folder() -> Result<()> {
    let (from, parent) = (place(), place());
    let (from, to) = (from.path(), &parent.path().join("new"));
    write_files(from, &SHOP.files);
    let folder = windlass_scheduler::store::namespaces::directories(from)?.remove(0);
    std::fs::write(folder.join("directory-0000000003"), "damaged")?;
    ensure!(!windlass_scheduler::store::examine(&folder, &Default::default())?.is_whole());
    let code = |to: &Path, flags: &[&str]| repair(from, to, flags).map(|output| output.status.code());
    ensure!(code(&from.join("inside"), &[])? == Some(2));
    ensure!(code(to, &["--dry-run"])? == Some(0) && std::fs::read_dir(parent.path())?.count() == 0);
    let mut server = Server::start(from, &[])?;
    ensure!(code(to, &[])? == Some(4), "the store is in use");
    server.stop()?;
    ensure!(code(to, &["--namespace", "eu"])? == Some(0));
    ensure!(code(to, &["--namespace", "eu"])? == Some(4), "the target is not empty");
    std::fs::remove_dir_all(&folder)?;
    std::fs::rename(to, &folder)?;
    server.restart()?;
    let report: Value = serde_json::from_slice(&std::fs::read(folder.join("REPAIR.json"))?)?;
    let (api, report) = (Api::new(server.http).in_namespace("eu"), &report["namespaces"][0]);
    check_coverage(&api, &drain(&api, report)?, report)
}
