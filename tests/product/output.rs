//! Tests the output and the progress of jobs on a complete server. The libraries' common scenarios cover
//! replays.

use std::sync::Arc;

use anyhow::Result;
use futures_util::TryStreamExt;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use windlass_tests::api::{Leased, TIMEOUT, text};
use windlass_worker::{Client, Job, JobCtx, OutputContent, OutputEvent, State, Worker};

use crate::workflows::ApiServer;

const HOUR_MS: u64 = 3_600_000;

fn emit(job: &Leased, values: &[&str]) {
    job.report(
        "output",
        json!({"events": Value::from_iter(values.iter().map(|value| json!({"value": value})))}),
    );
}

/// Describes each event by its main member.
fn summary(events: &Value) -> Value {
    let main =
        |event: &Value| ["value", "percent", "state", "type"].iter().find_map(|key| event.get(key)).cloned();
    events.as_array().into_iter().flatten().filter_map(main).collect()
}

fn read(api: &ApiServer, job: &Leased, query: &str) -> Value {
    summary(&api.get(&format!("{}/output{query}", job.path()))["events"])
}

#[test]
fn late_reader_gets_output_progress_and_end_in_order_from_any_offset() {
    let api = ApiServer::new();
    let job = api.running_job("k", json!({}));
    let events = json!([{"value": "a"}, {"progress": {"percent": 50}}, {"value": null}, {"value": "c\n\nd"}]);
    for _ in 0..2 {
        job.report("output", json!({"index": 0, "events": events}));
    }
    job.ack(Value::Null);
    assert_eq!(read(&api, &job, ""), json!(["a", 50, null, "c\n\nd", "succeeded"]));
    for query in ["?offset=2", "?last=1"] {
        assert_eq!(read(&api, &job, query), json!([50, "c\n\nd", "succeeded"]));
    }
    let headers = [("Accept", "text/event-stream"), ("Last-Event-ID", "2")];
    let body = api.send(&format!("GET {}/output", job.path()), &headers, &Value::Null).unwrap().body;
    assert!(
        body.contains("id: 3\ndata: {\"type\":\"output\",\"value\":\"c\\n\\nd\",\"offset\":3}\n\n"),
        "{body}"
    );
    assert_eq!(body.matches("data: ").count(), 3);
}

#[test]
fn only_the_current_lease_can_emit_and_a_retry_supersedes_the_earlier_run() {
    let api = ApiServer::new();
    let first = api.running_job("k", json!({}));
    emit(&first, &["old"]);
    first.report("release", json!({}));
    let second = api.take("k");
    let body = |job: &Leased| job.with_lease(json!({"id": job.job["id"], "events": [{"value": "new"}]}));
    api.refused(&format!("POST {}/output", first.path()), &body(&first), "stale_lease");
    assert_eq!(
        api.ok("POST /output", &json!({"jobs": [body(&first), body(&second)]})),
        json!({"stale": [0]})
    );
    let invalid = second.with_lease(json!({"events": [{"value": 1}, {}]}));
    api.refused(&format!("POST {}/output", second.path()), &invalid, "invalid");
    assert_eq!(read(&api, &second, ""), json!(["old", "discard", "new"]));
}

#[test]
fn successful_run_without_output_supersedes_the_earlier_run() {
    let api = ApiServer::new();
    let first = api.running_job("k", json!({}));
    emit(&first, &["old"]);
    first.report("release", json!({}));
    api.take("k").ack(Value::Null);
    assert_eq!(read(&api, &first, ""), json!(["old", "discard", "succeeded"]));
    assert_eq!(read(&api, &first, "?offset=2"), json!(["succeeded"]));
}

#[test]
fn successful_compensation_supersedes_only_its_own_earlier_run() {
    let api = ApiServer::new();
    for (earlier, last, expected) in [
        (&[][..], &[][..], json!(["booked", "cancelled"])),
        (&["a", "b"], &["a"], json!(["booked", "a", "b", "discard", "cancelled"])),
    ] {
        let job = api.running_job("k", json!({}));
        job.report("wake-on-cancel", json!({}));
        emit(&job, &["booked"]);
        job.report("release", json!({}));
        api.post(&format!("{}/cancel", job.path()));
        for (values, end) in [(earlier, "release"), (last, "ack")] {
            let run = api.take("k");
            for value in values {
                emit(&run, &[value]);
            }
            run.report(end, json!({}));
        }
        assert_eq!(read(&api, &job, ""), expected);
    }
}

