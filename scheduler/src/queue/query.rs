//! Lists jobs page by page. Waiting jobs, dead jobs and finished jobs with a stored result are read from the
//! store. Running and recently finished jobs are read from the queues' memory. If a queue has a newer state
//! for a stored job, that state is shown.
//!
//! If the filter contains complete job ids, these jobs are looked up directly before any scan.

use std::collections::HashMap;

use bytes::Bytes;
use futures_util::future::join_all;
use windlass_core::filter::Filter;
use windlass_core::id::{JobId, QueueName, WorkerId};
use windlass_core::job::JobState;
use windlass_core::limits;
use windlass_core::queue::read::{self, ScanResult};
use windlass_core::queue::{Queue, Stored};
use windlass_core::requests::{ApiError, ErrorCode, JobPage, JobView};
use windlass_core::store::ReadError;
use windlass_core::store::keys::{JobPosition, QueueNo, kept_range, queue_range, region};
use windlass_core::time::Timestamp;

use super::{QueueHandle, QueueRegistry, no_queue};
use crate::store::writer::StoreWriter;

/// The default page size.
const LIMIT_DEFAULT: u32 = 50;
/// The number of job records to read from the store at a time.
const READ_JOBS: usize = 256;
/// Maximum number of concurrent lookups by id. Each may return a full payload.
const LOOKUPS_AT_ONCE: usize = 64;
/// Bytes of payloads, results and headers after which a page ends early.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A source from which jobs are listed, such as the ready jobs or the timers of a queue. The discriminant is
/// the letter that represents the segment in a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum PageSegment {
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
    Finished = b'f',
    Kept = b'k',
    Dead = b'd',
}

use JobState::{Cancelled, Dead, Expired, Held, Ready, Retrying, Running, Scheduled, Succeeded};

impl PageSegment {
    /// The segments that are scanned.
    const ALL: [PageSegment; 12] = [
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
        PageSegment::Kept,
        PageSegment::Dead,
    ];

    /// Returns the segments that contain jobs in these states, in lifecycle order. `None` means all states.
    fn of(states: Option<&[JobState]>) -> Vec<PageSegment> {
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
    fn shows(self, state: JobState) -> bool {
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
        }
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
            | PageSegment::Finished => None,
        }
    }
}

/// The position at which a page ended. It is opaque to callers.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Cursor {
    queue: QueueName,
    segment: PageSegment,
    /// The last key or id that was scanned, or empty at the start of the segment. For [`PageSegment::ById`],
    /// it is the next id to look up.
    last: Vec<u8>,
}

impl Cursor {
    fn to_text(&self) -> String {
        let last: String = self.last.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{}{last}.{}", char::from(self.segment as u8), self.queue.to_word())
    }

    fn from_text(text: &str) -> Option<Cursor> {
        let (place, queue) = text.split_once('.')?;
        let mut chars = place.chars();
        let letter = chars.next()?;
        let hex = chars.as_str();
        if !hex.is_ascii() || hex.len() % 2 != 0 || hex.len() > 128 {
            return None;
        }
        let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        let mut segments = PageSegment::ALL.into_iter().chain([PageSegment::ById]);
        Some(Cursor {
            queue: QueueName::from_word(queue)?,
            segment: segments.find(|segment| char::from(*segment as u8) == letter)?,
            last: (0..hex.len()).step_by(2).map(byte).collect::<Option<_>>()?,
        })
    }
}

/// A page that is being filled.
struct Filling<'f> {
    filter: &'f Filter,
    /// The job ids that the filter names, sorted. These jobs are looked up directly, so the scan skips them.
    ids: &'f [JobId],
    now: Timestamp,
    limit: usize,
    page: JobPage,
    bytes: usize,
}

impl Filling<'_> {
    fn is_full(&self) -> bool {
        self.page.jobs.len() >= self.limit
            || self.bytes >= PAGE_BYTES_MAX
            || self.page.scanned >= limits::PAGE_SCAN_MAX as u64
    }

    fn offer(&mut self, segment: PageSegment, job: JobView) {
        let is_repeated = segment != PageSegment::ById && self.ids.contains(&job.id);
        if !is_repeated && segment.shows(job.state) && self.filter.matches(&job, self.now) {
            self.bytes += job.payload.data.len() + job.result.as_ref().map_or(0, |result| result.data.len());
            self.bytes += job.headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
            self.page.jobs.push(job);
        }
    }
}

