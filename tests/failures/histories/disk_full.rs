//! Goal: a store that has filled its disk recovers by itself once its jobs have run. Method: jobs are
//! enqueued on a small disk until the server refuses them. A worker then starts, and the server must accept
//! jobs again. The test is skipped if no small disk can be mounted.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use windlass_tests::check::Options;
use windlass_tests::disk::Disk;
use windlass_tests::producer::Producer;
use windlass_tests::script::Work;
use windlass_tests::test_bed::{TestBed, TestBedConfig};
use windlass_worker::{Client, Error, ErrorCode};

/// The payload size of each job.
const BYTES: usize = 32 * 1024;
/// A number of jobs that cannot fit on the disk.
const JOBS_MAX: usize = 8_192;
/// The time within which the server must accept jobs again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn full_store_accepts_jobs_again_after_its_backlog_has_run() -> Result<()> {
    let disk = match Disk::mount(128) {
        Ok(disk) => disk,
        Err(why) => {
            windlass_tests::skip(format_args!("no small disk: {why}"));
            return Ok(());
        }
    };
    let data_dir = Some(disk.path().join("data"));
    let mut bed = TestBed::start(TestBedConfig { data_dir, workers: 0, ..TestBedConfig::default() })?;
    let client = Client::connect(bed.server.address()).await?;
    let producer = Producer::connect(bed.server.address(), bed.recorder.clone()).await?;
    let heavy = || {
        let mut work = Work::plain("default");
        work.script.padding = "x".repeat(BYTES);
        work
    };
    let mut taken = 0;
    loop {
        match producer.enqueue(&heavy()).await {
            Ok(_) => taken += 1,
            Err(Error::Server(refusal)) if refusal.code == ErrorCode::StoreFull => break,
            Err(error) => return Err(error.into()),
        }
        ensure!(taken < JOBS_MAX, "the server accepted more jobs than fit on the disk");
    }
    println!("{taken} jobs of {} KiB fit on 128 MiB", BYTES / 1024);
    bed.add_worker()?;
    let begun = Instant::now();
    while producer.enqueue(&heavy()).await.is_err() {
        if begun.elapsed() >= RECOVERY_TIMEOUT {
            let store = client.overview().await?.store;
            bail!("new jobs are still refused, with {} bytes in use: {store:?}", disk.used()?);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    println!("new jobs are accepted after {:?}", begun.elapsed());
    bed.drain(&client, RECOVERY_TIMEOUT).await?;
    let report = bed.check_history(&client, Options::default()).await?;
    println!("{report}");
    Ok(())
}
