//! Creates, opens and removes the embedded stores of namespaces. Each is a complete store in the directory
//! `namespaces/<name>-<id>` of the data directory. Because of the id, a namespace never finds the files of an
//! earlier one with the same name, even after a restore.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use windlass_core::namespace::NamespaceRecord;
use windlass_core::store::keys::meta_key;
use windlass_core::store::{Batch, Store, Write};

use super::{OpenError, StoreConfig, is_in};

/// The directory that contains the stores of all namespaces except `default`.
pub const DIRECTORY: &str = "namespaces";
/// The size of the journal segments of these stores. It is small because even an empty store has three.
const SEGMENT_BYTES: u64 = 8 * 1024 * 1024;
/// The name of the metadata value in which a store keeps the id of its namespace. `default` has none.
const ID: &str = "namespace";

/// Returns the key under which a store keeps the id of its namespace.
pub fn id_key() -> Bytes {
    meta_key(ID)
}

/// Returns the directory of a namespace's store.
pub fn directory(data_dir: &Path, record: &NamespaceRecord) -> PathBuf {
    if record.name.is_default() {
        return data_dir.to_owned();
    }
    data_dir.join(relative_directory(record.name.as_str(), &record.id.0))
}

/// Returns the directory of a namespace other than `default`, relative to the data directory.
pub(crate) fn relative_directory(name: &str, id: &[u8]) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{name}-{}", suffix(id)))
}

/// Returns the end of the name of the directory of the namespace with this id.
pub fn suffix(id: &[u8]) -> String {
    hex::encode(id.get(..8).unwrap_or(id))
}

/// Lists the directories of the namespaces other than `default`, sorted by name.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn directories(data_dir: &Path) -> Result<Vec<PathBuf>, OpenError> {
    let parent = data_dir.join(DIRECTORY);
    let listed = fs::read_dir(&parent).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match listed {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(|error| OpenError::io(&parent, error))?,
    };
    paths.retain(|path| path.is_dir());
    paths.sort();
    Ok(paths)
}

/// Returns the settings of a namespace's store, given those of `default`.
pub fn config_of(main: &StoreConfig, record: &NamespaceRecord) -> StoreConfig {
    let segment_bytes = main.segment_bytes.or((!record.name.is_default()).then_some(SEGMENT_BYTES));
    StoreConfig { data_dir: directory(&main.data_dir, record), segment_bytes, ..main.clone() }
}

/// Creates the directory that contains the stores of the namespaces, unless it exists.
///
/// # Errors
/// Fails if the directory cannot be created.
pub fn create_parent(data_dir: &Path) -> Result<(), OpenError> {
    let parent = data_dir.join(DIRECTORY);
    DirBuilder::new().recursive(true).mode(0o700).create(&parent).map_err(|e| OpenError::io(&parent, e))?;
    sync(data_dir)
}

pub(super) fn sync(dir: &Path) -> Result<(), OpenError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| OpenError::io(dir, error))
}

/// Creates the empty store of a namespace. May be repeated after a crash. Blocks the thread.
///
/// # Errors
/// Returns [`OpenError`] if the store cannot be created.
pub fn create(main: &StoreConfig, record: &NamespaceRecord) -> Result<(), OpenError> {
    create_parent(&main.data_dir)?;
    let store = super::open(&config_of(main, record))?;
    adopt(&*store, record)?;
    store.close().map_err(|error| OpenError::Failed(error.to_string()))?;
    sync(&main.data_dir.join(DIRECTORY))
}

/// Opens the existing store of a namespace. `config` is the result of [`config_of`]. Blocks the thread.
///
/// # Errors
/// Returns [`OpenError`] if the store is missing, damaged or belongs to another namespace.
pub fn open(config: &StoreConfig, record: &NamespaceRecord) -> Result<Arc<dyn Store>, OpenError> {
    ensure_exists(config)?;
    let store = super::open(config)?;
    check_id(&*store, record)?;
    Ok(store)
}

pub(crate) fn ensure_exists(config: &StoreConfig) -> Result<(), OpenError> {
    if !is_in(&config.data_dir)? {
        return Err(OpenError::Failed(format!(
            "{} contains no store; restore that directory, or delete the namespace with --force",
            config.data_dir.display()
        )));
    }
    Ok(())
}

/// Removes the store of a namespace, which must be closed. May be repeated. Blocks the thread.
///
/// # Errors
/// Fails if a file cannot be removed.
pub fn remove(main: &StoreConfig, record: &NamespaceRecord) -> Result<(), OpenError> {
    debug_assert!(!record.name.is_default(), "the catalog never lets `default` be deleted");
    let dir = directory(&main.data_dir, record);
    match fs::remove_dir_all(&dir) {
        Ok(()) => sync(&main.data_dir.join(DIRECTORY)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(OpenError::io(&dir, error)),
    }
}

/// Returns the id of the store's namespace, or `None` for `default`.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn stored_id(store: &dyn Store) -> Result<Option<Bytes>, OpenError> {
    store.get(&meta_key(ID)).map_err(|error| OpenError::Failed(error.to_string()))
}

/// Writes the namespace's id into a store that has none yet, and then checks it. Blocks the thread, and must
/// be called before the store has a writer.
///
/// # Errors
/// Fails if the store cannot be written, or belongs to another namespace.
pub fn adopt(store: &dyn Store, record: &NamespaceRecord) -> Result<(), OpenError> {
    if !record.name.is_default() && stored_id(store)?.is_none() {
        let put = Write::Put { key: meta_key(ID), value: Bytes::copy_from_slice(&record.id.0) };
        let results = store.commit(vec![Batch { writes: vec![put], settles: true, queue: None }]);
        results
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(|error| OpenError::Failed(error.to_string()))?;
    }
    check_id(store, record)
}

/// Checks that a store belongs to the namespace.
///
/// # Errors
/// Fails if it belongs to another one, or cannot be read.
pub fn check_id(store: &dyn Store, record: &NamespaceRecord) -> Result<(), OpenError> {
    let expected = (!record.name.is_default()).then_some(&record.id.0[..]);
    if stored_id(store)?.as_deref() == expected {
        return Ok(());
    }
    Err(OpenError::Failed(format!(
        "it belongs to another namespace than {}; the store of a namespace can only be opened at its place in \
         the directory `{DIRECTORY}` of the data directory",
        record.name
    )))
}
