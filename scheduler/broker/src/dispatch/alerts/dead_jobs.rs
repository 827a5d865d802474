//! Gathers the facts about dead jobs. It reads those of a queue only after their number has changed.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use windlass_core::alert::Deaths;
use windlass_core::failure::Cause;
use windlass_core::filter::quote;
use windlass_core::id::QueueName;
use windlass_core::job::JobState;
use windlass_core::queue::{Queue, read};
use windlass_core::requests::{ApiError, JobView};
use windlass_core::schedule::HEADER_SCHEDULE;

use super::Gathering;
use crate::mutex::lock;
use crate::queue::{Op, QueueHandle, ScanContext, ScanRequest, unreadable};

/// The causes are taken from this many of the newest dead jobs.
const READ_JOBS_MAX: usize = 128;
/// The kinds of a queue with more dead jobs are not counted, because that reads all of them.
const COUNTED_JOBS_MAX: u64 = 100_000;
/// The maximum number of queues whose kinds are counted at once, and the time to wait for each.
const COUNTED_QUEUES_MAX: usize = 4;
const COUNT_MS_MAX: u64 = 250;

impl Gathering<'_> {
    pub(super) async fn add_deaths(&mut self) -> Result<(), ApiError> {
        let (parts, mut counted) = (self.parts, 0);
        let known = &parts.history.alerts.deaths;
        let count_of = |queue: &QueueHandle| queue.figures().dead_now.load(Ordering::Relaxed);
        lock(known).retain(|name, _| parts.registry.find(name).is_some_and(|it| count_of(&it) > 0));
        for queue in parts.registry.visible_to(self.grant).into_iter().filter(|it| count_of(it) > 0) {
            let name = queue.name();
            // A queue with a dead-letter exchange forwards its dead jobs, so only those that stay raise an
            // alert here.
            if parts.router.settings_of(name).is_some_and(|it| it.dead_letter.is_some())
                && queue.kept_letters().is_none_or(|kept| kept.staying == 0)
            {
                continue;
            }
            let (count, last) = (count_of(&queue), queue.figures().last_dead.load(Ordering::Relaxed));
            let mut deaths = lock(known).get(name).cloned().unwrap_or_default();
            if (deaths.count, deaths.last) != (count, last) {
                self.update(&mut deaths, count, last, &self.newest_dead(&queue).await?);
            }
            if deaths.kinds.is_none() && deaths.count <= COUNTED_JOBS_MAX && counted < COUNTED_QUEUES_MAX {
                counted += 1;
                deaths.kinds = self.count_kinds(name, deaths.count).await;
            }
            lock(known).insert(name.clone(), deaths.clone());
            self.facts.deaths.insert(name.clone(), deaths);
        }
        Ok(())
    }

    fn update(&self, deaths: &mut Deaths, count: u64, last: u64, jobs: &[JobView]) {
        // A schedule has its own alert, which its next success or its deletion ends.
        let others = jobs.iter().filter(|job| job.header(HEADER_SCHEDULE).is_none());
        let causes = others.filter_map(|job| Cause::of(job).zip(job.ended_at));
        let is_all = jobs.len() as u64 >= count;
        deaths.update((count, last), causes, is_all, self.facts.now);
        deaths.kinds = is_all.then(|| by_kind(jobs.iter().map(|job| (&job.kind, 1))));
    }

    async fn newest_dead(&self, queue: &QueueHandle) -> Result<Vec<JobView>, ApiError> {
        queue.ask::<u64>(Op::Flush).await?;
        let end = queue.read(|queue, _| queue.history_end(JobState::Dead)).await?.unwrap_or(0);
        let (no, writer) = (queue.keys_no(), &self.parts.writer);
        let reading =
            writer.read(move |store| read::newest_in_history(store, no, JobState::Dead, end, READ_JOBS_MAX));
        let stored = reading.await.map_err(unreadable)?.stored;
        queue.read(move |queue: &Queue, _| stored.iter().filter_map(|it| queue.view_of(it)).collect()).await
    }

    /// Counts the dead jobs of each kind. Returns `None` unless the scan has found all `count` jobs in time.
    async fn count_kinds(&self, queue: &QueueName, count: u64) -> Option<BTreeMap<String, u64>> {
        let filter = format!("state:dead queue:{}", quote(queue.as_str()));
        let request = ScanRequest { filter, counts_failures: true, ..ScanRequest::default() };
        let (now, actions) = (self.parts.clock.now(), self.parts.audit.entries());
        let context = ScanContext { now, within_ms: Some(COUNT_MS_MAX), actions, is_temporary: &|_| false };
        let tally = self.parts.registry.tally(request, context).await.ok()?;
        let kinds = by_kind(tally.failures.iter().map(|(cause, jobs)| (&cause.kind, jobs.dead)));
        (kinds.values().sum::<u64>() == count).then_some(kinds)
    }
}

fn by_kind<'a>(counts: impl Iterator<Item = (&'a String, u64)>) -> BTreeMap<String, u64> {
    let mut kinds = BTreeMap::new();
    counts.for_each(|(kind, count)| *kinds.entry(kind.clone()).or_default() += count);
    kinds
}
