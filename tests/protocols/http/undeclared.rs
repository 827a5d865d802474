//! Tests requests with a query parameter or a body that their route does not have.

use serde_json::{Value, json};
use windlass_core::access::Need;
use windlass_dashboard::{Gate, ROUTES, RouteMethod};

use crate::http::support::ApiServer;

#[test]
fn every_route_refuses_an_unknown_parameter_or_body() {
    let api = ApiServer::open();
    let document = api.get("/api/v1/openapi.json");
    let mut checked = 0;
    for route in ROUTES.iter().filter(|route| route.path.starts_with("/api/v1")) {
        let path = route.path.replace("{id}", "01890a5d-ac96-774b-bcce-b302099a8057");
        let (method, path) =
            (route.verb.name(), path.replace("{failure}", "0123456789abcdef").replace(['{', '}'], ""));
        let operation = &document["paths"][route.path][method.to_lowercase()];
        let refused = |path: &str, body: Value, word: &str| {
            let answer = api.ask(method, path, &body);
            assert!(answer.status == 400 && answer.body.contains(word), "{method} {path}: {}", answer.body);
        };
        let may_have_any_body = route.verb == RouteMethod::Get || route.gate == Gate::Needs(Need::Work);
        if !may_have_any_body && !operation["requestBody"].is_object() {
            refused(&path, json!({"dry_run": true}), "takes no body");
        }
        refused(&format!("{path}?no_such=true"), Value::Null, "no_such");
        checked += 1;
    }
    assert!(checked > 100, "{checked}");
}

#[test]
fn option_in_the_wrong_place_deletes_nothing_and_the_error_names_the_right_one() {
    let api = ApiServer::open();
    let dead = api.failed("q", "mail", "no", "dead");
    for (method, path, body, advice) in [
        ("POST", "/api/v1/queues/q/dead/delete", json!({"kind": "other"}), "parameters are kind"),
        ("DELETE", "/api/v1/queues/q", json!({"if_empty": true}), "if_empty, running"),
        ("POST", "/api/v1/queues/q/purge?all=false", json!({"all": true}), "in its body"),
    ] {
        let answer = api.ask(method, path, &body);
        assert!(answer.status == 400 && answer.body.contains(advice), "{path}: {}", answer.body);
    }
    assert_eq!(api.job(&dead)["state"], "dead");
}

#[test]
fn empty_bodies_and_cache_busters_are_accepted() {
    let api = ApiServer::open();
    assert_eq!(api.ask("POST", "/api/v1/jobs?_source=cron", &json!({"kind": "k"})).status, 201);
    assert_eq!(api.ask("POST", "/api/v1/queues/default/dead/delete?_=17&kind=k", &Value::Null).status, 200);
    for body in [json!({}), json!(""), Value::Null] {
        assert_eq!(api.ask("POST", "/api/v1/queues/default/pause?_=17", &body).status, 200, "{body}");
    }
}

#[test]
fn only_remarks_in_a_body_are_ignored() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    for (path, body, status) in [
        ("queues/default/pause".to_owned(), json!({"reason": "deployment"}), 200),
        ("jobs?queue=mail&delay_ms=3600000".to_owned(), json!({"kind": "k"}), 400),
        ("queues/default/resume?source=cron".to_owned(), json!({}), 400),
        ("queues/default/pause".to_owned(), json!({"reason": "deployment", "kinds": ["k"]}), 400),
        ("queues/default/dead/delete".to_owned(), json!({"older_than": "1d"}), 400),
        (format!("jobs/{id}/cancel"), json!({"reason": "duplicate"}), 200),
    ] {
        assert_eq!(api.ask("POST", &format!("/api/v1/{path}"), &body).status, status, "{path} {body}");
    }
}
