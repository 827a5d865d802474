//! These tests run `windlass bench` with its temporary server, and check the format of the report and that no
//! files are left behind. They also run `bench/compare` on recorded results, without the other queue systems.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use windlass_tests::postgres::Postgres;

use crate::cli::support::{run, run_in};

const SMALL: [&str; 8] = ["--jobs", "300", "--producers", "3", "--batch", "50", "--concurrency", "8"];

/// Runs a small benchmark in an empty directory, and checks that the directory is empty afterwards. Returns
/// the JSON report and its list of results.
fn bench(arguments: &[&str]) -> (Value, Vec<Value>) {
    bench_for("300ms", arguments)
}

/// Runs a small benchmark like `bench`, with `seconds` as the time limit of each phase.
fn bench_for(seconds: &str, arguments: &[&str]) -> (Value, Vec<Value>) {
    let dir = tempfile::tempdir().expect("a directory");
    let all = [&["bench", "--json", "--seconds", seconds], arguments, &SMALL].concat();
    let ran = run_in(dir.path(), &all).ok();
    assert_eq!(
        ran.err.contains("warning: this build is not optimised"),
        cfg!(debug_assertions),
        "{}",
        ran.err
    );
    let report = ran.json();
    assert_eq!(
        fs::read_dir(dir.path()).expect("a directory").count(),
        0,
        "the temporary server's data is removed"
    );
    let lines = report["results"].as_array().expect("a list").clone();
    (report, lines)
}

/// Returns the result of the phase called `name`.
#[track_caller]
fn line<'a>(lines: &'a [Value], name: &str) -> &'a Value {
    lines.iter().find(|line| line["name"] == name).unwrap_or_else(|| panic!("no {name} in {lines:?}"))
}

fn names(lines: &[Value]) -> Vec<&str> {
    lines.iter().filter_map(|line| line["name"].as_str()).collect()
}

#[test]
#[ignore = "long"]
fn bench_reports_every_phase_and_removes_its_data() {
    let (report, lines) = bench(&[]);
    let short = ["enqueue_one", "enqueue_many", "enqueue_batches", "run", "both", "latency_200"];
    assert_eq!(names(&lines), short, "{report}");
    for phase in &lines {
        assert!(phase["jobs"].as_u64() > Some(0) && phase["jobs_per_second"].as_u64() > Some(0), "{phase}");
        assert!(phase["server_cores"].is_number() && phase["client_cores"].is_number(), "{phase}");
        let [now, peak] = ["server_rss_bytes", "server_rss_peak_bytes"].map(|key| phase[key].as_u64());
        assert!(now > Some(1_000_000) && peak > Some(1_000_000), "{phase}");
        assert!(phase["disk_bytes"].as_u64() > Some(0), "{phase}");
    }
    let latency = &lines[5]["latency"];
    assert_eq!(
        (&latency["of"], &latency["count"]),
        (&"time from the request to the start of the handler".into(), &2_000.into())
    );
    assert!(latency["p50_us"].as_u64() <= latency["p99_us"].as_u64());
    let machine = &report["machine"];
    assert!(machine["cpus"].as_u64() > Some(0) && machine["fdatasync_us"].is_number());
    assert!(machine["fdatasync_recycled_per_second"].as_u64() > Some(0), "{machine}");
    for figure in ["one_per_second", "many_per_second", "idle_us"] {
        assert!(machine["bound"][figure].as_u64() > Some(0), "{machine}");
    }
}

#[test]
#[ignore = "long"]
fn bench_runs_several_scenarios_one_after_the_other() {
    let (_, lines) = bench(&["stream", "drain", "retries", "--workers", "1,3"]);
    let wanted = ["stream_one", "stream_many", "drain", "drain", "retries_enqueue", "retries_run"];
    assert_eq!(names(&lines), wanted);
    assert_eq!([&lines[2], &lines[3]].map(|line| line["details"]["workers"].as_u64()), [Some(1), Some(3)]);
    assert!(lines.iter().all(|line| line["jobs"] == 300), "{lines:?}");
    assert_eq!(line(&lines, "retries_run")["details"]["attempts"], 600);
}

