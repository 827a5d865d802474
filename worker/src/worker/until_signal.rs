//! Runs a worker until a signal arrives. A thread of its own waits for the signals, so that they also stop a
//! worker whose runtime is blocked.

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tracing::instrument::WithSubscriber;
use windlass_core::id::WorkerId;

use super::running::logged;
use super::signals::Signals;
use super::{RunningWorker, WorkerSettings};
use crate::connection::Control;
use crate::error::Error;

pub(super) async fn run(id: WorkerId, settings: WorkerSettings) -> Result<(), Error> {
    let setup = |error: &dyn std::fmt::Display| Error::Setup(format!("cannot wait for signals: {error}"));
    let app = logged(Handle::try_current().map_err(|error| setup(&error)))?;
    let (mut ended, end) = oneshot::channel();
    let supervised = supervise(id, settings, app).with_current_subscriber();
    let wait = move || {
        let result = Builder::new_current_thread().enable_all().build().map(|runtime| {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    // The caller has dropped its future, which stops the worker immediately.
                    () = ended.closed() => Ok(()),
                    result = supervised => result,
                }
            })
        });
        let _ = ended.send(result.unwrap_or_else(|error| logged(Err(setup(&error)))));
    };
    logged(
        std::thread::Builder::new()
            .name("windlass-signals".to_owned())
            .spawn(wait)
            .map_err(|error| setup(&error)),
    )?;
    end.await.unwrap_or_else(|error| Err(setup(&error)))
}

async fn supervise(id: WorkerId, settings: WorkerSettings, app: Handle) -> Result<(), Error> {
    // Install the signal handlers before the first job, so that no signal is missed.
    let mut signals = Signals::listen()?;
    let mut running = {
        let _app = app.enter();
        RunningWorker::start(id, Ok(settings))?
    };
    tokio::select! {
        biased;
        ended = running.ended() => return ended,
        name = signals.next() => {
            tracing::info!(signal = name, "the worker is stopping; running jobs may finish");
        }
    }
    running.send_command(Control::Stop).await;
    tokio::select! {
        biased;
        ended = running.ended() => return ended,
        name = signals.next() => tracing::warn!(
            signal = name,
            "the worker is stopping immediately; running jobs are returned to the queue"
        ),
    }
    running.stop_now().await
}
