//! Registers Faktory processes in the table of workers, which decides when they are lost.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;
use windlass_broker::queue::QueueHandle;
use windlass_broker::workers::{WorkerConnection, WorkerTable};
use windlass_core::access::Caller;
use windlass_core::id::WorkerId;
use windlass_core::requests::ApiError;
use windlass_core::workers::ids::faktory_holder;
use windlass_core::workers::{Arrival, Connection, Details, Liveness, SessionId};

use crate::greeting::FaktoryHello;

/// Returns the id under which one connection of a process holds leases. Each connection needs its own id,
/// because queues deliver to each separately. A connection without a worker id (`wid`) is a process of its
/// own.
pub(super) fn holder(wid: Option<&str>, connection: u32) -> WorkerId {
    let hash = match wid {
        Some(wid) => Sha256::new().chain_update(b"windlass faktory wid ").chain_update(wid),
        None => {
            Sha256::new().chain_update(b"windlass faktory connection ").chain_update(connection.to_be_bytes())
        }
    };
    let mut process = [0; 6];
    process.copy_from_slice(&hash.finalize()[..6]);
    faktory_holder(process, wid.is_some(), connection)
}

/// Opens the session of a connection. `hello` is `None` for a process without a worker id, which is not
/// listed. The table cancels `closed` if it declares the process lost.
///
/// # Errors
/// Returns `Denied` if the worker id is in use with another access token.
pub(super) fn open_session(
    workers: &WorkerTable,
    (holder, hello): (WorkerId, Option<&FaktoryHello>),
    caller: &Arc<Caller>,
    closed: &CancellationToken,
) -> Result<SessionId, ApiError> {
    let details = hello.map(|hello| Details {
        name: hello.wid.clone().unwrap_or_default(),
        host: hello.hostname.clone().unwrap_or_default(),
        pid: hello.pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0),
        client: "Faktory".to_owned(),
        labels: hello.labels.clone().unwrap_or_default(),
        ..Details::default()
    });
    let arrival = Arrival {
        holder,
        details: details.unwrap_or_default(),
        liveness: Liveness::faktory(hello.is_some()),
        caller: Arc::clone(caller),
        connection: Some(Arc::new(FaktoryConnection(closed.clone())) as _),
    };
    Ok(workers.change(|workers, now| workers.open(now, arrival))?.0)
}

struct FaktoryConnection(CancellationToken);

impl Connection<QueueHandle> for FaktoryConnection {}

impl WorkerConnection for FaktoryConnection {
    fn close(&self) {
        self.0.cancel();
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::workers::ids::worker_of;

    use super::*;

    #[test]
    fn connections_with_the_same_worker_id_belong_to_one_worker() {
        let worker = |wid, connection| worker_of(holder(wid, connection));
        assert_ne!(holder(Some("w"), 1), holder(Some("w"), 2));
        assert_eq!(worker(Some("w"), 1), worker(Some("w"), 2));
        assert_ne!(worker(Some("w"), 1), worker(Some("x"), 1));
        assert_ne!(worker(None, 1), worker(None, 2));
    }
}
