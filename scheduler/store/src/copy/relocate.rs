//! Moves a namespace to another PostgreSQL database while no node runs.
//!
//! The data is copied into a new shard, and one change of the catalog then makes that shard the active one.
//! The other shard is marked for deletion at all times, so after an interruption the next owner of `default`
//! removes either the partial copy or the original.

use std::collections::BTreeMap;

use windlass_core::namespace::{MAIN_DATABASE, NamespaceName, NamespaceRecord, NamespaceState};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::store::Store;

use super::editor::{Editor, failed};
use super::incoming::last_shard;
use super::opened::OpenStore;
use super::{Copied, CopyError, close, copy_namespace};
use crate::cipher::Keys;
use crate::postgres::{open_shard_alone, shards};
use crate::{DatabaseUrl, StoreConfig};

/// The error returned when a namespace cannot be moved or restored.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    /// The request is invalid. Nothing was changed.
    #[error("{}", .0.message)]
    Refused(ApiError),
    /// A step failed. The catalog refers to no incomplete copy.
    #[error(transparent)]
    Failed(#[from] CopyError),
}

/// The databases in the nodes' configuration.
pub struct DatabaseUrls {
    pub main: DatabaseUrl,
    pub named: BTreeMap<String, DatabaseUrl>,
    pub keys: Keys,
}

impl DatabaseUrls {
    pub(super) fn config_of(&self, record: &NamespaceRecord) -> Result<StoreConfig, MoveError> {
        let config = |url: &DatabaseUrl| StoreConfig::postgres(url.clone()).with_keys(&self.keys);
        let Some(name) = &record.database else { return Ok(config(&self.main)) };
        self.named.get(name).map(config).ok_or_else(|| {
            let known: Vec<&str> =
                [MAIN_DATABASE].into_iter().chain(self.named.keys().map(String::as_str)).collect();
            let text = format!(
                "there is no database {name:?} (there are: {}); pass the nodes' --database or --database-file",
                known.join(", ")
            );
            MoveError::Refused(ApiError::new(ErrorCode::Invalid, text))
        })
    }
}

/// Moves a namespace to the database `to`, or to the main store for `None`. Blocks the thread.
///
/// # Errors
/// Returns [`MoveError`], also if a node owns `default` or the namespace.
pub fn relocate(
    databases: &DatabaseUrls,
    name: &NamespaceName,
    to: Option<&str>,
    progress: &mut dyn FnMut(Copied),
) -> Result<Copied, MoveError> {
    let default = NamespaceRecord::default();
    // Only the owner of `default` may change the catalog.
    let default = OpenStore::new(&databases.config_of(&default)?, &default).map_err(CopyError::from)?;
    let moved = relocate_as_owner(&default, databases, name, to, progress);
    // If the shard cannot be released, a node claims it after a timeout.
    let _ = default.store().close();
    moved
}

fn relocate_as_owner(
    default: &OpenStore,
    databases: &DatabaseUrls,
    name: &NamespaceName,
    to: Option<&str>,
    progress: &mut dyn FnMut(Copied),
) -> Result<Copied, MoveError> {
    let (mut editor, catalog) = Editor::open(default)?;
    let (old, mut new) = catalog.relocate(name, to).map_err(MoveError::Refused)?;
    let (from, to) = (databases.config_of(&old)?, databases.config_of(&new)?);
    new.shard = catalog.shard_after(last_shard(&to)?).map_err(MoveError::Refused)?;
    let source = open_shard_alone(&from, &old).map_err(CopyError::from)?;
    let copied = editor.write(&[new.in_state(NamespaceState::Deleting)]).and_then(|()| {
        let done = Copied { epoch: source.epoch(), ..Copied::default() };
        let done = copy_namespace(&source, &to, &new, done, progress, |_, done, _| Ok(done))?;
        // A node that has taken the original meanwhile may have accepted jobs that the copy lacks.
        source.failure().map_or(Ok(()), Err)?;
        editor.write(&[new.clone(), old.in_state(NamespaceState::Deleting)]).map(|()| done)
    });
    let copied = close(&source, copied)?;
    let (database, theirs) = (source.database().clone(), old.clone());
    let deleted = source.database().wait(async move { Ok(shards::delete(&database, &theirs).await) });
    deleted.map_err(failed)?.map_err(failed)?;
    editor.write(&[old.in_state(NamespaceState::Deleted)])?;
    Ok(copied)
}
