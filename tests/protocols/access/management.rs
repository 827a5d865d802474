//! Tests that the tokens of `default` lose the management of the installation to the cluster tokens.

use serde_json::{Value, json};
use windlass_dashboard::ROUTES;
use windlass_scheduler::testing::TestServer;
use windlass_tests::api::Api;
use windlass_tests::http::send;

use crate::access::route_cases::asked;

/// The beginnings of the routes that reach beyond a namespace.
const MANAGEMENT: [&str; 6] = [
    "/namespaces",
    "/api/v1/namespaces",
    "/api/v1/cluster/tokens",
    "/api/v1/nodes",
    "/api/v1/maintenance/",
    "/api/v1/backup",
];

#[test]
fn admin_of_default_manages_only_until_there_are_a_second_namespace_and_a_cluster_admin() {
    let steps = [
        ("PUT /namespaces/shop", json!({})),
        ("POST /cluster/tokens", json!({"name": "ops", "role": "admin"})),
    ];
    for first in [0, 1] {
        let server = TestServer::start();
        let at = server.node().http_addr().expect("the port is open");
        let secret = |made: &Value| made["secret"].as_str().expect("a secret").to_owned();
        let own = secret(&Api::new(at).ok("POST /tokens", &json!({"name": "team", "role": "admin"})));
        let team = Api::new(at).with_token(&own);
        team.ok("POST /cluster/tokens", &json!({"name": "metrics", "role": "viewer"}));
        let made = [first, 1 - first].map(|step| team.ok(steps[step].0, &steps[step].1));
        let ops = team.with_token(&secret(&made[1 - first]));

        let (bearer, mut refused) = (format!("Bearer {own}"), 0);
        let ask = |verb, path: &str, body: &str| {
            send(at, verb, path, &[("Authorization", &bearer)], body.as_bytes()).expect("a response")
        };
        for route in ROUTES.iter().filter(|it| MANAGEMENT.iter().any(|start| it.path.starts_with(start))) {
            for (path, body) in asked(route.verb.name(), route.path) {
                assert_eq!(ask(route.verb.name(), &path, &body).status, 403, "{} {path}", route.verb.name());
                refused += 1;
            }
        }
        assert!(refused >= 11, "only {refused} requests were sent");
        assert!(!ask("GET", "/", "").body.contains("/namespaces"), "the menu has no link to them");
        team.refused("DELETE /tokens/ops", &Value::Null, "not_found");
        team.ok("POST /tokens", &json!({"name": "app", "role": "producer"}));
        ops.refused("DELETE /tokens/ops", &Value::Null, "conflict");
        ops.ok("DELETE /namespaces/shop?force=true", &Value::Null);
    }
}
