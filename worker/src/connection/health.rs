//! Reports the state of a worker to probes, and a blocked runtime to the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use windlass_core::requests::calls::AnnounceBlock;
use windlass_core::requests::worker_to_text;

use crate::client::Client;
use crate::error::Error;
use crate::log;
use crate::worker::WorkerSettings;

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBES_MAX: usize = 64;
const REQUEST_BYTES_MAX: u64 = 8 * 1024;

/// The state of one connection.
#[derive(Default)]
pub(super) struct Health {
    pub(super) is_blocked: AtomicBool,
    pub(super) takes_jobs: AtomicBool,
}

pub(super) fn bind(address: &str) -> Result<std::net::TcpListener, Error> {
    let bound =
        std::net::TcpListener::bind(address).and_then(|port| port.set_nonblocking(true).map(|()| port));
    bound.map_err(|error| {
        Error::Setup(format!("cannot serve probes at {address:?}: {error}; give a free HOST:PORT"))
    })
}

/// Starts the tasks on the runtime of the connections, so that they are silent if that is blocked.
pub(super) fn start(
    settings: &WorkerSettings,
    health: Arc<[Health]>,
    members: Vec<Client>,
    port: Option<std::net::TcpListener>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for member in members.into_iter().filter(|_| settings.has_own_thread()) {
        let (health, call) = (Arc::clone(&health), AnnounceBlock::new(worker_to_text(settings.id)));
        tasks.spawn(async move {
            loop {
                sleep(ANNOUNCE_INTERVAL).await;
                if is_blocked(&health) {
                    // This only changes the list of workers, and an older server refuses it.
                    let _ = timeout(ANNOUNCE_INTERVAL, member.invoke(call.clone())).await;
                }
            }
        });
    }
    match port.map(TcpListener::from_std) {
        Some(Ok(port)) => _ = tasks.spawn(serve(port, health)),
        Some(Err(error)) => log::error!(%error, "cannot serve probes"),
        None => {}
    }
    tasks
}

fn is_blocked(health: &[Health]) -> bool {
    health.iter().any(|it| it.is_blocked.load(Ordering::Relaxed))
}

async fn serve(port: TcpListener, health: Arc<[Health]>) {
    let mut probes = JoinSet::new();
    loop {
        if probes.len() == PROBES_MAX {
            probes.join_next().await;
        }
        match port.accept().await {
            Ok((stream, _)) => _ = probes.spawn(timeout(PROBE_TIMEOUT, respond(stream, Arc::clone(&health)))),
            // The process may have run out of file descriptors.
            Err(_) => sleep(PROBE_TIMEOUT).await,
        }
    }
}

async fn respond(mut stream: TcpStream, health: Arc<[Health]>) -> std::io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    // Closing with unread headers would reset the connection.
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let is_ready = health.iter().any(|it| it.takes_jobs.load(Ordering::Relaxed));
    let (status, text) = match request.split([' ', '?']).nth(1) {
        Some("/healthz" | "/readyz") if is_blocked(&health) => ("503 Service Unavailable", "blocked"),
        Some("/readyz") if !is_ready => ("503 Service Unavailable", "not ready"),
        Some("/healthz" | "/readyz") => ("200 OK", "ok"),
        _ => ("404 Not Found", "use /healthz or /readyz"),
    };
    stream
        .write_all(format!("HTTP/1.0 {status}\r\nContent-Type: text/plain\r\n\r\n{text}\n").as_bytes())
        .await
}
