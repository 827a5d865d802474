//! Runs the real queue and the model side by side and compares their observable state.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Once};

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use proptest_state_machine::{ReferenceStateMachine, StateMachineTest};
use windlass_core::job::JobState;
use windlass_core::queue::{Archive, LeaseRecord, QueueRecord, read};
use windlass_core::store::Store;
use windlass_core::store::keys::{self, JobPosition, region};

use crate::harness::{self, Harness, NO};
use crate::naive::{Answer, Id, Naive, Status};
use crate::steps::{self, Step};

/// The number of steps in a case.
const STEPS: std::ops::Range<usize> = 1..80;

/// A difference between the real queue and the model.
#[derive(Debug)]
pub(crate) struct Difference {
    /// The number of cases that ran until the difference was found.
    pub(crate) cases: u32,
    /// A description of the difference.
    pub(crate) what: String,
    /// The steps that reproduce the difference, one per line.
    pub(crate) steps: String,
}

/// Runs `cases` random cases from `seed`. A failing case is shrunk in at most `shrinks_max` attempts.
pub(crate) fn check(seed: u64, cases: u32, shrinks_max: u32) -> Option<Difference> {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let strategy = Model::sequential_strategy(STEPS);
    for script in [steps::released_after_eviction(), steps::evicted_before_commit()] {
        if let Err((what, _, steps)) = attempt((Naive::new(true, false), script, None)) {
            return Some(Difference { cases: 0, what, steps: format!("{steps:?}") });
        }
    }
    (1..=cases).find_map(|case| {
        let mut tree = strategy.new_tree(&mut runner).expect("every model has steps");
        let mut found = attempt(tree.current()).err()?;
        let mut more = shrinks_max > 0 && tree.simplify();
        for _ in 0..shrinks_max {
            if !more {
                break;
            }
            more = match attempt(tree.current()) {
                Ok(()) => tree.complicate(),
                Err(shorter) => {
                    found = shorter;
                    tree.simplify()
                }
            };
        }
        let (what, tiny, steps) = found;
        let list: Vec<String> = steps.iter().map(|step| format!("  {step:?}")).collect();
        let steps = format!("tiny windows: {tiny}, steps:\n{}", list.join("\n"));
        Some(Difference { cases: case, what, steps })
    })
}

/// Runs one case. The error contains the difference, whether the windows were small, and the steps.
fn attempt((model, steps, seen): Case) -> Result<(), (String, bool, Vec<Step>)> {
    let case = (model.tiny, steps.clone());
    let ran = quietly(|| {
        let run = || Comparison::test_sequential(Config::default(), model, steps, seen);
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(run))
    });
    ran.map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        (text.unwrap_or_default(), case.0, case.1)
    })
}

type Case = (Naive, Vec<Step>, Option<Arc<AtomicUsize>>);

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Runs `body` without printing panic messages. Each difference is a panic, and shrinking causes thousands of
/// them, of which only the last is of interest.
pub(crate) fn quietly<T>(body: impl FnOnce() -> T) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let loud = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !QUIET.get() {
                loud(panic);
            }
        }));
    });
    // No drop guard is needed to reset the flag, because `body` catches its own panics.
    QUIET.set(true);
    let value = body();
    QUIET.set(false);
    value
}

/// Adapts the naive queue to proptest's reference state machine.
struct Model;

impl ReferenceStateMachine for Model {
    type State = Naive;
    type Transition = Step;

    fn init_state() -> BoxedStrategy<Naive> {
        any::<(bool, bool)>().prop_map(|(tiny, remembers)| Naive::new(tiny, remembers)).boxed()
    }

    fn transitions(model: &Naive) -> BoxedStrategy<Step> {
        steps::step(model)
    }

    fn apply(mut model: Naive, step: &Step) -> Naive {
        model.step(step);
        model
    }

    fn preconditions(model: &Naive, step: &Step) -> bool {
        steps::is_predictable(model, step)
    }
}

/// The state machine test that compares the real queue with the model.
struct Comparison;

impl StateMachineTest for Comparison {
    type SystemUnderTest = (Harness, BTreeSet<(u64, Id)>);
    type Reference = Model;

    fn init_test(model: &Naive) -> Self::SystemUnderTest {
        (Harness::new(model), BTreeSet::new())
    }

