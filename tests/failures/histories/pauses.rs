//! Goal: a process that was suspended for longer than every timeout does no harm when it resumes. Method:
//! workers and the server get SIGSTOP and SIGCONT under load. The checker then verifies the history.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use windlass_core::job::JobState;
use windlass_tests::check::Options;
use windlass_tests::history::part_files;
use windlass_tests::life::lives;
use windlass_tests::load::{Load, Mix};
use windlass_tests::producer::Producer;
use windlass_tests::script::Work;
use windlass_tests::test_bed::{TestBed, TestBedConfig};
use windlass_worker::Client;

/// A short lease time, so that a worker can be suspended for longer than its lease.
const LEASE_MS: u64 = 2_000;
/// Timeout for events that are expected soon.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for all jobs to finish after the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

fn short() -> TestBedConfig {
    TestBedConfig { lease_ms: LEASE_MS, ..TestBedConfig::default() }
}

/// A worker is suspended for longer than its lease. Its report is refused, and the report of the next worker
/// is recorded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn report_is_refused_after_the_lease_has_expired() -> Result<()> {
    let mut bed = TestBed::start(TestBedConfig { workers: 1, ..short() })?;
    let client = Client::connect(bed.server.address()).await?;
    let producer = Producer::connect(bed.server.address(), bed.recorder.clone()).await?;
    let works: Vec<Work> = (0..20).map(|_| Work::plain("default").script(1_000, "d").kept()).collect();
    ensure!(producer.enqueue_many(&works).await == works.len(), "not all jobs were confirmed");
    let id = works[0].id;
    let begun = Instant::now();
    while producer.look(id).await? != Some(JobState::Running) {
        ensure!(begun.elapsed() < TIMEOUT, "the worker did not start the job");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    bed.workers[0].halt()?;
    bed.add_worker()?;
    // The second worker finishes all jobs before the suspended worker resumes.
    for work in &works {
        let view = client.wait_end(work.id, TIMEOUT).await?;
        ensure!(view.state == JobState::Succeeded, "{} is {}", work.id, view.state);
    }
    bed.workers[0].resume()?;
    // Give the resumed worker time to reconnect and send its late reports.
    tokio::time::sleep(Duration::from_secs(2)).await;
    bed.drain(&client, DRAIN_TIMEOUT).await?;
    let report = bed.check_history(&client, Options::default()).await?;
    println!("{report}");
    ensure!(report.again >= 1, "no job ran twice, so no report was late: {report}");
    Ok(())
}

/// Waits until the job's handler has started `runs` times, and returns the attempt number of each run.
async fn wait_for_runs(bed: &TestBed, work: &Work, runs: usize) -> Result<Vec<u32>> {
    let (file, begun) = (part_files(bed.history_dir())?.remove(0), Instant::now());
    loop {
        if let Some(life) = lives(&file)?.0.iter().find(|it| it.id == work.id && it.runs.len() >= runs) {
            return Ok(life.runs.iter().map(|run| run.attempt).collect());
        }
        ensure!(begun.elapsed() < TIMEOUT, "run {runs} did not start");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The other job may have caused the loss, so the job repeats its third attempt instead of becoming dead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn third_loss_beside_another_job_uses_no_attempt() -> Result<()> {
    let mut bed = TestBed::start(TestBedConfig { workers: 1, ..short() })?;
    let client = Client::connect(bed.server.address()).await?;
    let producer = Producer::connect(bed.server.address(), bed.recorder.clone()).await?;
    let [job, neighbour] = [(); 2].map(|()| Work::plain("default").script(10_000, "d").kept());
    producer.enqueue(&job).await?;
    for run in 1..=3 {
        wait_for_runs(&bed, &job, run).await?;
        if run == 3 {
            producer.enqueue(&neighbour).await?;
            wait_for_runs(&bed, &neighbour, 1).await?;
        }
        bed.workers[run - 1].halt()?;
        bed.add_worker()?;
    }
    assert_eq!(wait_for_runs(&bed, &job, 4).await?, [1, 2, 3, 3]);
    // A resumed worker would cancel its handler, and the checker lets any cancelled run repeat its attempt.
    (0..3).try_for_each(|worker| bed.kill_worker(worker))?;
    assert_eq!(client.wait_end(job.id, TIMEOUT).await?.state, JobState::Succeeded);
    bed.drain(&client, DRAIN_TIMEOUT).await?;
    bed.check_history(&client, Options::default()).await.map(drop)
}

/// Workers are suspended repeatedly, for times both shorter and longer than the lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn delivery_guarantees_hold_when_workers_are_suspended() -> Result<()> {
    let mut bed = TestBed::start(short())?;
    let client = Client::connect(bed.server.address()).await?;
    bed.schedule(&client, &[1]).await?;
    let mix = Mix { rate: 150, ..Mix::default() };
    let load = Load::start(&bed.server.address(), &bed.recorder, &mix).await?;
    for (round, ms) in [300, 1_900, 2_100, 3_500, 6_000].into_iter().enumerate() {
        let worker = round % 2;
        bed.workers[worker].halt()?;
        tokio::time::sleep(Duration::from_millis(ms)).await;
        bed.workers[worker].resume()?;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    load.stop().await?;
    bed.drain(&client, DRAIN_TIMEOUT).await?;
    let report = bed.check_history(&client, Options::default()).await?;
    println!("{report}");
    ensure!(
        report.again > 0 && report.confirmed > 200,
        "too little happened for a meaningful test: {report}"
    );
    Ok(())
}

/// A server that was suspended for longer than a lease reads the pending heartbeats before it expires leases,
/// so long jobs run only once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn suspended_server_does_not_expire_leases_of_live_workers() -> Result<()> {
    let mut bed = TestBed::start(short())?;
    let client = Client::connect(bed.server.address()).await?;
    let producer = Producer::connect(bed.server.address(), bed.recorder.clone()).await?;
    let works: Vec<Work> = (0..40).map(|_| Work::plain("default").script(9_000, "d").kept()).collect();
    ensure!(producer.enqueue_many(&works).await == works.len(), "not all jobs were confirmed");
    let begun = Instant::now();
    let running = async || -> Result<u64> {
        let queues = client.list_queues().await?;
        Ok(queues.iter().filter_map(|queue| queue.counts.get(&JobState::Running)).sum())
    };
    while running().await? < works.len() as u64 {
        ensure!(begun.elapsed() < TIMEOUT, "the workers did not start all jobs");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    bed.pause_server(Duration::from_millis(3 * LEASE_MS)).await?;
    for work in &works {
        let view = client.wait_end(work.id, TIMEOUT).await.context("a job did not finish")?;
        ensure!(view.state == JobState::Succeeded, "{} is {}", work.id, view.state);
    }
    bed.drain(&client, DRAIN_TIMEOUT).await?;
    let report = bed.check_history(&client, Options::default()).await?;
    println!("{report}");
    ensure!(report.again == 0, "{} jobs of live workers ran again: {report}", report.again);
    Ok(())
}
