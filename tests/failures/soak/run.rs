//! Runs the soak: starts the load, injects faults, takes a sample every ten seconds, drains the queues and
//! checks the history.

use std::fs;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use windlass_tests::check::{self, Options};
use windlass_tests::disk::Disk;
use windlass_tests::dump::Dump;
use windlass_tests::load::{Load, Mix, Seen};
use windlass_tests::test_bed::{TestBed, TestBedConfig};
use windlass_worker::Client;

use crate::Args;
use crate::nemesis::Nemesis;
use crate::verdict::{Figures, Sample, Verdict};

/// Time between progress lines.
const PROGRESS: Duration = Duration::from_secs(10);
/// The size of the tmpfs in MiB. It is large enough that only the injected fault fills it.
const DISK_MIB: u32 = 512;
/// The number of history files. The checker reads one whole file at a time.
const PARTS: usize = 64;
/// The time without faults at the start and at the end.
const CALM: Duration = Duration::from_secs(5);
/// The fraction of the run during which the server may be killed. In the remaining time its memory is
/// monitored.
const KILL_PHASE_SHARE: f64 = 0.67;
/// Timeout for all jobs to finish after the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs a soak and returns its verdict.
pub(crate) async fn run(wanted: &Args) -> Result<Verdict> {
    fs::create_dir_all(&wanted.out)?;
    let disk = Disk::mount(DISK_MIB)
        .inspect_err(|why| windlass_tests::skip(format_args!("no full disks: {why}")))
        .ok();
    let queues = vec!["alpha".to_owned(), "beta".to_owned(), "gamma".to_owned()];
    let data_dir = disk.as_ref().map(|disk| disk.path().join("data"));
    let mut bed = TestBed::start(TestBedConfig {
        queues: queues.clone(),
        workers: 3,
        concurrency: 64,
        data_dir,
        parts: PARTS,
        ..TestBedConfig::default()
    })?;
    println!("history {}, data {}", bed.history_dir().display(), bed.data_dir().display());
    let client = Client::connect(bed.server.address()).await?;
    bed.schedule(&client, &[1, 3]).await?;
    let mix =
        Mix { queues, rate: wanted.rate, producers: 8, padding: 200, long_ms: 4_000, seed: wanted.seed };
    let load = Load::start(&bed.server.address(), &bed.recorder, &mix).await?;
    let mut samples = Vec::new();
    let mut nemesis = Nemesis::new(SmallRng::seed_from_u64(wanted.seed));
    let struck =
        inject_faults(&mut bed, &mut nemesis, disk.as_ref(), wanted.time, &load.seen, &mut samples).await;
    let ended = match struck {
        Ok(()) => end(&mut bed, &mut nemesis, load, &client, &mut samples).await,
        Err(error) => Err(error),
    };
    let seen = match ended {
        Ok(seen) => seen,
        Err(error) => {
            let kept = bed.keep_history();
            return Err(error.context(format!("the history is kept in {}", kept.display())));
        }
    };
    check_history(bed, nemesis, &client, &seen, samples, wanted).await
}

/// Injects faults until `time` has passed.
async fn inject_faults(
    bed: &mut TestBed,
    nemesis: &mut Nemesis,
    disk: Option<&Disk>,
    time: Duration,
    seen: &Seen,
    samples: &mut Vec<Sample>,
) -> Result<()> {
    let begun = Instant::now();
    let mut printed_at = Instant::now();
    tokio::time::sleep(CALM.min(time / 4)).await;
    samples.push(sample(bed, begun, seen)?);
    while begun.elapsed() < time {
        if !nemesis.mild && begun.elapsed() > time.mul_f64(KILL_PHASE_SHARE) {
            // From now on the server is not restarted, so that its memory can be monitored.
            nemesis.stop_killing_server(bed)?;
        }
        tokio::time::sleep(nemesis.calm().min(time / 8)).await;
        let last = nemesis.inject(bed, disk).await?;
        if printed_at.elapsed() >= PROGRESS {
            printed_at = Instant::now();
            nemesis.revive(bed)?;
            // Sampling fails if an armed fault point has just killed the server.
            let Ok(sample) = sample(bed, begun, seen) else { continue };
            println!("{sample}, {} faults, last {last}", nemesis.done.values().sum::<u64>());
            samples.push(sample);
        }
    }
    Ok(())
}

fn sample(bed: &mut TestBed, begun: Instant, seen: &Seen) -> Result<Sample> {
    let dir = bed.data_dir();
    let process = bed.server.process();
    let handles = fs::read_dir(format!("/proc/{}/fd", process.pid()))?.count();
    Ok(Sample {
        pid: process.pid(),
        at: begun.elapsed(),
        resident: process.resident_bytes()?,
        handles: handles as u64,
        disk: used(&dir).context("cannot measure the data directory")?,
        confirmed: seen.confirmed.load(Ordering::Relaxed),
        errors: seen.errors.load(Ordering::Relaxed),
    })
}

/// Returns the disk space that the files in a directory use, in bytes.
fn used(dir: &std::path::Path) -> Result<u64> {
    use std::os::unix::fs::MetadataExt as _;
    let mut sum = 0;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        // Skip files that were deleted during the scan.
        let Ok(figures) = fs::symlink_metadata(&path) else { continue };
        sum += if figures.is_dir() { used(&path).unwrap_or(0) } else { figures.blocks() * 512 };
    }
    Ok(sum)
}

/// Runs the load without faults for a while, then stops it and waits for all jobs to finish.
async fn end(
    bed: &mut TestBed,
    nemesis: &mut Nemesis,
    load: Load,
    client: &Client,
    samples: &mut Vec<Sample>,
) -> Result<std::sync::Arc<Seen>> {
    nemesis.revive(bed)?;
    client.connected().await;
    tokio::time::sleep(CALM).await;
    let begun = Instant::now()
        .checked_sub(samples.last().map_or(CALM, |sample| sample.at))
        .unwrap_or_else(Instant::now);
    samples.push(sample(bed, begun, &load.seen)?);
    let seen = load.stop().await?;
    bed.drain(client, DRAIN_TIMEOUT).await?;
    Ok(seen)
}

async fn check_history(
    bed: TestBed,
    nemesis: Nemesis,
    client: &Client,
    seen: &Seen,
    samples: Vec<Sample>,
    wanted: &Args,
) -> Result<Verdict> {
    let dump = Dump::take(client).await?;
    let options = Options { torn_max: bed.kills, ..Options::default() };
    let begun = Instant::now();
    let report = check::check(bed.history_dir(), dump, &options)?;
    println!("history checked in {:?}", begun.elapsed());
    let mut figures = Figures::of(&samples, &nemesis.done, seen);
    figures.seconds = wanted.time.as_secs();
    figures.seed = wanted.seed;
    figures.kills = bed.kills as u64;
    let verdict = Verdict { report, figures, samples };
    if !verdict.holds() {
        println!("the history is kept in {}", bed.keep_history().display());
    }
    Ok(verdict)
}
