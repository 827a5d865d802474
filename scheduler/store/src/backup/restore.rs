//! Turns a continuous backup into a data directory.

use std::io::{self, Read};
use std::ops::ControlFlow;
use std::path::Path;

use bytes::{Buf, Bytes};
use windlass_core::backup::{Base, Claim, Contents, PARTS, Replay, StoreId, Target, TargetError};
use windlass_core::cluster::Nonce;
use windlass_core::namespace::{Catalog, NamespaceName, NamespaceRecord, own_record_write, read_catalog};
use windlass_core::store::{Epoch, Store, features};
use windlass_core::stream::keys::incarnation_base;
use windlass_core::time::Timestamp;

use super::archive::{ArchiveError, ArchiveReader, Header};
use super::continuous::save_claim;
use super::import::{self, ImportError, ImportProgress};
use crate::copy::CopyWriter;
use crate::lsm::decode_batches;
use crate::support::epoch::leap_from;
use crate::{SledStore, namespaces};

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup lacks the time or the namespace.
    #[error("{0}")]
    NotFound(String),
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Import(ImportError),
}

fn failed(error: impl Into<ImportError>) -> RestoreError {
    match error.into() {
        ImportError::Archive(ArchiveError::Io(error)) => {
            error.downcast().unwrap_or_else(|error| TargetError::Failed(error.to_string())).into()
        }
        other => RestoreError::Import(other),
    }
}

/// The result for one namespace.
#[derive(Debug, serde::Serialize)]
#[non_exhaustive]
pub struct Restored {
    pub namespace: NamespaceName,
    /// It has everything that was confirmed before this time. `None` if it is empty.
    pub reached: Option<Timestamp>,
    /// Why it lacks later changes.
    pub problem: Option<String>,
    /// The changes that it lacks on purpose, after a rollback or take-over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<String>,
}

/// Reads the parts of a base as one stream.
struct Parts<I>(I, Bytes);

impl<I: Iterator<Item = Result<Bytes, TargetError>>> Read for Parts<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.next().transpose().map_err(io::Error::other)?.unwrap_or_default();
        }
        (&mut self.1).reader().read(buffer)
    }
}

/// A restore from a target, which it only reads. All methods block the thread.
pub struct Restore<'a> {
    target: &'a dyn Target,
    contents: Contents,
    at: Option<Timestamp>,
    /// Above every epoch of the original, so that its later lease tokens are never valid.
    epoch: Epoch,
    progress: &'a mut dyn FnMut(ImportProgress) -> ControlFlow<()>,
}

