//! Reports the state of the whole node: queues, workers, totals and warnings for operators. Only queues that
//! the caller may see are included.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use windlass_core::access::Grant;
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::job::JobState;
use windlass_core::queue::Queue;
use windlass_core::requests::{ApiError, NodeView, Overview, QueueView, StateCounts, WorkerView};
use windlass_core::store::StoreStats;

use super::DispatcherParts;
use super::history::{STEP_MS, TotalsSample};
use crate::queue::QueueHandle;

/// The maximum number of running jobs that are listed per worker.
const RUNNING_LISTED_MAX: usize = 100;
/// The overview shows a warning if the oldest ready job has waited this long.
const OLD_WAIT_MS: u64 = 5 * 60 * 1_000;
/// The maximum number of queues or schedules that are named for each kind of warning. The rest are only
/// counted.
const NAMED_MAX: usize = 5;

impl DispatcherParts {
    /// Returns the number of workers that serve each queue.
    pub(super) async fn served(&self) -> HashMap<QueueName, u32> {
        let mut workers = self.hub.subscribers().await;
        let consumers = self.registry.consumers().table().subscribers();
        for (queue, count) in self.faktory.subscribers().into_iter().chain(consumers) {
            *workers.entry(queue).or_default() += count;
        }
        workers
    }

    /// Returns whether the queue has a worker with all these labels.
    pub(super) async fn has_worker(&self, queue: &QueueName, labels: &[String]) -> bool {
        let has_consumer = labels.is_empty() && self.registry.consumers().table().serves(queue);
        has_consumer || self.faktory.has_worker(queue, labels) || self.hub.has_worker(queue, labels).await
    }

    /// Lists the queues that the caller may see, sorted by name. A queue is included if it has been used or
    /// declared, or if a worker subscribes to it.
    pub(super) async fn list_queues(&self, grant: &Grant) -> Result<Vec<QueueView>, ApiError> {
        let workers = self.served().await;
        let mut queues = self.visible_queues(grant);
        queues.retain(|queue| {
            !queue.is_vacant() || workers.contains_key(queue.name()) || self.router.is_declared(queue.name())
        });
        let views = join_all(queues.iter().map(|queue| queue.read(Queue::snapshot))).await;
        let now = self.clock.now().mono;
        let complete = |(queue, view): (&QueueHandle, Result<QueueView, ApiError>)| {
            let mut view = view?;
            let rates = self.history.rates_of(queue.name(), &TotalsSample::of(queue.figures(), now));
            view.enqueue_rate = rates.enqueued;
            view.done_rate = rates.succeeded;
            view.workers = workers.get(queue.name()).copied().unwrap_or(0);
            Ok(view)
        };
        queues.iter().zip(views).map(complete).collect()
    }

    pub(super) fn visible_queues(&self, grant: &Grant) -> Vec<QueueHandle> {
        let mut queues = self.registry.all();
        queues.retain(|queue| grant.covers(queue.name()));
        queues
    }

    /// Lists the workers of the queues that the caller may see, with their running jobs in those queues.
    pub(super) async fn list_workers(&self, grant: &Grant) -> Result<Vec<WorkerView>, ApiError> {
        let listed = self.hub.list().await?.into_iter().map(|listed| {
            let holders = listed.queues.into_iter().map(|queue| (queue, vec![listed.view.id])).collect();
            (listed.view, holders)
        });
        let connections = self.registry.consumers().table().list(self.clock.now().mono);
        let listed = listed.chain(connections.into_iter().map(|listed| (listed.view, listed.holders)));
        let complete = |(mut view, holders): (WorkerView, Vec<(QueueHandle, Vec<WorkerId>)>)| async move {
            let visible = holders.into_iter().filter(|(queue, _)| grant.covers(queue.name()));
            let asked = visible.map(|(queue, ids)| async move {
                queue
                    .read(move |queue, _| ids.iter().flat_map(|id| queue.running_of(id)).collect::<Vec<_>>())
                    .await
            });
            // The jobs of a queue that is too busy to respond are left out.
            let mut running: Vec<_> = join_all(asked).await.into_iter().flatten().flatten().collect();
            running.sort_by_key(|job| (job.started_at, job.id));
            view.running_count = u32::try_from(running.len()).unwrap_or(u32::MAX);
            running.truncate(RUNNING_LISTED_MAX);
            view.running = running;
            view
        };
        let mut workers = join_all(listed.map(complete)).await;
        workers.extend(self.faktory.list_workers(grant));
        workers.retain_mut(|worker| serves(grant, worker));
        workers.sort_by(|a, b| a.name.cmp(&b.name).then(a.id.cmp(&b.id)));
        Ok(workers)
    }

    pub(super) async fn overview(&self, grant: &Grant) -> Result<Overview, ApiError> {
        let queues = self.list_queues(grant).await?;
        let workers = self.workers_connected(grant).await?;
        let total = self.total(grant);
        let mut counts = StateCounts::new();
        for (state, count) in queues.iter().flat_map(|queue| &queue.counts) {
            *counts.entry(*state).or_default() += count;
        }
        let rates = self.history.rates(grant, &total);
        Ok(Overview {
            node: self.node_view(grant),
            store: self.store_stats(grant),
            counts,
            queues: u32::try_from(queues.len()).unwrap_or(u32::MAX),
            workers: u32::try_from(workers).unwrap_or(u32::MAX),
            oldest_wait_ms: queues.iter().map(|queue| queue.oldest_wait_ms).max().unwrap_or(0),
            enqueue_rate: rates.enqueued,
            done_rate: rates.succeeded,
            fail_rate: rates.failed,
            totals: [total.enqueued, total.succeeded, total.failed, total.dead],
            history: self.history.points(grant),
            history_step_ms: STEP_MS,
            problems: self.problems(grant, &queues).await,
        })
    }

