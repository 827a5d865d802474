//! Runs [scans](super::scan) in the background and shares their results between requests.
//!
//! A request starts a scan or joins one with the same filter and rights. If the scan does not end in time,
//! the request gets the last complete result, or else the part so far. A long scan is repeated only after ten
//! times its duration, so an open page costs at most a tenth of a core.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use windlass_core::access::QueuePattern;
use windlass_core::filter::Filter;
use windlass_core::id::QueueName;
use windlass_core::limits;
use windlass_core::requests::{ApiError, ErrorCode, JobSummary, JobView, ScanProgress};
use windlass_core::time::{Now, Timestamp};

use super::query::PAGE_BYTES_MAX;
use super::scan::{Scan, ScanState};
use super::tally::{JobRef, PAGE_JOBS, Tally};
use super::{QueueHandle, QueueRegistry, stopping};
use crate::mutex::lock;
use crate::task;

/// The number of scans that read jobs at the same moment.
const STEPS_AT_ONCE: usize = 2;
/// The maximum number of different scans whose results are kept. The one that was wanted least recently is
/// dropped.
const KEPT_MAX: usize = 64;
/// The default time for which a request waits for its scan, in milliseconds.
const WITHIN_MS_DEFAULT: u64 = 2_000;
/// A scan stops, and a result is dropped, when no request has asked for it for this long.
const UNWANTED_MAX: Duration = Duration::from_secs(30);
/// The result of a scan is reused for this multiple of its duration.
const PAUSE_FACTOR: u32 = 10;
/// The result of a scan that was quicker than this is never reused.
const QUICK: Duration = Duration::from_millis(50);

/// Describes a scan. Requests with the same description share it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct ScanRequest {
    pub(crate) filter: String,
    /// The queues that the caller may see; empty for all.
    pub(crate) visible_queues: Vec<QueuePattern>,
    pub(crate) cursor: Option<String>,
    pub(crate) skips_temporary: bool,
    /// Whether to count the jobs by failure instead of listing the newest.
    pub(crate) counts_failures: bool,
}

/// The circumstances of a request, which do not affect what a scan finds.
pub(crate) struct ScanContext<'a> {
    pub(crate) now: Now,
    pub(crate) within_ms: Option<u64>,
    /// A number that changes whenever an operator has changed something. A change ends the pause.
    pub(crate) actions: u64,
    pub(crate) is_temporary: &'a (dyn Fn(&QueueName) -> bool + Sync),
}

/// The scans of one namespace.
pub(crate) struct Scans {
    entries: Mutex<BTreeMap<ScanRequest, Entry>>,
    steps: Arc<Semaphore>,
}

impl Default for Scans {
    fn default() -> Scans {
        Scans { entries: Mutex::default(), steps: Arc::new(Semaphore::new(STEPS_AT_ONCE)) }
    }
}

struct Entry {
    newest: StartedScan,
    /// The last complete result, while `newest` is running.
    previous: Option<Arc<ScanState>>,
    /// Whether the result of `newest` must not be reused once it is complete.
    is_expired: bool,
}

/// A scan that is running or has ended.
#[derive(Clone)]
struct StartedScan {
    state: Arc<ScanState>,
    actions: u64,
    /// Once the scan has ended: the time until which its result is reused, or its error.
    end: watch::Receiver<Option<Result<Instant, ApiError>>>,
}

impl Entry {
    fn wanted_until(&self) -> Instant {
        *lock(&self.newest.state.wanted_until)
    }

    fn needs_new_scan(&self, actions: u64) -> bool {
        let is_abandoned = self.newest.end.has_changed().is_err();
        match &*self.newest.end.borrow() {
            Some(Ok(reused_until)) => {
                self.is_expired || Instant::now() >= *reused_until || self.newest.actions != actions
            }
            Some(Err(_)) => true,
            None => is_abandoned,
        }
    }

    fn last_complete(&self) -> Option<Arc<ScanState>> {
        let is_complete = matches!(*self.newest.end.borrow(), Some(Ok(_)));
        if is_complete { Some(Arc::clone(&self.newest.state)) } else { self.previous.clone() }
    }
}

impl ScanRequest {
    fn parsed_filter(&self) -> Result<Filter, ApiError> {
        let filter = Filter::parse(&self.filter);
        let filter = filter.map_err(|e| ApiError::new(ErrorCode::Invalid, format!("the filter: {e}")))?;
        Ok(filter.within(&self.visible_queues))
    }
}

impl QueueRegistry {
    /// Ends the pause of every search, so that its next request starts a new scan.
    pub(crate) fn expire_scans(&self) {
        let mut entries = lock(&self.notices().scans.entries);
        let searches = entries.iter_mut().filter(|(request, _)| !request.counts_failures);
        searches.for_each(|(_, entry)| entry.is_expired = true);
    }

    /// Counts the jobs that match a filter, and lists the newest.
    ///
    /// # Errors
    /// See [`tally`](QueueRegistry::tally).
    pub(crate) async fn summarize(
        &self,
        request: ScanRequest,
        context: ScanContext<'_>,
    ) -> Result<JobSummary, ApiError> {
        let (filter, now) = (request.parsed_filter()?, context.now.wall);
        let Tally { progress, counts, newest, .. } = self.tally(request, context).await?;
        let found: Vec<_> = newest.iter().cloned().collect();
        let (jobs, used) = self.current_views(&found[..found.len().min(PAGE_JOBS)], &filter, now).await?;
        let next = found[..used].last().filter(|_| used < found.len()).map(JobRef::to_cursor);
        Ok(JobSummary { counts, jobs, next, scan: progress })
    }

