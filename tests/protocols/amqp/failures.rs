//! Tests that failed messages are kept and visible with the default settings, and that clients do not see
//! them.

use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_tests::amqp::{Session, long, method, publish, short, table};
use windlass_tests::api::{Api, text};
use windlass_tests::process::{Server, binary};

struct Broker {
    server: Server,
    api: Api,
    session: Session,
    _data: tempfile::TempDir,
}

impl Broker {
    fn start(flags: &[&str]) -> Result<Broker> {
        let data = tempfile::tempdir()?;
        let server = Server::start(data.path(), &[&["--amqp", "127.0.0.1:0"], flags].concat())?;
        let session = Session::open(server.amqp.context("no AMQP port")?, "/", "any")?;
        Ok(Broker { api: Api::new(server.http), server, session, _data: data })
    }

    fn restart(&mut self) -> Result<()> {
        self.server.stop()?;
        self.server.restart()?;
        self.api = Api::new(self.server.http);
        Ok(())
    }

    /// Declares a queue, and returns the number of messages that a client sees in it.
    fn declare(&mut self, queue: &str, arguments: &[u8]) -> Result<u32> {
        let declare = method(1, (50, 10), &[b"\0\0", &short(queue), b"\x02", arguments]);
        let reply = self.session.call(&declare, [50, 11])?;
        Ok(u32::from_be_bytes(reply[1 + queue.len()..][..4].try_into()?))
    }

    /// Sends frames that have no reply, and waits until the server has read them.
    fn send(&mut self, frames: &[u8]) -> Result<()> {
        self.session.call(&[frames, &method(1, (60, 10), &[&[0; 7]])].concat(), [60, 11]).map(drop)
    }

    /// Gets the next message and rejects it.
    fn reject(&mut self, queue: &str, requeue: bool) -> Result<()> {
        self.until_count(queue, "ready", 1);
        let delivery = self.session.call(&method(1, (60, 70), &[b"\0\0", &short(queue), b"\0"]), [60, 71])?;
        self.send(&method(1, (60, 90), &[&delivery[..8], &[u8::from(requeue)]]))
    }

    #[track_caller]
    fn until_count(&self, queue: &str, state: &str, count: usize) -> Value {
        let has_count = |page: &Value| page["jobs"].as_array().is_some_and(|jobs| jobs.len() == count);
        self.api.until(&format!("/jobs?queue={queue}&state={state}"), has_count)["jobs"].take()
    }

    fn until_alert(&self, words: &str) {
        self.api.until("/alerts", |alerts| alerts.to_string().contains(words));
    }
}

#[test]
fn message_at_the_default_delivery_limit_is_dead_and_can_be_retried() -> Result<()> {
    let mut broker = Broker::start(&[])?;
    let quorum = table(&[("x-queue-type", "quorum")]);
    broker.declare("work", &quorum)?;
    broker.send(&publish(("", "work"), &[], b"poison"))?;
    (0..21).try_for_each(|_| broker.reject("work", true))?;
    let dead = broker.until_count("work", "dead", 1);
    assert_eq!(broker.declare("work", &quorum)?, 0);
    broker.api.post(&format!("/jobs/{}/retry", text(&dead[0]["id"])));
    broker.reject("work", true)?;
    broker.until_count("work", "dead", 1);
    broker.restart()?;
    assert_eq!(broker.until_count("work", "dead", 1)[0]["id"], dead[0]["id"]);
    Ok(())
}

#[test]
fn message_that_is_rejected_or_at_a_chosen_delivery_limit_is_cancelled_and_survives_a_restart() -> Result<()>
{
    let mut broker = Broker::start(&[])?;
    broker.declare("rejected", &table(&[("x-queue-type", "quorum")]))?;
    broker.declare("limited", &long(b"\x10x-delivery-limitI\0\0\0\0"))?;
    for (queue, requeue) in [("rejected", false), ("limited", true)] {
        broker.send(&publish(("", queue), &[], b"unwanted"))?;
        broker.reject(queue, requeue)?;
        broker.until_count(queue, "cancelled", 1);
    }
    broker.restart()?;
    for queue in ["rejected", "limited"] {
        assert_eq!(broker.api.jobs(queue, "cancelled").len(), 1, "{queue}");
    }
    Ok(())
}

