//! Tests that unauthenticated clients use few resources and cannot lock out other clients. Opens too many
//! idle connections, sends very slowly, and sends endless headers and lines, while a valid client must still
//! be served.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use windlass_broker::listener::{QUEUED_MAX, UNGREETED_MAX, UNGREETED_PER_ADDRESS_MAX};
use windlass_core::limits::HANDSHAKE_MS_MAX;
use windlass_tests::certs::{Signed, TlsServer};
use windlass_tests::process::Server;
use windlass_worker::{Client, Job};

/// Tolerance for a busy machine.
const SLACK: Duration = Duration::from_secs(5);
const HANDSHAKE: Duration = Duration::from_millis(HANDSHAKE_MS_MAX);

/// Raises the limit of open files, because the tests need more connections than the default allows.
fn raise_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum.map_or(Some(8_192), |most| Some(most.min(8_192)));
    setrlimit(Resource::Nofile, limit).expect("the limit of open files can be raised");
}

/// Idle connections beyond the limit are queued. They do not affect authenticated clients, and are closed
/// after a timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn idle_unauthenticated_connections_are_limited_and_time_out() -> Result<()> {
    raise_limit();
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    let client = Client::connect(server.address()).await?;
    client.enqueue(Job::new("before", &1)?).await?;
    for port in [server.native, server.faktory] {
        let before = server.process().resident_bytes()?;
        let idle: Vec<TcpStream> =
            (0..UNGREETED_MAX + 200).map(|_| TcpStream::connect(port)).collect::<Result<_, _>>()?;
        let begun = Instant::now();
        client.enqueue(Job::new("during", &1)?).await?;
        ensure!(begun.elapsed() < SLACK, "idle connections delayed an authenticated client");
        let grown = server.process().resident_bytes()?.saturating_sub(before);
        ensure!(grown < 64 * 1024 * 1024, "{} idle connections use {grown} bytes", idle.len());
        // A new valid client is queued rather than refused.
        let mut late = TcpStream::connect(port)?;
        late.set_read_timeout(Some(HANDSHAKE + SLACK))?;
        if port == server.faktory {
            let read = windlass_tests::wait::read_some(&mut late, &mut [0; 64])?;
            ensure!(read > 0, "a valid client got no greeting");
            continue;
        }
        let valid_client = Client::builder(server.address()).lazy().connect().await?;
        tokio::time::timeout(2 * HANDSHAKE + SLACK, valid_client.connected())
            .await
            .context("not served in time")?;
    }
    server.stop()
}

/// Connects from the loopback address `from`.
fn connect_from(from: [u8; 4], to: SocketAddr) -> Result<TcpStream> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((from, 0)).into())?;
    socket.connect(&to.into())?;
    Ok(socket.into())
}

/// Clients from other addresses are served at once, however many idle connections one address has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_from_one_address_cannot_lock_out_other_clients() -> Result<()> {
    raise_limit();
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    // Open more connections than the server will accept or queue for one client address, so that some are
    // refused.
    let many = UNGREETED_PER_ADDRESS_MAX + QUEUED_MAX + 100;
    let idle: Vec<TcpStream> =
        (0..many).map(|_| connect_from([127, 0, 0, 2], server.native)).collect::<Result<_, _>>()?;
    let begun = Instant::now();
    let client = Client::connect(server.address()).await?;
    client.enqueue(Job::new("beside", &1)?).await?;
    ensure!(
        begun.elapsed() < HANDSHAKE / 2,
        "the enqueue took {:?} with {} idle connections",
        begun.elapsed(),
        idle.len()
    );
    server.stop()
}

/// Waits until the server closes the connection, and returns how long that took. Fails after `limit`.
fn wait_for_close(stream: &mut TcpStream, limit: Duration) -> Result<Duration> {
    let begun = Instant::now();
    stream.set_read_timeout(Some(limit))?;
    loop {
        match windlass_tests::wait::read_some(&mut &*stream, &mut [0; 4_096]) {
            Ok(0) => return Ok(begun.elapsed()),
            Ok(_) => ensure!(begun.elapsed() < limit, "the server keeps sending"),
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return Ok(begun.elapsed()),
            Err(error) => return Err(error).context("the server did not close the connection"),
        }
    }
}

/// Sending one byte at a time does not extend the handshake timeout, with or without TLS.
#[test]
#[ignore = "long"]
fn slow_handshake_times_out() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    let data = tempfile::tempdir()?;
    let plain = Server::start(data.path(), &[])?;
    let hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    let line = b"HELLO {\"v\":2,\"wid\":\"";
    let frame = b"\x40\x00\x00\x00\x00WLSS\x01\x00\x00\x00\x00";
    let ports: [(&str, SocketAddr, &[u8]); 5] = [
        ("native, TLS", tls.server.native, hello),
        ("HTTP, TLS", tls.server.http, hello),
        ("Faktory, TLS", tls.server.faktory, hello),
        ("native", plain.native, frame),
        ("Faktory", plain.faktory, line),
    ];
    let threads: Vec<_> = ports
        .map(|(name, at, bytes)| {
            let bytes = bytes.to_vec();
            std::thread::spawn(move || -> Result<()> {
                let mut stream = TcpStream::connect(at)?;
                let begun = Instant::now();
                for byte in bytes {
                    if stream.write_all(&[byte]).is_err() || begun.elapsed() > HANDSHAKE {
                        break;
                    }
                    std::thread::sleep(Duration::from_millis(300));
                }
                wait_for_close(&mut stream, HANDSHAKE + SLACK).with_context(|| name.to_owned())?;
                let took = begun.elapsed();
                ensure!(took < HANDSHAKE + SLACK, "{name}: {took:?}");
                Ok(())
            })
        })
        .into_iter()
        .collect();
    for thread in threads {
        thread.join().expect("the task does not panic")?;
    }
    Ok(())
}

/// An oversized header, line or frame closes the connection before it is buffered in full.
#[test]
fn oversized_input_closes_the_connection_without_being_buffered() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    let before = server.process().resident_bytes()?;
    let endless: [(&str, SocketAddr, Vec<u8>, u8); 4] = [
        ("native", server.native, (64 * 1024_u32).to_le_bytes().to_vec(), 0),
        ("Faktory", server.faktory, b"HELLO {\"v\":".to_vec(), b'1'),
        ("a header", server.http, b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\nX: ".to_vec(), b'y'),
        ("a path", server.http, b"GET /".to_vec(), b'a'),
    ];
    for (name, at, begin, filler) in endless {
        let mut streams: Vec<TcpStream> = (0..8).map(|_| TcpStream::connect(at)).collect::<Result<_, _>>()?;
        for stream in &mut streams {
            stream.set_write_timeout(Some(Duration::from_millis(500)))?;
            let _ = stream.write_all(&begin);
            for _ in 0..64 {
                // The server closes the connection long before the 4 MiB are sent.
                if stream.write_all(&[filler; 64 * 1024]).is_err() {
                    break;
                }
            }
        }
        for stream in &mut streams {
            wait_for_close(stream, SLACK).with_context(|| name.to_owned())?;
        }
        let grown = server.process().resident_bytes()?.saturating_sub(before);
        ensure!(grown < 16 * 1024 * 1024, "{name}: the server grew by {grown} bytes");
    }
    server.stop()
}
