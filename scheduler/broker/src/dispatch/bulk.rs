//! Runs bulk operations, which retry, cancel or delete all jobs that match a filter. They run in the
//! background on a few jobs at a time. They use the ordinary requests for lists and jobs, so all rules of
//! queues apply.
//!
//! A job that was created or changed after the operation started is skipped. If the operation confirms an
//! earlier dry run, the time of the dry run counts as its start.
//!
//! A caller that is limited to some queues changes only their jobs, and sees only the operations of callers
//! with the same queues.
//!
//! Operations are only kept in memory. After a restart, the user can start the same operation again to
//! process the remaining jobs.

pub(super) mod erasures;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use windlass_core::access::{Caller, Grant, QueuePattern};
use windlass_core::filter::Filter;
use windlass_core::job::{JobState, OnCancel, clip};
use windlass_core::limits;
use windlass_core::requests::{
    ApiError, BulkAct, BulkSpec, BulkState, BulkView, ErrorCode, JobPage, JobView,
};
use windlass_core::time::Timestamp;
use windlass_support::privacy;

use crate::access::{Access, Audit};
use crate::clock::Clock;
use crate::mutex::lock;
use crate::queue::{Act, JobPages, QueueRegistry};
use crate::task;

/// The maximum number of bulk operations that are kept in memory for listing, including running ones.
const KEPT_MAX: usize = 100;
/// The maximum number of running operations. It is small because each one reads the store and fills the
/// queues' mailboxes.
const RUNNING_MAX: usize = 4;
/// The maximum number of jobs that a rate-limited operation changes in one step.
const BURST_JOBS: u32 = 64;
/// The maximum number of further passes in which a cancellation looks for jobs that it has missed.
const CANCEL_SWEEPS_MAX: usize = 8;
/// The maximum length of the reason that a user can give for a bulk operation, in bytes.
const REASON_BYTES_MAX: usize = 512;

/// A cheap handle to all bulk operations.
#[derive(Clone)]
pub struct BulkOperations {
    registry: QueueRegistry,
    access: Access,
    clock: Clock,
    audit: Audit,
    /// The id of the next operation. The first is the number of audit entries. Each start adds an entry, so
    /// ids are not reused after a restart, and a client that waits for an old operation cannot get the
    /// outcome of a new one.
    next_id: Arc<AtomicU64>,
    /// Oldest first.
    known: Arc<Mutex<Vec<BulkEntry>>>,
    /// The erasures, which are stored.
    pub(super) erasures: Arc<erasures::Erasures>,
    /// Stops all operations when the namespace stops.
    shutdown: CancellationToken,
}

struct BulkEntry {
    view: BulkView,
    stop: CancellationToken,
    /// The queues of the caller that started the operation; empty for all.
    queues: Vec<QueuePattern>,
}

impl BulkEntry {
    fn is_visible_to(&self, grant: &Grant) -> bool {
        !grant.is_limited() || grant.queues == self.queues
    }
}

/// Returns the filter of an operation as text and parsed.
fn selection(spec: &BulkSpec, now: Timestamp) -> Result<(String, Filter), ApiError> {
    let (mut text, mut filter) = (spec.filter.trim().to_owned(), Filter::parse(&spec.filter)?);
    if filter.clone().without_as_of().is_empty() {
        let text = "a bulk operation needs a filter, such as state:dead; use state!=held for all jobs";
        return Err(ApiError::new(ErrorCode::Invalid, text));
    }
    // Otherwise a search for a tag would also start jobs that are due later or were cancelled.
    if spec.act == BulkAct::Retry && !filter.names_state() {
        (text, filter) = (format!("{text} state:dead"), filter.and(Filter::parse("state:dead")?));
    }
    if spec.dry_run && filter.as_of().is_none() {
        // The user confirms a dry run by sending this filter back. With `as_of`, the real run then selects
        // exactly the jobs that were counted.
        text = format!("{text} as_of:{}", now.to_rfc3339());
    }
    Ok((text, filter.at(now)))
}

/// Why an operation ended early.
enum BulkEnd {
    Stopped,
    Failed(ApiError),
}

impl From<ApiError> for BulkEnd {
    fn from(error: ApiError) -> BulkEnd {
        BulkEnd::Failed(error)
    }
}

