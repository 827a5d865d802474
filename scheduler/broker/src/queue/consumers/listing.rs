//! Describes the consumers of an AMQP connection to the table of workers. Each connection is one worker, and
//! is listed while it has consumers or unacknowledged messages.

use std::collections::BTreeMap;

use windlass_core::access::Principal;
use windlass_core::id::WorkerId;
use windlass_core::workers::{Subscription, Usage};

use super::table::{ConsumerEntry, ConsumerTable, of_channels};
use super::{ConsumerId, UNACKED_MAX};
use crate::queue::QueueHandle;

/// Details of a connection's client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientInfo {
    /// The name under which the connection is listed.
    pub name: String,
    /// Whether the client has chosen the name.
    pub is_named: bool,
    /// The host from which the client has connected.
    pub host: String,
    /// The identity with which the client has logged in.
    pub principal: Option<Principal>,
    /// The name and version of the client library.
    pub library: String,
}

impl ConsumerTable {
    pub(crate) fn connection_count(&self) -> usize {
        self.connections.len()
    }

    fn consumers_of(&self, connection: u32) -> impl Iterator<Item = (&ConsumerId, &ConsumerEntry)> {
        self.consumers.range(of_channels(connection, 0..=u64::MAX))
    }

    /// Whether a connection has consumers or holds messages.
    pub(crate) fn is_worker(&self, connection: u32) -> bool {
        self.consumers_of(connection).next().is_some()
    }

    /// Returns the consumers of a connection that hold leases, each with its queue.
    pub fn holders(&self, connection: u32) -> Vec<(WorkerId, QueueHandle)> {
        let holding = self.consumers_of(connection).filter(|(_, consumer)| consumer.held.jobs > 0);
        holding.map(|(id, consumer)| (id.worker(), consumer.queue.clone())).collect()
    }

    /// Sums up the consumers of a connection, if it is a worker.
    pub fn usage(&self, connection: u32) -> Option<Usage> {
        let (mut queues, mut free, mut held) = (BTreeMap::new(), BTreeMap::new(), None);
        for (id, consumer) in self.consumers_of(connection) {
            *held.get_or_insert(0) += consumer.held.jobs;
            if consumer.is_subscribed {
                // The weight is 0 while the connection only waits to become the single active consumer.
                let weight: &mut u32 = queues.entry(consumer.queue.name().clone()).or_default();
                *weight |= u32::from(consumer.is_active);
                // The consumers of a channel may share one prefetch limit, so use the largest of their
                // credits instead of the sum.
                let of_channel: &mut u64 = free.entry(id.channel).or_default();
                *of_channel = (*of_channel).max(self.credit(*id, 0).jobs.min(UNACKED_MAX.into()));
            }
        }
        // A client that only uses `basic.get` has no subscription either, but still takes jobs.
        let has_cancelled = self.consumers_of(connection).any(|(_, consumer)| consumer.has_prefetch());
        // Consumers without a prefetch limit, such as those for Celery's control messages, would dwarf the
        // others.
        let is_limited = |credit: &u64| *credit < u64::from(UNACKED_MAX) / 2;
        if free.values().any(is_limited) {
            free.retain(|_, credit| is_limited(credit));
        }
        Some(Usage {
            held: held?.try_into().unwrap_or(usize::MAX),
            free_slots: free.values().sum::<u64>().try_into().unwrap_or(u32::MAX),
            is_quiet: queues.is_empty() && has_cancelled,
            subscription: Subscription { queues: queues.into_iter().collect(), ..Subscription::default() },
        })
    }
}
