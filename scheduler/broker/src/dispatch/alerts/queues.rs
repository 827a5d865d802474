//! Gathers the facts about queues whose jobs wait or run.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use tokio::time::timeout;
use windlass_core::alert::facts::{RunningJob, WaitCause, WaitingQueue};
use windlass_core::id::QueueName;
use windlass_core::queue::{Length, Queue};
use windlass_core::requests::{JobView, QueueView};
use windlass_core::schedule::HEADER_SCHEDULE;

use super::{Gathering, NAMED_MAX, READ_TIMEOUT};
use crate::dispatch::DispatcherParts;
use crate::dispatch::jobs::blocked_by_dead_job;
use crate::dispatch::workers::present_workers;
use crate::queue::QueueHandle;

/// The number of running jobs among which a hanging run of a schedule is looked for.
const RUNNING_JOBS_MAX: usize = 64;

fn schedule_of(job: &JobView) -> Option<String> {
    job.header(HEADER_SCHEDULE).map(str::to_owned)
}

fn longest_running(queue: &Queue, limit: usize) -> Vec<RunningJob> {
    let describe = |job: JobView| {
        let attempt = job.attempts.last()?;
        Some(RunningJob {
            id: job.id,
            started_at: attempt.started_at,
            has_timeout: job.timeout_ms.is_some(),
            is_amqp: attempt.worker.is_amqp(),
            schedule: schedule_of(&job),
            queue: job.queue,
        })
    };
    queue.longest_running(None, limit).into_iter().filter_map(describe).collect()
}

impl Gathering<'_> {
    pub(super) async fn add_waiting(&mut self, queues: &[QueueView]) {
        let (parts, letter_queues) = (self.parts, dead_letter_queues(self.parts));
        let views = queues.iter().filter(|it| it.ready() > 0 && !parts.router.is_temporary(&it.name));
        self.facts.waiting.extend(views.map(|view| WaitingQueue {
            holds_letters: letter_queues.contains(&view.name),
            delay_ms: delay_ms_of(parts, &view.name),
            cause: None,
            view: view.clone(),
        }));
        self.leave_out_stopping_workers().await;
        self.facts.waiting.sort_by_key(|queue| Reverse(queue.view.ready()));
        // Only a few queues are asked why, because many may be late at once.
        let rules = parts.history.alerts.rules();
        for queue in self.facts.waiting.iter_mut().filter(|queue| queue.is_late(&rules)).take(NAMED_MAX) {
            queue.cause = wait_cause(parts, &queue.view.name).await;
        }
    }

    /// A worker that is stopping takes no further job, however long its last one runs.
    async fn leave_out_stopping_workers(&mut self) {
        if self.facts.waiting.iter().all(|queue| queue.view.workers == 0) {
            return;
        }
        let present = present_workers(self.parts).await.into_iter().flatten().map(|it| it.view);
        let stopping = present.filter(|it| it.status == "quiet");
        for (name, _) in stopping.flat_map(|worker| worker.queues) {
            let served = self.facts.waiting.iter_mut().filter(|queue| queue.view.name == name);
            served.for_each(|queue| queue.view.workers = queue.view.workers.saturating_sub(1));
        }
    }

    pub(super) async fn add_running(&mut self) {
        let (mut queues, now) = (self.parts.registry.visible_to(self.grant), self.parts.clock.now());
        queues.retain(|queue| queue.may_have_running_jobs(now));
        let reads =
            queues.iter().map(|queue| timeout(READ_TIMEOUT, queue.read(|it, _| longest_running(it, 1))));
        self.facts.running = join_all(reads).await.into_iter().flatten().flatten().flatten().collect();
    }
}

async fn wait_cause(parts: &DispatcherParts, name: &QueueName) -> Option<WaitCause> {
    let read = |queue: &Queue, _| {
        let blocked = queue.oldest_blocked_group().and_then(|group| Some((group.group, group.blocked_by?)));
        let schedule = queue.oldest_ready().and_then(|job| schedule_of(&job));
        (blocked, schedule, longest_running(queue, RUNNING_JOBS_MAX))
    };
    let (blocked, schedule, running) = parts.registry.find(name)?.read(read).await.ok()?;
    let obstacle = match &blocked {
        Some((group, dead)) => Some(blocked_by_dead_job(group, *dead)),
        None => parts.why_oldest_waits(name).await,
    };
    Some(WaitCause { obstacle, dead_job: blocked.map(|(_, dead)| dead), schedule, running })
}

/// Returns how long the jobs of a queue without workers may wait, for the metrics.
pub(in crate::dispatch) fn acceptable_delays(
    parts: &DispatcherParts,
    queues: &[QueueView],
) -> HashMap<QueueName, u64> {
    let (rules, letter_queues) = (parts.history.alerts.rules(), dead_letter_queues(parts));
    let delay = |QueueView { name, .. }: &QueueView| {
        let rules = rules.of(name);
        let unlimited = (rules.off || letter_queues.contains(name)).then_some(u64::MAX);
        Some((name.clone(), unlimited.or(rules.max_wait_ms).or_else(|| delay_ms_of(parts, name))?))
    };
    queues.iter().filter(|queue| queue.workers == 0 && queue.ready() > 0).filter_map(delay).collect()
}

/// Returns the number of jobs that have succeeded since the start. Work queues and delay queues can be
/// declared alike, and only this tells them apart.
fn succeeded_in(parts: &DispatcherParts, name: &QueueName) -> u64 {
    parts.registry.find(name).map_or(0, |queue| queue.figures().succeeded.load(Ordering::Relaxed))
}

/// Returns the delay of a queue whose messages only wait for their expiry.
fn delay_ms_of(parts: &DispatcherParts, name: &QueueName) -> Option<u64> {
    parts.router.delay_ms_of(name).filter(|_| succeeded_in(parts, name) == 0)
}

/// Returns the queues at which the dead letters of work queues end.
fn dead_letter_queues(parts: &DispatcherParts) -> BTreeSet<QueueName> {
    let is_from_work_queue = |(source, target): &(QueueName, QueueName)| {
        delay_ms_of(parts, source).is_none() && succeeded_in(parts, source) >= succeeded_in(parts, target)
    };
    parts
        .router
        .dead_letter_routes()
        .into_iter()
        .filter(is_from_work_queue)
        .map(|(_, target)| target)
        .collect()
}

/// Returns whether a queue refuses jobs because of an operator's length limit or a declared one.
pub(super) fn is_full(parts: &DispatcherParts, queue: &QueueHandle) -> bool {
    let reaches = |used: u64, max: Option<u64>| max.is_some_and(|max| max > 0 && used >= max);
    let with_one_more = || {
        let Length { jobs, bytes } = queue.figures().waiting();
        parts.registry.consumers().length_with(queue, Length { jobs: 1, bytes: bytes / jobs.max(1) })
    };
    queue
        .limited_length()
        .is_some_and(|it| reaches(it.length, it.max_length) || reaches(it.bytes, it.max_bytes))
        || parts.router.settings_of(queue.name()).is_some_and(|settings| settings.refuses(with_one_more))
}
