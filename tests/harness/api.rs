//! A client of the HTTP API for tests of workflows and steps, which play the producer, the worker and the
//! operator in turn. Every method panics on a response that it does not expect.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use crate::http::{self, Answer};
use crate::wait::until_blocking;

/// Timeout for expected events. Only a failing test waits this long.
pub const TIMEOUT: Duration = Duration::from_secs(40);
/// The duration of the leases, which is so long that tests need no heartbeats.
const LEASE_MS: u64 = 3_600_000;

/// The address and the credentials of requests.
#[derive(Debug, Clone)]
pub struct Api {
    at: SocketAddr,
    prefix: String,
    token: Option<String>,
}

/// Returns a JSON string's text.
#[track_caller]
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("expected a string: {value}"))
}

/// Returns the node with this name from a workflow.
#[track_caller]
pub fn node<'a>(workflow: &'a Value, name: &str) -> &'a Value {
    let found = workflow["nodes"].as_array().into_iter().flatten().find(|node| node["name"] == name);
    found.unwrap_or_else(|| panic!("no node {name} in {workflow}"))
}

/// Returns the body that starts a workflow. A job without a kind gets the name of its node as its kind.
pub fn workflow(name: &str, mut nodes: Value) -> Value {
    for (name, node) in nodes.as_object_mut().into_iter().flatten() {
        if node.get("batch").is_none() && node.get("kind").is_none() {
            node["kind"] = json!(name);
        }
    }
    json!({"name": name, "nodes": nodes})
}

impl Api {
    /// Creates a client without a token for the namespace `default`.
    pub fn new(at: SocketAddr) -> Api {
        Api { at, prefix: String::new(), token: None }
    }

    /// Returns a client that sends this token.
    pub fn with_token(&self, token: &str) -> Api {
        Api { token: Some(format!("Bearer {token}")), ..self.clone() }
    }

    /// Returns a client for another namespace.
    pub fn in_namespace(&self, name: &str) -> Api {
        Api { prefix: format!("/n/{name}"), ..self.clone() }
    }

    /// Sends a request such as `POST /jobs`. A null body is left out.
    ///
    /// # Errors
    /// Fails if the server does not respond.
    pub fn send(&self, route: &str, headers: &[(&str, &str)], body: &Value) -> anyhow::Result<Answer> {
        let (method, path) = route.split_once(' ').expect("a route has a method and a path");
        let mut headers = headers.to_vec();
        headers.extend(self.token.as_deref().map(|token| ("Authorization", token)));
        let body = if body.is_null() { String::new() } else { body.to_string() };
        http::send(self.at, method, &format!("{}/api/v1{path}", self.prefix), &headers, body.as_bytes())
    }

    /// Sends a request, and returns the response whatever its status.
    #[track_caller]
    pub fn answer(&self, route: &str, body: &Value) -> Answer {
        self.send(route, &[], body).unwrap_or_else(|error| panic!("{route}: {error:#}"))
    }

    /// Sends a request that must succeed, and returns the body of the response.
    #[track_caller]
    pub fn ok(&self, route: &str, body: &Value) -> Value {
        let answer = self.answer(route, body);
        assert!(answer.status < 300, "{route}: {} {:.500}", answer.status, answer.body);
        serde_json::from_str(&answer.body).unwrap_or_default()
    }

    /// Sends a request that must be refused with the error code `code`, and returns the error's message.
    #[track_caller]
    pub fn refused(&self, route: &str, body: &Value, code: &str) -> String {
        let answer = self.answer(route, body);
        let is_expected = answer.status >= 400 && answer.json()["code"] == code;
        assert!(is_expected, "{route}: expected {code}, got {} {:.500}", answer.status, answer.body);
        text(&answer.json()["detail"]).to_owned()
    }

