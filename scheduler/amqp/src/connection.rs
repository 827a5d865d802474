//! Runs one AMQP connection: reads frames, writes replies and deliveries, and checks heartbeats.

use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};
use windlass_broker::listener::{ConnectionPermit, PeerOrigin, Rejection, Reserve, Serve};
use windlass_broker::namespaces::Login;
use windlass_core::access::{Attempt, Denial};
use windlass_core::requests::ApiError;

use crate::error::{AmqpError, ReplyCode};
use crate::handshake::{self, HandshakeError, greet};
use crate::service::AmqpParts;
use crate::session::events::SessionEvents;
use crate::session::output::writable;
use crate::session::publishing::publish::BUSY_RETRY;
use crate::session::purge::purged;
use crate::session::{AmqpSession, Flow};
use crate::wire::frame::{HEARTBEAT, next_frame, put_frame};
use crate::wire::method::Method;
use crate::{FRAME_BYTES_MAX, OUT_BYTES_HIGH};

/// The number of bytes to read from the socket at a time.
const READ_BYTES: usize = 16 * 1024;
/// The number of bytes to read at a time from a client that sends continuously. A larger read gives larger
/// commits, because messages that are read together are committed together.
const READ_BYTES_BUSY: usize = 64 * 1024;
/// Bytes read from one client before the task yields, so that a busy client cannot starve other connections.
const TURN_BYTES: usize = 512 * 1024;
/// How long a client has to read the last frames and confirm the close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval of heartbeats to a blocked client that has negotiated none.
const BLOCKED_PROBE_INTERVAL: Duration = Duration::from_secs(15);

impl Serve for AmqpParts {
    const NAME: &'static str = "amqp";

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
        let mut buffer = BytesMut::new();
        let greeting = async {
            origin.read_header(&mut reader, &mut buffer).await?;
            greet(&mut reader, &mut buffer, &mut writer, &origin, &self.access, self.reserve).await
        };
        let negotiated = timeout_at(permit.deadline(), greeting).await.unwrap_or(Err(HandshakeError::Gone));
        let (caller, negotiated, client) = match negotiated {
            Ok(negotiated) => negotiated,
            Err(HandshakeError::Gone) => return,
            Err(HandshakeError::Refused(error)) => {
                if error.code == ReplyCode::ACCESS_REFUSED {
                    let (from, text) = (origin.peer().to_string(), error.to_string());
                    let attempt = Attempt {
                        who: "",
                        from: &from,
                        what: "login by AMQP",
                        why: Denial::Token,
                        text: &text,
                    };
                    self.access.refusals().note(&attempt);
                }
                let _ = timeout(CLOSE_TIMEOUT, writer.write_all(&refusal(&error))).await;
                let _ = timeout(CLOSE_TIMEOUT, writer.shutdown()).await;
                return;
            }
        };
        permit.finish_handshake();
        let (mut session, events) =
            AmqpSession::new(&self, caller, origin.peer().to_string(), negotiated, client);
        let mut wire =
            Wire { reader, writer, buffer, is_reset: false, is_silent: false, blocked_since: None };
        let end = tokio::select! {
            biased;
            () = self.phases.closing.cancelled() => forced("the server is stopping, or the virtual host is moving to another node; reconnect"),
            end = wire.run(&mut session, events) => end,
        };
        tracing::debug!(peer = %origin.peer(), error = end.as_ref().map(ToString::to_string), "AMQP connection ended");
        if self.phases.closing.is_cancelled() {
            self.state.consumers().table().keep_leases();
        } else if origin.is_forwarded() && wire.has_lost_forwarder().await {
            // The forwarding node has stopped, which is not the client's failure.
            session.interrupt();
        }
        session.end().await;
        if !wire.finish_body(&mut session).await {
            return;
        }
        let Some(_memory) = session.gather_output() else { return };
        if let Some(error) = end {
            close(&mut session.out, &error, session.method);
        }
        wire.shut_down(&mut session.out).await;
    }

    fn excuse(&self, why: Rejection) -> Bytes {
        rejection(why)
    }

    fn beyond_limit(&self, max: u32, taken: u32) -> Option<AmqpParts> {
        Some(AmqpParts { reserve: Some(Reserve { max, taken }), ..self.clone() })
    }
}

