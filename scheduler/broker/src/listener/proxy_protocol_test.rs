//! Tests which PROXY headers an owner accepts.

use proptest::prelude::*;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::*;
const KEY: ProxyHeaderKey = ProxyHeaderKey([7; 16]);
const OTHER: ProxyHeaderKey = ProxyHeaderKey([8; 16]);

fn owner(keys: &[ProxyHeaderKey]) -> ProxyHeaders {
    ProxyHeaders::new(keys.iter().copied(), Clock::system()).at("native")
}

fn now() -> Timestamp {
    Clock::system().system_wall()
}

fn addr(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

fn peer() -> SocketAddr {
    addr("203.0.113.9:41234")
}

fn made(key: ProxyHeaderKey, port: &str, now: Timestamp) -> Vec<u8> {
    key.header(port, peer(), addr("10.0.0.6:7421"), now)
}

/// The expected bytes follow the public specification.
#[test]
fn encoded_header_matches_the_proxy_protocol_specification() {
    let v4 = made(KEY, "native", now());
    let head = b"\x0d\x0a\x0d\x0a\x00\x0d\x0aQUIT\x0a\x21\x11\x00\x38\xcb\x00\x71\x09\x0a\x00\x00\x06\xa1\x12\x1c\xfd\xe7\x00\x29\x01";
    assert_eq!((&v4[..head.len()], v4.len()), (&head[..], 72));
    let v6 = KEY.header("native", addr("[2001:db8::1]:1"), addr("[2001:db8::2]:2"), now());
    assert_eq!((&v6[12..16], v6.len()), (&b"\x21\x21\x00\x50"[..], BYTES_MAX));
}

#[test]
fn proxy_header_signed_by_a_cluster_node_is_accepted() {
    for (peer, at) in [
        ("203.0.113.9:41234", "10.0.0.6:7421"),
        ("[2001:db8::1]:41234", "[2001:db8::2]:7421"),
        ("[::ffff:203.0.113.9]:5", "0.0.0.0:7421"),
    ] {
        let (peer, made) = (addr(peer), KEY.header("native", addr(peer), addr(at), now()));
        for keys in [[KEY, OTHER], [OTHER, KEY]] {
            let classify = owner(&keys).classify(&[&made[..], b"more"].concat());
            assert_eq!(classify, FirstBytes::Header(made.len(), Some(peer)));
        }
        for length in 0..made.len() {
            assert_eq!(owner(&[KEY]).classify(&made[..length]), FirstBytes::Unfinished, "{length}");
        }
    }
}

#[test]
fn forged_or_unsigned_proxy_headers_are_rejected() {
    let wrong = |received: &[u8]| matches!(owner(&[KEY]).classify(received), FirstBytes::Wrong(_));
    assert!(
        wrong(&made(OTHER, "native", now())),
        "signed with the key of another cluster or of a much earlier owner"
    );
    assert!(wrong(&made(KEY, "http", now())), "signed for another port");
    let right = made(KEY, "native", now());
    for bit in 0..right.len() * 8 {
        let mut forged = right.clone();
        forged[bit / 8] ^= 1 << (bit % 8);
        let classify = owner(&[KEY]).classify(&forged);
        assert!(!matches!(classify, FirstBytes::Header(..)), "bit {bit}: {classify:?}");
    }
    // Unsigned headers as HAProxy itself sends them, for a client and for its own health checks.
    let plain = [&right[..14], &[0, 12], &right[16..28], b"GET / HTTP/1.1"].concat();
    let local = [&SIGNATURE[..], &[0x20, 0, 0, 0]].concat();
    assert!(wrong(&plain) && wrong(&local));
}

#[test]
fn client_address_in_an_expired_proxy_header_is_ignored() {
    let named = |at: u64| match owner(&[KEY]).classify(&made(KEY, "native", Timestamp(at))) {
        FirstBytes::Header(_, named) => named.is_some(),
        classify => panic!("{classify:?}"),
    };
    // Allow some slack, because on a busy machine seconds may pass before the verifier reads the clock.
    let (now, slack) = (now().0, 20_000);
    assert!(named(now - AGE_MS_MAX + slack) && named(now + AGE_MS_MAX - slack));
    assert!(!named(now - AGE_MS_MAX - slack) && !named(now + AGE_MS_MAX + slack));
}

#[test]
fn client_data_is_not_mistaken_for_a_proxy_header() {
    for received in
        ["GET / HTTP/1.1\r\n", "\r\nGET /", "HELLO {}", "\u{16}\u{3}", "\0\0\0\u{9}", "\r\n\r\n\0\r\nQUIT\r"]
    {
        assert_eq!(owner(&[KEY]).classify(received.as_bytes()), FirstBytes::Peer, "{received:?}");
    }
}

proptest! {
    #[test]
    fn random_bytes_are_never_accepted_as_a_proxy_header(received in proptest::collection::vec(any::<u8>(), 0..200), signed: bool) {
        let received = if signed { [&SIGNATURE[..], &received].concat() } else { received };
        prop_assert!(!matches!(owner(&[KEY]).classify(&received), FirstBytes::Header(..)));
    }
}

/// Two proxies have each added a header, and the one directly before the client's data is used. The data
/// arrives one byte at a time, to cover every split.
#[tokio::test]
async fn last_of_two_proxy_headers_sets_the_client_address() {
    let outer = OTHER.header("native", addr("10.0.0.6:50000"), addr("10.0.0.7:7421"), now());
    let received = [&outer[..], &made(KEY, "native", now()), b"hello"].concat();
    let (mut reader, mut writer) = tokio::io::duplex(1);
    let saying = tokio::spawn(async move { writer.write_all(&received).await });
    let (mut origin, mut buffer) = (
        PeerOrigin::open(addr("10.0.0.7:50001"), addr("10.0.0.8:7421"), Some(owner(&[KEY, OTHER]))),
        BytesMut::new(),
    );
    origin.read_header(&mut reader, &mut buffer).await.expect("believed");
    while buffer.len() < 5 {
        reader.read_buf(&mut buffer).await.expect("more");
    }
    assert_eq!((origin.peer(), &buffer[..]), (peer(), &b"hello"[..]));
    saying.await.expect("no panic").expect("said");
}

#[tokio::test]
async fn forwarded_client_does_not_get_the_user_of_the_proxy() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let at = listener.local_addr().expect("an address");
    let local = TcpStream::connect(at).await.expect("connected");
    let (_accepted, _) = listener.accept().await.expect("taken");
    for time in [now(), Timestamp(0)] {
        for (client, is_admitted) in [(peer(), false), (local.local_addr().expect("an address"), true)] {
            let mut proxy = TcpStream::connect(at).await.expect("connected");
            proxy
                .write_all(&[&KEY.header("native", client, at, time)[..], b"hello"].concat())
                .await
                .expect("said");
            let (mut stream, from) = listener.accept().await.expect("taken");
            let mut origin = PeerOrigin::open(from, at, None);
            owner(&[KEY]).take_origin(&mut stream, &mut origin).await.expect("believed");
            assert_eq!(origin.check_user().is_ok(), is_admitted, "{client} at {time:?}");
        }
    }
}

