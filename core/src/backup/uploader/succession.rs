//! Begins a run, and ends it when another server has continued the target.
//!
//! An idle server writes nothing, so the target does not show whether it still runs. A server that needs to
//! know stores a *question* for the newest run, which its owner answers with a log object.

use std::sync::Arc;

use bytes::Bytes;

use super::{Position, Uploader};
use crate::backup::claim::foreign;
use crate::backup::contents::intact;
use crate::backup::objects::{LogObject, Run, Tracks};
use crate::backup::{Claim, Contents, Gap, LOG, Mark, RUNS, TargetError};
use crate::time::Timestamp;

/// How long a restored copy waits for an answer of the original, in milliseconds.
const ANSWER_MS: u64 = 5_000;
/// How long the original waits for an answer of a copy, in milliseconds. The copy may only be restarting.
const GONE_MS: u64 = 30_000;

/// A question that this server has stored, with the end of the log at that time.
pub(super) struct Question {
    run: String,
    end: u64,
    at: Timestamp,
}

impl Uploader {
    /// Ends the run if it is no longer the newest. Call it regularly, between calls of
    /// [`send_log`](Self::send_log).
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn check_run(&self) -> Result<(), TargetError> {
        let (now, contents, mut state) = (self.host.now(), Contents::read_runs(&*self.target)?, self.state());
        let lags = Vec::from_iter(state.stores.keys().map(|store| state.lacks_since(*store)));
        let Some(ended) = state.position.take_if(|position| position.run != contents.newest_run()) else {
            state.owned.1 = now;
            return Ok(());
        };
        // Restores ignore the uploads since the newer run has begun, or all if it does not continue this one.
        let is_continued = contents.runs.iter().any(|run| run.id == ended.run);
        let ignored_since = if is_continued { state.owned.1 } else { state.owned.0 };
        for (followed, since) in state.stores.values_mut().zip(lags) {
            followed.behind = Some((since.into_iter().fold(ignored_since, Ord::min), followed.seen.1.lsn));
        }
        (state.ended_run, state.in_flight) = (Some(ended.run), None);
        state.periods.clear();
        Ok(())
    }

    /// Returns whether another server has asked if this one still runs. The next call of
    /// [`send_log`](Self::send_log) then answers. Call it about every two seconds, between those calls.
    ///
    /// # Errors
    /// Returns the error of the target.
    pub fn is_asked(&self) -> Result<bool, TargetError> {
        let names = Vec::from_iter(self.state().position.as_ref().map(|it| Run::question_for(&it.run)));
        if self.target.get(RUNS, &names).pop().map(intact).transpose()?.flatten().is_none() {
            return Ok(false);
        }
        self.check_run()?;
        self.state().owes_answer = true;
        self.target.delete(RUNS, &names).map(|()| true)
    }

