//! Answers questions about the workers: the list, their names, and who serves a queue.

use std::collections::{BTreeMap, VecDeque};

use super::ids::{is_faktory, worker_of};
use super::liveness::Renewal;
use super::worker::{Gossip, Worker};
use super::{Host, Stage, Subscription, Usage, Workers, labels};
use crate::id::{QueueName, WorkerId};
use crate::queue::Kinds;
use crate::requests::WorkerView;
use crate::time::Mono;

/// The most names of removed workers that are kept for the histories of jobs.
const NAMES_MAX: usize = 10_000;

/// An entry of the list of workers.
pub struct Listed<Q> {
    /// The worker, without its running jobs and its limit.
    pub view: WorkerView,
    /// The holders of the worker, each with a queue that knows its running jobs.
    pub holders: Vec<(WorkerId, Q)>,
    /// An operator's limit for the worker.
    pub limit: Option<u32>,
}

/// Lowers the free slots in a worker's view to its limit, and names the limit in its status.
pub fn with_limit(mut view: WorkerView, limit: Option<u32>) -> WorkerView {
    let Some(limit) = limit else { return view };
    view.free_slots = view.free_slots.map(|free| free.min(limit.saturating_sub(view.running_count)));
    if view.status == "connected" {
        view.status = if limit == 0 { "quiet".to_owned() } else { format!("limited to {limit}") };
    }
    view
}

/// The names of the most recently removed workers.
#[derive(Default)]
pub(super) struct Names {
    by_id: BTreeMap<WorkerId, String>,
    order: VecDeque<WorkerId>,
}

impl Names {
    pub(super) fn insert(&mut self, id: WorkerId, name: String) {
        if self.by_id.insert(id, name).is_none() {
            self.order.push_back(id);
        }
        if self.order.len() > NAMES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_id.remove(&oldest);
        }
    }
}

impl<H: Host> Workers<H> {
    /// Returns the workers in the order of their ids.
    pub fn list(&self, now: Mono) -> Vec<Listed<H::Queue>> {
        let entry = |(worker, usage): (&Worker<H>, _)| Listed {
            view: worker.view(now, usage),
            holders: worker.sessions.iter().flat_map(|(holder, session)| session.holders(*holder)).collect(),
            limit: self.shared.limits.of(&worker.id),
        };
        self.listed().map(entry).collect()
    }

    /// Returns the ids of the listed workers that are not away.
    pub fn present(&self) -> impl Iterator<Item = WorkerId> {
        self.subscriptions().map(|(worker, _)| worker.id)
    }

    /// Returns how many present workers take jobs from each queue.
    pub fn subscribers(&self) -> BTreeMap<QueueName, u32> {
        let mut counts = BTreeMap::new();
        for (queue, _) in self.subscriptions().flat_map(|(_, subscription)| subscription.queues) {
            *counts.entry(queue).or_default() += 1;
        }
        counts
    }

    /// Returns the present workers of a queue that have all these labels, and that accept `kind` if it is
    /// given.
    pub fn able_workers(&self, queue: &QueueName, labels: &[String], kind: Option<&str>) -> Vec<WorkerId> {
        let is_able = |(worker, subscription): &(&Worker<H>, Subscription)| {
            subscription.queues.iter().any(|(name, _)| name == queue)
                && labels.iter().all(|label| subscription.labels.contains(label))
                && kind.is_none_or(|kind| Kinds::new(&worker.details.kinds).has(kind))
        };
        self.subscriptions().filter(is_able).map(|(worker, _)| worker.id).collect()
    }

    /// Returns the name of a holder's worker, if it is still known.
    pub fn name_of(&self, holder: WorkerId) -> Option<&str> {
        let id = worker_of(holder);
        let current = self.all.get(&id).map(|worker| &worker.details.name).filter(|name| !name.is_empty());
        let name = current.or_else(|| self.former_names.by_id.get(&id)).map(String::as_str);
        name.or(is_faktory(&id).then_some("Faktory client")).or(id.is_amqp().then_some("AMQP client"))
    }

    fn listed(&self) -> impl Iterator<Item = (&Worker<H>, Option<Usage>)> {
        let with_usage = self.all.values().map(|worker| (&**worker, worker.usage()));
        with_usage.filter(|(worker, usage)| worker.is_listed(usage.as_ref()))
    }

    fn subscriptions(&self) -> impl Iterator<Item = (&Worker<H>, Subscription)> {
        let present = self.listed().filter(|(worker, _)| worker.signs.away_since.is_none());
        present.map(|(worker, usage)| (worker, worker.current_subscription(usage)))
    }
}

impl<H: Host> Worker<H> {
    /// Whether the worker appears in the list. `usage` is that of its connection.
    pub(super) fn is_listed(&self, usage: Option<&Usage>) -> bool {
        match self.liveness.renewal {
            Renewal::BySession => true,
            Renewal::WhileListed => !self.details.name.is_empty(),
            // The entry of a process that need not return only keeps its reservations.
            Renewal::WhileReserved => {
                let is_expected = self.signs.away_since.is_none() || self.liveness.grace_ms.is_some();
                is_expected && !self.details.name.is_empty()
            }
            Renewal::WhileConnected => usage.is_some(),
        }
    }

    fn current_subscription(&self, usage: Option<Usage>) -> Subscription {
        match usage {
            Some(usage) => usage.subscription,
            None if self.liveness.renewal == Renewal::WhileReserved => Subscription {
                strict: true,
                labels: self.details.labels.as_slice().into(),
                ..self.subscription.clone()
            },
            None => self.subscription.clone(),
        }
    }

    fn view(&self, now: Mono, usage: Option<Usage>) -> WorkerView {
        let status = match self.stage {
            _ if self.signs.away_since.is_some() => "away",
            _ if now < self.blocked_until => "blocked",
            Stage::Terminating => "terminate",
            Stage::Running if !usage.as_ref().is_some_and(|usage| usage.is_quiet) => "connected",
            Stage::Running | Stage::Quiet => "quiet",
        };
        let free_slots = match (&usage, self.liveness.renewal) {
            (Some(usage), _) => Some(usage.free_slots),
            (None, Renewal::WhileReserved) => None,
            (None, _) => Some(if self.is_fetching() { self.http.free_slots } else { 0 }),
        };
        let gossip = match self.gossip {
            Gossip::Unknown => "unknown",
            Gossip::Alive => "alive",
            Gossip::Dead => "dead",
        };
        let Subscription { queues, strict, labels } = self.current_subscription(usage);
        WorkerView {
            id: self.id,
            name: self.details.name.clone(),
            host: self.details.host.clone(),
            pid: self.details.pid,
            client: labels::with_client(&self.details.client, &labels),
            queues,
            strict,
            kinds: self.details.kinds.clone(),
            free_slots,
            running: Vec::new(),
            running_count: 0,
            connected_at: self.connected_at,
            heartbeat_age_ms: now.0.saturating_sub(self.signs.last_seen.0),
            status: status.to_owned(),
            gossip: gossip.to_owned(),
        }
    }
}
