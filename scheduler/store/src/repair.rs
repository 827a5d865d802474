//! Writes a new data directory from the intact records of a damaged one, which is only read. The rules that
//! make these records consistent are in [`windlass_core::repair`].

use std::collections::BTreeSet;
use std::path::Path;

use windlass_core::catalog::{Catalog, CatalogWrite, mirror_writes, read_catalog};
use windlass_core::cluster::Nonce;
use windlass_core::namespace::{NamespaceId, NamespaceName, NamespaceRecord, NamespaceState};
use windlass_core::repair::{Effects, Loss, check_queues, reconcile};
use windlass_core::requests::NamespaceChange;
use windlass_core::store::keys::region;
use windlass_core::store::{CommitError, ReadError, Store, Write, features};
use windlass_core::time::Timestamp;

use crate::cipher::Keys;
use crate::copy::CopyWriter;
use crate::lsm::{INCOMPLETE_COPY, INCOMPLETE_COPY_REFUSAL};
use crate::sled::salvage::Salvage;
use crate::support::epoch::{epoch_after, leap_from};
use crate::{OpenError, SledStore, StoreConfig, examine, is_in, namespaces};

/// Why no repaired store was written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RepairError {
    /// One of the two stores cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The new store cannot be written.
    #[error("the new store cannot be written: {0}")]
    Commit(#[from] CommitError),
    /// A record with a valid checksum cannot be used.
    #[error("the repair has failed: {0}; restore a backup, and please report this")]
    Read(#[from] ReadError),
    /// Any other reason.
    #[error("{0}")]
    Failed(String),
}

/// The result of the repair of one namespace.
#[derive(Debug, Clone, serde::Serialize)]
#[non_exhaustive]
pub struct Repaired {
    /// The namespace.
    pub name: NamespaceName,
    /// The number of intact records.
    pub records: u64,
    /// The data that could not be read.
    pub lost: Loss,
    /// The effects of the loss.
    #[serde(flatten)]
    pub effects: Effects,
}

/// Repairs the data directory `from` into the empty directory `to`. With `only`, `to` becomes the store of
/// that namespace alone. If the store `may_have_tokens` and all of them may be lost, authentication is turned
/// on, so that damage never opens a server to everybody.
///
/// # Errors
/// Returns [`RepairError`]. The content of `to` must then be discarded.
pub fn repair(
    (from, to): (&Path, &Path),
    keys: &Keys,
    only: Option<&NamespaceName>,
    may_have_tokens: bool,
    now: Timestamp,
) -> Result<Vec<Repaired>, RepairError> {
    if let Some(name) = only.filter(|name| !name.is_default()) {
        return Ok(vec![repair_one(from, to, keys, name, now)?]);
    }
    let (store, mut default) = rebuild(from, to, keys, NamespaceName::default(), now)?;
    let mut catalog = read_catalog(&store).map_err(RepairError::Failed)?;
    let is_incomplete = default.lost.may_include(&[region::NAMESPACES]);
    let mut reports = match only {
        None => repair_others(from, to, keys, &mut catalog, is_incomplete, now)?,
        Some(_) => Vec::new(),
    };
    let mut is_closed = catalog.requires_authentication();
    store.scan_keys(&[region::TOKEN], &[region::TOKEN + 1], &mut |_| {
        is_closed = true;
        false
    })?;
    if (is_incomplete || default.lost.may_include(&[region::TOKEN])) && may_have_tokens && !is_closed {
        catalog.apply(CatalogWrite::RequireAuthentication);
        let note = "access tokens may be lost, so authentication is now on: start the server with an admin \
                    token, or repeat the repair with --no-tokens if the store had none";
        default.effects.notes.push(note.to_owned());
    } else if is_closed && catalog.has_several() {
        catalog.apply(CatalogWrite::RequireAuthentication);
    }
    commit(&store, mirror_writes(&store, &catalog).map_err(RepairError::Failed)?)?;
    finish(store, to, keys)?;
    reports.insert(0, default);
    Ok(reports)
}

/// Returns the name in a namespace's folder, and an id that begins as the folder says.
fn identity(folder: &Path) -> Option<(NamespaceName, NamespaceId)> {
    let (name, suffix) = folder.file_name()?.to_str()?.rsplit_once('-').filter(|(_, it)| it.len() == 16)?;
    Some((name.parse().ok()?, NamespaceId((u128::from_str_radix(suffix, 16).ok()? << 64).to_be_bytes())))
}

fn repair_one(
    from: &Path,
    to: &Path,
    keys: &Keys,
    name: &NamespaceName,
    now: Timestamp,
) -> Result<Repaired, RepairError> {
    let refusal = |why| RepairError::Failed(format!("namespace {name} {why}; repeat without --namespace"));
    let mut folders = namespaces::directories(from)?;
    folders.retain(|folder| identity(folder).is_some_and(|(found, _)| found == *name));
    let [folder] = &folders[..] else { return Err(refusal("has no folder in `namespaces`, or several")) };
    let (store, report) = rebuild(folder, to, keys, name.clone(), now)?;
    namespaces::stored_id(&store)?.ok_or_else(|| refusal("has lost its id, which only the catalog has"))?;
    finish(store, to, keys).map(|()| report)
}

/// Repairs the namespaces other than `default`. If the catalog `is_incomplete`, adds those that it lacks.
fn repair_others(
    from: &Path,
    to: &Path,
    keys: &Keys,
    catalog: &mut Catalog,
    is_incomplete: bool,
    now: Timestamp,
) -> Result<Vec<Repaired>, RepairError> {
    let listed = catalog.active().filter(|record| !record.name.is_default());
    let mut folders: BTreeSet<_> = listed.map(|record| namespaces::directory(from, record)).collect();
    for folder in namespaces::directories(from)? {
        folders.extend(is_in(&folder)?.then_some(folder));
    }
    let mut reports = Vec::new();
    for folder in folders {
        let Some((name, id)) = identity(&folder) else { continue };
        let known = catalog.namespaces().filter(|record| namespaces::directory(from, record) == folder);
        let known = known.min_by_key(|record| record.state).cloned();
        let target = to.join(namespaces::relative_directory(name.as_str(), &id.0));
        namespaces::create_parent(to)?;
        let (store, mut report) = rebuild(&folder, &target, keys, name.clone(), now)?;
        let id = namespaces::stored_id(&store)?.and_then(|it| it[..].try_into().ok()).map_or(id, NamespaceId);
        if known.is_none() && is_incomplete {
            report.effects.notes.push(match catalog.create(&name, id, &NamespaceChange::default()) {
                Ok(record) => {
                    catalog.apply(CatalogWrite::Namespace(record.in_state(NamespaceState::Active)));
                    "the namespace was added to the catalog again, without its quotas".to_owned()
                }
                Err(error) => {
                    format!("{} was repaired, but is not in the catalog: {error}", folder.display())
                }
            });
        }
        namespaces::adopt(&store, &known.unwrap_or_else(|| NamespaceRecord::new(0, name, id)))?;
        finish(store, &target, keys)?;
        reports.push(report);
    }
    Ok(reports)
}

/// Writes the intact records of one store into a new one, and reconciles them.
fn rebuild(
    from: &Path,
    to: &Path,
    keys: &Keys,
    name: NamespaceName,
    now: Timestamp,
) -> Result<(SledStore, Repaired), RepairError> {
    let salvage = Salvage::open(from, keys)?;
    let store = SledStore::open(&StoreConfig {
        // The last epochs may be among the lost records, and their lease tokens must not become valid again.
        epoch_min: epoch_after(leap_from(salvage.epoch, Nonce(rand::random()))),
        // As in a backup, small segments and no reserve, because both stores must fit on the disk.
        segment_bytes: Some(4 << 20),
        low_water_bytes: Some(0),
        ..StoreConfig::sled(to).with_keys(keys)
    })?;
    let (mut writer, mut records) = (CopyWriter::new(&store), 0);
    let lost = salvage.read(|key, value| {
        features::ensure_known(&key).map_err(|why| RepairError::Failed(format!("the store {why}")))?;
        if key == INCOMPLETE_COPY {
            return Err(RepairError::Failed(INCOMPLETE_COPY_REFUSAL.to_owned()));
        }
        records += 1;
        Ok(writer.put(key, value)?)
    })?;
    writer.flush()?;
    let (writes, effects) = reconcile(&store, &lost, now)?;
    commit(&store, writes)?;
    check_queues(&store, now)?;
    Ok((store, Repaired { name, records, lost, effects }))
}

fn commit(store: &dyn Store, writes: Vec<Write>) -> Result<(), CommitError> {
    let mut writer = CopyWriter::new(store);
    writes.into_iter().try_for_each(|write| writer.write(write))?;
    writer.flush()
}

/// Closes a new store, and runs the checks of `windlass doctor` on it.
fn finish(store: SledStore, dir: &Path, keys: &Keys) -> Result<(), RepairError> {
    store.close()?;
    drop(store);
    match examine(dir, keys)?.damage.first() {
        Some(damage) => {
            Err(RepairError::Failed(format!("the new store is damaged: {damage}; use another disk")))
        }
        None => Ok(()),
    }
}
