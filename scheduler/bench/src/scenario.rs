//! This module manages the server, connections and counters of a benchmark scenario, and turns each phase
//! into a line of the report.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use serde_json::Value;
use tokio::sync::Notify;
use windlass_protocol::id::QueueName;
use windlass_worker::Client;

use super::hardware::disk_bytes;
use super::producers::{Latencies, latencies, record};
use super::server_process::OwnServer;
use super::{BenchArgs, ScenarioKind};
use windlass_cli::connect::{token_of_environment, translate};
use windlass_cli::error::CliError;
use windlass_cli::output::Output;
use windlass_support::system::{cpu_seconds, memory};

/// How long clients retry while the server is unreachable, which should not normally happen.
const RECONNECT_FOR: Duration = Duration::from_secs(30);
/// The benchmark fails after this time without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which the workers' progress is polled. The end of a phase does not wait for a poll, because it
/// is signalled separately.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One line of the report.
pub(super) struct Measured {
    /// The stable name of the phase, for programs that read the report.
    pub(super) name: &'static str,
    /// The human-readable description of the phase.
    pub(super) phase: String,
    /// Number of jobs that the phase processed.
    pub(super) jobs: u64,
    /// Duration of the phase.
    pub(super) elapsed: Duration,
    /// The label that says what `latencies` measures, such as "time from the request to its durable
    /// confirmation". Empty if the phase records no latencies.
    pub(super) latency_of: &'static str,
    /// The recorded latencies; `None` for phases that measure only throughput.
    pub(super) latencies: Option<Latencies>,
    /// Average number of CPU cores that the server used; `None` unless the benchmark started the server.
    pub(super) server_cores: Option<f64>,
    /// Average number of CPU cores that this process used for its producers and workers.
    pub(super) client_cores: Option<f64>,
    /// Resident memory of the server at the end of the phase, in bytes; `None` unless the benchmark started
    /// the server.
    pub(super) server_rss: Option<u64>,
    /// Peak resident memory of the server since it started, in bytes.
    pub(super) server_rss_peak: Option<u64>,
    /// Disk usage at the end of the phase, in bytes; `None` unless the benchmark started the server.
    pub(super) disk: Option<u64>,
    /// Measurements that are specific to this phase, each with its key in the JSON report.
    pub(super) details: Vec<(&'static str, Value)>,
}

impl Measured {
    /// Adds the latencies of the phase. `of` is the label that says what they measure.
    pub(super) fn with_latencies(mut self, of: &'static str, latencies: Latencies) -> Measured {
        (self.latency_of, self.latencies) = (of, Some(latencies));
        self
    }

    /// Adds a named measurement that is specific to this phase.
    pub(super) fn with(mut self, name: &'static str, value: impl Into<Value>) -> Measured {
        self.details.push((name, value.into()));
        self
    }

    /// Returns the throughput in jobs per second.
    pub(super) fn rate(&self) -> u64 {
        // The cast is safe because a rate is positive and far below 2^53.
        (self.jobs as f64 / self.elapsed.as_secs_f64().max(1e-9)).round() as u64
    }
}

/// Counters shared by the producers, the handlers and the `--series` writer.
#[derive(Default)]
pub(super) struct Meter {
    /// Number of confirmed jobs.
    pub(super) enqueued: AtomicU64,
    /// Number of handler calls that have finished.
    pub(super) runs: AtomicU64,
    /// Process id of the server if the benchmark started it, otherwise 0.
    pub(super) server_pid: AtomicU32,
    /// Data directory of the server, if the benchmark started it.
    pub(super) dir: Option<std::path::PathBuf>,
    /// Name of the running phase.
    phase: Mutex<&'static str>,
    /// The latencies recorded since the last CSV line was written. `None` unless `--series` was given,
    /// because recording takes a lock for every request.
    interval: Option<Mutex<Latencies>>,
    target: AtomicU64,
    reached: Notify,
}

impl Meter {
    /// Increments the number of finished handler calls.
    pub(super) fn count_run(&self) {
        if self.runs.fetch_add(1, Ordering::Relaxed) + 1 == self.target.load(Ordering::Relaxed) {
            self.reached.notify_one();
        }
    }

    /// Records a latency for the `--series` file.
    pub(super) fn note(&self, latency: Duration) {
        if let Some(interval) = &self.interval {
            record(&mut interval.lock().unwrap_or_else(PoisonError::into_inner), latency);
        }
    }

    /// Returns the name of the current phase and the 99th percentile, in microseconds, of the latencies
    /// recorded since the last call.
    pub(super) fn take_sample(&self) -> (&'static str, Option<u64>) {
        let phase = *self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        let p99 = self.interval.as_ref().and_then(|interval| {
            let mut interval = interval.lock().unwrap_or_else(PoisonError::into_inner);
            let p99 = (!interval.is_empty()).then(|| interval.value_at_quantile(0.99));
            interval.reset();
            p99
        });
        (phase, p99)
    }
}

/// A phase in progress.
pub(super) struct Phase {
    name: &'static str,
    text: String,
    pub(super) bar: ProgressBar,
    at: Instant,
    server: Option<f64>,
    client: Option<f64>,
}

/// The server, queue and counters of one benchmark scenario.
pub(super) struct Scenario {
    pub(super) setting: BenchArgs,
    /// Jobs per phase.
    pub(super) jobs: u64,
    pub(super) own: Option<OwnServer>,
    /// A dedicated queue, so that the benchmark does not affect other jobs on a running server.
    pub(super) queue: QueueName,
    /// The instant that the timestamps in payloads are relative to.
    pub(super) origin: Instant,
    meter: Arc<Meter>,
    out: Output,
}

impl Scenario {
    /// Starts a temporary server, unless `--server` was given.
    ///
    /// # Errors
    /// Fails if the server does not start.
    pub(super) async fn open(
        args: &BenchArgs,
        what: ScenarioKind,
        out: Output,
    ) -> Result<Scenario, CliError> {
        let own = match &args.server {
            Some(_) => None,
            None => Some(OwnServer::start(&args.store, what == ScenarioKind::Backlog).await?),
        };
        let queue = format!("bench-{:08x}", rand::random::<u32>());
        let meter = Meter {
            server_pid: AtomicU32::new(own.as_ref().map_or(0, OwnServer::pid)),
            dir: own.as_ref().map(|own| own.dir().to_owned()),
            interval: args.series.is_some().then(|| Mutex::new(latencies())),
            ..Meter::default()
        };
        Ok(Scenario {
            setting: args.clone(),
            jobs: args.jobs.unwrap_or(what.jobs_default()),
            own,
            queue: QueueName::new(&queue).expect("hexadecimal digits are allowed in names"),
            origin: Instant::now(),
            meter: Arc::new(meter),
            out,
        })
    }

