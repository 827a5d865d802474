//! Tests that no input on the AMQP port crashes the server or makes its memory grow. Sends sessions with
//! corrupted frames, and oversized frames before the login. A valid client must work before and afterwards.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::json;
use windlass_tests::disk::Disk;
use windlass_tests::http;
use windlass_tests::process::Server;

use crate::ports::malformed::{TIMEOUT, connect, corrupt, exchange, send_malformed};

const PROTOCOL: &[u8] = b"AMQP\0\0\x09\x01";
const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
/// The maximum size of a frame's payload before the login.
const PRE_LOGIN_BYTES_MAX: usize = 8 * 1024;

fn frame(kind: u8, channel: u8, payload: &[u8]) -> Vec<u8> {
    let size = u32::try_from(payload.len()).expect("the payload length fits in u32").to_be_bytes();
    [&[kind, 0, channel], &size[..], payload, &[0xce]].concat()
}

fn method(channel: u8, class: u8, id: u8, arguments: &[u8]) -> Vec<u8> {
    frame(METHOD, channel, &[&[0, class, 0, id], arguments].concat())
}

/// Prefixes a long string or a table with its length.
fn long(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).expect("the length fits in u32").to_be_bytes(), bytes].concat()
}

/// Returns `connection.start-ok` with the capability `connection.blocked`, so that the client is notified of
/// a full disk.
fn start_ok(password: &[u8]) -> Vec<u8> {
    let capabilities = [b"\x0ccapabilitiesF", &long(b"\x12connection.blockedt\x01")[..]].concat();
    method(
        0,
        10,
        11,
        &[&long(&capabilities)[..], b"\x05PLAIN", &long(&[b"\0any\0", password].concat()), b"\x05en_US"]
            .concat(),
    )
}

/// Returns the client's frames from the protocol header up to `channel.open`.
fn greeting() -> Vec<u8> {
    let tune_ok = method(0, 10, 31, &[0, 0, 0, 2, 0, 0, 0, 0]);
    let open = method(0, 10, 40, b"\x01/\0\0");
    [PROTOCOL, &start_ok(b"any"), &tune_ok, &open, &method(1, 20, 10, b"\0")].concat()
}

/// Returns valid frames for the test to corrupt. The queues are exclusive, so that none outlives its
/// connection.
fn frames() -> Vec<Vec<u8>> {
    let table = b"\x01aI\0\0\0\x01\x01bF\0\0\0\x04\x01ct\x01\x01dA\0\0\0\x05I\0\0\0\x02";
    let declare = |arguments: &[u8]| [b"\0\0\x03own\x04", &long(arguments)[..]].concat();
    let header = |size: u64, reply_to: &[u8]| {
        let properties = [b"\xfe\0\x04text\0", &long(table)[..], b"\x02\x05\x01i", reply_to].concat();
        frame(HEADER, 1, &[b"\0\x3c\0\0", &size.to_be_bytes()[..], &properties].concat())
    };
    let (queue, direct): (&[u8], &[u8]) = (b"\x01r", b"\x15amq.rabbitmq.reply-to");
    let publish = method(1, 60, 40, b"\0\0\0\x03own\0");
    let nested = [b"\x01aA".to_vec(), b"\0\0\x01\0A".repeat(500)].concat();
    vec![
        method(1, 50, 10, &declare(table)),
        method(1, 50, 10, &declare(b"\x0dx-message-ttlI\0\0\x01\0")),
        method(1, 40, 10, &[b"\0\0\x0aamq.direct\x06direct\x02", &long(table)[..]].concat()),
        method(1, 50, 20, &[b"\0\0\x03own\x09amq.topic\x05a.#.b\0", &long(b"")[..]].concat()),
        [&publish[..], &header(5, queue), &frame(BODY, 1, b"12345")].concat(),
        [&publish[..], &header(u64::MAX, queue), &frame(BODY, 1, b"12345")].concat(),
        [&publish[..], &header(0, direct)].concat(),
        frame(BODY, 1, b"12345"),
        method(1, 60, 20, &[b"\0\0\x03own\x01c\0", &long(&nested)[..]].concat()),
        method(1, 60, 20, &[b"\0\0\x15amq.rabbitmq.reply-to\x01r\x02", &long(b"")[..]].concat()),
        method(1, 60, 70, b"\0\0\x03own\0"),
        method(1, 60, 10, b"\0\0\0\0\0\x05\0"),
        method(1, 60, 80, b"\0\0\0\0\0\0\0\x01\x01"),
        method(1, 60, 120, b"\0\0\0\0\0\0\0\0\x03"),
        method(1, 60, 110, b"\x01"),
        method(1, 85, 10, b"\0"),
        method(1, 90, 10, b""),
        method(1, 90, 20, b""),
        method(2, 20, 10, b"\0"),
        method(1, 20, 40, b"\0\xc8\0\0\0\0\0"),
        frame(8, 0, b""),
    ]
}

