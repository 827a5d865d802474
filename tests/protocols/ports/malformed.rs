//! Tests that no input crashes the server or makes its memory grow. Sends randomly corrupted native frames,
//! HTTP requests and TLS handshakes, and checks that valid clients still work. The final memory use is
//! compared with that after the first third of the inputs. `amqp.rs` and `../faktory/malformed.rs` test the
//! other ports.
//!
//! Each port gets 5,000 inputs, or the number in `WINDLASS_MALFORMED`.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{ErrorCode, Request, ops};
use windlass_core::wire::{
    ClientFrame, Hello, LeaseRef, PROTOCOL, ServerFrame, Subscription, Token, decode_exact, encode_frame,
    next_frame,
};
use windlass_tests::certs::{Signed, TlsServer};
use windlass_tests::process::Server;
use windlass_worker::{Client, Job};

/// The allowed memory growth, which covers allocator slack and the counters of a few queues.
const GROWTH_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Timeout for a response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

fn count() -> usize {
    std::env::var("WINDLASS_MALFORMED").ok().and_then(|text| text.parse().ok()).unwrap_or(5_000)
}

/// Sends malformed input until the configured count is reached, and checks that the server's memory has not
/// grown.
pub(crate) fn send_malformed(
    what: &str,
    server: &mut Server,
    mut send_one: impl FnMut(&mut SmallRng) -> Result<usize>,
) -> Result<()> {
    let (wanted, mut rng) = (count(), SmallRng::seed_from_u64(16));
    let (mut sent, mut connections, mut settled) = (0, 0_usize, 0);
    let begun = Instant::now();
    while sent < wanted {
        sent += send_one(&mut rng)?;
        connections += 1;
        ensure!(connections < 20 * wanted, "too few inputs are refused: {sent} on {connections} connections");
        if settled == 0 && sent > wanted / 3 {
            settled = server.process().resident_bytes()?;
        }
    }
    let end = server.process().resident_bytes()?;
    println!(
        "{what}: {sent} malformed on {connections} connections in {:?}; memory {} KiB after the first third, {} KiB at the end",
        begun.elapsed(),
        settled / 1024,
        end / 1024
    );
    ensure!(server.process().is_running()?, "the server crashed");
    ensure!(end.saturating_sub(settled) < GROWTH_BYTES_MAX, "the server grew from {settled} to {end} bytes");
    Ok(())
}

/// Changes, removes or adds bytes.
pub(crate) fn corrupt(rng: &mut SmallRng, bytes: &mut Vec<u8>) {
    for _ in 0..rng.random_range(1..5) {
        if bytes.is_empty() {
            return;
        }
        let at = rng.random_range(0..bytes.len());
        match rng.random_range(0..4) {
            0 => bytes[at] = rng.random(),
            1 => bytes.truncate(at),
            2 => bytes.insert(at, rng.random()),
            _ => {
                let mut noise = vec![0; rng.random_range(0..64)];
                rng.fill_bytes(&mut noise);
                bytes.splice(at..at, noise);
            }
        }
    }
}

pub(crate) fn connect(at: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&at, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends bytes, closes the sending half, and reads the response. A reset counts as the end.
pub(crate) fn exchange(stream: &mut TcpStream, bytes: &[u8]) -> Result<Vec<u8>> {
    // The server may have closed the connection early.
    let _ = stream.write_all(bytes);
    let _ = stream.shutdown(Shutdown::Write);
    let mut answer = Vec::new();
    match stream.read_to_end(&mut answer) {
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
            Err(error).with_context(|| format!("the server did not close the connection after {bytes:?}"))
        }
        _ => Ok(answer),
    }
}

fn encoded(frame: &ClientFrame) -> Vec<u8> {
    let mut out = BytesMut::new();
    encode_frame(&mut out, frame);
    out.to_vec()
}

