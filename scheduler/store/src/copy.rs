//! Copies all data of a store into an empty store, which may use a different engine. The copy has the same
//! namespaces.
//!
//! The copy gets a higher epoch than the original ever had, so that the tokens of active leases stay valid
//! and no token is issued twice. That also holds if the source is an old backup, see [`epoch_after`].

mod editor;
#[doc(hidden)]
pub mod incoming;
mod opened;
#[doc(hidden)]
pub mod orphans;
#[doc(hidden)]
pub mod relocate;
#[doc(hidden)]
pub mod restore;

use std::collections::BTreeMap;

use bytes::Bytes;
use windlass_core::backup::rollback::Corrections;
use windlass_core::catalog::{Catalog, CatalogWrite};
use windlass_core::erasure::remnants::Cleaner;
use windlass_core::namespace::{NamespaceName, NamespaceRecord, NamespaceState};
use windlass_core::store::{Batch, CommitError, Epoch, ReadError, Store, Write};

use self::opened::OpenStore;
use super::{DatabaseUrl, OpenError, StoreConfig, namespaces};
use crate::lsm::INCOMPLETE_COPY;
pub use crate::support::epoch::epoch_after;

/// An upper bound for scans that sorts after every key.
pub(super) const END: [u8; 1] = [0xff];
/// Approximate size of a batch. A batch is closed as soon as it reaches this size.
const BATCH_BYTES: usize = 1024 * 1024;
/// Number of batches that are committed together.
const GROUP_BATCHES: usize = 8;

/// The error returned when copying fails. The original store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// A store cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The original cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The target cannot be written. It now holds an incomplete copy and must be emptied before the next
    /// attempt.
    #[error("{0}; the copy is incomplete, so empty the target before you try again")]
    Commit(#[from] CommitError),
    /// The target already contains data.
    #[error("{0} is not empty; the target of a copy must be an empty store")]
    NotEmpty(String),
    /// The two stores contain different numbers of records after copying.
    #[error("only {copied} of {pairs} records were copied; empty the target store before you try again")]
    Incomplete {
        /// Number of records in the original.
        pairs: u64,
        /// Number of records in the copy.
        copied: u64,
    },
}

/// Result of copying a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Copied {
    /// Number of key-value records, such as jobs, chunks of jobs, queues, schedules and access tokens.
    pub pairs: u64,
    /// Total size of the keys and values, in bytes.
    pub bytes: u64,
    /// Epoch of the original.
    pub epoch: Epoch,
}

/// Copies `from` into `to`, then checks that both have the same number of records. Neither store may be in
/// use. `progress` is called with the amount copied so far.
///
/// # Errors
/// Returns [`CopyError`] if a store cannot be opened, read or written, or if the target is not empty.
pub fn copy(
    from: &StoreConfig,
    to: &StoreConfig,
    progress: &mut dyn FnMut(Copied),
) -> Result<Copied, CopyError> {
    copy_into(from, (to, &BTreeMap::new()), &BTreeMap::new(), progress).map(|(copied, _)| copied)
}

/// Like [`copy`], but a namespace stays in its own database if `databases` has that name, and the copy gets
/// the `corrections` before a server can open it. Also returns the namespaces whose database it lacks, which
/// are now in `to`.
///
/// # Errors
/// See [`copy`].
pub fn copy_into(
    from: &StoreConfig,
    (to, databases): (&StoreConfig, &BTreeMap<String, DatabaseUrl>),
    corrections: &BTreeMap<NamespaceName, Corrections>,
    progress: &mut dyn FnMut(Copied),
) -> Result<(Copied, Vec<NamespaceRecord>), CopyError> {
    let (default, mut merged) = (NamespaceRecord::default(), Vec::new());
    let source = OpenStore::new(from, &default)?;
    let copied = source.catalog().and_then(|original| {
        let lacks_database = |record: &&NamespaceRecord| {
            record.database.as_ref().is_some_and(|name| !databases.contains_key(name))
        };
        merged.extend(original.active().filter(lacks_database).cloned());
        let mut catalog = placed(&original, databases)?;
        corrections.values().flat_map(|it| &it.catalog).for_each(|write| catalog.apply(write.clone()));
        let done = Copied { epoch: source.store().epoch(), ..Copied::default() };
        copy_namespace(source.store(), to, &default, done, progress, |target, done, progress| {
            correct(target.store(), corrections.get(&default.name))?;
            // The catalog comes last, so that no server finds a namespace that is only partly there.
            let done = copy_others(&catalog, from, (to, databases), corrections, done, progress)?;
            target.write_catalog(&catalog).map(|()| done)
        })
    });
    close(source.store(), copied).map(|copied| (copied, merged))
}

