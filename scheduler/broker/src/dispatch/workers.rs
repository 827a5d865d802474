//! Limits single workers, and measures the demand for workers.

use futures_util::future::join_all;
use windlass_core::access::{Caller, Operation, QueuePattern};
use windlass_core::id::QueueName;
use windlass_core::queue::Queue;
use windlass_core::requests::ops::{Demand, LimitWorker, LimitedWorkers};
use windlass_core::requests::{ApiError, WorkerView};
use windlass_core::store::ReadError;
use windlass_core::workers::{LimitChange, Limits, Listed, with_limit};

use super::DispatcherParts;
use crate::access::rights::check_queues;
use crate::alerts::{read, writes};
use crate::queue::{QueueHandle, unwritten};
use crate::store::writer::StoreWriter;

/// The name of the stored limits. Workers keep their ids when the server restarts.
const LIMITS: &str = "worker-limits";

/// Reads the limits that operators have set for single workers.
///
/// # Errors
/// Fails if the store cannot be read, or the record is damaged.
pub fn stored_worker_limits(writer: &StoreWriter) -> Result<Limits, ReadError> {
    read(writer, LIMITS).map(Limits::from_stored)
}

impl DispatcherParts {
    pub(super) async fn limit_workers(&self, call: LimitWorker) -> Result<LimitedWorkers, ApiError> {
        let _changing = self.workers.changing_limits.lock().await;
        let plan = self
            .workers
            .call(move |workers, now| workers.plan_limit(now, call.worker.trim(), call.concurrency));
        let LimitChange { limits, count } = plan.await??;
        self.writer.write(writes(LIMITS, &limits.stored()), true).await.map_err(unwritten)?;
        self.workers.call(|workers, now| workers.set_limits(now, limits)).await?;
        Ok(LimitedWorkers { count: count as u64 })
    }

    /// Explains why the jobs of a queue wait, if it has workers but none of them takes jobs.
    pub(super) async fn why_workers_rest(&self, queue: &QueueName) -> Option<String> {
        let present = present_workers(self).await?.into_iter();
        let mut workers: Vec<WorkerView> = present.map(|it| with_limit(it.view, it.limit)).collect();
        workers.retain(|it| it.queues.iter().any(|(name, _)| name == queue));
        let all_rest = workers.iter().all(|it| matches!(&*it.status, "quiet" | "blocked"));
        (all_rest && !workers.is_empty())
            .then(|| format!("the workers of queue {queue} are quiet or blocked"))
    }

    pub(super) async fn demand(&self, caller: &Caller, names: &[QueueName]) -> Result<Demand, ApiError> {
        check_queues(caller, Operation::GetDemand, names)?;
        let (mut queues, mut sum) = (self.registry.visible_to(&caller.grant), Demand::default());
        let patterns: Vec<QueuePattern> =
            names.iter().filter_map(|name| name.as_str().parse().ok()).collect();
        let is_named =
            |queue: &QueueName| names.contains(queue) || patterns.iter().any(|it| it.covers(queue));
        queues.retain(|queue| names.is_empty() || is_named(queue.name()));
        for demand in join_all(queues.iter().map(|queue| queue.read(Queue::demand))).await {
            sum.demand += demand?;
        }
        Ok(sum)
    }
}

/// Returns the workers that are not away.
pub(super) async fn present_workers(parts: &DispatcherParts) -> Option<Vec<Listed<QueueHandle>>> {
    let mut workers = parts.workers.call(|workers, now| workers.list(now.mono)).await.ok()?;
    workers.retain(|it| it.view.status != "away");
    Some(workers)
}
