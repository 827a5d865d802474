//! Tracks which batches of a queue have been written and which of them are durable.

use crate::queue::effect::{Release, Ticket};

/// Tracks which of a queue's write batches are durable. Batches are numbered, and the number is called a
/// ticket.
#[derive(Debug, Default)]
pub(crate) struct CommitProgress {
    /// The ticket of the last batch that the queue has finished building.
    last: Ticket,
    /// The ticket of the last batch that is durable.
    durable: Ticket,
    /// No job is delivered until this batch is durable.
    barrier: Ticket,
    /// The batch for which the latest delayed delivery waits. It can be later than `barrier`.
    delivery: Ticket,
}

impl CommitProgress {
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
        CommitProgress { last: self.last, durable: self.last, barrier: 0, delivery: 0 }
    }
}
