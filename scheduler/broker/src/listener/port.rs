//! Defines the [`Listen`] trait and implements it for a bound TCP port, with or without TLS. The simulation
//! has its own implementation.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::proxy_protocol::{PeerOrigin, ProxyHeaders};
use super::stream::{PeerReader, PeerWriter, Stream};
use super::tls::{Tls, read_origin};

/// TCP keepalive checks a connection after this idle time.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// A source of connections: a [`Port`], or a simulated network.
pub trait Listen: 'static {
    /// An accepted connection on which no data has been read or written yet.
    type Raw: 'static;
    /// The half of the connection that reads from the client.
    type Reader: AsyncRead + Unpin + 'static;
    /// The half of the connection that writes to the client. It is shut down gracefully when the connection
    /// closes.
    type Writer: AsyncWrite + Unpin + 'static;

    /// Accepts the next connection and returns it with the peer's address. Cancel safe.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Raw, SocketAddr)>>;

    /// Reads the PROXY header and performs the TLS handshake, if TLS is enabled. `peer` is the address
    /// returned by [`accept`](Listen::accept).
    fn begin(
        raw: Self::Raw,
        peer: SocketAddr,
    ) -> impl Future<Output = io::Result<AcceptedStream<Self::Reader, Self::Writer>>>;
}

/// Result of opening a connection.
pub enum AcceptedStream<R, W> {
    /// The connection is ready for the protocol handler.
    Ready(R, W, PeerOrigin),
    /// The port requires TLS, but the client does not use it. The caller sends an unencrypted error.
    Plain(R, W),
}

/// A bound port. Until the accept loop starts, clients can connect and wait.
pub struct Port {
    listener: TcpListener,
    addr: SocketAddr,
    tls: Option<Tls>,
    proxy_headers: Option<ProxyHeaders>,
}

impl Port {
    /// Wraps a listener that the caller has already bound. If the caller keeps a clone, the address stays
    /// bound after this port is dropped. The listener must be non-blocking. Must be called on the node's
    /// actix arbiter. With `proxy_headers` set to `None`, no PROXY headers are accepted.
    ///
    /// # Errors
    /// Returns the I/O error if the listener cannot be registered with the runtime.
    pub fn adopt(
        listener: std::net::TcpListener,
        tls: Option<Tls>,
        proxy_headers: Option<ProxyHeaders>,
    ) -> io::Result<Port> {
        let addr = listener.local_addr()?;
        Ok(Port { listener: TcpListener::from_std(listener)?, addr, tls, proxy_headers })
    }

    /// Returns the bound address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}

/// Sets socket options. A failure is ignored, because the connection works without them.
pub fn set_socket_options(stream: &TcpStream) {
    // Frames are written as a whole, so delaying small packets would only add latency.
    let _ = stream.set_nodelay(true);
    // Otherwise the kernel takes megabytes for each peer that does not read, which count for a container's
    // memory and hide the peer's progress. The bytes in flight are not limited, so the rate stays the same.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(256 * 1024);
    // Keepalive detects clients whose machine has gone down. Workers also have their own, shorter timeout.
    let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE);
    let _ = socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive);
}

impl Listen for Port {
    type Raw = (TcpStream, Option<Tls>, Option<ProxyHeaders>);
    type Reader = PeerReader;
    type Writer = PeerWriter;

    async fn accept(&self) -> io::Result<(Self::Raw, SocketAddr)> {
        let (stream, peer) = self.listener.accept().await?;
        set_socket_options(&stream);
        Ok(((stream, self.tls.clone(), self.proxy_headers.clone()), peer))
    }

    async fn begin(
        (mut stream, tls, proxy_headers): Self::Raw,
        peer: SocketAddr,
    ) -> io::Result<AcceptedStream<PeerReader, PeerWriter>> {
        let Some(tls) = tls else {
            let origin = PeerOrigin::accepted(&stream, peer, proxy_headers)?;
            let (reader, writer) = Stream::Plain(stream).split();
            return Ok(AcceptedStream::Ready(reader, writer, origin));
        };
        let (origin, speaks_tls) = read_origin(&mut stream, peer, proxy_headers.as_ref()).await?;
        if !speaks_tls {
            let (reader, writer) = Stream::Plain(stream).split();
            return Ok(AcceptedStream::Plain(reader, writer));
        }
        // Box the handshake future, because it needs more memory than the established connection.
        let (reader, writer) = tokio::io::split(Box::pin(tls.accept(stream)).await?);
        Ok(AcceptedStream::Ready(PeerReader::Tls(reader), PeerWriter::Tls(writer), origin))
    }
}
