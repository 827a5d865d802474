//! Tests that no input on the Faktory port crashes the server or makes its memory grow. Sends 100,000
//! malformed frames on many connections, alongside a valid client. They include unterminated lines, invalid
//! JSON for every command, deep nesting, and pipelined commands whose responses are never read.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::faktory::peer::{Fixture, job};

/// The number of frames per connection, unless the server closes it earlier.
const FRAMES_PER_CONNECTION: usize = 250;
const FRAMES: usize = 100_000;

fn frame(rng: &mut SmallRng) -> Vec<u8> {
    const VERBS: [&str; 14] = [
        "HELLO", "PUSH", "PUSHB", "FETCH", "ACK", "FAIL", "BEAT", "INFO", "QUEUE", "MUTATE", "BATCH",
        "TRACK", "push", "",
    ];
    let good = job("job-1-aaaa", &json!({ "at": "2031-01-01T00:00:00Z", "custom": { "a": [1, 2] } }));
    let arguments: [String; 12] = [
        good.clone(),
        format!("[{good},{good}]"),
        "{\"jid\":\"job-1-aaaa\"}".to_owned(),
        "{\"wid\":\"w\",\"current_state\":\"quiet\"}".to_owned(),
        "{\"cmd\":\"requeue\",\"target\":\"dead\",\"filter\":{\"regexp\":\"*[a-\\\\*\"}}".to_owned(),
        "PAUSE nobody".to_owned(),
        "LATENCY a b c".to_owned(),
        "[".repeat(rng.random_range(1..5_000)),
        "{\"a\":".repeat(rng.random_range(1..2_000)),
        "{\"jid\":123,\"args\":{},\"retry\":1e999}".to_owned(),
        "\u{0}\u{1}é\u{202e}".to_owned(),
        String::new(),
    ];
    let verb = VERBS[rng.random_range(0..VERBS.len())];
    let mut bytes = format!("{verb} {}", arguments[rng.random_range(0..arguments.len())]).into_bytes();
    for _ in 0..rng.random_range(0..4) {
        if !bytes.is_empty() {
            let at = rng.random_range(0..bytes.len());
            match rng.random_range(0..3) {
                0 => bytes[at] = rng.random(),
                1 => bytes.truncate(at),
                _ => bytes.insert(at, rng.random()),
            }
        }
    }
    bytes.extend_from_slice(if rng.random_bool(0.5) { b"\r\n" } else { b"\n" });
    bytes
}

/// Sends malformed frames on one connection until the limit is reached or the server closes it. Returns the
/// number sent.
fn send_malformed(at: SocketAddr, rng: &mut SmallRng) -> usize {
    let Ok(mut stream) = TcpStream::connect_timeout(&at, Duration::from_secs(5)) else { return 0 };
    let _ = stream.set_read_timeout(Some(Duration::from_millis(500)));
    let _ = stream.set_write_timeout(Some(Duration::from_millis(500)));
    let mut sink = vec![0; 64 * 1024];
    let _ = stream.read(&mut sink);
    if rng.random_bool(0.95) {
        let _ = stream.write_all(b"HELLO {\"v\":2}\r\n");
    }
    let mut sent = 0;
    while sent < FRAMES_PER_CONNECTION {
        let mut some = Vec::new();
        for _ in 0..50 {
            let bytes = frame(rng);
            // Skip `FETCH`, which would block for two seconds and is tested elsewhere.
            if !bytes.starts_with(b"FETCH ") {
                some.extend(bytes);
            }
            sent += 1;
        }
        if stream.write_all(&some).is_err() {
            break;
        }
        if rng.random_bool(0.9) && stream.read(&mut sink).unwrap_or(0) == 0 {
            break;
        }
    }
    sent
}

#[test]
#[ignore = "long"]
fn malformed_faktory_commands_cause_no_crash_or_memory_leak() -> Result<()> {
    let mut fixture = Fixture::start(&[]);
    let mut valid_client = fixture.peer();
    let mut rng = SmallRng::seed_from_u64(11);
    let at = fixture.server.faktory;
    // Connections that send half a line and then stall must not use much memory.
    let halves: Vec<_> = (0..50)
        .filter_map(|_| {
            let mut stream = TcpStream::connect(at).ok()?;
            stream.write_all(b"HELLO {\"v\":2}\r\nPUSH {\"jid\":\"").ok()?;
            Some(stream)
        })
        .collect();
    let (mut sent, mut connections, mut settled) = (0, 0, 0);
    while sent < FRAMES {
        sent += send_malformed(at, &mut rng);
        connections += 1;
        ensure!(connections < FRAMES, "the server no longer accepts connections");
        if connections % 20 == 0 {
            // Delete the jobs that happened to be valid, so that only leaks remain in memory.
            valid_client.ask("FLUSH");
        }
        if settled == 0 && sent > FRAMES / 3 {
            settled = fixture.server.process().resident_bytes()?;
        }
    }
    valid_client.ask("FLUSH");
    let grown = fixture.server.process().resident_bytes()?.saturating_sub(settled);
    println!(
        "{sent} malformed frames on {connections} connections: memory grew by {} KiB after the first third",
        grown / 1024
    );
    ensure!(fixture.server.process().is_running()?, "the server crashed");
    ensure!(grown < 24 * 1024 * 1024, "the server grew by {grown} bytes");
    drop(halves);
    valid_client.push("job-9-aaaa", &json!({}));
    ensure!(valid_client.fetch("default")["jid"] == "job-9-aaaa", "a valid client is no longer served");
    fixture.server.stop()
}

/// When many clients send long lines at once, the server reads a few at a time and loses none.
#[test]
#[ignore = "long"]
fn memory_stays_bounded_when_many_clients_send_very_long_commands() -> Result<()> {
    let mut fixture = Fixture::start(&[]);
    let at = fixture.server.faktory;
    let before = fixture.server.process().resident_bytes()?;
    let threads: Vec<_> = (0..24)
        .map(|n| {
            std::thread::spawn(move || {
                let mut peer = crate::faktory::peer::Peer::connect(at, json!({ "v": 2 }));
                peer.push(&format!("job-{n:08}"), &json!({ "args": ["x".repeat(3_500_000)] }));
            })
        })
        .collect();
    for thread in threads {
        thread.join().expect("every push succeeds");
    }
    let mut peer = fixture.peer();
    ensure!(peer.info()["faktory"]["queues"]["default"] == 24);
    let grown = fixture.server.process().resident_bytes()?.saturating_sub(before);
    println!("24 jobs of 3.5 MB at once: {} MiB", grown >> 20);
    ensure!(grown < 700 * 1024 * 1024, "the server grew by {grown} bytes");
    fixture.server.stop()
}
