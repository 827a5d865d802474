//! Waits for many jobs with one request. Each queue gets one message for the jobs that it has in memory, so
//! that a request for a thousand jobs does not fill the queue's mailbox.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use windlass_core::access::Grant;
use windlass_core::id::{JobId, QueueName};
use windlass_core::limits::WAIT_JOBS_MAX;
use windlass_core::queue::{Command, Reply};
use windlass_core::requests::ops::EndedJobs;
use windlass_core::requests::{ApiError, ErrorCode, JobView};
use windlass_core::time::Timestamp;

use super::DispatcherParts;
use super::jobs::check_timeout;
use crate::mutex::lock;
use crate::queue::{Op, QueueHandle, Wanted, next_request, no_job};

/// No further job is added to a response of this size, in bytes.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// After a job has ended, the response is delayed by this much for each unfinished job, so that it can
/// include more outcomes. The next request takes time to register the jobs again, and the server may delete a
/// result between the two requests.
const PAUSE_PER_JOB: Duration = Duration::from_micros(100);
/// The longest time for which a response is held back after the first job has ended.
const GATHER_TIME_MAX: Duration = Duration::from_millis(500);
/// The number of jobs on disk that are registered in one message. Reading them blocks the queue.
const STORED_AT_ONCE: usize = 8;

/// The position of a job in the request, with the ended job or the reason why it cannot be awaited.
type EndedJob = (usize, Result<Box<JobView>, ApiError>);

/// The jobs of one queue, with their positions in the request.
type JobsOfQueue = (QueueHandle, Vec<(usize, JobId)>);

/// The waits that are registered with the queues. Dropping it cancels them.
struct Registered(Vec<(QueueHandle, Vec<Op>)>);

impl Drop for Registered {
    fn drop(&mut self) {
        self.0.drain(..).for_each(|(queue, cancellations)| queue.tell(cancellations));
    }
}

/// The outcomes that fit into the response. Those that ended first take precedence, because the retention
/// deletes them first.
#[derive(Default)]
struct Outcomes {
    /// The key is the time at which the job ended, and its position in the request.
    by_end: BTreeMap<(Option<Timestamp>, usize), Result<Box<JobView>, ApiError>>,
    bytes: usize,
}

impl Outcomes {
    fn add(&mut self, index: usize, outcome: Result<Box<JobView>, ApiError>) {
        let size = |outcome: &Result<Box<JobView>, ApiError>| outcome.as_deref().map_or(0, size_of_view);
        self.bytes += size(&outcome);
        self.by_end.insert((outcome.as_ref().ok().and_then(|view| view.ended_at), index), outcome);
        while let Some(last) = self.by_end.last_entry()
            && self.bytes - size(last.get()) >= RESPONSE_BYTES_MAX
        {
            self.bytes -= size(&last.remove());
        }
    }
}

/// Receives the outcomes from the queues.
#[derive(Clone)]
struct Collector {
    outcomes: Arc<Mutex<Outcomes>>,
    /// Wakes the request. The channel closes when no further outcome can arrive.
    added: mpsc::Sender<()>,
}

impl Collector {
    fn add(&self, index: usize, outcome: Result<Box<JobView>, ApiError>) {
        lock(&self.outcomes).add(index, outcome);
        // The request may already have been woken, or may have ended.
        let _ = self.added.try_send(());
    }

    /// Returns when the jobs that have already ended are collected, so that a timeout of zero finds them. It
    /// leaves out the remaining jobs on disk if reading them would hold back an outcome.
    async fn register(self, all: Vec<JobsOfQueue>) -> Result<Registered, ApiError> {
        let (mut registered, mut stored, begun) = (Registered(Vec::new()), Vec::new(), Instant::now());
        for (queue, jobs) in all {
            let split = queue.read(|queue, _| jobs.into_iter().partition(|(_, id)| queue.may_store(id)));
            let (mut on_disk, in_memory): (Vec<_>, _) = split.await?;
            // Generated ids grow with time, so the jobs that may be left out are the newest.
            on_disk.sort_unstable_by_key(|(_, id)| *id);
            registered.0.push((queue.clone(), self.watch(&queue, &in_memory)));
            stored.push(on_disk);
        }
        for ((queue, cancellations), on_disk) in registered.0.iter_mut().zip(stored) {
            queue.read(|_, _| ()).await?;
            for part in on_disk.chunks(STORED_AT_ONCE) {
                let has_outcome = !lock(&self.outcomes).by_end.is_empty();
                if has_outcome && begun.elapsed() > GATHER_TIME_MAX {
                    break;
                }
                cancellations.extend(self.watch(queue, part));
                queue.read(|_, _| ()).await?;
            }
        }
        Ok(registered)
    }

