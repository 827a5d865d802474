//! Gives children the group of their parent. Refuses the jobs of a workflow that would wait for ever in an
//! ordered group, behind a job that waits for them.

use std::collections::BTreeMap;

use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobSpec;
use windlass_core::queue::Queue;
use windlass_core::requests::{ApiError, EdgeKind, ErrorCode, GroupLimits, NodeSpec, NodeWork, WorkflowSpec};
use windlass_core::workflow::{Ancestor, check_child};

use super::Workflows;
use crate::queue::QueueHandle;

/// The maximum number of generations of parents that are checked.
const ANCESTORS_MAX: usize = 32;

fn job_of(node: &NodeSpec) -> Option<(&QueueName, &JobSpec)> {
    match &node.work {
        NodeWork::Job { queue, job, .. } => Some((queue, job)),
        NodeWork::Batch { .. } => None,
    }
}

async fn group_by(queue: &QueueHandle) -> Result<Option<String>, ApiError> {
    queue.read(|queue: &Queue, _| queue.group_by().map(str::to_owned)).await
}

async fn limits_of(queue: &QueueHandle, group: &str) -> Result<GroupLimits, ApiError> {
    let group = group.to_owned();
    queue.read(move |queue: &Queue, _| queue.group_limits(&group)).await
}

impl Workflows {
    /// Gives `group` to the children that have no group, so that they share its limits. In a queue that
    /// orders the group they could wait for their parent, and a queue with `group_by` chooses groups itself.
    pub(super) async fn pass_on_group(
        &self,
        group: Option<&str>,
        children: Vec<(&QueueName, &mut JobSpec)>,
    ) -> Result<(), ApiError> {
        let mut inherits = BTreeMap::new();
        for (name, child) in children.into_iter().filter(|(_, child)| child.meta().group().is_none()) {
            // An empty group only says that the child wants none.
            let declines = child.options.as_mut().is_some_and(|options| options.meta.group.take().is_some());
            let Some(group) = group.filter(|_| !declines) else { continue };
            if !inherits.contains_key(name) {
                let has_own_rule = match self.registry().find(name) {
                    Some(queue) => {
                        group_by(&queue).await?.is_some() || limits_of(&queue, group).await?.in_order
                    }
                    None => false,
                };
                inherits.insert(name, !has_own_rule);
            }
            if inherits[name] {
                child.options_mut().set_group(Some(group.to_owned()));
            }
        }
        Ok(())
    }

    pub(super) async fn check_groups(&self, spec: &WorkflowSpec) -> Result<(), ApiError> {
        if let Some(parent) = &spec.parent {
            let jobs: Vec<_> = spec.nodes.iter().filter_map(job_of).collect();
            self.check_ancestors(&parent.lease.queue, parent.lease.id, &jobs).await?;
        }
        for node in &spec.nodes {
            for edge in node.after.iter().filter(|edge| edge.on == EdgeKind::Death) {
                if let Some(earlier) = spec.nodes.iter().find(|earlier| earlier.name == edge.node) {
                    self.check_death_edge(earlier, node).await?;
                }
            }
        }
        Ok(())
    }

    async fn check_death_edge(&self, earlier: &NodeSpec, node: &NodeSpec) -> Result<(), ApiError> {
        let jobs = job_of(earlier).zip(job_of(node)).filter(|(first, second)| first.0 == second.0);
        let Some(((name, first), (_, second))) = jobs else { return Ok(()) };
        let Some(queue) = self.registry().find(name) else { return Ok(()) };
        let path = group_by(&queue).await?;
        let [first, second] = [first, second].map(|job| job.group_with(path.as_deref()));
        let Some(group) = first.filter(|first| Some(first) == second.as_ref()) else { return Ok(()) };
        if !matches!(limits_of(&queue, &group).await?, GroupLimits { in_order: true, dead_blocks: true, .. })
        {
            return Ok(());
        }
        let text = format!(
            "a dead job blocks group {group}, so node {:?} would wait for ever after the death of {:?}; give it \
             another group or queue, or make it the failure node",
            node.name, earlier.name
        );
        Err(ApiError::new(ErrorCode::Invalid, text))
    }

    /// Refuses children in the ordered group of their parent, or of a job that waits for that parent.
    pub(super) async fn check_ancestors(
        &self,
        queue: &QueueName,
        parent: JobId,
        jobs: &[(&QueueName, &JobSpec)],
    ) -> Result<(), ApiError> {
        let mut next = (!jobs.is_empty()).then(|| (queue.clone(), parent));
        let mut ancestors = Vec::new();
        while ancestors.len() < ANCESTORS_MAX {
            let Some((queue, id)) = next.and_then(|(name, id)| Some((self.registry().find(&name)?, id)))
            else {
                break;
            };
            let Some(ancestor) = queue.job(id).await? else { break };
            let (ordered_group, group_by) = match ancestor.group() {
                Some(group) if limits_of(&queue, group).await?.in_order => {
                    (Some(group.to_owned()), group_by(&queue).await?)
                }
                _ => (None, None),
            };
            ancestors.push(Ancestor { id, queue: queue.name().clone(), ordered_group, group_by });
            let Some(of) = ancestor.meta.run.membership else { break };
            let workflow = self.get(of.workflow).await?;
            next = workflow.and_then(|it| it.parent().map(|parent| (parent.queue.clone(), parent.job)));
        }
        jobs.iter().try_for_each(|(queue, job)| check_child(&ancestors, queue, job))
    }
}