    fn apply(
        (mut harness, watchers): Self::SystemUnderTest,
        model: &Naive,
        step: Step,
    ) -> Self::SystemUnderTest {
        harness.step(&step, model);
        if let Step::Unwatch(_) = step {
            watchers.difference(&model.watchers).for_each(|gone| harness.unwatch(*gone));
        }
        let (seen, expected) = (sorted(&harness.answers), sorted(&model.answers));
        assert_eq!(seen, expected, "answers (left: the queue's, right: the model's)");
        (harness, model.watchers.clone())
    }

    fn check_invariants((harness, _): &Self::SystemUnderTest, model: &Naive) {
        jobs_agree(harness, model);
        counters_agree(harness, model);
        records_agree(harness, model);
        archive_agrees(harness, model);
        let idle = model.paused || model.available().is_empty() || harness.waiting.is_empty();
        assert!(
            idle || !harness.woken.is_empty(),
            "jobs are ready and workers are waiting, but no worker was woken"
        );
    }
}

fn sorted(answers: &[Answer]) -> Vec<Answer> {
    let mut sorted = answers.to_vec();
    sorted.sort();
    sorted
}

/// Checks that every job has the same state as in the model, and that the queue has no other jobs.
fn jobs_agree(harness: &Harness, model: &Naive) {
    for id in 0..=Id::MAX {
        let view = harness::look(harness, id);
        let (Some(view), Some(job)) = (&view, model.jobs.get(&id)) else {
            assert_eq!(view.map(|view| view.state), model.state(id), "state of job {id}");
            continue;
        };
        assert_eq!(Some(view.state), model.state(id), "state of job {id}");
        let runs = u32::from(view.state == JobState::Running);
        let seen = (view.attempt, view.max_attempts, view.crashes, view.run_at.0, view.enqueued_at.0);
        let expected = (job.attempts + runs, job.max_attempts, job.crashes, job.run_at, job.enqueued_at);
        assert_eq!(seen, expected, "attempts, attempts allowed, crashes, run_at, enqueued_at of job {id}");
        let seen = (view.ended_at.map(|at| at.0), view.expires_at.map(|at| at.0), view.priority);
        assert_eq!(
            seen,
            (job.ended_at, job.expires_at, job.spec.priority),
            "end, expiry, priority of job {id}"
        );
        let cancel = matches!(&job.status, Status::Running(lease) if lease.cancel);
        assert_eq!(view.cancel_requested, cancel, "cancel flag of job {id}");
    }
}

fn counters_agree(harness: &Harness, model: &Naive) {
    let mut counts: BTreeMap<JobState, u64> = BTreeMap::new();
    for id in model.jobs.keys() {
        *counts.entry(model.state(*id).expect("a job has a state")).or_default() += 1;
    }
    let view = harness.queue.snapshot(harness.now);
    for state in JobState::ALL {
        let seen = view.counts.get(&state).copied().unwrap_or(0);
        assert_eq!(seen, counts.get(&state).copied().unwrap_or(0), "number of {state} jobs");
    }
    let ready = model.jobs.keys().filter(|id| model.state(**id) == Some(JobState::Ready));
    let bytes = ready.map(|id| harness::payload(*id).data.len() as u64).sum::<u64>();
    assert_eq!(harness.queue.length().bytes, bytes, "bytes of ready jobs");
    let length = harness.queue.length_view();
    assert_eq!((length.limits(), length.waiting()), (model.length_limits, model.waiting_length()), "length");
    let totals = [view.enqueued_total, view.succeeded_total, view.failed_total, view.dead_total];
    let expected = &model.totals;
    let expected = [expected.enqueued, expected.succeeded, expected.failed, expected.dead];
    assert_eq!(totals, expected, "totals: enqueued, succeeded, failed, dead");
    assert_eq!(view.paused, model.paused, "pause");
    let kept = harness.queue.retention();
    let is_counted =
        |job: &&crate::naive::Job| !matches!(job.status, Status::Kept(..)) && model.deleted_at(job).is_some();
    let jobs = model.jobs.values().filter(is_counted).count() as u64;
    assert_eq!((kept.retention, kept.jobs, kept.bytes > 0), (model.retention, jobs, jobs > 0), "retention");
}

