//! Turns imported declarations into changes of the routing table, with the rules of the AMQP methods.

use bytes::Bytes;
use windlass_core::access::Caller;
use windlass_core::id::QueueName;
use windlass_core::requests::{Declaration, Declared};
use windlass_core::routing::{
    BindingConflict, Change, Context, Destination, ExchangeRecord, QueueDeclaration, QueueFacts, Requester,
    Topology, TopologyLimits,
};
use windlass_core::time::Mono;

use super::declare::{ALTERNATE, binding, exchange_record, options_of, queue_name, settings_of};
use super::error::{AmqpError, ReplyCode};
use super::field_table::FieldTable;
use super::import_diff::{describe, values};
use super::policies::{Policies, STORED_POLICIES, encode};
use super::policy_changes::affected_by;
use super::streams::stream_limits;

/// Joins encoded tables. If several have the same name, the first counts.
fn table(parts: &[&[u8]]) -> FieldTable {
    FieldTable(Bytes::from(parts.concat()))
}

/// Gives an exchange the alternate exchange of its policy. As in RabbitMQ, its own goes first.
pub(super) fn apply_policy(record: &mut ExchangeRecord, policy: &FieldTable) {
    if record.alternate.is_none() {
        record.alternate = policy.text(ALTERNATE).map(str::to_owned);
        record.has_policy = record.alternate.is_some();
    }
}

/// Returns the change that declares a queue or stream. The entries of `policy` override the arguments.
pub(super) fn queue_change(
    name: QueueName,
    flags: (bool, bool, bool),
    (arguments, policy): (&FieldTable, &FieldTable),
) -> Result<Change, AmqpError> {
    let joined = table(&[&policy.0, &arguments.0]);
    if let Some(declared) = stream_limits(flags, arguments)? {
        return Ok(Change::DeclareStream { name, declared, imported: stream_limits(flags, &joined)? });
    }
    let mut wanted = Box::<QueueDeclaration>::default();
    (wanted.name, wanted.declared) = (name, settings_of(flags, arguments)?);
    (wanted.settings, wanted.options) = (settings_of(flags, &joined)?, options_of(&joined)?);
    // If the type is the default of the virtual host, clients may name it or leave it out.
    wanted.declared.queue_type.take_if(|own| Some(*own) != wanted.settings.queue_type);
    Ok(Change::DeclareQueueWith(wanted))
}

/// Returns the change that a declaration makes to `topology`, or why the declaration is invalid.
pub(crate) fn change_of(topology: &Topology, declaration: &Declaration) -> Result<Change, String> {
    noted_change_of(topology, declaration).map(|(change, _)| change)
}

/// Also returns a note for the report, if a binding meets a filter or a subscription to a stream.
fn noted_change_of(topology: &Topology, declaration: &Declaration) -> Result<(Change, &'static str), String> {
    let change = parse(topology, declaration).map_err(|error| error.text)?;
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

/// Returns the policy of an imported object, with the entries of the stored policies if it asks for them.
fn policy_of(topology: &Topology, policy: &[u8], select: impl Fn(&Policies) -> FieldTable) -> FieldTable {
    let own = table(&[policy]);
    let stored = topology.policies().filter(|_| own.text(STORED_POLICIES).is_some());
    match stored.and_then(|json| Policies::parse(json).ok()) {
        Some(stored) => table(&[policy, &select(&stored).0]),
        None => own,
    }
}

/// Returns a change that only checks the caller's right to import.
fn no_change(topology: &Topology) -> Change {
    Change::PutPolicies(topology.policies().cloned())
}

fn parse(topology: &Topology, declaration: &Declaration) -> Result<Change, AmqpError> {
    Ok(match declaration {
        Declaration::Exchange { name, kind, durable, auto_delete, internal, arguments, policy } => {
            let mut record =
                exchange_record(kind, (*durable, *auto_delete, *internal), &table(&[arguments]))?;
            apply_policy(&mut record, &policy_of(topology, policy, |it| encode(&it.for_exchange(name))));
            Change::ImportExchange(name.clone(), record)
        }
        Declaration::Queue { name, durable, auto_delete, arguments, policy } => {
            let select = |stored: &Policies| stored.for_declaration(name, &table(&[policy, arguments]));
            let tables = (&table(&[arguments]), &policy_of(topology, policy, select));
            let mut change = queue_change(queue_name(name)?, (*durable, false, *auto_delete), tables)?;
            if let Change::DeclareQueueWith(wanted) = &mut change {
                wanted.is_import = true;
            }
            change
        }
        Declaration::Policies { json: None } => no_change(topology),
        Declaration::Policies { json: Some(json) } => {
            let policies = Policies::parse(json)
                .map_err(|why| AmqpError::channel(ReplyCode::PRECONDITION_FAILED, why))?;
            Change::PutPolicies((!policies.is_empty()).then(|| json.as_str().into()))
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
    // Older clients send no policies, and cannot read a description.
    let describes = declarations.iter().any(|it| matches!(it, Declaration::Policies { .. }));
    let declare = |topology: &mut Topology,
                   declaration: &Declaration|
     -> Result<(Declared, String), String> {
        let (change, note) = noted_change_of(topology, declaration)?;
        let queue = QueueFacts { is_stored: change.queue().is_some_and(&is_stored), ..QueueFacts::default() };
        let context = Context { requester: Requester::of(caller, None), queue, now: Mono::default(), limits };
        let plan = topology.plan(&change, context).map_err(|error| error.to_string())?;
        let effect = topology.effect_of(&plan);
        let before = (describes && effect != Declared::Created).then(|| values(topology, &change));
        topology.apply(plan);
        let text =
            before.map(|before| describe(&before, &values(topology, &change), &change)).unwrap_or_default();
        Ok((effect, if describes && !note.is_empty() { note.to_owned() } else { text }))
    };
    let mut rehearse = |declaration: &Declaration| {
        let affected = affected_by(&topology, declaration);
        let (effect, mut text) = declare(&mut topology, declaration)?;
        for other in &affected {
            let (Declaration::Queue { name, .. } | Declaration::Exchange { name, .. }) = other else {
                continue;
            };
            let is_listed =
                |it: &Declaration| matches!(it, Declaration::Queue { name: listed, .. } if listed == name);
            let change = match declare(&mut topology, other) {
                Err(why) => format!("cannot follow: {why}"),
                // The file's own entry has already said why the object stays as it is.
                Ok((_, text)) if !text.contains(" changes from ") && declarations.iter().any(is_listed) => {
                    String::new()
                }
                Ok((_, text)) => text,
            };
            text.extend((!change.is_empty()).then(|| format!("\n{name:?}, by its policy: {change}")));
        }
        Ok(if text.is_empty() {
            effect
        } else {
            Declared::Described { is_changed: effect != Declared::Unchanged, text }
        })
    };
    declarations.iter().map(|declaration| rehearse(declaration).unwrap_or_else(Declared::Refused)).collect()
}
