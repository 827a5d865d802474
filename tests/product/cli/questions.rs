//! Tests the questions that commands ask on a terminal before they delete or replace something.

use std::process::Command;

use crate::cli::support::{Server, run_with_input};

fn server_after(lines: &[&str]) -> Option<Server> {
    if Command::new("script").arg("--version").output().is_err() {
        windlass_tests::skip(format_args!("`script` is not installed"));
        return None;
    }
    let server = Server::start();
    for line in lines {
        server.run(&line.split(' ').collect::<Vec<_>>()).ok();
    }
    Some(server)
}

/// Runs a command on a pseudo-terminal, and checks what the terminal shows.
#[track_caller]
fn assert_shows(server: &Server, line: &str, answer: &str, expected: &str) {
    let mut script = Command::new("script");
    let program = format!("'{}' {line}", windlass_tests::process::binary().display());
    script.args(["-qec", &program, "/dev/null"]).env("WINDLASS_SERVER", server.native());
    let shown = run_with_input(script, format!("{answer}\n").as_bytes()).out;
    assert!(shown.contains(expected), "{shown}");
}

#[test]
fn forced_deletion_of_a_namespace_names_all_its_content() {
    let Some(server) = server_after(&[
        "namespace create shop",
        "queue retention default --cancelled 1d --namespace shop",
        "job enqueue k --id 01890a5d-ac96-474b-bcce-b302099a8057 --namespace shop",
        "job cancel 01890a5d-ac96-474b-bcce-b302099a8057 --namespace shop",
        "stream set events --topics a --namespace shop",
        "message publish a --namespace shop",
    ]) else {
        return;
    };
    assert_shows(
        &server,
        "namespace delete shop --force",
        "n",
        "(stored jobs: 1, messages in streams: 1) and has a stream; delete",
    );
    assert_shows(&server, "namespace delete shop", "y", "pass --force");
    assert_shows(&server, "namespace delete shop --force", "y", "namespace shop deleted");
}

#[test]
fn namespace_that_appears_unused_is_deleted_only_after_a_question() {
    let Some(server) = server_after(&["namespace create shop"]) else { return };
    assert_shows(&server, "namespace delete shop", "n", "nothing was deleted");
    assert_shows(&server, "namespace delete shop --force", "n", "nothing was deleted");
    assert_shows(&server, "namespace delete shop", "y", "namespace shop deleted");
    assert_shows(&server, "namespace delete shop", "y", "there is no namespace shop");
}

#[test]
#[ignore = "long"]
fn schedule_loses_its_options_only_after_a_question() {
    let plain = "schedule add nightly --every 1d --kind k";
    for option in ["--priority 3", "--overlap skip", "--timeout 1m", "--catch-up skip"] {
        let Some(server) = server_after(&[&format!("{plain} {option}")]) else { return };
        assert_shows(&server, plain, "n", "replace its options");
        assert_shows(&server, &format!("{plain} {option} --queue other"), "n", "replace its queue?");
    }
}

#[test]
fn script_deletes_nothing_without_yes() {
    let server = Server::start();
    let run = |line: &str| server.run(&line.split(' ').collect::<Vec<_>>());
    for line in [
        "namespace create empty",
        "namespace create shop",
        "job enqueue k --namespace shop",
        "stream set events --topics a",
        &format!("message publish a --payload \"{}\"", "x".repeat(2_048)),
        "job enqueue k --queue mail",
        "job enqueue k --queue mail",
    ] {
        run(line).ok();
    }
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("definitions.json");
    let policy = r#"{"name":"p","pattern":"mail","apply-to":"all","definition":{"max-length":1}}"#;
    std::fs::write(&file, format!(r#"{{"queues":[{{"name":"mail"}}],"policies":[{policy}]}}"#))
        .expect("written");
    for line in [
        "namespace delete empty",
        "namespace delete shop --force",
        "stream set events --max-bytes 1KiB",
        &format!("import rabbitmq {}", file.display()),
    ] {
        // The command must be refused again, so the first refusal has deleted nothing.
        for _ in 0..2 {
            assert!(run(line).fails(2).err.contains("--yes"), "{line}");
        }
        run(&format!("{line} --yes")).ok();
    }
}
