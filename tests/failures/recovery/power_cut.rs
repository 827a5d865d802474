//! A power cut at any moment loses no confirmed data, and the store always opens.
//!
//! The power cut is emulated by shutting down an ext4 file system on a loop device without flushing its
//! journal, so that all unsynced data is lost.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use windlass_scheduler::store::open;
use windlass_tests::inject::Injected;
use windlass_tests::probe::{self, run};

use crate::machine::repeat;
use crate::recovery::support::{Mount, Random, from_env};
use crate::recovery::writer::{Plan, Writer};

/// Payload sizes, used in turn, each with whether the store is encrypted.
const PAYLOADS: [(usize, bool); 4] = [(200, false), (20_000, false), (1_000_000, false), (5_000, true)];
/// Size of the file system, in a sparse file.
const DISK: &str = "1500M";

/// Progress is printed after this many cuts.
const PROGRESS: u64 = 10;

/// The combined results of the power cuts of one disk.
#[derive(Debug, Default)]
struct Tally {
    cuts: u64,
    /// The number of jobs that the store confirmed.
    confirmed: u64,
    /// The number of confirmed jobs that were missing after a power cut.
    lost: u64,
    /// The number of stores with unexpected content.
    wrong: u64,
    unopened: u64,
}

impl Tally {
    fn has_losses(&self) -> bool {
        self.lost + self.wrong + self.unopened > 0
    }
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Tally { cuts, confirmed, lost, wrong, unopened } = self;
        write!(
            f,
            "{cuts} cuts, {confirmed} jobs confirmed, {lost} lost, {wrong} stores wrong, {unopened} that did not open"
        )
    }
}

#[test]
#[ignore = "long"]
fn power_cut_loses_no_confirmed_data() -> Result<()> {
    repeat(|| {
        skip_without_power_cuts()?;
        let mut random = Random::new("power cut");
        let rounds = from_env("WINDLASS_POWER_CUTS").unwrap_or(8).div_ceil(PAYLOADS.len() as u64);
        for (payload, is_encrypted) in PAYLOADS {
            let dir = tempfile::tempdir()?;
            make_disk(dir.path())?;
            let (mut tally, mut confirmed) = (Tally::default(), 0);
            for round in 1..=rounds {
                cut(
                    dir.path(),
                    Plan { payload, is_encrypted },
                    &mut random,
                    &mut confirmed,
                    &mut tally,
                    |_| Ok(()),
                )?;
                if round % PROGRESS == 0 || round == rounds {
                    println!("power cut: payload {payload}: {tally}");
                }
            }
            ensure!(!tally.has_losses(), "{tally}");
            // The writer confirms at least one job before each cut.
            ensure!(tally.cuts == rounds && tally.confirmed >= rounds, "too little was tested: {tally}");
        }
        Ok(())
    })
}

/// Shows that the power cut test can fail. If syncs report success without writing, confirmed data is lost,
/// and the test must detect it.
#[test]
fn power_cut_checker_detects_data_loss_on_a_disk_that_ignores_fsync() -> Result<()> {
    /// The maximum number of cuts. Several may be needed, because a cut can come too early to lose anything.
    const TRIES: u64 = 5;
    const LIE: [&str; 1] = ["fdatasync,fsync,sync_file_range,syncfs,sync:retval=0"];
    repeat(|| {
        skip_without_power_cuts()?;
        let mut random = Random::new("lying disk");
        let dir = tempfile::tempdir()?;
        make_disk(dir.path())?;
        let (mut tally, mut confirmed) = (Tally::default(), 0);
        while !tally.has_losses() {
            ensure!(tally.cuts < TRIES, "the ignored syncs were not detected: {tally}");
            let mut lies = None;
            cut(
                dir.path(),
                Plan { payload: PAYLOADS[0].0, is_encrypted: false },
                &mut random,
                &mut confirmed,
                &mut tally,
                |writer| {
                    lies = Some(Injected::into(writer.pid(), &LIE)?);
                    std::thread::sleep(Duration::from_millis(300));
                    Ok(())
                },
            )?;
        }
        println!("lying disk: {tally}");
        Ok(())
    })
}

/// Skips the test if this machine cannot shut down an empty file system. Any later error is a failure.
fn skip_without_power_cuts() -> Result<()> {
    let dir = tempfile::tempdir()?;
    make_disk(dir.path())
        .and_then(|()| shut_down(&mount(dir.path())?.dir))
        .or_else(|error| probe::skip(format!("power cuts cannot be emulated here: {error}")))
}

fn image_in(dir: &Path) -> String {
    format!("{}/disk", dir.display())
}

fn mount(dir: &Path) -> Result<Mount> {
    Mount::new(&dir.join("mount"), &["-o", "loop", &image_in(dir)])
}

fn make_disk(dir: &Path) -> Result<()> {
    let image = &image_in(dir);
    run("truncate", &["-s", DISK, image])?;
    run("mkfs.ext4", &["-q", "-F", image])
}

/// Runs a writer, cuts the power, and checks the store afterwards.
fn cut(
    dir: &Path,
    plan: Plan,
    random: &mut Random,
    confirmed: &mut u64,
    tally: &mut Tally,
    meanwhile: impl FnOnce(&Writer) -> Result<()>,
) -> Result<()> {
    let mut disk = mount(dir)?;
    let data = disk.dir.join("data");
    let before = *confirmed;
    let writer = Writer::start(&data, plan);
    *confirmed = writer.first_ack().max(*confirmed);
    meanwhile(&writer)?;
    std::thread::sleep(Duration::from_millis(random.below(1_500)));
    // A real power cut would stop the process too. Here it keeps running for a moment, so count only the
    // batches confirmed before the cut.
    *confirmed = writer.latest().unwrap_or(0).max(*confirmed);
    shut_down(&disk.dir)?;
    drop(writer);
    disk.unmount();
    let mut disk = mount(dir)?;
    tally.cuts += 1;
    tally.confirmed += *confirmed - before;
    let found = open(&plan.config(&data)).map(|store| {
        // `check` panics if data is missing.
        catch_unwind(AssertUnwindSafe(|| plan.check(store.as_ref())))
    });
    match found {
        Ok(Ok(mark)) => {
            tally.lost += confirmed.saturating_sub(mark);
            *confirmed = mark;
        }
        Ok(Err(_)) => tally.wrong += 1,
        Err(error) => {
            println!("power cut: the store does not open: {error}");
            tally.unopened += 1;
        }
    }
    disk.unmount();
    if tally.wrong + tally.unopened > 0 {
        // The next round needs an intact store.
        make_disk(dir)?;
        *confirmed = 0;
    }
    Ok(())
}

/// Shuts down an ext4 file system as in a power cut. Nothing more is written to the device, not even ext4's
/// own journal.
fn shut_down(mount: &Path) -> Result<()> {
    // Call the ioctl `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`. Use Perl, which is installed
    // everywhere, because an ioctl would need unsafe code in Rust.
    const SCRIPT: &str = r#"open(my $f, "<", $ARGV[0]) or die $!; my $how = pack("I", 2); ioctl($f, 0x8004587d, $how) or die "ioctl: $!";"#;
    run("perl", &["-e", SCRIPT, mount.to_str().expect("the temporary path is UTF-8")])
}
