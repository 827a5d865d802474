//! Tests that programs written for RabbitMQ work unchanged. Runs the integration suites of kombu, py-amqp,
//! Celery, amqp091-go, lapin and amqprs from their packages, Celery while its worker and the server are
//! killed, and scripts that use pika.
//!
//! To kill the server 100 times, run `WINDLASS_CHAOS=100 cargo test -p windlass-tests --test protocols --
//! --ignored killed`.

mod consumers;
mod failures;
mod frameworks;
mod messages;
mod migration;
mod obstacles;
mod suites;
mod topology;
mod virtual_hosts;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Result, ensure};
use windlass_tests::clients::{pip, ready, run, virtual_environment};
use windlass_tests::process::{Process, ReservedPort, Server, Setting, cycles, job_count};

const CLIENTS: [&str; 5] = ["amqp==5.4.2", "kombu==5.7.0", "celery==5.7.0", "pika==1.5.2", "pytest<9"];
/// Additional Python packages that the clients' test suites need, such as the pytest plugin that reruns flaky
/// tests.
const RUNNER: [&str; 6] = ["pytest-rerunfailures", "setuptools", "wheel", "case", "pydantic", "redis"];

/// A Python environment with the AMQP clients, and the sources of their test suites.
struct Python {
    dir: PathBuf,
    interpreter: PathBuf,
}

impl Python {
    /// Installs the clients once for all tests. If that fails, prints a note and returns `None`, or panics if
    /// the clients are required.
    fn prepare() -> Option<&'static Python> {
        static INSTALLED: OnceLock<Option<Python>> = OnceLock::new();
        let install = || {
            let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("amqp-python");
            let installed = virtual_environment(&dir, &[&CLIENTS[..], &RUNNER].concat());
            ready("the AMQP clients", installed).map(|interpreter| Python { dir, interpreter })
        };
        INSTALLED.get_or_init(install).as_ref()
    }

    fn command(&self) -> Command {
        let mut python = Command::new(&self.interpreter);
        // Cache the bytecode here, so that modules are compiled once and nothing is written next to the
        // scripts.
        python.env("PYTHONPYCACHEPREFIX", self.dir.join("bytecode"));
        python
    }

    /// Downloads and unpacks the sources of a package, and returns their directory.
    fn sources(&self, package: &str) -> Result<PathBuf> {
        let download = ["download", "--quiet", "--no-deps", "--no-binary", ":all:", "--no-build-isolation"];
        run(pip(&self.interpreter).args(download).arg(package).current_dir(&self.dir))?;
        let name = package.replace("==", "-");
        run(Command::new("tar").arg("xf").arg(format!("{name}.tar.gz")).current_dir(&self.dir))?;
        Ok(self.dir.join(name))
    }
}

/// Starts a server with an AMQP port that stays the same across restarts.
fn server(data: &Path) -> Result<(Server, u16)> {
    server_in(Setting::default(), data)
}

fn server_in(setting: Setting, data: &Path) -> Result<(Server, u16)> {
    let reserved = ReservedPort::loopback()?;
    let address = reserved.address;
    let mut server = Server::start_in(setting, data, &["--amqp", &address.to_string()])?;
    server.keep_reserved(reserved);
    Ok((server, address.port()))
}

/// Runs a package's own test suite against a new server.
fn suite(python: &Python, package: &str, tests: &[&str]) -> Result<()> {
    let sources = python.sources(package)?;
    let data = tempfile::tempdir()?;
    let (mut server, port) = server(data.path())?;
    let mut pytest = python.command();
    pytest.args(["-m", "pytest", "-q", "-p", "no:cacheprovider"]).args(tests).current_dir(sources);
    pytest.env("RABBITMQ_HOST", "127.0.0.1").env("RABBITMQ_5672_TCP", port.to_string());
    pytest
        .env("TEST_BROKER", format!("pyamqp://127.0.0.1:{port}//"))
        .env("TEST_BACKEND", "rpc://")
        .env("C_FORCE_ROOT", "1");
    let output = run(&mut pytest)?;
    println!("{package}: {}", output.lines().last().unwrap_or_default());
    server.stop()
}

