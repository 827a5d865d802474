//! Turns an archive into a data directory. The store is written under a temporary name, and gets its final
//! name only after it has been read back and verified.

use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tempfile::TempDir;
use windlass_core::catalog::{Catalog, read_catalog};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{CommitError, ReadError, Store, features};

use super::archive::{ArchiveError, ArchiveReader, Digest, Header};
use crate::cipher::Keys;
use crate::copy::{CopyWriter, END, epoch_after};
use crate::sled::relocate;
use crate::{OpenError, SledStore, StoreConfig, examine, namespaces};

/// The part of a temporary directory's name that marks it as unusable.
const INCOMPLETE: &str = "incomplete-";
/// A directory that an otherwise empty file system has at its root.
const LOST_AND_FOUND: &str = "lost+found";

/// Why an archive was not turned into a data directory. Nothing of it is left on disk.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("{} is not empty; choose a new or empty directory", .0.display())]
    NotEmpty(PathBuf),
    #[error("cannot write to {}: {source}; check the path, its permissions and the free space", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("the backup {0}")]
    TooNew(String),
    #[error("the disk of the destination is full; free some space or choose another directory")]
    Full,
    #[error("the copy cannot be written: {0}")]
    Store(String),
    #[error("the copy failed its verification: {0}; check the disk of the destination")]
    Unverified(String),
    #[error("interrupted; the incomplete copy was removed")]
    Interrupted,
}

impl From<OpenError> for ImportError {
    fn from(error: OpenError) -> ImportError {
        match error {
            OpenError::Full(_) => ImportError::Full,
            OpenError::Damaged(damage) => ImportError::Unverified(damage.to_string()),
            other => ImportError::Store(other.to_string()),
        }
    }
}

impl From<CommitError> for ImportError {
    fn from(error: CommitError) -> ImportError {
        match error {
            CommitError::Full(_) => ImportError::Full,
            other => ImportError::Store(other.to_string()),
        }
    }
}

impl From<ReadError> for ImportError {
    fn from(error: ReadError) -> ImportError {
        ImportError::Unverified(error.to_string())
    }
}

/// The progress of an import, in bytes of keys and values.
#[derive(Debug, Clone, Copy)]
pub struct ImportProgress {
    pub is_verifying: bool,
    pub bytes: u64,
    /// The expected total. It is only an estimate until the verification starts.
    pub total_bytes: u64,
}

/// The callback that receives the progress, and can interrupt the import.
type OnProgress<'a> = &'a mut dyn FnMut(ImportProgress) -> ControlFlow<()>;

/// The description of a finished import.
#[derive(Debug, Clone)]
pub struct Imported {
    pub header: Header,
    pub digest: Digest,
    /// The catalog, if the archive is of the namespace `default`.
    pub catalog: Catalog,
    /// The id of the archive's namespace, unless that is `default`.
    pub namespace_id: Option<Bytes>,
}

/// A new or empty directory that will receive a store. Dropping it removes an incomplete copy.
#[derive(Debug)]
pub struct Destination {
    dir: PathBuf,
    staging: TempDir,
}

impl Destination {
    /// Checks `dir`, and creates the temporary directory on the same file system: beside `dir`, or inside it
    /// if it exists.
    pub fn prepare(dir: &Path) -> Result<Destination, ImportError> {
        let at = |source| ImportError::Io { path: dir.to_owned(), source };
        // Collecting the components removes a trailing slash or dot.
        let dir: PathBuf = std::path::absolute(dir).map_err(at)?.components().collect();
        let (parent, prefix) = match (dir.symlink_metadata(), dir.parent(), dir.file_name()) {
            (Err(error), Some(parent), Some(name)) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(parent).map_err(at)?;
                (parent, format!("{}.{INCOMPLETE}", name.display()))
            }
            _ => {
                ensure_empty(&dir, None)?;
                (&*dir, INCOMPLETE.to_owned())
            }
        };
        let own = Permissions::from_mode(0o700);
        let staging =
            tempfile::Builder::new().prefix(&prefix).permissions(own).tempdir_in(parent).map_err(at)?;
        Ok(Destination { dir, staging })
    }

    /// Returns the temporary directory, which [`import`] fills.
    pub fn staging(&self) -> &Path {
        self.staging.path()
    }

    /// Moves the imported stores into place.
    pub fn finish(self) -> Result<(), ImportError> {
        if self.dir.exists() {
            ensure_empty(&self.dir, Some(self.staging.path()))?;
        }
        let others = self.staging.path().join(namespaces::DIRECTORY);
        if others.exists() {
            namespaces::sync(&others)?;
        }
        relocate(self.staging.path(), &self.dir)
            .map_err(|source| ImportError::Io { path: self.dir.clone(), source })
    }
}

