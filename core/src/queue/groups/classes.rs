//! Divides ready jobs into classes by the workers that can run them. The jobs of a class need the same
//! labels. They also have the same kind, if that kind has limits or some worker has no handler for it.
//!
//! Each class has its own tables, so a class that a worker cannot run is skipped in one step. Indexes over
//! the classes answer the frequent questions (which job is next, what to read, what to evict) without
//! visiting the classes that no connected worker can run.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::turns::Turn;
use crate::id::WorkerId;
use crate::job::Job;
use crate::queue::running::abilities::{Abilities, Kinds};
use crate::queue::running::limiter::Limiter;
use crate::store::keys::GroupNo;
use crate::time::{Mono, Now};

/// The number of a class, valid while any table refers to it.
pub(crate) type ClassNo = u32;

/// The class of the jobs that any worker can run.
pub(super) const PLAIN: ClassNo = 0;

/// The sort key of a lane in the store: its priority, cohort and group.
pub(super) type LaneOrder = (Reverse<i8>, u32, GroupNo);

/// An eviction candidate: whether the group is blocked, its number of jobs in memory, and the group. The
/// greatest value is evicted first.
pub(super) type EvictionCandidate = (bool, usize, GroupNo);

/// The sort key that decides which class is loaded next, smallest first. The flag says whether the class
/// already has a job that can start. If it does, the second field is the priority of the jobs to load.
type LoadRank = (bool, Reverse<i8>);

/// The labels and kind that a worker must support to run the jobs of a class.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Needs {
    /// The required labels, sorted and without duplicates.
    pub(super) labels: Vec<String>,
    /// The kind of the jobs, if that kind has limits or a worker has no handler for it.
    pub(super) kind: Option<String>,
}

impl Needs {
    /// Returns the requirements of a job: its labels, and also its kind if `with_kind` is set.
    pub(super) fn of(job: &Job, with_kind: bool) -> Needs {
        let labels = job.needs().map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect();
        Needs { labels, kind: with_kind.then(|| job.kind.clone()) }
    }

    pub(super) fn are_met_by(&self, worker: &Abilities) -> bool {
        worker.cover(&self.labels, self.kind.as_deref())
    }
}

/// The scheduling tables for the groups whose next job belongs to one class.
#[derive(Debug, Default)]
pub(super) struct Class {
    pub(super) needs: Arc<Needs>,
    /// Whether a connected worker can run these jobs.
    served: bool,
    /// The groups that have a job in memory and may start it, in the order in which they will be served.
    pub(super) turns: BTreeSet<Turn>,
    /// All groups with jobs in memory.
    pub(super) held: BTreeSet<EvictionCandidate>,
    /// Lanes from which more jobs are to be read.
    pub(super) wanted: BTreeSet<LaneOrder>,
    /// The lane at which the next load begins.
    pub(super) cursor: LaneOrder,
    /// The last cohort (key prefix) that `cursor` visits before it wraps around. Without this bound, a steady
    /// supply of new groups would keep the cursor from ever wrapping.
    pub(super) last_cohort: u32,
    /// The number of jobs in memory that their groups allow to start.
    pub(super) startable: usize,
    /// The number of lanes with jobs on disk.
    pub(super) tails: usize,
    /// The number of group parts (subqueues) that are reserved for the jobs of this class.
    pub(super) parts: usize,
    entries: IndexEntries,
}

/// The entries of one class in the indexes of [`Classes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct IndexEntries {
    first: Option<(bool, Turn)>,
    last: Option<Turn>,
    fullest: Option<EvictionCandidate>,
    load: Option<LoadRank>,
    limited: Option<()>,
}

/// The limiter and the running jobs of a job kind that has limits.
#[derive(Debug)]
pub(super) struct Kind {
    pub(super) limiter: Limiter,
    /// The number of running jobs of this kind, whatever their class was when they started.
    pub(super) running: usize,
}