impl BulkOperations {
    /// Creates an empty list of operations.
    pub fn new(
        registry: QueueRegistry,
        (access, audit): (Access, Audit),
        clock: Clock,
        erasures: erasures::Erasures,
    ) -> BulkOperations {
        let (known, shutdown) = (Arc::default(), CancellationToken::new());
        BulkOperations {
            registry,
            access,
            clock,
            next_id: Arc::new(audit.entries().into()),
            audit,
            known,
            erasures: Arc::new(erasures),
            shutdown,
        }
    }

    /// Starts an operation on the current runtime. It ends early if the caller's access token is revoked.
    /// `unaudited` is held until the end of the operation is in the audit log.
    ///
    /// # Errors
    /// Returns `Invalid` if the filter or the pace is invalid, and `Busy` if too many operations are running.
    pub(crate) fn start(
        &self,
        caller: &Caller,
        spec: BulkSpec,
        unaudited: TaskTrackerToken,
    ) -> Result<BulkView, ApiError> {
        let (stop, started_at) = (self.shutdown.child_token(), self.clock.now().wall);
        let (text, filter) = selection(&spec, started_at)?;
        if spec.pace == Some(0) {
            let text = "pace must be at least 1 job per second; leave it out for no limit";
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let (filter, queues) = (filter.within(&caller.grant.queues), caller.grant.queues.clone());
        let view = {
            let mut known = lock(&self.known);
            // The last slot is kept for the operators of all queues.
            let running_max = RUNNING_MAX - usize::from(caller.grant.is_limited());
            if known.iter().filter(|entry| !entry.view.state.is_over()).count() >= running_max {
                let text = format!(
                    "{running_max} bulk operations are already running; wait for one to finish, or \
                     cancel one"
                );
                return Err(ApiError::new(ErrorCode::Busy, text));
            }
            if known.len() >= KEPT_MAX
                && let Some(oldest) = known.iter().position(|entry| entry.view.state.is_over())
            {
                known.remove(oldest);
            }
            let id = match caller.grant.is_limited() {
                // The counter would reveal how much the operators of other queues have done.
                true => known.iter().map(|entry| entry.view.id + 1).fold(started_at.0, u64::max),
                false => self.next_id.fetch_add(1, Ordering::Relaxed),
            };
            let view = BulkView {
                id,
                act: spec.act,
                filter: text,
                reason: clip(spec.reason, REASON_BYTES_MAX),
                pace: spec.pace,
                dry_run: spec.dry_run,
                state: BulkState::Counting,
                scanned: 0,
                matched: 0,
                done: 0,
                skipped: 0,
                error: String::new(),
                started_at,
                ended_at: None,
            };
            known.push(BulkEntry { view: view.clone(), stop: stop.clone(), queues });
            view
        };
        tracing::info!(
            bulk = view.id,
            act = view.act.name(),
            filter = privacy::filter(&view.filter),
            reason = privacy::data(&view.reason),
            dry_run = view.dry_run,
            "bulk operation started"
        );
        let began = filter.as_of().unwrap_or(started_at);
        let (access, caller) = (self.access.clone(), caller.clone());
        let leaving = caller.clone();
        let run = BulkRun { bulks: self.clone(), caller, id: view.id, act: view.act, filter, began, stop };
        let running = run.drive(view.pace, view.dry_run, async move { access.leave(&leaving).await });
        task::spawn(async move {
            running.await;
            drop(unaudited);
        });
        Ok(view)
    }

    /// Lists the running operations and the recently ended ones, newest first.
    pub(crate) fn list(&self, grant: &Grant) -> Vec<BulkView> {
        let known = lock(&self.known);
        let visible = known.iter().rev().filter(|entry| entry.is_visible_to(grant));
        visible.map(|entry| entry.view.clone()).collect()
    }

    /// Returns one operation.
    ///
    /// # Errors
    /// Returns `NotFound` if there is no operation with this id.
    pub(crate) fn get(&self, grant: &Grant, id: u64) -> Result<BulkView, ApiError> {
        let known = lock(&self.known);
        let entry = find(&known, grant, id)?;
        Ok(entry.view.clone())
    }

    /// Stops an operation. The changes that it has already made are not undone.
    ///
    /// # Errors
    /// Returns `NotFound` for an unknown id, or `Conflict` if the operation has already ended.
    pub(crate) fn cancel(&self, grant: &Grant, id: u64) -> Result<BulkView, ApiError> {
        let known = lock(&self.known);
        let entry = find(&known, grant, id)?;
        if entry.view.state.is_over() {
            let text =
                format!("the bulk operation has already ended; its state is {}", entry.view.state.name());
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        entry.stop.cancel();
        Ok(entry.view.clone())
    }

    /// Stops the running operations, and any that are started later.
    pub(super) fn shut_down(&self) {
        self.shutdown.cancel();
    }

    fn change(&self, id: u64, change: impl FnOnce(&mut BulkView)) {
        if let Some(entry) = lock(&self.known).iter_mut().find(|entry| entry.view.id == id) {
            change(&mut entry.view);
        }
    }
}

fn find<'a>(known: &'a [BulkEntry], grant: &Grant, id: u64) -> Result<&'a BulkEntry, ApiError> {
    known.iter().find(|entry| entry.view.id == id && entry.is_visible_to(grant)).ok_or_else(|| {
        let text =
            format!("there is no bulk operation {id}; a restart or a change of owner stops an operation, so repeat it for any remaining jobs");
        ApiError::new(ErrorCode::NotFound, text)
    })
}

