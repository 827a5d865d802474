//! Moves an accepted connection from the node's thread to the thread of its namespace.

use std::io::{self, Cursor};
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use super::accept::REJECTIONS_MAX;
use super::reserve::RESERVE_MAX;
use super::{
    ConnectionLimit, ConnectionPermit, Listener, PeerOrigin, PeerReader, PeerWriter, Rejection, Serve,
    ShutdownPhases, close_with,
};

/// A connection whose namespace is known.
pub struct RoutedConnection {
    /// The half of the socket that is read.
    pub reader: PeerReader,
    /// The half of the socket that is written.
    pub writer: PeerWriter,
    /// The bytes that the router has read. The protocol handler reads them again.
    pub received: Bytes,
    /// The client's address.
    pub origin: PeerOrigin,
    /// The connection's place in the limits of the node's port.
    pub permit: ConnectionPermit,
}

/// The connections of one protocol that are on their way to a namespace.
pub struct Inbox {
    /// Receives the connections from the node's router.
    pub connections: mpsc::Receiver<RoutedConnection>,
    /// Checks the namespace's limit of connections.
    pub reached_quota: QuotaCheck,
}

/// Returns a namespace's connection quota if it is reached. It takes the namespace's connections on a port,
/// and the port's free places.
pub type QuotaCheck = Box<dyn Fn(&ConnectionLimit, u32) -> Option<u32>>;

impl Listener {
    /// Starts serving the connections of `inbox`, and counts them in `open`. Must be called on the arbiter of
    /// the namespace.
    pub fn routed(
        inbox: Inbox,
        serve: impl Serve,
        open: Arc<ConnectionLimit>,
        phases: ShutdownPhases,
    ) -> Listener {
        Listener::run(phases, |sessions| receive(inbox, serve, open, sessions))
    }
}

async fn receive(mut inbox: Inbox, serve: impl Serve, open: Arc<ConnectionLimit>, sessions: TaskTracker) {
    let (rejections, reserve) = (TaskTracker::new(), ConnectionLimit::new(RESERVE_MAX));
    while let Some(RoutedConnection { reader, writer, received, origin, permit }) =
        inbox.connections.recv().await
    {
        let (reader, writer) = match register_here(reader, writer) {
            Ok(halves) => halves,
            Err(error) => {
                tracing::debug!(%error, peer = %origin.peer(), "a connection could not change threads");
                continue;
            }
        };
        let handler = match (inbox.reached_quota)(&open, permit.free_places()) {
            None => Ok((serve.clone(), None)),
            Some(max) => {
                let handler = serve.beyond_limit(max, reserve.taken());
                handler.and_then(|handler| Some((handler, Some(reserve.take()?)))).ok_or(max)
            }
        };
        match handler.and_then(|handler| Ok((handler, open.take().ok_or(open.max())?))) {
            Ok(((handler, reserved), place)) => {
                let serving = handler.serve(Cursor::new(received).chain(reader), writer, origin, permit);
                // Without the box, the task would reserve memory for the large future twice.
                let serving = Box::pin(serving);
                sessions.spawn_local(async move {
                    serving.await;
                    drop((place, reserved));
                });
            }
            Err(max) if rejections.len() < REJECTIONS_MAX => {
                rejections.spawn_local(close_with(reader, writer, serve.excuse(Rejection::TooMany(max))));
            }
            Err(_) => {}
        }
    }
}

/// Registers the socket with the runtime of the current thread. Otherwise every read would also wake the
/// thread that accepted it.
fn register_here(reader: PeerReader, writer: PeerWriter) -> io::Result<(PeerReader, PeerWriter)> {
    match (reader, writer) {
        (PeerReader::Plain(reader), PeerWriter::Plain(writer)) => {
            let socket = reader.reunite(writer).map_err(io::Error::other)?.into_std()?;
            let (reader, writer) = TcpStream::from_std(socket)?.into_split();
            Ok((PeerReader::Plain(reader), PeerWriter::Plain(writer)))
        }
        (PeerReader::Tls(reader), PeerWriter::Tls(writer)) => {
            let mut stream = reader.unsplit(writer);
            // The socket cannot be moved out of the TLS session, so it is replaced with a duplicate.
            let socket = stream.get_mut().0;
            let duplicate = socket2::SockRef::from(&*socket).try_clone()?;
            *socket = TcpStream::from_std(duplicate.into())?;
            let (reader, writer) = tokio::io::split(stream);
            Ok((PeerReader::Tls(reader), PeerWriter::Tls(writer)))
        }
        _ => Err(io::Error::other("the two halves belong to different connections")),
    }
}
