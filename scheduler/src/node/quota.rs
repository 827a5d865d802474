//! Enforces a namespace's limits on its size and on its connections. Changes apply without a restart.

use std::sync::{Arc, Weak};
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

/// Refuses new jobs while the namespace is at its size limit or closing. Runs until the namespace stops.
pub(super) async fn enforce_size(parts: Weak<DispatcherParts>, scope: Scope) {
    let mut catalogs = scope.catalog.subscribe();
    loop {
        catalogs.mark_unchanged();
        let max = settings(&scope).max_bytes;
        let Some(parts) = parts.upgrade() else { return };
        parts.follow_closing();
        match max {
            None => parts.writer.quota().set(None),
            // If a queue is too busy to respond, the previous decision stays.
            Some(max) => {
                if let Ok(bytes) = parts.quota_bytes().await {
                    let (name, limit) = (scope.name(), size_text(max));
                    let message = || format!("namespace {name} has reached its size limit of {limit}");
                    parts.writer.quota().set((bytes >= max).then(message));
                }
            }
        }
        drop(parts);
        tokio::select! {
            biased;
            _ = catalogs.changed() => {}
            () = tokio::time::sleep(MEASURE_INTERVAL), if max.is_some() => {}
        }
    }
}
