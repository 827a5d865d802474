//! Runs one native connection: the handshake, the writer task and the shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext};
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{timeout, timeout_at};
use windlass_broker::access::TakesJobs;
use windlass_broker::dispatch::RequestLimits;
use windlass_broker::listener::{ConnectionPermit, PeerOrigin, Rejection, Serve, native_refusal, not_http};
use windlass_broker::support::poll::on_own_wake;
use windlass_broker::support::task;
use windlass_core::access::{Caller, Denial, Need, Operation, allows};
use windlass_core::connection_memory::Priority;
use windlass_core::limits;
use windlass_core::queue::Kinds;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::wire::{FrameError, Hello, PROTOCOL, ServerFrame, Welcome, WorkerHello};
use windlass_core::workers::{Arrival, Details, Liveness};

use super::actor::{ConnectionClosed, SessionActor};
use super::handshake::{handshake_timeout, read_first_frame, rejection};
use super::node_updates::NodeUpdates;
use super::outbound::{NativeWorker, Outbound};
use super::reader::frames;
use super::worker_session::WorkerSession;
use super::{MAILBOX_MESSAGES_MAX, Reserve, SessionParts, WRITE_STALL_MS_MAX, enqueues};
use crate::fault::{self, Point};

/// Timeout for sending the last frames of a connection, in milliseconds.
const FLUSH_MS_MAX: u64 = 2_000;
/// How long a connection stays open after its token is revoked, so that a reply in flight can be sent.
const REVOCATION_GRACE: Duration = Duration::from_secs(1);
/// The maximum number of bytes to write to the socket at a time.
const WRITE_BYTES: usize = 256 * 1024;

/// The reason why a connection ended during or after the handshake.
pub(super) enum ConnectionEnd {
    /// The peer disconnected.
    Gone,
    /// The server refuses the peer and sends it this error.
    Refused(ApiError),
    /// The peer sent an HTTP request, and gets an HTTP response that says this is the wrong port.
    Http,
}

impl From<std::io::Error> for ConnectionEnd {
    fn from(_: std::io::Error) -> ConnectionEnd {
        ConnectionEnd::Gone
    }
}

impl From<FrameError> for ConnectionEnd {
    fn from(error: FrameError) -> ConnectionEnd {
        let code = match error {
            FrameError::TooLong { .. } => ErrorCode::TooLarge,
            FrameError::Garbled(_) => ErrorCode::Invalid,
        };
        ConnectionEnd::Refused(ApiError::new(code, error.to_string()))
    }
}

impl Serve for SessionParts {
    const NAME: &'static str = "native";

    async fn serve<R, W>(
        self,
        mut reader: R,
        mut writer: W,
        mut origin: PeerOrigin,
        mut permit: ConnectionPermit,
    ) where
        R: AsyncRead + Unpin + 'static,
        W: AsyncWrite + Unpin + 'static,
    {
        let mut buffer = BytesMut::with_capacity(limits::FRAME_BYTES_MAX_UNGREETED);
        let greeting =
            timeout_at(permit.deadline(), read_hello(&mut reader, &mut buffer, &mut origin, &self)).await;
        let peer = origin.peer();
        let (hello, caller) = match greeting.unwrap_or_else(|_| Err(handshake_timeout())) {
            Ok(greeted) => greeted,
            Err(ConnectionEnd::Gone) => return,
            Err(ConnectionEnd::Http) => return write_and_close(&mut writer, &not_http(Self::NAME)).await,
            Err(ConnectionEnd::Refused(error)) => {
                return refuse(&mut writer, peer, error, &self.budget).await;
            }
        };
        permit.finish_handshake();
        let takes_jobs = if hello.worker.is_some() { TakesJobs::Yes } else { TakesJobs::No };
        let _listed =
            self.access.list_connection(&caller, Self::NAME, peer.to_string(), &hello.client, takes_jobs);
        if hello.magic == enqueues::MAGIC {
            // The client goes on over HTTP, whatever the error was.
            return drop(Box::pin(enqueues::serve(reader, writer, buffer, caller, &self)).await);
        }
        let (unsent, need) = match hello.worker {
            Some(_) => (self.budget.memory.deliveries(), Need::Work),
            None => (self.budget.memory.requests(), Need::Enqueue),
        };
        let link = Outbound::new(hello.protocol, Arc::clone(&self.lingering), &unsent);
        link.send(&ServerFrame::Welcome(welcome(&hello, &self)));
        let updates = NodeUpdates::begin(&link, &self);
        let worker = match register_worker(&hello, &link, &caller, &self) {
            Ok(worker) => worker,
            Err(error) => return refuse(&mut writer, peer, error, &self.budget).await,
        };
        invite_to_gossip(&hello, &link, &self);
        let session = worker.as_ref().map(|worker| worker.session);
        let (actor, read) =
            SessionActor::new(self.clone(), link.clone(), caller.clone(), hello.protocol, worker);
        let actor = SessionActor::create(|ctx| {
            ctx.set_mailbox_capacity(MAILBOX_MESSAGES_MAX);
            let memory = (self.budget.memory.requests(), Priority::of(caller.grant.role, need));
            ctx.add_stream(frames(reader, buffer, Arc::clone(&link), memory));
            actor
        });
        let writing = task::spawn_local(write_all(writer, Arc::clone(&link)));
        let read = tokio::select! {
            biased;
            end = closed_by_server(&link, updates, &caller, &self) => end,
            read = read => read.map_or(Ok(()), Err),
        };
        if let Err(ConnectionEnd::Refused(error)) = read {
            if let Some(left_out) = self.budget.violation_log.pass() {
                tracing::warn!(%peer, %error, left_out, "closing a connection after a protocol error");
            }
            link.send(&ServerFrame::Refused(error));
        }
        // Sending fails only if the actor has already stopped.
        let said_goodbye = actor.send(ConnectionClosed).await.unwrap_or(false);
        if let Some(session) = session {
            self.workers.change(|workers, now| workers.close(now.mono, session, said_goodbye));
        }
        link.finish.cancel();
        // This wait is bounded, because the writer's final flush has a timeout.
        let _ = writing.await;
        link.discard_outgoing();
    }

