//! Defines the requests that change the topology, and the plans (lists of steps) that carry them out.

use std::ops::Range;
use std::sync::Arc;

use super::streams::StreamNo;
use super::topology::Edit;
use super::{
    Binding, ConnectionNo, Destination, ExchangeRecord, QueueDeclaration, QueueSettings, Requester,
    RoutingError, Topology,
};
use crate::access::Operation;
use crate::id::QueueName;
use crate::requests::{
    self, Declared, ROUTING_KEY_BYTES_MAX, StreamChange, StreamLimits, Subscribe, SubscribeToStream,
};
use crate::store::Write;
use crate::time::Mono;

/// A request to change the topology, from any port or from the server itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Creates a queue, or checks that it exists with these settings.
    DeclareQueue {
        /// The queue.
        name: QueueName,
        /// The queue's settings.
        settings: QueueSettings,
        /// Whether the server has chosen the name.
        is_generated: bool,
    },
    /// Deletes a queue with its jobs, settings and bindings. A missing queue is no error.
    DeleteQueue(QueueName, DeleteConditions),
    /// Deletes a temporary queue, unless the reason for deleting it no longer applies. Only the server sends
    /// this request.
    EndQueue(QueueName, DeletionReason),
    /// Creates an exchange, or checks that it exists with these settings.
    DeclareExchange(String, ExchangeRecord),
    /// Deletes an exchange with its bindings.
    DeleteExchange {
        /// The exchange.
        name: String,
        /// Whether to refuse the change if the exchange is the source of a binding.
        if_unused: bool,
        /// Whether to refuse the change if the exchange does not exist.
        must_exist: bool,
    },
    /// Adds a binding with any routing key, as AMQP does. Its source and destination must exist.
    Bind(Binding),
    /// Removes exactly this binding, as AMQP does. A missing binding is no error.
    Unbind(Binding),
    /// Binds a queue, which is created if necessary. Refuses patterns that are probably mistakes.
    BindQueue(requests::Binding),
    /// Removes the bindings of a queue with this routing key and filter.
    UnbindQueue(requests::Binding),
    /// Sets or adds the topics of a queue, which is created if necessary.
    Subscribe(Subscribe),
    /// Creates a queue with a policy, or replaces the policy of a queue that clients declare in the same way.
    ImportQueue {
        /// The queue.
        name: QueueName,
        /// The settings that apply.
        settings: Box<QueueSettings>,
        /// The settings that clients declare.
        declared: Box<QueueSettings>,
    },
    /// Like [`ImportQueue`](Change::ImportQueue), for an exchange.
    ImportExchange(String, ExchangeRecord),
    /// Creates or changes a stream.
    PutStream(QueueName, StreamChange),
    /// Creates a stream, or checks that it exists with these limits, as AMQP does.
    DeclareStream {
        /// The stream.
        name: QueueName,
        /// The limits that clients declare.
        declared: StreamLimits,
        /// For an import, the limits that apply.
        imported: Option<StreamLimits>,
    },
    /// Deletes a stream with its bindings and subscriptions.
    DeleteStream(QueueName),
    /// Subscribes a queue to a stream. The range begins at the offset that `from` stands for in the stream,
    /// and ends where the stream does.
    FeedQueue(Box<SubscribeToStream>, (StreamNo, Range<u64>)),
    /// Like [`DeclareQueue`](Change::DeclareQueue) or [`ImportQueue`](Change::ImportQueue), with options.
    DeclareQueueWith(Box<QueueDeclaration>),
    /// Replaces the [policies](Topology::policies).
    PutPolicies(Option<Arc<str>>),
    /// Like [`FeedQueue`](Change::FeedQueue), for a restart at an offset that the subscription has not
    /// passed. It is no replay, so the messages that a binding has delivered are still skipped.
    AdvanceFeed(Box<SubscribeToStream>, (StreamNo, u64)),
    /// Records that a queue has had a consumer. Only the server sends this request.
    NoteConsumer(QueueName),
}