#[test]
fn reader_gets_an_end_after_a_death_a_cancellation_or_a_deletion() {
    let api = ApiServer::new();
    for (route, state) in [
        ("", "dead"),
        ("POST JOB/cancel", "cancelled"),
        ("DELETE JOB", "deleted"),
        ("DELETE /queues/default", "deleted"),
    ] {
        let job = api.running_job("k", json!({}));
        let follow = |timeout_ms: u64| {
            api.ok(
                "POST /jobs/follow",
                &json!({"jobs": [{"id": job.job["id"], "seen": 0}], "timeout_ms": timeout_ms}),
            )
        };
        assert_eq!(follow(0), json!({"jobs": []}));
        std::thread::scope(|threads| {
            let reader = threads.spawn(|| follow(20_000));
            if route.is_empty() {
                job.die("no");
            } else {
                job.report("release", json!({}));
                api.ok(&route.replace("JOB", &job.path()), &Value::Null);
            }
            assert_eq!(summary(&reader.join().unwrap()["jobs"][0]["events"]), json!([state]));
        });
    }
    api.refused("GET /jobs/01010101-0101-0101-0101-010101010101/output", &Value::Null, "not_found");
}

#[test]
fn output_stays_for_an_hour_or_for_the_retention_of_its_job() {
    for (options, kept_ms) in [(json!({}), HOUR_MS), (json!({"retention_ms": 3 * HOUR_MS}), 3 * HOUR_MS)] {
        let api = ApiServer::new();
        let job = api.running_job("k", options);
        emit(&job, &["a"]);
        job.ack(Value::Null);
        api.advance(kept_ms - 600_000);
        assert_eq!(read(&api, &job, ""), json!(["a", "succeeded"]));
        api.advance(700_000);
        api.until(&format!("{}/output?offset=1", job.path()), |page| page["events"][0]["type"] == "dropped");
        if kept_ms == HOUR_MS {
            assert_eq!(api.get(&format!("{}/output", job.path()))["events"][0]["type"], "dropped");
            assert_eq!(api.get(&job.path())["kind"], "k", "the job stays for longer than its output");
        }
    }
}

#[test]
fn progress_lasts_across_a_wait_and_a_restart_but_the_released_member_does_not() {
    let mut api = ApiServer::with(&[]);
    let job = api.running_job("k", json!({}));
    job.report("progress", json!({"percent": 25}));
    assert_eq!(job.view()["last_progress"], json!({"percent": 25, "message": ""}));
    let progress = json!({"percent": 75, "message": "almost", "data": {"rows": 3}});
    job.report("output", json!({"events": [{"progress": progress}]}));
    assert_eq!(job.view()["progress"], json!([75, "almost"]));
    job.wait("approved", None);
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    assert_eq!((&job.view()["progress"], &job.view()["last_progress"]), (&Value::Null, &progress));
    assert_eq!(read(&api, &job, ""), json!([75]));
}

#[test]
fn request_for_many_jobs_returns_only_those_with_news() {
    let api = ApiServer::new();
    api.ok("POST /jobs/batch", &json!({"jobs": vec![json!({"kind": "k"}); 256]}));
    let (job, idle) = (api.take("k"), api.jobs("default", "ready"));
    emit(&job, &["a"]);
    let jobs: Value = idle.iter().chain([&job.job]).map(|job| json!({"id": job["id"], "seen": 0})).collect();
    let pages = api.ok("POST /jobs/follow", &json!({"jobs": jobs, "timeout_ms": 0}))["jobs"].take();
    assert_eq!(
        (&pages[0]["index"], summary(&pages[0]["events"]), &pages[1]),
        (&json!(255), json!(["a"]), &Value::Null)
    );
}

