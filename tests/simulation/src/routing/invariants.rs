//! Checks the invariants of the topology without calling the code under test.

use std::collections::BTreeSet;

use windlass_core::access::Role;
use windlass_core::id::QueueName;
use windlass_core::routing::{
    Binding, Change, DeclaredQueue, DeletionReason, Destination, Plan, RecoverError, Recovered, Topology,
};
use windlass_core::store::Batch;

use super::requests::{Client, REPLY_QUEUE};
use super::{LIMITS, World};

const RECOVERY: &str = "recovery gives the same table";
const ENDS: &str = "no dangling bindings";
const EARLY: &str = "no queue ends early";
const REMOVAL: &str = "removing jobs needs the right";
const NAMES: &str = "tokens stay within their names";
const BOUNDED: &str = "topology is bounded";
/// The names of all invariants.
pub const INVARIANTS: [&str; 6] = [RECOVERY, ENDS, EARLY, REMOVAL, NAMES, BOUNDED];

/// A violated invariant.
#[derive(Debug)]
pub struct Violation {
    /// One of [`INVARIANTS`].
    pub invariant: &'static str,
    /// A description of the violation.
    pub what: String,
}

fn ensure(holds: bool, invariant: &'static str, what: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { invariant, what: what() }) }
}

/// Returns one line of text for each entry of the routing table that must survive a restart.
fn durable_part(table: &Topology) -> BTreeSet<String> {
    let is_durable = |name: &str| table.exchange(name).is_ok_and(|exchange| exchange.durable);
    let survives = |binding: &&Binding| {
        is_durable(&binding.exchange)
            && match &binding.to {
                Destination::Queue(name) => table.queue(name).is_some_and(|queue| !queue.settings.exclusive),
                Destination::Exchange(name) => is_durable(name),
            }
    };
    let exchanges =
        table.exchanges().filter(|(_, record)| record.durable).map(|exchange| format!("{exchange:?}"));
    let queues = table.queues().map(|(name, queue)| {
        format!("{:?}", (name.as_str(), &queue.settings, queue.is_implicit, queue.creator))
    });
    exchanges
        .chain(queues)
        .chain(table.bindings().filter(survives).map(|binding| format!("{binding:?}")))
        .collect()
}

/// Checks that each batch is within the size limit. A batch with a single record is exempt.
pub(super) fn check_batches(plan: &Plan) -> Result<(), Violation> {
    plan.batches.iter().try_for_each(|writes| {
        let records = writes.len();
        let bytes = Batch { writes: writes.clone(), ..Batch::default() }.bytes();
        ensure(records == 1 || bytes <= LIMITS.batch_bytes, BOUNDED, || format!("a batch has {bytes} bytes"))
    })
}

/// Returns whether the new settings remove jobs sooner than the old ones.
fn removes_more(old: Option<&DeclaredQueue>, new: &DeclaredQueue) -> bool {
    let (old, new) = (old.map(|queue| queue.settings.clone()).unwrap_or_default(), &new.settings);
    let is_lower = |old: Option<u64>, new: Option<u64>| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX);
    new.exclusive && !old.exclusive
        || new.auto_delete && !old.auto_delete
        || new.dead_letter.is_some() && new.dead_letter != old.dead_letter
        || is_lower(old.expires_ms, new.expires_ms)
        || is_lower(old.max_length, new.max_length)
        || is_lower(old.message_ttl_ms, new.message_ttl_ms)
}

impl World {
    pub(super) fn check_table(&self) -> Result<(), Violation> {
        for binding in self.table.bindings() {
            let has_destination = match &binding.to {
                Destination::Queue(name) => self.table.queue(name).is_some(),
                Destination::Exchange(name) => self.table.exchange(name).is_ok(),
            };
            ensure(has_destination && self.table.exchange(&binding.exchange).is_ok(), ENDS, || {
                format!("{binding:?}")
            })?;
        }
        Ok(())
    }

    pub(super) fn check_deleted(&self, name: &QueueName) -> Result<(), Violation> {
        ensure(!self.exists(name), ENDS, || format!("the deleted queue {name} exists"))
    }

