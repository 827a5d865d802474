//! Passes the end of a job or a workflow on to its descendants, and tells when all of these have ended.
//!
//! A workflow has a *link* to each workflow that one of its jobs has started, for as long as a job in that
//! child or below it can run.

use bytes::Bytes;

use super::Round;
use crate::id::WorkflowId;
use crate::store::ReadError;
use crate::store::reads::Reads;
use crate::time::Timestamp;
use crate::workflow::record::{ParentSignal, Workflow};
use crate::workflow::{keys, read};

/// What has become of a job that may have children.
#[derive(Debug, Clone, Copy)]
pub(super) enum ParentEnd {
    Ended,
    Terminated,
    /// It was woken at this time. Later children belong to its compensation.
    Woken(Timestamp),
}

impl<S: Reads + ?Sized> Round<'_, S> {
    pub(super) fn link(&mut self, ancestor: WorkflowId, child: WorkflowId) -> Result<(), ReadError> {
        if self.peek(ancestor)?.is_some() {
            self.store.put(keys::link(ancestor, child), Bytes::new());
            self.store.put(keys::ancestor(child), keys::id_value(ancestor));
        }
        Ok(())
    }

    /// Returns a workflow without counting it for the phase, so that a repeated search gets further.
    pub(super) fn peek(&self, id: WorkflowId) -> Result<Option<Workflow>, ReadError> {
        match self.opened.get(&id) {
            Some(opened) => Ok(Some(opened.workflow.clone())),
            None => read::by_id(&self.store, id),
        }
    }

    fn ancestor_of(&self, id: WorkflowId) -> Result<Option<WorkflowId>, ReadError> {
        self.store.get(&keys::ancestor(id))?.map(|ancestor| keys::id_in(&ancestor)).transpose()
    }

    /// Applies the end of a job to the workflows whose names have this key prefix. Returns `false` if they
    /// did not all fit into the phase.
    pub(super) fn end_children(&mut self, prefix: &[u8], end: ParentEnd) -> Result<bool, ReadError> {
        let (mut ancestor_ends_dead, now) = (None, self.now);
        for id in read::ids_named(&self.store, prefix)? {
            let Some(child) = self.peek(id)?.filter(|child| child.parent.is_some()) else { continue };
            if !child.is_unfinished() && !read::can_run(&self.store, &child)? {
                continue;
            }
            if ancestor_ends_dead.is_none() {
                let ancestor = self.ancestor_of(id)?.map(|id| self.peek(id)).transpose()?.flatten();
                ancestor_ends_dead = Some(ancestor.is_some_and(|ancestor| ancestor.ends_dead()));
            }
            let mut changed = child.clone();
            match end {
                ParentEnd::Woken(at) if child.started_at > at || child.extension.end_signal.is_some() => {
                    continue;
                }
                ParentEnd::Woken(_) => {
                    changed.end_for_good(now);
                    changed.extension.end_signal = Some(ParentSignal::Held);
                }
                ParentEnd::Terminated if !child.extension.terminates_descendants => {
                    changed.terminate(now);
                    changed.terminate_descendants();
                }
                ParentEnd::Terminated => {}
                ParentEnd::Ended if child.extension.ends_dead => {}
                ParentEnd::Ended if ancestor_ends_dead == Some(true) => changed.end_for_good(now),
                ParentEnd::Ended if child.is_cancelled || child.failing().is_some() => {}
                ParentEnd::Ended if child.is_unfinished() => changed.lose_parent(now),
                ParentEnd::Ended => {}
            }
            changed.set_parent_signal(ParentSignal::Done);
            if changed != child && !self.replace(changed)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Changes a workflow if the phase has room.
    pub(super) fn replace(&mut self, changed: Workflow) -> Result<bool, ReadError> {
        if !self.has_room() {
            return Ok(false);
        }
        if let Some(workflow) = self.open(changed.id)? {
            *workflow = changed;
        }
        Ok(true)
    }

    /// Passes cancellations down from the opened workflows, and ends up from them.
    pub(super) fn settle_descendants(&mut self) -> Result<(), ReadError> {
        let mut waiting: Vec<_> = self.opened.keys().copied().collect();
        while let Some(id) = waiting.pop() {
            if self.opened[&id].workflow.must_end_descendants() {
                self.end_descendants(id, &mut waiting)?;
            }
            let (workflow, now) = (&self.opened[&id].workflow, self.now);
            let (is_child, has_jobs) = (workflow.parent.is_some(), workflow.has_jobs());
            let is_ready = workflow.can_start_failure_node();
            let is_deleted = is_child && self.has_expired(workflow);
            if !is_deleted && (!(is_ready || is_child && !has_jobs) || read::has_links(&self.store, id)?) {
                continue;
            }
            let Some(workflow) = self.open(id)? else { continue };
            if is_ready {
                workflow.release_failure_node(now);
                continue;
            }
            if workflow.extension.end_signal == Some(ParentSignal::Held) {
                (workflow.extension.end_signal, workflow.chores_at) = (Some(ParentSignal::Due), None);
            }
            if workflow.delays_its_signal() {
                workflow.release_signal();
            }
            if let Some(ancestor) = self.ancestor_of(id)? {
                self.store.delete(keys::ancestor(id));
                self.store.delete(keys::link(ancestor, id));
                waiting.extend(self.open(ancestor)?.map(|_| ancestor));
            }
        }
        Ok(())
    }

    /// Ends the children for which no job waits, as far as they fit into the phase, and adds them to `ended`.
    fn end_descendants(&mut self, id: WorkflowId, ended: &mut Vec<WorkflowId>) -> Result<(), ReadError> {
        let terminates = self.opened[&id].workflow.extension.terminates_descendants;
        for child in read::links(&self.store, id)? {
            let is_left = |child: &Workflow| {
                let has_ended =
                    child.extension.terminates_descendants || !terminates && child.extension.ends_dead;
                !child.is_awaited() && !has_ended
            };
            let Some(mut changed) = self.peek(child)?.filter(is_left) else { continue };
            if terminates {
                changed.terminate(self.now);
                changed.terminate_descendants();
            } else {
                changed.end_for_good(self.now);
            }
            if !self.replace(changed)? {
                return Ok(());
            }
            ended.push(child);
        }
        if let Some(workflow) = self.open(id)? {
            workflow.extension.has_ended_descendants = true;
        }
        Ok(())
    }
}
