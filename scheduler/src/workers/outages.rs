//! Keeps leases from running out while the database is unavailable. No node is ready then, so a load balancer
//! may keep healthy workers from reaching the owner.

use std::time::Duration;

use windlass_core::store::Room;

use crate::background::Next;
use crate::clock::Clock;
use crate::namespaces::SharedCatalog;
use crate::queue::QueueRegistry;

/// How often the store is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Holds all leases until `lease_ms` after each outage, which gives the workers time to return.
///
/// An outage of the main database counts for every namespace if there are cluster tokens, because the workers
/// that use them are refused meanwhile.
pub(crate) fn hold_leases_during_outages(
    registry: &QueueRegistry,
    catalog: SharedCatalog,
    clock: Clock,
    lease_ms: u64,
) {
    if !registry.writer().store().is_shared() {
        return;
    }
    let store = std::sync::Arc::downgrade(registry.writer().store());
    registry.background().repeat("hold the leases during an outage", async move || {
        let Some(store) = store.upgrade() else { return Ok(Next::Never) };
        if store.room() == Room::Closed || catalog.is_outdated() && catalog.get().tokens().next().is_some() {
            clock.hold_leases(lease_ms);
        }
        Ok(Next::after(tokio::time::sleep(CHECK_INTERVAL)))
    });
}
