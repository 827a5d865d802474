//! Tests the proxy with raw TCP connections: forwarding, closing, and the responses that it generates in each
//! protocol.

use std::future::Future;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener as Owner;
use windlass_broker::listener::ProxyHeaders;
use windlass_core::cluster::Nonce;
use windlass_core::limits;
use windlass_core::requests::ErrorCode;
use windlass_core::wire::{ServerFrame, decode_exact, next_frame};

use super::*;

/// Extra time allowed for a busy machine.
const SLACK: Duration = Duration::from_secs(10);

type OwnerSender = watch::Sender<Option<RelayTarget>>;

fn run(test: impl Future<Output = ()>) {
    actix_rt::System::new()
        .block_on(async { timeout(Duration::from_secs(60), test).await.expect("in time") });
}

fn config(protocol: Protocol, owner: watch::Receiver<Option<RelayTarget>>) -> RelayConfig {
    let (node, traffic, clock) = ("n2".into(), Traffic::default(), Clock::system());
    RelayConfig { protocol, tls: false, owner, node, traffic, clock, descriptors: 9 }
}

/// Opens a proxy on a free port. Returns the proxy, the sender that sets its owner, and its address.
fn open(protocol: Protocol, tls: bool, descriptors: u32) -> (Relay, OwnerSender, SocketAddr) {
    let (set_owner, owner) = watch::channel(None);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a listener that does not block");
    let at = listener.local_addr().expect("an address");
    let config = RelayConfig { tls, descriptors, ..config(protocol, owner) };
    let relay = Relay::open(listener, config, &CancellationToken::new()).expect("a relay");
    (relay, set_owner, at)
}

async fn owner() -> (Owner, Option<RelayTarget>) {
    let owner = Owner::bind("127.0.0.1:0").await.expect("a port");
    let target = owner.local_addr().expect("an address").to_string();
    (owner, Some(RelayTarget::plain(target)))
}

async fn dial(at: SocketAddr) -> TcpStream {
    TcpStream::connect(at).await.expect("the proxy accepts connections")
}

/// Reads until the other side closes or resets the connection.
async fn read_to_end(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut all = Vec::new();
    let reading = async { while stream.read_buf(&mut all).await.is_ok_and(|read| read > 0) {} };
    timeout(SLACK, reading).await.expect("the other side closes");
    all
}

/// Connects a client to the owner through the proxy, exchanges one message in each direction, and returns
/// both ends.
async fn pair(at: SocketAddr, owner: &Owner) -> (TcpStream, TcpStream) {
    let mut peer = dial(at).await;
    peer.write_all(b"hello").await.expect("written");
    let (mut served, _) = owner.accept().await.expect("a connection");
    let mut got = [0; 5];
    served.read_exact(&mut got).await.expect("arrived");
    served.write_all(&got).await.expect("written");
    peer.read_exact(&mut got).await.expect("arrived");
    assert_eq!(&got, b"hello");
    (peer, served)
}

/// Returns pseudo-random bytes, so that missing, duplicated or reordered bytes are detected.
fn pattern(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed;
    let mut byte = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..length).map(|_| byte()).collect()
}

#[test]
fn proxy_copies_large_transfers_in_both_directions_and_supports_half_close() {
    run(async {
        let (relay, set_owner, at) = open(Protocol::Native, false, 20);
        let (owner, target) = owner().await;
        set_owner.send_replace(target);
        let (peer, served) = pair(at, &owner).await;
        let (up, down) = (pattern(1, 9 << 20), pattern(2, 7 << 20));
        let say = |stream: TcpStream, text: Vec<u8>| async move {
            let (mut reader, mut writer) = stream.into_split();
            let saying = async {
                writer.write_all(&text).await.expect("written");
                writer.shutdown().await.expect("closed");
            };
            tokio::join!(saying, read_to_end(&mut reader)).1
        };
        let (heard, arrived) = tokio::join!(say(peer, up.clone()), say(served, down.clone()));
        assert!(heard == down && arrived == up, "{} {}", heard.len(), arrived.len());
        let figures = relay.figures();
        assert_eq!(figures.up_bytes, up.len() as u64 + 5);
        assert_eq!(figures.down_bytes, down.len() as u64 + 5);
        while relay.figures().connections > 0 {
            tokio::task::yield_now().await;
        }
    });
}