#[test]
fn unroutable_dead_letter_survives_a_restart() -> Result<()> {
    let mut broker = Broker::start(&[])?;
    let arguments = table(&[("x-dead-letter-exchange", "absent")]);
    broker.declare("work", &arguments)?;
    broker.send(&publish(("", "work"), &[], b"failed"))?;
    broker.reject("work", false)?;
    broker.until_alert("the dead letters of queue work reach no queue");
    assert_eq!(broker.declare("work", &arguments)?, 0);
    broker.restart()?;
    broker.until_alert("the dead letters of queue work reach no queue");
    broker.until_count("work", "dead", 1);
    Ok(())
}

#[test]
fn unroutable_dead_letters_wait_for_a_binding_or_the_end_of_their_retention() -> Result<()> {
    let mut broker = Broker::start(&["--test"])?;
    for (queue, exchange) in [("brief", "absent"), ("work", "amq.fanout")] {
        broker.declare(queue, &table(&[("x-dead-letter-exchange", exchange)]))?;
        for count in 1..=2 {
            broker.send(&publish(("", queue), &[], b"failed"))?;
            broker.reject(queue, false)?;
            broker.until_alert(&format!("'{exchange}'; waiting: {count}"));
        }
    }
    broker.api.ok("PUT /queues/brief/retention", &json!({"dead_ms": 10_000}));
    broker.api.ok("POST /exchanges/amq.fanout/bindings", &json!({"queue": "letters"}));
    broker.api.advance(30_000);
    for (queue, state, count) in [("letters", "ready", 2), ("work", "dead", 0), ("brief", "dead", 0)] {
        broker.until_count(queue, state, count);
    }
    Ok(())
}

#[test]
fn failed_celery_task_is_dead_instead_of_succeeded_and_is_no_dead_letter() -> Result<()> {
    let mut broker = Broker::start(&[])?;
    broker.api.ok("POST /exchanges/amq.fanout/bindings", &json!({"queue": "letters"}));
    broker.declare("celery", &table(&[("x-dead-letter-exchange", "amq.fanout")]))?;
    let consume = method(1, (60, 20), &[b"\0\0", &short("celery"), &short("worker"), b"\0", &table(&[])]);
    broker.session.call(&consume, [60, 21])?;
    for id in ["early", "late", "silent"] {
        let task = publish(("", "celery"), &[("task", id), ("id", id)], b"[]");
        let delivery = broker.session.call(&task, [60, 60])?;
        let ack = method(1, (60, 80), &[&delivery[7..15], b"\0"]);
        let failure = json!({"type": "task-failed", "uuid": id, "traceback": "ValueError: no"}).to_string();
        // An application may give the exchange of its events any name.
        let event = publish(("amq.topic", "task.failed"), &[], failure.as_bytes());
        match id {
            "early" => [ack, event].iter().try_for_each(|frames| broker.send(frames))?,
            "late" => [event, ack].iter().try_for_each(|frames| broker.send(frames))?,
            _ => broker.send(&ack)?,
        }
    }
    broker.until_count("celery", "running", 0);
    let unknown = broker.until_count("celery", "succeeded", 1)[0].take();
    assert!(unknown["kind"] == "silent" && text(&unknown["reason"]).contains("outcome unknown"), "{unknown}");
    let list = ["job", "list", "--state", "succeeded", "--server", &broker.server.address()];
    let shown = String::from_utf8(Command::new(binary()).args(list).output()?.stdout)?;
    assert!(shown.contains("acknowledged") && !shown.contains("succeeded"), "{shown}");
    broker.until_alert("ValueError");
    let dead = broker.until_count("celery", "dead", 2);
    assert_eq!(broker.api.jobs("letters", "ready").len(), 0);

    // After a retry it is an ordinary message again.
    broker.api.post(&format!("/jobs/{}/retry", text(&dead[0]["id"])));
    let delivery = broker.session.call(&[], [60, 60])?;
    broker.send(&method(1, (60, 90), &[&delivery[7..15], b"\0"]))?;
    broker.until_count("letters", "ready", 1);
    Ok(())
}

