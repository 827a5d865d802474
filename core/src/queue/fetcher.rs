//! A worker's credit and the order in which its queues are asked: pure, so that it can be tested without a socket.
//!
//! One queue is asked at a time with what is left of the credit, so the sum of all deliveries never exceeds it. A queue that
//! had no more is not asked again until it sends a notice.

use crate::id::QueueName;
use crate::limits::WORKER_SLOTS_MAX;

/// Jobs asked of a queue at once.
pub const FETCH_JOBS_MAX: u32 = 1_024;

/// With several open queues by weight, the credit is dealt out in this many draws, so that their shares follow the weights.
const DRAWS: u32 = 8;

#[derive(Debug)]
struct QueueSource<Q> {
    name: Q,
    weight: u32,
    /// It may have jobs: nothing says that it is drained.
    open: bool,
    /// It sent a notice and was not asked since: it waits for our answer before it tells another worker.
    noticed: bool,
}

/// The fetching side of one worker; `Q` names a queue.
#[derive(Debug, Default)]
pub struct Fetcher<Q = QueueName> {
    sources: Vec<QueueSource<Q>>,
    strict: bool,
    credit: u32,
    asking: Option<(Q, u32)>,
}

impl<Q: Clone + PartialEq> Fetcher<Q> {
    /// Sets the queues; returns those that are no longer wanted, or in which a [blocking](Fetcher::may_block) fetch has to end.
    pub fn subscribe(&mut self, queues: &[(Q, u32)], strict: bool) -> Vec<Q> {
        let mut sources: Vec<QueueSource<Q>> = Vec::with_capacity(queues.len());
        for (name, weight) in queues {
            // A queue named twice counts once, with its first weight.
            if !sources.iter().any(|source| source.name == *name) {
                let source =
                    QueueSource { name: name.clone(), weight: (*weight).max(1), open: true, noticed: false };
                sources.push(source);
            }
        }
        let is_blocked = self.may_block() && self.asking.is_some();
        let dropped = |old: &QueueSource<Q>| {
            (is_blocked || !sources.iter().any(|new| new.name == old.name)).then(|| old.name.clone())
        };
        let gone = self.sources.iter().filter_map(dropped).collect();
        self.strict = strict;
        self.sources = sources;
        gone
    }

    /// Whether fetches may wait for a job: no other queue could use the credit meanwhile.
    #[must_use]
    pub fn may_block(&self) -> bool {
        self.sources.len() == 1
    }

    /// More free slots.
    pub fn add_credit(&mut self, add: u32) {
        self.credit = self.credit.saturating_add(add).min(WORKER_SLOTS_MAX);
    }

    /// Takes all free slots back; returns the queues that remember the worker, or are about to, and should forget it.
    pub fn quiet(&mut self) -> Vec<Q> {
        self.credit = 0;
        let asking = self.asking.as_ref().map(|(name, _)| name);
        let remembers =
            |source: &&QueueSource<Q>| !source.open || source.noticed || asking == Some(&source.name);
        self.sources.iter().filter(remembers).map(|source| source.name.clone()).collect()
    }

    /// Free slots.
    #[must_use]
    pub fn credit(&self) -> u32 {
        self.credit
    }

    /// Which queue to ask for how many jobs now; `roll` is a random number. `None`: nothing to ask, or an answer is awaited.
    pub fn next(&mut self, roll: u64) -> Option<(Q, u32)> {
        if self.credit == 0 || self.asking.is_some() {
            return None;
        }
        let open = self.sources.iter().filter(|source| source.open).count();
        let (index, slots) = if self.strict || open <= 1 {
            (self.sources.iter().position(|source| source.open)?, self.credit)
        } else {
            (self.draw(roll)?, self.credit.div_ceil(DRAWS))
        };
        let slots = slots.min(FETCH_JOBS_MAX);
        let source = &mut self.sources[index];
        source.noticed = false;
        self.asking = Some((source.name.clone(), slots));
        Some((source.name.clone(), slots))
    }

    fn draw(&self, roll: u64) -> Option<usize> {
        let open = || self.sources.iter().enumerate().filter(|(_, source)| source.open);
        let total: u64 = open().map(|(_, source)| u64::from(source.weight)).sum();
        let mut point = roll.checked_rem(total)?;
        for (index, source) in open() {
            match point.checked_sub(u64::from(source.weight)) {
                Some(rest) => point = rest,
                None => return Some(index),
            }
        }
        None
    }

    /// The question could not be put; it may be asked again.
    pub fn not_asked(&mut self) {
        self.asking = None;
    }

    /// A queue has answered. Returns how many of the jobs the worker may still have: after it went quiet, none.
    pub fn answered(&mut self, queue: &Q, jobs: u32, drained: bool) -> u32 {
        self.asking.take_if(|(name, _)| name == queue);
        if let Some(source) = self.source(queue) {
            // A notice that overtook this answer says more than the answer. One without jobs that is not drained had some whose leases
            // did not live to leave.
            source.open = !drained || source.noticed;
        }
        let granted = jobs.min(self.credit);
        self.credit -= granted;
        granted
    }

    /// A queue has jobs again.
    pub fn wake(&mut self, queue: &Q) {
        if let Some(source) = self.source(queue) {
            source.open = true;
            source.noticed = true;
        }
    }

