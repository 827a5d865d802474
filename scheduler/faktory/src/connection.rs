//! Runs one Faktory connection: performs the handshake, then reads commands and writes their replies in
//! order.
//!
//! If a worker closes its connection within 200 ms of a delivery, the job goes to another worker without
//! using an attempt.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout_at;
use windlass_broker::access::TakesJobs;
use windlass_broker::listener::{ConnectionPermit, PeerOrigin, Rejection, Serve};
use windlass_core::access::TOKEN_ENDED;
use windlass_core::access::{Attempt, Caller, Denial};
use windlass_core::requests::json::without_lone_surrogates;
use windlass_core::wire::is_http;

use crate::LINE_BYTES_MAX;
use crate::execute::FaktorySession;
use crate::greeting::{Challenge, FaktoryHello, greeting_line};
use crate::line_stream::{CloseReason, LineStream};
use crate::parse::FaktoryCommand;
use crate::reply::FaktoryReply;
use crate::service::{FaktoryParts, refusal};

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
            Ok(Some(greeted)) => greeted,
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
        if end == CloseReason::Reset || may_be_lost && wire.is_reset_soon().await {
            session.release_unread();
        }
        drop(session);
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
