//! One connection from its first byte to its last: greeting, lines in, answers out, in order.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{timeout, timeout_at};
use windlass_core::access::{Attempt, Caller, Denial};
use windlass_core::requests::json::without_lone_surrogates;
use windlass_core::wire::is_http;

use super::execute::FaktorySession;
use super::greeting::{Challenge, FaktoryHello, greeting_line};
use super::line::{Lines, TooLong};
use super::parse::FaktoryCommand;
use super::reply::FaktoryReply;
use super::service::{FaktoryParts, refusal};
use super::{
    ARRIVING_BYTES_MAX, LINE_BYTES_MAX, LINE_BYTES_MAX_UNGREETED, LINE_TIME, READ_BUFFER_BYTES, RESET_WAIT,
    WRITE_TIME,
};
use crate::access::NO_LONGER;
use crate::listener::{ConnectionPermit, PeerOrigin, Rejection, Serve};

/// Bytes read at a time.
const READ_BYTES: usize = 8 * 1024;
/// Answers to pipelined commands are sent together up to so many bytes.
const WRITE_BYTES: usize = 64 * 1024;
/// The longest line that counts as middling.
const MIDDLING_BYTES: usize = 1024 * 1024;

/// Bounds over all connections on the bytes of lines that do not fit into a small buffer. Two sizes, so that whoever waits for a
/// share of the larger holds none of it.
#[derive(Clone)]
pub(super) struct LineBudget {
    middling: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

impl LineBudget {
    pub(super) fn new() -> LineBudget {
        let half = ARRIVING_BYTES_MAX / 2;
        LineBudget {
            middling: Arc::new(Semaphore::new(half / MIDDLING_BYTES)),
            long: Arc::new(Semaphore::new(half / LINE_BYTES_MAX)),
        }
    }
}

/// Why a conversation ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ConversationEnd {
    /// The peer has said all it had to say, or the server stops.
    Orderly,
    /// The peer was cut off before it had read everything: an answer on its way was lost.
    Reset,
    /// The peer broke a rule and has been told.
    Refused,
}

/// The two directions of a connection.
pub(super) struct LineStream<R, W> {
    reader: R,
    writer: W,
    buffer: BytesMut,
    lines: Lines,
    out: BytesMut,
    budget: LineBudget,
    shares: Vec<OwnedSemaphorePermit>,
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> LineStream<R, W> {
    fn new(reader: R, writer: W, budget: LineBudget) -> LineStream<R, W> {
        let lines = Lines::new(LINE_BYTES_MAX_UNGREETED);
        LineStream {
            reader,
            writer,
            buffer: BytesMut::new(),
            lines,
            out: BytesMut::new(),
            budget,
            shares: Vec::new(),
        }
    }

    /// The next line; waits for as long as the peer says nothing, but not for one that stops in the middle of a line.
    async fn line(&mut self) -> Result<Result<Bytes, TooLong>, ConversationEnd> {
        self.shares.clear();
        if let Some(line) = self.lines.next(&mut self.buffer).transpose() {
            return Ok(line);
        }
        self.flush().await?;
        if self.buffer.is_empty() {
            // Idle connections are many; a buffer that once held a long line would stay as large.
            if self.buffer.capacity() > READ_BUFFER_BYTES {
                self.buffer = BytesMut::new();
            }
            self.read().await?;
        }
        timeout(LINE_TIME, self.rest_of_line()).await.unwrap_or(Err(ConversationEnd::Orderly))
    }

    async fn rest_of_line(&mut self) -> Result<Result<Bytes, TooLong>, ConversationEnd> {
        loop {
            if let Some(line) = self.lines.next(&mut self.buffer).transpose() {
                return Ok(line);
            }
            let long = [(READ_BUFFER_BYTES, &self.budget.middling), (MIDDLING_BYTES, &self.budget.long)];
            if let Some((bytes, share)) = long.get(self.shares.len())
                && self.buffer.len() > *bytes
            {
                let share = Arc::clone(share).acquire_owned().await.map_err(|_| ConversationEnd::Orderly)?;
                self.shares.push(share);
            }
            self.read().await?;
        }
    }

    async fn read(&mut self) -> Result<(), ConversationEnd> {
        self.buffer.reserve(READ_BYTES);
        match self.reader.read_buf(&mut self.buffer).await {
            Ok(1..) => Ok(()),
            Ok(0) => Err(ConversationEnd::Orderly),
            Err(_) => Err(ConversationEnd::Reset),
        }
    }

    /// Whether the peer had closed before the last answer arrived. Then a reset follows the end of its stream, which only a write shows.
    async fn is_reset_soon(&mut self) -> bool {
        tokio::time::sleep(RESET_WAIT).await;
        matches!(self.writer.write(&[]).now_or_never(), Some(Err(_)))
    }

    /// Resolves when the peer is gone, while an answer is being waited for. What it sends meanwhile is kept.
    pub(super) async fn gone(&mut self) -> ConversationEnd {
        while self.buffer.len() < READ_BUFFER_BYTES {
            if let Err(end) = self.read().await {
                return end;
            }
        }
        std::future::pending().await
    }

    /// Takes an answer on; it is sent when nothing more can be answered without waiting.
    async fn answer(&mut self, reply: &FaktoryReply) -> Result<(), ConversationEnd> {
        reply.write(&mut self.out);
        if self.out.len() >= WRITE_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Sends the answers so far.
    pub(super) async fn flush(&mut self) -> Result<(), ConversationEnd> {
        if self.out.is_empty() {
            return Ok(());
        }
        let out = self.out.split();
        if self.out.capacity() > READ_BUFFER_BYTES {
            self.out = BytesMut::new();
        }
        let sending = async {
            self.writer.write_all(&out).await?;
            // Under TLS, written bytes may wait until they are flushed.
            self.writer.flush().await
        };
        match timeout(WRITE_TIME, sending).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ConversationEnd::Reset),
        }
    }