impl QueueRegistry {
    /// One page of jobs that satisfy the filter.
    ///
    /// # Errors
    /// Returns `Invalid` for a bad cursor or limit, `NotFound` for an unknown queue, or a queue's error.
    pub async fn list_jobs(
        &self,
        filter: &Filter,
        cursor: Option<&str>,
        limit: Option<u32>,
        now: Timestamp,
    ) -> Result<JobPage, ApiError> {
        let limit = limit.unwrap_or(LIMIT_DEFAULT);
        if limit == 0 || limit > limits::PAGE_MAX {
            let text = format!("limit must be between 1 and {}", limits::PAGE_MAX);
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let cursor = match cursor {
            None => None,
            Some(text) => Some(Cursor::from_text(text).ok_or_else(|| {
                let text = "invalid cursor; use one from a previous page, or omit it to start at the \
                            beginning";
                ApiError::new(ErrorCode::Invalid, text)
            })?),
        };
        let queues: Vec<QueueHandle> = match filter.named_queue() {
            Some(name) => {
                // A queue that the caller may not access is reported as not found.
                let found = self.find(&name).filter(|queue| filter.reaches(queue.name()));
                vec![found.ok_or_else(|| no_queue(&name))?]
            }
            None => self.all().into_iter().filter(|queue| filter.may_take_queue(queue.name())).collect(),
        };
        let segments = PageSegment::of(filter.states().as_deref());
        let required = filter.required_ids();
        let searched = filter.searched_id();
        let ids = required.as_deref().unwrap_or(searched.as_slice());
        let page = JobPage::default();
        let mut filling = Filling { limit: limit as usize, page, bytes: 0, filter, ids, now };
        let is_scanning = cursor.as_ref().is_some_and(|cursor| cursor.segment != PageSegment::ById);
        if !is_scanning && !ids.is_empty() {
            let next = look_up(&queues, cursor.as_ref(), &mut filling).await?;
            filling.page.next = next.as_ref().map(Cursor::to_text);
        }
        if required.is_some() || filling.page.next.is_some() {
            return Ok(filling.page);
        }
        let cursor = cursor.filter(|_| is_scanning);
        for queue in queues {
            let resumed = cursor.as_ref().filter(|cursor| cursor.queue == *queue.name());
            if cursor.as_ref().is_some_and(|cursor| *queue.name() < cursor.queue) {
                continue;
            }
            let first =
                resumed.and_then(|cursor| segments.iter().position(|s| *s == cursor.segment)).unwrap_or(0);
            for (index, segment) in segments.iter().enumerate().skip(first) {
                let last =
                    resumed.filter(|_| index == first).map(|cursor| cursor.last.clone()).unwrap_or_default();
                if let Some(last) = fill(self.writer(), &queue, *segment, last, now, &mut filling).await? {
                    let next = Cursor { queue: queue.name().clone(), segment: *segment, last };
                    filling.page.next = Some(next.to_text());
                    return Ok(filling.page);
                }
            }
        }
        Ok(filling.page)
    }
}

/// Fills the page with the jobs that the filter names by id. Returns a cursor to the first job that did not
/// fit.
async fn look_up(
    queues: &[QueueHandle],
    from: Option<&Cursor>,
    filling: &mut Filling<'_>,
) -> Result<Option<Cursor>, ApiError> {
    let mut wanted: Vec<(&QueueHandle, JobId)> = Vec::new();
    for queue in queues {
        let is_left =
            |id: &&JobId| from.is_none_or(|from| (queue.name(), &id.0[..]) >= (&from.queue, &from.last[..]));
        wanted.extend(filling.ids.iter().filter(is_left).map(|id| (queue, *id)));
    }
    for some in wanted.chunks(LOOKUPS_AT_ONCE) {
        let lookups: Vec<_> = some.iter().map(|(queue, id)| queue.job(*id)).collect();
        for answer in join_all(lookups).await {
            // Skip an ended job if the queue retains only its id, for duplicate detection.
            let Some(job) = answer?.filter(|job| job.has_details()) else { continue };
            if filling.is_full() {
                let last = job.id.0.to_vec();
                return Ok(Some(Cursor { queue: job.queue, segment: PageSegment::ById, last }));
            }
            filling.page.scanned += 1;
            filling.offer(PageSegment::ById, *job);
        }
    }
    Ok(None)
}

/// Fills the page from one segment. Returns where it stopped when the page is full, `None` at the segment's
/// end.
async fn fill(
    writer: &StoreWriter,
    queue: &QueueHandle,
    segment: PageSegment,
    mut last: Vec<u8>,
    now: Timestamp,
    filling: &mut Filling<'_>,
) -> Result<Option<Vec<u8>>, ApiError> {
    loop {
        if filling.is_full() {
            return Ok(Some(last));
        }
        let (seen, exhausted) = match (segment.range(queue.keys_no(), now), segment.history()) {
            (Some(range), _) => from_store(writer, queue, range, &last).await?,
            (None, Some(state)) => from_history(writer, queue, state, &last).await?,
            (None, None) => from_memory(queue, segment, &last).await?,
        };
        for (at, job) in seen {
            if filling.is_full() {
                return Ok(Some(last));
            }
            filling.page.scanned += 1;
            last = at;
            if let Some(job) = job {
                filling.offer(segment, job);
            }
        }
        if exhausted {
            return Ok(None);
        }
    }
}

/// The result of a scan: the scanned keys in order, each with its job if the job still exists, and whether
/// the scan reached the end of the segment.
type Seen = (Vec<(Vec<u8>, Option<JobView>)>, bool);

async fn from_store(
    writer: &StoreWriter,
    queue: &QueueHandle,
    (mut from, to): (Bytes, Bytes),
    last: &[u8],
) -> Result<Seen, ApiError> {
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
) -> Result<Seen, ApiError> {
    let Some(end) = queue.read(move |queue, _| queue.history_end(state)).await? else {
        return Ok((Vec::new(), true));
    };
    let listed = JobPosition::from_key(last).and_then(|(_, place)| place.as_history());
    let (no, before) = (queue.keys_no(), listed.map_or(end, |(_, seq)| seq.min(end)));
    let reading = writer.read(move |store| read::newest_in_history(store, no, state, before, READ_JOBS));
    with_current_states(queue, reading.await.map_err(unreadable)?).await
}

/// Replaces the jobs that were read from the store with the queue's current view of them.
async fn with_current_states(queue: &QueueHandle, found: ScanResult) -> Result<Seen, ApiError> {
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

async fn from_memory(queue: &QueueHandle, segment: PageSegment, last: &[u8]) -> Result<Seen, ApiError> {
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

async fn ordered_retries(queue: &QueueHandle, last: &[u8]) -> Result<Seen, ApiError> {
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

impl QueueHandle {
    /// Returns the running jobs whose lease holder satisfies `is_holder`.
    ///
    /// # Errors
    /// Returns `Busy` if the queue's mailbox is full, or `Unavailable` if the queue has stopped.
    pub(crate) async fn running_by(
        &self,
        is_holder: fn(&WorkerId) -> bool,
    ) -> Result<Vec<JobView>, ApiError> {
        let predicate = move |job: &JobView| job.attempts.last().is_some_and(|run| is_holder(&run.worker));
        self.read(move |queue, _| queue.running().filter(predicate).collect()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_cursor_round_trips_through_text_and_invalid_text_is_rejected() {
        let cursor = Cursor {
            queue: "mail.eu/high".parse().unwrap(),
            segment: PageSegment::Dead,
            last: vec![0, 255, 46],
        };
        assert_eq!(Cursor::from_text(&cursor.to_text()), Some(cursor));
        for garbage in ["", ".", "d", "x00.q", "d0.q", "dzz.q", "d00.", "d00.~!", "dé.q", "d€1.q"] {
            assert_eq!(Cursor::from_text(garbage), None, "{garbage}");
        }
        assert_eq!(Cursor::from_text(&format!("d{}.q", "00".repeat(100))), None);
    }

    /// A delayed job that is due counts as ready, but is still stored as a timer. Only one segment may list
    /// it.
    #[test]
    fn no_job_is_listed_twice() {
        for states in [&[Ready, Scheduled][..], &[Ready], &[Retrying], &[Ready, Dead]] {
            let segments = PageSegment::of(Some(states));
            let both = segments.contains(&PageSegment::Timers) && segments.contains(&PageSegment::Due);
            assert!(!both && !segments.is_empty(), "{states:?}");
        }
        assert_eq!(PageSegment::of(Some(&[])), []);
        assert!(!PageSegment::of(None).contains(&PageSegment::Due));
    }

    /// For each state, at least one of the scanned segments lists the jobs in that state.
    #[test]
    fn jobs_in_every_state_are_included_in_job_listings() {
        for state in JobState::ALL {
            assert!(PageSegment::of(Some(&[state])).iter().any(|segment| segment.shows(state)), "{state}");
        }
    }
}
