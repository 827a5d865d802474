//! Runs one Faktory connection: performs the handshake, then reads commands and writes their replies in
//! order.
//!
//! - If a worker closes its connection within 200 ms of a delivery, the job goes to another worker without
//!   using an attempt.
//! - Of the lines over 64 KiB, 64 of up to 1 MiB and 4 of up to 16 MiB may arrive at a time. Others wait.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{timeout, timeout_at};
use windlass_core::access::TOKEN_ENDED;
use windlass_core::access::{Attempt, Caller, Denial};
use windlass_core::connection_memory::Account;
use windlass_core::requests::json::without_lone_surrogates;
use windlass_core::wire::is_http;

use super::execute::FaktorySession;
use super::greeting::{Challenge, FaktoryHello, greeting_line};
use super::line::{Lines, TooLong};
use super::parse::FaktoryCommand;
use super::reply::FaktoryReply;
use super::service::{FaktoryParts, refusal};
use super::{
    ARRIVING_BYTES_MAX, LINE_BYTES_MAX, LINE_BYTES_MAX_UNGREETED, LINE_TIMEOUT, READ_BUFFER_BYTES,
    RESET_WAIT, WRITE_TIMEOUT,
};
use crate::access::TakesJobs;
use crate::listener::{ConnectionPermit, PeerOrigin, Rejection, Serve};

/// The number of bytes to read from the socket at a time.
const READ_BYTES: usize = 8 * 1024;
/// Replies to pipelined commands are buffered up to this many bytes before they are sent.
const WRITE_BYTES: usize = 64 * 1024;
/// The maximum length of a line that needs only a permit from [`LineBudget::medium`], in bytes. Longer lines
/// also need a `long` permit.
const MEDIUM_BYTES: usize = 1024 * 1024;

/// Limits the memory of lines that exceed a connection's read buffer, across all connections. Medium and long
/// lines have separate semaphores, so that a connection never waits on a semaphore whose permit it already
/// holds.
#[derive(Clone)]
pub(super) struct LineBudget {
    medium: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

impl LineBudget {
    pub(super) fn new() -> LineBudget {
        let half = ARRIVING_BYTES_MAX / 2;
        LineBudget {
            medium: Arc::new(Semaphore::new(half / MEDIUM_BYTES)),
            long: Arc::new(Semaphore::new(half / LINE_BYTES_MAX)),
        }
    }
}

/// The reason why a connection ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The client closed the connection normally, or the server is shutting down.
    Orderly,
    /// The connection broke before the client had read everything, so a reply in flight was lost.
    Reset,
    /// The server closed the connection after a protocol or authentication error.
    Refused,
}

