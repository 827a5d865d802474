//! This module runs a temporary server as a child process, with its data in a subdirectory of the current
//! directory.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use windlass_cli::error::CliError;

/// Timeout for starting and stopping the server. It is long because the server may hold ten million jobs.
const TIMEOUT: Duration = Duration::from_secs(120);
const ANY_PORT: &str = "127.0.0.1:0";

/// The JSON line that the server prints when it is ready.
#[derive(Deserialize)]
struct ServerReady {
    native: String,
    http: Option<String>,
    gossip: Option<String>,
}

/// A server started by the benchmark; killed when dropped.
pub(super) struct OwnServer {
    child: Child,
    ready: ServerReady,
    role: Role,
    dir: TempDir,
}

/// The settings in which the benchmark's servers differ.
struct Role {
    flags: Vec<String>,
    /// The URL of a shared store. It is passed in the environment, because it may contain a password.
    database: Option<String>,
}

impl OwnServer {
    /// Starts `windlass server` from this binary and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the server cannot be started or exits immediately. The error includes the server's log.
    pub(super) async fn start(store: &str, http: bool) -> Result<OwnServer, CliError> {
        let flags = ["--gossip", "off", "--http", if http { ANY_PORT } else { "off" }, "--store", store];
        OwnServer::start_as(Role { flags: flags.map(str::to_owned).into(), database: None }).await
    }

    /// Starts a node of a cluster whose store is at `url`. It joins the gossip of `seed`.
    ///
    /// # Errors
    /// Fails like [`start`](OwnServer::start).
    pub(super) async fn start_node(
        url: &str,
        name: &str,
        seed: Option<&OwnServer>,
    ) -> Result<OwnServer, CliError> {
        let seed = seed.and_then(|seed| seed.ready.gossip.as_deref()).unwrap_or("none");
        let flags = ["--gossip", ANY_PORT, "--http", "off", "--name", name, "--seed", seed];
        OwnServer::start_as(Role { flags: flags.map(str::to_owned).into(), database: Some(url.to_owned()) })
            .await
    }

    async fn start_as(role: Role) -> Result<OwnServer, CliError> {
        let dir = tempfile::Builder::new().prefix("windlass-bench-").tempdir_in(".").map_err(|e| {
            failed("cannot create a temporary directory in the current directory", e.to_string())
        })?;
        let (child, ready) = launch(dir.path(), &role).await?;
        Ok(OwnServer { child, ready, role, dir })
    }

    /// Returns the address of the server's native port.
    pub(super) fn native(&self) -> &str {
        &self.ready.native
    }

    /// Returns the address of the server's HTTP port, if it has one.
    pub(super) fn http(&self) -> Option<&str> {
        self.ready.http.as_deref()
    }

    /// Returns the server's process id.
    pub(super) fn pid(&self) -> u32 {
        self.child.id().unwrap_or_default()
    }

    /// Returns the server's data directory.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Kills the server with SIGKILL and restarts it with the same data. The new process listens on new
    /// addresses.
    ///
    /// # Errors
    /// Fails if the server does not restart. The error includes the server's log.
    pub(super) async fn crash(&mut self) -> Result<(), CliError> {
        let killed = self.child.kill().await;
        killed.map_err(|e| failed("the server could not be killed", e.to_string()))?;
        (self.child, self.ready) = launch(self.dir.path(), &self.role).await?;
        Ok(())
    }

    /// Stops the server gracefully. If that fails, dropping `self` kills the process.
    pub(super) async fn stop(mut self) {
        if let Some(pid) = i32::try_from(self.pid()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let _ = tokio::time::timeout(TIMEOUT, self.child.wait()).await;
    }
}

fn failed(what: &str, why: String) -> CliError {
    CliError::failure(format!("bench: {what}: {why}; use --server to measure a running server instead"))
}

async fn launch(dir: &Path, role: &Role) -> Result<(Child, ServerReady), CliError> {
    let program =
        std::env::current_exe().map_err(|e| failed("cannot find the path of this program", e.to_string()))?;
    // The server's log is written to its data directory, and is only shown if the server fails to start.
    let log = dir.join("server.log");
    let stderr = std::fs::File::create(&log)
        .map_err(|e| failed("cannot create the server's log file", e.to_string()))?;
    let mut command = Command::new(program);
    if let Some(url) = &role.database {
        command.env("WINDLASS_STORE", url).env("WINDLASS_STORE_FILE", "none");
    }
    let mut child = command
        .args(["server", "--json", "--faktory", "off", "--native", ANY_PORT, "--log", "warn"])
        .args(&role.flags)
        .arg("--data-dir")
        .arg(dir)
        // Start the server in its own process group, so that Ctrl-C reaches only the benchmark, which then
        // stops the server.
        .process_group(0)
        .kill_on_drop(true)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(stderr)
        .spawn()
        .map_err(|e| failed("cannot start the server", e.to_string()))?;
    let stdout = child.stdout.take().ok_or_else(|| failed("the server", "has no stdout".to_owned()))?;
    let mut line = String::new();
    let mut reader = BufReader::new(stdout);
    match tokio::time::timeout(TIMEOUT, reader.read_line(&mut line)).await {
        Ok(Ok(1..)) => {}
        _ => {
            let log_text = std::fs::read_to_string(&log).unwrap_or_default();
            return Err(failed("the server did not become ready", log_text.trim().replace('\n', " / ")));
        }
    }
    let ready = serde_json::from_str(&line)
        .map_err(|e| failed("cannot parse the server's first line of output", e.to_string()))?;
    Ok((child, ready))
}
