//! Tracks a worker's credit and decides which of its queues to fetch from next. The logic does no I/O, so
//! that it can be tested without a socket.
//!
//! Only one fetch is in flight at a time, and it asks for at most the remaining credit, so deliveries never
//! exceed the credit. A drained queue is skipped until it sends a wake-up.

use crate::id::QueueName;
use crate::limits::WORKER_SLOTS_MAX;

/// The maximum number of jobs in one fetch.
pub const FETCH_JOBS_MAX: u32 = 1_024;

/// When a worker has several weighted queues, each fetch requests the credit divided by this number. With
/// small fetches, the share of jobs from each queue follows its weight.
const DRAWS: u32 = 8;

#[derive(Debug)]
struct QueueSource<Q> {
    name: Q,
    weight: u32,
    /// Whether the queue may have jobs, because it has not reported that it is drained.
    open: bool,
    /// Whether the queue has sent a wake-up and the worker has not fetched since. The queue waits for that
    /// fetch before it wakes another worker.
    woken: bool,
}

/// The fetch state of one worker. `Q` identifies a queue.
#[derive(Debug, Default)]
pub struct Fetcher<Q = QueueName> {
    sources: Vec<QueueSource<Q>>,
    strict: bool,
    credit: u32,
    /// The credit that [`Fetcher::limit`] holds back.
    withheld: u32,
    in_flight: Option<(Q, u32)>,
    /// Whether the fetch in flight was cancelled, so that its queue will send no wake-up.
    is_cancelled: bool,
}

impl<Q: Clone + PartialEq> Fetcher<Q> {
    /// Replaces the worker's queues. Returns the queues that were removed, and any queue in which a
    /// [blocking](Fetcher::may_block) fetch must be cancelled.
    pub fn subscribe(&mut self, queues: &[(Q, u32)], strict: bool) -> Vec<Q> {
        let mut sources: Vec<QueueSource<Q>> = Vec::with_capacity(queues.len());
        for (name, weight) in queues {
            // A queue named twice counts once, with its first weight.
            if !sources.iter().any(|source| source.name == *name) {
                let source =
                    QueueSource { name: name.clone(), weight: (*weight).max(1), open: true, woken: false };
                sources.push(source);
            }
        }
        let is_blocked = self.may_block() && self.in_flight.is_some();
        let dropped = |old: &QueueSource<Q>| {
            (is_blocked || !sources.iter().any(|new| new.name == old.name)).then(|| old.name.clone())
        };
        let gone = self.sources.iter().filter_map(dropped).collect();
        self.strict = strict;
        self.sources = sources;
        gone
    }

    /// Whether a fetch may block until a job is ready. This is allowed only if the worker has a single queue,
    /// because a blocked fetch ties up credit that other queues could use.
    pub fn may_block(&self) -> bool {
        self.sources.len() == 1
    }

    /// Adds free slots to the credit.
    pub fn add_credit(&mut self, add: u32) {
        self.credit = self.credit.saturating_add(add).min(WORKER_SLOTS_MAX);
    }

    /// Holds back the credit beyond `room` until the next call.
    pub fn limit(&mut self, room: u32) {
        let all = (self.credit + self.withheld).min(WORKER_SLOTS_MAX);
        (self.credit, self.withheld) = (all.min(room), all.saturating_sub(room));
    }

    /// Withdraws all credit. Returns the queues in which the worker is, or is about to be, registered as
    /// waiting. The caller must unregister it there. Those queues then send no wake-up, so new credit starts
    /// with a fetch from each queue.
    pub fn quiet(&mut self) -> Vec<Q> {
        (self.credit, self.withheld) = (0, 0);
        let in_flight = self.in_flight.as_ref().map(|(name, _)| name);
        let is_registered =
            |source: &&QueueSource<Q>| !source.open || source.woken || in_flight == Some(&source.name);
        let registered =
            self.sources.iter().filter(is_registered).map(|source| source.name.clone()).collect();
        self.sources.iter_mut().for_each(|source| source.open = true);
        self.is_cancelled = true;
        registered
    }

    /// Returns the number of free slots.
    pub fn credit(&self) -> u32 {
        self.credit
    }

