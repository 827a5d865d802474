//! Tests several namespaces on one node: routing, links, authentication, probes, metrics and their own
//! routes.

use actix_http::Request;
use actix_web::Error;
use actix_web::body::BoxBody;
use actix_web::dev::{Service, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::test::TestRequest;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_dashboard::{Gateway, Options, ROUTES, RouteMethod};

use crate::fake::Fake;
use crate::guard::{fill, request};
use crate::made::HOSTILE;
use crate::tenants::{cluster_token, mount_closed, mount_open, name, token_of};
use crate::{DashboardApp, Reply, app, app_of};

/// Returns a gateway without authentication, and its namespaces `default` and `shop`.
fn open(shop: Fake) -> (Gateway, Fake, Fake) {
    let gateway = Gateway::alone(Options::default());
    let (default, shop) =
        (mount_open(&gateway, "default", Fake::empty()), mount_open(&gateway, "shop", shop));
    (gateway, default, shop)
}

/// Returns a gateway that requires authentication, with the namespaces `default`, `shop` and `staging`.
fn closed() -> Gateway {
    let gateway = Gateway::alone(Options::default());
    for namespace in ["default", "shop", "staging"] {
        mount_closed(&gateway, namespace);
    }
    gateway
}

fn jobs(fake: &Fake) -> usize {
    fake.data.lock().expect("the lock is not poisoned").jobs.len()
}

fn first_job(fake: &Fake) -> String {
    fake.data.lock().expect("the lock is not poisoned").jobs.keys().next().expect("a job").to_string()
}

fn bearer(request: TestRequest, token: &str) -> TestRequest {
    request.insert_header(("authorization", format!("Bearer {token}")))
}

fn get(uri: &str) -> TestRequest {
    TestRequest::get().uri(uri)
}

fn enqueue(base: &str) -> TestRequest {
    TestRequest::post().uri(&format!("{base}/api/v1/jobs")).set_payload(r#"{"kind":"k"}"#)
}

/// Signs in, and returns the `Set-Cookie` header.
async fn sign_in<S>(app: &DashboardApp<S>, base: &str, token: &str) -> String
where
    S: Service<Request, Response = ServiceResponse<BoxBody>, Error = Error>,
{
    let reply = app.form(&format!("{base}/login"), &[("token", token), ("back", "/queues")]).await;
    assert_eq!((reply.status, reply.header("location")), (StatusCode::SEE_OTHER, &*format!("{base}/queues")));
    reply.header("set-cookie").to_owned()
}

/// Adds the cookies that these `Set-Cookie` headers have set, as a browser does.
fn browser(request: TestRequest, cookies: &[&str]) -> TestRequest {
    let pairs: Vec<&str> = cookies.iter().filter_map(|cookie| cookie.split(';').next()).collect();
    request.insert_header(("cookie", pairs.join("; "))).insert_header(("accept", "text/html"))
}

fn code(reply: &Reply) -> (u16, String) {
    (reply.status.as_u16(), reply.json()["code"].as_str().unwrap_or_default().to_owned())
}

#[actix_rt::test]
async fn request_acts_in_the_namespace_of_its_path_or_else_of_its_token() {
    let (gateway, default, shop) = open(Fake::empty());
    let app = app_of(&gateway).await;
    let reply = app.ask(enqueue("/n/shop")).await;
    assert_eq!(reply.header("location"), format!("/n/shop/api/v1/jobs/{}", first_job(&shop)));
    assert_eq!((jobs(&default), jobs(&shop)), (0, 1));
    app.ask(bearer(enqueue(""), &token_of("shop"))).await;
    assert_eq!((jobs(&default), jobs(&shop)), (0, 2));
    app.ask(enqueue("")).await;
    app.ask(enqueue("/n/default")).await;
    assert_eq!((jobs(&default), jobs(&shop)), (2, 2));

    let reply = app.ask(bearer(enqueue("/n/default"), &token_of("shop"))).await;
    assert_eq!(reply.status, StatusCode::UNAUTHORIZED);
    assert!(reply.text.contains("is for namespace shop"), "{}", reply.text);
    assert_eq!((jobs(&default), jobs(&shop)), (2, 2));
}

#[actix_rt::test]
async fn unknown_namespace_never_falls_back_to_default() {
    let (gateway, default, shop) = open(Fake::empty());
    let app = app_of(&gateway).await;
    let mut requests: Vec<_> = ["/n/Shop", "/n/", "/n/..", "/n/%FF", "/n/shop%20"].map(enqueue).into();
    requests.extend([bearer(enqueue(""), &token_of("gone")), get("/n/gone/readyz"), get("/n/gone/")]);
    gateway.unmount(&name("shop"));
    requests.push(enqueue("/n/shop"));
    for request in requests {
        let reply = app.ask(request).await;
        assert_eq!(code(&reply), (404, "unknown_namespace".to_owned()), "{}", reply.text);
        assert!(!reply.header("content-security-policy").is_empty());
    }
    assert_eq!((jobs(&default), jobs(&shop)), (0, 0));
}

#[actix_rt::test]
async fn every_route_answers_below_the_base_path_as_it_does_in_default() {
    let (fake, shop) = (Fake::busy(), Fake::busy());
    let ids = (first_job(&fake), first_job(&shop));
    let (alone, several) = (app(fake, Options::default()).await, app_of(&open(shop).0).await);
    for route in ROUTES {
        let query = if route.path == "/live" { "?page=%2F" } else { "" };
        let uri = |base: &str, id: &str| format!("{base}{}{query}", fill(route.path, id));
        let (expected, _) = alone.head(request(route.verb, &uri("", &ids.0))).await;
        let (status, _) = several.head(request(route.verb, &uri("/n/shop", &ids.1))).await;
        assert_eq!(status, expected, "{} {}", route.verb.name(), route.path);
    }
}

#[actix_rt::test]
async fn links_and_redirects_stay_in_the_namespace() {
    let (gateway, _, shop) = open(Fake::busy());
    let (app, id) = (app_of(&gateway).await, first_job(&shop));
    let elsewhere = [
        "/",
        "/failures",
        "/queues",
        "/jobs",
        "/workflows",
        "/workers",
        "/schedules",
        "/budgets",
        "/exchanges",
        "/streams",
        "/cluster",
        "/docs/api",
    ];
    let mut checked = 0;
    for route in ROUTES.iter().filter(|route| route.verb == RouteMethod::Get && route.path != "/live") {
        let reply = app.page(&format!("/n/shop{}", fill(route.path, &id))).await;
        if !reply.header("content-type").starts_with("text/html") || route.path == "/namespaces" {
            continue;
        }
        let (before, switcher) = reply.text.split_once("<ul id=\"switcher\"").expect("a switcher");
        let (switcher, after) = switcher.split_once("</ul>").expect("the list ends");
        let to_default = |path: &&str| switcher.contains(&format!("href=\"{path}\""));
        assert!(elsewhere.iter().chain(&["/audit", "/tokens"]).any(to_default), "{switcher}");
        let page = format!("{before}{after}");
        for attribute in ["href=\"/", "action=\"/", "src=\"/"] {
            for link in page.split(attribute).skip(1).filter_map(|rest| rest.split('"').next()) {
                assert!(link.starts_with("n/shop/") || link == "namespaces", "/{link} on {}", route.path);
                checked += 1;
            }
        }
    }
    assert!(checked > 300, "only {checked} links were found");

    let fields = [("do", "queue:pause"), ("queue", "default"), ("back", "/queues")];
    assert_eq!(app.form("/n/shop/do", &fields).await.header("location"), "/n/shop/queues");
    let job = app.page(&format!("/n/shop/jobs/{id}")).await.text;
    assert!(job.contains("--namespace shop"), "{job}");
    assert_eq!(app.get("/n/shop/api/v1/openapi.json").await.json()["servers"][0]["url"], "/n/shop");
}

#[actix_rt::test]
async fn pages_do_not_mention_namespaces_while_there_is_only_default() {
    let app = app(Fake::empty(), Options::default()).await;
    for page in ["/", "/queues", "/workers", "/cluster"] {
        let text = app.page(page).await.text.to_lowercase();
        assert!(!text.contains("namespace") && !text.contains("/n/"), "{page}: {text}");
    }
}

#[actix_rt::test]
async fn foreign_and_missing_namespaces_give_the_same_answer() {
    let app = app_of(&closed()).await;
    for token in [token_of("default"), token_of("shop"), "wrong".to_owned()] {
        let ask = async |namespace: &str| {
            let reply = app.ask(bearer(get(&format!("/n/{namespace}/api/v1/queues")), &token)).await;
            (reply.status, reply.text.replace(namespace, "NAME"))
        };
        let (foreign, missing) = tokio::join!(ask("staging"), ask("absent"));
        assert_eq!(foreign.0, StatusCode::UNAUTHORIZED);
        assert_eq!(foreign, missing);
    }
    for namespace in ["staging", "absent"] {
        let reply = app.page(&format!("/n/{namespace}/jobs")).await;
        assert_eq!(reply.header("location"), format!("/n/{namespace}/login?back=%2Fjobs"));
    }
    let reply = app.ask(bearer(get("/n/absent/api/v1/queues"), &cluster_token())).await;
    assert_eq!(code(&reply), (404, "unknown_namespace".to_owned()));
}

#[actix_rt::test]
async fn session_is_valid_only_where_its_token_is() {
    let app = app_of(&closed()).await;
    let default = sign_in(&app, "", &token_of("default")).await;
    let shop = sign_in(&app, "/n/shop", &token_of("shop")).await;
    let cluster = sign_in(&app, "/n/shop", &cluster_token()).await;
    assert!(
        shop.starts_with("windlass_session.shop=") && cluster.starts_with("windlass_session="),
        "{shop} {cluster}"
    );
    for (cookie, expected) in [(&default, [200, 303, 303]), (&shop, [303, 200, 303]), (&cluster, [200; 3])] {
        for (uri, status) in ["/", "/n/shop/", "/n/staging/"].into_iter().zip(expected) {
            assert_eq!(app.ask(browser(get(uri), &[cookie.as_str()])).await.status, status, "{uri} {cookie}");
        }
    }
    let renamed = shop.replacen(".shop=", "=", 1);
    assert_eq!(app.ask(browser(get("/"), &[&renamed])).await.status, StatusCode::SEE_OTHER);
    let own = app.ask(browser(get("/n/shop/queues"), &[&shop, &default])).await.text;
    assert!(own.contains("id=\"namespace\"") && !own.contains("staging"), "{own}");
    let all = app.ask(browser(get("/n/shop/queues"), &[&cluster])).await.text;
    assert!(all.contains("href=\"/n/staging/queues\""), "{all}");

    app.ask(browser(TestRequest::post().uri("/n/shop/logout"), &[&shop, &default])).await;
    assert_eq!(app.ask(browser(get("/n/shop/"), &[&shop])).await.status, StatusCode::SEE_OTHER);
    assert_eq!(app.ask(browser(get("/"), &[&default])).await.status, StatusCode::SEE_OTHER);
}

#[actix_rt::test]
async fn sign_in_with_the_token_of_a_namespace_continues_in_that_namespace() {
    let reply = app_of(&closed()).await.form("/login", &[("token", &token_of("shop"))]).await;
    assert_eq!((reply.status, reply.header("location")), (StatusCode::TEMPORARY_REDIRECT, "/n/shop/login"));
}

#[actix_rt::test]
async fn one_broken_namespace_fails_only_its_own_probe_and_metrics() {
    let (gateway, default, shop) = open(Fake::busy());
    let app = app_of(&gateway).await;
    let fail = |fake: &Fake| {
        fake.data.lock().unwrap().broken = Some(ApiError::new(ErrorCode::StoreFailed, "damaged"));
    };
    fail(&default);
    for (uri, status) in [("/readyz", 200), ("/n/shop/readyz", 200), ("/n/default/readyz", 503)] {
        assert_eq!(app.get(uri).await.status, status, "{uri}");
    }
    let metrics = app.get("/metrics/owned").await.text;
    for line in [
        "windlass_namespace_up{windlass_namespace=\"default\"} 0\n",
        "windlass_namespace_up{windlass_namespace=\"shop\"} 1\n",
        "windlass_jobs{windlass_namespace=\"shop\",queue=\"default\",state=\"ready\"} ",
    ] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
    fail(&shop);
    let reply = app.get("/readyz").await;
    assert_eq!((reply.status.as_u16(), &reply.json()["detail"]), (503, &"damaged".into()));
}

#[actix_rt::test]
async fn owned_metrics_need_a_cluster_token() {
    let app = app_of(&closed()).await;
    let metrics = app.ask(bearer(get("/metrics/owned"), &cluster_token())).await.text;
    assert_eq!(metrics.matches("# TYPE windlass_queues ").count(), 1);
    assert_eq!(metrics.matches("\nwindlass_queues{windlass_namespace=").count(), 3);
    for (uri, namespace) in [("/metrics/owned", "default"), ("/n/shop/metrics/owned", "shop")] {
        assert_eq!(app.ask(bearer(get(uri), &token_of(namespace))).await.status, StatusCode::FORBIDDEN);
    }
}

#[actix_rt::test]
async fn put_creates_a_namespace_or_changes_its_settings() {
    let app = app(Fake::empty(), Options::default()).await;
    let put = |name: &str, body: &'static str| {
        app.ask(TestRequest::put().uri(&format!("/api/v1/namespaces/{name}")).set_payload(body))
    };
    let created = put("new", "").await;
    assert_eq!((created.status.as_u16(), &created.json()["name"]), (201, &"new".into()));
    let changed = put("shop", r#"{"max_connections":7}"#).await;
    assert_eq!((changed.status.as_u16(), &changed.json()["max_connections"]), (200, &7.into()));
    let misspelt = put("shop", r#"{"max_conections":7}"#).await;
    assert!(
        misspelt.status.is_client_error() && misspelt.text.contains("max_connections"),
        "{}",
        misspelt.text
    );
    assert_eq!(code(&put("a%20b", "").await), (400, "malformed".to_owned()));
    assert_eq!(app.get("/api/v1/namespaces/shop").await.json()["owner"], "b");
    assert_eq!(code(&app.get("/api/v1/namespaces/new").await), (404, "not_found".to_owned()));
    for (query, status) in [("", 409), ("?force=true", 200), ("?forced=true", 400)] {
        let request = TestRequest::delete().uri(&format!("/api/v1/namespaces/shop{query}"));
        assert_eq!(app.ask(request).await.status, status, "{query}");
    }
}

#[actix_rt::test]
async fn namespaces_page_shows_owners_quotas_and_failures_in_both_languages() {
    let app = app_of(&open(Fake::empty()).0).await;
    let text = app.page("/namespaces").await.text;
    for part in ["href=\"/n/shop/\"", "pinned to b", "3 / 500", "Failed", "value=\"namespace:delete\""] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    assert!(!text.contains(HOSTILE) && text.contains("onerror"), "{text}");
    assert!(app.page("/namespaces?lang=zh-CN").await.text.contains("固定到 b"));
    let fields = [("do", "namespace:delete"), ("name", "shop")];
    assert!(app.form("/do", &fields).await.text.contains("Delete the namespace shop"));
}