fn correct(store: &dyn Store, corrections: Option<&Corrections>) -> Result<(), CopyError> {
    let mut writer = CopyWriter::new(store);
    corrections.iter().flat_map(|it| &it.writes).try_for_each(|write| writer.write(write.clone()))?;
    Ok(writer.flush()?)
}

fn in_database(main: &StoreConfig, url: &DatabaseUrl) -> StoreConfig {
    StoreConfig { epoch_min: main.epoch_min, ..StoreConfig::postgres(url.clone()) }.with_keys(&main.keys)
}

/// Opens each namespace of a store on which no server runs, commits the writes that `visit` returns, and
/// returns the catalog as it was before. A backup of only `default` lists other namespaces, which are
/// skipped.
///
/// # Errors
/// Returns [`CopyError`] if a store cannot be opened, read or written.
#[doc(hidden)]
pub fn each_namespace(
    (main, databases): (&StoreConfig, &BTreeMap<String, DatabaseUrl>),
    mut visit: impl FnMut(&NamespaceRecord, &dyn Store) -> Result<Vec<Write>, ReadError>,
) -> Result<Catalog, CopyError> {
    let mut apply = |record: &NamespaceRecord, store: &dyn Store| {
        let batch = Batch { writes: visit(record, store)?, settles: true, queue: None };
        Ok(store.commit(vec![batch]).into_iter().collect::<Result<(), _>>()?)
    };
    let default = OpenStore::new(main, &NamespaceRecord::default())?;
    let visited = editor::Editor::open(&default).and_then(|(_, catalog)| {
        apply(&NamespaceRecord::default(), default.store())?;
        for record in catalog.active().filter(|record| !record.name.is_default()) {
            let config = match record.database.as_ref().filter(|_| main.database.is_some()) {
                Some(name) => {
                    let text =
                        format!("namespace {} is in the database {name}; pass --database", record.name);
                    in_database(main, databases.get(name).ok_or_else(|| editor::failed(text))?)
                }
                None if main.database.is_none()
                    && !namespaces::directory(&main.data_dir, record).exists() =>
                {
                    continue;
                }
                None => main.clone(),
            };
            let opened = OpenStore::new(&config, record)?;
            close(opened.store(), apply(record, opened.store()))?;
        }
        Ok(catalog)
    });
    close(default.store(), visited)
}

/// Returns the catalog of the copy. A namespace in another database gets a new shard there, because that
/// database may still have the original.
fn placed(original: &Catalog, databases: &BTreeMap<String, DatabaseUrl>) -> Result<Catalog, CopyError> {
    let mut catalog = original.clone();
    for old in original.namespaces().filter(|record| record.database.is_some()) {
        let (mut new, is_active) = (old.clone(), old.state == NamespaceState::Active);
        match old.database.as_ref().and_then(|name| databases.get(name)).filter(|_| is_active) {
            Some(url) => {
                let taken = incoming::last_shard(&StoreConfig::postgres(url.clone()))?;
                new.shard = catalog.shard_after(taken).map_err(editor::failed)?;
                catalog.apply(CatalogWrite::Namespace(old.in_state(NamespaceState::Deleted)));
            }
            None => new.database = None,
        }
        catalog.apply(CatalogWrite::Namespace(new));
    }
    Ok(catalog)
}