    /// Queues whose notice cannot be followed for want of credit: each must be told, so that it tells another worker.
    pub fn unused_wake_ups(&mut self) -> Vec<Q> {
        if self.credit > 0 {
            return Vec::new();
        }
        let take =
            |source: &mut QueueSource<Q>| std::mem::take(&mut source.noticed).then(|| source.name.clone());
        self.sources.iter_mut().filter_map(take).collect()
    }

    fn source(&mut self, queue: &Q) -> Option<&mut QueueSource<Q>> {
        self.sources.iter_mut().find(|source| source.name == *queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> QueueName {
        text.parse().unwrap()
    }

    fn fetcher(queues: &[(&str, u32)], strict: bool, credit: u32) -> Fetcher {
        let mut fetcher = Fetcher::default();
        let queues: Vec<_> = queues.iter().map(|(queue, weight)| (name(queue), *weight)).collect();
        fetcher.subscribe(&queues, strict);
        fetcher.add_credit(credit);
        fetcher
    }

    #[test]
    fn strict_order_asks_a_later_queue_only_when_earlier_ones_are_drained() {
        let mut f = fetcher(&[("a", 1), ("b", 9)], true, 4);
        assert_eq!(f.next(0), Some((name("a"), 4)));
        assert_eq!(f.next(0), None, "one question at a time");
        assert_eq!(f.answered(&name("a"), 1, true), 1);
        assert_eq!(f.next(0), Some((name("b"), 3)));
        f.wake(&name("a"));
        assert_eq!(f.answered(&name("b"), 1, false), 1);
        assert_eq!(f.next(0), Some((name("a"), 2)), "the notice makes the first queue the first again");
    }

    #[test]
    fn credit_is_never_exceeded_and_a_notice_without_credit_is_passed_on() {
        let mut f = fetcher(&[("a", 1), ("b", 1)], true, 2);
        assert_eq!(f.next(0), Some((name("a"), 2)));
        assert_eq!(f.answered(&name("a"), 2, false), 2);
        assert_eq!((f.next(0), f.credit()), (None, 0));
        f.wake(&name("b"));
        assert_eq!(f.unused_wake_ups(), [name("b")]);
        assert_eq!(f.unused_wake_ups(), []);
        f.add_credit(1);
        assert!(f.next(0).is_some());
    }

    #[test]
    fn jobs_that_arrive_after_quiet_are_not_the_workers() {
        let mut f = fetcher(&[("a", 1)], true, 5);
        assert!(f.next(0).is_some());
        assert_eq!(f.quiet(), [name("a")]);
        assert_eq!(f.answered(&name("a"), 5, false), 0);
    }

    #[test]
    fn only_queues_that_remember_the_worker_are_told_to_forget_it() {
        let mut f = fetcher(&[("a", 1), ("b", 1), ("c", 1)], true, 1);
        assert_eq!(f.quiet(), []);
        f.add_credit(1);
        assert!(f.next(0).is_some());
        f.answered(&name("a"), 0, true);
        assert_eq!(f.next(0), Some((name("b"), 1)));
        f.answered(&name("b"), 1, false);
        assert_eq!(f.quiet(), [name("a")]);
        f.wake(&name("a"));
        assert_eq!(f.quiet(), [name("a")], "it waits for a question before it tells another worker");
    }

    #[test]
    fn a_new_subscription_ends_a_fetch_that_may_block() {
        let mut f = fetcher(&[("a", 1)], true, 1);
        assert!(f.may_block() && f.next(0).is_some());
        assert_eq!(f.subscribe(&[(name("a"), 1), (name("b"), 1)], true), [name("a")]);
        assert!(!f.may_block());
        assert_eq!(f.subscribe(&[(name("a"), 1), (name("b"), 2)], true), []);
    }

    /// Over many draws with full queues the shares follow the weights.
    #[test]
    fn weights_decide_the_shares() {
        let mut f = fetcher(&[("a", 1), ("b", 3)], false, 0);
        let mut got = [0_u32; 2];
        let mut roll = 7_u64;
        for _ in 0..4_000 {
            f.add_credit(1);
            roll = crate::retry::mix(roll);
            let (queue, slots) = f.next(roll).unwrap();
            got[usize::from(queue == name("b"))] += slots;
            f.answered(&queue, slots, false);
        }
        let share = f64::from(got[1]) / f64::from(got[0] + got[1]);
        assert!((0.72..0.78).contains(&share), "b got {share}");
    }

    #[test]
    fn an_empty_answer_is_not_asked_again_until_a_notice() {
        let mut f = fetcher(&[("a", 1)], true, 3);
        assert!(f.next(0).is_some());
        f.answered(&name("a"), 0, true);
        assert_eq!(f.next(0), None);
        f.wake(&name("a"));
        assert_eq!(f.next(0), Some((name("a"), 3)));
    }

    /// Its jobs lost their leases before they could leave; the queue has not promised a notice.
    #[test]
    fn an_answer_without_jobs_that_is_not_drained_is_asked_again() {
        let mut f = fetcher(&[("a", 1)], true, 3);
        assert!(f.next(0).is_some());
        f.answered(&name("a"), 0, false);
        assert_eq!(f.next(0), Some((name("a"), 3)));
    }
}