/// The conditions for deleting a queue. The default is to delete it unconditionally.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeleteConditions {
    /// Delete the queue only if it has no AMQP consumers.
    pub if_unused: bool,
    /// Delete the queue only if it has no ready jobs, which is what AMQP means by empty.
    pub if_none_ready: bool,
    /// Delete the queue only if it has no jobs at all.
    pub if_empty: bool,
    /// Delete the queue only if it has no running jobs.
    pub if_none_running: bool,
}

/// The reason for deleting a temporary queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletionReason {
    /// The queue has not been used for its declared expiry time.
    Expired,
    /// The queue's last consumer left at this time.
    LastConsumerLeft(Mono),
    /// The connection that had exclusive use of the queue has closed.
    Disconnected(ConnectionNo),
    /// The server has restarted, and the queue does not survive restarts.
    Restarted,
}

impl Change {
    /// Returns the queue that the change affects, if its state ([`QueueFacts`]) is needed to plan the change.
    pub fn queue(&self) -> Option<&QueueName> {
        match self {
            Change::DeclareQueue { name, .. }
            | Change::ImportQueue { name, .. }
            | Change::DeleteQueue(name, _)
            | Change::EndQueue(name, _)
            | Change::PutStream(name, _)
            | Change::DeclareStream { name, .. }
            | Change::DeleteStream(name) => Some(name),
            Change::FeedQueue(wanted, _) | Change::AdvanceFeed(wanted, _) => Some(&wanted.queue),
            Change::DeclareQueueWith(wanted) => Some(&wanted.name),
            Change::PutPolicies(_) | Change::NoteConsumer(_) => None,
            Change::Bind(binding) | Change::Unbind(binding) => match &binding.to {
                Destination::Queue(name) => Some(name),
                Destination::Exchange(_) => None,
            },
            Change::BindQueue(binding) | Change::UnbindQueue(binding) => Some(&binding.queue),
            Change::Subscribe(wanted) => Some(&wanted.queue),
            Change::DeclareExchange(..) | Change::ImportExchange(..) | Change::DeleteExchange { .. } => None,
        }
    }

    /// Whether the change could create a stream, or a queue that drops or expires jobs. Queues with generated
    /// names do not count, because no schedule can be using them as its target.
    pub fn may_create_lossy_queue(&self) -> bool {
        match self {
            Change::DeclareQueue { settings, is_generated, .. } => {
                !is_generated && settings.removal_setting().is_some()
            }
            Change::DeclareQueueWith(wanted) => {
                !wanted.is_generated && !wanted.is_import && wanted.settings.removal_setting().is_some()
            }
            Change::Subscribe(wanted) => wanted.expires_ms.is_some(),
            Change::PutStream(..) | Change::DeclareStream { .. } => true,
            _ => false,
        }
    }

    /// Whether the caller must fill in the job counts in [`QueueFacts`] for this change. If not, they may be
    /// left at zero.
    pub fn needs_job_counts(&self) -> bool {
        match self {
            Change::DeleteQueue(..) => true,
            Change::Subscribe(wanted) => wanted.expires_ms.is_some(),
            _ => false,
        }
    }
}

/// The current state of the queue that a topology change affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueFacts {
    /// Whether the queue exists in the store, because it has had jobs or limits. For a change that
    /// [may create a lossy queue](Change::may_create_lossy_queue), this is also `true` if a schedule enqueues
    /// into the queue.
    pub is_stored: bool,
    /// The number of jobs that would be deleted with the queue.
    pub jobs: u64,
    /// The number of ready jobs, or of the messages of a stream.
    pub ready: u64,
}

/// Limits for the routing table and for the commits that change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopologyLimits {
    /// The maximum number of exchanges. Defaults to 10,000.
    pub exchanges: usize,
    /// The maximum number of bindings. Defaults to 50,000.
    pub bindings: usize,
    /// The maximum memory for all bindings, in bytes. Defaults to 32 MiB, which is enough for 50,000 short
    /// bindings.
    pub binding_bytes: usize,
    /// The maximum size of a batch in bytes, unless a single record is larger. Defaults to 1 MiB.
    pub batch_bytes: usize,
}

impl Default for TopologyLimits {
    fn default() -> TopologyLimits {
        TopologyLimits { exchanges: 10_000, bindings: 50_000, binding_bytes: 32 << 20, batch_bytes: 1 << 20 }
    }
}

