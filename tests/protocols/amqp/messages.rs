//! Tests that a message looks the same on every port, reaches any number of queues, and is counted if it is
//! dropped.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_tests::amqp::{Session, long, method, short, table};
use windlass_tests::api::Api;
use windlass_tests::clients::run;
use windlass_tests::http;
use windlass_tests::process::{Server, Setting};

use super::{Python, server};

const QUEUES: usize = 150;
const BODY_BYTES: usize = 4_000_000;

#[test]
#[ignore = "installs third-party clients"]
fn headers_dead_letters_and_events_work_across_protocols() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp/clients/with_messages.py");
    let data = tempfile::tempdir()?;
    let (mut server, port) = server(data.path())?;
    run(python.command().arg(script).args([format!("127.0.0.1:{port}"), server.http.to_string()]))?;
    server.stop()
}

fn publish(server: &Server) -> Result<u16> {
    let headers = [("Content-Type", "text/plain")];
    Ok(http::send(server.http, "POST", "/api/v1/publish/large", &headers, &vec![b'x'; BODY_BYTES])?.status)
}

/// Waits until every queue has `count` messages. Returns the largest resident memory that was seen meanwhile.
fn wait_for_copies(server: &mut Server, count: u64) -> Result<u64> {
    let (deadline, mut peak) = (Instant::now() + Duration::from_secs(120), 0);
    loop {
        peak = peak.max(server.process().resident_bytes()?);
        let queues: Vec<Value> = serde_json::from_str(&http::get(server.http, "/api/v1/queues")?.1)?;
        let complete = queues.iter().filter(|queue| queue["counts"]["ready"] == count).count();
        if complete == QUEUES {
            return Ok(peak);
        }
        ensure!(Instant::now() < deadline, "only {complete} queues have {count} messages");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "long"]
fn large_message_reaches_each_of_many_queues_exactly_once_despite_a_crash() -> Result<()> {
    let data = tempfile::tempdir()?;
    let env = vec![("WINDLASS_FAULT_POINTS".to_owned(), "transfer.after_commit=kill@1".to_owned())];
    let mut server =
        Server::start_in(Setting { env, ..Setting::default() }, data.path(), &["--memory", "32MiB"])?;
    for number in 0..QUEUES {
        let (path, json) =
            (format!("/api/v1/subscriptions/q{number}"), [("Content-Type", "application/json")]);
        let answer = http::send(server.http, "PUT", &path, &json, br#"{"topics":["large"]}"#)?;
        ensure!(answer.status == 200, "{}", answer.body);
    }
    ensure!(publish(&server).is_err(), "the server did not crash at the fault point");
    server.process().wait(Duration::from_secs(30))?;
    server.setting.env.clear();
    server.restart()?;
    let peak = wait_for_copies(&mut server, 1)?;
    // The documented memory limit for this configuration is 320 MiB. Holding all copies of the message in
    // memory would take 572 MiB.
    ensure!(peak < 320 << 20, "the server used {} MiB", peak >> 20);
    ensure!(publish(&server)? == 201);
    wait_for_copies(&mut server, 2)?;
    server.stop()
}

#[test]
fn message_with_a_topic_has_that_kind_whatever_its_type_property_is() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &["--amqp", "127.0.0.1:0"])?;
    let api = Api::new(server.http);
    api.ok("PUT /subscriptions/q", &json!({"topics": ["orders.*"]}));
    let mut session = Session::open(server.amqp.expect("the port is on"), "/", "")?;
    for (exchange, routing_key, kind) in
        [("amq.topic", "orders.new", "orders.new"), ("", "q", "OrderCreated")]
    {
        // The content header of an empty message whose only property is `type`.
        let header = [&[0, 60, 0, 0][..], &[0; 8], &[0, 0x20], &short("OrderCreated")].concat();
        let publish = method(1, (60, 40), &[b"\0\0", &short(exchange), &short(routing_key), b"\0"]);
        let qos = method(1, (60, 10), &[&[0; 7]]);
        session.call(&[&publish[..], &[2, 0, 1], &long(&header), &[0xce], &qos].concat(), [60, 11])?;
        let job = api.fetch(json!({"queues": ["q"], "wait_ms": 40_000})).pop().expect("a job");
        assert_eq!(job.job["kind"], kind);
    }
    Ok(())
}

#[test]
fn misspelt_dead_letter_strategy_is_refused() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &["--amqp", "127.0.0.1:0"])?;
    let mut session = Session::open(server.amqp.expect("the port is on"), "/", "")?;
    let declare = |queue, strategy| {
        method(
            1,
            (50, 10),
            &[b"\0\0", &short(queue), b"\x02", &table(&[("x-dead-letter-strategy", strategy)])],
        )
    };
    session.call(&declare("a", "at-most-once"), [50, 11])?;
    let close = session.call(&declare("b", "at_least_once"), [20, 40])?;
    ensure!(String::from_utf8_lossy(&close).contains("expected at-most-once or at-least-once"), "{close:?}");
    Ok(())
}