/// Checks that each stored record belongs to a job of the model, is in the key range for the job's state, and
/// can be looked up by id. Also checks that the store has no extra index entries or lease records.
fn records_agree(harness: &Harness, model: &Naive) {
    let mut found = BTreeSet::new();
    let mut indexed = BTreeSet::new();
    for region in [region::READY, region::TIMER, region::DEAD, region::KEPT] {
        for stored in harness.region(region, usize::MAX - 1).0 {
            let id = harness::number(&stored.job.id);
            let place = stored.place;
            assert!(found.insert(id), "job {id} has two records, one at {place:?}");
            let looked_up = harness.stored(&stored.job.id).map(|known| known.place);
            assert_eq!(looked_up, Some(place), "position returned by the lookup of job {id}");
            if !(stored.in_chunk && stored.job.id.is_timed(stored.job.enqueued_at)) {
                indexed.insert(id);
            }
            let status = model.jobs.get(&id).map(|job| &job.status);
            let right = match (place, status) {
                (
                    JobPosition::Ready { .. } | JobPosition::Timer { .. },
                    Some(Status::Waiting | Status::Running(_)),
                )
                | (JobPosition::Dead { .. }, Some(Status::Dead(_))) => true,
                (JobPosition::Kept { until, .. }, Some(Status::Kept(_, at))) => until.0 == *at,
                (_, Some(Status::InHistory(state))) => place.as_history().is_some_and(|(of, _)| of == *state),
                _ => false,
            };
            assert!(right, "the record of job {id} is at {place:?}, the job is {status:?}");
        }
    }
    let kept = model
        .jobs
        .iter()
        .filter(|(_, job)| !matches!(job.status, Status::Remembered(_) | Status::Archived(..)));
    assert_eq!(found, kept.map(|(id, _)| *id).collect(), "jobs with records");
    let stands = |(id, value): (Id, bytes::Bytes)| {
        let place = JobPosition::from_value(&value).expect("an index entry holds a position");
        place.as_ended().is_none().then_some(id)
    };
    let entries: BTreeSet<Id> = keys_of(harness, region::INDEX).into_iter().filter_map(stands).collect();
    assert_eq!(entries, indexed, "index entries");
    let running = |(id, job): (&Id, &crate::naive::Job)| match &job.status {
        Status::Running(lease) => Some((*id, (lease.worker, lease.token, lease.cancel))),
        _ => None,
    };
    let marks = read::lease_records(&harness.store, NO).expect("the lease records are readable").all();
    let mark = |(id, mark): (windlass_core::id::JobId, LeaseRecord)| {
        (harness::number(&id), (mark.worker.0[0], mark.token, mark.cancel))
    };
    let marks: BTreeMap<_, _> = marks.into_iter().map(mark).collect();
    assert_eq!(marks, model.jobs.iter().filter_map(running).collect(), "lease records");
    let record =
        harness.store.get(&keys::queue_key(harness.queue.name())).expect("the memory store can be read");
    let record = QueueRecord::from_bytes(&record.expect("the queue record is stored"))
        .expect("the queue record is valid");
    assert_eq!(record.paused_at.is_some(), model.paused, "pause in the queue's record");
}

/// Checks that a listing of the archive has exactly the jobs that the model stores by default.
fn archive_agrees(harness: &Harness, model: &Naive) {
    for state in [JobState::Succeeded, JobState::Cancelled, JobState::Expired] {
        let (pages, mut before, mut listed) = (Archive::of(&harness.queue).pages_of(state), None, Vec::new());
        loop {
            let page = read::newest_archived(&harness.store, NO, &pages, before, 7)
                .expect("the archive is readable");
            listed.extend(page.stored.iter().map(|stored| harness::number(&stored.job.id)));
            let Some(last) = page.stored.last().filter(|_| !page.exhausted) else { break };
            before = last.place.as_archived();
        }
        listed.sort_unstable();
        let archived =
            model.jobs.iter().filter(|(_, job)| matches!(job.status, Status::Archived(of, _) if of == state));
        assert_eq!(listed, archived.map(|(id, _)| *id).collect::<Vec<_>>(), "{state} jobs in the archive");
    }
}

fn keys_of(harness: &Harness, region: u8) -> BTreeMap<Id, bytes::Bytes> {
    let (low, high) = keys::queue_range(region, NO);
    let mut found = BTreeMap::new();
    let each = &mut |key: &[u8], value: bytes::Bytes| {
        found.insert(harness::number(&keys::id_of(key).expect("a key with an id")), value);
        true
    };
    harness.store.scan(&low, &high, each).expect("the memory store can be read");
    found
}
