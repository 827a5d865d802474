//! The stored form of the topology, and its recovery.
//!
//! | key, after its first byte | value |
//! |---|---|
//! | `x` exchange | an [`ExchangeRecord`] as JSON |
//! | `q` queue | a [`StoredQueue`] as JSON |
//! | `o` queue or stream | its [`DeclaredOptions`] as JSON |
//! | `p` | the imported policies |
//! | `b` exchange, `00`, queue, `00`, routing key | empty |
//! | `s` any other [`Binding`] as JSON | empty |

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::streams::StreamTable;
use super::topology::Edit;
use super::{
    Binding, DeclaredOptions, DeclaredQueue, Destination, ExchangeRecord, Plan, Topology, TopologyLimits,
};
use crate::id::QueueName;
use crate::store::keys::region;
use crate::store::{ReadError, Store, Write};
use crate::time::Mono;

const EXCHANGE: u8 = b'x';
const QUEUE: u8 = b'q';
const OPTIONS: u8 = b'o';
const POLICIES: u8 = b'p';
const BINDING: u8 = b'b';
const SPECIAL_BINDING: u8 = b's';

fn key(what: u8, name: &str) -> Bytes {
    [&[region::ROUTING, what], name.as_bytes()].concat().into()
}

pub(super) fn json(record: &impl Serialize) -> String {
    serde_json::to_string(record).expect("all map keys in a record are strings")
}

pub(super) fn put_exchange_record(name: &str, record: &ExchangeRecord) -> Write {
    Write::Put { key: key(EXCHANGE, name), value: json(record).into() }
}

pub(super) fn delete_exchange_record(name: &str) -> Write {
    Write::Delete { key: key(EXCHANGE, name) }
}

/// The record of a declared queue.
#[derive(Serialize, Deserialize)]
struct StoredQueue {
    #[serde(flatten)]
    queue: DeclaredQueue,
    /// See [`Topology::is_unconsumed`]. Older versions ignore it, and delete such a queue at their start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unconsumed: bool,
}

pub(super) fn put_queue_record(name: &QueueName, queue: &DeclaredQueue, is_unconsumed: bool) -> Write {
    let stored = StoredQueue { queue: queue.clone(), is_unconsumed };
    Write::Put { key: key(QUEUE, name.as_str()), value: json(&stored).into() }
}

pub(super) fn delete_queue_record(name: &QueueName) -> Write {
    Write::Delete { key: key(QUEUE, name.as_str()) }
}

fn put_if_any(key: Bytes, value: Option<String>) -> Write {
    match value {
        Some(value) => Write::Put { key, value: value.into() },
        None => Write::Delete { key },
    }
}

pub(super) fn put_options_record(name: &QueueName, options: DeclaredOptions) -> Write {
    put_if_any(key(OPTIONS, name.as_str()), (options != DeclaredOptions::default()).then(|| json(&options)))
}

pub(super) fn put_policies_record(policies: Option<&Arc<str>>) -> Write {
    put_if_any(key(POLICIES, ""), policies.map(|text| json(&&**text)))
}

impl Binding {
    fn key(&self) -> Bytes {
        let is_plain = self.headers.is_empty() && self.filter.is_empty() && self.arguments.is_none();
        match &self.to {
            Destination::Queue(queue)
                if is_plain && !self.exchange.contains('\0') && !queue.as_str().contains('\0') =>
            {
                key(BINDING, &[&*self.exchange, queue.as_str(), &*self.routing_key].join("\0"))
            }
            _ => key(SPECIAL_BINDING, &json(self)),
        }
    }

    fn from_plain_key(text: &str) -> Option<Binding> {
        let mut parts = text.splitn(3, '\0');
        let (exchange, queue, routing_key) = (parts.next()?, parts.next()?, parts.next()?);
        Some(Binding::new(exchange, routing_key, Destination::Queue(QueueName::new(queue).ok()?)))
    }

    pub(super) fn put_record(&self) -> Write {
        Write::Put { key: self.key(), value: Bytes::new() }
    }

    pub(super) fn delete_record(&self) -> Write {
        Write::Delete { key: self.key() }
    }
}

/// Why the topology cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The record with this name cannot be decoded.
    #[error("the declaration of {0:?} cannot be read: the store is damaged")]
    Record(String),
}

/// The result of a recovery.
#[derive(Debug)]
pub struct Recovered {
    /// The routing table. It still contains the [transient queues](Topology::transient_queues) of the
    /// previous run.
    pub table: Topology,
    /// Descriptions of the invalid records that recovery skipped, for the log. Older versions could leave
    /// behind refused declarations and bindings of deleted queues.
    pub skipped: Vec<String>,
    /// The batches that delete the skipped records.
    pub cleanup: Vec<Vec<Write>>,
}

impl Topology {
    /// Whether an exchange is stored on disk. A move must not end the bindings of a transient exchange.
    pub(super) fn stores(&self, exchange: &ExchangeRecord) -> bool {
        exchange.durable || self.can_move
    }

