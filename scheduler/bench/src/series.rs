//! This module implements `--series`, which writes a line of measurements to a CSV file every 100 ms.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use super::hardware::disk_bytes;
use super::scenario::Meter;
use windlass_cli::error::CliError;
use windlass_support::system::memory;

/// Interval at which a line is written to the CSV file.
const STEP: Duration = Duration::from_millis(100);

/// The CSV header. `enqueued` and `run` are totals since the start of the scenario. `p99_us` covers only the
/// last interval, and is empty if that interval had no jobs.
const HEADER: &str = "seconds,phase,enqueued,run,server_rss_bytes,disk_bytes,p99_us\n";

/// The open CSV file.
pub(super) struct Series {
    file: Arc<Mutex<File>>,
    begun: Instant,
}

/// A task that writes to the CSV file until it is stopped or a write fails.
pub(super) struct Sampler(JoinHandle<std::io::Error>);

fn failed(error: &std::io::Error) -> CliError {
    CliError::failure(format!("bench: cannot write the --series file: {error}; choose a writable path"))
}

impl Series {
    /// Creates or truncates the file.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(super) fn create(path: &Path) -> Result<Series, CliError> {
        let mut file = File::create(path).map_err(|e| failed(&e))?;
        file.write_all(HEADER.as_bytes()).map_err(|e| failed(&e))?;
        Ok(Series { file: Arc::new(Mutex::new(file)), begun: Instant::now() })
    }

    /// Starts a task that periodically writes the counters of `meter` to the file, until the returned sampler
    /// is stopped.
    pub(super) fn follow(&self, meter: Arc<Meter>) -> Sampler {
        let (file, begun) = (Arc::clone(&self.file), self.begun);
        Sampler(tokio::spawn(async move {
            let mut ticks = tokio::time::interval(STEP);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
            loop {
                ticks.tick().await;
                let line = sample(&meter, begun.elapsed());
                let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
                if let Err(error) = file.write_all(line.as_bytes()) {
                    return error;
                }
            }
        }))
    }
}

impl Sampler {
    /// Stops recording.
    ///
    /// # Errors
    /// Fails if a line could not be written.
    pub(super) async fn stop(self) -> Result<(), CliError> {
        self.0.abort();
        match self.0.await {
            Ok(error) => Err(failed(&error)),
            Err(e) if e.is_cancelled() => Ok(()),
            Err(e) => Err(CliError::failure(format!("bench: --series: {e}; this is a bug in Windlass"))),
        }
    }
}

fn sample(meter: &Meter, at: Duration) -> String {
    let text = |value: Option<u64>| value.map_or_else(String::new, |value| value.to_string());
    let (phase, p99) = meter.take_sample();
    let pid = meter.server_pid.load(Ordering::Relaxed);
    let rss = (pid != 0).then(|| memory(pid)).flatten().map(|memory| memory.resident);
    let disk = meter.dir.as_deref().map(disk_bytes);
    format!(
        "{:.1},{phase},{},{},{},{},{}\n",
        at.as_secs_f64(),
        meter.enqueued.load(Ordering::Relaxed),
        meter.runs.load(Ordering::Relaxed),
        text(rss),
        text(disk),
        text(p99),
    )
}