#[tokio::test]
async fn reading_the_proxy_header_leaves_client_data_in_the_stream() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let at = listener.local_addr().expect("an address");
    let take = async |received: Vec<u8>| {
        let mut client = TcpStream::connect(at).await.expect("connected");
        client.write_all(&received).await.expect("said");
        let (mut stream, from) = listener.accept().await.expect("taken");
        let mut origin = PeerOrigin::open(from, at, None);
        let taken =
            owner(&[KEY]).take_origin(&mut stream, &mut origin).await.map(|it| it.then(|| origin.peer()));
        client.shutdown().await.expect("closed");
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).await.expect("the rest");
        (taken.map(|taken| taken.map(|peer| (peer != from).then_some(peer))), rest)
    };
    let (taken, rest) = take([&made(KEY, "native", now())[..], b"GET /"].concat()).await;
    assert_eq!((taken.expect("believed"), &rest[..]), (Some(Some(peer())), &b"GET /"[..]));
    let (taken, rest) = take(b"\r\nGET /".to_vec()).await;
    assert_eq!((taken.expect("no header"), &rest[..]), (Some(None), &b"\r\nGET /"[..]));
    let (taken, _) = take([&made(OTHER, "native", now())[..], b"GET /"].concat()).await;
    assert!(taken.is_err());
}
