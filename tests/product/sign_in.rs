//! Tests the headers with which a proxy names a person.

use serde_json::{Value, json};
use windlass_tests::api::text;

use crate::workflows::ApiServer;

#[test]
fn only_the_token_of_a_proxy_names_a_user_and_never_with_a_higher_role() {
    let api = ApiServer::new();
    let admin =
        api.with_token(text(&api.ok("POST /tokens", &json!({"name": "a", "role": "admin"}))["secret"]));
    let create = |spec: Value| api.with_token(text(&admin.ok("POST /tokens", &spec)["secret"]));
    let proxy = create(json!({"name": "sso", "role": "operator", "proxy": true}));
    let viewer = create(json!({"name": "plain", "role": "viewer"}));
    admin.refused("POST /tokens", &json!({"name": "w", "role": "worker", "proxy": true}), "invalid");
    admin.ok("POST /jobs", &json!({"kind": "k"}));
    let (user, role) = (("Windlass-User", "first"), |name| ("Windlass-Role", name));
    for (client, headers, status) in [
        (&viewer, vec![user, role("operator")], 403),
        (&proxy, vec![role("operator")], 401),
        (&proxy, vec![user], 403),
        (&proxy, vec![user, role("admin")], 401),
        (&proxy, vec![user, role("worker")], 401),
        (&proxy, vec![user, role("operator"), role("viewer")], 401),
        (&proxy, vec![user, role("operator"), ("X-Forwarded-For", "192.0.2.1, 192.0.2.2")], 200),
    ] {
        let answer = client.send("POST /queues/default/pause", &headers, &Value::Null).unwrap();
        assert_eq!(answer.status, status, "{headers:?}: {}", answer.body);
    }
    let log = admin.get("/audit").to_string();
    assert!(
        log.contains("first via sso") && log.contains("192.0.2.2") && !log.contains("192.0.2.1"),
        "{log}"
    );
}
