//! The routing table holds exchanges, bindings and declared queues, and finds the queues for a message.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::headers::FindHeader;
use super::streams::StreamTable;
use super::{
    ConnectionNo, DeclaredOptions, Feed, HeaderRule, MessageFacts, MessageFilter, QueueSettings,
    RoutingError, StreamRecord, patterns,
};
use crate::filter::PreparedJob;
use crate::id::QueueName;
use crate::requests::{EVENTS_EXCHANGE, ExchangeKind};
use crate::time::Mono;

/// Exchanges that always exist.
const BUILT_IN: [(&str, ExchangeKind); 6] = [
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.topic", ExchangeKind::Topic),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
    (EVENTS_EXCHANGE, ExchangeKind::Topic),
];
/// The memory use of a binding in bytes, excluding its strings: the struct and its index entries.
const BINDING_BYTES: usize = 448;

/// The settings of an exchange.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExchangeRecord {
    /// The exchange type, which determines how messages are routed.
    pub kind: ExchangeKind,
    /// Whether the exchange survives a restart.
    pub durable: bool,
    /// Whether the exchange is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// Whether only the server and other exchanges may publish to the exchange.
    pub internal: bool,
    /// The exchange that gets messages which match no binding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alternate: Option<String>,
    /// Whether `alternate` comes from an imported policy, so that clients declare the exchange without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_policy: bool,
    /// Whether the header `x-delay` delays the AMQP messages that are published to the exchange.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_delayed: bool,
}

impl ExchangeRecord {
    /// A durable exchange without further settings.
    pub fn durable(kind: ExchangeKind) -> ExchangeRecord {
        ExchangeRecord {
            kind,
            durable: true,
            auto_delete: false,
            internal: false,
            alternate: None,
            has_policy: false,
            is_delayed: false,
        }
    }

    /// Returns the AMQP name of the first setting that clients would declare differently.
    pub(super) fn difference(&self, other: &ExchangeRecord) -> Option<&'static str> {
        let [own, others] = [self, other].map(|it| it.alternate.as_ref().filter(|_| !it.has_policy));
        let same = [
            ("type", self.is_delayed == other.is_delayed),
            (if self.is_delayed { "x-delayed-type" } else { "type" }, self.kind == other.kind),
            ("durable", self.durable == other.durable),
            ("auto_delete", self.auto_delete == other.auto_delete),
            ("internal", self.internal == other.internal),
            ("alternate-exchange", own == others),
        ];
        same.into_iter().find(|(_, is_same)| !is_same).map(|(name, _)| name)
    }
}

/// A queue that exists even while it has no jobs, because a client has declared, subscribed or bound it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredQueue {
    /// The queue's settings.
    #[serde(flatten)]
    pub settings: QueueSettings,
    /// The settings that clients declare, if an imported policy has made `settings` differ from them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_policy: Option<Box<QueueSettings>>,
    /// Whether the queue was only declared implicitly, by a subscription or binding. An AMQP client may then
    /// still choose its settings.
    #[serde(default)]
    pub is_implicit: bool,
    /// The id of the access token that created the queue.
    #[serde(default)]
    pub creator: Option<u64>,
    /// The connection that owns the queue, if the queue is exclusive.
    #[serde(skip)]
    pub owner: Option<ConnectionNo>,
    /// When the queue was last used, or else when the server opened the store.
    #[serde(skip)]
    pub used_at: Mono,
}

/// The AMQP consumers of a queue. The queue need not be declared.
#[derive(Debug, Clone, Copy, Default)]
struct Consumers {
    count: u32,
    is_exclusive: bool,
}

/// The destination of a binding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    /// A queue or a stream.
    Queue(#[serde(deserialize_with = "exact_name")] QueueName),
    /// Another exchange.
    Exchange(String),
}

/// Deserialises a stored queue name without trimming spaces.
fn exact_name<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<QueueName, D::Error> {
    QueueName::new(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

/// A binding of a queue or an exchange to an exchange. Two bindings are the same if all fields are equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Binding {
    /// The destination. It is the first field, so that the bindings of one destination sort together.
    pub to: Destination,
    /// The source exchange.
    pub exchange: String,
    /// The routing key, or the pattern for a topic exchange.
    pub routing_key: String,
    /// The required headers. The rule is empty unless the source is a headers exchange.
    pub headers: HeaderRule,
    /// The filter that a message must match to be routed by this binding.
    #[serde(default, skip_serializing_if = "MessageFilter::is_empty")]
    pub filter: MessageFilter,
    /// A [digest](Binding::digest) of AMQP arguments that do not affect routing but distinguish bindings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arguments: Option<u64>,
}

impl Binding {
    /// A binding without headers, filter and arguments.
    pub fn new(exchange: &str, routing_key: &str, to: Destination) -> Binding {
        Binding {
            to,
            exchange: exchange.to_owned(),
            routing_key: routing_key.to_owned(),
            headers: HeaderRule::default(),
            filter: MessageFilter::default(),
            arguments: None,
        }
    }

    /// Computes the value of [`arguments`](Binding::arguments) from a canonical encoding of the AMQP
    /// arguments.
    pub fn digest(arguments: &[u8]) -> u64 {
        Sha256::digest(arguments).iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }

    /// Estimates the binding's memory use in the routing table, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let to = match &self.to {
            Destination::Queue(queue) => queue.as_str(),
            Destination::Exchange(name) => name,
        };
        // Count the routing key twice, because the exchange's index holds a copy.
        let texts = to.len() + self.exchange.len() + 2 * self.routing_key.len();
        BINDING_BYTES + texts + self.headers.memory_bytes() + self.filter.memory_bytes()
    }
}

