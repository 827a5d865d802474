//! Opens connections that stop reading, or that stop in the middle of a request.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::BytesMut;
use windlass_core::id::WorkerId;
use windlass_core::wire::{ClientFrame, Hello, PROTOCOL, Subscription, WorkerHello, encode_frame};
use windlass_tests::amqp::Session;
use windlass_tests::process::Server;

/// The size of a large payload or body.
pub(super) const LARGE: usize = 4_000_000;

/// Sends as many of the bytes as the server takes.
pub(super) fn send(mut socket: TcpStream, bytes: &[u8]) -> Result<TcpStream> {
    socket.set_write_timeout(Some(Duration::from_secs(5)))?;
    // The server may refuse the request, or stop reading it.
    let _ = socket.write_all(bytes);
    Ok(socket)
}

pub(super) fn connect(at: SocketAddr, bytes: &[u8]) -> Result<TcpStream> {
    send(TcpStream::connect(at)?, bytes)
}

pub(super) fn amqp(at: Option<SocketAddr>, bytes: &[u8]) -> Result<TcpStream> {
    send(Session::open(at.context("the AMQP port is off")?, "/", "")?.into_socket(), bytes)
}

pub(super) fn http(route: &str, body: &str) -> Vec<u8> {
    format!("{route} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into()
}

/// Returns a request that lacks the last byte of its body.
pub(super) fn unfinished_http(route: &str, bytes: usize) -> Vec<u8> {
    let mut request = http(route, &" ".repeat(bytes));
    request.pop();
    request
}

/// Returns a native handshake, followed by `frames`.
pub(super) fn native(worker: Option<WorkerHello>, frames: &[ClientFrame]) -> Vec<u8> {
    let hello = Hello { magic: *b"WLSS", protocol: PROTOCOL, client: "test".into(), token: None, worker };
    let mut out = BytesMut::new();
    encode_frame(&mut out, &ClientFrame::Hello(hello));
    frames.iter().for_each(|frame| encode_frame(&mut out, frame));
    out.into()
}

pub(super) fn native_worker(server: &Server, number: u8, queue: &str) -> Result<TcpStream> {
    let (name, host, kinds, gossip_id) = Default::default();
    let hello = WorkerHello { id: WorkerId([number; 16]), name, host, pid: 1, kinds, gossip_id };
    let subscription = Subscription { queues: vec![(queue.parse()?, 1)], strict: true };
    let frames = [ClientFrame::Subscribe(subscription), ClientFrame::Credit { add: 100 }];
    connect(server.native, &native(Some(hello), &frames))
}

/// Returns a native frame that lacks its last byte.
pub(super) fn unfinished_frame() -> Vec<u8> {
    [&(LARGE as u32).to_le_bytes()[..], &vec![0; LARGE - 1]].concat()
}
