//! Goal: all guarantees hold if the server dies, fails or pauses at any of its named fault points. Method: a
//! server under load is restarted with one fault point armed after another, and must reach each of them.
//!
//! On a small disk (a tmpfs, which needs root) the store uses small journal segments, so it soon reaches the
//! fault points in checkpoints. On other disks the tests must write more data.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use windlass_scheduler::fault::Point;
use windlass_tests::check::Options;
use windlass_tests::disk::Disk;
use windlass_tests::load::{Load, Mix};
use windlass_tests::process::Server;
use windlass_tests::producer::Producer;
use windlass_tests::script::Work;
use windlass_tests::test_bed::{TestBed, TestBedConfig};
use windlass_worker::{Client, Error, ErrorCode, Job};

/// The time within which the server must reach an armed fault point.
const REACH_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for all jobs to finish after the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// The payload size of the large jobs that are used to fill the store quickly.
const HEAVY_BYTES: usize = 64 * 1024;

/// A server with workers and a light load, on a small disk if one can be mounted.
struct Fixture {
    bed: TestBed,
    client: Client,
    producer: Producer,
    load: Load,
    /// The number of large jobs needed to fill the store's in-memory table (the overlay) once.
    heavy: usize,
    disk: Option<Disk>,
}

impl Fixture {
    async fn new() -> Result<Fixture> {
        let disk = Disk::mount(256)
            .inspect_err(|why| println!("no small disk, so the test writes more data: {why}"))
            .ok();
        let data_dir = disk.as_ref().map(|disk| disk.path().join("data"));
        let bed = TestBed::start(TestBedConfig { data_dir, ..TestBedConfig::default() })?;
        let client = Client::connect(bed.server.address()).await?;
        let producer = Producer::connect(bed.server.address(), bed.recorder.clone()).await?;
        bed.schedule(&client, &[1]).await?;
        let mix = Mix { rate: 100, producers: 2, long_ms: 300, ..Mix::default() };
        let load = Load::start(&bed.server.address(), &bed.recorder, &mix).await?;
        // The store's in-memory table is limited to a sixteenth of a small disk, and to 48 MiB on a large
        // disk.
        let heavy = if disk.is_some() { 16 } else { 48 } * 1024 * 1024 / HEAVY_BYTES * 5 / 4;
        Fixture { bed, client, producer, load, heavy, disk }.settled().await
    }

    async fn settled(self) -> Result<Fixture> {
        self.client.connected().await;
        Ok(self)
    }

    async fn fill(&self) {
        fill(&self.producer, self.heavy).await;
    }

