//! Generators for streams, and the checks of their content.
//!
//! The ledger treats a stream like a queue with the same name, so every message that is confirmed through
//! any port must be found in the streams that are bound to it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_core::id::QueueName;
use windlass_core::limits::STREAM_FED_JOBS_MAX;
use windlass_core::requests::{PublishMany, ReadStream, StreamChange, StreamStart, SubscribeToStream, ops};

use super::burst::Burst;
use super::producers::destinations;
use super::routing::{exchange_name, pattern, routing_key};
use crate::random::ledger::{Mark, Rule, Terms, mark_of};
use crate::random::ports::http::{self, Call};
use crate::random::ports::send_or;
use crate::random::subscribers;
use crate::random::world::{Outcome, World};

/// The stream that keeps all messages of a run.
const LASTING: &str = "shop.stream";
/// The stream with tight limits. Other generators also use its name as that of a queue.
const BRIEF: &str = "shop.brief";
/// Larger streams are deleted between rounds, so that the load does not grow.
const MESSAGES_MAX: u64 = 5_000;

pub(super) fn name(world: &mut World) -> QueueName {
    world.dice.pick(&[LASTING, LASTING, BRIEF]).parse().expect("the name is valid")
}

fn start(world: &mut World) -> (StreamStart, &'static str) {
    let text = world.dice.pick(&[
        "first",
        "first",
        "last",
        "next",
        "0",
        "3",
        "999999999",
        "1s",
        "2020-01-01T00:00:00Z",
    ]);
    (text.parse().expect("the position is valid"), text)
}

fn call(route: &str, stream: &QueueName) -> Call {
    Call::new(&route.replace('…', "/api/v1/streams/{stream}"), &[stream.as_str()])
}

pub(super) fn put(world: &mut World) -> Result<()> {
    let (stream, topics) = (name(world), [pattern(world), pattern(world)]);
    let mut change = StreamChange::default().topics(topics.clone());
    if stream.as_str() == BRIEF {
        change = change.max_age(Duration::from_secs(world.dice.pick(&[0, 1, 3_600])));
        change = change.max_bytes(world.dice.maybe(0.7, &[1 << 10, 1 << 20]));
        world.ledger.add_rule(BRIEF, Rule::Drops, true);
        world.more_queues.push(BRIEF.to_owned());
    }
    let mut body = json!({"topics": topics});
    if let (Some(age), Some(bytes)) = (change.max_age_ms, change.max_bytes) {
        (body["max_age_ms"], body["max_bytes"]) = (json!(age), json!(bytes));
    }
    if world.dice.chance(0.4) {
        (change, body["consumer_expiry_ms"]) = (change.consumer_expiry(Duration::from_secs(1)), json!(1_000));
    }
    let http = call("PUT …", &stream).json(&body);
    send_or(world, &ops::PutStream { stream: stream.clone(), change: Box::new(change) }, [http])?;
    subscribers::add(world, &stream)
}

pub(super) fn delete(world: &mut World) -> Result<()> {
    let stream = name(world);
    let http = call("DELETE …", &stream);
    if !send_or(world, &ops::DeleteStream { stream: stream.clone() }, [http])?.is_refused() {
        world.ledger.excuse_queue(stream.as_str());
    }
    put(world)
}

