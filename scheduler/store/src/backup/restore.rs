//! Turns a continuous backup into a data directory.
//!
//! A check is the same restore without a directory. Its stores are in memory and keep only the catalog, so it
//! reaches the same result for each namespace.

use std::io::{self, Read};
use std::ops::ControlFlow;
use std::path::Path;

use bytes::{Buf, Bytes};
use windlass_core::backup::{BASES, Base, Claim, Contents, PARTS, Replay, StoreId, Target, TargetError};
use windlass_core::catalog::{Catalog, CatalogWrite, mirror_writes, own_record_write, read_catalog};
use windlass_core::cluster::Nonce;
use windlass_core::namespace::{NamespaceName, NamespaceRecord};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Epoch, Store, features};
use windlass_core::stream::keys::incarnation_base;
use windlass_core::time::Timestamp;

use super::archive::{ArchiveError, ArchiveReader, Header};
use super::continuous::save_claim;
use super::import::{self, ImportError, ImportProgress};
use crate::cipher::Keys;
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

impl RestoreError {
    /// Whether only one namespace cannot be restored.
    pub fn is_of_one_namespace(&self) -> bool {
        matches!(self, RestoreError::NotFound(_) | RestoreError::Target(TargetError::Damaged(_)))
    }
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
    /// Whether its quotas are unknown, because `default` is damaged and ends before its creation.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_settings: bool,
    /// For `default`: whether the restore has turned authentication on, because tokens may be lost.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub enabled_authentication: bool,
}

impl Restored {
    fn empty(record: &NamespaceRecord, why: &RestoreError) -> Restored {
        Restored {
            namespace: record.name.clone(),
            reached: None,
            problem: Some(why.to_string()),
            abandoned: Vec::new(),
            lacks_settings: false,
            enabled_authentication: false,
        }
    }

    /// Adds what follows from the catalog. `added` are the namespaces that only the target has shown.
    fn add_doubts(&mut self, catalog: &Catalog, added: &[NamespaceName]) {
        self.lacks_settings = added.contains(&self.namespace);
        // In version 0.1.4, `store restore` has given a copy the id of its original.
        let id = catalog.named(&self.namespace).map(|record| record.id);
        if let Some(twin) = catalog.active().find(|it| Some(it.id) == id && it.name != self.namespace) {
            self.problem = Some(format!(
                "it has the same id as the namespace {}, so the target holds only one of the two; on the \
                 original server, back one of them up with --namespace, delete it, and restore it",
                twin.name
            ));
        }
    }
}

