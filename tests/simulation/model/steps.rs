//! Defines the steps of the model test and the strategies that generate them. Most generated steps are valid,
//! and some are deliberately invalid.

use std::collections::BTreeSet;

use proptest::prelude::*;
use windlass_core::requests::LengthLimits;
use windlass_core::requests::{Retention, RetentionChange};

use crate::naive::{Id, Naive, Status, Worker};

/// The number of distinct job ids. It is small enough for ids to repeat, and large enough to exceed a small
/// in-memory window.
const IDS: Id = 100;
const WORKERS: Worker = 3;
/// The maximum number of scheduled jobs if the queue's in-memory windows are small. With more jobs than fit
/// into a window, the delivery order would depend on which jobs are in memory. The simulator covers that
/// case.
const TIMED_MAX: usize = 8;

/// When a new job may start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Start {
    Now,
    Past,
    After(u64),
    At(u64),
}

/// The options of a new job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Spec {
    pub(crate) id: Id,
    pub(crate) priority: i8,
    pub(crate) start: Start,
    pub(crate) max_attempts: u32,
    pub(crate) backoff_ms: u64,
    pub(crate) retention_ms: Option<u64>,
    pub(crate) expires_ms: Option<u64>,
    /// Whether the job is invalid and must be rejected.
    pub(crate) bad: bool,
}

impl Spec {
    /// Some jobs turn `redeliver` off, so that both ways of counting a lost worker are covered.
    pub(crate) fn declines_redelivery(&self) -> bool {
        self.id % 2 == 1
    }
}

/// Jobs that are enqueued together.
#[derive(Debug, Clone)]
pub(crate) struct Batch {
    pub(crate) jobs: Vec<Spec>,
}

/// Which token a report carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenChoice {
    /// The job's latest token, whether or not the job is still running.
    Latest,
    /// The job's previous token.
    Earlier,
    /// The job's latest token with a different epoch.
    OtherEpoch,
    /// A token that has not been issued for the job yet.
    Next,
}

/// The outcome that a worker reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum End {
    Done,
    Retry(Option<u64>),
    Snooze(u64),
    Dead,
    Cancelled,
    Released,
}

/// One step of a test case.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    Enqueue(Batch),
    Fetch {
        worker: Worker,
        slots: usize,
    },
    /// A fetch during which job `id` is deleted, while a store scan that still contains the job is in flight.
    Slow {
        worker: Worker,
        slots: usize,
        id: Id,
    },
    /// An enqueue, followed by a fetch before the enqueue is committed.
    FetchBeforeCommit {
        batch: Batch,
        worker: Worker,
        slots: usize,
    },
    /// Several enqueues and operator commands that all run before the first of them is committed.
    Uncommitted(Vec<Step>),
    /// Advances the clock by `ms` milliseconds and fetches, without firing the queue's timer first.
    LateFetch {
        worker: Worker,
        slots: usize,
        ms: u64,
    },
    Report(Vec<(Id, TokenChoice, End)>),
    Renew(Worker),
    Away(Worker),
    Lost(Worker),
    /// The worker reconnects and resumes its leases on the jobs in `keeps`. It also tries to resume the job
    /// `stale`, for which it has no valid lease.
    Resume {
        worker: Worker,
        keeps: BTreeSet<Id>,
        stale: Option<Id>,
    },
    Cancel(Id),
    Retry(Id),
    ResetAndRetry(Id),
    /// Gives a job a new priority, and optionally a new delay in milliseconds.
    Update(Id, i8, Option<u64>),
    Delete(Id),
    RetryDead(usize),
    DeleteDead(usize),
    /// Purges the queue, with or without its dead and finished jobs.
    Purge(bool),
    LimitLength(LengthLimits),
    Watch(Id),
    /// Removes the watcher at this index, modulo the number of watchers.
    Unwatch(usize),
    Pause(bool),
    Remember(usize),
    /// Changes the queue's retention.
    Retain(RetentionChange),
    /// The namespace needs the room of the jobs that are stored by default.
    Evict,
    Pass {
        wall_ms: u64,
        mono_ms: u64,
    },
    Restart,
}

