//! Tests authorisation on the AMQP port: the destinations to which a limited token may forward messages,
//! and the bindings that a token may add and remove.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use windlass_core::access::Role;
use windlass_core::requests::AccessTokenSpec;
use windlass_scheduler::testing::TestServer;
use windlass_tests::amqp::{long, method, short, table};

use crate::access::support::{limited, make, spec};

/// The ids of the success replies: `queue.declare-ok`, `queue.bind-ok`, `exchange.declare-ok`,
/// `exchange.bind-ok`, and those of the two methods that unbind.
const DONE: [&[u8]; 6] =
    [b"\0\x32\0\x33", b"\0\x28\0\x33", b"\0\x32\0\x0b", b"\0\x32\0\x15", b"\0\x28\0\x0b", b"\0\x28\0\x1f"];
/// The bytes of a `channel.close` with the reply code `ACCESS_REFUSED`.
const REFUSED: &[u8] = b"\0\x14\0\x28\x01\x93";

/// Sends a method on a new connection and returns whether it succeeded. Panics on any error other than
/// `ACCESS_REFUSED`.
fn is_allowed(at: SocketAddr, token: &str, asked: &[u8]) -> bool {
    let login = long(&[b"\0any\0", token.as_bytes()].concat());
    let hello = [
        b"AMQP\0\0\x09\x01".to_vec(),
        method(0, (10, 11), &[&table(&[]), &short("PLAIN"), &login, &short("en_US")]),
        method(0, (10, 31), &[&[0, 0, 0, 2, 0, 0, 0, 0]]),
        method(0, (10, 40), &[b"\x01/\0\0"]),
        method(1, (20, 10), &[b"\0"]),
    ];
    let close = method(0, (10, 50), &[b"\0\xc8\0\0\0\0\0"]);
    let mut stream = TcpStream::connect(at).expect("the port is open");
    stream.set_read_timeout(Some(std::time::Duration::from_secs(30))).expect("the socket can be configured");
    stream.write_all(&[&hello.concat()[..], asked, &close].concat()).expect("the frames are sent");
    // Close the write side, or the server would wait briefly for the client to disconnect.
    stream.shutdown(Shutdown::Write).expect("the socket can be configured");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("the connection ends");
    let has = |wanted: &[u8]| answer.windows(wanted.len()).any(|part| part == wanted);
    let is_done = DONE.iter().any(|done| has(done));
    assert!(is_done != has(REFUSED), "{answer:?}");
    is_done
}

fn declare_queue(queue: &str, arguments: &[(&str, &str)]) -> Vec<u8> {
    method(1, (50, 10), &[b"\0\0", &short(queue), b"\0", &table(arguments)])
}

fn declare_exchange(exchange: &str, arguments: &[(&str, &str)]) -> Vec<u8> {
    method(1, (40, 10), &[b"\0\0", &short(exchange), &short("fanout"), b"\0", &table(arguments)])
}