/// The buffered reader and writer of a connection.
pub(super) struct LineStream<R, W> {
    reader: R,
    writer: W,
    buffer: BytesMut,
    lines: Lines,
    out: BytesMut,
    /// Counts the replies while they are sent.
    memory: Account,
    budget: LineBudget,
    shares: Vec<OwnedSemaphorePermit>,
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> LineStream<R, W> {
    fn new(reader: R, writer: W, budget: LineBudget, memory: Account) -> LineStream<R, W> {
        let lines = Lines::new(LINE_BYTES_MAX_UNGREETED);
        LineStream {
            reader,
            writer,
            buffer: BytesMut::new(),
            lines,
            out: BytesMut::new(),
            memory,
            budget,
            shares: Vec::new(),
        }
    }

    pub(super) fn memory(&self) -> &Account {
        &self.memory
    }

    /// Reads the next line. An idle client may wait indefinitely, but a partial line must be completed within
    /// `LINE_TIMEOUT`.
    async fn line(&mut self) -> Result<Result<Bytes, TooLong>, CloseReason> {
        self.shares.clear();
        if let Some(line) = self.lines.next(&mut self.buffer).transpose() {
            return Ok(line);
        }
        self.flush().await?;
        if self.buffer.is_empty() {
            // Free a buffer that grew for a long line, because there may be many idle connections.
            if self.buffer.capacity() > READ_BUFFER_BYTES {
                self.buffer = BytesMut::new();
            }
            self.read().await?;
        }
        timeout(LINE_TIMEOUT, self.rest_of_line()).await.unwrap_or(Err(CloseReason::Orderly))
    }

    async fn rest_of_line(&mut self) -> Result<Result<Bytes, TooLong>, CloseReason> {
        loop {
            if let Some(line) = self.lines.next(&mut self.buffer).transpose() {
                return Ok(line);
            }
            let long = [(READ_BUFFER_BYTES, &self.budget.medium), (MEDIUM_BYTES, &self.budget.long)];
            if let Some((bytes, share)) = long.get(self.shares.len())
                && self.buffer.len() > *bytes
            {
                let share = Arc::clone(share).acquire_owned().await.map_err(|_| CloseReason::Orderly)?;
                self.shares.push(share);
            }
            self.read().await?;
        }
    }

    async fn read(&mut self) -> Result<(), CloseReason> {
        self.buffer.reserve(READ_BYTES);
        match self.reader.read_buf(&mut self.buffer).await {
            Ok(1..) => Ok(()),
            Ok(0) => Err(CloseReason::Orderly),
            Err(_) => Err(CloseReason::Reset),
        }
    }

    /// Returns whether the client closed its socket before the last reply arrived. In that case the client's
    /// host responds with a TCP reset shortly afterwards, and only a write can detect the reset.
    async fn is_reset_soon(&mut self) -> bool {
        tokio::time::sleep(RESET_WAIT).await;
        matches!(self.writer.write(&[]).now_or_never(), Some(Err(_)))
    }

    /// Waits until the client disconnects. Used while a reply is pending; data received in the meantime is
    /// buffered.
    pub(super) async fn gone(&mut self) -> CloseReason {
        while self.buffer.len() < READ_BUFFER_BYTES {
            if let Err(end) = self.read().await {
                return end;
            }
        }
        std::future::pending().await
    }

    /// Buffers a reply. It is sent when the buffer is full or no further command can be handled without
    /// waiting.
    async fn answer(&mut self, reply: FaktoryReply) -> Result<(), CloseReason> {
        reply.write(&mut self.out);
        drop(reply);
        if self.out.len() >= WRITE_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Sends the buffered replies.
    pub(super) async fn flush(&mut self) -> Result<(), CloseReason> {
        if self.out.is_empty() {
            return Ok(());
        }
        // A buffer that grew for a long reply is not kept, because there may be many idle connections.
        let is_long = self.out.capacity() > READ_BUFFER_BYTES;
        let out = if is_long { std::mem::take(&mut self.out) } else { self.out.split() };
        let _memory = self.memory.hold(out.len());
        for part in out.chunks(WRITE_BYTES) {
            let sending = async {
                self.writer.write_all(part).await?;
                // TLS may buffer written bytes until they are flushed.
                self.writer.flush().await
            };
            timeout(WRITE_TIMEOUT, sending).await.ok().and_then(Result::ok).ok_or(CloseReason::Reset)?;
        }
        Ok(())
    }

    /// Buffers a final error for a client that is being disconnected.
    fn refuse(&mut self, text: &str) {
        FaktoryReply::error(text).write(&mut self.out);
    }

    async fn close(mut self) {
        let _ = self.flush().await;
        let _ = timeout(WRITE_TIMEOUT, self.writer.shutdown()).await;
    }
}

impl Serve for FaktoryParts {
    const NAME: &'static str = "faktory";

    async fn serve<R, W>(self, reader: R, writer: W, mut origin: PeerOrigin, mut permit: ConnectionPermit)
    where
        R: AsyncRead + Unpin + 'static,
        W: AsyncWrite + Unpin + 'static,
    {
        let mut wire =
            LineStream::new(reader, writer, self.budget.clone(), self.shared.parts().memory.deliveries());
        let (hello, caller) = match timeout_at(permit.deadline(), greet(&mut wire, &mut origin, &self)).await
        {
            Ok(Some(finish_handshake)) => finish_handshake,
            Ok(None) => return wire.close().await,
            Err(_) => return,
        };
        permit.finish_handshake();
        let takes_jobs = if hello.wid.is_some() { TakesJobs::Yes } else { TakesJobs::No };
        let (origin_text, client) =
            (origin.peer().to_string(), hello.hostname.as_deref().unwrap_or_default());
        let _listed = self.access.list_connection(&caller, Self::NAME, origin_text, client, takes_jobs);
        wire.lines.allow(LINE_BYTES_MAX);
        let mut session = FaktorySession::begin(self.clone(), &hello, Arc::clone(&caller));
        let broken = session.broken.clone();
        let end = tokio::select! {
            biased;
            () = broken.cancelled() => CloseReason::Refused,
            () = self.access.leave(&caller) => {
                wire.refuse(TOKEN_ENDED);
                CloseReason::Refused
            }
            Err(end) = serve_commands(&mut wire, &mut session) => end,
        };
        tracing::debug!(peer = %origin.peer(), ?end, "Faktory connection ended");
        let may_be_lost = end == CloseReason::Orderly && session.last_reservation.is_some();
        session.end(end == CloseReason::Reset || may_be_lost && wire.is_reset_soon().await);
        wire.close().await;
    }

    fn excuse(&self, why: Rejection) -> Bytes {
        refusal(&match why {
            Rejection::TooMany(max) => format!("too many connections: the limit is {max}"),
            Rejection::Crowded => {
                "too many connections from your address have not sent HELLO yet; try again in a \
                 moment"
                    .to_owned()
            }
            Rejection::SpeaksTls => "this port requires TLS; use tcp+tls:// in the URL".to_owned(),
        })
    }
}

/// Performs the `HI` and `HELLO` handshake. Returns `None` if the connection must be closed.
async fn greet(
    wire: &mut LineStream<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    origin: &mut PeerOrigin,
    parts: &FaktoryParts,
) -> Option<(FaktoryHello, Arc<Caller>)> {
    let rng = &parts.shared.parts().rng;
    let challenge = parts.is_closed().then(|| Challenge::new([rng.u64(), rng.u64()]));
    wire.out.extend_from_slice(greeting_line(challenge.as_ref()).as_bytes());
    // Flush now, because a client sends nothing until it has read the greeting.
    wire.flush().await.ok()?;
    origin.read_header(&mut wire.reader, &mut wire.buffer).await.ok()?;
    let line = wire.line().await.ok()?.ok()?;
    if is_http(&line) {
        let _ = wire
            .answer(FaktoryReply::error(
                "this is the Faktory port; send HTTP requests to the HTTP port (7420 by default)",
            ))
            .await;
        return None;
    }
    let FaktoryCommand::Hello(text) = FaktoryCommand::read(std::str::from_utf8(&line).ok()?) else {
        return None;
    };
    let hello = FaktoryHello::read(text)?;
    let caller = match &challenge {
        Some(challenge) => parts.authenticate(challenge, &hello).ok_or_else(|| "Invalid password".to_owned()),
        // The greeting asked for no password. If authentication has been turned on since then, this call
        // fails and the client must reconnect.
        None => parts.access.identify(None, "", &|| origin.check_user()).map_err(|error| error.message),
    };
    let caller = match caller {
        Ok(caller) => caller,
        Err(text) => {
            let (who, from, what) = ("", origin.peer().to_string(), "Faktory HELLO");
            parts.access.refusals().note(&Attempt {
                who,
                from: &from,
                what,
                why: Denial::Token,
                text: &text,
            });
            let _ = wire.answer(FaktoryReply::error(text)).await;
            return None;
        }
    };
    wire.answer(FaktoryReply::Ok).await.ok()?;
    Some((hello, Arc::new(caller.at(origin.peer().to_string()))))
}

async fn serve_commands(
    wire: &mut LineStream<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    session: &mut FaktorySession,
) -> Result<Infallible, CloseReason> {
    let closing = session.parts.phases.closing.clone();
    loop {
        let line = tokio::select! {
            biased;
            line = wire.line() => line?,
            // Handle a shutdown only here, between two commands, so that no reply is lost.
            () = closing.cancelled() => {
                let _ = wire.answer(FaktoryReply::error("shutdown in progress")).await;
                return Err(CloseReason::Orderly);
            }
        };
        let line = match line {
            Ok(line) => line,
            Err(error) => {
                let _ = wire.answer(FaktoryReply::error(error)).await;
                return Err(CloseReason::Refused);
            }
        };
        let line = without_lone_surrogates(&line);
        let reply = match std::str::from_utf8(&line) {
            Ok(text) => session.handle(FaktoryCommand::read(text), wire).await?,
            // Accept invalid UTF-8 in `FAIL` only, so that a failure is recorded even if its error text is
            // malformed. In other commands, a lossy conversion could corrupt data.
            Err(_) if line.starts_with(b"FAIL ") => {
                session.handle(FaktoryCommand::read(&String::from_utf8_lossy(&line)), wire).await?
            }
            Err(_) => FaktoryReply::error("the command is not UTF-8"),
        };
        wire.answer(reply).await?;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufWriter;
    use windlass_core::connection_memory::ConnectionMemory;

    use super::*;

    /// `BufWriter` holds back data until it is flushed, as a TLS stream may.
    #[tokio::test]
    async fn reply_reaches_the_client_even_if_the_writer_buffers_data() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let mut wire = LineStream::new(
            tokio::io::empty(),
            BufWriter::new(ours),
            LineBudget::new(),
            ConnectionMemory::default().deliveries(),
        );
        wire.answer(FaktoryReply::Ok).await.expect("taken");
        wire.flush().await.expect("sent");
        let mut got = [0; 5];
        let read = timeout(WRITE_TIMEOUT, theirs.read_exact(&mut got)).await;
        read.expect("the reply arrives in time").expect("the read succeeds");
        assert_eq!(&got, b"+OK\r\n");
    }

    /// The server must detect a lost reply, because the job in it is requeued immediately. The job in a reply
    /// that the client has read stays reserved.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn reply_to_a_closed_socket_is_detected_as_lost() -> std::io::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        for reads in [false, true] {
            let theirs = tokio::net::TcpStream::connect(listener.local_addr()?).await?;
            let (reader, writer) = listener.accept().await?.0.into_split();
            let mut wire =
                LineStream::new(reader, writer, LineBudget::new(), ConnectionMemory::default().deliveries());
            let theirs = reads.then_some(theirs);
            wire.answer(FaktoryReply::Ok).await.expect("taken");
            wire.flush().await.expect("sent");
            if let Some(mut theirs) = theirs {
                theirs.read_exact(&mut [0; 5]).await?;
            }
            assert_eq!(wire.gone().await, CloseReason::Orderly, "a read does not show the reset");
            assert_eq!(wire.is_reset_soon().await, !reads);
        }
        Ok(())
    }
}
