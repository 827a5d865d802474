//! Models the retention of a queue, following `docs/reference/retention.md`.

use std::time::Duration;

use windlass_core::job::JobState;
use windlass_core::requests::RetentionChange;

use crate::naive::{Id, Job, Naive, Status};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns the change that sets the retention time of one state.
pub(crate) fn change(state: JobState, ms: Option<u64>) -> RetentionChange {
    let ms = ms.map(|ms| ms.max(u64::from(state == JobState::Dead)));
    let (none, time) = (RetentionChange::default(), ms.map(Duration::from_millis));
    match state {
        JobState::Succeeded => none.succeeded(time),
        JobState::Cancelled => none.cancelled(time),
        JobState::Expired => none.expired(time),
        _ => none.dead(time),
    }
}

impl Naive {
    /// Moves a job to a final state other than dead.
    pub(crate) fn end(&mut self, id: Id, state: JobState) {
        let (wall, epoch, time_ms) = (self.wall, self.epoch, self.retention.time_ms(state));
        let job = self.job(id);
        job.ended_at = Some(wall);
        match (job.spec.retention_ms, time_ms) {
            (Some(ms), _) => job.status = Status::Kept(state, wall + ms),
            (None, Some(1..)) => job.status = Status::InHistory(state),
            (None, Some(0)) => {
                job.status = Status::Remembered(state);
                match self.remembered_max {
                    0 => self.leave(id, false),
                    _ => self.remembered.push(Some(id)),
                }
            }
            (None, None) => {
                job.status = Status::Archived(state, epoch);
                self.archived_at.insert((state, epoch), wall);
                self.uncommitted.get_or_insert(self.remembered.len());
                self.remembered.push(Some(id));
            }
        }
        self.notify_watchers(id, state);
        self.trim();
    }

    pub(crate) fn trim(&mut self) {
        while self.remembered.len() > self.remembered_max && self.uncommitted != Some(0) {
            self.uncommitted = self.uncommitted.map(|index| index - 1);
            if let Some(id) = self.remembered.remove(0) {
                self.leave_memory(id);
            }
        }
    }

    /// Returns the time at which an ended job is deleted from the store, if there is one.
    pub(crate) fn deleted_at(&self, job: &Job) -> Option<u64> {
        let after = |ms: u64| Some((job.ended_at? + ms).next_multiple_of(1_000));
        match job.status {
            Status::Kept(_, until) => Some(until),
            Status::InHistory(state) => self.retention.time_ms(state).map_or(Some(0), after),
            Status::Archived(state, epoch) => {
                Some(self.archived_at[&(state, epoch)] + self.retention.time_ms(state).unwrap_or(DAY_MS))
            }
            Status::Dead(_) => after(self.retention.dead_ms?),
            _ => None,
        }
    }

    /// Deletes the jobs whose retention has ended.
    pub(crate) fn apply_retention(&mut self) {
        let over = self.jobs.iter().filter(|(_, job)| self.deleted_at(job).is_some_and(|at| at <= self.wall));
        let over: Vec<_> = over.map(|(id, _)| *id).collect();
        let ends_page = over.iter().any(|id| matches!(self.jobs[id].status, Status::Archived(..)));
        over.into_iter().for_each(|id| self.leave_store(id));
        if ends_page {
            self.drop_expired();
        }
    }

    /// Drops the oldest jobs that are only in memory, for as long as their retention has ended.
    fn drop_expired(&mut self) {
        while let Some(&slot) = self.remembered.first()
            && self.uncommitted != Some(0)
            && slot.is_none_or(|id| self.has_outlived_retention(&self.jobs[&id]))
        {
            self.uncommitted = self.uncommitted.map(|index| index - 1);
            if let Some(id) = self.remembered.remove(0) {
                self.leave_memory(id);
            }
        }
    }

    fn has_outlived_retention(&self, job: &Job) -> bool {
        let Status::Remembered(state) = job.status else { return false };
        let time_ms = self.retention.time_ms(state).filter(|ms| *ms > 0).unwrap_or(DAY_MS);
        job.ended_at.is_some_and(|at| at + time_ms <= self.wall)
    }

    /// Deletes the jobs that only the default retention keeps, as a namespace without room does.
    pub(crate) fn evict(&mut self) {
        let is_default = |job: &Job| matches!(job.status, Status::Archived(state, _) if self.retention.time_ms(state).is_none());
        let evicted: Vec<_> =
            self.jobs.iter().filter(|(_, job)| is_default(job)).map(|(id, _)| *id).collect();
        evicted.into_iter().for_each(|id| self.leave_store(id));
    }

    fn leave_store(&mut self, id: Id) {
        match self.jobs[&id].status {
            Status::Archived(state, _) if self.remembered.contains(&Some(id)) => {
                self.job(id).status = Status::Remembered(state);
            }
            Status::Dead(_) => self.leave(id, true),
            _ => self.leave(id, false),
        }
    }

    /// Drops a finished job from memory.
    pub(crate) fn leave_memory(&mut self, id: Id) {
        if let Status::Remembered(_) = self.jobs[&id].status {
            self.leave(id, false);
        }
    }

    /// Whether a new job with this id is a duplicate. Archiving does not make an id count for longer.
    pub(crate) fn is_duplicate(&self, id: Id) -> bool {
        match self.jobs.get(&id).map(|job| &job.status) {
            Some(Status::Archived(..)) => self.remembers || self.remembered.contains(&Some(id)),
            Some(_) => true,
            None => self.gone.contains_key(&id),
        }
    }
}