fn bind_queue(queue: &str, exchange: &str) -> Vec<u8> {
    method(1, (50, 20), &[b"\0\0", &short(queue), &short(exchange), &short(""), b"\0", &table(&[])])
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_scoped_token_can_forward_messages_only_to_its_own_queues() {
    let mut config = TestServer::config();
    config.amqp = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let server = TestServer::with(config).expect("the server starts");
    let all = make(&server, spec("first", Role::Admin)).await.expect("the first token").secret;
    let mail =
        make(&server, limited("mail", Role::Worker, &["mail*"])).await.expect("the token is created").secret;
    let at = server.node().amqp_addr().expect("an AMQP port");
    let (to, key) = ("x-dead-letter-exchange", "x-dead-letter-routing-key");
    let bind = |to: &str| {
        method(1, (40, 30), &[b"\0\0", &short(to), &short("mail.sent"), &short(""), b"\0", &table(&[])])
    };
    let cases = [
        (declare_queue("mail.1", &[(to, ""), (key, "mail.dead")]), true),
        (declare_queue("mail.2", &[(to, ""), (key, "admin")]), false),
        (declare_queue("mail.3", &[(to, "")]), false),
        (declare_queue("mail.4", &[(to, "mail.lost")]), true),
        (declare_queue("mail.5", &[(to, "amq.fanout")]), false),
        (declare_exchange("mail.sent", &[("alternate-exchange", "mail.lost")]), true),
        (declare_exchange("mail.other", &[("alternate-exchange", "amq.fanout")]), false),
        (declare_exchange("mail.lost", &[]), true),
        (bind("mail.lost"), true),
        (bind("amq.fanout"), false),
        (bind_queue("mail.1", "mail.lost"), true),
        (bind_queue("mail.1", "amq.fanout"), false),
    ];
    for (number, (asked, expected)) in cases.iter().enumerate() {
        assert_eq!(is_allowed(at, &mail, asked), *expected, "case {number}");
        assert!(is_allowed(at, &all, asked), "case {number} with an unlimited token");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_need_a_topic_of_the_token_and_only_a_worker_removes_them() {
    let mut config = TestServer::config();
    config.amqp = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let server = TestServer::with(config).expect("the server starts");
    make(&server, spec("first", Role::Admin)).await.expect("the first token");
    let token = async |role: Role| {
        let spec = limited(role.name(), role, &["blog*", "amq.*", "alarms"]);
        let spec = AccessTokenSpec { topics: vec!["posts.#".to_owned()], ..spec };
        make(&server, spec).await.expect("the token is created").secret
    };
    let (producer, worker) = (token(Role::Producer).await, token(Role::Worker).await);
    let at = server.node().amqp_addr().expect("an AMQP port");
    let binding = |ids: (u8, u8), to: &str, exchange: &str, key: &str| {
        let no_wait: &[u8] = if ids == (50, 50) { b"" } else { b"\0" };
        method(1, ids, &[b"\0\0", &short(to), &short(exchange), &short(key), no_wait, &table(&[])])
    };
    let (bind, unbind, bind_exchange, unbind_exchange) = ((50, 20), (50, 50), (40, 30), (40, 40));
    let cases = [
        (declare_queue("blog", &[]), [true; 2]),
        (declare_exchange("blog.all", &[]), [true; 2]),
        (declare_exchange("alarms", &[]), [true; 2]),
        (binding(bind, "blog", "amq.topic", "posts.*"), [true; 2]),
        (binding(bind, "blog", "amq.topic", "#"), [false; 2]),
        (binding(bind, "blog", "amq.direct", "posts.new"), [true; 2]),
        (binding(bind, "blog", "amq.direct", "invoices"), [false; 2]),
        (binding(bind, "blog", "amq.fanout", "posts.new"), [false; 2]),
        (binding(bind, "blog", "amq.headers", "posts.new"), [false; 2]),
        (binding(bind, "blog", "alarms", "posts.new"), [false; 2]),
        (binding(bind, "blog", "blog.all", ""), [true; 2]),
        (binding(bind_exchange, "blog.all", "amq.topic", "#"), [false; 2]),
        (binding(bind_exchange, "blog.all", "amq.topic", "posts.#"), [true; 2]),
        (binding(unbind, "blog", "amq.topic", "posts.*"), [false, true]),
        (binding(unbind_exchange, "blog.all", "amq.topic", "posts.#"), [false, true]),
    ];
    for (number, (asked, expected)) in cases.iter().enumerate() {
        assert_eq!(
            [&producer, &worker].map(|token| is_allowed(at, token, asked)),
            *expected,
            "case {number}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn support_cannot_use_the_amqp_or_the_faktory_port() {
    let mut config = TestServer::config();
    config.amqp = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let server = TestServer::with(config).unwrap();
    make(&server, spec("first", Role::Admin)).await.unwrap();
    let mut wanted = spec("helpdesk", Role::Support);
    let token = make(&server, wanted.clone()).await.unwrap().secret;
    let login = long(&[b"\0any\0", token.as_bytes()].concat());
    let mut stream = TcpStream::connect(server.node().amqp_addr().unwrap()).unwrap();
    let start = method(0, (10, 11), &[&table(&[]), &short("PLAIN"), &login, &short("en_US")]);
    let (tune, open) =
        (method(0, (10, 31), &[&[0, 0, 0, 2, 0, 0, 0, 0]]), method(0, (10, 40), &[b"\x01/\0\0"]));
    stream.write_all(&[&b"AMQP\0\0\x09\x01"[..], &start, &tune, &open].concat()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    assert!(String::from_utf8_lossy(&answer).contains("the role support is not valid for AMQP"));

    (wanted.name, wanted.faktory) = ("other".to_owned(), true);
    assert!(make(&server, wanted).await.unwrap_err().message.contains("the role support is only for"));
}
