//! Divides each group into parts (subqueues), one for each class of jobs, so that a job never waits behind a
//! job that needs another worker.
//!
//! The number of a part is derived from a hash of the labels and kind that its jobs need. On a collision,
//! further numbers are tried. The assignment is not stored. After a restart, the first job that is loaded
//! from a part decides its class again.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::Groups;
use super::classes::{ClassNo, Needs};
use crate::job::Job;
use crate::retry::mix;
use crate::store::keys::{GROUP_PART, GroupNo, JobPosition, group_no};

/// The highest part number for jobs without a group. A queue may need more such parts (subqueues) than fit
/// into the bits of [`GROUP_PART`].
const UNGROUPED_MAX: GroupNo = 0xffff_ffff;
/// How many candidate numbers are tried for a new part (subqueue) of a group. If all are taken, two classes
/// share a part. That happens only with about 60,000 classes in one group.
const TRIES_MAX: u64 = 256;

/// Whether a subqueue belongs to a named group, rather than to the jobs without a group.
pub(super) fn is_named(no: GroupNo) -> bool {
    no > UNGROUPED_MAX
}

/// Returns the range of the numbers of a group's parts (subqueues). The first number is the group itself,
/// which holds the limits and the working time. For ungrouped jobs, the range contains only `no`.
pub(super) fn parts(no: GroupNo) -> RangeInclusive<GroupNo> {
    if is_named(no) { no & !GROUP_PART..=no | GROUP_PART } else { no..=no }
}

/// Returns the number of the group that contains the part (subqueue) `no`.
pub(super) fn group_of_part(no: GroupNo) -> GroupNo {
    *parts(no).start()
}

/// Returns the number of the group that contains the part (subqueue) `no`, or 0 if the part holds ungrouped
/// jobs.
fn named_group(no: GroupNo) -> GroupNo {
    if is_named(no) { no & !GROUP_PART } else { 0 }
}

/// Returns the candidate part numbers for a class within a group, in the order in which to try them. In every
/// candidate except the first, the lowest bit is set if the class is restricted to one job kind.
fn candidates(group: GroupNo, needs: &Needs) -> impl Iterator<Item = GroupNo> {
    let text = format!("{}\n{}", needs.kind.as_deref().unwrap_or_default(), needs.labels.join(","));
    let (hash, has_kind) = (group_no(&text) >> 16, GroupNo::from(needs.kind.is_some()));
    let bits = if group == 0 { UNGROUPED_MAX } else { GROUP_PART };
    let others =
        (1..TRIES_MAX).map(move |attempt| mix(hash.wrapping_add(attempt << 48)) & bits & !1 | has_kind);
    let all = std::iter::once(1 + hash % GROUP_PART).chain(others);
    all.filter(|part| part & GROUP_PART != 0).map(move |part| group | part)
}

/// Whether the subqueue `no`, which contains `job`, holds only jobs of the same kind as `job`. This is
/// inferred from the subqueue's number.
fn is_for_one_kind(no: GroupNo, job: &Job) -> bool {
    let is_first = |with_kind| candidates(named_group(no), &Needs::of(job, with_kind)).next() == Some(no);
    job.needs().next().is_none() || is_first(true) || !is_first(false) && no & 1 == 1
}

/// Maps each part (subqueue) of a group to the class of jobs for which it is reserved, and back.
#[derive(Debug, Default)]
pub(super) struct Owners {
    pub(super) of_part: BTreeMap<GroupNo, ClassNo>,
    /// The subqueue that receives new jobs, for each group and class.
    by_class: BTreeMap<(GroupNo, ClassNo), GroupNo>,
}

impl Groups {
    /// Returns the store position for a job that becomes ready. `seq` is the job's sequence number, or an
    /// earlier number that was allocated by the same command.
    pub(crate) fn place(&mut self, job: &Job, seq: u64) -> JobPosition {
        self.place_with(job, self.classes.is_limited(&job.kind), seq)
    }

    /// Like [`Groups::place`], but if `with_kind` is set, the job goes to a part (subqueue) that holds only
    /// its kind.
    pub(crate) fn place_with(&mut self, job: &Job, with_kind: bool, seq: u64) -> JobPosition {
        let name = job.group().unwrap_or_default();
        let (mut priority, mut group) = (job.priority, group_no(name));
        if self.rules.of(name).in_order {
            // Jobs from before the group was ordered may wait with a lower priority, and must not be
            // overtaken.
            let in_memory = self.groups.get(group).and_then(|group| group.ready.keys().next_back().copied());
            let stored = self.tails.range((group, Reverse(0))..=(group, Reverse(i8::MIN))).next_back();
            priority =
                in_memory.max(stored.map(|((_, lane), _)| *lane)).map_or(0, |Reverse(lowest)| lowest.min(0));
        } else if with_kind || self.classes.is_special(job) {
            let needs = Needs::of(job, with_kind);
            group = match self.find_part(group, &needs) {
                Some(part) => {
                    self.reserve(part, needs);
                    part
                }
                None => candidates(group, &needs).next().unwrap_or(group),
            };
        }
        JobPosition::Grouped { priority, cohort: self.cohort(group, seq), group, seq }
    }

    /// Returns the part (subqueue) of a group that is reserved for jobs with these labels and kind.
    fn reserved_part(&self, group: GroupNo, needs: &Needs) -> Option<GroupNo> {
        self.owners.by_class.get(&(group, self.classes.find(needs)?)).copied()
    }

    /// Returns the part (subqueue) of a group that is reserved for jobs with these labels and kind, or else
    /// an unused part.
    fn find_part(&self, group: GroupNo, needs: &Needs) -> Option<GroupNo> {
        let is_free = |no: &GroupNo| !self.owners.of_part.contains_key(no) && !self.is_in_use(*no);
        self.reserved_part(group, needs).or_else(|| candidates(group, needs).find(is_free))
    }