/// Closes a store even after an error, so that a server can claim it without waiting for a timeout.
fn close<T>(store: &dyn Store, result: Result<T, CopyError>) -> Result<T, CopyError> {
    let closed = store.close();
    let copied = result?;
    closed?;
    Ok(copied)
}

/// Copies one namespace, and calls `then` while its copy is still open.
fn copy_namespace(
    source: &dyn Store,
    to: &StoreConfig,
    record: &NamespaceRecord,
    done: Copied,
    progress: &mut dyn FnMut(Copied),
    then: impl FnOnce(&OpenStore, Copied, &mut dyn FnMut(Copied)) -> Result<Copied, CopyError>,
) -> Result<Copied, CopyError> {
    let epoch_min = epoch_after(source.epoch().max(to.epoch_min));
    let target = OpenStore::create(&StoreConfig { epoch_min, ..to.clone() }, record)?;
    let copied = match count(target.store()) {
        // The other namespaces can only be reached through the catalog, which is written after them.
        Ok(0) => marked_incomplete(record.name.is_default().then(|| target.store()), || {
            fill(source, target.store(), done, progress).and_then(|done| then(&target, done, progress))
        }),
        Ok(_) => Err(CopyError::NotEmpty(to.place())),
        Err(error) => Err(error.into()),
    };
    close(target.store(), copied)
}

/// Keeps servers from opening `target` until `fill` has succeeded.
fn marked_incomplete(
    target: Option<&dyn Store>,
    fill: impl FnOnce() -> Result<Copied, CopyError>,
) -> Result<Copied, CopyError> {
    let Some(target) = target else { return fill() };
    let commit = |write| {
        let batch = Batch { writes: vec![write], settles: true, queue: None };
        target.commit(vec![batch]).into_iter().collect::<Result<(), _>>()
    };
    let key = Bytes::from_static(INCOMPLETE_COPY);
    commit(Write::Put { key: key.clone(), value: Bytes::new() })?;
    let done = fill()?;
    commit(Write::Delete { key })?;
    Ok(done)
}

fn copy_others(
    catalog: &Catalog,
    from: &StoreConfig,
    (to, databases): (&StoreConfig, &BTreeMap<String, DatabaseUrl>),
    corrections: &BTreeMap<NamespaceName, Corrections>,
    mut done: Copied,
    progress: &mut dyn FnMut(Copied),
) -> Result<Copied, CopyError> {
    for record in catalog.active().filter(|record| !record.name.is_default()) {
        let source = OpenStore::new(from, record)?;
        let own =
            record.database.as_ref().and_then(|name| databases.get(name)).map(|url| in_database(to, url));
        let to = own.as_ref().unwrap_or(to);
        let copied = copy_namespace(source.store(), to, record, done, progress, |copy, done, _| {
            correct(copy.store(), corrections.get(&record.name)).map(|()| done)
        });
        done = close(source.store(), copied)?;
    }
    Ok(done)
}

fn fill(
    source: &dyn Store,
    target: &dyn Store,
    mut done: Copied,
    progress: &mut dyn FnMut(Copied),
) -> Result<Copied, CopyError> {
    let (mut writer, mut cleaner) = (CopyWriter::new(target), Cleaner::default());
    let (before, markers, mut failed) = (done.pairs, count(target)?, None);
    source.scan(&[], &END, &mut |key, value| {
        done.pairs += 1;
        done.bytes += (key.len() + value.len()) as u64;
        let cleaned = cleaner.clean(source, key, &value).map_err(CopyError::from);
        failed =
            cleaned.and_then(|it| Ok(writer.put(Bytes::copy_from_slice(key), it.unwrap_or(value))?)).err();
        progress(done);
        failed.is_none()
    })?;
    failed.map_or(Ok(()), Err)?;
    writer.flush()?;
    let (pairs, copied) = (done.pairs - before, count(target)? - markers);
    if copied != pairs {
        return Err(CopyError::Incomplete { pairs, copied });
    }
    Ok(done)
}

fn count(store: &dyn Store) -> Result<u64, ReadError> {
    let mut pairs = 0;
    store.scan(&[], &END, &mut |_, _| {
        pairs += 1;
        true
    })?;
    Ok(pairs)
}

