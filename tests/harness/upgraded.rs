//! A minimal client of a connection that is upgraded from HTTP to frames for enqueues.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::api::TIMEOUT;

/// The length and the status of the first frame.
const READY: [u8; 6] = [2, 0, 0, 0, 101, 0];

/// An upgraded connection.
#[derive(Debug)]
pub struct Upgraded(BufReader<TcpStream>);

impl Upgraded {
    /// Opens a connection and upgrades it. `base` is the path before `/api/v1`, and `headers` are lines that
    /// end with CRLF.
    ///
    /// # Errors
    /// Fails with the status line if that is not 101, and otherwise if the first frame does not arrive.
    pub fn open(at: SocketAddr, base: &str, headers: &str) -> Result<Upgraded> {
        let stream = TcpStream::connect(at)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut stream = BufReader::new(stream);
        let request = format!(
            "POST {base}/api/v1/jobs/upgrade HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: windlass\r\n\
             Content-Length: 0\r\n{headers}\r\n"
        );
        stream.get_mut().write_all(request.as_bytes())?;
        let lines = stream.by_ref().lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        ensure!(head.first().is_some_and(|line| line.starts_with("HTTP/1.1 101")), "{:?}", head.first());
        let mut first = [0; READY.len()];
        ensure!(stream.read_exact(&mut first).is_ok() && first == READY, "refused after the upgrade");
        Ok(Upgraded(stream))
    }

    /// Sends a request, and returns the status and the body of its response.
    ///
    /// # Errors
    /// Fails if the connection ends.
    pub fn send(&mut self, request: impl AsRef<[u8]>) -> Result<(u16, Value)> {
        let request = request.as_ref();
        self.0.get_mut().write_all(&[&u32::try_from(request.len())?.to_le_bytes(), request].concat())?;
        let mut head = [0; 6];
        self.0.read_exact(&mut head)?;
        let [length @ .., low, high] = head;
        let mut body = vec![0; u32::from_le_bytes(length) as usize - 2];
        self.0.read_exact(&mut body)?;
        Ok((u16::from_le_bytes([low, high]), serde_json::from_slice(&body)?))
    }

    /// Waits for the server to close the connection, and returns `false` if it does anything else.
    pub fn is_closed(&mut self) -> bool {
        self.0.fill_buf().is_ok_and(<[u8]>::is_empty)
    }
}
