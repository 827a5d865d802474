//! Counts the jobs in a queue's history, and decides when and where to scan for jobs to delete.

use crate::job::{Job, JobState, record_bytes};
use crate::limits;
use crate::queue::admission::size::KEY_BYTES;
use crate::queue::{LoadFrom, Ticket};
use crate::requests::Retention;
use crate::time::Timestamp;

/// Scans start at multiples of this interval, in milliseconds, so that a busy queue deletes many jobs per
/// batch.
const INTERVAL_MS: u64 = 1_000;
/// The time after which jobs that a scan had to skip are checked again, in milliseconds. It is long because
/// there may be many of them.
const RECHECK_MS: u64 = 600_000;
/// The number of bytes that the first page of a scan reads. It is small because a slow queue has only one or
/// two jobs to delete. The size doubles with each further page.
const FIRST_PAGE_BYTES: usize = 1024;

/// The size of one stored job, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredSize {
    pub(crate) record: usize,
    pub(crate) steps: u64,
}

impl StoredSize {
    pub(crate) fn of(job: &Job, steps: u64) -> StoredSize {
        StoredSize { record: record_bytes(job), steps }
    }
}

/// The stored jobs of one final state.
#[derive(Debug, Clone, Default)]
struct List {
    jobs: u64,
    /// The size of the jobs without their steps.
    bytes: u64,
    step_bytes: u64,
    /// The sequence number at which the next scan starts. Earlier jobs were deleted or skipped.
    from: u64,
    /// The size of the jobs before `from`. They cannot be deleted, so they do not count against the size
    /// limit; otherwise every newer job would be deleted in their place.
    skipped_bytes: u64,
    /// When to scan from `from`.
    scan_at: Option<Timestamp>,
    /// When to scan from the beginning, because jobs were skipped.
    recheck_at: Option<Timestamp>,
}

impl List {
    /// Returns the size that counts against the size limit.
    fn counted_bytes(&self, counts_steps: bool) -> u64 {
        (self.bytes + if counts_steps { self.step_bytes } else { 0 }).saturating_sub(self.skipped_bytes)
    }

    /// Makes the next scan start at the first job.
    fn rewind(&mut self, scan_at: Option<Timestamp>) {
        (self.from, self.skipped_bytes, self.scan_at, self.recheck_at) = (0, 0, scan_at, None);
    }
}

/// A scan whose page is being read or processed.
#[derive(Debug)]
pub(crate) struct Scan {
    /// For each list, whether the scan reads it and has not reached a job that must stay.
    lists: [bool; 4],
    /// Whether the history was too large when the scan began. Only such a scan reads all lists that it needs
    /// to find the oldest jobs.
    by_size: bool,
    /// Whether the retention has changed since the scan began.
    is_outdated: bool,
}

impl Scan {
    pub(super) fn reads(&self, state: JobState) -> bool {
        self.lists[index(state)]
    }
}

/// The decision of a scan about one job.
pub(super) enum Fate {
    /// The scan of its list ends here.
    NotDue,
    Skipped,
    Deleted,
}

/// The retention of a queue, and the state of the lists that it applies to.
#[derive(Debug, Default)]
pub(crate) struct History {
    retention: Retention,
    /// Whether the size limit includes steps. A limit that was set before 0.1.2 does not, because the upgrade
    /// would then delete jobs.
    counts_steps: bool,
    /// Whether no job is deleted because of its age.
    is_held: bool,
    /// One list for each of [`Retention::STATES`].
    lists: [List; 4],
    /// The earliest time at which any list must be scanned.
    next_scan: Option<Timestamp>,
    scan: Option<Scan>,
    /// The batch that must be durable before the next scan. Waiting for it bounds the deleted jobs that are
    /// still in memory, for example while the disk is full.
    after: Ticket,
    page_bytes: usize,
    /// The size of the jobs that were added since the last scan began.
    added_bytes: usize,
}

/// Returns the index of a final state in [`Retention::STATES`].
fn index(state: JobState) -> usize {
    Retention::STATES.iter().position(|one| *one == state).unwrap_or(0)
}

fn round_up(at: Timestamp) -> Timestamp {
    Timestamp(at.0.div_ceil(INTERVAL_MS).saturating_mul(INTERVAL_MS))
}

fn earlier(a: Option<Timestamp>, b: Option<Timestamp>) -> Option<Timestamp> {
    a.into_iter().chain(b).min()
}

impl History {
    #[inline]
    pub(crate) fn retention(&self) -> Retention {
        self.retention
    }

    /// Sets the retention. It applies to the stored jobs after [`History::restart`].
    pub(super) fn set_retention(&mut self, retention: Retention) {
        self.retention = retention;
    }

    /// Sets whether the size limit includes steps. It applies after [`History::restart`].
    pub(crate) fn set_counts_steps(&mut self, counts_steps: bool) {
        self.counts_steps = counts_steps;
    }

