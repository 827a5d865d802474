//! Checks the dependencies between our crates, and the dependencies of the core.

use std::collections::BTreeSet;
use std::process::Command;

use crate::lexer::code;
use crate::report;
use crate::tree::{files, root};

/// Each workspace member and the workspace crates that it may depend on.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("core", &["windlass-protocol"]),
    ("core/protocol", &[]),
    ("worker", &["windlass-derive", "windlass-protocol"]),
    ("worker/derive", &[]),
    ("dashboard", &["windlass-core", "windlass-protocol"]),
    (
        "scheduler",
        &[
            "windlass-amqp",
            "windlass-bench",
            "windlass-broker",
            "windlass-cli",
            "windlass-core",
            "windlass-dashboard",
            "windlass-faktory",
            "windlass-store",
            "windlass-support",
            "windlass-worker",
        ],
    ),
    (
        "scheduler/bench",
        &["windlass-cli", "windlass-protocol", "windlass-store", "windlass-support", "windlass-worker"],
    ),
    ("scheduler/cli", &["windlass-protocol", "windlass-support", "windlass-worker"]),
    ("scheduler/amqp", &["windlass-broker", "windlass-core", "windlass-store", "windlass-support"]),
    ("scheduler/faktory", &["windlass-broker", "windlass-core", "windlass-store", "windlass-support"]),
    (
        "scheduler/broker",
        &["windlass-core", "windlass-dashboard", "windlass-store", "windlass-support", "windlass-worker"],
    ),
    ("scheduler/store", &["windlass-core", "windlass-support"]),
    ("scheduler/support", &["windlass-protocol"]),
    ("tests/features", &["windlass-broker", "windlass-core", "windlass-scheduler"]),
    (
        "examples",
        &[
            "windlass-core",
            "windlass-dashboard",
            "windlass-worker",
            "windlass-scheduler",
            "windlass-features",
        ],
    ),
    ("tests/manual", &["windlass-core", "windlass-features", "windlass-scheduler", "windlass-worker"]),
    ("tests/simulation", &["windlass-core"]),
    (
        "tests",
        &[
            "windlass-amqp",
            "windlass-broker",
            "windlass-faktory",
            "windlass-core",
            "windlass-dashboard",
            "windlass-worker",
            "windlass-scheduler",
            "windlass-features",
        ],
    ),
    ("tests/simulation/mutants", &["windlass-core"]),
    ("tests/simulation/mutants/core", &[]),
    ("tests/checks/budget", &["windlass-core"]),
    ("tests/wrap-up", &[]),
];

/// The allowed dependencies of the core: data structures, codecs and calendars, but no runtime or I/O.
const CORE_MAY_USE: &[&str] = &[
    "base64",
    "bincode",
    "bytes",
    "chrono",
    "chrono-tz",
    "cron",
    "hex",
    "humantime",
    "jiff",
    "litemap",
    "pem",
    "proptest",
    "serde",
    "serde_json",
    "serde_path_to_error",
    "sha2",
    "slab",
    "strsim",
    "thiserror",
    "unicode-normalization",
    "utoipa",
    "uuid",
    "windlass-protocol",
];

/// The only places in the scheduler that may use the client crates: the command line, the tests, and the
/// gossip, whose encrypted socket servers and workers share.
const WORKER_MAY_BE_USED_IN: &[&str] = &[
    "scheduler/bench/",
    "scheduler/cli/",
    "scheduler/src/cli.rs",
    "scheduler/src/cli/",
    "scheduler/broker/src/cluster/gossip.rs",
    "scheduler/src/main.rs",
    "scheduler/tests/",
];

/// Returns the names of all dependencies in a manifest, including dev and build dependencies.
fn dependencies(member: &str) -> BTreeSet<String> {
    let path = root().join(member).join("Cargo.toml");
    let text = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let mut names = BTreeSet::new();
    let mut inside = false;
    for line in text.lines().map(str::trim) {
        if let Some(table) = line.strip_prefix('[') {
            inside = table.contains("dependencies");
        } else if inside && let Some((name, _)) = line.split_once(['=', '.', ' ']) {
            names.insert(name.trim().to_owned());
        }
    }
    names
}

