//! Delivers jobs to consumers. A consumer is a subscriber that receives jobs without fetching them, as far as
//! its credit allows.
//!
//! A worker fetches when it has a free slot, so the queue learns of that slot one round trip late. The credit
//! of a consumer is known at all times. The queue can therefore divide a burst among idle consumers, and
//! deliver a job before a length limit or a time to live of 0 removes it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use super::{Driver, Shell};
use crate::id::{JobId, WorkerId};
use crate::job::Job;
use crate::limits;
use crate::queue::{Command, Length, NewJobs, QueueOutput};
use crate::time::{Now, Timestamp};
use crate::wire::Token;
use windlass_protocol::routing::EXPIRES_ON_ARRIVAL;

/// A subscriber to which the queue pushes jobs, as far as its credit allows. Job sizes are measured by
/// [`Job::weight`].
///
/// Credit may be shared with consumers of other queues, so the driver queries the credit before each delivery
/// and deducts the delivered jobs immediately.
pub trait Consumer: Debug + Send + Sync {
    /// Returns how much the consumer can accept now, given that the next job has about `next_bytes`. A
    /// delivery ends with the job that reaches the byte limit. If the result allows no jobs, the consumer is
    /// skipped until [`ConsumerOp::Wake`].
    fn credit(&self, next_bytes: usize) -> Length;

    /// Deducts credit for jobs that were leased to the consumer. The jobs may be delivered later, when their
    /// leases are durable.
    fn charge(&self, jobs: Length);

    /// Gives back the credit that was deducted for jobs whose leases ended before they could be delivered.
    fn refund(&self, jobs: Length);

    /// Delivers jobs, with their lease tokens and attempt numbers, after their credit was deducted. The
    /// driver's caller calls this when it handles [`Output::Send`](super::Output::Send).
    fn deliver(&self, jobs: Vec<(Arc<Job>, Token, u32)>);

    /// Whether the consumer, while it is the single active one, gives way to one with a higher priority. It
    /// then gets no more jobs, and its turn ends when it has settled those that it holds.
    fn yields(&self) -> bool {
        false
    }

    /// Notifies the consumer that it has [yielded](Consumer::yields).
    fn stand_by(&self) {}

    /// Notifies an AMQP consumer that an operator has taken a job from it. It should unsubscribe.
    fn dismiss(&self) {}
}

/// An operation of a consumer.
#[derive(Debug)]
pub enum ConsumerOp {
    /// Starts deliveries.
    Subscribe {
        /// The consumer.
        consumer: Arc<dyn Consumer>,
        /// Consumers with a lower priority get jobs only while all consumers with a higher priority have no
        /// credit.
        priority: i32,
        /// Among the consumers with this flag, only one gets jobs. When it leaves, the consumer with the
        /// highest priority takes over, and the oldest wins a tie.
        single_active: bool,
    },
    /// The consumer has credit again.
    Wake,
    /// Stops deliveries. The consumer's leased jobs, except those in `keep`, return to the queue without
    /// using an attempt. Send this again later to return the remaining jobs.
    Unsubscribe {
        /// The leases that the consumer keeps.
        keep: Vec<(JobId, Token)>,
    },
}

/// Sorts consumers by priority, and then by the time of their last delivery or their subscription.
type Rank = (Reverse<i32>, u64);

struct Subscription {
    consumer: Arc<dyn Consumer>,
    rank: Rank,
}

/// The consumers of one queue.
#[derive(Default)]
pub(super) struct Consumers {
    all: BTreeMap<WorkerId, Subscription>,
    /// The consumers that had credit when they were last asked, in the order in which they are served.
    ready: BTreeMap<Rank, WorkerId>,
    /// The single active consumer.
    active: Option<WorkerId>,
    /// The consumers that wait to replace the single active consumer.
    standby: BTreeMap<Rank, WorkerId>,
    /// A counter that increases with each subscription or delivery. It orders the consumers that have the
    /// same priority.
    turns: u64,
    /// Whether to try delivering again, because a consumer may now be able to receive a job.
    pub(super) is_due: bool,
    /// The consumer that received the queue's last wake-up. If no consumer has credit, the wake-up must be
    /// passed on to a waiting worker.
    woken: Option<WorkerId>,
    /// The number of jobs in the last delivery.
    delivered: u64,
    /// A length limit that is still to be enforced. The queue first finishes reading jobs from disk and
    /// offers them to the consumers.
    deferred_trim: Option<Length>,
}