#[test]
fn proxied_connections_are_closed_only_when_another_node_becomes_the_owner() {
    run(async {
        let (relay, set_owner, at) = open(Protocol::Native, false, 20);
        let (first, target) = owner().await;
        set_owner.send_replace(target.clone());
        let (mut peer, mut served) = pair(at, &first).await;
        // Connections stay open while the owner is unknown, and when the same owner is reported again.
        set_owner.send_replace(None);
        set_owner.send_replace(target);
        peer.write_all(b"still").await.expect("written");
        let mut got = [0; 5];
        served.read_exact(&mut got).await.expect("arrived");
        assert_eq!((&got, relay.figures().cut), (b"still", 0));
        // The first owner behaves as if suspended. It neither reads nor closes its connection.
        let (second, target) = owner().await;
        set_owner.send_replace(target);
        assert_eq!(read_to_end(&mut peer).await, b"");
        assert_eq!(relay.figures().cut, 1);
        pair(at, &second).await;
    });
}

#[test]
fn http_request_that_the_owner_leaves_unanswered_gets_status_502() {
    for (end, begun) in
        ["replaced", "dead", "taken over"].into_iter().flat_map(|end| [(end, ""), (end, "HTTP/1.1 2")])
    {
        run(async {
            let (relay, set_owner, at) = open(Protocol::Http, false, 20);
            let (first, target) = owner().await;
            set_owner.send_replace(target);
            let mut peer = dial(at).await;
            peer.write_all(b"POST /api/v1/heartbeat HTTP/1.1\r\n\r\n").await.expect("written");
            let (mut served, _) = first.accept().await.expect("a connection");
            served.read_exact(&mut [0; 35]).await.expect("arrived");
            served.write_all(begun.as_bytes()).await.expect("written");
            peer.read_exact(&mut vec![0; begun.len()]).await.expect("arrived");
            match end {
                "replaced" => _ = set_owner.send_replace(owner().await.1),
                "dead" => drop(served),
                _ => relay.close().await,
            }
            let rest = String::from_utf8(read_to_end(&mut peer).await).expect("text");
            if begun.is_empty() {
                assert!(rest.starts_with("HTTP/1.1 502") && rest.contains("no_response"), "{end}: {rest}");
            } else {
                assert_eq!(rest, "", "{end}");
            }
        });
    }
}

#[test]
fn proxy_holds_a_connection_until_a_dead_owner_is_replaced() {
    run(async {
        let (relay, set_owner, at) = open(Protocol::Native, false, 20);
        let (gone, target) = owner().await;
        drop(gone);
        set_owner.send_replace(target);
        let mut peer = dial(at).await;
        peer.write_all(b"early").await.expect("written");
        tokio::time::sleep(2 * REDIAL).await;
        let (owner, target) = owner().await;
        set_owner.send_replace(target);
        let (mut served, _) = owner.accept().await.expect("a connection");
        let mut got = [0; 5];
        served.read_exact(&mut got).await.expect("arrived");
        assert_eq!((&got, relay.figures().refused), (b"early", 0));
    });
}

#[test]
fn each_protocol_gets_a_retryable_error_if_there_is_no_owner() {
    run(async {
        let says = |protocol, tls, target: Option<RelayTarget>| async move {
            let (relay, set_owner, at) = open(protocol, tls, 20);
            set_owner.send_replace(target);
            let begun = Instant::now();
            let mut peer = dial(at).await;
            peer.write_all(b"GET /api/v1/overview HTTP/1.1\r\n\r\n").await.expect("written");
            let text = read_to_end(&mut peer).await;
            assert!(begun.elapsed() >= OWNER_WAIT && begun.elapsed() < OWNER_WAIT + SLACK);
            assert_eq!(relay.figures().refused, 1);
            text
        };
        let (gone, target) = owner().await;
        drop(gone);
        let (native, http, faktory, tls) = tokio::join!(
            says(Protocol::Native, false, None),
            says(Protocol::Http, false, target),
            says(Protocol::Faktory, false, None),
            says(Protocol::Http, true, None),
        );
        let mut native = BytesMut::from(&native[..]);
        let body = next_frame(&mut native, limits::FRAME_BYTES_MAX).expect("a frame").expect("a whole one");
        let Ok(ServerFrame::Refused(error)) = decode_exact::<ServerFrame>(&body) else { panic!("{body:?}") };
        assert_eq!(error.code, ErrorCode::Unavailable);
        assert!(error.code.is_retryable() && error.retry_after_ms.is_some() && native.is_empty());
        let http = String::from_utf8(http).expect("text");
        let (head, body) = http.split_once("\r\n\r\n").expect("a head and a body");
        assert!(head.starts_with("HTTP/1.1 503 Service Unavailable\r\n"), "{head}");
        for header in ["content-type: application/problem+json", "retry-after: 1", "connection: close"] {
            assert!(head.lines().any(|line| line == header), "{head}");
        }
        assert!(head.lines().any(|line| line == format!("content-length: {}", body.len())), "{head}");
        let body: serde_json::Value = serde_json::from_str(body).expect("JSON");
        assert_eq!((&body["code"], &body["status"]), (&"unavailable".into(), &503.into()));
        assert!(body["detail"].as_str().is_some_and(|why| why.contains("cannot be reached")), "{body}");
        let faktory = String::from_utf8(faktory).expect("text");
        assert!(faktory.starts_with("+HI {\"v\":2}\r\n-ERR no node owns"), "{faktory}");
        assert_eq!(tls, b"", "the proxy cannot send an error on a TLS port");
    });
}