    /// Checks that the caller was allowed to make an accepted change, given the routing table that the change
    /// will produce.
    pub(super) fn check_rights(
        &self,
        client: &Client,
        change: &Change,
        plan: &Plan,
        after: &Topology,
    ) -> Result<(), Violation> {
        let (grant, describe) = (&client.grant, || format!("{:?} did {change:?}", client.grant));
        let has_effect = !plan.batches.is_empty() || plan.delete.is_some();
        let has_grown = after.bindings().count() > LIMITS.bindings.max(self.table.bindings().count())
            || after.binding_bytes() > LIMITS.binding_bytes.max(self.table.binding_bytes());
        ensure(!has_grown, BOUNDED, describe)?;
        ensure(!has_effect || grant.role != Role::Viewer, NAMES, describe)?;
        let exchange = match change {
            Change::DeclareExchange(name, _) | Change::DeleteExchange { name, .. } => Some(name),
            Change::Bind(binding) | Change::Unbind(binding) => Some(&binding.exchange),
            Change::BindQueue(binding) | Change::UnbindQueue(binding) => Some(&binding.exchange),
            _ => None,
        };
        ensure(!has_effect || exchange.is_none_or(|name| grant.covers_exchange(name)), NAMES, describe)?;
        let mut added = after.bindings().filter(|new| self.table.bindings().all(|old| old != *new));
        let has_other_topic =
            added.any(|new| new.exchange == "amq.topic" && !new.routing_key.starts_with("a."));
        ensure(!has_other_topic || !grant.is_limited(), NAMES, describe)?;
        let Some(name) = change.queue() else { return Ok(()) };
        let is_creator = self.creators.get(name) == Some(&Some(client.token.0));
        let is_own_reply_queue = name.as_str() == REPLY_QUEUE && (is_creator || !self.exists(name));
        ensure(!has_effect || grant.covers(name) || is_own_reply_queue, NAMES, describe)?;
        let is_operator = matches!(grant.role, Role::Operator | Role::Admin) && grant.covers(name);
        let old = self.table.queue(name);
        ensure(
            !plan.unbinds() || grant.role != Role::Producer || old.is_some_and(|it| removes_more(None, it)),
            REMOVAL,
            describe,
        )?;
        if plan.delete.is_some() && self.exists(name) {
            let is_temporary = old.is_some_and(|queue| removes_more(None, queue));
            ensure(is_operator || is_creator && is_temporary, REMOVAL, describe)?;
        }
        if self.exists(name) && after.queue(name).is_some_and(|new| removes_more(old, new)) {
            ensure(is_operator && plan.audit.is_some() || is_creator, REMOVAL, describe)?;
        }
        Ok(())
    }

    /// Checks the server's decision to delete a queue.
    pub(super) fn check_ending(&self, name: &QueueName, ending: DeletionReason) -> Result<(), Violation> {
        let settings = self.table.queue(name).map(|queue| queue.settings.clone()).unwrap_or_default();
        let is_idle = !self.consumers.contains(name);
        let used_at = self.used_at.get(name).copied().unwrap_or(self.now);
        let is_due = match ending {
            DeletionReason::Expired => {
                is_idle && settings.expires_ms.is_some_and(|ms| self.now >= used_at.plus_ms(ms))
            }
            DeletionReason::LastConsumerLeft(_) => is_idle && settings.auto_delete,
            DeletionReason::Disconnected(_) => settings.exclusive,
            // Only an AMQP client can ask for a queue that does not survive a restart.
            DeletionReason::Restarted => {
                settings.queue_type.is_some()
                    && (settings.exclusive || settings.auto_delete && !settings.durable)
            }
        };
        ensure(is_due, EARLY, || format!("{name} ends as {ending:?} at {:?}, used at {used_at:?}", self.now))
    }

    /// Checks the routing table after a recovery. If a crash interrupted a change, each affected entry may be
    /// in its old or its new state.
    pub(super) fn check_recovery(
        &self,
        recovered: Result<Recovered, RecoverError>,
        interrupted: Option<&Topology>,
    ) -> Result<Topology, Violation> {
        let Recovered { table, skipped, .. } =
            recovered.map_err(|error| Violation { invariant: RECOVERY, what: error.to_string() })?;
        ensure(skipped.is_empty(), RECOVERY, || format!("the store had invalid records: {skipped:?}"))?;
        let (old, found) = (durable_part(&self.table), durable_part(&table));
        let new = interrupted.map_or_else(|| old.clone(), durable_part);
        let lost: Vec<_> = old.intersection(&new).filter(|part| !found.contains(*part)).collect();
        let invented: Vec<_> =
            found.iter().filter(|part| !old.contains(*part) && !new.contains(*part)).collect();
        ensure(lost.is_empty() && invented.is_empty(), RECOVERY, || {
            format!("lost {lost:?}, invented {invented:?}")
        })?;
        Ok(table)
    }
}
