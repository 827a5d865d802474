//! Holds the groups and parts (subqueues) that are in memory, by number.
//!
//! Running one job looks its group up about twenty times, so this is a hash map. Iteration is sorted by
//! number, because effects must not depend on the order of a hash map.

use std::collections::BTreeSet;

use super::super::id_map::{IdHash, KeyMap};
use super::group::Group;
use super::parts::{group_of_part, parts};
use crate::store::keys::GroupNo;

/// The table shrinks when it has room for this many times its entries.
const SPARE_FACTOR_MAX: usize = 8;
/// A table with at most this capacity does not shrink.
const CAPACITY_KEPT: usize = 64;

#[derive(Debug)]
pub(super) struct GroupTable {
    /// The values are boxed, so that unused capacity takes little memory.
    by_no: KeyMap<GroupNo, Box<Group>>,
    /// The keys of `by_no`, for iteration.
    sorted: BTreeSet<GroupNo>,
    /// The keys of `by_no` that are additional parts of a group. Most queues have none.
    extra_parts: BTreeSet<GroupNo>,
}

impl Default for GroupTable {
    fn default() -> GroupTable {
        GroupTable::new(0)
    }
}

impl GroupTable {
    /// Creates an empty table. `seed` is the hash seed.
    pub(super) fn new(seed: u64) -> GroupTable {
        GroupTable {
            by_no: KeyMap::with_hasher(IdHash::new(seed)),
            sorted: BTreeSet::new(),
            extra_parts: BTreeSet::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_no.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_no.is_empty()
    }

    pub(super) fn contains(&self, no: GroupNo) -> bool {
        self.by_no.contains_key(&no)
    }

    pub(super) fn get(&self, no: GroupNo) -> Option<&Group> {
        self.by_no.get(&no).map(AsRef::as_ref)
    }

    pub(super) fn get_mut(&mut self, no: GroupNo) -> Option<&mut Group> {
        self.by_no.get_mut(&no).map(AsMut::as_mut)
    }

    pub(super) fn get_or_insert_with(&mut self, no: GroupNo, create: impl FnOnce() -> Group) -> &mut Group {
        self.by_no.entry(no).or_insert_with(|| {
            self.sorted.insert(no);
            self.extra_parts.extend((group_of_part(no) != no).then_some(no));
            Box::new(create())
        })
    }

    pub(super) fn remove(&mut self, no: GroupNo) -> Option<Box<Group>> {
        self.sorted.remove(&no);
        self.extra_parts.remove(&no);
        if self.by_no.capacity() > CAPACITY_KEPT.max(self.len() * SPARE_FACTOR_MAX) {
            self.by_no.shrink_to(self.len() * 2);
        }
        self.by_no.remove(&no)
    }

    /// Returns the numbers of a group's parts in ascending order, without the group's own number.
    pub(super) fn extra_parts(&self, group: GroupNo) -> impl Iterator<Item = GroupNo> {
        self.extra_parts.range(parts(group)).copied()
    }

    /// Whether the group that contains `no` has additional parts.
    #[inline]
    pub(super) fn has_extra_parts(&self, no: GroupNo) -> bool {
        self.last_extra_part(*parts(no).end()).is_some()
    }

    /// Returns the highest number up to `upto` that is an additional part of the same group.
    #[inline]
    pub(super) fn last_extra_part(&self, upto: GroupNo) -> Option<GroupNo> {
        if self.extra_parts.is_empty() {
            return None;
        }
        self.extra_parts.range(group_of_part(upto)..=upto).next_back().copied()
    }

    /// Returns all numbers in ascending order.
    pub(super) fn numbers(&self) -> Vec<GroupNo> {
        self.sorted.iter().copied().collect()
    }

    /// Returns all entries, sorted by number.
    pub(super) fn iter(&self) -> impl Iterator<Item = (GroupNo, &Group)> {
        self.sorted.iter().map(|no| (*no, &*self.by_no[no]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::keys::group_no;

    #[test]
    fn parts_are_listed_for_their_own_group_until_they_are_removed() {
        let (mut table, a, b) = (GroupTable::new(7), group_no("a"), group_no("b"));
        for no in [a + 9, b + 1, a, b, a + 2, 5] {
            table.get_or_insert_with(no, Group::default);
        }
        assert!(table.iter().map(|(no, _)| no).is_sorted());
        assert_eq!(table.extra_parts(a).collect::<Vec<_>>(), [a + 2, a + 9]);
        assert_eq!(table.last_extra_part(a + 8), Some(a + 2));
        assert_eq!(table.last_extra_part(5), None, "jobs without a group have no additional parts");
        table.remove(a + 2);
        assert_eq!(table.last_extra_part(a + 8), None);
    }

    #[test]
    fn table_shrinks_when_its_groups_are_removed() {
        let mut table = GroupTable::new(7);
        (0..10_000).for_each(|no| _ = table.get_or_insert_with(no, Group::default));
        (0..10_000).for_each(|no| assert!(table.remove(no).is_some()));
        assert!(table.by_no.capacity() <= CAPACITY_KEPT);
    }
}
