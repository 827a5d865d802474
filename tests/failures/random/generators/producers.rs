//! Generators that enqueue and publish over the native protocol and HTTP.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_core::id::QueueName;
use windlass_core::requests::{Publish, Request, ops};
use windlass_core::wire::ClientFrame;

use super::burst::{Burst, Conflict};
use super::routing::{exchange_name, routing_key};
use crate::random::ports::http::{self, Call};
use crate::random::ports::native::{self, NativeClient};
use crate::random::tester::{Outcome, RandomTester};

/// The maximum number of requests in a step that sends one job per request.
const SINGLE_REQUESTS_MAX: u64 = 12;

pub(super) fn enqueue(tester: &mut RandomTester) -> Result<()> {
    let (queue, burst) = (tester.queue(), Burst::new(tester, 1));
    let port = tester.dice.below(10);
    let parts = match port {
        0 | 1 => burst.without_options().first(SINGLE_REQUESTS_MAX).parts(0),
        2 => burst.first(SINGLE_REQUESTS_MAX).parts(0),
        // The last size, 20 MiB, deliberately exceeds the request size limit.
        _ => burst.parts(tester.dice.pick(&[1 << 20, 8 << 20, 15 << 20, 15 << 20, 20 << 20])),
    };
    for part in parts {
        let outcome = tester.checked(|tester| send_jobs(tester, &queue, &part, port))?;
        record(tester, queue.as_str(), &part, &outcome)?;
        if outcome.is_accepted() && part.id_salt.is_some() && port > 1 && tester.dice.chance(0.3) {
            // Repeat the request, as a client does when it has missed the reply.
            let outcome = send_jobs(tester, &queue, &part, port)?;
            excuse_replaced(tester, queue.as_str(), &part, &outcome);
        }
    }
    Ok(())
}

