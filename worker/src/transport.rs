//! Opens a connection to a server, performs the handshake, and reads and writes frames. This module does not
//! deal with jobs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use windlass_protocol::limits;
use windlass_protocol::requests::{ApiError, ErrorCode};
use windlass_protocol::wire::{
    ClientFrame, FrameError, Hello, Nodes, PROTOCOL, ServerFrame, Welcome, WorkerHello, decode_known,
    encode_frame, next_frame, other_port,
};

use crate::access_token::AccessToken;
use crate::address::{Address, Addresses, Candidate, ConnectedTo};
use crate::namespaces::Target;
use crate::platform::{Conn, Platform};
use crate::tls::explain;

/// TCP connect timeout if there is only one address to try. It leaves time for a lost packet to be
/// retransmitted, which takes a second.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// TCP connect timeout if there are several addresses, so that an unresponsive address does not delay the
/// next for long.
const CONNECT_AMONG_MAX: Duration = Duration::from_secs(1);
/// The number of short tries at a single address. It may be a load balancer that still lists a silent node.
const QUICK_TRIES: u32 = 2;
/// Timeout for such a try, including its handshake.
const QUICK_TRY_MAX: Duration = Duration::from_millis(1_500);
/// Timeout for a DNS lookup.
const LOOKUP_MAX: Duration = Duration::from_secs(3);
/// Timeout for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(limits::HANDSHAKE_MS_MAX);
/// Timeout for the handshake with the node that was last known to own the queues, if there are other
/// addresses to try. It is short because that node may be down.
const OWNER_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// High-water mark of the output buffer. No more calls or reports are encoded while the buffer is above it.
pub(crate) const OUT_BYTES_HIGH: usize = 1024 * 1024;
/// Free space kept in the read buffer.
const READ_BYTES: usize = 64 * 1024;

/// Everything needed to connect to a server: the addresses, the `Hello` frame and the platform.
#[derive(Clone)]
pub(crate) struct ServerRoute {
    pub(crate) addresses: Arc<Addresses>,
    /// The handshake without its token.
    pub(crate) hello: Hello,
    pub(crate) token: Arc<AccessToken>,
    pub(crate) platform: Platform,
}

impl ServerRoute {
    pub(crate) fn new(target: &Target, worker: Option<WorkerHello>, platform: &Platform) -> Arc<ServerRoute> {
        let (addresses, token) = (Arc::clone(&target.addresses), Arc::clone(&target.token));
        Arc::new(ServerRoute { addresses, hello: hello(worker), token, platform: platform.clone() })
    }

    /// Returns whether the error refuses the access token, and the token's file now has another one.
    pub(crate) fn has_new_token_for(&self, error: &ApiError) -> bool {
        error.code == ErrorCode::Denied && self.token.reload(self.addresses.namespace().is_some())
    }

    /// Returns the span for the log of a connection, which shows its namespace if it names one.
    pub(crate) fn span(&self) -> tracing::Span {
        let span = |namespace| tracing::error_span!("windlass", %namespace);
        self.addresses.namespace().map_or_else(tracing::Span::none, span)
    }

    fn first_frame(&self) -> ClientFrame {
        let hello = Hello { token: self.token.get(), ..self.hello.clone() };
        match self.addresses.namespace() {
            Some(namespace) => ClientFrame::HelloIn { namespace: namespace.clone(), hello },
            None => ClientFrame::Hello(hello),
        }
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransportError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("the server closed the connection")]
    Closed,
    #[error("the server closed the connection with an error: {0}")]
    Refused(ApiError),
    #[error("the server has not answered for {0:?}")]
    Silent(Duration),
    #[error("{0}")]
    OtherPort(String),
    #[error("the server did not confirm that it belongs to the same cluster")]
    OtherCluster,
}

/// Why a connection attempt failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    /// No server completed the handshake. A retry may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// The server's certificate cannot be verified. A retry may succeed after the certificate is renewed.
    #[error("{address} cannot be trusted: {reason}")]
    Untrusted { address: String, reason: String },
    /// The server responded in another protocol, so the port is probably wrong.
    #[error("{0}")]
    OtherPort(String),
    /// The server rejected the handshake.
    #[error("refused: {0}")]
    Refused(ApiError),
}

impl ConnectError {
    /// Chooses which of two errors to report for a round of connection attempts.
    ///
    /// A denied access token ranks highest, because it is invalid on every server of the cluster. Other
    /// permanent errors, such as an unsupported version, rank lowest, because they may apply to only one
    /// server. A transient answer says more than a failed connection. Between errors of equal rank, the later
    /// one is chosen.
    fn or(self, later: ConnectError) -> ConnectError {
        let weight = |error: &ConnectError| match error {
            ConnectError::Refused(e) if e.code == ErrorCode::Denied => 3,
            error if error.is_final() || matches!(error, ConnectError::OtherPort(_)) => 0,
            ConnectError::Unreachable(_) => 1,
            _ => 2,
        };
        if weight(&self) > weight(&later) { self } else { later }
    }

