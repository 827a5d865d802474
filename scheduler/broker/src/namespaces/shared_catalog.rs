//! Holds a node's copy of the catalog, and ends the sessions that a new copy no longer allows.

use std::sync::{Arc, Mutex};

use litemap::LiteMap;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use windlass_core::access::AccessTokenId;
use windlass_core::catalog::Catalog;

use crate::mutex::lock;

/// A cheap handle to the node's catalog, usable from any thread.
#[derive(Clone, Default)]
pub struct SharedCatalog(Arc<CatalogState>);

#[derive(Default)]
struct CatalogState {
    current: watch::Sender<Arc<Catalog>>,
    /// For each cluster token in use, the signal that is cancelled when it is revoked.
    revoked: Mutex<LiteMap<AccessTokenId, CancellationToken>>,
    /// Cancelled when authentication is turned on for all namespaces.
    closed: CancellationToken,
    /// Whether the main database has been unreadable for so long that a cluster token may have been revoked.
    is_outdated: watch::Sender<bool>,
}

impl SharedCatalog {
    /// Returns the current catalog.
    pub fn get(&self) -> Arc<Catalog> {
        Arc::clone(&self.0.current.borrow())
    }

    /// Returns a receiver that is notified of each new catalog.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Catalog>> {
        self.0.current.subscribe()
    }

    /// Replaces the catalog. Revoked tokens stop working in all namespaces before this function returns.
    pub fn publish(&self, catalog: Arc<Catalog>) {
        self.publish_latest(|| catalog);
    }

    /// Like [`publish`](SharedCatalog::publish), for several threads that read from one source. `latest` is
    /// called under a lock, so that an older catalog never replaces a newer one.
    pub fn publish_latest(&self, latest: impl FnOnce() -> Arc<Catalog>) {
        let mut revoked = lock(&self.0.revoked);
        let catalog = latest();
        if Arc::ptr_eq(&catalog, &self.get()) {
            return;
        }
        if catalog.requires_authentication() {
            self.close();
        }
        self.0.current.send_replace(Arc::clone(&catalog));
        revoked.retain(|id, signal| {
            let is_valid = catalog.token(*id).is_some();
            if !is_valid {
                signal.cancel();
            }
            is_valid
        });
    }

    /// Turns authentication on in all namespaces of this node.
    pub fn close(&self) {
        self.0.closed.cancel();
    }

    /// Returns the signal that is cancelled when authentication is turned on in all namespaces.
    pub(crate) fn closed(&self) -> &CancellationToken {
        &self.0.closed
    }

    /// Returns the signal that is cancelled when a cluster token is revoked, or `None` if it does not exist.
    pub(crate) fn revoked(&self, id: AccessTokenId) -> Option<CancellationToken> {
        let mut revoked = lock(&self.0.revoked);
        self.get().token(id).map(|_| revoked.entry(id).or_default().clone())
    }

    /// Records whether this node may have missed changes of the catalog, such as a revoked cluster token.
    pub fn set_outdated(&self, is_outdated: bool) {
        self.0.is_outdated.send_if_modified(|was| std::mem::replace(was, is_outdated) != is_outdated);
    }

    /// Whether this node may have missed changes of the catalog, such as a revoked cluster token.
    pub fn is_outdated(&self) -> bool {
        *self.0.is_outdated.borrow()
    }

    /// Resolves when the catalog is outdated.
    pub(crate) async fn outdated(&self) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.0.is_outdated.subscribe().wait_for(|is_outdated| *is_outdated).await;
    }
}
