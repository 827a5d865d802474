//! The task that plans and commits the rounds of a namespace, one at a time.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use windlass_core::requests::ApiError;
use windlass_core::store::Write;
use windlass_core::time::Timestamp;
use windlass_core::workflow::{Bookmarks, NodeJob, RoundInput, RoundPlan, WorkflowCommand, plan_round};

use super::Workflows;
use super::chores::Chores;
use crate::fault::{self, Point};
use crate::listener::LogLimiter;
use crate::queue::{stopping, unwritten};
use crate::rng::Rng;
use crate::routing::workflow_inbox::Waiting;
use crate::routing::{Outgoing, Recipient};

/// The delay before the next round after an error, and while the store is full.
const PAUSE: Duration = Duration::from_millis(250);

struct Coordinator {
    workflows: Workflows,
    rng: Rng,
    chores: Chores,
    /// The commands that have been taken from the inbox and did not fit into a round yet.
    taken: Waiting,
    bookmarks: Bookmarks,
}

impl Workflows {
    /// Runs the coordinator until the arbiter stops.
    pub(crate) async fn coordinate(self, rng: Rng) {
        let _guard = self.registry().writer().lifelines().hold("workflow coordinator");
        let (workflows, chores) = (self.clone(), Chores::new(self.clone()));
        let mut coordinator = Coordinator {
            workflows,
            rng,
            chores,
            taken: Waiting::default(),
            bookmarks: Bookmarks::default(),
        };
        let warnings = LogLimiter::default();
        loop {
            let is_full = self.registry().is_full();
            match coordinator.round(is_full).await {
                // Nodes may be waiting for space, and nothing announces it.
                Ok(_) if is_full && coordinator.taken.commands.is_empty() => {
                    let _ = tokio::time::timeout(PAUSE, self.wake().notified()).await;
                }
                Ok(Some(at)) if at <= self.now() => {}
                Ok(None) => self.wake().notified().await,
                Ok(at) => tokio::select! {
                    biased;
                    () = self.wake().notified() => {}
                    () = self.router.clock().sleep_until(at, None) => {}
                },
                Err(error) => {
                    if let Some(suppressed) = warnings.pass() {
                        tracing::warn!(%error, suppressed, "cannot advance the workflows; will retry");
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}

impl Coordinator {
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
            self.taken.callers.drain(..).for_each(|caller| _ = caller.send(Err(error.clone())));
        })?;
        for (answer, caller) in
            plan.answers.into_iter().zip(std::iter::from_fn(|| self.taken.callers.pop_front()))
        {
            let _ = caller.send(answer);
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
        let bookmarks = std::mem::take(&mut self.bookmarks);
        let input = RoundInput { now: workflows.now(), commands, bookmarks, is_full, phase_bytes: None };
        let mut plan = workflows.read(move |store| plan_round(store, input, &mut || rng.u128())).await?;
        let has_writes = !plan.writes.is_empty();
        if has_writes {
            fault::pass(Point::WorkflowBeforeCommit);
            workflows.commit(std::mem::take(&mut plan.jobs), std::mem::take(&mut plan.writes)).await?;
            fault::pass(Point::WorkflowAfterCommit);
        }
        plan.chores.drain(..).for_each(|chore| self.chores.start(chore));
        workflows.inbox().commits.fetch_add(has_writes.into(), Ordering::SeqCst);
        Ok(plan)
    }
}

impl Workflows {
    /// Commits the writes and the jobs of a round atomically.
    async fn commit(&self, jobs: Vec<NodeJob>, writes: Vec<Write>) -> Result<(), ApiError> {
        if jobs.is_empty() {
            return self.registry().writer().write(writes, true).await.map_err(unwritten);
        }
        let (mut outgoing, mut queues) = (Outgoing::default(), BTreeMap::new());
        for job in jobs {
            if !queues.contains_key(&job.queue) {
                // The workflow has been accepted, so the limit on the number of queues no longer applies.
                let queue = self.registry().open_recovered(vec![job.queue.clone()]).await?.pop();
                let settings = self.router.settings_of(&job.queue).unwrap_or_default();
                queues.insert(job.queue.clone(), (queue.ok_or_else(stopping)?, settings));
            }
            let (queue, settings) = &queues[&job.queue];
            let copy = Recipient::of(queue.clone(), settings, job.copy());
            outgoing.add(job.job, [copy]);
        }
        self.router.publish_and_wait(outgoing, writes).await
    }
}