/// Returns whether the job would block the later jobs of its group if the group is ordered. That is the case
/// if the job is dead, or was waiting for a retry at `began`.
fn may_block_group(job: &JobView, began: Timestamp) -> bool {
    let waits = job.state == JobState::Dead || !job.attempts.is_empty() && job.run_at > began;
    waits && job.meta.group.is_some()
}

/// A running operation.
struct BulkRun {
    bulks: BulkOperations,
    caller: Caller,
    id: u64,
    act: BulkAct,
    /// Matches only jobs that were last changed before `began`.
    filter: Filter,
    began: Timestamp,
    stop: CancellationToken,
}

impl BulkRun {
    async fn drive(self, pace: Option<u32>, dry_run: bool, token_revoked: impl Future<Output = ()>) {
        let _guard = self.bulks.registry.writer().panic_guards().hold("a bulk operation");
        let work = async {
            self.count().await?;
            if !dry_run {
                self.bulks.change(self.id, |view| view.state = BulkState::Running);
                self.process_jobs(pace).await?;
            }
            Ok(())
        };
        // If the access token is revoked, stop the operation between two steps. Do not drop its future,
        // because jobs that are changed by requests still in flight would then be missing from the count.
        let watch = async {
            token_revoked.await;
            self.stop.cancel();
            std::future::pending::<std::convert::Infallible>().await
        };
        let ended = tokio::select! {
            ended = work => ended,
            never = watch => match never {},
        };
        let (state, error) = match ended {
            Ok(()) => (BulkState::Done, String::new()),
            Err(BulkEnd::Stopped) if self.bulks.shutdown.is_cancelled() => (
                BulkState::Failed,
                "the server was stopped; repeat the operation for the other jobs".to_owned(),
            ),
            Err(BulkEnd::Stopped) => (BulkState::Cancelled, String::new()),
            Err(BulkEnd::Failed(error)) => (BulkState::Failed, error.message),
        };
        let ended_at = Some(self.bulks.clock.now().wall);
        let known = find(&lock(&self.bulks.known), &Grant::ALL, self.id).map(|entry| entry.view.clone());
        let Ok(mut view) = known else { return };
        if state == BulkState::Done && !dry_run {
            // A job that matched during the initial count but not during the run was changed in between, so
            // it counts as skipped.
            view.skipped = view.matched.saturating_sub(view.done);
        }
        let (done, skipped) = (view.done, view.skipped);
        tracing::info!(bulk = self.id, state = state.name(), done, skipped, error, "bulk operation ended");
        view = BulkView { state, error, ended_at, ..view };
        if !dry_run {
            self.bulks.audit.record_bulk_end(&self.caller, &view).await;
        }
        self.bulks.change(self.id, |known| *known = view);
    }

    /// A failure hook has the payload and tags of its job, so a repeated cancellation of that job would
    /// select the hook, and lose its clean-up.
    fn wants(&self, job: &JobView) -> bool {
        let is_spared = self.act == BulkAct::Cancel && job.meta.run.ended.is_some();
        self.act.wants(job, self.began) && (!is_spared || self.filter.names_kind_or_id())
    }

