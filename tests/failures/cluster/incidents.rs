//! Goal: a database outage, or an owner that hangs or is missing, costs a job neither an attempt nor a second
//! run. Method: jobs with one attempt count their runs, while the database or the owner is stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::sync::watch;
use windlass_tests::api::{Api, Leased};
use windlass_tests::http;
use windlass_worker::{Client, Job, JobCtx, Worker, Workflow};

use crate::cluster::fleet::Fleet;
use crate::cluster::maintenance::windlass;

const TIMEOUT: Duration = Duration::from_secs(60);

fn once(kind: &str) -> Result<Job> {
    Ok(Job::new(kind, &())?.max_attempts(1).retention(Duration::from_secs(600)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn running_job_keeps_its_lease_when_the_owner_hangs() -> Result<()> {
    let default_grace = ["--grace", "3s"].map(String::from);
    let Some(mut fleet) = Fleet::start_with(&["n1", "n2", "n3"], false, &default_grace)? else {
        return Ok(());
    };
    let (servers, runs) = (fleet.addresses().join(","), Arc::new(AtomicU32::new(0)));
    let ((finish, mut may_finish), count) = (watch::channel(false), Arc::clone(&runs));
    let handler = async move || {
        count.fetch_add(1, Ordering::SeqCst);
        let _ = may_finish.wait_for(|may| *may).await;
    };
    let _worker = Worker::builder(&servers).handle("long", handler).build().start()?;
    let id = Client::connect(&servers).await?.enqueue(once("long")?).await?.id;
    let started = async {
        while runs.load(Ordering::SeqCst) == 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, started).await?;
    let (owner, _) = fleet.owner()?;
    fleet.node(&owner).process().signal(Signal::STOP)?;
    tokio::time::sleep(Duration::from_secs(8)).await;
    fleet.node(&owner).process().signal(Signal::CONT)?;
    finish.send(true)?;
    Client::connect(&servers).await?.wait::<()>(id, TIMEOUT).await?;
    ensure!(runs.load(Ordering::SeqCst) == 1, "the job ran again");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn leases_wait_for_unreachable_workers_after_a_long_time_without_an_owner() -> Result<()> {
    let default_grace = ["--grace", "3s"].map(String::from);
    let Some(mut fleet) = Fleet::start_with(&["n1", "n2"], false, &default_grace)? else { return Ok(()) };
    // A node in maintenance takes over only after 10 s, and hands back as soon as the other one returns.
    windlass(&fleet, "node maintenance n2")?;
    let api = Api::new(fleet.nodes["n2"].http);
    let [returning, lost] = ["returning", "lost"].map(|kind| {
        api.ok("POST /jobs", &json!({"kind": kind, "max_attempts": 1}));
        // `Api::take` would ask for a long lease.
        Leased::of(&api, api.ok("POST /fetch", &json!({"wait_ms": 5_000}))["jobs"][0].take())
    });
    fleet.node("n1").kill()?;
    fleet.wait_for_new_owner("n1", TIMEOUT).await?;
    // The database names the new owner shortly before that node stops forwarding requests to the old one.
    let serves = async || fleet.get("n2", "/api/v1/queues").is_ok_and(|(status, _)| status == 200);
    windlass_tests::wait::until("n2 serves the queues", TIMEOUT, serves).await?;
    fleet.node("n1").restart()?;
    fleet.wait_for_new_owner("n2", TIMEOUT).await?;
    // A load balancer needs this long to take the nodes back.
    tokio::time::sleep(Duration::from_secs(15)).await;
    returning.ack(Value::Null);
    let is_dead = async || lost.view()["state"] == "dead";
    windlass_tests::wait::until("the lease of the lost worker ends", TIMEOUT, is_dead).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn database_outage_costs_waiting_and_unreachable_workers_no_attempt() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["n1"], false)? else { return Ok(()) };
    let (address, client) = (fleet.nodes["n1"].http, Client::connect(fleet.addresses().join(",")).await?);
    let post = move |path: &str, body: Value| -> Result<Value> {
        let (status, text) = http::post(address, &format!("/api/v1{path}"), &body.to_string())?;
        ensure!(status == 200, "{path}: {status} {text}");
        Ok(serde_json::from_str(&text)?)
    };
    let running = client.enqueue(once("k")?).await?.id;
    let lease = post("/fetch", json!({"wait_ms": 5_000}))?["jobs"][0]["lease"].take();
    let due = client.enqueue(once("k")?.delay(Duration::from_secs(3))).await?.id;
    fleet.postgres.kill()?;
    // The first worker is silent for more than a lease time. This one gets no answer from its queue.
    let during = post("/fetch", json!({"wait_ms": 4_000}))?;
    ensure!(during["jobs"] == json!([]), "{during}");
    tokio::time::sleep(Duration::from_secs(1)).await;
    fleet.postgres.go()?;
    post(&format!("/jobs/{running}/ack"), json!({"lease": lease}))?;
    let job = post("/fetch", json!({"wait_ms": 20_000}))?["jobs"][0].take();
    ensure!(job["id"] == due.to_string() && job["attempt"] == 1, "{job}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn queue_that_must_read_jobs_during_a_database_outage_continues_afterwards() -> Result<()> {
    const RETENTION: Duration = Duration::from_secs(15);
    let flags = ["--memory", "32MiB"].map(String::from);
    let Some(mut fleet) = Fleet::start_with(&["n1"], false, &flags)? else { return Ok(()) };
    let servers = fleet.addresses().join(",");
    let client = Client::connect(&servers).await?;
    let handler = async || anyhow::Ok("x".repeat(500_000));
    let _worker = Worker::builder(&servers).handle("k", handler).build().start()?;
    let run = async || {
        let id = client.enqueue(Job::of_kind("k").retention(RETENTION)).await?.id;
        anyhow::Ok(client.wait::<String>(id, TIMEOUT).await?)
    };
    // The results exceed the cache, so the queue reads them from the database when their retention ends.
    for _ in 0..100 {
        run().await?;
    }
    fleet.postgres.kill()?;
    tokio::time::sleep(RETENTION).await;
    fleet.postgres.go()?;
    windlass_tests::wait::until("the queue runs jobs again", TIMEOUT, async || run().await.is_ok())
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn step_that_ends_during_a_database_outage_is_saved_afterwards() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["n1"], false)? else { return Ok(()) };
    let (servers, (runs, mut started)) = (fleet.addresses().join(","), watch::channel(0));
    let (finish, may_finish) = watch::channel(false);
    let handler = move |(): (), job: JobCtx| {
        let (runs, mut may_finish) = (runs.clone(), may_finish.clone());
        let work = move || async move {
            runs.send_modify(|runs| *runs += 1);
            may_finish.wait_for(|may| *may).await.map(drop)
        };
        async move { job.step("charge", work).await }
    };
    let _worker = Worker::builder(&servers).handle("order", handler).build().start()?;
    let client = Client::connect(&servers).await?;
    let id = client.enqueue(once("order")?.timeout(Duration::from_secs(8))).await?.id;
    tokio::time::timeout(TIMEOUT, started.wait_for(|runs| *runs > 0)).await??;
    fleet.postgres.kill()?;
    // The server refuses a step only after it has noticed the outage.
    tokio::time::sleep(Duration::from_secs(2)).await;
    finish.send(true)?;
    // The outage must not use up the timeout either.
    tokio::time::sleep(Duration::from_secs(8)).await;
    fleet.postgres.go()?;
    client.wait::<()>(id, TIMEOUT).await?;
    ensure!(*started.borrow() == 1, "the step ran again");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn requests_of_a_handler_wait_through_a_database_outage() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["n1"], false)? else { return Ok(()) };
    let (servers, address) = (fleet.addresses().join(","), fleet.nodes["n1"].http);
    let (stage, mut stages) = watch::channel("enqueued");
    let mut seen = stage.subscribe();
    let set_stage = stage.clone();
    let handler = async move |job: JobCtx| {
        set_stage.send_replace("running");
        let _ = stages.wait_for(|stage| *stage == "outage").await;
        let enqueue = async { job.enqueue(Job::of_kind("child")).await };
        let start = job.client().start(Workflow::new().then(Job::of_kind("first")));
        let add = async { job.batch()?.add([Job::of_kind("sibling")]).await };
        tokio::try_join!(enqueue, start, add).map(|(child, ..)| child.id)
    };
    let _worker = Worker::builder(&servers).handle("parent", handler).build().start()?;
    let client = Client::connect(&servers).await?;
    client.start(Workflow::new().batch("all")).await?.batch("all").add([once("parent")?]).await?;
    tokio::time::timeout(TIMEOUT, seen.wait_for(|stage| *stage == "running")).await??;
    let id = client.list_jobs(windlass_core::requests::JobQuery::default()).await?.jobs[0].id;
    fleet.postgres.kill()?;
    let is_refused = async || {
        let is_away = http::get(address, "/readyz").is_ok_and(|(status, _)| status == 503);
        is_away
            && http::post(address, "/api/v1/jobs", r#"{"kind":"k"}"#)
                .is_ok_and(|(_, text)| text.contains(r#""outage":true"#))
    };
    windlass_tests::wait::until("the server refuses new jobs", TIMEOUT, is_refused).await?;
    stage.send_replace("outage");
    tokio::time::sleep(Duration::from_secs(1)).await;
    fleet.postgres.go()?;
    ensure!(client.status(client.wait(id, TIMEOUT).await?).await?.is_some(), "the child does not exist");
    Ok(())
}
