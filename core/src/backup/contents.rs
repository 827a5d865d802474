//! Reads a target: its runs and bases, and the changes after a base.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::objects::{Base, LogObject, Run, Tracks};
use super::survey::Hole;
use super::{ALL_NAMES, BASES, LOG, PARTS, StoreId, Target, TargetError, runs};
use crate::series::HOUR_MS;
use crate::store::Epoch;
use crate::time::Timestamp;

/// The number of log objects that are read at a time.
pub(super) const READS_MAX: u64 = 16;
/// The time within which a running server follows a base with the next one, in milliseconds.
const RECENT_MS: u64 = 25 * HOUR_MS;

/// Returns `None` for an object that is missing or damaged.
pub(super) fn intact<T>(read: Result<T, TargetError>) -> Result<Option<T>, TargetError> {
    match read {
        Err(TargetError::Damaged(_)) => Ok(None),
        read => read.map(Some),
    }
}

/// The runs and bases of a target. The objects of runs that were superseded are left out.
#[derive(Debug, Default)]
pub struct Contents {
    /// The newest run, and then its ancestors.
    pub(super) runs: Vec<Run>,
    /// The runs that no other continues, except the newest.
    pub(super) rivals: Vec<Run>,
    /// The number of the last log object, or 0.
    pub(super) end: u64,
    /// In the order of the log.
    pub(super) bases: Vec<Base>,
    /// Known only after a [survey](Self::survey).
    pub(super) holes: Vec<Hole>,
}

/// The progress of one store through the log.
#[derive(Debug)]
pub struct Replay {
    base: Base,
    is_done: bool,
    /// The first of the damaged log objects since the last intact one.
    hole: Option<(u64, TargetError)>,
    /// The store has all changes that were confirmed before this time.
    pub reached: Timestamp,
    /// Why later changes are missing.
    pub problem: Option<String>,
    /// Describes the changes that are missing on purpose, after a rollback or take-over.
    pub abandoned: Vec<String>,
}

impl Replay {
    /// Begins after a base.
    pub fn after(base: &Base) -> Replay {
        Replay {
            base: base.clone(),
            is_done: false,
            hole: None,
            reached: base.at,
            problem: None,
            abandoned: Vec::new(),
        }
    }

    fn fail(&mut self, problem: String) {
        (self.is_done, self.problem) = (true, Some(problem));
    }

    fn end_at_hole(&mut self, until: Timestamp) {
        match self.hole.take() {
            Some(_) if self.reached >= until => self.is_done = true,
            Some((_, error)) => self.fail(error.to_string()),
            None => {}
        }
    }

    fn take<E>(
        &mut self,
        object: &LogObject,
        until: Timestamp,
        mut apply: impl FnMut(u32, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.hole.take_if(|(first, _)| object.has_all_changes_from(*first, self.base.store));
        if self.hole.is_some() {
            self.end_at_hole(until);
            return Ok(());
        }
        // A slice may begin before the base, and then writes values that are older than those of the base.
        // This is harmless, because the slice ends after the base and so writes the newer values too.
        let slices = object.slices.iter().zip(&object.batches);
        for (slice, batches) in
            slices.filter(|(slice, _)| slice.store == self.base.store && slice.lsn > self.base.lsn)
        {
            if slice.at > until {
                self.is_done = true;
                if let Some(since) = slice.since.filter(|since| *since < until) {
                    let [since, at] = [since, slice.at].map(|time| time.to_rfc3339());
                    self.fail(format!(
                        "the changes between {since} and {at} have no times, as after a crash or an outage of \
                         the target; --at {at} includes all of them"
                    ));
                }
                return Ok(());
            }
            apply(slice.batches, batches)?;
            if object.tracks.get(&slice.store).is_some_and(|track| track.at >= slice.at) {
                self.reached = slice.at;
            }
        }
        match object.tracks.get(&self.base.store).filter(|track| track.generation == self.base.generation) {
            Some(track) => {
                (self.reached, self.is_done) = (self.reached.max(track.at.min(until)), track.at > until);
            }
            None if self.reached >= until => self.is_done = true,
            None => self.fail("the backup has a gap".to_owned()),
        }
        Ok(())
    }
}

impl Contents {
    /// Lists a target.
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn read(target: &dyn Target) -> Result<Contents, TargetError> {
        let mut contents = Contents::read_runs(target)?;
        let bases =
            Vec::from_iter(target.list(BASES, ALL_NAMES)?.iter().filter_map(|name| Base::parse(name)));
        if !contents.find_end(target, &bases)? {
            (contents.runs, contents.rivals) = runs::lineage(runs::recovered(target, &bases)?);
            contents.find_end(target, &bases)?;
        }
        Ok(contents)
    }

