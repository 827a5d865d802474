//! Estimates how many jobs of the groups could start if there were enough workers.

use std::collections::BTreeMap;

use super::group::Eligibility;
use super::{Groups, group_of_part, is_named};
use crate::store::keys::GroupNo;
use crate::time::Now;

/// The maximum number of lanes on disk that are counted. No autoscaler needs a greater figure.
const LANES_MAX: usize = 20_000;

impl Groups {
    /// Returns the number of jobs that the limits of their groups and kinds allow to start.
    pub(crate) fn demand(&self, now: Now) -> u64 {
        let in_memory = self.groups.iter().map(|(no, part)| (no, part.jobs as u64));
        let stored = self.tails.iter().take(LANES_MAX).map(|((no, _), tail)| (*no, u64::from(tail.jobs)));
        let mut parts = BTreeMap::<GroupNo, u64>::new();
        in_memory.chain(stored).for_each(|(no, jobs)| *parts.entry(no).or_default() += jobs);
        let (mut of_groups, mut of_kinds, mut total) = (BTreeMap::new(), BTreeMap::new(), 0);
        for (no, jobs) in parts {
            let listed = self.groups.get(no).filter(|part| part.jobs > 0).map(|part| part.listed.class);
            let class = listed.or(self.owners.of_part.get(&no).copied()).and_then(|no| self.classes.get(no));
            let of_kind =
                of_kinds.entry(class.and_then(|class| class.needs.kind.as_ref())).or_insert_with(|| {
                    class.map_or(usize::MAX, |class| self.classes.room_of_kind(class, now)) as u64
                });
            let of_group = of_groups.entry(group_of_part(no)).or_insert_with(|| self.room(no, now));
            let startable = jobs.min(*of_group).min(*of_kind);
            (*of_group, *of_kind, total) = (*of_group - startable, *of_kind - startable, total + startable);
        }
        total
    }

    fn room(&self, no: GroupNo, now: Now) -> u64 {
        match self.gate_at(no, now) {
            // The limits of a group depend on its name, which is not known until it is in memory.
            _ if is_named(no) && self.has_limits() && !self.groups.contains(group_of_part(no)) => 1,
            Eligibility::Open(room) => room as u64,
            Eligibility::Blocked(_) | Eligibility::Retry(_) => 0,
        }
    }
}
