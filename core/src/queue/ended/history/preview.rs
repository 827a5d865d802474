//! Finds the jobs that another retention would delete, by running its scans on a copy of the lists.

use super::lists::{Fate, History};
use super::{StoredSize, end_time};
use crate::job::JobState;
use crate::queue::ended::archive::ArchiveLimits;
use crate::queue::read::ScanResult;
use crate::queue::{LoadFrom, Queue, Stored, Ticket};
use crate::requests::{JobView, Retention, RetentionChange};
use crate::time::Timestamp;

/// The progress of [`Queue::preview_retention`].
#[derive(Debug)]
pub struct RetentionPreview {
    history: History,
    now: Timestamp,
    /// The number of deleted jobs that are not read: those in the archive, and those whose state has no time
    /// any more.
    pub unread: u64,
}

impl RetentionPreview {
    /// Returns the next read for [`Queue::preview_page`], or `None` at the end.
    pub fn next_load(&mut self) -> Option<LoadFrom> {
        self.history.next_scan(Ticket::MAX).filter(|at| *at <= self.now)?;
        Some(self.history.begin_scan(self.now))
    }
}

impl Queue {
    /// Begins to find the jobs that a change would delete. Returns `None` if it lowers no limit, because the
    /// jobs that are due anyway are not its effect.
    pub fn preview_retention(&self, change: &RetentionChange, now: Timestamp) -> Option<RetentionPreview> {
        let old = self.ended.history.retention();
        let new = change.apply_to(old);
        let limits = |of: Retention| {
            let without_time = |state| if state == JobState::Dead { u64::MAX } else { 0 };
            let times = Retention::STATES.map(|state| of.time_ms(state).unwrap_or(without_time(state)));
            times.into_iter().chain([of.max_bytes.unwrap_or(u64::MAX)])
        };
        let archived = |retention| {
            self.ended.archive.due_jobs(ArchiveLimits { retention, ..self.ended.archive_limits() }, now)
        };
        let archived = archived(new).saturating_sub(archived(old));
        (archived > 0 || limits(new).zip(limits(old)).any(|(new, old)| new < old)).then(|| {
            let (history, now, unread) = self.ended.history.with_retention(new, now);
            RetentionPreview { history, now, unread: unread + archived }
        })
    }

    /// Returns the jobs of a page that the change would delete.
    pub fn preview_page(&self, preview: &mut RetentionPreview, page: ScanResult) -> Vec<JobView> {
        let (history, now, mut deleted) = (&mut preview.history, preview.now, Vec::new());
        let Some(mut scan) = history.take_scan() else { return deleted };
        for Stored { place, job, .. } in page.stored {
            let Some((state, seq)) = place.as_history().filter(|(state, _)| scan.reads(*state)) else {
                continue;
            };
            let size = StoredSize::of(&job, self.steps.sizes.of(&job));
            let ended_at = end_time(&job, now);
            let is_protected = self.is_protected(&job, state, ended_at, now);
            match history.fate(&mut scan, state, ended_at, is_protected, now) {
                Fate::NotDue => continue,
                Fate::Skipped => history.skip(state, size, now),
                Fate::Deleted => {
                    history.remove(state, seq, size);
                    deleted.push(self.show(&job, state));
                }
            }
            history.advance(state, seq);
        }
        history.end_scan(&scan, page.exhausted, now);
        deleted
    }
}
