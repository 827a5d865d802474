//! Stalls 500 readers and writers on all ports of a server with the memory that the manual asks for,
//! while another namespace works.
//!
//! `WINDLASS_JOBS` sets the number of stalled connections.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_core::requests::{Request, ops};
use windlass_core::wire::ClientFrame;
use windlass_tests::amqp::{method, publish, short, table};
use windlass_tests::api::{Api, Leased, text};
use windlass_tests::process::{Server, Setting, job_count};
use windlass_worker::{Client, Job};

use super::peers::{self, LARGE, http, native, unfinished_frame, unfinished_http};
use crate::machine::account::{Account, KIND, RecordingWorker};
use crate::machine::limits::MemoryCgroup;
use crate::machine::repeat_async;

/// The smallest memory of a namespace.
const SHOP_MEMORY: u64 = 32 << 20;
/// Twice the memory of both namespaces, plus 256 MiB.
const MEMORY: u64 = 2 * ((256 << 20) + SHOP_MEMORY) + (256 << 20);
/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(240);

/// Stores large jobs and messages. Returns the path of one that has succeeded.
fn fill(api: &Api) -> String {
    let payload = json!("x".repeat(LARGE));
    for queue in ["done", "listed", "listed"].into_iter().chain(["work", "amqp"].repeat(60)) {
        api.ok("POST /jobs", &json!({"kind": "large", "queue": queue, "payload": payload}));
    }
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    api.ok("POST /publish/a", &payload);
    let done = api.take_from("done", "large");
    done.ack(json!(1));
    done.path()
}

/// Returns the bytes that each sort of stalled client sends, with its port. `None` is the AMQP port.
fn sorts(server: &Server, done: &str) -> Result<Vec<(Option<SocketAddr>, Vec<u8>)>> {
    let id = done.trim_start_matches("/jobs/").parse()?;
    let gets =
        Vec::from_iter((0..8).map(|request| ClientFrame::Call {
            request,
            body: Request::from(ops::GetJob { id, queue: None }),
        }));
    let faktory = |line: &str| format!("HELLO {{\"v\":2}}\r\n{line}").into_bytes();
    let (queue, body) = (short("amqp"), vec![b'x'; LARGE]);
    let mut message = publish(("", "amqp"), &[], &body);
    message.pop();
    let (at_http, at_native, at_faktory) = (Some(server.http), Some(server.native), Some(server.faktory));
    Ok(vec![
        (at_http, http("GET /api/v1/jobs?queue=listed", "")),
        (at_http, http(&format!("GET /api/v1{done}"), "").repeat(20)),
        (at_http, http(&format!("GET /api/v1{done}/wait"), "")),
        (at_http, http("GET /api/v1/streams/log/messages?from=0", "")),
        (at_http, http("POST /api/v1/fetch", r#"{"queues": ["work"], "count": 100}"#)),
        (at_http, unfinished_http("POST /api/v1/jobs", LARGE)),
        (at_native, native(None, &gets)),
        (at_native, [native(None, &[]), unfinished_frame()].concat()),
        (at_faktory, faktory("FETCH work\r\n")),
        (at_faktory, faktory(&format!("PUSH {}", " ".repeat(LARGE)))),
        (None, method(1, (60, 20), &[b"\0\0", &queue, &short("tag"), b"\0", &table(&[])])),
        (None, method(1, (60, 70), &[b"\0\0", &queue, b"\x01"])),
        (None, message),
    ])
}

fn stall(server: &Server, done: &str) -> Result<Vec<TcpStream>> {
    const NATIVE_WORKERS: u8 = 36;
    let (sorts, amqp, count) = (sorts(server, done)?, server.amqp, job_count(500)?);
    let workers = (1..=NATIVE_WORKERS).map(|number| peers::native_worker(server, number, "work"));
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(sorts.iter().cycle().take(count - usize::from(NATIVE_WORKERS)).map(
            |(at, bytes)| {
                scope.spawn(move || {
                    at.map_or_else(|| peers::amqp(amqp, bytes), |at| peers::connect(at, bytes))
                })
            },
        ));
        workers
            .chain(threads.into_iter().map(|thread| thread.join().expect("the thread does not panic")))
            .collect()
    })
}

/// Sends heartbeats until the server has dropped `reader`, which takes none of its response.
fn hold_until_dropped(shop: &Api, jobs: &[Leased], mut reader: TcpStream) -> Result<()> {
    let leases = Vec::from_iter(jobs.iter().map(|it| it.with_lease(json!({"id": it.job["id"]}))));
    let started = Instant::now();
    while reader.write_all(b"\r\n").is_ok() {
        ensure!(started.elapsed() < TIMEOUT, "the stalled reader is still connected");
        shop.ok("POST /heartbeat", &json!({"leases": leases}));
        std::thread::sleep(Duration::from_millis(500));
    }
    jobs.iter().for_each(|job| job.ack(json!("x".repeat(500_000))));
    Ok(())
}

#[test]
#[ignore = "long"]
fn stalled_clients_on_all_ports_neither_exhaust_the_memory_nor_affect_another_namespace() -> Result<()> {
    repeat_async(async || {
        let memory = MemoryCgroup::bound(MEMORY)?;
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        let setting = Setting { wrapper: memory.wrapper(), ..Setting::default() };
        let mut server = Server::start_in(setting, dir.path(), &["--amqp", "127.0.0.1:0"])?;
        let api = Api::new(server.http);
        api.ok("PUT /namespaces/shop", &json!({"memory_bytes": SHOP_MEMORY}));
        let shop = api.in_namespace("shop");
        let done = fill(&api);
        let before = server.process().resident_bytes()?;
        let (address, account) = (format!("{}/shop", server.address()), Arc::new(Account::default()));
        let (client, worker) =
            (Client::connect(&address).await?, RecordingWorker::start(&address, &account, 4, Duration::ZERO));
        let jobs = super::start_jobs(&shop, 3);
        let reader = peers::connect(server.http, &http("GET /api/v1/jobs?queue=listed", ""))?;
        reader.peek(&mut [0])?;
        let holding = tokio::task::spawn_blocking({
            let shop = shop.clone();
            move || hold_until_dropped(&shop, &jobs, reader)
        });
        let stalled = stall(&server, &done)?;
        let mut has_alert = false;
        while !holding.is_finished() {
            let payload = "x".repeat(500_000);
            account.enqueue(&client, Job::new(KIND, &payload)?).await?;
            shop.ok("POST /jobs", &json!({"kind": "k", "queue": "other", "payload": payload}));
            let alerts = api.get("/alerts");
            has_alert |= alerts
                .as_array()
                .into_iter()
                .flatten()
                .any(|it| text(&it["text"]).contains("memory for connections"));
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let peak = server.process().peak_bytes()?;
        println!(
            "{} stalled connections: {} MiB before, at most {} MiB",
            stalled.len(),
            before >> 20,
            peak >> 20
        );
        holding.await??;
        account.settled(TIMEOUT).await?;
        worker.stop().await?;
        ensure!(memory.kills()? == 0 && has_alert, "OOM kills: {}, alert: {has_alert}", memory.kills()?);
        let ended = [shop.jobs("held", "succeeded"), shop.jobs("default", "succeeded")].concat();
        ensure!(
            ended.iter().all(|job| job["attempts"].as_array().map(Vec::len) == Some(1)),
            "a lease was lost"
        );
        drop(stalled);
        api.until("/alerts", |alerts| !alerts.to_string().contains("memory for connections"));
        server.stop()
    })
}
