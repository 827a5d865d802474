//! Tests the content and the forms of the pages, without scripts.

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::test::TestRequest;
use futures_util::StreamExt;
use windlass_core::job::JobState;
use windlass_dashboard::{Dashboard, Options};

use crate::app;
use crate::fake::Fake;
use crate::sample::HOSTILE;

#[actix_rt::test]
async fn user_input_is_escaped_on_every_page() {
    let fake = Fake::busy();
    let id = fake.hostile();
    let app = app(fake, Options { badge: Some(HOSTILE.to_owned()), ..Options::default() }).await;
    let encoded = "%22%3E%3Cimg%20src%3Dx%20onerror%3Dalert%281%29%3E";
    let pages = [
        "/".to_owned(),
        "/queues".to_owned(),
        "/queues/default".to_owned(),
        format!("/queues/{encoded}"),
        format!("/queues/default/limits?groups={encoded}"),
        "/budgets".to_owned(),
        "/budgets/openai".to_owned(),
        format!("/exchanges?key={encoded}&exchange={encoded}"),
        "/jobs".to_owned(),
        "/jobs?state=dead".to_owned(),
        format!("/jobs?kind={encoded}"),
        format!("/jobs?queue={encoded}"),
        format!("/jobs?cursor={encoded}"),
        format!("/jobs/{id}"),
        format!("/jobs/{encoded}"),
        format!("/jobs?filter=kind:%22a{encoded}%22"),
        "/bulk".to_owned(),
        "/bulk/1".to_owned(),
        "/bulk/2".to_owned(),
        format!("/bulk/{encoded}"),
        "/workers".to_owned(),
        "/cluster".to_owned(),
        "/schedules".to_owned(),
        format!("/schedules/new?from={encoded}"),
        format!("/schedules/{encoded}/firings"),
        format!("/enqueue?queue={encoded}&kind={encoded}&payload={encoded}"),
        format!("/{encoded}"),
        format!("/?lang={encoded}&theme={encoded}"),
    ];
    for page in pages {
        let reply = app.page(&page).await;
        assert!(!reply.text.contains("<img"), "{page}");
        assert!(!reply.text.contains("<script>"), "{page}");
        assert_eq!(
            reply.text.matches("<script").count(),
            1,
            "{page} must have only the dashboard's own script"
        );
        assert!(!reply.text.contains(" style="), "{page} has an inline style, which the policy forbids");
        assert!(!reply.text.contains(" onclick="), "{page}");
    }
    let reply = app.form("/do", &[("do", HOSTILE), ("back", HOSTILE)]).await;
    assert!(!reply.text.contains("<img"));
    let confirm = [("do", "job:delete"), ("id", &id.to_string()), ("back", HOSTILE), (HOSTILE, HOSTILE)];
    let reply = app.form("/do", &confirm).await;
    assert_eq!(reply.status, StatusCode::OK);
    assert!(!reply.text.contains("<img") && reply.text.contains("Are you sure?"));
    let reply = app.form("/enqueue", &[("queue", HOSTILE), ("kind", HOSTILE), ("payload", HOSTILE)]).await;
    assert_eq!(reply.status, StatusCode::UNPROCESSABLE_ENTITY);
    assert!(!reply.text.contains("<img") && reply.text.contains("role=\"alert\""));
}