/// The result for `default`, and the namespaces that it and the target show.
struct Main {
    /// The error if it has no usable base.
    restored: Result<Restored, RestoreError>,
    catalog: Catalog,
    /// The namespaces that only the target shows.
    added: Vec<NamespaceName>,
    store: Box<dyn Store>,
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
    /// The keys of the restored stores.
    keys: &'a Keys,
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
        keys: &'a Keys,
        at: Option<Timestamp>,
        progress: &'a mut dyn FnMut(ImportProgress) -> ControlFlow<()>,
    ) -> Result<Restore<'a>, RestoreError> {
        let contents = Contents::read(target)?;
        Ok(Restore { target, keys, at, epoch: contents.last_epoch(target)?, contents, progress })
    }

    /// Restores all namespaces into the empty directory `dir`. A server on it may continue the target, which
    /// it names `place`. If the original `may_have_tokens`, damage to `default` never opens the other
    /// namespaces to everybody.
    pub fn all(
        mut self,
        dir: &Path,
        place: &str,
        may_have_tokens: bool,
    ) -> Result<Vec<Restored>, RestoreError> {
        let restored = self.namespaces(Some(dir), may_have_tokens)?;
        save_claim(dir, &Claim::of_copy(place, &self.contents).restored_to(self.at))?;
        Ok(restored)
    }

    /// Returns the result of [`all`](Self::all), without writing anything.
    pub fn check(mut self) -> Result<Vec<Restored>, RestoreError> {
        self.namespaces(None, false)
    }

    /// Restores one namespace into the empty directory `dir`, for `windlass namespace restore`.
    pub fn only(mut self, dir: &Path, name: &NamespaceName) -> Result<Vec<Restored>, RestoreError> {
        let Main { restored, catalog, added, store } = self.main(name.is_default().then_some(dir))?;
        store.close().map_err(failed)?;
        drop(store);
        let Some(record) = catalog.active().find(|record| record.name == *name && !name.is_default()) else {
            let missing = format!("there was no namespace {name} at that time; choose another with --at");
            return restored
                .and_then(|it| name.is_default().then_some(vec![it]).ok_or(RestoreError::NotFound(missing)));
        };
        let (store, mut restored) = self.one(record, Some(dir))?;
        restored.add_doubts(&catalog, &added);
        store.close().map_err(failed)?;
        Ok(vec![restored])
    }

    fn namespaces(
        &mut self,
        dir: Option<&Path>,
        may_have_tokens: bool,
    ) -> Result<Vec<Restored>, RestoreError> {
        let Main { restored: main, catalog, added, store } = self.main(dir)?;
        // A time before the first base is a wrong choice, and no damage.
        if matches!(main, Err(RestoreError::NotFound(_))) && !self.contents.bases_for(0, None).is_empty() {
            return main.map(|it| vec![it]);
        }
        let (mut begun, mut empty) = (Vec::new(), Vec::new());
        for record in catalog.active().filter(|record| !record.name.is_default()) {
            dir.map(namespaces::create_parent).transpose().map_err(failed)?;
            match self.import(record, dir.map(|dir| namespaces::directory(dir, record)).as_deref()) {
                Ok((store, replay)) => begun.push(((record, store), replay)),
                Err(error) if error.is_of_one_namespace() => {
                    let create = |dir| namespaces::create(&self.config(dir, Header::default()), record);
                    dir.map(create).transpose().map_err(failed)?;
                    empty.push(Restored::empty(record, &error));
                }
                Err(error) => return Err(error),
            }
        }
        let main = match main {
            Err(error) if !begun.is_empty() => Restored::empty(&NamespaceRecord::default(), &error),
            main => main?,
        };
        let (stores, replays): (Vec<_>, _) = begun.into_iter().unzip();
        let (is_incomplete, reached) = (main.problem.is_some(), main.reached);
        let mut restored = Vec::from_iter([main].into_iter().chain(empty));
        restored.extend(self.replay(&stores, replays, dir)?);
        // A token that `default` has lost may have protected the later data of another namespace.
        let lags = is_incomplete && restored.iter().any(|one| one.reached > reached);
        if lags && may_have_tokens && !catalog.requires_authentication() {
            let mut closed = catalog.clone();
            closed.apply(CatalogWrite::RequireAuthentication);
            write_catalog(&*store, &closed)?;
            restored[0].enabled_authentication = true;
        }
        stores
            .iter()
            .map(|(_, store)| store)
            .chain([&store])
            .try_for_each(|it| it.close())
            .map_err(failed)?;
        restored.iter_mut().for_each(|one| one.add_doubts(&catalog, &added));
        Ok(restored)
    }

    /// Restores `default`, or leaves it empty. If it is incomplete, its catalog is updated from the target.
    fn main(&mut self, dir: Option<&Path>) -> Result<Main, RestoreError> {
        let (store, restored) = match self.one(&NamespaceRecord::default(), dir) {
            Ok((store, restored)) => (store, Ok(restored)),
            Err(error) if error.is_of_one_namespace() => (self.create(dir, Header::default())?, Err(error)),
            Err(error) => return Err(error),
        };
        let mut catalog = read_catalog(&*store).map_err(|text| failed(ImportError::Store(text)))?;
        let mut added = Vec::new();
        if !restored.as_ref().is_ok_and(|it| it.problem.is_none()) {
            added = self.contents.complete_catalog(self.target, self.at, &mut catalog)?;
            write_catalog(&*store, &catalog)?;
        }
        Ok(Main { restored, catalog, added, store })
    }

    fn one(
        &mut self,
        record: &NamespaceRecord,
        dir: Option<&Path>,
    ) -> Result<(Box<dyn Store>, Restored), RestoreError> {
        let (store, replay) = self.import(record, dir)?;
        let stores = [(record, store)];
        let restored = self.replay(&stores, vec![replay], dir)?.remove(0);
        let [(_, store)] = stores;
        Ok((store, restored))
    }

    fn create(&self, dir: Option<&Path>, header: Header) -> Result<Box<dyn Store>, RestoreError> {
        Ok(match dir {
            Some(dir) => Box::new(SledStore::open(&self.config(dir, header)).map_err(failed)?),
            None => Box::new(MemoryStore::new()),
        })
    }

    fn config(&self, dir: &Path, header: Header) -> crate::StoreConfig {
        let epoch = leap_from(header.epoch.max(self.epoch).min(Epoch::MAX / 4), Nonce(rand::random()));
        import::store_config(dir, Header { epoch, ..header }).with_keys(self.keys)
    }

    /// Imports the best base that is not damaged.
    fn import(
        &mut self,
        record: &NamespaceRecord,
        dir: Option<&Path>,
    ) -> Result<(Box<dyn Store>, Replay), RestoreError> {
        let store = StoreId::from_be_bytes(record.id.0);
        let mut error = RestoreError::NotFound(match self.contents.bases_for(store, None).last() {
            Some(oldest) => {
                format!("the backup of namespace {} begins at {}", record.name, oldest.at.to_rfc3339())
            }
            None => format!("there is no complete backup of namespace {}", record.name),
        });
        for base in Vec::from_iter(self.contents.bases_for(store, self.at).into_iter().cloned()) {
            error = match self.import_base(&base, dir) {
                Ok(store) if namespaces::check_id(&*store, record).is_ok() => {
                    return Ok((store, Replay::after(&base)));
                }
                // The parts are intact, so the name of the base does not describe them.
                Ok(_) | Err(RestoreError::Import(ImportError::Archive(ArchiveError::Truncated(_)))) => {
                    TargetError::Damaged(format!("{BASES}/{}", base.name())).into()
                }
                Err(damage) if damage.is_of_one_namespace() => damage,
                Err(error) => return Err(error),
            };
            dir.map(import::clear).transpose().map_err(RestoreError::Import)?;
        }
        Err(error)
    }

    fn import_base(&mut self, base: &Base, dir: Option<&Path>) -> Result<Box<dyn Store>, RestoreError> {
        let target = self.target;
        let parts = base.part_names().flat_map(|name| target.get(PARTS, &[name]));
        let (mut reader, header) =
            ArchiveReader::open(Parts(parts, Bytes::new()), self.keys).map_err(failed)?;
        let store = self.create(dir, header)?;
        import::write(writer(&*store, dir), &mut reader, header, self.progress).map_err(failed)?;
        Ok(store)
    }

    fn replay(
        &mut self,
        stores: &[(&NamespaceRecord, Box<dyn Store>)],
        mut replays: Vec<Replay>,
        dir: Option<&Path>,
    ) -> Result<Vec<Restored>, RestoreError> {
        let mut writers = Vec::from_iter(stores.iter().map(|(_, store)| writer(&**store, dir)));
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
                lacks_settings: false,
                enabled_authentication: false,
            });
        }
        Ok(restored)
    }
}

fn write_catalog(store: &dyn Store, catalog: &Catalog) -> Result<(), RestoreError> {
    let writes = mirror_writes(store, catalog).map_err(|text| failed(ImportError::Store(text)))?;
    let mut writer = CopyWriter::new(store);
    writes.into_iter().try_for_each(|write| writer.write(write)).map_err(failed)?;
    writer.flush().map_err(failed)
}

fn writer<'a>(store: &'a dyn Store, dir: Option<&Path>) -> CopyWriter<'a> {
    if dir.is_some() { CopyWriter::new(store) } else { CopyWriter::for_check(store) }
}
