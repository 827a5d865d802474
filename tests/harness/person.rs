//! Plants the data of one person in every kind of record, to test erasures and the role `support`.

use serde_json::{Value, json};

use crate::api::{Api, Leased, text};

/// The places in which [`plant`] stores a secret. The secret of a place is the person's word, followed by it.
pub const PLACES: [&str; 17] = [
    "Payload", "Header", "Chunk", "Delayed", "Large", "Result", "Error", "Retried", "Step", "Signal",
    "Progress", "Output", "Child", "Node", "Held", "Plan", "Message",
];

/// The jobs of a person that a test needs later.
#[derive(Debug)]
pub struct Person {
    /// A job that is running, with a step, a signal, progress and output.
    pub running: Leased,
    /// A dead job.
    pub dead: Leased,
    /// A job that has succeeded.
    pub succeeded: Leased,
    /// A job that waits for its children, of which one has succeeded.
    pub parent: Leased,
    /// The id of the workflow of these children.
    pub children: String,
}

/// Stores jobs in all states, workflows, a schedule and messages with the subject `user/NAME`. Their kinds
/// and names begin with `name`, and their data with `word`. The stream `log` gets the messages.
pub fn plant(api: &Api, name: &str, word: &str) -> Person {
    let secret = |place: &str| format!("{word}{place}");
    let job = |kind: &str, payload: String| json!({"kind": format!("{name}.{kind}"), "subject": format!("user/{name}"), "payload": payload});
    let with = |mut job: Value, member: &str, value: Value| {
        job[member] = value;
        job
    };
    let run = |kind: &str| {
        api.ok(
            "POST /jobs",
            &with(job(kind, secret("Payload")), "headers", json!({"who": secret("Header")})),
        );
        api.take(&format!("{name}.{kind}"))
    };
    // The jobs of a request share a chunk, which the jobs without a subject keep alive.
    let together = |place: &str, delay_ms: u64| {
        let jobs =
            (0..20).map(|at| if at % 2 == 0 { job("wait", secret(place)) } else { json!({"kind": "other"}) });
        api.ok("POST /jobs/batch", &Value::from_iter(jobs.map(|job| with(job, "delay_ms", json!(delay_ms)))));
    };
    let (succeeded, dead, retrying, running, parent) =
        (run("ok"), run("die"), run("retry"), run("run"), run("parent"));
    succeeded.ack(json!(secret("Result")));
    dead.die(&secret("Error"));
    retrying.report("fail", json!({"error": secret("Retried"), "retry_in_ms": 900_000_000}));
    running.save("step", json!(secret("Step")));
    running.signal("signal", &json!(secret("Signal")));
    running.report("progress", json!({"percent": 5, "message": secret("Progress")}));
    running.report("output", json!({"events": [{"value": secret("Output")}]}));

    let children = start_children(api, &parent, &format!("{name}.child"), 2);
    api.take(&format!("{name}.child")).ack(json!(secret("Child")));
    parent.wait("all", None);
    let held = json!({"kind": format!("{name}.held"), "after": ["first", "second"], "payload": {"a": secret("Held")}});
    let nodes =
        json!({"first": job("first", String::new()), "second": job("wait", String::new()), "last": held});
    api.start(&format!("{name}-flow"), nodes);
    api.take(&format!("{name}.first")).ack(json!(secret("Node")));
    api.until_node(&format!("{name}-flow"), "first", "succeeded");

    api.ok(
        &format!("PUT /schedules/{name}-plan"),
        &with(job("plan", secret("Plan")), "cron", json!("@yearly")),
    );
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    let message = json!({"topic": "a", "subject": format!("user/{name}"), "payload": secret("Message")});
    api.ok("POST /publish", &json!([message, {"topic": "b"}, message]));
    together("Chunk", 0);
    together("Delayed", 900_000_000);
    api.ok("POST /jobs", &job("wait", secret("Large").repeat(5_000)));
    Person { running, dead, succeeded, parent, children }
}

/// Starts children as `run_all` does, with the wait `all`. Returns the id of their workflow.
pub fn start_children(api: &Api, parent: &Leased, kind: &str, count: usize) -> String {
    let of = json!({"job": parent.job["id"], "lease": parent.job["lease"], "step": "all", "node": "jobs"});
    let started =
        api.ok("POST /workflows", &json!({"parent": of, "nodes": {"jobs": {"batch": {"results": true}}}}));
    let id = text(&started["id"]).to_owned();
    api.ok(&format!("POST /workflows/{id}/nodes/jobs/jobs"), &json!(vec![json!({"kind": kind}); count]));
    api.post(&format!("/workflows/{id}/nodes/jobs/close"));
    id
}

impl Person {
    /// Returns the paths of the API that show the person's data.
    pub fn paths(&self, name: &str) -> Vec<String> {
        let jobs = [&self.running, &self.dead, &self.succeeded, &self.parent].map(Leased::path);
        let mut paths = Vec::from_iter(
            jobs.iter().flat_map(|job| ["", "/steps", "/output"].map(|it| format!("{job}{it}"))),
        );
        paths.extend([
            format!("/jobs?limit=1000&filter=kind:{name}.*"),
            format!("/workflows/{}/nodes/jobs/results", self.children),
            format!("/workflows/{name}-flow/nodes/first/results"),
            format!("/schedules/{name}-plan"),
        ]);
        let lists = ["/failures", "/series", "/alerts", "/audit", "/streams/log/messages?from=first"];
        paths.extend(lists.map(str::to_owned));
        paths
    }
}

/// Returns the places whose secrets are in a text.
pub fn found_in(text: &str, word: &str) -> Vec<&'static str> {
    PLACES.into_iter().filter(|place| text.contains(&format!("{word}{place}"))).collect()
}
