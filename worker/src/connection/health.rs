//! Reports the state of a worker to probes, and a blocked runtime to the server.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use windlass_protocol::requests::ops::AnnounceBlock;
use windlass_protocol::requests::worker_to_text;

use crate::client::Client;
use crate::error::Error;
use crate::log;
use crate::mutex::Mutex;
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

/// A port for probes. The workers of a process that have the same address share it.
pub(super) struct Port {
    listener: std::net::TcpListener,
    workers: Mutex<Vec<Weak<[Health]>>>,
}

impl Port {
    fn workers(&self) -> Vec<Arc<[Health]>> {
        let mut workers = self.workers.lock();
        workers.retain(|health| health.strong_count() > 0);
        workers.iter().filter_map(Weak::upgrade).collect()
    }
}

pub(super) fn bind(address: &str) -> Result<Arc<Port>, Error> {
    static PORTS: Mutex<BTreeMap<String, Weak<Port>>> = Mutex::new(BTreeMap::new());
    let mut ports = PORTS.lock();
    if let Some(port) = ports.get(address).and_then(Weak::upgrade) {
        return Ok(port);
    }
    let listener = std::net::TcpListener::bind(address).and_then(|it| it.set_nonblocking(true).map(|()| it));
    let listener = listener.map_err(|error| {
        Error::Setup(format!("cannot serve probes at {address:?}: {error}; give a free HOST:PORT"))
    })?;
    let port = Arc::new(Port { listener, workers: Mutex::default() });
    ports.insert(address.to_owned(), Arc::downgrade(&port));
    Ok(port)
}

/// Starts the tasks on the runtime of the connections, so that they are silent if that is blocked.
pub(super) fn start(
    settings: &WorkerSettings,
    health: Arc<[Health]>,
    members: Vec<Client>,
    port: Option<Arc<Port>>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for member in members.into_iter().filter(|_| settings.has_own_thread()) {
        let (health, call) = (Arc::clone(&health), AnnounceBlock { worker: worker_to_text(settings.id) });
        tasks.spawn(async move {
            loop {
                sleep(ANNOUNCE_INTERVAL).await;
                if is_blocked(&health) {
                    // This only changes the list of workers, so an error is ignored.
                    let _ = timeout(ANNOUNCE_INTERVAL, member.call(call.clone())).await;
                }
            }
        });
    }
    if let Some(port) = port {
        match port.listener.try_clone().and_then(TcpListener::from_std) {
            Ok(listener) => _ = tasks.spawn(serve(listener, port, health)),
            Err(error) => log::error!(%error, "cannot serve probes"),
        }
    }
    tasks
}

fn is_blocked(health: &[Health]) -> bool {
    health.iter().any(|it| it.is_blocked.load(Ordering::Relaxed))
}

async fn serve(listener: TcpListener, port: Arc<Port>, health: Arc<[Health]>) {
    port.workers.lock().push(Arc::downgrade(&health));
    let mut probes = JoinSet::new();
    loop {
        if probes.len() == PROBES_MAX {
            probes.join_next().await;
        }
        match listener.accept().await {
            Ok((stream, _)) => _ = probes.spawn(timeout(PROBE_TIMEOUT, respond(stream, Arc::clone(&port)))),
            // The process may have run out of file descriptors.
            Err(_) => sleep(PROBE_TIMEOUT).await,
        }
    }
}

async fn respond(mut stream: TcpStream, port: Arc<Port>) -> std::io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    // Closing with unread headers would reset the connection.
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let workers = port.workers();
    let is_ready = workers.iter().all(|health| health.iter().any(|it| it.takes_jobs.load(Ordering::Relaxed)));
    let (status, text) = match request.split([' ', '?']).nth(1) {
        Some("/healthz" | "/readyz") if workers.iter().any(|health| is_blocked(health)) => {
            ("503 Service Unavailable", "blocked")
        }
        Some("/readyz") if !is_ready => ("503 Service Unavailable", "not ready"),
        Some("/healthz" | "/readyz") => ("200 OK", "ok"),
        _ => ("404 Not Found", "use /healthz or /readyz"),
    };
    stream
        .write_all(format!("HTTP/1.0 {status}\r\nContent-Type: text/plain\r\n\r\n{text}\n").as_bytes())
        .await
}
