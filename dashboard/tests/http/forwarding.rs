//! Tests the forwarding of requests between gateways that listen on loopback.

use std::collections::BTreeMap;
use std::future::{Future, ready};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_web::{App, HttpServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use windlass_core::namespace::NamespaceName;
use windlass_dashboard::{
    ConnectFuture, Directory, Gateway, Location, LocationFuture, Options, Owner, OwnerStream,
};

use crate::fake::Fake;
use crate::tenants::{cluster_token, mount_closed, mount_open, name, token_of};

const DEADLINE: Duration = Duration::from_secs(60);

/// The owner of a namespace, as another node sees it.
struct Remote {
    addr: SocketAddr,
    connections: AtomicUsize,
    is_replaced: watch::Sender<bool>,
}

impl Owner for Remote {
    fn node(&self) -> &str {
        "b"
    }

    fn connect(&self, _: SocketAddr, _: SocketAddr) -> ConnectFuture {
        self.connections.fetch_add(1, Ordering::Relaxed);
        let addr = self.addr;
        Box::pin(async move { Ok(Box::new(TcpStream::connect(addr).await?) as Box<dyn OwnerStream>) })
    }

    fn replaced(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut is_replaced = self.is_replaced.subscribe();
        Box::pin(async move { drop(is_replaced.wait_for(|is| *is).await) })
    }
}

#[derive(Default)]
struct Table(Mutex<BTreeMap<NamespaceName, Location>>);

impl Directory for Table {
    fn names(&self) -> Vec<NamespaceName> {
        ["default", "shop"].map(name).into()
    }

    fn locate(&self, name: &NamespaceName) -> LocationFuture {
        let location = self.0.lock().expect("the lock is not poisoned").get(name).cloned();
        Box::pin(ready(location.unwrap_or(Location::Unknown)))
    }
}

/// A gateway with its HTTP server, which stops with the test's runtime.
struct Node {
    gateway: Gateway,
    table: Arc<Table>,
    addr: SocketAddr,
}

impl Node {
    fn start() -> Node {
        let table = Arc::new(Table::default());
        let gateway = Gateway::new(table.clone(), Options::default());
        let served = gateway.clone();
        let server = HttpServer::new(move || App::new().configure(|cfg| served.configure(cfg)))
            .on_connect(|_, data| Gateway::on_connect(data))
            .workers(1)
            .disable_signals()
            .bind("127.0.0.1:0")
            .expect("a free port");
        let addr = server.addrs()[0];
        actix_web::rt::spawn(server.run());
        Node { gateway, table, addr }
    }

    fn set(&self, namespace: &str, location: Location) {
        self.table.0.lock().expect("the lock is not poisoned").insert(name(namespace), location);
    }

    fn forward(&self, namespace: &str, addr: SocketAddr) -> Arc<Remote> {
        let remote = Arc::new(Remote { addr, connections: 0.into(), is_replaced: watch::Sender::default() });
        self.set(namespace, Location::Remote(remote.clone()));
        remote
    }

    /// Sends a request on a new connection. `head` has the request line without the version, and any headers.
    async fn send(&self, head: &str, body: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.addr).await.expect("the node listens");
        let (line, headers) = head.split_once('\n').unwrap_or((head, "x-test: 1"));
        let length = if headers.contains("chunked") {
            String::new()
        } else {
            format!("content-length: {}\r\n", body.len())
        };
        let text = format!(
            "{line} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{length}{headers}\r\n\r\n{body}"
        );
        stream.write_all(text.as_bytes()).await.expect("the node reads");
        stream
    }

    /// Returns the complete response to a request.
    async fn ask(&self, head: &str, body: &str) -> String {
        read_all(&mut self.send(head, body).await).await
    }
}

