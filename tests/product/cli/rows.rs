//! These tests check `windlass job enqueue --rows`. The layouts of files are tested next to their reader.

use std::fs;

use serde_json::{Value, json};

use crate::cli::support::{Server, run_in, run_with_input};

fn numbered_rows(count: u64) -> String {
    std::iter::once("n,name\n".to_owned()).chain((1..=count).map(|n| format!("{n},x\n"))).collect()
}

fn payloads(server: &Server) -> Vec<Value> {
    let pages = server.run(&["job", "list", "--all", "--limit", "1000", "--json"]).ok().json_lines();
    pages
        .iter()
        .flat_map(|page| page["jobs"].as_array().expect("jobs"))
        .map(|job| job["payload"].clone())
        .collect()
}

#[test]
fn each_row_becomes_a_job_with_the_options_of_the_flags() {
    let server = Server::start();
    let file = "Customers;\r\nid;email\r\n007;ada@example.org\r\n8;bo@example.org\r\n9;ada@example.org\r\n";
    let args = ["job", "enqueue", "greet", "--rows", "-", "-q", "mail", "--unique-by", "email", "--json"];
    let summary = run_with_input(server.command(&args), file.as_bytes()).ok().json();
    assert_eq!(summary, json!({ "enqueued": 2, "duplicates": 1 }));
    let expected =
        [json!({"id":"007","email":"ada@example.org"}), json!({"id":"8","email":"bo@example.org"})];
    assert_eq!(payloads(&server), expected);
    let jobs = server.run(&["job", "list", "queue:mail kind:greet", "--json"]).ok().json();
    assert_eq!(jobs["jobs"].as_array().expect("jobs").len(), 2);
}

#[test]
fn invalid_last_row_enqueues_nothing() {
    let server = Server::start();
    let enqueue = || server.command(&["job", "enqueue", "k", "--rows", "-"]);
    let file = numbered_rows(20_000) + "Total\n";
    let error = run_with_input(enqueue(), file.as_bytes()).fails(2).err;
    assert!(error.contains("line 20002 has 1 of the 2 columns") && error.contains("nothing was"), "{error}");
    let file = format!("{}4,{}\n", numbered_rows(3), "x".repeat(windlass_core::limits::PAYLOAD_BYTES_MAX));
    let error = run_with_input(enqueue(), file.as_bytes()).fails(2).err;
    assert!(error.contains("line 5: the payload has"), "{error}");
    assert_eq!(payloads(&server), [Value::Null; 0]);
}

#[test]
fn rows_fill_a_queue_to_its_limit_and_can_be_continued() {
    let server = Server::start();
    let enqueue = |from_line: &str| {
        let command = server.command(&["job", "enqueue", "k", "--rows", "-", "--from-line", from_line]);
        run_with_input(command, numbered_rows(1_200).as_bytes())
    };
    server.run(&["queue", "limits", "default", "--max-length", "333"]).ok();
    let error = enqueue("1").fails(4).err;
    assert!(error.contains("its max_length is 333") && error.contains("--from-line 335"), "{error}");
    server.run(&["queue", "limits", "default", "--off"]).ok();
    assert_eq!(enqueue("335").ok().out.trim(), "867 jobs enqueued");
    let expected: Vec<_> = (1..=1_200).map(|n| json!({ "n": n.to_string(), "name": "x" })).collect();
    assert_eq!(payloads(&server), expected);
}

#[test]
fn batch_and_count_fill_a_queue_in_order_and_report_what_was_enqueued() {
    let server = Server::start();
    server.run(&["queue", "limits", "default", "--max-length", "100"]).ok();
    let file: Vec<_> = (0..3_000).map(|n| json!({ "payload": n }).to_string()).collect();
    let batch = server.command(&["job", "enqueue", "k", "--batch", "-"]);
    let error = run_with_input(batch, file.join("\n").as_bytes()).fails(4).err;
    assert!(error.contains("100 jobs were enqueued; these lines were not confirmed: 101-"), "{error}");
    assert_eq!(payloads(&server), (0..100).map(Value::from).collect::<Vec<_>>());
    server.run(&["queue", "limits", "default", "--max-length", "130"]).ok();
    let error = server.run(&["job", "enqueue", "k", "--count", "5000"]).fails(4).err;
    assert!(error.contains("jobs confirmed: 30"), "{error}");
    server.run(&["queue", "limits", "default", "--max-length", "none"]).ok();
    server.run(&["job", "enqueue", "k"]).ok();
}

#[test]
fn row_with_an_empty_or_refused_unique_key_is_named() {
    let server = Server::start();
    let enqueue = |file: &str| {
        let args = ["job", "enqueue", "k", "--rows", "-", "--unique-by", "email", "--on-conflict", "refuse"];
        run_with_input(server.command(&args), file.as_bytes())
    };
    let error = enqueue("name,email\nA,a\nB,\n").fails(2).err;
    assert!(error.contains("line 3 has no text in email"), "{error}");
    let error = enqueue("name,email\nA,a\nB,b\nC,a\nD,d\n").fails(4).err;
    assert!(error.contains("rows confirmed: 2; to continue after the refused line 4"), "{error}");
    let args = ["job", "enqueue", "k", "--rows", "-", "--unique-by", "name,Email"];
    let error = run_with_input(server.command(&args), b"name,email\nA,a\nA,b\n").fails(2).err;
    assert!(error.contains("no row has Email"), "{error}");
    let notes = enqueue("name,email\nA,NA\nB,NA\n").err;
    assert!(notes.contains("2 rows have NA in email"), "{notes}");
}

#[test]
fn dry_run_shows_the_first_jobs_without_a_server() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("rows.csv"), numbered_rows(1_200)).expect("written");
    let output = run_in(dir.path(), &["job", "enqueue", "k", "--rows", "rows.csv", "--dry-run"]).ok().out;
    let lines: Vec<_> = output.lines().collect();
    assert_eq!(lines[0], r#"line 2: k {"n":"1","name":"x"}"#);
    assert_eq!(lines[5..], ["1,200 jobs would be enqueued in queue default"]);
}

#[test]
fn unique_paths_of_a_batch_file_are_checked_against_its_lines() {
    let server = Server::start();
    let command = server.command(&["job", "enqueue", "k", "--batch", "-", "--unique-by", "n", "--json"]);
    let summary = run_with_input(command, "{\"payload\":{\"n\":1}}\n".repeat(2).as_bytes()).ok().json();
    assert_eq!(summary, json!({ "enqueued": 1, "duplicates": 1 }));
}