    /// Sets the end of the log and the valid bases. Returns `false` if runs seem to be missing.
    fn find_end(&mut self, target: &dyn Target, bases: &[Base]) -> Result<bool, TargetError> {
        let (Some(newest), Some(oldest)) = (self.runs.first(), self.runs.last()) else { return Ok(false) };
        let mut valid = Vec::from_iter(bases.iter().filter(|it| self.run_of(it.logged) == it.run).cloned());
        let from = valid.last().map_or(0, |base| base.logged).max(newest.first);
        let names = target.list(LOG, &LogObject::name(from - 1, "")..ALL_NAMES.end)?;
        let objects = || names.iter().filter_map(|name| LogObject::parse_name(name));
        // A base is stored before its log object. If the object before that is missing too, both were lost.
        let end = objects().rfind(|(_, run)| *run == newest.id).map_or(from, |(number, _)| number);
        let has_all_runs = objects().all(|(_, run)| *run <= *newest.id)
            && bases.iter().all(|base| base.from > oldest.first && base.run <= newest.id);
        valid.retain(|base| base.logged <= end);
        (self.end, self.bases) = (end, valid);
        Ok(has_all_runs)
    }

    /// Returns the newest run that has an object in [`RUNS`](super::RUNS), with a single request. Only
    /// [`newest_run`](Self::newest_run) is known afterwards.
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn read_runs(target: &dyn Target) -> Result<Contents, TargetError> {
        let (runs, rivals) = runs::lineage(runs::registered(target)?);
        Ok(Contents { runs, rivals, ..Contents::default() })
    }

    /// Returns the newest run, or `None` if the target has no object of a backup at all.
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn any_run(target: &dyn Target) -> Result<Option<String>, TargetError> {
        if let Some(newest) = Contents::read(target)?.runs.into_iter().next() {
            return Ok(Some(newest.id));
        }
        let parts = target.list(PARTS, ALL_NAMES)?;
        let mut runs = parts.iter().filter_map(|name| name.split('_').next());
        Ok(runs.rfind(|id| Run::is_named_in(id)).map(str::to_owned))
    }

    /// Returns the id of the newest run, or an empty string if the target has no backup.
    pub fn newest_run(&self) -> &str {
        self.runs.first().map_or("", |run| &run.id)
    }

    /// Returns the run whose log object with this number counts.
    pub(super) fn run_of(&self, number: u64) -> &str {
        self.runs.get(self.runs.partition_point(|run| run.first > number)).map_or("", |run| &run.id)
    }

