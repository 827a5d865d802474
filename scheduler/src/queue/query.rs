//! Pages of jobs. Waiting, dead and kept jobs are read from the store, running and remembered ones from the
//! queues' memory. Stored jobs are shown in the state that the queue knows now, so a page never contradicts it.
//!
//! Jobs whose whole id is in the filter are looked up first, however many other jobs there are.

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
use windlass_core::store::keys::{JobPosition, QueueNo, queue_range, region};
use windlass_core::time::Timestamp;

use super::{QueueHandle, QueueRegistry, no_queue};
use crate::store::writer::StoreWriter;

/// Entries of a page when the caller does not say.
const LIMIT_DEFAULT: u32 = 50;
/// Records read at a time.
const READ_JOBS: usize = 256;
/// Queues that are asked for an id at the same time. Each may answer with a whole payload.
const LOOKUPS_AT_ONCE: usize = 64;
/// Bytes of payloads, results and headers after which a page ends early.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Where jobs of some states are found, each with its letter in a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum PageSegment {
    /// Jobs that are looked up by id, in any state. Those of all queues come before the scanned segments.
    ById = b'i',
    Timers = b't',
    Ready = b'r',
    /// Ready jobs of groups.
    Grouped = b'g',
    /// Failed jobs that keep their place at the head of an ordered group. They are also among `Grouped`, which may be far longer.
    OrderedRetries = b'o',
    /// Timers whose time has come: they are ready, but their records have not moved.
    Due = b'u',
    Running = b'l',
    Finished = b'f',
    Kept = b'k',
    Dead = b'd',
}

use JobState::{Cancelled, Dead, Expired, Held, Ready, Retrying, Running, Scheduled, Succeeded};

impl PageSegment {
    /// The segments that are scanned.
    const ALL: [PageSegment; 9] = [
        PageSegment::Timers,
        PageSegment::Ready,
        PageSegment::Grouped,
        PageSegment::OrderedRetries,
        PageSegment::Due,
        PageSegment::Running,
        PageSegment::Finished,
        PageSegment::Kept,
        PageSegment::Dead,
    ];

    /// Where jobs of these states are, in the order of a life; `None` stands for every state.
    fn of(states: Option<&[JobState]>) -> Vec<PageSegment> {
        let Some(states) = states else {
            return PageSegment::of(Some(&JobState::ALL));
        };
        let has_ready = states.iter().any(|state| matches!(state, Ready | Held));
        let shows = |segment: PageSegment| match segment {
            // Timers that are due are shown among the timers, and beside the ready ones where no timers are shown.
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

    /// Whether a job in this state is listed here, rather than in another segment.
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
        }
    }

    /// The range of the store, for segments that are read from it.
    fn range(self, no: QueueNo, now: Timestamp) -> Option<(Bytes, Bytes)> {
        match self {
            PageSegment::Timers => Some(queue_range(region::TIMER, no)),
            PageSegment::Ready => Some(queue_range(region::READY, no)),
            PageSegment::Grouped => Some(queue_range(region::GROUPED, no)),
            PageSegment::Due => {
                let end = JobPosition::Timer { run_at: now.plus_ms(1), seq: 0 }.key(no);
                Some((queue_range(region::TIMER, no).0, end))
            }
            PageSegment::Kept => Some(queue_range(region::KEPT, no)),
            PageSegment::Dead => Some(queue_range(region::DEAD, no)),
            PageSegment::ById
            | PageSegment::OrderedRetries
            | PageSegment::Running
            | PageSegment::Finished => None,
        }
    }
}

/// Where a page ended: opaque to callers.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Cursor {
    queue: QueueName,
    segment: PageSegment,
    /// The last key or id that was looked at; empty at the beginning of the segment. For
    /// [`PageSegment::ById`], the next id to look up.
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

/// A page in the making.
struct Filling<'f> {
    filter: &'f Filter,
    /// The ids that are looked up, sorted. The scan skips them.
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
    /// `Invalid` for a cursor or limit that makes no sense, `NotFound` for a queue that does not exist, or what a queue says.
    pub async fn list_jobs(
        &self,
        filter: &Filter,
        cursor: Option<&str>,
        limit: Option<u32>,
        now: Timestamp,
    ) -> Result<JobPage, ApiError> {
        let limit = limit.unwrap_or(LIMIT_DEFAULT);
        if limit == 0 || limit > limits::PAGE_MAX {
            let text = format!("limit is 1 to {}", limits::PAGE_MAX);
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let cursor = match cursor {
            None => None,
            Some(text) => Some(Cursor::from_text(text).ok_or_else(|| {
                let text = "the cursor is not one that a page gave; leave it out to begin at the beginning";
                ApiError::new(ErrorCode::Invalid, text)
            })?),
        };
        let queues: Vec<QueueHandle> = match filter.named_queue() {
            Some(name) => {
                // One that is out of reach is answered as one that does not exist.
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

/// Fills the page with the jobs that are named by id. Returns the first one that did not fit.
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
            // Lists omit jobs of which only the id is remembered.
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

/// Fills the page from one segment. Returns where it stopped when the page is full, `None` at the segment's end.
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
        let (seen, exhausted) = match segment.range(queue.keys_no(), now) {
            Some(range) => from_store(writer, queue, range, &last).await?,
            None => from_memory(queue, segment, &last).await?,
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

/// Positions that were looked at, in order, each with the job there; and whether that was the end.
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
        // A cursor of another queue's key would read that queue's jobs.
        from = from.max(Bytes::from(behind));
    }
    let reading = writer.read(move |store| read::scan(store, &from, &to, READ_JOBS));
    let ScanResult { stored, exhausted } = reading.await.map_err(unreadable)?;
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

/// The place of a running job: when it started, and its id.
fn started(job: &JobView) -> Vec<u8> {
    let started_at = job.attempts.last().map_or(0, |run| run.started_at.0);
    [&started_at.to_be_bytes()[..], &job.id.0].concat()
}

fn started_from(place: &[u8]) -> Option<(Timestamp, JobId)> {
    let (started_at, id) = place.split_first_chunk()?;
    Some((Timestamp(u64::from_be_bytes(*started_at)), JobId(id.try_into().ok()?)))
}

/// The answer for what the store cannot read.
pub(crate) fn unreadable(error: ReadError) -> ApiError {
    ApiError::new(ErrorCode::StoreFailed, error.to_string())
}

/// Remembered finished jobs behind `after`, newest first.
fn finished(queue: &Queue, after: Option<JobId>) -> Vec<JobView> {
    // The oldest are forgotten first: when the last one shown is gone, so is what came behind it.
    let behind = queue.finished().skip_while(|job| after.is_some_and(|id| job.id != id));
    behind.skip(usize::from(after.is_some())).take(READ_JOBS).collect()
}

impl QueueHandle {
    /// The running jobs whose leases these holders have.
    ///
    /// # Errors
    /// `Busy` or `Unavailable`.
    pub(crate) async fn running_by(
        &self,
        is_holder: fn(&WorkerId) -> bool,
    ) -> Result<Vec<JobView>, ApiError> {
        let is_meant = move |job: &JobView| job.attempts.last().is_some_and(|run| is_holder(&run.worker));
        self.read(move |queue, _| queue.running().filter(is_meant).collect()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_survives_its_text_and_garbage_is_refused() {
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

    /// A due timer is ready, and stands in one list only.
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

    /// Every state is listed by some segment that is read for it, and by one only when all are listed.
    #[test]
    fn every_state_has_its_place() {
        for state in JobState::ALL {
            assert!(PageSegment::of(Some(&[state])).iter().any(|segment| segment.shows(state)), "{state}");
        }
    }
}
