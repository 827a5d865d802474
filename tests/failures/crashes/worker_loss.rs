//! Goal: the job of a dead worker is reassigned within seconds, a live worker keeps its long job, and a
//! server restart runs no job twice. Method: `windlass worker run --shell` processes run commands that log
//! their start and end to a file.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_tests::process::{Process, Server};
use windlass_tests::wait::until;
use windlass_worker::{Client, Job};

/// The guaranteed time within which the job of a lost worker is reassigned.
const REASSIGNED_WITHIN: Duration = Duration::from_secs(10);

fn worker(server: &Server, name: &str, extra: &[&str]) -> Result<Process> {
    let address = server.address();
    let mut args =
        vec!["worker", "run", "--shell", "--server", &address, "--concurrency", "1", "--name", name];
    args.extend(extra);
    Ok(Process::start(&args)?.0)
}

/// Returns a shell job that appends `begin` to `file`, sleeps, and appends `end`.
fn logging_job(file: &Path, seconds: f64) -> Result<Job> {
    let file = file.display();
    let command = format!("echo begin >> '{file}'; sleep {seconds}; echo end >> '{file}'");
    Ok(Job::new("shell", &command)?.redeliver(false))
}

fn count(file: &Path, word: &str) -> usize {
    std::fs::read_to_string(file).map_or(0, |text| text.lines().filter(|line| *line == word).count())
}

async fn ended(client: &Client, id: JobId, limit: Duration) -> Result<JobState> {
    Ok(client.wait_end(id, limit).await?.state)
}