#[test]
#[ignore = "long"]
fn upstream_test_suites_of_py_amqp_kombu_and_celery_pass() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    suite(python, CLIENTS[0], &["t/integration", "-k", "not ssl and not tls"])?;
    suite(python, CLIENTS[1], &["t/integration/test_py_amqp.py"])?;
    // Celery's other integration tests need a Redis server.
    suite(python, CLIENTS[2], &["-p", "celery.contrib.pytest", "t/integration/test_inspect.py"])
}

/// `WINDLASS_JOBS` sets the number of tasks, up to 1,000.
#[test]
#[ignore = "installs third-party clients"]
fn celery_eta_tasks_do_not_start_early_or_block_other_tasks() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp/clients");
    let count = job_count(40)?.to_string();
    for mode in ["worker", "quorum", "hold"] {
        let (data, done) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let (mut server, port) = server(data.path())?;
        let mut celery = python.command();
        celery.arg(scripts.join("with_eta.py")).current_dir(&scripts);
        celery.env("BROKER", format!("amqp://127.0.0.1:{port}//")).env("DONE", done.path());
        celery.env("API", format!("http://{}/api/v1", server.http)).env("MODE", mode).env("COUNT", &count);
        println!("{}", run(&mut celery)?);
        server.stop()?;
    }
    Ok(())
}

#[test]
#[ignore = "installs third-party clients"]
fn celery_task_that_raises_is_dead_with_its_traceback_and_can_be_retried() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp/clients");
    let (data, done) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (mut server, port) = server(data.path())?;
    let mut celery = python.command();
    celery.arg(scripts.join("with_celery_failures.py")).current_dir(&scripts);
    celery.env("BROKER", format!("amqp://127.0.0.1:{port}//")).env("DONE", done.path());
    run(celery.env("HTTP", format!("http://{}", server.http)))?;
    server.stop()
}

#[test]
#[ignore = "installs third-party clients"]
fn amqp_heartbeats_continue_during_a_long_queue_purge() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp/clients/with_purge.py");
    let env = vec![("WINDLASS_FAULT_POINTS".to_owned(), "journal.after_sync=pause:500@*".to_owned())];
    let data = tempfile::tempdir()?;
    let (mut server, port) = server_in(Setting { env, ..Setting::default() }, data.path())?;
    run(python.command().arg(script).arg(format!("127.0.0.1:{port}")))?;
    server.stop()
}

#[test]
#[ignore = "installs third-party clients"]
fn pika_and_celery_work_and_lose_nothing_when_the_server_is_killed() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp/clients");
    let data = tempfile::tempdir()?;
    let (mut server, port) = server(data.path())?;
    let url = format!("amqp://127.0.0.1:{port}//");
    println!("{}", run(python.command().arg(scripts.join("with_pika.py")).arg(&url))?);
    server.kill()?;
    server.restart()?;
    run(python.command().arg(scripts.join("with_pika.py")).args([&*url, "again"]))?;
    let done = tempfile::tempdir()?;
    let mut celery = python.command();
    celery.arg(scripts.join("with_celery.py")).env("BROKER", &url).env("DONE", done.path());
    let mut celery = Process::spawn(celery.current_dir(&scripts))?;
    // The script creates `begun` once it no longer needs task results, and exits when all tasks have run.
    while !done.path().join("begun").exists() && celery.is_running()? {
        std::thread::sleep(Duration::from_millis(50));
    }
    for _ in 0..cycles(3) {
        std::thread::sleep(Duration::from_secs(3));
        server.kill()?;
        server.restart()?;
    }
    std::fs::write(done.path().join("enough"), "")?;
    let status = celery.wait(Duration::from_secs(600))?;
    ensure!(status.success(), "Celery: {status}");
    server.stop()
}
