//! Generators for exchanges, bindings, subscriptions and job events, outside AMQP.

use anyhow::Result;
use windlass_core::job::JobState;
use windlass_core::job::amqp::FieldTableBuilder;
use windlass_core::requests::{
    Binding, Declaration, EVENTS_EXCHANGE, ExchangeKind, QueueEvents, Request, Subscribe, TOPIC_EXCHANGE, ops,
};

use super::FAN_PREFIX;
use super::burst::HOUR_MS;
use crate::random::ledger::Rule;
use crate::random::ports::{native, send};
use crate::random::tester::RandomTester;

pub(super) fn exchange_name(tester: &mut RandomTester) -> String {
    const NAMES: [&str; 8] = [
        TOPIC_EXCHANGE,
        TOPIC_EXCHANGE,
        TOPIC_EXCHANGE,
        "amq.fanout",
        "amq.direct",
        "shop.ex",
        "shop.ex",
        "ex",
    ];
    if tester.dice.chance(0.05) { tester.dice.odd_name() } else { tester.dice.pick(&NAMES).to_owned() }
}

pub(super) fn routing_key(tester: &mut RandomTester) -> String {
    let keys = ["orders.eu.created", "orders.eu.created", "orders", "shop"];
    if tester.dice.chance(0.05) { tester.dice.odd_name() } else { tester.dice.pick(&keys).to_owned() }
}

/// Returns a routing key or pattern for a binding.
pub(super) fn pattern(tester: &mut RandomTester) -> String {
    match tester.dice.maybe(0.7, &["#", "#", "orders.#", "*.eu.*", "#.#.created"]) {
        Some(pattern) => pattern.to_owned(),
        None => routing_key(tester),
    }
}

fn filter(tester: &mut RandomTester) -> String {
    let filters = ["args.customer:3", "kind:send", "header.tenant:acme", "state:dead", "\""];
    tester.dice.maybe(0.2, &filters).unwrap_or_default().to_owned()
}

pub(super) fn exchange(tester: &mut RandomTester) -> Result<()> {
    let (exchange, kind) = (exchange_name(tester), tester.dice.pick(&ExchangeKind::ALL));
    send(tester, &ops::PutExchange { exchange: exchange.clone(), kind })?;
    if tester.dice.chance(0.3) || tester.seeks("native DeleteExchange") {
        send(tester, &ops::DeleteExchange { exchange })?;
    }
    Ok(())
}

/// Imports an exchange, a queue with a policy, and a binding between them.
pub(super) fn import(tester: &mut RandomTester) -> Result<()> {
    let table = || FieldTableBuilder::default();
    let delayed = table().text("x-delayed-type", "topic").build().0.to_vec();
    let policy = match tester.dice.below(3) {
        0 => table().number("x-max-priority", 5).build().0.to_vec(),
        1 => vec![1, b'x', b'S', 255],
        _ => Vec::new(),
    };
    let (source, destination, durable) = (exchange_name(tester), "imported".to_owned(), true);
    let kind = tester.dice.pick(&["topic", "headers", "x-delayed-message", "x-random"]).to_owned();
    let (auto_delete, internal, arguments) = (false, false, Vec::new());
    let objects = vec![
        Declaration::Exchange {
            name: source.clone(),
            kind,
            durable,
            auto_delete,
            internal,
            arguments: delayed,
            policy: Vec::new(),
        },
        Declaration::Queue {
            name: destination.clone(),
            durable,
            auto_delete,
            arguments: arguments.clone(),
            policy,
        },
        Declaration::Binding {
            source,
            destination,
            to_exchange: false,
            routing_key: pattern(tester),
            arguments,
        },
    ];
    let request = Request::from(ops::Declare { objects, dry_run: tester.dice.chance(0.3) });
    let label = format!("{request:?}");
    native::send(tester, request, &label).map(drop)
}

pub(super) fn bind(tester: &mut RandomTester) -> Result<()> {
    let (exchange, queue) = (exchange_name(tester), tester.queue());
    let binding = Binding { exchange, queue, routing_key: pattern(tester), filter: filter(tester) };
    send(tester, &ops::BindQueue { binding: binding.clone() })?;
    if tester.dice.chance(0.25) {
        send(tester, &ops::UnbindQueue { binding })?;
    }
    Ok(())
}

pub(super) fn subscribe(tester: &mut RandomTester) -> Result<()> {
    let expires_ms = tester.dice.maybe(0.2, &[1_000, HOUR_MS]);
    let is_temporary = expires_ms == Some(1_000);
    let queue = if is_temporary && tester.dice.chance(0.8) { "tail-1".parse()? } else { tester.queue() };
    tester.subject = queue.to_string();
    let topics = (0..tester.dice.below(4)).map(|_| pattern(tester)).collect();
    let (filter, keep_others) = (filter(tester), expires_ms.is_none() && tester.dice.chance(0.4));
    let wanted = Subscribe { queue: queue.clone(), topics, filter, expires_ms, keep_others };
    if !send(tester, &wanted)?.is_refused() && is_temporary {
        tester.ledger.add_rule(queue.as_str(), Rule::Temporary, tester.token.may_delete);
    }
    Ok(())
}

pub(super) fn fan_out(tester: &mut RandomTester) -> Result<()> {
    let exchange = exchange_name(tester);
    bind_many(tester, &exchange)
}

fn bind_many(tester: &mut RandomTester, exchange: &str) -> Result<()> {
    // Take the larger of two random counts, because bugs are most likely when a fan-out approaches the size
    // limit of a batch.
    let count = tester.dice.size(tester.sizes.fan_out).max(tester.dice.size(tester.sizes.fan_out));
    tester.note(format!("bind {count} queues to {exchange:?} with \"#\""));
    for number in 0..count {
        let (exchange, queue) = (exchange.to_owned(), format!("{FAN_PREFIX}{number}").parse()?);
        let binding = Binding { exchange, queue, routing_key: "#".to_owned(), filter: String::new() };
        if tester.ask(ops::BindQueue { binding })?.is_err() {
            break;
        }
    }
    tester.more_queues.push(format!("{FAN_PREFIX}0"));
    Ok(())
}

pub(super) fn events(tester: &mut RandomTester) -> Result<()> {
    (0..2).try_for_each(|_| set_events(tester))
}

fn set_events(tester: &mut RandomTester) -> Result<()> {
    let queue = tester.queue();
    let chance = |state: &JobState| if state.is_final() { 0.7 } else { 0.02 };
    let states = JobState::ALL.into_iter().filter(|state| tester.dice.chance(chance(state))).collect();
    send(tester, &ops::ChangeQueueSettings { queue, change: QueueEvents { states }.into() }).map(drop)
}

/// Binds queues to the exchange for job events: usually many new queues, and sometimes one queue whose own
/// jobs may cause events.
pub(super) fn listen_to_events(tester: &mut RandomTester) -> Result<()> {
    if tester.dice.chance(0.7) {
        return bind_many(tester, EVENTS_EXCHANGE);
    }
    let (exchange, routing_key) = (EVENTS_EXCHANGE.to_owned(), "job.#".to_owned());
    let binding = Binding { exchange, queue: tester.queue(), routing_key, filter: String::new() };
    send(tester, &ops::BindQueue { binding }).map(drop)
}
