//! Runs the shell worker from docs/reference/http.md, which uses curl and jq, exactly as the page shows it.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;
use windlass_tests::process::Process;

use crate::http::clients::{has, root};
use crate::http::support::ApiServer;

const TIMEOUT: Duration = Duration::from_secs(40);

/// Returns the worker's code block, with the address of this server.
fn text(api: &ApiServer) -> String {
    let page =
        fs::read_to_string(root().join("docs/reference/http.md")).expect("docs/reference/http.md exists");
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let worker: Vec<&str> = blocks.filter(|block| block.contains("<<'WORKER'")).collect();
    let [worker] = worker[..] else {
        panic!("expected one shell worker in the page, found {}", worker.len())
    };
    assert_eq!(worker.matches("127.0.0.1:7420").count(), 1, "{worker}");
    worker.replace("127.0.0.1:7420", &api.server.http.to_string())
}

/// A shell and all its child processes; killed when dropped.
struct Shell(Process);

impl Shell {
    /// Starts bash in a new session. Without a terminal, all its children stay in one process group.
    fn start(args: &[&str], input: Option<&str>) -> Shell {
        let mut shell = Command::new("setsid");
        shell.arg("bash").args(args).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = shell.spawn().expect("bash runs");
        let mut stdin = child.stdin.take().expect("stdin is piped");
        stdin.write_all(input.unwrap_or_default().as_bytes()).expect("the input is written");
        Shell(Process::adopt(child))
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if let Some(group) = i32::try_from(self.0.pid()).ok().and_then(Pid::from_raw) {
            // The processes may have exited already.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Whether the worker's tools are installed.
fn has_tools() -> bool {
    ["jq", "curl", "bash", "setsid"].iter().all(|tool| has(tool, &["--version"]))
}

#[test]
fn shell_worker_from_the_docs_handles_any_command_output() {
    if !has_tools() {
        return;
    }
    let mut api = ApiServer::open();
    // An interactive shell reads pasted text line by line.
    let _worker = Shell::start(&["--norc", "--noediting", "-i"], Some(&text(&api)));
    let enqueue =
        |command: &str| api.enqueue(json!({"kind": "shell", "payload": command, "max_attempts": 1}));
    let cases = [
        ("echo hello; cat", "hello\n".to_owned()),
        ("seq 30000", (1..=30_000).map(|n| format!("{n}\n")).collect()),
        (r"printf 'a\0b\377c'", "a\0b\u{fffd}c".to_owned()),
    ];
    let ids = cases.each_ref().map(|(command, _)| enqueue(command));
    let (huge, failed) =
        (enqueue("head -c 3000000 /dev/urandom"), enqueue("seq 100000; echo the reason; exit 3"));
    for (id, (command, result)) in ids.iter().zip(cases) {
        let job = api.until(id, "succeeded", TIMEOUT);
        assert!(job["result"] == json!(result), "{command}: {}", &job.to_string()[..500]);
    }
    api.until(&huge, "succeeded", TIMEOUT);
    let failed = api.until(&failed, "dead", TIMEOUT);
    let error = failed["attempts"][0]["error"].as_str().expect("an error");
    assert!(error.trim_end().ends_with("the reason"), "{error}");
    // The worker must deliver the result even if the server is down when the job finishes.
    let id = api.enqueue(json!({"kind": "shell", "payload": "sleep 1; echo done"}));
    api.until(&id, "running", TIMEOUT);
    api.enqueue(json!({"kind": "other", "queue": "other"}));
    api.server.kill().expect("the server is killed");
    std::thread::sleep(Duration::from_secs(2));
    api.server.restart().expect("the server restarts");
    let job = api.until(&id, "succeeded", TIMEOUT);
    assert_eq!((&job["attempt"], &job["result"]), (&json!(1), &json!("done\n")));
}

/// No child process of the killed worker may keep renewing the lease.
#[test]
fn killed_shell_worker_loses_its_lease() {
    if !has_tools() {
        return;
    }
    let api = ApiServer::open();
    // Run only the body of the here-document, so that the signal reaches the worker itself.
    let text = text(&api);
    let inside = text.split_once("WORKER'\n").and_then(|(_, rest)| rest.rsplit_once("WORKER\n"));
    let worker = Shell::start(&["-c", inside.expect("the worker is in a here-document").0], None);
    let id = api.enqueue(json!({"kind": "shell", "payload": "sleep 20"}));
    api.until(&id, "running", TIMEOUT);
    worker.0.signal(Signal::KILL).expect("the worker is running");
    api.until(&id, "ready", TIMEOUT);
}
