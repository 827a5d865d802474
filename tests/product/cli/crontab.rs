//! These tests cover `windlass import crontab`, and the worker that runs the imported lines.

use rustix::process::Signal;
use serde_json::Value;
use sha2::{Digest, Sha256};
use windlass_tests::api::text;
use windlass_tests::wait::until_blocking;

use crate::cli::support::{Process, Server, TIMEOUT};

/// Imports a crontab with `--prune`, and returns the name and the outcome of each schedule.
fn import(server: &Server, crontab: &str) -> Vec<[String; 2]> {
    let file = server.dir.path().join("jobs");
    std::fs::write(&file, crontab).expect("the file is written");
    let flags = ["--zone", "UTC", "--queue", "cron", "--prune", "--json"];
    let report =
        server.run(&[&["import", "crontab", &*file.to_string_lossy()], &flags[..]].concat()).ok().json();
    let row = |row: &Value| ["schedule", "outcome"].map(|name| text(&row[name]).to_owned());
    report["schedules"].as_array().into_iter().flatten().map(row).collect()
}

#[test]
fn import_of_a_crontab_reports_the_differences_from_cron() {
    let (server, file) = (Server::start(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(
        &file,
        "MAILTO=ops\n@daily setsid /bin/serve &\n@daily /bin/a && setsid /bin/b >/dev/null 2>&1 &\n\
         CRON_TZ=Asia/Tokyo\n@daily /bin/c",
    )
    .unwrap();
    let report =
        server.run(&["import", "crontab", file.path().to_str().unwrap(), "--zone", "UTC", "--json"]).ok().out;
    let notes =
        ["MAILTO sends no mail", "line 2: the job waits", "line 3: the job waits", "Ubuntu ignores it"];
    assert_eq!(notes.map(|note| report.contains(note)), [true, true, false, true], "{report}");
}

#[test]
fn imported_crontab_runs_and_can_be_imported_again() {
    let (server, dir) = (Server::start(), tempfile::tempdir().unwrap());
    let file = dir.path().join("jobs");
    let import = |text: &str, flags: &[&str]| {
        std::fs::write(&file, text).unwrap();
        let output = server.run(
            &[&["import", "crontab", file.to_str().unwrap(), "--zone", "UTC", "--json"], flags].concat(),
        );
        let report: serde_json::Value = serde_json::from_str(&output.out).unwrap_or_default();
        (output.code, report["schedules"].clone())
    };
    let text = "\u{feff}HOME=/\r\n0 3 1 1 * app echo 5\\%; echo late >&2\r\n@yearly root true\r\n";
    assert_eq!(import(text, &[]).0, 2);
    import(text, &["--user", "app", "--dry-run"]);
    for (text, outcome) in [(text, "created"), (text, "unchanged"), (&text.replace("0 3", "0 4"), "changed")]
    {
        let (code, rows) = import(text, &["--user", "app"]);
        assert_eq!((code, rows[0]["outcome"].as_str(), rows[1].is_null()), (0, Some(outcome), true));
    }
    let (code, rows) = import("61 * * * * app true", &["--user", "app", "--prune"]);
    assert_eq!((code, rows[0]["outcome"].as_str()), (1, Some("stale")));
    let id = server.run(&["schedule", "trigger", rows[0]["schedule"].as_str().unwrap()]).ok().out;
    assert_eq!(server.run(&["alert", "list", "--exit-code"]).code, 1);
    let _worker = server.worker(&[]);
    let output = server.run(&["job", "follow", id.trim()]).ok().out;
    assert!(["5%\nlate\n", "late\n5%\n"].contains(&output.as_str()), "{output}");
    assert_eq!(import("@yearly app true", &["--user", "app", "--prune"]).1[1]["outcome"], "deleted");
}

#[test]
fn line_keeps_its_schedule_when_lines_with_the_same_command_change() {
    let server = Server::start();
    let first = import(&server, "0 9 1 1 * /bin/report\n0 17 1 1 * /bin/report\n");
    let [morning, evening] = [0, 1].map(|line| first[line][0].as_str());
    let reordered = import(&server, "0 17 1 1 * /bin/report\n0 8 1 1 * /bin/report\n");
    assert_eq!(reordered, [[evening, "unchanged"], [morning, "changed"]]);
    let disabled = import(&server, "0 8 31 2 * /bin/report\n0 17 1 1 * /bin/report\n");
    assert_eq!(disabled, [[evening, "unchanged"], [morning, "deleted"]]);
    assert_eq!(import(&server, "0 18 1 1 * /bin/report\n"), [[evening, "changed"]]);
}

#[test]
fn import_notes_that_the_replacement_of_a_paused_line_is_active() {
    let server = Server::start();
    let name = &import(&server, "@yearly /bin/report\n")[0][0];
    server.run(&["schedule", "pause", name]).ok();
    let file = server.dir.path().join("jobs");
    std::fs::write(&file, "@yearly /bin/report -v\n").unwrap();
    let report = server.run(&["import", "crontab", file.to_str().unwrap(), "--zone", "UTC", "-q", "cron"]);
    assert!(report.ok().out.contains(&format!("the paused schedule {name} matches no line")));
}

#[test]
fn dead_jobs_of_a_deleted_schedule_raise_no_alert() {
    let server = Server::start();
    let rows = import(&server, "@yearly /bin/false\n@yearly /bin/ls /missing\n");
    let _worker = server.worker(&["--queues", "cron"]);
    let fail = |name: &str| {
        let id = server.run(&["schedule", "trigger", name]).ok().out;
        assert_ne!(server.run(&["job", "wait", id.trim(), "--timeout", "60s"]).code, 0);
    };
    fail(&rows[0][0]);
    server.run(&["schedule", "delete", &rows[0][0]]).ok();
    // The dead jobs are read again only after another death.
    fail(&rows[1][0]);
    let alerts = until_blocking("the other schedule has an alert", TIMEOUT, || {
        Some(server.run(&["alert", "list"]).ok().out).filter(|alerts| alerts.contains(&rows[1][0]))
    });
    assert!(!alerts.contains(&rows[0][0]), "{alerts}");
}

#[test]
fn schedule_of_an_import_by_0_1_3_keeps_its_name_and_gets_the_limit() {
    let server = Server::start();
    let hash = Sha256::digest(r#"["cron",null,"php ./console app:report",0]"#);
    let old = format!("php-console-{:08x}", u32::from_be_bytes(hash[..4].try_into().unwrap()));
    server.run(&["schedule", "add", &old, "--cron", "0 9 1 1 *", "--kind", "shell", "--queue", "cron"]).ok();
    let rows = import(
        &server,
        "0 9 1 1 * /bin/true\n0 9 1 1 * php ./console app:report\n@yearly php console app:dunning",
    );
    assert_eq!(rows[1], [old.as_str(), "changed"]);
    assert!(rows[2][0].starts_with("app-dunning-"), "{rows:?}");
    let is_limited =
        |name: &str| server.run(&["schedule", "show", name, "--json"]).ok().out.contains("cron/");
    assert_eq!([is_limited(&old), is_limited(&rows[2][0])], [true, true]);
}

#[test]
fn hanging_line_leaves_slots_for_the_others() {
    let server = Server::start();
    let rows = import(&server, "@yearly /bin/sleep 900\n@yearly /bin/date\n");
    for _ in 0..5 {
        server.run(&["schedule", "trigger", &rows[0][0]]).ok();
    }
    let _worker = server.worker(&["--queues", "cron", "--stop-timeout", "0s"]);
    until_blocking("the hanging line runs", TIMEOUT, || {
        server.run(&["job", "list", "--state", "running", "--json"]).ok().json()["jobs"].get(1).cloned()
    });
    let id = server.run(&["schedule", "trigger", &rows[1][0]]).ok().out;
    server.run(&["job", "wait", id.trim(), "--timeout", "60s"]).ok();
    let list = server.run(&["schedule", "list"]).ok().out;
    assert!(list.lines().any(|line| line.contains("sleep-900") && line.contains("running")), "{list}");
}

/// Runs the worker with the options of the drop-in, and without `HOME`.
#[test]
fn worker_of_the_systemd_drop_in_has_a_home_and_lets_a_command_finish_at_a_stop() {
    let (server, unit) = (Server::start(), include_str!("../../../deploy/systemd/cron.conf"));
    assert!(unit.contains("--stop-timeout=never") && unit.contains("\nTimeoutStopSec=infinity\n"));
    let go = server.dir.path().join("go");
    let line =
        format!("SHELL=/bin/bash\n@yearly /bin/pwd; until [ -e {} ]; do sleep 0.1; done", go.display());
    let name = import(&server, &line).remove(0)[0].clone();
    let options =
        unit.split_whitespace().filter(|word| word.starts_with("--") && !word.contains("token-file"));
    let mut command = server.command(&["worker", "run", "--json"]);
    command.args(options).env_remove("HOME");
    let (worker, id) = (Process::start(command), server.run(&["schedule", "trigger", &name]).ok().out);
    let mut follow = server.command(&["job", "follow", id.trim()]);
    let mut follow = follow.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut home = String::new();
    std::io::BufRead::read_line(&mut std::io::BufReader::new(follow.stdout.as_mut().unwrap()), &mut home)
        .unwrap();
    assert!(home.starts_with('/') && server.dir.path() != std::path::Path::new(home.trim()), "{home}");
    worker.signal(Signal::TERM);
    std::fs::write(go, "").unwrap();
    assert_eq!((worker.ended().0, follow.wait().unwrap().code()), (0, Some(0)));
}