    /// Whether a binding is stored on disk. That is the case only if its source and destination both survive
    /// a restart.
    pub fn is_durable(&self, binding: &Binding) -> bool {
        let is_durable = |name: &str| self.exchange(name).is_ok_and(|exchange| self.stores(exchange));
        is_durable(&binding.exchange)
            && match &binding.to {
                Destination::Queue(name) => self.queue(name).is_none_or(|queue| !queue.settings.exclusive),
                Destination::Exchange(name) => is_durable(name),
            }
    }

    /// Reads the routing table from the store. `is_stored` must return
    /// [`QueueFacts::is_stored`](super::QueueFacts::is_stored) for a queue name. Every queue counts as used
    /// at `now`, to give its clients time to reconnect.
    ///
    /// # Errors
    /// [`RecoverError`] if the store cannot be read or a record is damaged.
    pub fn recover(
        store: &dyn Store,
        now: Mono,
        is_stored: &dyn Fn(&QueueName) -> bool,
    ) -> Result<Recovered, RecoverError> {
        let mut table = Topology::default();
        table.streams = StreamTable::recover(store)?;
        table.can_move = store.is_shared();
        let (mut bindings, mut skipped) = (Vec::new(), Vec::new());
        let mut cleanup = Plan::new(TopologyLimits::default());
        let mut skip = |key: Bytes, what: String| {
            cleanup.write(vec![Write::Delete { key }]);
            skipped.push(what);
        };
        let mut damaged = None;
        store.scan(&[region::ROUTING], &[region::ROUTING + 1], &mut |key, value| {
            let name = String::from_utf8_lossy(key.get(2..).unwrap_or_default()).into_owned();
            let key = Bytes::copy_from_slice(key);
            let read = match key.get(1).copied() {
                Some(EXCHANGE) => serde_json::from_slice(&value)
                    .map(|record| table.edit(Edit::PutExchange(name.clone(), record))),
                Some(QUEUE) => serde_json::from_slice(&value).map(|StoredQueue { queue, is_unconsumed }| {
                    match QueueName::new(&name).ok().filter(|name| name.check_unreserved().is_ok()) {
                        Some(name) => {
                            table.unconsumed.extend(is_unconsumed.then(|| name.clone()));
                            table.queues.insert(name, DeclaredQueue { used_at: now, ..queue });
                        }
                        None => skip(key, format!("queue {name:?}, whose name is not allowed")),
                    }
                }),
                Some(OPTIONS) => serde_json::from_slice(&value)
                    .map(|options| table.options.extend(QueueName::new(&name).map(|name| (name, options)))),
                Some(POLICIES) => {
                    serde_json::from_slice(&value).map(|text: String| table.policies = Some(text.into()))
                }
                Some(BINDING) => {
                    match Binding::from_plain_key(&name) {
                        Some(binding) => bindings.push(binding),
                        None => {
                            skip(key, format!("binding {name:?}, whose exchange name contains a zero byte"));
                        }
                    }
                    Ok(())
                }
                _ => serde_json::from_str(&name).map(|binding| bindings.push(binding)),
            };
            damaged = read.err().map(|_| RecoverError::Record(name));
            damaged.is_none()
        })?;
        damaged.map_or(Ok(()), Err)?;
        for binding in bindings {
            if table.recover_endpoints(&binding, now, is_stored) {
                table.edit(Edit::Bind(Arc::new(binding)));
            } else {
                let what = format!(
                    "binding from {:?} to {:?}, one of which no longer exists",
                    binding.exchange, binding.to
                );
                skip(binding.key(), what);
            }
        }
        table.remove_unbound_exchanges(&mut cleanup);
        Ok(Recovered { table, skipped, cleanup: cleanup.batches })
    }

    /// Removes the transient auto-delete exchanges without bindings. Those of exclusive queues are not
    /// stored, so nothing else would delete such an exchange.
    fn remove_unbound_exchanges(&mut self, cleanup: &mut Plan) {
        let unbound = self.exchanges.iter().filter(|(name, exchange)| {
            exchange.record.auto_delete
                && !exchange.record.durable
                && exchange.binding_count == 0
                && self.bindings_to(Destination::Exchange((*name).clone())).next().is_none()
        });
        for name in unbound.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            cleanup.write(vec![delete_exchange_record(&name)]);
            self.edit(Edit::RemoveExchange(name));
        }
    }

    /// Returns whether the source and destination of a stored binding exist. A stored but undeclared queue is
    /// declared here, because older versions bound job queues without declaring them.
    fn recover_endpoints(
        &mut self,
        binding: &Binding,
        now: Mono,
        is_stored: &dyn Fn(&QueueName) -> bool,
    ) -> bool {
        match &binding.to {
            _ if self.exchange(&binding.exchange).is_err() => false,
            Destination::Exchange(name) => self.exchange(name).is_ok(),
            Destination::Queue(name) if self.queue(name).is_some() || self.stream(name).is_some() => true,
            Destination::Queue(name) if is_stored(name) => {
                self.queues.insert(name.clone(), DeclaredQueue::implicit(None, now));
                true
            }
            Destination::Queue(_) => false,
        }
    }
}
