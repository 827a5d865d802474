//! Tests connections that are upgraded to frames for enqueues. The packages test them with TLS and proxies.

use serde_json::{Value, json};
use windlass_core::access::Role;
use windlass_core::connection_memory::FREE_BYTES;
use windlass_core::requests::ops;
use windlass_scheduler::node::NodeConfig;
use windlass_scheduler::testing::TestServer;
use windlass_tests::api::{Api, TIMEOUT};
use windlass_tests::upgraded::Upgraded;
use windlass_tests::wait::until;

use crate::access::support::{limited, make, server_with_tokens};
use crate::namespaces::support::{change, connect, server_with};

const JOB: &str = r#"{"queue":"a","kind":"k"}"#;

fn api(server: &TestServer) -> Api {
    Api::new(server.node().http_addr().expect("an HTTP port"))
}

fn upgrade(server: &TestServer, base: &str, headers: &str) -> anyhow::Result<Upgraded> {
    let host = if headers.contains("Host:") { "" } else { "Host: localhost\r\n" };
    Upgraded::open(server.node().http_addr().expect("an HTTP port"), base, &format!("{host}{headers}"))
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

#[test]
fn frame_gets_the_response_of_the_route() {
    let (framed, plain) = (TestServer::start(), TestServer::start());
    let mut connection = upgrade(&framed, "", "").unwrap();
    for server in [&framed, &plain] {
        api(server).ok("POST /jobs", &json!({"queue": "full", "kind": "k"}));
        api(server).ok("PUT /queues/full/length", &json!({"max_length": 1}));
    }
    let id = |number: u8| format!("5d2f0f3c-6d0b-4c7e-9a53-0c6f1d0e7b{number:02}");
    let requests = [
        (201, json!({"id": id(1), "kind": "k", "payload": {"n": 1}})),
        (200, json!({"id": id(1), "kind": "k", "payload": {"n": 1}})),
        (200, json!({"id": id(1), "kind": "k", "payload": {"n": 2}})),
        (200, json!({"id": id(1), "kind": "other"})),
        (201, json!({"id": id(2), "kind": "k", "unique": {"key": "u"}, "priority": 3})),
        (200, json!({"id": id(3), "kind": "k", "unique": {"key": "u"}})),
        (201, json!([{"id": id(4), "kind": "k"}, {"id": id(1), "kind": "k", "payload": {"n": 1}}])),
        (429, json!({"queue": "full", "kind": "k"})),
        (422, json!([])),
        (422, json!([{"queue": "a", "kind": "k"}, {"queue": "b", "kind": "k"}])),
        (422, json!({"kind": ""})),
        (422, json!({"kind": "k", "priorty": 1})),
    ];
    for (status, request) in requests {
        let route = if request.is_array() { "POST /jobs/batch" } else { "POST /jobs" };
        let expected = api(&plain).answer(route, &request);
        assert_eq!(expected.status, status, "{request}: {}", expected.body);
        assert_eq!(connection.send(request.to_string()).unwrap(), (status, expected.json()), "{request}");
    }
    let job = api(&framed).get(&format!("/jobs/{}", id(1)));
    assert_eq!(job["payload"], json!({"n": 1}));
}

#[test]
fn bad_frame_gets_an_error_and_a_long_one_ends_the_connection() {
    let server = TestServer::start();
    let mut connection = upgrade(&server, "", "").unwrap();
    for request in [&b""[..], b"{", b"[", b"\xff\x00"] {
        assert_eq!(connection.send(request).unwrap().0, 400, "{request:?}");
    }
    assert_eq!(connection.send(format!(" \n[{JOB}]")).unwrap().0, 201);
    assert_eq!(connection.send(format!("{JOB:FREE_BYTES$}")).unwrap().0, 201);
    assert!(connection.send(format!("{JOB:FREE_BYTES$} ")).is_err());
    assert_eq!(api(&server).jobs("a", "ready").len(), 2);
}

#[test]
fn upgrade_passes_the_checks_of_a_change_over_http() {
    let server = TestServer::start();
    let read_only =
        TestServer::with(NodeConfig { read_only_dashboard: true, ..TestServer::config() }).unwrap();
    for (server, headers, status) in [
        (&server, "Host: evil.example\r\n", "421"),
        (&server, "Origin: http://evil.example\r\n", "403"),
        (&read_only, "", "403"),
    ] {
        let refusal = upgrade(server, "", headers).unwrap_err().to_string();
        assert!(refusal.contains(status), "{headers}: {refusal}");
    }
    // This is what arrives through a proxy that drops the header.
    let detail = api(&server).refused("POST /jobs/upgrade", &Value::Null, "malformed");
    assert!(detail.contains("Upgrade: windlass"), "{detail}");
}

#[tokio::test(flavor = "multi_thread")]
async fn upgraded_connection_has_the_rights_of_its_token_until_that_ends() {
    let (server, tokens) = server_with_tokens(false).await;
    assert!(upgrade(&server, "", "").is_err() && upgrade(&server, "", &bearer("wl_wrong")).is_err());
    for (role, token) in tokens {
        let status =
            api(&server).with_token(&token.secret).answer("POST /jobs", &json!({"kind": "k"})).status;
        assert_eq!(upgrade(&server, "", &bearer(&token.secret)).is_ok(), status == 201, "{role:?}");
    }
    let token = make(&server, limited("shop", Role::Producer, &["a"])).await.unwrap();
    let mut connection = upgrade(&server, "", &bearer(&token.secret)).unwrap();
    assert_eq!(connection.send(JOB).unwrap().0, 201);
    assert_eq!(connection.send(r#"{"queue":"b","kind":"k"}"#).unwrap().0, 403);
    server.api().call(ops::RevokeToken { token: token.view.id.to_string() }).await.unwrap();
    assert!(connection.is_closed());
}

#[tokio::test(flavor = "multi_thread")]
async fn upgraded_connection_belongs_to_one_namespace_and_leaves_half_of_its_connections() {
    let server = server_with(&["shop"]).await;
    change(&server, "shop", json!({"max_connections": 4})).await.unwrap();
    let mut connections = [(); 2].map(|()| upgrade(&server, "/n/shop", "").unwrap());
    assert!(upgrade(&server, "/n/shop", "").is_err() && upgrade(&server, "/n/other", "").is_err());
    assert_eq!(connections[0].send(JOB).unwrap().0, 201);
    assert_eq!(api(&server).in_namespace("shop").jobs("a", "ready").len(), 1);
    assert_eq!(api(&server).get("/queues"), json!([]));
    connect(&server, "/shop").await.close().await;
    drop(connections);
    until("there is room again", TIMEOUT, async || upgrade(&server, "/n/shop", "").is_ok()).await.unwrap();
}

#[test]
fn stopping_server_closes_an_idle_upgraded_connection() {
    let server = TestServer::start();
    let mut connection = upgrade(&server, "", "").unwrap();
    drop(server);
    assert!(connection.is_closed());
}