/// The job classes of a queue, with indexes over them. The default class [`PLAIN`] changes too often to be
/// worth indexing, so it appears only in the index `to_load`.
#[derive(Debug)]
pub(crate) struct Classes {
    all: BTreeMap<ClassNo, Class>,
    numbers: BTreeMap<Arc<Needs>, ClassNo>,
    last_no: ClassNo,
    /// The number of classes that are restricted to one job kind.
    with_kind: usize,
    pub(super) kinds: BTreeMap<String, Kind>,
    /// The abilities of each connected worker that has fetched from this queue.
    workers: BTreeMap<WorkerId, Arc<Abilities>>,
    /// The distinct abilities of these workers, each with the number of workers that have it.
    abilities: BTreeMap<Arc<Abilities>, usize>,
    /// The next group to be served in each class. The flag is set if no connected worker can run the class,
    /// which sorts that class last.
    firsts: BTreeSet<((bool, Turn), ClassNo)>,
    /// The group that will be served last in each class.
    lasts: BTreeSet<(Turn, ClassNo)>,
    /// The group in each class whose jobs would be evicted first.
    fullest: BTreeSet<(EvictionCandidate, ClassNo)>,
    /// The classes that a connected worker can run and that have lanes to load.
    to_load: BTreeSet<(LoadRank, ClassNo)>,
    /// The classes with waiting jobs whose kind has limits. Only classes that a connected worker can run are
    /// included.
    limited: BTreeSet<((), ClassNo)>,
    /// The classes for which a waiting worker may have to be woken.
    awaited: BTreeSet<ClassNo>,
}

impl Default for Classes {
    fn default() -> Classes {
        let plain = Class { served: true, ..Class::default() };
        Classes {
            all: BTreeMap::from([(PLAIN, plain)]),
            numbers: BTreeMap::from([(Arc::default(), PLAIN)]),
            last_no: PLAIN,
            with_kind: 0,
            kinds: BTreeMap::new(),
            workers: BTreeMap::new(),
            abilities: BTreeMap::new(),
            firsts: BTreeSet::new(),
            lasts: BTreeSet::new(),
            fullest: BTreeSet::new(),
            to_load: BTreeSet::new(),
            limited: BTreeSet::new(),
            awaited: BTreeSet::new(),
        }
    }
}

/// Replaces the entry of a class in an index.
fn replace<T: Ord + Copy>(index: &mut BTreeSet<(T, ClassNo)>, no: ClassNo, old: Option<T>, new: Option<T>) {
    if old != new {
        old.map(|old| index.remove(&(old, no)));
        index.extend(new.map(|new| (new, no)));
    }
}

/// Whether one of these workers has the labels and kind in `needs`. If there are no workers, this is true for
/// jobs that need no labels, so that the queue still loads those jobs and can expire or drop them.
fn is_served(needs: &Needs, workers: &BTreeMap<Arc<Abilities>, usize>) -> bool {
    workers.is_empty() && needs.labels.is_empty() || workers.keys().any(|worker| needs.are_met_by(worker))
}

impl Classes {
    /// Whether a job needs labels, or its kind has limits.
    #[inline]
    pub(super) fn is_special(&self, job: &Job) -> bool {
        job.options.is_some() && job.needs().next().is_some() || self.is_limited(&job.kind)
    }

    #[inline]
    pub(super) fn is_limited(&self, kind: &str) -> bool {
        !self.kinds.is_empty() && self.kinds.contains_key(kind)
    }

    /// Whether any class is restricted to one kind.
    #[inline]
    pub(super) fn has_kinds(&self) -> bool {
        self.with_kind > 0
    }

    /// Returns the class of a job. The class depends on the job's kind if that kind has limits or `with_kind`
    /// is set.
    pub(super) fn class_of(&mut self, job: &Job, with_kind: bool) -> ClassNo {
        if !with_kind && !self.is_special(job) {
            return PLAIN;
        }
        self.create(Needs::of(job, with_kind || self.is_limited(&job.kind)))
    }

    /// Returns the class with these label and kind requirements, if it exists.
    pub(super) fn find(&self, needs: &Needs) -> Option<ClassNo> {
        self.numbers.get(needs).copied()
    }

    /// Returns the class with these requirements, and creates it if necessary. Add an entry to a new class
    /// before calling [`Classes::reindex`], which deletes unused classes.
    pub(super) fn create(&mut self, needs: Needs) -> ClassNo {
        if let Some(no) = self.find(&needs) {
            return no;
        }
        while self.all.contains_key(&self.last_no) {
            self.last_no = self.last_no.wrapping_add(1);
        }
        let (served, needs, no) = (is_served(&needs, &self.abilities), Arc::new(needs), self.last_no);
        self.last_no = no.wrapping_add(1);
        self.with_kind += usize::from(needs.kind.is_some());
        self.numbers.insert(Arc::clone(&needs), no);
        self.all.insert(no, Class { needs, served, ..Class::default() });
        no
    }

    pub(super) fn get(&self, no: ClassNo) -> Option<&Class> {
        self.all.get(&no)
    }

    /// Returns a class for modification. The caller must [reindex](Classes::reindex) it afterwards.
    pub(super) fn get_mut(&mut self, no: ClassNo) -> Option<&mut Class> {
        self.all.get_mut(&no)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ClassNo, &Class)> {
        self.all.iter().map(|(no, class)| (*no, class))
    }

