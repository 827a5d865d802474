//! Simulates the store and keeps durable data separate from pending writes.
//!
//! The writer takes all queued batches as one group commit, which becomes durable after a delay, batch by
//! batch. A crash loses the queued batches and keeps a prefix of the commit in flight. Each batch is atomic.
//! Reads see only durable data, as the contract of [`windlass_core::store::Store`] requires.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;
use windlass_core::queue::Ticket;
use windlass_core::queue::read::Reads;
use windlass_core::store::keys::QueueNo;
use windlass_core::store::{Batch, ReadError, Write};

use crate::rng::Rng;

/// The sender of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The queue with this index.
    Queue(usize),
    /// The schedule with this index.
    Schedule(usize),
    /// The component that publishes a message to several queues.
    Transfers,
    /// The table of workers.
    Workers,
    /// The budgets.
    Budgets,
}

/// A batch that is not durable yet.
#[derive(Debug, Clone)]
pub struct Submission {
    /// The sender of the batch.
    pub source: Source,
    /// The ticket (sequence number) of the last change in the batch.
    pub ticket: Ticket,
    /// The writes to commit.
    pub batch: Batch,
}

/// The free space on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Room {
    /// Every batch fits.
    #[default]
    Ample,
    /// The disk is nearly full. It accepts only batches that complete existing work, such as
    /// acknowledgements.
    Low,
    /// The disk is full. Each group commit fails from a randomly chosen batch onwards.
    None,
}

/// The result of committing a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    /// The sender of the batch.
    pub source: Source,
    /// The ticket (sequence number) of the last change in the batch.
    pub ticket: Ticket,
    /// Whether the batch is durable. If false, the disk was full.
    pub fits: bool,
}

/// The simulated disk and its group-commit writer.
#[derive(Debug)]
pub struct Disk {
    durable: BTreeMap<Bytes, Bytes>,
    waiting: VecDeque<Submission>,
    group: Vec<Submission>,
    room: Room,
    /// The queues for which the disk has refused a batch. It refuses their later batches too, until they
    /// resend the first refused one.
    refused: Vec<QueueNo>,
    epoch: u64,
    rng: Rng,
    /// The number of group commits so far.
    pub groups: u64,
}

impl Disk {
    /// Creates an empty disk.
    pub fn new(seed: u64) -> Disk {
        Disk {
            durable: BTreeMap::new(),
            waiting: VecDeque::new(),
            group: Vec::new(),
            room: Room::Ample,
            refused: Vec::new(),
            epoch: 0,
            rng: Rng::new(seed, 1),
            groups: 0,
        }
    }

    /// Opens the store for a new process and returns its epoch, which is larger than all earlier ones.
    pub fn open(&mut self) -> u64 {
        self.epoch += 1;
        self.epoch
    }

    /// Sets the free space.
    pub fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    /// Returns the free space.
    pub fn room(&self) -> Room {
        self.room
    }

    /// Queues a batch for the next group commit.
    pub fn submit(&mut self, submission: Submission) {
        self.waiting.push_back(submission);
    }

    /// Starts a group commit with all queued batches. Returns `false` if a commit is already in flight or no
    /// batch is queued.
    pub fn begin_group(&mut self) -> bool {
        if !self.group.is_empty() || self.waiting.is_empty() {
            return false;
        }
        self.group = self.waiting.drain(..).collect();
        true
    }

    /// Completes the group commit in flight, which makes the batches that fit on the disk durable. If `lies`
    /// is set, the last batch is dropped but still reported as durable.
    pub fn end_group(&mut self, lies: bool) -> Vec<Answer> {
        self.groups += 1;
        let group = std::mem::take(&mut self.group);
        let fitting = match self.room {
            Room::None => self.rng.below(group.len() as u64 + 1) as usize,
            Room::Ample | Room::Low => group.len(),
        };
        let mut answers = Vec::with_capacity(group.len());
        for (number, Submission { source, ticket, batch }) in group.into_iter().enumerate() {
            let behind = batch.queue.is_some_and(|queue| self.refused.contains(&queue));
            let fits = !behind && number < fitting && (self.room != Room::Low || batch.settles);
            if !fits && !behind {
                self.refused.extend(batch.queue);
            }
            answers.push(Answer { source, ticket, fits });
            if fits && !(lies && number + 1 == fitting) {
                self.write(batch);
            }
        }
        answers
    }

    /// Starts accepting a queue's batches again. The queue must first resend the batch that was refused.
    pub fn resume(&mut self, queue: QueueNo) {
        self.refused.retain(|refused| *refused != queue);
    }

    fn write(&mut self, batch: Batch) {
        for write in batch.writes {
            match write {
                Write::Put { key, value } => self.durable.insert(key, value),
                Write::Delete { key } => self.durable.remove(&key),
            };
        }
    }

    /// Simulates a crash. Queued batches are lost, and the first `keep` batches of the commit in flight
    /// survive. Returns the surviving batches.
    pub fn crash(&mut self, keep: u64) -> Vec<Answer> {
        self.waiting.clear();
        let group = std::mem::take(&mut self.group);
        let keep = if self.room == Room::Ample { keep % (group.len() as u64 + 1) } else { 0 };
        let refused = std::mem::take(&mut self.refused);
        let mut kept = Vec::new();
        for Submission { source, ticket, batch } in group.into_iter().take(keep as usize) {
            if batch.queue.is_none_or(|queue| !refused.contains(&queue)) {
                kept.push(Answer { source, ticket, fits: true });
                self.write(batch);
            }
        }
        kept
    }

    /// Returns the durable value of a key.
    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.durable.get(key).cloned()
    }

    /// Returns the durable entries from `first` (inclusive) to `end` (exclusive).
    pub fn scan(&self, first: &[u8], end: &[u8]) -> impl Iterator<Item = (&Bytes, &Bytes)> + use<'_> {
        // `BTreeMap::range` panics if the end is before the start, so treat such a range as empty.
        let end = end.max(first);
        self.durable.range::<[u8], _>((Bound::Included(first), Bound::Excluded(end)))
    }
}

impl Reads for Disk {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(Disk::get(self, key))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        Disk::scan(self, from, to).all(|(key, value)| each(key, value.clone()));
        Ok(())
    }
}