/// Encodes the frame for a client that is refused before its handshake.
pub fn rejection(why: Rejection) -> Bytes {
    let text = match why {
        Rejection::TooMany(max) => handshake::too_many(max),
        Rejection::Crowded => {
            "too many connections from your address have not logged in yet; try again in a \
                 moment"
                .to_owned()
        }
        Rejection::SpeaksTls => "this port requires TLS; use amqps:// in the URL".to_owned(),
    };
    refusal(&AmqpError::connection(ReplyCode::CONNECTION_FORCED, text))
}

/// Performs the handshake until the client has named its virtual host. The node's router uses this to find
/// the namespace, whose session then reads the client's bytes again.
///
/// # Errors
/// Returns the last bytes to send to the client.
pub async fn read_login(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    writer: &mut (impl AsyncWrite + Unpin),
    deadline: Instant,
) -> Result<Login, Bytes> {
    match timeout_at(deadline, handshake::read_login(reader, buffer, writer)).await {
        Ok(Ok(login)) => Ok(login),
        Ok(Err(HandshakeError::Refused(error))) => Err(refusal(&error)),
        Ok(Err(HandshakeError::Gone)) | Err(_) => Err(Bytes::new()),
    }
}

/// Encodes the frame for a client whose login the router refuses.
pub fn login_refusal(error: &ApiError) -> Bytes {
    refusal(&handshake::login_error(error))
}

fn forced(text: &str) -> Option<AmqpError> {
    Some(AmqpError::connection(ReplyCode::CONNECTION_FORCED, text))
}

fn lost_page(session: &AmqpSession) -> Option<AmqpError> {
    if !session.stream_reads.is_lost {
        return None;
    }
    let text = "the client stopped reading in a message of a stream, which is no longer available";
    tracing::warn!(from = session.caller.from, "closing an AMQP connection: {text}");
    forced(text)
}

/// Encodes the `connection.close` frame that a rejected client receives.
fn refusal(error: &AmqpError) -> Bytes {
    let mut out = BytesMut::new();
    close(&mut out, error, (0, 0));
    out.freeze()
}

/// Appends a `connection.close` frame with the error and the method that caused it.
fn close(out: &mut BytesMut, error: &AmqpError, (class, method): (u16, u16)) {
    Method::Close { code: error.code.0, text: error.reply_text(), class, method }.put(out, 0);
}

struct Wire<R, W> {
    reader: R,
    writer: W,
    buffer: BytesMut,
    /// Whether the peer has reset the connection instead of closing it.
    is_reset: bool,
    /// Whether the peer has missed its heartbeats.
    is_silent: bool,
    /// Since when back-pressure has kept the socket from being read.
    blocked_since: Option<Instant>,
}