    pub(crate) fn set_held(&mut self, is_held: bool, now: Timestamp) {
        self.is_held = is_held;
        self.restart(now);
    }

    pub(crate) fn is_held(&self) -> bool {
        self.is_held
    }

    pub(crate) fn counts_steps(&self) -> bool {
        self.counts_steps
    }

    /// Returns the size of all jobs without their steps, in bytes.
    pub(crate) fn record_bytes(&self) -> u64 {
        self.lists.iter().map(|list| list.bytes).sum()
    }

    /// Returns how many bytes of a job count against the size limit.
    fn counted(&self, size: StoredSize) -> u64 {
        size.record as u64 + KEY_BYTES + if self.counts_steps { size.steps } else { 0 }
    }

    /// Counts a signal of `new` bytes that a dead job gets in place of one of `old` bytes.
    pub(crate) fn count_signal(&mut self, old: u64, new: u64) {
        let list = &mut self.lists[index(JobState::Dead)];
        list.step_bytes = (list.step_bytes + new).saturating_sub(old);
    }

    /// Returns the number of jobs that have ended in `state`.
    pub(crate) fn jobs(&self, state: JobState) -> u64 {
        self.lists[index(state)].jobs
    }

    /// Returns the number of jobs in all lists, including the dead jobs.
    pub(crate) fn count(&self) -> u64 {
        self.lists.iter().map(|list| list.jobs).sum()
    }

    /// Returns the number and size of the jobs that count against the size limit.
    pub(crate) fn size(&self) -> (u64, u64) {
        let lists = Retention::STATES.into_iter().zip(&self.lists);
        let counted = lists.filter(|(state, _)| *state != JobState::Dead || self.retention.dead_ms.is_some());
        counted.fold((0, 0), |(jobs, bytes), (_, list)| {
            (jobs + list.jobs, bytes + list.counted_bytes(self.counts_steps))
        })
    }

    /// Counts a job that was found during recovery.
    pub(crate) fn recover(&mut self, state: JobState, size: StoredSize) {
        let list = &mut self.lists[index(state)];
        list.step_bytes += size.steps;
        list.jobs += 1;
        list.bytes += size.record as u64 + KEY_BYTES;
    }

    /// Counts a job that ends now.
    pub(crate) fn add(&mut self, state: JobState, size: StoredSize, now: Timestamp) {
        self.recover(state, size);
        self.added_bytes = self.added_bytes.saturating_add(size.record);
        let expiry = self.expiry(state, now);
        let list = &mut self.lists[index(state)];
        list.scan_at = earlier(list.scan_at, expiry);
        self.schedule(now);
    }

    /// Stops counting a job, because it is deleted or retried.
    pub(crate) fn remove(&mut self, state: JobState, seq: u64, size: StoredSize) {
        let counted = self.counted(size);
        let list = &mut self.lists[index(state)];
        if seq < list.from {
            list.skipped_bytes = list.skipped_bytes.saturating_sub(counted);
        }
        list.step_bytes = list.step_bytes.saturating_sub(size.steps);
        list.jobs = list.jobs.saturating_sub(1);
        list.bytes = list.bytes.saturating_sub(size.record as u64 + KEY_BYTES);
    }

    /// Schedules a scan of all lists from their beginning, after recovery or a change of the retention.
    pub(crate) fn restart(&mut self, now: Timestamp) {
        for state in Retention::STATES {
            let scan_at = self.expiry(state, now).map(|_| now);
            self.lists[index(state)].rewind(scan_at);
        }
        if let Some(scan) = &mut self.scan {
            scan.is_outdated = true;
        }
        self.schedule(now);
    }

    /// Returns a copy with another retention, and the time of its first scan. The copy lacks the lists that
    /// are no longer retained; the number of their jobs is returned too.
    pub(super) fn with_retention(&self, retention: Retention, now: Timestamp) -> (History, Timestamp, u64) {
        let counts_steps = self.counts_steps || retention.max_bytes != self.retention.max_bytes;
        let mut copy = History { retention, counts_steps, lists: self.lists.clone(), ..History::default() };
        let dropped = Retention::STATES
            .into_iter()
            .filter(|it| *it != JobState::Dead && retention.time_ms(*it).is_none());
        let jobs = dropped.map(|state| std::mem::take(&mut copy.lists[index(state)]).jobs).sum();
        copy.restart(now);
        (copy, round_up(now), jobs)
    }

    /// Delays the next scan until the batch `ticket` is durable.
    pub(super) fn wait_for(&mut self, ticket: Ticket) {
        self.after = ticket;
    }

    /// Returns when a job that has ended at `ended_at` is deleted, or `None` if it stays for ever.
    fn expiry(&self, state: JobState, ended_at: Timestamp) -> Option<Timestamp> {
        match self.retention.time_ms(state) {
            Some(_) if self.is_held => None,
            Some(ms) => Some(round_up(ended_at.plus_ms(ms))),
            None if state == JobState::Dead => None,
            None => Some(Timestamp(0)),
        }
    }

