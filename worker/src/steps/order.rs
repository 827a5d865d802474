//! Sorts the outcomes of steps and waits by their stored times, so that every run gets them in one order.
//!
//! A save in flight and an open wait are queued at the earliest position that their outcome can still get. An
//! outcome can therefore return as soon as it is the first entry.

use std::collections::{BTreeMap, HashMap};
use std::task::Waker;
use std::time::Duration;

use tokio::task;
use tokio::time::Instant;
use windlass_protocol::requests::{StepKind, StepState, StepView};
use windlass_protocol::time::Timestamp;

/// How long another task may take to poll a woken call before the call counts as paused. For a call of the
/// same task, a few yields are enough to find that out.
const OTHER_TASK_WAIT: Duration = Duration::from_secs(1);
/// A new outcome causes an immediate [probe](Order::probe) only in a queue of at most this length, because
/// the total cost of these probes is quadratic in the length.
const PROBED_AT_ONCE_MAX: usize = 256;

/// The state of a queued call. Entries with the same time are sorted in the order of these variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Open,
    TimedOut,
    Signalled,
    Saving,
    Saved,
}

impl Stage {
    fn is_outcome(self) -> bool {
        !matches!(self, Stage::Open | Stage::Saving)
    }
}

type Position = (Timestamp, Stage, String);

/// The future of a queued call.
#[derive(Debug, Default)]
struct Caller {
    waker: Option<Waker>,
    task: Option<task::Id>,
    /// When the call was [probed](Order::probe), or `None` if it has been polled since.
    probed_at: Option<Instant>,
}

impl Caller {
    fn probe(&mut self) {
        self.probed_at.get_or_insert_with(Instant::now);
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn has_long_been_paused(&self) -> bool {
        self.probed_at.is_some_and(|at| at.elapsed() >= OTHER_TASK_WAIT)
    }
}

/// The queue in which the calls of one run wait to return. It stays empty unless the run is ordered, which
/// means that its steps and waits return in the order of their stored times.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// The time of the newest outcome, or `None` if the run is not ordered.
    pub(super) latest: Option<Timestamp>,
    /// The time of the newest loaded record.
    loaded: Option<Timestamp>,
    /// The number of unfinished steps and loops.
    pub(super) calls: usize,
    /// Whether steps or loops have run concurrently.
    pub(super) has_branches: bool,
    /// Counts the changes of the queue.
    pub(super) version: u64,
    queue: BTreeMap<Position, Caller>,
    positions: [HashMap<String, Position>; 2],
}

impl Order {
    pub(super) fn start(&mut self, records: &[StepView]) {
        let own = records.iter().filter(|record| record.state != StepState::Signalled);
        self.latest = Some(own.map(|record| record.at).max().unwrap_or_default());
        self.loaded = records.iter().map(|record| record.at).max();
    }

    /// Continues the run without an order, because the server refuses to check its waits.
    pub(super) fn stop(&mut self) {
        self.probe();
        (self.latest, self.queue, self.positions) = Default::default();
    }

    /// Returns the earliest time that the server may give to the next saved record. Sequential steps may
    /// share a millisecond, so that their times do not run ahead of the clock. A new record is always later
    /// than the loaded ones, because a step that lost a race in an earlier run can be saved in this run
    /// before the handler has called the winner.
    pub(super) fn next_save(&self) -> Option<Timestamp> {
        let next = self.latest?.plus_ms(self.has_branches.into());
        Some(next).max(self.loaded.map(|at| at.plus_ms(1)))
    }

    /// Makes the next record later than all earlier ones.
    pub(super) fn tick(&mut self) {
        self.latest = self.latest.map(|latest| latest.plus_ms(1));
    }

    /// Adds a call to the queue, or moves it.
    pub(super) fn place(&mut self, name: &str, stage: Stage, at: Timestamp) {
        let Some(latest) = self.latest else { return };
        let kind = if stage < Stage::Saving { StepKind::Wait } else { StepKind::Step };
        let (position, before) = ((at, stage, name.to_owned()), &mut self.positions[kind as usize]);
        let caller = before.insert(name.to_owned(), position.clone()).and_then(|it| self.queue.remove(&it));
        self.queue.insert(position, caller.unwrap_or_default());
        if stage.is_outcome() {
            self.latest = Some(latest.max(at));
            if self.queue.len() <= PROBED_AT_ONCE_MAX && !self.is_first(name, kind, Instant::now()) {
                self.probe();
            }
        }
        self.wake_first();
    }

