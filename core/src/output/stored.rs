//! Stores the output of a job, and reads it for its followers.

use std::sync::Arc;

use super::{OutputContent, OutputHead, Run, progress_hash};
use crate::job::{Job, JobState, OnCancel, Payload};
use crate::requests::ops::{FollowedJob, OutputPage};
use crate::requests::{JobView, StepState};
use crate::step::{StepOwner, StepRecord, names};
use crate::store::ReadError;
use crate::store::keys::QueueNo;
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::{decode, encode};
use crate::time::Timestamp;
use crate::wire::Token;

/// The size in bytes at which a chunk is full, so that the next event begins a new chunk.
const CHUNK_BYTES: usize = 16 * 1024;
/// The size in bytes at which a page is full, so that the next chunk is left for the next page.
const PAGE_BYTES: usize = 64 * 1024;
/// The `output` of the run state in a finished job whose output has been deleted.
const ERASED: &str = "erased";

/// Stores the token of a job's successful run, so that readers can work out the last events of the output.
/// The queue cannot write these events itself, because it has not read the [`OutputHead`] if the run has
/// emitted nothing.
#[cold]
pub(crate) fn name_successful_run(job: &mut Job, token: Token) {
    job.meta_mut().run.output = Some(serde_json::to_string(&token).unwrap_or_default());
}

/// Notes that a job stays in the store although its output is deleted, so that its readers learn of the gap.
pub(crate) fn mark_erased(job: &mut Job) {
    job.meta_mut().run.output = Some(ERASED.to_owned());
}

/// Lets a job whose output was deleted begin a new one.
pub(crate) fn forget_erased(job: &mut Job) {
    if job.meta().run.output.as_deref() == Some(ERASED) {
        job.meta_mut().run.output = None;
    }
}

fn read_head(store: &(impl Reads + ?Sized), owner: StepOwner) -> Result<OutputHead, ReadError> {
    let Some(bytes) = store.get(&owner.key(names::OUTPUT_HEAD))? else { return Ok(OutputHead::default()) };
    of_record(&StepRecord::from_bytes(&bytes)?)
}

pub(crate) fn to_record(content: &impl bincode::Encode) -> StepRecord {
    StepRecord::new(
        StepState::Saved,
        Some(Payload { data: encode(content), ..Payload::default() }),
        Timestamp(0),
    )
}

pub(crate) fn of_record<T: bincode::Decode<()>>(record: &StepRecord) -> Result<T, ReadError> {
    decode("the output of a job", record.value.as_ref().map_or(&[], |value| &value.data))
}

/// Returns the names and records of the chunks for the events that end at this offset.
pub(crate) fn chunks(events: &[OutputContent], end: u64) -> Vec<(String, StepRecord)> {
    let (mut chunks, mut first, mut bytes) = (Vec::new(), 0, 0);
    let start = end - events.len() as u64;
    for (at, event) in events.iter().enumerate() {
        bytes += encode(event).len();
        if bytes >= CHUNK_BYTES || at + 1 == events.len() {
            let record = to_record(&(start + first as u64, &events[first..=at]));
            chunks.push((names::output_chunk(start + at as u64), record));
            (first, bytes) = (at + 1, 0);
        }
    }
    chunks
}

/// The newest state of a job that its followers may see.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OutputTip {
    /// The owner of the chunks, if the job has any.
    pub owner: Option<StepOwner>,
    /// The offset of the last durable event.
    pub offset: u64,
    /// The `progress` of the job's run state.
    pub progress: Option<Arc<str>>,
    /// The final state if the job has ended. The inner `None` means that it was deleted.
    pub end: Option<Option<JobState>>,
    /// The last run, if the job or its compensation has succeeded.
    pub successful_run: Option<Run>,
    /// Whether the job had output, which is no longer kept.
    pub is_erased: bool,
}

impl OutputTip {
    /// Takes the owner and the progress from a job.
    pub fn of(job: &JobView, queue: QueueNo) -> OutputTip {
        let output = job.meta.run.output.as_deref();
        let owner = output.map(|_| StepOwner { queue, job: job.id, enqueued_at: job.enqueued_at });
        let compensates = job.meta.run.on_cancel == Some(OnCancel::Woken);
        let successful_run = output
            .filter(|_| job.state == if compensates { JobState::Cancelled } else { JobState::Succeeded })
            .and_then(|token| serde_json::from_str(token).ok())
            .map(|token| Run { token, has_steps: false, compensates });
        OutputTip {
            owner,
            progress: job.meta.run.progress.as_deref().map(Arc::from),
            successful_run,
            is_erased: output == Some(ERASED),
            ..OutputTip::default()
        }
    }

    /// Reads the offset of a job's last event.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or is damaged.
    pub fn read_offset(store: &(impl Reads + ?Sized), owner: StepOwner) -> Result<u64, ReadError> {
        read_head(store, owner).map(|head| head.end())
    }

    /// Returns whether the job has an event, a progress or an end that this follower has not seen.
    pub fn has_news_for(&self, reader: &FollowedJob) -> bool {
        self.end.is_some()
            || self.offset > reader.offset
            || reader.seen != Some(progress_hash(self.progress.as_deref()))
    }

    /// Reads a follower's next page, and returns it with its stored size in bytes.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or is damaged.
    pub fn read(
        &self,
        store: &(impl Reads + ?Sized),
        reader: &FollowedJob,
    ) -> Result<(OutputPage, usize), ReadError> {
        let from = reader.last.map_or(0, |count| self.offset.saturating_sub(count)).max(reader.offset);
        // The tip can learn of the job's end before it learns the offset of the last events, so all chunks of
        // an ended job are read.
        let to = if self.end.is_some() { u64::MAX } else { self.offset };
        let (mut page, mut bytes) = (OutputPage::at(from), 0);
        if let Some(owner) = self.owner.filter(|_| from < to) {
            let [first, last] = [from, to].map(|offset| owner.key(&names::output_chunk(offset)));
            each_pair(store, (&first, &last), |_, record| {
                page.more = bytes >= PAGE_BYTES;
                if !page.more {
                    bytes += record.len();
                    let (start, events): (u64, Vec<_>) = of_record(&StepRecord::from_bytes(&record)?)?;
                    page.extend(start, events);
                }
                Ok::<_, ReadError>(!page.more)
            })?;
        }
        if let Some((owner, run)) = self.owner.zip(self.successful_run).filter(|_| !page.more) {
            let mut head = read_head(store, owner)?;
            let stored = head.end();
            head.succeed(run);
            page.extend(stored, head.take_events());
        }
        let is_erased = self.end.is_some() && (self.is_erased || self.owner.is_none() && from > 0);
        if is_erased || !page.more && page.offset < self.offset {
            page.skip_to(self.offset);
        }
        page.complete(reader, self.progress.as_deref(), self.end);
        Ok((page, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests of [`OutputHead`] have the bytes of the head and of the events.
    #[test]
    fn stored_chunk_keeps_its_name_and_layout() {
        let events = vec![OutputContent::Dropped { reason: "r".to_owned() }; 5];
        let (name, chunk) = chunks(&events, 5).remove(0);
        let mut expected = vec![1, 0];
        crate::codec::encode_into(&mut expected, &events);
        assert_eq!((&*name, &*chunk.value.unwrap().data), ("\u{4}0000000000000004", &*expected));
    }
}