    /// Returns the operations that cancel the waits.
    fn watch(&self, queue: &QueueHandle, jobs: &[(usize, JobId)]) -> Vec<Op> {
        let ops = |&(index, id): &(usize, JobId)| {
            let (reply, collector) = (next_request(), self.clone());
            let then = Box::new(move |answer: Result<Reply, ApiError>| {
                let view = answer.and_then(Option::<Box<JobView>>::try_from);
                collector.add(index, view.and_then(|view| view.ok_or_else(|| no_job(id))));
            });
            (
                Op::Ask(Command::Watch { reply, id, known: None }, then),
                Op::Tell(Command::Unwatch { reply, id }),
            )
        };
        let (watches, cancellations) = jobs.iter().map(ops).unzip();
        queue.post_all(watches);
        cancellations
    }
}

pub(super) fn size_of_view(view: &JobView) -> usize {
    let errors: usize = view.attempts.iter().map(|attempt| attempt.error.len()).sum();
    view.payload.data.len() + view.result.as_ref().map_or(0, |result| result.data.len()) + errors
}

impl DispatcherParts {
    /// Executes the native request.
    pub(super) async fn wait_jobs(
        &self,
        grant: &Grant,
        jobs: Vec<(JobId, Option<QueueName>)>,
        timeout_ms: u64,
    ) -> Result<EndedJobs, ApiError> {
        check_timeout(timeout_ms)?;
        if !(1..=WAIT_JOBS_MAX).contains(&jobs.len()) {
            let text = format!("wait for 1 to {WAIT_JOBS_MAX} jobs at a time, not {}", jobs.len());
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let ended = self.wait_for_jobs(grant, jobs, Duration::from_millis(timeout_ms)).await?;
        let ended = ended.into_iter().filter_map(|(index, outcome)| Some((index.try_into().ok()?, outcome)));
        Ok(ended.collect())
    }

    /// Waits until one of the jobs has ended or cannot be found, and returns it with some or all of the
    /// others that have. Returns none after `timeout`.
    async fn wait_for_jobs(
        &self,
        grant: &Grant,
        jobs: Vec<(JobId, Option<QueueName>)>,
        timeout: Duration,
    ) -> Result<Vec<EndedJob>, ApiError> {
        let deadline = Instant::now() + timeout;
        let (outcomes, (added, woken)) = (Arc::default(), mpsc::channel(1));
        let collector = Collector { outcomes: Arc::clone(&outcomes), added };
        let mut by_queue = BTreeMap::new();
        let only_queues = self.registry.only_queues(grant, &jobs).await;
        for (index, (id, name)) in jobs.iter().enumerate() {
            let queue = name.as_ref().or_else(|| only_queues.get(id)?.as_ref());
            match self.registry.queue_of_job(Wanted { id: *id, queue, grant }).await {
                Ok(queue) => by_queue.entry(queue.no()).or_insert((queue, Vec::new())).1.push((index, *id)),
                Err(error) => collector.add(index, Err(error)),
            }
        }
        let turn = self.budget.large_read().await;
        let registered = collector.register(by_queue.into_values().collect()).await?;
        drop(turn);
        let mut ended = gather(woken, jobs.len(), &outcomes, deadline).await;
        drop(registered);
        // A job whose queue was busy is left out, so that the client asks for it again. If no other outcome
        // remains, the error is returned, so that the client pauses first.
        let is_retryable =
            |(_, outcome): &mut EndedJob| outcome.as_ref().is_err_and(|e| e.code.is_retryable());
        let refusal = ended.extract_if(.., is_retryable).last().and_then(|(_, outcome)| outcome.err());
        if let Some(error) = refusal.filter(|_| ended.is_empty()) {
            return Err(error);
        }
        for (_, outcome) in &mut ended {
            if let Ok(view) = outcome {
                self.name_workers(std::slice::from_mut(&mut **view)).await;
            }
        }
        Ok(ended)
    }
}

/// Waits for the first outcome until `deadline`, and then briefly for further ones that fit into the
/// response.
async fn gather(
    mut woken: mpsc::Receiver<()>,
    jobs: usize,
    outcomes: &Mutex<Outcomes>,
    deadline: Instant,
) -> Vec<EndedJob> {
    let (mut until, mut latest) = (deadline, None);
    while let Ok(Some(())) = timeout_at(until, woken.recv()).await {
        let Outcomes { by_end, bytes } = &*lock(outcomes);
        if *bytes >= RESPONSE_BYTES_MAX {
            // The queues may soon forget the results that do not fit, so the client must ask again now.
            break;
        }
        let (now, left) = (Instant::now(), u32::try_from(jobs - by_end.len()).unwrap_or(u32::MAX));
        until = (now + PAUSE_PER_JOB * left).min(*latest.get_or_insert(now + GATHER_TIME_MAX));
    }
    let ended = std::mem::take(&mut *lock(outcomes)).by_end;
    ended.into_iter().map(|((_, index), outcome)| (index, outcome)).collect()
}