/// Returns whether the model can predict the result of a step.
pub(crate) fn is_predictable(model: &Naive, step: &Step) -> bool {
    // A dead job that outlasts the queue's retention because of its own, or that an update has put behind
    // newer ones, is deleted at a later, unspecified time. The tests in `core` cover that case.
    let mut after = model.clone();
    after.step(step);
    let mut jobs = model.jobs.values().chain(after.jobs.values());
    if after.retention.dead_ms.is_some()
        && jobs.any(|job| {
            matches!(job.status, Status::Dead(_)) && (job.spec.retention_ms.is_some() || job.was_corrected)
        })
    {
        return false;
    }
    if let Step::LateFetch { ms, .. } = step {
        // The model cannot predict the result if a lease expires or a job becomes due during the step,
        // because the real queue handles those events only after the fetch. Job expiry is predictable, since
        // it is checked at delivery. At most one job may expire, however, because otherwise the list of
        // finished jobs would depend on the order of the expiries.
        return !model.is_eventful_within(*ms) && model.expiring_within(*ms) < 2;
    }
    if let Step::Slow { slots, id, .. } = step {
        // If the worker could receive the deleted job, the result would depend on the timing of the scan.
        return model.tiny && !model.available().iter().take(*slots).any(|next| next == id);
    }
    if let Step::FetchBeforeCommit { .. } = step {
        // With small in-memory windows, the model cannot predict which jobs a fetch returns. New jobs evict
        // older ones from memory, and an evicted job cannot be fetched until it has been committed.
        return !model.tiny;
    }
    if !model.tiny {
        return true;
    }
    // The expiry of a job on disk is noticed only when the job is loaded. The simulator covers that case.
    if expires(step) {
        return false;
    }
    after.timed() <= TIMED_MAX
}

/// Returns whether a step enqueues a job that can expire.
fn expires(step: &Step) -> bool {
    match step {
        Step::Enqueue(batch) => batch.jobs.iter().any(|spec| spec.expires_ms.is_some()),
        Step::Uncommitted(steps) => steps.iter().any(expires),
        _ => false,
    }
}

/// Generates a step for the current state of the model.
pub(crate) fn step(model: &Naive) -> BoxedStrategy<Step> {
    // Most reports are for running jobs.
    let running: Vec<Id> = model
        .jobs
        .keys()
        .copied()
        .filter(|id| model.state(*id) == Some(windlass_core::job::JobState::Running))
        .collect();
    let target = match running.is_empty() {
        true => (0..IDS).boxed(),
        false => prop_oneof![9 => prop::sample::select(running), 1 => 0..IDS].boxed(),
    };
    let known: Vec<Id> = model.jobs.keys().copied().collect();
    let known = match known.is_empty() {
        true => (0..IDS).boxed(),
        false => prop_oneof![9 => prop::sample::select(known), 1 => 0..IDS].boxed(),
    };
    let id = || known.clone();
    let worker = || 0..WORKERS;
    prop_oneof![
        14 => batch(12).prop_map(Step::Enqueue),
        12 => (worker(), 0usize..24).prop_map(|(worker, slots)| Step::Fetch { worker, slots }),
        5 => (worker(), 1usize..10, id()).prop_map(|(worker, slots, id)| Step::Slow { worker, slots, id }),
        1 => (batch(4), worker(), 1usize..16)
            .prop_map(|(batch, worker, slots)| Step::FetchBeforeCommit { batch, worker, slots }),
        4 => prop::collection::vec(uncommitted(id()), 2..6).prop_map(Step::Uncommitted),
        2 => (worker(), 1usize..16, 1u64..3_000)
            .prop_map(|(worker, slots, ms)| Step::LateFetch { worker, slots, ms }),
        14 => prop::collection::vec((target, token_choice(), end()), 1..8).prop_map(Step::Report),
        3 => worker().prop_map(Step::Renew),
        2 => worker().prop_map(Step::Away),
        2 => worker().prop_map(Step::Lost),
        6 => (worker(), keeps(), prop::option::of(0..IDS))
            .prop_map(|(worker, keeps, stale)| Step::Resume { worker, keeps, stale }),
        3 => id().prop_map(Step::Cancel),
        3 => id().prop_map(Step::Retry),
        1 => id().prop_map(Step::ResetAndRetry),
        4 => update(id()),
        2 => id().prop_map(Step::Delete),
        1 => (0usize..4).prop_map(Step::RetryDead),
        1 => (0usize..3).prop_map(Step::DeleteDead),
        1 => length_step(),
        2 => id().prop_map(Step::Watch),
        1 => (0usize..8).prop_map(Step::Unwatch),
        2 => any::<bool>().prop_map(Step::Pause),
        1 => prop_oneof![Just(0), Just(2), Just(1_000)].prop_map(Step::Remember),
        3 => (prop::sample::select(&Retention::STATES[..]), prop::option::weighted(0.8, prop_oneof![1 => Just(0), 4 => 1u64..4_000]))
            .prop_map(|(state, ms)| Step::Retain(crate::retention::change(state, ms))),
        1 => Just(Step::Evict),
        8 => pass(),
        2 => Just(Step::Restart),
    ]
    .boxed()
}

