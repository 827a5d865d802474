//! Tests the dashboard pages and error messages that explain the state of jobs, against a real server.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use windlass_core::job::amqp;
use windlass_core::limits::PAGE_SCAN_MAX;
use windlass_core::requests::base64;
use windlass_tests::process::binary;
use windlass_tests::wait::until_blocking;
use windlass_worker::{Client, Error, JobId};

use crate::http::support::{ApiServer, now};

#[test]
fn search_finds_a_job_beyond_the_scan_limit_of_one_page() {
    let api = ApiServer::open();
    let batch = Value::Array(vec![json!({"queue": "images", "kind": "k"}); 1_000]);
    for _ in 0..PAGE_SCAN_MAX / 1_000 {
        assert_eq!(api.post("/api/v1/jobs/batch", batch.clone()).status, 201);
    }
    let id = api.enqueue(json!({"queue": "mail", "kind": "send"}));
    for filter in [id.clone(), format!("id:{}", id.to_uppercase())] {
        assert!(
            api.page(&format!("/jobs?filter={filter}")).contains(&format!("/jobs/{id}?queue=mail")),
            "{filter}"
        );
    }
    let is_listed =
        || api.page("/jobs?filter=send").contains(&format!("/jobs/{id}?queue=mail")).then_some(());
    until_blocking("the search has reached the last queue", Duration::from_secs(60), is_listed);
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_timeout_error_includes_the_job_state_attempt_and_last_error() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k", "backoff": {"policy": "fixed", "delay_ms": 3_600_000}}));
    let job = api.take(now());
    api.report(&job, "fail", json!({"error": "missing field subject"}));
    let explains = |text: &str| {
        let has_state = text.contains("retrying after attempt 1 of 20, next in ");
        assert!(has_state && text.contains(": missing field subject"), "{text}");
    };
    let answer = api.ask("GET", &format!("/api/v1/jobs/{id}/wait?timeout_ms=1"), &Value::Null);
    assert_eq!(answer.status, 504);
    explains(&answer.body);

    let args = ["job", "wait", &id, "--timeout", "1ms", "--server", &api.server.address()];
    explains(&String::from_utf8_lossy(
        &Command::new(binary()).args(args).output().expect("the program can be started").stderr,
    ));

    let (id, timeout): (JobId, _) = (id.parse().expect("an id"), Duration::from_millis(1));
    let client = Client::connect(api.server.address()).await.expect("connected");
    explains(&client.job(id).wait_end(timeout).await.expect_err("the wait times out").to_string());
    assert!(matches!(client.wait_end(id, timeout).await, Err(Error::Timeout(after)) if after == timeout));
}

#[test]
fn job_wait_fails_if_the_result_is_no_longer_stored() {
    let mut api = ApiServer::open();
    let id =
        api.enqueue(json!({"kind": "k", "id": "01890a5d-ac96-774b-bcce-b302099a8057", "retention_ms": 0}));
    api.report(&api.take(now()), "ack", json!({"result": 42}));
    api.server.stop().expect("the server stops");
    api.server.restart().expect("the server restarts");
    for flags in [&[][..], &["--json"]] {
        let args = ["job", "wait", &id, "--server", &api.server.address()];
        let output =
            Command::new(binary()).args(args).args(flags).output().expect("the program can be started");
        assert!(
            output.status.code() == Some(3) && String::from_utf8_lossy(&output.stderr).contains("retention"),
            "{output:?}"
        );
    }
}

#[test]
fn audit_log_entry_names_the_job_group_and_its_new_limits() {
    let api = ApiServer::open();
    let limits = json!({"groups": "acme", "at_once": 2, "rate": {"starts": 10, "per_ms": 60_000}});
    let answer = api.ask("PUT", "/api/v1/queues/exports/groups", &limits);
    assert_eq!(answer.status, 200, "{}", answer.body);
    let entry = &api.get("/api/v1/audit")["entries"][0];
    assert_eq!(entry["target"], "queue exports, group acme: 2 at once, 10 starts in 1m");
}

#[test]
fn workers_page_omits_an_unknown_pid_and_links_each_job_with_its_queue() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"queue": "mail", "kind": "k"}));
    api.take(json!({"queues": ["mail"], "lease_ms": 60_000}));
    let page = api.page("/workers");
    assert!(page.contains(&format!("href=\"/jobs/{id}?queue=mail\"")) && !page.contains("pid 0"), "{page}");
}

#[test]
fn celery_task_is_shown_as_acknowledged_and_can_be_found_by_its_task_id() {
    let api = ApiServer::open();
    let task_id = "5d2f0f3c-6d0b-4c7e-9a53-0c6f1d0e7b11";
    let table = amqp::FieldTableBuilder::default().text("task", "shop.charge").text("id", task_id).build();
    let properties = base64(&amqp::with_headers(&[0, 0], &table, &[]));
    let task =
        api.enqueue(json!({"kind": "shop.charge", "headers": {"windlass-amqp-properties": properties}}));
    let plain = api.enqueue(json!({"kind": "k", "headers": {"task": "t", "id": "1"}}));
    for _ in 0..2 {
        api.report(&api.take(now()), "ack", json!({}));
    }
    for page in [format!("/jobs/{task}"), format!("/jobs?filter={task_id}")] {
        let page = api.page(&page);
        assert!(page.contains("Acknowledged") && !page.contains("state succeeded"), "{page}");
        assert!(!page.contains(&properties), "{page}");
    }
    assert!(!api.page(&format!("/jobs/{plain}")).contains("Acknowledged"));
}

#[test]
fn celery_task_that_its_worker_holds_until_its_eta_is_not_shown_as_running() {
    let api = ApiServer::open();
    let shown =
        ["2999-01-01T00:00:00.5+00:00", "2999-01-01T00:00:00", "2001-01-01T00:00:00+00:00"].map(|eta| {
            let table =
                amqp::FieldTableBuilder::default().text("task", "t").text("id", "1").text("eta", eta).build();
            let properties = base64(&amqp::with_headers(&[0, 0], &table, &[]));
            let task = api.enqueue(json!({"kind": "t", "headers": {"windlass-amqp-properties": properties}}));
            api.take(now());
            api.page(&format!("/jobs/{task}")).contains("Not due yet")
        });
    assert_eq!(shown, [true, true, false]);
}

#[test]
fn queue_page_shows_its_subscriptions_and_settings() {
    let api = ApiServer::open();
    let topics = json!({"topics": ["orders.*.created"], "filter": "tag:vip", "expires_ms": 7_200_000});
    api.ask("PUT", "/api/v1/subscriptions/billing", &topics);
    api.ask("PUT", "/api/v1/subscriptions/shipping", &json!({"topics": ["parcels.#"]}));
    let page = api.page("/queues/billing");
    for text in ["orders.*.created", "vip", "Deleted if unused for</dt><dd><bdi>2 h<"] {
        assert!(page.contains(text), "{text} is not in {page}");
    }
    assert!(!page.contains("parcels") && !page.contains("Length limit"), "{page}");
}