/// The information needed to plan a topology change, apart from the routing table.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The sender of the request.
    pub requester: Requester<'a>,
    /// The state of [`Change::queue`].
    pub queue: QueueFacts,
    /// The current time.
    pub now: Mono,
    /// The limits.
    pub limits: TopologyLimits,
}

/// The steps of an accepted change. The server executes `open`, `delete` and `batches` in that order, and
/// then calls [`Topology::apply`].
///
/// The change can only be refused at the first step that writes to the store; if a later step fails, it is
/// retried. The batches are ordered so that the store is consistent after a crash between any two steps.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// A queue to open before the change. Opening writes nothing to the store, and fails if there are too
    /// many queues.
    pub open: Option<QueueName>,
    /// A queue whose jobs are to be deleted. The queue itself checks `if_empty` and `if_none_running`.
    pub delete: Option<(QueueName, DeleteConditions)>,
    /// Whether the dead jobs of the deleted queue must first be moved to
    /// [`ORPHANS_QUEUE`](crate::job::dead_letter::ORPHANS_QUEUE).
    pub moves_dead: bool,
    /// The batches to commit.
    pub batches: Vec<Vec<Write>>,
    /// How many bindings or exchanges the request has changed, for the response.
    pub count: u64,
    /// The operation to record in the audit log, if the change needed an operator's right, or stops messages.
    pub audit: Option<Operation>,
    edits: Vec<Edit>,
    batch_bytes_max: usize,
    last_batch_bytes: usize,
}

impl Plan {
    pub(super) fn new(limits: TopologyLimits) -> Plan {
        Plan { batch_bytes_max: limits.batch_bytes, ..Plan::default() }
    }

    /// Adds a routing table edit to the plan, with the store writes that persist it. These writes are
    /// committed in the same batch.
    pub(super) fn push(&mut self, edit: Edit, writes: Vec<Write>) {
        self.edits.push(edit);
        self.write(writes);
    }

    pub(super) fn write(&mut self, writes: Vec<Write>) {
        let bytes: usize = writes.iter().map(Write::bytes).sum();
        match self.batches.last_mut() {
            _ if writes.is_empty() => {}
            Some(last) if self.last_batch_bytes + bytes <= self.batch_bytes_max => {
                last.extend(writes);
                self.last_batch_bytes += bytes;
            }
            _ => {
                self.batches.push(writes);
                self.last_batch_bytes = bytes;
            }
        }
    }

    /// Whether the planned change affects a stream or a subscription to one.
    pub fn changes_streams(&self) -> bool {
        self.edits.iter().any(|edit| {
            matches!(
                edit,
                Edit::PutStream(..) | Edit::RemoveStream(_) | Edit::PutFeed(..) | Edit::RemoveFeed(_)
            )
        })
    }

    /// Returns the stream that the planned change deletes.
    pub fn deleted_stream(&self) -> Option<&QueueName> {
        self.edits.iter().find_map(|edit| if let Edit::RemoveStream(name) = edit { Some(name) } else { None })
    }

    /// Whether the planned change removes a binding.
    pub fn unbinds(&self) -> bool {
        self.edits.iter().any(|edit| matches!(edit, Edit::Unbind(_)))
    }
}

