//! One connection from its first byte to its last: reads frames, writes answers and deliveries, and watches for signs of life.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};
use windlass_core::access::{Attempt, Denial};

use super::error::{AmqpError, ReplyCode};
use super::events::SessionEvents;
use super::frame::{HEARTBEAT, next_frame, put_frame};
use super::greeting::{Unwelcome, greet};
use super::method::Method;
use super::publish::BUSY_RETRY;
use super::purge::purged;
use super::service::AmqpParts;
use super::session::{AmqpSession, Conversation};
use super::{FRAME_BYTES_MAX, OUT_BYTES_HIGH};
use crate::access::NO_LONGER;
use crate::listener::{ConnectionPermit, PeerOrigin, Rejection, Serve};

/// Bytes read at a time.
const READ_BYTES: usize = 16 * 1024;
/// Bytes read at a time from a client that sends without a pause. Messages that are read together are stored together.
const READ_BYTES_BUSY: usize = 64 * 1024;
/// Bytes read from a client before others have their turn, who would wait for all that it has sent.
const TURN_BYTES: usize = 512 * 1024;
/// Time for a client to read the last frames and to answer the end.
const FAREWELL: Duration = Duration::from_secs(3);
/// Silent heartbeats after which a client counts as dead.
const SILENT_MAX: u32 = 3;

impl Serve for AmqpParts {
    const NAME: &'static str = "amqp";

    async fn serve<R, W>(
        self,
        mut reader: R,
        mut writer: W,
        mut origin: PeerOrigin,
        mut pass: ConnectionPermit,
    ) where
        R: AsyncRead + Unpin + 'static,
        W: AsyncWrite + Unpin + 'static,
    {
        let mut buffer = BytesMut::new();
        let greeting = async {
            origin.read_header(&mut reader, &mut buffer).await?;
            let from = origin.peer().to_string();
            greet((&mut reader, &mut buffer), &mut writer, &from, &self).await
        };
        let greeted = timeout_at(pass.deadline(), greeting).await.unwrap_or(Err(Unwelcome::Gone));
        let (caller, greeted) = match greeted {
            Ok(greeted) => greeted,
            Err(Unwelcome::Gone) => return,
            Err(Unwelcome::Refused(error)) => {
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
                let _ = timeout(FAREWELL, writer.write_all(&refusal(&error))).await;
                let _ = timeout(FAREWELL, writer.shutdown()).await;
                return;
            }
        };
        pass.greeted();
        let (mut session, events) = AmqpSession::new(&self, (caller, origin.peer().to_string()), greeted);
        let mut wire = Wire { reader, writer, buffer };
        let end = tokio::select! {
            biased;
            () = self.phases.closing.cancelled() => forced("the server is stopping"),
            end = wire.converse(&mut session, events) => end,
        };
        tracing::debug!(peer = %origin.peer(), error = end.as_ref().map(ToString::to_string), "AMQP connection ended");
        session.end().await;
        if let Some(error) = end {
            close(&mut session.out, &error, session.method);
        }
        wire.say_goodbye(&mut session.out).await;
    }

    fn excuse(&self, why: Rejection) -> Bytes {
        let text = match why {
            Rejection::TooMany(max) => format!("too many connections: {max}"),
            Rejection::Crowded => "too many connections of your address have not logged in".to_owned(),
            Rejection::SpeaksTls => "this port speaks TLS; use amqps:// in the URL".to_owned(),
        };
        refusal(&AmqpError::connection(ReplyCode::CONNECTION_FORCED, text))
    }
}

fn forced(text: &str) -> Option<AmqpError> {
    Some(AmqpError::connection(ReplyCode::CONNECTION_FORCED, text))
}

/// The only frame for a client that is not let in.
fn refusal(error: &AmqpError) -> Bytes {
    let mut out = BytesMut::new();
    close(&mut out, error, (0, 0));
    out.freeze()
}

/// Tells the client why the connection ends, and at which method.
fn close(out: &mut BytesMut, error: &AmqpError, (class, method): (u16, u16)) {
    Method::Close { code: error.code.0, text: error.reply_text(), class, method }.put(out, 0);
}

