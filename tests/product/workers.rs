//! Tests the limits and probes of workers, and the figure for autoscalers.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};

use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use windlass_tests::api::TIMEOUT;
use windlass_tests::http;
use windlass_tests::process::ReservedPort;
use windlass_tests::wait::until;
use windlass_worker::{State, Worker};

use crate::workflows::ApiServer;

fn enqueue(api: &ApiServer, count: usize, job: &Value) {
    api.ok("POST /jobs/batch", &json!({"jobs": vec![job; count]}));
}

fn limit(api: &ApiServer, concurrency: Option<u32>) {
    assert_eq!(api.ok("PUT /workers/w/limit", &json!({"concurrency": concurrency}))["count"], 1);
}

#[test]
fn http_worker_keeps_its_limit_after_a_restart() {
    let mut api = ApiServer::with(&[]);
    let id = "00000000-0000-4000-8000-000000000001";
    let fetch = |api: &ApiServer| {
        api.fetch(json!({"worker": id, "name": "w", "count": 5, "wait_ms": 0, "lease_ms": 600_000}))
    };
    api.refused("PUT /workers/w/limit", &json!({}), "not_found");
    assert!(fetch(&api).is_empty());
    limit(&api, Some(0));
    enqueue(&api, 9, &json!({"kind": "k"}));
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    // The limit of another worker changes while this one is not listed.
    assert!(api.fetch(json!({"name": "other", "queues": ["none"], "wait_ms": 0})).is_empty());
    api.ok("PUT /workers/other/limit", &json!({"concurrency": 0}));
    assert!(fetch(&api).is_empty());
    assert_eq!(api.get("/workers")[0]["status"], "quiet");
    limit(&api, Some(2));
    let held = fetch(&api);
    assert_eq!([held.len(), fetch(&api).len()], [2, 0]);
    held[0].ack(Value::Null);
    assert_eq!(fetch(&api).len(), 1);
    limit(&api, None);
    assert_eq!(fetch(&api).len(), 5);
}

#[test]
fn worker_that_is_admitted_five_seconds_after_a_restart_keeps_its_job() {
    let mut api = ApiServer::with(&["--lease", "1m"]);
    enqueue(&api, 1, &json!({"kind": "k", "max_attempts": 1}));
    // A longer lease of an HTTP worker is stored with its job.
    let held = api.fetch(json!({"lease_ms": 8_000}));
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    std::thread::sleep(std::time::Duration::from_secs(5));
    held[0].ack(Value::Null);
    api.until("/queues/default", |it| it["queue"]["succeeded_total"] == 1);
}

#[test]
fn native_worker_runs_no_more_jobs_than_its_limit() {
    let (api, runtime, gate) = (ApiServer::with(&[]), Runtime::new().unwrap(), Arc::new(Semaphore::new(0)));
    let _entered = runtime.enter();
    let handler = async |_: Value, State(gate): State<Arc<Semaphore>>| gate.acquire().await.unwrap().forget();
    let builder = Worker::builder(api.server.native.to_string()).name("w").state(Arc::clone(&gate));
    let _worker = builder.handle("k", handler).build().start().unwrap();
    let shows = |running: u32, succeeded: u32| {
        api.until("/queues/default", |it| {
            it["queue"]["counts"]["running"] == running && it["queue"]["succeeded_total"] == succeeded
        });
    };
    api.until("/workers", |workers| workers[0]["free_slots"] == 16);
    limit(&api, Some(2));
    enqueue(&api, 9, &json!({"kind": "k"}));
    shows(2, 0);
    gate.add_permits(3);
    shows(2, 3);
    limit(&api, Some(0));
    gate.add_permits(1);
    shows(1, 4);
    limit(&api, None);
    shows(5, 4);
}

fn await_probes(at: SocketAddr, expected: [u16; 2]) {
    let status = |path| http::get(at, path).map_or(0, |(status, _)| status);
    let shown = until("the probes change", TIMEOUT, async || ["/healthz", "/readyz"].map(status) == expected);
    Runtime::new().expect("a runtime").block_on(shown).expect("the probes have these statuses");
}

#[test]
fn blocked_runtime_fails_liveness_but_an_outage_does_not() {
    let (mut api, port) = (ApiServer::with(&[]), ReservedPort::loopback().unwrap());
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let builder = Worker::builder(api.server.native.to_string()).probe(port.address.to_string());
    let _worker =
        runtime.block_on(async { builder.handle("k", async |_: Value| ()).build().start().unwrap() });
    await_probes(port.address, [200, 200]);
    let (release, released) = mpsc::sync_channel::<()>(1);
    runtime.spawn(async move { released.recv() });
    enqueue(&api, 1, &json!({"kind": "k"}));
    await_probes(port.address, [503, 503]);
    api.until("/workers", |workers| workers[0]["status"] == "blocked");
    drop(release);
    await_probes(port.address, [200, 200]);
    api.server.kill().unwrap();
    await_probes(port.address, [200, 503]);
}

#[test]
fn workers_of_one_process_share_the_port_for_probes() {
    let (api, runtime) = (ApiServer::with(&[]), Runtime::new().unwrap());
    let (port, unused) = (ReservedPort::loopback().unwrap(), ReservedPort::loopback().unwrap());
    let _entered = runtime.enter();
    let [away, _served] = [unused.address, api.server.native].map(|server| {
        let builder = Worker::builder(server.to_string()).probe(port.address.to_string());
        builder.handle("k", async |_: Value| ()).build().start().unwrap()
    });
    api.until("/workers", |workers| workers[0]["free_slots"] == 16);
    await_probes(port.address, [200, 503]);
    drop(away);
    await_probes(port.address, [200, 200]);
}

#[test]
fn demand_counts_running_jobs_and_those_that_limits_allow() {
    let api = ApiServer::new();
    let demand = || api.get("/demand?queues=default,absent")["demand"].take();
    assert_eq!(demand(), 0);
    enqueue(&api, 4, &json!({"kind": "k"}));
    enqueue(&api, 5, &json!({"kind": "k", "delay_ms": 600_000}));
    enqueue(&api, 5, &json!({"kind": "k", "queue": "other"}));
    let _running = api.take("k");
    assert_eq!(demand(), 4);
    api.ok("PUT /queues/default/groups", &json!({"groups": "*", "at_once": 2}));
    api.ok("PUT /queues/default/kinds", &json!({"kind": "rare", "at_once": 3}));
    for job in [
        json!({"kind": "k", "group": "a"}),
        json!({"kind": "k", "group": "b"}),
        json!({"kind": "rare"}),
        json!({"kind": "k", "needs": ["gpu"]}),
    ] {
        enqueue(&api, 10, &job);
    }
    assert_eq!(demand(), 4 + 2 + 2 + 3 + 10);
    api.ok("PUT /queues/default/limits", &json!({"at_once": 6}));
    assert_eq!(demand(), 6);
    api.post("/queues/default/pause");
    assert_eq!(demand(), 1);
    assert_eq!(api.get("/demand")["demand"], 1 + 5);
    assert_eq!(api.get("/demand?queues=def*")["demand"], 1);
}

#[test]
fn demand_keeps_one_worker_between_the_starts_of_a_rate_limit() {
    let api = ApiServer::new();
    enqueue(&api, 9, &json!({"kind": "k"}));
    api.ok("PUT /queues/default/limits", &json!({"rate": {"starts": 1, "per_ms": 50_000}}));
    api.take("k").ack(Value::Null);
    assert_eq!(api.get("/demand")["demand"], 1);
}