impl<'a> Restore<'a> {
    /// Prepares a restore of the state at a time, or of the last state.
    pub fn new(
        target: &'a dyn Target,
        at: Option<Timestamp>,
        progress: &'a mut dyn FnMut(ImportProgress) -> ControlFlow<()>,
    ) -> Result<Restore<'a>, RestoreError> {
        let contents = Contents::read(target)?;
        Ok(Restore { target, at, epoch: contents.last_epoch(target)?, contents, progress })
    }

    /// Restores all namespaces into the empty directory `dir`. A server on it may continue the target, which
    /// it names `place`.
    pub fn all(mut self, dir: &Path, place: &str) -> Result<Vec<Restored>, RestoreError> {
        let (mut restored, catalog) = self.one(&NamespaceRecord::default(), dir)?;
        let mut begun = Vec::new();
        for record in catalog.active().filter(|record| !record.name.is_default()) {
            namespaces::create_parent(dir).map_err(failed)?;
            match self.import(record, &namespaces::directory(dir, record)) {
                Ok((store, replay)) => begun.push(((record, store), replay)),
                Err(error @ (RestoreError::NotFound(_) | RestoreError::Target(TargetError::Damaged(_)))) => {
                    namespaces::create(&self.config(dir, Header::default()), record).map_err(failed)?;
                    restored.push(Restored {
                        namespace: record.name.clone(),
                        reached: None,
                        problem: Some(error.to_string()),
                        abandoned: Vec::new(),
                    });
                }
                Err(error) => return Err(error),
            }
        }
        let (stores, replays): (Vec<_>, _) = begun.into_iter().unzip();
        restored.extend(self.replay(&stores, replays)?);
        stores.iter().try_for_each(|(_, store)| store.close()).map_err(failed)?;
        save_claim(dir, &Claim::of_copy(place, &self.contents).restored_to(self.at))?;
        Ok(restored)
    }

    /// Restores one namespace into the empty directory `dir`, for `windlass namespace restore`.
    pub fn only(mut self, dir: &Path, name: &NamespaceName) -> Result<Vec<Restored>, RestoreError> {
        let (restored, catalog) = self.one(&NamespaceRecord::default(), dir)?;
        if name.is_default() {
            return Ok(restored);
        }
        let record = catalog.active().find(|record| record.name == *name).ok_or_else(|| {
            RestoreError::NotFound(format!(
                "there was no namespace {name} at that time; choose another with --at"
            ))
        })?;
        clear(dir)?;
        Ok(self.one(record, dir)?.0)
    }

    fn one(
        &mut self,
        record: &NamespaceRecord,
        dir: &Path,
    ) -> Result<(Vec<Restored>, Catalog), RestoreError> {
        let (store, replay) = self.import(record, dir)?;
        let stores = [(record, store)];
        let restored = self.replay(&stores, vec![replay])?;
        let catalog = read_catalog(&stores[0].1).map_err(|text| failed(ImportError::Store(text)))?;
        stores[0].1.close().map_err(failed)?;
        Ok((restored, catalog))
    }

    fn config(&self, dir: &Path, header: Header) -> crate::StoreConfig {
        let epoch = leap_from(header.epoch.max(self.epoch).min(Epoch::MAX / 4), Nonce(rand::random()));
        import::store_config(dir, Header { epoch, ..header })
    }

    /// Imports the best base that is not damaged.
    fn import(&mut self, record: &NamespaceRecord, dir: &Path) -> Result<(SledStore, Replay), RestoreError> {
        let store = StoreId::from_be_bytes(record.id.0);
        let mut error = RestoreError::NotFound(match self.contents.bases_for(store, None).last() {
            Some(oldest) => {
                format!("the backup of namespace {} begins at {}", record.name, oldest.at.to_rfc3339())
            }
            None => format!("there is no complete backup of namespace {}", record.name),
        });
        for base in Vec::from_iter(self.contents.bases_for(store, self.at).into_iter().cloned()) {
            match self.import_base(&base, dir) {
                Err(damage @ RestoreError::Target(TargetError::Damaged(_))) => error = damage,
                imported => return Ok((imported?, Replay::after(&base))),
            }
            clear(dir)?;
        }
        Err(error)
    }

    fn import_base(&mut self, base: &Base, dir: &Path) -> Result<SledStore, RestoreError> {
        let target = self.target;
        let parts = base.part_names().flat_map(|name| target.get(PARTS, &[name]));
        let (mut reader, header) = ArchiveReader::open(Parts(parts, Bytes::new())).map_err(failed)?;
        let store = SledStore::open(&self.config(dir, header)).map_err(failed)?;
        import::write(&store, &mut reader, header, self.progress).map_err(failed)?;
        Ok(store)
    }

    fn replay(
        &mut self,
        stores: &[(&NamespaceRecord, SledStore)],
        mut replays: Vec<Replay>,
    ) -> Result<Vec<Restored>, RestoreError> {
        let mut writers = Vec::from_iter(stores.iter().map(|(_, store)| CopyWriter::new(store)));
        // Without this key, the readers of a stream notice that its offsets are used again.
        let (omitted, mut bytes) = (incarnation_base(), 0);
        self.contents.replay(self.target, &mut replays, self.at, |index, batches, encoded| {
            let mut writes = Vec::new();
            decode_batches(encoded, batches, |write, _| writes.push(write)).ok_or_else(|| {
                TargetError::Failed("the log has changes that cannot be decoded".to_owned())
            })?;
            for write in writes.into_iter().filter(|write| *write.key() != omitted) {
                features::ensure_known(write.key()).map_err(|text| failed(ImportError::TooNew(text)))?;
                writers[index].write(write).map_err(failed)?;
            }
            bytes += encoded.len() as u64;
            let goes_on =
                (self.progress)(ImportProgress { is_verifying: false, bytes, total_bytes: 0 }).is_continue();
            goes_on.then_some(()).ok_or(RestoreError::Import(ImportError::Interrupted))
        })?;
        let mut restored = Vec::new();
        for (((record, _), mut writer), replay) in stores.iter().zip(writers).zip(replays) {
            if !record.name.is_default() {
                writer.write(own_record_write(record)).map_err(failed)?;
            }
            writer.flush().map_err(failed)?;
            restored.push(Restored {
                namespace: record.name.clone(),
                reached: Some(replay.reached),
                problem: replay.problem,
                abandoned: replay.abandoned,
            });
        }
        Ok(restored)
    }
}

fn clear(dir: &Path) -> Result<(), RestoreError> {
    import::clear(dir).map_err(RestoreError::Import)
}
