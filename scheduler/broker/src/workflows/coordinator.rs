//! The task that plans and commits the rounds of a namespace, one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use windlass_core::id::QueueName;
use windlass_core::queue::Origin;
use windlass_core::requests::ApiError;
use windlass_core::store::{Room, Write};
use windlass_core::time::Timestamp;
use windlass_core::workflow::{
    Bookmarks, Chore, NodeJob, RoundInput, RoundPlan, WorkflowCommand, plan_round, read,
};

use super::Workflows;
use super::chores::Chores;
use crate::background::Next;
use crate::fault::{self, Point};
use crate::mutex::lock;
use crate::queue::{Permit, QueueHandle, stopping, unwritten};
use crate::rng::Rng;
use crate::routing::workflow_inbox::WaitingCommands;
use crate::routing::{Outgoing, Recipient, with_permits};

/// The delay before the next round while the store is full.
const PAUSE: Duration = Duration::from_millis(250);

/// Beyond the allowance, nodes start while their queues have grown by less than this, in bytes.
const FED_BYTES_MAX: u64 = 8 << 20;

/// The number of workflows that are searched for an interrupted cancellation after a start.
const RESUMED_MAX: usize = 1_000;

struct Coordinator {
    workflows: Workflows,
    rng: Rng,
    chores: Chores,
    /// The commands that have been taken from the inbox and did not fit into a round yet.
    taken: WaitingCommands,
    bookmarks: Bookmarks,
    /// The queues that have got nodes since the allowance was used up, with their sizes before that.
    fed: BTreeMap<QueueName, (QueueHandle, u64)>,
}

impl Workflows {
    /// Starts the coordinator, which runs until the arbiter stops.
    pub fn coordinate(self, rng: Rng) {
        self.clone().watch_hooks();
        let (background, chores) = (self.registry().background().clone(), Chores::new(self.clone()));
        let mut coordinator = Coordinator {
            workflows: self,
            rng,
            chores,
            taken: WaitingCommands::default(),
            bookmarks: Bookmarks::default(),
            fed: BTreeMap::new(),
        };
        background.repeat("advance the workflows", async move || coordinator.step().await);
    }
}

impl Coordinator {
    async fn step(&mut self) -> Result<Next, ApiError> {
        let workflows = self.workflows.clone();
        let is_short = !workflows.router.room().admits(Room::Low);
        if !is_short {
            self.fed.clear();
        }
        let is_full = is_short && !self.may_feed();
        Ok(match self.round(is_full).await? {
            // Nodes may be waiting for space, and nothing announces it.
            _ if is_full && self.taken.commands.is_empty() => {
                Next::after(tokio::time::timeout(PAUSE, async move { workflows.wake().notified().await }))
            }
            Some(at) if at <= workflows.now() => Next::Now,
            None => Next::after(async move { workflows.wake().notified().await }),
            at => Next::after(async move {
                tokio::select! {
                    biased;
                    () = workflows.wake().notified() => {}
                    () = workflows.router.clock().sleep_until(at, None) => {}
                }
            }),
        })
    }

    /// Returns whether nodes may start although the quota's allowance is used up. The results that they need
    /// are freed only after they have run. A disk that is as short gets no more jobs.
    fn may_feed(&self) -> bool {
        let growth = self.fed.values().map(|(queue, before)| queue.stored_bytes().saturating_sub(*before));
        self.workflows.registry().writer().store().room().admits(Room::Low)
            && growth.sum::<u64>() < FED_BYTES_MAX
    }

    /// Runs one round, answers its commands, and returns the time at which the next round is due.
    async fn round(&mut self, is_full: bool) -> Result<Option<Timestamp>, ApiError> {
        if self.taken.commands.is_empty() {
            self.taken = self.workflows.inbox().take();
        } else {
            // The inbox may have commands whose notification has been used up.
            self.workflows.wake().notify_one();
        }
        let plan = self.plan_and_commit(is_full).await.inspect_err(|error| {
            // A caller may have stopped waiting.
            self.taken.callers.drain(..).for_each(|caller| _ = caller.answer.send(Err(error.clone())));
        })?;
        lock(&self.workflows.inbox().census).follow(&plan.bookmarks);
        let quota = self.workflows.registry().writer().quota();
        plan.bookmarks.stored_bytes().into_iter().for_each(|bytes| quota.set_workflows(bytes));
        for (answer, caller) in
            plan.answers.into_iter().zip(std::iter::from_fn(|| self.taken.callers.pop_front()))
        {
            let _ = caller.answer.send(answer);
        }
        (self.taken.commands, self.bookmarks) = (plan.commands, plan.bookmarks);
        self.workflows.inbox().notify_stopped(&plan.stopped);
        Ok(plan.next_at)
    }

