//! This module runs workers inside the current process.

use tokio::runtime::Builder;
use windlass_worker::{Error, Worker};

use super::connect::translate;
use super::error::CliError;

/// A running worker whose errors are [`CliError`]s. Dropping it without calling [`stop`](RunningWorker::stop)
/// returns its jobs to the server immediately.
pub struct RunningWorker {
    server: String,
    running: windlass_worker::RunningWorker,
}

/// Starts a worker on the current runtime.
///
/// # Errors
/// Fails if the worker's configuration is invalid.
pub fn start(server: &str, worker: Worker) -> Result<RunningWorker, CliError> {
    let running = worker.start().map_err(|error| failed(server, &error))?;
    Ok(RunningWorker { server: server.to_owned(), running })
}

impl RunningWorker {
    /// Waits until the worker exits without being stopped, which only happens after a fatal error.
    ///
    /// # Errors
    /// Returns the error that made the worker exit.
    pub async fn ended(&mut self) -> Result<(), CliError> {
        self.running.ended().await.map_err(|error| failed(&self.server, &error))
    }

    /// Stops fetching, waits for running jobs until the worker's stop deadline, and returns unfinished jobs
    /// to the server.
    ///
    /// # Errors
    /// Fails if the worker could not stop gracefully.
    pub async fn stop(self) -> Result<(), CliError> {
        self.running.stop().await.map_err(|error| failed(&self.server, &error))
    }
}

fn failed(server: &str, error: &Error) -> CliError {
    translate(server, error).about("worker")
}

/// Runs a command that starts workers, on a runtime with one thread per CPU.
///
/// # Errors
/// Returns the command's error, or fails if the runtime cannot be created.
pub fn block_on<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    block_on_runtime(&mut Builder::new_multi_thread(), work)
}

/// Runs a command that starts workers, on the runtime that `runtime` builds.
///
/// # Errors
/// Returns the command's error, or fails if the runtime cannot be created.
pub fn block_on_runtime<T>(
    runtime: &mut Builder,
    work: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let runtime = runtime.enable_all().build().map_err(|e| {
        CliError::failure(format!(
            "cannot start the async runtime: {e}; check the limits on threads and open files"
        ))
    })?;
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    // Kill any remaining shell commands. After an error, their handlers may not have been able to do so.
    super::shell::kill_all();
    result
}
