//! Tests the limits of a namespace on its size and on its connections.

use std::time::Duration;

use serde_json::json;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{ErrorCode, Request, ops};
use windlass_tests::amqp::declare_queue;
use windlass_tests::http;
use windlass_tests::wait::until;
use windlass_worker::{Job, StreamStart, Worker, Workflow};

use super::lifecycle::start;
use super::support::{TIMEOUT, change, connect, enqueue, queues, server_with, view};
use crate::access::support::queue;

#[tokio::test(flavor = "multi_thread")]
async fn namespace_at_its_size_limit_refuses_jobs_until_it_shrinks() {
    let server = server_with(&["shop", "blog"]).await;
    change(&server, "shop", json!({"max_bytes": 1 << 20})).await.unwrap();
    let shop = connect(&server, "/shop").await;
    let large = JobSpec::new("k", Payload::json(format!("{:?}", "x".repeat(100_000))));
    shop.call(ops::Enqueue { queue: queue("large"), jobs: vec![large; 11] }).await.unwrap();
    let web = server.node().http_addr().unwrap();
    let post = |name: &str| http::post(web, &format!("/n/{name}/api/v1/jobs"), r#"{"kind":"k"}"#).unwrap();
    let is_refused = async || post("shop").1.contains("namespace shop has reached its size limit");
    until("the namespace is full", TIMEOUT, is_refused).await.unwrap();
    assert!(post("shop").1.contains(ErrorCode::StoreFull.name()));
    assert!(view(&server, "shop").await.unwrap().figures.bytes > 1_100_000);
    assert!(
        http::get(web, "/n/shop/metrics")
            .unwrap()
            .1
            .lines()
            .any(|line| line.starts_with("windlass_store_space_low") && line.ends_with(" 1"))
    );
    assert!(http::get(web, "/n/shop/api/v1/alerts").unwrap().1.contains("raise the limit with"));
    assert!(post("blog").0 < 300 && post("default").0 < 300);
    assert_eq!(
        http::get(web, "/readyz").unwrap().0,
        200,
        "one full namespace must not empty a load balancer"
    );
    shop.call(ops::PurgeQueue { queue: queue("large"), all: true }).await.unwrap();
    until("the namespace accepts jobs again", TIMEOUT, async || post("shop").0 < 300).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn full_namespace_refuses_the_first_job_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    let large = JobSpec::new("k", Payload::json(format!("{:?}", "x".repeat(10_000))));
    let request = |number: u32| {
        Request::Enqueue(ops::Enqueue { queue: queue(&format!("q{number}")), jobs: vec![large.clone()] })
    };
    for number in 0..200 {
        server.api().call(request(number)).await.unwrap();
    }
    change(&server, "default", json!({"max_bytes": 1 << 20})).await.unwrap();
    server.stop().await;
    drop(server);
    assert_eq!(start(dir.path()).api().call(request(0)).await.unwrap_err().code, ErrorCode::StoreFull);
}

#[tokio::test(flavor = "multi_thread")]
async fn held_nodes_fill_the_quota_from_the_first_request_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    let large = Job::new("k", &"x".repeat(2 << 20)).unwrap();
    let workflow = Workflow::new().then(Job::of_kind("first")).then(large);
    connect(&server, "").await.start(workflow).await.unwrap();
    change(&server, "default", json!({"max_bytes": 1 << 20})).await.unwrap();
    server.stop().await;
    drop(server);
    let request =
        Request::from(ops::Enqueue { queue: queue("q"), jobs: vec![JobSpec::new("k", Payload::json("1"))] });
    assert_eq!(start(dir.path()).api().call(request).await.unwrap_err().code, ErrorCode::StoreFull);
}

