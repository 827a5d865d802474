//! Gives the components of a namespace access to what all namespaces of a node share: the catalog, the
//! channel for changing it, and the places where the namespaces run.
//!
//! The rules are in [`windlass_core::namespace`]. The node starts and stops the namespaces, routes their
//! connections and stores the catalog (`node/`).

mod editor;
pub(crate) mod restores;
mod shared_catalog;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::{NamespaceName, NamespaceRecord};
use windlass_core::requests::{ApiError, ErrorCode, NamespaceChange, NamespaceFigures, NamespaceView};

pub use editor::{CatalogEdit, CatalogEditor};
pub use restores::Restores;
pub use shared_catalog::SharedCatalog;

/// The parts of a client's handshake that select its namespace.
pub struct Login {
    /// The namespace in the client's address.
    pub namespace: Option<NamespaceName>,
    /// The access token that the client has sent.
    pub token: Option<String>,
}

/// One namespace's view of its node. The default value is `default` on a node that has no other namespaces
/// and cannot create any, as in a simulation.
#[derive(Clone, Default)]
pub struct Scope {
    /// The namespace's record when it was opened. For its current settings, read the catalog.
    pub record: NamespaceRecord,
    /// The current list of the node's namespaces.
    pub catalog: SharedCatalog,
    /// Only `default` has an editor.
    pub editor: Option<CatalogEditor>,
    /// Finds the owners and the load of all namespaces.
    pub places: Option<Arc<dyn NamespaceLocator>>,
    /// Whether only cluster tokens may manage namespaces, cluster tokens and nodes, even before there is a
    /// second namespace.
    pub reserves_management: bool,
    /// The node's continuous backup, if it has one.
    pub backup: Option<Arc<crate::store::backup::ContinuousBackup>>,
}

/// Knows where the namespaces run, on this node or on others.
pub trait NamespaceLocator: Send + Sync {
    /// Returns a namespace with its owner and its load.
    fn describe<'a>(&'a self, record: &'a NamespaceRecord) -> BoxFuture<'a, NamespaceView>;

    /// Describes why this node cannot serve all clients of a namespace that it owns.
    fn problems(&self, shard: ShardNo) -> Vec<String>;

    /// Returns figures that were measured after this call, or `None` if no owner reports them in time.
    fn measure(&self, shard: ShardNo) -> BoxFuture<'_, Option<NamespaceFigures>>;

    /// Checks that the node and the database in `change` exist.
    ///
    /// # Errors
    /// Returns `Invalid` with the names that exist.
    fn check(&self, change: &NamespaceChange) -> Result<(), ApiError>;

    /// Returns the restores in progress on this node.
    fn restores(&self) -> &Restores;

    /// Returns the settings of the store in this database, or of the main store for `None`.
    fn store_in(&self, database: Option<&str>) -> crate::store::StoreConfig;

    /// Returns the names of the nodes in maintenance.
    fn maintenance(&self) -> Vec<String>;

    /// Begins or ends the maintenance of a node. The cluster must have a catalog.
    fn set_maintenance<'a>(&'a self, node: &'a str, is_on: bool) -> BoxFuture<'a, Result<(), ApiError>>;
}

impl Scope {
    /// Returns the name of the namespace.
    pub fn name(&self) -> &NamespaceName {
        &self.record.name
    }

    /// Returns the channel for changing the catalog.
    ///
    /// # Errors
    /// Returns `Invalid` in a namespace other than `default`.
    pub fn editor(&self) -> Result<&CatalogEditor, ApiError> {
        if !self.name().is_default() {
            let text = format!(
                "namespaces and cluster tokens are managed in the namespace default, but this request was sent \
                 to {}",
                self.name()
            );
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        self.editor.as_ref().ok_or_else(unsupported)
    }

    /// Returns the places where the namespaces run.
    ///
    /// # Errors
    /// Returns `Unsupported` on a node that cannot have namespaces.
    pub fn places(&self) -> Result<&dyn NamespaceLocator, ApiError> {
        self.places.as_deref().ok_or_else(unsupported)
    }
}

fn unsupported() -> ApiError {
    ApiError::new(ErrorCode::Unsupported, "this node was started without support for namespaces")
}