    /// Whether a part (subqueue) of a group has any ready or running job.
    pub(super) fn is_in_use(&self, no: GroupNo) -> bool {
        self.groups.contains(no) || self.stored_cohort(no).is_some()
    }

    fn reserve(&mut self, no: GroupNo, needs: Needs) {
        if self.owners.of_part.contains_key(&no) {
            return;
        }
        let owner = self.classes.create(needs);
        self.owners.of_part.insert(no, owner);
        self.owners.by_class.entry((named_group(no), owner)).or_insert(no);
        if let Some(class) = self.classes.get_mut(owner) {
            class.parts += 1;
        }
    }

    /// Reserves the subqueue `no` for the class of `job`, a job that was found in that subqueue. Does nothing
    /// if the subqueue is already reserved.
    pub(super) fn claim(&mut self, no: GroupNo, job: &Job) {
        if no & GROUP_PART != 0 && !self.owners.of_part.contains_key(&no) {
            self.reserve(no, Needs::of(job, is_for_one_kind(no, job)));
        }
    }

    /// Frees the number of a subqueue that has no jobs left, so that another class can use it.
    pub(super) fn release(&mut self, no: GroupNo) {
        if no & GROUP_PART == 0 || self.is_in_use(no) {
            return;
        }
        let Some(owner) = self.owners.of_part.remove(&no) else { return };
        if self.owners.by_class.get(&(named_group(no), owner)) == Some(&no) {
            self.owners.by_class.remove(&(named_group(no), owner));
        }
        if let Some(class) = self.classes.get_mut(owner) {
            class.parts -= 1;
        }
        self.classes.reindex(owner);
    }

    fn owner_needs(&self, no: GroupNo) -> Option<&Needs> {
        Some(&self.classes.get(*self.owners.of_part.get(&no)?)?.needs)
    }

    /// Whether `job` belongs to the class for which the subqueue `no` is reserved. If the subqueue is not
    /// reserved, its class is inferred from its number and the job.
    fn belongs_in(&self, no: GroupNo, job: &Job) -> bool {
        let is_unlimited = || !self.classes.is_limited(&job.kind);
        let Some(needs) = self.owner_needs(no) else { return is_unlimited() || is_for_one_kind(no, job) };
        needs.kind.as_ref().map_or_else(is_unlimited, |kind| *kind == job.kind)
            && job.needs().all(|label| needs.labels.iter().any(|own| own == label))
            && needs.labels.iter().all(|own| job.needs().any(|label| own == label))
    }

    /// Returns the class under which the subqueue `no` is scheduled while `job` is its first job.
    pub(super) fn class_of_head(&mut self, no: GroupNo, job: &Job, lists_kind: bool) -> ClassNo {
        match self.owners.of_part.get(&no) {
            Some(owner) if !lists_kind && self.belongs_in(no, job) => *owner,
            _ => self.classes.class_of(job, lists_kind),
        }
    }

    /// Whether a job is in the wrong lane, where it could block other jobs or bypass its limits. This happens
    /// when its kind gets limits or when ordering is switched on or off for its group. It also happens in
    /// stores from older versions, in which several classes could share a lane.
    pub(crate) fn is_misplaced(&self, place: JobPosition, job: &Job) -> bool {
        match place {
            JobPosition::Grouped { group: no, .. } if no & GROUP_PART != 0 => {
                let needs = || Needs::of(job, self.classes.is_limited(&job.kind));
                self.keeps_place(place, job)
                    || !self.belongs_in(no, job) && self.find_part(named_group(no), &needs()).is_some()
            }
            JobPosition::Grouped { .. } | JobPosition::Ready { .. } | JobPosition::Timer { .. } => {
                self.classes.is_special(job) && !self.keeps_place(place, job)
            }
            JobPosition::Dead { .. } | JobPosition::Kept { .. } => false,
        }
    }

    /// Whether this job would overtake earlier jobs of the same kind and group, which were moved to a
    /// separate lane because a worker had no handler for them.
    #[inline]
    pub(crate) fn would_overtake(&self, place: JobPosition, job: &Job) -> bool {
        // A job that has run before was once at the front of its lane. It is therefore older than the jobs in
        // the separate lane and may go first.
        if !self.classes.has_kinds() || job.past.is_some() {
            return false;
        }
        let no = if let JobPosition::Grouped { group, .. } = place { group } else { 0 };
        if self.owner_needs(no).is_some_and(|needs| needs.kind.is_some()) || self.keeps_place(place, job) {
            return false;
        }
        self.reserved_part(named_group(no), &Needs::of(job, true)).is_some_and(|part| {
            let priority = Reverse(job.priority);
            let in_memory = self.groups.get(part).is_some_and(|part| part.with_priority(priority) > 0);
            in_memory || self.tails.contains_key(&(part, priority))
        })
    }

    /// Handles a job that the fetching worker cannot run. Returns `false` and changes nothing if the job can
    /// move to a separate lane. Otherwise, usually because its group is ordered, the job stays, and its lane
    /// is offered only to workers that handle the kind of the lane's first job.
    pub(crate) fn list_by_kind(&mut self, place: JobPosition, job: &Job) -> bool {
        let JobPosition::Grouped { group: no, .. } = place else { return false };
        let has_target = || self.find_part(named_group(no), &Needs::of(job, true)).is_some_and(|to| to != no);
        let stays = self.keeps_place(place, job) || no & GROUP_PART != 0 && !has_target();
        if stays {
            self.group_of(no, job).lists_kind = true;
        }
        stays
    }
}
