//! Implements the accept loop of the native, Faktory and AMQP ports. It enforces the connection limits and
//! keeps running if the process runs out of file descriptors.

use std::future::Future;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use windlass_core::requests::ApiError;
use windlass_core::wire::{PROTOCOL_OLDEST, ServerFrame, is_http};

use super::connection_limit::{ConnectionLimit, ConnectionPermit};
use super::log_limiter::LogLimiter;
use super::port::{AcceptedStream, Listen};
use super::proxy_protocol::PeerOrigin;
use super::tls::is_gone;
use crate::listener::ShutdownPhases;
use crate::task;

/// Delay after a failed accept. The usual cause is a lack of file descriptors, so retrying immediately would
/// only waste CPU time.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// Maximum number of refused connections to which an error message is being sent at once. Further refused
/// connections are closed without a message. The limit is low because these connections use file descriptors
/// that are reserved for the node itself.
pub(super) const REJECTIONS_MAX: usize = 8;
/// Timeout for sending the error message to a refused client.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bytes read and discarded from a refused client. Closing a socket with unread data resets
/// the connection, and the client would then lose the error message.
const REJECTION_READ_MAX: usize = 64 * 1024;

/// Why a connection is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The connection limit is reached. The value is the limit.
    TooMany(u32),
    /// Too many unauthenticated connections from the client's address.
    Crowded,
    /// The port requires TLS, but the client does not use it.
    SpeaksTls,
}

/// The protocol handler of a port.
pub trait Serve: Clone + 'static {
    /// The protocol's name in log lines.
    const NAME: &'static str;

    /// Serves a connection until it closes. `pass` holds the handshake deadline. The handler must call
    /// [`ConnectionPermit::finish_handshake`] on it when the handshake is complete.
    fn serve<R, W>(
        self,
        reader: R,
        writer: W,
        origin: PeerOrigin,
        permit: ConnectionPermit,
    ) -> impl Future<Output = ()> + 'static
    where
        R: AsyncRead + Unpin + 'static,
        W: AsyncWrite + Unpin + 'static;

    /// Returns the error message for a refused connection, in the format of the protocol.
    fn excuse(&self, why: Rejection) -> Bytes;

    /// Returns the handler for a connection beyond a namespace's limit of `max`, if `taken` others are beyond
    /// it already. It admits only some clients. By default, there is no such handler.
    fn beyond_limit(&self, max: u32, taken: u32) -> Option<Self> {
        let _ = (max, taken);
        None
    }
}

/// Like [`Serve`], for one type of stream. The router implements it directly, because it must know the type
/// to move a connection to another thread.
pub trait Handle<R, W>: Clone + 'static {
    /// Returns the protocol's name in log lines.
    fn name(&self) -> &'static str;

    /// See [`Serve::serve`].
    fn handle(
        self,
        reader: R,
        writer: W,
        origin: PeerOrigin,
        permit: ConnectionPermit,
    ) -> impl Future<Output = ()> + 'static;

    /// See [`Serve::excuse`].
    fn rejection(&self, why: Rejection) -> Bytes;
}

impl<S: Serve, R: AsyncRead + Unpin + 'static, W: AsyncWrite + Unpin + 'static> Handle<R, W> for S {
    fn name(&self) -> &'static str {
        S::NAME
    }

    fn handle(
        self,
        reader: R,
        writer: W,
        origin: PeerOrigin,
        permit: ConnectionPermit,
    ) -> impl Future<Output = ()> + 'static {
        self.serve(reader, writer, origin, permit)
    }

    fn rejection(&self, why: Rejection) -> Bytes {
        self.excuse(why)
    }
}

/// A port that is accepting connections.
pub struct Listener {
    stop: CancellationToken,
    sessions: TaskTracker,
    phases: ShutdownPhases,
}

impl Listener {
    /// Starts accepting connections. Must be called on the node's actix arbiter.
    pub fn open(
        listener: impl Listen,
        serve: impl Serve,
        limit: Arc<ConnectionLimit>,
        phases: ShutdownPhases,
    ) -> Listener {
        Listener::with_handler(listener, serve, limit, phases)
    }

    /// Like [`Listener::open`], for any [`Handle`].
    pub fn with_handler<L: Listen>(
        listener: L,
        handler: impl Handle<L::Reader, L::Writer>,
        limit: Arc<ConnectionLimit>,
        phases: ShutdownPhases,
    ) -> Listener {
        Listener::run(phases, |sessions| accept(listener, handler, limit, sessions))
    }

    /// Runs an accept loop until the listener is drained or closed. The loop must spawn its connections on
    /// the tracker that it is given.
    pub(super) fn run<F: Future<Output = ()> + 'static>(
        phases: ShutdownPhases,
        accept: impl FnOnce(TaskTracker) -> F,
    ) -> Listener {
        let opened = Listener { stop: CancellationToken::new(), sessions: TaskTracker::new(), phases };
        let (stop, accepting) = (opened.stop.clone(), accept(opened.sessions.clone()));
        let closing = opened.phases.closing.clone();
        task::guarded("accept connections", async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = closing.cancelled() => {}
                () = accepting => {}
            }
        });
        opened
    }

    /// Stops accepting connections and notifies all clients that the server is about to stop. Workers keep
    /// running their jobs.
    pub fn drain(&self) {
        self.stop.cancel();
        self.phases.draining.cancel();
    }

    /// Closes all connections after sending their pending output. `wait_max` is the timeout for this.
    pub async fn close(&self, wait_max: Duration) {
        self.stop.cancel();
        self.phases.closing.cancel();
        self.sessions.close();
        let _ = timeout(wait_max, self.sessions.wait()).await;
    }
}