#[test]
#[ignore = "long"]
fn bench_timers_scenario_starts_no_job_early() {
    let (_, lines) = bench(&["timers"]);
    let ran = line(&lines, "timers_run");
    assert_eq!(
        (&ran["jobs"], &ran["details"]["early"], &ran["latency"]["count"]),
        (&300.into(), &0.into(), &300.into())
    );
}

#[test]
fn bench_latency_scenario_runs_at_half_of_the_measured_maximum_rate() {
    let (_, lines) = bench(&["latency"]);
    let half = line(&lines, "latency_half");
    let full = half["details"]["full_load_jobs_per_second"].as_u64().expect("a rate");
    let offered = half["jobs"].as_f64().expect("a number") / 0.3;
    assert!((offered - full as f64 / 2.0).abs() <= 4.0, "{offered} of {full}");
    assert_eq!(half["latency"]["count"], half["jobs"]);
}

#[test]
#[ignore = "long"]
fn bench_backlog_scenario_runs_all_jobs_after_killing_the_server() {
    let series = tempfile::NamedTempFile::new().expect("a file");
    let series_path = series.path().to_str().expect("a path in UTF-8");
    // The run phase stops at its time limit, so the limit must be long enough for a busy machine.
    let (_, lines) = bench_for("20s", &["backlog", "--series", series_path]);
    let wanted = ["backlog_small_run", "backlog_enqueue", "backlog_page", "backlog_restart", "backlog_run"];
    assert_eq!(names(&lines), wanted);
    assert_eq!(line(&lines, "backlog_run")["jobs"], 300, "no job is lost");
    assert_eq!(line(&lines, "backlog_page")["latency"]["count"], 50);
    assert!(line(&lines, "backlog_restart")["seconds"].as_f64() > Some(0.0));
    let text = fs::read_to_string(series.path()).expect("the series");
    let mut rows = text.lines();
    assert_eq!(rows.next(), Some("seconds,phase,enqueued,run,server_rss_bytes,disk_bytes,p99_us"));
    let mut count = 0;
    for row in rows {
        let cells: Vec<_> = row.split(',').collect();
        assert_eq!(cells.len(), 7, "{row}");
        assert!(cells[0].parse::<f64>().is_ok() && cells[2].parse::<u64>().is_ok(), "{row}");
        count += 1;
    }
    assert!(count > 0, "{text}");
}

#[test]
#[ignore = "long"]
fn bench_groups_scenario_runs_all_jobs_after_killing_the_server() {
    let (_, lines) = bench_for("20s", &["groups", "--groups", "0,7"]);
    let wanted = ["groups_enqueue", "groups_restart", "groups_run"];
    assert_eq!(names(&lines), [wanted, wanted].concat());
    let runs = lines.iter().filter(|line| line["name"] == "groups_run").collect::<Vec<_>>();
    assert_eq!([&runs[0]["jobs"], &runs[1]["jobs"]], [300, 300], "no job is lost");
    assert_eq!(runs[1]["details"]["groups"], 7);
}

#[test]
#[ignore = "long"]
fn bench_queues_and_connections_scenarios_report_all_their_phases() {
    let (_, lines) = bench(&["queues", "connections", "--queues", "300", "--connections", "40"]);
    let wanted =
        ["queues_enqueue", "queues_run", "connections_open", "connections_idle", "connections_latency"];
    assert_eq!(names(&lines), wanted);
    // 300 queues exceed the limit for one worker, so the benchmark uses two workers.
    assert_eq!(line(&lines, "queues_run")["details"]["workers"], 2);
    assert_eq!(line(&lines, "queues_run")["jobs"], 300);
    // The phase lasts 300 ms at 200 jobs per second.
    assert_eq!(line(&lines, "connections_latency")["latency"]["count"], 60);
}

#[test]
fn invalid_bench_arguments_are_refused_before_a_server_starts() {
    let dir = tempfile::tempdir().expect("a directory");
    let refused = run_in(dir.path(), &["bench", "backlog", "--server", "127.0.0.1:1"]).fails(2);
    assert!(refused.err.contains("remove --server"), "{}", refused.err);
    let unknown = run_in(dir.path(), &["bench", "everything"]);
    assert_eq!(unknown.code, 2, "{}", unknown.err);
    assert!(unknown.err.contains("backlog"), "the scenarios are listed: {}", unknown.err);
    let unwritable = run_in(dir.path(), &["bench", "enqueue", "--series", "no/such/folder.csv"]);
    assert!(unwritable.code == 1 && unwritable.err.contains("--series"), "{}", unwritable.err);
    assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 0);
}

