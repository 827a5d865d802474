//! Tests which topics a limited token may subscribe to, and who may remove topics and bindings.

use serde_json::{Value, json};
use windlass_core::access::Role;
use windlass_core::requests::{AccessTokenSpec, Subscribe, ops};
use windlass_scheduler::testing::TestServer;
use windlass_tests::api::Api;
use windlass_tests::http::send;

use crate::access::support::{connect, is_denied, limited, queue, server_with_tokens};

/// Returns a server, and the API and the secret of its admin.
async fn start_server() -> (TestServer, Api, String) {
    let (server, mut tokens) = server_with_tokens(false).await;
    let secret = tokens.pop().expect("the admin's token").1.secret;
    let admin = Api::new(server.node().http_addr().expect("the port is open")).with_token(&secret);
    (server, admin, secret)
}

fn token(admin: &Api, spec: &Value) -> Api {
    admin.with_token(admin.ok("POST /tokens", spec)["secret"].as_str().expect("a secret"))
}

/// Returns every HTTP request that sends the messages of a topic to a queue or stream.
fn subscriptions(topic: &str) -> [(&'static str, Value); 4] {
    [
        ("PUT /subscriptions/blog", json!({"topics": [topic]})),
        ("POST /subscriptions/blog.added/topics", json!({"topics": [topic]})),
        ("POST /exchanges/amq.topic/bindings", json!({"queue": "blog.bound", "routing_key": topic})),
        ("PUT /streams/blog.log", json!({"topics": [topic]})),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn right_to_publish_is_no_right_to_subscribe() {
    let (_server, admin, _) = start_server().await;
    let blog = token(&admin, &json!({"name": "blog", "role": "worker", "queues": ["blog*", "amq.topic"]}));
    for (route, body) in subscriptions("#") {
        assert!(blog.refused(route, &body, "denied").contains("--topic '#'"), "{route}");
    }
    assert_eq!(blog.ok("POST /publish/posts.new", &json!(1))["queues"], 0);
    // An application subscribes at every start, also to the topics that an operator has given its queue.
    for api in [&admin, &blog] {
        api.ok("PUT /subscriptions/blog", &json!({"topics": ["invoices.public"]}));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_token_subscribes_only_to_the_topics_that_it_covers() {
    let (_server, admin, _) = start_server().await;
    let spec =
        json!({"name": "blog", "role": "worker", "queues": ["blog*", "amq.topic"], "topics": ["posts.#"]});
    let blog = token(&admin, &spec);
    for (route, body) in ["#", "*.new", "invoices.paid"].into_iter().flat_map(subscriptions) {
        blog.refused(route, &body, "denied");
    }
    for (route, body) in subscriptions("posts.*") {
        blog.ok(route, &body);
    }
    let reached = ["invoices.paid", "posts.new"]
        .map(|it| admin.ok(&format!("POST /publish/{it}"), &json!(1))["queues"].take());
    assert_eq!(reached, [0, 4]);
    admin.ok("PUT /streams/all", &json!({"topics": ["#"]}));
    admin.ok("PUT /subscriptions/blog.fed", &json!({"stream": "all", "topics": ["posts.#"]}));
    for body in [json!({"topics": ["#"]}), json!({"stream": "all"})] {
        blog.refused("PUT /subscriptions/blog.fed", &body, "denied");
    }
    assert_eq!(admin.get("/tokens")[1]["topics"], json!(["posts.#"]));
    assert!(
        admin
            .get("/audit")
            .to_string()
            .contains("token blog (worker; queues blog* amq.topic; topics posts.#)")
    );
    for (queues, topic) in [(json!([]), "a.#"), (json!(["a"]), "a*")] {
        admin.refused(
            "POST /tokens",
            &json!({"name": "x", "role": "worker", "queues": queues, "topics": [topic]}),
            "invalid",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_are_set_and_enforced_on_the_native_port() {
    let (server, _, admin) = start_server().await;
    let spec = limited("blog", Role::Worker, &["blog", "amq.topic"]);
    let spec = AccessTokenSpec { topics: vec!["posts.#".to_owned()], ..spec };
    let admin = connect(&server, &admin).await.expect("the token is accepted");
    let made = admin.call(ops::CreateToken { spec: spec.clone() }).await.expect("the request succeeds");
    assert_eq!((&made.view.queues, &made.view.topics), (&spec.queues, &spec.topics));
    let blog = connect(&server, &made.secret).await.expect("the token is accepted");
    for (topic, is_allowed) in [("posts.new", true), ("#", false)] {
        let topics = vec![topic.to_owned()];
        for keep_others in [false, true] {
            let (topics, filter) = (topics.clone(), String::new());
            let result = blog
                .call(Subscribe { queue: queue("blog"), topics, filter, expires_ms: None, keep_others })
                .await;
            assert_eq!((result.is_ok(), is_denied(&result)), (is_allowed, !is_allowed), "{result:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_creates_lists_and_revokes_a_token_with_topics() {
    let (server, admin, secret) = start_server().await;
    let (at, bearer) = (server.node().http_addr().expect("the port is open"), format!("Bearer {secret}"));
    let headers = [("Authorization", &*bearer), ("Content-Type", "application/x-www-form-urlencoded")];
    let form = b"name=blog&role=worker&queues=blog,amq.topic&topics=news.%23,+tips.*&expires=1d";
    let made = send(at, "POST", "/tokens", &headers, form).expect("a response");
    assert_eq!((made.status, made.header("cache-control")), (201, "no-store"), "{}", made.body);
    let secret =
        made.body.split(['<', '>']).find(|text| text.starts_with("wl_")).expect("the secret is shown");
    admin.with_token(secret).ok("PUT /subscriptions/blog", &json!({"topics": ["tips.new"]}));
    let listed = send(at, "GET", "/tokens", &headers, b"").expect("a response").body;
    assert!(listed.contains("news.#, tips.*") && !listed.contains(secret), "{listed}");
    assert_eq!(send(at, "POST", "/tokens", &headers, form).expect("a response").status, 409);
    let id = admin.get("/tokens")[1]["id"].as_str().expect("an id").to_owned();
    assert!(listed.contains(&format!(r#"name="token" value="{id}""#)), "{listed}");
    for (confirm, status, is_listed) in [("", 200, true), ("&confirm=yes", 303, false)] {
        let form = format!("do=token:revoke&token={id}&name=blog{confirm}");
        assert_eq!(send(at, "POST", "/do", &headers, form.as_bytes()).expect("a response").status, status);
        assert_eq!(admin.get("/tokens").to_string().contains(&id), is_listed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn producer_cannot_remove_topics_and_a_worker_leaves_an_audit_entry() {
    let (_server, admin, _) = start_server().await;
    let [producer, worker] = ["producer", "worker"]
        .map(|role| token(&admin, &json!({"name": format!("app-{role}"), "role": role})));
    let removals = [
        ("PUT /subscriptions/billing", json!({"topics": []})),
        ("PUT /subscriptions/billing", json!({"topics": ["other"]})),
        ("PUT /subscriptions/billing", json!({"topics": ["paid"], "filter": "tag:never"})),
        ("POST /subscriptions/billing/topics", json!({"topics": ["paid"], "filter": "tag:never"})),
        ("DELETE /exchanges/amq.topic/bindings?queue=billing&routing_key=paid", Value::Null),
        ("PUT /streams/log", json!({"topics": []})),
    ];
    for (route, body) in removals {
        for place in ["PUT /subscriptions/billing", "PUT /streams/log"] {
            admin.ok(place, &json!({"topics": ["paid"]}));
            producer.ok(place, &json!({"topics": ["paid"]}));
        }
        producer.refused(route, &body, "denied");
        assert_eq!(producer.ok("POST /publish/paid", &json!(1))["queues"], 2, "{route} {body}");
        let entries = || admin.get("/audit").to_string().matches(r#""who":"app-worker""#).count();
        let before = entries();
        worker.ok(route, &body);
        assert_eq!(entries(), before + 1, "{route} {body}");
    }
    producer.ok("PUT /subscriptions/billing", &json!({"topics": ["paid", "refunded"]}));
}