async fn accept<L: Listen>(
    listener: L,
    serve: impl Handle<L::Reader, L::Writer>,
    limit: Arc<ConnectionLimit>,
    sessions: TaskTracker,
) {
    let rejections = TaskTracker::new();
    let (failures, refusal_log) = (LogLimiter::default(), Rc::new(LogLimiter::default()));
    loop {
        // While there are too many unauthenticated connections, new ones wait in the kernel's backlog. They
        // are not refused, because that would also reject legitimate workers, which all connect at once after
        // a restart.
        let permit = limit.admit_unauthenticated().await;
        let (raw, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(left_out) = failures.pass() {
                    tracing::warn!(%error, left_out, "accept failed");
                }
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let (serve, refusal_log) = (serve.clone(), Rc::clone(&refusal_log));
        let rejection = match limit.take() {
            Some(place) => {
                let mut share = limit.share(peer.ip());
                if share.take() {
                    let permit = ConnectionPermit::new(place, permit, share);
                    sessions.spawn_local(admit::<L, _>(raw, peer, serve, permit, refusal_log));
                    continue;
                }
                // Many workers may share one address. Connections over the per-address limit wait in separate
                // tasks, so that this loop can serve other addresses. The wait is short, because
                // authentication has a timeout.
                if let Some(queued) = limit.queue() {
                    let limit = Arc::clone(&limit);
                    sessions.spawn_local(async move {
                        share.wait().await;
                        let permit = ConnectionPermit::new(place, limit.admit_unauthenticated().await, share);
                        drop(queued);
                        admit::<L, _>(raw, peer, serve, permit, refusal_log).await;
                    });
                    continue;
                }
                Rejection::Crowded
            }
            None => Rejection::TooMany(limit.max()),
        };
        let why = match rejection {
            Rejection::Crowded => "too many unauthenticated connections from this address",
            _ => "there are too many connections",
        };
        log_refusal(&refusal_log, serve.name(), peer, why);
        if rejections.len() < REJECTIONS_MAX {
            rejections.spawn_local(reject::<L>(raw, peer, serve.rejection(rejection)));
        }
    }
}

/// Performs the TLS handshake, if enabled, and passes the connection to the protocol handler.
async fn admit<L: Listen, S: Handle<L::Reader, L::Writer>>(
    raw: L::Raw,
    peer: SocketAddr,
    serve: S,
    permit: ConnectionPermit,
    refusal_log: Rc<LogLimiter>,
) {
    match timeout_at(permit.deadline(), L::begin(raw, peer)).await {
        Ok(Ok(AcceptedStream::Ready(reader, writer, origin))) => {
            serve.handle(reader, writer, origin, permit).await;
        }
        Ok(Ok(AcceptedStream::Plain(mut reader, writer))) => {
            log_refusal(
                &refusal_log,
                serve.name(),
                peer,
                "this port requires TLS, but the peer does not use it",
            );
            let mut first = [0; 16];
            // Read only the bytes that have already arrived, without waiting for more.
            let read = reader.read(&mut first).now_or_never().and_then(Result::ok).unwrap_or(0);
            let rejection = if is_http(&first[..read]) {
                not_http(serve.name())
            } else {
                serve.rejection(Rejection::SpeaksTls)
            };
            close_with(reader, writer, rejection).await;
        }
        Ok(Err(error)) if is_gone(&error) => {}
        Ok(Err(error)) => log_refusal(&refusal_log, serve.name(), peer, error),
        Err(_) => log_refusal(&refusal_log, serve.name(), peer, "the TLS handshake took too long"),
    }
}

/// Returns the response for an HTTP client, such as a browser or curl, that connects to the port of another
/// protocol.
pub fn not_http(port: &str) -> Bytes {
    let head = "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n";
    format!("{head}this is the {port} port of Windlass; HTTP is on 7420 by default\n").into()
}

/// Returns the frame that refuses a native client before the handshake, when its version is not yet agreed.
pub fn native_refusal(error: ApiError) -> Bytes {
    let mut out = BytesMut::new();
    ServerFrame::Refused(error).encode_for(PROTOCOL_OLDEST, &mut out);
    out.freeze()
}

/// Logs a refused connection, subject to the rate limit.
fn log_refusal(limiter: &LogLimiter, port: &str, peer: SocketAddr, why: impl std::fmt::Display) {
    if let Some(left_out) = limiter.pass() {
        tracing::warn!(door = port, %peer, %why, left_out, "connection not accepted");
    }
}

async fn reject<L: Listen>(raw: L::Raw, peer: SocketAddr, rejection: Bytes) {
    if let Ok(Ok(AcceptedStream::Ready(reader, writer, _) | AcceptedStream::Plain(reader, writer))) =
        timeout(REJECTION_TIMEOUT, L::begin(raw, peer)).await
    {
        close_with(reader, writer, rejection).await;
    }
}

/// Sends a final message and closes the connection. Discards remaining input, so that a TCP reset does not
/// destroy the message.
pub async fn close_with(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    last: Bytes,
) {
    let parting = async {
        writer.write_all(&last).await?;
        writer.shutdown().await?;
        let (mut scrap, mut left) = ([0; 1024], REJECTION_READ_MAX);
        while left > 0 {
            match reader.read(&mut scrap).await? {
                0 => break,
                read => left = left.saturating_sub(read),
            }
        }
        std::io::Result::Ok(())
    };
    // An error only means that the client has already disconnected.
    let _ = timeout(REJECTION_TIMEOUT, parting).await;
}
