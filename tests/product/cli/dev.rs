//! These tests follow the first steps in the README, and start and stop servers.

use std::fs;

use rustix::process::Signal;
use serde_json::json;
use windlass_tests::wait::until_blocking;

use crate::cli::support::{Process, Server, TIMEOUT, group_is_gone, native_only_server, run, windlass};

const PORTS: [&str; 8] = [
    "--http",
    "127.0.0.1:0",
    "--native",
    "127.0.0.1:0",
    "--gossip",
    "127.0.0.1:0",
    "--faktory",
    "127.0.0.1:0",
];

/// Starts `windlass dev`, runs a shell job and reads its result. The job still exists after a restart.
#[test]
fn readme_quick_start_commands_work() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("README.md"), "abc").expect("the file is written");
    let start = || {
        let mut command = windlass(&["dev", "--json"]);
        command.args(PORTS).current_dir(dir.path());
        Process::start(command)
    };
    let dev = start();
    let client = |server: &str, args: &[&str]| {
        let mut command = windlass(args);
        command.env("WINDLASS_SERVER", server);
        run(command)
    };
    let native = dev.address("native");
    let kept = ["job", "enqueue", "shell", "--payload", "\"sha256sum README.md\"", "--retention", "1h"];
    let id = client(&native, &kept).ok().out.trim().to_owned();
    let result = client(&native, &["job", "wait", &id, "--timeout", "60s"]).ok().out;
    assert!(result.starts_with("ba7816bf") && result.ends_with("README.md\n"), "{result}");
    assert!(dir.path().join("windlass-data").is_dir(), "data is in ./windlass-data");
    let (code, banner) = dev.stop();
    assert_eq!(code, 0, "{banner}");
    assert!(banner.contains("http://127.0.0.1:") && banner.contains("job enqueue shell"), "{banner}");
    assert_eq!(banner.matches("not optimised").count(), usize::from(cfg!(debug_assertions)), "{banner}");
    assert!(!banner.contains('\x1b'), "no colours in a pipe: {banner}");

    let dev = start();
    let job = client(&dev.address("native"), &["job", "get", &id, "--json"]).ok().json();
    assert_eq!(job["state"], "succeeded", "the result was kept: {job}");
}

#[test]
#[ignore = "long"]
fn demo_creates_jobs_failures_schedules_and_workers() {
    let mut command = windlass(&["dev", "--demo", "--ephemeral", "--json"]);
    let dir = tempfile::tempdir().expect("a directory");
    command.args(PORTS).current_dir(dir.path());
    let dev = Process::start(command);
    let native = dev.address("native");
    let ask = |args: &[&str]| {
        let mut command = windlass(args);
        command.args(["--json", "--server", &native]);
        run(command).ok().json()
    };
    until_blocking("jobs of several queues have succeeded", TIMEOUT, || {
        let queues = ask(&["queue", "list"]);
        let moving = queues.as_array()?.iter().filter(|q| q["succeeded_total"].as_u64() > Some(0)).count();
        (moving >= 3).then_some(())
    });
    until_blocking("some attempt has failed", TIMEOUT, || {
        (ask(&["top", "--once"])["overview"]["totals"][2].as_u64() > Some(0)).then_some(())
    });
    assert_eq!(ask(&["schedule", "list"]).as_array().map(Vec::len), Some(2));
    assert_eq!(ask(&["worker", "list"]).as_array().map(Vec::len), Some(3));
    until_blocking("a failure and a dropped message are reported", TIMEOUT, || {
        let is_dropped = ask(&["alert", "list"]).as_array()?.iter().any(|alert| alert["code"] == "unrouted");
        (is_dropped && ask(&["failure", "list"])["failures"][0].is_object()).then_some(())
    });
    until_blocking("a workflow has a dead node", TIMEOUT, || {
        ask(&["workflow", "list", "--state", "dead"])["workflows"][0].is_object().then_some(())
    });
    assert!(!dir.path().join("windlass-data").exists(), "nothing is kept");
    let (code, err) = dev.stop();
    assert_eq!(code, 0, "{err}");
}

