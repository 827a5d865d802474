//! Checks that this version reads all data that released versions have stored. Each directory in `released/`
//! contains one version's data directory, database dump and API responses, and since 0.1.3 a continuous
//! backup. `released/make` creates it at a release.
//!
//! If `WINDLASS_PREVIOUS` names a released binary, the downgrade is tested too. That binary must read the
//! data after this version has opened and closed it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use liblzma::read::XzDecoder;
use serde_json::{Value, json};
use windlass_tests::api::{Api, text};
use windlass_tests::clients::run;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, binary};

/// The names of the API response fields that reflect stored data. Other fields, such as rates, ages and
/// counters since start-up, are not compared.
const STORED: &[&str] = &[
    "at_once",
    "attempt",
    "attempts",
    "backoff",
    "bindings",
    "cancelled_ms",
    "catch_up",
    "consumers",
    "created_at",
    "cron",
    "dead_ms",
    "deadline",
    "declared",
    "end",
    "ended_at",
    "enqueued_at",
    "every_ms",
    "exchange",
    "expired_ms",
    "expires_at",
    "finished_max",
    "first",
    "group_by",
    "groups",
    "headers",
    "id",
    "kind",
    "kinds",
    "last_progress",
    "limits",
    "max_age_ms",
    "max_attempts",
    "max_bytes",
    "max_connections",
    "max_length",
    "memory_bytes",
    "name",
    "nodes",
    "offset",
    "overlap",
    "parent",
    "paused",
    "paused_at",
    "payload",
    "priority",
    "progress",
    "publish",
    "queue",
    "queues",
    "rate",
    "result",
    "retention",
    "retention_ms",
    "role",
    "run_at",
    "started_at",
    "state",
    "states",
    "succeeded_ms",
    "tags",
    "text",
    "time",
    "timeout_ms",
    "topic",
    "topics",
    "type",
    "value",
    "zone",
];

#[test]
#[ignore = "long"]
fn data_directories_written_by_released_versions_are_fully_readable() {
    for version in versions() {
        let dir = tempfile::tempdir().unwrap();
        unpack(&version.join("sled.tar.xz"), dir.path());
        let mut server = Server::start(dir.path(), &[]).unwrap();
        compare(&server, &version.join("sled.facts.xz"));
        // Restart, to check that any data migrated at the first start is still readable.
        server.stop().unwrap();
        server.restart().unwrap();
        compare(&server, &version.join("sled.facts.xz"));
        downgrade(&mut server, &version.join("sled.facts.xz"));
    }
}

#[test]
#[ignore = "long"]
fn postgres_databases_written_by_released_versions_are_fully_readable() {
    let Some(postgres) = Postgres::start().unwrap() else { return };
    for (number, version) in versions().iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let dump = dir.path().join("dump.sql");
        std::fs::write(&dump, unpacked(&version.join("postgres.sql.xz"))).unwrap();
        let database = format!("released_{number}");
        let store = format!("--store={}", postgres.database(&database).unwrap());
        postgres.sql_file(&database, &dump).unwrap();
        let mut server = Server::start(dir.path(), &[&store]).unwrap();
        compare(&server, &version.join("postgres.facts.xz"));
        downgrade(&mut server, &version.join("postgres.facts.xz"));
    }
}

#[test]
fn continuous_backups_written_by_released_versions_are_fully_restored() {
    let versions = Vec::from_iter(versions().into_iter().filter(|it| it.join("backup.tar.xz").exists()));
    assert!(!versions.is_empty());
    for version in versions {
        let dir = tempfile::tempdir().unwrap();
        unpack(&version.join("backup.tar.xz"), dir.path());
        for command in [["store", "check", "backup", "--verify"], ["backup", "restored", "--from", "backup"]]
        {
            run(Command::new(binary()).args(command).current_dir(&dir)).unwrap();
        }
        let server = Server::start(&dir.path().join("restored"), &["--require-store"]).unwrap();
        compare(&server, &version.join("sled.facts.xz"));
    }
}

#[test]
fn job_with_output_and_several_waits_of_a_released_version_continues() {
    with_store_of("ff90968", |api| {
        let suspended = api.jobs("agents", "scheduled").remove(0);
        api.ok(&format!("POST /jobs/{}/signals/finance", text(&suspended["id"])), &json!("approved"));
        let run = api.take_from("agents", "agent");
        assert_eq!(run.steps()["finance"], json!(["signalled", "approved"]));
        assert_eq!(run.steps()["plan"], json!(["saved", [1, 2]]));
        assert_eq!(api.get(&format!("{}/output?offset=0", run.path()))["events"][0]["value"], "Grüße");
    });
}

#[test]
#[ignore = "long"]
fn workflow_suspended_job_and_stream_of_a_released_version_continue() {
    for version in ["cf8fa63", "6fc9b10", "ff90968"] {
        with_store_of(version, continue_work);
    }
}

