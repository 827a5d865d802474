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

/// A load balancer needs several checks to take a node back, so a longer outage holds the leases longer.
const RETURN_FACTOR: u64 = 3;
const RETURN_MS_MAX: u64 = 60_000;

/// Holds all leases during each outage, and afterwards until the workers have had time to return.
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
    let mut available_at = clock.now().mono;
    registry.background().repeat("hold the leases during an outage", async move || {
        let Some(store) = store.upgrade() else { return Ok(Next::Never) };
        if store.room() == Room::Closed || catalog.is_outdated() && catalog.get().tokens().next().is_some() {
            let outage_ms = clock.now().mono.0.saturating_sub(available_at.0);
            clock.hold_leases(lease_ms + (outage_ms * RETURN_FACTOR).min(RETURN_MS_MAX));
        } else {
            available_at = clock.now().mono;
        }
        Ok(Next::after(tokio::time::sleep(CHECK_INTERVAL)))
    });
}
