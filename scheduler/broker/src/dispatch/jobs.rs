//! Handles the requests about one job, and explains why a job is not running.

mod follow;

use std::time::Duration;

use tokio::time::timeout;
use windlass_core::connection_memory::FREE_BYTES;
use windlass_core::id::{JobId, QueueName, RequestId};
use windlass_core::job::JobState;
use windlass_core::limits;
use windlass_core::queue::{Command, Queue};
use windlass_core::requests::Response;
use windlass_core::requests::suspended_at;
use windlass_core::requests::{ApiError, ErrorCode, GroupView, JobView, StartRate};
use windlass_core::time::{Now, Timestamp};

use super::DispatcherParts;
use super::usage::describe_shortage;
use super::wait_many::size_of_view;
use crate::queue::{Op, Purpose, QueueHandle, Wanted, next_request, stopping};

/// How long a wait goes on after its timeout if the job has ended, but that is not yet durable.
const COMMIT_WAIT: Duration = Duration::from_secs(2);

/// A guard that cancels the wait for a job when the request is dropped or times out.
struct CancelWait {
    queue: QueueHandle,
    request: RequestId,
    id: JobId,
}

impl Drop for CancelWait {
    fn drop(&mut self) {
        self.queue.post_or_refuse(Op::Tell(Command::Unwatch { reply: self.request, id: self.id }));
    }
}

impl DispatcherParts {
    pub(super) async fn get_job(&self, wanted: Wanted<'_>) -> Result<Box<JobView>, ApiError> {
        let (queue, mut view) = self.registry.find_job(wanted, Purpose::Read).await?;
        self.name_workers(std::slice::from_mut(&mut *view)).await;
        let waits = self.waiting_for(wanted.grant, &view).await;
        if !waits.is_empty() {
            view.set_waiting_for(&waits);
        } else if let Some(why) = self.why_waiting(&queue, &view).await {
            view.reason = why;
        }
        Ok(view)
    }

    /// Explains why the oldest ready job of a queue is not running. Returns `None` if it is only waiting for
    /// a free worker.
    pub(super) async fn why_oldest_waits(&self, name: &QueueName) -> Option<String> {
        let queue = self.registry.find(name)?;
        let oldest = queue.read(|queue, _| queue.oldest_ready()).await.ok()??;
        self.why_waiting(&queue, &oldest).await
    }

    /// Explains why a ready job is not running, if the cause is a pause, a limit or the lack of a suitable
    /// worker.
    async fn why_waiting(&self, queue: &QueueHandle, job: &JobView) -> Option<String> {
        if job.state == JobState::Scheduled {
            return why_scheduled_waits(queue, job).await;
        }
        if job.state != JobState::Ready {
            return None;
        }
        // If the queue is too busy to respond, no explanation is given.
        let read = |queue: &Queue, now: Now| (queue.snapshot(now).paused, queue.limits(now), now.wall);
        let (paused, limits, now) = queue.read(read).await.ok()?;
        if paused {
            return Some(format!("queue {} is paused", job.queue));
        }
        if let Some(shortage) = queue.shortage() {
            return Some(describe_shortage(&job.queue, shortage, &self.writer));
        }
        if let Some(name) = job.awaited(now) {
            return Some(suspended_at(name));
        }
        if let Some(why) = why_key_waits(queue, job).await {
            return Some(why);
        }
        if let Some(max) = limits.at_once.filter(|max| limits.running >= *max) {
            return Some(format!(
                "queue {} runs at most {max} jobs at once, and has {} running",
                job.queue, limits.running
            ));
        }
        if let Some((rate, at)) = limits.rate.zip(limits.next_start_at) {
            let (starts, [per, wait]) = (rate.starts, spans(rate, at.since_ms(now)));
            let queue = &job.queue;
            return Some(format!(
                "queue {queue} is rate limited to {starts} jobs per {per}; the next job can start in {wait}"
            ));
        }
        if let Some(why) = why_group_waits(queue, job).await {
            return Some(why);
        }
        if let Some(why) = why_kind_waits(queue, job).await {
            return Some(why);
        }
        if self.registry.consumers().table().lacks_memory(queue.no(), job.payload.data.len() as u64) {
            let advice =
                "close the consumers that have stalled (see `windlass worker list`), or raise --memory";
            return Some(format!("unacknowledged AMQP messages have reached their memory limit; {advice}"));
        }
        if let Some(why) = self.router.why_single_consumer_waits(queue).await {
            return Some(why);
        }
        let needs = job.needs().map(str::to_owned).collect::<Vec<_>>();
        if !needs.is_empty() && self.able_workers(&job.queue, &needs, None).await.is_empty() {
            let labels = needs.join(", ");
            return Some(format!("no worker of queue {} has the required labels: {labels}", job.queue));
        }
        let served = self.served().await.contains_key(&job.queue);
        if served && self.lacks_handler(queue, &job.kind, needs).await {
            return Some(format!("no worker of queue {} has a handler for the kind {}", job.queue, job.kind));
        }
        if let Some(why) = why_order_waits(queue, job).await {
            return Some(why);
        }
        if served {
            self.why_workers_rest(&job.queue).await
        } else {
            Some(format!("no worker takes jobs from queue {}", job.queue))
        }
    }