    /// Whether the error is transient, as it is while a server stops, starts or hands over ownership.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            ConnectError::Unreachable(_) => true,
            ConnectError::Refused(e) => e.code.is_retryable(),
            ConnectError::Untrusted { .. } | ConnectError::OtherPort(_) => false,
        }
    }

    /// Whether the error is permanent, so that a retry with the same `Hello` cannot succeed. `NotFound`
    /// means that the namespace does not exist.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self, ConnectError::Refused(e)
            if matches!(e.code, ErrorCode::Denied | ErrorCode::Unsupported | ErrorCode::Invalid | ErrorCode::NotFound))
    }
}

/// A connection that has completed the handshake.
pub(crate) struct FramedStream {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
    pub(crate) welcome: Welcome,
    /// The local address.
    pub(crate) local: SocketAddr,
    /// The remote end.
    pub(crate) here: ConnectedTo,
    /// The list of cluster nodes, if it was already read during the handshake.
    pub(crate) nodes: Option<Nodes>,
}

/// The result of a successful probe of the owner's address.
pub(crate) enum DirectAttempt {
    /// A new, direct connection to the owner.
    Open(Box<FramedStream>),
    /// The current connection already goes to the owner, although it was opened with a different address.
    Here,
}

/// Writes encoded frames. TLS may buffer written bytes, so the writer tracks whether a flush is needed.
pub(crate) struct FrameWriter {
    half: Box<dyn AsyncWrite + Send + Unpin>,
    unflushed: bool,
}

impl FrameWriter {
    /// Whether there is something to write or to flush.
    pub(crate) fn has_work(&self, out: &BytesMut) -> bool {
        self.unflushed || !out.is_empty()
    }

    /// Writes as much of `out` as one write accepts, and flushes the stream once `out` is empty. This method
    /// is cancel safe.
    pub(crate) async fn push(&mut self, out: &mut BytesMut) -> io::Result<()> {
        if !out.is_empty() {
            // `write_buf` would call `writev`, which is slower in the kernel than `send`.
            match self.half.write(out).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => out.advance(written),
            }
            self.unflushed = true;
        }
        if out.is_empty() {
            self.half.flush().await?;
            self.unflushed = false;
        }
        Ok(())
    }

    /// Writes the remaining bytes and shuts down the write half.
    pub(crate) async fn finish(&mut self, out: &mut BytesMut) -> io::Result<()> {
        self.half.write_all_buf(out).await?;
        self.half.shutdown().await
    }
}

/// Reads complete frames from a connection.
pub(crate) struct FrameReader {
    half: Box<dyn AsyncRead + Send + Unpin>,
    buffer: BytesMut,
}

impl FrameReader {
    /// Waits for the next frame. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> Result<ServerFrame, TransportError> {
        loop {
            if let Some(frame) = self.buffered()? {
                return Ok(frame);
            }
            self.buffer.reserve(READ_BYTES);
            if self.half.read_buf(&mut self.buffer).await? == 0 {
                return Err(TransportError::Closed);
            }
        }
    }

    /// Returns the next frame if it is already in the buffer.
    pub(crate) fn buffered(&mut self) -> Result<Option<ServerFrame>, TransportError> {
        loop {
            let next = next_frame(&mut self.buffer, limits::FRAME_BYTES_MAX);
            let next = next.map_err(|e| {
                other_port(&self.buffer).map_or(TransportError::Frame(e), TransportError::OtherPort)
            })?;
            let Some(body) = next else { return Ok(None) };
            if let Some(frame) = decode_known(&body)? {
                return Ok(Some(frame));
            }
        }
    }
}

/// Builds the `Hello` frame that starts the handshake.
fn hello(worker: Option<WorkerHello>) -> Hello {
    Hello {
        magic: *b"WLSS",
        protocol: PROTOCOL,
        client: concat!("windlass-worker/", env!("CARGO_PKG_VERSION")).to_owned(),
        token: None,
        worker,
    }
}

