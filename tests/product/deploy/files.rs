//! Reads the deployment files and manual pages that are compared with the program.

use std::path::{Path, PathBuf};

/// The page with the commands for backups and restores.
pub(crate) const MANUAL: &str = "docs/operations/backups.md";
/// The page that explains the alerts.
pub(crate) const MONITORING: &str = "docs/operations/alerts.md";
/// The page that explains error and log messages.
pub(crate) const TROUBLESHOOTING: &str = "docs/operations/troubleshooting.md";
/// The manual's pages for operators.
const PAGES: [&str; 8] = [
    MANUAL,
    MONITORING,
    TROUBLESHOOTING,
    "docs/operations/server.md",
    "docs/operations/upgrade.md",
    "docs/operations/monitoring.md",
    "docs/operations/cluster.md",
    "docs/operations/postgresql.md",
];

/// The files that build and test the packages. Their flags belong to other programs, and `deploy/check` runs
/// them.
const PACKAGING: [&str; 9] = [
    "deploy/check",
    "deploy/helm/",
    "deploy/sbom",
    "deploy/deb/",
    "deploy/dist",
    "deploy/npm/",
    "deploy/pack/",
    "deploy/pypi/",
    "deploy/tests/",
];

/// A text file: its path and content.
pub(crate) struct Source {
    pub(crate) path: String,
    pub(crate) text: String,
}

impl Source {
    pub(crate) fn ends_with(&self, ending: &str) -> bool {
        self.path.ends_with(ending)
    }
}

/// The root of the repository.
pub(crate) fn root() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().expect("the package is inside the repository").to_owned()
}

/// Reads the file at `path`, relative to the repository root.
pub(crate) fn read(path: &str) -> Source {
    let text = std::fs::read_to_string(root().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"));
    Source { path: path.to_owned(), text }
}

/// Returns the deployment files in `deploy/` and the pages for operators.
pub(crate) fn described() -> Vec<Source> {
    let mut found = below("deploy");
    found.retain(|file| !PACKAGING.iter().any(|prefix| file.path.starts_with(prefix)));
    found.extend(PAGES.map(read));
    assert!(found.len() > 10, "files are missing from deploy/");
    found
}

/// The Rust sources of the program.
pub(crate) fn sources() -> Vec<Source> {
    let folders = [
        "core/src",
        "core/protocol/src",
        "worker/src",
        "scheduler/src",
        "scheduler/amqp/src",
        "scheduler/bench/src",
        "scheduler/broker/src",
        "scheduler/cli/src",
        "scheduler/faktory/src",
        "scheduler/store/src",
        "scheduler/support/src",
        "dashboard/src",
    ];
    folders.into_iter().flat_map(below).filter(|file| file.ends_with(".rs")).collect()
}

/// The text files in a directory, sorted by path, except files with secrets that a user may have created.
fn below(folder: &str) -> Vec<Source> {
    let mut found = Vec::new();
    let mut open = vec![root().join(folder)];
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(&dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display())) {
            let path = entry.expect("a readable entry").path();
            if path.is_dir() {
                if path.file_name().is_some_and(|name| name != "secrets") {
                    open.push(path);
                }
            } else if let Ok(text) = std::fs::read_to_string(&path) {
                let path = path.strip_prefix(root()).expect("the file is below the root");
                found.push(Source { path: path.to_string_lossy().replace('\\', "/"), text });
            }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}
