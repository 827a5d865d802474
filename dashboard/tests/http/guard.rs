//! Tests the host, origin and read-only checks and the security headers. The tests iterate over all routes,
//! so a new route is covered automatically.

use actix_web::http::{Method, StatusCode};
use actix_web::test::TestRequest;
use windlass_dashboard::{Options, ROUTES, RouteMethod};

use crate::app;
use crate::fake::Fake;

/// Replaces the placeholders in a route's path with values that exist on the fake node.
pub(crate) fn fill(path: &str, id: &str) -> String {
    path.replace("{id}", id)
        .replace("{queue}", "default")
        .replace("{name}", "nightly-report")
        .replace("{worker}", "01890a5d-ac96-774b-bcce-b302099a8057")
        .replace("{namespace}", "shop")
        .replace("{bulk}", "1")
        .replace("{erasure}", "1")
        .replace("{budget}", "openai")
        .replace("{draw}", &"0".repeat(32))
        .replace("{vhost}", "%2F")
        .replace("{check}", "alarms")
        .replace("{rabbit_node}", "rabbit@host")
        .replace("{exchange}", "amq.topic")
        .replace("{workflow}", "order-42")
        .replace("{stream}", "orders")
        .replace("{node}", "mails")
        .replace("{offset}", "0")
        .replace("{failure}", &crate::insights::failure_id().to_string())
        .replace("{token}", "t")
        .replace("{version}", "x")
        .replace("{file:.+}", "app.css")
}

pub(crate) fn request(verb: RouteMethod, uri: &str) -> TestRequest {
    let method = Method::from_bytes(verb.name().as_bytes()).expect("a valid HTTP method");
    let uri = if uri == "/live" { "/live?page=%2F" } else { uri };
    TestRequest::with_uri(uri).method(method)
}

#[actix_rt::test]
async fn every_route_responds_with_the_security_headers() {
    let fake = Fake::busy();
    let id = fake.data.lock().unwrap().jobs.keys().next().unwrap().to_string();
    let app = app(fake, Options::default()).await;
    // Send the GET requests first, because one of the other requests deletes the job.
    let (reading, changing): (Vec<_>, Vec<_>) =
        ROUTES.iter().partition(|route| route.verb == RouteMethod::Get);
    for route in reading.into_iter().chain(changing) {
        let uri = fill(route.path, &id);
        let (status, headers) = app.head(request(route.verb, &uri)).await;
        assert_ne!(status, StatusCode::METHOD_NOT_ALLOWED, "{} {uri}", route.verb.name());
        assert!(
            !status.is_server_error() || status == StatusCode::GATEWAY_TIMEOUT,
            "{} {uri}: {status}",
            route.verb.name()
        );
        if route.verb == RouteMethod::Get {
            assert!(status.as_u16() < 400 || status == StatusCode::GATEWAY_TIMEOUT, "{uri}: {status}");
        }
        let header = |name: &str| headers.get(name).map_or("", |value| value.to_str().unwrap());
        let policy = header("content-security-policy");
        assert!(policy.contains("default-src 'none'") && policy.contains("frame-ancestors 'none'"), "{uri}");
        assert!(!policy.contains("unsafe"), "{uri}");
        assert_eq!(header("x-content-type-options"), "nosniff", "{uri}");
        assert_eq!(header("referrer-policy"), "no-referrer", "{uri}");
        assert!(!header("cache-control").is_empty(), "{uri}");
    }
}

#[actix_rt::test]
async fn unsupported_methods_get_405_with_an_allow_header() {
    let app = app(Fake::busy(), Options::default()).await;
    for route in ROUTES {
        let uri = fill(route.path, "01890a5d-ac96-774b-bcce-b302099a8057");
        let reply = app.ask(TestRequest::with_uri(&uri).method(Method::TRACE)).await;
        assert_eq!(reply.status, StatusCode::METHOD_NOT_ALLOWED, "{uri}");
        assert_eq!(reply.header("content-type"), "application/problem+json");
        assert!(reply.header("allow").contains(route.verb.name()), "{uri}: {}", reply.header("allow"));
    }
    let head = TestRequest::with_uri("/healthz").method(Method::HEAD);
    assert_eq!(app.ask(head).await.status, StatusCode::OK);
}

