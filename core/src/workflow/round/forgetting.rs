//! Deletes results before their workflow: for an erasure, and when the job that they were for is gone.

use super::Round;
use super::commands::Answer;
use crate::id::WorkflowId;
use crate::job::Membership;
use crate::requests::{Response, ops};
use crate::store::ReadError;
use crate::store::reads::Reads;
use crate::workflow::record::{DELETED_ERROR, Phase, StoredWork};
use crate::workflow::{keys, read};

const DONE: Response = Response::Done(ops::Done { count: 1 });

impl<S: Reads + ?Sized> Round<'_, S> {
    /// Terminates a workflow and ends its retention.
    pub(super) fn erase(&mut self, id: WorkflowId) -> Result<Answer, ReadError> {
        let now = self.now;
        self.change(id, |workflow| {
            workflow.terminate(now);
            workflow.terminate_descendants();
            workflow.retention_ms = 0;
            Ok(DONE)
        })
    }

    /// Deletes what workflows store about these members. A node that has not started is cancelled.
    pub(super) fn forget(&mut self, members: &[Membership]) -> Result<Answer, ReadError> {
        let now = self.now;
        for &Membership { workflow: id, node: at, member } in members {
            let Some(workflow) = self.open(id)? else { continue };
            let Some(node) = workflow.nodes.get_mut(usize::from(at)) else { continue };
            // In a batch, the error is that of any member.
            node.death.iter_mut().for_each(|(_, error)| DELETED_ERROR.clone_into(error));
            let name = node.name.clone();
            if matches!(node.phase, Phase::Held | Phase::Released) {
                node.phase = Phase::Cancelled;
                workflow.advance(now);
            }
            workflow.extension.failure.iter_mut().for_each(|failure| failure.forget_error_of(&name));
            for key in [keys::node_job(id, at), keys::result(id, at, member), keys::subject(id, at, member)] {
                self.store.delete(key);
            }
        }
        Ok(Ok(DONE))
    }

    /// Deletes the results of the workflows whose names have this key prefix, because their parent has left
    /// the store. Those that a node still needs stay. Returns `false` if the phase is full first.
    pub(super) fn drop_results_for_parent(&mut self, prefix: &[u8]) -> Result<bool, ReadError> {
        for id in read::ids_named(&self.store, prefix)? {
            let Some(mut child) = self.peek(id)?.filter(|child| child.parent.is_some()) else { continue };
            let waiting =
                child.nodes.iter().filter(|node| matches!(node.phase, Phase::Held | Phase::Released));
            let needed = Vec::from_iter(waiting.flat_map(|node| &node.after).map(|edge| edge.from));
            let mut has_changed = false;
            for (at, node) in (0..).zip(&mut child.nodes).filter(|(at, _)| !needed.contains(at)) {
                if !self.has_room() || !self.delete_prefix(&keys::results(id, at))? {
                    return Ok(false);
                }
                // The results of jobs that are still running would otherwise be stored later.
                if let StoredWork::Batch { keeps_results } = &mut node.work
                    && node.counts.pending() + node.counts.dead > 0
                {
                    has_changed |= std::mem::take(keeps_results);
                }
            }
            if has_changed && !self.replace(child)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
