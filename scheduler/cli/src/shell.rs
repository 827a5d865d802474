//! This module implements the job kind `shell`, which runs the payload as a command line with `sh -c`.
//!
//! The command runs in its own process group, so that cancelling it also terminates its children. Its stdout
//! is the job's result. Exit status 0 means success. Any other status is a failed attempt, whose error
//! contains the last part of stderr and stdout. The environment contains `WINDLASS_JOB_ID`, `WINDLASS_QUEUE`,
//! `WINDLASS_ATTEMPT`, `WINDLASS_TOKEN` and, for the job of a schedule, `WINDLASS_NOMINAL_MS`.
//!
//! After a lost lease or the worker's stop timeout, SIGKILL follows SIGTERM in one second. The log of an
//! attempt that has timed out has the end of the output.

mod capture;
mod lines;
mod process_tree;
mod start_error;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use serde::Deserialize;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use windlass_protocol::job::Payload;
pub use windlass_protocol::job::SHELL_KIND as KIND;
use windlass_protocol::requests::body;
use windlass_protocol::schedule::HEADER_NOMINAL;
use windlass_protocol::text;
use windlass_worker::{JobCtx, Verdict};

use self::capture::{STDOUT_BYTES_MAX, failure, join, read, result};
use self::lines::Lines;
use self::process_tree::{groups_below, is_running};
use self::start_error::not_started;

/// Time between SIGTERM and SIGKILL.
const KILL_AFTER: Duration = Duration::from_secs(3);
/// Interval at which a process group is polled, after a signal, to see whether all its processes have exited.
/// No system call can wait for a whole process group.
const GROUP_POLL: Duration = Duration::from_millis(20);
/// Interval at which the background processes of a command are looked for. That reads all processes.
const BACKGROUND_POLL: Duration = Duration::from_millis(200);
/// How long background processes may go on by default after the command has exited.
const DRAIN: Duration = Duration::from_secs(1);

/// The payload of a shell job: either a JSON string with the command, or an object with these fields.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
struct ShellPayload {
    /// Command line for `sh -c`.
    command: String,
    /// Working directory of the command. Defaults to the worker's working directory. Ignoring other
    /// programs' names for it would run the command in the wrong place.
    #[serde(alias = "cwd", alias = "directory", alias = "workdir", alias = "working_dir")]
    dir: Option<PathBuf>,
    /// Additional environment variables for the command.
    #[serde(default)]
    env: BTreeMap<String, String>,
    /// Whether the job lasts until its process group has exited and its stdout and stderr are closed.
    /// It is not the default, because a command may start a tunnel or a server that never exits.
    #[serde(default)]
    wait_for_background: bool,
    /// Other members, which may be the application's own.
    #[serde(flatten)]
    ignored: BTreeMap<String, serde::de::IgnoredAny>,
}

impl ShellPayload {
    /// Parses a payload.
    ///
    /// # Errors
    /// Returns a message that explains why the payload is invalid.
    fn read(data: &[u8]) -> Result<ShellPayload, String> {
        const FORMS: &str =
            "a JSON string such as \"uname -a\", or {\"command\": …, \"dir\": …, \"env\": {…}}";
        let text = text::utf8(data).map_err(|error| format!("the payload of the shell job {error}"))?;
        if text.trim_start().starts_with('{') {
            return body::object(text.as_bytes())
                .map_err(|error| format!("the payload of the shell job is invalid: {error}"));
        }
        let command =
            serde_json::from_str(text).map_err(|_| format!("the payload of a shell job must be {FORMS}"))?;
        Ok(ShellPayload { command, ..ShellPayload::default() })
    }
}

