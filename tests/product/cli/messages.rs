//! These tests publish, route and watch messages from the command line, with the AMQP port disabled.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::json;
use windlass_tests::wait::until_blocking;

use crate::cli::support::{Server, TIMEOUT, windlass};

#[test]
fn messages_reach_the_queues_subscribed_to_their_topic() {
    let server = Server::start();
    let output = server.run(&["message", "publish", "orders.eu.created"]).ok();
    assert_eq!(output.out, "the message was not routed to any queue\n");
    server.run(&["message", "publish", "orders.eu.created", "--must-route"]).fails(3);
    let output = server.run(&["message", "subscribe", "billing", "orders.*.created", "refunds"]).ok();
    assert_eq!(output.out, "queue billing is subscribed to orders.*.created, refunds\n");
    server.run(&["message", "subscribe", "audit", "#"]).ok();
    let output = server.run(&["message", "route", "orders.eu.created"]).ok().out;
    let rows: Vec<Vec<&str>> = output.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows, [["audit", "#", "amq.topic"], ["billing", "orders.*.created", "amq.topic"]]);
    let output = server.run(&["message", "publish", "orders.eu.created", "--payload", "{\"order\":7}"]).ok();
    assert_eq!(output.out, "published to 2 queues\n");
    let jobs = server.run(&["job", "list", "--queue", "billing", "--json"]).ok().json();
    assert_eq!(
        (&jobs["jobs"][0]["kind"], &jobs["jobs"][0]["payload"]),
        (&json!("orders.eu.created"), &json!({"order": 7}))
    );
    server.run(&["message", "subscribe", "large", "orders.#", "--where", "state:dead"]).fails(2);
    server.run(&["message", "subscribe", "large", "orders.#", "--where", "args.order>9"]).ok();
    let publish = |payload| server.run(&["message", "publish", "orders.eu", "--payload", payload]).ok().out;
    assert_eq!(
        [publish(r#"{"order":7}"#), publish(r#"{"order":70}"#)],
        ["published to 1 queue\n", "published to 2 queues\n"]
    );
    let routes = server.run(&["message", "route", "orders.eu"]).ok().out;
    assert!(routes.contains("orders.# if args.order>9"), "{routes}");
    server.run(&["message", "subscribe", "large"]).ok();
    // Subscribing again replaces the queue's topics.
    server.run(&["message", "subscribe", "billing", "refunds"]).ok();
    assert_eq!(server.run(&["message", "publish", "orders.eu.created"]).ok().out, "published to 1 queue\n");
}

#[test]
fn schedule_can_publish_messages_to_a_topic() {
    let server = Server::start();
    let add = ["schedule", "add", "due", "--cron", "0 6 * * *", "--publish", "reports.due"];
    server.run(&[&add[..], &["--exchange", "nowhere"]].concat()).fails(3);
    server.run(&add).ok();
    let list = server.run(&["schedule", "list"]).ok().out;
    assert!(list.lines().any(|line| line.starts_with("due") && line.contains("reports.due")), "{list}");
    for queue in ["mail", "archive"] {
        server.run(&["message", "subscribe", queue, "reports.*"]).ok();
    }
    let id = server.run(&["schedule", "trigger", "due"]).ok().out;
    for queue in ["mail", "archive"] {
        let jobs = server.run(&["job", "list", "--queue", queue, "--json"]).ok().json();
        assert_eq!(
            (&jobs["jobs"][0]["kind"], &jobs["jobs"][0]["id"]),
            (&json!("reports.due"), &json!(id.trim()))
        );
    }
}

#[test]
fn queue_publishes_events_for_finished_jobs() {
    let server = Server::start();
    server.run(&["queue", "events", "mail", "ready"]).fails(2);
    let output = server.run(&["queue", "events", "mail", "cancelled", "dead"]).ok();
    assert_eq!(output.out, "queue mail publishes events for these job states: dead, cancelled\n");
    assert_eq!(server.run(&["queue", "events", "mail"]).ok().out, output.out);
    for (pattern, is_mistyped) in [("job.*.mail", false), ("job.dead.mails", true)] {
        let output = server.run(&["exchange", "bind", "windlass.events", "alerts", pattern]).ok();
        assert_eq!(output.err.contains("matches no event"), is_mistyped, "{}", output.err);
    }
    server.run(&["message", "publish", "job.dead.mail", "--exchange", "windlass.events"]).fails(2);
    let id = server.run(&["job", "enqueue", "send", "--queue", "mail"]).ok().out;
    server.run(&["job", "cancel", id.trim()]).ok();
    let event = until_blocking("the event arrives", TIMEOUT, || {
        let jobs = server.run(&["job", "list", "--queue", "alerts", "--json"]).ok().json();
        jobs["jobs"].get(0).cloned()
    });
    assert_eq!(event["kind"], "job.cancelled.mail");
    let payload = &event["payload"];
    assert_eq!(
        [&payload["id"], &payload["queue"], &payload["kind"], &payload["state"]],
        [&json!(id.trim()), &json!("mail"), &json!("send"), &json!("cancelled")]
    );
    server.run(&["queue", "events", "mail", "--off"]).ok();
}

#[test]
fn exchanges_can_be_added_bound_and_deleted_and_survive_a_server_crash() {
    let mut server = Server::start();
    server.run(&["exchange", "add", "alarms", "--type", "fanout"]).ok();
    server.run(&["exchange", "add", "alarms", "--type", "topic"]).fails(4);
    server.run(&["exchange", "bind", "alarms", "pager"]).ok();
    server.run(&["exchange", "bind", "nowhere", "pager"]).fails(3);
    server.kill_and_restart();
    let publish = ["message", "publish", "fire", "--exchange", "alarms"];
    assert_eq!(server.run(&publish).ok().out, "published to 1 queue\n");
    let list = server.run(&["exchange", "list"]).ok().out;
    let alarms: Vec<_> = list.lines().filter(|line| line.starts_with("alarms")).collect();
    assert!(alarms.len() == 1 && alarms[0].contains("fanout") && alarms[0].contains("pager"), "{list}");
    server.run(&["exchange", "unbind", "alarms", "pager"]).ok();
    assert_eq!(server.run(&publish).ok().out, "the message was not routed to any queue\n");
    server.run(&["exchange", "delete", "alarms"]).ok();
    server.run(&publish).fails(3);
}

#[test]
fn message_tail_prints_messages_without_removing_them_from_queues() {
    let server = Server::start();
    server.run(&["message", "subscribe", "billing", "orders.#"]).ok();
    let native = server.process.address("native");
    let mut tail = windlass(&["message", "tail", "orders.#", "--count", "2", "--server", &native])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the command starts");
    let routes = || server.run(&["message", "route", "orders.new"]).ok().out.lines().count();
    until_blocking("the tail has subscribed", TIMEOUT, || (routes() == 3).then_some(()));
    for payload in ["1", "2"] {
        server.run(&["message", "publish", "orders.new", "--payload", payload]).ok();
    }
    let lines: Vec<_> =
        BufReader::new(tail.stdout.take().expect("piped")).lines().map(|line| line.expect("text")).collect();
    assert_eq!(lines, ["orders.new  1", "orders.new  2"]);
    let ended = tail.wait_with_output().expect("the command exits");
    assert!(ended.status.success(), "{ended:?}");
    let jobs = server.run(&["job", "list", "--queue", "billing", "--json"]).ok().json();
    assert_eq!(jobs["jobs"].as_array().map(Vec::len), Some(2));
}