/// Writes the records of `archive` into a new store in `dir`, and verifies the store.
pub fn import(
    dir: &Path,
    archive: impl Read,
    keys: &Keys,
    progress: OnProgress<'_>,
) -> Result<Imported, ImportError> {
    let (mut reader, header) = ArchiveReader::open(archive, keys)?;
    let config = store_config(dir, header).with_keys(keys);
    let store = SledStore::open(&config)?;
    write(CopyWriter::new(&store), &mut reader, header, progress)?;
    let (catalog, namespace_id) =
        (read_catalog(&store).map_err(ImportError::Store)?, namespaces::stored_id(&store)?);
    store.close()?;
    drop(store);
    verify(&config, reader.digest, progress)?;
    Ok(Imported { header, digest: reader.digest, catalog, namespace_id })
}

/// Reads `archive` as [`import`] does, without writing anything.
pub fn check_archive(archive: impl Read, keys: &Keys) -> Result<(Header, Digest), ImportError> {
    let ((mut reader, header), store) = (ArchiveReader::open(archive, keys)?, MemoryStore::new());
    write(CopyWriter::for_check(&store), &mut reader, header, &mut |_| ControlFlow::Continue(()))?;
    read_catalog(&store).map_err(ImportError::Store)?;
    Ok((header, reader.digest))
}

/// Removes a partial copy from a temporary directory.
pub fn clear(dir: &Path) -> Result<(), ImportError> {
    let remove = |entry: io::Result<fs::DirEntry>| {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
    };
    let cleared =
        if dir.exists() { fs::read_dir(dir).and_then(|mut all| all.try_for_each(remove)) } else { Ok(()) };
    cleared.map_err(|source| ImportError::Io { path: dir.to_owned(), source })
}

fn ensure_empty(dir: &Path, except: Option<&Path>) -> Result<(), ImportError> {
    let at = |source| ImportError::Io { path: dir.to_owned(), source };
    for entry in fs::read_dir(dir).map_err(at)? {
        let entry = entry.map_err(at)?;
        if entry.file_name() != LOST_AND_FOUND && except != Some(&entry.path()) {
            return Err(ImportError::NotEmpty(dir.to_owned()));
        }
    }
    Ok(())
}

pub(super) fn store_config(dir: &Path, header: Header) -> StoreConfig {
    StoreConfig {
        // A higher epoch keeps the lease tokens of the copy above those of the original.
        epoch_min: epoch_after(header.epoch),
        // A store preallocates several segments, which would make a small backup needlessly large.
        segment_bytes: Some(((header.estimated_bytes / 16) >> 20).clamp(4, 32) << 20),
        // A server keeps a reserve of free space to finish its jobs, but a backup needs none.
        low_water_bytes: Some(0),
        ..StoreConfig::sled(dir)
    }
}

pub(super) fn write(
    mut writer: CopyWriter<'_>,
    reader: &mut ArchiveReader<impl Read>,
    header: Header,
    progress: OnProgress<'_>,
) -> Result<(), ImportError> {
    while let Some(records) = reader.next_records()? {
        for (key, value) in records {
            features::ensure_known(&key).map_err(ImportError::TooNew)?;
            writer.put(key, value)?;
        }
        let (bytes, total_bytes) = (reader.digest.bytes, header.estimated_bytes);
        if progress(ImportProgress { is_verifying: false, bytes, total_bytes }).is_break() {
            return Err(ImportError::Interrupted);
        }
    }
    Ok(writer.flush()?)
}

