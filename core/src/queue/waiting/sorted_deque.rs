//! A sorted map for entries that usually arrive in order and leave from the front.

use std::collections::VecDeque;

/// Capacity that is kept however few entries remain.
const CAPACITY_KEPT: usize = 64;

/// A map in a ring buffer, which is several times faster than a tree at both ends. A change in the middle
/// moves up to half of the entries, so the caller must bound their number.
#[derive(Debug)]
pub(crate) struct SortedDeque<K, V>(VecDeque<(K, V)>);

impl<K, V> Default for SortedDeque<K, V> {
    fn default() -> Self {
        SortedDeque(VecDeque::new())
    }
}

impl<K: Ord, V> SortedDeque<K, V> {
    fn search(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.cmp(key))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        if self.last_key().is_none_or(|last| *last < key) {
            return self.0.push_back((key, value));
        }
        match self.search(&key) {
            Ok(index) => self.0[index].1 = value,
            Err(index) => self.0.insert(index, (key, value)),
        }
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.search(key).ok().map(|index| &self.0[index].1)
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        self.shrink();
        let is_first = self.0.front()?.0 == *key;
        let entry = if is_first { self.0.pop_front() } else { self.0.remove(self.search(key).ok()?) };
        entry.map(|(_, value)| value)
    }

    pub(crate) fn pop_last(&mut self) -> Option<V> {
        self.shrink();
        self.0.pop_back().map(|(_, value)| value)
    }

    fn shrink(&mut self) {
        if self.0.capacity() > CAPACITY_KEPT.max(8 * self.len()) {
            self.0.shrink_to(2 * self.len());
        }
    }

    pub(crate) fn first(&self) -> Option<&V> {
        self.0.front().map(|(_, value)| value)
    }

    pub(crate) fn last(&self) -> Option<&V> {
        self.0.back().map(|(_, value)| value)
    }

    pub(crate) fn last_key(&self) -> Option<&K> {
        self.0.back().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::retry::mix;

    #[test]
    fn random_changes_have_the_same_results_as_in_a_tree() {
        let (mut deque, mut tree) = (SortedDeque::default(), BTreeMap::new());
        for step in 0..5_000 {
            let key = mix(step) % 40;
            match mix(!step) % 5 {
                0 => assert_eq!(deque.pop_last(), tree.pop_last().map(|(_, value)| value)),
                1 | 2 => assert_eq!(deque.remove(&key), tree.remove(&key)),
                _ => {
                    deque.insert(key, step);
                    tree.insert(key, step);
                }
            }
            assert_eq!(deque.get(&key), tree.get(&key));
            assert!(deque.values().eq(tree.values()), "step {step}");
        }
    }

    #[test]
    fn memory_is_released_when_entries_leave() {
        let mut deque = SortedDeque::default();
        (0..10_000).for_each(|key| deque.insert(key, ()));
        (0..9_999).for_each(|key| deque.remove(&key).unwrap());
        assert!(deque.0.capacity() <= CAPACITY_KEPT);
    }
}