/// Tries every address once, without a delay in between, and returns the first connection that a server
/// accepts. [`Addresses::round`] defines the order. A server that refuses because it is shutting down or has
/// no owner is skipped like an unreachable server.
pub(crate) async fn connect(route: &ServerRoute) -> Result<FramedStream, ConnectError> {
    let mut failures = Vec::new();
    let mut fail = |error| failures.push(error);
    let round = route.addresses.round();
    for candidate in &round {
        let resolved = match lookup(&candidate.address.name).await {
            Ok(resolved) => resolved,
            Err(error) => {
                fail(error);
                continue;
            }
        };
        let is_alone = round.len() == 1 && resolved.len() == 1;
        let connect_max = if is_alone { CONNECT_MAX } else { CONNECT_AMONG_MAX };
        let handshake_timeout = if candidate.is_last_known_owner && !is_alone {
            OWNER_HANDSHAKE_TIMEOUT
        } else {
            HANDSHAKE_TIMEOUT
        };
        for address in resolved {
            let Candidate { address: server, cluster, .. } = candidate;
            let attempt = || reach(server, address, connect_max, handshake_timeout, *cluster, route);
            match limit_first_tries(if is_alone { QUICK_TRIES } else { 0 }, attempt).await {
                Ok(link) => {
                    candidate.index.into_iter().for_each(|index| route.addresses.mark_used(index));
                    return Ok(link);
                }
                // An advertised address may belong to another cluster by now, so a refusal from that server
                // is never treated as permanent.
                Err(ConnectError::Refused(e)) if candidate.cluster.is_some() => {
                    fail(ConnectError::Unreachable(format!("{address}: refused: {e}")));
                }
                Err(error) => fail(error),
            }
        }
    }
    Err(failures
        .into_iter()
        .reduce(ConnectError::or)
        .unwrap_or_else(|| ConnectError::Unreachable("there is no server address to connect to".to_owned())))
}

/// Makes up to `count` tries that end after [`QUICK_TRY_MAX`], and then one with the usual timeouts.
async fn limit_first_tries<F: Future>(count: u32, attempt: impl Fn() -> F) -> F::Output {
    for _ in 0..count {
        if let Ok(outcome) = tokio::time::timeout(QUICK_TRY_MAX, attempt()).await {
            return outcome;
        }
    }
    attempt().await
}

