//! Computes what a target can restore. The restore, `store check` and the dashboard all use these rules.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use super::contents::intact;
use super::objects::{Base, LastBase, LogObject, Run};
use super::{ALL_NAMES, Contents, LOG, StoreId, Target, TargetError};
use crate::time::Timestamp;

/// The objects of a superseded run are taken to have ended after this many missing ones in a row.
const MISSING_MAX: u32 = 2;
/// The number of log objects in which the changes of a superseded run are looked for.
const COMPARED_OBJECTS_MAX: u64 = 256;
/// The size of the changes of one store that are looked for, in bytes.
const COMPARED_BYTES_MAX: usize = 16 << 20;

/// The times to which a namespace can be restored with all its changes, unless an object is damaged and
/// no [survey](Contents::survey) has found it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Period<'a> {
    /// The store. A namespace that was deleted and created again has another one.
    pub store: StoreId,
    /// The name of its namespace.
    pub namespace: &'a str,
    /// The first and the last time.
    pub times: RangeInclusive<Timestamp>,
}

/// Changes that are in the target, but that restores leave out.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Omission {
    /// The store.
    pub store: StoreId,
    /// What has happened, and what an operator can do.
    pub text: String,
    /// The time of the first such change. `None` if they are, or may be, abandoned on purpose.
    pub since: Option<Timestamp>,
    /// It affects the bases that begin at these log objects.
    bases: Range<u64>,
}

impl Omission {
    /// Returns whether it makes a restore of the last state incomplete.
    pub fn needs_repair(&self) -> bool {
        self.since.is_some() && self.bases.end == u64::MAX
    }

    pub(super) fn affects(&self, base: &Base, until: Timestamp) -> bool {
        self.store == base.store && self.bases.contains(&base.from) && self.since <= Some(until)
    }
}

impl Contents {
    /// Returns the changes that restores leave out. It reads about three objects for each run.
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn omissions(&self, target: &dyn Target) -> Result<Vec<Omission>, TargetError> {
        let (mut omissions, mut take_overs) = (Vec::new(), Vec::new());
        for run in self.runs.iter().rev() {
            let Some(first) = intact(LogObject::read(target, run.first, &run.id))? else {
                omissions.extend(self.unknown_origin(target, run)?);
                continue;
            };
            let Some(origin) = first.origin else { continue };
            take_overs.extend(origin.is_take_over.then_some(run));
            for (store, track) in first.tracks {
                let end = track.at.to_rfc3339();
                let what = match origin.restored_to.filter(|at| *at < track.at) {
                    Some(at) => format!("a rollback has abandoned the changes after {}", at.to_rfc3339()),
                    None if origin.is_take_over => "a take-over has abandoned the earlier state".to_owned(),
                    None => continue,
                };
                let text = format!("{what}; --at {end} restores the state before it");
                omissions.push(Omission { store, text, since: None, bases: run.first + 1..u64::MAX });
            }
        }
        let parents = self.runs.windows(2).map(|pair| (&pair[1], pair[0].first));
        for (run, first) in parents.chain(self.rivals.iter().map(|run| (run, run.first))) {
            let take_over = take_overs.iter().find(|it| it.id > run.id);
            for (store, since) in self.lost_changes(target, run, first)? {
                let (lost, kept) = (&run.id, self.newest_run());
                let mut text = format!(
                    "two servers have written to the target, and the changes of run {lost} from {} on are \
                     left out",
                    since.to_rfc3339()
                );
                if take_over.is_none() {
                    text +=
                        &format!("; restart the server with the right data with --backup-take-over {kept}");
                }
                let bases = 0..take_over.map_or(u64::MAX, |it| it.first + 1);
                omissions.push(Omission { store, text, since: Some(since), bases });
            }
        }
        Ok(omissions)
    }

    /// Returns the notes for a run that lacks its first object, which alone shows a rollback or take-over.
    fn unknown_origin(&self, target: &dyn Target, run: &Run) -> Result<Vec<Omission>, TargetError> {
        // If it has expired, so have the objects of earlier runs, unless their server has gone on writing.
        let end = LogObject::name(run.first + COMPARED_OBJECTS_MAX, "");
        let is_earlier = |name: &String| LogObject::parse_name(name).is_some_and(|(_, id)| *id < *run.id);
        if run.parent.is_empty() || !target.list(LOG, ALL_NAMES.start..&end)?.iter().any(is_earlier) {
            return Ok(Vec::new());
        }
        let text = format!(
            "the first log object of run {} is missing or damaged, so it is unknown whether changes of an \
             earlier run are left out, as after a rollback or take-over",
            run.id
        );
        let bases = run.first + 1..u64::MAX;
        let stores = self.bases.iter().filter(|base| bases.contains(&base.from)).map(|base| base.store);
        let note = |store| Omission { store, text: text.clone(), since: None, bases: bases.clone() };
        Ok(BTreeSet::from_iter(stores).into_iter().map(note).collect())
    }

