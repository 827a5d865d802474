//! Tests TLS on a real server with the Rust client and worker, the command line, curl and a Python Faktory
//! client.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use windlass_tests::certs::{Signed, TlsServer};
use windlass_tests::process::binary;
use windlass_worker::{Client, Job, RawPayload, Worker};

/// A timeout that is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_and_worker_run_a_job_over_tls() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    let ca = tls.authority.ca();
    let client = Client::builder(tls.address()).tls_ca(&ca).connect().await?;
    let worker = Worker::builder(tls.address())
        .tls_ca(&ca)
        .handle("double", async |n: u64| Ok::<_, std::io::Error>(n * 2))
        .build();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let working = tokio::spawn(worker.run_until(async move {
        let _ = stopped.await;
    }));
    let enqueued = client.enqueue(Job::new("double", &21)?).await?;
    ensure!(client.wait::<u64>(enqueued.id, TIMEOUT).await? == 42);
    // Setting a CA enables TLS even if the address has no `tls://` prefix.
    let plain = Client::builder(tls.server.address()).tls_ca(&ca).connect().await?;
    ensure!(plain.status(enqueued.id).await?.is_some());
    let _ = stop.send(());
    working.await??;
    Ok(())
}

/// Frames much larger than the TLS buffers must arrive completely, without waiting for a later frame to flush
/// them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_payloads_arrive_completely_over_tls() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    let ca = tls.authority.ca();
    let client = Client::builder(tls.address()).tls_ca(&ca).connect().await?;
    let worker = Worker::builder(tls.address())
        .tls_ca(&ca)
        .concurrency(4)
        .handle("length", async |payload: RawPayload| Ok::<_, std::io::Error>(payload.0.data.len()))
        .build();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let working = tokio::spawn(worker.run_until(async move {
        let _ = stopped.await;
    }));
    for length in [1, 16_383, 16_384, 65_537, 1_000_000, 3_000_000] {
        let jobs = (0..3).map(|_| Job::new("length", &"x".repeat(length)));
        for job in jobs {
            let enqueued = client.enqueue(job?).await?;
            let answer: usize = client.wait(enqueued.id, TIMEOUT).await?;
            ensure!(answer == length + 2, "sent {length} characters, but the worker received {answer} bytes");
        }
    }
    let _ = stop.send(());
    working.await??;
    Ok(())
}

#[test]
fn command_line_connects_over_tls() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    let (ca, server) = (tls.authority.ca(), tls.address());
    let list = |command: &mut Command| -> Result<()> {
        let output = command.args(["queue", "list", "--json"]).env("WINDLASS_SERVER", &server).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    list(Command::new(binary()).env("WINDLASS_TLS_CA", &ca))?;
    let output = Command::new(binary())
        .args(["queue", "list", "--server", &server, "--tls-ca"])
        .arg(&ca)
        .env_remove("WINDLASS_TLS_CA")
        .output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Returns whether a program is installed; prints a note if not.
fn has(program: &str) -> bool {
    let there = Command::new(program).arg("--version").output().is_ok_and(|output| output.status.success());
    if !there {
        windlass_tests::skip(format_args!("{program} does not run here"));
    }
    there
}

#[test]
fn curl_connects_over_https_and_gets_hsts() -> Result<()> {
    if !has("curl") {
        return Ok(());
    }
    let tls = TlsServer::open(&Signed::default());
    let url = format!("https://localhost:{}/api/v1/queues", tls.server.http.port());
    let curl = |args: &[&str], url: &str| -> Result<String> {
        let output =
            Command::new("curl").args(["-sS", "-i", "--max-time", "30"]).args(args).arg(url).output()?;
        ensure!(output.status.success(), "{url}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).to_lowercase())
    };
    let ca = tls.authority.ca();
    let ca = ca.to_str().context("the path is not UTF-8")?;
    let answer = curl(&["--cacert", ca], &url)?;
    ensure!(answer.starts_with("http/1.1 200"), "{answer}");
    ensure!(answer.contains("strict-transport-security: max-age="), "{answer}");
    ensure!(curl(&[], &url).is_err(), "a certificate from an unknown CA was accepted");
    let plain = curl(&[], &url.replace("https", "http"))?;
    ensure!(plain.starts_with("http/1.1 400") && plain.contains("this port speaks tls"), "{plain}");
    Ok(())
}

#[test]
fn faktory_client_pushes_and_fetches_over_tls() -> Result<()> {
    if !has("python3") {
        return Ok(());
    }
    let tls = TlsServer::open(&Signed::default());
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/protocols/ports/programs/faktory.py");
    let output = Command::new("python3")
        .args(["-B", program, &tls.server.faktory.port().to_string()])
        .arg(tls.authority.ca())
        .output()?;
    let (stdout, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success() && stdout.contains("all checks passed"), "{stdout}\n{errors}");
    Ok(())
}

/// Operators must be able to see a certificate's expiry before clients fail.
#[test]
fn certificate_expiry_is_shown_in_metrics_and_the_overview() -> Result<()> {
    if !has("curl") {
        return Ok(());
    }
    let ask = |tls: &TlsServer, path: &str| -> Result<String> {
        let url = format!("https://localhost:{}{path}", tls.server.http.port());
        // Use `curl -k`, because the certificate may be expired.
        let output = Command::new("curl").args(["-sSk", "--max-time", "30", &url]).output()?;
        Ok(String::from_utf8(output.stdout)?)
    };
    for expired in [false, true] {
        let tls = TlsServer::open(&Signed { expired, ..Signed::default() });
        for path in ["/metrics", "/metrics/node"] {
            let metrics = ask(&tls, path)?;
            let left = metrics.lines().find_map(|line| line.strip_prefix("windlass_tls_expiry_seconds "));
            let left: f64 = left.with_context(|| format!("{path}: {metrics}"))?.parse()?;
            ensure!((left < 0.0) == expired, "{path}: {left}");
        }
        let overview = ask(&tls, "/api/v1/overview")?;
        ensure!(overview.contains("expired at 2021-01-01") == expired, "{overview}");
    }
    Ok(())
}
