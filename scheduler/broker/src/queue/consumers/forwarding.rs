//! Recognises messages that a consumer publishes over a second connection before it acknowledges a delivery.
//!
//! Such a connection cannot be told from a producer on the same host with the same token. It therefore gets
//! one message for each delivery to its client, which lets no producer grow the backlog.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use windlass_core::access::Principal;

use super::ClientInfo;

/// Counts the deliveries to all connections of one client.
#[derive(Debug, Default)]
pub(super) struct ClientDeliveries {
    total: AtomicU64,
    unsettled: AtomicU64,
}

impl ClientDeliveries {
    pub(super) fn add(&self, count: u64) {
        self.total.fetch_add(count, Relaxed);
        self.unsettled.fetch_add(count, Relaxed);
    }

    pub(super) fn settle(&self, count: u64) {
        self.unsettled.store(self.unsettled.load(Relaxed).saturating_sub(count), Relaxed);
    }
}

/// The connected clients by host and token, each with the number of its connections.
#[derive(Default)]
pub(super) struct Clients(BTreeMap<(String, Option<Principal>), (Arc<ClientDeliveries>, usize)>);

impl Clients {
    pub(super) fn connect(&mut self, info: &ClientInfo) -> Arc<ClientDeliveries> {
        let (deliveries, connections) =
            self.0.entry((info.host.clone(), info.principal.clone())).or_default();
        *connections += 1;
        Arc::clone(deliveries)
    }

    pub(super) fn disconnect(&mut self, info: ClientInfo) {
        let key = (info.host, info.principal);
        if let Some((deliveries, connections @ 2..)) = self.0.remove(&key) {
            self.0.insert(key, (deliveries, connections - 1));
        }
    }
}

/// The number of messages that one connection may publish for the deliveries to its client.
#[derive(Debug, Default)]
pub struct ForwardCredit {
    client: Arc<ClientDeliveries>,
    seen: u64,
    left: u64,
}

impl ForwardCredit {
    pub(super) fn new(client: Arc<ClientDeliveries>) -> ForwardCredit {
        ForwardCredit { client, seen: 0, left: 0 }
    }

    /// Returns the number of messages that the connection may still publish.
    pub fn left(&self) -> u64 {
        let earned = self.client.total.load(Relaxed) - self.seen;
        (self.left + earned).min(self.client.unsettled.load(Relaxed))
    }

    /// Uses the credit for one message. Returns `false` if there is none.
    pub fn take(&mut self) -> bool {
        let left = self.left();
        (self.seen, self.left) = (self.client.total.load(Relaxed), left.saturating_sub(1));
        left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_may_publish_once_for_each_unsettled_delivery_to_its_client() {
        let (mut clients, info) = (Clients::default(), ClientInfo::default());
        let consumer = clients.connect(&info);
        let mut own = ForwardCredit::new(clients.connect(&info));
        let mut foreign =
            ForwardCredit::new(clients.connect(&ClientInfo { host: "b".into(), ..info.clone() }));
        consumer.add(3);
        consumer.settle(1);
        assert_eq!([own.take(), own.take(), own.take(), foreign.take()], [true, true, false, false]);
        consumer.add(1);
        assert_eq!([own.take(), own.take()], [true, false]);
        for left in [2, 1] {
            clients.disconnect(info.clone());
            assert_eq!(clients.0.len(), left);
        }
    }
}
