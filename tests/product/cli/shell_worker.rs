//! These tests cover results, failures and cancellation with `windlass worker run --shell`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;
use windlass_tests::wait::until_blocking;

use crate::cli::support::{Process, Server, TIMEOUT, group_is_gone, native_only_server, windlass};

#[test]
fn shell_job_uses_stdout_as_its_result_and_fails_on_a_nonzero_exit_status() {
    let server = Server::start();
    let worker = server.worker(&["--concurrency", "2"]);
    fs::write(server.dir.path().join("file"), "abc").expect("the file is written");
    let output =
        server.run(&["job", "enqueue", "shell", "--payload", "\"sha256sum file\"", "--wait=60s"]).ok();
    assert_eq!(output.out, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad  file\n");

    let fails = ["job", "enqueue", "shell", "--payload", "\"echo oops >&2; exit 3\"", "--max-attempts", "1"];
    let output = server.run(&[&fails[..], &["--wait=60s"]].concat()).fails(1);
    assert!(output.err.contains("exit status 3: oops") && output.err.contains("dead"), "{}", output.err);

    let output = server.run(&["job", "enqueue", "shell", "--payload", "7", "--wait=60s", "--json"]);
    assert_eq!(output.code, 1, "{}", output.err);
    assert_eq!(output.json()["state"], "dead", "an invalid payload is not retried");

    let line = "\"echo $WINDLASS_JOB_ID $WINDLASS_QUEUE $WINDLASS_ATTEMPT; test -n \\\"$WINDLASS_TOKEN\\\"\"";
    let job = server.run(&["job", "enqueue", "shell", "--payload", line, "--wait=60s", "--json"]).ok().json();
    let id = job["id"].as_str().expect("an id");
    assert_eq!(job["result"].as_str(), Some(format!("{id} default 1\n").as_str()));

    let workers = server.run(&["worker", "list", "--json"]).ok().json();
    assert_eq!(workers[0]["kinds"], serde_json::json!(["shell"]));
    let (code, err) = worker.stop();
    assert_eq!(code, 0, "{err}");
}

/// A pipe receives the unchanged result. On a terminal, control characters are escaped.
#[test]
fn control_characters_in_a_result_are_escaped_on_a_terminal() {
    let server = Server::start();
    let _worker = server.worker(&[]);
    let line = "\"printf 'a\\\\033[2Jb'\"";
    let output =
        server.run(&["job", "enqueue", "shell", "--payload", line, "--wait=60s", "--json"]).ok().json();
    let id = output["id"].as_str().expect("an id");
    let piped = server.run(&["job", "wait", id]).ok().out;
    assert_eq!(piped, "a\u{1b}[2Jb\n");
    let wait = server.command(&["job", "wait", id]);
    // Run the command under the `script` utility, which gives it a pseudo-terminal.
    let mut script = Command::new("script");
    let program = format!("{} job wait {id}", wait.get_program().to_string_lossy());
    script.args(["-qec", &program, "/dev/null"]).env("WINDLASS_SERVER", server.native()).stdin(Stdio::null());
    match script.output() {
        Ok(shown) => assert_eq!(String::from_utf8_lossy(&shown.stdout).trim_end(), r"a\u{1b}[2Jb"),
        Err(error) => windlass_tests::skip(format_args!("no `script` here: {error}")),
    }
}

#[test]
fn worker_logs_the_id_and_queue_of_a_failed_job() {
    let server = Server::start();
    let worker = server.worker(&[]);
    let id = "01890a5d-ac96-774b-bcce-b302099a8057";
    let job =
        ["job", "enqueue", "shell", "--id", id, "--payload", "\"exit 1\"", "--max-attempts=1", "--wait=60s"];
    server.run(&job).fails(1);
    let (_, log) = worker.stop();
    let line = log.lines().find(|line| line.contains("the job is dead")).unwrap_or_default();
    assert!(line.contains(id) && line.contains("default"), "{log}");
}

/// The error is summarised in one line, whether the command wrote it to stdout or stderr. `job get` shows the
/// full output.
#[test]
fn output_of_a_failed_command_is_shown() {
    let server = Server::start();
    let _worker = server.worker(&[]);
    let fail = |command: &str| {
        let payload = serde_json::to_string(command).expect("text");
        server
            .run(&["job", "enqueue", "shell", "--payload", &payload, "--max-attempts", "1", "--wait=60s"])
            .fails(1)
    };
    let output = fail("echo the reason; exit 1");
    assert!(output.err.contains("exit status 1: the reason"), "{}", output.err);
    let output = fail("echo Traceback >&2; seq 100 199 >&2; echo ValueError: no >&2; echo 3 of 4; exit 1");
    assert!(output.err.contains("exit status 1: ValueError: no"), "{}", output.err);
    let id = output.err.split_whitespace().nth(2).expect("windlass: job ID: …").trim_end_matches(':');
    let shown = server.run(&["job", "get", id]).ok().out;
    assert!(
        shown.contains("  Traceback\n  100\n") && shown.contains("  199\n") && shown.contains("  3 of 4"),
        "{shown}"
    );
}

#[test]
fn worker_retries_until_the_server_is_available() {
    let mut server = Server::start();
    let native = server.native();
    let (code, _) = server.process.stop();
    assert_eq!(code, 0);
    let mut command = windlass(&["worker", "run", "--shell", "--json", "--server", &native]);
    let mut worker =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the worker starts");
    let mut stderr = BufReader::new(worker.stderr.take().expect("stderr is piped"));
    let mut line = String::new();
    stderr.read_line(&mut line).expect("the worker prints a notice");
    assert!(line.contains("no server at") && line.contains("waiting for the server"), "{line}");
    let mut again = native_only_server(&native, server.dir.path());
    again.arg("--json");
    server.process = Process::start(again);
    let mut ready = String::new();
    BufReader::new(worker.stdout.take().expect("stdout is piped"))
        .read_line(&mut ready)
        .expect("the worker prints its ready line");
    assert!(ready.contains("\"ready\":true"), "{ready}");
    worker.kill().expect("the worker is killed");
    worker.wait().expect("the worker exits");
}

#[test]
fn cancelling_a_shell_job_kills_the_command_and_its_child_processes() {
    let server = Server::start();
    let _worker = server.worker(&[]);
    let line = "\"echo $$ > pid; sleep 600 & wait\"";
    let id = server.run(&["job", "enqueue", "shell", "--payload", line]).ok().out.trim().to_owned();
    let file = server.dir.path().join("pid");
    let pid = until_blocking("the command runs", TIMEOUT, || {
        fs::read_to_string(&file).ok().filter(|text| text.ends_with('\n'))
    });
    let output = server.run(&["job", "cancel", &id]).ok();
    assert!(output.out.contains("asked to stop") || output.out.contains("cancelled"), "{}", output.out);
    let output = server.run(&["job", "wait", &id, "--timeout", "60s"]).fails(1);
    assert!(output.err.contains("cancelled"), "{}", output.err);
    until_blocking("the process group is gone", TIMEOUT, || group_is_gone(pid.trim()).then_some(()));
}

#[test]
fn child_processes_of_a_timed_out_shell_job_get_time_to_clean_up() {
    let server = Server::start();
    let _worker = server.worker(&[]);
    let line = "sh -c 'trap \"sleep 0.2; touch cleaned; exit 0\" TERM; sleep 600 & wait'; echo unreached";
    let payload = serde_json::to_string(line).expect("JSON");
    let options = ["--timeout", "2s", "--max-attempts", "1", "--wait=60s"];
    let output =
        server.run(&[&["job", "enqueue", "shell", "--payload", &payload], &options[..]].concat()).fails(1);
    assert!(output.err.contains("timeout of 2s"), "{}", output.err);
    assert!(server.dir.path().join("cleaned").exists());
}

#[test]
fn timed_out_shell_job_keeps_the_end_of_its_output() {
    let server = Server::start();
    let _worker = server.worker(&[]);
    let line = "\"echo waiting for lock $((6 * 7)) >&2; exec sleep 600\"";
    let job = [
        "job",
        "enqueue",
        "shell",
        "--payload",
        line,
        "--timeout=2s",
        "--max-attempts=1",
        "--wait=60s",
        "--json",
    ];
    let ended = server.run(&job).out;
    assert!(ended.contains("waiting for lock 42"), "{ended}");
}

#[test]
fn stopped_worker_requeues_its_job_without_consuming_an_attempt() {
    let server = Server::start();
    let worker = server.worker(&["--stop-timeout", "200ms"]);
    let line = "\"touch begun; sleep 600\"";
    let id = server.run(&["job", "enqueue", "shell", "--payload", line]).ok().out.trim().to_owned();
    until_blocking("the command runs", TIMEOUT, || server.dir.path().join("begun").exists().then_some(()));
    let begun = std::time::Instant::now();
    let (code, err) = worker.stop();
    assert_eq!(code, 0, "{err}");
    assert!(begun.elapsed() < Duration::from_secs(20), "the stop does not wait for the command");
    let job = server.run(&["job", "get", &id, "--json"]).ok().json();
    assert_eq!((job["state"].as_str(), job["attempt"].as_u64()), (Some("ready"), Some(0)), "{job}");
}

#[test]
#[cfg(target_os = "linux")]
fn hangup_stops_a_worker_and_its_commands() {
    // A signal that has a handler is not ignored by child processes, even if the tests run under `nohup`.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _handler =
        runtime.block_on(async { tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup()) });
    let server = Server::start();
    let worker = server.worker(&["--stop-timeout", "200ms"]);
    server.run(&["job", "enqueue", "shell", "--payload", "\"echo $$ > new; mv new pid; sleep 600\""]).ok();
    let pid = until_blocking("the command runs", TIMEOUT, || {
        fs::read_to_string(server.dir.path().join("pid")).ok()
    });
    worker.signal(rustix::process::Signal::HUP);
    assert_eq!(worker.ended().0, 0);
    until_blocking("the process group is gone", TIMEOUT, || group_is_gone(pid.trim()).then_some(()));
}

#[test]
fn follow_prints_the_lines_of_a_command_with_live_log() {
    let server = Server::start();
    let _worker = server.worker(&[]);
    let follow = |command: &str, flags: &[&str]| {
        let enqueue = ["job", "enqueue", "shell", "--max-attempts", "1", "--payload", command];
        let id = server.run(&[&enqueue, flags].concat()).ok().out;
        let output = server.run(&["job", "follow", id.trim()]);
        (output.code, output.out)
    };
    assert_eq!(
        follow(r#""echo a; printf '\\033[1;32mb\\033[m'""#, &["--live-log"]),
        (0, "a\nb\n".to_owned())
    );
    let (code, text) = follow(r#""echo oops >&2; false""#, &["--live-log"]);
    assert!(code == 1 && text.starts_with("oops\n[the attempt failed: "), "{text}");
    assert_eq!(follow(r#""echo a""#, &[]), (0, String::new()));
}