/// Reads until the text contains `marker`.
async fn read_until(stream: &mut TcpStream, marker: &str) -> String {
    let mut bytes = Vec::new();
    while !String::from_utf8_lossy(&bytes).contains(marker) {
        let read = timeout(DEADLINE, stream.read_buf(&mut bytes)).await.expect("data arrives in time");
        assert!(read.is_ok_and(|read| read > 0), "no {marker:?} in {}", String::from_utf8_lossy(&bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Reads until the connection is closed or reset.
async fn read_all(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    drop(timeout(DEADLINE, stream.read_to_end(&mut bytes)).await.expect("the connection closes in time"));
    String::from_utf8_lossy(&bytes).into_owned()
}

#[track_caller]
fn check(response: &str, status: u16, part: &str) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status} ")) && response.contains(part), "{response}");
}

/// Starts a node that owns `default` and one that owns `shop`, with nothing mounted yet.
fn pair() -> (Node, Node, Arc<Remote>) {
    let (a, b) = (Node::start(), Node::start());
    b.forward("default", a.addr);
    let remote = a.forward("shop", b.addr);
    (a, b, remote)
}

/// Sends a request to a node that forwards `shop` to a plain listener. Returns the client's connection, and
/// the owner's connection after the request has arrived.
async fn forwarded_to_mock() -> (TcpStream, TcpStream, Arc<Remote>) {
    let (node, listener) = (Node::start(), TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
    let remote = node.forward("shop", listener.local_addr().expect("an address"));
    let client = node.send("POST /n/shop/api/v1/fetch", "{}").await;
    let accepted = timeout(DEADLINE, listener.accept()).await.expect("the node connects in time");
    let (mut owner, _) = accepted.expect("a connection");
    read_until(&mut owner, "{}").await;
    (client, owner, remote)
}

#[actix_rt::test]
async fn requests_and_responses_pass_through_a_node_unchanged() {
    let (a, b, _) = pair();
    let default = mount_open(&a.gateway, "default", Fake::empty());
    let shop = mount_open(&b.gateway, "shop", Fake::empty());
    let payload = "商".repeat(200_000);
    let job = format!(r#"{{"kind":"k","payload":"{payload}"}}"#);
    check(&a.ask("POST /n/shop/api/v1/jobs", &job).await, 201, "location: /n/shop/api/v1/jobs/");
    let id = *shop.data.lock().unwrap().jobs.keys().next().unwrap();
    let found = a.ask(&format!("GET /n/shop/api/v1/jobs/{id}?queue=default"), "").await;
    assert!(found.contains(&payload) && found.matches("content-security-policy").count() == 1);

    let head = "POST /n/shop/api/v1/jobs\ntransfer-encoding: chunked";
    check(&a.ask(head, "5\r\n{\"kin\r\n7\r\nd\":\"k\"}\r\n0\r\n\r\n").await, 201, "\"id\"");
    let head = format!("POST /api/v1/jobs\nauthorization: Bearer {}", token_of("shop"));
    check(&a.ask(&head, r#"{"kind":"k"}"#).await, 201, "\"id\"");
    assert_eq!([shop, default].map(|fake| fake.data.lock().unwrap().jobs.len()), [3, 0]);

    let probe = a.ask("HEAD /n/shop/readyz", "").await;
    assert!(probe.contains("content-length: 6\r\n") && probe.ends_with("\r\n\r\n"), "{probe}");
    check(&b.ask("GET /n/absent/api/v1/queues", "").await, 404, "unknown_namespace");
}

#[actix_rt::test]
async fn each_request_of_a_connection_is_routed_and_connections_to_the_owner_are_reused() {
    let (a, b, remote) = pair();
    mount_open(&a.gateway, "default", Fake::empty());
    mount_open(&b.gateway, "shop", Fake::busy());
    let mut client = TcpStream::connect(a.addr).await.unwrap();
    for _ in 0..10 {
        for (base, marker) in [("/n/shop", "}]"), ("", "[]")] {
            let request = format!("GET {base}/api/v1/queues HTTP/1.1\r\nhost: localhost\r\n\r\n");
            client.write_all(request.as_bytes()).await.unwrap();
            let response = read_until(&mut client, marker).await;
            assert_eq!(response.contains("images"), base == "/n/shop", "{response}");
        }
    }
    assert!(remote.connections.load(Ordering::Relaxed) < 10);
}

#[actix_rt::test]
async fn nodes_that_name_each_other_as_the_owner_forward_a_request_once() {
    let (a, b, there) = pair();
    let back = b.forward("shop", a.addr);
    check(&a.ask("GET /n/shop/api/v1/queues", "").await, 503, "retry-after: 1");
    assert_eq!([there, back].map(|remote| remote.connections.load(Ordering::Relaxed)), [1, 0]);
}

#[actix_rt::test]
async fn node_without_namespaces_answers_probes_and_explains_a_missing_owner() {
    let node = Node::start();
    node.set("shop", Location::Unavailable("no node owns <shop>".to_owned()));
    check(&node.ask("GET /healthz", "").await, 200, "ok");
    check(&node.ask("GET /readyz", "").await, 503, "no namespace has an owner");
    check(&node.ask("GET /metrics/node", "").await, 200, "windlass_node_info");
    check(&node.ask("GET /metrics/owned", "").await, 200, "content-length: 0");
    check(&node.ask("GET /n/shop/api/v1/queues\naccept: text/html", "").await, 503, "\"unavailable\"");
    check(&node.ask("GET /n/shop/\naccept: text/html", "").await, 503, "no node owns &#60;shop");
}

#[actix_rt::test]
async fn request_is_not_repeated_when_the_owner_closes_without_a_response() {
    let (mut client, owner, remote) = forwarded_to_mock().await;
    drop(owner);
    check(&read_all(&mut client).await, 502, "may have been executed");
    assert_eq!(remote.connections.load(Ordering::Relaxed), 1);
}

#[actix_rt::test]
async fn request_to_a_suspended_owner_ends_when_the_owner_is_replaced() {
    let (mut client, mut owner, remote) = forwarded_to_mock().await;
    remote.is_replaced.send_replace(true);
    check(&read_all(&mut client).await, 502, "another node took over");
    assert_eq!(read_all(&mut owner).await, "", "the connection to the owner is closed");
}

#[actix_rt::test]
async fn response_that_the_owner_cuts_short_does_not_look_complete() {
    let (mut client, mut owner, _remote) = forwarded_to_mock().await;
    owner.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n").await.unwrap();
    check(&read_until(&mut client, "first").await, 200, "transfer-encoding: chunked");
    drop(owner);
    assert!(!read_all(&mut client).await.contains("0\r\n\r\n"));
}

#[actix_rt::test]
async fn stream_from_the_owner_is_closed_when_its_client_is_gone() {
    let (mut client, mut owner, _remote) = forwarded_to_mock().await;
    owner.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n").await.unwrap();
    read_until(&mut client, "first").await;
    drop(client);
    let writing = async {
        while owner.write_all(b"4\r\nmore\r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, writing).await.expect("the node closes its connection to the owner");
}

#[actix_rt::test]
async fn live_updates_are_forwarded_with_their_links_until_the_node_stops() {
    let (a, b, _) = pair();
    mount_open(&b.gateway, "shop", Fake::busy());
    let mut client = a.send("GET /n/shop/live?page=%2Fqueues", "").await;
    read_until(&mut client, "href=\"/n/shop/queues/images\"").await;
    a.gateway.stop();
    assert!(read_all(&mut client).await.ends_with("0\r\n\r\n"));
}

#[actix_rt::test]
async fn live_updates_show_other_namespaces_only_to_cluster_tokens() {
    let node = Node::start();
    mount_closed(&node.gateway, "shop");
    let watch = |token| format!("GET /n/shop/live?page=%2Fnamespaces\nauthorization: Bearer {token}");
    let mut all = node.send(&watch(cluster_token()), "").await;
    read_until(&mut all, "event: patch").await;
    let own = read_until(&mut node.send(&watch(token_of("shop")), "").await, "event: down").await;
    assert!(!own.contains("event: patch"), "{own}");
}

#[actix_rt::test]
async fn only_the_session_of_a_cluster_token_is_valid_on_other_nodes_until_it_signs_out() {
    let (a, b, _) = pair();
    mount_closed(&a.gateway, "default");
    mount_closed(&b.gateway, "shop");
    let sign_in = async |base: &str, token: String| {
        let response = a.ask(&format!("POST {base}/login"), &format!("token={token}")).await;
        let cookie = response.split("set-cookie: ").nth(1).and_then(|rest| rest.split(';').next());
        format!("cookie: {}", cookie.unwrap_or_else(|| panic!("no cookie in {response}")))
    };
    for (here, there) in [("", "/n/shop"), ("/n/shop", "")] {
        let own = sign_in(here, token_of(if here.is_empty() { "default" } else { "shop" })).await;
        check(&a.ask(&format!("GET {there}/api/v1/queues\n{own}"), "").await, 401, "unauthenticated");

        let cookie = sign_in(here, cluster_token()).await;
        check(&a.ask(&format!("GET {there}/api/v1/queues\n{cookie}"), "").await, 200, "images");
        check(&a.ask(&format!("POST {there}/logout\n{cookie}"), "").await, 303, "/login");
        check(&a.ask(&format!("GET {here}/api/v1/queues\n{cookie}"), "").await, 401, "unauthenticated");
    }
}

#[actix_rt::test]
async fn signing_out_fails_and_keeps_the_cookie_until_the_stored_session_has_ended() {
    let (a, b, _) = pair();
    mount_closed(&a.gateway, "default");
    let is_store_down = mount_closed(&b.gateway, "shop");
    let response = a.ask("POST /n/shop/login", &format!("token={}", token_of("shop"))).await;
    let cookie = response.split("set-cookie: ").nth(1).and_then(|rest| rest.split(';').next()).unwrap();
    let sign_out = format!("POST /logout\ncookie: {cookie}; windlass_session=other");
    let fails = async || {
        let response = a.ask(&sign_out, "").await;
        check(&response, 503, "still signed in to shop");
        assert!(response.contains("windlass_session=;") && !response.contains("windlass_session.shop="));
    };
    a.set("shop", Location::Unavailable("no owner".to_owned()));
    fails().await;
    // The former owner responds, but no longer has the namespace.
    a.forward("shop", Node::start().addr);
    fails().await;
    a.forward("shop", b.addr);
    is_store_down.store(true, Ordering::Relaxed);
    fails().await;
    fails().await;
    is_store_down.store(false, Ordering::Relaxed);
    check(&a.ask(&sign_out, "").await, 303, "windlass_session.shop=;");
    check(&a.ask(&format!("GET /n/shop/api/v1/queues\ncookie: {cookie}"), "").await, 401, "unauthenticated");
}