    async fn count(&self) -> Result<(), BulkEnd> {
        let mut pages = self.bulks.registry.pages(&self.filter);
        while let Some(page) = self.next_page(&mut pages).await? {
            let matched = page.jobs.iter().filter(|job| self.wants(job)).count() as u64;
            self.bulks.change(self.id, |view| {
                view.scanned += page.scanned;
                view.matched += matched;
            });
        }
        Ok(())
    }

    /// Applies the action to all matching jobs. Jobs that block an ordered group are removed last, because
    /// removing one would start the later jobs of its group, which the operation may have to remove too.
    async fn process_jobs(&self, pace: Option<u32>) -> Result<(), BulkEnd> {
        let mut next_at = Instant::now();
        let mut has_deferred = false;
        let is_due = |job: &JobView| {
            let defers = self.act != BulkAct::Retry && may_block_group(job, self.began);
            has_deferred |= defers;
            !defers
        };
        self.pass(pace, &mut next_at, is_due).await?;
        if has_deferred {
            self.pass(pace, &mut next_at, |job| may_block_group(job, self.began)).await?;
        }
        // A job whose attempt fails during a pass can move to a position that the cursor has already passed,
        // so a cancellation makes further passes.
        for _ in (0..CANCEL_SWEEPS_MAX).filter(|_| self.act == BulkAct::Cancel) {
            let mut has_found = false;
            let is_left = |job: &JobView| {
                let is_left =
                    !job.cancel_requested && matches!(job.meta.run.on_cancel, None | Some(OnCancel::Wake));
                has_found |= is_left;
                is_left
            };
            self.pass(pace, &mut next_at, is_left).await?;
            if !has_found {
                break;
            }
        }
        Ok(())
    }

    /// Changes the matching jobs that `is_due` selects. `next_at` is the time at which the rate limit allows
    /// the next step.
    async fn pass(
        &self,
        pace: Option<u32>,
        next_at: &mut Instant,
        mut is_due: impl FnMut(&JobView) -> bool,
    ) -> Result<(), BulkEnd> {
        let at_once = pace.map_or(limits::PAGE_MAX, |pace| pace.min(BURST_JOBS)) as usize;
        let mut pages = self.bulks.registry.pages(&self.filter);
        while let Some(page) = self.next_page(&mut pages).await? {
            let wanted: Vec<JobView> =
                page.jobs.into_iter().filter(|job| self.wants(job) && is_due(job)).collect();
            for some in wanted.chunks(at_once) {
                tokio::select! {
                    biased;
                    () = self.stop.cancelled() => return Err(BulkEnd::Stopped),
                    () = tokio::time::sleep_until(*next_at) => {}
                }
                if let Some(pace) = pace {
                    // Measure the pause from now and not from the previous deadline, so that a slow step is
                    // not followed by a burst.
                    *next_at =
                        Instant::now() + Duration::from_secs(1).mul_f64(some.len() as f64 / f64::from(pace));
                }
                let mut done = 0;
                let outcome = self.apply_action(some, &mut done).await;
                let skipped = if outcome.is_ok() { some.len() as u64 - done } else { 0 };
                self.bulks.change(self.id, |view| {
                    (view.done, view.skipped) = (view.done + done, view.skipped + skipped);
                    // The initial count can miss a job that was moving between workers, so raise `matched` if
                    // necessary.
                    view.matched = view.matched.max(view.done + view.skipped);
                });
                outcome?;
            }
        }
        Ok(())
    }

    /// Reads the next page. An operation that has handled its last page is done, even if it has been stopped.
    async fn next_page(&self, pages: &mut JobPages<'_>) -> Result<Option<JobPage>, BulkEnd> {
        if pages.has_more() && self.stop.is_cancelled() {
            return Err(BulkEnd::Stopped);
        }
        Ok(pages.next(self.bulks.clock.now().wall).await?)
    }

    /// Applies the action to these jobs, and adds the number of changed jobs to `done`.
    async fn apply_action(&self, jobs: &[JobView], done: &mut u64) -> Result<(), ApiError> {
        let act = match self.act {
            BulkAct::Retry => Act::Retry,
            BulkAct::Cancel => Act::Cancel,
            BulkAct::Delete => Act::Delete,
        };
        for jobs in jobs.chunk_by(|a, b| a.queue == b.queue) {
            if let Some(queue) = self.bulks.registry.find(&jobs[0].queue) {
                queue.act_on(act, jobs, done).await?;
            }
        }
        Ok(())
    }
}