    pub(super) fn log<'a>(
        &'a self,
        target: &'a dyn Target,
        numbers: RangeInclusive<u64>,
    ) -> impl Iterator<Item = (u64, Result<LogObject, TargetError>)> + 'a {
        let last = *numbers.end();
        numbers.step_by(READS_MAX as usize).flat_map(move |first| {
            let numbers = first..=last.min(first + READS_MAX - 1);
            let names =
                Vec::from_iter(numbers.clone().map(|number| LogObject::name(number, self.run_of(number))));
            numbers.zip(target.get(LOG, &names).into_iter().zip(names).map(|(bytes, name)| {
                LogObject::decode(bytes?).ok_or_else(|| TargetError::Damaged(format!("{LOG}/{name}")))
            }))
        })
    }

    /// Returns the tracks after a log object, or none if it is missing or damaged.
    pub(super) fn tracks_at(&self, target: &dyn Target, number: u64) -> Result<Tracks, TargetError> {
        let object = self.log(target, number.max(1)..=number).next().map(|(_, object)| intact(object));
        Ok(object.transpose()?.flatten().unwrap_or_default().tracks)
    }

    /// Returns the highest epoch at the end of the log.
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn last_epoch(&self, target: &dyn Target) -> Result<Epoch, TargetError> {
        Ok(self.tracks_at(target, self.end)?.values().map(|track| track.mark.epoch).max().unwrap_or(0))
    }

    /// Returns the bases from which a store can be restored to a time, or to its last state, best first.
    pub fn bases_for(&self, store: StoreId, at: Option<Timestamp>) -> Vec<&Base> {
        let mut bases = Vec::from_iter(self.bases.iter().rev().filter(|base| base.store == store));
        if let Some(at) = at {
            bases.retain(|base| base.at <= at);
            // Among recent bases the order of the log decides, because a clock may have been ahead.
            bases.sort_by_key(|base| at.since_ms(base.at).max(RECENT_MS));
        }
        bases
    }

    /// Reads the log once for several stores, up to the time `at` or to its end. `apply` gets the index of a
    /// replay, a number of batches and their bytes. Damage ends only the replays that need the object.
    ///
    /// # Errors
    /// Returns any other error of the target, or that of `apply`.
    pub fn replay<E: From<TargetError>>(
        &self,
        target: &dyn Target,
        replays: &mut [Replay],
        at: Option<Timestamp>,
        mut apply: impl FnMut(usize, u32, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (until, last) = (at.unwrap_or(Timestamp::MAX), self.tracks_at(target, self.end)?);
        // A store without changes may have a much older base than the others, and needs no log.
        for replay in replays.iter_mut() {
            let base = &replay.base;
            // A take-over clears the marks.
            let track = last.get(&base.store).filter(|track| track.mark.salt != 0);
            if let Some(track) =
                track.filter(|it| it.generation == base.generation && it.mark.lsn == base.lsn)
            {
                (replay.reached, replay.is_done) = (replay.reached.max(track.at.min(until)), true);
            }
        }
        let from = replays.iter().filter(|replay| !replay.is_done).map(|replay| replay.base.from).min();
        for (number, object) in self.log(target, from.unwrap_or(self.end + 1)..=self.end) {
            let open = replays.iter_mut().enumerate().filter(|(_, it)| !it.is_done && number >= it.base.from);
            for (index, replay) in open {
                match &object {
                    Ok(object) => replay.take(object, until, |count, bytes| apply(index, count, bytes))?,
                    Err(error @ TargetError::Damaged(_)) => {
                        _ = replay.hole.get_or_insert((number, error.clone()));
                    }
                    Err(error) => return Err(error.clone().into()),
                }
            }
            if replays.iter().all(|replay| replay.is_done) {
                break;
            }
        }
        replays.iter_mut().for_each(|replay| replay.end_at_hole(until));
        for omission in self.omissions(target)? {
            for replay in replays.iter_mut().filter(|replay| omission.affects(&replay.base, until)) {
                match omission.since {
                    None => replay.abandoned.push(omission.text.clone()),
                    Some(since) if since <= replay.reached || replay.problem.is_none() => {
                        (replay.reached, replay.problem) =
                            (replay.reached.min(since), Some(omission.text.clone()));
                    }
                    Some(_) => {}
                }
            }
        }
        Ok(())
    }

    /// Checks by their names that no object is missing which the bases need up to the log object `end`.
    pub(super) fn check_names_of(
        &self,
        target: &dyn Target,
        bases: &[&Base],
        end: u64,
    ) -> Result<(), TargetError> {
        let check = |folder, start: &str, mut needed: &mut dyn Iterator<Item = String>| {
            let present = BTreeSet::from_iter(target.list(folder, start..ALL_NAMES.end)?);
            let missing = (&mut needed).find(|name| !present.contains(name));
            missing.map_or(Ok(()), |name| Err(TargetError::Damaged(format!("{folder}/{name}"))))
        };
        let Some(from) = bases.iter().map(|base| base.from).min() else { return Ok(()) };
        check(PARTS, ALL_NAMES.start, &mut bases.iter().flat_map(|base| base.part_names()))?;
        let mut log = (from..=end).map(|number| LogObject::name(number, self.run_of(number)));
        check(LOG, &LogObject::name(from, ""), &mut log)
    }
}