/// Returns valid frames for the test to corrupt.
fn frames() -> Vec<Vec<u8>> {
    let queue = QueueName::new("malformed").expect("the name is valid");
    let lease = LeaseRef { queue: queue.clone(), id: JobId([7; 16]), token: Token { epoch: 1, delivery: 1 } };
    let mut job = JobSpec::new("nothing", Payload::json("[1,2,3]"));
    job.options_mut().tags = vec!["a".to_owned(), "b".to_owned()];
    let call = |body| ClientFrame::Call { request: 1, body };
    let unknown = "queue-that-is-not".to_owned();
    [
        call(Request::from(ops::Enqueue { queue: queue.clone(), jobs: vec![job; 3] })),
        call(Request::from(ops::GetJob { id: JobId([9; 16]), queue: None })),
        ClientFrame::Resume(vec![lease.clone(); 4]),
        ClientFrame::Subscribe(Subscription { queues: vec![(queue, 2)], strict: false }),
        ClientFrame::Progress { lease, percent: 50, message: unknown },
        ClientFrame::Heartbeat { seq: 1 },
    ]
    .iter()
    .map(encoded)
    .collect()
}

/// Sends corrupted frames on one connection. Returns 1 if the server refused any, and 0 otherwise.
fn native(at: SocketAddr, rng: &mut SmallRng, hello: &[u8], frames: &[Vec<u8>]) -> Result<usize> {
    let mut stream = connect(at)?;
    let mut bytes = hello.to_vec();
    if rng.random_bool(0.2) {
        corrupt(rng, &mut bytes);
    }
    for _ in 0..rng.random_range(1..4) {
        let mut frame = frames[rng.random_range(0..frames.len())].clone();
        let prefix = frame.drain(..4).collect::<Vec<u8>>();
        corrupt(rng, &mut frame);
        match rng.random_range(0..10) {
            // Use a random length prefix, which is sometimes far too large.
            0 => bytes.extend(rng.random::<u32>().to_le_bytes()),
            1 => bytes.extend(prefix),
            _ => bytes.extend(u32::try_from(frame.len())?.to_le_bytes()),
        }
        bytes.extend(frame);
    }
    let answer = exchange(&mut stream, &bytes)?;
    let mut answer = BytesMut::from(&answer[..]);
    while let Ok(Some(body)) = next_frame(&mut answer, windlass_core::limits::FRAME_BYTES_MAX) {
        if matches!(decode_exact(&body), Ok(ServerFrame::Refused(_))) {
            return Ok(1);
        }
    }
    Ok(0)
}

#[tokio::test]
async fn unknown_requests_are_refused_and_the_connection_stays_open() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    let hello =
        Hello { magic: *b"WLSS", protocol: PROTOCOL, client: "x".to_owned(), token: None, worker: None };
    let mut bytes = encoded(&ClientFrame::Hello(hello));
    // Send an unknown frame (200), a call with an unknown request (200), and then a valid call.
    bytes.extend([3, 0, 0, 0, 200, 1, 2, 5, 0, 0, 0, 1, 7, 200, 1, 2]);
    let known = ClientFrame::Call {
        request: 8,
        body: Request::from(ops::GetJob { id: JobId([9; 16]), queue: None }),
    };
    bytes.extend(encoded(&known));
    let mut answer = BytesMut::from(&exchange(&mut connect(server.native)?, &bytes)?[..]);
    let mut answers = Vec::new();
    while let Some(body) = next_frame(&mut answer, windlass_core::limits::FRAME_BYTES_MAX)? {
        if let ServerFrame::Reply { request, result } = decode_exact(&body)? {
            answers.push((request, result.err().map(|error| error.code)));
        }
    }
    ensure!(answers == [(7, Some(ErrorCode::Unsupported)), (8, Some(ErrorCode::NotFound))], "{answers:?}");
    server.stop()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn malformed_native_frames_cause_no_crash_or_leak() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    let client = Client::connect(server.address()).await?;
    client.enqueue(Job::new("before", &1)?).await?;
    let hello =
        Hello { magic: *b"WLSS", protocol: PROTOCOL, client: "x".to_owned(), token: None, worker: None };
    let (hello, frames, at) = (encoded(&ClientFrame::Hello(hello)), frames(), server.native);
    send_malformed("native", &mut server, |rng| native(at, rng, &hello, &frames))?;
    let enqueued = client.enqueue(Job::new("after", &1)?).await?;
    ensure!(client.status(enqueued.id).await?.is_some(), "the existing client is no longer served");
    ensure!(Client::connect(server.address()).await.is_ok(), "a new client is not served any more");
    server.stop()
}