#[actix_rt::test]
async fn read_only_node_refuses_every_change() {
    let fake = Fake::busy();
    let id = fake.data.lock().unwrap().jobs.keys().next().unwrap().to_string();
    let before = fake.data.lock().unwrap().jobs.clone();
    let app = app(fake.clone(), Options { read_only: true, ..Options::default() }).await;
    let changing = |route: &&windlass_dashboard::Route| {
        // Users must be able to sign in and out on a read-only node.
        route.verb != RouteMethod::Get && !matches!(route.path, "/login" | "/logout")
    };
    for route in ROUTES.iter().filter(changing) {
        let uri = fill(route.path, &id);
        let reply = app.ask(request(route.verb, &uri).set_payload(r#"{"kind":"k"}"#)).await;
        assert_eq!(reply.status, StatusCode::FORBIDDEN, "{uri}");
        assert_eq!(reply.json()["code"], "read_only");
    }
    assert_eq!(fake.data.lock().unwrap().jobs, before);
    for page in [
        "/",
        "/queues",
        "/queues/images",
        "/exchanges",
        "/jobs",
        "/workers",
        "/schedules",
        &format!("/jobs/{id}"),
    ] {
        let text = app.page(page).await.text;
        assert!(!text.contains("method=\"post\""), "{page} must not offer a form on a read-only node");
    }
}

#[actix_rt::test]
async fn cross_site_requests_cannot_change_anything() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    let refused: [&[(&str, &str)]; 5] = [
        &[("sec-fetch-site", "cross-site")],
        &[("sec-fetch-site", "same-site")],
        &[("sec-fetch-site", "cross-site"), ("origin", "http://localhost")],
        &[("origin", "https://evil.example")],
        &[("origin", "null")],
    ];
    for route in ROUTES.iter().filter(|route| route.verb != RouteMethod::Get) {
        for headers in refused {
            let mut request = request(route.verb, &fill(route.path, "01890a5d-ac96-774b-bcce-b302099a8057"));
            request = request.insert_header(("host", "localhost"));
            for header in headers {
                request = request.insert_header(*header);
            }
            let reply = app.ask(request).await;
            assert_eq!(
                (reply.status, reply.json()["code"].as_str()),
                (StatusCode::FORBIDDEN, Some("cross_site"))
            );
        }
    }
    let ours: [&[(&str, &str)]; 4] = [
        &[],
        &[("sec-fetch-site", "same-origin")],
        &[("sec-fetch-site", "none")],
        &[("host", "127.0.0.1:7420"), ("origin", "http://127.0.0.1:7420")],
    ];
    for headers in ours {
        let mut request = TestRequest::post().uri("/api/v1/queues/default/pause");
        for header in headers {
            request = request.insert_header(*header);
        }
        assert_eq!(app.ask(request).await.status, StatusCode::OK, "{headers:?}");
    }
}

#[actix_rt::test]
async fn unknown_host_name_is_refused_on_every_route() {
    let options = Options { hosts: vec!["jobs.example.org".to_owned()], ..Options::default() };
    let app = app(Fake::busy(), options).await;
    for route in ROUTES {
        let uri = fill(route.path, "01890a5d-ac96-774b-bcce-b302099a8057");
        let reply =
            app.ask(request(route.verb, &uri).insert_header(("host", "rebound.evil.example:7420"))).await;
        assert_eq!(reply.status, StatusCode::MISDIRECTED_REQUEST, "{uri}");
    }
    let known = TestRequest::get().uri("/healthz").insert_header(("host", "jobs.example.org"));
    assert_eq!(app.ask(known).await.status, StatusCode::OK);
}

#[actix_rt::test]
async fn unknown_url_returns_json_for_the_api_and_html_for_browsers() {
    let app = app(Fake::busy(), Options::default()).await;
    let reply = app.get("/api/v1/nothing").await;
    assert_eq!(
        (reply.status, reply.header("content-type")),
        (StatusCode::NOT_FOUND, "application/problem+json")
    );
    let reply = app.page("/nothing").await;
    assert_eq!(reply.status, StatusCode::NOT_FOUND);
    assert!(reply.text.contains("<h1>Not found</h1>"));
    let reply = app.page("/jobs/01890a5d-ac96-774b-bcce-b302099a8057").await;
    assert_eq!(reply.status, StatusCode::NOT_FOUND);
    assert_eq!(app.page("/jobs/x").await.status, StatusCode::BAD_REQUEST);
    assert_eq!(app.page("/jobs?state=asleep").await.status, StatusCode::UNPROCESSABLE_ENTITY);
}
