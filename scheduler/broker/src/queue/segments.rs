//! Reads the jobs of a queue from the places where they are kept: the key ranges of the store, and the
//! queue's memory. If a queue has a newer state for a stored job, that state is returned.

use std::collections::HashMap;

use bytes::Bytes;
use windlass_core::id::JobId;
use windlass_core::job::JobState::{
    self, Cancelled, Dead, Expired, Held, Ready, Retrying, Running, Scheduled, Succeeded,
};
use windlass_core::queue::read::{self, ScanResult};
use windlass_core::queue::{Archive, Queue, Stored};
use windlass_core::requests::{ApiError, ErrorCode, JobView};
use windlass_core::store::ReadError;
use windlass_core::store::keys::{JobPosition, QueueNo, kept_range, queue_range, region};
use windlass_core::time::Timestamp;

use super::QueueHandle;
use crate::store::writer::StoreWriter;

/// The number of job records to read from the store at a time.
const READ_JOBS: usize = 256;

/// A source from which jobs are listed, such as the ready jobs or the timers of a queue. The discriminant is
/// the letter that represents the segment in a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum PageSegment {
    /// Jobs in any state that are looked up by id. These come first, for all queues, before any scanned
    /// segment.
    ById = b'i',
    Timers = b't',
    Ready = b'r',
    /// Ready jobs that belong to a group.
    Grouped = b'g',
    /// Retrying jobs at the head of an ordered group. The `Grouped` segment contains them too, but may take
    /// far longer to scan.
    OrderedRetries = b'o',
    /// Delayed jobs whose start time has passed. They count as ready, but are still stored as timers.
    Due = b'u',
    Running = b'l',
    /// The finished jobs that are stored because of the queue's retention, newest first for each state.
    SucceededHistory = b's',
    CancelledHistory = b'c',
    ExpiredHistory = b'e',
    /// The finished jobs that are only in memory.
    Finished = b'f',
    /// The finished jobs that are stored by default, newest first for each state.
    SucceededArchive = b'S',
    CancelledArchive = b'C',
    ExpiredArchive = b'E',
    Kept = b'k',
    Dead = b'd',
}

impl PageSegment {
    /// The segments that are scanned.
    pub(super) const ALL: [PageSegment; 15] = [
        PageSegment::Timers,
        PageSegment::Ready,
        PageSegment::Grouped,
        PageSegment::OrderedRetries,
        PageSegment::Due,
        PageSegment::Running,
        PageSegment::SucceededHistory,
        PageSegment::CancelledHistory,
        PageSegment::ExpiredHistory,
        PageSegment::Finished,
        PageSegment::SucceededArchive,
        PageSegment::CancelledArchive,
        PageSegment::ExpiredArchive,
        PageSegment::Kept,
        PageSegment::Dead,
    ];

    /// Returns the segments that contain jobs in these states, in lifecycle order. `None` means all states.
    pub(super) fn of(states: Option<&[JobState]>) -> Vec<PageSegment> {
        let Some(states) = states else {
            return PageSegment::of(Some(&JobState::ALL));
        };
        let has_ready = states.iter().any(|state| matches!(state, Ready | Held));
        let shows = |segment: PageSegment| match segment {
            // Delayed jobs that are already due are listed in the `Timers` segment if that is scanned, and
            // otherwise in `Due`.
            PageSegment::Timers => states.iter().any(|state| matches!(state, Scheduled | Retrying)),
            PageSegment::Grouped => has_ready,
            PageSegment::OrderedRetries => !has_ready && states.contains(&Retrying),
            segment => states.iter().any(|state| segment.shows(*state)),
        };
        let timers = shows(PageSegment::Timers);
        PageSegment::ALL
            .into_iter()
            .filter(|segment| shows(*segment) && !(timers && *segment == PageSegment::Due))
            .collect()
    }

    /// Returns whether this segment lists a job that is in `state`. If not, another segment lists it.
    pub(super) fn shows(self, state: JobState) -> bool {
        match self {
            PageSegment::ById => true,
            PageSegment::Timers => matches!(state, Scheduled | Retrying | Ready | Held),
            PageSegment::Ready | PageSegment::Due => matches!(state, Ready | Held),
            PageSegment::Grouped => matches!(state, Ready | Held | Retrying),
            PageSegment::OrderedRetries => state == Retrying,
            PageSegment::Running => state == Running,
            PageSegment::Finished | PageSegment::Kept => matches!(state, Succeeded | Cancelled | Expired),
            PageSegment::Dead => state == Dead,
            PageSegment::SucceededHistory | PageSegment::CancelledHistory | PageSegment::ExpiredHistory => {
                self.history() == Some(state)
            }
            PageSegment::SucceededArchive | PageSegment::CancelledArchive | PageSegment::ExpiredArchive => {
                self.archive() == Some(state)
            }
        }
    }

    pub(super) fn has_ended_jobs(self) -> bool {
        [Succeeded, Cancelled, Expired, Dead].into_iter().any(|state| self.shows(state))
    }

