//! Tests with real servers that deleted and erased data is in no response, backup or file.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_broker::clock::ManualClock;
use windlass_scheduler::node::NodeConfig;
use windlass_scheduler::store::StoreConfig;
use windlass_scheduler::testing::{CLOCK_START, TestServer};
use windlass_tests::api::{Api, text};
use windlass_tests::clients::run;
use windlass_tests::person::{PLACES, Person, found_in, plant, start_children};
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, binary};

use crate::encryption::{any_contains, files};

const ADA: &str = "Lovelace";
const BOB: &str = "Babbage";
const HOUR_MS: u64 = 3_600_000;
const NOTHING: [&str; 0] = [];

fn responses(api: &Api, paths: &[String]) -> String {
    paths.iter().map(|path| api.answer(&format!("GET {path}"), &Value::Null).body).collect()
}

fn in_files(path: &Path, word: &str) -> Vec<&'static str> {
    let files = files(path);
    PLACES.into_iter().filter(|place| any_contains(&files, &format!("{word}{place}"))).collect()
}

fn in_backup(server: &Server, word: &str) -> Result<Vec<&'static str>> {
    let url = format!("http://{}/api/v1/backup", server.http);
    let archive = Command::new("curl").args(["-sf", &url]).output()?;
    ensure!(archive.status.success(), "the backup has failed");
    Ok(found_in(&String::from_utf8_lossy(&archive.stdout), word))
}

fn windlass(server: &Server, line: &str) -> Result<String> {
    run(Command::new(binary()).args(line.split(' ')).args(["--server", &server.address()]))
}

fn erase(api: &Api, filter: &str) -> String {
    format!("/erasures/{}", api.ok("POST /erasures", &json!({"filter": filter}))["id"])
}

/// Lets the running job of a person stop, once an erasure has asked for that.
fn stop_running(api: &Api, person: &Person) {
    api.until(&person.running.path(), |job| job["cancel_requested"] == true);
    person.running.cancel();
}

/// Returns what the API shows of a person, without the lists that others share.
fn snapshot(api: &Api, person: &Person, name: &str) -> String {
    let paths = person.paths(name);
    let stable =
        |path: &&String| path.contains("/results") || path.contains("/steps") || path.contains("/output");
    let jobs = api.get(&format!("/jobs?limit=1000&filter=kind:{name}.*"));
    let jobs =
        jobs["jobs"].as_array().into_iter().flatten().map(|it| json!([it["id"], it["state"], it["payload"]]));
    let mut jobs = Vec::from_iter(jobs.map(|job| job.to_string()));
    jobs.sort();
    jobs.concat() + &responses(api, &Vec::from_iter(paths.iter().filter(stable).cloned()))
}

#[test]
fn ordinary_deletions_leave_nothing_in_responses_backups_or_copies() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(&dir.path().join("data"), &[])?;
    let api = Api::new(server.http);
    let (ada, _) = (plant(&api, "ada", ADA), plant(&api, "bob", BOB));
    api.post("/schedules/ada-plan/trigger");
    api.take("ada.plan").die(&format!("{ADA}Error"));
    api.until("/schedules/ada-plan/runs", |runs| runs.to_string().contains(ADA));
    api.until("/series", |series| series["failures"].as_array().is_some_and(|all| all.len() == 5));
    ada.running.ack(Value::Null);
    windlass(&server, "bulk delete kind:ada.* --yes")?;

    let mut paths = ada.paths("ada");
    paths.extend(["/schedules/ada-plan/runs", "/schedule-runs"].map(str::to_owned));
    api.until(&format!("/workflows/{}/nodes/jobs/results", ada.children), |it| !it.to_string().contains(ADA));
    api.until("/alerts", |alerts| !alerts.to_string().contains(ADA));
    // A workflow, a schedule and a stream keep their own data.
    assert_eq!(found_in(&responses(&api, &paths), ADA), ["Node", "Plan", "Message"]);
    let own = ["Node", "Held", "Plan", "Message"];
    assert_eq!(in_backup(&server, ADA)?, own);
    server.stop()?;
    run(Command::new(binary()).args(["store", "copy", "data", "copy", "--latest"]).current_dir(&dir))?;
    assert_eq!(in_files(&dir.path().join("copy"), ADA), own);

    let copy = Server::start(&dir.path().join("copy"), &[])?;
    let failures = Api::new(copy.http).get("/failures?range_ms=3600000");
    let of = |kind: &str| failures["failures"].as_array()?.iter().find(|it| it["kind"] == kind);
    let shown = |it: &Value| (text(&it["error"]).to_owned(), it["attempts"].clone());
    let gone = of("ada.die").expect("the failure keeps its counts");
    assert_eq!(shown(gone), (format!("(failure {})", text(&gone["id"])), json!(1)));
    assert_eq!(of("bob.die").map(shown), Some((format!("{BOB}Error"), json!(1))));
    assert_eq!(
        Api::new(copy.http).get("/jobs?limit=1000&filter=kind:other")["jobs"].as_array().map(Vec::len),
        Some(40)
    );
    Ok(())
}

