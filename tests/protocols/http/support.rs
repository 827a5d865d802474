//! Starts a server process with short leases, and provides helpers for its API.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use windlass_tests::http::{Answer, send};
use windlass_tests::process::Server;

/// The lease time of the test servers. It is long enough that a one-second stall on a busy machine does not
/// expire a lease.
pub(crate) const LEASE_MS: u64 = 3_000;

/// A server process with its temporary data directory.
pub(crate) struct ApiServer {
    pub(crate) server: Server,
    // Declared last, so that the server is dropped first.
    _dir: tempfile::TempDir,
}

impl ApiServer {
    pub(crate) fn open() -> ApiServer {
        ApiServer::with(&["--lease", "3s", "--heartbeat", "500ms", "--grace", "6s"])
    }

    pub(crate) fn with(flags: &[&str]) -> ApiServer {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let server = Server::start(dir.path(), flags).expect("the server starts");
        ApiServer { server, _dir: dir }
    }

    pub(crate) fn ask(&self, method: &str, path: &str, body: &Value) -> Answer {
        let text = if body.is_null() { String::new() } else { body.to_string() };
        let headers = [("Content-Type", "application/json")];
        send(self.server.http, method, path, &headers, text.as_bytes()).expect("the server answers")
    }

    pub(crate) fn get(&self, path: &str) -> Value {
        let answer = self.ask("GET", path, &Value::Null);
        assert_eq!(answer.status, 200, "{path}: {}", answer.body);
        answer.json()
    }

    /// The HTML of a page of the dashboard.
    pub(crate) fn page(&self, path: &str) -> String {
        let answer = send(self.server.http, "GET", path, &[("Accept", "text/html")], b"");
        let answer = answer.expect("the server answers");
        assert_eq!(answer.status, 200, "{path}: {}", answer.body);
        answer.body
    }

    pub(crate) fn post(&self, path: &str, body: Value) -> Answer {
        self.ask("POST", path, &body)
    }

    pub(crate) fn enqueue(&self, body: Value) -> String {
        let answer = self.post("/api/v1/jobs", body);
        assert_eq!(answer.status, 201, "{}", answer.body);
        answer.json()["id"].as_str().expect("an id").to_owned()
    }

    pub(crate) fn fetch(&self, body: Value) -> Value {
        let answer = self.post("/api/v1/fetch", body);
        assert_eq!(answer.status, 200, "{}", answer.body);
        answer.json()
    }

    /// Fetches a single job.
    pub(crate) fn take(&self, body: Value) -> Job {
        let fetched = self.fetch(body);
        assert_eq!(fetched["jobs"].as_array().map(Vec::len), Some(1), "{fetched}");
        Job {
            worker: fetched["worker"].as_str().expect("a worker").to_owned(),
            job: fetched["jobs"][0].clone(),
        }
    }

    /// Sends a worker's request, such as `ack` or `fail`, with the job's lease.
    pub(crate) fn report(&self, job: &Job, verb: &str, mut body: Value) -> Answer {
        body["lease"] = job.job["lease"].clone();
        self.post(&format!("/api/v1/jobs/{}/{verb}", job.id()), body)
    }

    /// Enqueues a job and fails its attempt. `outcome` is `dead` or `retry`, which waits for an hour.
    pub(crate) fn failed(&self, queue: &str, kind: &str, error: &str, outcome: &str) -> String {
        let id = self.enqueue(json!({"queue": queue, "kind": kind, "backoff": "fixed:1h"}));
        let job = self.take(json!({"queues": [queue], "wait_ms": 0}));
        let answer = self.report(&job, "fail", json!({"error": error, "outcome": outcome}));
        assert_eq!(answer.status, 200, "{}", answer.body);
        id
    }

    pub(crate) fn job(&self, id: &str) -> Value {
        self.get(&format!("/api/v1/jobs/{id}"))
    }

    /// Waits until the job is in this state.
    pub(crate) fn until(&self, id: &str, state: &str, limit: Duration) -> Value {
        let end = Instant::now() + limit;
        loop {
            let job = self.job(id);
            if job["state"] == state {
                return job;
            }
            assert!(Instant::now() < end, "not {state} within {limit:?}: {job}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub(crate) fn workers(&self) -> Vec<Value> {
        self.get("/api/v1/workers").as_array().expect("a list").clone()
    }
}

/// A fetched job.
pub(crate) struct Job {
    pub(crate) worker: String,
    pub(crate) job: Value,
}

impl Job {
    pub(crate) fn id(&self) -> &str {
        self.job["id"].as_str().expect("an id")
    }
}

/// Returns the body of a fetch that does not wait.
pub(crate) fn now() -> Value {
    json!({"wait_ms": 0})
}
