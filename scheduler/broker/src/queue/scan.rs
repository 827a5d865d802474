//! Scans all jobs that may match a filter, a few hundred at a time, and adds the matches to a [`Tally`].

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use windlass_core::filter::Filter;
use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_core::requests::{ApiError, ErrorCode, JobView, StateCounts};
use windlass_core::time::Now;

use super::segments::QueueScan;
use super::tally::{JobRef, Tally};
use super::{QueueHandle, stopping};
use crate::mutex::lock;
use crate::store::writer::StoreWriter;

/// The number of queues that are asked at the same time.
const QUEUES_AT_ONCE: usize = 512;
/// The pause after a queue was too busy to respond.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// The state that a scan shares with the requests that wait for it.
pub(super) struct ScanState {
    pub(super) tally: Mutex<Tally>,
    /// The scan is abandoned at this time, unless another request asks for it.
    pub(super) wanted_until: Mutex<Instant>,
}

/// One scan.
pub(super) struct Scan {
    pub(super) filter: Filter,
    pub(super) queues: Vec<QueueHandle>,
    /// The time at which the scan was started.
    pub(super) now: Now,
    /// Only jobs that are older than this one are listed.
    pub(super) before: Option<JobRef>,
    pub(super) counts_failures: bool,
    pub(super) writer: StoreWriter,
    /// Each step takes a permit, so that a short scan is not stuck behind long ones.
    pub(super) steps: Arc<Semaphore>,
    pub(super) state: Arc<ScanState>,
}

impl Scan {
    /// Scans the queues.
    ///
    /// # Errors
    /// Returns the error of a queue or of the store, or `Timeout` if nobody wants the result any more.
    pub(super) async fn run(&self) -> Result<(), ApiError> {
        let required = self.filter.required_ids();
        let ids = required.clone().unwrap_or_else(|| self.filter.searched_id().into_iter().collect());
        for id in &ids {
            self.look_up(*id).await?;
        }
        if required.is_none() {
            for scan in self.plan().await? {
                self.scan_queue(scan, &ids).await?;
            }
        }
        Ok(())
    }

    /// Whether the queues' own counts are the result, so that only the newest jobs have to be found.
    fn needs_only_newest(&self) -> bool {
        !self.counts_failures && self.filter.tests_only_states_and_queues()
    }

    async fn look_up(&self, id: JobId) -> Result<(), ApiError> {
        for some in self.queues.chunks(QUEUES_AT_ONCE) {
            let lookups: Vec<_> = some.iter().map(|queue| queue.job(id)).collect();
            for answer in join_all(lookups).await {
                self.count(answer?.filter(|job| job.has_details()).as_deref().into_iter(), 0);
            }
        }
        Ok(())
    }

    /// Returns a scan for each queue that has jobs in the wanted states.
    async fn plan(&self) -> Result<Vec<QueueScan>, ApiError> {
        let wanted = self.filter.states().unwrap_or_else(|| JobState::ALL.to_vec());
        let mut scans = Vec::new();
        for some in self.queues.chunks(QUEUES_AT_ONCE) {
            let counts: Vec<_> = some.iter().map(|queue| self.counts_of(queue)).collect();
            for (queue, counts) in some.iter().zip(join_all(counts).await) {
                let mut counts = counts?;
                let scheduled = counts.get(&JobState::Scheduled).copied().unwrap_or(0);
                counts.retain(|state, count| *count > 0 && wanted.contains(state));
                let mut tally = lock(&self.state.tally);
                tally.progress.total += counts.values().sum::<u64>();
                // Retrying and scheduled jobs are stored together.
                if counts.contains_key(&JobState::Retrying) && !counts.contains_key(&JobState::Scheduled) {
                    tally.progress.total += scheduled;
                }
                if self.needs_only_newest() {
                    counts
                        .iter()
                        .for_each(|(state, count)| *tally.counts.entry(*state).or_default() += count);
                }
                if !counts.is_empty() {
                    scans.push(QueueScan::new(queue.clone(), &counts.into_keys().collect::<Vec<_>>()));
                }
            }
        }
        Ok(scans)
    }

    async fn counts_of(&self, queue: &QueueHandle) -> Result<StateCounts, ApiError> {
        loop {
            match queue.view(self.now).await {
                Err(error) => self.wait_if_busy(error).await?,
                Ok((view, _)) => return Ok(view.counts),
            }
        }
    }

    async fn scan_queue(&self, mut scan: QueueScan, looked_up: &[JobId]) -> Result<(), ApiError> {
        loop {
            self.check_wanted()?;
            let _step = self.steps.acquire().await.map_err(|_| stopping())?;
            let step = match scan.next(&self.writer, self.now.wall).await {
                Ok(Some(step)) => step,
                Ok(None) => return Ok(()),
                Err(error) => {
                    self.wait_if_busy(error).await?;
                    continue;
                }
            };
            self.count(step.jobs.iter().filter(|job| !looked_up.contains(&job.id)), step.scanned);
            let is_too_old = |job: &JobView| lock(&self.state.tally).newest.excludes(job.active_at());
            if step.has_only_older_left
                && self.needs_only_newest()
                && step.jobs.last().is_some_and(is_too_old)
            {
                scan.skip_segment();
            }
        }
    }

    fn count<'a>(&self, jobs: impl Iterator<Item = &'a JobView>, scanned: u64) {
        let matching: Vec<_> = jobs.filter(|job| self.filter.matches(job, self.now.wall)).collect();
        let mut tally = lock(&self.state.tally);
        tally.progress.scanned += scanned;
        tally.progress.total = tally.progress.total.max(tally.progress.scanned);
        for job in matching {
            if self.counts_failures {
                tally.count_failure(job);
                continue;
            }
            if !self.needs_only_newest() {
                *tally.counts.entry(job.state).or_default() += 1;
            }
            tally.list(job, self.before.as_ref());
        }
    }

    fn check_wanted(&self) -> Result<(), ApiError> {
        if Instant::now() > *lock(&self.state.wanted_until) {
            return Err(ApiError::new(ErrorCode::Timeout, "the search was abandoned; repeat the request"));
        }
        Ok(())
    }

    /// Pauses if a queue's mailbox was full, and returns any other error.
    async fn wait_if_busy(&self, error: ApiError) -> Result<(), ApiError> {
        if error.code != ErrorCode::Busy {
            return Err(error);
        }
        tokio::time::sleep(BUSY_PAUSE).await;
        self.check_wanted()
    }
}