    /// Stops the server if the benchmark started it.
    pub(super) async fn close(self) {
        if let Some(own) = self.own {
            own.stop().await;
        }
    }

    /// Kills and restarts the server, which the benchmark must have started.
    ///
    /// # Errors
    /// Fails if the server does not restart.
    pub(super) async fn crash(&mut self) -> Result<(), CliError> {
        let own = self
            .own
            .as_mut()
            .ok_or_else(|| CliError::usage("bench: cannot kill a server that the benchmark did not start"))?;
        own.crash().await?;
        self.meter.server_pid.store(own.pid(), Ordering::Relaxed);
        Ok(())
    }

    /// Returns the shared counters.
    pub(super) fn meter(&self) -> Arc<Meter> {
        Arc::clone(&self.meter)
    }

    /// Returns the address of the server's native port.
    pub(super) fn server(&self) -> &str {
        self.own.as_ref().map(OwnServer::native).or(self.setting.server.as_deref()).unwrap_or_default()
    }

    /// Opens another connection.
    ///
    /// # Errors
    /// Fails if the server cannot be reached.
    pub(super) async fn connect(&self) -> Result<Client, CliError> {
        let mut builder = Client::builder(self.server()).give_up_after(RECONNECT_FOR);
        if let Some(token) = token_of_environment() {
            builder = builder.token(token);
        }
        builder.connect().await.map_err(|e| translate(self.server(), &e))
    }

    /// Begins a benchmark phase that processes `jobs` jobs. `name` identifies the phase in the JSON report,
    /// and `text` is its human-readable description.
    pub(super) fn begin(&self, name: &'static str, text: String, jobs: u64) -> Phase {
        *self.meter.phase.lock().unwrap_or_else(PoisonError::into_inner) = name;
        let bar = self.out.bar(Some(jobs), "{msg:<44} {bar:24} {human_pos}/{human_len} {per_sec}");
        bar.set_message(text.clone());
        let (server, client) = (self.server_cpu(), cpu_seconds(std::process::id()));
        Phase { name, text, bar, at: Instant::now(), server, client }
    }

    fn server_cpu(&self) -> Option<f64> {
        self.own.as_ref().and_then(|own| cpu_seconds(own.pid()))
    }

    /// Ends a phase and returns its measurements.
    pub(super) fn end(&self, phase: Phase, jobs: u64) -> Measured {
        let elapsed = phase.at.elapsed();
        phase.bar.finish_and_clear();
        let cores = |before: Option<f64>, after: Option<f64>| {
            Some((after? - before?).max(0.0) / elapsed.as_secs_f64().max(1e-9))
        };
        let memory = self.own.as_ref().and_then(|own| memory(own.pid()));
        Measured {
            name: phase.name,
            phase: phase.text,
            jobs,
            elapsed,
            latency_of: "",
            latencies: None,
            server_cores: cores(phase.server, self.server_cpu()),
            client_cores: cores(phase.client, cpu_seconds(std::process::id())),
            server_rss: memory.map(|memory| memory.resident),
            server_rss_peak: memory.map(|memory| memory.peak),
            disk: self.own.as_ref().map(|own| disk_bytes(own.dir())),
            details: Vec::new(),
        }
    }

    /// Returns the number of handler calls that have finished so far.
    pub(super) fn runs(&self) -> u64 {
        self.meter.runs.load(Ordering::Relaxed)
    }

    /// Waits until `runs` handler calls have finished in total, or until `time_limit` has passed.
    ///
    /// # Errors
    /// Fails if no handler finishes for a minute.
    pub(super) async fn until(
        &self,
        runs: u64,
        time_limit: Option<Duration>,
        bar: &ProgressBar,
    ) -> Result<(), CliError> {
        self.meter.target.store(runs, Ordering::Relaxed);
        let begun = Instant::now();
        let (base, mut seen, mut moved) = (self.runs(), self.runs(), Instant::now());
        loop {
            let now = self.runs();
            bar.set_position(now.saturating_sub(base));
            if now >= runs || time_limit.is_some_and(|time_limit| begun.elapsed() >= time_limit) {
                return Ok(());
            }
            if now != seen {
                (seen, moved) = (now, Instant::now());
            }
            if moved.elapsed() > STALL_TIMEOUT {
                let missing = runs - now;
                return Err(CliError::failure(format!(
                    "bench: no job has run for a minute, although {missing} jobs remain; check their \
                     state with `windlass queue list`"
                )));
            }
            // Wake up when enough handler calls have finished, or when the next poll is due.
            let _ = tokio::time::timeout(POLL_INTERVAL, self.meter.reached.notified()).await;
        }
    }
}