#[test]
fn web_token_acts_on_single_jobs_and_workflows_of_its_queues() {
    let api = ApiServer::new();
    let admin =
        api.with_token(text(&api.ok("POST /tokens", &json!({"name": "admin", "role": "admin"}))["secret"]));
    let made = admin.ok("POST /tokens", &json!({"name": "site", "role": "web", "queues": ["default"]}));
    assert_eq!(json!([made["name"], made["role"], made["web"]]), json!(["site", "producer", true]));
    admin.refused("POST /tokens", &json!({"name": "site", "role": "viewer"}), "conflict");
    admin.refused("POST /tokens", &json!({"name": "a (web)", "role": "producer"}), "invalid");
    let web = api.with_token(text(&made["secret"]));
    let hidden = admin.ok("POST /jobs", &json!({"kind": "k", "queue": "payroll"}));
    web.ok("POST /jobs", &json!({"kind": "k"}));
    assert_eq!(web.get("/jobs/summary?within_ms=10000")["counts"]["ready"], 1);
    admin.take("k").die("no");
    let listed = web.get("/jobs?filter=kind:k")["jobs"].take();
    assert_eq!((listed.as_array().unwrap().len(), web.jobs("default", "dead").len()), (1, 1));
    let path = format!("/jobs/{}", text(&listed[0]["id"]));
    web.post(&format!("{path}/retry"));
    assert_eq!(web.post(&format!("{}/cancel", admin.take("k").path()))["cancel_requested"], true);
    web.start("w", json!({"a": {}}));
    admin.take("a").die("no");
    web.until_node("w", "a", "dead");
    web.post("/workflows/w/retry");
    web.post("/workflows/w/cancel");
    assert_eq!(web.get("/workflows")["workflows"][0]["name"], "w");
    for route in ["POST JOB/cancel", "POST JOB/retry", "GET JOB/output"] {
        web.refused(
            &route.replace("JOB", &format!("/jobs/{}", text(&hidden["id"]))),
            &Value::Null,
            "not_found",
        );
    }
    let audit = admin.get("/audit")["entries"].take();
    let own = audit.as_array().unwrap().iter().filter(|entry| entry["who"] == "site (web)");
    let operations = Vec::from_iter(own.map(|entry| text(&entry["operation"])));
    assert_eq!(operations, ["workflow.cancel", "workflow.retry", "job.cancel", "job.retry"]);
    web.refused("POST /queues/default/purge", &json!({}), "denied");
    admin.ok("DELETE /tokens/site", &Value::Null);
    web.refused(&format!("GET {path}"), &Value::Null, "unauthenticated");
}

/// Emits more than a page from a thread, and the rest once it may go on.
async fn count(State(gate): State<Arc<Semaphore>>, job: JobCtx) {
    let emitter = job.clone();
    job.blocking(move || (0..12_000).for_each(|number| emitter.emit(&number))).await;
    let _open = gate.acquire().await;
    job.progress_with(100, "counted", &[1]);
    job.emit(&12_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_followers_get_each_value_once_although_the_server_is_killed() -> Result<()> {
    let (mut api, gate) = (ApiServer::with(&["--lease", "1m", "--grace", "1m"]), Arc::new(Semaphore::new(0)));
    let client = Client::connect(api.server.address()).await?;
    let worker = Worker::builder(api.server.address()).gossip(false).state(Arc::clone(&gate));
    let _worker = worker.handle("count", count).build().start()?;
    let job = client.job(client.enqueue(Job::of_kind("count")).await?.id);
    let mut early = job.follow(0).await?;
    assert_eq!(early.next().await?.map(|event| event.offset), Some(1));
    api.server.kill()?;
    gate.add_permits(1);
    api.server.restart()?;
    let readers = [early, job.follow(1).await?].map(|it| it.into_stream().try_collect::<Vec<OutputEvent>>());
    let expected =
        Value::from_iter((1..12_000).chain([100, 12_000]).map(Value::from).chain([json!("succeeded")]));
    for events in tokio::time::timeout(TIMEOUT, try_join_all(readers)).await?? {
        assert!(summary(&json!(events)) == expected, "{:?}", events.last_chunk::<4>());
    }
    assert!(job.output::<u32>().await?.into_iter().eq(0..=12_000));
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn rust_job_succeeds_beyond_the_limits_and_its_reader_is_told() -> Result<()> {
    let api = ApiServer::new();
    let client = Client::connect(api.server.address()).await?;
    let flood = |job: JobCtx| async move {
        job.log("begun");
        job.emit(&"x".repeat(70_000));
        (0..200).for_each(|_| job.emit(&"x".repeat(60_000)));
    };
    let _worker = Worker::builder(api.server.address()).handle("flood", flood).build().start()?;
    let job = client.job(client.enqueue(Job::of_kind("flood").live_log(true)).await?.id);
    job.wait::<()>(TIMEOUT).await?;
    let events: Vec<OutputEvent> = job.follow(0).await?.into_stream().try_collect().await?;
    let (values, others): (Vec<_>, Vec<_>) =
        events.iter().partition(|it| matches!(it.content, OutputContent::Output { .. }));
    assert_eq!(
        (values.len(), summary(&json!(others))),
        (139, json!(["log", "dropped", "dropped", "succeeded"]))
    );
    Ok(())
}
