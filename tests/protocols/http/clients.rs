//! Runs the single-file clients of `examples/clients` against a real server. A language that is not installed
//! is skipped, except in CI.

use std::path::PathBuf;
use std::process::Command;

use windlass_tests::clients;
pub(crate) use windlass_tests::clients::{has, root};

use crate::http::support::ApiServer;

fn run_checks(command: &mut Command) {
    let output = command.output().expect("the interpreter can be started");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stdout.contains("all checks passed"), "{stdout}\n{errors}");
}

/// Returns the command for a Python test program and the directory of the client.
pub(crate) fn python(program: &str) -> Option<(Command, PathBuf)> {
    with(program, clients::python()?)
}

/// Returns the command for a Node test program and the path of the client.
pub(crate) fn node(program: &str) -> Option<(Command, PathBuf)> {
    with(program, clients::node()?)
}

fn with(program: &str, (mut language, client): (Command, PathBuf)) -> Option<(Command, PathBuf)> {
    language.arg(root().join("tests/protocols/http/programs").join(program));
    Some((language, client))
}

#[test]
#[ignore = "long"]
fn python_client_enqueues_and_runs_jobs() {
    if let Some((mut program, client)) = python("basics.py") {
        let api = ApiServer::open();
        run_checks(program.arg(format!("http://{}", api.server.http)).arg(client));
    }
}

#[test]
fn typescript_client_enqueues_and_runs_jobs() {
    if let Some((mut program, client)) = node("basics.mjs") {
        let api = ApiServer::open();
        run_checks(program.arg(format!("http://{}", api.server.http)).arg(client));
    }
}

/// Runs the test program `name` in Python and in JavaScript, each against a new server.
fn in_both_languages(name: &str) {
    for (mut program, client) in
        [python(&format!("{name}.py")), node(&format!("{name}.mjs"))].into_iter().flatten()
    {
        let api = ApiServer::open();
        run_checks(program.arg(format!("http://{}", api.server.http)).arg(client));
    }
}

#[test]
#[ignore = "long"]
fn python_and_typescript_clients_pass_their_edge_case_checks() {
    in_both_languages("edge_cases");
}

#[test]
fn clients_publish_subscribe_and_match_topic_patterns() {
    in_both_languages("topics");
}