    /// Returns the queue to fetch from and the number of jobs to request. `roll` is a random number. Returns
    /// `None` if there is no credit, all queues are drained, or a fetch is in flight.
    pub fn next(&mut self, roll: u64) -> Option<(Q, u32)> {
        if self.credit == 0 || self.in_flight.is_some() {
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
        source.woken = false;
        self.in_flight = Some((source.name.clone(), slots));
        self.is_cancelled = false;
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

    /// Reports that the last fetch could not be sent, so that it can be retried.
    pub fn not_asked(&mut self) {
        self.in_flight = None;
    }

    /// Records a queue's response to a fetch. Returns how many of the jobs the worker may accept, which is 0
    /// after [`Fetcher::quiet`].
    pub fn answered(&mut self, queue: &Q, jobs: u32, drained: bool) -> u32 {
        self.in_flight.take_if(|(name, _)| name == queue);
        let drained = drained && !self.is_cancelled;
        if let Some(source) = self.source(queue) {
            // A wake-up that arrived before this response overrides `drained`, because the queue may have new
            // jobs. If the response is empty but `drained` is not set, the leases ended before delivery and
            // the worker must fetch again.
            source.open = !drained || source.woken;
        }
        let granted = jobs.min(self.credit);
        self.credit -= granted;
        granted
    }

    /// Records a wake-up from a queue that has jobs again.
    pub fn wake(&mut self, queue: &Q) {
        if let Some(source) = self.source(queue) {
            source.open = true;
            source.woken = true;
        }
    }

    /// Returns the queues whose wake-ups the worker cannot use because it has no credit. The caller must
    /// notify each queue, so that it wakes another worker.
    pub fn unused_wake_ups(&mut self) -> Vec<Q> {
        if self.credit > 0 {
            return Vec::new();
        }
        let take =
            |source: &mut QueueSource<Q>| std::mem::take(&mut source.woken).then(|| source.name.clone());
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
    fn strict_order_fetches_from_a_later_queue_only_when_earlier_queues_are_drained() {
        let mut f = fetcher(&[("a", 1), ("b", 9)], true, 4);
        assert_eq!(f.next(0), Some((name("a"), 4)));
        assert_eq!(f.next(0), None, "only one fetch is in flight");
        assert_eq!(f.answered(&name("a"), 1, true), 1);
        assert_eq!(f.next(0), Some((name("b"), 3)));
        f.wake(&name("a"));
        assert_eq!(f.answered(&name("b"), 1, false), 1);
        assert_eq!(f.next(0), Some((name("a"), 2)), "after its wake-up the first queue has precedence again");
    }

    #[test]
    fn worker_without_credit_stops_fetching_and_gives_its_wake_ups_back() {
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
    fn jobs_delivered_after_the_credit_is_withdrawn_are_not_accepted() {
        let mut f = fetcher(&[("a", 1)], true, 5);
        assert!(f.next(0).is_some());
        assert_eq!(f.quiet(), [name("a")]);
        assert_eq!(f.answered(&name("a"), 5, false), 0);
    }

    #[test]
    fn withdrawing_credit_reports_only_the_queues_where_the_worker_is_waiting() {
        let mut f = fetcher(&[("a", 1), ("b", 1), ("c", 1)], true, 1);
        assert_eq!(f.quiet(), []);
        f.add_credit(1);
        assert!(f.next(0).is_some());
        f.answered(&name("a"), 0, true);
        assert_eq!(f.next(0), Some((name("b"), 1)));
        f.answered(&name("b"), 1, false);
        assert_eq!(f.quiet(), [name("a")]);
        f.wake(&name("a"));
        assert_eq!(f.quiet(), [name("a")], "the queue waits for a fetch before it wakes another worker");
    }

    #[test]
    fn new_credit_after_a_withdrawal_fetches_from_queues_that_will_send_no_wake_up() {
        let mut f = fetcher(&[("a", 1), ("b", 1)], true, 5);
        assert!(f.next(0).is_some());
        f.answered(&name("a"), 0, true);
        assert_eq!(f.next(0), Some((name("b"), 5)));
        assert_eq!(f.quiet(), [name("a"), name("b")]);
        f.add_credit(2);
        f.answered(&name("b"), 0, true);
        for queue in ["a", "b"] {
            assert_eq!(f.next(0), Some((name(queue), 2)));
            f.answered(&name(queue), 0, true);
        }
        assert_eq!(f.next(0), None);
    }

    #[test]
    fn changing_the_subscribed_queues_cancels_a_blocking_fetch() {
        let mut f = fetcher(&[("a", 1)], true, 1);
        assert!(f.may_block() && f.next(0).is_some());
        assert_eq!(f.subscribe(&[(name("a"), 1), (name("b"), 1)], true), [name("a")]);
        assert!(!f.may_block());
        assert_eq!(f.subscribe(&[(name("a"), 1), (name("b"), 2)], true), []);
    }

    /// When all queues have jobs, their shares of many fetches follow the weights.
    #[test]
    fn fetches_are_divided_among_queues_by_weight() {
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
    fn drained_queue_is_skipped_until_a_wake_up() {
        let mut f = fetcher(&[("a", 1)], true, 3);
        assert!(f.next(0).is_some());
        f.answered(&name("a"), 0, true);
        assert_eq!(f.next(0), None);
        f.wake(&name("a"));
        assert_eq!(f.next(0), Some((name("a"), 3)));
    }

    /// A fetch can be empty because the leases ended before the jobs were delivered. The queue sends no
    /// wake-up in that case.
    #[test]
    fn empty_fetch_is_repeated_unless_the_queue_reports_that_it_is_drained() {
        let mut f = fetcher(&[("a", 1)], true, 3);
        assert!(f.next(0).is_some());
        f.answered(&name("a"), 0, false);
        assert_eq!(f.next(0), Some((name("a"), 3)));
    }
}