/// Returns a command that runs `bench/compare`, or `None` if Python is not installed.
fn compare(arguments: &[&str]) -> Option<Command> {
    let script: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("../bench/compare");
    let python =
        Command::new("python3").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    if !python.is_ok_and(|status| status.success()) {
        windlass_tests::skip("there is no python3");
        return None;
    }
    let mut command = Command::new("python3");
    command.arg("-B").arg(script).args(arguments).stdin(Stdio::null());
    Some(command)
}

fn record(peer: &str, config: &[&str], test: &str, rate: u64) -> Value {
    json!({
        "record": "measured", "peer": peer, "configs": config, "setting": "as it comes", "durable": config.len() == 2,
        "version": "1.2.3", "test": test, "round": 1, "n": rate, "secs": 1.0, "rate": rate, "server_cores": 0.5,
        "client_cores": 0.4, "memory_mb": 20.0, "disk_mb": 5.0, "p50_us": 300.0, "p99_us": 600.0,
    })
}

/// Writes the results of a comparison in which another queue system is faster in one workload and fails in
/// another, and a third system could not be installed.
fn recorded_run(dir: &Path) -> PathBuf {
    let mut broken = record("Fast Queue", &["default"], "bulk", 1);
    broken["error"] = json!("it fell over");
    let lines = [
        json!({"record": "about", "machine": {"cpus": 2, "cpu": "Test", "memory_gib": 8}, "command": "bench/compare --all"}),
        record("Windlass", &["default", "durable"], "enq1", 1_000),
        // The report uses the median of the three rounds.
        record("Windlass", &["default", "durable"], "enq16", 9_000),
        record("Windlass", &["default", "durable"], "enq16", 5_000),
        record("Windlass", &["default", "durable"], "enq16", 1_000),
        record("Fast Queue", &["default"], "enq1", 3_000),
        record("Fast Queue", &["default"], "enq16", 2_500),
        broken,
        json!({"record": "measured", "peer": "Gone Queue", "configs": ["durable"], "setting": "safe", "missing": "no package"}),
    ];
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    let path = dir.join("results.jsonl");
    fs::write(&path, text).expect("the file is written");
    path
}

#[test]
fn bench_compare_renders_recorded_results_as_markdown() {
    let dir = tempfile::tempdir().expect("a directory");
    let recorded = recorded_run(dir.path());
    let page = dir.path().join("page.md");
    fs::write(&page, "# Before\n<!-- figures -->\nold\n<!-- /figures -->\nafter\n")
        .expect("the page is written");
    let out = dir.path().join("page");
    let paths = [recorded.to_str().expect("UTF-8"), out.to_str().expect("UTF-8")];
    let Some(command) = compare(&["--from", paths[0], "--out", paths[1], "--no-pictures"]) else { return };
    run(command).ok();
    let page = fs::read_to_string(&page).expect("the page is there");
    assert!(
        page.starts_with("# Before\n") && page.ends_with("after\n") && !page.contains("\nold\n"),
        "{page}"
    );
    assert!(page.contains("| **5,000** |"), "the best median of three rounds is bold: {page}");
    assert!(
        page.contains("| Fast Queue | as it comes | **3,000** | 2,500 |"),
        "another system's figure is bold if it is the best: {page}"
    );
    assert!(page.contains("- Gone Queue (safe): no package") && !page.contains("| Gone Queue"), "{page}");
    assert!(page.contains("in batches: it fell over"), "{page}");
}

