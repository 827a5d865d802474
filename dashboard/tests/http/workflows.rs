//! Tests the routes and pages of workflows and steps: which requests they make, and what they show.

use actix_web::http::StatusCode;
use actix_web::test::TestRequest;
use windlass_core::id::{JobId, WorkflowId};
use windlass_core::job::{JobState, Membership, Payload};
use windlass_core::limits;
use windlass_core::requests::{NodeRef, Request, ops};
use windlass_dashboard::Options;

use crate::app;
use crate::fake::Fake;
use crate::sample::HOSTILE;

const JOB: &str = "/api/v1/jobs/01890a5d-ac96-774b-bcce-b302099a8057";
const LEASE: &str = "3.4.0f1e2d3c4b5a69788796a5b4c3d2e1f0.mail";

fn last_request(fake: &Fake) -> Request {
    let data = fake.data.lock().expect("the lock is not poisoned");
    data.workflow_requests.last().expect("the backend was called").clone()
}

fn with_key(uri: &str, key: &str, body: &str) -> TestRequest {
    TestRequest::post().uri(uri).insert_header(("idempotency-key", key)).set_payload(body.to_owned())
}

/// Adds a job of the sample workflow that waits for a signal, and returns the URL of its page.
fn suspended_job(fake: &Fake) -> String {
    let mut data = fake.data.lock().expect("the lock is not poisoned");
    let id = data.add("default", "onboard", "1", JobState::Scheduled, 5_000);
    let member = Membership { workflow: WorkflowId(JobId([9; 16])), node: 1, member: 0 };
    let job = data.jobs.get_mut(&id).expect("just added");
    job.meta.run.steps = Some(windlass_core::job::Stepping::Suspended(HOSTILE.to_owned()));
    job.meta.run.membership = Some(member);
    format!("/jobs/{id}")
}

