//! Merges the batches of one queue, submits them to the store writer in order, and keeps them until they are
//! durable.
//!
//! The queue in memory is ahead of the store, so a batch is kept until its outcome is known. If the disk is
//! full, the failed batch and all later ones are resubmitted in order until they fit. Writes set
//! absolute values, so repeating one is harmless.

use std::collections::VecDeque;

use crate::queue::Ticket;
use crate::store::keys::QueueNo;
use crate::store::{Batch, Write};

/// Consecutive batches are merged up to this size, in bytes.
const MERGE_BYTES_MAX: usize = 1024 * 1024;

/// Batches that are not durable yet.
#[derive(Debug)]
pub(super) struct Batches {
    queue: QueueNo,
    /// The batch that is still being merged, with its last ticket and its size in bytes.
    open: Option<(Ticket, Batch, usize)>,
    /// The completed batches, oldest first. The first `sent` of them have been submitted to the writer.
    in_flight: VecDeque<(Ticket, Batch)>,
    sent: usize,
    submissions: u64,
    /// The number of batches, from the oldest, that a repair waits for.
    promoted: usize,
}

impl Batches {
    pub(super) fn new(queue: QueueNo) -> Batches {
        Batches { queue, open: None, in_flight: VecDeque::new(), sent: 0, submissions: 0, promoted: 0 }
    }

    /// Switches to a new queue number, and discards the batches of the old one.
    pub(super) fn rename(&mut self, queue: QueueNo) {
        *self = Batches { submissions: self.submissions, ..Batches::new(queue) };
    }

    /// Lets the batches so far use the store's reserve if they have to be resubmitted, because a command that
    /// frees space waits for them.
    pub(super) fn promote_all(&mut self) {
        self.promoted = self.count();
    }

    /// Adds the batch of one command, and merges it with the previous batch if possible.
    pub(super) fn push(&mut self, ticket: Ticket, writes: Vec<Write>, settles: bool) {
        let batch = Batch { writes, settles, queue: Some(self.queue) };
        let bytes = batch.bytes();
        if let Some((last, open, size)) = &mut self.open
            && open.settles == settles
            && *size + bytes <= MERGE_BYTES_MAX
        {
            *last = ticket;
            *size += bytes;
            open.writes.extend(batch.writes);
            return;
        }
        self.close();
        self.open = Some((ticket, batch, bytes));
    }

    fn close(&mut self) {
        self.in_flight.extend(self.open.take().map(|(ticket, batch, _)| (ticket, batch)));
    }

    /// Returns the next batch to submit to the writer.
    pub(super) fn next(&mut self) -> Option<(Ticket, Batch)> {
        self.close();
        let next = self.in_flight.get(self.sent)?.clone();
        self.sent += 1;
        self.submissions += 1;
        Some(next)
    }

    /// Marks the last submitted batch as unsent, because the writer had no room for it.
    pub(super) fn not_taken(&mut self) {
        self.sent = self.sent.saturating_sub(1);
        self.submissions = self.submissions.saturating_sub(1);
    }

    /// Drops the batches up to the ticket `durable`.
    pub(super) fn drop_durable(&mut self, durable: Ticket) {
        while self.in_flight.front().is_some_and(|(ticket, _)| *ticket <= durable) {
            self.in_flight.pop_front();
            self.sent = self.sent.saturating_sub(1);
            self.promoted = self.promoted.saturating_sub(1);
        }
    }

    /// Restarts submission at the first batch that is not durable. The writer has stored none of the later
    /// batches.
    pub(super) fn resend(&mut self) {
        self.close();
        // The queue accepted this work before the disk became full and cannot undo it, so it counts as
        // existing work. Newer jobs are refused before they reach the queue.
        self.in_flight.iter_mut().for_each(|(_, batch)| batch.settles = true);
        self.in_flight.iter_mut().take(self.promoted).for_each(|(_, batch)| batch.claim_reserve());
        self.sent = 0;
    }

    /// Returns the total number of batches submitted to the writer.
    pub(super) fn submissions(&self) -> u64 {
        self.submissions
    }

    /// Whether all batches have been submitted, apart from the batch that is still being merged.
    pub(super) fn all_sent(&self) -> bool {
        self.sent == self.in_flight.len()
    }

    /// Returns the number of batches that are not durable yet.
    pub(super) fn count(&self) -> usize {
        self.in_flight.len() + usize::from(self.open.is_some())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn push(batches: &mut Batches, ticket: Ticket, settles: bool) {
        batches.push(ticket, vec![Write::Delete { key: Bytes::from_static(b"key") }], settles);
    }

    fn sent(batches: &mut Batches) -> Vec<(Ticket, bool)> {
        std::iter::from_fn(|| batches.next()).map(|(ticket, batch)| (ticket, batch.settles)).collect()
    }

    #[test]
    fn consecutive_write_batches_are_merged() {
        let mut batches = Batches::new(1);
        (1..=10).for_each(|ticket| push(&mut batches, ticket, true));
        assert!(batches.all_sent(), "a batch that is still being merged does not block new work");
        push(&mut batches, 11, false);
        assert_eq!(sent(&mut batches), [(10, true), (11, false)]);
        assert!(batches.all_sent());
        batches.drop_durable(11);
        assert_eq!(batches.count(), 0);
    }

    /// The producers are blocked until these batches are durable, and they may be the only clients that can
    /// free disk space. The batches must therefore be allowed to use the reserved space.
    #[test]
    fn batches_resent_after_a_full_disk_keep_their_order_and_may_use_reserved_space() {
        let mut batches = Batches::new(1);
        for ticket in 1..=3 {
            push(&mut batches, ticket, false);
            assert_eq!(sent(&mut batches), [(ticket, false)]);
        }
        batches.drop_durable(1);
        push(&mut batches, 4, false);
        batches.resend();
        assert_eq!(sent(&mut batches), [(2, true), (3, true), (4, true)]);
        assert_eq!(batches.submissions(), 6);
    }

    #[test]
    fn batch_refused_by_a_busy_writer_is_submitted_again() {
        let mut batches = Batches::new(1);
        push(&mut batches, 1, false);
        assert!(batches.next().is_some());
        batches.not_taken();
        assert_eq!((batches.submissions(), batches.all_sent()), (0, false));
        assert_eq!(sent(&mut batches), [(1, false)]);
    }
}