#[actix_rt::test]
async fn job_page_shows_the_exact_payload_and_the_attempts() {
    let fake = Fake::busy();
    let id = {
        let mut data = fake.data.lock().unwrap();
        data.add("default", "k", r#"{"id":12345678901234567890,"price":1.10}"#, JobState::Dead, 5_000)
    };
    let app = app(fake, Options::default()).await;
    let text = app.page(&format!("/jobs/{id}")).await.text;
    assert!(text.contains("12345678901234567890") && text.contains("1.10"));
    assert_eq!(text.matches("<li class=\"dead w").count(), 3, "the timeline has each failed run");
    assert!(text.contains("Attempt 3") && text.contains("greylisted"));
    assert!(text.contains("and 2 earlier attempts with this error"));
}

#[actix_rt::test]
async fn error_summaries_show_the_message_instead_of_the_stack_trace() {
    let fake = Fake::busy();
    let id = {
        let mut data = fake.data.lock().unwrap();
        let id = data.add("mail", "send", "1", JobState::Dead, 5_000);
        let view = data.jobs.get_mut(&id).unwrap();
        let trace =
            "Traceback (most recent call last):\n  File \"mail.py\", line 7, in send\nOSError: refused";
        trace.clone_into(&mut view.attempts.last_mut().unwrap().error);
        view.reason = format!("failed 3 of 3 attempts: {trace}");
        id
    };
    let app = app(fake, Options::default()).await;
    let text = app.page("/jobs?state=dead&queue=mail").await.text;
    assert!(text.contains("<td class=\"hint\"><bdi class=\"cause\">OSError: refused</bdi></td>"), "{text}");
    let text = app.page(&format!("/jobs/{id}")).await.text;
    let bar = text.split("<p class=\"reason dead\">").nth(1).unwrap().split("</p>").next().unwrap();
    assert!(
        bar.starts_with("<bdi>OSError: refused</bdi>") && bar.contains("failed 3 of 3 attempts"),
        "{bar}"
    );
    assert!(text.contains("line 7, in send"), "the attempt shows the full trace");
}

#[actix_rt::test]
async fn unfinished_scan_shows_its_progress_and_does_not_claim_that_nothing_matches() {
    let fake = Fake::busy();
    fake.data.lock().unwrap().scanned = Some(7);
    let app = app(fake, Options::default()).await;
    let text = app.page("/jobs?filter=tag:absent").await.text;
    assert!(text.contains("Searched 7 of") && !text.contains("No job matches"), "{text}");
    assert!(app.page("/failures").await.text.contains("Counted 7 of"));
}

#[actix_rt::test]
async fn invalid_search_keeps_the_input_and_shows_the_error() {
    let app = app(Fake::busy(), Options::default()).await;
    for (query, typed, wrong) in [
        ("filter=stat%3Adead", "value=\"stat:dead\"", "did you mean &#34;state&#34;"),
        (&format!("queue={}", "a".repeat(256)), "value=\"aaaa", "a queue name must be"),
    ] {
        let reply = app.page(&format!("/jobs?{query}")).await;
        assert_eq!(reply.status, StatusCode::UNPROCESSABLE_ENTITY, "{query}");
        assert!(reply.text.contains(typed) && reply.text.contains(wrong), "{}", reply.text);
        assert!(!reply.text.contains("<tr id=\"j-") && !reply.text.contains("id=\"many\""));
        assert!(reply.text.contains("data-live=\"\""), "an error page has no live updates");
    }
    assert!(
        app.get("/jobs?filter=stat%3Adead").await.json()["detail"].is_string(),
        "API clients get a JSON error"
    );
}

#[actix_rt::test]
async fn error_page_is_translated_and_has_the_menu() {
    let app = app(Fake::busy(), Options::default()).await;
    let text = app.page("/nothing?lang=zh-CN").await.text;
    assert!(text.contains("<h1>未找到</h1>") && text.contains("/nothing 不存在"), "{text}");
    assert!(text.contains("href=\"/queues\""), "the menu is there");
    let form = [("queue", "mail"), ("kind", "k"), ("payload", "{")];
    let request = TestRequest::post().uri("/enqueue?lang=zh-CN").set_form(form);
    let reply = app.ask(request.insert_header(("accept", "text/html"))).await;
    assert!(reply.text.contains("参数不是有效的 JSON"), "{}", reply.text);
}

/// Characters that change the writing direction are escaped in visible text, but kept in form values so that
/// they are submitted unchanged.
#[actix_rt::test]
async fn direction_override_in_a_job_kind_is_escaped() {
    let fake = Fake::busy();
    let id = fake.data.lock().unwrap().add("mail", "gpj.\u{202e}exe", "1", JobState::Dead, 5_000);
    let app = app(fake, Options::default()).await;
    for page in [format!("/jobs/{id}"), "/jobs?kind=gpj.%E2%80%AEexe&state=dead".to_owned()] {
        let html = app.page(&page).await.text;
        assert!(html.contains(r"<bdi>gpj.\u{202e}exe</bdi>"), "{html}");
        let texts = html.split('>').map(|part| part.split('<').next().unwrap_or_default());
        assert!(!texts.collect::<String>().contains('\u{202e}'), "{html}");
    }
    let html = app.page("/jobs?kind=gpj.%E2%80%AEexe").await.text;
    assert!(html.contains("name=\"kind\" value=\"gpj.\u{202e}exe\""), "{html}");
}

#[actix_rt::test]
async fn buttons_work_without_scripts() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    let pause = [("do", "queue:pause"), ("queue", "images"), ("back", "/queues")];
    let reply = app.form("/do", &pause).await;
    assert_eq!((reply.status, reply.header("location")), (StatusCode::SEE_OTHER, "/queues"));
    assert!(fake.data.lock().unwrap().paused.contains_key("images"));
    let cookie = reply.header("set-cookie").split(';').next().unwrap().to_owned();
    let request = TestRequest::get()
        .uri("/queues")
        .insert_header(("cookie", cookie))
        .insert_header(("accept", "text/html"));
    let shown = app.ask(request).await;
    assert!(shown.text.contains("The queue is paused."), "the next page shows the notice");
    assert!(shown.header("set-cookie").contains("Max-Age=0"), "the notice is shown only once");
    assert!(!app.page("/queues").await.text.contains("The queue is paused."));
}

