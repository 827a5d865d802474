//! These tests run `windlass doctor` on intact, damaged and missing stores.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cli::support::{Server, native_only_server, run, run_in};

fn stopped_store() -> tempfile::TempDir {
    let server = Server::start();
    server.run(&["job", "enqueue", "k", "--payload", "\"findme-findme-findme\"", "--count", "200"]).ok();
    let Server { process, dir } = server;
    let (code, err) = process.stop();
    assert_eq!(code, 0, "{err}");
    dir
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory").flatten() {
        if entry.path().is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found
}

#[test]
fn doctor_reports_no_problem_for_an_intact_store() {
    let dir = stopped_store();
    let report = run_in(dir.path(), &["doctor", "--data-dir", "data", "--json"]).ok().json();
    assert_eq!(report["ok"], true, "{report}");
    assert!(report["checks"].as_array().is_some_and(|checks| checks.len() >= 2), "{report}");
}

#[test]
fn doctor_can_check_a_read_only_copy_of_a_store() {
    let dir = stopped_store();
    let chmod =
        |mode: &str| Command::new("chmod").args(["-R", mode]).arg(dir.path()).status().expect("chmod");
    assert!(chmod("a+rX,a-w").success());
    let mut doctor = Command::new("setpriv");
    if rustix::process::geteuid().is_root() {
        // Root ignores file permissions unless it drops this capability.
        doctor.args(["--bounding-set", "-dac_override"]);
    }
    doctor
        .arg(windlass_tests::process::binary())
        .args(["doctor", "--json", "--data-dir"])
        .arg(dir.path().join("data"));
    let output = run(doctor);
    assert!(chmod("u+w").success());
    assert_eq!(output.ok().json()["ok"], true);
}

/// Corrupts a job's payload in every file that contains it. `doctor` must report the damage, and the server
/// must not start.
#[test]
fn doctor_reports_a_corrupt_store_and_the_server_refuses_to_start() {
    let dir = stopped_store();
    let mut damaged = 0;
    for path in files(&dir.path().join("data")) {
        let mut bytes = fs::read(&path).expect("the file can be read");
        if let Some(at) = memchr::memmem::find(&bytes, b"findme-findme") {
            bytes[at + 3] ^= 0x40;
            fs::write(&path, &bytes).expect("the file is written");
            damaged += 1;
        }
    }
    assert!(damaged > 0, "the payload was found somewhere");
    let output = run_in(dir.path(), &["doctor", "--data-dir", "data", "--json"]);
    assert_eq!(output.code, 6, "{}\n{}", output.out, output.err);
    let report = output.json();
    let failed: Vec<_> =
        report["checks"].as_array().expect("a list").iter().filter(|c| c["ok"] == false).collect();
    assert!(
        !failed.is_empty() && failed.iter().all(|c| c["advice"].as_str().is_some_and(|a| !a.is_empty())),
        "{report}"
    );

    let output = run(native_only_server("127.0.0.1:0", dir.path()));
    assert_ne!(output.code, 0, "the server must not start with a damaged store: {}", output.err);
}

#[test]
fn doctor_exits_with_code_3_if_there_is_no_store() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = run_in(dir.path(), &["doctor", "--data-dir", "absent"]).fails(3);
    assert!(output.err.contains("absent"), "{}", output.err);
}
