//! Reports the state of the whole node: queues, workers, connections and totals. Only queues that
//! the caller may see are included.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use windlass_core::access::{Grant, Need};
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::requests::{
    ApiError, ConnectionView, NodeView, Overview, QueueView, StateCounts, WorkerView,
};
use windlass_core::store::Room;
use windlass_core::store::StoreStats;
use windlass_core::workers::{Listed, with_limit};

use super::DispatcherParts;
use super::history::{STEP_MS, TotalsSample};
use crate::access::TakesJobs;
use crate::queue::QueueHandle;
use crate::store::writer::StoreWriter;

/// The maximum number of running jobs that are listed per worker.
const RUNNING_LISTED_MAX: usize = 100;

impl DispatcherParts {
    /// Returns the number of workers that serve each queue.
    pub(super) async fn served(&self) -> BTreeMap<QueueName, u32> {
        self.workers.call(|workers, _| workers.subscribers()).await.unwrap_or_default()
    }

    /// Returns the queue's workers that have all these labels, and that accept `kind` if it is given.
    pub(super) async fn able_workers(
        &self,
        queue: &QueueName,
        labels: &[String],
        kind: Option<&str>,
    ) -> Vec<WorkerId> {
        let (queue, labels, kind) = (queue.clone(), labels.to_vec(), kind.map(str::to_owned));
        let able =
            self.workers.call(move |workers, _| workers.able_workers(&queue, &labels, kind.as_deref()));
        able.await.unwrap_or_default()
    }

    /// Lists the queues that the caller may see, sorted by name. A queue is included if it has been used or
    /// declared, or if a worker subscribes to it.
    pub(super) async fn list_queues(&self, grant: &Grant) -> Result<Vec<QueueView>, ApiError> {
        self.views_of(self.registry.visible_to(grant)).await
    }

    /// Describes these queues, and leaves out those that [`list_queues`](Self::list_queues) would not list.
    pub(super) async fn views_of(&self, queues: Vec<QueueHandle>) -> Result<Vec<QueueView>, ApiError> {
        let workers = self.served().await;
        let now = self.clock.now();
        // The queue's figures do not say whether it is vacant, because they lag behind its first
        // confirmation.
        let answers = join_all(queues.iter().map(|queue| queue.view(now))).await;
        let mut views = Vec::with_capacity(queues.len());
        for (queue, answer) in queues.iter().zip(answers) {
            let (mut view, is_vacant) = answer?;
            if is_vacant && !workers.contains_key(queue.name()) && !self.router.is_declared(queue.name()) {
                continue;
            }
            let rates = self.history.rates_of(queue.name(), &TotalsSample::of(queue.figures(), now.mono));
            view.enqueue_rate = rates.enqueued;
            view.done_rate = rates.succeeded;
            view.workers = workers.get(queue.name()).copied().unwrap_or(0);
            views.push(view);
        }
        Ok(views)
    }

    /// Lists the workers of the queues that the caller may see, with their running jobs in those queues.
    pub(super) async fn list_workers(&self, grant: &Grant) -> Result<Vec<WorkerView>, ApiError> {
        let listed = self.workers.call(|workers, now| workers.list(now.mono)).await?;
        let complete = |Listed::<QueueHandle> { mut view, holders, limit }| async move {
            let mut by_queue: BTreeMap<_, (QueueHandle, Vec<WorkerId>)> = BTreeMap::new();
            for (holder, queue) in holders.into_iter().filter(|(_, queue)| grant.covers(queue.name())) {
                by_queue.entry(queue.no()).or_insert_with(|| (queue, Vec::new())).1.push(holder);
            }
            let asked = by_queue.into_values().map(|(queue, ids)| async move {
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
            with_limit(view, limit)
        };
        let mut workers = join_all(listed.into_iter().map(complete)).await;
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
            store: store_stats(&self.writer, grant),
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
            problems: self.problems(grant, &queues).await.into_iter().map(|alert| alert.text).collect(),
        })
    }

    pub(super) async fn workers_connected(&self, grant: &Grant) -> Result<usize, ApiError> {
        if grant.is_limited() {
            let workers = self.list_workers(grant).await?;
            return Ok(workers.iter().filter(|worker| worker.status != "away").count());
        }
        self.workers.call(|workers, _| workers.present().count()).await
    }

    /// Describes this node. Connections and memory depend on all clients, so they are hidden from callers
    /// that are limited to some queues.
    fn node_view(&self, grant: &Grant) -> NodeView {
        let node = NodeView {
            id: self.node.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_at: self.history.started_at,
            epoch: self.writer.store().epoch(),
            ..NodeView::default()
        };
        if grant.is_limited() {
            return node;
        }
        let members = self.cluster.members();
        NodeView {
            rss_bytes: crate::system::resident_bytes(),
            connections: self.connection_count(),
            members: members.into_iter().map(|m| (m.id, m.role, m.addr.to_string())).collect(),
            ..node
        }
    }

    /// Returns the number of native, Faktory and AMQP connections.
    pub(super) fn connection_count(&self) -> u32 {
        let amqp = self.registry.consumers().table().connection_count();
        self.budget.connections() + self.faktory_connections.taken() + u32::try_from(amqp).unwrap_or(0)
    }

    /// Lists the open connections. The names of tokens are shown only to those who could see them in the
    /// audit log.
    pub(super) fn connections(&self, grant: &Grant) -> Vec<ConnectionView> {
        let (listed, consumers) = (self.access.connections(), self.registry.consumers().table());
        let complete = |(mut view, takes_jobs): (ConnectionView, TakesJobs)| {
            view.worker |=
                matches!(takes_jobs, TakesJobs::IfConsuming(number) if consumers.is_worker(number));
            view.token.take_if(|_| !grant.role.allows(Need::Review));
            view
        };
        listed.into_iter().map(complete).collect()
    }
}

fn store_stats(writer: &StoreWriter, grant: &Grant) -> StoreStats {
    let mut stats = writer.store().stats();
    // Alert rules read this to learn that new jobs are refused, which a quota causes too.
    stats.space_low |= matches!(writer.room(), Room::Low | Room::Exhausted);
    if grant.is_limited() {
        return StoreStats { engine: stats.engine, space_low: stats.space_low, ..StoreStats::default() };
    }
    stats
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
        worker.free_slots = None;
    }
    !worker.queues.is_empty() || worker.running_count > 0
}
