//! Finds the missing and damaged objects of a target, and the namespaces that a restore must still include.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::contents::{READS_MAX, intact};
use super::objects::{LogObject, Tracks};
use super::{ALL_NAMES, Base, Contents, LOG, PARTS, Target, TargetError};
use crate::catalog::{Catalog, CatalogWrite};
use crate::namespace::{DEFAULT_SHARD, NamespaceId, NamespaceName, NamespaceRecord, NamespaceState};
use crate::time::Timestamp;

/// Consecutive log objects that are missing or damaged.
#[derive(Debug)]
pub(super) struct Hole {
    numbers: Range<u64>,
    /// The object after them, without its batches.
    next: LogObject,
}

/// The state of the objects that a restore to any time may need.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Survey {
    /// Their number.
    pub objects: u64,
    /// The paths of those that are missing or damaged.
    pub damaged: Vec<String>,
    /// Whether the log follows a store that has no base in its current generation.
    pub lacks_base: bool,
}

impl Survey {
    fn count(&mut self, folder: &str, name: &str, is_intact: bool) -> bool {
        self.objects += 1;
        self.damaged.extend((!is_intact).then(|| format!("{folder}/{name}")));
        is_intact
    }
}

impl Contents {
    /// Looks for missing objects, and with `reads_all` for damaged ones. Afterwards, the
    /// [periods](Self::restorable) leave out the times that need them.
    ///
    /// # Errors
    /// Returns any other error of the target.
    pub fn survey(&mut self, target: &dyn Target, reads_all: bool) -> Result<Survey, TargetError> {
        let (mut survey, mut bases) = (Survey::default(), Vec::new());
        let from = self.bases.iter().map(|base| base.from).min().unwrap_or(self.end + 1);
        let parts = BTreeSet::from_iter(target.list(PARTS, ALL_NAMES)?);
        for base in &self.bases {
            let mut is_complete = true;
            for name in base.part_names() {
                let read = || intact(target.get(PARTS, std::slice::from_ref(&name)).remove(0));
                is_complete &=
                    survey.count(PARTS, &name, parts.contains(&name) && (!reads_all || read()?.is_some()));
                if !is_complete {
                    break;
                }
            }
            bases.extend(is_complete.then(|| base.clone()));
        }
        let log = BTreeSet::from_iter(target.list(LOG, &LogObject::name(from, "")..ALL_NAMES.end)?);
        // The last object is always read, because the periods take their ends from it.
        let mut read = self.log(target, if reads_all { from } else { from.max(self.end) }..=self.end);
        let mut holes = Vec::<Hole>::new();
        for number in from..=self.end {
            let name = LogObject::name(number, self.run_of(number));
            let is_intact = match (reads_all || number == self.end).then(|| read.next()).flatten() {
                Some((_, object)) => intact(object)?.is_some(),
                None => log.contains(&name),
            };
            match (
                survey.count(LOG, &name, is_intact),
                holes.last_mut().filter(|it| it.numbers.end == number),
            ) {
                (false, Some(hole)) => hole.numbers.end += 1,
                (false, None) => holes.push(Hole { numbers: number..number + 1, next: LogObject::default() }),
                (true, Some(hole)) => {
                    let next = intact(LogObject::read(target, number, self.run_of(number)))?;
                    hole.next = LogObject { batches: Vec::new(), ..next.unwrap_or_default() };
                }
                (true, None) => {}
            }
        }
        drop(read);
        survey.lacks_base = self.last_tracks(target)?.1.iter().any(|(store, track)| {
            let is_current = |base: &Base| (base.store, base.generation) == (*store, track.generation);
            track.deleted_at.is_none() && !bases.iter().any(is_current)
        });
        (self.bases, self.holes) = (bases, holes);
        Ok(survey)
    }

    /// Returns the log object at which a replay after `base` ends, if the survey has found one.
    pub(super) fn hole_after(&self, base: &Base) -> Option<u64> {
        self.holes.iter().find_map(|hole| {
            let first = hole.numbers.start.max(base.from);
            (first < hole.numbers.end && !hole.next.has_all_changes_from(first, base.store)).then_some(first)
        })
    }

    /// Returns the number and the tracks of the last intact log object, if that is near the end.
    fn last_tracks(&self, target: &dyn Target) -> Result<(u64, Tracks), TargetError> {
        for number in (1..=self.end).rev().take(READS_MAX as usize) {
            if let Some(object) = intact(LogObject::read(target, number, self.run_of(number)))? {
                return Ok((number, object.tracks));
            }
        }
        Ok(Default::default())
    }

    /// Updates a catalog that is lost or ends early, to the namespaces that the target shows at the time `at`
    /// or at its end. Returns the names that it has added, whose settings are unknown.
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn complete_catalog(
        &self,
        target: &dyn Target,
        at: Option<Timestamp>,
        catalog: &mut Catalog,
    ) -> Result<Vec<NamespaceName>, TargetError> {
        let (until, (last, tracks)) = (at.unwrap_or(Timestamp::MAX), self.last_tracks(target)?);
        let is_deleted = |store| tracks.get(&store).map(|it| it.deleted_at.is_some_and(|at| at <= until));
        // The tracks drop a store some days after its deletion. Of two with one name, the later counts.
        let existing = self.bases.iter().filter(|base| {
            base.store != 0 && base.at <= until && !is_deleted(base.store).unwrap_or(base.logged <= last)
        });
        let ids: BTreeMap<NamespaceName, NamespaceId> = existing
            .filter_map(|base| Some((base.namespace.parse().ok()?, NamespaceId(base.store.to_be_bytes()))))
            .filter(|(_, id)| catalog.with_id(*id).is_none_or(|it| it.state != NamespaceState::Deleted))
            .collect();
        let is_outdated = |record: &&NamespaceRecord| match ids.get(&record.name) {
            Some(id) => *id != record.id,
            None => !record.name.is_default() && is_deleted(u128::from_be_bytes(record.id.0)) == Some(true),
        };
        for record in Vec::from_iter(catalog.namespaces().filter(is_outdated).cloned()) {
            catalog.apply(CatalogWrite::Namespace(record.in_state(NamespaceState::Deleted)));
        }
        let mut added = Vec::new();
        for (name, id) in ids {
            let record = match (catalog.named(&name), catalog.shard_after(DEFAULT_SHARD)) {
                (Some(known), _) => known.clone(),
                (None, Ok(shard)) => {
                    added.push(name.clone());
                    NamespaceRecord::new(shard, name, id)
                }
                (None, Err(error)) => return Err(TargetError::Failed(error.message)),
            };
            catalog.apply(CatalogWrite::Namespace(record.in_state(NamespaceState::Active)));
        }
        Ok(added)
    }
}
