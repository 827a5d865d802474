//! Waits for many jobs with one request. Each queue gets one message for all its jobs, so that a request for
//! a thousand jobs does not fill the queue's mailbox.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use windlass_core::access::Grant;
use windlass_core::id::{JobId, QueueName};
use windlass_core::queue::{Command, Reply};
use windlass_core::requests::{ApiError, JobView};
use windlass_dashboard::EndedJob;

use super::DispatcherParts;
use super::jobs::{Purpose, Wanted, no_job};
use crate::queue::{Op, QueueHandle, next_request};

/// No further job is added to a response of this size, in bytes.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// After a job has ended, the response waits this long for each job that has not. Registering a job again
/// takes time, and the server may forget a result between two requests.
const PAUSE_PER_JOB: Duration = Duration::from_micros(100);
/// The longest time for which a response is held back after the first job has ended.
const GATHER_TIME_MAX: Duration = Duration::from_millis(500);

/// The waits that are registered with the queues. Dropping it cancels them.
struct Registered(Vec<(QueueHandle, Vec<Op>)>);

impl Drop for Registered {
    fn drop(&mut self) {
        self.0.drain(..).for_each(|(queue, cancellations)| queue.tell(cancellations));
    }
}

/// Receives the outcomes from the queues.
#[derive(Clone)]
struct Collector {
    outcomes: mpsc::Sender<EndedJob>,
    bytes: Arc<AtomicUsize>,
}

impl Collector {
    fn add(&self, index: usize, outcome: Result<Box<JobView>, ApiError>) {
        let bytes = outcome.as_deref().map_or(0, size_of_view);
        if self.bytes.fetch_add(bytes, Ordering::Relaxed) < RESPONSE_BYTES_MAX {
            // The channel has room for every job, but the request may have ended.
            let _ = self.outcomes.try_send((index, outcome));
        }
    }

    fn watch(&self, queue: QueueHandle, jobs: &[(usize, JobId)]) -> (QueueHandle, Vec<Op>) {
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
        (queue, cancellations)
    }
}

fn size_of_view(view: &JobView) -> usize {
    let errors: usize = view.attempts.iter().map(|attempt| attempt.error.len()).sum();
    view.payload.data.len() + view.result.as_ref().map_or(0, |result| result.data.len()) + errors
}

impl DispatcherParts {
    /// See [`windlass_dashboard::Backend::wait_for_jobs`].
    pub(super) async fn wait_for_jobs(
        &self,
        grant: &Grant,
        jobs: Vec<(JobId, Option<QueueName>)>,
        timeout: Duration,
    ) -> Result<Vec<EndedJob>, ApiError> {
        let (outcomes, received) = mpsc::channel(jobs.len().max(1));
        let collector = Collector { outcomes, bytes: Arc::default() };
        let mut by_queue = BTreeMap::new();
        for (index, (id, name)) in jobs.iter().enumerate() {
            match self.queue_of_job(Wanted { id: *id, queue: name.as_ref(), grant }).await {
                Ok(queue) => by_queue.entry(queue.no()).or_insert((queue, Vec::new())).1.push((index, *id)),
                Err(error) => collector.add(index, Err(error)),
            }
        }
        let registered =
            Registered(by_queue.into_values().map(|(queue, jobs)| collector.watch(queue, &jobs)).collect());
        drop(collector);
        let queues: Vec<_> = registered.0.iter().map(|(queue, _)| queue.clone()).collect();
        for queue in queues {
            // The jobs that have already ended are returned even with a timeout of zero.
            queue.read(|_, _| ()).await?;
        }
        let mut ended = gather(received, jobs.len(), Instant::now() + timeout).await;
        drop(registered);
        // The client asks again for a job whose queue was busy. It must pause if there is nothing else.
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

    async fn queue_of_job(&self, wanted: Wanted<'_>) -> Result<QueueHandle, ApiError> {
        match wanted.queue {
            Some(name) => self
                .registry
                .find(name)
                .filter(|_| wanted.grant.covers(name))
                .ok_or_else(|| no_job(wanted.id)),
            None => Ok(self.find_job(wanted, Purpose::Read).await?.0),
        }
    }
}

/// Waits for the first outcome until `deadline`, and then for those that follow closely.
async fn gather(mut received: mpsc::Receiver<EndedJob>, jobs: usize, deadline: Instant) -> Vec<EndedJob> {
    let (mut ended, mut until, mut latest) = (Vec::new(), deadline, None);
    while timeout_at(until, received.recv_many(&mut ended, jobs)).await.is_ok_and(|count| count > 0) {
        let (now, left) = (Instant::now(), u32::try_from(jobs - ended.len()).unwrap_or(u32::MAX));
        until = (now + PAUSE_PER_JOB * left).min(*latest.get_or_insert(now + GATHER_TIME_MAX));
    }
    ended
}
