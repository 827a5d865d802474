//! Serves the dashboard and the HTTP API with actix-web, on dedicated threads. This module accepts the
//! connections instead of leaving that to actix-web, so that certificate renewal, PROXY headers and limits
//! work as on the other ports.
//!
//! These limits apply before a request is parsed:
//! - The node sets the number of connections per thread. Waiting requests may use only a part of them.
//! - Each thread runs at most [`HANDSHAKES_MAX`] TLS handshakes, with a timeout of
//!   [`limits::HANDSHAKE_MS_MAX`] each.
//! - A request header must arrive within [`HEAD_TIME`], and may have up to 128 KiB and 96 fields.
//! - The `watchdog` closes stalled connections, and idle ones when the port is nearly full.

mod upgrade;
mod watchdog;
mod watched;

use std::cell::RefCell;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::error::DispatchError;
use actix_http::{HttpService, KeepAlive, Protocol};
use actix_server::{GracefulShutdownSignal, Server, ServerHandle};
use actix_service::{
    IntoServiceFactory as _, Service as _, ServiceFactoryExt as _, apply_fn_factory, fn_service, map_config,
};
use actix_web::App;
use actix_web::dev::{AppConfig, Extensions};
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::Abortable;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{timeout, timeout_at};
use tokio_util::task::TaskTracker;
use windlass_broker::listener::{
    LogLimiter, PeerOrigin, ProxyHeaders, Stream, Tls, close_with, is_gone, read_origin, set_socket_options,
};
use windlass_broker::support::task;
use windlass_core::limits;
use windlass_dashboard::{ConnectionOrigin, Gateway, Hangup};

pub(crate) use self::upgrade::{Upgraded, Upgrades};
use self::watchdog::Watchdog;
use self::watched::Watched;

/// Number of threads that serve HTTP.
pub(crate) const HTTP_THREADS: usize = 2;

/// How long requests in progress may take to finish when the node stops, in seconds.
const SHUTDOWN_S: u64 = 5;
/// Timeout for stopping the threads immediately.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for receiving the header of a request.
const HEAD_TIME: Duration = Duration::from_secs(10);
/// How long a connection may be idle between two requests. A load balancer responds with 502 if the server
/// closes first, and that of Google Cloud keeps its connections for 600 s.
const KEEP_ALIVE: Duration = Duration::from_secs(620);
/// How long a client may take to close the connection after the last response.
const DISCONNECT_TIME: Duration = Duration::from_secs(1);
/// Maximum number of concurrent TLS handshakes per thread. Each may need 64 KiB. Further connections wait,
/// and the wait counts towards their handshake timeout.
const HANDSHAKES_MAX: usize = 256;
/// The response to a client that connects to a TLS port without TLS.
const TLS_REQUIRED: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\nContent-Length: 36\r\n\r\n\
                      this port speaks TLS: use https://\r\n";

/// The HTTP port.
pub(crate) struct HttpPort {
    pub(crate) listener: TcpListener,
    pub(crate) tls: Option<Tls>,
    /// Verifies PROXY headers. With `None`, no such headers are accepted.
    pub(crate) proxy_headers: Option<ProxyHeaders>,
    pub(crate) upgrades: Upgrades,
}

/// A handle to the threads that serve HTTP.
pub(crate) struct HttpServer {
    handle: ServerHandle,
    stopping: GracefulShutdownSignal,
    connections: TaskTracker,
}

impl HttpServer {
    /// Stops accepting connections, and waits for the requests in flight.
    pub(crate) async fn finish(&self) {
        let stopped = self.handle.stop(true);
        self.stopping.notified().await;
        self.connections.close();
        // actix checks only once a second whether its connections have ended.
        tokio::select! {
            () = stopped => {}
            () = self.connections.wait() => {}
        }
    }

    /// Closes the remaining connections.
    pub(crate) async fn kill(&self) {
        if !(self.connections.is_closed() && self.connections.is_empty()) {
            let _ = timeout(KILL_TIMEOUT, self.handle.stop(false)).await;
        }
    }
}