    /// Reads what a superseded run has written from the number `first` on. Returns the stores whose changes
    /// are not in the log, each with the time of the first one.
    fn lost_changes(
        &self,
        target: &dyn Target,
        run: &Run,
        first: u64,
    ) -> Result<Vec<(StoreId, Timestamp)>, TargetError> {
        let (mut ignored, mut missing) = (BTreeMap::<StoreId, (Timestamp, Vec<u8>)>::new(), 0);
        // Of two first runs, neither has any data of the other, so the bases are lost too.
        let is_unrelated = run.parent.is_empty() && self.rivals.contains(run);
        // A rival's first object has no changes, unless the run is known only from later objects.
        for number in first.. {
            let object = intact(LogObject::read(target, number, &run.id))?;
            missing = if object.is_some() || number == run.first { 0 } else { missing + 1 };
            if missing == MISSING_MAX {
                break;
            }
            for (store, track) in object.iter().filter(|_| is_unrelated).flat_map(|it| &it.tracks) {
                if let LastBase::Sent { at, .. } = track.base {
                    ignored.entry(*store).or_insert((at, Vec::new()));
                }
            }
            for (slice, batches) in object.iter().flat_map(|it| it.slices.iter().zip(&it.batches)) {
                let (_, bytes) =
                    ignored.entry(slice.store).or_insert((slice.since.unwrap_or(slice.at), Vec::new()));
                bytes.extend(batches.iter().take(COMPARED_BYTES_MAX - bytes.len()));
            }
        }
        let mut lost = Vec::new();
        for (store, (since, bytes)) in ignored {
            if !self.repeats(target, first, store, &bytes)? || is_unrelated {
                lost.push((store, since));
            }
        }
        Ok(lost)
    }

    /// Returns whether the changes of a store from the log object `first` on begin with `bytes`. That is so
    /// after a restart, if the last request of the old process has arrived late.
    fn repeats(
        &self,
        target: &dyn Target,
        first: u64,
        store: StoreId,
        mut bytes: &[u8],
    ) -> Result<bool, TargetError> {
        for (_, object) in self.log(target, first..=self.end.min(first + COMPARED_OBJECTS_MAX)) {
            let object = intact(object)?.unwrap_or_default();
            for (_, batches) in
                object.slices.iter().zip(&object.batches).filter(|(slice, _)| slice.store == store)
            {
                match bytes.strip_prefix(&batches[..]) {
                    Some(rest @ [_, ..]) => bytes = rest,
                    _ => return Ok(batches.starts_with(bytes)),
                }
            }
        }
        Ok(false)
    }

    /// Returns the periods of all namespaces. Those of one store follow each other, with a gap between them.
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn restorable(
        &self,
        target: &dyn Target,
        omissions: &[Omission],
    ) -> Result<Vec<Period<'_>>, TargetError> {
        let (mut bases, mut periods) = (Vec::from_iter(&self.bases), Vec::new());
        bases.sort_by_key(|base| (base.store != 0, &base.namespace, base.generation));
        let continues = |a: &&Base, b: &&Base| {
            (a.store, a.generation) == (b.store, b.generation)
                && self.hole_after(a).is_none_or(|it| it >= b.from)
        };
        for generation in bases.chunk_by(continues) {
            let (first, last) = (generation[0], generation[generation.len() - 1]);
            let (store, namespace) = (first.store, first.namespace.as_str());
            let later = bases.iter().find(|base| base.store == store && base.generation > first.generation);
            let mut number = later.map_or(self.end, |base| base.generation - 1);
            let hole = self.hole_after(last).filter(|hole| *hole <= number);
            number = hole.map_or(number, |hole| hole - 1);
            let track = loop {
                match self.tracks_at(target, number)?.remove(&store) {
                    Some(track) if (first.generation + 1..=number).contains(&track.generation) => {
                        number = track.generation - 1;
                    }
                    track => break track,
                }
            };
            let lost =
                omissions.iter().filter(|it| it.affects(first, Timestamp::MAX)).filter_map(|it| it.since);
            // The changes just before the last base may be in the hole.
            let least = if hole.is_some() { first.at } else { last.at };
            let end = lost.fold(track.map_or(least, |track| track.at.max(least)), Timestamp::min);
            let mut start = first.at;
            let holes = self.untimed(target, first, track.and_then(|track| track.untimed))?;
            for hole in holes.into_iter().rev().chain([end..end]) {
                let times = start..=hole.start.min(end);
                periods.extend((!times.is_empty()).then_some(Period { store, namespace, times }));
                start = start.max(hole.end);
            }
        }
        Ok(periods)
    }

    /// Returns the times after a base in which changes have no time of their own, newest first. `last` is the
    /// last log object with such changes.
    fn untimed(
        &self,
        target: &dyn Target,
        base: &Base,
        mut last: Option<u64>,
    ) -> Result<Vec<Range<Timestamp>>, TargetError> {
        let mut holes = Vec::new();
        while let Some(number) = last.filter(|number| *number >= base.from) {
            let object = intact(LogObject::read(target, number, self.run_of(number)))?.unwrap_or_default();
            let own =
                object.slices.iter().rev().filter(|slice| slice.store == base.store && slice.lsn > base.lsn);
            holes.extend(own.filter_map(|slice| Some(slice.since?..slice.at)));
            let before = self.tracks_at(target, number.saturating_sub(1))?.remove(&base.store);
            last = before.and_then(|track| track.untimed).filter(|earlier| *earlier < number);
        }
        Ok(holes)
    }

    /// Returns the names and times of the [restorable](Self::restorable) periods.
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn periods(
        &self,
        target: &dyn Target,
    ) -> Result<Vec<(&str, RangeInclusive<Timestamp>)>, TargetError> {
        let periods = self.restorable(target, &self.omissions(target)?)?;
        Ok(periods.into_iter().map(|period| (period.namespace, period.times)).collect())
    }
}