    /// Returns the state of the jobs in a segment that is read from the queue's history.
    fn history(self) -> Option<JobState> {
        match self {
            PageSegment::SucceededHistory => Some(Succeeded),
            PageSegment::CancelledHistory => Some(Cancelled),
            PageSegment::ExpiredHistory => Some(Expired),
            _ => None,
        }
    }

    /// Returns the state of the jobs in a segment that is read from the queue's archive.
    fn archive(self) -> Option<JobState> {
        match self {
            PageSegment::SucceededArchive => Some(Succeeded),
            PageSegment::CancelledArchive => Some(Cancelled),
            PageSegment::ExpiredArchive => Some(Expired),
            _ => None,
        }
    }

    /// Returns the key range of a segment that is read from the store in the order of its keys.
    fn range(self, no: QueueNo, now: Timestamp) -> Option<(Bytes, Bytes)> {
        match self {
            PageSegment::Timers => Some(queue_range(region::TIMER, no)),
            PageSegment::Ready => Some(queue_range(region::READY, no)),
            PageSegment::Grouped => Some(queue_range(region::GROUPED, no)),
            PageSegment::Due => {
                let end = JobPosition::Timer { run_at: now.plus_ms(1), seq: 0 }.key(no);
                Some((queue_range(region::TIMER, no).0, end))
            }
            PageSegment::Kept => Some(kept_range(no)),
            PageSegment::Dead => Some(queue_range(region::DEAD, no)),
            PageSegment::ById
            | PageSegment::OrderedRetries
            | PageSegment::Running
            | PageSegment::SucceededHistory
            | PageSegment::CancelledHistory
            | PageSegment::ExpiredHistory
            | PageSegment::SucceededArchive
            | PageSegment::CancelledArchive
            | PageSegment::ExpiredArchive
            | PageSegment::Finished => None,
        }
    }
}

/// Reads all jobs of one queue in some states, a few hundred at a time.
pub(super) struct QueueScan {
    queue: QueueHandle,
    /// The segments that are left, the current one last.
    segments: Vec<PageSegment>,
    last: Vec<u8>,
}

/// The result of one step of a [`QueueScan`].
pub(super) struct ScanStep {
    pub(super) jobs: Vec<JobView>,
    pub(super) scanned: u64,
    /// Whether the segment has more jobs, all of which ended before these.
    pub(super) has_only_older_left: bool,
}

impl QueueScan {
    pub(super) fn new(queue: QueueHandle, states: &[JobState]) -> QueueScan {
        QueueScan {
            queue,
            segments: PageSegment::of(Some(states)).into_iter().rev().collect(),
            last: Vec::new(),
        }
    }

    /// Returns the next jobs, or `None` at the end. After an error, the step can be repeated.
    pub(super) async fn next(
        &mut self,
        writer: &StoreWriter,
        now: Timestamp,
    ) -> Result<Option<ScanStep>, ApiError> {
        let Some(&segment) = self.segments.last() else { return Ok(None) };
        let (mut seen, exhausted) = read_step(writer, &self.queue, segment, &self.last, now).await?;
        match seen.last_mut() {
            _ if exhausted => self.skip_segment(),
            Some((last, _)) => self.last = std::mem::take(last),
            None => {}
        }
        Ok(Some(ScanStep {
            scanned: seen.len() as u64,
            jobs: seen
                .into_iter()
                .filter_map(|(_, job)| job)
                .filter(|job| segment.shows(job.state))
                .collect(),
            has_only_older_left: !exhausted
                && (segment == PageSegment::Finished || segment.history().or(segment.archive()).is_some()),
        }))
    }

    /// Continues with the next segment.
    pub(super) fn skip_segment(&mut self) {
        self.segments.pop();
        self.last.clear();
    }
}

/// The result of a scan: the scanned keys in order, each with its job if the job still exists, and whether
/// the scan reached the end of the segment.
pub(super) type SegmentScan = (Vec<(Vec<u8>, Option<JobView>)>, bool);

/// Reads the jobs of a segment that follow the position `last`.
pub(super) async fn read_step(
    writer: &StoreWriter,
    queue: &QueueHandle,
    segment: PageSegment,
    last: &[u8],
    now: Timestamp,
) -> Result<SegmentScan, ApiError> {
    match (segment.range(queue.keys_no(), now), segment.history(), segment.archive()) {
        (Some((from, to)), ..) => from_store(writer, queue, from, to, last).await,
        (_, Some(state), _) => from_history(writer, queue, state, last).await,
        (.., Some(state)) => from_archive(writer, queue, state, last).await,
        _ => from_memory(queue, segment, last).await,
    }
}

async fn from_store(
    writer: &StoreWriter,
    queue: &QueueHandle,
    mut from: Bytes,
    to: Bytes,
    last: &[u8],
) -> Result<SegmentScan, ApiError> {
    if !last.is_empty() {
        let mut behind = last.to_vec();
        behind.push(0);
        // Never start before this queue's key range, so that a forged cursor cannot be used to read another
        // queue's jobs.
        from = from.max(Bytes::from(behind));
    }
    let reading = writer.read(move |store| read::scan(store, &from, &to, READ_JOBS));
    with_current_states(queue, reading.await.map_err(unreadable)?).await
}