#[actix_rt::test]
async fn idempotency_key_names_a_workflow_that_has_no_name() {
    let app = app(Fake::empty(), Options::default()).await;
    let start = async |key, body| app.ask(with_key("/api/v1/workflows", key, body)).await;
    let body = r#"{"nodes":{"a":{"kind":"k"}}}"#;
    let (first, again, other) = (start("a", body).await, start("a", body).await, start("b", body).await);
    assert_eq!([first.status, again.status, other.status].map(|status| status.as_u16()), [201, 200, 201]);
    assert_eq!(
        first.header("location"),
        format!("/api/v1/workflows/{}", first.json()["id"].as_str().unwrap())
    );
    assert_eq!(start("a", r#"{"name":"mine","nodes":{"a":{"kind":"k"}}}"#).await.json()["name"], "mine");
}

#[actix_rt::test]
async fn addition_of_ten_thousand_jobs_is_passed_on_with_its_key() {
    let fake = Fake::empty();
    let app = app(fake.clone(), Options::default()).await;
    let job = format!(r#"{{"kind":"k","payload":"{}"}}"#, "x".repeat(1_000));
    let add = async |count| {
        let jobs = format!("[{}]", vec![job.as_str(); count].join(","));
        app.ask(with_key("/api/v1/workflows/news:1/nodes/100%25%20m%C3%A4ils/jobs", "k-1", &jobs)).await
    };
    assert_eq!(add(limits::BATCH_JOBS_MAX).await.json()["total"], limits::BATCH_JOBS_MAX);
    let Request::AddToBatch(ops::AddToBatch { addition, .. }) = last_request(&fake) else {
        panic!("not an addition")
    };
    assert_eq!(addition.to, NodeRef { workflow: "news:1".to_owned(), node: "100% mäils".to_owned() });
    assert_eq!(addition.key.as_deref(), Some("k-1"));
    assert_eq!(add(limits::BATCH_JOBS_MAX + 1).await.status, StatusCode::UNPROCESSABLE_ENTITY);
}

#[actix_rt::test]
async fn step_is_saved_with_its_decoded_name_and_the_largest_value() {
    let fake = Fake::empty();
    let app = app(fake.clone(), Options::default()).await;
    let largest = format!("\"{}\"", "x".repeat(limits::STEP_VALUE_BYTES_MAX - 2));
    for (field, expected) in [(format!(",\"value\":{largest}"), largest.as_str()), (String::new(), "null")] {
        let save = TestRequest::put().uri(&format!("{JOB}/steps/a%2Fb%252F+c"));
        let reply = app.ask(save.set_payload(format!(r#"{{"lease":"{LEASE}"{field}}}"#))).await;
        assert_eq!(reply.text, r#"{"count":1}"#);
        let Request::SaveValue(save) = last_request(&fake) else { panic!("not a step") };
        let ops::SaveValue { lease, name, value, .. } = *save;
        assert_eq!((lease.queue.as_str(), lease.token.delivery, &*name), ("mail", 4, "a/b%2F+c"));
        assert!(value.data == expected);
    }
}

#[actix_rt::test]
async fn body_of_a_signal_is_its_exact_value_and_an_empty_body_is_null() {
    let fake = Fake::empty();
    let app = app(fake.clone(), Options::default()).await;
    let uri = format!("{JOB}/signals/go?queue=mail");
    for (body, expected) in [("\u{feff}[1.10]\n", "[1.10]"), ("", "null"), (" \n", "null")] {
        assert_eq!(app.post(&uri, body).await.status, StatusCode::OK);
        let Request::SendSignal(signal) = last_request(&fake) else { panic!("not a signal") };
        assert!(matches!(&signal.to, ops::Recipient::Job(_, Some(queue)) if queue.as_str() == "mail"));
        assert_eq!(signal.value, Payload::json(expected));
    }
    assert_eq!(app.post(&uri, "yes").await.status, StatusCode::BAD_REQUEST);
}

#[actix_rt::test]
async fn invalid_parameters_of_workflows_are_refused() {
    let app = app(Fake::empty(), Options::default()).await;
    for (uri, status) in [
        ("/api/v1/workflows?state=asleep", 400),
        ("/api/v1/workflows?limit=0", 422),
        ("/api/v1/workflows/w/wait?timeout_ms=600001", 422),
        ("/api/v1/workflows/w/nodes/n/results?limit=1001", 422),
        (&format!("{JOB}/steps?curser=a"), 400),
        ("/workflows?state=asleep", 422),
        ("/workflows/w?state=asleep", 422),
        ("/workflows/w?node=14", 404),
        ("/workflows/missing", 404),
        ("/live?page=%2Fworkflows%2Fmissing", 404),
    ] {
        assert_eq!(app.head(TestRequest::get().uri(uri)).await.0.as_u16(), status, "{uri}");
    }
}

#[actix_rt::test]
async fn pages_of_workflows_steps_and_streams_escape_user_text_and_are_translated() {
    let fake = Fake::empty();
    let job = suspended_job(&fake);
    let app = app(fake, Options::default()).await;
    for page in ["/workflows", "/workflows/order-42", &job, "/streams", "/streams/orders"] {
        for lang in ["en", "zh-CN"] {
            let text = app.page(&format!("{page}?lang={lang}")).await.text;
            assert!(text.contains("&#60;img") && !text.contains("<img"), "{page}");
            assert!(!text.contains(" style=") && !text.contains('⁇'), "{page}");
        }
    }
}

#[actix_rt::test]
async fn workflow_page_shows_edges_batches_and_results_and_filters_its_table() {
    let app = app(Fake::empty(), Options::default()).await;
    let text = app.page("/workflows/order-42?state=dead&node=mails").await.text;
    for part in ["edge on-death", "edge on-end", "1,200 / 1,200", "Result of mails", "cursor=2%26"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!(text.matches("<tr id=\"node-").count(), 2);
    assert!(app.page("/workflows?state=dead").await.text.contains("out of paper"));
    assert!(app.page("/workflows?state=running").await.text.contains("No workflow matches."));
}

#[actix_rt::test]
async fn cancelling_a_workflow_needs_confirmation_and_a_read_only_node_offers_no_form() {
    let fake = Fake::empty();
    let job = suspended_job(&fake);
    let app = app(fake.clone(), Options::default()).await;
    let cancel = [("do", "workflow:cancel"), ("workflow", "w"), ("name", "order-42"), ("confirm", "yes")];
    assert!(app.form("/do", &cancel[..3]).await.text.contains("Cancel the workflow order-42?"));
    assert!(fake.data.lock().unwrap().workflow_requests.is_empty());
    assert_eq!(app.form("/do", &cancel).await.status, StatusCode::SEE_OTHER);
    assert_eq!(last_request(&fake), ops::CancelWorkflow { workflow: "w".to_owned() }.into());
    let read_only = crate::app(fake, Options { read_only: true, ..Options::default() }).await;
    for page in ["/workflows/order-42", &job] {
        assert!(app.page(page).await.text.contains("method=\"post\""), "{page}");
        assert!(!read_only.page(page).await.text.contains("method=\"post\""), "{page}");
    }
}

#[actix_rt::test]
async fn signal_form_says_when_the_job_already_has_the_signal() {
    let app = app(Fake::empty(), Options::default()).await;
    let id = JobId([1; 16]).to_string();
    let send = async |value| {
        let fields =
            [("do", "signal:send"), ("id", &id), ("name", "go"), ("value", value), ("confirm", "yes")];
        app.form("/do", &fields).await
    };
    assert!(send("").await.header("set-cookie").contains("signal_sent"));
    assert!(send("null").await.header("set-cookie").contains("signal_repeated"));
    assert_eq!(send("{").await.status, StatusCode::UNPROCESSABLE_ENTITY);
}
