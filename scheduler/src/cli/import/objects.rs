//! Builds the declarations for the exchanges, queues and bindings of one virtual host.

use windlass_core::job::amqp::FieldTable;
use windlass_core::requests::Declaration;

use super::definitions::{Arguments, Definitions, DestinationType, Object};
use crate::amqp::policies::{self, Policies, STORED_POLICIES};
use crate::amqp::{EXCHANGE_ARGUMENTS, QUEUE_ARGUMENTS, STREAM_ARGUMENTS};

const QUEUE_TYPE: &str = "x-queue-type";

/// Returns the declarations in the order in which they must be executed, and adds to `notes` what is left
/// out.
pub(super) fn of(
    definitions: &Definitions,
    host: &str,
    notes: &mut Vec<String>,
) -> Result<Vec<Declaration>, String> {
    let mut own_notes = Vec::new();
    let lists = definitions.policies_of(host)?;
    let policies = Policies::of(lists.clone().unwrap_or_default(), &mut own_notes)?;
    let is_quorum_default = definitions.defaults_to_quorum(host);
    if is_quorum_default {
        own_notes
            .push("the default queue type: new queues are classic unless they ask for quorum".to_owned());
    }
    let mut all = Vec::new();
    // RabbitMQ's own exchanges are not exported, but files that people write sometimes list them.
    for exchange in definitions.exchanges.iter().filter(|it| it.vhost == host && !it.name.is_empty()) {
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
        all.push(declare_queue(queue, &policies, is_quorum_default, &mut own_notes));
    }
    if lists.is_none() {
        let request = encode(&Arguments::from_iter([(STORED_POLICIES.to_owned(), "apply".into())]));
        for object in &mut all {
            if let Declaration::Queue { policy, .. } | Declaration::Exchange { policy, .. } = object {
                policy.extend(&request);
            }
        }
    }
    // Every queue is bound to the default exchange anyway.
    let bindings = definitions.bindings.iter().filter(|it| it.vhost == host && !it.source.is_empty());
    all.extend(bindings.map(|binding| Declaration::Binding {
        source: binding.source.clone(),
        destination: binding.destination.clone(),
        to_exchange: binding.destination_type == DestinationType::Exchange,
        routing_key: binding.routing_key.clone(),
        arguments: encode(&binding.arguments),
    }));
    // The policies come last, so that they change only the objects that the file does not list.
    all.push(Declaration::Policies { json: lists.map(|lists| serde_json::json!(lists).to_string()) });
    policies.note_use(&mut own_notes);
    notes.extend(own_notes.into_iter().map(|note| format!("in {host}, {note}")));
    Ok(all)
}

fn declare_queue(
    queue: &Object,
    policies: &Policies,
    is_quorum_default: bool,
    notes: &mut Vec<String>,
) -> Declaration {
    let mut arguments = queue.arguments.clone();
    let named = arguments.remove(QUEUE_TYPE).and_then(|kind| kind.as_str().map(str::to_owned));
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