#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub(super) record: ExchangeRecord,
    /// The exchange's bindings, keyed by routing key, or by [`patterns::map_key`] for a topic exchange.
    keys: BTreeMap<String, BTreeSet<Arc<Binding>>>,
    pub(super) binding_count: usize,
}

impl Exchange {
    fn index_key(&self, routing_key: &str) -> String {
        match self.record.kind {
            ExchangeKind::Topic => patterns::map_key(routing_key),
            _ => routing_key.to_owned(),
        }
    }

    pub(super) fn bindings(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.keys.values().flatten()
    }

    /// Returns the bindings that match a routing key, without checking their headers and filters.
    pub(super) fn candidates(&self, routing_key: &str) -> impl Iterator<Item = &Arc<Binding>> {
        let sets = match self.record.kind {
            ExchangeKind::Direct => self.keys.get(routing_key).into_iter().collect(),
            ExchangeKind::Topic => patterns::matching(&self.keys, routing_key),
            ExchangeKind::Fanout | ExchangeKind::Headers => self.keys.values().collect(),
        };
        sets.into_iter().flatten()
    }
}

/// A step on the way of a message.
pub(super) enum Hop<'a> {
    Binding(&'a Binding),
    Alternate { from: &'a str, to: &'a str },
}

/// One modification of the routing table.
#[derive(Debug, Clone)]
pub(super) enum Edit {
    PutQueue(QueueName, Box<DeclaredQueue>),
    UseQueue(QueueName, Mono),
    SetUnconsumed(QueueName, bool),
    RemoveQueue(QueueName),
    PutExchange(String, ExchangeRecord),
    /// Removes an exchange. Its bindings must have been removed first.
    RemoveExchange(String),
    Bind(Arc<Binding>),
    Unbind(Arc<Binding>),
    PutStream(QueueName, StreamRecord),
    RemoveStream(QueueName),
    PutFeed(QueueName, Box<Feed>),
    RemoveFeed(QueueName),
    PutOptions(QueueName, DeclaredOptions),
    PutPolicies(Option<Arc<str>>),
}

/// The routing table of exchanges, bindings and declared queues. The source and the destination of every
/// binding always exist in the table.
#[derive(Debug, Clone)]
pub struct Topology {
    pub(super) exchanges: BTreeMap<String, Exchange>,
    pub(super) queues: BTreeMap<QueueName, DeclaredQueue>,
    pub(super) streams: StreamTable,
    pub(super) options: BTreeMap<QueueName, DeclaredOptions>,
    pub(super) policies: Option<Arc<str>>,
    pub(super) bindings: BTreeSet<Arc<Binding>>,
    /// The sum of [`Binding::memory_bytes`].
    pub(super) binding_bytes: usize,
    consumers: BTreeMap<QueueName, Consumers>,
    /// The transient auto-delete queues of the previous owner, which expire if no client returns to them.
    pub(super) inherited: BTreeSet<QueueName>,
    /// The transient auto-delete queues of a cluster that have never had a consumer. A move does not make
    /// them expire, because no consumer can have left during it.
    pub(super) unconsumed: BTreeSet<QueueName>,
    /// Whether the namespace can move to another node, because its store is shared.
    pub(super) can_move: bool,
}

impl Default for Topology {
    /// A table with only the built-in exchanges.
    fn default() -> Topology {
        let mut table = Topology {
            exchanges: BTreeMap::new(),
            queues: BTreeMap::new(),
            streams: StreamTable::default(),
            options: BTreeMap::new(),
            policies: None,
            bindings: BTreeSet::new(),
            binding_bytes: 0,
            inherited: BTreeSet::new(),
            unconsumed: BTreeSet::new(),
            can_move: false,
            consumers: BTreeMap::new(),
        };
        for (name, kind) in BUILT_IN {
            // The events exchange is internal, so that clients cannot publish forged job events.
            let record =
                ExchangeRecord { internal: name == EVENTS_EXCHANGE, ..ExchangeRecord::durable(kind) };
            table.edit(Edit::PutExchange(name.to_owned(), record));
        }
        table
    }
}

