//! Routes native and AMQP connections. The router reads a client's handshake until it knows the namespace. It
//! then passes the connection to that namespace's thread or forwards it to the owner, in both cases together
//! with the bytes that it has read. It never authenticates a client; the namespace does.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncWriteExt, sink};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::either::Either;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use windlass_broker::access::ConfiguredTokens;
use windlass_broker::listener::{
    ConnectionLimit, ConnectionPermit, Handle, LogLimiter, PeerOrigin, PeerReader, PeerWriter, Rejection,
    RoutedConnection, close_with, native_refusal,
};
use windlass_broker::namespaces::Login;
use windlass_core::cluster::ShardNo;
use windlass_core::requests::choose_namespace;
use windlass_core::requests::{ApiError, ErrorCode};

use super::table::{NamespaceLookup, Table};
use crate::http::Upgraded;
use crate::native;
use crate::proxy::{OWNER_WAIT, Peer, PeerStream, Protocol, REDIAL};

const SWITCHING_PROTOCOLS: &[u8] =
    b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: windlass\r\n\r\n";

/// The handler of the native or the AMQP port.
#[derive(Clone)]
pub(super) struct ConnectionRouter {
    pub(super) protocol: Protocol,
    pub(super) table: Table,
    pub(super) configured: ConfiguredTokens,
    /// The limits of the port.
    pub(super) limit: Arc<ConnectionLimit>,
    /// Cancelled when the connections that this node's thread still handles must be closed.
    pub(super) closing: CancellationToken,
    pub(super) log_limiter: Arc<LogLimiter>,
}

/// The way to a connection's namespace.
enum Route {
    Local(tokio::sync::mpsc::OwnedPermit<RoutedConnection>),
    Remote(ShardNo, Arc<Peer>, PeerStream),
}

impl Handle<PeerReader, PeerWriter> for ConnectionRouter {
    fn name(&self) -> &'static str {
        self.protocol.name()
    }

    async fn handle(
        self,
        reader: PeerReader,
        writer: PeerWriter,
        origin: PeerOrigin,
        permit: ConnectionPermit,
    ) {
        let connection = RoutedConnection { reader, writer, received: Bytes::new(), origin, permit };
        if let Some(only) = self.table.only_namespace() {
            // If the namespace is stopping, the connection is closed and the client tries again.
            return drop(only.inbox(self.protocol).send(connection).await);
        }
        tokio::select! {
            biased;
            // The box keeps the task small on a node without namespaces.
            () = Box::pin(self.route(connection)) => {}
            () = self.closing.cancelled() => {}
        }
    }

    fn rejection(&self, why: Rejection) -> Bytes {
        if self.protocol == Protocol::Amqp { windlass_amqp::rejection(why) } else { native::rejection(why) }
    }
}

impl ConnectionRouter {
    /// Completes the upgrade of an HTTP connection, and routes it like a native one.
    pub(super) async fn upgrade(self, upgraded: Upgraded) {
        let Upgraded { stream, origin, request, permit } = upgraded;
        let (reader, mut writer) = stream.split();
        let login = Login { namespace: request.namespace.clone(), token: request.token.clone() };
        let switching = async {
            writer.write_all(SWITCHING_PROTOCOLS).await?;
            writer.flush().await
        };
        if let Ok(Ok(())) = timeout_at(permit.deadline(), switching).await {
            let received = native::upgrade_handshake(request);
            let connection = RoutedConnection { reader, writer, received, origin, permit };
            self.closing.run_until_cancelled(self.pass_on(connection, &login)).await;
        }
    }

    async fn route(&self, mut connection: RoutedConnection) {
        match self.read_login(&mut connection).await {
            Ok(login) => self.pass_on(connection, &login).await,
            Err(last) => close_with(connection.reader, connection.writer, last).await,
        }
    }