/// Generates a purge or new length limits. Both are rare, because they keep the queue short.
fn length_step() -> impl Strategy<Value = Step> {
    let limits = (prop::option::weighted(0.4, 0u64..40), prop::option::weighted(0.3, 0u64..2_000));
    prop_oneof![
        any::<bool>().prop_map(Step::Purge),
        limits.prop_map(|(jobs, bytes)| Step::LimitLength(LengthLimits::new(jobs, bytes))),
    ]
}

/// Generates one of the steps of a `Step::Uncommitted` sequence.
fn uncommitted(id: BoxedStrategy<Id>) -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => batch(16).prop_map(Step::Enqueue),
        2 => id.clone().prop_map(Step::Delete),
        1 => id.clone().prop_map(Step::Cancel),
        1 => update(id.clone()),
        1 => id.prop_map(Step::Retry),
    ]
}

fn update(id: BoxedStrategy<Id>) -> impl Strategy<Value = Step> {
    let delay_ms = prop_oneof![3 => Just(None), 1 => Just(Some(0)), 1 => (1u64..2_000).prop_map(Some)];
    (id, prop_oneof![Just(0i8), Just(5)], delay_ms)
        .prop_map(|(id, priority, ms)| Step::Update(id, priority, ms))
}

/// Generates a batch of fewer than `end` jobs. In some batches all jobs are scheduled for almost or exactly
/// the same time, and in some the ids are consecutive.
fn batch(end: usize) -> impl Strategy<Value = Batch> {
    let together = prop::option::weighted(0.15, (1u64..2_000, prop_oneof![Just(1u64), 2u64..60]));
    let in_line = prop::option::weighted(0.3, 0..IDS);
    (prop::collection::vec(spec(), 1..end), together, in_line).prop_map(|(mut jobs, together, in_line)| {
        if let Some(first) = in_line {
            jobs.iter_mut().zip(first..).for_each(|(job, id)| job.id = id % IDS);
        }
        if let Some((ms, apart_ms)) = together {
            // Spread the due times so that they are not sorted.
            let apart = |index: usize| (index as u64 * 37 + 11) % apart_ms;
            jobs.iter_mut().enumerate().for_each(|(index, job)| job.start = Start::After(ms + apart(index)));
        }
        Batch { jobs }
    })
}

fn spec() -> impl Strategy<Value = Spec> {
    let start = prop_oneof![
        9 => Just(Start::Now),
        1 => Just(Start::Past),
        1 => (1u64..2_000).prop_map(Start::After),
        1 => (1u64..2_000).prop_map(Start::At),
    ];
    let options =
        (1u32..5, 0u64..1_500, rarely(1_u64..3_000), rarely(0_u64..3_000), prop::bool::weighted(0.01));
    (0..IDS, prop_oneof![9 => Just(0i8), 1 => Just(5), 1 => Just(-128), 1 => Just(127)], start, options)
        .prop_map(|(id, priority, start, (max_attempts, backoff_ms, retention_ms, expires_ms, bad))| Spec {
            id,
            priority,
            start,
            max_attempts,
            backoff_ms,
            retention_ms,
            expires_ms,
            bad,
        })
}

