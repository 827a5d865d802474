//! Builds the pages in which a follower receives the output of a job.

use super::{JobProgress, OutputContent, OutputEvent};
use crate::job::JobState;
use crate::requests::jobs::output::read_progress;
use crate::requests::ops::{FollowedJob, OutputPage};

/// Returns a hash that is the same in every version.
pub(super) fn hash(text: &str) -> u32 {
    text.bytes().fold(1, |hash, byte| crate::retry::mix(hash ^ u64::from(byte))) as u32
}

/// Returns a job's [`progress`](crate::job::RunState::progress) for a report that follows this offset.
pub fn write_progress(offset: u64, progress: &JobProgress) -> String {
    serde_json::to_string(&(offset, progress)).unwrap_or_default()
}

/// Returns the number by which a follower says which progress it has seen.
pub fn progress_hash(progress: Option<&str>) -> u32 {
    progress.map_or(0, hash)
}

impl OutputPage {
    /// Creates an empty page.
    pub fn at(offset: u64) -> OutputPage {
        OutputPage { offset, ..OutputPage::default() }
    }

    /// Adds those of the events after the offset `start` that the reader does not have.
    pub fn extend(&mut self, start: u64, events: Vec<OutputContent>) {
        if start > self.offset {
            self.skip_to(start);
        }
        for content in events.into_iter().skip(usize::try_from(self.offset - start).unwrap_or(usize::MAX)) {
            self.offset = self.offset.saturating_add(1);
            self.events.push(OutputEvent { content, offset: self.offset });
        }
    }

    /// Tells the reader that the events up to this offset are no longer kept.
    pub fn skip_to(&mut self, offset: u64) {
        self.offset = self.offset.max(offset);
        let content = OutputContent::Dropped { reason: "it is no longer kept".to_owned() };
        self.events.push(OutputEvent { content, offset: self.offset });
    }

    /// Adds the progress and the end to a page of stored events. `progress` comes from the job's
    /// [`RunState`](crate::job::RunState), and the inner `None` of `end` means that the job was deleted.
    pub fn complete(&mut self, reader: &FollowedJob, progress: Option<&str>, end: Option<Option<JobState>>) {
        (self.queue, self.seen) = (reader.queue.clone().unwrap_or_default(), progress_hash(progress));
        match progress.filter(|_| reader.seen != Some(self.seen)).and_then(read_progress) {
            Some((offset, _)) if self.more && offset > self.offset => self.seen = 0,
            Some((offset, progress)) => {
                let offset = offset.max(reader.offset).min(self.offset);
                let at = self.events.partition_point(|event| event.offset <= offset);
                self.events.insert(at, OutputEvent { content: OutputContent::Progress(progress), offset });
            }
            None => {}
        }
        if let Some(state) = end.filter(|_| !self.more) {
            self.events.push(OutputEvent { content: OutputContent::End { state }, offset: self.offset });
        }
    }
}