    async fn pass_on(&self, connection: RoutedConnection, login: &Login) {
        match self.find(login, &connection.origin).await {
            Ok(Route::Local(inbox)) => {
                drop(inbox.send(RoutedConnection { origin: connection.origin.routed(), ..connection }));
            }
            Ok(Route::Remote(shard, owner, stream)) => {
                let RoutedConnection { reader, writer, received, mut permit, .. } = connection;
                // The connection to the owner needs a second file descriptor. If the port is full, the count
                // is off by one until this connection closes.
                let _descriptor = self.limit.reserve(1);
                permit.finish_handshake();
                let replaced = self.table.replaced(shard, &owner);
                self.table.traffic.forward(self.protocol, reader, writer, stream, received, replaced).await;
            }
            Err(error) => {
                if let Some(left_out) = self.log_limiter.pass() {
                    let (door, peer) = (self.protocol.name(), connection.origin.peer());
                    tracing::warn!(door, %peer, %error, left_out, "connection refused");
                }
                let is_amqp = self.protocol == Protocol::Amqp;
                let last = if is_amqp { windlass_amqp::login_refusal(&error) } else { native_refusal(error) };
                close_with(connection.reader, connection.writer, last).await;
            }
        }
    }

    /// Reads the client's handshake, and keeps a copy of all its bytes in `connection.received`.
    ///
    /// # Errors
    /// Returns the last bytes to send to the client.
    async fn read_login(&self, connection: &mut RoutedConnection) -> Result<Login, Bytes> {
        let RoutedConnection { reader, writer, origin, permit, .. } = connection;
        let (mut buffer, deadline) = (BytesMut::new(), permit.deadline());
        // After a timeout, the protocol's reader below times out too, and has the right message.
        if let Ok(Err(_)) = timeout_at(deadline, origin.read_header(reader, &mut buffer)).await {
            return Err(Bytes::new());
        }
        let mut received = buffer.clone();
        let mut reader = InspectReader::new(reader, |bytes: &[u8]| received.extend_from_slice(bytes));
        let login = if self.protocol == Protocol::Amqp {
            let mut greetings = if origin.is_routed() { Either::Left(sink()) } else { Either::Right(writer) };
            windlass_amqp::read_login(&mut reader, &mut buffer, &mut greetings, deadline).await
        } else {
            native::read_login(&mut reader, &mut buffer, deadline).await
        };
        connection.received = received.freeze();
        login
    }

    /// Finds the namespace's thread or connects to its owner. Keeps trying for up to [`OWNER_WAIT`].
    async fn find(&self, login: &Login, origin: &PeerOrigin) -> Result<Route, ApiError> {
        let (table, token) = (&self.table, login.token.as_deref());
        let name = choose_namespace(login.namespace.as_ref(), token)?;
        let deadline = Instant::now() + OWNER_WAIT;
        let why = loop {
            let why = match table.locate(&name, deadline).await {
                NamespaceLookup::Unknown => {
                    return Err(self.configured.refuse_unknown(&table.catalog, false, &name, token));
                }
                NamespaceLookup::Unavailable(why) => break why,
                // The wait is limited, so that a stalled namespace cannot use up the port's slots for
                // unauthenticated connections.
                NamespaceLookup::Local(local) => {
                    match timeout_at(deadline, local.inbox(self.protocol).clone().reserve_owned()).await {
                        Ok(Ok(inbox)) => return Ok(Route::Local(inbox)),
                        _ => format!("namespace {name} accepts no connections at this moment; try again"),
                    }
                }
                // Two nodes with different views must not pass a connection back and forth.
                NamespaceLookup::Remote(..) if origin.is_routed() => {
                    format!("namespace {name} is moving; try again")
                }
                NamespaceLookup::Remote(shard, owner) => {
                    let (endpoints, needs_tls) = ((origin.peer(), origin.server()), table.tls.is_some());
                    match owner.connect(self.protocol, endpoints, needs_tls, &table.clock).await {
                        Ok(stream) => return Ok(Route::Remote(shard, owner, stream)),
                        Err(error) => {
                            format!("the owner {} cannot be reached ({error}); try again", owner.name)
                        }
                    }
                }
            };
            if Instant::now() >= deadline {
                break why;
            }
            sleep_until(deadline.min(Instant::now() + REDIAL)).await;
        };
        table.traffic.count_refusal(self.protocol);
        Err(ApiError::new(ErrorCode::Unavailable, why))
    }
}
