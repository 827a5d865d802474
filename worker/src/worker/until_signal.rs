//! Runs a worker until a signal arrives. A thread of its own waits for the signals, so that they also stop a
//! worker whose runtime is blocked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tracing::instrument::WithSubscriber;
use windlass_protocol::id::WorkerId;

use super::running::logged;
use super::signals::Signals;
use super::{RunningWorker, WorkerSettings};
use crate::connection::Control;
use crate::error::Error;
use crate::log;

/// A runtime that runs no task for this long counts as blocked.
const PROBE_WAIT: Duration = Duration::from_secs(1);
/// How long the application then has to exit by itself. A blocked runtime cannot shut down, and the process
/// would outlive the signal.
const EXIT_WAIT: Duration = Duration::from_secs(5);

pub(super) async fn run(id: WorkerId, settings: WorkerSettings) -> Result<(), Error> {
    let setup = |error: &dyn std::fmt::Display| Error::Setup(format!("cannot wait for signals: {error}"));
    let app = logged(Handle::try_current().map_err(|error| setup(&error)))?;
    let (mut ended, end) = oneshot::channel();
    let (has_signal, probed) = (Arc::new(AtomicBool::new(false)), app.clone());
    let supervised = supervise(id, settings, app, Arc::clone(&has_signal)).with_current_subscriber();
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
        // The probe comes first, because the application may block its runtime on purpose once `run` returns.
        let blocked = has_signal.load(Ordering::Relaxed).then(|| unanswered_probe(&probed)).flatten();
        let _ = ended.send(result.unwrap_or_else(|error| logged(Err(setup(&error)))));
        if blocked.is_some_and(|probe| probe.recv_timeout(EXIT_WAIT) == Err(RecvTimeoutError::Timeout)) {
            log::error!("the worker has stopped, but its runtime is still blocked; ending the process");
            std::process::exit(1);
        }
    };
    logged(
        std::thread::Builder::new()
            .name("windlass-signals".to_owned())
            .spawn(wait)
            .map_err(|error| setup(&error)),
    )?;
    end.await.unwrap_or_else(|error| Err(setup(&error)))
}

/// Spawns a task on the runtime. If that does not run in time, returns a receiver that learns when it does.
fn unanswered_probe(app: &Handle) -> Option<Receiver<()>> {
    let (answer, probe) = sync_channel(1);
    app.spawn(async move { answer.send(()) });
    (probe.recv_timeout(PROBE_WAIT) == Err(RecvTimeoutError::Timeout)).then_some(probe)
}

async fn supervise(
    id: WorkerId,
    settings: WorkerSettings,
    app: Handle,
    has_signal: Arc<AtomicBool>,
) -> Result<(), Error> {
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
    has_signal.store(true, Ordering::Relaxed);
    running.send_command(Control::Stop).await;
    tokio::select! {
        biased;
        ended = running.ended() => return ended,
        name = signals.next() => log::warning!(
            signal = name,
            "the worker is stopping immediately; running jobs are interrupted"
        ),
    }
    running.stop_now().await
}
