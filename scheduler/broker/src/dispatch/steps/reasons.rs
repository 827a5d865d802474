//! Finds out what a suspended job waits for.

use windlass_core::access::Grant;
use windlass_core::job::{WaitDetail, WaitType};
use windlass_core::requests::{JobView, WaitingFor, WorkflowNodeState, suspended_at};
use windlass_core::step::StepFailure;
use windlass_core::workflow::{END_SIGNAL_PREFIX, Workflow};

use super::owner_of;
use crate::dispatch::DispatcherParts;

impl DispatcherParts {
    /// Returns the waits at which a job is suspended.
    pub(in crate::dispatch) async fn waiting_for(&self, grant: &Grant, job: &JobView) -> Vec<WaitingFor> {
        let (now, mut waits) = (self.clock.now().wall, Vec::new());
        for (name, signals) in job.awaited(now).map(|_| job.meta.run.waits()).unwrap_or_default() {
            let WaitDetail { purpose, step, until } = job.wait_detail(&name, now);
            waits.push(match (purpose, step, windlass_core::budget::of_wait(&name)) {
                (.., Some(budget)) => {
                    let reason = self.budgets.explain(&name).unwrap_or_else(|| suspended_at(&name));
                    WaitingFor::Budget { name: budget.to_owned(), reason }
                }
                (WaitType::StepRetry, Some(step), _) => {
                    let failure = self.failure_of(job, &step).await;
                    let (failures, error) = failure.map(|it| (it.failures, it.error)).unwrap_or_default();
                    WaitingFor::StepRetry { name: step, signal: name, failures, error, until }
                }
                (WaitType::Sleep | WaitType::StepRetry, ..) => WaitingFor::Sleep { name, until },
                (WaitType::Signal, ..) => match self.awaited_children(job, &name).await {
                    Some(children) if children.is_visible_to(grant) => describe(name, &children),
                    _ => WaitingFor::Signal { name, signals, until },
                },
            });
        }
        waits
    }

    async fn failure_of(&self, job: &JobView, step: &str) -> Option<StepFailure> {
        let (owner, step) = (owner_of(&self.registry.find(&job.queue)?, job), step.to_owned());
        StepFailure::of(&self.writer.read(move |store| owner.saved(store, &step)).await.ok()??)
    }

    async fn awaited_children(&self, job: &JobView, wait: &str) -> Option<Workflow> {
        if let Some(id) = wait.strip_prefix(END_SIGNAL_PREFIX)
            && let Ok(children) = self.workflows().find(id).await
        {
            return Some(children);
        }
        self.workflows().children_of(job, wait).await
    }
}

fn describe(name: String, children: &Workflow) -> WaitingFor {
    let (nodes, mut pending, mut dead) = (children.view().nodes, 0, 0);
    for node in &nodes {
        let is_pending = matches!(node.state, WorkflowNodeState::Held | WorkflowNodeState::Running);
        pending += node.batch.map_or(is_pending.into(), |counts| counts.pending());
        dead += node.batch.map_or((node.state == WorkflowNodeState::Dead).into(), |counts| counts.dead);
    }
    let reason = nodes.into_iter().map(|node| node.reason).find(|why| !why.is_empty());
    let reason = reason.unwrap_or_else(|| "its jobs have succeeded".to_owned());
    WaitingFor::Children { name, workflow: children.id(), pending, dead, reason, until: children.deadline() }
}
