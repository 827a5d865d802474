//! Publishes messages to several queues in the same way as the real server. One batch writes a transfer
//! record for each queue. Once it is durable, the publisher gets its reply and the jobs are passed to their
//! queues.

use std::collections::BTreeMap;

use windlass_core::job::JobSpec;
use windlass_core::queue::{Command, NewJobs};
use windlass_core::store::Batch;
use windlass_core::transfer::{self, Transfer};

use super::{Local, Op, Then};
use crate::disk::{Room, Source, Submission};
use crate::world::{Answer, Planted, World, queue_name};

/// The records of messages for several queues (transfers) that are not durable yet.
#[derive(Debug, Default)]
pub struct Transfers {
    epoch: u64,
    last: u64,
    begun: BTreeMap<u64, (Then, Vec<Transfer>)>,
}

impl Transfers {
    /// Returns whether no transfer is waiting for its commit.
    pub fn is_idle(&self) -> bool {
        self.begun.is_empty()
    }
}

impl World {
    /// Passes on the published messages that the previous server process had stored but not yet added to
    /// their queues.
    pub(crate) fn begin_transfers(&mut self, epoch: u64) {
        self.node.transfers.epoch = epoch;
        match transfer::left(&self.disk) {
            Ok(left) => self.hand_over(left),
            Err(error) => self.violated("recovery", error.to_string(), None),
        }
    }

    /// Starts publishing a message to several queues.
    pub(crate) fn publish(&mut self, then: Then, queues: &[usize], job: &JobSpec) {
        if self.disk.room() != Room::Ample {
            return self.send_reply(0, then, Answer::Refused("the disk is full"));
        }
        let now = self.clock.now(self.at).wall;
        let transfers = &mut self.node.transfers;
        transfers.last += 1;
        let number = transfers.last;
        let jobs = queues.iter().map(|queue| (queue_name(*queue), vec![job.clone()]));
        let (writes, mut begun) = transfer::begin((transfers.epoch, number), now, jobs);
        match self.planted {
            Some(Planted::HandedOverEarly) => {
                self.hand_over(std::mem::take(&mut begun));
                self.deliver_local();
            }
            Some(Planted::ConfirmedByOne) => {
                // With this injected bug, no transfer records are written. Each queue commits the message
                // separately, and the first queue sends the confirmation.
                for (number, Transfer { queue, new }) in begun.into_iter().enumerate() {
                    let new = NewJobs { jobs: new.jobs, ..NewJobs::default() };
                    let then = if number == 0 { then.clone() } else { Then::Nobody };
                    self.node.ask(index_of(&queue), then, |reply| Command::Enqueue { reply, new });
                }
                return;
            }
            _ => {}
        }
        self.node.transfers.begun.insert(number, (then, begun));
        let batch = Batch { writes, settles: false, queue: None };
        self.disk.submit(Submission { source: Source::Transfers, ticket: number, batch });
        self.start_commit();
    }

    /// Handles the result of the commit that stores a message's transfer records, one for each target queue.
    pub(crate) fn transfers_written(&mut self, number: u64, fits: bool) {
        let Some((then, begun)) = self.node.transfers.begun.remove(&number) else { return };
        if fits {
            self.hand_over(begun);
            self.send_reply(0, then, Answer::Done);
        } else {
            self.send_reply(0, then, Answer::Refused("the disk is full"));
        }
    }

    fn hand_over(&mut self, transfers: Vec<Transfer>) {
        for Transfer { queue, mut new } in transfers {
            if self.planted == Some(Planted::DeletedSeparately) {
                let writes = std::mem::take(&mut new.alongside);
                let batch = Batch { writes, settles: true, queue: None };
                self.disk.submit(Submission { source: Source::Transfers, ticket: 0, batch });
            }
            self.node.local.push_back(Local::Queue(index_of(&queue), Op::Publish(new, Then::Nobody)));
        }
    }
}

fn index_of(queue: &windlass_core::id::QueueName) -> usize {
    (0..).find(|index| queue_name(*index) == *queue).expect("the name belongs to a simulated queue")
}
