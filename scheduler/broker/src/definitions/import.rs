//! Turns imported declarations into changes of the routing table, with the rules of the AMQP methods.
//!
//! A binding is skipped if its queue already receives a selection of the same messages, through a filter or a
//! stream. The report names the skipped bindings, and the bindings whose messages bypass such a selection.

use std::collections::BTreeSet;

use bytes::Bytes;
use windlass_core::access::Caller;
use windlass_core::id::QueueName;
use windlass_core::job::amqp::FieldTable;
use windlass_core::queue::Length;
use windlass_core::requests::{Declaration, Declared};
use windlass_core::routing::{
    BindingConflict, Change, Context, Destination, ExchangeRecord, QueueDeclaration, QueueFacts, Requester,
    Topology, TopologyLimits,
};
use windlass_core::time::Mono;

use super::arguments::{
    ALTERNATE, ExchangeFlags, QueueFlags, binding, exchange_record, option_arguments, options_of,
    settings_of, stream_limits,
};
use super::import_diff::{deletions, describe, settings_in, values};
use super::policies::Policies;
use super::policy_changes::{affected_by, after_import};

/// The contents of a queue. A dry run uses them to count the jobs that the import would delete.
#[derive(Clone, Copy, Default)]
pub struct Contents {
    pub(crate) jobs: u64,
    /// The jobs that are ready or will be.
    pub(crate) waiting: Length,
    /// The messages of a stream that its subscription has not read.
    pub(crate) lag: u64,
    /// Whether the queue has had jobs or limits.
    pub(crate) is_stored: bool,
}

/// Joins encoded tables. If several entries have the same name, a reader finds the first.
pub fn table(parts: &[&[u8]]) -> FieldTable {
    FieldTable(Bytes::from(parts.concat()))
}

/// Gives an exchange the alternate exchange of its policy. As in RabbitMQ, an alternate exchange in the
/// exchange's own arguments takes precedence.
pub fn apply_policy(record: &mut ExchangeRecord, policy: &FieldTable) {
    if record.alternate.is_none() {
        record.alternate = policy.text(ALTERNATE).map(str::to_owned);
        record.has_policy = record.alternate.is_some();
    }
}

/// Returns the change that declares a queue or stream. The entries of `policy` override the arguments.
pub fn queue_change(
    name: QueueName,
    flags: QueueFlags,
    arguments: &FieldTable,
    policy: &FieldTable,
) -> Result<Change, String> {
    let joined = table(&[&policy.0, &arguments.0]);
    if let Some(declared) = stream_limits(flags, arguments)? {
        return Ok(Change::DeclareStream { name, declared, imported: stream_limits(flags, &joined)? });
    }
    let mut wanted = Box::<QueueDeclaration>::default();
    (wanted.name, wanted.declared) = (name, settings_of(flags, arguments)?);
    (wanted.settings, wanted.options) = (settings_of(flags, &joined)?, options_of(&joined)?);
    wanted.options.arguments = option_arguments(arguments);
    // If the type is the default of the virtual host, clients may name it or leave it out.
    wanted.declared.queue_type.take_if(|own| Some(*own) != wanted.settings.queue_type);
    Ok(Change::DeclareQueueWith(wanted))
}

/// Returns the change that a declaration makes to `topology`, or why the declaration is invalid.
pub(crate) fn change_of(topology: &Topology, declaration: &Declaration) -> Result<Change, String> {
    noted_change_of(topology, declaration).map(|(change, _)| change)
}

/// Like [`change_of`], but also returns a note for the report if a binding conflicts with the queue's filter
/// or with its subscription to a stream.
fn noted_change_of(topology: &Topology, declaration: &Declaration) -> Result<(Change, &'static str), String> {
    let change = parse(topology, declaration)?;
    let conflict = if let Change::Bind(binding) = &change { topology.conflict_of(binding) } else { None };
    Ok(match conflict {
        Some(BindingConflict::Superseded) => {
            (no_change(topology), "skipped, because the queue's subscription selects from these messages")
        }
        Some(BindingConflict::Bypasses) => {
            (change, "its messages bypass the topics and the filter of the queue's subscription")
        }
        None => (change, ""),
    })
}

/// Returns a change that only checks the caller's right to import.
fn no_change(topology: &Topology) -> Change {
    Change::PutPolicies(topology.policies().cloned())
}

