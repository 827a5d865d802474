//! Finds the workflows that will not end without an operator.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tokio::time::timeout;
use windlass_core::access::Grant;
use windlass_core::alert::KeyedAlert;
use windlass_core::id::JobId;
use windlass_core::job::{JobState, Membership};
use windlass_core::queue::Queue;
use windlass_core::requests::{Alert, AlertCode, GroupView, QueueView, WorkflowNode, WorkflowNodeState};
use windlass_core::workflow::{Stall, Workflow, read};

use super::READ_TIMEOUT;
use crate::dispatch::DispatcherParts;
use crate::queue::QueueHandle;

/// The maximum number of other groups through which a blockage is followed.
const GROUPS_MAX: usize = 5;
/// The maximum number of workflows, groups or jobs that are read in one search.
const READ_MAX: usize = 20;

fn alert(text: String) -> Alert {
    Alert::new(AlertCode::Workflow, text)
}

fn describe(workflow: &Workflow, stall: Stall) -> String {
    let (name, nodes) = (workflow.name(), workflow.view().nodes);
    let open = nodes.iter().find(|node| node.batch.is_some_and(|counts| counts.open));
    let held = nodes.iter().find(|node| node.state == WorkflowNodeState::Held);
    let is_dead =
        |node: &&WorkflowNode| node.batch.map_or(node.state == WorkflowNodeState::Dead, |it| it.dead > 0);
    if let (Stall::Cancellation, Some(node)) = (stall, nodes.iter().find(is_dead)) {
        let job = node.job.map_or_else(|| "a job".to_owned(), |id| format!("job {id}"));
        return format!(
            "workflow {name} is being cancelled, but the compensation of {job} in {} is dead; retry or terminate it",
            node.name
        );
    }
    match (stall, open, held) {
        (Stall::OpenBatch, Some(node), _) => format!(
            "batch {} of workflow {name} is open, but has got no job for an hour; close it or cancel the workflow",
            node.name
        ),
        (Stall::Cancellation, _, Some(node)) => {
            format!(
                "workflow {name} has failed, but {} {}; repair or terminate those jobs",
                node.name, node.reason
            )
        }
        (Stall::Cancellation, ..) => {
            format!("workflow {name} is being cancelled, but its jobs do not end; repair or terminate them")
        }
        _ => format!("workflow {name} is dead; retry or cancel it. {}", workflow.summary().reason),
    }
}

impl DispatcherParts {
    pub(super) async fn find_stalled(&self, grant: &Grant, alerts: &mut Vec<KeyedAlert>) {
        let (workflows, others) = (self.workflows(), alerts.len());
        let (stalled, count) = workflows.census(|census, now| {
            (census.stalled(now).take(READ_MAX).collect::<Vec<_>>(), census.counts(now).stalled)
        });
        for (id, stall) in stalled {
            if let Ok(Some(workflow)) = workflows.get(id).await
                && workflow.is_visible_to(grant)
            {
                alerts.push(alert(describe(&workflow, stall)).keyed(workflow.name()));
            }
        }
        let more = count.saturating_sub((alerts.len() - others) as u64);
        if more > 0 && !grant.is_limited() {
            alerts.push(alert(format!("other workflows that need an operator: {more}")).keyed(""));
        }
    }

    /// Finds ordered groups in which a job of a workflow waits behind a job that waits for that workflow.
    pub(super) async fn find_blocked(
        &self,
        grant: &Grant,
        queues: &[QueueView],
        alerts: &mut Vec<KeyedAlert>,
    ) {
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
        let now = self.clock.now();
        let mut queues: Vec<_> = queues.iter().filter_map(|view| self.registry.find(&view.name)).collect();
        queues.retain(|queue| queue.may_have_ordered_groups(now));
        let answers = join_all(queues.iter().map(|queue| timeout(READ_TIMEOUT, queue.read(blockers)))).await;
        let mut found = Vec::new();
        for (queue, answer) in queues.iter().zip(answers) {
            if let Ok(Ok(ids)) = answer {
                found.extend(ids.into_iter().map(|id| (queue, id)));
            }
        }
        for (queue, id) in found.into_iter().take(READ_MAX) {
            if let Some(text) = self.why_blocked(grant, queue, id).await {
                alerts.push(
                    Alert { queue: Some(queue.name().clone()), job: Some(id), ..alert(text) }.keyed(id),
                );
            }
        }
    }

    async fn why_blocked(&self, grant: &Grant, queue: &QueueHandle, id: JobId) -> Option<String> {
        let blocker = queue.job(id).await.ok()??;
        let (workflow, advice) = match blocker.awaited(self.clock.now().wall) {
            Some(step) => (self.children_of(&blocker, step).await?, "waits for it; cancel that job"),
            None => {
                let workflow =
                    self.workflows().get(Membership::of(&blocker.headers)?.workflow).await.ok()??;
                (workflow, "is dead; retry or delete that job")
            }
        };
        let (name, group) = (workflow.name().to_owned(), blocker.group()?);
        let mut awaited = Vec::from_iter(Some(workflow).filter(|workflow| workflow.is_visible_to(grant)));
        let mut other_groups = BTreeSet::new();
        while let Some(workflow) = awaited.pop() {
            for member in self.sample_jobs(&workflow).await.into_iter().filter(|member| *member != id) {
                let job = queue.job(member).await.ok()?.filter(|job| job.state == JobState::Ready);
                let Some(behind) = job.as_ref().and_then(|job| job.group()) else { continue };
                if behind == group {
                    return Some(format!(
                        "workflow {name} is blocked in group {group} by job {id}, which {advice}"
                    ));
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
        self.children_of(&first, first.awaited(self.clock.now().wall)?).await
    }

    /// Returns some of the jobs of a workflow's running nodes.
    async fn sample_jobs(&self, workflow: &Workflow) -> Vec<JobId> {
        let running =
            workflow.view().nodes.into_iter().filter(|node| node.state == WorkflowNodeState::Running);
        let mut jobs: Vec<_> = running.filter_map(|node| node.job).collect();
        if let Some((node, _)) = workflow.batches().find(|(_, counts)| counts.pending() > 0) {
            let workflow = workflow.clone();
            let page = self.workflows().read(move |store| read::members(store, (&workflow, node), 0)).await;
            jobs.extend(page.unwrap_or_default().jobs.into_iter().map(|(_, id)| id));
        }
        jobs.truncate(READ_MAX);
        jobs
    }
}