    /// Returns `true` if no connected worker of the queue has both these labels and a handler for this kind.
    async fn lacks_handler(&self, queue: &QueueHandle, kind: &str, labels: Vec<String>) -> bool {
        // Ask the table of workers as well as the queue. A worker that is busy with other queues may not have
        // fetched from this queue yet, so the queue would not know it.
        let (named, kind) = (self.able_workers(queue.name(), &labels, Some(kind)).await, kind.to_owned());
        let read = move |queue: &Queue, _: Now| {
            !queue.has_worker(&labels, &kind) && named.iter().all(|worker| queue.kinds_of(worker).is_some())
        };
        queue.read(read).await.unwrap_or(false)
    }

    /// Sends a command about the job to the queue that has it.
    pub(super) async fn act(
        &self,
        wanted: Wanted<'_>,
        command: Command,
    ) -> Result<Option<Box<JobView>>, ApiError> {
        let (queue, _) = self.registry.find_job(wanted, Purpose::Change).await?;
        let mut view = queue.ask_job(command).await?;
        if let Some(view) = &mut view {
            self.name_workers(std::slice::from_mut(&mut **view)).await;
        }
        Ok(view)
    }

    pub(super) async fn wait_job(
        &self,
        wanted: Wanted<'_>,
        timeout_ms: u64,
    ) -> Result<Box<JobView>, ApiError> {
        check_timeout(timeout_ms)?;
        let turn = self.budget.large_read().await;
        let (id, (queue, job)) = (wanted.id, self.registry.find_job(wanted, Purpose::Read).await?);
        let is_large_result = job.state.is_final() && size_of_view(&job) > FREE_BYTES;
        drop(job);
        let request = next_request();
        let watch = CancelWait { queue: queue.clone(), request, id };
        let mut ended = std::pin::pin!(queue.ask_job(Command::Watch { reply: request, id, known: None }));
        // The queue may load an ended job again for each wait, so the turn must cover that too.
        let at_once = if is_large_result { timeout(COMMIT_WAIT, &mut ended).await.ok() } else { None };
        drop(turn);
        let mut answer = match at_once {
            Some(answer) => Ok(answer),
            None => timeout(Duration::from_millis(timeout_ms), &mut ended).await,
        };
        let mut status = "wait again".to_owned();
        if answer.is_err() {
            let turn = self.budget.large_read().await;
            let job = self.get_job(Wanted { queue: Some(queue.name()), ..wanted }).await;
            drop(turn);
            match job {
                // The state in memory may never become durable, and the job would then run again.
                Ok(job) if job.state.is_final() => answer = timeout(COMMIT_WAIT, ended).await,
                Ok(job) => status = format!("it is {}", job.status_line(self.clock.now().wall)),
                Err(_) => {}
            }
        }
        let _turn = self.registry.wait_lookups.acquire().await;
        drop(watch);
        let Ok(answer) = answer else {
            let text = format!("job {id} has not ended within {timeout_ms} ms; {status}");
            return Err(ApiError::new(ErrorCode::Timeout, text));
        };
        let mut view = answer?.ok_or_else(stopping)?;
        self.name_workers(std::slice::from_mut(&mut *view)).await;
        Ok(view)
    }

