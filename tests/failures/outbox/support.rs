//! Starts a database with an outbox table and servers that read it, and takes the resulting jobs.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use windlass_scheduler::fault;
use windlass_scheduler::store::DatabaseUrl;
use windlass_scheduler::store::postgres::database::{Database, DbConnection};
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, Setting, binary};
use windlass_tests::wait::until_blocking;
use windlass_tests::{clients, http};

/// How long a test waits for any condition.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the output of `windlass outbox sql`.
pub(super) fn create_table() -> Result<String> {
    clients::run(Command::new(binary()).args(["outbox", "sql"]))
}

/// Starts a PostgreSQL server with the outbox table. Returns `None` if PostgreSQL is not installed.
pub(super) fn database() -> Result<Option<Postgres>> {
    let Some(postgres) = Postgres::start()? else { return Ok(None) };
    postgres.sql(&create_table()?)?;
    Ok(Some(postgres))
}

/// Opens a session that can keep a transaction open.
pub(super) fn session(postgres: &Postgres) -> Result<DbConnection> {
    let database = DatabaseUrl::parse(&postgres.url()).and_then(Database::new);
    Ok(DbConnection::new(database.map_err(|why| anyhow!(why))?))
}

/// Returns the statement that inserts these jobs in order.
pub(super) fn insert(jobs: &[Value]) -> String {
    let rows: Vec<_> = jobs.iter().map(|job| format!("($job${job}$job$)")).collect();
    format!("INSERT INTO windlass_outbox (job) VALUES {};", rows.join(", "))
}

pub(super) fn job(queue: &str, payload: impl Into<Value>) -> Value {
    json!({"kind": "k", "queue": queue, "payload": payload.into()})
}

pub(super) fn message(routing_key: &str, payload: impl Into<Value>) -> Value {
    json!({"publish": routing_key, "payload": payload.into()})
}

/// Waits until exactly `rows` rows are neither deleted nor refused.
#[track_caller]
pub(super) fn wait_for_pending(postgres: &Postgres, rows: usize) {
    until_blocking(&format!("{rows} rows are pending"), TIMEOUT, || {
        // Each query starts a process, so poll less often than usual.
        std::thread::sleep(Duration::from_millis(40));
        let pending = postgres.sql("SELECT count(*) FROM windlass_outbox WHERE refused IS NULL");
        (pending.ok()? == rows.to_string()).then_some(())
    });
}

/// A server whose log goes to a file. Each start begins a new log.
pub(super) struct Node {
    pub(super) server: Server,
    log: PathBuf,
    _dir: TempDir,
}

impl Node {
    pub(super) fn start(flags: &[&str]) -> Result<Node> {
        Node::start_with_fault("", flags)
    }

    pub(super) fn start_with_fault(fault: &str, flags: &[&str]) -> Result<Node> {
        let dir = tempfile::tempdir()?;
        let log = dir.path().join("log");
        let wrapper = ["sh", "-c", r#"exec "$@" 2>"$0""#, &log.to_string_lossy()].map(str::to_owned).to_vec();
        let env = vec![(fault::VARIABLE.to_owned(), fault.to_owned())];
        let setting = Setting { wrapper, env, ..Setting::default() };
        let server = Server::start_in(setting, &dir.path().join("data"), flags)?;
        Ok(Node { server, log, _dir: dir })
    }

    /// Starts the server again, with this fault or, if it is empty, without one.
    pub(super) fn restart(&mut self, fault: &str) -> Result<()> {
        self.server.setting.env = vec![(fault::VARIABLE.to_owned(), fault.to_owned())];
        // The server may reach the fault point before it reports that it is ready.
        self.server.restart().or_else(|error| if self.has_reached_fault() { Ok(()) } else { Err(error) })
    }

    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(super) fn has_reached_fault(&self) -> bool {
        self.log().contains("\"fault point\"")
    }

    /// Calls the HTTP API, and fails unless the call succeeds.
    pub(super) fn api(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (path, headers) = (format!("/api/v1{path}"), [("Content-Type", "application/json")]);
        let answer = http::send(self.server.http, method, &path, &headers, body.as_bytes())?;
        ensure!(answer.status < 300, "{method} {path}: {} {}", answer.status, answer.body);
        Ok(answer.json())
    }

    pub(super) fn get(&self, path: &str) -> Result<Value> {
        self.api("GET", path, &Value::Null)
    }

    pub(super) fn subscribe(&self, queue: &str, topics: &[&str]) -> Result<()> {
        self.api("PUT", &format!("/subscriptions/{queue}"), &json!({"topics": topics})).map(drop)
    }

    /// Returns the output of `windlass outbox list`.
    pub(super) fn list(&self) -> Result<String> {
        clients::run(Command::new(binary()).args(["outbox", "list", "--server", &self.server.address()]))
    }

    /// Waits until the state of the first outbox satisfies `condition`, and returns the state.
    #[track_caller]
    pub(super) fn wait_for_outbox(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        until_blocking(what, TIMEOUT, || Some(self.get("/outboxes").ok()?[0].clone()).filter(&condition))
    }

    /// Fetches and acknowledges jobs until the queue is empty. Returns their payloads in delivery order.
    pub(super) fn take(&self, queue: &str) -> Result<Vec<Value>> {
        let mut payloads = Vec::new();
        let mut fetch = json!({"queues": [queue], "count": 100, "wait_ms": 0, "lease_ms": 600_000});
        loop {
            let fetched = self.api("POST", "/fetch", &fetch)?;
            fetch["worker"] = fetched["worker"].clone();
            let Some(jobs) = fetched["jobs"].as_array().filter(|jobs| !jobs.is_empty()) else {
                return Ok(payloads);
            };
            let reports: Vec<_> =
                jobs.iter().map(|job| json!({"id": job["id"], "lease": job["lease"], "ack": {}})).collect();
            let results = self.api("POST", "/reports", &json!({"reports": reports}))?.to_string();
            ensure!(results.matches("recorded").count() == jobs.len(), "{results}");
            payloads.extend(jobs.iter().map(|job| job["payload"].clone()));
        }
    }

    /// Takes jobs until there are at least `count`. A message for several queues may arrive shortly after its
    /// row is deleted.
    #[track_caller]
    pub(super) fn take_at_least(&self, queue: &str, count: usize) -> Vec<Value> {
        let mut payloads = Vec::new();
        until_blocking(&format!("{count} jobs arrive in {queue}"), TIMEOUT, || {
            payloads.extend(self.take(queue).expect("jobs can be taken"));
            (payloads.len() >= count).then_some(())
        });
        payloads
    }
}
