//! Tests workflows together with other features: headers, tokens, limits, purges, dead letters and
//! namespaces.

use serde_json::{Value, json};
use windlass_tests::amqp::declare_queue_with;
use windlass_tests::api::{text, workflow};

use super::{ApiServer, DAY_MS, HOUR_MS, counts, members, on, states};

#[test]
fn headers_of_workflows_and_steps_are_removed_from_what_clients_send() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}, "b": {"after": ["a"]}}));
    let real = api.take("a");
    let forged = real.header("windlass-workflow").unwrap();
    let headers = json!({"windlass-workflow": forged, "windlass-steps": "confirmed", "tenant": "acme"});
    let job = json!({"kind": "forged", "headers": headers});
    api.ok("PUT /subscriptions/default", &json!({"topics": ["forged"]}));
    api.start("open", json!({"batch": {"batch": {}}}));
    let requests = [
        ("POST /jobs".to_owned(), job.clone()),
        ("POST /jobs/batch".to_owned(), json!({"jobs": [job]})),
        ("POST /messages/forged".to_owned(), json!({"headers": headers})),
        (
            "POST /schedules".to_owned(),
            json!({"name": "s", "every_ms": HOUR_MS, "kind": "forged", "headers": headers}),
        ),
        (format!("POST {}/copy", real.path()), json!({"changes": job})),
        ("POST /workflows".to_owned(), workflow("other", json!({"forged": job}))),
        ("POST /workflows/open/nodes/batch/jobs".to_owned(), json!({"jobs": [job]})),
    ];
    for (route, body) in requests {
        api.ok(&route, &body);
        if route == "POST /schedules" {
            api.post("/schedules/s/trigger");
        }
        let job = api.take("forged");
        assert_eq!(job.header("tenant").as_deref(), Some("acme"), "{route}");
        assert_eq!(job.header("windlass-steps"), None, "{route}");
        assert_ne!(job.header("windlass-workflow").as_ref(), Some(&forged), "{route}");
        job.ack(Value::Null);
    }
    api.catch_up();
    assert_eq!(states(&api.get("/workflows/w"), ["a", "b"]), ["running", "held"]);
}

#[test]
fn token_that_is_limited_to_queues_must_cover_all_queues_of_a_workflow() {
    let api = ApiServer::new();
    let admin = api.ok("POST /tokens", &json!({"name": "admin", "role": "admin"}));
    let admin = api.with_token(text(&admin["secret"]));
    let shop = admin.ok("POST /tokens", &json!({"name": "shop", "role": "operator", "queues": ["shop*"]}));
    let shop = api.with_token(text(&shop["secret"]));
    let nodes = |queue: &str| json!({"a": {"queue": "shop"}, "b": {"queue": queue, "after": ["a"]}, "c": {"batch": {"results": true}}});
    let addition =
        |queue: &str| json!({"jobs": [{"kind": "k", "queue": "shop"}, {"kind": "k", "queue": queue}]});
    shop.refused("POST /workflows", &workflow("mixed", nodes("bank")), "denied");
    admin.start("mixed", nodes("bank"));
    shop.start("own", nodes("shop.eu"));
    shop.refused("POST /workflows/own/nodes/c/jobs", &addition("bank"), "denied");
    shop.ok("POST /workflows/own/nodes/c/jobs", &addition("shop.us"));
    let routes = [
        "GET ",
        "GET /wait?timeout_ms=1",
        "GET /nodes/c/results",
        "POST /nodes/c/close",
        "POST /retry",
        "POST /cancel",
    ];
    for route in routes.map(|route| route.replacen(' ', " /workflows/mixed", 1)) {
        let status = shop.answer(&route, &Value::Null).status;
        assert!([403, 404].contains(&status), "{route}: {status}");
    }
    assert!(
        [403, 404].contains(&shop.answer("POST /workflows/mixed/nodes/c/jobs", &addition("shop")).status)
    );
    assert!(!shop.answer("GET /workflows", &Value::Null).body.contains("mixed"));
    assert_eq!(counts(&admin.until_state("mixed", "running"), "c"), [0; 4]);
    assert_eq!(shop.post("/workflows/own/cancel")["name"], "own");

    let job = admin.ok("POST /jobs", &json!({"kind": "k", "queue": "bank"}));
    for route in ["GET /steps", "POST /signals/go", "GET /steps?queue=bank", "POST /signals/go?queue=bank"] {
        let route = route.replacen(' ', &format!(" /jobs/{}", text(&job["id"])), 1);
        assert!([403, 404].contains(&shop.answer(&route, &Value::Null).status), "{route}");
    }
}