async fn from_history(
    writer: &StoreWriter,
    queue: &QueueHandle,
    state: JobState,
    last: &[u8],
) -> Result<SegmentScan, ApiError> {
    let Some(end) = queue.read(move |queue, _| queue.history_end(state)).await? else {
        return Ok((Vec::new(), true));
    };
    let listed = JobPosition::from_key(last).and_then(|(_, place)| place.as_history());
    let (no, before) = (queue.keys_no(), listed.map_or(end, |(_, seq)| seq.min(end)));
    let reading = writer.read(move |store| read::newest_in_history(store, no, state, before, READ_JOBS));
    with_current_states(queue, reading.await.map_err(unreadable)?).await
}

async fn from_archive(
    writer: &StoreWriter,
    queue: &QueueHandle,
    state: JobState,
    last: &[u8],
) -> Result<SegmentScan, ApiError> {
    let pages = queue.read(move |queue, _| Archive::of(queue).pages_of(state)).await?;
    if pages.is_empty() {
        return Ok((Vec::new(), true));
    }
    let (no, before) =
        (queue.keys_no(), JobPosition::from_key(last).and_then(|(_, place)| place.as_archived()));
    let reading = writer.read(move |store| read::newest_archived(store, no, &pages, before, READ_JOBS));
    with_current_states(queue, reading.await.map_err(unreadable)?).await
}

/// Replaces the jobs that were read from the store with the queue's current view of them.
async fn with_current_states(queue: &QueueHandle, found: ScanResult) -> Result<SegmentScan, ApiError> {
    let ScanResult { stored, exhausted } = found;
    let places: Vec<(JobId, Vec<u8>)> = stored
        .iter()
        .map(|Stored { place, job, .. }| (job.id, place.key(queue.keys_no()).to_vec()))
        .collect();
    let resolve = move |queue: &Queue, _| stored.iter().filter_map(|stored| queue.view_of(stored)).collect();
    let views: Vec<JobView> = queue.read(resolve).await?;
    let mut by_id: HashMap<JobId, JobView> = views.into_iter().map(|view| (view.id, view)).collect();
    Ok((places.into_iter().map(|(id, key)| (key, by_id.remove(&id))).collect(), exhausted))
}

async fn from_memory(
    queue: &QueueHandle,
    segment: PageSegment,
    last: &[u8],
) -> Result<SegmentScan, ApiError> {
    let jobs = match segment {
        PageSegment::OrderedRetries => return ordered_retries(queue, last).await,
        PageSegment::Running => {
            let after = started_from(last);
            queue.read(move |queue, _| queue.longest_running(after, READ_JOBS)).await?
        }
        _ => {
            let after = <[u8; 16]>::try_from(last).ok().map(JobId);
            queue.read(move |queue, _| finished(queue, after)).await?
        }
    };
    let exhausted = jobs.len() < READ_JOBS;
    let place = |job: &JobView| match segment {
        PageSegment::Running => started(job),
        _ => job.id.0.to_vec(),
    };
    Ok((jobs.into_iter().map(|job| (place(&job), Some(job))).collect(), exhausted))
}

async fn ordered_retries(queue: &QueueHandle, last: &[u8]) -> Result<SegmentScan, ApiError> {
    let after = last.split_first_chunk().and_then(|(at, group)| {
        Some((Timestamp(u64::from_be_bytes(*at)), u64::from_be_bytes(group.try_into().ok()?)))
    });
    let jobs = queue.read(move |queue, _| queue.ordered_retries(after, READ_JOBS)).await?;
    let exhausted = jobs.len() < READ_JOBS;
    let seen =
        jobs.into_iter().map(|((at, group), job)| ([at.0, group].map(u64::to_be_bytes).concat(), Some(job)));
    Ok((seen.collect(), exhausted))
}

/// Returns the cursor position of a running job: its start time followed by its id.
fn started(job: &JobView) -> Vec<u8> {
    let started_at = job.attempts.last().map_or(0, |run| run.started_at.0);
    [&started_at.to_be_bytes()[..], &job.id.0].concat()
}

fn started_from(place: &[u8]) -> Option<(Timestamp, JobId)> {
    let (started_at, id) = place.split_first_chunk()?;
    Some((Timestamp(u64::from_be_bytes(*started_at)), JobId(id.try_into().ok()?)))
}

/// Converts a store read error into an API error.
pub(crate) fn unreadable(error: ReadError) -> ApiError {
    ApiError::new(ErrorCode::StoreFailed, error.to_string())
}

/// Returns the finished jobs in memory that follow `after`, newest first.
fn finished(queue: &Queue, after: Option<JobId>) -> Vec<JobView> {
    // Finished jobs are listed newest first and evicted oldest first. So if the job `after` has been evicted,
    // no jobs remain to be listed.
    let behind = queue.finished().skip_while(|job| after.is_some_and(|id| job.id != id));
    behind.skip(usize::from(after.is_some())).take(READ_JOBS).collect()
}