    /// Returns `None` while the original of a restored copy has time to answer.
    pub(super) fn begin_run(&self) -> Result<Option<Position>, TargetError> {
        let (now, contents, mut claim) = (self.host.now(), Contents::read(&*self.target)?, self.host.claim());
        let (newest, mut tracks) = (contents.newest_run(), contents.tracks_at(&*self.target, contents.end)?);
        let newer = self
            .is_rolled_back(&tracks)
            .then_some(("the target has changes that this data directory lacks", newest));
        let objection = claim.objection(&self.settings.target, &contents).or(newer);
        let is_told = self.settings.take_over.as_deref() == Some(objection.map_or(newest, |(_, run)| run));
        let origin = claim.origin(newest, is_told || objection.is_some());
        self.state().inherited = None;
        match objection {
            _ if is_told => {}
            Some(_) if self.has_lost_to_copy(&contents)? && self.is_silent(&contents, now, GONE_MS)? => {}
            Some((why, run)) => return Err(foreign(why, run)),
            None if claim.is_copy_of(newest) && !self.is_silent(&contents, now, ANSWER_MS)? => {
                return Ok(None);
            }
            None => {}
        }
        if origin.is_take_over {
            // The journal of a clone can look the same and yet differ, so every store begins a generation.
            for track in tracks.values_mut() {
                track.mark = Mark { epoch: track.mark.epoch, ..Mark::default() };
            }
        }
        let inherited = Position { run: newest.to_owned(), next: contents.end + 1, tracks: tracks.clone() };
        self.state().inherited = Some(inherited);
        let (run, tells_parent) = (claim.next_run(&contents, self.host.random()), origin.is_take_over);
        self.host.save_claim(&claim)?;
        self.target.prepare()?;
        // The first log object comes before the run, so that no later run can see the run without its tracks.
        let first = LogObject { tracks, origin: Some(origin), ..LogObject::default() };
        self.target.put(LOG, &LogObject::name(run.first, &run.id), first.encode())?;
        self.target.put(RUNS, &run.name(), Bytes::new())?;
        self.notify_others(&run, tells_parent)?;
        self.host.save_claim(&Claim::of_run(&self.settings.target, &run.id))?;
        let (position, mut state) =
            (Position { run: run.id, next: run.first + 1, tracks: first.tracks }, self.state());
        (state.position, state.inherited, state.pruned_at) = (Some(position.clone()), None, None);
        state.owned = (now, now);
        Ok(Some(position))
    }

    /// Makes the servers that a new run supersedes check their runs at once, by a question. Of two servers
    /// that begin together, at least one sees the other here, because each has stored its run before.
    fn notify_others(&self, run: &Run, tells_parent: bool) -> Result<(), TargetError> {
        let registered = Contents::read_runs(&*self.target)?;
        if registered.newest_run() > run.id.as_str() {
            return Err(foreign(
                "the target was last written from another data directory",
                registered.newest_run(),
            ));
        }
        let parent = Some(&run.parent).filter(|parent| tells_parent && !parent.is_empty());
        let mut others = registered.rivals.iter().map(|rival| &rival.id).chain(parent);
        others.try_for_each(|id| self.target.put(RUNS, &Run::question_for(id), Bytes::new()))
    }

    fn is_rolled_back(&self, tracks: &Tracks) -> bool {
        let sources =
            Vec::from_iter(self.state().stores.iter().map(|(store, it)| (*store, Arc::clone(&it.source))));
        sources.iter().any(|(store, source)| {
            let sent =
                tracks.get(store).map(|track| track.mark).filter(|mark| mark.salt == source.end().salt);
            sent.is_some_and(|mark| source.read(mark, mark.lsn, 0).err() == Some(Gap::Diverged))
        })
    }

    /// Returns whether a restored copy has ended the run of this process. After a restart that is not known,
    /// because the copy may have replaced a server that was down.
    fn has_lost_to_copy(&self, contents: &Contents) -> Result<bool, TargetError> {
        let ended = self.state().ended_run.clone();
        let Some(heir) = contents.runs.iter().find(|run| Some(&run.parent) == ended.as_ref()) else {
            return Ok(false);
        };
        let first = intact(LogObject::read(&*self.target, heir.first, &heir.id))?;
        Ok(first.and_then(|object| object.origin).is_some_and(|origin| origin.is_restored))
    }

    /// Returns whether the newest run has ignored a question for `patience_ms`, and asks it if that is not
    /// done yet. `contents` was read after the time `now`.
    fn is_silent(&self, contents: &Contents, now: Timestamp, patience_ms: u64) -> Result<bool, TargetError> {
        let (run, end) = (contents.newest_run().to_owned(), contents.end);
        if let Some(asked) = self.state().question.as_ref().filter(|it| it.run == run && it.end == end) {
            return Ok(now.0.abs_diff(asked.at.0) >= patience_ms);
        }
        self.target.prepare()?;
        self.target.put(RUNS, &Run::question_for(&run), Bytes::new())?;
        let at = self.host.now();
        self.state().question = Some(Question { run, end, at });
        Ok(false)
    }
}
