//! This module configures the server's memory allocator.
//!
//! The allocator reads its settings only from the environment, before `main` runs. If they are missing, the
//! server sets them and re-executes itself with `exec`, which takes about a millisecond.
//!
//! Do not set `MIMALLOC_PAGE_RECLAIM_ON_FREE`. It saves a little time while a backlog is processed, but lets
//! a thread take over memory pages that held the store's blocks, and that thread never reuses them. With that
//! setting, a backlog spread over 1,000 job groups needs four times as much memory.

use std::os::unix::process::CommandExt;

/// How long the allocator keeps freed memory before returning it to the system, in milliseconds. With the
/// default of one second, memory freed during a burst adds about 50 % to the server's peak usage. Below about
/// ten milliseconds, the same pages are constantly released and requested again.
const PURGE_DELAY: (&str, &str) = ("MIMALLOC_PURGE_DELAY", "40");

/// Re-executes the process with the allocator's settings in its environment. Returns without effect if the
/// system is not Linux, if the variable is already set, or if `exec` fails. In the last case the server only
/// uses more memory.
pub(in crate::cli) fn configure() {
    // The server uses mimalloc only on Linux.
    if !cfg!(target_os = "linux") || std::env::var_os(PURGE_DELAY.0).is_some() {
        return;
    }
    let Ok(program) = std::env::current_exe() else { return };
    let mut command = std::process::Command::new(program);
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    // `exec` only returns if it fails.
    let _ = command.args(arguments).envs([PURGE_DELAY]).exec();
}