    fn excuse(&self, why: Rejection) -> Bytes {
        rejection(why)
    }

    fn beyond_limit(&self, max: u32, taken: u32) -> Option<SessionParts> {
        Some(SessionParts { reserve: Some(Reserve { max, taken }), ..self.clone() })
    }
}

/// Waits until the server closes the connection or the writer detects a disconnect.
async fn closed_by_server(
    link: &Outbound,
    updates: NodeUpdates,
    caller: &Caller,
    parts: &SessionParts,
) -> Result<(), ConnectionEnd> {
    tokio::select! {
        biased;
        () = link.broken.cancelled() => Err(ConnectionEnd::Gone),
        // The session has sent its last frame, and further input is not read.
        () = link.finish.cancelled() => Ok(()),
        () = parts.phases.closing.cancelled() => Ok(()),
        never = updates.follow(link, parts) => match never {},
        error = revoked(caller, parts) => Err(ConnectionEnd::Refused(error)),
    }
}

/// Waits until the client's token expires or is revoked, and then for a short grace period. The client's
/// frames are refused immediately, but the grace period lets a client that revoked its own token receive the
/// reply.
async fn revoked(caller: &Caller, parts: &SessionParts) -> ApiError {
    let error = parts.access.end_of_session(caller).await;
    tokio::time::sleep(REVOCATION_GRACE).await;
    error
}

async fn read_hello(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    origin: &mut PeerOrigin,
    parts: &SessionParts,
) -> Result<(Hello, Arc<Caller>), ConnectionEnd> {
    origin.read_header(reader, buffer).await?;
    let (namespace, mut hello) = read_first_frame(reader, buffer).await?;
    let token = hello.token.take();
    let caller = parts.access.admit(namespace.as_ref(), token.as_deref(), origin);
    let caller = caller.map_err(|error| {
        // Only count the refusal here. It is logged when the connection is closed.
        if error.code == ErrorCode::Denied {
            parts.access.refusals().count(Denial::Token);
        }
        ConnectionEnd::Refused(error)
    })?;
    if let Some(reserve) = parts.reserve {
        super::reserve::admit(reserve, &hello, &caller, &parts.access).map_err(ConnectionEnd::Refused)?;
    }
    if hello.worker.is_some() {
        allows(&caller.grant, Operation::Fetch, None).map_err(|refused| {
            ConnectionEnd::Refused(ApiError::new(ErrorCode::Denied, refused.to_string()))
        })?;
    }
    Ok((hello, Arc::new(caller)))
}

fn welcome(hello: &Hello, parts: &SessionParts) -> Welcome {
    let (greeting, timing) = (&parts.greeting, parts.workers.timing());
    Welcome {
        protocol: hello.protocol.min(PROTOCOL),
        server: greeting.server.clone(),
        node: greeting.node.clone(),
        gossip_addr: String::new(),
        cluster: greeting.cluster.clone(),
        heartbeat_ms: timing.heartbeat_ms,
        lease_ms: timing.lease_ms,
        resume_grace_ms: timing.grace_ms,
        frame_bytes_max: u32::try_from(limits::FRAME_BYTES_MAX).unwrap_or(u32::MAX),
    }
}

/// Registers the client if it is a worker.
fn register_worker(
    hello: &Hello,
    link: &Arc<Outbound>,
    caller: &Arc<Caller>,
    parts: &SessionParts,
) -> Result<Option<WorkerSession>, ApiError> {
    let Some(WorkerHello { id, name, host, pid, kinds, gossip_id }) = hello.worker.clone() else {
        return Ok(None);
    };
    let (accepted, client) = (Kinds::new(&kinds), hello.client.clone());
    let arrival = Arrival {
        holder: id,
        details: Details { name, host, pid, client, kinds, gossip_id, labels: Vec::new() },
        liveness: Liveness::native(parts.workers.timing()),
        caller: Arc::clone(caller),
        connection: Some(Arc::new(NativeWorker { id, link: Arc::clone(link) }) as _),
    };
    let (session, inherited) = parts.workers.change(|workers, now| workers.open(now, arrival))?;
    Ok(Some(WorkerSession::new(session, accepted, inherited)))
}