#[test]
fn texts_and_results_end_with_the_retention_of_their_jobs() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path(), &["--test"])?;
    let api = Api::new(server.http);
    api.ok("POST /jobs", &json!({"kind": "parent", "payload": format!("{ADA}Payload")}));
    api.take("parent").report("fail", json!({"error": format!("{ADA}Error"), "retry_in_ms": 0}));
    let parent = api.take("parent");
    let children = start_children(&api, &parent, "child", 1);
    api.take("child").ack(json!(format!("{ADA}Child")));
    api.until_state(&children, "succeeded");
    parent.ack(json!(format!("{ADA}Result")));
    api.until("/failures", |failures| failures.to_string().contains(ADA));
    api.until(&format!("/workflows/{children}/nodes/jobs/results"), |it| it["results"] == json!([null]));

    let paths = [parent.path(), "/jobs".to_owned(), "/failures?range_ms=2592000000".to_owned()];
    assert_eq!(found_in(&responses(&api, &paths), ADA), ["Payload", "Result", "Error", "Child"]);
    api.advance(26 * HOUR_MS);
    assert_eq!(found_in(&responses(&api, &paths), ADA), NOTHING);
    Ok(())
}

#[test]
fn erasure_removes_one_subject_from_the_api_and_the_files_and_leaves_the_others() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    let api = Api::new(server.http);
    let (ada, bob) = (plant(&api, "ada", ADA), plant(&api, "bob", BOB));
    // These have left their chunk before the erasure, and no filter finds them.
    windlass(&server, "bulk delete kind:ada.wait state:ready size>5 size<99 --yes")?;
    let both = |name: &str| json!({"kind": "shared", "subject": format!("user/{name}")});
    api.start("shared", json!({"ada": both("ada"), "bob": both("bob")}));
    for job in [api.take("shared"), api.take("shared")] {
        let is_ada = job.header("windlass-subject").as_deref() == Some("user/ada");
        job.ack(json!(format!("{}Node", if is_ada { ADA } else { BOB })));
    }
    api.until_state("shared", "succeeded");
    assert_eq!(in_files(dir.path(), ADA), PLACES);
    let before = snapshot(&api, &bob, "bob");

    for all in ["", "kind:*", "-subject:user/bob"] {
        assert!(
            api.refused("POST /erasures", &json!({"filter": all}), "invalid").contains("nearly everything")
        );
    }
    let counted = windlass(&server, "erasure start subject:user/ada --dry-run")?;
    assert_eq!(
        counted.trim(),
        "would erase 21 jobs, 2 messages, 1 schedule, 2 workflows, parts of 1 shared workflow"
    );
    assert!(windlass(&server, "erasure start subject:user/ada").is_err(), "it cannot ask without a terminal");
    let erasure = erase(&api, "subject:user/ada");
    api.until(&erasure, |it| it["obstacle"].as_str().is_some_and(|why| why.contains("has not stopped")));
    stop_running(&api, &ada);
    let done = api.until(&erasure, |it| it["state"] == "done");
    let counts = json!({"jobs": 21, "messages": 2, "schedules": 1, "workflows": 2, "shared_workflows": 1, "is_partial": false});
    assert_eq!(done["counts"], counts);

    for restarts in [true, false] {
        let seen = responses(&api, &ada.paths("ada"));
        assert_eq!((found_in(&seen, ADA), in_files(dir.path(), ADA)), (vec![], vec![]));
        ensure!(!any_contains(&files(dir.path()), "user/ada"));
        assert_eq!(snapshot(&api, &bob, "bob"), before);
        assert_eq!(api.get("/workflows/shared/nodes/bob/results")["results"], json!([format!("{BOB}Node")]));
        let messages = api.get("/streams/log/messages?from=first")["messages"].clone();
        let offsets =
            Value::from_iter(messages.as_array().into_iter().flatten().map(|it| it["offset"].clone()));
        assert_eq!(offsets, json!([1, 3, 4, 5]));
        assert_eq!(api.get("/jobs?limit=1000&filter=kind:other")["jobs"].as_array().map(Vec::len), Some(40));
        if restarts {
            server.kill()?;
            server.restart()?;
        }
    }
    ensure!(windlass(&server, "erasure get 1")?.contains("has had no copy since"));
    Ok(())
}

#[test]
fn replaced_payload_is_erased_with_the_subject_that_it_came_with() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path(), &[])?;
    let api = Api::new(server.http);
    let job = |name: &str, key: &str| {
        let unique = json!({"key": key, "on_conflict": "replace"});
        json!({"kind": "index", "payload": name, "subject": name, "unique": unique})
    };
    api.ok("POST /jobs", &job("ada", "one"));
    api.ok("POST /jobs", &job("bob", "one"));
    api.ok("POST /jobs/batch", &json!([job("ada", "two"), job("bob", "two")]));
    for (filter, count) in [("subject:ada", 0), ("subject:bob", 2)] {
        assert_eq!(api.until(&erase(&api, filter), |it| it["state"] != "deleting")["counts"]["jobs"], count);
    }
    Ok(())
}

