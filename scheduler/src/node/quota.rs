//! Enforces a namespace's limits on its size and on its connections. Changes apply without a restart.
//!
//! Beyond the connection limit, 16 native connections of operators and admins may manage the namespace and
//! back it up. Half of them are kept for cluster tokens. Native workers, and native or AMQP clients with the
//! role `worker`, may use four of the 16, unless the limit is 0.

use std::sync::Arc;
use std::time::Duration;

use windlass_broker::background::Next;
use windlass_broker::dispatch::DispatcherParts;
use windlass_broker::listener::{ConnectionLimit, QuotaCheck, RESERVE_MAX};
use windlass_broker::namespaces::Scope;
use windlass_broker::queue::QueueRecoverError;
use windlass_core::namespace::NamespaceSettings;
use windlass_core::quantity::size_text;
use windlass_core::store::Store;
use windlass_core::workflow::read::recount;

use crate::store::writer::StoreWriter;

/// The interval at which the streams are measured, so that deleted messages stop counting.
const MEASURE_INTERVAL: Duration = Duration::from_millis(250);
/// One of several namespaces may hold this many connections of a port for each one that is free.
const HELD_PER_FREE_MAX: u32 = 8;

fn settings(scope: &Scope) -> NamespaceSettings {
    scope.catalog.get().of_shard(scope.record.shard).map(|record| record.settings).unwrap_or_default()
}

/// Returns the check of the namespace's quota for the connections in `open`. Its share of a port counts as a
/// quota too, so that places remain for the reserve and for other namespaces.
pub(super) fn connection_check(scope: Scope, open: Vec<Arc<ConnectionLimit>>) -> QuotaCheck {
    Box::new(move |own, free| {
        let is_at_share = free < RESERVE_MAX.min(own.max() / 64)
            || scope.catalog.get().has_several() && own.taken() > HELD_PER_FREE_MAX * free;
        let is_reached = |max: &u32| open.iter().map(|open| open.taken()).sum::<u32>() >= *max;
        settings(&scope)
            .max_connections
            .filter(is_reached)
            .or(is_at_share.then(|| own.taken()).filter(|it| *it > 0))
    })
}

/// Measures the workflows of a namespace that has a size limit. The coordinator would do so only after the
/// first jobs have been accepted.
pub(super) async fn count_workflows(scope: &Scope, writer: &StoreWriter) -> Result<(), QueueRecoverError> {
    if settings(scope).max_bytes.is_some() {
        writer.quota().set_workflows(writer.read(|store: &dyn Store| recount(store)).await?);
    }
    Ok(())
}

/// Starts to refuse new jobs while the namespace is at its size limit or closing. The limit applies when this
/// returns, so that a full namespace accepts nothing after a restart either.
pub(super) fn enforce_size(parts: &Arc<DispatcherParts>, scope: Scope) {
    follow_catalog(parts, &scope);
    let (background, parts) = (parts.registry.background().clone(), Arc::downgrade(parts));
    background.repeat("apply the size limit", async move || {
        let Some(parts) = parts.upgrade() else { return Ok(Next::Never) };
        let mut catalogs = scope.catalog.subscribe();
        catalogs.mark_unchanged();
        let has_limit = follow_catalog(&parts, &scope);
        Ok(Next::after(async move {
            tokio::select! {
                biased;
                _ = catalogs.changed() => {}
                () = tokio::time::sleep(MEASURE_INTERVAL), if has_limit => {}
            }
        }))
    });
}

/// Applies the namespace's record in the catalog. Returns whether it has a size limit.
fn follow_catalog(parts: &DispatcherParts, scope: &Scope) -> bool {
    parts.follow_closing();
    parts.measure_streams();
    let message =
        |max| format!("namespace {} has reached its size limit of {}", scope.name(), size_text(max));
    let max = settings(scope).max_bytes;
    parts.writer.quota().set_limit(max.map(|max| (max, message(max))));
    max.is_some()
}
