//! Shared helpers for the test suites. They run servers, workers and databases as real processes, inject
//! faults, and record and check what happens to each job.

pub mod amqp;
pub mod api;
pub mod certs;
pub mod check;
pub mod client_suite;
pub mod clients;
pub mod disk;
pub mod dump;
pub mod fleet;
pub mod history;
pub mod http;
pub mod inject;
pub mod ledger;
pub mod life;
pub mod limited;
pub mod load;
pub mod namespace;
pub mod patroni;
pub mod person;
pub mod postgres;
pub mod probe;
pub mod process;
pub mod producer;
pub mod runs;
pub mod script;
pub mod test_bed;
pub mod upgraded;
pub mod wait;

/// Reports that the current test, or a part of it, cannot run on this machine. `.ci/run` and
/// `cargo test --workspace` list these tests at their end.
///
/// # Panics
/// Panics if `WINDLASS_REQUIRE_ALL=1` is set, as in CI, where no test may pass without running.
pub fn skip(reason: impl std::fmt::Display) {
    let reason = reason.to_string().replace('\n', " ");
    let is_required = std::env::var_os("WINDLASS_REQUIRE_ALL").is_some_and(|value| value == "1");
    assert!(!is_required, "this test cannot run, and WINDLASS_REQUIRE_ALL=1 forbids skipping it: {reason}");
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    let line = format!("\nSKIP({test}): {reason}\n");
    // The test runner hides the output of `eprintln!` for a test that passes.
    let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
    // The list only repeats that line, so a failure to write it does not matter.
    let _ = add_to_skipped_tests(&format!("  {test}: {reason}\n"));
}

/// Appends to the list that the package `windlass-wrap-up` prints. It is named after cargo's process.
fn add_to_skipped_tests(line: &str) -> std::io::Result<()> {
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/skipped-tests");
    std::fs::create_dir_all(&dir)?;
    let path = dir.join(std::os::unix::process::parent_id().to_string());
    std::io::Write::write_all(
        &mut std::fs::File::options().create(true).append(true).open(path)?,
        line.as_bytes(),
    )
}
