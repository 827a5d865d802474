//! Limits single workers, and measures the demand for workers.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use windlass_core::access::{Caller, Grant, Operation, QueuePattern};
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::queue::Queue;
use windlass_core::requests::ops::{Demand, LimitWorker, LimitedWorkers};
use windlass_core::requests::{ApiError, ErrorCode, WorkerView, worker_from_text};
use windlass_core::store::ReadError;

use super::DispatcherParts;
use crate::access::rights::check_queues;
use crate::alerts::{read, writes};
use crate::queue::consumers::{QueueOps, connection_of};
use crate::queue::unwritten;
use crate::queue::worker_limits::key_of;

/// The name of the stored limits. Workers keep their ids when the server restarts.
const LIMITS: &str = "worker-limits";
/// The number of limits that are kept for workers that are not connected.
const ABSENT_LIMITS_MAX: usize = 1_000;

impl DispatcherParts {
    pub(crate) fn load_worker_limits(&self) -> Result<(), ReadError> {
        let stored: Vec<([u8; 16], u32)> = read(&self.writer, LIMITS)?;
        let limits = stored.into_iter().map(|(id, limit)| (WorkerId(id), limit));
        self.registry.worker_limits().all.send_replace(limits.collect());
        Ok(())
    }

    pub(super) async fn limit_workers(&self, call: LimitWorker) -> Result<LimitedWorkers, ApiError> {
        let (limits, text) = (self.registry.worker_limits(), call.worker.trim());
        let _changing = limits.changing.lock().await;
        let (workers, id) = (self.list_workers(&Grant::ALL).await?, worker_from_text(text).ok());
        let is_chosen = |it: &WorkerView| {
            // JSON shows only the beginning of a worker's id. That cannot select an AMQP connection, because
            // all of their ids begin alike.
            let has_id = Some(it.id) == id || connection_of(&it.id).is_none() && it.id.to_string() == text;
            has_id || !text.is_empty() && (it.name == text || it.host == text)
        };
        let keys: BTreeSet<_> = workers.iter().filter(|it| is_chosen(it)).map(|it| key_of(&it.id)).collect();
        let is_chosen = |it: &WorkerView| keys.contains(&key_of(&it.id));
        let chosen = LimitedWorkers { count: workers.iter().filter(|it| is_chosen(it)).count() as u64 };
        if chosen.count == 0 {
            let text = format!("no worker has the id, name or host {text:?}; see `windlass worker list`");
            return Err(ApiError::new(ErrorCode::NotFound, text));
        }
        let limit_of = |it: &WorkerView| if is_chosen(it) { call.concurrency } else { limits.of(&it.id) };
        let mut new: BTreeMap<_, _> =
            workers.iter().filter_map(|it| Some((key_of(&it.id), limit_of(it)?))).collect();
        // Keep the limits of workers that are not listed, because they may be suspended or disconnected only
        // for a while.
        let mut absent = limits.all.borrow().clone();
        absent.retain(|id, _| connection_of(id).is_none() && !keys.contains(id) && !new.contains_key(id));
        new.extend(absent.into_iter().take(ABSENT_LIMITS_MAX));
        // After a restart, the id of an AMQP connection may be that of another client.
        let stored =
            new.iter().filter(|(id, _)| connection_of(id).is_none()).map(|(id, limit)| (id.0, *limit));
        self.writer.write(writes(LIMITS, &Vec::from_iter(stored)), true).await.map_err(unwritten)?;
        let (old, mut ops) = (limits.all.send_replace(new.clone()), QueueOps::default());
        for (id, connection) in old.keys().chain(new.keys()).filter_map(|id| Some((id, connection_of(id)?))) {
            self.registry.consumers().table().limit_connection(connection, new.get(id).copied(), &mut ops);
        }
        ops.send();
        Ok(chosen)
    }

    /// Explains why the jobs of a queue wait, if it has workers but none of them takes jobs.
    pub(super) async fn why_workers_rest(&self, queue: &QueueName) -> Option<String> {
        let mut workers = present_workers(self).await?;
        workers.retain(|it| it.queues.iter().any(|(name, _)| name == queue));
        workers.iter_mut().for_each(|worker| self.registry.worker_limits().show_in(worker));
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

/// Returns the connected workers of all ports, without the limits of operators.
pub(super) async fn present_workers(parts: &DispatcherParts) -> Option<Vec<WorkerView>> {
    let mut workers = Vec::from_iter(parts.hub.list().await.ok()?.into_iter().map(|listed| listed.view));
    let consumers = parts.registry.consumers().table().list(parts.clock.now().mono);
    workers.extend(consumers.into_iter().map(|it| it.view).chain(parts.faktory.list_workers(&Grant::ALL)));
    workers.retain(|it| it.status != "away");
    Some(workers)
}
