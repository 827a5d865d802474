//! These tests cover `windlass queue`, `schedule` and `top`, and the retry and deletion of dead jobs.

use serde_json::json;
use windlass_tests::wait::until_blocking;

use crate::cli::support::{Server, TIMEOUT};

#[test]
fn paused_queue_stays_paused_after_a_restart() {
    let server = Server::start();
    server.run(&["job", "enqueue", "k", "--queue", "mail"]).ok();
    server.run(&["queue", "pause", "mail"]).ok();
    assert_eq!(server.run(&["queue", "list", "--json"]).ok().json()[0]["paused"], true);
    let Server { process, dir } = server;
    let (code, err) = process.stop();
    assert_eq!(code, 0, "{err}");
    let server = Server { process: Server::in_dir(dir.path()), dir };
    let queue = server.run(&["queue", "list", "--json"]).ok().json()[0].clone();
    assert_eq!((&queue["paused"], &queue["counts"]["ready"]), (&json!(true), &json!(1)), "{queue}");
    server.run(&["queue", "resume", "mail"]).ok();
    server.run(&["queue", "retention", "mail", "5"]).ok();
    let queue = server.run(&["queue", "list", "--json"]).ok().json()[0].clone();
    assert_eq!((&queue["paused"], &queue["finished_max"]), (&json!(false), &json!(5)), "{queue}");
    assert!(server.run(&["queue", "list"]).ok().out.contains("mail"));
}

#[test]
fn queue_concurrency_limit_is_still_enforced_after_a_server_crash() {
    let mut server = Server::start();
    let output = server.run(&["queue", "limits", "mail", "--at-once", "2", "--rate", "100/1m"]).ok();
    assert!(output.out.contains("at most 2 jobs at once, 0 running"), "{}", output.out);
    assert!(
        output.out.contains("at most 100 jobs may start per 1m, in bursts of up to 10"),
        "{}",
        output.out
    );
    server
        .run(&["job", "enqueue", "shell", "--queue", "mail", "--payload", "\"sleep 600\"", "--count", "5"])
        .ok();
    server.kill_and_restart();
    let _worker = server.worker(&["--queues", "mail", "--concurrency", "8"]);
    let counts = |server: &Server| server.run(&["queue", "list", "--json"]).ok().json()[0]["counts"].clone();
    until_blocking("two jobs are running", TIMEOUT, || (counts(&server)["running"] == 2).then_some(()));
    let jobs = server.run(&["job", "list", "--state", "ready", "--json"]).ok().json()["jobs"].clone();
    assert_eq!(jobs.as_array().map(Vec::len), Some(3), "{jobs}");
    let job = server.run(&["job", "get", jobs[0]["id"].as_str().expect("an id"), "--json"]).ok().json();
    assert_eq!(job["reason"], "queue mail runs at most 2 jobs at once, and has 2 running");
    // Changing only `--at-once` leaves the rate limit unchanged. `--off` removes all limits that the same
    // command does not set.
    server.run(&["queue", "limits", "mail", "--at-once", "4"]).ok();
    until_blocking("four jobs are running", TIMEOUT, || (counts(&server)["running"] == 4).then_some(()));
    assert_eq!(server.run(&["queue", "limits", "mail", "--json"]).ok().json()["rate"]["starts"], 100);
    let left = server.run(&["queue", "limits", "mail", "--off", "--json"]).ok().json();
    assert_eq!((&left["at_once"], &left["rate"]), (&json!(null), &json!(null)), "{left}");
    until_blocking("all jobs are running", TIMEOUT, || (counts(&server)["running"] == 5).then_some(()));
    let output = server.run(&["queue", "limits", "mail", "--at-once", "0"]).fails(2);
    assert!(output.err.contains("pause the queue"), "{}", output.err);
}