    fn entries_of(&self, no: ClassNo, class: &Class) -> IndexEntries {
        let has_jobs = !class.turns.is_empty();
        let next_read = class.wanted.first().filter(|_| class.served);
        let load = next_read.map(|(priority, ..)| (has_jobs, if has_jobs { *priority } else { Reverse(0) }));
        if no == PLAIN {
            return IndexEntries { load, ..IndexEntries::default() };
        }
        let is_limited = class.needs.kind.as_ref().is_some_and(|kind| self.is_limited(kind));
        IndexEntries {
            first: class.turns.first().map(|turn| (!class.served, *turn)),
            last: class.turns.last().copied(),
            fullest: class
                .held
                .last()
                .map(|(is_blocked, jobs, group)| (*is_blocked || !class.served, *jobs, *group)),
            load,
            limited: (is_limited && class.served && (!class.held.is_empty() || load.is_some())).then_some(()),
        }
    }

    /// Updates the indexes after a class has changed, and deletes the class if nothing refers to it.
    pub(super) fn reindex(&mut self, no: ClassNo) {
        let Some(new) = self.all.get(&no).map(|class| self.entries_of(no, class)) else { return };
        let Some(class) = self.all.get_mut(&no) else { return };
        let old = std::mem::replace(&mut class.entries, new);
        replace(&mut self.to_load, no, old.load, new.load);
        if no == PLAIN {
            return;
        }
        replace(&mut self.firsts, no, old.first, new.first);
        replace(&mut self.lasts, no, old.last, new.last);
        replace(&mut self.fullest, no, old.fullest, new.fullest);
        replace(&mut self.limited, no, old.limited, new.limited);
        if !class.served || class.turns.is_empty() {
            self.awaited.remove(&no);
        } else if old.first.is_none_or(|(was_unserved, _)| was_unserved) {
            self.awaited.insert(no);
        }
        if class.held.is_empty() && class.tails == 0 && class.parts == 0 {
            self.with_kind -= usize::from(class.needs.kind.is_some());
            self.numbers.remove(&class.needs);
            self.all.remove(&no);
        }
    }

    /// Updates the indexes after the limits of a kind were set or removed.
    pub(super) fn reindex_all(&mut self) {
        self.all.keys().copied().collect::<Vec<_>>().into_iter().for_each(|no| self.reindex(no));
    }

    /// Whether the indexes agree with the tables of the classes.
    pub(super) fn is_indexed(&self) -> bool {
        let count = |has: fn(&IndexEntries) -> bool| self.all.values().filter(|c| has(&c.entries)).count();
        self.iter().all(|(no, class)| class.entries == self.entries_of(no, class))
            && count(|entries| entries.first.is_some()) == self.firsts.len()
            && count(|entries| entries.fullest.is_some()) == self.fullest.len()
            && count(|entries| entries.load.is_some()) == self.to_load.len()
    }

    fn limits_of(&self, class: &Class) -> Option<&Kind> {
        self.kinds.get(class.needs.kind.as_ref()?)
    }

    /// Returns how many jobs of a class the limits of its kind allow to start now, or 0 if no connected
    /// worker can run them.
    pub(super) fn room(&self, class: &Class, now: Now) -> usize {
        if class.served { self.room_of_kind(class, now) } else { 0 }
    }

    pub(super) fn room_of_kind(&self, class: &Class, now: Now) -> usize {
        self.limits_of(class).map_or(usize::MAX, |kind| kind.limiter.room(now.mono, kind.running))
    }

    /// Returns the next group to be served in each class that a connected worker can run, in scheduling
    /// order. [`PLAIN`] is not included.
    fn served_firsts(&self) -> impl Iterator<Item = (Turn, ClassNo)> {
        self.firsts.iter().map_while(|((is_unserved, turn), no)| (!is_unserved).then_some((*turn, *no)))
    }

    /// Returns the next group to be served among those whose first job any worker can run.
    pub(super) fn first_plain(&self) -> Option<Turn> {
        self.get(PLAIN)?.turns.first().copied()
    }