#[tokio::test(flavor = "multi_thread")]
async fn later_nodes_run_although_the_results_for_them_use_up_the_allowance() {
    let server = server_with(&[]).await;
    let (client, mut workflows) = (connect(&server, "").await, Vec::new());
    for _ in 0..45 {
        let workflow = Workflow::new().then(Job::of_kind("extract")).then(Job::of_kind("load"));
        workflows.push(client.start(workflow).await.unwrap());
    }
    change(&server, "default", json!({"max_bytes": 1 << 20})).await.unwrap();
    let _worker = Worker::builder(server.native_addr().to_string())
        .handle("extract", async || anyhow::Ok("x".repeat(1_000_000)))
        .handle("load", async |text: String| anyhow::Ok(text.len()))
        .build()
        .start()
        .unwrap();
    for workflow in workflows {
        assert_eq!(workflow.result::<usize>("load", 3 * TIMEOUT).await.unwrap(), 1_000_000);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscription_at_a_quota_is_fed_although_one_of_its_jobs_sleeps() {
    let server = server_with(&[]).await;
    let (client, web) = (connect(&server, "").await, server.node().http_addr().unwrap());
    http::send(web, "PUT", "/api/v1/streams/log", &[], br#"{"topics":["log"]}"#).unwrap();
    client.enqueue(Job::of_kind("k").queue("sub").delay(Duration::from_secs(3_600))).await.unwrap();
    http::post(web, "/api/v1/publish/log", &format!("{:?}", "x".repeat(2 << 20))).unwrap();
    change(&server, "default", json!({"max_bytes": 1 << 20})).await.unwrap();
    let is_refused = async || http::post(web, "/api/v1/jobs", r#"{"kind":"k"}"#).unwrap().0 == 503;
    until("the namespace is full", TIMEOUT, is_refused).await.unwrap();
    client.stream("log").from(StreamStart::First).subscribe("sub").await.unwrap();
    let is_fed = async || http::get(web, "/api/v1/jobs?queue=sub&state=ready").unwrap().1.contains("\"log\"");
    until("the message is a job", TIMEOUT, is_fed).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribed_queue_without_jobs_does_not_take_a_later_default_retention() {
    let server = server_with(&[]).await;
    let web = server.node().http_addr().unwrap();
    http::send(web, "PUT", "/api/v1/subscriptions/sub", &[], br#"{"topics":["a"]}"#).unwrap();
    http::send(web, "PATCH", "/api/v1/queue-defaults", &[], br#"{"retention":{"dead_ms":7777}}"#).unwrap();
    http::post(web, "/api/v1/jobs", r#"{"kind":"k","queue":"new"}"#).unwrap();
    let retention = |name: &str| http::get(web, &format!("/api/v1/queues/{name}/retention")).unwrap();
    assert!(retention("new").1.contains("7777"));
    assert!(retention("sub").0 == 200 && !retention("sub").1.contains("7777"));
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_count_towards_the_size_limit_until_they_are_trimmed() {
    let server = server_with(&["shop"]).await;
    change(&server, "shop", json!({"max_bytes": 4 << 20})).await.unwrap();
    let web = server.node().http_addr().unwrap();
    let set_stream = |body: &str| {
        let answer = http::send(web, "PUT", "/n/shop/api/v1/streams/log", &[], body.as_bytes()).unwrap();
        assert!(answer.status < 300, "{}", answer.body);
    };
    set_stream(r#"{"topics":["log"]}"#);
    let payload = format!("{:?}", "x".repeat(300_000));
    let publish = || http::post(web, "/n/shop/api/v1/publish/log", &payload).unwrap();
    let is_refused = async || publish().1.contains("namespace shop has reached its size limit");
    until("the namespace is full", TIMEOUT, is_refused).await.unwrap();
    assert!(view(&server, "shop").await.unwrap().figures.bytes >= 4 << 20);
    set_stream(r#"{"max_bytes":1048576}"#);
    until("the namespace accepts messages again", TIMEOUT, async || publish().0 < 300).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_limit_counts_native_and_amqp_clients_of_one_namespace() {
    let server = server_with(&["shop", "blog"]).await;
    change(&server, "shop", json!({"max_connections": 1})).await.unwrap();
    let (first, amqp) = (connect(&server, "/shop").await, server.node().amqp_addr().unwrap());
    let refused = declare_queue(amqp, "shop", "guest", "mail").unwrap_err().to_string();
    assert!(refused.contains("the limit is 1"), "{refused}");
    declare_queue(amqp, "blog", "guest", "mail").unwrap();
    first.close().await;
    until("the slot is free", TIMEOUT, async || declare_queue(amqp, "shop", "guest", "mail").is_ok())
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_without_a_worker_token_gets_in_at_the_connection_limit() {
    let server = server_with(&["shop"]).await;
    change(&server, "shop", json!({"max_connections": 1})).await.unwrap();
    let client = connect(&server, "/shop").await;
    let id = client.enqueue(Job::of_kind("k")).await.unwrap().id;
    let worker =
        Worker::builder(format!("{}/shop", server.native_addr())).handle("k", async || anyhow::Ok(7));
    let _worker = worker.build().start().unwrap();
    assert_eq!(client.job(id).wait::<u32>(TIMEOUT).await.unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn change_of_memory_restarts_only_that_namespace_and_keeps_its_jobs() {
    let server = server_with(&["shop"]).await;
    let started =
        async |client: &windlass_worker::Client| client.overview().await.ok().map(|it| it.node.started_at);
    let (default, shop) = (connect(&server, "").await, connect(&server, "/shop").await);
    enqueue(&shop, "orders").await;
    let before = (started(&default).await, started(&shop).await);
    change(&server, "shop", json!({"memory_bytes": 64 << 20})).await.unwrap();
    until("the namespace has restarted", TIMEOUT, async || started(&shop).await > before.1).await.unwrap();
    assert_eq!((queues(&shop).await, started(&default).await), (vec!["orders".to_owned()], before.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_would_have_no_effect_are_refused() {
    let server = server_with(&["shop"]).await;
    for (name, settings) in [
        ("shop", json!({"pin": "b"})),
        ("shop", json!({"database": "eu"})),
        ("default", json!({"memory_bytes": 1 << 30})),
    ] {
        assert_eq!(change(&server, name, settings).await.unwrap_err().code, ErrorCode::Invalid, "{name}");
    }
}