    /// Whether the size limit requires the deletion of jobs in `state`. Dead jobs need an operator's
    /// attention, so they are deleted early only if they alone exceed the limit.
    fn is_too_large(&self, state: JobState) -> bool {
        self.retention.max_bytes.is_some_and(|max| match state {
            JobState::Dead => {
                self.retention.dead_ms.is_some()
                    && self.lists[index(state)].counted_bytes(self.counts_steps) > max
            }
            _ => self.size().1 > max,
        })
    }

    /// Updates the time of the next scan.
    fn schedule(&mut self, now: Timestamp) {
        self.next_scan = None;
        for state in Retention::STATES {
            let by_size = self.is_too_large(state).then(|| round_up(now.plus_ms(1)));
            let list = &mut self.lists[index(state)];
            list.scan_at = earlier(list.scan_at, by_size);
            if list.jobs == 0 {
                (list.scan_at, list.recheck_at) = (None, None);
            }
            self.next_scan = earlier(self.next_scan, earlier(list.scan_at, list.recheck_at));
        }
    }

    /// Returns the time of the next scan, or `None` if none is needed or the queue is waiting for the store.
    #[inline]
    pub(crate) fn next_scan(&self, durable: Ticket) -> Option<Timestamp> {
        self.next_scan.filter(|_| self.scan.is_none() && durable >= self.after)
    }

    /// Starts a scan of the lists that are due, and returns the load that the caller must request.
    pub(crate) fn begin_scan(&mut self, now: Timestamp) -> LoadFrom {
        for list in self.lists.iter_mut().filter(|list| list.recheck_at.is_some_and(|at| at <= now)) {
            list.rewind(Some(now));
        }
        let from = Retention::STATES.map(|state| {
            let (is_too_large, list) = (self.is_too_large(state), &self.lists[index(state)]);
            let is_due = is_too_large || list.scan_at.is_some_and(|at| at <= now);
            (is_due && list.jobs > 0).then_some(list.from)
        });
        let by_size = self.is_too_large(JobState::Succeeded);
        self.scan = Some(Scan { lists: from.map(|from| from.is_some()), by_size, is_outdated: false });
        // A page may be larger than the jobs that ended during the previous page, so that deleting keeps up
        // with a busy queue.
        let catch_up = std::mem::take(&mut self.added_bytes).saturating_mul(2).min(limits::WINDOW_BYTES);
        self.page_bytes = (2 * self.page_bytes).clamp(FIRST_PAGE_BYTES, limits::LOAD_BYTES_MAX + catch_up);
        LoadFrom::History { from: Box::new(from), bytes: self.page_bytes }
    }

    /// Returns the scan whose page has been loaded, or `None` if that page must be ignored.
    pub(super) fn take_scan(&mut self) -> Option<Scan> {
        self.scan.take().filter(|scan| !scan.is_outdated)
    }

    /// Decides whether a job is too old, or must make room for newer jobs.
    pub(super) fn fate(
        &mut self,
        scan: &mut Scan,
        state: JobState,
        ended_at: Timestamp,
        is_protected: bool,
        now: Timestamp,
    ) -> Fate {
        let expiry = self.expiry(state, ended_at);
        let is_due = expiry.is_some_and(|at| at <= now) || scan.by_size && self.is_too_large(state);
        // A job with an end time in the future has ended while the clock was wrong. It must not delay the
        // deletion of the jobs after it.
        if !is_due && ended_at <= now {
            scan.lists[index(state)] = false;
            self.lists[index(state)].scan_at = expiry;
            return Fate::NotDue;
        }
        if is_due && !is_protected { Fate::Deleted } else { Fate::Skipped }
    }

    /// Records that a job stays although the scan continues after it.
    pub(super) fn skip(&mut self, state: JobState, size: StoredSize, now: Timestamp) {
        let counted = self.counted(size);
        let list = &mut self.lists[index(state)];
        list.skipped_bytes += counted;
        list.recheck_at = earlier(list.recheck_at, Some(now.plus_ms(RECHECK_MS)));
    }

    /// Moves the start of the next scan past the job with this sequence number.
    pub(super) fn advance(&mut self, state: JobState, seq: u64) {
        self.lists[index(state)].from = seq.saturating_add(1);
    }

    /// Schedules the next scan. `exhausted` is whether the page has reached the end of all its lists.
    pub(super) fn end_scan(&mut self, scan: &Scan, exhausted: bool, now: Timestamp) {
        // The jobs that remain after the end of a list were either skipped, or not durable when it was read.
        let next = if exhausted { round_up(now.plus_ms(1)) } else { now };
        for state in Retention::STATES.into_iter().filter(|state| scan.reads(*state)) {
            self.lists[index(state)].scan_at = Some(next);
        }
        self.schedule(now);
        if self.next_scan.is_none_or(|at| at > now) {
            self.page_bytes = 0;
        }
    }
}