pub(super) fn publish_many(world: &mut World) -> Result<()> {
    let (exchange, key, must_route) = (exchange_name(world), routing_key(world), world.dice.chance(0.2));
    let before = destinations(world, &exchange, &key)?;
    let mut confirmed = Vec::new();
    for part in Burst::new(world, before.len()).without_options().parts(8 << 20) {
        let jobs: Vec<_> = part.marks.clone().map(|mark| part.spec(mark)).collect();
        let texts = part
            .marks
            .clone()
            .map(|mark| format!(r#"{{"topic":{},"payload":{}}}"#, json!(key), part.payload(mark)));
        let http = Call::new("POST /api/v1/publish", &[])
            .query(&json!({"exchange": exchange, "must_route": must_route}))
            .json(&format!(r#"{{"messages":[{}]}}"#, texts.collect::<Vec<_>>().join(",")));
        let routing_keys = vec![key.clone(); jobs.len()];
        let request = PublishMany { exchange: Some(exchange.clone()), routing_keys, jobs, must_route };
        match send_or(world, &request, [http])? {
            Outcome::Accepted(_) => confirmed.extend(part.marks.clone().map(|mark| (mark, part.terms(mark)))),
            Outcome::Refused(_) => part.marks.for_each(|mark| world.ledger.refuse(mark)),
            Outcome::Unknown => {}
        }
    }
    for queue in &before & &destinations(world, &exchange, &key)? {
        confirmed.iter().for_each(|(mark, terms)| world.ledger.confirm(&queue, *mark, terms.clone()));
    }
    Ok(())
}

pub(super) fn subscribe(world: &mut World) -> Result<()> {
    let (stream, queue, (from, text), restart) =
        (name(world), world.queue(), start(world), world.dice.chance(0.3));
    let topics: Vec<_> = (0..world.dice.below(2)).map(|_| pattern(world)).collect();
    let http = Call::new("PUT /api/v1/subscriptions/{queue}", &[queue.as_str()])
        .json(&json!({"stream": stream, "topics": topics, "from": text, "restart": restart}));
    let wanted = SubscribeToStream { queue, stream, topics, filter: String::new(), from, restart };
    send_or(world, &wanted, [http]).map(drop)
}

/// Moves a consumer, reads at its position, and perhaps deletes it.
pub(super) fn consume(world: &mut World) -> Result<()> {
    const CONSUMER: &str = "/api/v1/streams/{stream}/consumers/{name}";
    let (stream, (position, text), if_new) = (name(world), start(world), world.dice.chance(0.3));
    let consumer = if world.dice.chance(0.1) { world.dice.odd_name() } else { "audit".to_owned() };
    let http = |method: &str| Call::new(&format!("{method} {CONSUMER}"), &[stream.as_str(), &consumer]);
    let mut set = ops::SetStreamConsumer {
        stream: stream.clone(),
        consumer: consumer.clone(),
        position,
        if_new,
        incarnation: None,
    };
    send_or(world, &set, [http("PUT").json(&json!({"offset": text, "if_new": if_new}))])?;
    let seek = json!({"do": "stream:seek", "stream": stream, "reader": "consumer:audit", "from": text, "confirm": "yes"});
    http::send(world, &Call::new("POST /do", &[]).form(&seek))?;
    let (topic, wait_ms) = (pattern(world), world.dice.pick(&[0, 5]));
    let query = json!({"consumer": consumer, "topic": topic, "wait_ms": wait_ms});
    let page = call("GET …/messages", &stream).query(&query);
    let (topics, named) = (vec![topic], Some(consumer.clone()));
    let read =
        ReadStream { stream: stream.clone(), consumer: named, topics, wait_ms, ..ReadStream::default() };
    if let Outcome::Accepted(page) = send_or(world, &read, [page])? {
        let incarnation = page["incarnation"].as_u64().unwrap_or(0) + u64::from(world.dice.chance(0.2));
        (set.if_new, set.incarnation) = (false, Some(incarnation));
        send_or(world, &set, [http("PUT").json(&json!({"offset": text, "incarnation": incarnation}))])?;
    }
    send_or(world, &ops::GetStream { stream: stream.clone() }, [call("GET …", &stream)])?;
    if world.dice.chance(0.4) {
        let request = ops::DeleteStreamConsumer { stream: stream.clone(), consumer: consumer.clone() };
        send_or(world, &request, [http("DELETE")])?;
    }
    Ok(())
}

/// Describes the settings of the streams, which a refused request must not change.
pub(crate) fn settings(world: &mut World) -> Result<Vec<String>> {
    Ok(world
        .admin(ops::ListStreams)?
        .iter()
        .map(|view| format!("stream {}, {}", view.name, view.limits()))
        .collect())
}

/// Adds the messages of all streams to `present`. Checks their order, and that no subscription of an idle
/// node lags without a reason.
pub(crate) fn list_messages(world: &mut World, present: &mut BTreeMap<(String, Mark), Terms>) -> Result<()> {
    for view in world.admin(ops::ListStreams)? {
        let (mut next, mut time) = (view.first, None);
        while next < view.end {
            let (stream, from) = (view.name.clone(), StreamStart::Offset(next));
            let read =
                ReadStream { stream, from, limit: Some(1_000), skip_deleted: true, ..ReadStream::default() };
            let page = world.admin(read)?;
            for message in page.messages {
                ensure!(message.offset >= next && Some(message.time) >= time, "{message:?} is out of order");
                (next, time) = (message.offset + 1, Some(message.time));
                present.extend(
                    mark_of(&message.payload.data)
                        .map(|mark| ((view.name.to_string(), mark), Terms::default())),
                );
            }
            next = page.next;
        }
        for reader in view.consumers.iter().filter(|reader| reader.is_queue && reader.lag > 0) {
            ensure!(may_be_full(world, reader.name.parse()?)?, "{reader:?} of {} is not fed", view.name);
        }
    }
    Ok(())
}

fn may_be_full(world: &mut World, queue: QueueName) -> Result<bool> {
    let Ok(report) = world.ask(ops::GetQueueSettings { queue: queue.clone() })? else {
        // The queue was temporary, and is gone.
        return Ok(true);
    };
    let (length, declared) = (report.length, world.admin(ops::GetQueueRouting { queue })?);
    let is_limited =
        !length.limits().is_empty() || declared.max_length.or(declared.max_length_bytes).is_some();
    let is_short = world.admin(ops::GetUsage)?.max_bytes.is_some();
    Ok(is_limited || is_short || length.length >= STREAM_FED_JOBS_MAX || length.bytes >= 32 << 20)
}

/// Deletes the large streams.
pub(crate) fn trim(world: &mut World) -> Result<()> {
    for view in world
        .admin(ops::ListStreams)?
        .into_iter()
        .filter(|view| view.messages() > MESSAGES_MAX || view.bytes > 32 << 20)
    {
        world.ledger.excuse_queue(view.name.as_str());
        world.admin(ops::DeleteStream { stream: view.name })?;
    }
    [LASTING, BRIEF].into_iter().try_for_each(|stream| subscribers::add(world, &stream.parse()?))
}
