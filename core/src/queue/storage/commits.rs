//! Tracks which batches of a queue have been written and which of them are durable.

use super::split::SPLIT_BYTES;
use crate::queue::effect::{Release, Ticket};
use crate::store::Write;

/// Tracks which of a queue's write batches are durable. Batches are numbered, and the number is called a
/// ticket.
#[derive(Debug)]
pub(crate) struct CommitProgress {
    /// The ticket of the last batch that the queue has finished building.
    last: Ticket,
    /// The ticket of the last batch that is durable.
    durable: Ticket,
    /// No job is delivered until this batch is durable.
    barrier: Ticket,
    /// The batch for which the latest delayed delivery waits. It can be later than `barrier`.
    delivery: Ticket,
    /// The size at which a command's batch is [split](super::split), in bytes. Tests lower it.
    split_bytes: usize,
    /// The offsets at which the writes of the last command were split into batches.
    batch_ends: Vec<usize>,
}

impl CommitProgress {
    pub(crate) fn new() -> CommitProgress {
        CommitProgress {
            last: 0,
            durable: 0,
            barrier: 0,
            delivery: 0,
            split_bytes: SPLIT_BYTES,
            batch_ends: Vec::new(),
        }
    }

    /// Returns the ticket of the last batch that the queue has finished building.
    pub(crate) fn last(&self) -> Ticket {
        self.last
    }

    /// Returns the ticket of the last durable batch.
    pub(crate) fn durable(&self) -> Ticket {
        self.durable
    }

    /// Returns the ticket that the batch under construction will get.
    pub(crate) fn current(&self) -> Ticket {
        self.last + 1
    }

    /// Completes the batch under construction.
    pub(crate) fn end_batch(&mut self) {
        self.last += 1;
    }

    /// Records that all batches up to `ticket` are durable.
    pub(crate) fn mark_durable(&mut self, ticket: Ticket) {
        debug_assert!(
            ticket <= self.last,
            "batch {ticket} is durable, but the last batch written is {}",
            self.last
        );
        self.durable = self.durable.max(ticket);
    }

    /// Returns the condition for sending an output that depends on all batches so far: immediately if they
    /// are durable, and otherwise when the last one is.
    pub(crate) fn release(&self) -> Release {
        if self.last > self.durable { Release::Durable(self.last) } else { Release::Now }
    }

    /// Delays all job deliveries until the batch under construction is durable. This is needed when a job
    /// must not run unless another write of its batch survives a crash, such as the record that a schedule
    /// has fired or that the job holds a unique key.
    pub(crate) fn hold_deliveries(&mut self) {
        self.barrier = self.current();
    }

    /// Whether deliveries are still delayed by an earlier call of [`CommitProgress::hold_deliveries`].
    pub(crate) fn holds_deliveries(&self) -> bool {
        self.barrier > self.durable
    }

    /// Records that a delivery waits for all batches so far.
    pub(crate) fn note_delayed_delivery(&mut self) {
        self.delivery = self.last;
    }

    /// Whether a delivery is still waiting for its batch.
    pub(crate) fn has_delayed_delivery(&self) -> bool {
        self.delivery > self.durable
    }

    /// Returns the commit state for the empty queue that replaces a deleted queue. Ticket numbers continue,
    /// and all earlier batches count as durable.
    pub(crate) fn after_deletion(&self) -> CommitProgress {
        CommitProgress { last: self.last, durable: self.last, ..CommitProgress::new() }
    }

    /// Forgets where the writes of the previous command were split.
    #[inline]
    pub(crate) fn begin_command(&mut self) {
        self.batch_ends.clear();
    }

    /// Returns the size at which a batch is ended, in bytes.
    pub(crate) fn split_bytes(&self) -> usize {
        self.split_bytes
    }

    #[cfg(test)]
    pub(crate) fn set_split_bytes(&mut self, bytes: usize) {
        self.split_bytes = bytes;
    }

    /// Records that a batch ends after `writes`, which are the writes of the current command so far.
    pub(crate) fn split_after(&mut self, writes: &[Write]) {
        self.batch_ends.push(writes.len());
    }

    /// Whether the batch under construction has any of `writes`, which are those of the current command.
    #[inline]
    pub(crate) fn has_open_batch(&self, writes: &[Write]) -> bool {
        writes.len() > self.batch_ends.last().copied().unwrap_or(0)
    }

    /// Calls `each` for every batch of the last command, in order. `last` and `writes` are the ticket and the
    /// writes from the command's [`Effects`](crate::queue::Effects).
    pub(crate) fn each_batch(
        &self,
        last: Ticket,
        writes: Vec<Write>,
        mut each: impl FnMut(Ticket, Vec<Write>),
    ) {
        let ends = self.batch_ends.strip_suffix(&[writes.len()]).unwrap_or(&self.batch_ends);
        if ends.is_empty() {
            return each(last, writes);
        }
        let (mut writes, mut start) = (writes.into_iter(), 0);
        for (ticket, end) in (last - ends.len() as u64..).zip(ends) {
            each(ticket, writes.by_ref().take(end - start).collect());
            start = *end;
        }
        each(last, writes.collect());
    }
}
