//! Checks every route against an explicit permission table, for each role and for missing or invalid tokens.

use actix_web::http::{StatusCode, header};
use actix_web::test::TestRequest;
use windlass_core::access::Role;
use windlass_dashboard::{Options, ROUTES};

use crate::app;
use crate::fake::Fake;
use crate::guard::{fill, request};

/// The roles that may use each route, by their initials: producer, worker, viewer, operator, admin. `*` means
/// any client, with or without a token.
const TABLE: &str = "
GET    /healthz                              *
GET    /readyz                               *
GET    /metrics/node                         *
GET    /assets/{version}/{file:.+}           *
GET    /login                                *
POST   /login                                *
POST   /logout                               *
GET    /docs/api                             pwvoa
GET    /api/health/checks/{check}            pwvoa
GET    /api/healthchecks/node                pwvoa
GET    /api/aliveness-test/{vhost}           pwvoa
GET    /api/overview                         voa
GET    /api/vhosts                           voa
GET    /api/bindings/{vhost}                 voa
GET    /api/vhosts/{vhost}                   voa
PUT    /api/vhosts/{vhost}                   pwvoa
GET    /api/vhosts/{vhost}/connections       voa
GET    /api/nodes                            voa
GET    /api/exchanges                        voa
GET    /api/exchanges/{vhost}                voa
GET    /api/channels                         voa
GET    /api/nodes/{rabbit_node}              voa
GET    /api/exchanges/{vhost}/{exchange}     voa
GET    /api/bindings                         voa
GET    /api/connections                      voa
GET    /api/consumers                        voa
GET    /api/consumers/{vhost}                voa
GET    /api/whoami                           pwvoa
GET    /api/queues                           voa
GET    /api/queues/{vhost}                   voa
GET    /api/queues/{vhost}/{queue}           voa
GET    /api/v1/openapi.json                  pwvoa
GET    /live                                 pwvoa
GET    /jobs/{id}                            pwvoa
GET    /api/v1/jobs/{id}                     pwvoa
GET    /api/v1/jobs/{id}/wait                pwvoa
GET    /                                     voa
GET    /queues                               voa
GET    /queues/{queue}                       voa
GET    /exchanges                            voa
GET    /jobs                                 voa
GET    /bulk                                 voa
GET    /bulk/{bulk}                          voa
GET    /workers                              voa
GET    /cluster                              voa
GET    /schedules                            voa
GET    /schedules/{name}                     voa
GET    /schedules/{name}/firings             voa
GET    /metrics                              voa
GET    /metrics/owned                        voa
GET    /namespaces                           voa
GET    /api/v1/namespaces                    voa
GET    /api/v1/namespaces/{namespace}        voa
GET    /api/v1/jobs                          voa
GET    /api/v1/bulk                          voa
GET    /api/v1/bulk/{bulk}                   voa
GET    /api/v1/queues                        voa
GET    /api/v1/queues/{queue}/retention      voa
GET    /api/v1/queues/{queue}/events         voa
GET    /api/v1/queues/{queue}/groups         voa
GET    /api/v1/queues/{queue}/limits         voa
GET    /api/v1/queues/{queue}/settings       voa
GET    /api/v1/queue-defaults                voa
GET    /api/v1/usage                         voa
GET    /api/v1/queues/{queue}/length         voa
GET    /api/v1/exchanges                     voa
GET    /api/v1/route                         voa
GET    /api/v1/workers                       voa
GET    /api/v1/overview                      voa
GET    /api/v1/outboxes                      voa
GET    /api/v1/outboxes/databases            pwoa
GET    /api/v1/cluster                       voa
GET    /api/v1/schedules                     voa
GET    /api/v1/schedules/{name}              voa
GET    /api/v1/schedules/{name}/firings      voa
GET    /api/v1/alerts/status                 voa
POST   /api/v1/alerts/silence                oa
POST   /api/v1/alerts/test                   oa
POST   /api/v1/clock/accept                  a
GET    /api/v1/store                         oa
POST   /api/v1/store/rewrite                 a
GET    /budgets                              voa
GET    /budgets/{budget}                     voa
GET    /api/v1/budgets                       voa
GET    /api/v1/budgets/{budget}              voa
PUT    /api/v1/budgets/{budget}              oa
DELETE /api/v1/budgets/{budget}              oa
POST   /api/v1/budgets/{budget}/declarations woa
POST   /api/v1/jobs/{id}/draws               wa
PUT    /api/v1/jobs/{id}/draws/{draw}        wa
GET    /erasures                             oa
POST   /erasures                             oa
GET    /api/v1/erasures                      oa
POST   /api/v1/erasures                      oa
POST   /api/v1/erasures/count                oa
GET    /api/v1/erasures/{erasure}            oa
PUT    /api/v1/queues/{queue}/alerts         oa
POST   /api/v1/queues/{queue}/declarations   woa
GET    /api/v1/schedules/{name}/runs         voa
GET    /api/v1/schedule-runs                 voa
GET    /failures                             voa
GET    /failures/{failure}                   voa
GET    /api/v1/failures                      voa
GET    /api/v1/failures/{failure}            voa
GET    /api/v1/jobs/summary                  voa
GET    /api/v1/series                        voa
GET    /api/v1/alerts                        voa
GET    /api/v1/connections                   voa
GET    /api/v1/queues/{queue}                voa
GET    /workflows                            voa
POST   /api/v1/publish                       pwoa
GET    /streams                              voa
GET    /streams/{stream}                     voa
GET    /api/v1/streams                       voa
GET    /api/v1/streams/{stream}              wvoa
PUT    /api/v1/streams/{stream}              pwoa
DELETE /api/v1/streams/{stream}              oa
GET    /api/v1/streams/{stream}/messages     wvoa
PUT    /api/v1/streams/{stream}/consumers/{name} woa
DELETE /api/v1/streams/{stream}/consumers/{name} woa
GET    /workflows/{workflow}                 pwvoa
GET    /api/v1/workflows                     voa
POST   /api/v1/workflows                     pwoa
GET    /api/v1/workflows/{workflow}          pwvoa
DELETE /api/v1/workflows/{workflow}          oa
GET    /api/v1/workflows/{workflow}/size     pwvoa
GET    /api/v1/workflows/{workflow}/wait     pwvoa
POST   /api/v1/workflows/{workflow}/cancel   oa
POST   /api/v1/workflows/{workflow}/retry    oa
GET    /api/v1/workflows/{workflow}/nodes/{node}/results pwvoa
POST   /api/v1/workflows/{workflow}/nodes/{node}/jobs pwoa
POST   /api/v1/workflows/{workflow}/nodes/{node}/close pwoa
PUT    /api/v1/workflows/{workflow}/nodes/{node}/jobs/{offset} pwoa
POST   /api/v1/workflows/{workflow}/nodes/{node}/signals/{name} pwoa
POST   /api/v1/workflows/{workflow}/terminate oa
GET    /api/v1/workflow-counts               voa
POST   /api/v1/jobs/{id}/terminate           oa
POST   /api/v1/jobs/{id}/series/{name}       pwoa
POST   /api/v1/jobs/{id}/wake-on-cancel      wa
POST   /api/v1/jobs/{id}/children/{name}/cancel wa
POST   /api/v1/jobs/signal                   pwoa
DELETE /api/v1/jobs/{id}/steps/{name}        oa
DELETE /api/v1/jobs/{id}/signals/{name}      oa
GET    /api/v1/jobs/{id}/steps               pwvoa
PUT    /api/v1/jobs/{id}/steps/{name}        wa
POST   /api/v1/jobs/{id}/steps/{name}/wait   wa
POST   /api/v1/jobs/{id}/signals/{name}      pwoa
POST   /api/v1/annotations                   pwoa
GET    /jobs/{id}/copy                       oa
POST   /jobs/{id}/copy                       oa
POST   /api/v1/jobs/{id}/copy                oa
GET    /enqueue                              pwoa
POST   /enqueue                              pwoa
POST   /api/v1/jobs                          pwoa
POST   /api/v1/jobs/batch                    pwoa
POST   /api/v1/events                        pwoa
POST   /api/v1/publish/{key}                 pwoa
POST   /api/v1/messages/{key}                pwoa
PUT    /api/v1/subscriptions/{queue}         pwoa
POST   /api/v1/subscriptions/{queue}/topics  pwoa
PUT    /api/v1/exchanges/{exchange}          pwoa
POST   /api/v1/exchanges/{exchange}/bindings pwoa
DELETE /api/v1/exchanges/{exchange}/bindings woa
POST   /api/v1/fetch                         wa
POST   /api/v1/heartbeat                     wa
POST   /api/v1/reports                       wa
POST   /api/v1/output                        wa
POST   /api/v1/jobs/{id}/output              wa
GET    /api/v1/jobs/{id}/output              pwvoa
POST   /api/v1/jobs/follow                   pwvoa
POST   /api/v1/jobs/{id}/ack                 wa
POST   /api/v1/jobs/{id}/fail                wa
POST   /api/v1/jobs/{id}/snooze              wa
POST   /api/v1/jobs/{id}/release             wa
POST   /api/v1/jobs/{id}/heartbeat           wa
POST   /api/v1/jobs/{id}/progress            wa
DELETE /api/v1/workers/{worker}              wa
POST   /api/v1/jobs/{id}/waits               wa
POST   /api/v1/jobs/{id}/wake                wa
POST   /api/v1/step-failures/reset           oa
GET    /api/v1/time                          pwvoa
POST   /api/v1/workers/{worker}/lost         wa
POST   /api/v1/workers/{worker}/stopping     wa
POST   /api/v1/workers/{worker}/blocked      wa
PUT    /api/v1/workers/{worker}/limit        oa
GET    /api/v1/demand                        wvoa
POST   /do                                   oa
POST   /bulk                                 oa
GET    /queues/{queue}/limits                oa
POST   /queues/{queue}/limits                oa
GET    /schedules/new                        oa
POST   /schedules/new                        oa
GET    /audit                                oa
GET    /api/v1/audit                         oa
POST   /api/v1/jobs/{id}/cancel              pwoa
POST   /api/v1/jobs/{id}/update              pwoa
POST   /api/v1/jobs/find                     pwvoa
POST   /api/v1/jobs/wait                     pwvoa
GET    /jobs/{id}/edit                       oa
POST   /jobs/{id}/edit                       oa
POST   /api/v1/jobs/{id}/retry               oa
DELETE /api/v1/jobs/{id}                     oa
POST   /api/v1/bulk                          oa
POST   /api/v1/bulk/{bulk}/cancel            oa
POST   /api/v1/queues/{queue}/pause          oa
PUT    /api/v1/queues/{queue}/retention      oa
PUT    /api/v1/queues/{queue}/events         oa
PUT    /api/v1/queues/{queue}/groups         oa
PUT    /api/v1/queues/{queue}/kinds          oa
PUT    /api/v1/queues/{queue}/group-by       oa
PUT    /api/v1/queues/{queue}/limits         oa
PATCH  /api/v1/queues/{queue}/settings       oa
PATCH  /api/v1/queue-defaults                oa
PUT    /api/v1/queues/{queue}/length         oa
POST   /api/v1/queues/{queue}/purge          oa
DELETE /api/v1/exchanges/{exchange}          oa
POST   /api/v1/queues/{queue}/resume         oa
DELETE /api/v1/queues/{queue}                oa
POST   /api/v1/queues/{queue}/dead/retry     oa
POST   /api/v1/queues/{queue}/dead/delete    oa
POST   /api/v1/queues/{queue}/dead-letters/return oa
POST   /api/v1/nodes/{name}/drain            oa
GET    /api/v1/maintenance                   voa
PUT    /api/v1/maintenance/{name}            oa
DELETE /api/v1/maintenance/{name}            oa
POST   /api/v1/schedules                     oa
PUT    /api/v1/schedules/{name}              oa
DELETE /api/v1/schedules/{name}              oa
POST   /api/v1/schedules/{name}/pause        oa
POST   /api/v1/schedules/{name}/resume       oa
POST   /api/v1/schedules/{name}/trigger      oa
GET    /tokens                               a
POST   /tokens                               a
GET    /api/v1/tokens                        a
POST   /api/v1/tokens                        a
DELETE /api/v1/tokens/{token}                a
GET    /api/v1/cluster/tokens                a
POST   /api/v1/cluster/tokens                a
PUT    /api/v1/namespaces/{namespace}        a
DELETE /api/v1/namespaces/{namespace}        a
GET    /api/v1/backup                        a
";