impl Consumers {
    pub(super) fn get(&self, worker: &WorkerId) -> Option<&dyn Consumer> {
        self.all.get(worker).map(|subscription| &*subscription.consumer)
    }

    fn subscribe(
        &mut self,
        worker: WorkerId,
        consumer: Arc<dyn Consumer>,
        priority: i32,
        single_active: bool,
    ) {
        self.turns += 1;
        let rank = (Reverse(priority), self.turns);
        self.all.insert(worker, Subscription { consumer, rank });
        if single_active && *self.active.get_or_insert(worker) != worker {
            self.standby.insert(rank, worker);
        } else {
            self.ready.insert(rank, worker);
        }
    }

    fn wake(&mut self, worker: WorkerId) {
        if let Some(Subscription { rank, .. }) = self.all.get(&worker)
            && !self.standby.contains_key(rank)
        {
            self.ready.insert(*rank, worker);
        }
    }

    fn unsubscribe(&mut self, worker: WorkerId) {
        let Some(Subscription { rank, .. }) = self.all.remove(&worker) else { return };
        self.ready.remove(&rank);
        self.standby.remove(&rank);
        if self.active == Some(worker) {
            self.activate_next();
        }
    }

    fn activate_next(&mut self) {
        let next = self.standby.pop_first();
        self.active = next.map(|(_, worker)| worker);
        self.ready.extend(next);
    }

    /// Returns the single active consumer if it must [give way](Consumer::yields).
    fn yielding(&self) -> Option<(WorkerId, &Subscription)> {
        let ((best, _), _) = self.standby.first_key_value()?;
        let (worker, active) = self.all.get_key_value(&self.active?)?;
        (best.0 > active.rank.0.0 && active.consumer.yields()).then_some((*worker, active))
    }

    /// Returns the next consumer that has credit, together with that credit.
    fn next(&mut self, next_bytes: usize) -> Option<(WorkerId, Length)> {
        if self.yielding().is_some() {
            return None;
        }
        while let Some(first) = self.ready.first_entry() {
            let worker = *first.get();
            let credit = self.all.get(&worker).map(|subscription| subscription.consumer.credit(next_bytes));
            match credit {
                Some(credit) if credit.jobs > 0 => return Some((worker, credit)),
                _ => _ = first.remove(),
            }
        }
        None
    }

    /// Moves a consumer to the back of the consumers with its priority.
    fn end_turn(&mut self, worker: WorkerId) {
        let Some(Subscription { rank, .. }) = self.all.get_mut(&worker) else { return };
        self.ready.remove(rank);
        self.turns += 1;
        rank.1 = self.turns;
        self.ready.insert(*rank, worker);
    }

    /// Deducts a delivery from its consumer's credit. Returns `true` if the output is fully handled and need
    /// not be sent.
    pub(super) fn absorbs(&mut self, out: &QueueOutput) -> bool {
        if self.all.is_empty() {
            return false;
        }
        match out {
            QueueOutput::WakeUp { worker } if self.all.contains_key(worker) => {
                self.is_due = true;
                self.woken = Some(*worker);
                true
            }
            QueueOutput::Deliver { worker, jobs, .. } => {
                let Some(Subscription { consumer, .. }) = self.all.get(worker) else { return false };
                self.delivered = jobs.len() as u64;
                if !jobs.is_empty() {
                    consumer.charge(jobs.iter().map(|(job, ..)| weight_of(job)).sum());
                }
                jobs.is_empty()
            }
            QueueOutput::CancelRun { worker, .. } if worker.is_amqp() => {
                let Some(Subscription { consumer, rank }) = self.all.get(worker) else { return false };
                // The job that was taken from the consumer must not return to it.
                self.ready.remove(rank);
                consumer.dismiss();
                true
            }
            _ => false,
        }
    }

    /// Refunds a job that will not be delivered, if the worker is a consumer.
    pub(super) fn refund(&mut self, worker: WorkerId, job: &Job) {
        if let Some(Subscription { consumer, .. }) = self.all.get(&worker) {
            consumer.refund(weight_of(job));
            self.wake(worker);
            self.is_due = true;
        }
    }
}

fn weight_of(job: &Job) -> Length {
    Length { jobs: 1, bytes: job.weight() as u64 }
}