    /// Sends a GET request that must succeed.
    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), &Value::Null)
    }

    /// Sends a POST request without a body that must succeed.
    #[track_caller]
    pub fn post(&self, path: &str) -> Value {
        self.ok(&format!("POST {path}"), &Value::Null)
    }

    /// Starts the workflow that [`workflow`] describes.
    #[track_caller]
    pub fn start(&self, name: &str, nodes: Value) -> Value {
        self.ok("POST /workflows", &workflow(name, nodes))
    }

    /// Polls a path until the response satisfies `holds`, and returns the response.
    #[track_caller]
    pub fn until(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let started = std::time::Instant::now();
        until_blocking(path, 2 * TIMEOUT, || {
            let body = self.answer(&format!("GET {path}"), &Value::Null).json();
            let is_reached = holds(&body);
            assert!(is_reached || started.elapsed() < TIMEOUT, "{path} is still {:.3000}", body.to_string());
            is_reached.then_some(body)
        })
    }

    /// Waits until a node has this state, and returns the workflow.
    #[track_caller]
    pub fn until_node(&self, workflow: &str, name: &str, state: &str) -> Value {
        self.until(&format!("/workflows/{workflow}"), |view| node(view, name)["state"] == state)
    }

    /// Waits until a workflow has this state, and returns it.
    #[track_caller]
    pub fn until_state(&self, workflow: &str, state: &str) -> Value {
        self.until(&format!("/workflows/{workflow}"), |view| view["state"] == state)
    }

    /// Fetches jobs. `request` has the fields of `POST /fetch`.
    #[track_caller]
    pub fn fetch(&self, mut request: Value) -> Vec<Leased> {
        request["lease_ms"] = json!(LEASE_MS);
        let Value::Array(jobs) = self.ok("POST /fetch", &request)["jobs"].take() else {
            panic!("a fetch returns jobs")
        };
        jobs.into_iter().map(|job| Leased { api: self.clone(), job }).collect()
    }

    /// Waits for a job of this kind in the queue `default`.
    #[track_caller]
    pub fn take(&self, kind: &str) -> Leased {
        self.take_from("default", kind)
    }

    /// Waits for a job of this kind in a queue.
    #[track_caller]
    pub fn take_from(&self, queue: &str, kind: &str) -> Leased {
        let request = json!({"queues": [queue], "kinds": [kind], "wait_ms": TIMEOUT.as_secs() * 1_000});
        self.fetch(request).pop().unwrap_or_else(|| panic!("no job of the kind {kind} arrived in {queue}"))
    }

    /// Returns the jobs of a queue that have this state, up to 1,000.
    #[track_caller]
    pub fn jobs(&self, queue: &str, state: &str) -> Vec<Value> {
        let filter = format!("queue:{queue}%20state:{state}");
        self.get(&format!("/jobs?filter={filter}&limit=1000"))["jobs"].as_array().cloned().unwrap_or_default()
    }

    /// Advances the clock of a server that was started with `--test`.
    #[track_caller]
    pub fn advance(&self, ms: u64) {
        self.ok("POST /test/advance", &json!({"ms": ms}));
    }
}

/// A job that a test has fetched.
#[derive(Debug, Clone)]
pub struct Leased {
    api: Api,
    /// The job as the fetch returned it.
    pub job: Value,
}

impl Leased {
    /// Wraps a job that a fetch has returned.
    pub fn of(api: &Api, job: Value) -> Leased {
        Leased { api: api.clone(), job }
    }

    /// Returns the job's path in the API.
    pub fn path(&self) -> String {
        format!("/jobs/{}", text(&self.job["id"]))
    }

    /// Returns the job's payload.
    pub fn payload(&self) -> &Value {
        &self.job["payload"]
    }

    /// Returns the job as the server shows it now.
    #[track_caller]
    pub fn view(&self) -> Value {
        self.api.get(&self.path())
    }

    /// Returns the value of one of the job's stored headers.
    #[track_caller]
    pub fn header(&self, name: &str) -> Option<String> {
        let view = self.view();
        let found = view["headers"].as_array().into_iter().flatten().find(|pair| pair[0] == name);
        found.map(|pair| text(&pair[1]).to_owned())
    }

    /// Returns `fields` with the lease added.
    pub fn with_lease(&self, mut fields: Value) -> Value {
        fields["lease"] = self.job["lease"].clone();
        fields
    }

    /// Sends a report such as `fail` or `snooze`.
    #[track_caller]
    pub fn report(&self, action: &str, fields: Value) -> Value {
        self.api.ok(&format!("POST {}/{action}", self.path()), &self.with_lease(fields))
    }

    /// Lets the job succeed.
    #[track_caller]
    pub fn ack(&self, result: Value) {
        self.report("ack", json!({"result": result}));
    }

    /// Lets the job die with this error.
    #[track_caller]
    pub fn die(&self, error: &str) {
        self.report("fail", json!({"error": error, "outcome": "dead"}));
    }

    /// Cancels the job as its handler.
    #[track_caller]
    pub fn cancel(&self) {
        self.report("fail", json!({"error": "not needed", "outcome": "cancelled"}));
    }

    /// Saves a step.
    #[track_caller]
    pub fn save(&self, name: &str, value: Value) {
        self.api.ok(&format!("PUT {}/steps/{name}", self.path()), &self.with_lease(json!({"value": value})));
    }

    /// Draws tokens from a budget, and returns the id of the draw. Without room, it suspends the job.
    #[track_caller]
    pub fn draw(&self, budget: &str, step: &str, tokens: u64) -> Option<String> {
        let drawn =
            self.report("draws", json!({"step": step, "budget": budget, "amounts": {"tokens": tokens}}));
        if drawn["draw"].is_null() {
            assert_eq!(self.report("waits", json!({"waits": [drawn["wait"]]}))["ended"], json!([]));
        }
        drawn["draw"].as_str().map(str::to_owned)
    }

    /// Waits for a signal, and returns the step.
    #[track_caller]
    pub fn wait(&self, name: &str, timeout_ms: Option<u64>) -> Value {
        self.report(&format!("steps/{name}/wait"), json!({"timeout_ms": timeout_ms}))
    }

    /// Sends a signal to the job, and returns whether it was a duplicate.
    #[track_caller]
    pub fn signal(&self, name: &str, value: &Value) -> bool {
        self.api.ok(&format!("POST {}/signals/{name}", self.path()), value)["duplicate"] == true
    }

    /// Returns an object with a list of state and value for each step on the first page.
    #[track_caller]
    pub fn steps(&self) -> Value {
        let page = self.api.get(&format!("{}/steps", self.path()));
        let entry = |step: &Value| (text(&step["name"]).to_owned(), json!([step["state"], step["value"]]));
        Value::Object(page["steps"].as_array().into_iter().flatten().map(entry).collect())
    }
}
