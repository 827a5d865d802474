//! Parks idle queues. A parked queue holds no waiting jobs in memory.
//!
//! Even the smallest window holds the next job, which may be up to 4 MiB. With hundreds of queues that would
//! exceed the server's memory, so the server parks idle queues while memory is short. A parked queue reads
//! nothing from the store until a worker fetches, a length limit applies, or one of its evicted jobs becomes
//! due or expires.

use crate::queue::machine::Queue;
use crate::time::{Mono, Now, Timestamp};

/// How long after a fetch a queue keeps its waiting jobs in memory and cannot be parked, in milliseconds.
/// Otherwise a worker that was woken for a job might not find it in memory.
const BUSY_MS: u64 = 1_000;

/// Tracks whether a queue is parked, and when that may change.
#[derive(Debug, Default)]
pub(crate) struct Parking {
    parked: Option<Parked>,
    busy_until: Mono,
    /// Whether parking was refused because of a recent fetch. The queue then asks for a tick at `busy_until`.
    is_wanted: bool,
    /// Whether the last fetch could have started more jobs than it found.
    pub(crate) was_dry: bool,
}

/// The timestamps that a parked queue keeps about its evicted jobs.
#[derive(Debug, Clone, Copy, Default)]
struct Parked {
    /// When the first evicted job is due or expires.
    until: Option<Timestamp>,
    /// When the oldest evicted job became ready.
    oldest: Option<Timestamp>,
}

impl Parking {
    pub(crate) fn is_parked(&self) -> bool {
        self.parked.is_some()
    }

    /// Unparks the queue, because a worker or consumer has asked for jobs.
    pub(crate) fn fetched(&mut self, now: Mono) {
        (self.parked, self.busy_until) = (None, now.plus_ms(BUSY_MS));
    }

    pub(crate) fn fetched_at(&self) -> Mono {
        Mono(self.busy_until.0.saturating_sub(BUSY_MS))
    }

    /// Whether a fetch has recently found too few jobs. This detects an idle worker that polls, which is not
    /// registered as waiting between its fetches.
    pub(crate) fn has_run_dry(&self, now: Mono) -> bool {
        self.was_dry && now < self.busy_until
    }

    pub(crate) fn pass_time(&mut self, now: Now) {
        self.parked.take_if(|parked| parked.until.is_some_and(|until| until <= now.wall));
        self.is_wanted &= now.mono < self.busy_until;
    }

    /// Returns the time at which a parked queue must load its jobs again.
    pub(crate) fn until(&self) -> Option<Timestamp> {
        self.parked?.until
    }

    /// Returns the time at which the server should try again to park the queue.
    pub(crate) fn retry_at(&self) -> Option<Mono> {
        self.is_wanted.then_some(self.busy_until)
    }

    pub(crate) fn oldest(&self) -> Option<Timestamp> {
        self.parked?.oldest
    }
}

impl Queue {
    /// Evicts the waiting jobs from memory, unless the queue is in use. Ungrouped delayed jobs that have
    /// become ready are not evicted.
    pub fn park(&mut self, now: Mono) {
        if self.loads.any_in_flight() || self.loads.trimming().is_some() || !self.waiting_workers.is_empty() {
            return;
        }
        self.parking.is_wanted = now < self.parking.busy_until;
        if self.parking.is_wanted {
            return;
        }
        let expiry = self.expiries.next();
        let until = [self.parking.until(), self.timers.next(), expiry].into_iter().flatten().min();
        self.parking.parked = Some(Parked { until, oldest: self.ready_since() });
        let durable = self.commits.durable();
        while let Some(entry) = self.ready.evict_any(durable).or_else(|| self.timers.evict_last(durable)) {
            self.evict(entry);
        }
    }

    /// Returns whether the queue is idle, and holds more than its window allows until its loads have ended.
    /// A load in flight prevents [parking](Queue::park), and keeps the evicted jobs in memory.
    pub fn holds_jobs_for_loads(&self, now: Mono) -> bool {
        let is_idle = self.waiting_workers.is_empty() && now >= self.parking.busy_until;
        let (bytes, window) = self.held();
        self.loads.any_in_flight()
            && is_idle
            && bytes + self.unflushed.newest_bytes(window.load) > window.bytes
    }

    /// Returns the time at which the longest-waiting job became ready. Only the information in memory is
    /// used.
    pub(crate) fn ready_since(&self) -> Option<Timestamp> {
        let parked = self.parking.oldest().filter(|_| self.ready.cold() > 0);
        self.ready.oldest().into_iter().chain(parked).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::RunAt;
    use crate::queue::tests::rules::{ANN, Rules};
    use crate::queue::{Command, QueueOutput};

    fn reads(outs: &[QueueOutput]) -> bool {
        outs.iter().any(|out| matches!(out, QueueOutput::Load(_)))
    }

    fn park(rules: &mut Rules) {
        rules.queue.park(rules.now.mono);
    }

    #[test]
    fn parked_queue_holds_and_loads_no_jobs_until_a_worker_fetches() {
        let mut rules = Rules::new();
        rules.enqueue(1, |_| {});
        rules.enqueue(2, |job| job.priority = 5);
        rules.grouped(3, "a");
        park(&mut rules);
        rules.enqueue(4, |_| {});
        assert!(!reads(&rules.pass(60_000)));
        assert_eq!((rules.queue.held().0, rules.queue.ready_count()), (0, 4));
        assert_eq!(rules.queue.ready_since(), Some(Timestamp(1_000)));
        assert!(reads(&rules.apply(Command::Fetch { worker: ANN, slots: 1 })));
    }

    #[test]
    fn parked_queue_loads_its_jobs_again_when_one_becomes_due_or_expires() {
        for is_delayed in [false, true] {
            let mut rules = Rules::new();
            rules.enqueue(1, |job| match is_delayed {
                true => job.run_at = RunAt::AfterMs(500),
                false => job.options_mut().expires_at = Some(Timestamp(1_500)),
            });
            park(&mut rules);
            assert_eq!((rules.queue.held().0, rules.queue.next_deadline().wall), (0, Some(Timestamp(1_500))));
            assert!(!reads(&rules.pass(499)));
            assert!(reads(&rules.pass(1)));
        }
    }

    #[test]
    fn queue_is_not_parked_until_a_second_after_the_last_fetch() {
        let mut rules = Rules::new();
        (1..=2).for_each(|n| assert!(!rules.enqueue(n, |_| {})));
        rules.fetch(ANN, 1);
        park(&mut rules);
        assert!(rules.queue.held().0 > 0);
        assert_eq!(rules.queue.parking.retry_at(), Some(Mono(BUSY_MS)));
        rules.pass(BUSY_MS);
        assert_eq!(rules.queue.parking.retry_at(), None);
        park(&mut rules);
        assert_eq!(rules.queue.held().0, 0);
    }
}
