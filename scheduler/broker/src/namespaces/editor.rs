//! Sends changes of the catalog to the one task that stores them. A change that this task has received is
//! completed even if its sender stops waiting.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use windlass_core::catalog::{Catalog, CatalogWrite};
use windlass_core::requests::ApiError;

use crate::queue::stopping;

/// The maximum number of changes in the channel. Further senders wait.
const EDITS_MAX: usize = 16;

/// Decides on the writes, given the current catalog. It is called again if the catalog was out of date.
type Decide = Box<dyn Fn(&Catalog) -> Result<Vec<CatalogWrite>, ApiError> + Send>;

/// A change that waits to be stored.
pub struct CatalogEdit {
    /// Computes the writes from the current catalog.
    pub decide: Decide,
    /// Receives the changed catalog, when it is durable and in use.
    pub reply: oneshot::Sender<Result<Arc<Catalog>, ApiError>>,
}

/// A cheap handle for changing the catalog, usable from any thread.
#[derive(Clone)]
pub struct CatalogEditor(mpsc::Sender<CatalogEdit>);

impl CatalogEditor {
    /// Returns an editor, and the receiver of its changes.
    pub fn new() -> (CatalogEditor, mpsc::Receiver<CatalogEdit>) {
        let (sender, receiver) = mpsc::channel(EDITS_MAX);
        (CatalogEditor(sender), receiver)
    }

    /// Stores the writes that `decide` returns, all or none, and returns the changed catalog.
    ///
    /// # Errors
    /// Returns the error of `decide` or of the store, or `Unavailable` if this node no longer owns `default`.
    pub async fn edit(
        &self,
        decide: impl Fn(&Catalog) -> Result<Vec<CatalogWrite>, ApiError> + Send + 'static,
    ) -> Result<Arc<Catalog>, ApiError> {
        let (reply, replied) = oneshot::channel();
        self.0.send(CatalogEdit { decide: Box::new(decide), reply }).await.map_err(|_| stopping())?;
        replied.await.unwrap_or_else(|_| Err(stopping()))
    }
}
