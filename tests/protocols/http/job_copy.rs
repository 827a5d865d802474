//! Tests running a job again with changes.

use serde_json::{Value, json};
use windlass_tests::http::send;

use crate::http::support::ApiServer;

fn copy(api: &ApiServer, id: &str, body: Value) -> (u16, String) {
    let answer = api.post(&format!("/api/v1/jobs/{id}/copy"), body);
    (answer.status, answer.json()["id"].as_str().unwrap_or(&answer.body).to_owned())
}

#[test]
fn copy_keeps_a_large_binary_payload_and_a_repeated_request_makes_no_second_job() {
    let api = ApiServer::with(&[]);
    api.ask("PUT", "/api/v1/subscriptions/images", &json!({"topics": ["photo"]}));
    let bytes: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    let published =
        send(api.server.http, "POST", "/api/v1/publish/photo", &[("Content-Type", "image/png")], &bytes);
    let id = published.expect("the server answers").json()["id"].as_str().expect("an id").to_owned();
    let original = api.job(&id);
    let request = json!({"changes": {"queue": "slow", "priority": 3}, "delete": true});
    let (status, made) = copy(&api, &id, request.clone());
    assert_eq!(status, 201, "{made}");
    assert_eq!(copy(&api, &id, request), (200, made.clone()));
    let job = api.job(&made);
    assert_eq!((&job["queue"], &job["priority"]), (&json!("slow"), &json!(3)));
    assert!(job["payload"] == original["payload"] && job["payload"].to_string().len() > 1 << 20);
    assert_eq!(api.get("/api/v1/jobs/summary")["counts"], json!({"ready": 1}));
}

#[test]
fn refused_copy_leaves_the_original() {
    let api = ApiServer::with(&[]);
    let id = api.failed("mail", "send", "KeyError: 'to'", "dead");
    api.ask("PUT", "/api/v1/queues/full/length", &json!({"max_length": 0}));
    for (changes, expected) in
        [(json!({"prority": 1}), 422), (json!({"id": id}), 422), (json!({"queue": "full"}), 429)]
    {
        let (status, text) = copy(&api, &id, json!({"changes": changes, "delete": true}));
        assert_eq!(status, expected, "{changes}: {text}");
    }
    assert_eq!(api.get("/api/v1/jobs/summary")["counts"], json!({"dead": 1}));
}

#[test]
fn original_is_kept_if_an_equal_copy_has_been_removed() {
    let api = ApiServer::with(&[]);
    for (queue, method, removal) in
        [("a", "DELETE", "jobs/ID"), ("b", "POST", "jobs/ID/cancel"), ("c", "POST", "queues/c/purge")]
    {
        let id = api.failed(queue, "send", "KeyError: 'to'", "dead");
        let (_, made) = copy(&api, &id, json!({}));
        assert_eq!(
            api.ask(method, &format!("/api/v1/{}", removal.replace("ID", &made)), &Value::Null).status,
            200
        );
        let (status, text) = copy(&api, &id, json!({"delete": true}));
        assert_eq!(status, 409, "{removal}: {text}");
        assert_eq!(api.job(&id)["state"], "dead");
    }
}

#[test]
fn derived_group_follows_a_new_payload_and_an_explicit_group_stays() {
    let api = ApiServer::with(&[]);
    api.ask("PUT", "/api/v1/queues/default/group-by", &json!({"path": "shop"}));
    for (group, expected) in [(Value::Null, "globex"), (json!("gold"), "gold")] {
        let id = api.enqueue(json!({"kind": "k", "payload": {"shop": "acme"}, "group": group}));
        let (_, made) = copy(&api, &id, json!({"changes": {"payload": {"shop": "globex"}}}));
        assert_eq!(
            api.get(&format!("/api/v1/jobs?filter=group:{expected}+id:{made}"))["jobs"][0]["id"],
            made
        );
    }
}

#[test]
fn copy_of_a_firing_keeps_its_schedule_and_planned_time() {
    let api = ApiServer::open();
    api.post("/api/v1/schedules", json!({"name": "report", "cron": "0 3 1 1 *", "kind": "k"}));
    let fired =
        api.post("/api/v1/schedules/report/trigger", json!({"nominal": "2026-01-01T03:00:00Z"})).json();
    for changes in [json!({}), json!({"changes": {"headers": {"reason": "again"}}})] {
        let (_, id) = copy(&api, fired["id"].as_str().unwrap(), changes);
        let headers = api.job(&id)["headers"].to_string();
        assert!(headers.contains("1767236400000") && headers.contains("report"), "{headers}");
    }
}
