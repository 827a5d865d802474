//! The application's handle to a worker that has started.

use tokio::sync::{mpsc, oneshot};
use windlass_protocol::id::WorkerId;

use super::WorkerSettings;
use crate::connection::{self, CONTROL_CAPACITY, Control};
use crate::error::Error;
use crate::log;

/// A handle to a running worker, returned by [`Worker::start`](super::Worker::start). Dropping it stops the
/// worker immediately and returns all running jobs to the queue.
#[derive(Debug)]
#[must_use = "dropping the handle stops the worker immediately"]
pub struct RunningWorker {
    id: WorkerId,
    /// Dropping this sender has the same effect as sending [`Control::StopNow`].
    control: mpsc::Sender<Control>,
    end: oneshot::Receiver<Result<(), Error>>,
}

impl RunningWorker {
    pub(super) fn start(
        id: WorkerId,
        settings: Result<WorkerSettings, Error>,
    ) -> Result<RunningWorker, Error> {
        crate::log::worker_starts();
        let (control, commands) = mpsc::channel(CONTROL_CAPACITY);
        let (ended, end) = oneshot::channel();
        logged(settings.and_then(|settings| connection::start(settings, commands, ended)))?;
        Ok(RunningWorker { id, control, end })
    }

    /// Returns the id that identifies this worker to the server.
    pub fn id(&self) -> WorkerId {
        self.id
    }

    /// Shuts the worker down gracefully, and waits until the server has recorded all outcomes.
    ///
    /// The worker stops taking new jobs, and lets running jobs finish until the
    /// [stop deadline](super::WorkerBuilder::stop_deadline). Unfinished jobs are returned to the queue
    /// without using an attempt.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] if the server had already rejected the worker.
    pub async fn stop(mut self) -> Result<(), Error> {
        self.send_command(Control::Stop).await;
        self.ended().await
    }

    /// Stops the worker immediately and returns all running jobs to the queue. It waits at most two seconds
    /// for the server to confirm this.
    ///
    /// # Errors
    /// See [`RunningWorker::stop`].
    pub async fn stop_now(mut self) -> Result<(), Error> {
        self.send_command(Control::StopNow).await;
        self.ended().await
    }

    /// Waits until the worker exits on its own, which happens only if the server rejects it. Once this method
    /// has returned, further calls return `Ok` immediately. It is cancel safe.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] if the server rejected the worker. Only the first call that completes
    /// returns the error.
    pub async fn ended(&mut self) -> Result<(), Error> {
        if self.end.is_terminated() {
            return Ok(());
        }
        let gone = |_| {
            Err(Error::Setup("the connection's thread exited without a result; this is a bug".to_owned()))
        };
        logged((&mut self.end).await.unwrap_or_else(gone))
    }

    pub(super) async fn send_command(&self, command: Control) {
        // Sending fails only if the connection has already exited.
        let _ = self.control.send(command).await;
    }
}

/// Logs the error in `result`, because applications rarely check the result of a spawned worker.
pub(super) fn logged<T>(result: Result<T, Error>) -> Result<T, Error> {
    result.inspect_err(|error| log::error!(%error, "the worker cannot run"))
}