struct Wire<R, W> {
    reader: R,
    writer: W,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Wire<R, W> {
    /// Until the client goes, or breaks a rule that it has to be told of.
    async fn converse(&mut self, session: &mut AmqpSession, mut events: SessionEvents) -> Option<AmqpError> {
        let interval = Duration::from_secs(session.greeted.heartbeat_s.into());
        let (mut heard, mut said) = (Instant::now(), Instant::now());
        let broken = session.broken.clone();
        let (mut read_bytes, mut turn_bytes) = (READ_BYTES, 0);
        loop {
            match self.handle_frames(session).await {
                Ok(Conversation::GoesOn) => {}
                end => return end.err(),
            }
            session.reservations.expire();
            session.deliver();
            session.flush();
            let is_idle = session.out.is_empty();
            let (may_reply, must_retry) =
                (session.out.len() < OUT_BYTES_HIGH, session.must_retry(&self.buffer));
            let may_read = session.may_handle(&self.buffer) || self.buffer.len() < READ_BYTES;
            if !may_read || session.purge.is_some() {
                // Signs of life wait behind what has no room, and some clients give none while they wait for an answer.
                heard = Instant::now();
            }
            if self.buffer.is_empty() && self.buffer.capacity() > 2 * read_bytes {
                // A busy time is over: give its memory back.
                self.buffer = BytesMut::new();
            }
            self.buffer.reserve(if may_read { read_bytes } else { 0 });
            tokio::select! {
                written = self.writer.write_buf(&mut session.out), if !is_idle => {
                    session.wrote(written.ok()?);
                    said = Instant::now();
                    if session.out.is_empty() && self.writer.flush().await.is_err() {
                        return None;
                    }
                }
                read = self.reader.read_buf(&mut self.buffer), if may_read => match read {
                    Ok(0) | Err(_) => {
                        self.take_rest(session).await;
                        return None;
                    }
                    Ok(read) => {
                        heard = Instant::now();
                        session.state.consumers().table().heard_from(session.connection, session.state.now().mono);
                        read_bytes = if read < READ_BYTES { READ_BYTES } else { READ_BYTES_BUSY };
                        turn_bytes += read;
                        if turn_bytes >= TURN_BYTES {
                            turn_bytes = 0;
                            tokio::task::yield_now().await;
                        }
                    }
                },
                event = events.next(may_reply) => session.hear(event).await,
                purged = purged(&mut session.purge) => if let Err(error) = session.end_purge(purged).await {
                    return Some(error);
                },
                () = tokio::time::sleep(BUSY_RETRY), if must_retry => {}
                () = &mut session.revoked => return forced(NO_LONGER),
                () = broken.cancelled() => return forced("a queue could not be heard"),
                () = tokio::time::sleep_until(said + interval / 2), if is_idle && !interval.is_zero() => {
                    put_frame(&mut session.out, HEARTBEAT, 0, |_| {});
                }
                () = tokio::time::sleep_until(heard + interval * SILENT_MAX), if !interval.is_zero() => {
                    tracing::info!(connection = session.connection, "AMQP client is silent and counts as dead");
                    return None;
                }
            }
        }
    }

    /// Handles the frames that have arrived, as far as the session takes them.
    async fn handle_frames(&mut self, session: &mut AmqpSession) -> Result<Conversation, AmqpError> {
        while session.may_handle(&self.buffer)
            && let Some(frame) = next_frame(&mut self.buffer, FRAME_BYTES_MAX)?
        {
            if session.handle(frame).await? == Conversation::Ends {
                return Ok(Conversation::Ends);
            }
        }
        Ok(Conversation::GoesOn)
    }

    /// Programs end without a word after their last message. What has arrived is little, so that it needs no room.
    async fn take_rest(&mut self, session: &mut AmqpSession) {
        while let Ok(Some(frame)) = next_frame(&mut self.buffer, FRAME_BYTES_MAX) {
            if session.purge.is_some() {
                // It must not take what was published behind it.
                let _ = purged(&mut session.purge).await;
                session.purge = None;
            }
            if !matches!(session.handle(frame).await, Ok(Conversation::GoesOn)) {
                return;
            }
        }
    }

    /// Sends what is left, and waits a moment for the client to go: closing earlier could take the last frames away. Several threads of
    /// a client may close the connection at once, so each `connection.close` has its answer.
    async fn say_goodbye(&mut self, out: &mut BytesMut) {
        let farewell = async {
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
        let _ = timeout(FAREWELL, farewell).await;
        let _ = timeout(FAREWELL, self.writer.shutdown()).await;
    }
}