impl Topology {
    /// The settings of an exchange.
    ///
    /// # Errors
    /// [`RoutingError::NoExchange`] if the exchange does not exist.
    pub fn exchange(&self, name: &str) -> Result<&ExchangeRecord, RoutingError> {
        let found = self.exchanges.get(name).map(|exchange| &exchange.record);
        found.ok_or_else(|| RoutingError::NoExchange(name.to_owned()))
    }

    /// All exchanges, by name.
    pub fn exchanges(&self) -> impl Iterator<Item = (&str, &ExchangeRecord)> {
        self.exchanges.iter().map(|(name, exchange)| (name.as_str(), &exchange.record))
    }

    /// The declaration of a queue, if it has one.
    pub fn queue(&self, name: &QueueName) -> Option<&DeclaredQueue> {
        self.queues.get(name)
    }

    /// All declared queues, by name.
    pub fn queues(&self) -> impl Iterator<Item = (&QueueName, &DeclaredQueue)> {
        self.queues.iter()
    }

    /// All bindings, by destination.
    pub fn bindings(&self) -> impl Iterator<Item = &Binding> {
        self.bindings.iter().map(Arc::as_ref)
    }

    /// The approximate memory of all bindings, in bytes.
    pub fn binding_bytes(&self) -> usize {
        self.binding_bytes
    }

    /// Returns the bindings that lead to a queue, stream or exchange.
    pub fn bindings_to(&self, to: Destination) -> impl Iterator<Item = &Arc<Binding>> {
        let first = Binding::new("", "", to.clone());
        self.bindings.range(first..).take_while(move |binding| binding.to == to)
    }

    /// Returns the queues and streams to which a message is routed. Each exchange is visited once, so cycles
    /// are harmless.
    ///
    /// # Errors
    /// [`RoutingError::NoExchange`] if the exchange does not exist.
    pub fn route(
        &self,
        exchange: &str,
        routing_key: &str,
        message: MessageFacts<'_>,
    ) -> Result<BTreeSet<QueueName>, RoutingError> {
        self.route_any(exchange, &[routing_key], message)
    }

    /// Like [`route`](Topology::route), for a message with several routing keys. An alternate exchange gets
    /// it only if none of them matches.
    ///
    /// # Errors
    /// [`RoutingError::NoExchange`] if the exchange does not exist.
    pub fn route_any(
        &self,
        exchange: &str,
        routing_keys: &[&str],
        message: MessageFacts<'_>,
    ) -> Result<BTreeSet<QueueName>, RoutingError> {
        self.exchange(exchange)?;
        // The message is only converted and parsed if a binding has a filter, and then once for all of them.
        let job = OnceCell::new();
        let prepared = OnceCell::new();
        let prepare = || job.get_or_init(message.job).as_ref().map(PreparedJob::new);
        let header: FindHeader<'_> = message.header;
        let passes = |binding: &Binding| {
            let job = || prepared.get_or_init(prepare).as_ref();
            Some(binding.headers.matches(header) && binding.filter.matches(job))
        };
        let mut queues = BTreeSet::new();
        self.walk(exchange, routing_keys, passes, |hop| {
            if let Hop::Binding(Binding { to: Destination::Queue(queue), .. }) = hop {
                queues.insert(queue.clone());
            }
        });
        Ok(queues)
    }

    /// Calls `take` for each hop of a message. `passes` says whether the message meets the conditions of a
    /// binding. If it returns `None` for unknown, the hops of both outcomes are taken.
    pub(super) fn walk<'a>(
        &'a self,
        exchange: &'a str,
        routing_keys: &[&str],
        passes: impl Fn(&Binding) -> Option<bool>,
        mut take: impl FnMut(Hop<'a>),
    ) {
        let (mut visited, mut pending) = (BTreeSet::new(), vec![exchange]);
        while let Some(from) = pending.pop() {
            let Some(exchange) = self.exchanges.get(from).filter(|_| visited.insert(from)) else { continue };
            let mut has_match = false;
            for binding in routing_keys.iter().flat_map(|key| exchange.candidates(key)) {
                let verdict = passes(binding);
                if verdict == Some(false) {
                    continue;
                }
                has_match |= verdict.is_some();
                take(Hop::Binding(binding));
                if let Destination::Exchange(name) = &binding.to {
                    pending.push(name);
                }
            }
            if let Some(to) = exchange.record.alternate.as_deref().filter(|_| !has_match) {
                take(Hop::Alternate { from, to });
                pending.push(to);
            }
        }
    }