/// Serves `gateway` on the given port, with at most `connections` connections per thread.
///
/// # Errors
/// Returns the I/O error if the listener cannot be used.
pub(crate) fn serve(entry: HttpPort, connections: usize, gateway: &Gateway) -> std::io::Result<HttpServer> {
    let HttpPort { listener, tls, proxy_headers, upgrades } = entry;
    let (addr, pages) = (listener.local_addr()?, gateway.clone());
    gateway.limit_waiting_requests(connections * HTTP_THREADS);
    let builder = Server::build();
    let stopping = builder.graceful_shutdown_signal();
    let refusal_log = Arc::new(LogLimiter::default());
    let open = TaskTracker::new();
    let (tracked, signal) = (open.clone(), stopping.clone());
    let server = builder
        .workers(HTTP_THREADS)
        .max_concurrent_connections(connections)
        .shutdown_timeout(SHUTDOWN_S)
        .disable_signals()
        .listen("windlass-http", listener, move || {
            let (pages, stopping, begin_stopping) = (pages.clone(), stopping.clone(), stopping.clone());
            let (hooks, upgrades) = (upgrades.clone(), upgrades.clone());
            let app = App::new().configure(move |cfg| pages.configure(cfg));
            let app = app.into_factory().map_err(|error: actix_web::Error| error.error_response());
            let builder = HttpService::build()
                .graceful_shutdown_signal(move || {
                    let stopping = stopping.clone();
                    async move { stopping.notified().await }
                })
                .keep_alive(KeepAlive::Timeout(KEEP_ALIVE))
                .client_request_timeout(HEAD_TIME)
                .client_disconnect_timeout(DISCONNECT_TIME)
                .on_connect_ext(move |stream, data| describe_connection(stream, &hooks, data))
                .local_addr(addr);
            let http = builder.finish(map_config(app, |()| AppConfig::default()));
            let watchdog = Rc::new(Watchdog::new(connections));
            let http = apply_fn_factory(http, move |opened: ReadyConnection, http| {
                let closed = watchdog.watch(&opened.0.progress, opened.0.origin.peer());
                let upgrade = upgrades.watch(&opened.0);
                upgrade.run(Abortable::new(http.call(opened), closed).map(|ended| ended.unwrap_or(Ok(()))))
            });
            let begin = HttpOpening {
                tls: tls.clone(),
                proxy_headers: proxy_headers.clone(),
                stopping: begin_stopping,
                connections: tracked.clone(),
                handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
                refusal_log: Arc::clone(&refusal_log),
            };
            fn_service(move |stream: TcpStream| begin.clone().run(stream)).and_then(http)
        })?
        .run();
    let handle = server.handle();
    task::guarded("serve HTTP", async move {
        if let Err(error) = server.await {
            tracing::error!(%error, "the HTTP server failed");
        }
    });
    Ok(HttpServer { handle, stopping: signal, connections: open })
}

/// Passes the details of a connection to the handlers of its requests.
fn describe_connection(stream: &Watched, upgrades: &Upgrades, data: &mut Extensions) {
    data.insert(upgrades.upgrader(stream));
    data.insert(stream.hangup.clone());
    data.insert(stream.progress.phase.clone());
    let (server, origin) = (stream.origin.server(), stream.origin.clone());
    data.insert(ConnectionOrigin { server, check_user: Box::new(move || origin.check_user()) });
    Gateway::on_connect(data);
    if stream.origin.is_forwarded() {
        Gateway::on_relayed_connect(data);
    }
}

/// A connection that is ready for HTTP, in the form that actix takes.
type ReadyConnection = (Watched, Protocol, Option<SocketAddr>);

/// Handles the PROXY header and the TLS handshake of a connection before it is passed to the HTTP service.
#[derive(Clone)]
struct HttpOpening {
    tls: Option<Tls>,
    proxy_headers: Option<ProxyHeaders>,
    stopping: GracefulShutdownSignal,
    connections: TaskTracker,
    handshakes: Arc<Semaphore>,
    refusal_log: Arc<LogLimiter>,
}

