//! Tests the schedule actor with a manual clock and a memory store that can crash, refuse commits and lose
//! replies.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, pending, ready};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{ApiError, Enqueued, ErrorCode, ScheduleView, SkipReason, ops};
use windlass_core::schedule::{
    CatchUp, FiringLog, HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER, Overlap, Run, ScheduleOptions,
    ScheduleSpec, When,
};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store, Write};
use windlass_core::time::Timestamp;

use super::persistence::Persistence;
use super::{ScheduleHandle, start_with};
use crate::clock::{Clock, ManualClock};
use crate::rng::Rng;

/// 2026-03-28T00:00:00Z.
pub(super) const START: Timestamp = Timestamp(1_774_656_000_000);
pub(super) const MINUTE: u64 = 60_000;
pub(super) const HOUR: u64 = 60 * MINUTE;

/// The fault that is injected into the next commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// The commit is refused before anything is written.
    Refused,
    /// The process dies before the commit, so nothing is written and there is no reply.
    CrashBefore,
    /// The process dies after the commit, so everything is written but there is no reply.
    CrashAfter,
}

/// A store that records the jobs that became durable.
#[derive(Clone)]
pub(super) struct RecordingStore {
    store: Arc<MemoryStore>,
    ledger: Rc<RefCell<Vec<JobSpec>>>,
    fault: Rc<Cell<Fault>>,
    commits: Rc<Cell<usize>>,
}

impl RecordingStore {
    pub(super) fn new() -> RecordingStore {
        RecordingStore {
            store: Arc::new(MemoryStore::new()),
            ledger: Rc::default(),
            fault: Rc::new(Cell::new(Fault::None)),
            commits: Rc::default(),
        }
    }

    /// Commits `writes`, subject to the injected fault.
    fn commit_with_fault<T: 'static>(
        &self,
        writes: Vec<Write>,
        act: impl FnOnce() -> T,
    ) -> LocalBoxFuture<'static, Result<T, ApiError>> {
        self.commits.set(self.commits.get() + 1);
        let fault = self.fault.get();
        match fault {
            Fault::Refused => return Box::pin(ready(Err(ApiError::new(ErrorCode::StoreFull, "full")))),
            Fault::CrashBefore => return Box::pin(pending()),
            Fault::None | Fault::CrashAfter => {}
        }
        self.store
            .commit(vec![Batch { writes, ..Batch::default() }])
            .remove(0)
            .expect("the memory store accepts the batch");
        let answer = act();
        if fault == Fault::CrashAfter { Box::pin(pending()) } else { Box::pin(ready(Ok(answer))) }
    }

    /// Starts a schedule actor on this store. The previous actor must have stopped.
    pub(super) fn start(&self, clock: Clock) -> ScheduleHandle {
        start_with(&*self.store, self.clone(), clock, Rng::system()).expect("records are valid")
    }

    /// Returns the scheduled times of all jobs enqueued so far, in minutes since `START` and in commit order.
    pub(super) fn minutes(&self) -> Vec<u64> {
        let header = |job: &JobSpec| {
            let headers = &job.options.as_ref().expect("a firing has headers").meta.headers;
            headers
                .iter()
                .find(|(name, _)| name == HEADER_NOMINAL)
                .map(|(_, value)| value.clone())
                .expect("nominal")
        };
        let minute = |job: &JobSpec| (header(job).parse::<u64>().expect("a number") - START.0) / MINUTE;
        self.ledger.borrow().iter().map(minute).collect()
    }
}

impl Persistence for RecordingStore {
    fn enqueue(
        &self,
        _queue: QueueName,
        job: JobSpec,
        alongside: Vec<Write>,
        _: bool,
    ) -> LocalBoxFuture<'static, Result<Vec<Enqueued>, ApiError>> {
        let id = job.id.expect("the job of a firing has an id");
        let ledger = self.ledger.clone();
        self.commit_with_fault(alongside, move || {
            let duplicate = ledger.borrow().iter().any(|known| known.id == Some(id));
            if !duplicate {
                ledger.borrow_mut().push(job);
            }
            vec![Enqueued { id, duplicate }]
        })
    }

    fn commit(&self, writes: Vec<Write>, _settles: bool) -> LocalBoxFuture<'static, Result<(), ApiError>> {
        self.commit_with_fault(writes, || ())
    }

    fn start_workflow(
        &self,
        _: windlass_core::workflow::WorkflowStart,
    ) -> LocalBoxFuture<'static, Result<Vec<Enqueued>, ApiError>> {
        panic!("these tests have no workflows")
    }

    /// No worker runs the jobs of these tests.
    fn has_ended(
        &self,
        _: Run,
        act: Option<crate::queue::Act>,
    ) -> LocalBoxFuture<'static, Result<bool, ApiError>> {
        Box::pin(ready(Ok(act.is_some())))
    }

    fn read_firings(&self, name: &str) -> LocalBoxFuture<'static, Result<Vec<Bytes>, ApiError>> {
        let ((from, to), mut lines) = (FiringLog::key_range(name), Vec::new());
        let mut collect = |_: &[u8], line| {
            lines.push(line);
            true
        };
        self.store.scan(&from, &to, &mut collect).expect("the memory store can be read");
        Box::pin(ready(Ok(lines)))
    }

    fn check_destination(&self, _: &JobSpec) -> Result<(), ApiError> {
        Ok(())
    }
}

