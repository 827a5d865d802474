//! This module handles signals and the limit of open files for long-running commands.

use std::time::{Duration, Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::error::CliError;
use crate::telemetry::StatusPrinter;

/// The notice that a development build gives when it starts a server or a benchmark.
pub const UNOPTIMISED: Option<&str> = if cfg!(debug_assertions) {
    Some("this build is not optimised and is several times slower than one made with --release")
} else {
    None
};

/// A receiver for SIGTERM, SIGINT and SIGHUP.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// Without it, a closed terminal would end a worker and leave its commands running.
    hangup: Option<Signal>,
    printer: StatusPrinter,
    last_signal_at: Option<Instant>,
}

/// A signal that arrives within this time of the previous one is ignored as a duplicate. Duplicates occur
/// because the `timeout` command, and programs that forward Ctrl-C, send the signal to both the process and
/// its process group.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(500);

impl Signals {
    /// Installs the signal handlers, after which the signals no longer terminate the process. `printer`
    /// prints the command's messages.
    ///
    /// # Errors
    /// Fails if the operating system refuses to install a handler.
    pub fn listen(printer: StatusPrinter) -> Result<Signals, CliError> {
        let on = |kind| {
            signal(kind).map_err(|e| {
                CliError::failure(format!(
                    "cannot install signal handlers: {e}; a graceful shutdown would be impossible"
                ))
            })
        };
        // By default, exceeding the file size limit terminates the process. With a handler for SIGXFSZ the
        // write fails instead, and the store refuses new work.
        let file_size = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
        drop(on(file_size)?);
        let (terminate, interrupt) = (on(SignalKind::terminate())?, on(SignalKind::interrupt())?);
        let hangup = crate::system::is_ended_by_hangup().then(|| on(SignalKind::hangup())).transpose()?;
        Ok(Signals { terminate, interrupt, hangup, printer, last_signal_at: None })
    }

    /// Waits for the next signal and returns its name, for the log.
    pub async fn next(&mut self) -> &'static str {
        loop {
            let name = tokio::select! {
                _ = self.terminate.recv() => "SIGTERM",
                _ = self.interrupt.recv() => "SIGINT",
                Some(()) = async { self.hangup.as_mut()?.recv().await } => "SIGHUP",
            };
            if self.last_signal_at.is_none_or(|at| at.elapsed() >= DUPLICATE_WINDOW) {
                self.last_signal_at = Some(Instant::now());
                return name;
            }
        }
    }

    /// Exits the process immediately on the next signal, for users who do not want to wait for a graceful
    /// shutdown.
    pub async fn exit_on_next(&mut self) {
        let name = self.next().await;
        self.printer.say(&format!("windlass: received {name} again, exiting immediately"));
        super::shell::kill_all();
        std::process::exit(1);
    }
}

/// Raises the soft limit of open files to the hard limit, since each worker needs a connection. A failure is
/// ignored.
pub fn raise_file_limit() {
    if let Err(why) = crate::system::raise_open_files(u64::MAX) {
        tracing::debug!(%why, "could not raise the limit of open files");
    }
}

/// Closes the environment and the memory of this process to other processes of its user, such as its shell
/// jobs, which could otherwise read the hidden variables in `/proc`. This also disables its core dumps. The
/// commands of the jobs are not affected, because `exec` resets the flag. Only Linux has such a flag.
pub fn hide_process() -> Result<(), CliError> {
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable).map_err(
        |error| {
            CliError::failure(format!("cannot hide the environment of this process from shell jobs: {error}"))
        },
    )?;
    Ok(())
}