fn is_reset(result: &std::io::Result<usize>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Wire<R, W> {
    /// Serves the connection until the client disconnects or an error occurs. Returns the error to report to
    /// the client, if any.
    async fn run(&mut self, session: &mut AmqpSession, mut events: SessionEvents) -> Option<AmqpError> {
        let interval = Duration::from_secs(session.negotiated.heartbeat_s.into());
        let (mut last_write, mut silent) = (Instant::now(), pin!(session.worker.silent().cancelled_owned()));
        let (mut read_bytes, mut turn_bytes) = (READ_BYTES, 0);
        loop {
            session.worker.set_busy(true);
            match self.handle_frames(session).await {
                Ok(Flow::Continue) => {}
                end => return end.err(),
            }
            let is_idle = session.out.is_empty() && !session.has_output_beside_buffer();
            let writable =
                writable(&session.large_body, &session.stream_reads, &session.out, session.written);
            let (turn_end, stall_check) = (session.turn_ends_at(), session.output_memory.check_at);
            let must_retry = session.must_retry(&self.buffer);
            let may_read = session.may_handle(&self.buffer) || self.buffer.len() < READ_BYTES;
            if !may_read || session.purge.is_some() {
                // Back-pressure hides heartbeats, and some clients send none while they wait for a reply.
                session.worker.record_activity();
                session.reservations.note_progress();
            }
            let heartbeat_at = self.next_heartbeat(interval, last_write, may_read);
            self.prepare_buffer(read_bytes, may_read);
            session.worker.set_busy(false);
            tokio::select! {
                written = self.writer.write(writable), if !writable.is_empty() => {
                    self.is_reset = is_reset(&written);
                    let Ok(written) = written else { break };
                    session.wrote(written);
                    last_write = Instant::now();
                    if session.writable().is_empty() && self.writer.flush().await.is_err() {
                        break;
                    }
                }
                read = self.reader.read_buf(&mut self.buffer), if may_read => match read {
                    Ok(0) | Err(_) => {
                        self.is_reset = is_reset(&read);
                        break;
                    }
                    Ok(read) => {
                        session.worker.record_activity();
                        read_bytes = if read < READ_BYTES { READ_BYTES } else { READ_BYTES_BUSY };
                        turn_bytes += read;
                        if turn_bytes >= TURN_BYTES {
                            turn_bytes = 0;
                            tokio::task::yield_now().await;
                        }
                    }
                },
                event = events.next(session.out.len() < OUT_BYTES_HIGH) => session.handle_event(event).await,
                purged = purged(&mut session.purge) => if let Err(error) = session.end_purge(purged).await {
                    return Some(error);
                },
                () = tokio::time::sleep(BUSY_RETRY), if must_retry => {}
                () = tokio::time::sleep_until(turn_end.unwrap_or(last_write)), if turn_end.is_some() => session.end_turn(),
                () = tokio::time::sleep_until(stall_check.unwrap_or(last_write)), if stall_check.is_some() => {}
                () = session.state.parts().clock.sleep_until(None, session.hung.check_at), if session.hung.check_at.is_some() => {}
                error = &mut session.revoked => return forced(&error.message),
                () = tokio::time::sleep_until(heartbeat_at.unwrap_or(last_write)), if is_idle && heartbeat_at.is_some() => {
                    put_frame(&mut session.out, HEARTBEAT, 0, |_| {});
                }
                () = &mut silent => {
                    self.note_silence(session);
                    break;
                }
            }
        }
        self.handle_remaining_frames(session, &mut events).await;
        None
    }

    /// Returns when to send a heartbeat. A blocked client gets them even if it has asked for none, because
    /// only a write shows that a socket which is not read has been closed.
    fn next_heartbeat(&mut self, interval: Duration, last_write: Instant, may_read: bool) -> Option<Instant> {
        self.blocked_since = (!may_read).then(|| self.blocked_since.unwrap_or_else(Instant::now));
        if interval.is_zero() {
            Some(self.blocked_since?.max(last_write) + BLOCKED_PROBE_INTERVAL)
        } else {
            Some(last_write + interval / 2)
        }
    }

    fn note_silence(&mut self, session: &AmqpSession) {
        tracing::info!(
            connection = session.connection,
            "closing an AMQP connection that missed its heartbeats"
        );
        self.is_silent = true;
    }

    /// Returns whether a forwarded connection has ended because of the forwarding node. A node that works
    /// follows a close at once, even if its client is silent.
    async fn has_lost_forwarder(&mut self) -> bool {
        if !self.is_silent {
            return self.is_reset;
        }
        let closed = async {
            self.writer.shutdown().await?;
            self.reader.read(&mut [0]).await
        };
        timeout(3 * super::HALF_OPEN_MAX, closed).await.is_err()
    }

    fn prepare_buffer(&mut self, read_bytes: usize, may_read: bool) {
        if self.buffer.is_empty() && self.buffer.capacity() > 2 * read_bytes {
            // All buffered input has been handled, so free a read buffer that grew during a burst.
            self.buffer = BytesMut::new();
        }
        self.buffer.reserve(if may_read { read_bytes } else { 0 });
    }

    /// Handles the buffered frames until the session applies back-pressure, checks its time limits, and adds
    /// the waiting deliveries to the output.
    async fn handle_frames(&mut self, session: &mut AmqpSession) -> Result<Flow, AmqpError> {
        session.release_held_message(false).await;
        session.advance_commit().await;
        while session.may_handle(&self.buffer)
            && let Some(frame) = next_frame(&mut self.buffer, FRAME_BYTES_MAX)?
        {
            if session.handle(frame).await? == Flow::Close {
                return Ok(Flow::Close);
            }
        }
        if session.would_crowd_out_progress(&self.buffer) {
            session.notify_if_blocked(true);
        }
        session.close_hung_channels().await;
        session.reservations.expire()?;
        lost_page(session).map_or(Ok(()), Err)?;
        session.deliver();
        session.flush();
        session.count_output().map(|()| Flow::Continue)
    }

    /// Handles the frames that are still buffered after a disconnect, because programs often exit right after
    /// their last publish. The buffer is small, so back-pressure is ignored.
    async fn handle_remaining_frames(&mut self, session: &mut AmqpSession, events: &mut SessionEvents) {
        session.release_held_message(true).await;
        while session.finish_commit(&mut events.stored).await
            && let (is_early, Ok(Some(frame))) =
                (session.settles_too_early(&self.buffer), next_frame(&mut self.buffer, FRAME_BYTES_MAX))
        {
            if is_early {
                // The delivery returns to its queue.
                continue;
            }
            if session.purge.is_some() {
                // Finish the purge first, so that it does not delete messages that were published after it.
                let _ = purged(&mut session.purge).await;
                session.purge = None;
            }
            if !matches!(session.handle(frame).await, Ok(Flow::Continue)) {
                return;
            }
            session.release_held_message(true).await;
        }
    }

    /// Sends the rest of a large delivery. Returns whether further frames can follow.
    async fn finish_body(&mut self, session: &mut AmqpSession) -> bool {
        let sending = async {
            while session.large_body.is_some()
                && let Ok(written @ 1..) = self.writer.write(session.writable()).await
            {
                session.wrote(written);
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, sending).await;
        session.large_body.is_none()
    }

    /// Sends the remaining output and waits briefly for the client to disconnect, because closing the socket
    /// earlier could discard the last frames. Several threads of a client may close the connection at once,
    /// so every `connection.close` gets a reply.
    async fn shut_down(&mut self, out: &mut BytesMut) {
        let closing = async {
            loop {
                self.writer.write_all(out).await?;
                self.writer.flush().await?;
                out.clear();
                loop {
                    match next_frame(&mut self.buffer, FRAME_BYTES_MAX) {
                        Ok(Some(frame)) => match Method::read(frame.payload) {
                            Ok(Method::Close { .. }) => Method::CloseOk {}.put(out, 0),
                            Ok(Method::CloseOk {}) => return Ok(()),
                            _ => {}
                        },
                        Ok(None) => break,
                        Err(_) => self.buffer.clear(),
                    }
                }
                if out.is_empty() && self.reader.read_buf(&mut self.buffer).await? == 0 {
                    return std::io::Result::Ok(());
                }
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
        let _ = timeout(CLOSE_TIMEOUT, self.writer.shutdown()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn client_without_heartbeats_gets_them_only_after_it_has_been_blocked_for_a_while() {
        let (reader, writer, buffer) = (tokio::io::empty(), tokio::io::sink(), BytesMut::new());
        let mut wire =
            Wire { reader, writer, buffer, is_reset: false, is_silent: false, blocked_since: None };
        let opened = Instant::now();
        tokio::time::advance(Duration::from_secs(600)).await;
        let due = Instant::now() + BLOCKED_PROBE_INTERVAL;
        for _ in 0..2 {
            assert_eq!(wire.next_heartbeat(Duration::ZERO, opened, false), Some(due));
            tokio::time::advance(BUSY_RETRY).await;
        }
        assert_eq!(wire.next_heartbeat(Duration::ZERO, due, false), Some(due + BLOCKED_PROBE_INTERVAL));
        assert_eq!(wire.next_heartbeat(Duration::ZERO, due, true), None);
    }
}
