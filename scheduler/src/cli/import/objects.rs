//! Builds the declarations for the exchanges, queues and bindings of one virtual host.

use windlass_broker::definitions::arguments::{
    EXCHANGE_ARGUMENTS, QUEUE_ARGUMENTS, QueueFlags, STREAM_ARGUMENTS,
};
use windlass_broker::definitions::policies::{self, Policies, PolicyLists};
use windlass_core::job::amqp::FieldTable;
use windlass_core::requests::Declaration;

use super::definitions::{Arguments, Definitions, DestinationType, Object};

const QUEUE_TYPE: &str = "x-queue-type";
/// The prefix of the exchanges to which RabbitMQ publishes its logs, traces and events.
const BROKER_EXCHANGES: &str = "amq.rabbitmq.";

/// Returns the declarations in the order in which they must be executed, and adds to `notes` what is left
/// out. The `stored` policies apply beside those of the file, unless `replace` is set.
pub(super) fn of(
    definitions: &Definitions,
    host: &str,
    stored: PolicyLists,
    replace: bool,
    notes: &mut Vec<String>,
) -> Result<Vec<Declaration>, String> {
    let mut own_notes = Vec::new();
    let lists = definitions.policies_of(host)?;
    let policies = Policies::of(stored.merged(lists.clone(), replace), &mut own_notes)?;
    let mut all = Vec::new();
    let is_wanted = |name: &str| !name.is_empty() && !name.starts_with(BROKER_EXCHANGES);
    for exchange in definitions.exchanges.iter().filter(|it| it.vhost == host && is_wanted(&it.name)) {
        note_ignored("exchange", exchange, &EXCHANGE_ARGUMENTS, &mut own_notes);
        all.push(Declaration::Exchange {
            name: exchange.name.clone(),
            kind: exchange.kind.clone().unwrap_or_else(|| "direct".to_owned()),
            durable: exchange.durable,
            auto_delete: exchange.auto_delete,
            internal: exchange.internal,
            arguments: encode(&exchange.arguments),
            policy: encode(&policies.for_exchange(&exchange.name)),
        });
    }
    for queue in definitions.queues.iter().filter(|it| it.vhost == host) {
        note_ignored("queue", queue, &[&QUEUE_ARGUMENTS[..], &STREAM_ARGUMENTS].concat(), &mut own_notes);
        all.push(declare_queue(queue, &policies, &mut own_notes));
    }
    // Every queue is bound to the default exchange anyway.
    let bindings = definitions.bindings.iter().filter(|it| it.vhost == host && !it.source.is_empty());
    for binding in bindings {
        let to_exchange = binding.destination_type == DestinationType::Exchange;
        let declaration = Declaration::Binding {
            source: binding.source.clone(),
            destination: binding.destination.clone(),
            to_exchange,
            routing_key: binding.routing_key.clone(),
            arguments: encode(&binding.arguments),
        };
        if !is_wanted(&binding.source) || to_exchange && binding.destination.starts_with(BROKER_EXCHANGES) {
            own_notes
                .push(format!("{}: skipped, because only RabbitMQ has this exchange", label(&declaration)));
        } else {
            all.push(declaration);
        }
    }
    // The policies come last, so that they change only the objects that the file does not list.
    all.push(Declaration::Policies { json: Some(serde_json::json!(lists).to_string()), replace });
    policies.report_unused(&lists, &mut own_notes);
    notes.extend(own_notes.into_iter().map(|note| format!("in {host}, {note}")));
    Ok(all)
}

fn declare_queue(queue: &Object, policies: &Policies, notes: &mut Vec<String>) -> Declaration {
    let mut arguments = queue.arguments.clone();
    let named = arguments.remove(QUEUE_TYPE).and_then(|kind| kind.as_str().map(str::to_owned));
    let is_quorum_default = policies.defaults_to_quorum(QueueFlags {
        durable: queue.durable,
        exclusive: false,
        auto_delete: queue.auto_delete,
    });
    let default = if is_quorum_default { "quorum" } else { "classic" };
    let kind = named
        .or_else(|| queue.kind.clone())
        .filter(|kind| kind != "undefined")
        .unwrap_or_else(|| default.to_owned());
    notes.extend(
        policies.tie_for_queue(&queue.name, &kind).map(|tie| format!("queue {:?}: {tie}", queue.name)),
    );
    let mut policy = policies.for_queue(&queue.name, &kind, &arguments);
    // The export does not say whether clients name the default type.
    let target = if is_quorum_default && kind == default { &mut policy } else { &mut arguments };
    target.insert(QUEUE_TYPE.to_owned(), kind.into());
    Declaration::Queue {
        name: queue.name.clone(),
        durable: queue.durable,
        auto_delete: queue.auto_delete,
        arguments: encode(&arguments),
        policy: encode(&policy),
    }
}

fn note_ignored(what: &str, object: &Object, known: &[&str], notes: &mut Vec<String>) {
    let ignored: Vec<&str> = object
        .arguments
        .keys()
        .filter(|name| !known.contains(&name.as_str()))
        .chain(object.other.keys())
        .map(String::as_str)
        .collect();
    if !ignored.is_empty() {
        notes.push(format!("{what} {:?}: ignored: {}", object.name, ignored.join(", ")));
    }
}

fn encode(arguments: &Arguments) -> Vec<u8> {
    policies::encode(arguments).0.to_vec()
}

/// Describes the settings that an object gets from its policy.
pub(super) fn policy_text(object: &Declaration) -> String {
    let (Declaration::Exchange { policy, .. } | Declaration::Queue { policy, .. }) = object else {
        return String::new();
    };
    let table = FieldTable(policy.clone().into());
    let settings: Vec<_> = table
        .pairs()
        .map(|(name, value)| format!("{name} {}", value.to_text().unwrap_or_default()))
        .collect();
    if settings.is_empty() { "none".to_owned() } else { settings.join(", ") }
}

/// Names an object in the report.
pub(super) fn label(object: &Declaration) -> String {
    match object {
        Declaration::Policies { .. } => "the stored policies".to_owned(),
        Declaration::Exchange { name, .. } => format!("exchange {name:?}"),
        Declaration::Queue { name, .. } => format!("queue {name:?}"),
        Declaration::Binding { source, destination, routing_key, .. } => {
            format!("binding {routing_key:?} from {source:?} to {destination:?}")
        }
    }
}