#[test]
fn job_group_at_its_concurrency_limit_does_not_delay_other_groups() {
    let mut server = Server::start();
    let enqueue = |server: &Server, group: &str, count: &str| {
        let payload = ["--payload", "\"sleep 600\"", "--count", count];
        server
            .run(&[&["job", "enqueue", "shell", "--queue", "mail", "--group", group], &payload[..]].concat())
            .ok();
    };
    let output = server.run(&["queue", "limits", "mail", "--group", "*", "--at-once", "2"]).ok();
    assert!(output.out.contains("limits of *: 2 at once"), "{}", output.out);
    server.run(&["queue", "limits", "mail", "--group", "ledger/*", "--in-order", "--weight", "3"]).ok();
    enqueue(&server, "acme", "5");
    enqueue(&server, "ledger/7", "2");
    server.kill_and_restart();
    let _worker = server.worker(&["--queues", "mail", "--concurrency", "8"]);
    let running = |server: &Server| {
        let view = server.run(&["queue", "groups", "mail", "--json"]).ok().json();
        let of = |name: &str| {
            let group = view["groups"].as_array()?.iter().find(|group| group["group"] == name)?;
            Some((group["running"].as_u64()?, group["ready"].as_u64()?))
        };
        (of("acme"), of("ledger/7"))
    };
    until_blocking("three jobs are running", TIMEOUT, || {
        (running(&server) == (Some((2, 3)), Some((1, 1)))).then_some(())
    });
    let reason = |group: &str| {
        let filter = format!("state:ready header.windlass-group:{group}");
        let jobs = server.run(&["job", "list", &filter, "--json"]).ok().json()["jobs"].clone();
        let id = jobs[0]["id"].as_str().expect("an id").to_owned();
        server.run(&["job", "get", &id, "--json"]).ok().json()["reason"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    assert_eq!(reason("acme"), "group acme runs at most 2 jobs at once, and has 2 running");
    assert_eq!(reason("ledger/7"), "the jobs of group ledger/7 run in order, and one is running");
    enqueue(&server, "other", "1");
    until_blocking("a job of another group is running", TIMEOUT, || {
        let view = server.run(&["queue", "groups", "mail", "--json"]).ok().json();
        (view["groups"].as_array()?.iter().any(|group| group["group"] == "other" && group["running"] == 1))
            .then_some(())
    });
    server.run(&["queue", "limits", "mail", "--group", "*", "--off"]).ok();
    until_blocking("all jobs of the group are running", TIMEOUT, || {
        (running(&server).0 == Some((5, 0))).then_some(())
    });
    let output = server.run(&["queue", "limits", "mail", "--group", "a", "--weight", "0"]).fails(2);
    assert!(output.err.contains("weight must be from 1 to 1000"), "{}", output.err);
}

#[test]
fn job_waits_for_a_worker_that_has_its_required_labels() {
    let server = Server::start();
    let _plain = server.worker(&["--label", "eu"]);
    let enqueue = |more: &[&str]| {
        let args = ["job", "enqueue", "shell", "--payload", "\"true\"", "--json"];
        server.run(&[&args[..], more].concat())
    };
    let id = enqueue(&["--needs", "gpu,eu"]).ok().json()["id"].as_str().expect("an id").to_owned();
    // This job is enqueued later, so once it has run, the worker must have skipped the first job.
    enqueue(&["--needs", "eu", "--wait=60s"]).ok();
    let job = server.run(&["job", "get", &id, "--json"]).ok().json();
    assert_eq!((&job["state"], &job["attempts"]), (&json!("ready"), &json!([])), "{job}");
    assert!(job["reason"].as_str().is_some_and(|reason| reason.contains("gpu")), "{job}");

    let _labelled = server.worker(&["--label", "eu", "--label", "gpu", "--name", "both"]);
    server.run(&["job", "wait", &id, "--timeout", "60s"]).ok();
    let job = server.run(&["job", "get", &id, "--json"]).ok().json();
    assert_eq!(job["attempts"][0]["worker_name"], "both", "{job}");
    let workers = server.run(&["worker", "list", "--json"]).ok().json();
    let clients = workers.as_array().expect("a list").iter().map(|worker| worker["client"].to_string());
    assert!(clients.into_iter().any(|client| client.contains("(eu, gpu)")), "{workers}");
    let output = enqueue(&["--needs", ""]).fails(2);
    assert!(output.err.contains("label"), "an empty label is refused: {}", output.err);
}

#[test]
fn queue_limits_command_sets_limits_per_job_kind_and_groups_jobs_by_a_payload_field() {
    let server = Server::start();
    let limits = |args: &[&str]| server.run(&[&["queue", "limits", "mail"], args].concat());
    let output = limits(&["--kind", "shell", "--at-once", "1", "--rate", "600/1m"]).ok();
    assert!(
        output.out.contains("limits of kind shell: 1 at once, 600 job starts per 1m; 0 running"),
        "{}",
        output.out
    );
    let output = limits(&["--group-by", "env.CUSTOMER"]).ok();
    assert!(output.out.contains("env.CUSTOMER"), "{}", output.out);
    for customer in ["acme", "acme", "other"] {
        let payload = json!({ "command": "sleep 600", "env": { "CUSTOMER": customer } }).to_string();
        server.run(&["job", "enqueue", "shell", "--queue", "mail", "--payload", &payload]).ok();
    }
    let _worker = server.worker(&["--queues", "mail", "--concurrency", "8"]);
    let groups = || server.run(&["queue", "groups", "mail", "--json"]).ok().json();
    let view = until_blocking("one job is running", TIMEOUT, || {
        Some(groups()).filter(|view| view["kinds"][0]["running"] == 1)
    });
    let names = view["groups"].as_array().expect("a list").iter().map(|group| group["group"].as_str());
    assert!(names.flatten().eq(["acme", "other"]), "{view}");
    // Changing only `--at-once` leaves the rate limit unchanged.
    limits(&["--kind", "shell", "--at-once", "2"]).ok();
    let view = until_blocking("two jobs are running", TIMEOUT, || {
        Some(groups()).filter(|view| view["kinds"][0]["running"] == 2)
    });
    assert_eq!(view["kinds"][0]["rate"]["starts"], 600, "{view}");
    let view = limits(&["--kind", "shell", "--off", "--json"]).ok().json();
    assert_eq!(view["kinds"], json!([]), "{view}");
    until_blocking("all jobs are running", TIMEOUT, || {
        let list = server.run(&["queue", "list", "--json"]).ok().json();
        (list[0]["counts"]["running"] == 3).then_some(())
    });
    assert_eq!(limits(&["--group-by", "", "--json"]).ok().json()["group_by"], json!(null));
}

#[test]
fn dead_job_blocks_its_ordered_group_if_the_dead_blocks_flag_is_set() {
    let server = Server::start();
    let _worker = server.worker(&[]);
    server.run(&["queue", "limits", "default", "--group", "ledger", "--in-order", "--dead-blocks"]).ok();
    let enqueue = |command: &str| {
        let payload = json!(command).to_string();
        let args = ["job", "enqueue", "shell", "--group", "ledger", "--max-attempts", "1", "--json"];
        let output = server.run(&[&args[..], &["--payload", &payload]].concat()).ok().json();
        output["id"].as_str().expect("an id").to_owned()
    };
    let (bad, good) = (enqueue("false"), enqueue("true"));
    until_blocking("the first job is dead", TIMEOUT, || {
        (server.run(&["job", "get", &bad, "--json"]).ok().json()["state"] == "dead").then_some(())
    });
    let output = server.run(&["queue", "groups", "default"]).ok().out;
    assert!(output.contains(&format!("by dead job {bad}")), "{output}");
    assert_eq!(server.run(&["job", "get", &good, "--json"]).ok().json()["state"], "ready");
    server.run(&["job", "delete", &bad]).ok();
    server.run(&["job", "wait", &good, "--timeout", "60s"]).ok();
}

#[test]
fn all_dead_jobs_of_a_queue_can_be_retried_or_deleted() {
    let server = Server::start();
    let _worker = server.worker(&[]);
    for _ in 0..2 {
        let output = server.run(&[
            "job",
            "enqueue",
            "shell",
            "--payload",
            "\"false\"",
            "--max-attempts",
            "1",
            "--wait=60s",
        ]);
        assert_eq!(output.code, 1, "{}", output.err);
    }
    server.run(&["queue", "pause", "default"]).ok();
    let output =
        server.run(&["job", "retry", "--dead", "--queue", "default", "--kind", "shell", "--json"]).ok();
    assert_eq!(output.json(), json!({ "count": 2 }));
    assert_eq!(
        server.run(&["job", "list", "--state", "ready", "--json"]).ok().json()["jobs"]
            .as_array()
            .map(Vec::len),
        Some(2)
    );
    server.run(&["queue", "resume", "default"]).ok();
    let ids = server.run(&["job", "list", "--queue", "default", "--json"]).ok().json();
    for job in ids["jobs"].as_array().expect("a list") {
        let output = server.run(&["job", "wait", job["id"].as_str().expect("an id"), "--timeout", "60s"]);
        assert_eq!(output.code, 1, "the retried job is dead again: {}", output.err);
    }
    let output = server.run(&["job", "delete", "--dead", "--queue", "default"]).fails(2);
    assert!(output.err.contains("--yes"), "confirmation is impossible without a terminal: {}", output.err);
    let output = server.run(&["job", "delete", "--dead", "--queue", "default", "--yes"]).ok();
    assert!(output.out.starts_with("2 dead jobs"), "{}", output.out);
}

#[test]
fn schedules_are_created_listed_paused_triggered_and_deleted() {
    let server = Server::start();
    let nightly =
        ["schedule", "add", "nightly", "--cron", "30 3 * * *", "--zone", "Europe/Berlin", "--kind", "report"];
    let made = server.run(&[&nightly[..], &["--queue", "reports", "--json"]].concat()).ok().json();
    assert_eq!(
        (made["name"].as_str(), made["cron"].as_str()),
        (Some("nightly"), Some("30 3 * * *")),
        "{made}"
    );
    assert_eq!(made["next"].as_array().map(Vec::len), Some(5), "{made}");
    server.run(&["schedule", "add", "poll", "--every", "5m", "--kind", "k"]).ok();
    assert_eq!(server.run(&["schedule", "list", "--json"]).ok().json().as_array().map(Vec::len), Some(2));
    assert!(server.run(&["schedule", "show", "nightly"]).ok().out.contains("Europe/Berlin"));

    assert_eq!(server.run(&["schedule", "pause", "nightly", "--json"]).ok().json()["paused"], true);
    assert_eq!(server.run(&["schedule", "resume", "nightly", "--json"]).ok().json()["paused"], false);
    let id = server.run(&["schedule", "trigger", "nightly"]).ok().out.trim().to_owned();
    let job = server.run(&["job", "get", &id, "--json"]).ok().json();
    assert_eq!((job["kind"].as_str(), job["queue"].as_str()), (Some("report"), Some("reports")));

    let output = server.run(&["schedule", "add", "bad", "--cron", "61 * * * *", "--kind", "k"]).fails(2);
    assert!(output.err.contains("bad"), "{}", output.err);
    let output =
        server.run(&["schedule", "add", "bad", "--cron", "* * * * *", "--zone", "Mars/Base", "--kind", "k"]);
    assert_eq!(output.fails(2).out, "");
    server.run(&["schedule", "delete", "nightly"]).ok();
    server.run(&["schedule", "show", "nightly"]).fails(3);
}

#[test]
fn backfill_fires_each_past_time_once_and_waits_for_the_last_job() {
    let server = Server::start();
    let add = ["schedule", "add", "s", "--cron", "0 6 L * *", "--kind", "k", "--overlap", "skip"];
    let shown = server.run(&[&add[..], &["--spread", "10m", "--catch-up", "all"]].concat()).ok().out;
    assert!(shown.contains("up to 100 missed times") && shown.contains("overlap     skip"), "{shown}");
    let february = server.run(&["schedule", "trigger", "s", "--nominal", "2024-02-29T06:00Z"]).ok().out;
    let backfill = ["schedule", "backfill", "s", "--from", "2024-01-01T00:00Z", "--to", "2024-03-01T00:00Z"];
    let question = server.run(&backfill).fails(2).err;
    assert!(question.contains("--yes") && question.contains("1 more have already fired"), "{question}");

    let backfill = [&backfill[..], &["--yes"]].concat();
    let january = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| server.run(&backfill).ok().out);
        server.run(&["schedule", "trigger", "s"]).fails(4);
        server.run(&["job", "cancel", february.trim()]).ok();
        waiting.join().expect("the backfill ends")
    });
    assert!(january.starts_with("2024-01-31T06:00:00.000Z ") && january.lines().count() == 1, "{january}");
    assert_eq!(server.run(&backfill).ok().out, "");
    let firings = server.run(&["schedule", "firings", "s"]).ok().out;
    assert!(firings.contains(february.trim()) && firings.matches("fired").count() == 2, "{firings}");
}

