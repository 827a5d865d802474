//! A minimal client for the native protocol. It connects from a chosen source address and sends only the
//! frames that the test specifies.

use std::io::Write;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::BytesMut;
use socket2::{Domain, Socket, Type};
use windlass_core::access::Operation;
use windlass_core::id::WorkerId;
use windlass_core::limits;
use windlass_core::requests::Request;
use windlass_core::requests::ops::Call;
use windlass_core::wire::{
    ClientFrame, Hello, PROTOCOL, ServerFrame, Welcome, WorkerHello, decode_exact, encode_frame, next_frame,
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Connects to `to` from the loopback address `from`.
pub(crate) fn dial(from: &str, to: SocketAddr) -> Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::new(from.parse::<IpAddr>()?, 0).into())?;
    socket.connect_timeout(&to.into(), TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket.into())
}

/// A native protocol connection that has completed its handshake.
pub(crate) struct Native {
    stream: TcpStream,
    buffer: BytesMut,
    pub(crate) welcome: Welcome,
}

impl Native {
    /// Sends the prefix `before`, such as a PROXY header, and then performs the handshake.
    pub(crate) fn open(stream: TcpStream, before: &[u8]) -> Result<Native> {
        Native::greet(stream, before, None)
    }

    pub(crate) fn open_as_worker(node: SocketAddr) -> Result<Native> {
        let (id, name, host) = (WorkerId([7; 16]), "raw".to_owned(), String::new());
        let worker = WorkerHello { id, name, host, pid: 0, kinds: Vec::new(), gossip_id: String::new() };
        Native::greet(dial("127.0.0.1", node)?, b"", Some(worker))
    }

    /// Connects as a worker that wants to join the gossip, and returns the owner's invitation.
    pub(crate) fn gossip_invitation(node: SocketAddr) -> Result<windlass_core::wire::GossipInvitation> {
        let (id, name, host) = (WorkerId([8; 16]), "raw".to_owned(), String::new());
        let worker = WorkerHello { id, name, host, pid: 0, kinds: Vec::new(), gossip_id: "raw".to_owned() };
        let mut native = Native::greet(dial("127.0.0.1", node)?, b"", Some(worker))?;
        loop {
            if let ServerFrame::Gossip(invitation) = frame(&mut native.stream, &mut native.buffer)? {
                return invitation.context("the worker was not invited");
            }
        }
    }

    fn greet(mut stream: TcpStream, before: &[u8], worker: Option<WorkerHello>) -> Result<Native> {
        let hello =
            Hello { magic: *b"WLSS", protocol: PROTOCOL, client: "raw".to_owned(), token: None, worker };
        let mut out = BytesMut::from(before);
        encode_frame(&mut out, &ClientFrame::Hello(hello));
        stream.write_all(&out)?;
        let mut buffer = BytesMut::new();
        match frame(&mut stream, &mut buffer)? {
            ServerFrame::Welcome(welcome) => Ok(Native { stream, buffer, welcome }),
            other => bail!("expected Welcome, got {other:?}"),
        }
    }

    /// Sends a resume or a report, and returns whether its response arrives in time.
    pub(crate) fn is_answered(&mut self, request: &ClientFrame, limit: Duration) -> Result<bool> {
        let mut out = BytesMut::new();
        encode_frame(&mut out, request);
        self.stream.write_all(&out)?;
        self.stream.set_read_timeout(Some(limit))?;
        let mut frames = std::iter::from_fn(|| frame(&mut self.stream, &mut self.buffer).ok());
        Ok(frames.any(|frame| matches!(frame, ServerFrame::Resumed { .. } | ServerFrame::Reported { .. })))
    }

    /// Sends a request, and reads until the reply arrives or the connection closes.
    pub(crate) fn call<C: Call>(&mut self, call: C) -> Result<C::Output> {
        let body: Request = call.into();
        let operation = Operation::of(&body);
        let mut out = BytesMut::new();
        encode_frame(&mut out, &ClientFrame::Call { request: 1, body });
        self.stream.write_all(&out)?;
        loop {
            match frame(&mut self.stream, &mut self.buffer)? {
                ServerFrame::Reply { result, .. } => {
                    return Ok(operation.parse_response(result?)?.output()?);
                }
                ServerFrame::Refused(error) => return Err(error.into()),
                _ => {}
            }
        }
    }
}

fn frame(stream: &mut TcpStream, buffer: &mut BytesMut) -> Result<ServerFrame> {
    loop {
        if let Some(body) = next_frame(buffer, limits::FRAME_BYTES_MAX)? {
            return decode_exact(&body).ok().context("a frame");
        }
        let mut chunk = [0; 4_096];
        let read = windlass_tests::wait::read_some(stream, &mut chunk)?;
        ensure!(read > 0, "the connection was closed");
        buffer.extend_from_slice(&chunk[..read]);
    }
}