fn continue_work(api: &Api) {
    api.take_from("depot", "ship").ack(json!("shipped"));
    api.take_from("depot", "bill").ack(Value::Null);
    api.until_node("order-42", "c", "succeeded");

    let suspended = api.jobs("steps", "scheduled").remove(0);
    api.ok(&format!("POST /jobs/{}/signals/confirmed", text(&suspended["id"])), &json!("ok"));
    let steps = json!({"account": ["saved", {"id": 7}], "confirmed": ["signalled", "ok"], "early": ["signalled", "yes"]});
    assert_eq!(api.take_from("steps", "onboard").steps(), steps);

    api.ok("POST /publish/log.upgraded", &json!(31));
    assert_eq!(api.get("/streams/log/messages?from=30")["messages"][0]["payload"], 31);
    assert_eq!(api.take_from("replayed", "log.upgraded").payload(), 31);
}

#[test]
fn wait_for_several_signals_compensation_and_failure_node_of_a_released_version_continue() {
    with_store_of("6fc9b10", |api| {
        let suspended = api.jobs("undo", "scheduled").remove(0);
        let path = format!("/jobs/{}", text(&suspended["id"]));
        api.ok(&format!("POST {path}/signals/no"), &json!("too expensive"));
        let run = api.take_from("undo", "order");
        assert_eq!(run.steps()["comment#2"], json!(["signalled", "two"]));

        run.wait("appeal", None);
        api.post(&format!("{path}/cancel"));
        assert_eq!(api.take_from("undo", "order").header("windlass-on-cancel").as_deref(), Some("woken"));

        api.take_from("depot", "charge").die("declined");
        api.until_node("order-43", "refund", "running");
    });
}

fn with_store_of(version: &str, test: impl FnOnce(&Api)) {
    let dir = tempfile::tempdir().unwrap();
    unpack(&folder().join(version).join("sled.tar.xz"), dir.path());
    let server = Server::start(dir.path(), &[]).unwrap();
    test(&Api::new(server.http));
}

/// If `WINDLASS_PREVIOUS` is set, restarts the server with that binary on the same data. The binary must be
/// the latest release, because only that release can read the stores of all released versions.
fn downgrade(server: &mut Server, facts: &Path) {
    let Some(previous) = std::env::var_os("WINDLASS_PREVIOUS") else { return };
    server.stop().unwrap();
    server.setting.program = Some(previous.into());
    server.restart().unwrap();
    compare(server, facts);
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("failures/recovery/released")
}

fn versions() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path());
    let versions = entries.filter(|path| path.is_dir()).collect::<Vec<_>>();
    assert!(!versions.is_empty());
    versions
}

pub(crate) fn unpack(archive: &Path, into: &Path) {
    tar::Archive::new(XzDecoder::new(File::open(archive).unwrap())).unpack(into).unwrap();
}

fn unpacked(path: &Path) -> String {
    std::io::read_to_string(XzDecoder::new(File::open(path).unwrap())).unwrap()
}

/// Repeats the requests that were sent to the released version, and compares the responses. The file `facts`
/// contains an access token or an empty line, followed by one line per request with its path and response.
fn compare(server: &Server, facts: &Path) {
    let facts = unpacked(facts);
    let mut lines = facts.lines();
    let api = match lines.next().unwrap() {
        "" => Api::new(server.http),
        token => Api::new(server.http).with_token(token),
    };
    for line in lines {
        let (path, before) = line.split_once(' ').unwrap();
        let now = match path.strip_prefix("/n/").and_then(|rest| rest.split_once('/')) {
            // A further namespace opens shortly after the server is ready.
            Some((namespace, path)) => {
                api.in_namespace(namespace).until(&format!("/{path}"), |body| body.get("code").is_none())
            }
            None => api.get(path),
        };
        let mut before: Value = serde_json::from_str(before).unwrap();
        // The reason of a workflow's node is a message, and not stored.
        for node in before.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten() {
            node.as_object_mut().unwrap().remove("reason");
        }
        let now = without_new_fields(now, &before);
        assert_eq!(stored(&now), stored(&before), "{path}");
    }
}

/// Removes the fields that the released version did not return, since a later version may add some.
fn without_new_fields(now: Value, before: &Value) -> Value {
    match now {
        Value::Object(fields) if before.is_object() => {
            let known = fields.into_iter().filter_map(|(name, value)| {
                let value = without_new_fields(value, before.get(&name)?);
                Some((name, value))
            });
            Value::Object(known.collect())
        }
        Value::Array(items) => {
            let each = items.into_iter().enumerate();
            each.map(|(index, item)| without_new_fields(item, &before[index])).collect()
        }
        other => other,
    }
}

/// Returns the [`STORED`] fields of each record in a response.
fn stored<'a>(answer: &'a Value) -> Vec<Vec<(&'static str, &'a Value)>> {
    let records = ["events", "jobs", "messages", "steps", "workflows"]
        .iter()
        .find_map(|list| answer.get(list).filter(|list| list.is_array()))
        .unwrap_or(answer);
    let records = records.as_array().map_or_else(|| vec![records], |all| all.iter().collect());
    let fields = |record: &'a Value| {
        let there = STORED.iter().filter_map(move |&name| Some((name, record.get(name)?)));
        there.filter(|(_, value)| !value.is_null()).collect()
    };
    records.into_iter().map(fields).collect()
}
