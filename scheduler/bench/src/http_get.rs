//! This module is a minimal HTTP/1.0 client, used to measure how long the job list takes to load.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use windlass_cli::error::CliError;

/// Timeout for the whole request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of bytes read from a response.
const PAGE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// An HTTP response.
pub(super) struct HttpPage {
    /// The HTTP status code.
    pub(super) status: u16,
    pub(super) body: String,
}

impl HttpPage {
    /// Fetches `path` from `address`.
    ///
    /// # Errors
    /// Fails if no response arrives in time, or if the response is not HTTP.
    pub(super) async fn get(address: &str, path: &str) -> Result<HttpPage, CliError> {
        let failed = |why: String| CliError::failure(format!("bench: http://{address}{path}: {why}"));
        match tokio::time::timeout(TIMEOUT, fetch(address, path)).await {
            Ok(Ok(text)) => parse(&text).ok_or_else(|| failed("the response is not HTTP".to_owned())),
            Ok(Err(e)) => Err(failed(e.to_string())),
            Err(_) => Err(failed(format!("no response within {TIMEOUT:?}"))),
        }
    }
}

async fn fetch(address: &str, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    // With HTTP/1.0 the body is not chunked and ends when the connection closes.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\nAccept: application/json\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.take(PAGE_BYTES_MAX).read_to_end(&mut answer).await?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

fn parse(text: &str) -> Option<HttpPage> {
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split_whitespace().nth(1)?.parse().ok()?;
    Some(HttpPage { status, body: body.to_owned() })
}

#[cfg(test)]
mod tests {
    #[test]
    fn http_response_is_parsed_into_status_and_body() {
        let page = super::parse("HTTP/1.0 200 OK\r\nA: b\r\n\r\n{}").expect("a valid response");
        assert_eq!((page.status, page.body.as_str()), (200, "{}"));
        assert!(super::parse("SSH-2.0").is_none());
    }
}
