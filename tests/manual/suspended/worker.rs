//! The handlers of `suspended_jobs.py` in Rust.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use windlass_worker::{Defaults, Error, Job, JobCtx, Worker};

#[derive(Serialize, Deserialize)]
struct Person {
    name: String,
    number: u32,
}

fn record(job: &JobCtx) -> io::Result<()> {
    let line = format!("{}\n", job.step_key().unwrap_or_default());
    OpenOptions::new().append(true).open("ledger")?.write_all(line.as_bytes())
}

async fn effect(job: &JobCtx, name: &str) -> Result<(), Error> {
    job.step(name, async || record(job)).await
}

async fn wait(job: &JobCtx, name: &str) -> Result<(), Error> {
    let century = Duration::from_secs(100 * 365 * 24 * 60 * 60);
    job.wait_for::<String>(name, century).await.map(drop)
}

async fn follow(job: &JobCtx, branch: &str) -> Result<String, Error> {
    effect(job, &format!("took-{branch}")).await?;
    wait(job, "go").await?;
    effect(job, &format!("finish-{branch}")).await?;
    Ok(branch.to_owned())
}

async fn race_step(job: JobCtx) -> Result<String, Error> {
    let check = async || {
        record(&job)?;
        while !Path::new(&format!("gate-{}", job.id())).exists() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        io::Result::Ok(())
    };
    let winner = tokio::select! {
        biased;
        checked = job.step("check", check) => checked.map(|()| "check")?,
        approved = wait(&job, "approved") => approved.map(|()| "approved")?,
    };
    follow(&job, winner).await
}

async fn race_waits(job: JobCtx) -> Result<String, Error> {
    effect(&job, "ask").await?;
    let winner = tokio::select! {
        biased;
        no = wait(&job, "no") => no.map(|()| "no")?,
        yes = wait(&job, "yes") => yes.map(|()| "yes")?,
    };
    follow(&job, winner).await
}

async fn subscription(job: &JobCtx, item: &str) -> Result<String, Error> {
    let turn = |month: u32| async move {
        effect(job, &format!("charge-{item}")).await?;
        wait(job, &format!("paid-{item}-{month}")).await?;
        effect(job, &format!("ship-{item}")).await?;
        Ok((month < 2).then_some(month + 1))
    };
    Ok(job.repeat(item, 0, turn).await?.to_string())
}

async fn one_loop(job: JobCtx) -> Result<String, Error> {
    subscription(&job, "a").await
}

async fn loops(job: JobCtx) -> Result<String, Error> {
    let (a, b) = tokio::try_join!(subscription(&job, "a"), subscription(&job, "b"))?;
    Ok(format!("{a} {b}"))
}

async fn caught(job: JobCtx) -> Result<String, Error> {
    // A release may have stored nothing about this failure, so the step can run again.
    match job.step("charge", async || Err(io::Error::other("declined"))).await {
        Ok(()) => follow(&job, "card").await,
        Err(Error::Step { .. }) => follow(&job, "invoice").await,
        Err(other) => Err(other),
    }
}

async fn tried(job: JobCtx) -> Result<String, Error> {
    let charge = || std::future::ready(record(&job).and(Err(io::Error::other("declined"))));
    match job.try_step("charge", 1, charge).await {
        Ok(()) => follow(&job, "card").await,
        Err(Error::StepFailed { .. }) => follow(&job, "invoice").await,
        Err(other) => Err(other),
    }
}

async fn child(person: Person, job: JobCtx) -> Result<String, Error> {
    effect(&job, "work").await?;
    if person.number == 3 {
        wait(&job, "go").await?;
    }
    Ok(format!("{} {}", person.name, person.number))
}

async fn parent(job: JobCtx) -> Result<String, Error> {
    let child = |name: &str, number| {
        Job::new("child", &Person { name: name.to_owned(), number })
            .map(|child| child.queue(job.queue().as_str()))
    };
    let first: Vec<String> = job.run_all("first", [child("ada", 1)]).await?;
    effect(&job, "between").await?;
    let second: Vec<String> = job.run_all("second", [child("bob", 2), child("eve", 3)]).await?;
    effect(&job, "finish").await?;
    Ok([first, second].concat().join(", "))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let worker = Worker::from_env().queues([std::env::var("QUEUE")?]);
    let worker = match std::env::var("DEFAULTS")?.as_str() {
        "2027" => worker.defaults(Defaults::V2027),
        "2028" => worker.defaults(Defaults::V2028),
        _ => worker,
    };
    let worker = worker.handle("race_step", race_step).handle("race_waits", race_waits);
    let worker = worker.handle("loop", one_loop).handle("loops", loops);
    let worker = worker.handle("caught", caught).handle("tried", tried);
    Ok(worker.handle("child", child).handle("parent", parent).build().run().await?)
}
