//! Runs unmodified Faktory clients, installed from their registries into a test directory.
//!
//! - Node: a script for `faktory-worker` and `faktory-client`, the test suite of `faktory-client`, and
//!   `faktory-worker` processes that must reconnect while the server is killed.
//! - Python: a script for `pyfaktory` and `faktory`.
//! - Rust: the test suites of the crate `faktory`.

use std::collections::HashSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use windlass_tests::client_suite::ClientSuite;
use windlass_tests::clients::{ready, run, virtual_environment};
use windlass_tests::probe;
use windlass_tests::process::{Process, Server};

use crate::faktory::peer::{Answer, Fixture, Peer, job, ok};

const NODE: [&str; 2] = ["faktory-worker@4.7.1", "faktory-client@0.6.1"];
const PYTHON: [&str; 2] = ["pyfaktory==0.2.13", "faktory==1.0.0"];
const RUST: &str = "faktory-0.13.1";

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/faktory/clients")
}

fn needs(tool: &str) -> Result<()> {
    ensure!(probe::has(tool), "{tool} is not installed");
    Ok(())
}

fn node(dir: &Path, packages: &[&str]) -> Result<()> {
    needs("node").and_then(|()| needs("npm"))?;
    std::fs::write(dir.join("package.json"), "{\"private\":true}")?;
    let flags = ["install", "--no-audit", "--no-fund", "--ignore-scripts"];
    run(Command::new("npm").args(flags).args(packages).current_dir(dir)).map(|_| ())
}

#[test]
#[ignore = "long"]
fn node_js_faktory_clients_push_and_run_jobs() -> Result<()> {
    let dir = tempfile::tempdir()?;
    if ready("npm", node(dir.path(), &NODE)).is_none() {
        return Ok(());
    }
    let fixture = Fixture::start(&[]);
    std::fs::copy(scripts().join("node.js"), dir.path().join("node.js"))?;
    let address = fixture.server.faktory.to_string();
    run(Command::new("node").args(["node.js", &address]).current_dir(dir.path())).map(|_| ())
}