pub(super) fn spec(when: When, catch_up: CatchUp) -> ScheduleSpec {
    ScheduleSpec {
        name: "nightly".to_owned(),
        when,
        zone: "Europe/Berlin".to_owned(),
        catch_up,
        queue: QueueName::default(),
        job: JobSpec::new("report", Payload::json("{}")),
        options: ScheduleOptions::default(),
    }
}

pub(super) fn every_minute(catch_up: CatchUp) -> ScheduleSpec {
    spec(When::EveryMs(MINUTE), catch_up)
}

pub(super) async fn put(handle: &ScheduleHandle, spec: ScheduleSpec) -> ScheduleView {
    handle.put(spec).await.expect("the schedule is stored")
}

async fn get(handle: &ScheduleHandle) -> ScheduleView {
    handle.get("nightly").await.expect("the schedule exists")
}

/// Sends enough requests for the actor to fire all due schedules and finish their commits. The actor checks
/// the clock before each request.
pub(super) async fn settle(handle: &ScheduleHandle) {
    for _ in 0..70 {
        let _ = handle.list().await;
    }
}

/// Runs `test` on its own actix system. Dropping the system acts like `kill -9`.
pub(super) fn on_arbiter(test: impl AsyncFnOnce()) {
    actix::System::new().block_on(test());
}

#[test]
fn schedule_fires_once_for_each_scheduled_time() {
    on_arbiter(async || {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        let handle = store.start(clock.clock());
        let view = put(&handle, every_minute(CatchUp::Latest)).await;
        assert_eq!(view.next[0], START.plus_ms(MINUTE));
        for _ in 0..20 {
            clock.advance_ms(MINUTE / 4);
            settle(&handle).await;
        }
        assert_eq!(store.minutes(), [1, 2, 3, 4, 5]);
        let view = get(&handle).await;
        assert_eq!((view.fired_total, view.skipped_total), (5, 0));
        assert_eq!(view.last_fired, Some(START.plus_ms(5 * MINUTE)));
        assert_eq!(view.last_job, store.ledger.borrow()[4].id);
        assert_eq!(view.next[0], START.plus_ms(6 * MINUTE));
    });
}

#[test]
fn schedule_fires_on_its_timer_without_any_client_request() {
    on_arbiter(async || {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        let handle = store.start(clock.clock());
        put(&handle, every_minute(CatchUp::Latest)).await;
        clock.advance_ms(MINUTE);
        for _ in 0..1_000 {
            tokio::task::yield_now().await;
        }
        assert_eq!(store.minutes(), [1]);
    });
}

/// Successive servers use the same store, and each is killed at a different point. Every nominal time must
/// fire exactly once.
#[test]
fn schedule_fires_exactly_once_per_scheduled_time_across_crashes() {
    let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
    on_arbiter(async || drop(put(&store.start(clock.clock()), every_minute(CatchUp::Latest)).await));
    for round in 0..30 {
        let fault = [Fault::CrashBefore, Fault::CrashAfter, Fault::None][round % 3];
        on_arbiter(async || {
            store.fault.set(fault);
            let handle = store.start(clock.clock());
            clock.advance_ms(MINUTE);
            settle(&handle).await;
        });
        store.fault.set(Fault::None);
        on_arbiter(async || {
            let handle = store.start(clock.clock());
            settle(&handle).await;
            assert_eq!(get(&handle).await.fired_total, round as u64 + 1, "{fault:?}");
        });
    }
    assert_eq!(store.minutes(), (1..=30).collect::<Vec<u64>>());
}

