//! Checks that the files in `deploy/` and the operator documentation match the program. Every metric, flag,
//! command, environment variable and configuration key that they mention must exist. Every alert must be
//! documented, every quoted message must occur in the source, and every file must parse.
//!
//! - [`known`]: names that exist in the program.
//! - [`mentions`]: names that the files use.
//! - [`manual`]: alerts and quoted messages.
//! - [`backup`]: runs the commands for backup and restore.
//! - [`parse`]: JSON, YAML, and `promtool` if it is installed.

mod backup;
mod files;
mod known;
mod manual;
mod mentions;
mod parse;
mod prometheus;

use std::collections::BTreeSet;

use known::Known;

/// Commands, flags and other names that may be documented before they are implemented. The test fails if an
/// implemented name is still listed here.
const PLANNED: &[&str] = &[];

#[test]
fn flags_commands_and_metrics_in_deployment_files_exist_in_the_program() {
    let known = Known::gather();
    let mut findings = Vec::new();
    let mut planned = BTreeSet::new();
    for file in files::described() {
        for name in mentions::of(&file, &known) {
            if known.has(&name) {
                continue;
            }
            if PLANNED.contains(&name.as_str()) {
                planned.insert(name);
            } else {
                findings.push(format!("{}: {name} does not exist in the program", file.path));
            }
        }
    }
    let needless = PLANNED.iter().filter(|name| !planned.contains(**name));
    findings.extend(
        needless.map(|name| format!("{name} now exists or is no longer mentioned; remove it from PLANNED")),
    );
    report(&findings);
}

/// Fails the test with a list of all findings, if there are any.
fn report(findings: &[String]) {
    assert!(findings.is_empty(), "\n  {}\n", findings.join("\n  "));
}
