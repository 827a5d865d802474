//! These tests check `windlass job update`, `--reset-attempts`, and the selection of jobs by unique key.

use serde_json::{Value, json};

use crate::cli::support::{CommandOutput, Server};

fn job(server: &Server, line: &str) -> CommandOutput {
    server.run(&["job"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
}

fn json_of(server: &Server, line: &str) -> Value {
    job(server, &format!("{line} --json")).ok().json()
}

#[test]
fn job_can_be_updated_shown_and_cancelled_by_its_unique_key_across_a_restart() {
    let mut server = Server::start();
    let id = json_of(
        &server,
        r#"enqueue sync -q shops --payload {"shop":"北京"} --unique-by shop --unique-rerun"#,
    );
    let key = r#"-q shops --kind sync --unique-by shop --key-from {"shop":"北京"}"#;
    let changes = r#"--priority -7 --delay 1h --max-attempts 3 --payload {"shop":"北京","full":true}"#;
    assert_eq!(json_of(&server, &format!("update {key} {changes}"))["id"], id["id"]);
    server.kill_and_restart();
    let shown = json_of(&server, &format!("get {key}"));
    let seen = json!([shown["state"], shown["priority"], shown["max_attempts"], shown["payload"]["full"]]);
    assert_eq!((seen, &shown["unique"]["rerun"]), (json!(["scheduled", -7, 3, true]), &json!(true)));
    let id = id["id"].as_str().expect("an id");
    assert!(job(&server, &format!("update {id} --payload 1")).err.contains("would change its unique key"));
    assert_eq!(json_of(&server, &format!("cancel {key}"))["state"], "cancelled");
    assert!(job(&server, &format!("get {key}")).err.contains("no job of queue shops holds this unique key"));
    assert_eq!(json_of(&server, &format!("retry {id} --reset-attempts"))["state"], "ready");
    assert_eq!(json_of(&server, "retry --dead -q shops --reset-attempts")["count"], 0);
}

#[test]
fn incomplete_or_contradictory_flags_are_usage_errors() {
    let (server, id) = (Server::start(), "01890a5d-ac96-774b-bcce-b302099a8057");
    for (line, hint) in [
        (format!("update {id}"), "--priority"),
        ("update --priority 1".to_owned(), "--unique"),
        (format!("get {id} --unique=a"), "cannot be used with"),
        ("get --kind k --unique a".to_owned(), "--unique=KEY"),
        ("cancel --kind k --unique".to_owned(), "--key-from"),
        ("cancel --unique=a".to_owned(), "--kind"),
        ("get --kind k --unique-by shop".to_owned(), "--key-from"),
        ("enqueue k --unique-rerun --unique-until end".to_owned(), "with rerun"),
        (format!("delete {id} --reset-attempts"), "--reset-attempts"),
    ] {
        let output = job(&server, &line);
        assert!(output.code == 2 && output.err.contains(hint), "{line}: {}", output.err);
    }
}

#[test]
fn copy_does_not_replace_a_dead_job_that_blocks_its_group() {
    let server = Server::start();
    let run = |line: &str| server.run(&line.split(' ').collect::<Vec<_>>());
    run("queue limits default --group * --in-order --dead-blocks").ok();
    let [id, _] = ["false", "true"].map(|command| {
        run(&format!("job enqueue shell --group g --max-attempts 1 --payload {command:?}")).ok().out
    });
    let _worker = server.worker(&[]);
    run(&format!("job wait {}", id.trim())).fails(1);
    assert!(run(&format!("job copy {} --delete", id.trim())).fails(4).err.contains("ordered group"));
}
