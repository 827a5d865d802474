//! Settings of the server's allocator.
//!
//! The allocator only reads its settings from the environment, before `main`. So if they are missing,
//! the server sets them and executes itself again in the same process, which takes a millisecond.

use std::os::unix::process::CommandExt;

/// The allocator's environment variables.
const SETTINGS: [(&str, &str); 2] = [
    // How long freed memory stays with the process, in milliseconds. The default of one second keeps the memory
    // of every burst, half as much again as the server ever uses. With less than about ten milliseconds, the
    // same pages are released and requested all the time.
    ("MIMALLOC_PURGE_DELAY", "40"),
    // Other threads read a backlog, and the main thread frees its jobs. It takes their pages over, so that
    // further frees need no atomic operation.
    ("MIMALLOC_PAGE_RECLAIM_ON_FREE", "1"),
];

/// Returns if the first variable is already set, or if the process cannot be restarted; then it only uses more
/// memory and processor time.
pub(super) fn configure() {
    let is_missing = |(name, _): &(&str, &str)| std::env::var_os(name).is_none();
    if !is_missing(&SETTINGS[0]) {
        return;
    }
    let Ok(program) = std::env::current_exe() else { return };
    let mut command = std::process::Command::new(program);
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    // Returns only after a failure.
    let _ = command.args(arguments).envs(SETTINGS.into_iter().filter(is_missing)).exec();
}
