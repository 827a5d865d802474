//! Tests how a process reacts to signals after its worker has exited, and what it prints.
#![cfg(unix)]

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use windlass_worker::Worker;

/// The environment variable that makes this test program act as the child process that receives the signals.
const ROLE: &str = "WINDLASS_SIGNALS_ROLE";
/// Timeout for anything that a test waits for. Only a failing test reaches it.
const TIMEOUT: Duration = Duration::from_secs(20);

fn print_line(word: &str) {
    // Write to stdout directly, because the test harness captures `println!`.
    let mut out = std::io::stdout();
    writeln!(out, "\n{word}").and_then(|()| out.flush()).expect("stdout is open");
}

/// The entry point of the child process, not a test. It runs a worker, and stays alive after the worker has
/// exited.
#[test]
fn child_process_entry_point() {
    let Ok(role) = std::env::var(ROLE) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        if role == "catches" {
            let mut signals =
                tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate()).expect("a handler");
            tokio::spawn(async move {
                while signals.recv().await.is_some() {
                    print_line("caught");
                }
            });
        }
        // This listener never responds, so the worker has no jobs and stops immediately on a signal.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = silent.local_addr().expect("bound").to_string();
        if role == "alone" {
            drop(silent);
        }
        let worker = Worker::builder(address).gossip(false).handle("k", async || ()).build();
        let ended = tokio::spawn(worker.run());
        tokio::time::sleep(Duration::from_millis(200)).await;
        print_line("runs");
        if role == "dropped" {
            ended.abort();
            assert!(ended.await.expect_err("dropped").is_cancelled());
            // The worker listens on another thread, which ends shortly afterwards and reports that to nobody.
            tokio::time::sleep(Duration::from_secs(1)).await;
        } else {
            ended.await.expect("no panic").expect("an orderly end");
        }
        print_line("ended");
        tokio::time::sleep(TIMEOUT).await;
    });
}

struct Subject {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Subject {
    fn start(role: &str) -> Subject {
        let program = std::env::current_exe().expect("this program");
        let mut command = Command::new(&program);
        if cfg!(target_os = "linux") {
            // A shell makes background processes ignore SIGINT, and the child would inherit that.
            command = Command::new("env");
            command.arg("--default-signal=INT,TERM").arg(&program);
        }
        let mut child = command
            .args(["--exact", "child_process_entry_point", "--nocapture"])
            .env(ROLE, role)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        Subject { child, lines }
    }

    fn expect_line(&mut self, word: &str) {
        let mut lines = self.lines.by_ref().map(|line| line.expect("text"));
        assert!(lines.any(|line| line == word), "the child never printed {word:?}");
    }

    fn signal(&self, name: &str) {
        let killed = Command::new("sh")
            .args(["-c", &format!("kill {name} {}", self.child.id())])
            .status()
            .expect("sh runs");
        assert!(killed.success(), "kill {name} failed");
    }

    /// Returns the signal that terminated the child, or `None` if it is still running after the timeout.
    /// Panics if the child exited normally.
    fn terminating_signal(&mut self, timeout: Duration) -> Option<i32> {
        let begun = Instant::now();
        while begun.elapsed() < timeout {
            if let Some(status) = self.child.try_wait().expect("the child's status") {
                return Some(status.signal().expect("a signal ended it"));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        None
    }
}

impl Drop for Subject {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn signal_terminates_the_process_after_the_worker_has_exited() {
    for (name, number) in [("-TERM", 15), ("-INT", 2)] {
        let mut subject = Subject::start("plain");
        subject.expect_line("runs");
        subject.signal(name);
        subject.expect_line("ended");
        assert_eq!(
            subject.terminating_signal(Duration::from_millis(100)),
            None,
            "the first signal only stops the worker"
        );
        subject.signal(name);
        assert_eq!(subject.terminating_signal(TIMEOUT), Some(number));
    }
}

/// A worker may exit without receiving a signal, for example because the server rejected it. The rest of the
/// process, such as a web server, must then still be able to shut down gracefully on the first signal.
#[test]
fn only_the_second_signal_terminates_the_process_if_the_worker_exited_on_its_own() {
    let mut subject = Subject::start("dropped");
    subject.expect_line("ended");
    subject.signal("-TERM");
    assert_eq!(subject.terminating_signal(Duration::from_millis(300)), None);
    subject.signal("-TERM");
    assert_eq!(subject.terminating_signal(TIMEOUT), Some(15));
}

#[test]
fn existing_signal_handler_keeps_working_after_the_worker_has_exited() {
    let mut subject = Subject::start("catches");
    subject.expect_line("runs");
    subject.signal("-TERM");
    subject.expect_line("ended");
    subject.signal("-TERM");
    subject.expect_line("caught");
    assert_eq!(subject.terminating_signal(Duration::from_millis(300)), None);
}

#[test]
fn worker_without_a_subscriber_prints_its_warnings() {
    let mut subject = Subject::start("alone");
    let (stderr, (sender, first)) = (subject.child.stderr.take().unwrap(), std::sync::mpsc::sync_channel(1));
    std::thread::spawn(move || sender.send(BufReader::new(stderr).lines().next()));
    let line = first.recv_timeout(TIMEOUT).expect("a warning").unwrap().unwrap();
    assert!(line.contains("WARN windlass: no server is reachable") && line.contains("127.0.0.1:"), "{line}");
}
