//! Ends `cargo test --workspace` with a list of the tests that could not run on this machine.
//!
//! Cargo has no hook for the end of a run, but it runs the examples in the documentation last, so the
//! following one prints the list. It is standalone, so that its parent is rustdoc, whose parent is cargo.
//!
//! ```standalone_crate
//! windlass_wrap_up::print_skipped_tests();
//! ```

use std::fs;
use std::io::Write;
use std::os::unix::process::parent_id;

/// Room for the lines with which rustdoc ends, in bytes.
const RUSTDOC_SUMMARY_BYTES: usize = 256;

/// Prints and deletes the list that `windlass_tests::skip` has written for this run of cargo. Does nothing
/// without Linux's `/proc`.
pub fn print_skipped_tests() -> Option<()> {
    let rustdoc = format!("/proc/{}", parent_id());
    let status = fs::read_to_string(format!("{rustdoc}/status")).ok()?;
    let cargo = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim();
    let path = format!("{}/../../target/skipped-tests/{cargo}", env!("CARGO_MANIFEST_DIR"));
    let list = fs::read_to_string(&path).ok()?;
    fs::remove_file(path).ok()?;
    // Rustdoc hides the output of an example that passes, so write to rustdoc's own stream.
    let mut out = fs::File::options().append(true).open(format!("{rustdoc}/fd/2")).ok()?;
    // In a regular file, rustdoc continues at its own position and overwrites what follows.
    let padding = if out.metadata().ok()?.is_file() { RUSTDOC_SUMMARY_BYTES } else { 0 };
    writeln!(
        out,
        "{:padding$}\nThese tests passed although they were skipped, wholly or in part:\n{list}",
        ""
    )
    .ok()
}
