//! Tests requests with a query parameter or a body that their route does not have.

use serde_json::{Value, json};
use windlass_core::access::Need;
use windlass_dashboard::{Gate, ROUTES, RouteMethod};

use crate::http::support::Site;

#[test]
fn every_route_that_changes_something_refuses_an_unknown_parameter_or_body() {
    let site = Site::open();
    let document = site.get("/api/v1/openapi.json");
    let changes =
        ROUTES.iter().filter(|route| route.verb != RouteMethod::Get && route.path.starts_with("/api/v1"));
    let mut checked = 0;
    for route in changes.filter(|route| route.gate != Gate::Needs(Need::Work)) {
        let (method, path) = (route.verb.name(), route.path.replace(['{', '}'], ""));
        let has_body = document["paths"][route.path][method.to_lowercase()]["requestBody"].is_object();
        let refused = |path: &str, body: Value, word: &str| {
            let answer = site.ask(method, path, &body);
            assert!(answer.status == 400 && answer.body.contains(word), "{method} {path}: {}", answer.body);
        };
        if !has_body {
            refused(&path, json!({"dry_run": true}), "takes no body");
        }
        let may_add = has_body && route.verb == RouteMethod::Post && !path.ends_with("update");
        if !may_add || matches!(route.gate, Gate::Needs(Need::Steer | Need::Manage)) {
            refused(&format!("{path}?dry_run=true"), json!({}), "dry_run");
            checked += 1;
        }
    }
    assert!(checked > 40, "{checked}");
}

#[test]
fn option_in_the_wrong_place_deletes_nothing_and_the_error_names_the_right_one() {
    let site = Site::open();
    let dead = site.failed("q", "mail", "no", "dead");
    for (method, path, body, advice) in [
        ("POST", "/api/v1/queues/q/dead/delete", json!({"kind": "other"}), "parameters are kind"),
        ("DELETE", "/api/v1/queues/q", json!({"if_empty": true}), "if_empty, running"),
        ("POST", "/api/v1/queues/q/purge?all=false", json!({"all": true}), "in its body"),
    ] {
        let answer = site.ask(method, path, &body);
        assert!(answer.status == 400 && answer.body.contains(advice), "{path}: {}", answer.body);
    }
    assert_eq!(site.job(&dead)["state"], "dead");
}

#[test]
fn empty_bodies_cache_busters_and_parameters_of_an_enqueue_are_accepted() {
    let site = Site::open();
    assert_eq!(site.ask("POST", "/api/v1/jobs?source=cron", &json!({"kind": "k"})).status, 201);
    assert_eq!(site.ask("POST", "/api/v1/queues/default/dead/delete?_=17&kind=k", &Value::Null).status, 200);
    for body in [json!({}), json!(""), Value::Null] {
        assert_eq!(site.ask("POST", "/api/v1/queues/default/pause?_=17", &body).status, 200, "{body}");
    }
}

#[test]
fn values_that_do_not_narrow_a_request_are_ignored() {
    let site = Site::open();
    let id = site.enqueue(json!({"kind": "k"}));
    for (path, body, status) in [
        ("queues/default/pause".to_owned(), json!({"reason": "deployment", "ticket": 7}), 200),
        ("queues/default/resume?source=cron".to_owned(), json!({}), 200),
        ("queues/default/pause".to_owned(), json!({"reason": "deployment", "kinds": ["k"]}), 400),
        ("queues/default/dead/delete".to_owned(), json!({"older_than": "1d"}), 400),
        (format!("jobs/{id}/cancel"), json!({"reason": "duplicate"}), 200),
    ] {
        assert_eq!(site.ask("POST", &format!("/api/v1/{path}"), &body).status, status, "{path} {body}");
    }
}
