//! Runs scripted jobs in separate worker processes, which tests can kill and suspend.
//!
//! Each process is this package's `soak` binary with the `worker` subcommand. Cargo builds it before any test
//! of the package.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use windlass_worker::Worker;

use crate::history::Recorder;
use crate::process::Process;
use crate::script;

/// Timeout for the graceful shutdown of a worker.
const STOP_MAX: Duration = Duration::from_secs(40);

/// The configuration of a worker process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WorkerPlan {
    /// The address of the server.
    pub server: String,
    /// The directory of the history.
    pub history: PathBuf,
    /// The worker's name, both in the history and on the server.
    pub name: String,
    /// The queues that the worker fetches from.
    pub queues: Vec<String>,
    /// The number of jobs that the worker runs at once.
    pub concurrency: u32,
    /// Whether the worker takes part in gossip-based failure detection.
    pub gossip: bool,
}

/// A worker process that is killed on drop.
#[derive(Debug)]
pub struct WorkerProcess {
    program: PathBuf,
    process: Process,
    plan: WorkerPlan,
    recorder: Recorder,
    stopped: bool,
}

impl WorkerProcess {
    /// Starts a worker process.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn start(plan: WorkerPlan, recorder: &Recorder) -> Result<WorkerProcess> {
        WorkerProcess::of(&program()?, plan, recorder)
    }

    /// Starts a worker process from `program`, which may be the binary of another version.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn of(program: &Path, plan: WorkerPlan, recorder: &Recorder) -> Result<WorkerProcess> {
        recorder.nemesis(&plan.name, "start");
        let mut command = Command::new(program);
        command.arg("worker").arg(serde_json::to_string(&plan)?).stdin(Stdio::null());
        let process = Process::spawn(&mut command)?;
        let (program, recorder) = (program.to_owned(), recorder.clone());
        Ok(WorkerProcess { program, process, plan, recorder, stopped: false })
    }

    /// Returns the worker's name.
    pub fn name(&self) -> &str {
        &self.plan.name
    }

    /// Returns the worker's process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Kills the worker with SIGKILL.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn kill(&mut self) -> Result<()> {
        self.recorder.nemesis(&self.plan.name, "kill");
        self.process.kill()
    }

    /// Suspends the worker with SIGSTOP.
    ///
    /// # Errors
    /// Fails if the process no longer exists.
    pub fn halt(&mut self) -> Result<()> {
        self.recorder.nemesis(&self.plan.name, "stop");
        self.stopped = true;
        self.process.signal(Signal::STOP)
    }

    /// Resumes the worker with SIGCONT.
    ///
    /// # Errors
    /// Fails if the process no longer exists.
    pub fn resume(&mut self) -> Result<()> {
        self.recorder.nemesis(&self.plan.name, "cont");
        self.stopped = false;
        self.process.signal(Signal::CONT)
    }

    /// Sends SIGTERM and waits for the worker to shut down.
    ///
    /// # Errors
    /// Fails if the worker does not exit in time or exits with an error.
    pub fn stop(&mut self) -> Result<()> {
        if self.stopped {
            self.resume()?;
        }
        self.recorder.nemesis(&self.plan.name, "term");
        self.process.signal(Signal::TERM)?;
        let status = self.process.wait(STOP_MAX)?;
        ensure!(status.success(), "{} exited with {status}", self.plan.name);
        Ok(())
    }

    /// Starts a new process with the same configuration.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn restart(&mut self) -> Result<()> {
        *self = WorkerProcess::of(&self.program.clone(), self.plan.clone(), &self.recorder.clone())?;
        Ok(())
    }
}

/// Returns the path of the binary that worker processes run.
fn program() -> Result<PathBuf> {
    let own = std::env::current_exe()?;
    if own.file_name().is_some_and(|name| name.to_string_lossy().starts_with("soak")) {
        // Use `/proc/self/exe` instead of the binary's path, because a concurrent build may have replaced the
        // file.
        return Ok(PathBuf::from("/proc/self/exe"));
    }
    let profile = own.ancestors().nth(2).context("the test binary is not in target/<profile>/deps")?;
    let program = profile.join("soak");
    ensure!(program.exists(), "{} is not built: cargo build -p windlass-tests --bin soak", program.display());
    Ok(program)
}

/// The main function of a worker process. Runs scripted jobs until it receives a signal to stop.
///
/// # Errors
/// Fails if `plan` cannot be parsed or the worker fails.
pub fn worker_main(plan: &str) -> Result<()> {
    // Exit with the parent, so that a killed test leaves no workers behind.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // Scripted jobs panic on purpose, so do not print panics.
    std::panic::set_hook(Box::new(|_| {}));
    let plan: WorkerPlan = serde_json::from_str(plan).context("invalid worker plan")?;
    let recorder = Recorder::join(Path::new(&plan.history), &plan.name)?;
    let events = recorder.clone();
    let worker = Worker::builder(plan.server)
        .name(plan.name)
        .queues(plan.queues)
        .concurrency(plan.concurrency)
        .gossip(plan.gossip)
        .stop_deadline(Duration::from_secs(10))
        .cancel_grace(Duration::from_millis(100))
        .on_event(move |event| events.connection(event))
        .state(recorder)
        .handle(script::KIND, script::run)
        .build();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(worker.run())?;
    Ok(())
}
