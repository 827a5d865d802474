//! Deletes the jobs of a queue page by page, so that the queue can do other work in between.
//!
//! The host applies [`Command::Purge`](crate::queue::Command::Purge) for one step, waits for the reply, and
//! calls [`PurgeStep::next`]. That call reads the store while the queue keeps running, and skips the pages
//! that have only newer jobs. A purge therefore finishes however fast producers add jobs.

use crate::id::{JobId, RequestId};
use crate::job::{Job, JobState};
use crate::queue::admin::state_of_stored;
use crate::queue::command::Stored;
use crate::queue::effect::Reply;
use crate::queue::ended::archive;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::queue::read::{self, Reads};
use crate::store::ReadError;
use crate::store::keys::{self, JobPosition, PageNo, QueueNo, region};
use crate::time::Timestamp;

/// The number of jobs that one step deletes in one commit.
const PAGE_JOBS: usize = 1_024;

/// A pass over one region of the store. The passes run in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    Ready,
    /// The jobs of groups, except those that wait for a retry. Deleting such a job first could start the jobs
    /// behind it in its ordered group.
    Grouped,
    Timers,
    /// The remaining jobs of groups, including delayed jobs that became due during the purge.
    GroupedAgain,
    Dead,
    Finished,
    /// The archive, with the page that the step reads.
    Archived(Option<PageNo>),
}

/// One step of a purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PurgeStep {
    /// Jobs that were enqueued after this time are kept.
    began: Timestamp,
    /// Whether dead and finished jobs are deleted too.
    all: bool,
    pass: Pass,
    /// The first and last position of the page. The first step of each pass has none: its reply waits for the
    /// queue's earlier writes, so that the pass can read them from the store.
    page: Option<(JobPosition, JobPosition)>,
}

impl PurgeStep {
    /// Returns the first step of a purge that deletes the waiting jobs that were enqueued until `began`. With
    /// `all`, it also deletes dead and finished jobs.
    pub fn first(began: Timestamp, all: bool) -> PurgeStep {
        PurgeStep { began, all, pass: Pass::Ready, page: None }
    }

    /// Finds the step after this one, or returns `None` if the purge is complete.
    ///
    /// # Errors
    /// [`ReadError`] when the store fails or is damaged.
    pub fn next(self, store: &(impl Reads + ?Sized), queue: QueueNo) -> Result<Option<PurgeStep>, ReadError> {
        let (region, next_pass) = match self.pass {
            Pass::Ready => (region::READY, Some(Pass::Grouped)),
            Pass::Grouped => (region::GROUPED, Some(Pass::Timers)),
            Pass::Timers => (region::TIMER, Some(Pass::GroupedAgain)),
            Pass::GroupedAgain => (region::GROUPED, self.all.then_some(Pass::Dead)),
            Pass::Dead => (region::DEAD, Some(Pass::Finished)),
            Pass::Finished => (region::KEPT, Some(Pass::Archived(None))),
            Pass::Archived(last) => return self.next_archived(store, queue, last),
        };
        let (start, end) = keys::queue_range(region, queue);
        let mut from = self.page.map_or_else(|| start.to_vec(), |(_, last)| key_after(last, queue));
        loop {
            let found = read::scan(store, &from, &end, PAGE_JOBS)?.stored;
            let Some((first, last)) = found.first().zip(found.last()) else {
                return Ok(next_pass.map(|pass| PurgeStep { pass, page: None, ..self }));
            };
            if found.iter().any(|stored| stored.job.enqueued_at <= self.began) {
                return Ok(Some(PurgeStep { page: Some((first.place, last.place)), ..self }));
            }
            from = key_after(last.place, queue);
        }
    }

    fn next_archived(
        self,
        store: &(impl Reads + ?Sized),
        queue: QueueNo,
        mut last: Option<PageNo>,
    ) -> Result<Option<PurgeStep>, ReadError> {
        while let Some(no) = archive::read::next_page(store, queue, last.map_or(0, |last| last + 1))? {
            if archive::read::page(store, queue, no)?
                .iter()
                .any(|stored| stored.job.enqueued_at <= self.began)
            {
                return Ok(Some(PurgeStep { pass: Pass::Archived(Some(no)), ..self }));
            }
            last = Some(no);
        }
        Ok(None)
    }

    /// Reads the jobs of this step. The queue must get no other command until it has received them, because
    /// it could otherwise not tell which of them are stale.
    ///
    /// # Errors
    /// [`ReadError`] when the store fails or is damaged.
    pub fn read(self, store: &(impl Reads + ?Sized), queue: QueueNo) -> Result<Vec<Stored>, ReadError> {
        if let Pass::Archived(Some(no)) = self.pass {
            return archive::read::page(store, queue, no);
        }
        let Some((first, last)) = self.page else { return Ok(Vec::new()) };
        let (mut from, end, mut jobs) = (first.key(queue).to_vec(), key_after(last, queue), Vec::new());
        // The page needs several scans if jobs were added to its range since it was found.
        loop {
            let found = read::scan(store, &from, &end, PAGE_JOBS)?;
            let more = found.stored.last().filter(|_| !found.exhausted).map(|last| last.place);
            jobs.extend(found.stored.into_iter().filter(|stored| stored.job.enqueued_at <= self.began));
            let Some(place) = more else { return Ok(jobs) };
            from = key_after(place, queue);
        }
    }

    fn selects(self, job: &Job, state: JobState) -> bool {
        let has_state = match self.pass {
            Pass::Dead | Pass::Finished | Pass::Archived(_) => state.is_final(),
            Pass::Grouped if job.awaits_retry() && job.run_at > self.began => false,
            _ => !state.is_final() && state != JobState::Running,
        };
        has_state && job.enqueued_at <= self.began
    }
}

/// Returns the smallest key after that of a position.
fn key_after(place: JobPosition, queue: QueueNo) -> Vec<u8> {
    [&place.key(queue)[..], &[0]].concat()
}

impl Queue {
    /// Executes one step of a purge, and replies with the number of deleted jobs.
    pub(crate) fn purge(
        &mut self,
        reply: RequestId,
        step: PurgeStep,
        found: Vec<Stored>,
        fx: &mut EffectsBuilder,
    ) {
        let mut jobs: Vec<(JobId, Option<Stored>)> =
            found.into_iter().map(|stored| (stored.job.id, Some(stored))).collect();
        if step.pass == Pass::Finished && step.page.is_none() {
            // Some of the finished jobs in memory are not in the store.
            jobs.extend(self.ended.begin_purge().map(|id| (id, None)));
        }
        let mut count = 0;
        for (id, stored) in jobs {
            let in_store = || stored.as_ref().map(|it| (&it.job, state_of_stored(it.place, &it.job)));
            if !self.in_memory(&id).or_else(in_store).is_some_and(|(job, state)| step.selects(job, state)) {
                continue;
            }
            self.split_batch(fx);
            if let Some(removed) = self.remove_job(&id, stored.map(Box::new)) {
                self.delete_removed(&removed, fx);
                count += 1;
            }
        }
        fx.reply(reply, Reply::Done(count));
    }
}
