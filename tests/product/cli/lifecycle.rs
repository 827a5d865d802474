//! These tests cover the life cycle of a server as operators see it: its log, its data directory, its
//! shutdown, and client commands that run during a restart.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};
use windlass_tests::process::ReservedPort;

use crate::cli::support::{Process, Server, TIMEOUT, run, run_in, run_with_input, windlass};

const PORTS: [&str; 8] =
    ["--http", "127.0.0.1:0", "--native", "127.0.0.1:0", "--gossip", "off", "--faktory", "off"];

fn server(dir: &std::path::Path, flags: &[&str]) -> Command {
    let mut command = windlass(&["server", "--json"]);
    command.args(PORTS).args(flags).current_dir(dir);
    command
}

#[test]
fn json_log_format_applies_to_every_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let (code, err) = Process::start(server(dir.path(), &["--log-format", "json"])).stop();
    assert_eq!(code, 0, "{err}");
    let lines: Vec<Value> = err
        .lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}")))
        .collect();
    for expected in ["windlass is ready", "SIGTERM, stopping", "windlass: stopped"] {
        assert!(
            lines.iter().any(|line| line["message"].as_str().is_some_and(|text| text.contains(expected))),
            "{err}"
        );
    }
    // A startup error is logged as JSON too.
    fs::write(dir.path().join("file"), "").expect("written");
    let mut refused = windlass(&["server", "--log-format", "json", "--data-dir", "file"]);
    refused.args(PORTS).current_dir(dir.path());
    let output = run(refused).fails(1);
    let line: Value = serde_json::from_str(&output.err).expect("JSON");
    assert_eq!(line["level"], "ERROR", "{line}");
}

#[test]
fn text_log_has_no_colours_without_a_terminal() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = server(dir.path(), &["--log-format", "text"]);
    command.env_remove("NO_COLOR");
    let (_, err) = Process::start(command).stop();
    assert!(err.contains("queues=0") && !err.contains('\u{1b}'), "{err}");
}

#[test]
fn server_logs_when_it_creates_a_store_and_creates_none_with_the_require_store_flag() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = run(server(dir.path(), &["--require-store"]));
    assert_eq!(output.code, 3, "{}", output.err);
    assert!(
        output.err.contains("windlass-data") && !dir.path().join("windlass-data").exists(),
        "{}",
        output.err
    );
    let (_, err) = Process::start(server(dir.path(), &[])).stop();
    assert!(err.contains("a new, empty store was created") && err.contains("windlass-data"), "{err}");
    let (_, err) = Process::start(server(dir.path(), &["--require-store"])).stop();
    assert!(!err.contains("a new, empty store"), "{err}");
}

#[test]
fn store_create_makes_a_store_for_require_store_and_never_replaces_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let create = || run_in(dir.path(), &["store", "create", "--json"]).ok().json();
    run_in(dir.path(), &[&["dev", "--require-store"], &PORTS[..]].concat()).fails(3);
    for database in ["postgres://windlass@db/jobs", "@url"] {
        assert!(run_in(dir.path(), &["store", "create", database]).fails(2).err.contains("store migrate"));
    }
    assert_eq!(create()["created"], true);
    let running = Process::start(server(dir.path(), &["--require-store"]));
    assert_eq!(create()["created"], false);
    assert_eq!(running.stop().0, 0);
}

/// The `timeout` utility signals both the process and its process group, so the server receives the signal
/// twice.
#[test]
fn two_signals_in_quick_succession_count_as_one() {
    let server = Server::start();
    server.process.signal(Signal::TERM);
    server.process.signal(Signal::INT);
    let (code, err) = server.process.ended();
    assert!(code == 0 && err.contains("windlass: stopped"), "{code}: {err}");
}

#[test]
fn dead_job_is_logged_with_its_error() {
    let server = Server::start();
    let worker = server.worker(&[]);
    let line = "\"echo no such printer >&2; exit 3\"";
    let args = ["job", "enqueue", "shell", "--payload", line, "--max-attempts", "1", "--wait"];
    assert_eq!(server.run(&args).code, 1);
    worker.stop();
    let (_, err) = server.process.stop();
    let dead = err.lines().find(|line| line.contains("a job is dead")).unwrap_or_else(|| panic!("{err}"));
    assert!(dead.contains("shell") && dead.contains("no such printer"), "{dead}");
}