    async fn plan_and_commit(&mut self, is_full: bool) -> Result<RoundPlan, ApiError> {
        let (workflows, rng) = (&self.workflows, self.rng.clone());
        let commands = std::mem::take(&mut self.taken.commands);
        // A queue must not be deleted between this check and the commit that marks it as used.
        let _topology = match commands.iter().any(WorkflowCommand::names_queues) {
            true => Some(workflows.router.lock_topology().await),
            false => None,
        };
        let mut bookmarks = std::mem::take(&mut self.bookmarks);
        bookmarks.set_hold(workflows.registry().horizon().hold);
        // After a start or an error, it is not known which rounds have been committed.
        if bookmarks.stored_bytes().is_none() {
            let now = workflows.now();
            let chores =
                workflows.read(move |store| read::interrupted_cancellations(store, now, RESUMED_MAX));
            chores.await?.into_iter().for_each(|chore| self.chores.start(chore));
            let census = workflows.read(read::census).await?;
            *lock(&workflows.inbox().census) = census;
        }
        let input = RoundInput { now: workflows.now(), commands, bookmarks, is_full, phase_bytes: None };
        let mut plan = workflows.read(move |store| plan_round(store, input, &mut || rng.u128())).await?;
        let has_writes = !plan.writes.is_empty();
        if !workflows.router.room().admits(Room::Low) {
            let names: BTreeSet<_> = plan.jobs.iter().map(|job| job.queue.clone()).collect();
            for queue in workflows.registry().open_recovered(names.into_iter().collect()).await? {
                self.fed.entry(queue.name().clone()).or_insert_with(|| (queue.clone(), queue.stored_bytes()));
            }
        }
        if has_writes {
            fault::pass(Point::WorkflowBeforeCommit);
            let callers = self.taken.callers.iter_mut().take(plan.answers.len());
            let permits = callers.flat_map(|caller| caller.permits.drain(..)).collect();
            workflows
                .commit(std::mem::take(&mut plan.jobs), permits, std::mem::take(&mut plan.writes))
                .await?;
            fault::pass(Point::WorkflowAfterCommit);
        }
        // The last descendant of a job has stopped when its parent is due to be signalled.
        if plan.has_undone_jobs || plan.chores.iter().any(|chore| matches!(chore, Chore::SignalParent(_))) {
            workflows.inbox().hooks.notify_one();
        }
        plan.chores.drain(..).for_each(|chore| self.chores.start(chore));
        workflows.inbox().commits.fetch_add(has_writes.into(), Ordering::SeqCst);
        Ok(plan)
    }
}

impl Workflows {
    /// Commits the writes and the jobs of a round atomically.
    async fn commit(
        &self,
        jobs: Vec<NodeJob>,
        permits: Vec<Permit>,
        writes: Vec<Write>,
    ) -> Result<(), ApiError> {
        if jobs.is_empty() {
            return self.registry().writer().write(writes, true).await.map_err(unwritten);
        }
        let (mut outgoing, mut queues) = (Outgoing::default(), BTreeMap::new());
        for job in jobs {
            if !queues.contains_key(&job.queue) {
                // The workflow has been accepted, so the limit on the number of queues no longer applies.
                let queue = self.registry().open_recovered(vec![job.queue.clone()]).await?.pop();
                queues.insert(job.queue.clone(), queue.ok_or_else(stopping)?);
            }
            let copy = Recipient::of(queues[&job.queue].clone(), job.copy());
            outgoing.add(job.job, [copy]);
        }
        self.router.publish_and_wait(Origin::Node, with_permits(outgoing, permits), writes).await
    }
}