#[test]
fn crates_have_only_allowed_dependencies() {
    let mut findings = Vec::new();
    for (member, allowed) in ALLOWED_DEPENDENCIES {
        let ours = dependencies(member).into_iter().filter(|name| name.starts_with("windlass-"));
        findings.extend(
            ours.filter(|name| !allowed.contains(&name.as_str())).map(|name| format!("{member} uses {name}")),
        );
    }
    report("the crates depend on each other as ARCHITECTURE.md describes", &findings);
}

#[test]
fn every_workspace_member_has_a_list_of_allowed_dependencies() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("the root manifest");
    let members = manifest.lines().find(|line| line.starts_with("members")).expect("a list of members");
    let listed: BTreeSet<&str> = members.split('"').skip(1).step_by(2).collect();
    assert_eq!(listed, ALLOWED_DEPENDENCIES.iter().map(|(member, _)| *member).collect());
}

#[test]
fn core_has_no_runtime_or_io_dependencies() {
    let used = &dependencies("core") | &dependencies("core/protocol");
    let findings: Vec<String> = used
        .iter()
        .filter(|name| !CORE_MAY_USE.contains(&name.as_str()))
        .map(|name| format!("core uses {name}"))
        .collect();
    report("the core must not depend on a runtime or on I/O", &findings);
}

#[test]
fn server_code_does_not_use_the_client_crates() {
    let uses =
        files(&[".rs"]).into_iter().filter(|file| file.path.starts_with("scheduler/")).filter(|file| {
            let excepted = WORKER_MAY_BE_USED_IN.iter().any(|place| file.path.starts_with(place));
            !excepted
                && ["windlass_worker", "windlass_cli"].iter().any(|name| code(&file.text).contains(name))
        });
    let findings: Vec<String> = uses.map(|file| file.path).collect();
    report("only the command line and the gossip of the scheduler use the client crates", &findings);
}

/// Returns one line for each crate that a command compiles, with its version and features.
fn crates_with_features(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--offline", "--prefix=none", "--color=never", "--format={p} [{f}]"])
        .args(selection)
        .current_dir(root())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

/// An application that uses the library must not compile the engine, and an edit of the engine must not
/// rebuild its clients.
#[test]
fn clients_do_not_depend_on_the_engine() {
    let crates = crates_with_features(&[
        "--edges=normal",
        "-pwindlass-worker",
        "-pwindlass-cli",
        "-pwindlass-dashboard",
    ]);
    let has = |name| crates.iter().any(|line| line.starts_with(name));
    assert!(has("windlass-protocol ") && !has("windlass-core "), "{crates:#?}");
}

#[test]
fn tests_reuse_the_crates_of_cargo_run() {
    let run = crates_with_features(&["--edges=normal,build"]);
    let test = crates_with_features(&["--workspace"]);
    let findings = run.difference(&test).map(|line| {
        let name = line.split_inclusive('[').next().unwrap_or_default();
        let in_tests: Vec<_> = test.iter().filter(|other| other.starts_with(name)).collect();
        format!("cargo run has {line}, the tests have {in_tests:?}")
    });
    report("tests/features enables the features that the tests add", &findings.collect::<Vec<_>>());
}

/// This feature changes the order of keys in JSON, so the tests would not test the released server.
#[test]
fn no_dependency_enables_preserve_order_in_serde_json() {
    let crates = crates_with_features(&["--workspace"]);
    let json = crates.iter().find(|line| line.starts_with("serde_json ")).expect("the server uses JSON");
    assert!(!json.contains("preserve_order"), "{json}");
}

/// Members must inherit dependency versions from the workspace.
#[test]
fn dependency_versions_are_only_in_the_root_manifest() {
    let mut findings = Vec::new();
    for (member, _) in ALLOWED_DEPENDENCIES {
        let text = std::fs::read_to_string(root().join(member).join("Cargo.toml")).expect("a manifest");
        let mut inside = false;
        for (at, line) in text.lines().enumerate() {
            if line.starts_with('[') {
                inside = line.contains("dependencies");
            } else if inside && line.contains('=') && !line.contains("workspace = true") && !has_path(line) {
                findings.push(format!("{member}/Cargo.toml line {}: {line}", at + 1));
            }
        }
    }
    report("versions are stated once, in [workspace.dependencies]", &findings);
}

/// Returns whether the line declares a path dependency without a version.
fn has_path(line: &str) -> bool {
    line.contains("path = ") && !line.contains("version")
}
