//! Tests that clients which stop reading or writing take only their share of the memory and the connections.

mod drill;
mod peers;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use windlass_tests::api::{Api, Leased, TIMEOUT};
use windlass_tests::probe;
use windlass_tests::process::{Server, Setting};
use windlass_tests::wait::until_blocking;
use windlass_worker::{Client, Job};

use self::peers::{LARGE, connect, http, native, unfinished_frame, unfinished_http};
use crate::machine::{repeat, repeat_async};

fn create_shop(server: &Server) -> Api {
    let api = Api::new(server.http);
    api.ok("PUT /namespaces/shop", &json!({}));
    api.in_namespace("shop")
}

/// Leases jobs with one attempt for the server's own lease time.
fn start_jobs(api: &Api, count: usize) -> Vec<Leased> {
    (0..count)
        .for_each(|_| drop(api.ok("POST /jobs", &json!({"kind": "k", "queue": "held", "max_attempts": 1}))));
    let fetched = api.ok("POST /fetch", &json!({"queues": ["held"], "count": count}));
    (0..count).map(|index| Leased::of(api, fetched["jobs"][index].clone())).collect()
}

/// Stalls uploads to `route` until not even a small one fits.
fn fill_with_uploads(
    server: &Server,
    route: &str,
    mut is_full: impl FnMut() -> bool,
) -> Result<Vec<TcpStream>> {
    let (large, small) = (unfinished_http(route, LARGE), unfinished_http(route, 200_000));
    let mut stalled = (0..32).map(|_| connect(server.http, &large)).collect::<Result<Vec<_>>>()?;
    until_blocking("the memory is full", TIMEOUT, || {
        stalled.extend(connect(server.http, &small));
        is_full().then_some(())
    });
    Ok(stalled)
}

#[test]
fn stalled_uploads_leave_memory_for_reads_for_reports_and_for_other_namespaces() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &["--lease", "5m"])?;
    let (other, shop) = (Api::new(server.http), create_shop(&server));
    let jobs = start_jobs(&shop, 1);
    let job = json!({"kind": "k", "payload": "x".repeat(400_000)});
    let stored = format!("GET /jobs/{}", shop.ok("POST /jobs", &job)["id"].as_str().unwrap_or_default());
    let mut refusal = String::new();
    let stalled = fill_with_uploads(&server, "POST /n/shop/api/v1/jobs", || {
        // The server may close the connection before the whole body has been sent.
        let Ok(answer) = shop.send("POST /jobs", &[], &job) else { return false };
        refusal = answer.body;
        answer.status == 429
    })?;
    ensure!(
        refusal.contains("namespace shop") && refusal.contains("160 MiB of memory for connections"),
        "{refusal}"
    );
    shop.ok("POST /jobs", &json!({"kind": "small"}));
    shop.ok(&stored, &Value::Null);
    jobs[0].ack(json!("x".repeat(1_000_000)));
    other.ok("POST /jobs", &json!({"kind": "k", "payload": "x".repeat(LARGE)}));
    drop(stalled);
    until_blocking("the memory is free", TIMEOUT, || {
        shop.send("POST /jobs", &[], &job).ok().filter(|answer| answer.status < 300)
    });
    server.stop()
}

#[test]
#[ignore = "long"]
fn workers_keep_their_leases_while_the_server_has_no_memory_for_their_requests() -> Result<()> {
    const LEASE: Duration = Duration::from_secs(8);
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    let api = Api::new(server.http);
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "native", "max_attempts": 1}));
    let jobs = start_jobs(&api, 1);
    let mut worker = peers::native_worker(&server, 1, "native")?;
    api.until("/jobs?queue=native", |page| page["jobs"][0]["state"] == "running");
    let body = jobs[0].with_lease(json!({})).to_string() + &" ".repeat(400_000);
    let (at, path) = (server.http, format!("/api/v1{}/heartbeat", jobs[0].path()));
    // The server may close the connection before the whole body has been sent.
    let is_refused = || !windlass_tests::http::post(at, &path, &body).is_ok_and(|(status, _)| status == 200);
    let _stalled = fill_with_uploads(&server, &format!("PUT /api/v1{}/steps/a", jobs[0].path()), is_refused)?;
    worker.write_all(&unfinished_frame()[..100])?;
    let started = Instant::now();
    while started.elapsed() < LEASE * 3 / 2 {
        ensure!(is_refused(), "the memory is no longer full");
        std::thread::sleep(Duration::from_millis(500));
    }
    ensure!(api.jobs("held", "running").len() == 1, "the HTTP worker has lost its job");
    ensure!(api.jobs("native", "running").len() == 1, "the native worker has lost its job");
    // Without refusals, a silent worker is lost again.
    api.until(&jobs[0].path(), |job| job["state"] == "dead");
    server.kill()
}

#[test]
fn one_namespace_cannot_take_all_native_connections() -> Result<()> {
    repeat_async(async || {
        let (_dir, mut server) = start_with_few_descriptors()?;
        create_shop(&server);
        // Each client is answered before the next one connects.
        let open = |_| {
            connect(server.native, &native(None, &[])).and_then(|it| Ok(it.peek(&mut [0]).map(|_| it)?))
        };
        let _idle = Vec::from_iter((0..300).flat_map(open));
        let client =
            tokio::time::timeout(TIMEOUT, Client::connect(format!("{}/shop", server.address()))).await??;
        client.enqueue(Job::new("k", &1)?).await?;
        server.kill()
    })
}

/// Starts a server that can take 269 native and 90 HTTP connections.
fn start_with_few_descriptors() -> Result<(TempDir, Server)> {
    probe::tools(&[("prlimit", "util-linux")])?;
    let (dir, wrapper) = (tempfile::tempdir()?, ["prlimit", "--nofile=512:512"].map(str::to_owned).to_vec());
    let server = Server::start_in(Setting { wrapper, ..Setting::default() }, dir.path(), &[])?;
    Ok((dir, server))
}

/// Sends a request on an open connection, and returns whether it was answered.
fn is_served(socket: &mut TcpStream) -> Result<bool> {
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut response = [0; 4_096];
    let read = socket.write_all(&http("GET /healthz", "")).and_then(|()| socket.read(&mut response));
    Ok(read.is_ok() && response.starts_with(b"HTTP/1.1 200"))
}

#[test]
#[ignore = "long"]
fn idle_http_connection_stays_open_until_the_port_is_full() -> Result<()> {
    repeat(|| {
        let (_dir, mut server) = start_with_few_descriptors()?;
        let mut idle = vec![TcpStream::connect(server.http)?];
        ensure!(is_served(&mut idle[0])?);
        // Only time can show that a connection stays open.
        std::thread::sleep(Duration::from_secs(7));
        ensure!(is_served(&mut idle[0])?, "the idle connection was closed");
        for number in 1..120 {
            idle.push(TcpStream::connect(server.http)?);
            ensure!(is_served(&mut idle[number])?, "connection {number} has found no place");
        }
        ensure!(!is_served(&mut idle[0])? && is_served(&mut idle[119])?, "the oldest must be closed first");
        server.stop()
    })
}
