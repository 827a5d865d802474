//! Runs the connection of a client or a worker.
//!
//! A client's connection is a task. A worker's connection has its own thread and runtime for the socket,
//! heartbeats and gossip, so that handlers cannot delay them. It runs as a task instead if the application
//! passes a runtime to `connect_on`, and in simulations, which are single-threaded.

mod alarm;
pub(crate) mod connection_loop;
mod heartbeat;
mod jobs;
mod leases;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use windlass_core::requests::{ErrorCode, Request, Subscribe};

use crate::client::Client;
use crate::error::Error;
use crate::transport::{ServerRoute, hello};
use crate::worker::WorkerSettings;
use connection_loop::ConnectionLoop;
use jobs::WorkerJobs;

/// Delay before a failed topic subscription is retried.
const SUBSCRIBE_AGAIN: Duration = Duration::from_secs(1);

/// A command from the application to a worker's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Control {
    /// Accept no new jobs, let running jobs finish until the stop deadline, release the rest, and disconnect.
    Stop,
    /// Release all running jobs and disconnect.
    StopNow,
}

/// Starts a worker's connection, which sends its result to `ended` when it exits. Handlers run on the current
/// runtime.
pub(crate) fn start(
    settings: WorkerSettings,
    commands: mpsc::Receiver<Control>,
    ended: oneshot::Sender<Result<(), Error>>,
) -> Result<(), Error> {
    let setup = |what: &str, e: std::io::Error| Error::Setup(format!("{what}: {e}"));
    let app = tokio::runtime::Handle::try_current()
        .map_err(|_| Error::Setup("it must be started inside a tokio runtime".to_owned()))?;
    let shared = settings.connect_on.clone();
    let shared = shared.or_else(|| settings.platform.is_simulated().then(|| app.clone()));
    let connection = connection_of(settings, app, commands);
    let running = async move {
        // The receiver is gone if the worker's future was dropped.
        let _ = ended.send(connection.run(None).await);
    };
    if let Some(shared) = shared {
        shared.spawn(running);
        return Ok(());
    }
    let own = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| setup("the connection's runtime cannot be created", e))?;
    std::thread::Builder::new()
        .name("windlass-link".to_owned())
        .spawn(move || own.block_on(running))
        .map_err(|e| setup("the connection's thread cannot be started", e))?;
    Ok(())
}

/// Subscribes one of the worker's queues to its topics, and renews the subscription periodically if it has an
/// expiry. Messages are lost without the subscription, so transient errors are retried for as long as the
/// worker runs.
async fn subscribe(client: Client, wanted: Subscribe) {
    loop {
        let pause = match client.ask::<u64>(Request::Subscribe(wanted.clone()), "subscribe").await {
            Ok(_) => match wanted.expires_ms {
                Some(expires_ms) => Duration::from_millis(expires_ms / 4),
                None => return,
            },
            Err(Error::Closed | Error::RuntimeEnded) => return,
            Err(Error::Unreachable { .. } | Error::BufferFull { .. }) => SUBSCRIBE_AGAIN,
            Err(error) if error.code().is_some_and(ErrorCode::is_retryable) => SUBSCRIBE_AGAIN,
            Err(error) => {
                let queue = &wanted.queue;
                return tracing::error!(%queue, %error, "the queue could not subscribe to its topics");
            }
        };
        tokio::time::sleep(pause).await;
    }
}

fn connection_of(
    settings: WorkerSettings,
    app: tokio::runtime::Handle,
    commands: mpsc::Receiver<Control>,
) -> ConnectionLoop {
    let settings = Arc::new(settings);
    let platform = settings.platform.clone();
    let hello = hello(settings.token.clone(), Some(settings.hello()));
    let route = Arc::new(ServerRoute { addresses: Arc::clone(&settings.addresses), hello, platform });
    let (client, inbox) = Client::of_worker();
    for wanted in settings.subscriptions.clone() {
        app.spawn(subscribe(client.clone(), wanted));
    }
    let (events, client) = (settings.events.clone(), client.with_hooks(&settings.hooks));
    let jobs = WorkerJobs::new(settings, app, client, commands);
    ConnectionLoop::new(route, inbox, Some(jobs), events)
}
