//! Runs a server and workers as real processes and records their history. The fault injection tests and the
//! soak test are built on this module.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use windlass_core::job::JobState;
use windlass_scheduler::fault;
use windlass_worker::{Client, Job, Schedule};

use crate::check::{self, Options, Report};
use crate::dump::Dump;
use crate::fleet::{WorkerPlan, WorkerProcess};
use crate::history::{Kind, Recorder, Verb};
use crate::process::{Server, Setting};
use crate::script::{KIND, Work};

/// The interval for polling the job counts while the queues drain.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The queue for jobs that schedules create.
pub const TICKS: &str = "ticks";

/// The configuration of a [`TestBed`].
#[derive(Debug, Clone)]
pub struct TestBedConfig {
    /// The queues that the load uses.
    pub queues: Vec<String>,
    /// The number of worker processes.
    pub workers: usize,
    /// The number of jobs that each worker runs at once.
    pub concurrency: u32,
    /// The lease duration in milliseconds. The heartbeat interval is an eighth of it.
    pub lease_ms: u64,
    /// The server's data directory. `None` uses a temporary directory.
    pub data_dir: Option<PathBuf>,
    /// The number of files over which the history is split.
    pub parts: usize,
}

impl Default for TestBedConfig {
    fn default() -> TestBedConfig {
        let queues = vec!["default".to_owned()];
        TestBedConfig { queues, workers: 2, concurrency: 32, lease_ms: 8_000, data_dir: None, parts: 1 }
    }
}

/// A server and its workers, with a recorded history.
#[derive(Debug)]
pub struct TestBed {
    /// The worker processes. This field comes first so that they are dropped before the server.
    pub workers: Vec<WorkerProcess>,
    /// The server.
    pub server: Server,
    /// Appends events to the history.
    pub recorder: Recorder,
    history: tempfile::TempDir,
    data: tempfile::TempDir,
    plan: TestBedConfig,
    /// The number of processes killed so far.
    pub kills: usize,
}