    pub(super) fn remove(&mut self, name: &str, kind: StepKind) {
        if let Some(position) = self.positions[kind as usize].remove(name) {
            self.queue.remove(&position);
            self.wake_first();
        }
    }

    fn wake_first(&mut self) {
        self.version += 1;
        let first = self.queue.values().find(|caller| caller.probed_at.is_none());
        first.and_then(|caller| caller.waker.as_ref()).inspect(|waker| waker.wake_by_ref());
    }

    /// Wakes all calls to find those that the handler does not poll, for example in a paused stream. They
    /// keep their positions, but hold back no other call until they are polled again.
    pub(super) fn probe(&mut self) {
        self.queue.values_mut().for_each(Caller::probe);
    }

    /// Probes only the open waits, and returns whether any wait is queued.
    pub(super) fn probe_open_waits(&mut self) -> bool {
        let waits = &self.positions[StepKind::Wait as usize];
        for position in waits.values().filter(|it| it.1 == Stage::Open) {
            self.queue.get_mut(position).into_iter().for_each(Caller::probe);
        }
        !waits.is_empty()
    }

    /// Returns the waits of the current task that have not been polled since a probe.
    pub(super) fn paused_waits(&self) -> Vec<String> {
        let is_paused = |it: &Caller| it.probed_at.is_some() && it.task == task::try_id();
        let waits = self.positions[StepKind::Wait as usize].iter();
        waits.filter(|(_, position)| is_paused(&self.queue[*position])).map(|it| it.0.clone()).collect()
    }

    pub(super) fn note_poll(&mut self, name: &str, kind: StepKind, waker: &Waker) {
        if let Some(caller) = self.positions[kind as usize].get(name).and_then(|it| self.queue.get_mut(it)) {
            *caller = Caller { waker: Some(waker.clone()), task: task::try_id(), probed_at: None };
        }
    }

    /// Returns whether this call may return, because all calls before it in the queue are paused. A call of
    /// the same task is paused if it has not been polled since a probe at or before `since`. Any call is
    /// paused once it has ignored a probe for [`OTHER_TASK_WAIT`].
    pub(super) fn is_first(&self, name: &str, kind: StepKind, since: Instant) -> bool {
        let Some(position) = self.positions[kind as usize].get(name) else { return true };
        let task = self.queue[position].task;
        self.queue.range(..position).all(|(_, other)| {
            let is_paused = other.probed_at.is_some_and(|at| at <= since);
            is_paused && task.is_some() && other.task == task || other.has_long_been_paused()
        })
    }

    pub(super) fn is_sequential(&self) -> bool {
        !self.has_branches && self.queue.len() <= 1
    }

    /// Returns whether an outcome is about to return.
    pub(super) fn has_outcome(&self) -> bool {
        self.queue.iter().rev().any(|((_, stage, _), it)| stage.is_outcome() && !it.has_long_been_paused())
    }

    /// Returns whether a wait has ended, or the job has records of earlier runs.
    pub(super) fn may_have_earlier_outcome(&self) -> bool {
        let mut waits = self.positions[StepKind::Wait as usize].values();
        self.latest.is_some() && (self.loaded.is_some() || waits.any(|(_, stage, _)| stage.is_outcome()))
    }

    /// Returns whether a wait, or a step of an earlier run, is about to return.
    pub(super) fn has_earlier_outcome(&self) -> bool {
        self.queue.iter().any(|((at, stage, _), caller)| {
            let is_earlier = *stage != Stage::Saved || Some(*at) <= self.loaded;
            stage.is_outcome() && is_earlier && caller.probed_at.is_none()
        })
    }

    /// Returns whether an open wait may have ended before a queued outcome.
    pub(super) fn needs_check(&self) -> bool {
        self.queue.keys().skip_while(|it| it.1 != Stage::Open).any(|it| it.1.is_outcome())
    }

    /// Returns the open waits, beginning with those whose last check is the oldest.
    pub(super) fn open_waits(&self) -> impl Iterator<Item = &String> {
        self.queue.keys().filter(|it| it.1 == Stage::Open).map(|it| &it.2)
    }
}
