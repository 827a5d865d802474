//! Deletes the objects that no restore needs any more, and notices when needed ones are missing.

use std::collections::BTreeSet;

use super::{Position, Uploader};
use crate::backup::objects::{Base, LastBase, LogObject, Run};
use crate::backup::{ALL_NAMES, BASES, Contents, LOG, PARTS, RUNS, TargetError};
use crate::series::HOUR_MS;
use crate::time::Timestamp;

/// The number of bases that an existing namespace keeps whatever their age, in case one is damaged.
const KEPT_MIN: usize = 2;

/// Selects the bases of one store, newest first, that are needed to restore the last `keep_ms`.
fn needed(mut bases: Vec<&Base>, exists: bool, now: Timestamp, keep_ms: u64) -> Vec<&Base> {
    let (mut successor_at, mut kept) = (Timestamp(0), 0);
    bases.retain(|base| {
        // A time in the future is from a wrong clock, and would keep the base and its log for too long.
        let at = if base.at > now && kept > 0 { successor_at } else { base.at };
        let is_needed = exists && kept < KEPT_MIN || now.since_ms(at.max(successor_at)) <= keep_ms;
        (successor_at, kept) = (at, kept + 1);
        is_needed
    });
    bases
}

fn names_of<'a>(bases: impl IntoIterator<Item = &'a Base>) -> BTreeSet<String> {
    bases.into_iter().flat_map(|base| base.part_names().chain([base.name()])).collect()
}

impl Uploader {
    /// Checks the target and deletes old and incomplete objects, at a start, after each base and once an
    /// hour. Call it between calls of [`send_bases`](Self::send_bases).
    ///
    /// # Errors
    /// Returns the error of the target, or a missing object. New bases then follow.
    pub fn prune(&self) -> Result<(), TargetError> {
        let (now, mut state) = (self.host.now(), self.state());
        let is_due =
            state.base_error.is_some() || state.pruned_at.is_none_or(|at| now.0.abs_diff(at.0) >= HOUR_MS);
        let Some(position) = state.position.as_ref().or(state.inherited.as_ref()).filter(|_| is_due).cloned()
        else {
            return Ok(());
        };
        state.pruned_at = Some(now);
        let keep_ms = if state.may_delete { self.settings.keep_ms } else { u64::MAX };
        let waiting = Vec::from_iter(state.finished.iter().map(|(base, _)| base.clone()));
        let has_run = state.position.is_some();
        drop(state);
        // The names are listed before the run is checked, so that they include nothing of a newer run.
        let list = |folder| self.target.list(folder, ALL_NAMES);
        let (mut bases, mut parts, mut runs) = (list(BASES)?, list(PARTS)?, list(RUNS)?);
        let mut contents = Contents::read(&*self.target)?;
        if contents.newest_run() != position.run {
            return Ok(());
        }
        self.check_last_bases(&contents, &position).inspect_err(|error| {
            self.state().lacks_objects |= has_run && matches!(error, TargetError::Damaged(_));
        })?;
        let stores = BTreeSet::from_iter(contents.bases.iter().map(|base| base.store));
        let kept = Vec::from_iter(stores.into_iter().flat_map(|store| {
            let exists = position.tracks.contains_key(&store) || self.host.name_of(store).is_some();
            needed(contents.bases_for(store, None), exists, now, keep_ms)
        }));
        if !has_run && kept.len() == contents.bases.len() {
            return Ok(());
        }
        let in_use = || kept.iter().copied().chain(&waiting);
        let (used, complete) = (names_of(in_use()), names_of(&contents.bases));
        // Until this server has a run, incomplete bases may belong to one that is still writing them.
        let is_unused = |name: &String| !used.contains(name) && (has_run || complete.contains(name));
        // A rival's objects show that restores lack its changes, so they stay until a later base expires.
        let expired = contents.bases.iter().filter(|base| !kept.contains(base)).map(|base| base.from).max();
        let rivals = || contents.rivals.iter().filter(|rival| Some(rival.first) >= expired);
        let firsts = in_use().map(|base| base.from).chain(rivals().map(|rival| rival.first));
        let from = firsts.fold(position.next - 1, u64::min);
        let oldest_run = rivals().map(|rival| rival.id.as_str()).fold(contents.run_of(from), Ord::min);
        bases.retain(|name| is_unused(name) && *name < LogObject::name(position.next, ""));
        parts.retain(is_unused);
        runs.retain(|name| name.split(['_', '.']).next() < Some(oldest_run));
        let log = self.target.list(LOG, ALL_NAMES.start..&LogObject::name(from, ""))?;
        let deleted = self.delete([(BASES, bases), (PARTS, parts), (LOG, log), (RUNS, runs)], now);
        contents.bases.retain(|base| used.contains(&base.name()));
        self.note_periods(&contents).and(deleted)
    }

    fn delete(&self, folders: [(&str, Vec<String>); 4], now: Timestamp) -> Result<(), TargetError> {
        let deleted = folders.into_iter().try_for_each(|(folder, mut names)| {
            names.retain(|name| Run::is_named_in(name));
            self.target.delete(folder, &names)
        });
        let mut state = self.state();
        let since = state.delete_error.take().map_or(now, |(at, _)| at);
        state.delete_error = deleted.clone().err().map(|error| (since, error));
        deleted
    }

    fn note_periods(&self, contents: &Contents) -> Result<(), TargetError> {
        let periods = contents.restorable(&*self.target, &contents.omissions(&*self.target)?)?;
        let mut state = self.state();
        state.periods.clear();
        for period in periods {
            state.periods.entry(period.store).or_default().push(*period.times.start());
        }
        Ok(())
    }

    /// Checks that the last state of the open stores can be restored. An expiry rule of the bucket, or a
    /// person who needed space, may have deleted objects.
    fn check_last_bases(&self, contents: &Contents, position: &Position) -> Result<(), TargetError> {
        let mut last = Vec::new();
        for (store, track) in &position.tracks {
            if matches!(track.base, LastBase::Sent { .. }) && self.state().stores.contains_key(store) {
                let base =
                    contents.bases.iter().rfind(|it| it.store == *store && it.generation >= track.generation);
                last.push(base.ok_or_else(|| TargetError::Damaged(format!("{BASES}/*_{store:x}_*")))?);
            }
        }
        contents.check_names_of(&*self.target, &last, position.next - 1)
    }
}