/// Clients use a single address, as with a load balancer. The server at that address is restarted while
/// commands run.
#[test]
fn client_commands_succeed_while_the_server_restarts_gracefully() {
    let dir = tempfile::tempdir().expect("a directory");
    let free = ReservedPort::loopback().expect("a free port");
    let native = free.address.to_string();
    let start = || {
        let mut command =
            windlass(&["server", "--json", "--http", "off", "--gossip", "off", "--faktory", "off"]);
        command.args(["--native", &native]).current_dir(dir.path());
        Process::start(command)
    };
    let mut server = start();
    let done = AtomicBool::new(false);
    let (commands, _server) = std::thread::scope(|scope| {
        let calling = scope.spawn(|| {
            let mut count = 0;
            while !done.load(Ordering::Relaxed) {
                let command = windlass(&["job", "enqueue", "--batch", "-", "--json", "--server", &native]);
                let output = run_with_input(command, b"{\"kind\":\"k\"}\n{\"kind\":\"k\"}\n").ok();
                assert_eq!(output.json(), json!({ "enqueued": 2, "duplicates": 0 }));
                run(windlass(&["queue", "list", "--server", &native])).ok();
                count += 1;
            }
            count
        });
        for _ in 0..5 {
            std::thread::sleep(Duration::from_millis(300));
            let (code, err) = server.stop();
            assert_eq!(code, 0, "{err}");
            server = start();
        }
        done.store(true, Ordering::Relaxed);
        (calling.join().expect("no command failed"), server)
    });
    assert!(commands > 5, "only {commands} commands ran, too few for a meaningful test");
    let queues = run(windlass(&["queue", "list", "--json", "--server", &native])).ok().json();
    assert_eq!(queues[0]["counts"]["ready"], 2 * commands, "each job was enqueued exactly once");
}

#[test]
fn command_prints_a_notice_while_it_retries_to_connect() {
    let command = || {
        let mut command = windlass(&["queue", "list", "--server", "127.0.0.1:1", "--retry-for", "1500ms"]);
        command.stdin(Stdio::null());
        command
    };
    let begun = Instant::now();
    let output = run(command());
    assert_eq!(output.code, 5, "{}", output.err);
    assert!(begun.elapsed() < TIMEOUT && output.err.contains("retrying for up to 1.5s"), "{}", output.err);
}

/// A data directory without read or write permission must not be reported as damaged or missing.
#[test]
fn doctor_and_check_distinguish_permission_errors_from_a_missing_store() {
    let server = Server::start();
    let dir = server.dir.path();
    let in_use = run_in(dir, &["check", "--data-dir", "data"]).ok();
    assert!(in_use.err.contains("in use by process"), "{}", in_use.err);
    let Server { process, dir } = server;
    process.stop();
    run_in(dir.path(), &["check", "--data-dir", "data"]).ok();
    if !rustix::process::geteuid().is_root() {
        windlass_tests::skip("only root can switch to another user");
        return;
    }
    // The other user must be able to enter the parent directory.
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("the permissions are set");
    fs::set_permissions(dir.path().join("data"), fs::Permissions::from_mode(0o700))
        .expect("the permissions are set");
    let program = dir.path().join("windlass");
    fs::copy(windlass_tests::process::binary(), &program).expect("copied");
    for (verb, code) in [("doctor", 1), ("check", 6)] {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", "61234", "--regid", "61234", "--clear-groups"]).arg(&program);
        command.args([verb, "--data-dir", "data"]).current_dir(dir.path()).env("HOME", "/");
        let output = run(command);
        assert_eq!(output.code, code, "{}", output.err);
        assert!(output.err.contains("Permission denied"), "{}", output.err);
    }
}

#[test]
fn enqueue_fails_after_the_data_directory_is_removed() {
    let server = Server::start();
    server.run(&["job", "enqueue", "k"]).ok();
    fs::remove_dir_all(server.dir.path().join("data")).expect("removed");
    let refused = server.run(&["job", "enqueue", "k", "--retry-for", "0"]);
    assert_ne!(refused.code, 0, "a job was confirmed although its store was removed");
    let refused = refused.err;
    // The message depends on whether a commit or the disk space monitor detects the removal first.
    assert!(refused.contains("has been removed") || refused.contains("No such file"), "{refused}");
    let (_, err) = server.process.stop();
    assert!(!err.contains("no confirmed change is lost") && !err.contains("disk space is low"), "{err}");
}