    /// Adds the names of workers to the attempts, if known.
    pub(super) async fn name_workers(&self, jobs: &mut [JobView]) {
        let ids: std::collections::BTreeSet<_> =
            jobs.iter().flat_map(|job| &job.attempts).map(|attempt| attempt.worker).collect();
        if ids.is_empty() {
            return;
        }
        let names = self.workers.call(|workers, _| {
            let named = ids.into_iter().filter_map(|id| Some((id, workers.name_of(id)?.to_owned())));
            named.collect::<std::collections::BTreeMap<_, _>>()
        });
        let names = names.await.unwrap_or_default();
        for attempt in jobs.iter_mut().flat_map(|job| &mut job.attempts) {
            if let Some(name) = names.get(&attempt.worker) {
                attempt.worker_name.clone_from(name);
            }
        }
    }
}

/// Checks the timeout of a request that waits for a job or a workflow.
pub(super) fn check_timeout(timeout_ms: u64) -> Result<(), ApiError> {
    if timeout_ms <= limits::WAIT_MS_MAX {
        return Ok(());
    }
    let text =
        format!("the timeout must be at most {} ms; to wait longer, repeat the request", limits::WAIT_MS_MAX);
    Err(ApiError::new(ErrorCode::Invalid, text))
}

/// Formats the length of a rate limit's window and the time until the next start.
fn spans(rate: StartRate, wait_ms: u64) -> [humantime::FormattedDuration; 2] {
    let wait_ms = if wait_ms < 1_000 { wait_ms } else { wait_ms.next_multiple_of(1_000) };
    [rate.per_ms, wait_ms].map(|ms| humantime::format_duration(Duration::from_millis(ms)))
}

/// Explains what a scheduled job waits for besides its time.
async fn why_scheduled_waits(queue: &QueueHandle, job: &JobView) -> Option<String> {
    if job.awaits_children() {
        return Some("waits until the children of its job have stopped".to_owned());
    }
    let is_paused = queue.read(|queue, now| queue.snapshot(now).paused).await.ok()?;
    why_key_waits(queue, job).await.or_else(|| is_paused.then(|| format!("queue {} is paused", job.queue)))
}

/// Names the running job that a ready job is waiting for, if both have the unique option `rerun`.
async fn why_key_waits(queue: &QueueHandle, job: &JobView) -> Option<String> {
    let job = job.unique().map(|_| job.clone())?;
    let running = queue.read(move |queue, _| queue.running_before(&job)).await.ok()??;
    Some(format!("job {running} has the same unique key and is still running"))
}

pub(super) fn blocked_by_dead_job(group: &str, dead: JobId) -> String {
    format!("group {group} is blocked by the dead job {dead}; retry or delete that job")
}

