//! Checks that this version reads all data that released versions have stored. Each directory in `released/`
//! contains one version's data directory, database dump and API responses. `released/make` creates it at a
//! release.
//!
//! If `WINDLASS_PREVIOUS` names a released binary, the downgrade is tested too. That binary must read the
//! data after this version has opened and closed it.

use std::fs::File;
use std::path::{Path, PathBuf};

use liblzma::read::XzDecoder;
use serde_json::{Value, json};
use windlass_tests::api::Api;
use windlass_tests::http;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::Server;

/// The names of the API response fields that reflect stored data. Other fields, such as rates, ages and
/// counters since start-up, are not compared.
const STORED: [&str; 39] = [
    "at_once",
    "attempt",
    "attempts",
    "backoff",
    "bindings",
    "catch_up",
    "created_at",
    "cron",
    "ended_at",
    "enqueued_at",
    "every_ms",
    "expires_at",
    "finished_max",
    "group_by",
    "groups",
    "headers",
    "id",
    "kind",
    "kinds",
    "limits",
    "max_attempts",
    "name",
    "paused",
    "paused_at",
    "payload",
    "priority",
    "progress",
    "queue",
    "queues",
    "rate",
    "result",
    "retention_ms",
    "role",
    "run_at",
    "state",
    "states",
    "tags",
    "timeout_ms",
    "zone",
];

#[test]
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

/// The upper half of the format number in the manifest has a bit for each key prefix from `0` on that the
/// store has used. A version refuses a store with a bit that it does not know.
#[test]
fn only_the_first_workflow_or_step_makes_older_versions_refuse_the_store() {
    for prefix in [8, 9] {
        let dir = tempfile::tempdir().unwrap();
        let mut server = Server::start(dir.path(), &[]).unwrap();
        let api = Api::new(server.http);
        let prefixes = || {
            let manifest = std::fs::read(dir.path().join("MANIFEST")).unwrap();
            u16::from_le_bytes([manifest[10], manifest[11]])
        };
        api.ok("POST /jobs", &json!({"kind": "plain"}));
        let job = api.take("plain");
        assert_eq!((job.steps(), api.get("/workflows")["workflows"].take()), (json!({}), json!([])));
        assert_eq!(prefixes(), 0);
        match prefix {
            8 => drop(api.start("w", json!({"node": {}}))),
            _ => job.save("account", json!(7)),
        }
        server.kill().unwrap();
        assert_eq!(prefixes(), 1 << prefix);
        let Some(previous) = std::env::var_os("WINDLASS_PREVIOUS") else { continue };
        server.setting.program = Some(previous.into());
        if server.restart().is_ok() {
            assert_eq!(
                api.answer("GET /workflows", &Value::Null).status,
                200,
                "a version without workflows has started"
            );
        }
    }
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

fn versions() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("failures/recovery/released");
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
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
/// contains an access token, followed by one line per request with its path and response.
fn compare(server: &Server, facts: &Path) {
    let facts = unpacked(facts);
    let mut lines = facts.lines();
    let bearer = format!("Bearer {}", lines.next().unwrap());
    for line in lines {
        let (path, before) = line.split_once(' ').unwrap();
        let headers = [("authorization", bearer.as_str())];
        let now = http::send(server.http, "GET", &format!("/api/v1{path}"), &headers, b"").unwrap();
        assert_eq!(now.status, 200, "{path}: {}", now.body);
        let before: Value = serde_json::from_str(before).unwrap();
        let now = without_new_fields(now.json(), &before);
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
    let records = answer.get("jobs").unwrap_or(answer);
    let records = records.as_array().map_or_else(|| vec![records], |all| all.iter().collect());
    let fields = |record: &'a Value| {
        let there = STORED.into_iter().filter_map(move |name| Some((name, record.get(name)?)));
        there.filter(|(_, value)| !value.is_null()).collect()
    };
    records.into_iter().map(fields).collect()
}