#[test]
fn dead_messages_outlive_a_queue_that_ends_or_is_deleted_with_a_condition() -> Result<()> {
    const DURABLE: u8 = 2;
    const EXCLUSIVE: u8 = 4;
    const AUTO_DELETE: u8 = 8;
    let mut broker = Broker::start(&[])?;
    let queues = [
        ("empty", DURABLE),
        ("unused", DURABLE),
        ("plain", DURABLE),
        ("expiring", DURABLE),
        ("consumed", DURABLE | AUTO_DELETE),
        ("exclusive", EXCLUSIVE),
        ("transient", AUTO_DELETE),
    ];
    let target = table(&[("x-dead-letter-exchange", "absent")]);
    for (queue, flags) in queues {
        let expiry = if queue == "expiring" { &b"\x09x-expiresI\0\0\x08\0"[..] } else { &[] };
        let arguments = long(&[&target[4..], b"\x0dx-message-ttlI\0\0\0\x01", expiry].concat());
        let declare = method(1, (50, 10), &[b"\0\0", &short(queue), &[flags], &arguments]);
        let message = publish(("", queue), &[], queue.as_bytes());
        broker.session.call(&[declare, message].concat(), [50, 11])?;
        if expiry.is_empty() {
            broker.until_count(queue, "dead", 1);
        }
    }
    for (queue, conditions) in [("plain", 0), ("unused", 1), ("empty", 2)] {
        broker.session.call(&method(1, (50, 40), &[b"\0\0", &short(queue), &[conditions]]), [50, 41])?;
    }
    let consume = method(1, (60, 20), &[b"\0\0", &short("consumed"), &short("tag"), b"\0", &table(&[])]);
    broker.session.call(&consume, [60, 21])?;
    broker.session.call(&method(1, (60, 30), &[&short("tag"), b"\0"]), [60, 31])?;
    broker.until_count("windlass.dead", "dead", 4);
    broker.session = Session::open(broker.server.amqp.context("no AMQP port")?, "/", "any")?;
    broker.until_count("windlass.dead", "dead", 5);
    broker.restart()?;

    let kept = broker.until_count("windlass.dead", "dead", 6);
    let names = broker
        .api
        .get("/queues")
        .as_array()
        .context("a list")?
        .iter()
        .map(|it| it["name"].clone())
        .collect::<Vec<_>>();
    for (queue, _) in queues {
        assert!(!names.contains(&json!(queue)), "{names:?}");
        let is_moved = |job: &&Value| job["kind"] == queue && text(&job["reason"]).contains(queue);
        let found = kept.as_array().into_iter().flatten().filter(is_moved).count();
        assert_eq!(found, usize::from(queue != "plain"), "{queue}: {kept}");
    }
    assert!(names.contains(&json!("windlass.dead")), "{names:?}");
    let found = broker.api.get("/jobs?filter=header.windlass-deleted-queue:empty");
    let copy = format!("POST /jobs/{}/copy", text(&found["jobs"][0]["id"]));
    broker.api.ok(&copy, &json!({"changes": {"queue": "again"}}));
    assert_eq!(broker.until_count("again", "ready", 1)[0]["payload"]["base64"], "ZW1wdHk=");
    Ok(())
}

/// A wait for the dead letters of each queue would outlast the harness's wait for the server.
#[test]
fn start_does_not_wait_for_the_dead_letters_of_transient_queues() -> Result<()> {
    const AUTO_DELETE: u8 = 8;
    let mut broker = Broker::start(&[])?;
    let target = table(&[("x-dead-letter-exchange", "absent")]);
    let arguments = long(&[&target[4..], b"\x0dx-message-ttlI\0\0\0\x01"].concat());
    let queues = Vec::from_iter((0..100).map(|index| format!("work-{index}")));
    for queue in &queues {
        let declare = method(1, (50, 10), &[b"\0\0", &short(queue), &[AUTO_DELETE], &arguments]);
        broker.session.call(&[declare, publish(("", queue), &[], b"failed")].concat(), [50, 11])?;
    }
    for queue in &queues {
        broker.until_count(queue, "dead", 1);
    }
    broker.restart()?;
    broker.api.until("/queues/windlass.dead", |it| it["queue"]["counts"]["dead"] == 100);
    Ok(())
}

#[test]
fn every_page_of_dead_messages_is_moved() -> Result<()> {
    let mut broker = Broker::start(&[])?;
    let target = table(&[("x-dead-letter-exchange", "absent")]);
    broker.declare("work", &long(&[&target[4..], b"\x0dx-message-ttlI\0\0\0\x01"].concat()))?;
    broker.send(&publish(("", "work"), &[], b"failed").repeat(450))?;
    broker.api.until("/queues/work", |it| it["queue"]["counts"]["dead"] == 450);
    broker.session.call(&method(1, (50, 40), &[b"\0\0", &short("work"), b"\x02"]), [50, 41])?;
    broker.api.until("/queues/windlass.dead", |it| it["queue"]["counts"]["dead"] == 450);
    Ok(())
}