/// Opens the store as a server would, compares all its records with `expected`, and runs the checks of
/// `windlass doctor`.
fn verify(config: &StoreConfig, expected: Digest, progress: OnProgress<'_>) -> Result<(), ImportError> {
    let mut report = |bytes| {
        progress(ImportProgress { is_verifying: true, bytes, total_bytes: expected.bytes }).is_continue()
    };
    let (store, mut found) = (SledStore::open(config)?, Digest::default());
    store.scan(&[], &END, &mut |key, value| {
        found.add(key, &value);
        report(found.bytes)
    })?;
    store.close()?;
    drop(store);
    if !report(found.bytes) {
        return Err(ImportError::Interrupted);
    }
    if found != expected {
        return Err(ImportError::Unverified("its records differ from those of the archive".to_owned()));
    }
    match examine(&config.data_dir, &config.keys)?.damage.first() {
        Some(damage) => Err(ImportError::Unverified(damage.to_string())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::store::Write;
    use windlass_core::store::conformance::{batch, put};

    use super::super::archive::tests::parts_of;
    use super::*;

    fn import(dir: &Path, writes: Vec<Write>) -> Result<Imported, ImportError> {
        import_into(Destination::prepare(dir)?, writes)
    }

    fn import_into(destination: Destination, writes: Vec<Write>) -> Result<Imported, ImportError> {
        let archive = parts_of(writes).concat();
        let imported = super::import(destination.staging(), &archive[..], &Default::default(), &mut |_| {
            ControlFlow::Continue(())
        })?;
        destination.finish().map(|()| imported)
    }

    fn entries(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn imported_store_is_private_and_has_the_records_and_a_higher_epoch() {
        let parent = tempfile::tempdir().unwrap();
        let (dir, large) = (parent.path().join("new/"), vec![7; 100_000]);
        let imported = import(&dir, vec![put("a", "1"), put("large", &large)]).unwrap();
        assert_eq!((imported.digest.records, entries(parent.path())), (2, 1));
        assert_eq!(dir.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        let store = SledStore::open(&store_config(&dir, Header::default())).unwrap();
        assert_eq!(store.get(b"large").unwrap().unwrap(), large);
        assert!(store.epoch() > imported.header.epoch);
    }

    #[test]
    fn data_of_an_unknown_feature_is_refused_and_nothing_is_left() {
        let parent = tempfile::tempdir().unwrap();
        let error = import(&parent.path().join("new"), vec![put("?later", "")]).unwrap_err();
        assert!(matches!(&error, ImportError::TooNew(text) if text.contains("\"later\"")), "{error}");
        assert_eq!(entries(parent.path()), 0);
    }

    #[test]
    fn verification_detects_a_store_with_other_records() {
        let dir = tempfile::tempdir().unwrap();
        let expected = import(dir.path(), vec![put("a", "1")]).unwrap().digest;
        let config = store_config(dir.path(), Header::default());
        let changed = batch(vec![put("a", "2")]);
        assert_eq!(SledStore::open(&config).unwrap().commit(vec![changed]), [Ok(())]);
        let verified = verify(&config, expected, &mut |_| ControlFlow::Continue(()));
        assert!(matches!(verified, Err(ImportError::Unverified(_))), "{verified:?}");
    }

    #[test]
    fn directory_that_was_filled_during_the_import_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let destination = Destination::prepare(dir.path()).unwrap();
        fs::write(dir.path().join("MANIFEST"), "of another store").unwrap();
        let imported = import_into(destination, Vec::new());
        assert!(matches!(imported, Err(ImportError::NotEmpty(_))), "{imported:?}");
        assert_eq!(entries(dir.path()), 1);
    }
}