    /// Reads the jobs that a scan has found, and leaves out those that no longer match. Stops early if the
    /// jobs are large. Also returns how many of `found` it has used.
    ///
    /// # Errors
    /// Returns the error of a queue.
    pub(crate) async fn current_views(
        &self,
        found: &[JobRef],
        filter: &Filter,
        now: Timestamp,
    ) -> Result<(Vec<JobView>, usize), ApiError> {
        let read = |job: &JobRef| {
            let (queue, id) = (self.find(&job.queue), job.id);
            async move { Some(queue?.job(id).await) }
        };
        let reads: Vec<_> = found.iter().map(read).collect();
        let (mut jobs, mut bytes) = (Vec::<JobView>::new(), 0);
        for (used, answer) in join_all(reads).await.into_iter().enumerate() {
            if bytes >= PAGE_BYTES_MAX {
                return Ok((jobs, used));
            }
            let Some(job) = answer.transpose()?.flatten() else { continue };
            // A scan finds a job twice if its state changes meanwhile.
            let is_listed = jobs.iter().any(|listed| listed.id == job.id && listed.queue == job.queue);
            if job.has_details() && !is_listed && filter.matches(&job, now) {
                bytes += super::query::bytes_of(&job);
                jobs.push(*job);
            }
        }
        Ok((jobs, found.len()))
    }

    /// Starts or joins a scan, and returns its result.
    ///
    /// # Errors
    /// `Invalid` for a bad filter, cursor or waiting time, `NotFound` for an unknown queue, or the error of a
    /// queue or of the store.
    pub(crate) async fn tally(
        &self,
        request: ScanRequest,
        context: ScanContext<'_>,
    ) -> Result<Tally, ApiError> {
        let within_ms = context.within_ms.unwrap_or(WITHIN_MS_DEFAULT);
        if within_ms > limits::WAIT_MS_MAX {
            return Err(ApiError::new(
                ErrorCode::Invalid,
                format!("within_ms must be at most {}", limits::WAIT_MS_MAX),
            ));
        }
        let within = Duration::from_millis(within_ms);
        let (mut scan, previous) = self.join(request, &context, Instant::now() + within + UNWANTED_MAX)?;
        let ended = async { scan.end.wait_for(Option::is_some).await.ok().and_then(|end| end.clone()) };
        let state = match tokio::time::timeout(within, ended).await {
            Ok(Some(Ok(_))) => scan.state,
            Ok(Some(Err(error))) => return Err(error),
            Ok(None) => return Err(stopping()),
            Err(_) => previous.unwrap_or(scan.state),
        };
        Ok(lock(&state.tally).clone())
    }

    /// Returns the newest scan for a request, and the last complete result.
    fn join(
        &self,
        request: ScanRequest,
        context: &ScanContext<'_>,
        wanted_until: Instant,
    ) -> Result<(StartedScan, Option<Arc<ScanState>>), ApiError> {
        let mut entries = lock(&self.notices().scans.entries);
        entries.retain(|_, entry| entry.wanted_until() >= Instant::now());
        let entry = match entries.remove(&request) {
            Some(entry) if !entry.needs_new_scan(context.actions) => entry,
            old => Entry {
                newest: self.start(&request, context, wanted_until)?,
                previous: old.and_then(|old| old.last_complete()),
                is_expired: false,
            },
        };
        *lock(&entry.newest.state.wanted_until) = entry.wanted_until().max(wanted_until);
        if entries.len() >= KEPT_MAX
            && let Some(least) =
                entries.iter().min_by_key(|(_, entry)| entry.wanted_until()).map(|(key, _)| key.clone())
            && let Some(dropped) = entries.remove(&least)
        {
            *lock(&dropped.newest.state.wanted_until) = Instant::now();
        }
        let joined = (entry.newest.clone(), entry.last_complete());
        entries.insert(request, entry);
        Ok(joined)
    }

    fn start(
        &self,
        request: &ScanRequest,
        context: &ScanContext<'_>,
        wanted_until: Instant,
    ) -> Result<StartedScan, ApiError> {
        let filter = request.parsed_filter()?;
        let before = request
            .cursor
            .as_deref()
            .map(|text| JobRef::from_cursor(text).ok_or_else(super::query::bad_cursor));
        let before = before.transpose()?;
        let mut queues = self.queues_for(&filter)?;
        queues
            .retain(|queue: &QueueHandle| !(request.skips_temporary && (context.is_temporary)(queue.name())));
        let progress = ScanProgress { started_at: context.now.wall, ..ScanProgress::default() };
        let tally = Mutex::new(Tally { progress, ..Tally::default() });
        let state = Arc::new(ScanState { tally, wanted_until: Mutex::new(wanted_until) });
        let scan = Scan {
            filter,
            queues,
            now: context.now,
            before,
            counts_failures: request.counts_failures,
            writer: self.writer().clone(),
            steps: Arc::clone(&self.notices().scans.steps),
            state: Arc::clone(&state),
        };
        let (sender, end) = watch::channel(None);
        task::spawn(async move {
            let began = Instant::now();
            let result = scan.run().await;
            lock(&scan.state.tally).progress.complete = result.is_ok();
            let pause =
                Some(began.elapsed()).filter(|took| *took >= QUICK).unwrap_or_default() * PAUSE_FACTOR;
            sender.send_replace(Some(result.map(|()| Instant::now() + pause)));
        });
        Ok(StartedScan { state, actions: context.actions, end })
    }
}