    /// The last words to a peer who is cut off.
    fn refuse(&mut self, text: &str) {
        FaktoryReply::error(text).write(&mut self.out);
    }

    async fn close(mut self) {
        let _ = self.flush().await;
        let _ = timeout(WRITE_TIME, self.writer.shutdown()).await;
    }
}

impl Serve for FaktoryParts {
    const NAME: &'static str = "faktory";

    async fn serve<R, W>(self, reader: R, writer: W, mut origin: PeerOrigin, mut pass: ConnectionPermit)
    where
        R: AsyncRead + Unpin + 'static,
        W: AsyncWrite + Unpin + 'static,
    {
        let mut wire = LineStream::new(reader, writer, self.budget.clone());
        let (hello, caller) = match timeout_at(pass.deadline(), greet(&mut wire, &mut origin, &self)).await {
            Ok(Some(greeted)) => greeted,
            Ok(None) => return wire.close().await,
            Err(_) => return,
        };
        pass.greeted();
        wire.lines.allow(LINE_BYTES_MAX);
        let mut session = FaktorySession::begin(self.clone(), &hello, Arc::clone(&caller));
        let broken = session.broken.clone();
        let end = tokio::select! {
            biased;
            () = broken.cancelled() => ConversationEnd::Refused,
            () = self.access.leave(&caller) => {
                wire.refuse(NO_LONGER);
                ConversationEnd::Refused
            }
            Err(end) = converse(&mut wire, &mut session) => end,
        };
        tracing::debug!(peer = %origin.peer(), ?end, "Faktory connection ended");
        let may_be_lost = end == ConversationEnd::Orderly && session.told.is_some();
        session.end(end == ConversationEnd::Reset || may_be_lost && wire.is_reset_soon().await);
        wire.close().await;
    }

    fn excuse(&self, why: Rejection) -> Bytes {
        refusal(&match why {
            Rejection::TooMany(max) => format!("too many connections: {max}"),
            Rejection::Crowded => "too many connections of your address have not said hello".to_owned(),
            Rejection::SpeaksTls => "this port speaks TLS; use tcp+tls:// in the URL".to_owned(),
        })
    }
}