fn table() -> Vec<(&'static str, &'static str, &'static str)> {
    let row = |line: &'static str| {
        let mut words = line.split_whitespace();
        Some((words.next()?, words.next()?, words.next()?))
    };
    TABLE.lines().filter_map(row).collect()
}

/// Returns a node that requires authentication. It has one token per role, and the token's text is the role's
/// name.
fn closed() -> Fake {
    let fake = Fake::busy();
    fake.data.lock().expect("the lock is not poisoned").tokens =
        Role::ALL.iter().map(|role| (role.name().to_owned(), *role)).collect();
    fake
}

#[actix_rt::test]
async fn permission_table_lists_every_route() {
    let mut served: Vec<(&str, &str)> = ROUTES.iter().map(|route| (route.verb.name(), route.path)).collect();
    let mut described: Vec<(&str, &str)> = table().into_iter().map(|(verb, path, _)| (verb, path)).collect();
    served.sort_unstable();
    described.sort_unstable();
    assert_eq!(served, described);
}

#[actix_rt::test]
#[ignore = "long"]
async fn every_route_enforces_the_permission_table() {
    let fake = closed();
    let id = fake.data.lock().unwrap().jobs.keys().next().unwrap().to_string();
    for route in ROUTES {
        let (_, _, who) =
            *table().iter().find(|row| (row.0, row.1) == (route.verb.name(), route.path)).unwrap();
        // `tests/protocols/access/hidden_data.rs` tries every route as `support`, with a real dispatcher.
        for role in Role::ALL.into_iter().filter(|role| *role != Role::Support) {
            // Use a fresh dashboard for each request, because a request may delete the job that the next one
            // needs.
            let app = app(closed(), Options::default()).await;
            let asked = request(route.verb, &fill(route.path, &id))
                .insert_header((header::AUTHORIZATION, format!("Bearer {role}")));
            let (status, _) = app.head(asked).await;
            let may = who == "*" || who.contains(&role.name()[..1]);
            let place = format!("{role} {} {}: {status}", route.verb.name(), route.path);
            // `POST /login` fails for every role, because this test submits no token in the form.
            let own = route.path == "/login" && route.verb == windlass_dashboard::RouteMethod::Post;
            assert_ne!(status, StatusCode::UNAUTHORIZED, "{place}");
            // `/live` also checks the rights for the requested page, and producers and workers may not see
            // the overview.
            let page = route.path == "/live" && matches!(role, Role::Producer | Role::Worker);
            assert_eq!(status == StatusCode::FORBIDDEN, !may || own || page, "{place}");
        }
    }
}