/// Explains why the group of a ready job may not start any job at the moment.
async fn why_group_waits(queue: &QueueHandle, job: &JobView) -> Option<String> {
    let name = job.group()?.to_owned();
    let read = move |queue: &Queue, now: Now| Some((queue.group(&name)?, now.wall));
    let (group, now) = queue.read(read).await.ok()??;
    let name = &group.group;
    let in_words = |ms| humantime::format_duration(Duration::from_millis(ms));
    if let Some(dead) = group.blocked_by {
        return Some(blocked_by_dead_job(name, dead));
    }
    if let Some(until) = group.throttled_until {
        return Some(format!(
            "a worker has throttled group {name} for another {}",
            in_words(until.since_ms(now))
        ));
    }
    let wait_ms = group.next_start_at.map(|at| at.since_ms(now));
    if group.limits.in_order && group.running > 0 {
        return Some(format!("the jobs of group {name} run in order, and one is running"));
    }
    if let Some(why) = why_first_is_suspended(queue, &group, now).await {
        return Some(why);
    }
    // Report a pending retry only if the group has no rate limit. Otherwise `next_start_at` could be the time
    // of a retry or the time at which the rate limit allows the next start.
    if let Some(ms) = wait_ms.filter(|_| group.limits.in_order && group.limits.rate.is_none()) {
        return Some(format!(
            "the jobs of group {name} run in order, and the first job will be retried in {}",
            in_words(ms)
        ));
    }
    if let Some(max) = group.limits.at_once.filter(|max| group.running >= *max) {
        return Some(match max {
            0 => format!("group {name} is paused"),
            _ => format!("group {name} runs at most {max} jobs at once, and has {} running", group.running),
        });
    }
    let rate = group.limits.rate?;
    let (starts, [per, wait]) = (rate.starts, spans(rate, wait_ms?));
    Some(format!("group {name} is rate limited to {starts} jobs per {per}; the next job can start in {wait}"))
}

/// Names the first job of an ordered group, if that job is suspended.
async fn why_first_is_suspended(queue: &QueueHandle, group: &GroupView, now: Timestamp) -> Option<String> {
    let name = group.limits.in_order.then(|| group.group.clone())?;
    let first = queue.read(move |queue, _| queue.first_of_group(&name)).await.ok()??;
    let why = suspended_at(queue.job(first).await.ok()??.awaited(now)?);
    Some(format!("the jobs of group {} run in order, and job {first} is {why}", group.group))
}

/// Names the earlier job that a ready job is waiting for, if its group runs in order.
async fn why_order_waits(queue: &QueueHandle, job: &JobView) -> Option<String> {
    let name = job.group()?.to_owned();
    let read = move |queue: &Queue, _: Now| Some((queue.group(&name)?, queue.first_of_group(&name)?));
    let (group, first) = queue.read(read).await.ok()??;
    let waits = group.limits.in_order && first != job.id;
    waits.then(|| format!("the jobs of group {} run in order, and job {first} must run first", group.group))
}

/// Explains why no job of this job's kind may start at the moment.
async fn why_kind_waits(queue: &QueueHandle, job: &JobView) -> Option<String> {
    let name = job.kind.clone();
    let read = move |queue: &Queue, now: Now| Some((queue.kind(&name)?, now.wall));
    let (kind, now) = queue.read(read).await.ok()??;
    if let Some(max) = kind.limits.at_once.filter(|max| kind.running >= *max) {
        return Some(match max {
            0 => format!("jobs of kind {} are paused", job.kind),
            _ => format!(
                "at most {max} jobs of kind {} may run at once, and the queue has {} running",
                job.kind, kind.running
            ),
        });
    }
    let rate = kind.limits.rate?;
    let (starts, [per, wait]) = (rate.starts, spans(rate, kind.next_start_at?.since_ms(now)));
    Some(format!(
        "kind {} is rate limited to {starts} jobs per {per}; the next job can start in \
         {wait}",
        job.kind
    ))
}

/// Removes the data from a result. A job keeps the reason why it waits, which has only names and numbers.
pub(super) async fn for_support(
    parts: &DispatcherParts,
    result: Result<Response, ApiError>,
) -> Result<Response, ApiError> {
    let mut why = None;
    if let Ok(Response::Job(job)) = &result
        && let Some(queue) = parts.registry.find(&job.queue)
    {
        why = parts.why_waiting(&queue, job).await;
    }
    let mut response = windlass_core::hidden::hide(result)?;
    if let (Response::Job(job), Some(why)) = (&mut response, why) {
        job.reason = why;
    }
    Ok(response)
}
