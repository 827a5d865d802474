//! Shows AMQP connections in the worker list. Each connection is one worker, and is listed while it has
//! consumers or unacknowledged messages.

use std::collections::{BTreeMap, HashMap, VecDeque};

use windlass_core::access::Principal;
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::requests::WorkerView;
use windlass_core::time::{Mono, Timestamp};

use super::table::{ConnectionEntry, ConsumerTable, of_channels};
use super::{ConsumerId, connection_of};
use crate::queue::QueueHandle;

/// Maximum number of connection names that are kept for display in job histories.
const NAMES_MAX: usize = 10_000;
/// The name shown for a connection whose own name is no longer known.
const UNKNOWN_NAME: &str = "AMQP client";

/// Details of a connection's client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ClientInfo {
    pub(crate) name: String,
    /// Whether the client has chosen the name.
    pub(crate) is_named: bool,
    pub(crate) host: String,
    pub(crate) principal: Option<Principal>,
    /// The name and version of the client library.
    pub(crate) library: String,
    pub(crate) connected_at: Timestamp,
}

/// A connection in a list of workers.
pub(crate) struct ListedConnection {
    /// The worker's details, without its running jobs.
    pub(crate) view: WorkerView,
    /// The connection's queues, each with the worker ids under which it holds leases there.
    pub(crate) holders: Vec<(QueueHandle, Vec<WorkerId>)>,
}

/// The names of the most recent connections that had consumers.
#[derive(Default)]
pub(super) struct FormerNames {
    names: HashMap<u32, String>,
    order: VecDeque<u32>,
}

impl FormerNames {
    pub(super) fn remember(&mut self, connection: u32, name: &str) {
        if self.names.contains_key(&connection) {
            return;
        }
        self.names.insert(connection, name.to_owned());
        self.order.push_back(connection);
        if self.order.len() > NAMES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.names.remove(&oldest);
        }
    }
}

impl ConsumerTable {
    pub(crate) fn connection_count(&self) -> usize {
        self.connections.len()
    }

    /// Records that data was received from the client.
    pub(crate) fn record_activity(&mut self, connection: u32, now: Mono) {
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.last_active = now;
        }
    }

    /// Names a connection, unless its client has chosen a name.
    pub(crate) fn suggest_name(&mut self, connection: u32, name: &str) {
        let Some(entry) = self.connections.get_mut(&connection).filter(|entry| !entry.info.is_named) else {
            return;
        };
        name.clone_into(&mut entry.info.name);
        self.former_names.names.entry(connection).and_modify(|known| name.clone_into(known));
    }

    /// Whether a connection has consumers or holds messages.
    pub(crate) fn is_worker(&self, connection: u32) -> bool {
        self.consumers.range(of_channels(connection, 0..=u64::MAX)).next().is_some()
    }

    /// The name of a lease holder, if it is an AMQP consumer.
    pub(crate) fn name_of(&self, worker: &WorkerId) -> Option<String> {
        let number = connection_of(worker)?;
        let connected = self.connections.get(&number).map(|connection| &connection.info.name);
        let name = connected.or_else(|| self.former_names.names.get(&number));
        Some(name.map_or(UNKNOWN_NAME, String::as_str).to_owned())
    }

    /// How many connections consume from each queue.
    pub(crate) fn subscribers(&self) -> HashMap<QueueName, u32> {
        let (mut counts, mut last) = (HashMap::new(), None);
        for (queue, id) in &self.by_queue {
            if last.replace((*queue, id.connection)) != Some((*queue, id.connection))
                && let Some(consumer) = self.consumers.get(id)
            {
                *counts.entry(consumer.queue.name().clone()).or_default() += 1;
            }
        }
        counts
    }

    /// Whether a queue has a consumer.
    pub(crate) fn serves(&self, queue: &QueueName) -> bool {
        self.consumers.values().any(|consumer| consumer.is_subscribed && consumer.queue.name() == queue)
    }

    /// Returns the number of connections that [`list`](ConsumerTable::list) would return.
    pub(crate) fn workers(&self) -> usize {
        self.connections.keys().filter(|number| self.is_worker(**number)).count()
    }

    /// The connections that have consumers or hold messages.
    pub(crate) fn list(&self, now: Mono) -> Vec<ListedConnection> {
        self.connections
            .iter()
            .filter_map(|(number, connection)| self.listed(*number, connection, now))
            .collect()
    }

    fn listed(&self, number: u32, connection: &ConnectionEntry, now: Mono) -> Option<ListedConnection> {
        let (mut queues, mut subscribed, mut free) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (id, consumer) in self.consumers.range(of_channels(number, 0..=u64::MAX)) {
            let new = || (consumer.queue.clone(), Vec::new());
            queues.entry(consumer.queue.no()).or_insert_with(new).1.push(id.worker());
            if consumer.is_subscribed {
                // The weight is 0 while the connection only waits to become the single active consumer.
                let weight: &mut u32 = subscribed.entry(consumer.queue.name().clone()).or_default();
                *weight |= u32::from(consumer.is_active);
                // The consumers of a channel may share one prefetch limit, so use the largest of their
                // credits instead of the sum.
                let of_channel: &mut u64 = free.entry(id.channel).or_default();
                *of_channel = (*of_channel).max(self.credit(*id, 0).jobs.min(super::UNACKED_MAX.into()));
            }
        }
        if queues.is_empty() {
            return None;
        }
        // Consumers without a prefetch limit, such as those for Celery's control messages, would dwarf the
        // others.
        let is_limited = |credit: &u64| *credit < u64::from(super::UNACKED_MAX) / 2;
        if free.values().any(is_limited) {
            free.retain(|_, credit| is_limited(credit));
        }
        let view = WorkerView {
            id: ConsumerId { connection: number, channel: 0, serial: 0 }.worker(),
            name: connection.info.name.clone(),
            host: connection.info.host.clone(),
            pid: 0,
            client: connection.info.library.clone(),
            status: if subscribed.is_empty() { "quiet" } else { "connected" }.to_owned(),
            queues: subscribed.into_iter().collect(),
            strict: false,
            kinds: Vec::new(),
            free_slots: Some(u32::try_from(free.values().sum::<u64>()).unwrap_or(u32::MAX)),
            running: Vec::new(),
            running_count: 0,
            connected_at: connection.info.connected_at,
            heartbeat_age_ms: now.0.saturating_sub(connection.last_active.0),
            gossip: "unknown".to_owned(),
        };
        Some(ListedConnection { view, holders: queues.into_values().collect() })
    }
}