/// Covers a missing token, a wrong token, a wrong scheme, an unknown session, and a session whose token was
/// revoked.
#[actix_rt::test]
async fn protected_routes_require_a_valid_token() {
    let fake = closed();
    let id = fake.data.lock().unwrap().jobs.keys().next().unwrap().to_string();
    let before = fake.data.lock().unwrap().jobs.clone();
    let app = app(fake.clone(), Options::default()).await;
    let session = sign_in(&app, "admin").await;
    let cookie = |value: &str| ("cookie", format!("windlass_session={value}"));
    let works = TestRequest::get().uri("/api/v1/queues").insert_header(cookie(&session));
    assert_eq!(app.ask(works).await.status, StatusCode::OK);
    fake.data.lock().unwrap().tokens.remove("admin");
    let strangers: [Option<(&str, String)>; 3] = [None, Some(cookie("0")), Some(cookie(&session))];
    for route in ROUTES {
        let open = table().iter().any(|row| (row.0, row.1, row.2) == (route.verb.name(), route.path, "*"));
        for stranger in strangers.iter().flatten().map(Some).chain([None]) {
            let mut asked = request(route.verb, &fill(route.path, &id));
            if let Some((name, value)) = stranger {
                asked = asked.insert_header((*name, value.clone()));
            }
            let (status, headers) = app.head(asked).await;
            let place = format!("{stranger:?} {} {}: {status}", route.verb.name(), route.path);
            assert_eq!(status == StatusCode::UNAUTHORIZED, !open, "{place}");
            let is_rabbitmq = route.path.starts_with("/api/") && !route.path.starts_with("/api/v1/");
            let challenge =
                if is_rabbitmq { "Basic realm=\"RabbitMQ Management\"" } else { "Bearer realm=\"windlass\"" };
            assert!(open || headers.get("www-authenticate").is_some_and(|v| *v == challenge), "{place}");
            assert!(headers.contains_key("content-security-policy"), "{place}");
        }
    }
    for header in ["Bearer nobody", "Bearer ", "Basic dmlld2VyOg==", "viewer"] {
        let asked = TestRequest::get().uri("/api/v1/queues").insert_header((header::AUTHORIZATION, header));
        let reply = app.ask(asked).await;
        assert_eq!(
            (reply.status, &reply.json()["code"]),
            (StatusCode::UNAUTHORIZED, &"unauthenticated".into())
        );
    }
    assert_eq!(fake.data.lock().unwrap().jobs, before, "no job was changed");
}

