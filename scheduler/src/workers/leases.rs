//! A table of the leases that the server renews on behalf of HTTP and Faktory workers, with their holders and
//! deadlines. It does no I/O and takes the time as an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use windlass_core::id::{JobId, WorkerId};
use windlass_core::store::keys::QueueNo;
use windlass_core::time::Mono;
use windlass_core::wire::Token;

use crate::queue::QueueHandle;

/// Delay before a report that the queue refused is retried, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// One lease, with protocol-specific data in `with`.
pub(crate) struct Held<T> {
    pub(crate) queue: QueueHandle,
    pub(crate) id: JobId,
    pub(crate) token: Token,
    /// The worker id under which the queue knows the lease.
    pub(crate) holder: WorkerId,
    /// When the lease expires, or `None` if it never does.
    pub(crate) until: Option<Mono>,
    pub(crate) with: T,
}

/// All leases of one protocol. `K` is the key by which that protocol identifies a lease.
pub(crate) struct Leases<K, T> {
    held: BTreeMap<K, Held<T>>,
    by_time: BTreeSet<(Mono, K)>,
    /// The number of leases for each holder and queue, used for renewal.
    holders: BTreeMap<(WorkerId, QueueNo), (QueueHandle, usize)>,
}

impl<K, T> Default for Leases<K, T> {
    fn default() -> Leases<K, T> {
        Leases { held: BTreeMap::new(), by_time: BTreeSet::new(), holders: BTreeMap::new() }
    }
}

impl<K: Ord + Clone, T> Leases<K, T> {
    pub(crate) fn len(&self) -> usize {
        self.held.len()
    }

    /// Adds a lease, replacing any with the same key.
    pub(crate) fn add(&mut self, key: K, held: Held<T>) {
        let holder = (held.holder, held.queue.no());
        self.holders.entry(holder).or_insert_with(|| (held.queue.clone(), 0)).1 += 1;
        let until = held.until;
        if let Some(earlier) = self.held.insert(key.clone(), held) {
            self.unindex(&key, &earlier);
        }
        self.by_time.extend(until.map(|until| (until, key)));
    }

    /// Puts a lease back into the table after the queue has refused its final report. The lease does not
    /// expire again for at least `RETRY_MS`.
    pub(crate) fn put_back(&mut self, key: K, mut held: Held<T>, now: Mono) {
        held.until = held.until.map(|until| until.max(now.plus_ms(RETRY_MS)));
        self.add(key, held);
    }

    /// Removes and returns a lease.
    pub(crate) fn take(&mut self, key: &K) -> Option<Held<T>> {
        self.held.remove(key).inspect(|gone| self.unindex(key, gone))
    }

    fn unindex(&mut self, key: &K, gone: &Held<T>) {
        if let Some(until) = gone.until {
            self.by_time.remove(&(until, key.clone()));
        }
        let holder = (gone.holder, gone.queue.no());
        if let Some((_, count)) = self.holders.get_mut(&holder) {
            *count -= 1;
            if *count == 0 {
                self.holders.remove(&holder);
            }
        }
    }

    /// Removes and returns up to `max` expired leases, the longest overdue first.
    pub(crate) fn take_overdue(&mut self, now: Mono, max: usize) -> Vec<(K, Held<T>)> {
        self.take_overdue_if(now, max, |_| true)
    }

    /// Like [`take_overdue`](Leases::take_overdue), but leaves the leases that do not match `predicate`.
    pub(crate) fn take_overdue_if(
        &mut self,
        now: Mono,
        max: usize,
        predicate: impl Fn(&Held<T>) -> bool,
    ) -> Vec<(K, Held<T>)> {
        let over = self.by_time.iter().take_while(|(at, _)| *at <= now);
        let over = over.filter(|(_, key)| self.held.get(key).is_some_and(&predicate)).take(max);
        let over: Vec<K> = over.map(|(_, key)| key.clone()).collect();
        self.take_all(over)
    }

    /// Removes and returns the leases that match `predicate`.
    pub(crate) fn take_if(&mut self, predicate: impl Fn(&Held<T>) -> bool) -> Vec<(K, Held<T>)> {
        let meant = self.held.iter().filter(|(_, held)| predicate(held));
        let meant: Vec<K> = meant.map(|(key, _)| key.clone()).collect();
        self.take_all(meant)
    }

    fn take_all(&mut self, keys: Vec<K>) -> Vec<(K, Held<T>)> {
        keys.into_iter().filter_map(|key| self.take(&key).map(|held| (key, held))).collect()
    }

    /// Moves the expiry of a lease to `until` if that is later. A lease without an expiry is unchanged.
    pub(crate) fn extend(&mut self, key: &K, until: Mono) {
        if let Some(held) = self.held.get_mut(key)
            && let Some(before) = held.until.filter(|before| *before < until)
        {
            held.until = Some(until);
            self.by_time.remove(&(before, key.clone()));
            self.by_time.insert((until, key.clone()));
        }
    }

    pub(crate) fn get(&self, key: &K) -> Option<&Held<T>> {
        self.held.get(key)
    }

    /// Returns the protocol-specific data of a lease.
    pub(crate) fn with_mut(&mut self, key: &K) -> Option<&mut T> {
        self.held.get_mut(key).map(|held| &mut held.with)
    }

    /// Iterates over the leases in a range of keys, in key order.
    pub(crate) fn range(&self, keys: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &Held<T>)> {
        self.held.range(keys)
    }

