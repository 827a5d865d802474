//! Counts the workflows by state, and knows those that may need an operator.

use std::collections::BTreeSet;

use super::record::Workflow;
use super::{Bookmarks, keys};
use crate::id::WorkflowId;
use crate::requests::{WorkflowCounts, WorkflowState};
use crate::store::ReadError;
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::prefix_end;
use crate::time::Timestamp;

/// A batch is stalled if it is open and has got no job for this long, in milliseconds.
const OPEN_BATCH_MS: u64 = 60 * 60_000;
/// A failure node is stalled if it has waited this long for the other jobs to end, in milliseconds.
const CANCELLATION_MS: u64 = 5 * 60_000;

/// Why a workflow does not go on by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Stall {
    /// It is dead.
    Dead,
    /// It has an open batch to which nobody adds.
    OpenBatch,
    /// It is being cancelled for a compensation, and has jobs that do not end.
    Cancellation,
}

/// What a census knows about one workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CensusEntry {
    /// `None` for dead children whose parent has ended, which the list of dead workflows omits too.
    state: Option<WorkflowState>,
    /// The time from which it counts as stalled unless it changes.
    stall: Option<(Timestamp, Stall)>,
}

impl Workflow {
    pub(super) fn standing(&self) -> CensusEntry {
        let state = self.state();
        let open = self.nodes.iter().filter(|node| node.counts.open);
        let idle_since = open.filter_map(|node| node.counts.added_at.or(node.started_at)).min();
        let failed_at = self.extension.failure.as_ref().map(|failure| failure.at);
        let stall = match state {
            WorkflowState::Dead => self.is_unfinished().then_some((Timestamp(0), Stall::Dead)),
            _ if self.awaits_cancellations() => {
                failed_at.map(|at| (at.plus_ms(CANCELLATION_MS), Stall::Cancellation))
            }
            _ if self.ends_dead() && self.has_jobs_to_cancel() => {
                self.ended_at.map(|at| (at.plus_ms(CANCELLATION_MS), Stall::Cancellation))
            }
            _ => idle_since.map(|at| (at.plus_ms(OPEN_BATCH_MS), Stall::OpenBatch)),
        };
        CensusEntry { state: (state != WorkflowState::Dead || self.is_unfinished()).then_some(state), stall }
    }
}

/// The numbers of workflows, and the unfinished ones that are or may become stalled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Census {
    counts: WorkflowCounts,
    stalls: BTreeSet<((Timestamp, Stall), WorkflowId)>,
}

impl Census {
    /// Counts the workflows in a store.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or a record is damaged.
    pub fn of(store: &(impl Reads + ?Sized)) -> Result<Census, ReadError> {
        let mut census = Census::default();
        each_pair(store, (&keys::RECORDS, &prefix_end(&keys::RECORDS)), |_, record| {
            let workflow = Workflow::from_bytes(&record)?;
            census.change(workflow.id, None, Some(workflow.standing()));
            Ok::<_, ReadError>(true)
        })?;
        Ok(census)
    }

    /// Applies the changes of a round that has been committed.
    pub fn follow(&mut self, round: &Bookmarks) {
        round.changes.iter().for_each(|(id, before, after)| self.change(*id, *before, *after));
    }

    fn change(&mut self, id: WorkflowId, before: Option<CensusEntry>, after: Option<CensusEntry>) {
        if let Some(CensusEntry { state, stall }) = before {
            if let Some(state) = state {
                *self.counts.count_mut(state) = self.counts.of(state).saturating_sub(1);
            }
            stall.map(|stall| self.stalls.remove(&(stall, id)));
        }
        if let Some(CensusEntry { state, stall }) = after {
            state.into_iter().for_each(|state| *self.counts.count_mut(state) += 1);
            self.stalls.extend(stall.map(|stall| (stall, id)));
        }
    }

    /// Returns the stalled workflows. The dead ones come first, from the oldest on.
    pub fn stalled(&self, now: Timestamp) -> impl Iterator<Item = (WorkflowId, Stall)> {
        self.stalls.iter().take_while(move |((at, _), _)| *at <= now).map(|((_, stall), id)| (*id, *stall))
    }

    /// Returns the numbers of workflows.
    pub fn counts(&self, now: Timestamp) -> WorkflowCounts {
        WorkflowCounts { stalled: self.stalled(now).count() as u64, ..self.counts }
    }
}