#[test]
fn filter_on_payloads_erases_descendants_and_spares_the_rest_of_a_batch() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path(), &[])?;
    let api = Api::new(server.http);
    api.ok("POST /jobs", &json!({"kind": "parent", "payload": {"user": 42}}));
    let parent = api.take("parent");
    start_children(&api, &parent, "child", 2);
    parent.wait("all", None);
    let child = api.take("child");
    start_children(&api, &child, "grandchild", 2);
    child.wait("all", None);
    api.start("mailing", json!({"all": {"batch": {"results": true}}}));
    let mails = Value::from_iter([42, 43].map(|user| json!({"kind": "mail", "payload": {"user": user}})));
    api.ok("POST /workflows/mailing/nodes/all/jobs", &mails);
    for mail in [api.take("mail"), api.take("mail")] {
        mail.ack(mail.payload()["user"].clone());
    }

    let done = api.until(&erase(&api, "args.user:42"), |it| it["state"] == "done");
    let counts = ["jobs", "workflows", "shared_workflows"].map(|name| done["counts"][name].clone());
    assert_eq!(json!(counts), json!([6, 2, 1]));
    assert_eq!(api.get("/jobs")["jobs"].as_array().map(Vec::len), Some(1));
    assert_eq!(done["shared"], json!([api.get("/workflows/mailing")["id"]]));
    assert_eq!(api.get("/workflows/mailing/nodes/all/results")["results"], json!([null, 43]));
    Ok(())
}

#[test]
fn later_erasures_share_a_daily_rewrite_and_a_missed_deadline_raises_an_alert() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (clock, store) = (ManualClock::new(CLOCK_START), StoreConfig::sled(dir.path()));
    let server = TestServer::with(NodeConfig { clock: clock.clock(), store, ..TestServer::config() })?;
    let api = Api::new(server.node().http_addr().expect("the port is open"));
    let store_and_erase = || {
        api.ok("POST /jobs", &json!({"kind": "k", "subject": "a", "payload": format!("{ADA}Payload")}));
        erase(&api, "subject:a")
    };
    let reach = |erasure: &str, state: &str| api.until(erasure, |it| it["state"] == state);
    reach(&store_and_erase(), "done");
    for is_manual in [true, false] {
        let erasure = store_and_erase();
        reach(&erasure, "in_store");
        assert_eq!(in_files(dir.path(), ADA), ["Payload"]);
        if is_manual {
            api.post("/store/rewrite");
        } else {
            clock.advance_ms(23 * HOUR_MS);
        }
        reach(&erasure, "done");
        assert_eq!(in_files(dir.path(), ADA), NOTHING);
    }

    api.ok("POST /jobs", &json!({"kind": "stuck", "subject": "b"}));
    let (stuck, erasure) = (api.take("stuck"), erase(&api, "subject:b"));
    api.until(&erasure, |it| !it["obstacle"].is_null());
    let has_alert = || api.get("/alerts").to_string().contains("erasure 4 had to leave the store");
    ensure!(!has_alert());
    clock.advance_ms(25 * HOUR_MS);
    ensure!(has_alert());
    stuck.cancel();
    reach(&erasure, "done");
    ensure!(!has_alert());
    Ok(())
}

#[test]
#[ignore = "long"]
fn erasure_resumes_after_kills_and_loses_nothing_else() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    let api = Api::new(server.http);
    let (ada, bob) = (plant(&api, "ada", ADA), plant(&api, "bob", BOB));
    ada.running.ack(Value::Null);
    let before = snapshot(&api, &bob, "bob");
    let erasure = erase(&api, "subject:user/ada");
    // Each life is a little longer, so the kills hit one step after another.
    for life_ms in (0..).map(|round| round * round) {
        std::thread::sleep(Duration::from_millis(life_ms));
        if api.get(&erasure)["state"] == "done" {
            break;
        }
        ensure!(life_ms < 10_000, "the erasure does not end");
        server.kill()?;
        server.restart()?;
    }
    assert_eq!(found_in(&responses(&api, &ada.paths("ada")), ADA), NOTHING);
    assert_eq!(in_files(dir.path(), ADA), NOTHING);
    assert_eq!(snapshot(&api, &bob, "bob"), before);
    Ok(())
}

#[test]
#[ignore = "long"]
fn erasure_removes_the_data_from_the_rows_of_postgresql() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path(), &["--store", &postgres.url()])?;
    let api = Api::new(server.http);
    let (ada, _) = (plant(&api, "ada", ADA), plant(&api, "bob", BOB));
    let in_rows = |word: &str| {
        let rows = ["journal", "block", "directory"]
            .map(|table| format!("SELECT encode(data, 'escape') FROM windlass.{table}"));
        postgres.sql(&rows.join(" UNION ALL ")).map(|text| found_in(&text, word))
    };
    assert_eq!(in_rows(ADA)?, PLACES);
    let erasure = erase(&api, "subject:user/ada");
    stop_running(&api, &ada);
    api.until(&erasure, |it| it["state"] == "done");
    assert_eq!((in_rows(ADA)?, in_rows(BOB)?), (vec![], PLACES.to_vec()));
    Ok(())
}
