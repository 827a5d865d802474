//! Adds jobs to batches, each job once.

use bytes::Bytes;

use super::Round;
use super::commands::{Answer, conflict};
use crate::id::{QueueName, WorkflowId};
use crate::job::{JobSpec, Membership};
use crate::requests::{BatchAdded, Response};
use crate::store::ReadError;
use crate::store::reads::Reads;
use crate::store::versioned::encode;
use crate::workflow::keys;
use crate::workflow::members::Members;
use crate::workflow::read::added_with;

impl<S: Reads + ?Sized> Round<'_, S> {
    /// Counts and enqueues jobs in the same commit, so that none of them can end before it is counted.
    pub(super) fn add(
        &mut self,
        id: WorkflowId,
        node: u16,
        mut jobs: Vec<(QueueName, JobSpec)>,
        key: Option<&str>,
        offset: Option<u64>,
    ) -> Result<Answer, ReadError> {
        let total = match self.change(id, |workflow| Ok(workflow.node(node).counts.total))? {
            Ok(total) => total,
            Err(error) => return Ok(Err(error)),
        };
        let known = match key {
            Some(key) => added_with(&self.store, (id, node), key)?,
            None => offset.map_or(0, |_| total),
        };
        let (first, now) = (offset.unwrap_or(0), self.now);
        let Some(skipped) = known.checked_sub(first) else {
            return Ok(Err(conflict(format!(
                "the offset is {first}, but only {known} jobs were added before"
            ))));
        };
        let end = first.saturating_add(jobs.len() as u64);
        if end <= known {
            return Ok(Ok(Response::BatchAdded(BatchAdded { total, duplicate: true })));
        }
        jobs.drain(..skipped as usize);
        let queues: Vec<_> = jobs.iter().map(|(queue, _)| queue).collect();
        let members = match self.change(id, |workflow| workflow.add(node, &queues, now))? {
            Ok(queues) => Members::new(now, (self.random)(), &queues),
            Err(error) => return Ok(Err(error)),
        };
        self.store.put(keys::members(id, node, total), encode(&members));
        let count = jobs.len() as u64;
        for (index, (queue, job)) in (0..).zip(jobs) {
            self.enqueue(
                queue,
                members.id(index),
                job,
                Membership { workflow: id, node, member: total + index },
            );
        }
        match (key, offset) {
            (Some(key), Some(_)) => self.store.put(keys::offset(id, node, key), encode(&end)),
            (Some(key), None) => self.store.put(keys::addition(id, node, key), Bytes::new()),
            (None, _) => {}
        }
        Ok(Ok(Response::BatchAdded(BatchAdded { total: total + count, duplicate: false })))
    }
}
