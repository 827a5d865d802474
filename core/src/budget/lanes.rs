//! Keeps a group's waiters apart by queue, so that the line can skip a queue whose jobs nobody runs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::line::WaiterId;
use crate::id::QueueName;
use crate::time::Timestamp;

/// How long a queue is skipped at most, in milliseconds. The job whose hold has lapsed normally ends a stall
/// with its draw, but it may have been cancelled.
const STALL_MS: u64 = 10_000;

/// A waiter's position in the line of its group.
pub(super) type Rank = (Reverse<i8>, Timestamp, u64, WaiterId);

/// The waiters of a group that are in line.
#[derive(Debug, Default)]
pub(super) struct Lanes(BTreeMap<QueueName, BTreeSet<Rank>>);

impl Lanes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum()
    }

    pub(super) fn insert(&mut self, queue: &QueueName, rank: Rank) {
        self.0.entry(queue.clone()).or_default().insert(rank);
    }

    pub(super) fn remove(&mut self, queue: &QueueName, rank: &Rank) {
        if self.0.get_mut(queue).is_some_and(|lane| lane.remove(rank) && lane.is_empty()) {
            self.0.remove(queue);
        }
    }

    /// Returns the first waiter of the queues that are not stalled.
    pub(super) fn first(&self, stalls: &Stalls) -> Option<Rank> {
        self.0
            .iter()
            .filter(|(queue, _)| !stalls.has(queue))
            .filter_map(|(_, lane)| lane.first())
            .min()
            .copied()
    }
}

/// The queues in which a hold has lapsed. Each has the end of its stall, and the groups that have skipped it.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<QueueName, (Timestamp, BTreeSet<String>)>);

impl Stalls {
    pub(super) fn has(&self, queue: &QueueName) -> bool {
        self.0.contains_key(queue)
    }

    pub(super) fn begin(&mut self, now: Timestamp, queue: QueueName) {
        self.0.entry(queue).or_insert_with(|| (now.plus_ms(STALL_MS), BTreeSet::new()));
    }

    pub(super) fn note_skipped(&mut self, group: &str, lanes: &Lanes) {
        for queue in lanes.0.keys() {
            self.0.get_mut(queue).map(|(_, groups)| groups.insert(group.to_owned()));
        }
    }

    /// Ends a stall, and returns the groups that have skipped the queue.
    pub(super) fn end(&mut self, queue: &QueueName) -> BTreeSet<String> {
        self.0.remove(queue).unwrap_or_default().1
    }

    /// Returns the stall that ends first.
    pub(super) fn next_end(&self) -> Option<(Timestamp, &QueueName)> {
        self.0.iter().map(|(queue, (at, _))| (*at, queue)).min()
    }
}
