//! Detects whether a connection leads through a pooler such as PgBouncer.
//!
//! A pooler may run each transaction in another session, where a prepared statement is missing or its name
//! belongs to another client's statement. When a connection is opened, the server announces a process id for
//! cancel requests. A pooler announces an id of its own, which differs from that of the session.

use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::{CancelToken, Client};

use super::cancel::CancelRequest;

/// Returns whether the connection is known to keep one session for its lifetime.
pub(super) async fn has_own_session(client: &Client) -> bool {
    let Ok(row) = client.query_typed_one("SELECT pg_backend_pid()", &[]).await else { return false };
    announced_process(client).await.is_some_and(|announced| row.try_get(0).ok() == Some(announced))
}

async fn announced_process(client: &Client) -> Option<i32> {
    let request = cancel_request(&client.cancel_token()).await?;
    Some(i32::from_be_bytes(*request[8..].first_chunk()?))
}

/// Returns the request that cancels a connection's statement. tokio-postgres reveals it only by sending it,
/// so this sends it to memory.
pub(super) async fn cancel_request(token: &CancelToken) -> Option<CancelRequest> {
    let mut written = Vec::new();
    token.cancel_query_raw(Recorder(&mut written), Unencrypted).await.ok()?;
    written.last_chunk().copied()
}

/// Stands in for the server that receives a cancel request.
struct Recorder<'a>(&'a mut Vec<u8>);

impl AsyncRead for Recorder<'_> {
    /// The only thing that a client reads is the answer to its request for TLS.
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        buf.put_slice(b"S");
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Recorder<'_> {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().0.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl TlsStream for Recorder<'_> {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

/// Leaves the [`Recorder`] unencrypted even if the connection requires TLS.
struct Unencrypted;

impl<'a> TlsConnect<Recorder<'a>> for Unencrypted {
    type Stream = Recorder<'a>;
    type Error = io::Error;
    type Future = Ready<io::Result<Recorder<'a>>>;

    fn connect(self, stream: Recorder<'a>) -> Self::Future {
        ready(Ok(stream))
    }
}