/// Sends corrupted frames on one connection, and returns their number.
fn send_session(at: SocketAddr, rng: &mut SmallRng, greeting: &[u8], frames: &[Vec<u8>]) -> Result<usize> {
    let mut bytes = greeting.to_vec();
    if rng.random_bool(0.1) {
        corrupt(rng, &mut bytes);
    }
    let damaged = rng.random_range(1..12);
    for _ in 0..damaged {
        // Interleave valid frames, so that the corrupted frames find queues and consumers to act on.
        bytes.extend_from_slice(&frames[rng.random_range(0..frames.len())]);
        let mut frame = frames[rng.random_range(0..frames.len())].clone();
        corrupt(rng, &mut frame);
        if rng.random_bool(0.7) && frame.len() > 8 {
            // Repair the length and the end marker, or the server would reject the frame without parsing it.
            let size = u32::try_from(frame.len() - 8)?.to_be_bytes();
            frame[3..7].copy_from_slice(&size);
            *frame.last_mut().context("the frame is empty")? = 0xce;
        }
        bytes.extend(frame);
    }
    exchange(&mut connect(at)?, &bytes)?;
    Ok(damaged)
}

/// Checks that a valid client can publish, get its message and close cleanly.
fn check_valid_client(at: SocketAddr) -> Result<()> {
    let frames = frames();
    let close = method(0, 10, 50, b"\0\xc8\0\0\0\0\0");
    let bytes = [&greeting(), &frames[0], &frames[4], &frames[10], &close].map(Vec::as_slice).concat();
    let answer = exchange(&mut connect(at)?, &bytes)?;
    ensure!(answer.ends_with(&method(0, 10, 51, b"")), "a valid client is not served: {answer:?}");
    ensure!(answer.windows(5).any(|part| part == b"12345"), "the published message is missing: {answer:?}");
    Ok(())
}

#[test]
fn malformed_amqp_frames_cause_no_crash_or_leak() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &["--amqp", "127.0.0.1:0"])?;
    let at = server.amqp.context("no AMQP port")?;
    check_valid_client(at)?;
    let (greeting, frames) = (greeting(), frames());
    send_malformed("AMQP", &mut server, |rng| send_session(at, rng, &greeting, &frames))?;
    check_valid_client(at)?;
    server.stop()
}

/// Reads until the bytes `wanted` arrive, and removes them from the buffer `read`.
fn wait_for(stream: &mut TcpStream, read: &mut Vec<u8>, wanted: &[u8]) -> Result<()> {
    loop {
        if let Some(at) = read.windows(wanted.len()).position(|part| part == wanted) {
            // Keep the earlier bytes, because a confirm and a notification can arrive in either order.
            read.drain(at..at + wanted.len());
            return Ok(());
        }
        let mut part = [0; 4_096];
        let count = windlass_tests::wait::read_some(stream, &mut part)
            .with_context(|| format!("{wanted:?} did not arrive"))?;
        ensure!(count > 0, "the connection closed before {wanted:?} arrived");
        read.extend_from_slice(&part[..count]);
    }
}

