//! Runs the connection of a client or a worker.
//!
//! A client's connection is a task. A worker's connection has its own thread and runtime for the socket,
//! heartbeats and gossip, so that handlers cannot delay them. It runs as a task instead if the application
//! passes a runtime to `connect_on`, and in simulations, which are single-threaded. A worker with several
//! namespaces has a connection to each, and all of them share that thread or task.

mod alarm;
pub(crate) mod connection_loop;
mod credit_pool;
mod health;
mod heartbeat;
mod jobs;
mod leases;
mod prefetch;
mod spare;
mod watchdog;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tracing::Instrument;
use windlass_protocol::requests::ops::Call;
use windlass_protocol::requests::{RetryAdvice, Subscribe};

use crate::client::Client;
use crate::error::Error;
use crate::log;
use crate::transport::ServerRoute;
use crate::worker::WorkerSettings;
use connection_loop::{CallInbox, ConnectionLoop};
use credit_pool::CreditShare;
use health::Health;
use jobs::{WorkerJobs, WorkerParts};

/// Delay before a failed subscription or declaration is retried.
const CALL_AGAIN: Duration = Duration::from_secs(1);
/// Capacity of a control channel. At most two commands are ever sent: `Stop` and `StopNow`.
pub(crate) const CONTROL_CAPACITY: usize = 4;

/// One or all connections of a worker.
type Running = BoxFuture<'static, Result<(), Error>>;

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
    let port = settings.probe.as_deref().map(health::bind).transpose()?;
    let (members, inboxes): (Vec<_>, Vec<_>) = settings.targets.iter().map(|_| Client::of_worker()).unzip();
    for member in &members {
        for wanted in settings.subscriptions.clone() {
            app.spawn(subscribe(member.clone(), wanted));
        }
    }
    settings.failure_hooks.declare(&settings.subscription, &members, &app);
    let parts = WorkerParts {
        client: Client::of_members(&settings.targets, members.clone()).with_hooks(&settings.hooks),
        health: members.iter().map(|_| Health::default()).collect(),
        slots: settings.slots(&app),
        settings: Arc::new(settings),
        app,
    };
    let connections = run_worker(&parts, inboxes, commands);
    let running = async move {
        let mut reports = health::start(&parts.settings, parts.health, members, port);
        let result = connections.await;
        // The application may expect the port and its state to be free once the worker has ended.
        reports.shutdown().await;
        drop(parts.settings);
        // The receiver is gone if the worker's future was dropped.
        let _ = ended.send(result);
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
    while let Some(outcome) = call_until_final(&client, wanted.clone()).await {
        match (outcome, wanted.expires_ms) {
            (Ok(_), Some(expires_ms)) => tokio::time::sleep(Duration::from_millis(expires_ms / 4)).await,
            (Ok(_), None) => return,
            (Err(error), _) => {
                let queue = &wanted.queue;
                return log::error!(%queue, %error, "the queue could not subscribe to its topics");
            }
        }
    }
}

/// Repeats a call until it succeeds or fails for good. Returns `None` if the worker has ended.
pub(crate) async fn call_until_final<C: Call + Clone>(
    client: &Client,
    call: C,
) -> Option<Result<C::Output, Error>> {
    loop {
        match client.call(call.clone()).await {
            Err(Error::Closed | Error::RuntimeEnded) => return None,
            Err(Error::BufferFull { .. }) => {}
            Err(error) if error.retry() != RetryAdvice::Never => {}
            outcome => return Some(outcome),
        }
        tokio::time::sleep(CALL_AGAIN).await;
    }
}

/// Creates the connection to each namespace, which receives the commands with the same index.
fn connections_of(
    parts: &WorkerParts,
    inboxes: Vec<CallInbox>,
    commands: Vec<mpsc::Receiver<Control>>,
) -> Vec<Running> {
    let (settings, count) = (&parts.settings, commands.len());
    let mut shares =
        (count > 1).then(|| CreditShare::pool(settings.concurrency, count)).into_iter().flatten();
    let mut connections = Vec::with_capacity(count);
    for ((target, inbox), commands) in settings.targets.iter().zip(inboxes).zip(commands) {
        let jobs = WorkerJobs::new(parts, commands, shares.next(), connections.len());
        let route = ServerRoute::new(target, Some(settings.hello()), &settings.platform);
        let span = route.span();
        let connection = ConnectionLoop::new(route, inbox, Some(jobs), settings.events.clone());
        connections.push(connection.run(None).instrument(span).boxed());
    }
    connections
}

/// Creates the connections of a worker, and returns the future that runs them.
fn run_worker(parts: &WorkerParts, inboxes: Vec<CallInbox>, commands: mpsc::Receiver<Control>) -> Running {
    if inboxes.len() == 1 {
        return connections_of(parts, inboxes, vec![commands]).remove(0);
    }
    let (controls, own_commands) = inboxes.iter().map(|_| mpsc::channel(CONTROL_CAPACITY)).unzip();
    run_together(connections_of(parts, inboxes, own_commands), controls, commands).boxed()
}

/// Runs several connections until all have ended, and passes each command to all of them. If a server rejects
/// one connection, the others stop gracefully, so that no namespace is left unserved without an error.
async fn run_together(
    connections: Vec<Running>,
    mut controls: Vec<mpsc::Sender<Control>>,
    mut commands: mpsc::Receiver<Control>,
) -> Result<(), Error> {
    let mut connections: FuturesUnordered<Running> = connections.into_iter().collect();
    let (mut result, mut is_stopping) = (Ok(()), false);
    loop {
        let command = tokio::select! {
            biased;
            command = commands.recv(), if !controls.is_empty() => command.unwrap_or(Control::StopNow),
            ended = connections.next() => match ended {
                None => return result,
                Some(Ok(())) => continue,
                Some(Err(error)) => {
                    result = result.and(Err(error));
                    Control::Stop
                }
            },
        };
        if command == Control::StopNow {
            // A closed channel stops a connection immediately.
            controls.clear();
        } else if !std::mem::replace(&mut is_stopping, true) {
            // Sending fails only if that connection has already ended.
            controls.iter().for_each(|control| _ = control.try_send(Control::Stop));
        }
    }
}
