//! Keeps the list of the authenticated connections of the native, Faktory and AMQP ports.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use windlass_core::access::{Caller, Principal};
use windlass_core::job::clip;
use windlass_core::requests::ConnectionView;

use super::Access;
use crate::mutex::lock;

/// The maximum length of a client's description in bytes.
const CLIENT_BYTES_MAX: usize = 256;

/// Says whether a connection takes jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakesJobs {
    /// The client is a worker or a consumer.
    Yes,
    /// The client takes no jobs.
    No,
    /// It depends on whether the AMQP connection with this number has consumers.
    IfConsuming(u32),
}

/// The open connections. The limits of the ports bound their number.
#[derive(Default)]
pub(super) struct ConnectionList {
    last: u64,
    open: BTreeMap<u64, (ConnectionView, TakesJobs)>,
}

/// Keeps a connection in the list until it is dropped.
pub struct ConnectionListGuard {
    list: Arc<Mutex<ConnectionList>>,
    number: u64,
}

impl Drop for ConnectionListGuard {
    fn drop(&mut self) {
        lock(&self.list).open.remove(&self.number);
    }
}

impl Access {
    /// Adds a connection to the list.
    pub fn list_connection(
        &self,
        caller: &Caller,
        protocol: &str,
        address: String,
        client: &str,
        takes_jobs: TakesJobs,
    ) -> ConnectionListGuard {
        let view = ConnectionView {
            protocol: protocol.to_owned(),
            address,
            client: clip(client.replace(char::is_control, " "), CLIENT_BYTES_MAX),
            token: (caller.principal != Principal::Anyone).then(|| caller.name.clone()),
            connected_at: self.inner.clock.now().wall,
            worker: takes_jobs == TakesJobs::Yes,
        };
        let mut list = lock(&self.inner.connections);
        list.last += 1;
        let number = list.last;
        list.open.insert(number, (view, takes_jobs));
        ConnectionListGuard { list: Arc::clone(&self.inner.connections), number }
    }

    /// Returns the open connections, oldest first.
    pub(crate) fn connections(&self) -> Vec<(ConnectionView, TakesJobs)> {
        lock(&self.inner.connections).open.values().cloned().collect()
    }
}