/// Applies `fault` to a worker while it runs a job, and returns how long another worker needed to start that
/// job.
async fn lose_worker(fault: impl AsyncFnOnce(&mut Process) -> Result<()>) -> Result<Duration> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(&dir.path().join("data"), &[])?;
    let notes = dir.path().join("notes");
    let client = Client::connect(server.address()).await?;
    let mut first = worker(&server, "first", &[])?;
    let job = client.enqueue(logging_job(&notes, 3.0)?).await?;
    until("the first worker starts the job", Duration::from_secs(10), async || count(&notes, "begin") == 1)
        .await?;
    let _second = worker(&server, "second", &[])?;
    // The second worker must have connected and joined the gossip before the first one fails.
    let both = async || client.list_workers().await.is_ok_and(|workers| workers.len() == 2);
    let waiting = Instant::now();
    while !both().await {
        ensure!(waiting.elapsed() < Duration::from_secs(5), "the second worker did not connect");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    fault(&mut first).await?;
    let took =
        until("another worker starts the job", REASSIGNED_WITHIN, async || count(&notes, "begin") == 2)
            .await?;
    ensure!(
        ended(&client, job.id, Duration::from_secs(20)).await? == JobState::Succeeded,
        "the job did not succeed"
    );
    Ok(took)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn job_of_a_killed_worker_is_reassigned() -> Result<()> {
    let took = lose_worker(async |first| first.kill()).await?;
    println!("kill -9 of a worker: its job ran elsewhere after {took:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn job_of_a_suspended_worker_is_reassigned() -> Result<()> {
    let took = lose_worker(async |first| first.signal(Signal::STOP)).await?;
    println!("SIGSTOP of a worker: its job ran elsewhere after {took:?}");
    Ok(())
}

/// One of the workers has gossip turned off, so heartbeats alone must keep its lease alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_running_job_of_a_live_worker_runs_only_once() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(&dir.path().join("data"), &["--lease", "2s", "--heartbeat", "400ms"])?;
    let notes = dir.path().join("notes");
    let client = Client::connect(server.address()).await?;
    let _gossips = worker(&server, "gossips", &[])?;
    let _silent = worker(&server, "silent", &["--no-gossip"])?;
    let jobs =
        [client.enqueue(logging_job(&notes, 7.0)?).await?, client.enqueue(logging_job(&notes, 7.0)?).await?];
    for job in jobs {
        ensure!(
            ended(&client, job.id, Duration::from_secs(30)).await? == JobState::Succeeded,
            "{} failed",
            job.id
        );
        let view = client.status(job.id).await?.context("the job is unknown")?;
        ensure!(view.attempt == 1, "{} took {} attempts", job.id, view.attempt);
    }
    ensure!(count(&notes, "begin") == 2, "a job longer than its lease ran twice");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn server_restart_runs_no_job_twice() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(&dir.path().join("data"), &[])?;
    let notes = dir.path().join("notes");
    let client = Client::connect(server.address()).await?;
    let _workers = [worker(&server, "one", &[])?, worker(&server, "two", &[])?];
    for (round, orderly) in [(1, false), (2, true)] {
        let job = client.enqueue(logging_job(&notes, 4.0)?).await?;
        until("a worker starts the job", Duration::from_secs(10), async || count(&notes, "begin") == round)
            .await?;
        // A job is delivered before its lease is durable, so enqueue another job to force a commit. Writes
        // become durable in order, so once this enqueue is confirmed, the lease is on disk too.
        client.enqueue(Job::new("shell", "true")?.queue("later")).await?;
        if orderly {
            server.stop()?;
        } else {
            server.kill()?;
        }
        server.restart()?;
        ensure!(
            ended(&client, job.id, Duration::from_secs(20)).await? == JobState::Succeeded,
            "round {round} failed"
        );
        ensure!(count(&notes, "begin") == round, "round {round}: the job ran twice");
    }
    Ok(())
}

/// A worker is suspended for longer than its lease and then reports the job. The late report must have no
/// effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn late_report_of_a_suspended_worker_is_ignored() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(&dir.path().join("data"), &[])?;
    let notes = dir.path().join("notes");
    let client = Client::connect(server.address()).await?;
    let straggler = worker(&server, "straggler", &[])?;
    let job = client.enqueue(logging_job(&notes, 1.0)?).await?;
    until("the straggler starts the job", Duration::from_secs(10), async || count(&notes, "begin") == 1)
        .await?;
    straggler.signal(Signal::STOP)?;
    let _other = worker(&server, "other", &[])?;
    until("the second worker starts the job", REASSIGNED_WITHIN, async || count(&notes, "begin") == 2)
        .await?;
    straggler.signal(Signal::CONT)?;
    ensure!(
        ended(&client, job.id, Duration::from_secs(20)).await? == JobState::Succeeded,
        "the job did not succeed"
    );
    tokio::time::sleep(Duration::from_secs(2)).await;
    let view = client.status(job.id).await?.context("the job is unknown")?;
    ensure!(
        view.attempt == 2 && view.state == JobState::Succeeded,
        "the straggler changed the job: {view:?}"
    );
    Ok(())
}

/// A job that kills its worker becomes dead after the third crash.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_becomes_dead_after_crashing_three_workers() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(&dir.path().join("data"), &["--grace", "300ms"])?;
    let client = Client::connect(server.address()).await?;
    // The command kills its worker, which is the parent process of the shell.
    let poison = client.enqueue(Job::new("shell", "kill -9 $PPID")?).await?;
    for _ in 0..4 {
        let mut victim = worker(&server, "victim", &[])?;
        let dead = async || {
            client.status(poison.id).await.is_ok_and(|v| v.is_some_and(|v| v.state == JobState::Dead))
        };
        let started = Instant::now();
        while victim.is_running()? && !dead().await && started.elapsed() < Duration::from_secs(10) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if dead().await {
            break;
        }
    }
    let view = client.wait_end(poison.id, Duration::from_secs(10)).await?;
    ensure!(
        view.state == JobState::Dead && view.crashes == 3,
        "{} after {} crashes",
        view.state,
        view.crashes
    );
    ensure!(view.reason.contains("3 times"), "the reason does not mention the crashes: {}", view.reason);
    Ok(())
}
