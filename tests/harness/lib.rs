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
pub mod postgres;
pub mod probe;
pub mod process;
pub mod producer;
pub mod runs;
pub mod script;
pub mod test_bed;
pub mod wait;

/// Reports that the current test, or a part of it, cannot run on this machine. `.ci/run` repeats these lines
/// at its end.
///
/// # Panics
/// Panics if `WINDLASS_REQUIRE_ALL=1` is set, as in CI, where no test may pass without running.
pub fn skip(reason: impl std::fmt::Display) {
    let reason = reason.to_string().replace('\n', " ");
    let is_required = std::env::var_os("WINDLASS_REQUIRE_ALL").is_some_and(|value| value == "1");
    assert!(!is_required, "this test cannot run, and WINDLASS_REQUIRE_ALL=1 forbids skipping it: {reason}");
    let line = format!("\nSKIP({}): {reason}\n", std::thread::current().name().unwrap_or("a test"));
    // The test runner hides the output of `eprintln!` for a test that passes.
    let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
}