/// Runs a shell job. If the command is stopped, this handler returns a failure. The worker library knows the
/// reason for the stop, and reports the job as cancelled or returns it to the queue instead. The command does
/// not inherit the `hidden_variables`.
pub async fn handle(job: JobCtx, hidden_variables: Vec<OsString>) -> Verdict {
    let context = ShellContext {
        id: job.id().to_string(),
        queue: job.queue().to_string(),
        attempt: job.attempt(),
        token: format!("{}-{}", job.token().epoch, job.token().delivery),
        nominal_ms: job.header(HEADER_NOMINAL).map(str::to_owned),
        job: Some(job.clone()),
        hidden_variables,
    };
    run(job.payload(), &context, job.cancelled(), |line| job.log(line)).await
}

/// The job details that the command receives in environment variables.
#[derive(Debug, Clone)]
struct ShellContext {
    /// The job's id.
    pub(crate) id: String,
    /// The job's queue.
    pub(crate) queue: String,
    /// Number of the attempt, starting at 1.
    pub(crate) attempt: u32,
    /// The lease token, which increases with every delivery. The command can use it as a fencing token for
    /// its own writes.
    pub(crate) token: String,
    /// The planned time, if a schedule has created the job.
    nominal_ms: Option<String>,
    /// The job, whose output gets lines that the command prints.
    job: Option<JobCtx>,
    /// The variables of this process that the command does not inherit.
    hidden_variables: Vec<OsString>,
}

/// Runs the command until it exits or `stop` resolves. Dropping the future kills the process group.
async fn run(
    payload: &Payload,
    context: &ShellContext,
    stop: impl Future<Output = ()>,
    log: impl Fn(&str),
) -> Verdict {
    let line = match ShellPayload::read(&payload.data) {
        Ok(line) if line.command.trim().is_empty() => {
            return Verdict::dead("the command of the shell job is empty");
        }
        Ok(line) => line,
        // Retrying cannot fix an invalid payload.
        Err(why) => return Verdict::dead(why),
    };
    if let Some(key) = line.ignored.keys().next() {
        let text =
            format!("the key {key:.100?} is ignored; the keys are command, dir, env and wait_for_background");
        tracing::warn!(job_id = context.id, "{text}");
        log(&text);
    }
    let place = line.dir.as_ref().map(|dir| format!(" in {}", dir.display()));
    let waits_for_background = line.wait_for_background;
    match spawn(line, context) {
        Ok((child, group)) => watch(child, group, waits_for_background, context, stop, log).await,
        Err(why) => not_started(&why, &place.unwrap_or_default()),
    }
}

fn spawn(line: ShellPayload, context: &ShellContext) -> std::io::Result<(Child, ProcessGroup)> {
    let ShellPayload { command: text, dir, env, .. } = line;
    let mut command = Command::new("sh");
    for name in &context.hidden_variables {
        command.env_remove(name);
    }
    // systemd sets no HOME for root or a dynamic user, unlike cron and a login.
    command.envs(std::env::home_dir().map(|home| ("HOME", home)));
    command.arg("-c").arg(text).envs(env);
    command.env("WINDLASS_JOB_ID", &context.id).env("WINDLASS_QUEUE", &context.queue);
    command.env("WINDLASS_ATTEMPT", context.attempt.to_string()).env("WINDLASS_TOKEN", &context.token);
    command.envs(context.nominal_ms.iter().map(|ms| ("WINDLASS_NOMINAL_MS", ms)));
    if let Some(dir) = dir {
        command.current_dir(dir);
    }
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    let child = command.spawn()?;
    let group = ProcessGroup::of(&child);
    Ok((child, group))
}

/// The process groups of all running commands, so that [`kill_all`] can kill them.
static GROUPS: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

