//! Provides one type for both plain and TLS streams. The dispatch costs one comparison per system call.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_rustls::server::TlsStream;

/// A connection, or one half of a connection, with or without TLS.
#[derive(Debug)]
pub enum MaybeTls<P, T> {
    /// Without TLS.
    Plain(P),
    /// With TLS.
    Tls(T),
}

/// The receiving half of a connection.
pub type PeerReader = MaybeTls<OwnedReadHalf, ReadHalf<TlsStream<TcpStream>>>;
/// The sending half of a connection.
pub type PeerWriter = MaybeTls<OwnedWriteHalf, WriteHalf<TlsStream<TcpStream>>>;
/// An unsplit connection, which is the form that the HTTP server needs.
pub type Stream = MaybeTls<TcpStream, Box<TlsStream<TcpStream>>>;

impl Stream {
    /// Splits the connection into its halves.
    pub fn split(self) -> (PeerReader, PeerWriter) {
        match self {
            Stream::Plain(plain) => {
                let (reader, writer) = plain.into_split();
                (PeerReader::Plain(reader), PeerWriter::Plain(writer))
            }
            Stream::Tls(tls) => {
                let (reader, writer) = tokio::io::split(*tls);
                (PeerReader::Tls(reader), PeerWriter::Tls(writer))
            }
        }
    }
}

impl<P: AsyncRead + Unpin, T: AsyncRead + Unpin> AsyncRead for MaybeTls<P, T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            MaybeTls::Plain(plain) => Pin::new(plain).poll_read(cx, buf),
            // Treat a TLS connection that closes without `close_notify` as a normal end of stream. Many
            // clients close that way, and each protocol can detect a truncated message itself.
            MaybeTls::Tls(tls) => Poll::Ready(match ready!(Pin::new(tls).poll_read(cx, buf)) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
                read => read,
            }),
        }
    }
}

impl<P: AsyncWrite + Unpin, T: AsyncWrite + Unpin> AsyncWrite for MaybeTls<P, T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            MaybeTls::Plain(plain) => Pin::new(plain).poll_write(cx, buf),
            MaybeTls::Tls(tls) => Pin::new(tls).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            MaybeTls::Plain(plain) => Pin::new(plain).poll_flush(cx),
            MaybeTls::Tls(tls) => Pin::new(tls).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            MaybeTls::Plain(plain) => Pin::new(plain).poll_shutdown(cx),
            MaybeTls::Tls(tls) => Pin::new(tls).poll_shutdown(cx),
        }
    }
}