#[test]
fn full_disk_blocks_and_then_unblocks_the_publisher() -> Result<()> {
    let disk = match Disk::mount(128) {
        Ok(disk) => disk,
        Err(error) => {
            windlass_tests::skip(format_args!("no small disk: {error:#}"));
            return Ok(());
        }
    };
    let mut server = Server::start(disk.path(), &["--amqp", "127.0.0.1:0"])?;
    let mut stream = connect(server.amqp.context("no AMQP port")?)?;
    let frames = frames();
    let confirm = method(1, 85, 10, b"\0");
    // The queue is durable, because a low disk does not block replies to an exclusive one.
    let declare = method(1, 50, 10, &[b"\0\0\x03own\x02", &long(b"")[..]].concat());
    stream.write_all(&[&greeting(), &declare, &confirm, &frames[4]].map(Vec::as_slice).concat())?;
    let ack = |publish: u8| [b"\0\x3c\0\x50\0\0\0\0\0\0\0", &[publish][..]].concat();
    let (blocked, unblocked) = (b"\0\x0a\0\x3c", b"\0\x0a\0\x3d");
    let mut read = Vec::new();
    wait_for(&mut stream, &mut read, &ack(1))?;
    disk.fill()?;
    wait_for(&mut stream, &mut read, blocked)?;
    stream.write_all(&frames[4])?;
    std::thread::sleep(Duration::from_secs(1));
    disk.free()?;
    wait_for(&mut stream, &mut read, unblocked)?;
    wait_for(&mut stream, &mut read, &ack(2))?;
    server.stop()
}

#[test]
fn amqp_frame_size_is_limited_before_authentication() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &["--amqp", "127.0.0.1:0"])?;
    let at = server.amqp.context("no AMQP port")?;
    // Look for a `connection.close` with `FRAME_ERROR`.
    let refuses = |bytes: &[u8]| -> Result<bool> {
        let answer = exchange(&mut connect(at)?, &[PROTOCOL, bytes].concat())?;
        Ok(answer.windows(6).any(|part| part == b"\0\x0a\0\x32\x01\xf5"))
    };
    ensure!(refuses(&start_ok(&vec![b'x'; PRE_LOGIN_BYTES_MAX]))?, "an oversized password was accepted");
    ensure!(refuses(b"\x01\0\0\xff\xff\xff\xff")?, "a frame of 4 GiB was not refused");
    let short = start_ok(&vec![b'x'; PRE_LOGIN_BYTES_MAX - 100]);
    ensure!(!refuses(&short)?, "a password within the limit was refused");
    // Connections that stall in the middle of a frame must use memory only for the bytes that they sent.
    let before = server.process().resident_bytes()?;
    let halves = (0..200).map(|_| {
        let mut stream = connect(at)?;
        stream.write_all(&[PROTOCOL, &short[..100]].concat())?;
        Ok(stream)
    });
    let halves = halves.collect::<Result<Vec<_>>>()?;
    let grown = server.process().resident_bytes()?.saturating_sub(before);
    ensure!(grown < 16 * 1024 * 1024, "{} connections use {grown} bytes", halves.len());
    server.stop()
}

/// Encodes a string field of a table.
fn text(name: &str, value: &str) -> Vec<u8> {
    [&[name.len() as u8], name.as_bytes(), b"S", &long(value.as_bytes())].concat()
}

/// Returns the frame that declares a durable queue.
fn declare(queue: &str, arguments: &[Vec<u8>]) -> Vec<u8> {
    let name = [&[queue.len() as u8], queue.as_bytes()].concat();
    method(1, 50, 10, &[b"\0\0", &name[..], b"\x02", &long(&arguments.concat())].concat())
}