/// Kills all running commands. Called when the process exits without waiting for its handlers.
pub(crate) fn kill_all() {
    let groups = GROUPS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    for leader in groups.into_iter().filter_map(Pid::from_raw) {
        for group in groups_below(leader).into_iter().chain([leader]) {
            // The process group may already have exited.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// The command's process group, which is killed when this value is dropped.
struct ProcessGroup {
    leader: Option<Pid>,
    /// The groups that descendants have created, as `timeout` does. They are only searched for if the command
    /// is interrupted.
    others: Vec<Pid>,
    has_exited: bool,
}

impl ProcessGroup {
    fn of(child: &Child) -> ProcessGroup {
        let leader = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        if let Some(leader) = leader {
            GROUPS.lock().unwrap_or_else(PoisonError::into_inner).insert(leader.as_raw_nonzero().get());
        }
        ProcessGroup { leader, others: Vec::new(), has_exited: false }
    }

    /// Waits until all processes of the group have exited. `sh` exits on SIGTERM while its children may still
    /// be cleaning up.
    async fn ended(&self, shell: &mut Child) {
        let _ = shell.wait().await;
        while self.leader.iter().chain(&self.others).any(|group| test_kill_process_group(*group).is_ok()) {
            tokio::time::sleep(GROUP_POLL).await;
        }
    }

    fn signal(&mut self, signal: Signal) {
        if let Some(leader) = self.leader.filter(|_| !self.has_exited) {
            self.others.extend(groups_below(leader));
        }
        for group in self.leader.iter().chain(&self.others) {
            // The process group may already have exited.
            let _ = kill_process_group(*group, signal);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        if let Some(leader) = self.leader {
            GROUPS.lock().unwrap_or_else(PoisonError::into_inner).remove(&leader.as_raw_nonzero().get());
        }
    }
}

async fn watch(
    mut child: Child,
    mut group: ProcessGroup,
    waits_for_background: bool,
    context: &ShellContext,
    stop: impl Future<Output = ()>,
    log: impl Fn(&str),
) -> Verdict {
    let (stop_reading, live) = (CancellationToken::new(), context.job.clone().filter(JobCtx::has_live_log));
    let stdout = child
        .stdout
        .take()
        .map(|pipe| tokio::spawn(read(pipe, STDOUT_BYTES_MAX, stop_reading.clone(), live.clone())));
    let stderr =
        child.stderr.take().map(|pipe| tokio::spawn(read(pipe, 0, stop_reading.clone(), live.clone())));
    let _readers_end = stop_reading.clone().drop_guard();
    let output = async { (join(stdout).await, join(stderr).await) }.shared();
    let leader = group.leader;
    let background_ended = || {
        output.clone().then(move |_| async move {
            // A process whose output is redirected does not keep the pipes open.
            while leader.is_some_and(is_running) {
                tokio::time::sleep(BACKGROUND_POLL).await;
            }
        })
    };
    let ended = async {
        let status = child.wait().await;
        if waits_for_background {
            background_ended().await;
        }
        status
    };
    let status = tokio::select! {
        status = ended => status,
        () = stop => {
            group.signal(Signal::TERM);
            // If the command ignores SIGTERM, it is killed when `group` is dropped.
            let _ = timeout(KILL_AFTER, group.ended(&mut child)).await;
            stop_reading.cancel();
            // The worker replaces the error after a timeout, but keeps the log of the attempt.
            let (stdout, stderr) = output.await;
            for end in [stdout.end(), stderr.end()].into_iter().filter(|_| live.is_none()) {
                String::from_utf8_lossy(end).lines().for_each(&log);
            }
            return Verdict::retry("the command was stopped");
        }
    };
    group.has_exited = true;
    if timeout(DRAIN, background_ended()).await.is_err() {
        tracing::warn!(
            job_id = context.id,
            "the command has exited, and its background processes are killed; to let them finish, set \
             \"wait_for_background\" in the payload"
        );
        stop_reading.cancel();
    }
    drop(group);
    let (stdout, stderr) = output.await;
    match status {
        Ok(status) if status.success() => {
            if let Some(job) = context.job.as_ref().filter(|job| !job.has_live_log()) {
                Lines::new(|line| job.emit_log(line)).push(stderr.end());
            }
            Verdict::Done(Some(result(stdout)))
        }
        Ok(status) => Verdict::retry(failure(status, &stderr, &stdout)),
        Err(why) => Verdict::retry(format!("could not get the command's exit status: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use super::capture::END_BYTES_MAX;
    use super::*;

    async fn sh(payload: &str) -> Verdict {
        let context = ShellContext {
            job: None,
            id: "id".into(),
            queue: "default".into(),
            attempt: 2,
            token: "1-3".into(),
            nominal_ms: Some("7".into()),
            hidden_variables: Vec::new(),
        };
        run(&Payload::json(payload.to_owned()), &context, std::future::pending(), |_| {}).await
    }

    fn text(ended: Verdict) -> String {
        match ended {
            Verdict::Done(Some(payload)) => serde_json::from_slice(&payload.data).expect("a JSON string"),
            other => panic!("not done: {other:?}"),
        }
    }

    #[tokio::test]
    async fn shell_job_returns_stdout_and_fails_on_a_nonzero_exit_status() {
        assert_eq!(text(sh("\"echo hello\"").await), "hello\n");
        assert_eq!(sh("\"echo oops >&2; exit 3\"").await, Verdict::retry("exit status 3: oops"));
        assert_eq!(sh("\"kill -9 $$\"").await, Verdict::retry("ended by signal 9"));
    }

    #[tokio::test]
    async fn shell_job_waits_for_its_background_processes_only_on_request() {
        let waits = r#"{"command":"(sleep 2; echo b) & echo a","wait_for_background":true}"#;
        assert_eq!(text(sh(waits).await), "a\nb\n");
        assert_eq!(text(sh(r#""(sleep 600; echo b) & echo a""#).await), "a\n");
        let dir = tempfile::tempdir().expect("a directory");
        let command = "(sleep 2; touch done) >/dev/null 2>&1 &";
        sh(&serde_json::json!({"command": command, "dir": dir.path(), "wait_for_background": true})
            .to_string())
        .await;
        assert!(dir.path().join("done").exists());
    }

    /// The last line of a traceback states the reason, and many tools write their errors to stdout.
    #[tokio::test]
    async fn shell_job_error_begins_with_the_cause_and_includes_stdout_and_stderr() {
        assert_eq!(sh("\"echo the reason; exit 1\"").await, Verdict::retry("exit status 1: the reason"));
        let traceback = "\"echo at a >&2; echo ValueError >&2; echo 3 of 4; exit 1\"";
        let output = "exit status 1: ValueError\n\nstderr:\nat a\nValueError\n\nstdout:\n3 of 4";
        assert_eq!(sh(traceback).await, Verdict::retry(output));
        let deep = r#""printf '\\033[31mTypeError: x\\033[m\\n'; yes '  at f' | head -n 999; exit 1""#;
        assert!(
            matches!(sh(deep).await, Verdict::Retry { error, .. } if error.starts_with("exit status 1: TypeError: x\n"))
        );
        let Verdict::Retry { error: long, .. } = sh("\"seq 100000; exit 1\"").await else {
            panic!("the command should have failed")
        };
        assert!(long.starts_with("exit status 1: 100000\n\nstdout:\n") && long.len() < 2 * END_BYTES_MAX);
    }

    /// The escaped newlines make the JSON string exceed the size limit of a result.
    #[tokio::test]
    async fn long_text_output_of_a_shell_job_is_truncated_to_a_valid_json_string() {
        let got = text(sh("\"seq 150000\"").await);
        assert!(
            got.starts_with("1\n2\n") && got.ends_with(" more bytes left out)"),
            "{}",
            &got[got.len() - 60..]
        );
        assert!(got.len() > 900_000, "{}", got.len());
        let got = text(sh("\"yes é | head -c 2000000\"").await);
        assert!(got.starts_with("é\né\n") && got.ends_with(" more bytes left out)"));
    }

    #[tokio::test]
    async fn shell_command_gets_its_working_directory_and_environment_variables() {
        let line = "\"echo $WINDLASS_JOB_ID $WINDLASS_QUEUE $WINDLASS_ATTEMPT $WINDLASS_TOKEN $WINDLASS_NOMINAL_MS\"";
        assert_eq!(text(sh(line).await), "id default 2 1-3 7\n");
        assert_eq!(
            text(sh("{\"command\":\"pwd; echo $A\",\"dir\":\"/\",\"env\":{\"A\":\"b\"}}").await),
            "/\nb\n"
        );
    }

    #[tokio::test]
    async fn command_that_cannot_start_names_its_directory_or_is_dead_if_it_is_too_long() {
        let missing = sh(r#"{"command":"true","cwd":"/no/such"}"#).await;
        assert!(
            matches!(&missing, Verdict::Retry { error, .. } if error.contains("in /no/such")),
            "{missing:?}"
        );
        assert!(matches!(sh(&format!("{:?}", " ".repeat(3 << 20))).await, Verdict::Dead { .. }));
    }

    #[tokio::test]
    async fn shell_job_with_an_invalid_payload_becomes_dead() {
        assert!(matches!(sh("[1]").await, Verdict::Dead { .. }));
        assert!(matches!(sh(r#"{"command":" "}"#).await, Verdict::Dead { .. }));
        assert!(matches!(sh(r#"{"command":"true","ticket":[7]}"#).await, Verdict::Done(_)));
        assert!(matches!(sh("\"pwd\\").await, Verdict::Dead { .. }));
        let refused = |ended| if let Verdict::Dead { error } = ended { error } else { panic!("{ended:?}") };
        let why = refused(sh("{\"command\":\"date\",\"env\":{\"MONTH\":11}}").await);
        assert!(why.ends_with("env.MONTH must be a string, not 11"), "{why}");
        assert!(refused(sh("{\"dir\":\"/\"}").await).contains("the key \"command\" is missing"));
    }

    #[tokio::test]
    async fn truncated_shell_output_reports_the_number_of_omitted_bytes() {
        let got = text(sh("\"head -c 2000000 /dev/zero | tr '\\\\0' a\"").await);
        let cut = 2_000_000 - STDOUT_BYTES_MAX;
        assert!(got.ends_with(&format!("… ({cut} more bytes left out)")), "{}", &got[got.len() - 60..]);
    }

    /// The children of a stopped command are killed too, so no process keeps the FIFO open.
    #[tokio::test]
    async fn stopping_a_shell_job_kills_its_children_even_in_another_process_group() {
        check_stop_kills_child("").await;
        if cfg!(target_os = "linux") {
            check_stop_kills_child("timeout 600").await;
        }
    }

    async fn check_stop_kills_child(wrapper: &str) {
        let dir = tempfile::tempdir().expect("directory");
        let fifo = dir.path().join("alive");
        let line = format!("mkfifo {0}; {wrapper} sh -c 'exec 3<{0}; sleep 600' & wait", fifo.display());
        let context = ShellContext {
            job: None,
            id: "id".into(),
            queue: "q".into(),
            attempt: 1,
            token: "t".into(),
            nominal_ms: None,
            hidden_variables: Vec::new(),
        };
        let payload = Payload::json(serde_json::to_vec(&line).expect("text"));
        let write_end = |fifo: &std::path::Path| {
            let flags = rustix::fs::OFlags::WRONLY | rustix::fs::OFlags::NONBLOCK;
            rustix::fs::open(fifo, flags, rustix::fs::Mode::empty())
        };
        let mut held = None;
        let begun = async {
            // Wait until the command opens the FIFO.
            while held.is_none() {
                held = write_end(&fifo).ok();
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let ended = run(&payload, &context, begun, |_| {}).await;
        assert_eq!(ended, Verdict::retry("the command was stopped"));
        drop(held);
        let mut opened = write_end(&fifo);
        // A killed process takes a moment to exit, and longer on a busy machine.
        for _ in 0..1_000 {
            if opened.is_err() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
            opened = write_end(&fifo);
        }
        assert_eq!(
            opened.err(),
            Some(rustix::io::Errno::NXIO),
            "no process of the group reads the FIFO any more"
        );
    }
}
