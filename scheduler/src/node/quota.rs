//! Enforces a namespace's limits on its size and on its connections. Changes apply without a restart.

use std::sync::Arc;
use std::time::Duration;

use windlass_core::namespace::NamespaceSettings;
use windlass_core::quantity::size_text;

use crate::dispatch::DispatcherParts;
use crate::listener::ConnectionLimit;
use crate::namespaces::Scope;

/// The interval at which the size is measured. A namespace can exceed its limit by what arrives in this time.
const MEASURE_INTERVAL: Duration = Duration::from_millis(250);

fn settings(scope: &Scope) -> NamespaceSettings {
    scope.catalog.get().of_shard(scope.record.shard).map(|record| record.settings).unwrap_or_default()
}

/// Returns a function that returns the connection limit while the connections in `open` have reached it.
pub(super) fn connection_check(
    scope: Scope,
    open: Vec<Arc<ConnectionLimit>>,
) -> Box<dyn Fn() -> Option<u32>> {
    Box::new(move || {
        settings(&scope)
            .max_connections
            .filter(|max| open.iter().map(|open| open.taken()).sum::<u32>() >= *max)
    })
}

/// Starts to refuse new jobs while the namespace is at its size limit or closing. Returns after the first
/// measurement, so that a full namespace accepts nothing after a restart either.
pub(super) async fn enforce_size(parts: &Arc<DispatcherParts>, scope: Scope) {
    let mut catalogs = scope.catalog.subscribe();
    let mut has_limit = measure(parts, &scope).await;
    let parts = Arc::downgrade(parts);
    actix_rt::spawn(async move {
        loop {
            tokio::select! {
                biased;
                _ = catalogs.changed() => {}
                () = tokio::time::sleep(MEASURE_INTERVAL), if has_limit => {}
            }
            catalogs.mark_unchanged();
            let Some(parts) = parts.upgrade() else { return };
            has_limit = measure(&parts, &scope).await;
        }
    });
}

/// Decides whether the namespace accepts new jobs. Returns whether it has a size limit.
async fn measure(parts: &DispatcherParts, scope: &Scope) -> bool {
    parts.follow_closing();
    let Some(max) = settings(scope).max_bytes else {
        parts.writer.quota().set(None);
        return false;
    };
    // If a queue is too busy to respond, the previous decision stays.
    if let Ok(bytes) = parts.quota_bytes().await {
        let (name, limit) = (scope.name(), size_text(max));
        let message = || format!("namespace {name} has reached its size limit of {limit}");
        parts.writer.quota().set((bytes >= max).then(message));
    }
    true
}