#[actix_rt::test]
async fn destructive_action_requires_confirmation() {
    let fake = Fake::busy();
    let dead = || fake.data.lock().unwrap().jobs.values().filter(|view| view.state == JobState::Dead).count();
    let app = app(fake.clone(), Options::default()).await;
    let fields = [("do", "dead:delete"), ("queue", "mail.eu/high"), ("back", "/jobs?state=dead")];
    let reply = app.form("/do", &fields).await;
    assert_eq!((reply.status, dead()), (StatusCode::OK, 7));
    assert!(reply.text.contains("Are you sure?") && reply.text.contains("name=\"confirm\" value=\"yes\""));
    assert!(reply.text.contains("<button class=\"primary danger\"><bdi>Delete the dead jobs</bdi></button>"));
    let sure: Vec<(&str, &str)> = fields.iter().copied().chain([("confirm", "yes")]).collect();
    let reply = app.form("/do", &sure).await;
    assert_eq!((reply.status, dead()), (StatusCode::SEE_OTHER, 0));
    let elsewhere = [("do", "queue:pause"), ("queue", "images"), ("back", "https://evil.example/")];
    assert_eq!(app.form("/do", &elsewhere).await.header("location"), "/");
}

#[actix_rt::test]
async fn bulk_operation_counts_matching_jobs_before_it_changes_them() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    let text = app.page("/jobs?state=dead&queue=mail.eu%2Fhigh&filter=attempt%3E%3D1").await.text;
    let filter = "name=\"filter\" value=\"queue:&#34;mail.eu/high&#34; state:dead attempt&#62;=1\"";
    assert!(text.contains("All that match:") && text.contains(filter), "{text}");
    assert!(!text.contains("dead:retry"), "that button would affect more jobs than the filter matches");
    let form =
        |text: &str| text.split("id=\"many\"").nth(1).unwrap().split("</form>").next().unwrap().to_owned();
    let offered = form(&text);
    assert!(offered.contains("value=\"retry\"") && offered.contains("value=\"delete\""));
    assert!(!offered.contains("value=\"cancel\""), "a dead job cannot be cancelled");
    let text = app.page("/jobs?state=ready").await.text;
    assert!(!form(&text).contains("value=\"retry\"") && form(&text).contains("value=\"cancel\""));
    assert!(
        !app.page("/jobs").await.text.contains("All that match:"),
        "no bulk action is offered without a filter"
    );

    let act = [("act", "delete"), ("filter", "state:dead")];
    let reply = app.form("/bulk", &act).await;
    assert_eq!((reply.status, reply.header("location")), (StatusCode::SEE_OTHER, "/bulk/1"));
    assert!(fake.data.lock().unwrap().begun.pop().unwrap().dry_run, "the first request only counts");
    let text = app.page("/bulk/2").await.text;
    assert!(text.contains("Delete 7 jobs? This cannot be undone."));
    assert!(text.contains("name=\"run\" value=\"yes\"") && text.contains("state:dead"));
    assert_eq!(text.matches("<tr id=\"j-").count(), 7, "the sample lists the matching jobs");
    let yes = [act[0], act[1], ("run", "yes"), ("pace", "50"), ("reason", " old ones ")];
    assert_eq!(app.form("/bulk", &yes).await.status, StatusCode::SEE_OTHER);
    let spec = fake.data.lock().unwrap().begun.pop().unwrap();
    assert_eq!((spec.dry_run, spec.pace, spec.reason.as_str()), (false, Some(50), "old ones"));
}

