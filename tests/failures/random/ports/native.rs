//! A client of the native protocol that sends single frames.

use std::collections::BTreeSet;
use std::fmt::{Debug, Write};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::BytesMut;
use serde_json::Value;
use windlass_core::access::Operation;
use windlass_core::limits::FRAME_BYTES_MAX;
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::ops::Call;
use windlass_core::requests::{ApiError, ErrorCode, Request, Response};
use windlass_core::wire::{self, ClientFrame, Delivery, Hello, PROTOCOL, ServerFrame, WorkerHello};

use super::socket::Socket;
use crate::random::tester::{Outcome, RandomTester};

pub(crate) struct NativeClient {
    /// Jobs that were received and not reported.
    pub(crate) deliveries: Vec<Delivery>,
    /// The frames that were sent, named as in [`crate::random::coverage`].
    pub(crate) covered: BTreeSet<String>,
    socket: Socket,
}

impl NativeClient {
    pub(crate) fn connect(at: SocketAddr, token: &str, worker: Option<WorkerHello>) -> Result<NativeClient> {
        NativeClient::connect_in(at, None, token, worker)
    }

    pub(crate) fn connect_in(
        at: SocketAddr,
        namespace: Option<NamespaceName>,
        token: &str,
        worker: Option<WorkerHello>,
    ) -> Result<NativeClient> {
        let socket = Socket::connect(at)?;
        let mut client = NativeClient { deliveries: Vec::new(), covered: BTreeSet::new(), socket };
        let (name, token) = ("random".to_owned(), Some(token.to_owned()));
        let hello = Hello { magic: *b"WLSS", protocol: PROTOCOL, client: name, token, worker };
        client.send(&match namespace {
            Some(namespace) => ClientFrame::HelloIn { namespace, hello },
            None => ClientFrame::Hello(hello),
        })?;
        client.wait_for(|frame| matches!(frame, ServerFrame::Welcome(_)).then_some(()))?;
        Ok(client)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.socket.is_closed
    }

    pub(crate) fn send(&mut self, frame: &ClientFrame) -> Result<()> {
        self.covered.insert(format!("frame {}", variant_name(frame)));
        let mut bytes = BytesMut::new();
        wire::encode_frame(&mut bytes, frame);
        self.socket.send(&bytes)
    }

    /// Sends a request and returns the reply, or `None` if the connection closes first.
    pub(crate) fn call<C: Call>(&mut self, call: C) -> Result<Option<Result<C::Output, ApiError>>> {
        let body: Request = call.into();
        let operation = Operation::of(&body);
        self.send(&ClientFrame::Call { request: 1, body })?;
        let answer = self.wait_for(|frame| match frame {
            ServerFrame::Reply { result, .. } => Some(result),
            _ => None,
        })?;
        let answer = answer.map(|result| operation.parse_response(result?)?.output::<C::Output>());
        if let Some(Err(error)) = &answer {
            outcome_of_error(error)?;
        }
        Ok(answer)
    }

    /// Reads until `wanted` accepts a frame or the connection ends.
    pub(crate) fn wait_for<T>(&mut self, wanted: impl Fn(ServerFrame) -> Option<T>) -> Result<Option<T>> {
        loop {
            while let Some(frame) = self.next_frame()? {
                if let Some(found) = wanted(frame) {
                    return Ok(Some(found));
                }
            }
            if !self.socket.expect_more()? {
                return Ok(None);
            }
        }
    }

    /// Reads until no more data arrives.
    pub(crate) fn read_available(&mut self) -> Result<()> {
        while self.socket.receive(Duration::from_millis(20))? {}
        while self.next_frame()?.is_some() {}
        Ok(())
    }

    /// Returns the next buffered frame. Deliveries are stored in `deliveries` instead of being returned.
    fn next_frame(&mut self) -> Result<Option<ServerFrame>> {
        while let Some(body) = wire::next_frame(&mut self.socket.input, FRAME_BYTES_MAX)? {
            match wire::decode_known(&body)? {
                Some(ServerFrame::Deliver(jobs)) => self.deliveries.extend(jobs),
                Some(frame) => return Ok(Some(frame)),
                None => {}
            }
        }
        Ok(None)
    }
}

pub(crate) fn outcome_of_error(error: &ApiError) -> Result<Outcome> {
    match error.code {
        ErrorCode::Internal | ErrorCode::StoreFailed => bail!("the server answered {error:?}"),
        ErrorCode::Unavailable | ErrorCode::Timeout => Ok(Outcome::Unknown),
        _ => Ok(Outcome::Refused(error.message.clone())),
    }
}

/// Sends a request with the current step's token. `label` describes the request in the trace.
pub(crate) fn send(tester: &mut RandomTester, call: impl Call, label: &str) -> Result<Outcome> {
    let request: Request = call.into();
    let (name, token) = (name(&request), tester.token.clone());
    let mut client = NativeClient::connect(tester.server().native, &token.secret, None)?;
    let outcome = client.call(request).and_then(|answer| match answer {
        // Discard job listings and parts of backups, because converting them to JSON is slow and no generator
        // reads the JSON.
        Some(Ok(Response::Jobs(_) | Response::Job(_) | Response::BackupPart(_))) => {
            Ok(Outcome::Accepted(Value::Null))
        }
        Some(Ok(response)) => Ok(Outcome::Accepted(serde_json::to_value(response)?)),
        Some(Err(error)) => outcome_of_error(&error),
        None => Ok(Outcome::Unknown),
    });
    tester.note_outcome(&token.name, &format!("native {label}"), &outcome);
    tester.covered.append(&mut client.covered);
    // A request counts as covered unless it was refused, so a wait request that times out also counts. Drain
    // and maintenance requests always count, because a server without a standby refuses them all.
    // So does the test of alerts, which has no URL.
    if outcome.as_ref().is_ok_and(|outcome| !outcome.is_refused())
        || ["native DrainNode", "native SetMaintenance", "native TestAlerts"].contains(&name.as_str())
    {
        tester.covered.insert(name);
    }
    outcome
}

/// Returns the name under which [`crate::random::coverage`] counts this request.
pub(crate) fn name(request: &Request) -> String {
    format!("native {}", variant_name(request))
}

/// Returns the name of an enum variant without formatting its fields.
fn variant_name(value: &impl Debug) -> String {
    struct FirstWord(String);
    impl Write for FirstWord {
        fn write_str(&mut self, text: &str) -> std::fmt::Result {
            self.0.push_str(text);
            Err(std::fmt::Error)
        }
    }
    let mut name = FirstWord(String::new());
    // Ignore the error, which the writer returns deliberately to stop formatting after the variant name.
    let _ = write!(name, "{value:?}");
    name.0
}