    /// Makes the server reach the fault point `point`, for which a fault must already be configured.
    async fn provoke(&mut self, point: Point) -> Result<()> {
        match point {
            Point::CloseBegin => self.bed.server.process().signal(Signal::TERM),
            _ if is_rare(point) => {
                let begun = Instant::now();
                // On a busy machine many jobs finish before a checkpoint is due, so several rounds may be
                // needed.
                while self.bed.server.process().is_running()? && begun.elapsed() < REACH_TIMEOUT {
                    // Also stop when the server exits, because the enqueue would otherwise block until a
                    // restart.
                    tokio::select! {
                        () = fill(&self.producer, self.heavy) => {}
                        () = ended(&mut self.bed.server) => {}
                    }
                    let _ = tokio::time::timeout(Duration::from_secs(5), ended(&mut self.bed.server)).await;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    async fn end(mut self) -> Result<()> {
        self.client.connected().await;
        // Run long enough for the schedules to fire and for the load to produce a useful history.
        while self.load.seen.confirmed.load(Ordering::Relaxed) < 150 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.load.stop().await?;
        self.bed.drain(&self.client, DRAIN_TIMEOUT).await?;
        let report = self.bed.check_history(&self.client, Options::default()).await?;
        println!("{report}");
        drop(self.disk);
        ensure!(report.confirmed > 100, "too little happened for a meaningful test: {report}");
        Ok(())
    }
}

/// Enqueues enough large jobs to fill a journal segment and trigger a checkpoint. The jobs are delayed by a
/// few seconds.
async fn fill(producer: &Producer, heavy: usize) {
    let mut works: Vec<Work> =
        (0..heavy).map(|_| Work::plain("default").after(Duration::from_secs(3))).collect();
    works.iter_mut().for_each(|work| work.script.padding = "x".repeat(HEAVY_BYTES));
    producer.enqueue_many(&works).await;
}

async fn ended(server: &mut Server) {
    while server.process().is_running().unwrap_or(false) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns whether the server reaches `point` only after it has written a lot of data.
fn is_rare(point: Point) -> bool {
    let name = point.name();
    ["journal.rotate", "journal.release", "journal.prepare"].contains(&name)
        || name.starts_with("checkpoint.")
        || name.starts_with("directory.")
}

/// Returns whether the server passes `point` during start-up.
fn is_in_start(point: Point) -> bool {
    point.name().starts_with("open.")
}

/// The number of parallel tests among which the fault points are divided.
const SHARES: usize = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn guarantees_hold_after_a_kill_at_each_fault_point_1_of_4() -> Result<()> {
    die_at_every_point(0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn guarantees_hold_after_a_kill_at_each_fault_point_2_of_4() -> Result<()> {
    die_at_every_point(1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn guarantees_hold_after_a_kill_at_each_fault_point_3_of_4() -> Result<()> {
    die_at_every_point(2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn guarantees_hold_after_a_kill_at_each_fault_point_4_of_4() -> Result<()> {
    die_at_every_point(3).await
}

async fn die_at_every_point(share: usize) -> Result<()> {
    let mut fixture = Fixture::new().await?;
    // Skip these fault points, because this load has no messages for several queues, outbox or workflows.
    // `tests/product/delivery`, `tests/failures/outbox` and `tests/failures/workflows` cover them.
    let skipped = [
        Point::RewriteStep,
        Point::TransferAfterCommit,
        Point::OutboxBeforeDelete,
        Point::OutboxAfterDelete,
        Point::WorkflowBeforeCommit,
        Point::WorkflowAfterCommit,
    ];
    let points = Point::ALL.iter().copied().filter(|point| !skipped.contains(point));
    // The fault points that take long to reach are adjacent in the list, so distribute the points over the
    // tests round-robin.
    for point in points.skip(share).step_by(SHARES) {
        let begun = Instant::now();
        let at = if is_rare(point) || is_in_start(point) || point == Point::CloseBegin { 1 } else { 7 };
        // Clients are already waiting to reconnect, so the server may hit the fault point before it reports
        // that it is ready.
        if fixture.bed.arm_server(&format!("{}=kill@{at}", point.name()))? {
            ensure!(!is_in_start(point), "{} was not reached", point.name());
            fixture.provoke(point).await?;
            let died = fixture.bed.server_died(REACH_TIMEOUT).await.with_context(|| point.name())?;
            ensure!(died == Some(9), "{}: the server exited with signal {died:?}", point.name());
        }
        fixture.bed.restart_server().with_context(|| point.name())?;
        println!("{}: killed and restarted after {:?}", point.name(), begun.elapsed());
    }
    fixture.end().await
}

/// A short pause at any fault point only slows the server down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn guarantees_hold_after_a_pause_at_each_fault_point() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let anywhere = Point::ALL.iter().filter(|point| !is_in_start(**point) && **point != Point::CloseBegin);
    let points: Vec<String> = anywhere.map(|point| format!("{}=pause:300@2", point.name())).collect();
    fixture.bed.arm_server(&points.join(","))?;
    fixture.fill().await;
    fixture.fill().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    ensure!(fixture.bed.server.process().is_running()?, "the server has exited");
    fixture.end().await
}

/// After a failed commit the server refuses all writes and keeps reporting the first error. A restart
/// recovers every confirmed job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn failed_commit_stops_all_writes() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    for point in [Point::JournalBeforeWrite, Point::JournalAfterWrite, Point::JournalAfterSync] {
        fixture.bed.arm_server(&format!("{0}=error@20,{0}=error:full@21", point.name()))?;
        let begun = Instant::now();
        let first = loop {
            ensure!(begun.elapsed() < REACH_TIMEOUT, "{} was not reached", point.name());
            match fixture.producer.enqueue(&Work::plain("default")).await {
                Err(Error::Server(error)) if error.code == ErrorCode::StoreFailed => break error.message,
                _ => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        };
        ensure!(first.contains(point.name()), "the error does not name the cause: {first}");
        let again = fixture.client.enqueue(Job::new("never", &0)?.queue("another")).await;
        let again = again.expect_err("all further jobs must be refused").to_string();
        ensure!(again.contains(point.name()), "the first error was not kept: {again}");
        ensure!(!fixture.client.list_queues().await?.is_empty(), "reads no longer work");
        let problems = fixture.client.overview().await?.problems;
        ensure!(!problems.is_empty(), "the overview does not report the store failure");
        fixture.bed.kill_server()?;
        println!("{}: {first} (an operator sees {problems:?})", point.name());
    }
    fixture.end().await
}

/// A failed write during a checkpoint or other background work of the store is retried, and clients are not
/// affected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn failed_checkpoint_is_retried() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let points = [
        Point::JournalPrepare,
        Point::CheckpointBegin,
        Point::CheckpointAfterFlush,
        Point::DirectoryWrite,
        Point::CheckpointBeforeManifest,
    ];
    for action in ["error", "error:full"] {
        let armed: Vec<_> = points.iter().map(|point| format!("{}={action}@1", point.name())).collect();
        fixture.bed.arm_server(&armed.join(","))?;
        let done = fixture.client.overview().await?.store.checkpoints;
        let begun = Instant::now();
        while fixture.client.overview().await?.store.checkpoints == done {
            ensure!(begun.elapsed() < REACH_TIMEOUT, "no checkpoint was completed after {action}");
            // On a busy machine the first large jobs finish before the last are enqueued, so it may take
            // several rounds to trigger a checkpoint.
            fixture.fill().await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        println!("{action}: a checkpoint was completed after {:?}", begun.elapsed());
    }
    fixture.end().await
}

/// After a failed start, the next start recovers every job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn failed_server_start_loses_no_jobs() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    for point in Point::ALL.iter().copied().filter(|point| is_in_start(*point)) {
        for action in ["error", "error:full", "panic"] {
            let armed = fixture.bed.arm_server(&format!("{}={action}", point.name()));
            ensure!(armed.is_err(), "{}={action}: the server started", point.name());
            fixture.bed.restart_server()?;
        }
    }
    fixture.end().await
}

/// Clients reconnect after a write error has closed their connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivery_guarantees_hold_when_a_write_to_a_client_fails() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    for point in [Point::SessionBeforeWrite, Point::SessionAfterWrite] {
        let orders: Vec<_> = (1..40).map(|n| format!("{}=error@{}", point.name(), n * n)).collect();
        fixture.bed.arm_server(&orders.join(","))?;
        let before = fixture.producer.losses();
        let begun = Instant::now();
        while fixture.producer.losses() < before + 2 {
            ensure!(begun.elapsed() < REACH_TIMEOUT, "{} did not break a session", point.name());
            let _ = fixture.producer.enqueue(&Work::plain("default")).await;
        }
    }
    fixture.end().await
}