    /// Records that a client has used a queue, which postpones its expiry.
    pub fn postpone_expiry(&mut self, name: &QueueName, now: Mono) {
        if let Some(queue) = self.queues.get_mut(name) {
            queue.used_at = queue.used_at.max(now);
        }
    }

    /// Restarts the expiry timer of every queue.
    pub fn postpone_all_expiries(&mut self, now: Mono) {
        self.queues.values_mut().for_each(|queue| queue.used_at = now);
    }

    /// How many AMQP consumers a queue has.
    pub fn consumers(&self, name: &QueueName) -> u32 {
        self.consumers.get(name).map_or(0, |consumers| consumers.count)
    }

    /// Registers a new consumer of a queue.
    ///
    /// # Errors
    /// [`RoutingError::QueueInUse`] if the queue already has a consumer and either consumer is exclusive.
    pub fn add_consumer(&mut self, name: &QueueName, is_exclusive: bool) -> Result<(), RoutingError> {
        let consumers = self.consumers.entry(name.clone()).or_default();
        if consumers.is_exclusive || is_exclusive && consumers.count > 0 {
            return Err(RoutingError::QueueInUse(name.clone()));
        }
        *consumers = Consumers { count: consumers.count + 1, is_exclusive };
        Ok(())
    }

    /// Removes a consumer. Returns whether it was the last one of an auto-delete queue.
    pub fn remove_consumer(&mut self, name: &QueueName, now: Mono) -> bool {
        let Some(consumers) = self.consumers.get_mut(name) else { return false };
        consumers.count -= 1;
        if consumers.count > 0 {
            return false;
        }
        self.consumers.remove(name);
        self.postpone_expiry(name, now);
        self.queue(name).is_some_and(|queue| queue.settings.auto_delete)
    }

    pub(super) fn edit(&mut self, edit: Edit) {
        match edit {
            Edit::PutQueue(name, queue) => drop(self.queues.insert(name, *queue)),
            Edit::UseQueue(name, now) => self.postpone_expiry(&name, now),
            Edit::SetUnconsumed(name, true) => drop(self.unconsumed.insert(name)),
            Edit::SetUnconsumed(name, false) => drop(self.unconsumed.remove(&name)),
            Edit::RemoveQueue(name) => {
                self.unconsumed.remove(&name);
                self.queues.remove(&name);
                self.consumers.remove(&name);
                self.inherited.remove(&name);
            }
            Edit::PutExchange(name, record) => match self.exchanges.get_mut(&name) {
                Some(known) => known.record = record,
                None => drop(
                    self.exchanges.insert(name, Exchange { record, keys: BTreeMap::new(), binding_count: 0 }),
                ),
            },
            Edit::RemoveExchange(name) => drop(self.exchanges.remove(&name)),
            Edit::Bind(binding) => self.insert_binding(binding),
            Edit::Unbind(binding) => self.remove_binding(&binding),
            Edit::PutStream(name, record) => {
                self.streams.last_no = self.streams.last_no.max(record.no);
                self.streams.records.insert(name, record);
            }
            Edit::RemoveStream(name) => {
                self.streams.records.remove(&name);
                self.consumers.remove(&name);
                self.inherited.remove(&name);
            }
            Edit::PutFeed(queue, feed) => {
                self.streams.last_no = self.streams.last_no.max(feed.no);
                self.streams.feeds.insert(queue, *feed);
            }
            Edit::RemoveFeed(queue) => drop(self.streams.feeds.remove(&queue)),
            Edit::PutOptions(name, options) if options == DeclaredOptions::default() => {
                self.options.remove(&name);
            }
            Edit::PutOptions(name, options) => _ = self.options.insert(name, options),
            Edit::PutPolicies(policies) => self.policies = policies,
        }
    }

    fn insert_binding(&mut self, binding: Arc<Binding>) {
        let Some(exchange) = self.exchanges.get_mut(&binding.exchange) else { return };
        if self.bindings.insert(Arc::clone(&binding)) {
            self.binding_bytes += binding.memory_bytes();
            exchange.binding_count += 1;
            exchange.keys.entry(exchange.index_key(&binding.routing_key)).or_default().insert(binding);
        }
    }

    fn remove_binding(&mut self, binding: &Binding) {
        let Some(binding) = self.bindings.take(binding) else { return };
        self.binding_bytes -= binding.memory_bytes();
        let Some(exchange) = self.exchanges.get_mut(&binding.exchange) else { return };
        exchange.binding_count -= 1;
        let key = exchange.index_key(&binding.routing_key);
        if let Some(bound) = exchange.keys.get_mut(&key) {
            bound.remove(&binding);
            if bound.is_empty() {
                exchange.keys.remove(&key);
            }
        }
    }
}
