//! Tests the JSON of schedules.

use serde_json::json;

use crate::http::support::ApiServer;

#[test]
fn schedule_shows_its_job_options_as_keys_and_can_be_sent_back() {
    let api = ApiServer::open();
    let options = json!({"group": "acme", "needs": ["gpu"], "unique": {"key": "report"}});
    let mut body = options.clone();
    (body["kind"], body["cron"], body["content_type"]) = (json!("k"), json!("@daily"), json!("text/plain"));
    body["payload"] = json!("text");
    let mut shown = api.ask("PUT", "/api/v1/schedules/s", &body).json();
    let schema = &api.get("/api/v1/openapi.json")["components"]["schemas"]["Schedule"]["properties"];
    let keys = shown.as_object_mut().expect("an object");
    assert_eq!(keys.keys().find(|key| schema[key].is_null()), None, "the schema lacks a key");
    for history in ["paused", "last_fired", "last_job", "fired_total", "skipped_total", "next"] {
        keys.remove(history);
    }
    let again = api.post("/api/v1/schedules", shown.clone()).json();
    for (key, value) in options.as_object().expect("an object") {
        assert_eq!([&shown[key], &again[key]], [value; 2], "{key}");
    }
    assert_eq!(again["headers"], shown["headers"]);
}