#[test]
fn server_reports_that_its_port_or_data_directory_is_already_in_use() {
    let server = Server::start();
    let native = server.native();
    let dir = tempfile::tempdir().expect("a directory");
    let mut command =
        windlass(&["server", "--http", "off", "--gossip", "off", "--faktory", "off", "--native", &native]);
    command.current_dir(dir.path());
    let output = run(command);
    assert_eq!(output.code, 4, "{}", output.err);
    assert!(output.err.contains(&native) && output.err.contains("--native 127.0.0.1:"), "{}", output.err);

    let output = run(native_only_server("127.0.0.1:0", server.dir.path()));
    assert_ne!(output.code, 0);
    assert!(output.err.contains("data"), "{}", output.err);
}

#[test]
fn server_stops_gracefully_on_sigterm_and_sigint() {
    for signal in [Signal::TERM, Signal::INT] {
        let server = Server::start();
        server.process.signal(signal);
        let (code, err) = server.process.ended();
        assert_eq!(code, 0, "{err}");
        assert!(err.contains("windlass is ready") && err.contains("stopped"), "{err}");
    }
}

#[test]
fn startup_message_lists_the_bound_addresses() {
    let server = Server::start();
    let ready = &server.process.ready;
    assert_eq!((&ready["ready"], &ready["gossip"]), (&json!(true), &json!(null)));
    assert!(ready["http"].as_str().is_some_and(|at| !at.ends_with(":0")), "{ready}");
}

/// After the first signal the process waits for running commands, and after the second it does not. No
/// command outlives the process.
#[test]
fn second_signal_exits_immediately_and_kills_shell_commands() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = windlass(&["dev", "--ephemeral", "--json"]);
    command.args(PORTS).current_dir(dir.path());
    let dev = Process::start(command);
    let native = dev.address("native");
    let line = "\"echo $$ > pid; sleep 600\"";
    run(windlass(&["job", "enqueue", "shell", "--payload", line, "--server", &native])).ok();
    let file = dir.path().join("pid");
    let group = until_blocking("the command runs", TIMEOUT, || {
        fs::read_to_string(&file).ok().filter(|text| text.ends_with('\n'))
    });
    dev.signal(Signal::TERM);
    let dev = dev.wait_for_stderr("stopping");
    assert!(!group_is_gone(group.trim()), "the command keeps running after the first signal");
    // A second signal within 500 ms would be ignored as a duplicate of the first.
    std::thread::sleep(std::time::Duration::from_millis(600));
    dev.signal(Signal::TERM);
    let (code, err) = dev.ended();
    assert_eq!(code, 1, "{err}");
    until_blocking("the command is gone", TIMEOUT, || group_is_gone(group.trim()).then_some(()));
}

/// A waiting command retries while the server is unreachable, and then fails with a hint.
#[test]
fn job_wait_exits_with_code_5_if_the_server_stays_unreachable() {
    let server = Server::start();
    let id = run({
        let mut command = server.command(&["job", "enqueue", "k"]);
        command.stdin(std::process::Stdio::null());
        command
    });
    let id = id.ok().out.trim().to_owned();
    let mut waiting = server.command(&["job", "wait", &id, "--retry-for", "2s"]);
    let waiting = waiting.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped()).spawn();
    let waiting = waiting.expect("the command starts");
    until_blocking("the wait has reached the server", TIMEOUT, || {
        let overview = server.run(&["top", "--once", "--json"]).ok().json();
        (overview["overview"]["node"]["connections"].as_u64() >= Some(2)).then_some(())
    });
    drop(server);
    let output = waiting.wait_with_output().expect("the command ends");
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(5), "{err}");
    assert!(err.contains("windlass dev"), "{err}");
}