fn parse(topology: &Topology, declaration: &Declaration) -> Result<Change, String> {
    let queue_name = |name: &str| QueueName::new(name).map_err(|error| error.0);
    Ok(match declaration {
        Declaration::Exchange { name, kind, durable, auto_delete, internal, arguments, policy } => {
            let flags = ExchangeFlags { durable: *durable, auto_delete: *auto_delete, internal: *internal };
            let mut record = exchange_record(kind, flags, &table(&[arguments]))?;
            apply_policy(&mut record, &table(&[policy]));
            Change::ImportExchange(name.clone(), record)
        }
        Declaration::Queue { name, durable, auto_delete, arguments, policy } => {
            let (arguments, policy) = (table(&[arguments]), table(&[policy]));
            let flags = QueueFlags { durable: *durable, exclusive: false, auto_delete: *auto_delete };
            let mut change = queue_change(queue_name(name)?, flags, &arguments, &policy)?;
            if let Change::DeclareQueueWith(wanted) = &mut change {
                wanted.is_import = true;
            }
            change
        }
        Declaration::Policies { json: None, .. } => no_change(topology),
        Declaration::Policies { json: Some(json), replace } => {
            let json = after_import(topology, json, *replace)?;
            let policies = Policies::parse(&json)?;
            Change::PutPolicies((!policies.is_empty()).then(|| json.as_str().into()))
        }
        Declaration::Binding { source, destination, to_exchange, routing_key, arguments } => {
            let to = match to_exchange {
                true => Destination::Exchange(destination.clone()),
                false => Destination::Queue(queue_name(destination)?),
            };
            Change::Bind(binding(topology, to, source, routing_key, &table(&[arguments]))?)
        }
    })
}

fn queue_of(declaration: &Declaration) -> Option<QueueName> {
    let Declaration::Queue { name, .. } = declaration else { return None };
    QueueName::new(name).ok()
}

/// Returns the queues whose contents [`rehearse`] needs.
pub(crate) fn queues_of(topology: &Topology, declarations: &[Declaration]) -> BTreeSet<QueueName> {
    let affected =
        declarations.iter().flat_map(|it| affected_by(topology, it)).filter_map(|it| queue_of(&it));
    let named = declarations.iter().filter_map(|it| match it {
        Declaration::Binding { destination, to_exchange: false, .. } => QueueName::new(destination).ok(),
        _ => queue_of(it),
    });
    named.chain(affected).collect()
}

/// Returns what the declarations would do to `topology`. `contents` is `None` if a queue has never had jobs.
pub fn rehearse(
    mut topology: Topology,
    limits: TopologyLimits,
    caller: &Caller,
    declarations: &[Declaration],
    contents: impl Fn(&QueueName) -> Option<Contents>,
) -> Vec<Declared> {
    let declare = |topology: &mut Topology,
                   declaration: &Declaration|
     -> Result<(Declared, String), String> {
        let (change, note) = noted_change_of(topology, declaration)?;
        let is_stored = change.queue().and_then(&contents).is_some_and(|it| it.is_stored);
        let queue = QueueFacts { is_stored, ..QueueFacts::default() };
        let context = Context { requester: Requester::of(caller, None), queue, now: Mono::default(), limits };
        let plan = topology.plan(&change, context).map_err(|error| error.to_string())?;
        let effect = match (topology.effect_of(&plan), &change) {
            (Declared::Created, Change::DeclareQueueWith(_)) if is_stored => Declared::Changed,
            (effect, _) => effect,
        };
        let before = (effect != Declared::Created).then(|| values(topology, &change));
        topology.apply(plan);
        let text =
            before.map(|before| describe(&before, &values(topology, &change), &change)).unwrap_or_default();
        Ok((effect, if note.is_empty() { text } else { note.to_owned() }))
    };
    let mut rehearse = |declaration: &Declaration| {
        let affected = affected_by(&topology, declaration);
        let state_of = |table: &Topology, name: &QueueName| {
            (table.stream(name).map(|it| it.limits), settings_in(table, name))
        };
        let names = affected.iter().chain([declaration]).filter_map(queue_of);
        let old: Vec<_> = names.map(|name| (state_of(&topology, &name), name)).collect();
        let (effect, mut text) = declare(&mut topology, declaration)?;
        if let (Declaration::Policies { json: None, .. }, Some(json)) = (declaration, topology.policies()) {
            return Ok(Declared::Policies(json.to_string()));
        }
        for other in &affected {
            let (Declaration::Queue { name, .. } | Declaration::Exchange { name, .. }) = other else {
                continue;
            };
            let is_listed =
                |it: &Declaration| matches!(it, Declaration::Queue { name: listed, .. } if listed == name);
            let change = match declare(&mut topology, other) {
                Err(why) => format!("cannot follow: {why}"),
                // The file also lists this queue, and the report for that entry already says why it is
                // unchanged.
                Ok((_, text)) if !text.contains(" changes from ") && declarations.iter().any(is_listed) => {
                    String::new()
                }
                Ok((_, text)) => text,
            };
            text.extend((!change.is_empty()).then(|| format!("\n{name:?}, by its policy: {change}")));
        }
        if text.is_empty() {
            return Ok(effect);
        }
        let (mut streams, mut lost) = (Vec::new(), Vec::new());
        for ((old_limits, old), name) in old {
            let (limits, new) = state_of(&topology, &name);
            lost.extend(contents(&name).into_iter().flat_map(|it| deletions(&name, [&old, &new], it)));
            streams
                .extend(limits.filter(|new| old_limits.is_some_and(|old| old != *new)).map(|it| (name, it)));
        }
        Ok(Declared::Described { is_changed: effect != Declared::Unchanged, text, streams, deletions: lost })
    };
    declarations.iter().map(|declaration| rehearse(declaration).unwrap_or_else(Declared::Refused)).collect()
}
