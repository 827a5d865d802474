//! Tests the copies of a message, which share one id across queues. A request may change only the copy that
//! it names.

use std::time::Duration;

use serde_json::{Value, json};
use windlass_tests::http::send;
use windlass_worker::{Client, Error, ErrorCode, JobId, JobState};

use crate::http::support::ApiServer;

/// Publishes a message to `billing` and `shipping`, and fails the copy in `billing` permanently. Returns the
/// id.
fn one_dead_one_ready(api: &ApiServer) -> String {
    for queue in ["billing", "shipping"] {
        let answer = api.ask("PUT", &format!("/api/v1/subscriptions/{queue}"), &json!({"topics": ["o.#"]}));
        assert_eq!(answer.status, 200, "{}", answer.body);
    }
    api.post("/api/v1/publish/o.new", json!(7));
    let job = api.take(json!({"queues": ["billing"], "wait_ms": 20_000}));
    assert_eq!(api.report(&job, "fail", json!({"error": "no card", "outcome": "dead"})).status, 200);
    let id = job.id().to_owned();
    api.until(&format!("{id}?queue=shipping"), "ready", Duration::from_secs(20));
    id
}

/// Returns the queue and state of each matching job, reading pages of one job.
fn found(api: &ApiServer, filter: &str) -> Vec<String> {
    let (mut found, mut cursor) = (Vec::new(), String::new());
    for _ in 0..20 {
        let page = api.get(&format!("/api/v1/jobs?limit=1&filter={filter}{cursor}"));
        let text = |job: &Value, field: &str| job[field].as_str().expect("a string").to_owned();
        let jobs = page["jobs"].as_array().expect("a list");
        found.extend(jobs.iter().map(|job| format!("{} {}", text(job, "queue"), text(job, "state"))));
        let Some(next) = page["next"].as_str() else { return found };
        cursor = format!("&cursor={next}");
    }
    panic!("pagination does not end: {found:?}");
}

#[test]
fn modifying_a_job_by_id_is_refused_if_several_queues_have_that_id() {
    let api = ApiServer::open();
    let id = one_dead_one_ready(&api);
    for (method, verb) in [("DELETE", ""), ("POST", "/retry"), ("POST", "/cancel")] {
        let answer = api.ask(method, &format!("/api/v1/jobs/{id}{verb}"), &Value::Null);
        assert_eq!(answer.status, 409, "{method} {verb}: {}", answer.body);
        assert!(answer.body.contains("billing, shipping"), "{}", answer.body);
    }
    assert_eq!(found(&api, &format!("id:{id}")), ["billing dead", "shipping ready"]);
}

#[test]
fn dashboard_action_changes_only_the_selected_copy_of_a_message() {
    for (action, left) in
        [("delete", &["shipping ready"][..]), ("retry", &["billing ready", "shipping ready"])]
    {
        let api = ApiServer::open();
        let id = one_dead_one_ready(&api);
        let page = api.page("/jobs?queue=billing&state=dead");
        let (_, tick) = page.split_once("type=\"checkbox\" name=\"id\" value=\"").expect("a row");
        let (value, _) = tick.split_once('"').expect("a value");
        let form = format!("do=job:{action}&confirm=yes&id={}", value.replace('%', "%25"));
        let headers = [("Accept", "application/json"), ("Sec-Fetch-Site", "same-origin")];
        let answer =
            send(api.server.http, "POST", "/do", &headers, form.as_bytes()).expect("the server responds");
        assert_eq!(answer.status, 200, "{}", answer.body);
        assert_eq!(found(&api, &format!("id:{id}")), left);
    }
}

#[test]
fn message_page_lists_the_copy_of_the_message_in_each_queue() {
    let api = ApiServer::open();
    let id = one_dead_one_ready(&api);
    let page = api.page(&format!("/jobs/{id}"));
    for queue in ["billing", "shipping"] {
        assert!(page.contains(&format!("href=\"/jobs/{id}?queue={queue}\"")), "{page}");
    }
    let rows = page.split("<tr id=\"").skip(1).filter_map(|row| row.split('"').next());
    assert_eq!(
        rows.collect::<std::collections::BTreeSet<_>>().len(),
        2,
        "each row has an element id of its own"
    );
    assert!(api.page(&format!("/jobs/{id}?queue=billing")).contains("no card"));
}

#[test]
fn search_by_id_lists_jobs_with_that_id_before_jobs_that_only_mention_it() {
    let api = ApiServer::open();
    let id = one_dead_one_ready(&api);
    api.enqueue(json!({"queue": "audit", "kind": "k", "payload": {"about": id}}));
    assert_eq!(found(&api, &id), ["billing dead", "shipping ready", "audit ready"]);
    assert_eq!(found(&api, &format!("{id}+state:ready")), ["shipping ready", "audit ready"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_client_selects_between_jobs_with_the_same_id_by_queue_name() {
    let api = ApiServer::open();
    let text = one_dead_one_ready(&api);
    let id: JobId = text.parse().expect("an id");
    let client = Client::connect(api.server.address()).await.expect("connected");
    assert_eq!(client.delete(id).await.expect_err("ambiguous").code(), Some(ErrorCode::Conflict));
    let ended = client.job(id).in_queue("billing").wait::<()>(Duration::from_secs(20)).await;
    assert!(matches!(ended, Err(Error::JobFailed { state: JobState::Dead, .. })), "{ended:?}");
    client.job(id).in_queue("billing").delete().await.expect("deleted");
    assert_eq!(found(&api, &format!("id:{id}")), ["shipping ready"]);
}