/// Tries to connect directly to the node that owns the queues. The current connection, `here`, stays open.
pub(crate) async fn direct(
    owner: &Address,
    cluster: [u8; 16],
    here: &ConnectedTo,
    route: &ServerRoute,
) -> Result<DirectAttempt, ConnectError> {
    let mut failed = ConnectError::Unreachable(format!("{} does not resolve to any IP address", owner.name));
    let resolved = lookup(&owner.name).await?;
    if resolved.contains(&here.peer) {
        return Ok(DirectAttempt::Here);
    }
    for address in resolved {
        match reach(owner, address, CONNECT_MAX, HANDSHAKE_TIMEOUT, Some(cluster), route).await {
            Ok(link) => return Ok(DirectAttempt::Open(Box::new(link))),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

async fn lookup(name: &str) -> Result<Vec<SocketAddr>, ConnectError> {
    let fail = |why: String| ConnectError::Unreachable(format!("cannot resolve the host name {name}: {why}"));
    match tokio::time::timeout(LOOKUP_MAX, tokio::net::lookup_host(name)).await {
        Ok(Ok(resolved)) => Ok(resolved.collect()),
        Ok(Err(error)) => Err(fail(error.to_string())),
        Err(_) => Err(fail(format!("the DNS lookup timed out after {LOOKUP_MAX:?}"))),
    }
}

async fn reach(
    server: &Address,
    address: SocketAddr,
    connect_max: Duration,
    handshake_timeout: Duration,
    cluster: Option<[u8; 16]>,
    route: &ServerRoute,
) -> Result<FramedStream, ConnectError> {
    let unreachable = |what: String| ConnectError::Unreachable(format!("{address}: {what}"));
    let conn = match tokio::time::timeout(connect_max, route.platform.connect(address)).await {
        Ok(conn) => conn.map_err(|e| unreachable(e.to_string()))?,
        Err(_) => return Err(unreachable(format!("the connection attempt timed out after {connect_max:?}"))),
    };
    let greeting = async {
        let conn = match &server.tls {
            None => conn,
            Some((tls, name)) => match tls.secure(conn, name.clone()).await {
                Ok(conn) => conn,
                Err(error) => {
                    return Err(match explain(&error) {
                        Ok(reason) => unreachable(reason),
                        Err(reason) => ConnectError::Untrusted { address: server.to_string(), reason },
                    });
                }
            },
        };
        let greeted = handshake(server, conn, cluster, &route.first_frame()).await;
        greeted.map_err(|e| match e {
            TransportError::Refused(e) => ConnectError::Refused(e),
            TransportError::OtherPort(port) => ConnectError::OtherPort(format!("{address}: {port}")),
            e => unreachable(format!("the handshake failed: {e}")),
        })
    };
    match tokio::time::timeout(handshake_timeout, greeting).await {
        Ok(greeted) => greeted,
        Err(_) => Err(unreachable(format!("the handshake timed out after {handshake_timeout:?}"))),
    }
}

/// Performs the handshake. If `cluster` is set, the server must confirm that it belongs to that cluster, in
/// the `Nodes` frame that follows `Welcome`.
async fn handshake(
    server: &Address,
    conn: Conn,
    cluster: Option<[u8; 16]>,
    first_frame: &ClientFrame,
) -> Result<FramedStream, TransportError> {
    let Conn { reader: half, writer, local, peer } = conn;
    let mut writer = FrameWriter { half: writer, unflushed: false };
    let mut out = BytesMut::new();
    encode_frame(&mut out, first_frame);
    while writer.has_work(&out) {
        writer.push(&mut out).await?;
    }
    let mut reader = FrameReader { half, buffer: BytesMut::with_capacity(READ_BYTES) };
    let welcome = match reader.next().await? {
        ServerFrame::Welcome(welcome) => welcome,
        ServerFrame::Refused(e) => return Err(TransportError::Refused(e)),
        other => {
            let text = format!("expected a Welcome frame, got {}", frame_name(&other));
            return Err(FrameError::Garbled(text).into());
        }
    };
    if welcome.protocol < PROTOCOL {
        let text =
            format!("the server {} is older than this client; upgrade the server first", welcome.server);
        return Err(TransportError::Refused(ApiError::new(ErrorCode::Unsupported, text)));
    }
    let mut nodes = None;
    if let Some(cluster) = cluster {
        match reader.next().await? {
            ServerFrame::Nodes(advertised) if advertised.cluster == cluster => nodes = Some(advertised),
            ServerFrame::Refused(e) => return Err(TransportError::Refused(e)),
            _ => return Err(TransportError::OtherCluster),
        }
    }
    let here = ConnectedTo { address: server.clone(), peer };
    Ok(FramedStream { reader, writer, welcome, local, here, nodes })
}

/// Returns the name of a frame for log and error messages.
pub(crate) fn frame_name(frame: &ServerFrame) -> String {
    format!("{frame:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

#[cfg(test)]
mod tests {
    use tokio::io::BufWriter;

    use super::*;

    #[test]
    fn denied_token_outranks_unreachable_server_which_outranks_unsupported_version() {
        let refused = |code| ConnectError::Refused(ApiError::new(code, "no"));
        let away = || ConnectError::Unreachable("away".to_owned());
        let is_final = |first: ConnectError, second: ConnectError| first.or(second).is_final();
        assert!(is_final(refused(ErrorCode::Denied), away()) && is_final(away(), refused(ErrorCode::Denied)));
        for code in [ErrorCode::Unsupported, ErrorCode::Invalid] {
            assert!(!is_final(refused(code), away()) && !is_final(away(), refused(code)));
            assert!(is_final(refused(code), refused(code)));
        }
        assert!(!is_final(refused(ErrorCode::Unavailable), away()));
        let said = away().or(refused(ErrorCode::Unavailable)).to_string();
        assert_eq!(said, "refused: no", "the later of two equal errors is reported");
    }

    /// The `BufWriter` holds written bytes until it is flushed, as TLS may.
    #[tokio::test]
    async fn frame_writer_flushes_the_bytes_that_it_has_written() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let mut writer = FrameWriter { half: Box::new(BufWriter::new(ours)), unflushed: false };
        let mut out = BytesMut::from(&b"frame"[..]);
        writer.push(&mut out).await.expect("written");
        assert!(!writer.has_work(&out));
        let mut got = [0; 5];
        let read = tokio::time::timeout(Duration::from_secs(5), theirs.read_exact(&mut got)).await;
        read.expect("the bytes were flushed").expect("the bytes were read");
        assert_eq!(&got, b"frame");
    }

    /// `select!` may cancel `push` during its flush. The next call must finish that flush.
    #[tokio::test]
    async fn frame_writer_completes_a_cancelled_flush_on_its_next_call() {
        let (ours, mut theirs) = tokio::io::duplex(1);
        let mut writer = FrameWriter { half: Box::new(BufWriter::new(ours)), unflushed: false };
        let mut out = BytesMut::from(&b"frame"[..]);
        let given_up = tokio::time::timeout(Duration::from_millis(10), writer.push(&mut out)).await;
        assert!(given_up.is_err() && out.is_empty() && writer.has_work(&out));
        let mut got = [0; 5];
        let (pushed, read) = tokio::join!(writer.push(&mut out), theirs.read_exact(&mut got));
        pushed.expect("flushed");
        read.expect("arrived");
        assert!(&got == b"frame" && !writer.has_work(&out));
    }
}