#[test]
fn browser_gets_an_error_page_if_there_is_no_owner() {
    run(async {
        let (_relay, _set_owner, at) = open(Protocol::Http, false, 20);
        let asks = |path: &str, accept: &str| {
            // Like the headers of real browsers, this one is longer than the proxy's first read.
            let request = format!(
                "GET {path} HTTP/1.1\r\nCookie: {}\r\nAccept: {accept}\r\nAccept-Language: zh-CN\r\n\r\n",
                "x".repeat(3_000)
            );
            async move {
                let mut peer = dial(at).await;
                peer.write_all(request.as_bytes()).await.expect("written");
                String::from_utf8(read_to_end(&mut peer).await).expect("text")
            }
        };
        let page = "text/html,application/xhtml+xml";
        let (shown, api, program) =
            tokio::join!(asks("/queues", page), asks("/api/v1/queues", page), asks("/queues", "*/*"));
        for answer in [&shown, &api, &program] {
            assert!(
                answer.starts_with("HTTP/1.1 503 ") && answer.contains("\r\nretry-after: 1\r\n"),
                "{answer}"
            );
        }
        assert!(shown.contains("\r\ncontent-type: text/html; charset=utf-8\r\n"), "{shown}");
        assert!(shown.contains("<bdi>n2</bdi>") && shown.contains("http-equiv=\"refresh\""), "{shown}");
        assert!(shown.contains("lang=\"zh-CN\""), "{shown}");
        assert!(api.contains("application/problem+json") && program.contains("application/problem+json"));
    });
}

/// The PROXY header is sent before any client data, regardless of which side sends first in the protocol.
#[test]
fn proxy_sends_the_client_address_to_the_owner() {
    run(async {
        for protocol in Protocol::ALL {
            let (_relay, set_owner, at) = open(protocol, false, 20);
            let (owner, target) = owner().await;
            let key = ProxyHeaderKey::from(Nonce(7));
            set_owner.send_replace(target.map(|target| RelayTarget { key: Some(key), ..target }));
            let mut peer = dial(at).await;
            peer.write_all(b"POST / HTTP/1.1\r\n").await.expect("written");
            let (mut served, from) = owner.accept().await.expect("a connection");
            let proxy_headers = ProxyHeaders::new([key], Clock::system()).at(protocol.name());
            let (mut origin, mut buffer) =
                (PeerOrigin::open(from, from, Some(proxy_headers)), BytesMut::new());
            origin.read_header(&mut served, &mut buffer).await.expect("believed");
            assert_eq!(origin.peer(), peer.local_addr().expect("an address"));
            assert_ne!(origin.peer(), from);
            while !buffer.ends_with(b"\r\n") {
                served.read_buf(&mut buffer).await.expect("more");
            }
            assert_eq!(&buffer[..], b"POST / HTTP/1.1\r\n");
        }
    });
}

#[test]
fn proxy_traffic_counters_are_kept_when_the_proxy_is_reopened() {
    run(async {
        let (owner, target) = owner().await;
        let traffic = Traffic::default();
        for round in 1..=2 {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            listener.set_nonblocking(true).expect("a listener that does not block");
            let at = listener.local_addr().expect("an address");
            let (_set_owner, owner_is) = watch::channel(target.clone());
            let config = RelayConfig { traffic: traffic.clone(), ..config(Protocol::Native, owner_is) };
            let relay = Relay::open(listener, config, &CancellationToken::new()).expect("a relay");
            drop(pair(at, &owner).await);
            while traffic.connections() > 0 {
                tokio::task::yield_now().await;
            }
            relay.close().await;
            assert_eq!((relay.figures().up_bytes, traffic.figures(Protocol::Http).up_bytes), (5 * round, 0));
        }
    });
}