/// Sets the expiry of jobs that [expire on arrival](EXPIRES_ON_ARRIVAL) to one millisecond from now. Returns
/// whether there were any.
pub(super) fn settle_expiries(new: &mut NewJobs, now: Timestamp) -> bool {
    let expiries = new.jobs.iter_mut().filter_map(|job| job.options.as_deref_mut()?.expires_at.as_mut());
    let mut found = false;
    for expiry in expiries.filter(|expiry| **expiry == EXPIRES_ON_ARRIVAL) {
        *expiry = now.plus_ms(1);
        found = true;
    }
    found
}

impl<S: Shell> Driver<S> {
    /// The consumer with this id, while it is subscribed.
    pub fn consumer(&self, worker: &WorkerId) -> Option<&dyn Consumer> {
        self.consumers.get(worker)
    }

    pub(super) fn operate_for_consumer(&mut self, now: Now, worker: WorkerId, op: ConsumerOp) {
        self.consumers.is_due = true;
        match op {
            ConsumerOp::Subscribe { consumer, priority, single_active } => {
                self.consumers.subscribe(worker, consumer, priority, single_active);
            }
            ConsumerOp::Wake => self.consumers.wake(worker),
            ConsumerOp::Unsubscribe { keep } => {
                self.consumers.unsubscribe(worker);
                self.release_unsent(now, worker);
                self.apply_without_reply(now, Command::Away { worker });
                // `Command::Away` has just started a short grace period for the leases. Resuming the leases
                // in `keep` cancels it.
                let reply = self.next_request();
                self.apply_without_reply(now, Command::Resume { worker, leases: keep, reply });
            }
        }
    }

    /// Replaces a single active consumer that must give way, once it holds no jobs. Returns whether it did.
    pub(super) fn pass_turn(&mut self) -> bool {
        let yielding = self.consumers.yielding().filter(|(worker, _)| !self.queue.leases.has_holder(worker));
        let Some((worker, &Subscription { ref consumer, rank })) = yielding else { return false };
        consumer.stand_by();
        self.consumers.ready.remove(&rank);
        self.consumers.standby.insert(rank, worker);
        self.consumers.activate_next();
        true
    }

    /// Delivers ready jobs until none is left or no consumer has credit. In each round, every consumer gets
    /// the same share.
    ///
    /// When the queue becomes empty, the last consumer is registered as a waiting worker. The queue's next
    /// wake-up then causes this function to be called again.
    pub(super) fn serve_consumers(&mut self, now: Now) {
        // A new round begins when the next consumer has already been served in the current round.
        let (mut share, mut round_began) = (0, 0);
        loop {
            self.consumers.is_due = false;
            let next_bytes = self.queue.ready.entries().next().map_or(0, |entry| entry.job.weight());
            let Some((worker, credit)) = self.consumers.next(next_bytes) else {
                let Some(worker) = self.consumers.woken.take() else { break };
                self.apply_without_reply(now, Command::Fetch { worker, slots: 0 });
                continue;
            };
            if self.consumers.ready.first_key_value().is_some_and(|((_, turn), _)| *turn > round_began) {
                round_began = self.consumers.turns;
                share = (self.queue.ready.startable() / self.consumers.ready.len())
                    .clamp(1, limits::LEASE_BATCH_JOBS_MAX);
            }
            (self.consumers.delivered, self.consumers.woken) = (0, None);
            let max = Length { jobs: credit.jobs.min(share as u64), ..credit };
            self.apply_without_reply(now, Command::Take { worker, max });
            if self.consumers.delivered == 0 {
                break;
            }
            self.consumers.end_turn(worker);
        }
        let is_reading = self.queue.ready.hot() == 0 && self.queue.ready.cold() > 0;
        let will_deliver =
            is_reading && !self.consumers.ready.is_empty() && !self.queue.is_delivery_suspended(now);
        if !will_deliver && let Some(max) = self.consumers.deferred_trim.take() {
            self.apply_without_reply(now, Command::Trim(max));
        }
    }

    /// Delivers to all blocking fetches and consumers, which can take jobs without another round trip.
    pub(super) fn serve_all(&mut self, now: Now) {
        while let Some((worker, slots)) = self.sessions.next_woken() {
            self.fetch(now, worker, slots);
        }
        self.serve_consumers(now);
    }

    /// Delivers as many jobs as possible, and then applies a length limit to the rest.
    pub(super) fn trim(&mut self, now: Now, max: Length) {
        self.consumers.deferred_trim = Some(max);
        self.serve_all(now);
    }
}

#[cfg(test)]
#[path = "consumers_test.rs"]
mod tests;
