//! Finds the parts of workflows that an erasure selects.

use super::keys;
use super::record::{StoredWork, Workflow};
use crate::filter::Filter;
use crate::id::{JobId, QueueName, WorkflowId};
use crate::job::{JobSpec, Membership, Payload};
use crate::requests::{JobView, preview};
use crate::store::ReadError;
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::{decode, prefix_end};
use crate::time::Timestamp;

/// The number of workflows that [`page`] reads.
const PAGE_WORKFLOWS: usize = 200;

/// Whether a job that has not been enqueued matches a filter. It has no state, and counts as enqueued at
/// `since`.
pub fn matches_spec(
    filter: &Filter,
    queue: &QueueName,
    job: JobSpec,
    since: Timestamp,
    now: Timestamp,
) -> bool {
    let view = JobView { queue: queue.clone(), enqueued_at: since, run_at: since, ..preview(job) };
    filter.states().is_none() && filter.matches(&view, now)
}

/// Reads the next workflows after this one, newest first. The page is empty after the last.
///
/// # Errors
/// [`ReadError`] if the store fails or a record is damaged.
pub fn page(store: &(impl Reads + ?Sized), after: Option<WorkflowId>) -> Result<Vec<Workflow>, ReadError> {
    let from =
        after.map_or_else(|| keys::RECORDS.to_vec(), |id| prefix_end(&keys::listed(keys::RECORDS, id)));
    let mut workflows = Vec::new();
    each_pair(store, (&from, &prefix_end(&keys::RECORDS)), |_, value| {
        workflows.push(Workflow::from_bytes(&value)?);
        Ok::<_, ReadError>(workflows.len() < PAGE_WORKFLOWS)
    })?;
    Ok(workflows)
}

/// Returns the members that match a filter by what the workflow itself stores: the jobs of nodes that have
/// not started, and the subjects of the others.
///
/// # Errors
/// [`ReadError`] if the store fails or a record is damaged.
pub fn matching_members(
    store: &(impl Reads + ?Sized),
    workflow: &Workflow,
    filter: &Filter,
    now: Timestamp,
) -> Result<Vec<Membership>, ReadError> {
    let (id, mut found) = (workflow.id, Vec::new());
    for (at, node) in (0..).zip(&workflow.nodes) {
        let queue = workflow.queues_of(node).next().cloned().unwrap_or_default();
        let mut offer = |member, job| {
            if matches_spec(filter, &queue, job, workflow.started_at, now) {
                found.push(Membership { workflow: id, node: at, member });
            }
        };
        if node.started_at.is_none() {
            let job = store.get(&keys::node_job(id, at))?;
            job.map(|job| decode("the job of a node", &job))
                .transpose()?
                .into_iter()
                .for_each(|it| offer(0, it));
        } else if filter.tests_only_subject() {
            each_pair(
                store,
                (&keys::subject(id, at, 0), &keys::subject(id, at, u64::MAX)),
                |key, subject| {
                    let mut job = JobSpec::new("member", Payload::default());
                    job.set_subject(String::from_utf8_lossy(&subject).into_owned());
                    offer(keys::member_in(key)?, job);
                    Ok::<_, ReadError>(true)
                },
            )?;
        }
    }
    Ok(found)
}

impl Workflow {
    /// When the workflow was started.
    pub fn started_at(&self) -> Timestamp {
        self.started_at
    }

    /// Returns the number of jobs, including those of nodes that have not started.
    pub fn member_count(&self) -> u64 {
        let is_job = |work: &StoredWork| matches!(work, StoredWork::Job { .. });
        self.nodes.iter().map(|node| if is_job(&node.work) { 1 } else { node.counts.total }).sum()
    }

    /// Returns the jobs of the nodes that are no batches and have started.
    pub fn single_jobs(&self) -> Vec<(QueueName, JobId)> {
        self.targets(|_| true).jobs
    }

    /// Whether an erasure has ended the workflow, so that it is deleted once its jobs have ended.
    pub fn is_erased(&self) -> bool {
        self.retention_ms == 0 && self.extension.terminates_descendants
    }
}