/// This test is skipped without matplotlib. `bench/compare` would install it, which a test must not do.
#[test]
fn bench_compare_renders_recorded_results_as_charts() {
    let has = Command::new("python3").args(["-c", "import matplotlib"]).stderr(Stdio::null()).status();
    if !has.is_ok_and(|status| status.success()) {
        windlass_tests::skip("there is no matplotlib for python3");
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let recorded = recorded_run(dir.path());
    let series = "seconds,phase,enqueued,run,server_rss_bytes,disk_bytes,p99_us\n0.1,a,0,0,1000000,4096,\n0.2,b,90,10,2000000,4096,300\n";
    fs::write(dir.path().join("series.csv"), series).expect("the series is written");
    let out = dir.path().join("page");
    let paths = [recorded.to_str().expect("UTF-8"), out.to_str().expect("UTF-8")];
    let Some(command) = compare(&["--from", paths[0], "--out", paths[1]]) else { return };
    run(command).ok();
    let page = fs::read_to_string(dir.path().join("page.md")).expect("the page is there");
    for name in ["durable", "default", "series"] {
        for theme in ["light", "dark"] {
            let picture = fs::read(out.join(format!("{name}-{theme}.png"))).expect("the picture is there");
            assert!(picture.starts_with(b"\x89PNG\r\n") && picture.len() > 5_000, "{name}-{theme}");
        }
        assert!(name == "series" || page.contains(&format!("page/{name}-dark.png")), "{page}");
    }
}

#[test]
fn bench_compare_explains_invalid_arguments() {
    let Some(command) = compare(&["--only", "kafka"]) else { return };
    let output = run(command);
    assert!(output.code == 2 && output.err.contains("there is no kafka"), "{}", output.err);
    let dir = tempfile::tempdir().expect("a directory");
    let empty = dir.path().join("results.jsonl");
    fs::write(&empty, "").expect("the file is written");
    let Some(command) = compare(&["--from", empty.to_str().expect("UTF-8")]) else { return };
    let output = run(command);
    assert!(output.code == 1 && output.err.contains("no measured record"), "{}", output.err);
}

#[test]
fn bench_nodes_refuses_arguments_that_it_would_ignore() {
    let url = "postgres://windlass@db.example.org/empty";
    for (arguments, expected) in [
        (&["run", "--rounds", "2"][..], "apply only to the nodes scenario"),
        (&["nodes", "run", "--store", url], "cannot be combined"),
        (&["nodes", "--jobs", "5", "--store", url], "do not apply"),
        (&["nodes"], "URL of an empty database"),
        (&["nodes", "--cpu", "0"], "from 0.02 to 64, or off"),
        (&["nodes", "--nodes", "1, 0"], "from 1 to 16"),
    ] {
        let output = run_in(Path::new("."), &[&["bench"], arguments].concat());
        assert!(output.code == 2 && output.err.contains(expected), "{arguments:?}: {}", output.err);
    }
}

#[test]
fn bench_nodes_does_not_touch_a_database_that_has_a_store() {
    let Some(postgres) = Postgres::start().unwrap() else { return };
    run_in(Path::new("."), &["store", "migrate", &postgres.url()]).ok();
    let output = run_in(Path::new("."), &["bench", "nodes", "--cpu", "off", "--store", &postgres.url()]);
    assert!(output.code == 4 && output.err.contains("already has tables"), "{}", output.err);
    assert_eq!(postgres.sql("SELECT epoch FROM windlass.shard").unwrap(), "0");
}

#[test]
#[ignore = "long"]
fn bench_nodes_reports_each_size_and_removes_its_tables() {
    let Some(postgres) = Postgres::start().unwrap() else { return };
    let (dir, url) = (tempfile::tempdir().unwrap(), postgres.url());
    let cluster =
        ["bench", "nodes", "--json", "--nodes", "1, 2", "--namespaces", "2", "--spread", "--cpu", "off"];
    let size = ["--rounds", "1", "--seconds", "2s", "--store", &url];
    let report = run_in(dir.path(), &[&cluster[..], &size, &SMALL[2..]].concat()).ok().json();
    let lines = report["results"].as_array().unwrap();
    let shown: Vec<Value> =
        lines.iter().map(|line| json!([line["nodes"], line["in_batches"], line["ratio"]])).collect();
    assert_eq!(
        Value::from(shown),
        json!([[1, false, null], [2, false, null], [1, true, null], [2, true, null]])
    );
    assert!(lines.iter().all(|line| line["jobs_per_second"].as_f64() > Some(0.0)), "{report}");
    assert_eq!(postgres.sql("SELECT to_regnamespace('windlass') IS NULL").unwrap(), "t");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