impl TestBed {
    /// Starts the server and the workers.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn start(plan: TestBedConfig) -> Result<TestBed> {
        let history = tempfile::Builder::new().prefix("windlass-history-").tempdir()?;
        let data = tempfile::tempdir()?;
        let recorder = Recorder::create(history.path(), "test", plan.parts)?;
        let lease = format!("{}ms", plan.lease_ms);
        let heartbeat = format!("{}ms", (plan.lease_ms / 8).max(50));
        let dir = plan.data_dir.clone().unwrap_or_else(|| data.path().join("data"));
        let extra = ["--lease", &lease, "--heartbeat", &heartbeat];
        let server = Server::start_in(Setting::default(), &dir, &extra)?;
        recorder.nemesis("server", "start");
        let mut bed = TestBed { workers: Vec::new(), server, recorder, history, data, plan, kills: 0 };
        for _ in 0..bed.plan.workers {
            bed.add_worker()?;
        }
        Ok(bed)
    }

    /// Starts one more worker.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn add_worker(&mut self) -> Result<()> {
        let mut queues = self.plan.queues.clone();
        queues.push(TICKS.to_owned());
        let number = self.workers.len() + 1;
        let plan = WorkerPlan {
            server: self.server.address(),
            history: self.history.path().to_owned(),
            name: format!("worker-{number}"),
            queues,
            concurrency: self.plan.concurrency,
            // Disable gossip on every third worker, so that the server has only heartbeats to detect its
            // failure.
            gossip: !number.is_multiple_of(3),
        };
        self.workers.push(WorkerProcess::start(plan, &self.recorder)?);
        Ok(())
    }

    /// Returns the server's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.plan.data_dir.clone().unwrap_or_else(|| self.data.path().join("data"))
    }

    /// Returns the directory of the history.
    pub fn history_dir(&self) -> &Path {
        self.history.path()
    }

    /// Kills the server with SIGKILL and restarts it on the same addresses.
    ///
    /// # Errors
    /// Fails if the server does not start.
    pub fn kill_server(&mut self) -> Result<()> {
        self.recorder.nemesis("server", "kill");
        self.kills += 1;
        self.server.kill()?;
        self.restart_server()
    }

    /// Shuts the server down gracefully and restarts it.
    ///
    /// # Errors
    /// Fails if the server does not stop or start.
    pub fn cycle_server(&mut self) -> Result<()> {
        self.recorder.nemesis("server", "term");
        self.server.stop()?;
        self.restart_server()
    }

    /// Restarts the server after it has exited.
    ///
    /// # Errors
    /// Fails if the server does not start.
    pub fn restart_server(&mut self) -> Result<()> {
        self.server.restart()?;
        self.recorder.nemesis("server", "start");
        Ok(())
    }

    /// Kills the server and restarts it with these fault points armed. Returns `false` if a fault point
    /// killed the server before it was ready.
    ///
    /// # Errors
    /// Fails if the server does not start for a reason other than such a kill, for example because of an
    /// injected error.
    pub fn arm_server(&mut self, points: &str) -> Result<bool> {
        self.recorder.nemesis("server", "kill");
        self.kills += 1;
        self.server.kill()?;
        self.recorder.nemesis("server", &format!("fault {points}"));
        self.server.setting.env = vec![(fault::VARIABLE.to_owned(), points.to_owned())];
        let restarted = self.restart_server();
        self.server.setting.env.clear();
        match restarted {
            Err(error) if points.contains("=kill") && error.to_string().contains("SIGKILL") => {
                self.recorder.nemesis("server", "kill");
                self.kills += 1;
                Ok(false)
            }
            restarted => restarted.map(|()| true),
        }
    }

    /// Waits until an armed fault point makes the server exit. Returns the signal that killed it, if any.
    ///
    /// # Errors
    /// Fails if the server is still running after `limit`.
    pub async fn server_died(&mut self, limit: Duration) -> Result<Option<i32>> {
        use std::os::unix::process::ExitStatusExt as _;
        let end = Instant::now() + limit;
        while self.server.process().is_running()? {
            ensure!(Instant::now() < end, "the server did not reach the fault point within {limit:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.recorder.nemesis("server", "kill");
        self.kills += 1;
        Ok(self.server.process().wait(Duration::ZERO)?.signal())
    }

    /// Suspends the server with SIGSTOP for `time`.
    ///
    /// # Errors
    /// Fails if the server has exited.
    pub async fn pause_server(&mut self, time: Duration) -> Result<()> {
        self.recorder.nemesis("server", "stop");
        self.server.process().signal(Signal::STOP)?;
        tokio::time::sleep(time).await;
        self.recorder.nemesis("server", "cont");
        self.server.process().signal(Signal::CONT)
    }

    /// Kills a worker with SIGKILL and starts a new one with the same name.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn kill_worker(&mut self, index: usize) -> Result<()> {
        self.kills += 1;
        self.workers[index].kill()?;
        self.workers[index].restart()
    }

    /// Creates one schedule for each interval in `seconds`.
    ///
    /// # Errors
    /// Fails if the server refuses a schedule.
    pub async fn schedule(&self, client: &Client, seconds: &[u64]) -> Result<()> {
        for every in seconds {
            let work = Work::plain(TICKS);
            let payload = serde_json::to_value(&work.script)?;
            let name = format!("every-{every}s");
            let schedule =
                Schedule::every(&name, Duration::from_secs(*every), Job::new(KIND, &payload)?.queue(TICKS));
            client.put_schedule(schedule).await?;
            let mut event = self.recorder.event(Verb::Schedule, Kind::Ok);
            (event.schedule, event.every_ms) = (Some(name), Some(every * 1_000));
            self.recorder.record(&event);
        }
        Ok(())
    }

    /// Pauses all schedules and waits until every job has finished. The producers must already have stopped.
    ///
    /// # Errors
    /// Fails if a job has not finished within `limit`.
    pub async fn drain(&mut self, client: &Client, limit: Duration) -> Result<()> {
        let end = Instant::now() + limit;
        client.connected().await;
        for schedule in client.list_schedules().await? {
            client.pause_schedule(&schedule.spec.name).await?;
        }
        let mut idle_polls = 0;
        while idle_polls < 2 {
            let queues = client.list_queues().await.context("cannot list the queues")?;
            let open = |(state, count): (&JobState, &u64)| if state.is_final() { 0 } else { *count };
            let left: u64 = queues.iter().flat_map(|queue| queue.counts.iter()).map(open).sum();
            idle_polls = if left == 0 { idle_polls + 1 } else { 0 };
            ensure!(Instant::now() < end, "{left} jobs did not finish within {limit:?}: {queues:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Shuts the processes down and checks the history. All jobs must have finished.
    ///
    /// # Errors
    /// Fails with a message that lists the violations and their events. The history files are then kept.
    pub async fn check_history(mut self, client: &Client, options: Options) -> Result<Report> {
        let dump = Dump::take(client).await?;
        let mut ended = Ok(());
        for worker in &mut self.workers {
            ended = ended.and(worker.stop());
        }
        ended = ended.and(self.server.stop());
        let options =
            Options { lease_ms: self.plan.lease_ms, torn_max: options.torn_max + self.kills, ..options };
        let report = check::must_hold(self.history, dump, &options)?;
        ended.map(|()| report)
    }

    /// Keeps the history files without checking them, and returns their directory.
    pub fn keep_history(self) -> PathBuf {
        self.history.keep()
    }
}
