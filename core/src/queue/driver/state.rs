//! Provides the accessors for the state of a [`Driver`].

use super::{Driver, Op, Shell};
use crate::id::WorkerId;
use crate::queue::{Deadline, Length, Queue, QueueOutput, Reply, Ticket};

impl<S: Shell> Driver<S> {
    /// Returns the time by which [`Driver::tick`] must be called.
    pub fn next_deadline(&self) -> Deadline {
        if self.stopped.is_some() { Deadline::default() } else { self.queue.next_deadline() }
    }

    /// The queue itself.
    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Returns the queue, for changing settings that need no commit. Returns `None` while the driver
    /// [is waiting](Driver::is_waiting) for a store query. That query skips the jobs in memory, so no job may
    /// be evicted until its result arrives.
    pub fn queue_mut(&mut self) -> Option<&mut Queue> {
        (!self.is_waiting()).then_some(&mut self.queue)
    }

    /// See [`Queue::take_stats`]. It changes no job, so it is also allowed while the driver is waiting.
    pub fn take_stats(&mut self) -> crate::series::QueueStats {
        self.queue.take_stats()
    }

    /// Sets the number and size of the admitted messages that the driver has not received yet. Enqueues
    /// leave room for them within the length limits.
    pub fn set_reserved(&mut self, length: Length) {
        self.queue.admission.reserved = length + self.published();
    }

    /// Returns the host's [`Shell`].
    pub fn shell_mut(&mut self) -> &mut S {
        &mut self.shell
    }

    /// Returns the handle of the worker's newest known session.
    pub fn link(&self, worker: &WorkerId) -> Option<&S::Link> {
        self.sessions.link(worker)
    }

    /// Whether all of the queue's batches are durable.
    pub fn is_idle(&self) -> bool {
        self.batches.count() == 0
    }

    /// Whether nothing waits for a commit, except for the replies to reports of workers.
    pub fn holds_only_reports(&self) -> bool {
        self.held.iter().all(|held| matches!(held.out, QueueOutput::Reply(_, Reply::Reported(_))))
    }

    /// Whether no operation is pending.
    pub fn has_no_ops(&self) -> bool {
        self.pending.is_empty() && self.gate.is_empty()
    }

    /// Returns the number and size of the [published](Op::Publish) jobs that wait until the queue accepts new
    /// jobs. [`Driver::poll`] enqueues them then.
    pub fn published(&self) -> Length {
        self.gate.waiting()
    }

    /// Removes the [waiting publish operations](Driver::published) without answering them. Otherwise they
    /// would recreate a queue that has just been deleted.
    pub fn take_publishes(&mut self) -> Vec<Op<S>> {
        self.gate.take_all()
    }

    /// Returns the number of batches that are not durable yet.
    pub fn batches(&self) -> usize {
        self.batches.count()
    }

    /// Whether all batches have been submitted to the writer.
    pub fn all_submitted(&self) -> bool {
        self.batches.all_sent()
    }

    /// Returns the total number of submitted batches, for comparison with
    /// [`Progress::answered`](super::Progress::answered).
    pub fn submissions(&self) -> u64 {
        self.batches.submissions()
    }

    /// Returns the ticket of the last batch that is known to be durable.
    pub fn durable(&self) -> Ticket {
        self.durable
    }

    /// Whether batches are waiting to be resubmitted because the disk is full.
    pub fn is_full(&self) -> bool {
        self.full
    }

    /// Whether the queue has permanently stopped writing.
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_some()
    }
}