#[test]
fn proxy_refuses_connections_over_its_connection_limit() {
    run(async {
        let (relay, set_owner, at) = open(Protocol::Faktory, false, 4);
        let (owner, target) = owner().await;
        set_owner.send_replace(target);
        let inside = [pair(at, &owner).await, pair(at, &owner).await];
        let third = read_to_end(&mut dial(at).await).await;
        let third = String::from_utf8(third).expect("text");
        assert!(third.contains("-ERR the limit of 2 connections has been reached"), "{third}");
        assert_eq!(relay.figures().connections, 2);
        drop(inside);
        while relay.figures().connections > 0 {
            tokio::task::yield_now().await;
        }
        pair(at, &owner).await;
    });
}

#[test]
fn proxy_responds_to_health_probes_and_forwards_other_requests() {
    run(async {
        let (_relay, set_owner, at) = open(Protocol::Http, false, 20);
        let ask = |request: &'static str| async move {
            let mut peer = dial(at).await;
            // Send one byte at a time, to cover every way in which the request can be split.
            for byte in request.as_bytes() {
                peer.write_all(&[*byte]).await.expect("written");
                tokio::task::yield_now().await;
            }
            String::from_utf8(read_to_end(&mut peer).await).expect("text")
        };
        let health = "GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n";
        let ready = "GET /readyz HTTP/1.1\r\nHost: a\r\n\r\n";
        let alive = ask(health).await;
        assert!(alive.starts_with("HTTP/1.1 200 OK\r\n") && alive.ends_with("\r\n\r\nok\n"), "{alive}");
        let idle = ask(ready).await;
        assert!(idle.starts_with("HTTP/1.1 503 ") && idle.contains("\"code\":\"unavailable\""), "{idle}");
        let (owner, target) = owner().await;
        set_owner.send_replace(target);
        let fine = ask(ready).await;
        assert!(fine.starts_with("HTTP/1.1 200 OK\r\n") && fine.ends_with("\r\n\r\nready\n"), "{fine}");
        drop(owner.accept().await.expect("the connection of the probe"));
        let owned = ask("GET /metrics/owned HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(owned.starts_with("HTTP/1.1 200 OK\r\n") && owned.ends_with("\r\n\r\n"), "{owned}");
        let own = ask("GET /metrics/node HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(own.contains("\r\ncontent-type: text/plain; version=0.0.4; charset=utf-8\r\n"), "{own}");
        for line in [
            "windlass_node_info{node=\"n2\",state=\"standby\"} 1",
            "windlass_node_has_owner 1",
            "windlass_relay_connections{port=\"http\"} 1",
            "windlass_relay_connections{port=\"native\"} 0",
        ] {
            assert!(own.lines().any(|said| said == line), "{line} in {own}");
        }
        let head = ask("HEAD /healthz HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(head.contains("content-length: 3\r\n") && head.ends_with("\r\n\r\n"), "{head}");
        let mut peer = dial(at).await;
        peer.write_all(b"GET /healthy").await.expect("written");
        let (mut served, _) = owner.accept().await.expect("a connection");
        let mut got = [0; 12];
        served.read_exact(&mut got).await.expect("arrived");
        assert_eq!(&got, b"GET /healthy");
        drop(owner);
        assert!(ask(ready).await.starts_with("HTTP/1.1 503 "));
    });
}

#[test]
fn proxy_times_out_an_incomplete_http_request() {
    run(async {
        let (relay, _set_owner, at) = open(Protocol::Http, false, 20);
        let (mut drips, mut silent) = (dial(at).await, dial(at).await);
        let begun = Instant::now();
        let dripping = async {
            for byte in b"GET /health" {
                drips.write_all(&[*byte]).await.expect("written");
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
            read_to_end(&mut drips).await
        };
        let (dripped, quiet) = tokio::join!(dripping, read_to_end(&mut silent));
        let took = begun.elapsed();
        assert!(took >= Duration::from_millis(limits::HANDSHAKE_MS_MAX - 500) && took < SLACK, "{took:?}");
        assert!(dripped.starts_with(b"HTTP/1.1 408 "), "{}", String::from_utf8_lossy(&dripped));
        assert_eq!(quiet, b"");
        drop((drips, silent));
        while relay.figures().connections > 0 {
            tokio::task::yield_now().await;
        }
    });
}

#[test]
fn closing_the_proxy_disconnects_forwarded_and_waiting_clients() {
    run(async {
        let (relay, set_owner, at) = open(Protocol::Faktory, false, 20);
        let (owner, target) = owner().await;
        set_owner.send_replace(target);
        let (mut peer, mut served) = pair(at, &owner).await;
        set_owner.send_replace(None);
        let mut waits = dial(at).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        relay.hold();
        peer.write_all(b"on").await.expect("written");
        let mut got = [0; 2];
        served.read_exact(&mut got).await.expect("open connections keep working");
        let begun = Instant::now();
        let ((), told) = tokio::join!(relay.close(), read_to_end(&mut waits));
        assert!(begun.elapsed() < OWNER_WAIT, "close does not wait for an owner");
        assert!(String::from_utf8_lossy(&told).contains("-ERR this node is changing its role"), "{told:?}");
        assert_eq!((read_to_end(&mut peer).await, read_to_end(&mut served).await), (vec![], vec![]));
    });
}

/// Uses two clones of a listener one after the other, as when a standby becomes the owner. Connections that
/// arrive in between wait in the backlog and are then served.
#[test]
fn no_connection_is_lost_when_the_proxy_hands_its_port_to_the_next_listener() {
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a listener that does not block");
        let at = listener.local_addr().expect("an address");
        let (set_owner, owner_is) = watch::channel(None);
        let config = config(Protocol::Native, owner_is);
        let stop = CancellationToken::new();
        let clone = listener.try_clone().expect("a clone");
        let relay = Relay::open(clone, config, &stop).expect("a relay");
        let (owner, target) = owner().await;
        set_owner.send_replace(target);
        let (mut peer, _served) = pair(at, &owner).await;
        stop.cancel();
        assert_eq!(read_to_end(&mut peer).await, b"", "cancelling the token also closes connections");
        relay.close().await;
        let waits = dial(at).await;
        let next = Port::adopt(listener, None, None).expect("the same port");
        let (taken, from) = timeout(SLACK, windlass_broker::listener::Listen::accept(&next))
            .await
            .expect("soon")
            .expect("taken");
        assert_eq!(from, waits.local_addr().expect("an address"));
        drop(taken);
    });
}

/// Measures the throughput of the proxy, which runs on its own thread as it does on a standby. Run it with
/// `cargo test --release -p windlass-scheduler manual_proxy_rate -- --ignored --nocapture`.
#[test]
#[ignore = "a measurement, not a test"]
fn manual_proxy_rate() {
    const ROUNDS: usize = 20_000;
    const BYTES: usize = 512 << 20;
    let (tell, told) = std::sync::mpsc::sync_channel(1);
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let thread = std::thread::spawn(move || {
        actix_rt::System::new().block_on(async {
            let (_relay, set_owner, at) = open(Protocol::Native, false, 20);
            tell.send((set_owner, at)).expect("the test thread is waiting");
            stopped.cancelled().await;
        });
    });
    let (set_owner, relayed) = told.recv().expect("a relay");
    actix_rt::System::new().block_on(async {
        let (owner, target) = owner().await;
        set_owner.send_replace(target);
        for (name, at) in [("direct", owner.local_addr().expect("an address")), ("relayed", relayed)] {
            let (mut peer, mut served) = pair(at, &owner).await;
            set_socket_options(&peer);
            set_socket_options(&served);
            let mut frame = [1; 64];
            let begun = Instant::now();
            for _ in 0..ROUNDS {
                peer.write_all(&frame).await.expect("written");
                served.read_exact(&mut frame).await.expect("arrived");
                served.write_all(&frame).await.expect("written");
                peer.read_exact(&mut frame).await.expect("arrived");
            }
            let round_us = begun.elapsed().as_secs_f64() * 1e6 / ROUNDS as f64;
            let (begun, chunk) = (Instant::now(), vec![1; 64 * 1024]);
            let saying = async {
                for _ in 0..BYTES / chunk.len() {
                    peer.write_all(&chunk).await.expect("written");
                }
            };
            let hearing = async {
                let (mut buffer, mut left) = (vec![0; 256 * 1024], BYTES);
                while left > 0 {
                    left -= served.read(&mut buffer).await.expect("arrived");
                }
            };
            tokio::join!(saying, hearing);
            let rate = BYTES as f64 / 1e6 / begun.elapsed().as_secs_f64();
            println!("{name}: {round_us:.1} µs per 64-byte round trip, {rate:.0} MB/s one way");
        }
    });
    stop.cancel();
    thread.join().expect("no panic");
}