#[actix_rt::test]
async fn bulk_page_shows_progress_and_can_stop_the_operation() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    let text = app.page("/bulk/1").await.text;
    assert!(text.contains("<progress class=\"whole\" max=\"7\" value=\"4\""), "{text}");
    assert!(text.contains("3 of 7 done") && text.contains("1 job had changed") && text.contains("because"));
    assert!(text.contains("value=\"bulk:stop\"") && !text.contains("name=\"run\""));
    let stop = [("do", "bulk:stop"), ("bulk", "1"), ("back", "/bulk/1")];
    assert!(app.form("/do", &stop).await.text.contains("Are you sure?"));
    let sure: Vec<(&str, &str)> = stop.iter().copied().chain([("confirm", "yes")]).collect();
    assert_eq!(app.form("/do", &sure).await.header("location"), "/bulk/1");
    assert!(app.page("/bulk").await.text.contains("href=\"/bulk/1\""));
    for bad in [
        [("act", "burn"), ("filter", "state:dead"), ("pace", "")],
        [("act", "retry"), ("filter", "state:dead"), ("pace", "-1")],
        [("act", "retry"), ("filter", ""), ("pace", "5")],
    ] {
        assert_eq!(app.form("/bulk", &bad).await.status, StatusCode::UNPROCESSABLE_ENTITY, "{bad:?}");
    }
    assert!(fake.data.lock().unwrap().begun.is_empty());
    assert_eq!(app.page("/bulk/x").await.status, StatusCode::BAD_REQUEST);
    let read_only = crate::app(fake, Options { read_only: true, ..Options::default() }).await;
    let text = read_only.page("/bulk/2").await.text;
    assert!(!text.contains("name=\"run\"") && !text.contains("method=\"post\""));
    assert!(!read_only.page("/jobs?state=dead").await.text.contains("All that match:"));
}

#[actix_rt::test]
async fn action_on_several_jobs_reports_the_first_failure() {
    let fake = Fake::busy();
    let ids: Vec<String> = {
        let data = fake.data.lock().unwrap();
        data.jobs
            .values()
            .filter(|view| view.state == JobState::Dead)
            .map(|view| view.id.to_string())
            .collect()
    };
    let app = app(fake.clone(), Options::default()).await;
    let mut fields = vec![("do", "job:retry"), ("back", "/jobs")];
    fields.extend(ids.iter().map(|id| ("id", id.as_str())));
    assert_eq!(app.form("/do", &fields).await.status, StatusCode::SEE_OTHER);
    let data = fake.data.lock().unwrap().jobs.clone();
    assert!(ids.iter().all(|id| data[&id.parse().unwrap()].state == JobState::Ready));
    fields.push(("id", "01890a5d-ac96-774b-bcce-b302099a8057"));
    let reply = app.form("/do", &fields).await;
    assert_eq!(reply.status, StatusCode::NOT_FOUND);
    assert!(reply.text.contains("succeeded for 7 of 8 jobs"), "{}", reply.text);
    assert_eq!(app.form("/do", &[("do", "job:retry")]).await.status, StatusCode::UNPROCESSABLE_ENTITY);
}