#[test]
fn firings_missed_during_downtime_follow_the_catch_up_policy() {
    for (policy, fired, skipped) in
        [(CatchUp::Latest, vec![1, 600, 601], 598), (CatchUp::Skip, vec![1, 601], 599)]
    {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        on_arbiter(async || {
            let handle = store.start(clock.clock());
            put(&handle, every_minute(policy)).await;
            clock.advance_ms(MINUTE);
            settle(&handle).await;
        });
        // The server is down for 9 hours, 59 minutes and 30 seconds.
        clock.advance_ms(10 * HOUR - MINUTE / 2);
        on_arbiter(async || {
            let handle = store.start(clock.clock());
            settle(&handle).await;
            clock.advance_ms(MINUTE);
            settle(&handle).await;
            let view = get(&handle).await;
            assert_eq!(store.minutes(), fired, "{policy:?}");
            assert_eq!((view.fired_total, view.skipped_total), (fired.len() as u64, skipped), "{policy:?}");
        });
    }
}

/// The clock of a running server jumps forward by hours, as it does when a suspended virtual machine resumes.
#[test]
fn firings_missed_in_a_forward_clock_jump_follow_the_catch_up_policy() {
    for (policy, fired) in [(CatchUp::Latest, vec![599, 600]), (CatchUp::Skip, vec![600])] {
        on_arbiter(async || {
            let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
            let handle = store.start(clock.clock());
            put(&handle, every_minute(policy)).await;
            clock.advance_ms(10 * HOUR + 1);
            settle(&handle).await;
            // The firing at minute 600 is on time, because that minute has only just passed. The one at
            // minute 599 is the latest that was missed.
            assert_eq!(store.minutes(), fired, "{policy:?}");
        });
    }
}

/// The clock is set back while the server is down.
#[test]
fn schedule_does_not_fire_twice_if_the_clock_is_set_back() {
    let store = RecordingStore::new();
    let late = ManualClock::new(START.plus_ms(HOUR));
    on_arbiter(async || {
        let handle = store.start(late.clock());
        put(&handle, every_minute(CatchUp::Latest)).await;
        late.advance_ms(3 * MINUTE);
        settle(&handle).await;
    });
    let fired = store.minutes();
    assert!(!fired.is_empty());
    let early = ManualClock::new(START.plus_ms(HOUR));
    on_arbiter(async || {
        let handle = store.start(early.clock());
        early.advance_ms(3 * MINUTE);
        settle(&handle).await;
        assert_eq!(store.minutes(), fired);
        early.advance_ms(MINUTE);
        settle(&handle).await;
        assert_eq!(store.minutes().len(), fired.len() + 1);
    });
}

#[test]
fn paused_schedule_stays_paused_after_a_restart_and_skips_missed_firings() {
    let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
    on_arbiter(async || {
        let handle = store.start(clock.clock());
        put(&handle, every_minute(CatchUp::Latest)).await;
        let paused = handle.pause("nightly").await.unwrap();
        assert!(paused.paused && paused.next.is_empty());
    });
    on_arbiter(async || {
        let handle = store.start(clock.clock());
        clock.advance_ms(HOUR + MINUTE / 2);
        settle(&handle).await;
        assert!(get(&handle).await.paused);
        assert_eq!(store.minutes(), Vec::<u64>::new());
        let resumed = handle.resume("nightly").await.unwrap();
        assert_eq!(resumed.next[0], START.plus_ms(61 * MINUTE));
        clock.advance_ms(MINUTE);
        settle(&handle).await;
        assert_eq!(store.minutes(), [61]);
    });
}

#[test]
fn schedule_firing_is_retried_if_the_store_refuses_it() {
    on_arbiter(async || {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        let handle = store.start(clock.clock());
        put(&handle, every_minute(CatchUp::Skip)).await;
        store.fault.set(Fault::Refused);
        clock.advance_ms(MINUTE);
        settle(&handle).await;
        let tried = store.commits.get();
        assert!(tried >= 2, "the put and at least one firing were attempted");
        settle(&handle).await;
        assert_eq!(store.commits.get(), tried, "the retry is delayed");
        assert_eq!(get(&handle).await.fired_total, 0, "a firing is not counted until it is durable");
        store.fault.set(Fault::None);
        clock.advance_leases_ms(10_000);
        settle(&handle).await;
        assert_eq!(store.minutes(), [1]);
    });
}