/// Returns the frames that publish to a queue through the default exchange.
fn publish(queue: &str) -> Vec<u8> {
    let name = [&[queue.len() as u8], queue.as_bytes()].concat();
    let publish = method(1, 60, 40, &[b"\0\0\0", &name[..], b"\0"].concat());
    let header = frame(HEADER, 1, &[b"\0\x3c\0\0", &1_u64.to_be_bytes()[..], b"\0\0"].concat());
    [publish, header, frame(BODY, 1, b"1")].concat()
}

#[test]
fn full_queue_with_reject_publish_nacks_messages() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &["--amqp", "127.0.0.1:0"])?;
    let mut stream = connect(server.amqp.context("no AMQP port")?)?;
    let arguments = [b"\x0cx-max-lengthI\0\0\0\x02".to_vec(), text("x-overflow", "reject-publish")];
    let confirm = method(1, 85, 10, b"\0");
    stream.write_all(&[greeting(), declare("short", &arguments), confirm].concat())?;
    let mut read = Vec::new();
    // Expect `basic.ack` (method 80) for the first two messages, and `basic.nack` (method 120) for the third.
    for (publish_no, answer) in [(1, 80), (2, 80), (3, 120)] {
        stream.write_all(&publish("short"))?;
        let answer = [b"\0\x3c\0", &[answer][..], b"\0\0\0\0\0\0\0", &[publish_no]].concat();
        wait_for(&mut stream, &mut read, &answer)?;
    }
    let (_, jobs) = http::get(server.http, "/api/v1/jobs?queue=short&state=ready")?;
    ensure!(jobs.matches("\"queue\":\"short\"").count() == 2, "{jobs}");
    server.stop()
}

#[test]
fn unroutable_dead_letter_stays_dead_whichever_port_it_came_through() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &["--amqp", "127.0.0.1:0"])?;
    let mut stream = connect(server.amqp.context("no AMQP port")?)?;
    let target = [text("x-dead-letter-exchange", "amq.direct"), text("x-dead-letter-routing-key", "nobody")];
    let expiry = b"\x0dx-message-ttlI\0\0\0\x01".to_vec();
    let confirm = method(1, 85, 10, b"\0");
    let arguments = [&target[..], &[expiry]].concat();
    let dead = || -> Result<Vec<String>> {
        let (_, jobs) = http::get(server.http, "/api/v1/jobs?queue=work")?;
        let jobs: serde_json::Value = serde_json::from_str(&jobs)?;
        let all = jobs["jobs"].as_array().context("a list")?.iter();
        let mut all: Vec<_> = all.map(|job| format!("{} {}", job["kind"], job["state"])).collect();
        all.sort();
        Ok(all)
    };
    let post = |path: &str, body: serde_json::Value| -> Result<serde_json::Value> {
        let (status, answer) = http::post(server.http, path, &body.to_string())?;
        ensure!(status < 300, "{path}: {status} {answer}");
        Ok(serde_json::from_str(&answer).unwrap_or_default())
    };
    post("/api/v1/jobs", json!({"queue": "work", "kind": "a"}))?;
    let fetched = post("/api/v1/fetch", json!({"queues": ["work"], "name": "test"}))?;
    let job = &fetched["jobs"][0];
    let path = format!("/api/v1/jobs/{}/fail", job["id"].as_str().context("a job")?);
    stream.write_all(&[greeting(), declare("work", &arguments), confirm, publish("work")].concat())?;
    wait_for(&mut stream, &mut Vec::new(), b"\0\x3c\0\x50\0\0\0\0\0\0\0\x01")?;
    post(&path, json!({"lease": job["lease"], "error": "no", "outcome": "dead"}))?;
    let kept = ["\"a\" \"dead\"", "\"work\" \"dead\""];
    let begun = Instant::now();
    while dead()? != kept {
        ensure!(begun.elapsed() < TIMEOUT, "{:?}", dead()?);
        std::thread::sleep(Duration::from_millis(50));
    }
    // Wait until the server has retried forwarding its dead letters. The dead jobs must still exist
    // afterwards.
    std::thread::sleep(Duration::from_millis(600));
    ensure!(dead()? == kept, "{:?}", dead()?);
    server.stop()
}