impl Topology {
    /// Validates a change and checks the requester's rights.
    ///
    /// # Errors
    /// The reason for refusing the change.
    pub fn plan(&self, change: &Change, context: Context<'_>) -> Result<Plan, RoutingError> {
        let mut planner = Planner { table: self, context, plan: Plan::new(context.limits) };
        match change {
            Change::DeclareQueue { name, settings, is_generated } => {
                planner.declare_queue(name, settings, *is_generated)?;
            }
            Change::DeleteQueue(name, conditions) => planner.delete_queue(name, *conditions)?,
            Change::EndQueue(name, ending) => planner.end_queue(name, *ending),
            Change::DeclareExchange(name, record) => planner.declare_exchange(name, record)?,
            Change::DeleteExchange { name, if_unused, must_exist } => {
                planner.delete_exchange(name, *if_unused, *must_exist)?;
            }
            Change::Bind(binding) => planner.bind(binding)?,
            Change::Unbind(binding) => planner.unbind(binding)?,
            Change::BindQueue(binding) => planner.bind_queue(binding)?,
            Change::UnbindQueue(binding) => planner.unbind_queue(binding)?,
            Change::Subscribe(wanted) if wanted.keep_others => planner.add_topics(wanted)?,
            Change::Subscribe(wanted) => planner.subscribe(wanted)?,
            Change::ImportQueue { name, settings, declared } => {
                planner.import_queue(name, settings, declared)?;
            }
            Change::ImportExchange(name, record) => planner.import_exchange(name, record)?,
            Change::PutStream(name, change) => planner.put_stream(name, change)?,
            Change::DeclareStream { name, declared, imported } => {
                planner.declare_stream(name, *declared, *imported)?;
            }
            Change::DeleteStream(name) => planner.delete_stream(name, DeleteConditions::default())?,
            Change::FeedQueue(wanted, (stream, past)) => {
                planner.feed_queue(wanted, *stream, past.clone(), false)?;
            }
            Change::AdvanceFeed(wanted, (stream, start)) => {
                planner.feed_queue(wanted, *stream, *start..*start, true)?;
            }
            Change::DeclareQueueWith(wanted) => planner.declare_with(wanted)?,
            Change::NoteConsumer(name) => planner.note_first_consumer(name),
            Change::PutPolicies(policies) => planner.put_policies(policies.as_ref())?,
        }
        let (mut plan, is_stream) = (
            planner.plan,
            |to: &Destination| matches!(to, Destination::Queue(name) if self.stream(name).is_some()),
        );
        let changes_topics =
            |edit: &Edit| matches!(edit, Edit::Bind(it) | Edit::Unbind(it) if is_stream(&it.to));
        plan.audit =
            plan.audit.or_else(|| plan.edits.iter().any(changes_topics).then_some(Operation::PutStream));
        // Temporary queues come and go with their clients, so their bindings would fill the log.
        let is_temporary = |name| self.queue(name).is_some_and(|queue| queue.settings.is_temporary());
        if plan.unbinds() && !change.queue().is_some_and(is_temporary) {
            plan.audit.get_or_insert(Operation::UnbindQueue);
        }
        Ok(plan)
    }

    /// Returns what the plan for a declaration or binding does to this table. Call this before
    /// [`apply`](Topology::apply).
    pub fn effect_of(&self, plan: &Plan) -> Declared {
        let exists = plan.edits.iter().rev().find_map(|edit| match edit {
            Edit::PutQueue(name, _) => Some(self.queue(name).is_some_and(|queue| !queue.is_implicit)),
            Edit::PutExchange(name, _) => Some(self.exchange(name).is_ok()),
            Edit::PutStream(name, _) => Some(self.stream(name).is_some()),
            Edit::Bind(_) => Some(false),
            _ => None,
        });
        let has_options =
            plan.edits.iter().any(|edit| matches!(edit, Edit::PutOptions(..) | Edit::PutPolicies(_)));
        exists
            .or(has_options.then_some(true))
            .map_or(Declared::Unchanged, |exists| if exists { Declared::Changed } else { Declared::Created })
    }

    /// Applies a plan to the routing table. Call this once the plan's batches are durable. No other plan may
    /// have been applied since this one was made.
    pub fn apply(&mut self, plan: Plan) {
        plan.edits.into_iter().for_each(|edit| self.edit(edit));
    }
}

/// Builds the [`Plan`] for a topology change. The whole plan is discarded if the change is refused, so steps
/// may be added before all checks have passed.
pub(super) struct Planner<'a> {
    pub(super) table: &'a Topology,
    pub(super) context: Context<'a>,
    pub(super) plan: Plan,
}

/// Checks that a name or routing key is short enough for AMQP.
pub(super) fn check_length(what: &str, text: &str) -> Result<(), RoutingError> {
    if text.len() <= ROUTING_KEY_BYTES_MAX {
        return Ok(());
    }
    Err(RoutingError::invalid(format!(
        "the {what} has {} bytes; the limit is {ROUTING_KEY_BYTES_MAX}",
        text.len()
    )))
}
