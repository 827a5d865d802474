//! Finds the workflows that will not end without an operator.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tokio::time::timeout;
use windlass_core::alert::facts::{BlockedWorkflow, StalledWorkflow};
use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_core::queue::Queue;
use windlass_core::requests::{GroupView, QueueView, WorkflowNodeState};
use windlass_core::workflow::{Workflow, read};

use super::{Gathering, READ_TIMEOUT};
use crate::queue::QueueHandle;

/// The maximum number of other groups through which a blockage is followed.
const GROUPS_MAX: usize = 5;
/// The maximum number of workflows, groups or jobs that are read in one search.
const READ_MAX: usize = 20;

impl Gathering<'_> {
    pub(super) async fn add_stalled(&mut self) {
        let workflows = self.parts.workflows();
        let (stalled, count) = workflows.census(|census, now| {
            (census.stalled(now).take(READ_MAX).collect::<Vec<_>>(), census.counts(now).stalled)
        });
        for (id, stall) in stalled {
            if let Ok(Some(workflow)) = workflows.get(id).await
                && workflow.is_visible_to(self.grant)
            {
                let (name, nodes) = (workflow.name().to_owned(), workflow.view().nodes);
                self.facts.stalled.push(StalledWorkflow {
                    name,
                    stall,
                    nodes,
                    reason: if self.facts.hides_data { String::new() } else { workflow.summary().reason },
                });
            }
        }
        if !self.grant.is_limited() {
            self.facts.other_stalled = count.saturating_sub(self.facts.stalled.len() as u64);
        }
    }

    /// Finds ordered groups in which a job of a workflow waits behind a job that waits for that workflow.
    pub(super) async fn add_blocked(&mut self, queues: &[QueueView]) {
        let blockers = |queue: &Queue, _| {
            let groups =
                queue.groups().groups.into_iter().filter(|group| group.limits.in_order && group.running == 0);
            let suspended = |group: &GroupView| {
                group.next_start_at.filter(|_| group.ready > 1).and(queue.first_of_group(&group.group))
            };
            groups
                .filter_map(|group| group.blocked_by.or_else(|| suspended(&group)))
                .take(READ_MAX)
                .collect::<Vec<_>>()
        };
        let now = self.parts.clock.now();
        let mut queues: Vec<_> =
            queues.iter().filter_map(|view| self.parts.registry.find(&view.name)).collect();
        queues.retain(|queue| queue.may_have_ordered_groups(now));
        let answers = join_all(queues.iter().map(|queue| timeout(READ_TIMEOUT, queue.read(blockers)))).await;
        let mut found = Vec::new();
        for (queue, answer) in queues.iter().zip(answers) {
            if let Ok(Ok(ids)) = answer {
                found.extend(ids.into_iter().map(|id| (queue, id)));
            }
        }
        for (queue, id) in found.into_iter().take(READ_MAX) {
            let blocked = self.blocked_by(queue, id).await;
            self.facts.blocked.extend(blocked);
        }
    }

    async fn blocked_by(&self, queue: &QueueHandle, id: JobId) -> Option<BlockedWorkflow> {
        let blocker = queue.job(id).await.ok()??;
        let (workflow, is_blocker_dead) = match blocker.awaited(self.parts.clock.now().wall) {
            Some(step) => (self.parts.workflows().children_of(&blocker, step).await?, false),
            None => {
                let workflow =
                    self.parts.workflows().get(blocker.meta.run.membership?.workflow).await.ok()??;
                (workflow, true)
            }
        };
        let (name, group) = (workflow.name().to_owned(), blocker.group()?);
        let mut awaited =
            Vec::from_iter(Some(workflow).filter(|workflow| workflow.is_visible_to(self.grant)));
        let mut other_groups = BTreeSet::new();
        while let Some(workflow) = awaited.pop() {
            for member in self.sample_jobs(&workflow).await.into_iter().filter(|member| *member != id) {
                let job = queue.job(member).await.ok()?.filter(|job| job.state == JobState::Ready);
                let Some(behind) = job.as_ref().and_then(|job| job.group()) else { continue };
                if behind == group {
                    let (queue, group) = (queue.name().clone(), group.to_owned());
                    return Some(BlockedWorkflow { name, queue, group, blocker: id, is_blocker_dead });
                }
                // The first job of that group may in turn wait for a child in this one.
                if other_groups.len() < GROUPS_MAX && other_groups.insert(behind.to_owned()) {
                    awaited.extend(self.awaited_by_group(queue, behind.to_owned()).await);
                }
            }
        }
        None
    }

    /// Returns the children for which the first job of an ordered group waits.
    async fn awaited_by_group(&self, queue: &QueueHandle, name: String) -> Option<Workflow> {
        let first = move |queue: &Queue, _| {
            queue.group(&name).filter(|group| group.limits.in_order).and(queue.first_of_group(&name))
        };
        let first = queue.job(queue.read(first).await.ok()??).await.ok()??;
        self.parts.workflows().children_of(&first, first.awaited(self.parts.clock.now().wall)?).await
    }

    /// Returns some of the jobs of a workflow's running nodes.
    async fn sample_jobs(&self, workflow: &Workflow) -> Vec<JobId> {
        let running =
            workflow.view().nodes.into_iter().filter(|node| node.state == WorkflowNodeState::Running);
        let mut jobs: Vec<_> = running.filter_map(|node| node.job).collect();
        if let Some((node, _)) = workflow.batches().find(|(_, counts)| counts.pending() > 0) {
            let workflow = workflow.clone();
            let page =
                self.parts.workflows().read(move |store| read::members(store, (&workflow, node), 0)).await;
            jobs.extend(page.unwrap_or_default().jobs.into_iter().map(|(_, id)| id));
        }
        jobs.truncate(READ_MAX);
        jobs
    }
}