#[test]
fn top_command_needs_a_terminal_unless_the_once_flag_is_given() {
    let server = Server::start();
    server.run(&["job", "enqueue", "k", "--queue", "mail"]).ok();
    let look = server.run(&["top", "--once", "--json"]).ok().json();
    assert_eq!(look["queues"][0]["name"], "mail");
    assert_eq!(look["overview"]["counts"]["ready"], 1, "{look}");
    assert!(server.run(&["top", "--once"]).ok().out.contains("mail"));
    let output = server.run(&["top"]).fails(2);
    assert!(output.err.contains("--once"), "{}", output.err);
}

#[test]
fn commands_warn_about_ineffective_options_and_refuse_unsupported_patterns() {
    let server = Server::start();
    let limits = |args: &[&str]| server.run(&[&["queue", "limits", "mail"], args].concat());
    let output = limits(&["--rate", "100/min", "--burst", "40"]).ok();
    assert!(output.out.contains("the sustained rate is 61 per 1m"), "{}", output.out);
    limits(&["--group", "acme", "--weight", "3"]).ok();
    let output = limits(&["--group", "*", "--rate", "10/s"]).ok();
    assert!(!output.err.contains("acme"), "{}", output.err);
    let output = limits(&["--group", "*", "--weight", "2"]).ok();
    assert!(output.err.contains("a more specific setting: acme"), "{}", output.err);
    let output = limits(&[]).ok();
    assert!(output.out.contains("limits of acme: 10 job starts per 1s, weight 3"), "{}", output.out);
    let output = limits(&["--group", "acme", "--no-inherit"]).ok();
    assert!(output.out.contains("limits of acme: weight 3"), "{}", output.out);
    let output = server.run(&["job", "enqueue", "send", "--delay", "1h", "--expires-in", "10m"]).ok();
    assert!(output.err.contains("it will never run"), "{}", output.err);
    let output = server.run(&["message", "tail", "orders*"]).fails(2);
    assert!(output.err.contains("orders.#"), "{}", output.err);
    for (args, advice) in [
        (&["--kind", "send_*", "--at-once", "1"][..], "one exact kind"),
        (&["--group", "*-eu", "--at-once", "1"], "gold/*"),
        (&["--group-by", "items[0].shop"], "items.0.shop"),
    ] {
        let output = limits(args).fails(2);
        assert!(output.err.contains(advice), "{}", output.err);
    }
}