fn send_jobs(tester: &mut RandomTester, queue: &QueueName, burst: &Burst, port: usize) -> Result<Outcome> {
    let (first, name) = (burst.marks.start, queue.as_str());
    let call = match port {
        0 => Call::new("POST /enqueue", &[]).form(&json!({
            "queue": queue, "kind": burst.kind, "payload": burst.payload(first), "max_attempts": burst.max_attempts,
        })),
        1 => cloud_event(burst).query(&json!({"queue": queue})),
        2 => Call::new("POST /api/v1/jobs", &[]).json(&burst.json(name, first)),
        3..=5 => {
            let jobs: Vec<String> = burst.marks.clone().map(|mark| burst.json(name, mark)).collect();
            Call::new("POST /api/v1/jobs/batch", &[]).json(&format!(r#"{{"jobs":[{}]}}"#, jobs.join(",")))
        }
        _ => return native::send(tester, request(queue, burst), &format!("Enqueue {name:?} {burst:?}")),
    };
    http::send(tester, &call)
}

fn request(queue: &QueueName, burst: &Burst) -> Request {
    Request::from(ops::Enqueue {
        queue: queue.clone(),
        jobs: burst.marks.clone().map(|mark| burst.spec(mark)).collect(),
    })
}

fn cloud_event(burst: &Burst) -> Call {
    Call::new("POST /api/v1/events", &[])
        .header("ce-specversion", "1.0")
        .header("ce-id", &burst.marks.start.to_string())
        .header("ce-source", "/random")
        .header("ce-type", "orders.eu.created")
        .json(&burst.payload(burst.marks.start))
}

fn record(tester: &mut RandomTester, queue: &str, burst: &Burst, outcome: &Outcome) -> Result<()> {
    match outcome {
        Outcome::Accepted(answer) => {
            let answers = answer.as_array().or(answer["jobs"].as_array());
            for (index, mark) in burst.marks.clone().enumerate() {
                let answer = answers.and_then(|all| all.get(index)).unwrap_or(answer);
                if answer["duplicate"] == true || !answer["duplicate_of"].is_null() {
                    ensure!(
                        burst.unique.is_some(),
                        "the new job {mark} was reported as a duplicate: {answer}"
                    );
                } else {
                    tester.ledger.confirm(queue, mark, burst.terms(mark));
                }
            }
        }
        Outcome::Refused(_) => burst.marks.clone().for_each(|mark| tester.ledger.refuse(mark)),
        Outcome::Unknown => {}
    }
    excuse_replaced(tester, queue, burst, outcome);
    Ok(())
}

fn excuse_replaced(tester: &mut RandomTester, queue: &str, burst: &Burst, outcome: &Outcome) {
    if matches!(burst.unique, Some((_, Conflict::Replace | Conflict::Debounce))) && !outcome.is_refused() {
        let keys: Vec<String> = burst.marks.clone().filter_map(|mark| burst.terms(mark).unique_key).collect();
        tester.ledger.excuse_keys(queue, &keys.iter().collect());
    }
}

/// Returns the queues that must receive a message, regardless of its headers and payload.
pub(super) fn destinations(tester: &mut RandomTester, exchange: &str, key: &str) -> Result<BTreeSet<String>> {
    let request = ops::RouteMessage { exchange: Some(exchange.to_owned()), routing_key: key.to_owned() };
    let Ok(bindings) = tester.ask(request)? else { return Ok(BTreeSet::new()) };
    // Later hops may depend on a filter, and a subscription to a stream gets its copy later.
    let first_hops = bindings.into_iter().filter(|it| it.exchange == exchange && !exchange.is_empty());
    let certain = first_hops.filter(|it| it.filter.is_empty() && it.headers.is_empty());
    let mut queues: BTreeSet<String> = certain.filter_map(|it| Some(it.queue?.to_string())).collect();
    if exchange.is_empty() && tester.queues()?.iter().any(|view| view.name.as_str() == key) {
        queues.insert(key.to_owned());
    }
    Ok(queues)
}

pub(super) fn publish(tester: &mut RandomTester) -> Result<()> {
    let (exchange, key) = (exchange_name(tester), routing_key(tester));
    let before = destinations(tester, &exchange, &key)?;
    let burst = Burst::new(tester, before.len()).without_options().first(SINGLE_REQUESTS_MAX);
    let (port, must_route) = (tester.dice.below(5), tester.dice.chance(0.2));
    let mut confirmed = Vec::new();
    for part in burst.parts(0) {
        let mark = part.marks.start;
        let outcome = tester.checked(|tester| match port {
            0 => http::send(tester, &cloud_event(&part).query(&json!({"exchange": exchange, "key": key}))),
            1 | 2 => {
                let payload = part.payload(mark);
                let call = match port {
                    1 => Call::new("POST /api/v1/publish/{key}", &[&key]).json(&payload),
                    _ => Call::new("POST /api/v1/messages/{key}", &[&key])
                        .json(&format!(r#"{{"payload":{payload}}}"#)),
                };
                http::send(tester, &call.query(&json!({"exchange": exchange, "must_route": must_route})))
            }
            _ => {
                let label = format!("Publish {exchange:?} {key:?} {part:?}");
                let (exchange, routing_key) = (Some(exchange.clone()), key.clone());
                let message = Publish { exchange, routing_key, job: part.spec(mark), must_route };
                native::send(tester, message, &label)
            }
        })?;
        match outcome {
            Outcome::Accepted(answer) => confirmed.push((mark, answer)),
            Outcome::Refused(_) => tester.ledger.refuse(mark),
            Outcome::Unknown => {}
        }
    }
    // Expect the message only in queues that were bound both before and after the publish, because temporary
    // bindings can disappear.
    let queues = &before & &destinations(tester, &exchange, &key)?;
    for (mark, answer) in confirmed {
        let count = answer.get("queues").and_then(Value::as_u64).unwrap_or(u64::MAX);
        ensure!(count >= queues.len() as u64, "message {mark} went to {count} queues instead of {queues:?}");
        queues.iter().for_each(|queue| tester.ledger.confirm(queue, mark, burst.terms(mark)));
    }
    Ok(())
}

/// Stops or kills the owner, often while enqueues are in flight.
pub(super) fn restart(tester: &mut RandomTester) -> Result<()> {
    // Usually skip the restart, because it takes as long as dozens of other steps.
    if !tester.dice.chance(0.25) {
        return Ok(());
    }
    let mut client = NativeClient::connect(tester.server().native, &tester.tokens[0].secret, None)?;
    if tester.dice.chance(0.6) {
        let (queue, burst) = (tester.queue(), Burst::new(tester, 1).without_options());
        tester.note(format!("native Enqueue without waiting {queue} {burst:?}"));
        for (number, part) in (0..).zip(burst.parts(4 << 20)) {
            client.send(&ClientFrame::Call { request: number, body: request(&queue, &part) })?;
        }
        std::thread::sleep(Duration::from_millis(tester.dice.below(20) as u64));
    }
    let kill = tester.dice.chance(0.6);
    tester.restart(kill)
}
