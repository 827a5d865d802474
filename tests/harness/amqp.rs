//! Encodes AMQP frames, and logs in step by step as a client library does.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, bail, ensure};

/// Encodes a method frame.
///
/// # Panics
/// Panics if the arguments exceed 4 GiB.
pub fn method(channel: u8, (class, id): (u8, u8), arguments: &[&[u8]]) -> Vec<u8> {
    let payload = [&[0, class, 0, id], &arguments.concat()[..]].concat();
    let size = u32::try_from(payload.len()).expect("the payload length fits in u32").to_be_bytes();
    [&[1, 0, channel], &size[..], &payload[..], &[0xce]].concat()
}

/// Encodes a short string.
///
/// # Panics
/// Panics if the text exceeds 255 bytes.
pub fn short(text: &str) -> Vec<u8> {
    [&[u8::try_from(text.len()).expect("the text has at most 255 bytes")], text.as_bytes()].concat()
}

/// Prefixes a long string or a table with its length.
///
/// # Panics
/// Panics if it exceeds 4 GiB.
pub fn long(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).expect("the length fits in u32").to_be_bytes(), bytes].concat()
}

/// Encodes a field table of strings.
pub fn table(pairs: &[(&str, &str)]) -> Vec<u8> {
    let pair = |(name, text): &(&str, &str)| [&short(name)[..], b"S", &long(text.as_bytes())].concat();
    long(&pairs.iter().map(pair).collect::<Vec<_>>().concat())
}

/// Encodes a message for channel 1, with headers that are strings.
pub fn publish((exchange, routing_key): (&str, &str), headers: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let frame = |kind: u8, payload: &[u8]| [&[kind, 0, 1], &long(payload)[..], &[0xce]].concat();
    let size = (body.len() as u64).to_be_bytes();
    let mut frames = method(1, (60, 40), &[b"\0\0", &short(exchange), &short(routing_key), b"\0"]);
    frames.extend(frame(2, &[&[0, 60, 0, 0], &size[..], &[0x20, 0], &table(headers)].concat()));
    body.chunks(100_000).for_each(|part| frames.extend(frame(3, part)));
    frames
}

/// Logs in to a virtual host and declares a durable queue there.
///
/// # Errors
/// If the server closes the connection, the error begins with its reply code. Also fails if the server sends
/// any other method than the expected one, or sends one twice.
pub fn declare_queue(at: SocketAddr, virtual_host: &str, password: &str, queue: &str) -> Result<()> {
    declare_queue_with(at, virtual_host, password, queue, &[])
}

/// Like [`declare_queue`], with arguments such as `x-dead-letter-exchange`.
///
/// # Errors
/// Fails like [`declare_queue`].
pub fn declare_queue_with(
    at: SocketAddr,
    virtual_host: &str,
    password: &str,
    queue: &str,
    arguments: &[(&str, &str)],
) -> Result<()> {
    let declare = method(1, (50, 10), &[b"\0\0", &short(queue), b"\x02", &table(arguments)]);
    Session::open(at, virtual_host, password)?.call(&declare, [50, 11]).map(drop)
}

/// A connection with the open channel 1.
pub struct Session(TcpStream);

impl Session {
    /// Logs in to a virtual host.
    ///
    /// # Errors
    /// Fails like [`declare_queue`].
    pub fn open(at: SocketAddr, virtual_host: &str, password: &str) -> Result<Session> {
        Session::with_heartbeat(at, (virtual_host, password), 0)
    }

    /// Like [`open`](Session::open), but promises a heartbeat every `seconds`. It sends none.
    ///
    /// # Errors
    /// Fails like [`declare_queue`].
    pub fn with_heartbeat(
        at: SocketAddr,
        (virtual_host, password): (&str, &str),
        seconds: u8,
    ) -> Result<Session> {
        let mut session = Session(TcpStream::connect(at)?);
        session.0.set_read_timeout(Some(Duration::from_secs(60)))?;
        let login = long(&[b"\0any\0", password.as_bytes()].concat());
        session.call(b"AMQP\0\0\x09\x01", [10, 10])?;
        session
            .call(&method(0, (10, 11), &[&table(&[]), &short("PLAIN"), &login, &short("en_US")]), [10, 30])?;
        let tune = method(0, (10, 31), &[&[0, 0, 0, 2, 0, 0, 0, seconds]]);
        session.call(&[tune, method(0, (10, 40), &[&short(virtual_host), b"\0\0"])].concat(), [10, 41])?;
        session.call(&method(1, (20, 10), &[b"\0"]), [20, 11])?;
        Ok(session)
    }

    /// Returns the connection.
    pub fn into_socket(self) -> TcpStream {
        self.0
    }

    /// Sends frames, and returns the arguments of the next method. Frames with content are skipped.
    ///
    /// # Errors
    /// Fails like [`declare_queue`].
    pub fn call(&mut self, frames: &[u8], expected: [u8; 2]) -> Result<Vec<u8>> {
        self.0.write_all(frames)?;
        let mut payload = loop {
            let mut head = [0; 7];
            self.0.read_exact(&mut head)?;
            let mut payload = vec![0; u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize + 1];
            self.0.read_exact(&mut payload)?;
            if head[0] == 1 {
                break payload;
            }
        };
        if let [0, 10, 0, 50, high, low, length, text @ ..] = &payload[..] {
            bail!(
                "{} {}",
                u16::from_be_bytes([*high, *low]),
                String::from_utf8_lossy(&text[..usize::from(*length)])
            );
        }
        ensure!([payload[1], payload[3]] == expected, "expected the method {expected:?}, got {payload:?}");
        payload.pop();
        Ok(payload.split_off(4))
    }
}