#[test]
fn manual_trigger_is_marked_as_manual_and_does_not_change_the_next_firing_time() {
    on_arbiter(async || {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        let handle = store.start(clock.clock());
        put(&handle, every_minute(CatchUp::Latest)).await;
        let mut ids = Vec::new();
        for _ in 0..2 {
            ids.push(handle.trigger("nightly", None).await.unwrap().id);
        }
        assert_ne!(ids[0], ids[1]);
        clock.advance_ms(MINUTE);
        settle(&handle).await;
        assert_eq!(store.minutes(), [0, 0, 1]);
        let header = |job: &JobSpec, name: &str| {
            let headers = &job.options.as_ref().unwrap().meta.headers;
            headers.iter().find(|(key, _)| key == name).unwrap().1.clone()
        };
        let ledger = store.ledger.borrow().clone();
        let triggers: Vec<String> = ledger.iter().map(|job| header(job, HEADER_TRIGGER)).collect();
        assert_eq!(triggers, ["manual", "manual", "plan"]);
        assert!(ledger.iter().all(|job| header(job, HEADER_SCHEDULE) == "nightly"));
        assert_eq!(get(&handle).await.fired_total, 1);
    });
}

#[test]
fn schedule_changes_are_durable_and_invalid_requests_are_rejected() {
    let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
    on_arbiter(async || {
        let handle = store.start(clock.clock());
        for error in [
            handle.pause("nightly").await.unwrap_err(),
            handle.resume("nightly").await.unwrap_err(),
            handle.trigger("nightly", None).await.unwrap_err(),
            handle.delete("nightly").await.unwrap_err(),
            handle.get("nightly").await.unwrap_err(),
        ] {
            assert_eq!(error.code, ErrorCode::NotFound);
        }
        let bad = spec(When::Cron("61 * * * *".to_owned()), CatchUp::Latest);
        let error = handle.put(bad).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Invalid);
        assert!(error.message.starts_with("minute field"), "{}", error.message);

        store.fault.set(Fault::Refused);
        let error = handle.put(every_minute(CatchUp::Latest)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::StoreFull);
        assert_eq!(handle.get("nightly").await.unwrap_err().code, ErrorCode::NotFound);

        store.fault.set(Fault::None);
        put(&handle, spec(When::Cron("30 2 * * *".to_owned()), CatchUp::Latest)).await;
        let commits = store.commits.get();
        let again = put(&handle, spec(When::Cron("30 2 * * *".to_owned()), CatchUp::Latest)).await;
        assert_eq!(store.commits.get(), commits, "an identical schedule needs no commit");
        assert_eq!(again.next[0].to_rfc3339(), "2026-03-28T01:30:00.000Z");
        assert_eq!(
            again.next[1].to_rfc3339(),
            "2026-03-29T01:00:00.000Z",
            "fires right after the daylight saving gap"
        );
    });
    on_arbiter(async || {
        let handle = store.start(clock.clock());
        assert_eq!(get(&handle).await.spec.when, When::Cron("30 2 * * *".to_owned()));
        let answer = handle.delete("nightly").await;
        assert_eq!(answer, Ok(ops::Done { count: 1 }));
    });
    on_arbiter(async || {
        let handle = store.start(clock.clock());
        assert_eq!(handle.list().await, Ok(Vec::new()));
    });
}

/// Changes to one schedule are applied in order, one at a time. If too many are waiting, further ones get
/// `Busy`.
#[test]
fn changes_to_one_schedule_are_applied_one_at_a_time() {
    on_arbiter(async || {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        let handle = store.start(clock.clock());
        put(&handle, every_minute(CatchUp::Latest)).await;
        let calls = (0..10).map(|n| {
            let handle = &handle;
            async move {
                let view =
                    if n % 2 == 0 { handle.pause("nightly").await } else { handle.resume("nightly").await };
                view.unwrap().paused
            }
        });
        let paused = futures_util::future::join_all(calls).await;
        assert_eq!(paused, (0..10).map(|n| n % 2 == 0).collect::<Vec<bool>>());

        store.fault.set(Fault::CrashBefore);
        let hung = handle.clone();
        actix::spawn(async move { hung.trigger("nightly", None).await });
        settle(&handle).await;
        let calls = (0..super::WAITING_PER_SCHEDULE_MAX).map(|_| {
            let handle = handle.clone();
            actix::spawn(async move { handle.pause("nightly").await })
        });
        let waiting: Vec<_> = calls.collect();
        settle(&handle).await;
        let error = handle.pause("nightly").await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Busy);
        drop(waiting);
    });
}