#[actix_rt::test]
async fn enqueue_form_creates_a_job() {
    let fake = Fake::empty();
    let app = app(fake.clone(), Options::default()).await;
    let fields = [
        ("queue", "mail"),
        ("kind", "send_email"),
        ("payload", r#"{"n":12345678901234567890}"#),
        ("priority", "-3"),
        ("delay_s", "60"),
        ("max_attempts", "2"),
        ("tags", "vip, nightly"),
    ];
    let reply = app.form("/enqueue", &fields).await;
    assert_eq!(reply.status, StatusCode::SEE_OTHER);
    let data = fake.data.lock().unwrap();
    let view = data.jobs.values().next().unwrap();
    assert_eq!(reply.header("location"), format!("/jobs/{}", view.id));
    assert_eq!((view.priority, view.max_attempts, view.state), (-3, 2, JobState::Scheduled));
    assert_eq!(view.tags, ["vip", "nightly"]);
    assert_eq!(view.payload.data, r#"{"n":12345678901234567890}"#);
}

#[actix_rt::test]
async fn schedule_form_creates_and_changes_a_schedule() {
    let fake = Fake::empty();
    let app = app(fake.clone(), Options::default()).await;
    let fields =
        [("name", "nightly"), ("cron", "0 3 * * *"), ("zone", "UTC"), ("kind", "report"), ("payload", "{}")];
    assert_eq!(app.form("/schedules/new", &fields).await.status, StatusCode::SEE_OTHER);
    let page = app.page("/schedules/new?from=nightly").await.text;
    assert!(page.contains("value=\"0 3 * * *\""));
    let both = [("name", "x"), ("cron", "0 3 * * *"), ("every_s", "5"), ("kind", "report")];
    let reply = app.form("/schedules/new", &both).await;
    assert_eq!(reply.status, StatusCode::UNPROCESSABLE_ENTITY);
    assert!(reply.text.contains("either a cron expression or an interval"));
    let change =
        [("change", "yes"), ("name", "nightly"), ("every_s", "90"), ("kind", "report"), ("payload", "1")];
    assert_eq!(app.form("/schedules/new", &change).await.status, StatusCode::SEE_OTHER);
    assert!(app.page("/schedules").await.text.contains("every 1 min 30 s"));
}

/// The list of workers is truncated, but the totals include all workers.
#[actix_rt::test]
async fn worker_slot_totals_include_workers_that_are_not_listed() {
    let fake = Fake::busy();
    {
        let mut data = fake.data.lock().unwrap();
        let mut worker = data.workers[0].clone();
        (worker.running_count, worker.free_slots) = (1, Some(1));
        data.workers = vec![worker; 400];
    }
    let text = app(fake, Options::default()).await.page("/workers").await.text;
    assert!(text.contains("400 of 800 slots busy"), "{text}");
}

/// The form shows only whole seconds and text, so saving it must preserve the exact values of unchanged
/// fields.
#[actix_rt::test]
async fn schedule_form_preserves_unchanged_fields() {
    let app = app(Fake::empty(), Options::default()).await;
    let made =
        r#"{"name":"s","every_ms":90500,"kind":"report","content_type":"text/plain","payload":"hi\nyou"}"#;
    assert_eq!(app.post("/api/v1/schedules", made).await.status, StatusCode::OK);
    let before = app.get("/api/v1/schedules/s").await.json();
    let save = async |payload| {
        let fields =
            [("change", "yes"), ("name", "s"), ("every_s", "90"), ("kind", "report"), ("payload", payload)];
        assert_eq!(app.form("/schedules/new", &fields).await.status, StatusCode::SEE_OTHER);
        app.get("/api/v1/schedules/s").await.json()
    };
    assert_eq!(save("hi\r\nyou").await, before);
    let after = save("hello").await;
    assert_eq!((&after["every_ms"], &after["content_type"]), (&before["every_ms"], &before["content_type"]));
    assert_eq!((before["payload"].as_str(), after["payload"].as_str()), (Some("hi\nyou"), Some("hello")));
}

#[actix_rt::test]
async fn schedule_form_shows_and_keeps_the_further_options() {
    let app = app(Fake::empty(), Options::default()).await;
    let made = r#"{"name":"s","cron":"0 6 L * *","kind":"k","catch_up":"all","catch_up_max":7,"overlap":"queue",
        "spread_ms":90500,"from":"2090-01-01T00:00:00.123Z","until":"2091-01-01T00:00:00Z"}"#;
    let before = app.post("/api/v1/schedules", made).await.json();
    assert!(app.page("/schedules").await.text.contains("Fire when the job has ended"));
    let page = app.page("/schedules/new?from=s").await.text;
    assert!(page.contains(r#"value="all" selected"#) && page.contains(r#"value="queue" selected"#));
    let mut fields = vec![("change", "yes"), ("catch_up", "all"), ("overlap", "queue")];
    for name in ["name", "cron", "kind", "catch_up_max", "spread", "schedule_from", "schedule_until"] {
        let (_, rest) = page.split_once(&format!(r#" name="{name}" "#)).unwrap();
        fields.push((name, rest.split_once(r#"value=""#).unwrap().1.split_once('"').unwrap().0));
    }
    assert_eq!(app.form("/schedules/new", &fields).await.status, StatusCode::SEE_OTHER);
    assert_eq!(app.get("/api/v1/schedules/s").await.json(), before);
}

#[actix_rt::test]
async fn language_comes_from_the_url_then_the_cookie_then_the_browser() {
    let app = app(Fake::busy(), Options::default()).await;
    let ask = |uri: &str, cookie: &str, accept: &str| {
        let mut request = TestRequest::get().uri(uri).insert_header(("accept", "text/html"));
        if !cookie.is_empty() {
            request = request.insert_header(("cookie", format!("windlass_lang={cookie}")));
        }
        if !accept.is_empty() {
            request = request.insert_header(("accept-language", accept));
        }
        request
    };
    let cases = [
        (ask("/", "", ""), "en"),
        (ask("/", "", "zh-CN,zh;q=0.9"), "zh-CN"),
        (ask("/", "en", "zh-CN"), "en"),
        (ask("/?lang=zh-CN", "en", "en"), "zh-CN"),
        (ask("/?lang=xx", "", "de"), "en"),
    ];
    for (request, lang) in cases {
        let text = app.ask(request).await.text;
        assert!(text.contains(&format!("<html lang=\"{lang}\"")), "{lang}");
    }
    let reply = app.page("/queues?lang=zh-CN").await;
    assert!(reply.text.contains("<h1>队列</h1>"));
    assert!(reply.header("set-cookie").starts_with("windlass_lang=zh-CN"));
    for page in [
        "/",
        "/queues",
        "/queues/images",
        "/queues/images/limits",
        "/queues/images/limits?groups=",
        "/budgets",
        "/budgets/openai",
        "/exchanges?key=a",
        "/jobs",
        "/workers",
        "/cluster",
        "/schedules",
        "/schedules/new",
        "/enqueue",
        "/docs/api",
    ] {
        let text = app.page(&format!("{page}?lang=zh-CN")).await.text;
        assert!(!text.contains('⁇'), "{page} has a missing translation");
    }
}

#[actix_rt::test]
async fn language_switch_keeps_the_filter() {
    let app = app(Fake::busy(), Options::default()).await;
    let text = app.page("/jobs?state=dead&queue=mail.eu%2Fhigh").await.text;
    assert!(text.contains("href=\"/jobs?state=dead&#38;queue=mail.eu%2Fhigh&#38;lang=zh-CN\""), "{text}");
}

#[actix_rt::test]
async fn assets_are_served_under_a_versioned_url() {
    let app = app(Fake::busy(), Options::default()).await;
    let text = app.page("/").await.text;
    let sheet = text.split("rel=\"stylesheet\" href=\"").nth(1).unwrap().split('"').next().unwrap();
    assert!(sheet.starts_with("/assets/") && sheet.ends_with("/app.css"));
    let reply = app.get(sheet).await;
    assert_eq!((reply.status, reply.header("content-type")), (StatusCode::OK, "text/css; charset=utf-8"));
    let script = sheet.replace("app.css", "js/main.js");
    assert_eq!(app.get(&script).await.header("content-type"), "text/javascript; charset=utf-8");
    for outside in ["/assets/x/../../Cargo.toml", "/assets/x/..%2f..%2fCargo.toml", "/assets/x/none.js"] {
        assert_eq!(app.get(outside).await.status, StatusCode::NOT_FOUND, "{outside}");
    }
}

/// The example on the API reference page must be accepted unchanged.
#[actix_rt::test]
async fn example_job_from_the_api_reference_is_accepted() {
    let app = app(Fake::empty(), Options::default()).await;
    let text = app.page("/docs/api").await.text;
    let body =
        text.split("id=\"every-option\" tabindex=\"0\">").nth(1).unwrap().split("</pre>").next().unwrap();
    let reply = app.post("/api/v1/jobs", body).await;
    assert_eq!(reply.status, StatusCode::CREATED, "{}", reply.text);
}

/// The scripts must stay small, and must not use `eval`, inline styles or external URLs.
#[actix_rt::test]
async fn scripts_stay_small_and_self_contained() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("assets/js");
    let mut total = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("// @ts-check\n"), "{}", path.display());
        for forbidden in ["http://", "https://", "eval(", ".style.", "new Function"] {
            assert!(!text.contains(forbidden), "{} has {forbidden}", path.display());
        }
        let lines = text.lines().count();
        assert!(!path.ends_with("morph.js") || lines <= 130, "morph.js has {lines} lines");
        total += lines;
    }
    assert!(total < 1_200, "{total} lines");
}

/// Reads a live stream until `enough` returns true. Panics after five seconds.
async fn read_live(address: &str, enough: impl Fn(&str) -> bool) -> String {
    let mut stream = tokio::net::TcpStream::connect(address).await.expect("the server listens");
    tokio::io::AsyncWriteExt::write_all(
        &mut stream,
        b"GET /live?page=%2Fqueues HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n",
    )
    .await
    .expect("the server reads");
    let mut chunks = tokio_stream(stream);
    let mut text = String::new();
    let read = async {
        while let Some(chunk) = chunks.next().await {
            text.push_str(&chunk);
            if enough(&text) {
                break;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(5), read).await.expect("the expected event arrives in time");
    text
}

fn tokio_stream(
    stream: tokio::net::TcpStream,
) -> std::pin::Pin<Box<dyn futures_util::Stream<Item = String>>> {
    Box::pin(futures_util::stream::unfold(stream, |mut stream| async move {
        let mut buffer = vec![0; 16 * 1024];
        match tokio::io::AsyncReadExt::read(&mut stream, &mut buffer).await {
            Ok(0) | Err(_) => None,
            Ok(n) => Some((String::from_utf8_lossy(&buffer[..n]).into_owned(), stream)),
        }
    }))
}

#[actix_rt::test]
async fn live_stream_reports_changes_and_backend_errors() {
    let fake = Fake::busy();
    let dashboard = Dashboard::new(std::sync::Arc::new(fake.clone()), Options::default());
    let for_app = dashboard.clone();
    let server = actix_web::HttpServer::new(move || {
        let dashboard = for_app.clone();
        actix_web::App::new().configure(move |cfg| dashboard.configure(cfg))
    });
    let server = server.workers(1).disable_signals().shutdown_timeout(30).bind(("127.0.0.1", 0)).unwrap();
    let address = server.addrs()[0].to_string();
    let server = server.run();
    let handle = server.handle();
    let running = actix_web::rt::spawn(server);

    let first =
        read_live(&address, |text| text.contains("event: patch") && text.contains("</section>")).await;
    assert!(first.contains("text/event-stream") && first.contains("retry: 2000"));
    assert!(first.contains("data: <section id=\"queues\""));

    let paused = fake.clone();
    let change = async move {
        tokio::time::sleep(Duration::from_millis(300)).await;
        paused.data.lock().unwrap().add("brand-new", "k", "1", JobState::Ready, 10);
    };
    let watch = read_live(&address, |text| text.contains("brand-new"));
    let (_, seen) = tokio::join!(change, watch);
    assert!(seen.contains("/jobs?queue=brand-new"));

    let broken = windlass_core::requests::ApiError::new(
        windlass_core::requests::ErrorCode::Unavailable,
        "gone fishing",
    );
    fake.data.lock().unwrap().broken = Some(broken);
    let seen = read_live(&address, |text| text.contains("gone fishing")).await;
    assert!(seen.contains("event: down"));

    // An open stream must not delay the shutdown.
    let open = read_live(&address, |text| text.contains("retry")).await;
    assert!(!open.is_empty());
    let began = std::time::Instant::now();
    dashboard.stop();
    handle.stop(true).await;
    running.await.unwrap().unwrap();
    assert!(began.elapsed() < Duration::from_secs(5), "stopping took {:?}", began.elapsed());
}
