//! Tests running a job again with changes.

use serde_json::{Value, json};
use windlass_tests::http::send;

use crate::http::support::Site;

fn copy(site: &Site, id: &str, body: Value) -> (u16, String) {
    let answer = site.post(&format!("/api/v1/jobs/{id}/copy"), body);
    (answer.status, answer.json()["id"].as_str().unwrap_or(&answer.body).to_owned())
}

#[test]
fn copy_keeps_a_large_binary_payload_and_a_repeated_request_makes_no_second_job() {
    let site = Site::with(&[]);
    site.ask("PUT", "/api/v1/subscriptions/images", &json!({"topics": ["photo"]}));
    let bytes: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    let published =
        send(site.server.http, "POST", "/api/v1/publish/photo", &[("Content-Type", "image/png")], &bytes);
    let id = published.expect("the server answers").json()["id"].as_str().expect("an id").to_owned();
    let original = site.job(&id);
    let request = json!({"changes": {"queue": "slow", "priority": 3}, "delete": true});
    let (status, made) = copy(&site, &id, request.clone());
    assert_eq!(status, 201, "{made}");
    assert_eq!(copy(&site, &id, request), (200, made.clone()));
    let job = site.job(&made);
    assert_eq!((&job["queue"], &job["priority"]), (&json!("slow"), &json!(3)));
    assert!(job["payload"] == original["payload"] && job["payload"].to_string().len() > 1 << 20);
    assert_eq!(site.get("/api/v1/jobs/summary")["counts"], json!({"ready": 1}));
}

#[test]
fn refused_copy_leaves_the_original() {
    let site = Site::with(&[]);
    let id = site.failed("mail", "send", "KeyError: 'to'", "dead");
    site.ask("PUT", "/api/v1/queues/full/length", &json!({"max_length": 0}));
    for (changes, expected) in
        [(json!({"prority": 1}), 422), (json!({"id": id}), 422), (json!({"queue": "full"}), 429)]
    {
        let (status, text) = copy(&site, &id, json!({"changes": changes, "delete": true}));
        assert_eq!(status, expected, "{changes}: {text}");
    }
    assert_eq!(site.get("/api/v1/jobs/summary")["counts"], json!({"dead": 1}));
}

#[test]
fn original_is_kept_if_an_equal_copy_has_been_removed() {
    let site = Site::with(&[]);
    for (queue, method, removal) in
        [("a", "DELETE", "jobs/ID"), ("b", "POST", "jobs/ID/cancel"), ("c", "POST", "queues/c/purge")]
    {
        let id = site.failed(queue, "send", "KeyError: 'to'", "dead");
        let (_, made) = copy(&site, &id, json!({}));
        assert_eq!(
            site.ask(method, &format!("/api/v1/{}", removal.replace("ID", &made)), &Value::Null).status,
            200
        );
        let (status, text) = copy(&site, &id, json!({"delete": true}));
        assert_eq!(status, 409, "{removal}: {text}");
        assert_eq!(site.job(&id)["state"], "dead");
    }
}

#[test]
fn derived_group_follows_a_new_payload_and_an_explicit_group_stays() {
    let site = Site::with(&[]);
    site.ask("PUT", "/api/v1/queues/default/group-by", &json!({"path": "shop"}));
    for (group, expected) in [(Value::Null, "globex"), (json!("gold"), "gold")] {
        let id = site.enqueue(json!({"kind": "k", "payload": {"shop": "acme"}, "group": group}));
        let (_, made) = copy(&site, &id, json!({"changes": {"payload": {"shop": "globex"}}}));
        assert_eq!(
            site.get(&format!("/api/v1/jobs?filter=group:{expected}+id:{made}"))["jobs"][0]["id"],
            made
        );
    }
}

#[test]
fn copy_of_a_firing_keeps_its_schedule_and_planned_time() {
    let site = Site::open();
    site.post("/api/v1/schedules", json!({"name": "report", "cron": "0 3 1 1 *", "kind": "k"}));
    let fired =
        site.post("/api/v1/schedules/report/trigger", json!({"nominal": "2026-01-01T03:00:00Z"})).json();
    for changes in [json!({}), json!({"changes": {"headers": {"reason": "again"}}})] {
        let (_, id) = copy(&site, fired["id"].as_str().unwrap(), changes);
        let headers = site.job(&id)["headers"].to_string();
        assert!(headers.contains("1767236400000") && headers.contains("report"), "{headers}");
    }
}