/// Returns HTTP requests for the test to corrupt.
fn requests() -> Vec<Vec<u8>> {
    let post = |path: &str, body: &str| {
        let length = body.len();
        format!(
            "POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        )
    };
    let nested = format!("{{\"queue\":\"malformed\",\"kind\":\"k\",\"payload\":{}}}", "[".repeat(500));
    [
        post("/api/v1/jobs", "{\"queue\":\"malformed\",\"kind\":\"k\",\"payload\":{\"a\":[1,2,{\"b\":null}]},\"priority\":1e99}"),
        post("/api/v1/jobs", &nested),
        // Do not add a fetch request to this list. If the corruption removed its body, the request would
        // still be valid and would block in a long poll.
        post("/api/v1/bulk", "{\"operation\":\"nothing\",\"filter\":\"state:(\"}"),
        post("/api/v1/jobs/not-an-id/ack", "{\"lease\":{}}"),
        post("/api/v1/schedules", "{\"name\":\"\\u0000\",\"cron\":\"* * * *\"}"),
        "GET /api/v1/jobs?limit=-1&state=%ff&cursor=%00 HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".to_owned(),
        "GET /api/v1/queues/%2e%2e%2f HTTP/1.1\r\nHost: evil.example\r\n\r\n".to_owned(),
        "POST /api/v1/jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nTransfer-Encoding: chunked\r\n\r\nffffffffff\r\n".to_owned(),
        "POST /api/v1/jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 18446744073709551616\r\n\r\n{".to_owned(),
        "POST /api/v1/jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"
            .to_owned(),
        format!("GET / HTTP/1.1\r\n{}\r\n", "X: y\r\n".repeat(200)),
        "\u{0}\u{0}\u{0}\u{0}".to_owned(),
    ]
    .into_iter()
    .map(String::into_bytes)
    .collect()
}

/// Sends one request, usually corrupted. Returns 0 if it succeeded, and 1 if it got a client error or no
/// response.
fn request(at: SocketAddr, rng: &mut SmallRng, requests: &[Vec<u8>]) -> Result<usize> {
    let mut bytes = requests[rng.random_range(0..requests.len())].clone();
    if rng.random_bool(0.7) {
        corrupt(rng, &mut bytes);
    }
    let answer = exchange(&mut connect(at)?, &bytes)?;
    ensure!(!answer.starts_with(b"HTTP/1.1 5"), "{:?}", String::from_utf8_lossy(&answer));
    Ok(usize::from(!answer.starts_with(b"HTTP/1.1 2")))
}

#[test]
#[ignore = "long"]
fn malformed_http_requests_cause_no_crash_or_leak() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    let (requests, at) = (requests(), server.http);
    send_malformed("HTTP", &mut server, |rng| request(at, rng, &requests))?;
    let (status, body) =
        windlass_tests::http::post(at, "/api/v1/jobs", "{\"queue\":\"good\",\"kind\":\"k\",\"payload\":1}")?;
    ensure!(status == 201, "a valid client is no longer served: {status} {body}");
    server.stop()
}

/// The first bytes of a TLS handshake, as written by rustls.
fn client_hello() -> Result<Vec<u8>> {
    let config = rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    let name = rustls::pki_types::ServerName::try_from("localhost")?;
    let mut tls = rustls::ClientConnection::new(config.into(), name)?;
    let mut out = Vec::new();
    tls.write_tls(&mut out)?;
    Ok(out)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn malformed_tls_handshakes_cause_no_crash_or_leak() -> Result<()> {
    let mut tls = TlsServer::open(&Signed::default());
    let ports = [tls.server.native, tls.server.http, tls.server.faktory];
    let hello = client_hello()?;
    send_malformed("TLS", &mut tls.server, |rng| {
        let mut bytes = hello.clone();
        corrupt(rng, &mut bytes);
        if let Some(first) = bytes.first_mut().filter(|_| rng.random_bool(0.9)) {
            // Restore the TLS record type, or the server would treat the input as plain text.
            *first = 0x16;
        }
        // Count every input as refused, because a TLS handshake needs a second client message, which the test
        // never sends.
        exchange(&mut connect(ports[rng.random_range(0..ports.len())])?, &bytes)?;
        Ok(1)
    })?;
    let client = Client::builder(tls.address()).tls_ca(tls.authority.ca()).connect().await?;
    client.enqueue(Job::new("after", &1)?).await?;
    tls.server.stop()
}
