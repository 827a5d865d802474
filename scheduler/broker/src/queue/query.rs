//! Lists jobs page by page, in the order of their queues and [segments](super::segments).
//!
//! If the filter contains complete job ids, these jobs are looked up directly before any scan.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};
use windlass_core::filter::Filter;
use windlass_core::id::{JobId, QueueName, WorkerId};
use windlass_core::limits;
use windlass_core::requests::{ApiError, ErrorCode, JobPage, JobView};
use windlass_core::time::Timestamp;

use super::segments::{PageSegment, read_step};
use super::{Op, QueueHandle, QueueRegistry, no_queue};
use crate::store::writer::StoreWriter;

/// The default page size.
const LIMIT_DEFAULT: u32 = 50;
/// Maximum number of concurrent lookups by id. Each may return a full payload.
const LOOKUPS_AT_ONCE: usize = 64;
/// How long one page waits for the commits of its queues. A list must also work while nothing can be written.
const COMMITS_WAIT: Duration = Duration::from_secs(1);
/// Bytes of payloads, results and headers after which a page ends early.
pub(super) const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The position at which a page ended. It is opaque to callers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cursor {
    queue: QueueName,
    segment: PageSegment,
    /// The last key or id that was scanned, or empty at the start of the segment. For [`PageSegment::ById`],
    /// it is the next id to look up.
    last: Vec<u8>,
}

impl Cursor {
    pub(super) fn to_text(&self) -> String {
        let last = hex::encode(&self.last);
        format!("{}{last}.{}", char::from(self.segment as u8), self.queue.to_word())
    }

    pub(super) fn from_text(text: &str) -> Option<Cursor> {
        let (place, queue) = text.split_once('.')?;
        let mut chars = place.chars();
        let letter = chars.next()?;
        let mut segments = PageSegment::ALL.into_iter().chain([PageSegment::ById]);
        Some(Cursor {
            queue: QueueName::from_word(queue)?,
            segment: segments.find(|segment| char::from(*segment as u8) == letter)?,
            last: hex::decode(chars.as_str()).ok().filter(|last| last.len() <= 64)?,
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
    /// The index of each job in the page.
    places: HashMap<JobId, usize>,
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
            self.bytes += bytes_of(&job);
            // A job that moves on during the scan is found again.
            match self
                .places
                .get(&job.id)
                .map(|at| &mut self.page.jobs[*at])
                .filter(|it| it.queue == job.queue)
            {
                Some(earlier) => *earlier = job,
                None => {
                    self.places.insert(job.id, self.page.jobs.len());
                    self.page.jobs.push(job);
                }
            }
        }
    }
}

/// Returns the size of the parts of a job that can be large, in bytes.
pub(super) fn bytes_of(job: &JobView) -> usize {
    job.payload.data.len() + job.result.as_ref().map_or(0, |result| result.data.len()) + job.meta.bytes(0)
}

pub(super) fn bad_cursor() -> ApiError {
    let text = "invalid cursor; use one from a previous page, or omit it to start at the beginning";
    ApiError::new(ErrorCode::Invalid, text)
}

/// Reads all jobs that match a filter, in pages of the maximum size.
pub(crate) struct JobPages<'a> {
    registry: &'a QueueRegistry,
    filter: &'a Filter,
    cursor: Option<String>,
    has_more: bool,
}

impl JobPages<'_> {
    /// Returns `false` once the last page has been read.
    pub(crate) fn has_more(&self) -> bool {
        self.has_more
    }

    /// Reads the next page, or returns `None` after the last one. A page can be empty although more follow.
    ///
    /// # Errors
    /// See [`QueueRegistry::list_jobs`].
    pub(crate) async fn next(&mut self, now: Timestamp) -> Result<Option<JobPage>, ApiError> {
        if !self.has_more {
            return Ok(None);
        }
        let cursor = self.cursor.as_deref();
        let page = self.registry.list_jobs(self.filter, cursor, Some(limits::PAGE_MAX), now).await?;
        (self.cursor, self.has_more) = (page.next.clone(), page.next.is_some());
        Ok(Some(page))
    }
}

impl QueueRegistry {
    /// Returns a reader for all jobs that match the filter.
    pub(crate) fn pages<'a>(&'a self, filter: &'a Filter) -> JobPages<'a> {
        JobPages { registry: self, filter, cursor: None, has_more: true }
    }

    /// Returns the queues whose jobs can match the filter.
    ///
    /// # Errors
    /// Returns `NotFound` if the filter names one queue, which is unknown or which the caller may not see.
    pub(super) fn queues_for(&self, filter: &Filter) -> Result<Vec<QueueHandle>, ApiError> {
        let Some(name) = filter.named_queue() else {
            return Ok(self.all().into_iter().filter(|queue| filter.may_take_queue(queue.name())).collect());
        };
        let found = self.find(&name).filter(|queue| filter.reaches(queue.name()));
        let found = found.ok_or_else(|| no_queue(&name))?;
        // Another term may exclude the queue.
        Ok(Vec::from_iter(filter.may_take_queue(&name).then_some(found)))
    }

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
        let cursor = cursor.map(|text| Cursor::from_text(text).ok_or_else(bad_cursor)).transpose()?;
        let queues = self.queues_for(filter)?;
        let segments = PageSegment::of(filter.states().as_deref());
        let required = filter.required_ids();
        let searched = filter.searched_id();
        let ids = required.as_deref().unwrap_or(searched.as_slice());
        let page = JobPage::default();
        let mut filling =
            Filling { limit: limit as usize, page, places: HashMap::new(), bytes: 0, filter, ids, now };
        let is_scanning = cursor.as_ref().is_some_and(|cursor| cursor.segment != PageSegment::ById);
        if !is_scanning && !ids.is_empty() {
            let next = look_up(&queues, cursor.as_ref(), &mut filling).await?;
            filling.page.next = next.as_ref().map(Cursor::to_text);
        }
        if required.is_some() || filling.page.next.is_some() {
            return Ok(filling.page);
        }
        let cursor = cursor.filter(|_| is_scanning);
        let deadline = Instant::now() + COMMITS_WAIT;
        let first_ended = segments.iter().position(|segment| segment.has_ended_jobs());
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
                if (index == 0 || Some(index) == first_ended) && last.is_empty() {
                    // A job that has left one segment reaches the next one only with its commit.
                    let _ = timeout_at(deadline, queue.ask::<u64>(Op::Flush)).await;
                }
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
        let (seen, exhausted) = read_step(writer, queue, segment, &last, now).await?;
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

impl QueueHandle {
    /// Returns the running jobs whose lease holder satisfies `is_holder`.
    ///
    /// # Errors
    /// Returns `Busy` if the queue's mailbox is full, or `Unavailable` if the queue has stopped.
    pub async fn running_by(&self, is_holder: fn(&WorkerId) -> bool) -> Result<Vec<JobView>, ApiError> {
        let predicate = move |job: &JobView| job.attempts.last().is_some_and(|run| is_holder(&run.worker));
        self.read(move |queue, _| queue.running().filter(predicate).collect()).await
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::job::JobState::{self, Dead, Ready, Retrying, Scheduled};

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
