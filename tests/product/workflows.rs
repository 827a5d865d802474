//! Tests workflows, batches, steps and signals on a complete server, through its HTTP API. Each rule of the
//! manual that the server enforces has a test.

mod batches;
mod children;
mod compensation;
mod descendants;
mod failures;
mod fan_outs;
mod features;
mod graphs;
mod hooks;
mod order;
pub(crate) mod parents;
mod progress;
mod races;
mod signals;
mod signals_by_key;
mod steps;
mod storage;

use std::ops::Deref;

use serde_json::{Value, json};
use tempfile::TempDir;
use windlass_tests::api::{Api, Leased, node, text};
use windlass_tests::process::Server;

pub(crate) use storage::back_up;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const MIB: usize = 1 << 20;

/// A server for one test.
pub(crate) struct ApiServer {
    pub(crate) server: Server,
    pub(crate) api: Api,
    dir: TempDir,
}

impl Deref for ApiServer {
    type Target = Api;

    fn deref(&self) -> &Api {
        &self.api
    }
}

impl ApiServer {
    /// Starts a server with the memory store and the test clock.
    pub(crate) fn new() -> ApiServer {
        ApiServer::with(&["--test"])
    }

    pub(crate) fn with(flags: &[&str]) -> ApiServer {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let server = Server::start(&dir.path().join("data"), flags).expect("the server starts");
        ApiServer { api: Api::new(server.http), server, dir }
    }

    /// Enqueues a job with these options in the queue `default`, and fetches it.
    #[track_caller]
    pub(crate) fn running_job(&self, kind: &str, mut options: Value) -> Leased {
        options["kind"] = json!(kind);
        self.ok("POST /jobs", &options);
        self.take(kind)
    }

    /// Runs a command of the program against the server, and returns its output.
    #[track_caller]
    fn command(&self, line: &str) -> String {
        let mut command = std::process::Command::new(windlass_tests::process::binary());
        let output = command
            .args(line.split(' '))
            .args(["--server", &self.server.address()])
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("the output is text")
    }

    /// Returns the HTML of a page of the dashboard.
    #[track_caller]
    fn page(&self, path: &str) -> String {
        windlass_tests::http::send(self.server.http, "GET", path, &[], b"").expect("the server responds").body
    }

    /// Returns the API for a new token with this role. The first must be an admin's.
    #[track_caller]
    fn token(api: &Api, role: &str) -> Api {
        api.with_token(text(&api.ok("POST /tokens", &json!({"name": role, "role": role}))["secret"]))
    }

    /// Adds one job for each payload to a batch, in the queue `default` and with the kind `member`.
    #[track_caller]
    fn add(&self, workflow: &str, batch: &str, payloads: impl IntoIterator<Item = u64>) -> Value {
        self.ok(&format!("POST /workflows/{workflow}/nodes/{batch}/jobs"), &members(payloads))
    }

    /// Returns the path of a node's job.
    #[track_caller]
    fn job_of(&self, workflow: &str, name: &str) -> String {
        format!("/jobs/{}", text(&node(&self.get(&format!("/workflows/{workflow}")), name)["job"]))
    }

    /// Waits until the coordinator has processed every end that has been reported so far.
    #[track_caller]
    fn catch_up(&self) {
        self.advance(0);
    }
}

fn members(payloads: impl IntoIterator<Item = u64>) -> Value {
    let jobs: Value =
        payloads.into_iter().map(|payload| json!({"kind": "member", "payload": payload})).collect();
    json!({"jobs": jobs})
}

/// Returns the states of the named nodes.
#[track_caller]
fn states<'a, const N: usize>(workflow: &'a Value, names: [&str; N]) -> [&'a str; N] {
    names.map(|name| text(&node(workflow, name)["state"]))
}

/// Returns the numbers of all, succeeded, dead and cancelled jobs of a batch.
#[track_caller]
fn counts(workflow: &Value, name: &str) -> [u64; 4] {
    let batch = &node(workflow, name)["batch"];
    ["total", "succeeded", "dead", "cancelled"].map(|key| batch[key].as_u64().expect("a count"))
}

/// Returns a node that waits for one outcome of `earlier`.
fn on(earlier: &str, outcome: &str) -> Value {
    json!({"after": [{"node": earlier, "on": outcome}]})
}

#[track_caller]
pub(crate) fn assert_mentions(message: &str, words: &[&str]) {
    assert!(words.iter().all(|word| message.contains(word)), "{message:?} does not mention {words:?}");
}