    /// Iterates over all leases in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Held<T>> {
        self.held.values()
    }

    /// Iterates over each pair of holder and queue that has a lease.
    pub(crate) fn holders(&self) -> impl Iterator<Item = (WorkerId, &QueueHandle)> {
        self.holders.iter().map(|((holder, _), (queue, _))| (*holder, queue))
    }

    /// Returns whether `holder` has a lease in any queue.
    pub(crate) fn is_holder(&self, holder: WorkerId) -> bool {
        self.holders.range((holder, QueueNo::MIN)..=(holder, QueueNo::MAX)).next().is_some()
    }

    /// Returns the holders whose leases have all expired and all match `predicate`.
    pub(crate) fn expired_holders(&self, now: Mono, predicate: impl Fn(&T) -> bool) -> BTreeSet<WorkerId> {
        let mut expired = BTreeMap::<WorkerId, usize>::new();
        let overdue = self.by_time.iter().take_while(|(at, _)| *at <= now);
        for held in overdue.filter_map(|(_, key)| self.held.get(key)).filter(|held| predicate(&held.with)) {
            *expired.entry(held.holder).or_default() += 1;
        }
        let total = |holder| -> usize {
            let queues = self.holders.range((holder, QueueNo::MIN)..=(holder, QueueNo::MAX));
            queues.map(|(_, (_, count))| count).sum()
        };
        expired.into_iter().filter(|&(holder, count)| count == total(holder)).map(|(id, _)| id).collect()
    }

    /// The leases of a holder in a queue.
    pub(crate) fn of(&self, holder: WorkerId, queue: &QueueHandle) -> Vec<(JobId, Token)> {
        if !self.holders.contains_key(&(holder, queue.no())) {
            return Vec::new();
        }
        let own = |held: &&Held<T>| held.holder == holder && held.queue.no() == queue.no();
        self.held.values().filter(own).map(|held| (held.id, held.token)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATE: Mono = Mono(1_000);

    fn held(holder: u8, queue: QueueNo, until: Option<u64>) -> Held<()> {
        let token = Token { epoch: 1, delivery: u64::from(queue) };
        let queue = QueueHandle::unconnected(queue);
        Held {
            queue,
            id: JobId([holder; 16]),
            token,
            holder: WorkerId([holder; 16]),
            until: until.map(Mono),
            with: (),
        }
    }

    fn keys(taken: &[(u8, Held<()>)]) -> Vec<u8> {
        taken.iter().map(|(key, _)| *key).collect()
    }

    fn holders(leases: &Leases<u8, ()>) -> Vec<(u8, QueueNo)> {
        leases.holders().map(|(holder, queue)| (holder.0[0], queue.no())).collect()
    }

    #[test]
    fn lease_holder_is_listed_only_for_the_queues_in_which_it_has_a_lease() {
        let mut leases = Leases::default();
        for (key, holder, queue) in [(1, 1, 7), (2, 1, 7), (3, 1, 8), (4, 2, 7)] {
            leases.add(key, held(holder, queue, None));
        }
        assert_eq!(holders(&leases), [(1, 7), (1, 8), (2, 7)]);
        assert_eq!(leases.of(WorkerId([1; 16]), &QueueHandle::unconnected(7)).len(), 2);
        assert!(leases.take(&1).is_some() && leases.take(&1).is_none());
        assert_eq!(holders(&leases), [(1, 7), (1, 8), (2, 7)]);
        assert_eq!(keys(&leases.take_if(|held| held.holder == WorkerId([1; 16]))), [2, 3]);
        assert_eq!((holders(&leases), leases.len()), (vec![(2, 7)], 1));
        assert!(leases.is_holder(WorkerId([2; 16])) && !leases.is_holder(WorkerId([1; 16])));
        leases.add(4, held(3, 8, None));
        assert_eq!(holders(&leases), [(3, 8)], "a lease with the same key is replaced");
    }

    #[test]
    fn expired_leases_are_returned_once_in_order_of_expiry() {
        let mut leases = Leases::default();
        for (key, until) in [(1, Some(30)), (2, Some(10)), (3, Some(20)), (4, None)] {
            leases.add(key, held(1, 7, until));
        }
        assert_eq!(keys(&leases.take_overdue(Mono(9), 9)), [0; 0]);
        assert_eq!(keys(&leases.take_overdue(LATE, 1)), [2]);
        leases.extend(&3, Mono(40));
        leases.extend(&3, Mono(5));
        leases.extend(&4, Mono(5));
        assert_eq!(keys(&leases.take_overdue(Mono(39), 9)), [1]);
        assert_eq!(keys(&leases.take_overdue(LATE, 9)), [3]);
        assert_eq!(leases.len(), 1, "a lease without an expiry stays");
    }

    #[test]
    fn lease_expires_again_after_a_delay_if_the_queue_refused_its_report() {
        let mut leases = Leases::default();
        leases.add(1, held(1, 7, Some(10)));
        let (key, over) = leases.take_overdue(LATE, 9).remove(0);
        leases.put_back(key, over, LATE);
        assert_eq!(keys(&leases.take_overdue(LATE.plus_ms(RETRY_MS - 1), 9)), [0; 0]);
        assert_eq!(keys(&leases.take_overdue(LATE.plus_ms(RETRY_MS), 9)), [1]);
    }
}
