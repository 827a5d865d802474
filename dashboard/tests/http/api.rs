//! Tests the JSON API.

use actix_web::http::StatusCode;
use actix_web::test::TestRequest;
use windlass_core::job::JobState;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_dashboard::Options;

use crate::app;
use crate::fake::Fake;

#[actix_rt::test]
async fn repeated_enqueue_with_the_same_id_reports_a_duplicate() {
    let app = app(Fake::empty(), Options::default()).await;
    let body = r#"{"queue":"mail.eu/high","kind":"send_email","payload":{"n":12345678901234567890,"x":1.10},
                   "id":"01890a5d-ac96-774b-bcce-b302099a8057","priority":5,"tags":["vip"],"headers":{"traceparent":"00"}}"#;
    let first = app.post("/api/v1/jobs", body).await;
    assert_eq!(first.status, StatusCode::CREATED, "{}", first.text);
    assert_eq!(first.text, r#"{"id":"01890a5d-ac96-774b-bcce-b302099a8057"}"#);
    assert_eq!(first.header("location"), "/api/v1/jobs/01890a5d-ac96-774b-bcce-b302099a8057");
    let again = app.post("/api/v1/jobs", body).await;
    assert_eq!(again.status, StatusCode::OK);
    assert_eq!(again.json()["duplicate_of"], "01890a5d-ac96-774b-bcce-b302099a8057");
    let job = app.get("/api/v1/jobs/01890a5d-ac96-774b-bcce-b302099a8057").await;
    assert_eq!(job.status, StatusCode::OK);
    assert!(job.text.contains(r#""payload":{"n":12345678901234567890,"x":1.10}"#), "{}", job.text);
    assert_eq!(job.json()["queue"], "mail.eu/high");
    assert_eq!(job.json()["priority"], 5);
}

#[actix_rt::test]
async fn invalid_requests_get_problem_json_responses() {
    let app = app(Fake::empty(), Options::default()).await;
    let cases = [
        ("/api/v1/jobs", "{", 400, "malformed", "line 1 column 1"),
        ("/api/v1/jobs", "", 400, "malformed", "empty"),
        ("/api/v1/jobs", "\u{1}", 400, "malformed", "not JSON"),
        ("/api/v1/jobs", "{}", 422, "invalid", "kind"),
        ("/api/v1/jobs", r#"{"kind":"k","priorty":1}"#, 422, "invalid", r#"did you mean "priority"?"#),
        ("/api/v1/jobs", r#"{"kind":"k","queue":""}"#, 422, "invalid", "a queue name must be 1 to"),
        ("/api/v1/jobs", r#"{"kind":"k","id":"7"}"#, 422, "invalid", "UUID"),
        ("/api/v1/jobs/batch", "[]", 422, "invalid", "1 to 10000"),
        (
            "/api/v1/jobs/batch",
            r#"[{"kind":"a"},{"kind":"b","queue":"other"}]"#,
            422,
            "invalid",
            "one batch per queue",
        ),
        ("/api/v1/jobs/batch", r#"{"jobs":[{"kind":"a"},{"kind":""}]}"#, 422, "invalid", "job 2: "),
        ("/api/v1/jobs/nonsense/cancel", "", 400, "malformed", "UUID"),
        (&format!("/api/v1/queues/{}/pause", "q".repeat(256)), "", 400, "malformed", "a queue name must be"),
        ("/api/v1/schedules", r#"{"kind":"k","cron":"* * * * *"}"#, 422, "invalid", "needs a name"),
        ("/api/v1/schedules", r#"{"name":"s","kind":"k"}"#, 422, "invalid", "cron or every_ms"),
    ];
    for (uri, body, status, code, part) in cases {
        let reply = app.post(uri, body).await;
        assert_eq!(reply.status.as_u16(), status, "{uri} {body}: {}", reply.text);
        assert_eq!(reply.header("content-type"), "application/problem+json");
        let problem = reply.json();
        assert_eq!(problem["code"], code, "{body}");
        assert_eq!(problem["status"], status);
        assert!(problem["detail"].as_str().unwrap().contains(part), "{uri} {body}: {}", problem["detail"]);
        assert!(!problem["title"].as_str().unwrap().is_empty());
        assert_eq!(problem["type"], format!("urn:windlass:error:{code}"));
    }
    for uri in ["/api/v1/jobs?stat=dead", "/api/v1/jobs?state=asleep", "/api/v1/jobs?limit=x"] {
        assert_eq!(app.get(uri).await.status, StatusCode::BAD_REQUEST, "{uri}");
    }
    let detail = app.get("/api/v1/jobs?stat=dead").await.json()["detail"].as_str().unwrap().to_owned();
    assert!(detail.contains("did you mean \"state\""), "{detail}");
    assert_eq!(app.get("/api/v1/jobs?limit=0").await.status, StatusCode::UNPROCESSABLE_ENTITY);
    for (uri, part) in [
        ("/api/v1/jobs?kind=k&limit=x", "limit must be a whole number in the allowed range, not \\\"x\\\""),
        (
            "/api/v1/jobs?state=Ready",
            "state: \\\"Ready\\\" is not a valid value; did you mean \\\"ready\\\"?",
        ),
        ("/api/v1/jobs?kind=M%FCller", "the URL parameter kind is not valid UTF-8"),
    ] {
        let reply = app.get(uri).await;
        assert!(
            reply.status == StatusCode::BAD_REQUEST && reply.text.contains(part),
            "{uri}: {}",
            reply.text
        );
    }
    let kindless = app.get("/api/v1/jobs?queue=mail&kind=").await;
    assert_eq!(kindless.status, StatusCode::UNPROCESSABLE_ENTITY);
    assert!(kindless.json()["detail"].as_str().unwrap().contains("omit it"));
}

/// A form in another encoding, or a multipart form from `curl -F`, must be refused. Skipping an unreadable
/// field would silently use its default.
#[actix_rt::test]
async fn form_that_is_not_urlencoded_utf8_is_refused() {
    let app = app(Fake::empty(), Options::default()).await;
    let form = |media: &'static str, body: &'static str| {
        let request = TestRequest::post().uri("/enqueue").insert_header(("content-type", media));
        app.ask(request.set_payload(body))
    };
    let urlencoded = "application/x-www-form-urlencoded";
    assert_eq!(form(urlencoded, "kind=k&payload=%22M%C3%BCller%22").await.status, StatusCode::SEE_OTHER);
    for (media, body) in [
        (urlencoded, "kind=k&payload=%22M%FCller%22"),
        (
            "multipart/form-data; boundary=x",
            "--x\r\ncontent-disposition: form-data; name=kind\r\n\r\nk\r\n--x--\r\n",
        ),
    ] {
        assert_eq!(form(media, body).await.status, StatusCode::BAD_REQUEST, "{body}");
    }
}

#[actix_rt::test]
async fn batch_response_has_an_entry_for_each_job() {
    let fake = Fake::empty();
    let app = app(fake.clone(), Options::default()).await;
    let body = r#"{"jobs":[{"kind":"a"},{"kind":"b","delay_ms":60000},{"kind":"c","id":"01890a5d-ac96-774b-bcce-b302099a8057"}]}"#;
    let reply = app.post("/api/v1/jobs/batch", body).await;
    assert_eq!(reply.status, StatusCode::CREATED);
    let jobs = reply.json()["jobs"].as_array().unwrap().clone();
    assert_eq!(jobs.len(), 3);
    assert_eq!(jobs[2]["id"], "01890a5d-ac96-774b-bcce-b302099a8057");
    assert!(jobs.iter().all(|job| job.get("duplicate_of").is_none()));
    let states: Vec<JobState> = fake.data.lock().unwrap().jobs.values().map(|view| view.state).collect();
    assert_eq!(states.iter().filter(|state| **state == JobState::Scheduled).count(), 1);
    let refused = app.post("/api/v1/jobs/batch", r#"[{"kind":"a"},{"kind":"b","queue":"other"}]"#).await;
    assert_eq!(refused.status, StatusCode::UNPROCESSABLE_ENTITY);
    assert_eq!(fake.data.lock().unwrap().jobs.len(), 3, "a refused batch enqueues nothing");
}

#[actix_rt::test]
async fn oversized_request_bodies_are_refused() {
    let app = app(Fake::empty(), Options::default()).await;
    let payload = "x".repeat(5 * 1024 * 1024);
    let reply = app.post("/api/v1/jobs", format!(r#"{{"kind":"k","payload":"{payload}"}}"#)).await;
    assert_eq!(
        (reply.status, reply.json()["code"].as_str()),
        (StatusCode::PAYLOAD_TOO_LARGE, Some("too_large"))
    );
    let almost = "x".repeat(4 * 1024 * 1024 - 2);
    let reply = app.post("/api/v1/jobs", format!(r#"{{"kind":"k","payload":"{almost}"}}"#)).await;
    assert_eq!(reply.status, StatusCode::CREATED, "{}", reply.text);
    let announced = TestRequest::post().uri("/api/v1/jobs").insert_header(("content-length", "99999999999"));
    assert_eq!(app.ask(announced).await.status, StatusCode::PAYLOAD_TOO_LARGE);
}

#[actix_rt::test]
async fn percent_encoded_slashes_in_names_are_decoded() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    let reply = app.post("/api/v1/queues/mail.eu%2Fhigh/pause", "").await;
    assert_eq!(reply.status, StatusCode::OK, "{}", reply.text);
    assert!(fake.data.lock().unwrap().paused.contains_key("mail.eu/high"));
    let retried = app.post("/api/v1/queues/mail.eu%2Fhigh/dead/retry?kind=send_email", "").await;
    assert_eq!(retried.json()["count"], 7);
    assert_eq!(app.get("/api/v1/schedules/weekday%2Fdigest").await.json()["cron"], "30 8 * * mon-fri");
    let listed = app.get("/api/v1/jobs?queue=mail.eu%2Fhigh&state=ready&limit=3").await.json();
    assert_eq!(listed["jobs"].as_array().unwrap().len(), 3);
    let next = listed["next"].as_str().unwrap();
    let rest = app.get(&format!("/api/v1/jobs?queue=mail.eu%2Fhigh&state=ready&cursor={next}")).await.json();
    assert_eq!(rest["jobs"].as_array().unwrap().len(), 4);
    assert!(rest["next"].is_null());
}

#[actix_rt::test]
async fn schedule_can_be_created_paused_triggered_and_deleted() {
    let app = app(Fake::empty(), Options::default()).await;
    let body = r#"{"cron":"0 9 * * mon-fri","zone":"Asia/Shanghai","catch_up":"skip","queue":"mail","kind":"digest",
                   "payload":{"big":9007199254740993},"max_attempts":3}"#;
    let put = TestRequest::put().uri("/api/v1/schedules/morning").set_payload(body);
    let reply = app.ask(put).await;
    assert_eq!(reply.status, StatusCode::OK, "{}", reply.text);
    assert!(reply.text.contains(r#""payload":{"big":9007199254740993}"#), "{}", reply.text);
    let view = reply.json();
    assert_eq!(
        (&view["name"], &view["kind"], &view["max_attempts"]),
        (&"morning".into(), &"digest".into(), &3.into())
    );
    assert_eq!(app.post("/api/v1/schedules/morning/pause", "").await.json()["paused"], true);
    let fired = app.post("/api/v1/schedules/morning/trigger", "").await;
    assert_eq!(fired.status, StatusCode::CREATED);
    assert!(fired.json()["id"].is_string());
    let gone = app.ask(TestRequest::delete().uri("/api/v1/schedules/morning")).await;
    assert_eq!(gone.status, StatusCode::OK);
    assert_eq!(app.get("/api/v1/schedules/morning").await.status, StatusCode::NOT_FOUND);
    let twice = TestRequest::put()
        .uri("/api/v1/schedules/a")
        .set_payload(r#"{"name":"b","kind":"k","every_ms":1000}"#);
    assert_eq!(app.ask(twice).await.status, StatusCode::UNPROCESSABLE_ENTITY);
}

#[actix_rt::test]
async fn backend_errors_map_to_http_statuses() {
    let fake = Fake::empty();
    let app = app(fake.clone(), Options::default()).await;
    let cases = [
        (ErrorCode::Busy, 429, "1"),
        (ErrorCode::StoreFull, 503, "1"),
        (ErrorCode::Unavailable, 503, "1"),
        (ErrorCode::Timeout, 504, "1"),
        (ErrorCode::StoreFailed, 500, ""),
        (ErrorCode::Internal, 500, ""),
        (ErrorCode::Conflict, 409, ""),
        (ErrorCode::NotFound, 404, ""),
        (ErrorCode::Denied, 403, ""),
        (ErrorCode::TooLarge, 413, ""),
        (ErrorCode::Unsupported, 501, ""),
    ];
    for (code, status, retry_after) in cases {
        fake.data.lock().unwrap().broken = Some(ApiError::new(code, "it says why"));
        let reply = app.get("/api/v1/queues").await;
        assert_eq!((reply.status.as_u16(), reply.header("retry-after")), (status, retry_after), "{code:?}");
        assert_eq!(reply.json()["code"], code.name());
        assert_eq!(reply.json()["detail"], "it says why");
    }
    assert_eq!(app.get("/readyz").await.status, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(app.get("/healthz").await.status, StatusCode::OK);
}

#[actix_rt::test]
async fn metrics_are_well_formed_and_bounded() {
    let fake = Fake::busy();
    for n in 0..400 {
        fake.data.lock().unwrap().add(&format!("tenant-{n}"), "k", "1", JobState::Ready, 1_000);
    }
    let app = app(fake, Options::default()).await;
    let reply = app.get("/metrics").await;
    assert_eq!(reply.header("content-type"), "text/plain; version=0.0.4; charset=utf-8");
    let mut families = std::collections::BTreeSet::new();
    let mut queues = std::collections::BTreeSet::new();
    for line in reply.text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            assert!(families.insert(rest.split(' ').next().unwrap().to_owned()), "{line} appears twice");
        } else if !line.starts_with('#') {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let name = series.split('{').next().unwrap();
            assert!(families.contains(name), "{line} has no type");
            assert!(value.parse::<f64>().is_ok(), "{line}");
            if let Some((_, rest)) = series.split_once("queue=\"") {
                queues.insert(rest.split('"').next().unwrap().to_owned());
            }
        }
    }
    assert!(families.contains("windlass_jobs") && families.contains("windlass_jobs_enqueued_total"));
    assert_eq!(queues.len(), 201, "200 queues plus one series for the rest");
    assert!(queues.contains("*other"));
    assert!(reply.text.contains("windlass_jobs{queue=\"default\",state=\"succeeded\"} 64"));
}

#[actix_rt::test]
async fn wait_returns_the_finished_job_or_times_out() {
    let fake = Fake::empty();
    let (done, open) = {
        let mut data = fake.data.lock().unwrap();
        (data.add("q", "k", "1", JobState::Succeeded, 5), data.add("q", "k", "1", JobState::Ready, 5))
    };
    let app = app(fake, Options::default()).await;
    let reply = app.get(&format!("/api/v1/jobs/{done}/wait?timeout_ms=10")).await;
    assert!(reply.text.contains(r#""message_id":9007199254740993"#), "{}", reply.text);
    assert_eq!(
        app.get(&format!("/api/v1/jobs/{open}/wait?timeout_ms=10")).await.status,
        StatusCode::GATEWAY_TIMEOUT
    );
    let long = app.get(&format!("/api/v1/jobs/{open}/wait?timeout_ms=99999999")).await;
    assert_eq!(long.status, StatusCode::UNPROCESSABLE_ENTITY);
}

#[actix_rt::test]
async fn node_metrics_are_served_without_a_token() {
    let app = app(Fake::empty(), Options::default()).await;
    let reply = app.get("/metrics/node").await;
    assert_eq!(reply.status, StatusCode::OK);
    for family in ["windlass_node_info", "windlass_node_has_owner", "windlass_relay_bytes_total"] {
        assert!(reply.text.contains(&format!("# TYPE {family} ")), "{}", reply.text);
    }
}
