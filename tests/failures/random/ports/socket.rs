//! A TCP connection that is only read on demand, so that a client can stop reading.

use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use windlass_tests::wait::read_some;

use crate::random::node::TIMEOUT;

pub(crate) struct Socket {
    /// Received bytes that the client has not parsed yet.
    pub(crate) input: BytesMut,
    pub(crate) is_closed: bool,
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl Socket {
    pub(crate) fn connect(at: SocketAddr) -> Result<Socket> {
        let stream = TcpStream::connect(at).context("cannot connect to the server")?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(Duration::from_millis(20)))?;
        Ok(Socket { input: BytesMut::new(), is_closed: false, stream, buffer: vec![0; 256 * 1024] })
    }

    /// Writes all bytes. If the server closes the connection, returns early without an error, and the next
    /// read detects the closure.
    pub(crate) fn send(&mut self, mut bytes: &[u8]) -> Result<()> {
        let mut progress = Instant::now();
        while !bytes.is_empty() {
            match self.stream.write(bytes) {
                Ok(count) => (bytes, progress) = (&bytes[count..], Instant::now()),
                // The server may stop reading until the client has read the pending replies.
                Err(error) if is_timeout(&error) => while self.receive(Duration::from_millis(1))? {},
                Err(_) => break,
            }
            ensure!(progress.elapsed() < TIMEOUT, "the server does not read");
        }
        Ok(())
    }

    /// Reads into `input` for up to `wait`, and returns whether any bytes arrived.
    pub(crate) fn receive(&mut self, wait: Duration) -> Result<bool> {
        self.stream.set_read_timeout(Some(wait))?;
        match read_some(&mut self.stream, &mut self.buffer) {
            Ok(count) if count > 0 => {
                self.input.extend_from_slice(&self.buffer[..count]);
                return Ok(true);
            }
            Err(error) if is_timeout(&error) => {}
            _ => self.is_closed = true,
        }
        Ok(false)
    }

    /// Waits for bytes that the server is expected to send. Returns `false` if it closes the connection
    /// instead.
    pub(crate) fn expect_more(&mut self) -> Result<bool> {
        let has_more = self.receive(TIMEOUT)?;
        ensure!(has_more || self.is_closed, "the server does not answer");
        Ok(has_more)
    }
}

fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}
