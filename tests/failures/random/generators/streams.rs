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
use crate::random::tester::{Outcome, RandomTester};

/// The stream that keeps all messages of a run.
const LASTING: &str = "shop.stream";
/// The stream with tight limits. Other generators also use its name as that of a queue.
const BRIEF: &str = "shop.brief";
/// Larger streams are deleted between rounds, so that the load does not grow.
const MESSAGES_MAX: u64 = 5_000;

pub(super) fn name(tester: &mut RandomTester) -> QueueName {
    tester.dice.pick(&[LASTING, LASTING, BRIEF]).parse().expect("the name is valid")
}

fn start(tester: &mut RandomTester) -> (StreamStart, &'static str) {
    let text = tester.dice.pick(&[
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

pub(super) fn put(tester: &mut RandomTester) -> Result<()> {
    let (stream, topics) = (name(tester), [pattern(tester), pattern(tester)]);
    let mut change = StreamChange::default().topics(topics.clone());
    if stream.as_str() == BRIEF {
        change = change.max_age(Duration::from_secs(tester.dice.pick(&[0, 1, 3_600])));
        change = change.max_bytes(tester.dice.maybe(0.7, &[1 << 10, 1 << 20]));
        tester.ledger.add_rule(BRIEF, Rule::Drops, true);
        tester.more_queues.push(BRIEF.to_owned());
    }
    let mut body = json!({"topics": topics});
    if let (Some(age), Some(bytes)) = (change.max_age_ms, change.max_bytes) {
        (body["max_age_ms"], body["max_bytes"]) = (json!(age), json!(bytes));
    }
    if tester.dice.chance(0.4) {
        (change, body["consumer_expiry_ms"]) = (change.consumer_expiry(Duration::from_secs(1)), json!(1_000));
    }
    let http = call("PUT …", &stream).json(&body);
    send_or(tester, &ops::PutStream { stream: stream.clone(), change: Box::new(change) }, [http])?;
    subscribers::add(tester, &stream)
}

pub(super) fn delete(tester: &mut RandomTester) -> Result<()> {
    let stream = name(tester);
    let http = call("DELETE …", &stream);
    if !send_or(tester, &ops::DeleteStream { stream: stream.clone() }, [http])?.is_refused() {
        tester.ledger.excuse_queue(stream.as_str());
    }
    put(tester)
}

pub(super) fn publish_many(tester: &mut RandomTester) -> Result<()> {
    let (exchange, key, must_route) = (exchange_name(tester), routing_key(tester), tester.dice.chance(0.2));
    let before = destinations(tester, &exchange, &key)?;
    let mut confirmed = Vec::new();
    for part in Burst::new(tester, before.len()).without_options().parts(8 << 20) {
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
        match send_or(tester, &request, [http])? {
            Outcome::Accepted(_) => confirmed.extend(part.marks.clone().map(|mark| (mark, part.terms(mark)))),
            Outcome::Refused(_) => part.marks.for_each(|mark| tester.ledger.refuse(mark)),
            Outcome::Unknown => {}
        }
    }
    for queue in &before & &destinations(tester, &exchange, &key)? {
        confirmed.iter().for_each(|(mark, terms)| tester.ledger.confirm(&queue, *mark, terms.clone()));
    }
    Ok(())
}

pub(super) fn subscribe(tester: &mut RandomTester) -> Result<()> {
    let (stream, queue, (from, text), restart) =
        (name(tester), tester.queue(), start(tester), tester.dice.chance(0.3));
    let topics: Vec<_> = (0..tester.dice.below(2)).map(|_| pattern(tester)).collect();
    let http = Call::new("PUT /api/v1/subscriptions/{queue}", &[queue.as_str()])
        .json(&json!({"stream": stream, "topics": topics, "from": text, "restart": restart}));
    let wanted = SubscribeToStream { queue, stream, topics, filter: String::new(), from, restart };
    send_or(tester, &wanted, [http]).map(drop)
}

/// Moves a consumer, reads at its position, and perhaps deletes it.
pub(super) fn consume(tester: &mut RandomTester) -> Result<()> {
    const CONSUMER: &str = "/api/v1/streams/{stream}/consumers/{name}";
    let (stream, (position, text), if_new) = (name(tester), start(tester), tester.dice.chance(0.3));
    let consumer = if tester.dice.chance(0.1) { tester.dice.odd_name() } else { "audit".to_owned() };
    let http = |method: &str| Call::new(&format!("{method} {CONSUMER}"), &[stream.as_str(), &consumer]);
    let mut set = ops::SetStreamConsumer {
        stream: stream.clone(),
        consumer: consumer.clone(),
        position,
        if_new,
        incarnation: None,
    };
    send_or(tester, &set, [http("PUT").json(&json!({"offset": text, "if_new": if_new}))])?;
    let seek = json!({"do": "stream:seek", "stream": stream, "reader": "consumer:audit", "from": text, "confirm": "yes"});
    http::send(tester, &Call::new("POST /do", &[]).form(&seek))?;
    let (topic, wait_ms) = (pattern(tester), tester.dice.pick(&[0, 5]));
    let query = json!({"consumer": consumer, "topic": topic, "wait_ms": wait_ms});
    let page = call("GET …/messages", &stream).query(&query);
    let (topics, named) = (vec![topic], Some(consumer.clone()));
    let read =
        ReadStream { stream: stream.clone(), consumer: named, topics, wait_ms, ..ReadStream::default() };
    if let Outcome::Accepted(page) = send_or(tester, &read, [page])? {
        let incarnation = page["incarnation"].as_u64().unwrap_or(0) + u64::from(tester.dice.chance(0.2));
        (set.if_new, set.incarnation) = (false, Some(incarnation));
        send_or(tester, &set, [http("PUT").json(&json!({"offset": text, "incarnation": incarnation}))])?;
    }
    send_or(tester, &ops::GetStream { stream: stream.clone() }, [call("GET …", &stream)])?;
    if tester.dice.chance(0.4) {
        let request = ops::DeleteStreamConsumer { stream: stream.clone(), consumer: consumer.clone() };
        send_or(tester, &request, [http("DELETE")])?;
    }
    Ok(())
}

/// Describes the settings of the streams, which a refused request must not change.
pub(crate) fn settings(tester: &mut RandomTester) -> Result<Vec<String>> {
    Ok(tester
        .admin(ops::ListStreams)?
        .iter()
        .map(|view| format!("stream {}, {}", view.name, view.limits()))
        .collect())
}

/// Adds the messages of all streams to `present`. Checks their order, and that no subscription of an idle
/// node lags without a reason.
pub(crate) fn list_messages(
    tester: &mut RandomTester,
    present: &mut BTreeMap<(String, Mark), Terms>,
) -> Result<()> {
    for view in tester.admin(ops::ListStreams)? {
        let (mut next, mut time) = (view.first, None);
        while next < view.end {
            let (stream, from) = (view.name.clone(), StreamStart::Offset(next));
            let read =
                ReadStream { stream, from, limit: Some(1_000), skip_deleted: true, ..ReadStream::default() };
            let page = tester.admin(read)?;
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
            ensure!(may_be_full(tester, reader.name.parse()?)?, "{reader:?} of {} is not fed", view.name);
        }
    }
    Ok(())
}

fn may_be_full(tester: &mut RandomTester, queue: QueueName) -> Result<bool> {
    let Ok(report) = tester.ask(ops::GetQueueSettings { queue: queue.clone() })? else {
        // The queue was temporary, and is gone.
        return Ok(true);
    };
    let (length, declared) = (report.length, tester.admin(ops::GetQueueRouting { queue })?);
    let is_limited =
        !length.limits().is_empty() || declared.max_length.or(declared.max_length_bytes).is_some();
    let is_short = tester.admin(ops::GetUsage)?.max_bytes.is_some();
    Ok(is_limited || is_short || length.length >= STREAM_FED_JOBS_MAX || length.bytes >= 32 << 20)
}

/// Deletes the large streams.
pub(crate) fn trim(tester: &mut RandomTester) -> Result<()> {
    for view in tester
        .admin(ops::ListStreams)?
        .into_iter()
        .filter(|view| view.messages() > MESSAGES_MAX || view.bytes > 32 << 20)
    {
        tester.ledger.excuse_queue(view.name.as_str());
        tester.admin(ops::DeleteStream { stream: view.name })?;
    }
    [LASTING, BRIEF].into_iter().try_for_each(|stream| subscribers::add(tester, &stream.parse()?))
}
