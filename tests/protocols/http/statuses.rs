//! Tests that the OpenAPI document lists the errors that depend on earlier requests. The randomly generated
//! contract tests rarely trigger these errors.

use serde_json::json;

use crate::http::support::ApiServer;

#[test]
fn openapi_document_lists_the_errors_that_depend_on_server_state() {
    let api = ApiServer::open();
    let document = api.get("/api/v1/openapi.json");
    let unique = json!({"kind": "k", "unique": {"key": "a", "on_conflict": "refuse"}});
    api.enqueue(unique.clone());
    let schedule = json!({"name": "s", "every_ms": 3_600_000, "publish": "a", "exchange": "missing"});
    for (method, route, body, status) in [
        ("POST", "/api/v1/jobs", unique.clone(), 409),
        ("POST", "/api/v1/jobs/batch", json!([unique]), 409),
        ("POST", "/api/v1/schedules", schedule.clone(), 404),
        ("PUT", "/api/v1/schedules/{name}", schedule, 404),
    ] {
        let answer = api.ask(method, &route.replace("{name}", "s"), &body);
        assert_eq!(answer.status, status, "{method} {route}: {}", answer.body);
        let responses = &document["paths"][route][method.to_lowercase()]["responses"];
        assert!(responses[status.to_string()].is_object(), "{method} {route} lacks {status}");
    }
}