#[test]
fn stopped_schedule_actor_stops_firing_and_refuses_requests() {
    on_arbiter(async || {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        let handle = store.start(clock.clock());
        put(&handle, every_minute(CatchUp::Latest)).await;
        handle.stop().await;
        handle.stop().await;
        clock.advance_ms(HOUR);
        let error = handle.get("nightly").await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Unavailable);
        assert_eq!(store.minutes(), Vec::<u64>::new());
    });
}

#[test]
fn overlap_and_the_list_of_firings_survive_restarts_and_are_deleted_with_the_schedule() {
    let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
    let mut spec = every_minute(CatchUp::Latest);
    spec.options.overlap = Overlap::Skip;
    for _ in 0..3 {
        on_arbiter(async || {
            let handle = store.start(clock.clock());
            put(&handle, spec.clone()).await;
            clock.advance_ms(MINUTE);
            settle(&handle).await;
        });
    }
    assert_eq!(store.minutes(), [1]);
    on_arbiter(async || {
        let handle = store.start(clock.clock());
        let list = handle.firings("nightly").await.unwrap();
        let lines: Vec<_> = list.firings.iter().map(|line| (line.reason, line.count)).collect();
        assert_eq!(lines, [(Some(SkipReason::Overlap), 2), (None, 1)]);
        handle.delete("nightly").await.unwrap();
    });
    let mut left = Vec::new();
    let mut collect = |key: &[u8], _| {
        left.push(key.to_vec());
        true
    };
    store.store.scan(b"n", b"z", &mut collect).unwrap();
    assert_eq!(left, Vec::<Vec<u8>>::new());
}

#[test]
fn schedule_that_a_job_has_blocked_for_an_hour_has_a_warning() {
    for overlap in [Overlap::Skip, Overlap::Queue] {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        let mut spec = every_minute(CatchUp::Latest);
        spec.options.overlap = overlap;
        on_arbiter(async || {
            let handle = store.start(clock.clock());
            put(&handle, spec.clone()).await;
            let mut warnings = Vec::new();
            for _ in 0..2 {
                for _ in 0..40 {
                    clock.advance_ms(MINUTE);
                    settle(&handle).await;
                }
                warnings.push(handle.oddities(&windlass_core::access::Grant::ALL, 5).await.0.concat());
            }
            assert_eq!(warnings[0], "");
            assert!(warnings[1].contains("because of job "), "{overlap:?}: {warnings:?}");
        });
    }
}

#[test]
fn schedule_can_be_stored_again_after_its_last_time() {
    let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
    let once = spec(When::Cron("0 0 0 1 1 * 2040".to_owned()), CatchUp::Latest);
    on_arbiter(async || {
        let handle = store.start(clock.clock());
        put(&handle, once.clone()).await;
        clock.advance_ms(30 * 365 * 24 * 60 * MINUTE);
        settle(&handle).await;
        assert_eq!(put(&handle, once.clone()).await.fired_total, 1);
    });
}

#[test]
fn damaged_schedule_record_prevents_startup() {
    let store = RecordingStore::new();
    let key = windlass_core::store::keys::schedule_key("nightly");
    let put = Write::Put { key, value: vec![1, 2, 3].into() };
    store.store.commit(vec![Batch { writes: vec![put], ..Batch::default() }]).remove(0).unwrap();
    on_arbiter(async || {
        let refused =
            start_with(&*store.store, store.clone(), Clock::system(), Rng::system()).err().expect("refused");
        assert!(refused.to_string().contains("\"nightly\""), "{refused}");
    });
}

/// Replacing a schedule takes effect immediately. It keeps its creation time, from which the ids of its
/// firings are derived.
#[test]
fn replaced_schedule_fires_at_its_new_times() {
    on_arbiter(async || {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        let handle = store.start(clock.clock());
        put(&handle, every_minute(CatchUp::Latest)).await;
        clock.advance_ms(MINUTE);
        settle(&handle).await;
        let replaced = put(&handle, spec(When::Cron("@every 10m".to_owned()), CatchUp::Latest)).await;
        assert_eq!(replaced.next[0], START.plus_ms(10 * MINUTE));
        clock.advance_ms(8 * MINUTE);
        settle(&handle).await;
        clock.advance_ms(MINUTE);
        settle(&handle).await;
        assert_eq!(store.minutes(), [1, 10]);
        let ids: Vec<JobId> = store.ledger.borrow().iter().filter_map(|job| job.id).collect();
        let id = |minute: u64| {
            windlass_core::schedule::firing_id("nightly", START, START.plus_ms(minute * MINUTE))
        };
        assert_eq!(ids, [id(1), id(10)]);
    });
}