/// Collects records into batches and commits the batches in groups.
pub(super) struct CopyWriter<'a> {
    target: &'a dyn Store,
    group: Vec<Batch>,
    batch: Batch,
    bytes: usize,
    /// Selects the keys that are written.
    keeps: fn(&[u8]) -> bool,
}

impl<'a> CopyWriter<'a> {
    pub(super) fn new(target: &'a dyn Store) -> CopyWriter<'a> {
        CopyWriter { target, group: Vec::new(), batch: Batch::default(), bytes: 0, keeps: |_| true }
    }

    /// Creates a writer that discards all records except the catalog and the id of the namespace.
    pub(super) fn for_check(target: &'a dyn Store) -> CopyWriter<'a> {
        let keeps = |key: &[u8]| !incoming::is_restored(key);
        CopyWriter { keeps, ..CopyWriter::new(target) }
    }

    pub(super) fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), CommitError> {
        self.write(Write::Put { key, value })
    }

    pub(super) fn write(&mut self, write: Write) -> Result<(), CommitError> {
        if !(self.keeps)(write.key()) {
            return Ok(());
        }
        self.bytes += write.bytes();
        self.batch.writes.push(write);
        if self.bytes >= BATCH_BYTES {
            self.bytes = 0;
            self.group.push(std::mem::take(&mut self.batch));
            if self.group.len() >= GROUP_BATCHES {
                self.commit()?;
            }
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<(), CommitError> {
        self.group.push(std::mem::take(&mut self.batch));
        self.commit()
    }

    fn commit(&mut self) -> Result<(), CommitError> {
        self.target.commit(std::mem::take(&mut self.group)).into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open;
    use windlass_core::store::conformance::{batch, put};

    #[test]
    fn copied_store_has_the_same_data_and_a_higher_epoch() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (from, to) = (StoreConfig::sled(one.path()), StoreConfig::sled(other.path()));
        for _ in 0..3 {
            open(&from).unwrap().close().unwrap();
        }
        let store = open(&from).unwrap();
        let large = vec![b'x'; 3 * BATCH_BYTES];
        for n in 0..1_000_u32 {
            store.commit(vec![batch(vec![put(n.to_be_bytes(), [b'x'; 500])])]);
        }
        store.commit(vec![batch(vec![put("large", &large)])]);
        store.close().unwrap();
        drop(store);
        let mut heard = 0;
        let copied = copy(&from, &to, &mut |done| heard = done.pairs).unwrap();
        assert_eq!((copied.pairs, heard), (1_001, 1_001));
        let store = open(&to).unwrap();
        assert!(store.epoch() > copied.epoch, "{} after {}", store.epoch(), copied.epoch);
        assert_eq!(store.get(b"large").unwrap().as_deref(), Some(&large[..]));
        drop(store);
        assert!(matches!(copy(&from, &to, &mut |_| {}), Err(CopyError::NotEmpty(_))));
    }

    #[test]
    fn directory_whose_store_was_never_completed_has_no_store() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("journal")).unwrap();
        assert!(crate::is_in(dir.path()).unwrap());
        std::fs::write(dir.path().join("MAKING"), "").unwrap();
        assert!(!crate::is_in(dir.path()).unwrap());
    }

    #[test]
    fn copy_that_was_interrupted_cannot_be_opened() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (source, to) = (open(&StoreConfig::sled(one.path())).unwrap(), StoreConfig::sled(other.path()));
        source.commit(vec![batch(vec![put("k", "v")])]);
        let fail =
            |_: &OpenStore, _, _: &mut dyn FnMut(Copied)| Err(CommitError::Failed(String::new()).into());
        copy_namespace(&*source, &to, &NamespaceRecord::default(), Copied::default(), &mut |_| {}, fail)
            .unwrap_err();
        let refusal = open(&to).map(drop).unwrap_err().to_string();
        assert!(refusal.contains("incomplete copy"), "{refusal}");
        assert!(!crate::sled::doctor::examine(other.path(), &Default::default()).unwrap().is_whole());
    }
}