    /// Returns the next group whose first job this worker may start now. Without a worker, returns the next
    /// group of any class.
    pub(super) fn first(&self, worker: Option<&Abilities>, now: Now) -> Option<Turn> {
        let plain = self.first_plain();
        if self.firsts.is_empty() {
            return plain;
        }
        let Some(worker) = worker else {
            let unserved = self.firsts.range(((true, Turn::FIRST), PLAIN)..).next();
            let special = self.firsts.first().into_iter().chain(unserved);
            return special.map(|((_, turn), _)| *turn).chain(plain).min();
        };
        let may_take = |class: &Class| class.needs.are_met_by(worker) && self.room(class, now) > 0;
        let mut earlier =
            self.served_firsts().take_while(|(turn, _)| plain.is_none_or(|plain| *turn < plain));
        earlier.find(|(_, no)| self.get(*no).is_some_and(may_take)).map(|(turn, _)| turn).or(plain)
    }

    /// Returns the first position at or after `from` in the scheduling order. Only groups that compete with a
    /// newly active group of class `no` are considered.
    pub(super) fn first_from(&self, no: ClassNo, from: Turn) -> Option<Turn> {
        let within = |no| self.get(no)?.turns.range(from..).next().copied();
        let other = self.firsts.range(((false, from), PLAIN)..((true, Turn::FIRST), PLAIN)).next();
        [within(no), within(PLAIN), other.map(|((_, turn), _)| *turn)].into_iter().flatten().min()
    }

    /// Returns the group that is last in the scheduling order, across all classes.
    pub(super) fn last(&self) -> Option<Turn> {
        let plain = self.get(PLAIN).and_then(|class| class.turns.last().copied());
        plain.max(self.lasts.last().map(|(turn, _)| *turn))
    }

    /// Returns the group whose jobs should be evicted first. Blocked groups are preferred, and then the group
    /// with the most jobs in memory.
    pub(super) fn next_to_evict(&self, now: Now) -> Option<EvictionCandidate> {
        let at_limit = self.limited().filter(|class| self.room(class, now) == 0);
        let at_limit = at_limit.filter_map(|class| class.held.last()).map(|(_, jobs, no)| (true, *jobs, *no));
        let plain = self.get(PLAIN).and_then(|class| class.held.last().copied());
        at_limit.chain(plain).chain(self.fullest.last().map(|(held, _)| *held)).max()
    }

    /// The group with the most jobs in memory, whether or not it can start any.
    pub(super) fn largest(&self) -> Option<GroupNo> {
        let candidates = [true, false].into_iter().flat_map(|is_blocked| {
            let upto = (is_blocked, usize::MAX, GroupNo::MAX);
            let plain = self.get(PLAIN).and_then(|class| class.held.range(..=upto).next_back().copied());
            [plain, self.fullest.range(..=(upto, ClassNo::MAX)).next_back().map(|(held, _)| *held)]
        });
        candidates.flatten().max_by_key(|(_, jobs, _)| *jobs).map(|(.., no)| no)
    }

    /// The groups with jobs in memory.
    pub(super) fn held(&self) -> impl Iterator<Item = GroupNo> {
        let classes = self.fullest.iter().map(|(_, no)| *no).chain([PLAIN]).filter_map(|no| self.get(no));
        classes.flat_map(|class| &class.held).map(|(.., no)| *no)
    }

    fn limited(&self) -> impl Iterator<Item = &Class> {
        self.limited.iter().filter_map(|((), no)| self.get(*no))
    }

    /// Returns the class to load next, the priority of that load, and whether the class has a job in memory
    /// that can start. Classes without such a job come first, and then higher priorities. Ties are broken
    /// round-robin, starting after `last`.
    pub(super) fn next_to_load(&self, last: ClassNo, now: Now) -> Option<(ClassNo, Reverse<i8>, bool)> {
        let has_room = |(_, no): &&(LoadRank, ClassNo)| self.get(*no).is_some_and(|c| self.room(c, now) > 0);
        let &(rank, first) = self.to_load.iter().find(has_room)?;
        let next = self.to_load.range((rank, last.wrapping_add(1))..=(rank, ClassNo::MAX)).find(has_room);
        let no = next.map_or(first, |(_, no)| *no);
        Some((no, self.get(no)?.wanted.first()?.0, rank.0))
    }

    /// Finds the next class after `after` whose jobs may start and may have a worker waiting for them.
    /// Returns the class, the priority of its first job and the number of jobs that may start. [`PLAIN`] is
    /// never returned.
    pub(crate) fn next_awaited(&self, after: ClassNo, now: Now) -> Option<(ClassNo, i8, usize)> {
        self.awaited.range(after.checked_add(1)?..).find_map(|no| {
            let class = self.get(*no)?;
            let jobs = class.startable.min(self.room(class, now));
            Some((*no, class.turns.first()?.priority.0, jobs)).filter(|_| jobs > 0)
        })
    }

    /// Records that no waiting worker can run this class.
    pub(crate) fn stop_awaiting(&mut self, no: ClassNo) {
        self.awaited.remove(&no);
    }