#[test]
fn dead_and_expired_jobs_of_workflows_are_not_forwarded_as_dead_letters() {
    let api = ApiServer::with(&["--test", "--amqp", "127.0.0.1:0"]);
    let amqp = api.server.amqp.unwrap();
    let arguments = [("x-dead-letter-exchange", ""), ("x-dead-letter-routing-key", "letters")];
    declare_queue_with(amqp, "/", "guest", "letters", &[]).unwrap();
    declare_queue_with(amqp, "/", "guest", "default", &arguments).unwrap();
    api.start("w", json!({"fails": {}, "expires": {"expires_in_ms": HOUR_MS}}));
    api.take("fails").die("broken");
    api.advance(2 * HOUR_MS);
    api.until_state("w", "dead");
    // Dead letters are forwarded in order, so the others would arrive before this one.
    api.running_job("plain", json!({})).die("broken");
    let letters = api.fetch(json!({"queues": ["letters"], "count": 10, "wait_ms": 40_000}));
    assert_eq!(letters.iter().map(|letter| &letter.job["kind"]).collect::<Vec<_>>(), ["plain"]);
    assert_eq!(api.post("/workflows/w/retry")["count"], 2);
    api.take("fails").ack(Value::Null);
    api.take("expires").ack(Value::Null);
    api.until_state("w", "succeeded");
}

#[test]
fn full_queue_refuses_additions_but_not_the_next_node() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {"queue": "first"}, "b": {"after": ["a"]}, "batch": {"batch": {}}}));
    api.add("w", "batch", 0..2);
    api.ok("PUT /queues/default/length", &json!({"max_length": 2}));
    api.refused("POST /workflows/w/nodes/batch/jobs", &members(2..4), "queue_full");
    api.take_from("first", "a").ack(Value::Null);
    api.take("b").ack(Value::Null);
    assert_eq!(counts(&api.until_node("w", "b", "succeeded"), "batch"), [2, 0, 0, 0]);
}

#[test]
fn purged_jobs_count_as_cancelled() {
    let api = ApiServer::new();
    let later = json!({"delay_ms": DAY_MS, "group": "g"});
    api.start(
        "w",
        json!({"a": {}, "later": later, "batch": {"batch": {}}, "end": on("batch", "end"), "asleep": {}}),
    );
    api.take("asleep").wait("confirmed", None);
    api.add("w", "batch", 0..3_000);
    api.ok("POST /queues/default/purge", &json!({}));
    api.post("/workflows/w/nodes/batch/close");
    let end = api.take("end");
    assert_eq!(end.payload()["cancelled"], 3_000);
    end.ack(Value::Null);
    assert_eq!(states(&api.until_state("w", "cancelled"), ["a", "later", "asleep"]), ["cancelled"; 3]);
    api.refused("POST /workflows/w/retry", &Value::Null, "conflict");
}

#[test]
fn dead_job_that_its_queue_no_longer_keeps_counts_as_cancelled() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}, "b": {"after": ["a"]}}));
    api.ok("PUT /queues/default/retention", &json!({"dead_ms": HOUR_MS}));
    api.take("a").die("broken");
    api.until_state("w", "dead");
    api.advance(2 * HOUR_MS);
    assert_eq!(states(&api.until_state("w", "cancelled"), ["a", "b"]), ["cancelled"; 2]);
}

#[test]
fn result_reaches_the_next_node_although_its_queue_keeps_no_finished_jobs() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}, "slow": {}, "b": {"after": ["a", "slow"]}}));
    api.ok("PUT /queues/default/retention", &json!({"finished_max": 0, "succeeded_ms": 0}));
    api.take("a").ack(json!(1));
    api.advance(30 * DAY_MS);
    api.take("slow").ack(json!(2));
    assert_eq!(api.take("b").payload(), &json!({"a": 1, "slow": 2}));
}

#[test]
fn namespaces_have_separate_workflows() {
    let api = ApiServer::new();
    api.ok("PUT /namespaces/shop", &json!({}));
    let shop = api.in_namespace("shop");
    for client in [&*api, &shop] {
        assert_eq!(client.start("w", json!({"a": {}, "b": {"after": ["a"]}}))["duplicate"], false);
    }
    shop.take("a").ack(json!("shop"));
    assert_eq!(shop.take("b").payload(), "shop");
    assert_eq!(states(&api.get("/workflows/w"), ["a", "b"]), ["running", "held"]);
}

#[test]
fn namespace_with_an_open_batch_is_deleted_only_by_force() {
    let api = ApiServer::new();
    api.ok("PUT /namespaces/shop", &json!({}));
    api.in_namespace("shop").start("w", json!({"mails": {"batch": {}}}));
    assert!(api.refused("DELETE /namespaces/shop", &Value::Null, "conflict").contains("workflow"));
    api.ok("DELETE /namespaces/shop?force=true", &Value::Null);
}

#[test]
fn copying_a_dead_job_cannot_delete_it_from_its_workflow() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}}));
    let job = api.take("a");
    job.die("broken");
    api.refused(&format!("POST {}/copy", job.path()), &json!({"delete": true}), "invalid");
    assert_eq!(job.view()["state"], "dead");
}