/// Generates the set of jobs whose leases a reconnecting worker resumes. The set is often empty, so that many
/// jobs return to the queue at once.
fn keeps() -> impl Strategy<Value = BTreeSet<Id>> {
    prop_oneof![2 => Just(BTreeSet::new()), 1 => prop::collection::btree_set(0..IDS, 0..60)]
}

fn rarely(ms: std::ops::Range<u64>) -> impl Strategy<Value = Option<u64>> {
    prop::option::weighted(0.2, ms)
}

fn token_choice() -> impl Strategy<Value = TokenChoice> {
    prop_oneof![
        8 => Just(TokenChoice::Latest),
        1 => Just(TokenChoice::Earlier),
        1 => Just(TokenChoice::OtherEpoch),
        1 => Just(TokenChoice::Next),
    ]
}

fn end() -> impl Strategy<Value = End> {
    prop_oneof![
        3 => Just(End::Done),
        3 => prop::option::weighted(0.3, 0u64..1_000).prop_map(End::Retry),
        1 => (0u64..1_000).prop_map(End::Snooze),
        1 => Just(End::Dead),
        1 => Just(End::Cancelled),
        2 => Just(End::Released),
    ]
}

/// Generates a step that advances time. Sometimes only the wall clock or only the monotonic clock advances.
fn pass() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1u64..1_500).prop_map(|ms| Step::Pass { wall_ms: ms, mono_ms: ms }),
        1 => (1u64..20_000).prop_map(|ms| Step::Pass { wall_ms: ms, mono_ms: 0 }),
        1 => (1u64..6_000).prop_map(|ms| Step::Pass { wall_ms: 0, mono_ms: ms }),
    ]
}

/// Returns a step that enqueues a batch of jobs with default options.
fn enqueue(ids: std::ops::RangeInclusive<Id>) -> Step {
    let spec = |id| Spec {
        id,
        priority: 0,
        start: Start::Now,
        max_attempts: 3,
        backoff_ms: 0,
        retention_ms: None,
        expires_ms: None,
        bad: false,
    };
    Step::Enqueue(Batch { jobs: ids.map(spec).collect() })
}

/// Returns a fixed test case that random generation rarely produces. The in-memory window fills up in the
/// middle of a chunk, so the chunk's remaining jobs are evicted immediately. One of them is deleted, enqueued
/// again and deleted again before anything is committed. The case is repeated for the last job of a chunk and
/// for a job that first had a record of its own.
pub(crate) fn evicted_before_commit() -> Vec<Step> {
    vec![
        enqueue(40..=40),
        enqueue(51..=56),
        Step::Uncommitted(vec![enqueue(61..=63), Step::Delete(62), enqueue(61..=63), Step::Delete(62)]),
        Step::Uncommitted(vec![enqueue(66..=68), Step::Delete(68), enqueue(66..=68)]),
        Step::Uncommitted(vec![Step::Delete(40), enqueue(64..=64), enqueue(40..=42), Step::Delete(40)]),
        Step::Fetch { worker: 0, slots: 20 },
    ]
}

/// Returns a regression case that random generation rarely produces: a job is released after earlier jobs
/// have been evicted from memory.
pub(crate) fn released_after_eviction() -> Vec<Step> {
    let give_back = |id| Step::Report(vec![(id, TokenChoice::Latest, End::Released)]);
    let fetch = |worker, slots| Step::Fetch { worker, slots };
    let mut steps = vec![enqueue(1..=8), fetch(0, 8), enqueue(9..=16), fetch(0, 8)];
    steps.extend((1..=13).map(give_back));
    steps.extend([fetch(1, 3), give_back(15), fetch(1, 10)]);
    steps
}