    /// Whether a worker can run the jobs of a class.
    pub(crate) fn can_run(&self, worker: &WorkerId, no: ClassNo) -> bool {
        self.workers
            .get(worker)
            .zip(self.get(no))
            .is_some_and(|(worker, class)| class.needs.are_met_by(worker))
    }

    /// Records that a worker has begun to wait, so that it is woken for the classes that it can run.
    pub(crate) fn worker_waits(&mut self, worker: &WorkerId) {
        if !self.firsts.is_empty() {
            let classes = self.served_firsts().map(|(_, no)| no);
            let awaited = classes.filter(|no| self.can_run(worker, *no)).collect::<Vec<_>>();
            self.awaited.extend(awaited);
        }
    }

    /// Returns the earliest time at which the rate limit of a kind with waiting jobs allows another start.
    pub(super) fn next_start(&self, now: Now) -> Option<Mono> {
        let waiting = self.limited().filter(|class| !class.turns.is_empty() || !class.wanted.is_empty());
        waiting.filter_map(|class| self.limits_of(class)?.limiter.next_start(now.mono)).min()
    }

    /// Like [`Classes::next_start`], but only for the kinds that a waiting worker can run.
    pub(super) fn next_awaited_start(&self, now: Now) -> Option<Mono> {
        let awaited = self.limited.iter().filter(|((), no)| self.awaited.contains(no));
        awaited.filter_map(|((), no)| self.limits_of(self.get(*no)?)?.limiter.next_start(now.mono)).min()
    }

    /// Whether a connected worker has these labels and a handler for this kind.
    pub(crate) fn has_worker(&self, labels: &[String], kind: &str) -> bool {
        self.abilities.keys().any(|worker| worker.cover(labels, Some(kind)))
    }

    /// Returns the labels and kinds of a worker, or `None` if the worker has not yet fetched or declared
    /// them.
    pub(crate) fn abilities_of(&self, worker: &WorkerId) -> Option<&Abilities> {
        self.workers.get(worker).map(|abilities| &**abilities)
    }

    /// Registers a fetching worker and returns its abilities. By default a worker has no labels and accepts
    /// every kind.
    pub(crate) fn register(&mut self, worker: WorkerId) -> Arc<Abilities> {
        if let Some(known) = self.workers.get(&worker) {
            return Arc::clone(known);
        }
        let abilities = Arc::<Abilities>::default();
        self.set_worker(worker, Some(Arc::clone(&abilities)));
        abilities
    }

    pub(crate) fn set_labels(&mut self, worker: WorkerId, labels: Arc<[String]>) {
        self.change_worker(worker, |worker| worker.labels = labels);
    }

    pub(crate) fn set_kinds(&mut self, worker: WorkerId, kinds: Kinds) {
        self.change_worker(worker, |worker| worker.kinds = kinds);
    }

    /// Changes the labels or the kinds of a worker.
    fn change_worker(&mut self, worker: WorkerId, change: impl FnOnce(&mut Abilities)) {
        let mut abilities = self.abilities_of(&worker).cloned().unwrap_or_default();
        change(&mut abilities);
        self.set_worker(worker, Some(Arc::new(abilities)));
        self.worker_waits(&worker);
    }

    /// Removes a worker that has disconnected.
    pub(crate) fn remove_worker(&mut self, worker: WorkerId) {
        self.set_worker(worker, None);
    }

    fn set_worker(&mut self, worker: WorkerId, new: Option<Arc<Abilities>>) {
        let was_empty = self.abilities.is_empty();
        let old = self.workers.remove(&worker);
        let added = new.filter(|new| {
            self.workers.insert(worker, Arc::clone(new));
            let count = self.abilities.entry(Arc::clone(new)).or_default();
            *count += 1;
            *count == 1
        });
        let removed = old.filter(|old| {
            let Some(count) = self.abilities.get_mut(old) else { return false };
            *count -= 1;
            *count == 0 && self.abilities.remove(old).is_some()
        });
        if added.is_none() && removed.is_none() {
            return;
        }
        let all_change = was_empty || self.abilities.is_empty();
        let mut changed = Vec::new();
        for (no, class) in self.all.range_mut(PLAIN + 1..) {
            let worker = if class.served { &removed } else { &added };
            let may_change = all_change || worker.as_ref().is_some_and(|w| class.needs.are_met_by(w));
            if may_change && class.served != is_served(&class.needs, &self.abilities) {
                class.served = !class.served;
                changed.push(*no);
            }
        }
        changed.into_iter().for_each(|no| self.reindex(no));
    }
}
