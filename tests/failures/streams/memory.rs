//! Tests that subscribed queues and stalled readers of large messages stay within the sizing rule.
//!
//! `WINDLASS_QUEUES` sets the number of queues. There are twice as many readers, and each queue stores 4 MiB.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_tests::api::Api;
use windlass_tests::process::Server;
use windlass_tests::wait::until_blocking;

/// Twice `--memory` plus 256 MiB.
const PEAK_MIB_MAX: u64 = 320;
/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(900);

fn check_peak(server: &mut Server, when: &str) -> Result<()> {
    let peak = server.process().peak_bytes()? >> 20;
    println!("{peak} MiB {when}");
    ensure!(peak <= PEAK_MIB_MAX, "the server used {peak} MiB {when}");
    Ok(())
}

fn until_all_have(api: &Api, jobs: usize) {
    let has_all = || api.get("/overview")["counts"]["ready"] == jobs;
    until_blocking("each queue has its jobs", TIMEOUT, || has_all().then_some(()));
}

#[test]
#[ignore = "long"]
fn large_message_for_many_queues_and_readers_fits_the_memory_also_after_a_kill() -> Result<()> {
    let queues: usize = std::env::var("WINDLASS_QUEUES").map_or(Ok(160), |text| text.parse())?;
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &["--memory", "32MiB"])?;
    let api = Api::new(server.http);
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    (0..queues).for_each(|no| drop(api.ok(&format!("PUT /subscriptions/q{no}"), &json!({"stream": "log"}))));
    // A large job is evicted in another way if it is not the first of its queue.
    (0..queues / 2)
        .for_each(|no| drop(api.ok("POST /jobs", &json!({"kind": "k", "queue": format!("q{}", 2 * no)}))));
    api.ok("POST /publish/a", &json!("x".repeat(4_190_000)));
    let stall = |_| {
        let mut socket = TcpStream::connect(server.http)?;
        let request = "GET /api/v1/streams/log/messages?from=0 HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";
        socket.write_all(request.as_bytes()).map(|()| socket)
    };
    let readers = (0..2 * queues).map(stall).collect::<Result<Vec<_>, _>>()?;
    until_all_have(&api, queues + queues / 2);
    check_peak(&mut server, "while copying")?;
    drop(readers);
    server.kill()?;
    server.restart()?;
    let api = Api::new(server.http);
    api.ok("POST /publish/a", &json!(1));
    until_all_have(&api, 2 * queues + queues / 2);
    // The loads of the other queues go before this one.
    let last =
        api.ok("POST /fetch", &json!({"queues": [format!("q{}", (queues - 2) | 1)], "wait_ms": 30_000}));
    ensure!(last.to_string().len() > 4_190_000, "the large job does not come first");
    check_peak(&mut server, "after the restart")
}