/// Runs the test suite of `faktory-client` with its own runner, which reads the server's address from the
/// environment. Three tests are skipped: one expects the default port, and two use the suite's mock server,
/// which has a race on current Node versions.
#[test]
#[ignore = "long"]
fn upstream_test_suite_of_the_faktory_client_npm_package_passes() -> Result<()> {
    const SKIPPED: [&str; 3] = [
        "client defaults to port 7419",
        "fetch returns null when queue is empty",
        "client defaults job payload values according to spec",
    ];
    let dir = tempfile::tempdir()?;
    if ready("npm", node(dir.path(), &[NODE[1], "ava@0.23.0"])).is_none() {
        return Ok(());
    }
    // Copy the suite, because the runner ignores tests below `node_modules`.
    let suite = dir.path().join("suite");
    std::fs::create_dir(&suite)?;
    for part in ["test", "lib", "index.js", "package.json"] {
        let from = dir.path().join("node_modules/faktory-client").join(part);
        run(Command::new("cp").arg("-r").arg(from).arg(&suite))?;
    }
    let fixture = Fixture::start(&[]);
    let mut ava = Command::new("../node_modules/.bin/ava");
    ava.arg("--match=*").args(SKIPPED.map(|name| format!("--match=!{name}"))).arg("test/**/*.test.js");
    ava.env("FAKTORY_URL", format!("tcp://localhost:{}", fixture.server.faktory.port())).current_dir(&suite);
    let output = run(&mut ava)?;
    ensure!(output.contains("client concurrent pushes") && output.contains("client ACKs a job"), "{output}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn python_faktory_clients_push_and_run_jobs() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let Some(python) = ready("pip", virtual_environment(dir.path(), &PYTHON)) else { return Ok(()) };
    let fixture = Fixture::start(&[]);
    for client in ["pyfaktory", "faktory"] {
        let script = scripts().join("python.py");
        let output =
            run(Command::new(&python).arg(script).arg(client).arg(fixture.server.faktory.to_string()))?;
        ensure!(output.contains("fine"), "{output}");
    }
    Ok(())
}

/// Runs the Rust client's integration tests against the Faktory port.
#[test]
#[ignore = "installs third-party clients"]
fn upstream_test_suites_of_the_rust_faktory_client_pass() -> Result<()> {
    let prepare = || {
        let suite = ClientSuite::prepare(env!("CARGO_TARGET_TMPDIR"), "faktory", &[RUST])?;
        suite.edit("real/utils.rs", without_docker)?;
        run(suite.test("real").arg("--no-run"))?;
        Ok(suite)
    };
    let Some(suite) = ready("cargo", prepare()) else { return Ok(()) };
    let fixture = Fixture::start(&[]);
    let url = format!("tcp://{}", fixture.server.faktory);
    let output = run(suite.test("real").env("FAKTORY_URL", &url))?;
    ensure!(output.contains("community::server_state ... ok"), "{output}");
    let output = run(suite.test("real").args(["--", "--ignored"]).env("FAKTORY_URL", &url))?;
    ensure!(output.contains("queue_control_actions_wildcard ... ok"), "{output}");
    Ok(())
}

/// Removes the helper that starts Faktory in Docker, whose dependencies take longest to build. The only test
/// that calls it skips itself unless containers are enabled.
fn without_docker(utils: &str) -> Result<String> {
    const HELPER: &str = r#"
        pub struct TestContext { pub faktory_url: String }
        pub async fn launch_isolated_faktory(_: Option<String>) -> TestContext { panic!("it needs Docker") }"#;
    let (begin, end) = utils
        .find("#[macro_export]")
        .zip(utils.find("#[non_exhaustive]"))
        .context("the macros of utils.rs were not found")?;
    Ok([&utils[begin..end], HELPER].concat())
}

/// Kills the server repeatedly while four `faktory-worker` processes and four producers run. The workers are
/// never restarted, and every confirmed job must run. A crash can leave a job reserved for a worker that
/// never received it. Since that worker keeps sending `BEAT`, the job is requeued only after `reserve_for`,
/// which is set to its minimum here.
#[test]
#[ignore = "long"]
fn node_js_workers_reconnect_when_the_server_is_killed() -> Result<()> {
    const WORKERS: usize = 4;
    const PRODUCERS: usize = 4;
    const KILLS: u64 = 6;
    /// The timeout for all jobs to run. It exceeds a reservation plus the retry backoff that follows its
    /// expiry.
    const TIMEOUT: Duration = Duration::from_secs(150);
    let dir = tempfile::tempdir()?;
    if ready("npm", node(dir.path(), &NODE[..1])).is_none() {
        return Ok(());
    }
    std::fs::copy(scripts().join("node_worker.js"), dir.path().join("worker.js"))?;
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    let at = server.faktory;
    let ran = Arc::new(Mutex::new(HashSet::new()));
    let mut workers = Vec::new();
    for _ in 0..WORKERS {
        let mut command = Command::new("node");
        command
            .args(["worker.js", &at.to_string()])
            .current_dir(dir.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = command.spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("piped")?).lines();
        workers.push(Process::adopt(child));
        // The worker process exits if its first connection attempt fails, so wait until it has connected
        // before killing the server.
        ensure!(lines.next().transpose()?.is_some_and(|line| line == "connected"), "a worker did not start");
        let ran = Arc::clone(&ran);
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                ran.lock().unwrap().insert(line);
            }
        });
    }
    let end = Instant::now() + Duration::from_secs(2 * KILLS + 4);
    let producers: Vec<_> = (0..PRODUCERS).map(|n| std::thread::spawn(move || produce(at, n, end))).collect();
    for _ in 0..KILLS {
        std::thread::sleep(Duration::from_millis(2_000));
        server.kill()?;
        server.restart()?;
    }
    let mut confirmed = Vec::new();
    for producer in producers {
        confirmed.extend(producer.join().expect("the producer does not panic"));
    }
    let begun = Instant::now();
    let missing = || confirmed.iter().filter(|name| !ran.lock().unwrap().contains(*name)).count();
    while missing() > 0 && begun.elapsed() < TIMEOUT {
        std::thread::sleep(Duration::from_millis(200));
    }
    let missing = missing();
    println!(
        "{KILLS} kills, 8 clients: {} jobs confirmed, {missing} missing after {:?}",
        confirmed.len(),
        begun.elapsed()
    );
    ensure!(missing == 0, "{missing} of {} confirmed jobs never ran", confirmed.len());
    ensure!(
        confirmed.len() > 200,
        "only {} jobs were confirmed, too few for a meaningful test",
        confirmed.len()
    );
    for worker in &mut workers {
        ensure!(worker.is_running()?, "a worker exited");
    }
    server.stop()
}

/// Pushes jobs until the time `end`, and returns the names of the confirmed jobs.
fn produce(at: std::net::SocketAddr, producer: usize, end: Instant) -> Vec<String> {
    let mut confirmed = Vec::new();
    let mut peer: Option<Peer> = None;
    let mut n = 0;
    while Instant::now() < end {
        let Some(open) = peer.as_mut() else {
            peer = Peer::try_connect(at);
            std::thread::sleep(Duration::from_millis(20));
            continue;
        };
        n += 1;
        let name = format!("job-{producer:02}-{n:08}");
        let terms = json!({ "jobtype": "record", "args": [name], "reserve_for": 60 });
        match open.try_ask(&format!("PUSH {}", job(&name, &terms))) {
            answer if answer == ok() => confirmed.push(name),
            Answer::Closed => peer = None,
            other => panic!("{other:?}"),
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    confirmed
}
