//! This module describes the machine for the benchmark report, because all rates depend on it.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use serde::Serialize;

use super::disk_bound::DiskBound;
use windlass_support::system;

/// Number of writes in each measurement of the disk's fsync time.
const SYNCS: usize = 200;
/// Size of each write.
const BLOCK_BYTES: usize = 4096;
/// Maximum depth of subdirectories that count towards disk usage.
const DEPTH_MAX: u32 = 4;

/// The properties of the machine and the build that are needed to compare benchmark results.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Hardware {
    /// Number of CPUs available to this process.
    pub(super) cpus: usize,
    /// Model name of the CPU.
    pub(super) cpu: String,
    /// Main memory in bytes.
    pub(super) memory_bytes: u64,
    /// The name of the operating system's kernel, such as `Linux`.
    pub(super) system: String,
    /// Kernel release.
    pub(super) kernel: String,
    /// Median time to append 4 KiB and `fdatasync`, in microseconds, on the file system of the server's
    /// directory.
    pub(super) fdatasync_us: Option<u64>,
    /// Median time to overwrite 4 KiB and `fdatasync`, in microseconds. The journal writes in this way when
    /// it reuses a segment file, so this time limits the rate of a producer that waits for each confirmation.
    pub(super) fdatasync_recycled_us: Option<u64>,
    /// How many times per second the disk can overwrite a block and `fdatasync` it, one write after the
    /// other.
    pub(super) fdatasync_recycled_per_second: Option<u64>,
    /// The results of the baseline server, which only writes each request to disk and replies. `None` if the
    /// disk was not measured.
    pub(super) bound: Option<DiskBound>,
    /// Whether the program was built with optimisation.
    pub(super) optimised: bool,
    /// Version of the program.
    pub(super) version: &'static str,
}

/// Returns the number of CPUs available to this process.
pub(super) fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Collects the properties of the machine. Pass the number of producers if the benchmark starts its own
/// server; the disk of the current directory is then measured too. Pass `None` for an external server.
pub(super) fn examine(producers: Option<u32>) -> Hardware {
    let (system, kernel) = system::kernel();
    let syncs = producers.and_then(|_| sync_times().ok());
    Hardware {
        cpus: processors(),
        cpu: system::cpu_name().unwrap_or_default(),
        memory_bytes: system::total_memory_bytes().unwrap_or(0),
        system,
        kernel,
        fdatasync_us: syncs.as_ref().map(|syncs| syncs.append_us),
        fdatasync_recycled_us: syncs.as_ref().map(|syncs| syncs.recycled_us),
        fdatasync_recycled_per_second: syncs.as_ref().map(|syncs| syncs.recycled_per_second),
        bound: producers.and_then(|producers| DiskBound::measure(producers).ok()),
        optimised: !cfg!(debug_assertions),
        version: env!("CARGO_PKG_VERSION"),
    }
}

struct Syncs {
    append_us: u64,
    recycled_us: u64,
    recycled_per_second: u64,
}

/// Measures how long a write followed by `fdatasync` takes, both when appending to a file and when
/// overwriting it. No commit can be faster than this.
fn sync_times() -> io::Result<Syncs> {
    // The file has no name, so it is removed even if the process is killed.
    let mut file = tempfile::tempfile_in(".")?;
    let append = sync_pass(&mut file)?;
    file.seek(SeekFrom::Start(0))?;
    let begun = Instant::now();
    let recycled = sync_pass(&mut file)?;
    let per_second = SYNCS as f64 / begun.elapsed().as_secs_f64().max(1e-9);
    // The cast is safe because a rate is positive and far below 2^53.
    Ok(Syncs { append_us: append, recycled_us: recycled, recycled_per_second: per_second.round() as u64 })
}

/// Writes and syncs `SYNCS` blocks, and returns the median time in microseconds.
fn sync_pass(file: &mut File) -> io::Result<u64> {
    let block = [0x5a; BLOCK_BYTES];
    let mut times = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let begun = Instant::now();
        file.write_all(&block)?;
        file.sync_data()?;
        times.push(u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    times.sort_unstable();
    Ok(times[SYNCS / 2])
}

/// Returns the disk usage of a directory in bytes. Files that are deleted during the scan are skipped.
pub(super) fn disk_bytes(dir: &Path) -> u64 {
    fn sum(dir: &Path, depth: u32) -> u64 {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let sizes = entries.filter_map(|entry| {
            let meta = entry.metadata().ok()?;
            if meta.is_dir() && depth < DEPTH_MAX {
                return Some(sum(&entry.path(), depth + 1));
            }
            // `blocks()` always counts units of 512 bytes.
            Some(meta.blocks() * 512)
        });
        sizes.sum()
    }
    sum(dir, 0)
}

#[cfg(test)]
mod tests {
    #[test]
    fn disk_usage_includes_files_in_subdirectories() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("below")).expect("a directory");
        std::fs::write(dir.path().join("below/file"), [1; 100_000]).expect("a file");
        assert!(super::disk_bytes(dir.path()) >= 100_000);
    }
}