async fn sign_in<S>(app: &crate::DashboardApp<S>, token: &str) -> String
where
    S: actix_web::dev::Service<
            actix_http::Request,
            Response = actix_web::dev::ServiceResponse<actix_web::body::BoxBody>,
            Error = actix_web::Error,
        >,
{
    let reply = app.form("/login", &[("token", token), ("back", "/queues")]).await;
    assert_eq!(
        (reply.status, reply.header("location")),
        (StatusCode::SEE_OTHER, "/queues"),
        "{}",
        reply.text
    );
    let cookie = reply.header("set-cookie").to_owned();
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Lax"), "{cookie}");
    cookie.split(['=', ';']).nth(1).expect("the cookie has a value").to_owned()
}

#[actix_rt::test]
async fn user_signs_in_views_pages_and_signs_out() {
    let fake = closed();
    let app = app(fake, Options { read_only: false, ..Options::default() }).await;
    let reply = app.page("/jobs?state=dead").await;
    assert_eq!(reply.status, StatusCode::SEE_OTHER);
    assert_eq!(reply.header("location"), "/login?back=%2Fjobs%3Fstate%3Ddead");
    let page = app.page("/login?back=%2Fjobs").await;
    assert!(page.text.contains("name=\"token\"") && page.text.contains("value=\"/jobs\""), "{}", page.text);
    assert!(!page.text.contains("href=\"/workers\""), "the navigation is hidden before signing in");
    let wrong = app.form("/login", &[("token", "nobody")]).await;
    assert!(wrong.status == StatusCode::FORBIDDEN && wrong.text.contains("role=\"alert\""));
    assert!(wrong.header("set-cookie").is_empty());

    let session = sign_in(&app, "viewer").await;
    let cookie = ("cookie", format!("windlass_session={session}"));
    let page = |uri: &str| {
        TestRequest::get().uri(uri).insert_header(("accept", "text/html")).insert_header(cookie.clone())
    };
    for uri in ["/", "/queues", "/queues/images", "/exchanges", "/jobs", "/workers", "/cluster", "/schedules"]
    {
        let reply = app.ask(page(uri)).await;
        assert_eq!(reply.status, StatusCode::OK, "{uri}");
        let forms = reply.text.matches("method=\"post\"").count();
        assert_eq!(forms, 1, "{uri} must offer a viewer no form except signing out");
        assert!(
            !reply.text.contains("href=\"/enqueue\"") && !reply.text.contains("href=\"/audit\""),
            "{uri}"
        );
    }
    let paused = TestRequest::post()
        .uri("/do")
        .insert_header(cookie.clone())
        .set_form([("do", "queue:pause"), ("queue", "default")]);
    assert_eq!(app.ask(paused).await.status, StatusCode::FORBIDDEN);
    let reply = app.ask(TestRequest::post().uri("/logout").insert_header(cookie.clone())).await;
    assert_eq!((reply.status, reply.header("location")), (StatusCode::SEE_OTHER, "/login"));
    assert_eq!(app.ask(page("/")).await.status, StatusCode::SEE_OTHER);

    let operator = ("cookie", format!("windlass_session={}", sign_in(&app, "operator").await));
    let audit =
        TestRequest::get().uri("/audit").insert_header(operator).insert_header(("accept", "text/html"));
    let reply = app.ask(audit).await;
    assert!(
        reply.text.contains("queue.pause") && reply.text.contains("queue &#60;mail&#62;"),
        "{}",
        reply.text
    );
}
