//! Turns imported declarations into changes of the routing table, with the rules of the AMQP methods.

use bytes::Bytes;
use windlass_core::access::Caller;
use windlass_core::id::QueueName;
use windlass_core::requests::{Declaration, Declared};
use windlass_core::routing::{Change, Context, Destination, QueueFacts, Requester, Topology, TopologyLimits};
use windlass_core::time::Mono;

use super::declare::{ALTERNATE, binding, exchange_record, queue_name, settings_of};
use super::error::AmqpError;
use super::field_table::FieldTable;
use super::streams::stream_limits;

/// Joins encoded tables. If several have the same name, the first counts.
fn table(parts: &[&[u8]]) -> FieldTable {
    FieldTable(Bytes::from(parts.concat()))
}

/// Returns the change that a declaration makes to `topology`, or why the declaration is invalid.
pub(crate) fn change_of(topology: &Topology, declaration: &Declaration) -> Result<Change, String> {
    parse(topology, declaration).map_err(|error| error.text)
}

fn parse(topology: &Topology, declaration: &Declaration) -> Result<Change, AmqpError> {
    Ok(match declaration {
        Declaration::Exchange { name, kind, durable, auto_delete, internal, arguments, policy } => {
            // As in RabbitMQ, a client's alternate exchange goes before that of a policy.
            let flags = (*durable, *auto_delete, *internal);
            let mut record = exchange_record(kind, flags, &table(&[arguments]))?;
            if record.alternate.is_none() {
                record.alternate = table(&[policy]).text(ALTERNATE).map(str::to_owned);
                record.has_policy = record.alternate.is_some();
            }
            Change::ImportExchange(name.clone(), record)
        }
        Declaration::Queue { name, durable, auto_delete, arguments, policy } => {
            let flags = (*durable, false, *auto_delete);
            if let Some(declared) = stream_limits(flags, &table(&[arguments]))? {
                let imported = stream_limits(flags, &table(&[policy, arguments]))?;
                return Ok(Change::DeclareStream { name: queue_name(name)?, declared, imported });
            }
            let settings = settings_of(flags, &table(&[policy, arguments]))?;
            let mut declared = settings_of(flags, &table(&[arguments]))?;
            // If the type is the default of the virtual host, clients may name it or leave it out.
            declared.queue_type.take_if(|own| Some(*own) != settings.queue_type);
            Change::ImportQueue {
                name: queue_name(name)?,
                settings: Box::new(settings),
                declared: Box::new(declared),
            }
        }
        Declaration::Binding { source, destination, to_exchange, routing_key, arguments } => {
            let to = match to_exchange {
                true => Destination::Exchange(destination.clone()),
                false => Destination::Queue(queue_name(destination)?),
            };
            Change::Bind(binding(topology, to, (source, routing_key), &table(&[arguments]))?)
        }
    })
}

/// Returns what the declarations would do to `topology`. `is_stored` says whether a queue has had jobs.
pub(crate) fn rehearse(
    (mut topology, limits): (Topology, TopologyLimits),
    caller: &Caller,
    declarations: &[Declaration],
    is_stored: impl Fn(&QueueName) -> bool,
) -> Vec<Declared> {
    let mut declare = |declaration: &Declaration| -> Result<Declared, String> {
        let change = change_of(&topology, declaration)?;
        let queue = QueueFacts { is_stored: change.queue().is_some_and(&is_stored), ..QueueFacts::default() };
        let context = Context { requester: Requester::of(caller, None), queue, now: Mono::default(), limits };
        let plan = topology.plan(&change, context).map_err(|error| error.to_string())?;
        let effect = topology.effect_of(&plan);
        topology.apply(plan);
        Ok(effect)
    };
    declarations.iter().map(|declaration| declare(declaration).unwrap_or_else(Declared::Refused)).collect()
}
