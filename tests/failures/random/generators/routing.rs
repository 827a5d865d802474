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
use crate::random::world::World;

pub(super) fn exchange_name(world: &mut World) -> String {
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
    if world.dice.chance(0.05) { world.dice.odd_name() } else { world.dice.pick(&NAMES).to_owned() }
}

pub(super) fn routing_key(world: &mut World) -> String {
    let keys = ["orders.eu.created", "orders.eu.created", "orders", "shop"];
    if world.dice.chance(0.05) { world.dice.odd_name() } else { world.dice.pick(&keys).to_owned() }
}

/// Returns a routing key or pattern for a binding.
pub(super) fn pattern(world: &mut World) -> String {
    match world.dice.maybe(0.7, &["#", "#", "orders.#", "*.eu.*", "#.#.created"]) {
        Some(pattern) => pattern.to_owned(),
        None => routing_key(world),
    }
}

fn filter(world: &mut World) -> String {
    let filters = ["args.customer:3", "kind:send", "header.tenant:acme", "state:dead", "\""];
    world.dice.maybe(0.2, &filters).unwrap_or_default().to_owned()
}

pub(super) fn exchange(world: &mut World) -> Result<()> {
    let (exchange, kind) = (exchange_name(world), world.dice.pick(&ExchangeKind::ALL));
    send(world, &ops::PutExchange { exchange: exchange.clone(), kind })?;
    if world.dice.chance(0.3) || world.seeks("native DeleteExchange") {
        send(world, &ops::DeleteExchange { exchange })?;
    }
    Ok(())
}

/// Imports an exchange, a queue with a policy, and a binding between them.
pub(super) fn import(world: &mut World) -> Result<()> {
    let table = || FieldTableBuilder::default();
    let delayed = table().text("x-delayed-type", "topic").build().0.to_vec();
    let policy = match world.dice.below(3) {
        0 => table().number("x-max-priority", 5).build().0.to_vec(),
        1 => vec![1, b'x', b'S', 255],
        _ => Vec::new(),
    };
    let (source, destination, durable) = (exchange_name(world), "imported".to_owned(), true);
    let kind = world.dice.pick(&["topic", "headers", "x-delayed-message", "x-random"]).to_owned();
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
            routing_key: pattern(world),
            arguments,
        },
    ];
    let request = Request::from(ops::Declare { objects, dry_run: world.dice.chance(0.3) });
    let label = format!("{request:?}");
    native::send(world, request, &label).map(drop)
}

pub(super) fn bind(world: &mut World) -> Result<()> {
    let (exchange, queue) = (exchange_name(world), world.queue());
    let binding = Binding { exchange, queue, routing_key: pattern(world), filter: filter(world) };
    send(world, &ops::BindQueue { binding: binding.clone() })?;
    if world.dice.chance(0.25) {
        send(world, &ops::UnbindQueue { binding })?;
    }
    Ok(())
}

pub(super) fn subscribe(world: &mut World) -> Result<()> {
    let expires_ms = world.dice.maybe(0.2, &[1_000, HOUR_MS]);
    let is_temporary = expires_ms == Some(1_000);
    let queue = if is_temporary && world.dice.chance(0.8) { "tail-1".parse()? } else { world.queue() };
    world.subject = queue.to_string();
    let topics = (0..world.dice.below(4)).map(|_| pattern(world)).collect();
    let (filter, keep_others) = (filter(world), expires_ms.is_none() && world.dice.chance(0.4));
    let wanted = Subscribe { queue: queue.clone(), topics, filter, expires_ms, keep_others };
    if !send(world, &wanted)?.is_refused() && is_temporary {
        world.ledger.add_rule(queue.as_str(), Rule::Temporary, world.token.may_delete);
    }
    Ok(())
}

pub(super) fn fan_out(world: &mut World) -> Result<()> {
    let exchange = exchange_name(world);
    bind_many(world, &exchange)
}

fn bind_many(world: &mut World, exchange: &str) -> Result<()> {
    // Take the larger of two random counts, because bugs are most likely when a fan-out approaches the size
    // limit of a batch.
    let count = world.dice.size(world.sizes.fan_out).max(world.dice.size(world.sizes.fan_out));
    world.note(format!("bind {count} queues to {exchange:?} with \"#\""));
    for number in 0..count {
        let (exchange, queue) = (exchange.to_owned(), format!("{FAN_PREFIX}{number}").parse()?);
        let binding = Binding { exchange, queue, routing_key: "#".to_owned(), filter: String::new() };
        if world.ask(ops::BindQueue { binding })?.is_err() {
            break;
        }
    }
    world.more_queues.push(format!("{FAN_PREFIX}0"));
    Ok(())
}

pub(super) fn events(world: &mut World) -> Result<()> {
    (0..2).try_for_each(|_| set_events(world))
}

fn set_events(world: &mut World) -> Result<()> {
    let queue = world.queue();
    let chance = |state: &JobState| if state.is_final() { 0.7 } else { 0.02 };
    let states = JobState::ALL.into_iter().filter(|state| world.dice.chance(chance(state))).collect();
    send(world, &ops::ChangeQueueSettings { queue, change: QueueEvents { states }.into() }).map(drop)
}

/// Binds queues to the exchange for job events: usually many new queues, and sometimes one queue whose own
/// jobs may cause events.
pub(super) fn listen_to_events(world: &mut World) -> Result<()> {
    if world.dice.chance(0.7) {
        return bind_many(world, EVENTS_EXCHANGE);
    }
    let (exchange, routing_key) = (EVENTS_EXCHANGE.to_owned(), "job.#".to_owned());
    let binding = Binding { exchange, queue: world.queue(), routing_key, filter: String::new() };
    send(world, &ops::BindQueue { binding }).map(drop)
}