#[test]
fn schedule_skips_an_occurrence_if_a_job_with_the_same_unique_key_exists() {
    let mut server = Server::start();
    server.run(&["schedule", "add", "poll", "--every", "1s", "--kind", "poll", "--unique"]).ok();
    let show = |server: &Server| server.run(&["schedule", "show", "poll", "--json"]).ok().json();
    until_blocking("a firing is skipped", TIMEOUT, || (show(&server)["skipped_total"] != 0).then_some(()));
    server.run(&["schedule", "pause", "poll"]).ok();
    server.kill_and_restart();
    let (schedule, jobs) = (show(&server), server.run(&["job", "list", "--json"]).ok().json());
    assert_eq!((&schedule["fired_total"], &schedule["last_job"]), (&json!(1), &jobs["jobs"][0]["id"]));
}

#[test]
fn failing_schedule_shows_why_it_cannot_fire() {
    let server = Server::start();
    server.run(&["exchange", "add", "reports"]).ok();
    server
        .run(&["schedule", "add", "due", "--every", "1s", "--publish", "due", "--exchange", "reports"])
        .ok();
    server.run(&["exchange", "delete", "reports"]).ok();
    let state = || {
        let shown = server.run(&["schedule", "show", "due"]).ok().out;
        shown.lines().find(|line| line.starts_with("state")).expect("a state").to_owned()
    };
    let failing = until_blocking("the schedule is failing", TIMEOUT, || {
        Some(state()).filter(|state| state.contains("failing"))
    });
    assert!(failing.contains("reports"), "{failing}");
    assert!(server.run(&["schedule", "list"]).ok().out.contains("failing"));
    server.run(&["exchange", "add", "reports"]).ok();
    until_blocking("the schedule fires again", TIMEOUT, || state().contains("active").then_some(()));
}

#[test]
fn schedule_shows_its_next_run_times_in_its_own_time_zone() {
    let server = Server::start();
    let output = server
        .run(&["schedule", "add", "n", "--cron", "30 3 * * *", "--zone", "Asia/Tokyo", "--kind", "k"])
        .ok();
    assert!(
        output.out.contains(" 03:30:00 Asia/Tokyo (") && output.out.contains("T18:30:00"),
        "{}",
        output.out
    );
}