impl HttpOpening {
    async fn run(self, stream: TcpStream) -> Result<ReadyConnection, DispatchError> {
        let open = self.connections.token();
        let from = stream.peer_addr().map_err(DispatchError::Io)?;
        set_socket_options(&stream);
        let deadline = tokio::time::Instant::now() + Duration::from_millis(limits::HANDSHAKE_MS_MAX);
        let beginning = async {
            match &self.tls {
                Some(tls) => self.handshake(tls, stream, from).await,
                None => self.read_proxy_header(stream, from).await,
            }
        };
        let begun = timeout_at(deadline, beginning).await;
        let error =
            match begun.unwrap_or_else(|_| Err(std::io::Error::other("the TLS handshake took too long"))) {
                Ok((stream, origin)) => {
                    let peer = origin.peer();
                    let (hangup, progress) = (Hangup::default(), Rc::default());
                    let (stream, upgrade) = (Rc::new(RefCell::new(stream)), Rc::default());
                    let stream = Watched { stream, upgrade, hangup, progress, origin, _open: open };
                    return Ok((stream, Protocol::Http1, Some(peer)));
                }
                Err(error) => error,
            };
        if !is_gone(&error)
            && let Some(left_out) = self.refusal_log.pass()
        {
            tracing::warn!(door = "http", peer = %from, why = %error, left_out, "connection not accepted");
        }
        Err(DispatchError::Io(error))
    }

    /// Reads the PROXY header, if there is one. All other data stays in the socket, so that actix can read it
    /// directly.
    async fn read_proxy_header(
        &self,
        mut stream: TcpStream,
        from: SocketAddr,
    ) -> std::io::Result<(Stream, PeerOrigin)> {
        let mut origin = PeerOrigin::accepted(&stream, from, None)?;
        if let Some(proxy_headers) = &self.proxy_headers {
            tokio::select! {
                biased;
                taken = proxy_headers.take_origin(&mut stream, &mut origin) => { taken?; }
                // Browsers open spare connections, which must not delay a shutdown.
                () = self.stopping.notified() => {}
            }
        }
        Ok((Stream::Plain(stream), origin))
    }

    async fn handshake(
        &self,
        tls: &Tls,
        mut stream: TcpStream,
        from: SocketAddr,
    ) -> std::io::Result<(Stream, PeerOrigin)> {
        // `acquire` cannot fail, because the semaphore is never closed.
        let _turn = self.handshakes.acquire().await.ok();
        let (origin, speaks_tls) = read_origin(&mut stream, from, self.proxy_headers.as_ref()).await?;
        if speaks_tls {
            return Ok((Stream::Tls(Box::new(tls.accept(stream).await?)), origin));
        }
        let (reader, writer) = stream.into_split();
        close_with(reader, writer, Bytes::from_static(TLS_REQUIRED.as_bytes())).await;
        Err(std::io::Error::other("this port requires TLS, but the peer does not use it"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_without_tls_does_not_delay_small_writes() {
        actix_rt::System::new().block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let opening = HttpOpening {
                connections: TaskTracker::new(),
                tls: None,
                proxy_headers: None,
                stopping: Server::build().graceful_shutdown_signal(),
                handshakes: Arc::new(Semaphore::new(1)),
                refusal_log: Arc::default(),
            };
            let (stream, ..) = opening.run(listener.accept().await.unwrap().0).await.unwrap();
            assert!(matches!(&*stream.stream.borrow(), Stream::Plain(stream) if stream.nodelay().unwrap()));
        });
    }

    #[test]
    fn tls_required_response_has_the_correct_content_length() {
        let (head, body) = TLS_REQUIRED.split_once("\r\n\r\n").expect("a head and a body");
        assert!(head.ends_with(&format!("Content-Length: {}", body.len())), "{head} {}", body.len());
    }
}
