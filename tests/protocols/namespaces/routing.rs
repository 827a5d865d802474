//! Tests that a connection reaches the namespace that it names, or none.

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use windlass_broker::listener::TlsFiles;
use windlass_core::access::AccessTokenText;
use windlass_core::requests::{ErrorCode, Request, ops};
use windlass_core::wire::{
    ClientFrame, Hello, PROTOCOL, ServerFrame, decode_exact, encode_frame, next_frame,
};
use windlass_scheduler::node::NodeConfig;
use windlass_scheduler::testing::TestServer;
use windlass_tests::amqp::declare_queue;
use windlass_tests::certs::{Authority, Signed};
use windlass_tests::http;

use super::support::{builder, config, connect, create, enqueue, queues, refusal, server_with};
use crate::access::support::{job, queue};

#[tokio::test(flavor = "multi_thread")]
async fn each_protocol_reaches_only_the_namespace_that_it_names() {
    let server = server_with(&["shop", "blog"]).await;
    let (amqp, web) = (server.node().amqp_addr().unwrap(), server.node().http_addr().unwrap());
    let (default, shop, blog) =
        (connect(&server, "").await, connect(&server, "/shop").await, connect(&server, "/blog").await);
    enqueue(&shop, "native").await;
    declare_queue(amqp, "shop", "guest", "bare").unwrap();
    declare_queue(amqp, "/blog", "guest", "slash").unwrap();
    declare_queue(amqp, "/", "guest", "root").unwrap();
    let (status, body) = http::post(web, "/n/blog/api/v1/jobs", r#"{"queue":"http","kind":"k"}"#).unwrap();
    assert!(status < 300, "{body}");
    assert_eq!(queues(&default).await, ["root"]);
    assert_eq!(queues(&shop).await, ["bare", "native"]);
    assert_eq!(queues(&blog).await, ["http", "slash"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_namespace_never_falls_back_to_default() {
    let token = AccessTokenText::new(1, [7; 32]).to_text_in(&"typo".parse().unwrap());
    // The router reads the handshake only if there are several namespaces.
    for names in [&[][..], &["shop"]] {
        let server = server_with(names).await;
        let amqp = server.node().amqp_addr().unwrap();
        assert_eq!(refusal(builder(&server, "/typo").connect().await).code, ErrorCode::NotFound);
        assert_eq!(refusal(builder(&server, "").token(&token).connect().await).code, ErrorCode::NotFound);
        for (host, password) in [("typo", "guest"), ("a/b", "guest"), ("/", token.as_str())] {
            let error = declare_queue(amqp, host, password, "lost").unwrap_err().to_string();
            assert!(error.starts_with("530 ") && error.contains("not found"), "{host}: {error}");
        }
        assert_eq!(queues(&connect(&server, "").await).await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_selects_its_namespace_even_without_authentication() {
    let server = server_with(&["shop", "blog"]).await;
    let token = AccessTokenText::new(1, [7; 32]).to_text_in(&"shop".parse().unwrap());
    enqueue(&builder(&server, "").token(&token).connect().await.unwrap(), "native").await;
    let amqp = server.node().amqp_addr().unwrap();
    declare_queue(amqp, "/", &token, "amqp").unwrap();
    assert!(declare_queue(amqp, "blog", &token, "lost").unwrap_err().to_string().starts_with("403 "));
    assert_eq!(queues(&connect(&server, "/shop").await).await, ["amqp", "native"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_in_the_same_packet_as_the_handshake_is_executed() {
    let server = server_with(&["shop"]).await;
    let hello =
        Hello { magic: *b"WLSS", protocol: PROTOCOL, client: "test".to_owned(), token: None, worker: None };
    let mut bytes = BytesMut::new();
    encode_frame(&mut bytes, &ClientFrame::HelloIn { namespace: "shop".parse().unwrap(), hello });
    let body = Request::from(ops::Enqueue { queue: queue("early"), jobs: vec![job(); 2_000] });
    encode_frame(&mut bytes, &ClientFrame::Call { request: 7, body });
    let mut stream = tokio::net::TcpStream::connect(server.native_addr()).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
    let (mut input, mut frames) = (BytesMut::new(), Vec::new());
    while frames.len() < 2 {
        match next_frame(&mut input, 1 << 20).unwrap() {
            Some(frame) => frames.push(decode_exact::<ServerFrame>(&frame).unwrap()),
            None => assert!(stream.read_buf(&mut input).await.unwrap() > 0, "closed after {frames:?}"),
        }
    }
    assert!(matches!(
        frames[..],
        [ServerFrame::Welcome(_), ServerFrame::Reply { request: 7, result: Ok(_) }]
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_connection_is_passed_to_its_namespace() {
    let authority = Authority::new();
    authority.sign(&Signed::default());
    let tls = Some(TlsFiles { cert: authority.cert(), key: authority.key() });
    let server = TestServer::with(NodeConfig { tls, ..config() }).unwrap();
    create(&server, "shop").await;
    let shop = builder(&server, "/shop").tls_ca(authority.ca()).connect().await.unwrap();
    enqueue(&shop, "secret").await;
    assert_eq!(queues(&shop).await, ["secret"]);
    assert_eq!(queues(&builder(&server, "").tls_ca(authority.ca()).connect().await.unwrap()).await, [""; 0]);
}
