//! Adds the backup of one namespace to a store that no server runs on, as a new namespace.

use windlass_core::backup::rollback::Corrections;
use windlass_core::catalog::read_own_record;
use windlass_core::namespace::{NamespaceId, NamespaceName, NamespaceRecord, NamespaceState};
use windlass_core::requests::{ApiError, ErrorCode, NamespaceChange};
use windlass_core::store::keys::{region, region_range};
use windlass_core::store::{Batch, Store, Write};

use super::editor::Editor;
use super::opened::OpenStore;
use super::relocate::MoveError;
use super::{Copied, CopyError, CopyWriter, copy_namespace, correct};
use crate::{Engine, StoreConfig, namespaces, open};

/// Copies `backup` into the store `to` as the namespace `name`, with the `corrections`. Blocks the thread.
///
/// # Errors
/// Returns [`MoveError`], also if the name is taken or the backup is not of one namespace.
pub fn restore(
    backup: &StoreConfig,
    to: &StoreConfig,
    name: &NamespaceName,
    corrections: Option<&Corrections>,
    progress: &mut dyn FnMut(Copied),
) -> Result<Copied, MoveError> {
    let source = open(backup).map_err(CopyError::from)?;
    let default = OpenStore::new(to, &NamespaceRecord::default()).map_err(|e| MoveError::Failed(e.into()));
    let restored = default.and_then(|default| {
        let restored = add(&*source, &default, to, name, corrections, progress);
        // Every change is durable already, so an error while closing loses nothing.
        let _ = default.store().close();
        restored
    });
    let _ = source.close();
    restored
}

fn add(
    source: &dyn Store,
    default: &OpenStore,
    to: &StoreConfig,
    name: &NamespaceName,
    corrections: Option<&Corrections>,
    progress: &mut dyn FnMut(Copied),
) -> Result<Copied, MoveError> {
    let refused = |code, text: String| MoveError::Refused(ApiError::new(code, text));
    let id = namespaces::stored_id(source).map_err(CopyError::from)?;
    let id = id.and_then(|id| id[..].try_into().ok()).map(NamespaceId).ok_or_else(|| {
        let text = "this is a backup of the namespace default or of a whole server; pass one folder of its \
                    directory `namespaces`, or restore all of it with `windlass store copy`";
        refused(ErrorCode::Invalid, text.to_owned())
    })?;
    let (mut editor, catalog) = Editor::open(default)?;
    let original = read_own_record(source).or_else(|| catalog.with_id(id).cloned());
    let settings = original.as_ref().map(NamespaceChange::with_quotas_of).unwrap_or_default();
    // The continuous backup tells namespaces apart by their ids.
    let is_taken = catalog.with_id(id).is_some_and(|known| known.name != *name);
    let id = if is_taken { NamespaceId(rand::random()) } else { id };
    let record = catalog.create(name, id, &settings).map_err(MoveError::Refused)?;
    let directory = namespaces::directory(&to.data_dir, &record);
    if to.engine != Engine::Postgres && directory.exists() {
        return Err(refused(ErrorCode::Conflict, format!("{} is in the way; move it", directory.display())));
    }
    // After an interruption, the server removes the partial copy.
    editor.write(&[record.in_state(NamespaceState::Deleting)])?;
    let done = Copied { epoch: source.epoch(), ..Copied::default() };
    // A token is valid under any name, so a copy beside the original must not keep its tokens.
    let is_renamed = original.is_some_and(|original| original.name != *name);
    let done = copy_namespace(source, to, &record, done, progress, |copy, done, _| {
        let mut writer = CopyWriter::new(copy.store());
        writer.put(namespaces::id_key(), id.0.to_vec().into())?;
        writer.flush()?;
        correct(copy.store(), corrections)?;
        if is_renamed { delete_tokens(copy.store()).map(|()| done) } else { Ok(done) }
    })?;
    editor.write(&[record.in_state(NamespaceState::Active)])?;
    Ok(done)
}

pub(super) fn delete_tokens(store: &dyn Store) -> Result<(), CopyError> {
    let ((from, to), mut writes) = (region_range(region::TOKEN), Vec::new());
    store.scan_keys(&from, &to, &mut |key| {
        writes.push(Write::Delete { key: key.to_vec().into() });
        true
    })?;
    Ok(store
        .commit(vec![Batch { writes, settles: true, queue: None }])
        .into_iter()
        .collect::<Result<(), _>>()?)
}
