//! What whoever runs a [`Driver`] may ask it.

use super::{Driver, Op, Shell};
use crate::id::WorkerId;
use crate::queue::{Deadline, Length, Queue, Ticket};

impl<S: Shell> Driver<S> {
    /// When [`Driver::tick`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Deadline {
        if self.stopped.is_some() { Deadline::default() } else { self.queue.next_deadline() }
    }

    /// The queue itself.
    #[must_use]
    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// The queue, for settings that need no commit. `None` while the driver [waits](Driver::is_waiting): what the store was asked depends on
    /// what is in memory, so nothing may leave memory until the answer is there.
    pub fn queue_mut(&mut self) -> Option<&mut Queue> {
        (!self.is_waiting()).then_some(&mut self.queue)
    }

    /// Whoever listens to its decisions.
    pub fn shell_mut(&mut self) -> &mut S {
        &mut self.shell
    }

    /// How the last session that is known of this worker is reached.
    #[must_use]
    pub fn link(&self, worker: &WorkerId) -> Option<&S::Link> {
        self.sessions.link(worker)
    }

    /// Whether everything that the queue has decided is durable.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.batches.count() == 0
    }

    /// Whether no operation waits for its turn.
    #[must_use]
    pub fn has_no_ops(&self) -> bool {
        self.pending.is_empty() && self.publishes.is_empty()
    }

    /// The [published](Op::Publish) jobs that wait for room: [`Driver::poll`] takes them when there is some.
    #[must_use]
    pub fn published(&self) -> Length {
        self.published
    }

    /// Removes the operations that [wait for room](Driver::published), unanswered. They would create a deleted queue again.
    pub fn take_publishes(&mut self) -> Vec<Op<S>> {
        self.published = Length::default();
        std::mem::take(&mut self.publishes).into()
    }

    /// Batches that are not durable.
    #[must_use]
    pub fn batches(&self) -> usize {
        self.batches.count()
    }

    /// Whether the writer has got all batches.
    #[must_use]
    pub fn all_submitted(&self) -> bool {
        self.batches.all_sent()
    }

    /// How many batches the writer has got, to be compared with [`Progress::answered`](super::Progress::answered).
    #[must_use]
    pub fn submissions(&self) -> u64 {
        self.batches.submissions()
    }

    /// The last batch that is known to be durable.
    #[must_use]
    pub fn durable(&self) -> Ticket {
        self.durable
    }

    /// Whether batches wait for space on the disk.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full
    }

    /// Whether the queue writes no more.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_some()
    }
}
