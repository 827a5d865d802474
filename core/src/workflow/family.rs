//! Decides what the end of a job means for the workflows that it has started.
//!
//! A compensation must not overlap the work that it undoes. A woken job and a failure node therefore wait
//! until all descendants have ended, and the dead ones among them are cancelled, so that no retry runs them.

use super::record::{ParentSignal, Workflow};
use crate::requests::WorkflowState;
use crate::time::Timestamp;

impl Workflow {
    /// Whether the dead jobs of the workflow and of its descendants are cancelled.
    pub(super) fn ends_dead(&self) -> bool {
        let is_asked = self.extension.ends_dead || self.is_cancelled && self.extension.has_compensation;
        is_asked && self.failing().is_none() || self.extension.is_terminated || self.awaits_cancellations()
    }

    /// Whether a job of the workflow itself can still run, if only by a retry.
    pub(super) fn has_jobs(&self) -> bool {
        self.state() == WorkflowState::Running
            || self.nodes.iter().any(|node| node.counts.pending() + node.counts.dead > 0)
    }

    /// Whether the workflow has yet to pass its cancellation on to the children of jobs that have ended.
    pub(super) fn must_end_descendants(&self) -> bool {
        (self.ends_dead() || self.extension.terminates_descendants) && !self.extension.has_ended_descendants
    }

    /// Whether the parent still waits for the workflow. If so, the end of the parent will cancel it.
    pub(super) fn is_awaited(&self) -> bool {
        !self.is_cancelled && self.parent.as_ref().is_some_and(|parent| parent.signal == ParentSignal::Held)
    }

    /// Whether the workflow was cancelled, and tells its parent once all its descendants have ended.
    pub(super) fn delays_its_signal(&self) -> bool {
        self.extension.ends_dead
            && self.state() == WorkflowState::Cancelled
            && self.parent.as_ref().is_some_and(|parent| parent.signal == ParentSignal::Held)
    }

    /// Releases the signal of a workflow that [delays](Workflow::delays_its_signal) it.
    pub(super) fn release_signal(&mut self) {
        self.set_parent_signal(ParentSignal::Due);
        // Nothing is left to end, and older versions can read the record without these flags.
        self.extension.ends_dead = false;
        self.extension.has_ended_descendants &= self.ends_dead() || self.extension.terminates_descendants;
        self.chores_at = None;
    }

    /// Whether the workflow was cancelled because its parent was woken.
    pub(super) fn was_interrupted(&self) -> bool {
        self.extension.end_signal.is_some() && self.state() == WorkflowState::Cancelled
    }

    /// Ends the workflow because its parent will not read its results.
    pub(super) fn lose_parent(&mut self, now: Timestamp) {
        if self.state() != WorkflowState::Dead || self.is_awaited() && self.extension.has_compensation {
            self.cancel(now);
        } else if self.failing().is_none() {
            (self.extension.is_detached, self.ended_at) = (true, Some(now));
        }
        self.set_parent_signal(ParentSignal::Done);
    }

    /// Ends the workflow with its dead jobs, because an ancestor compensates or its parent goes on without
    /// it. The parent gets its signal unless that is changed too.
    pub(super) fn end_for_good(&mut self, now: Timestamp) {
        if self.failing().is_none() {
            self.cancel(now);
        }
        (self.extension.ends_dead, self.extension.is_detached, self.chores_at) = (true, false, None);
    }
}