    pub(super) async fn workers_connected(&self, grant: &Grant) -> Result<usize, ApiError> {
        if grant.is_limited() {
            let workers = self.list_workers(grant).await?;
            return Ok(workers.iter().filter(|worker| worker.status != "away").count());
        }
        let listed = self.hub.list().await?;
        let connected = listed.iter().filter(|worker| worker.view.status != "away").count();
        Ok(connected + self.registry.consumers().table().workers() + self.faktory.workers_connected())
    }

    /// Describes this node. Connections and memory depend on all clients, so they are hidden from callers
    /// that are limited to some queues.
    fn node_view(&self, grant: &Grant) -> NodeView {
        let node = NodeView {
            id: self.node.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_at: self.started_at,
            epoch: self.writer.store().epoch(),
            ..NodeView::default()
        };
        if grant.is_limited() {
            return node;
        }
        let members = self.cluster.members();
        NodeView {
            rss_bytes: crate::system::resident_bytes(),
            connections: self.budget.connections() + self.faktory.connections(),
            members: members.into_iter().map(|m| (m.id, m.role, m.addr.to_string())).collect(),
            ..node
        }
    }

    fn store_stats(&self, grant: &Grant) -> StoreStats {
        let stats = self.writer.store().stats();
        if grant.is_limited() {
            return StoreStats { engine: stats.engine, space_low: stats.space_low, ..StoreStats::default() };
        }
        stats
    }

    async fn problems(&self, grant: &Grant, queues: &[QueueView]) -> Vec<String> {
        let mut problems = self.obstacles();
        if !grant.is_limited() {
            problems.extend(self.tls.as_ref().and_then(|tls| tls.identity.trouble(self.clock.now().wall)));
            problems.extend(self.registry.notices().outboxes.problems());
        }
        let stopped = self.visible_queues(grant);
        let stopped = stopped.iter().filter(|queue| queue.figures().stopped.load(Ordering::Relaxed));
        problems.extend(stopped.take(NAMED_MAX).map(|queue| {
            format!(
                "queue {} has stopped writing to the store; check the server's log, then restart the server",
                queue.name()
            )
        }));
        let ready = |queue: &QueueView| queue.counts.get(&JobState::Ready).copied().unwrap_or(0);
        let waiting = || queues.iter().filter(|queue| ready(queue) > 0);
        add_warnings(&mut problems, waiting().filter(|queue| queue.paused), |queue| {
            format!("queue {} is paused; waiting jobs: {}", queue.name, ready(queue))
        });
        add_warnings(&mut problems, waiting().filter(|queue| !queue.paused && queue.workers == 0), |queue| {
            format!("no worker takes jobs from queue {}; waiting jobs: {}", queue.name, ready(queue))
        });
        let old =
            |queue: &&QueueView| !queue.paused && queue.workers > 0 && queue.oldest_wait_ms >= OLD_WAIT_MS;
        let mut reasons = HashMap::new();
        for queue in waiting().filter(old).take(NAMED_MAX).collect::<Vec<_>>() {
            reasons.extend(self.why_oldest_waits(&queue.name).await.map(|why| (&queue.name, why)));
        }
        add_warnings(&mut problems, waiting().filter(old), |queue| {
            let minutes = queue.oldest_wait_ms / 60_000;
            let why = reasons.get(&queue.name).map_or("add workers", String::as_str);
            format!("the oldest job of queue {} has waited for {minutes} minutes; {why}", queue.name)
        });
        let (schedules, count) = self.schedules.oddities(grant, NAMED_MAX).await;
        let more = count - schedules.len();
        problems.extend(schedules);
        if more > 0 {
            problems.push(format!("other schedules with warnings: {more}"));
        }
        problems
    }
}

/// Removes the queues that the caller may not see from `worker`. Returns whether the worker should still be
/// listed.
fn serves(grant: &Grant, worker: &mut WorkerView) -> bool {
    if !grant.is_limited() {
        return true;
    }
    let all = worker.queues.len();
    worker.queues.retain(|(queue, _)| grant.covers(queue));
    if worker.queues.len() < all {
        // Hide the worker's job kinds and free slots, which would reveal information about queues that the
        // caller may not see.
        worker.kinds.clear();
        worker.free_slots = 0;
    }
    !worker.queues.is_empty() || worker.running_count > 0
}

/// Adds a warning for each of the first [`NAMED_MAX`] queues, and one more that counts the rest.
fn add_warnings<'a>(
    problems: &mut Vec<String>,
    queues: impl Iterator<Item = &'a QueueView>,
    text: impl Fn(&QueueView) -> String,
) {
    let mut more = 0;
    for (index, queue) in queues.enumerate() {
        if index < NAMED_MAX {
            problems.push(text(queue));
        } else {
            more += 1;
        }
    }
    if more > 0 {
        problems.push(format!("other queues with the same problem: {more}"));
    }
}