/// Both sides say who they are. `None`: the conversation is over.
async fn greet(
    wire: &mut LineStream<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    origin: &mut PeerOrigin,
    parts: &FaktoryParts,
) -> Option<(FaktoryHello, Arc<Caller>)> {
    let chance = &parts.desk.parts().chance;
    let challenge = parts.is_closed().then(|| Challenge::new([chance.u64(), chance.u64()]));
    wire.out.extend_from_slice(greeting_line(challenge.as_ref()).as_bytes());
    // A client says nothing before it has read the greeting.
    wire.flush().await.ok()?;
    origin.read_header(&mut wire.reader, &mut wire.buffer).await.ok()?;
    let line = wire.line().await.ok()?.ok()?;
    if is_http(&line) {
        let _ =
            wire.answer(&FaktoryReply::error("this is the Faktory port; HTTP is on 7420 by default")).await;
        return None;
    }
    let FaktoryCommand::Hello(text) = FaktoryCommand::read(std::str::from_utf8(&line).ok()?) else {
        return None;
    };
    let hello = FaktoryHello::read(text)?;
    let caller = match &challenge {
        Some(challenge) => parts.recognise(challenge, &hello),
        // Should a token have been made since the greeting, this one has to come again.
        None => parts.access.identify(None, "").ok(),
    };
    let Some(caller) = caller else {
        let from = origin.peer().to_string();
        let (who, what, text) = ("", "HELLO by the Faktory protocol", "Invalid password");
        parts.access.refusals().note(&Attempt { who, from: &from, what, why: Denial::Token, text });
        let _ = wire.answer(&FaktoryReply::error("Invalid password")).await;
        return None;
    };
    wire.answer(&FaktoryReply::Ok).await.ok()?;
    Some((hello, Arc::new(caller.at(origin.peer().to_string()))))
}

async fn converse(
    wire: &mut LineStream<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    session: &mut FaktorySession,
) -> Result<Infallible, ConversationEnd> {
    let closing = session.parts.phases.closing.clone();
    loop {
        let line = tokio::select! {
            biased;
            line = wire.line() => line?,
            // Between two commands nothing is lost.
            () = closing.cancelled() => {
                let _ = wire.answer(&FaktoryReply::error("shutdown in progress")).await;
                return Err(ConversationEnd::Orderly);
            }
        };
        let line = match line {
            Ok(line) => line,
            Err(error) => {
                let _ = wire.answer(&FaktoryReply::error(error)).await;
                return Err(ConversationEnd::Refused);
            }
        };
        let line = without_lone_surrogates(&line);
        let reply = match std::str::from_utf8(&line) {
            Ok(text) => session.handle(FaktoryCommand::read(text), wire).await?,
            // A failure is told whatever the text of its error; with anything else nothing may be taken for what it is not.
            Err(_) if line.starts_with(b"FAIL ") => {
                session.handle(FaktoryCommand::read(&String::from_utf8_lossy(&line)), wire).await?
            }
            Err(_) => FaktoryReply::error("the command is not UTF-8"),
        };
        wire.answer(&reply).await?;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufWriter;

    use super::*;

    /// A stream that keeps back what it has taken until it is flushed, as TLS may.
    #[tokio::test]
    async fn answers_do_not_wait_for_the_next_ones() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let mut wire = LineStream::new(tokio::io::empty(), BufWriter::new(ours), LineBudget::new());
        wire.answer(&FaktoryReply::Ok).await.expect("taken");
        wire.flush().await.expect("sent");
        let mut got = [0; 5];
        let read = timeout(WRITE_TIME, theirs.read_exact(&mut got)).await;
        read.expect("it has left").expect("and arrived");
        assert_eq!(&got, b"+OK\r\n");
    }

    /// The job of a lost answer goes back at once; that of an answer that was read stays reserved.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn an_answer_to_a_closed_peer_is_known_to_be_lost() -> std::io::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        for reads in [false, true] {
            let theirs = tokio::net::TcpStream::connect(listener.local_addr()?).await?;
            let (reader, writer) = listener.accept().await?.0.into_split();
            let mut wire = LineStream::new(reader, writer, LineBudget::new());
            let theirs = reads.then_some(theirs);
            wire.answer(&FaktoryReply::Ok).await.expect("taken");
            wire.flush().await.expect("sent");
            if let Some(mut theirs) = theirs {
                theirs.read_exact(&mut [0; 5]).await?;
            }
            assert_eq!(wire.gone().await, ConversationEnd::Orderly, "a read does not show the reset");
            assert_eq!(wire.is_reset_soon().await, !reads);
        }
        Ok(())
    }
}