/// Sends the key of the gossip to a worker that wants to join, if there is room. No other client gets it.
fn invite_to_gossip(hello: &Hello, link: &Outbound, parts: &SessionParts) {
    if let Some(worker) = hello.worker.as_ref().filter(|worker| !worker.gossip_id.is_empty()) {
        let invitation = parts.greeting.gossip.clone().filter(|_| parts.api.invites(&worker.gossip_id));
        link.send(&ServerFrame::Gossip(invitation));
    }
}

/// Writes outgoing frames until the connection ends, and then flushes the remaining ones.
async fn write_all(mut writer: impl AsyncWrite + Unpin, link: Arc<Outbound>) {
    let over = on_own_wake(async {
        tokio::select! {
            biased;
            () = link.broken.cancelled() => false,
            () = link.finish.cancelled() => true,
        }
    });
    tokio::pin!(over);
    let ended = loop {
        let chunk = tokio::select! {
            biased;
            ended = &mut over => break ended,
            chunk = link.next_outgoing() => chunk,
        };
        if write_chunk(&mut writer, chunk, &link).await.is_err() {
            // Write nothing more: a frame may be incomplete, and the peer would read later frames as its
            // remainder.
            return link.broken.cancel();
        }
    };
    if ended || link.finish.is_cancelled() {
        write_and_close(&mut writer, &link.take_outgoing()).await;
    }
}

async fn write_chunk(
    writer: &mut (impl AsyncWrite + Unpin),
    chunk: BytesMut,
    link: &Outbound,
) -> std::io::Result<()> {
    fault::pass_or_fail(Point::SessionBeforeWrite)?;
    for part in chunk.chunks(WRITE_BYTES) {
        let mut rest = part;
        while !rest.is_empty() {
            let mut writing = std::pin::pin!(write_some(writer, rest));
            // Try without a timer first, since the write usually completes immediately.
            let written = match writing.as_mut().now_or_never() {
                Some(written) => written?,
                None => tokio::select! {
                    biased;
                    written = timeout(Duration::from_millis(WRITE_STALL_MS_MAX), writing) => written??,
                    () = link.broken.cancelled() => return Err(std::io::ErrorKind::ConnectionAborted.into()),
                },
            };
            if written == 0 {
                return Err(std::io::ErrorKind::WriteZero.into());
            }
            rest = &rest[written..];
        }
    }
    fault::pass_or_fail(Point::SessionAfterWrite)
}

/// Writes part of `rest`. Flushes once all of it is written, so that no data stays in TLS buffers.
async fn write_some(writer: &mut (impl AsyncWrite + Unpin), rest: &[u8]) -> std::io::Result<usize> {
    let written = writer.write(rest).await?;
    if written == rest.len() {
        writer.flush().await?;
    }
    Ok(written)
}

async fn refuse(
    writer: &mut (impl AsyncWrite + Unpin),
    peer: SocketAddr,
    error: ApiError,
    budget: &RequestLimits,
) {
    if let Some(left_out) = budget.violation_log.pass() {
        tracing::warn!(%peer, %error, left_out, "connection refused");
    }
    write_and_close(writer, &native_refusal(error)).await;
}

async fn write_and_close(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) {
    let flush = async {
        writer.write_all(bytes).await?;
        writer.shutdown().await
    };
    // Ignore errors, because the peer may already have disconnected.
    let _ = timeout(Duration::from_millis(FLUSH_MS_MAX), flush).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, BufWriter};
    use windlass_core::connection_memory::ConnectionMemory;

    use super::*;

    #[actix_rt::test]
    async fn connection_writes_no_further_frame_after_a_partly_written_one() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let link = Outbound::new(PROTOCOL, Arc::default(), &ConnectionMemory::default().requests());
        let error = ApiError::new(ErrorCode::Busy, "x".repeat(1_000));
        link.send(&ServerFrame::Refused(error.clone()));
        actix_rt::spawn(write_all(ours, Arc::clone(&link)));
        let mut received = vec![theirs.read_u8().await.unwrap()];
        link.send(&ServerFrame::HeartbeatAck { seq: 1 });
        link.broken.cancel();
        link.finish.cancel();
        theirs.read_to_end(&mut received).await.unwrap();
        assert!(received.len() < 1_000 && native_refusal(error).starts_with(&received), "{received:?}");
    }

    /// `BufWriter` holds back data until it is flushed, as a TLS stream may.
    #[tokio::test]
    async fn frame_reaches_the_client_even_if_the_writer_buffers_data() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let mut writer = BufWriter::new(ours);
        let written = write_some(&mut writer, b"frame").await;
        let mut got = [0; 5];
        let read = timeout(Duration::from_secs(5), theirs.read_exact(&mut got)).await;
        read.expect("the frame arrives in time").expect("the read succeeds");
        assert_eq!((written.expect("written"), &got), (5, b"frame"));
    }
}
