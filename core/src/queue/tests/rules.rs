//! Tests each rule of a queue by applying commands and checking the effects, without a store or a clock.

use crate::id::{JobId, QueueName, RequestId, WorkerId};
use crate::job::{AttemptOutcome, Job, JobSpec, JobState, Payload, RunAt};
use crate::queue::*;
use crate::requests::{EVENTS_EXCHANGE, QueueEvents, QueueLimits, SettingsChange, StartRate};
use crate::retry::Backoff;
use crate::store::keys::JobPosition;
use crate::store::memory::MemoryStore;
use crate::store::{Batch, Store, Write};
use crate::time::{Mono, Now, Timestamp};
use crate::transfer;
use crate::wire::{ReportResult, Token, Verdict};

pub(crate) const ANN: WorkerId = WorkerId([1; 16]);
pub(crate) const BOB: WorkerId = WorkerId([2; 16]);

/// A window so small that a few dozen jobs do not fit into memory.
const TINY: Window = Window { jobs: 8, bytes: 1 << 20, load: 4 };

/// A queue in which every batch is durable immediately.
pub(crate) struct Rules {
    pub(crate) queue: Queue,
    pub(crate) now: Now,
}

impl Rules {
    pub(crate) fn new() -> Rules {
        let now = Now { wall: Timestamp(1_000), mono: Mono(0) };
        let chunk = ChunkShape { jobs_min: 2, jobs_max: 4, wait_ms: 20, crowd_min: 3 };
        let config = QueueConfig {
            epoch: 3,
            seed: 1,
            lease_ms: 1_000,
            resume_grace_ms: 200,
            window: TINY,
            chunk,
            dispatch: DispatchMode::Fast,
            // Disable duplicate detection for ended jobs, which `duplicates_test` covers.
            memory: Memory { chosen_ms: 0, made_ms: 0, ..Memory::default() },
        };
        let (queue, effects) = Queue::create(QueueName::default(), 1, config, now);
        let mut rules = Rules { queue, now };
        rules.durable(&effects);
        rules
    }

    fn durable(&mut self, effects: &Effects) -> Vec<QueueOutput> {
        let Some(ticket) = effects.ticket else { return Vec::new() };
        let after = self.queue.apply(self.now, Command::Durable(ticket)).unwrap();
        after.outs.into_iter().map(|(_, out)| out).collect()
    }

    /// Applies a command, and returns its outputs together with the outputs that follow its commit.
    pub(crate) fn apply(&mut self, command: Command) -> Vec<QueueOutput> {
        let effects = self.queue.apply(self.now, command).unwrap();
        let mut outs: Vec<_> = effects.outs.iter().map(|(_, out)| out.clone()).collect();
        outs.extend(self.durable(&effects));
        invariants::check(&self.queue).unwrap();
        outs
    }

    pub(crate) fn enqueue(&mut self, n: u8, set: impl FnOnce(&mut JobSpec)) -> bool {
        let mut spec = JobSpec::new("work", Payload::json("1"));
        spec.id = Some(JobId([n; 16]));
        set(&mut spec);
        let new = NewJobs { jobs: vec![spec], known: vec![], alongside: vec![], receipts: vec![] };
        let outs = self.apply(Command::Enqueue { reply: RequestId(0), new });
        outs.iter()
            .any(|out| matches!(out, QueueOutput::Reply(_, Reply::Enqueued(jobs)) if jobs[0].duplicate))
    }

    pub(crate) fn fetch(&mut self, worker: WorkerId, slots: u32) -> Vec<(u8, Token, u32)> {
        self.apply(Command::Fetch { worker, slots })
            .into_iter()
            .find_map(|out| match out {
                QueueOutput::Deliver { jobs, .. } => {
                    Some(jobs.iter().map(|(j, t, a)| (j.id.0[0], *t, *a)).collect())
                }
                _ => None,
            })
            .unwrap()
    }

    pub(crate) fn order(&mut self, slots: u32) -> Vec<u8> {
        self.fetch(ANN, slots).into_iter().map(|(n, ..)| n).collect()
    }

    pub(crate) fn report(&mut self, n: u8, token: Token, verdict: Verdict) -> ReportResult {
        let outcomes = vec![(JobId([n; 16]), token, verdict)];
        let outs = self.apply(Command::Report { reply: RequestId(0), outcomes });
        outs.into_iter()
            .find_map(|out| match out {
                QueueOutput::Reply(_, Reply::Reported(results)) => Some(results[0]),
                _ => None,
            })
            .unwrap()
    }

    pub(crate) fn pass(&mut self, ms: u64) -> Vec<QueueOutput> {
        self.now = Now { wall: self.now.wall.plus_ms(ms), mono: self.now.mono.plus_ms(ms) };
        self.apply(Command::Tick)
    }

    pub(crate) fn state(&self, n: u8) -> Option<JobState> {
        self.queue.view(&JobId([n; 16])).map(|view| view.state)
    }
}

pub(crate) fn retry() -> Verdict {
    Verdict::Retry { error: "no".to_owned(), retry_in_ms: None }
}

#[test]
fn jobs_are_delivered_by_priority_then_by_arrival() {
    let mut rules = Rules::new();
    for (n, priority) in [(1, 0), (2, 5), (3, 0), (4, 5), (5, -1)] {
        rules.enqueue(n, |spec| spec.priority = priority);
    }
    assert_eq!(rules.order(9), [2, 4, 1, 3, 5]);
}

/// Earlier jobs of the same priority were evicted while the job was running, and must still come first.
#[test]
fn released_job_does_not_overtake_earlier_jobs_that_were_evicted_to_disk() {
    let mut rules = Rules::new();
    let mut leased = Vec::new();
    for first in [1, 9] {
        (first..first + 8).for_each(|n| assert!(!rules.enqueue(n, |_| {})));
        leased.extend(rules.fetch(ANN, 8));
    }
    let give_back = |rules: &mut Rules, n: u8| {
        let (_, token, _) = leased[usize::from(n) - 1];
        assert_eq!(rules.report(n, token, Verdict::Released), ReportResult::Recorded);
    };
    // The window holds 8 jobs plus a load of 4, so the thirteenth job is evicted.
    (1..=13).for_each(|n| give_back(&mut rules, n));
    assert_eq!(rules.order(3), [1, 2, 3]);
    give_back(&mut rules, 15);
    assert_eq!(rules.order(10), [4, 5, 6, 7, 8, 9, 10, 11, 12]);
}

#[test]
fn delayed_job_is_ordered_by_its_due_time() {
    let mut rules = Rules::new();
    rules.enqueue(1, |spec| spec.run_at = RunAt::AfterMs(500));
    rules.pass(400);
    rules.enqueue(2, |_| {});
    assert_eq!(rules.queue.next_deadline().wall, Some(Timestamp(1_500)));
    rules.pass(200);
    rules.enqueue(3, |_| {});
    assert_eq!(rules.order(9), [2, 1, 3]);
}

/// Rounding adds at most 2 % of a job's delay and at most 20 ms. It is applied only if it lets the job share
/// a chunk.
#[test]
fn similar_due_times_in_one_request_are_rounded_up_so_the_jobs_share_one_record() {
    let due = |delays: &[u64], bytes: usize, expires: &[u64]| {
        let mut rules = Rules::new();
        let now = rules.now.wall;
        let job = |(n, delay): (usize, &u64)| {
            let mut spec = JobSpec::new("work", Payload::json(vec![b'1'; bytes]));
            (spec.id, spec.run_at) = (Some(JobId([n as u8; 16])), RunAt::AfterMs(*delay));
            spec.options_mut().expires_at = expires.contains(delay).then(|| now.plus_ms(60_000));
            spec
        };
        let jobs = delays.iter().enumerate().map(job).collect();
        let new = NewJobs { jobs, known: vec![], alongside: vec![], receipts: vec![] };
        rules.apply(Command::Enqueue { reply: RequestId(0), new });
        let view = |n: usize| rules.queue.view(&JobId([n as u8; 16])).unwrap().run_at.since_ms(now);
        (0..delays.len()).map(view).collect::<Vec<_>>()
    };
    let all = |delays: &[u64]| due(delays, 9, &[]);
    assert_eq!(all(&[1_010, 1_000, 1_020, 1_021]), [1_020, 1_020, 1_020, 1_021]);
    assert_eq!(all(&[60_000, 60_020, 60_021, 60_030]), [60_020, 60_020, 60_030, 60_030]);
    assert_eq!(all(&[100, 102, 101, 105]), [102, 102, 102, 105]);
    assert_eq!(all(&[40, 41, 42]), [40, 41, 42], "a fiftieth of the delay is less than 1 ms");
    assert_eq!(all(&[1_000, 1_010]), [1_000, 1_010], "two jobs are below the minimum");
    assert_eq!(
        all(&[1_000, 1_000, 1_010, 1_010]),
        [1_000, 1_000, 1_010, 1_010],
        "all jobs already share chunks"
    );
    assert_eq!(all(&[1_000, 1_000, 1_010]), [1_010, 1_010, 1_010]);
    assert_eq!(due(&[1_000, 1_005, 1_010], 9, &[1_005]), [1_000, 1_005, 1_010], "one job has an expiry");
    assert_eq!(
        due(&[1_000, 1_005, 1_010], 100_000, &[]),
        [1_000, 1_005, 1_010],
        "the jobs are too large to share a chunk"
    );
}

/// The retried job must not overtake delayed jobs that became due after it was first enqueued.
#[test]
fn retried_job_is_queued_by_its_retry_time_and_not_its_enqueue_time() {
    let mut rules = Rules::new();
    rules.enqueue(1, |_| {});
    rules.enqueue(2, |job| job.run_at = RunAt::AfterMs(10));
    rules.apply(Command::Cancel { reply: RequestId(0), id: JobId([1; 16]), known: None });
    rules.pass(20);
    rules.apply(Command::Retry { reply: RequestId(0), id: JobId([1; 16]), known: None });
    assert_eq!(rules.order(2), [2, 1]);
}

#[test]
fn repeated_job_id_is_a_duplicate_even_after_the_job_has_finished() {
    let mut rules = Rules::new();
    assert!(!rules.enqueue(1, |_| {}));
    assert!(rules.enqueue(1, |_| {}));
    let (_, token, _) = rules.fetch(ANN, 2)[0];
    assert!(rules.enqueue(1, |_| {}));
    rules.report(1, token, Verdict::Done(None));
    assert!(rules.enqueue(1, |_| {}), "the id of a finished job is still a duplicate");
    assert_eq!(rules.order(1), [0u8; 0]);
}

#[test]
fn failure_uses_an_attempt_but_snooze_and_release_do_not() {
    let mut rules = Rules::new();
    rules.enqueue(1, |spec| {
        spec.options_mut().max_attempts = Some(2);
        spec.options_mut().backoff = Some(Backoff::Fixed { delay_ms: 100, jitter_percent: 0 });
    });
    for (verdict, wait, attempt) in
        [(Verdict::Snooze { ms: 50 }, 50, 1), (Verdict::Released, 0, 1), (retry(), 100, 1), (retry(), 0, 2)]
    {
        let (_, token, number) = rules.fetch(ANN, 1)[0];
        assert_eq!(number, attempt);
        assert_eq!(rules.report(1, token, verdict), ReportResult::Recorded);
        rules.pass(wait);
    }
    assert_eq!(rules.state(1), None, "a dead job is not in memory");
    assert_eq!(rules.queue.snapshot(rules.now).counts[&JobState::Dead], 1);
}

#[test]
fn report_with_a_stale_lease_token_changes_nothing() {
    let mut rules = Rules::new();
    rules.enqueue(1, |_| {});
    let (_, stale, _) = rules.fetch(ANN, 1)[0];
    let lost = rules.pass(1_001);
    assert!(lost.iter().any(|out| matches!(out, QueueOutput::LeaseEnded { worker, .. } if *worker == ANN)));
    let (_, token, attempt) = rules.fetch(BOB, 1)[0];
    assert!(token > stale && attempt == 1);
    let refused = ReportResult::Refused(crate::requests::ErrorCode::StaleLease);
    assert_eq!(rules.report(1, stale, Verdict::Done(None)), refused);
    assert_eq!(rules.state(1), Some(JobState::Running));
    assert_eq!(rules.report(1, token, Verdict::Done(None)), ReportResult::Recorded);
    assert_eq!(rules.report(1, token, Verdict::Done(None)), refused);
}

/// A successful job must not be run again just because its result is too large to store.
#[test]
fn job_with_an_oversized_result_succeeds_and_stores_a_note_instead() {
    let mut rules = Rules::new();
    let large = Payload::json(vec![b'1'; crate::limits::RESULT_BYTES_MAX + 1]);
    for (n, result, note) in
        [(1, large, "1048577 bytes"), (2, Payload::note("it was no JSON"), "it was no JSON")]
    {
        rules.enqueue(n, |_| {});
        let (_, token, _) = rules.fetch(ANN, 1)[0];
        assert_eq!(rules.report(n, token, Verdict::Done(Some(result))), ReportResult::Recorded);
        let view = rules.queue.view(&JobId([n; 16])).unwrap();
        assert!(view.state == JobState::Succeeded && view.reason.contains(note), "{}", view.reason);
        assert_eq!(view.result.as_ref().and_then(Payload::as_note), Some(&*view.reason));
    }
}

#[test]
fn cancelling_a_running_job_notifies_its_worker_and_prevents_a_retry() {
    let mut rules = Rules::new();
    rules.enqueue(1, |_| {});
    let (_, token, _) = rules.fetch(ANN, 1)[0];
    let outs = rules.apply(Command::Cancel { reply: RequestId(0), id: JobId([1; 16]), known: None });
    assert!(outs.contains(&QueueOutput::CancelRun { worker: ANN, id: JobId([1; 16]), token }));
    rules.report(1, token, retry());
    assert_eq!(rules.state(1), Some(JobState::Cancelled));
    let view = rules.queue.view(&JobId([1; 16])).unwrap();
    assert_eq!(view.attempts[0].outcome, Some(AttemptOutcome::Cancelled));
}

/// If a worker resumes without a lease, the job is normally made ready again. A cancelled job must end
/// instead.
#[test]
fn cancelled_job_ends_if_its_worker_never_received_it() {
    let mut rules = Rules::new();
    rules.enqueue(1, |_| {});
    rules.fetch(ANN, 1);
    rules.apply(Command::Cancel { reply: RequestId(0), id: JobId([1; 16]), known: None });
    rules.apply(Command::Resume { worker: ANN, leases: vec![], reply: RequestId(1) });
    assert_eq!(rules.state(1), Some(JobState::Cancelled));
    assert!(rules.order(1).is_empty());
}

#[test]
fn cancel_returns_the_job_even_if_the_queue_retains_no_finished_jobs() {
    let mut rules = Rules::new();
    rules.apply(Command::change_settings(RequestId(0), SettingsChange::keeping_finished(0)));
    rules.enqueue(1, |_| {});
    let outs = rules.apply(Command::Cancel { reply: RequestId(7), id: JobId([1; 16]), known: None });
    let answered = |out: &QueueOutput| matches!(out, QueueOutput::Reply(RequestId(7), Reply::Job(job)) if job.state == JobState::Cancelled);
    assert!(outs.iter().any(answered), "{outs:?}");
}

#[test]
fn paused_queue_delivers_nothing_and_wakes_workers_when_it_is_resumed() {
    let mut rules = Rules::new();
    rules.apply(Command::change_settings(RequestId(0), SettingsChange::pausing(true)));
    rules.enqueue(1, |_| {});
    assert_eq!(rules.order(1), [0u8; 0]);
    let outs = rules.apply(Command::change_settings(RequestId(0), SettingsChange::pausing(false)));
    assert!(outs.contains(&QueueOutput::WakeUp { worker: ANN }));
}

/// Otherwise a crash could lose the record that a schedule has fired after its job has run, and the schedule
/// would fire again.
#[test]
fn job_enqueued_with_additional_writes_is_delivered_only_after_the_commit() {
    let mut rules = Rules::new();
    for (n, alongside) in [(1, vec![]), (2, vec![Write::Delete { key: bytes::Bytes::from_static(b"key") }])] {
        let is_alone = alongside.is_empty();
        let mut spec = JobSpec::new("work", Payload::json("1"));
        spec.id = Some(JobId([n; 16]));
        let new = NewJobs { jobs: vec![spec], alongside, ..NewJobs::default() };
        rules.queue.apply(rules.now, Command::Enqueue { reply: RequestId(0), new }).unwrap();
        let effects = rules.queue.apply(rules.now, Command::Fetch { worker: ANN, slots: 1 }).unwrap();
        let (release, _) =
            effects.outs.iter().find(|(_, out)| matches!(out, QueueOutput::Deliver { .. })).unwrap();
        assert_eq!(*release == Release::Now, is_alone, "{release:?}");
    }
}

#[test]
fn queue_at_its_limit_delivers_nothing_and_wakes_workers_once_a_job_may_start() {
    let mut rules = Rules::new();
    let limits = |at_once, rate| Command::change_settings(RequestId(0), QueueLimits { at_once, rate });
    rules.apply(limits(Some(2), None));
    (1..=6).for_each(|n| assert!(!rules.enqueue(n, |_| {})));
    let held = rules.fetch(ANN, 5);
    assert_eq!((held.len(), rules.order(5).len()), (2, 0));
    let outcomes = vec![(JobId([1; 16]), held[0].1, Verdict::Done(None))];
    let outs = rules.apply(Command::Report { reply: RequestId(0), outcomes });
    assert!(outs.contains(&QueueOutput::WakeUp { worker: ANN }), "{outs:?}");
    assert_eq!(rules.order(5), [3]);
    // A new rate limit counts only the starts after it was set.
    rules.apply(limits(None, Some(StartRate { starts: 1, per_ms: 500, burst: None })));
    assert_eq!((rules.order(5), rules.order(5)), (vec![4], vec![]));
    assert_eq!(rules.queue.next_deadline().mono, Some(Mono(501)));
    assert!(rules.pass(501).contains(&QueueOutput::WakeUp { worker: ANN }));
    assert_eq!(rules.order(5), [5]);
    rules.apply(limits(None, None));
    assert_eq!(rules.order(5), [6]);
}

#[test]
fn another_worker_is_woken_if_the_first_woken_worker_has_no_free_slots() {
    let mut rules = Rules::new();
    assert_eq!(rules.fetch(ANN, 1).len() + rules.fetch(BOB, 1).len(), 0);
    let mut spec = JobSpec::new("work", Payload::json("1"));
    spec.id = Some(JobId([1; 16]));
    let new = NewJobs { jobs: vec![spec], known: vec![], alongside: vec![], receipts: vec![] };
    let outs = rules.apply(Command::Enqueue { reply: RequestId(0), new });
    assert!(
        outs.contains(&QueueOutput::WakeUp { worker: ANN })
            && !outs.contains(&QueueOutput::WakeUp { worker: BOB })
    );
    let outs = rules.apply(Command::Fetch { worker: ANN, slots: 0 });
    assert!(outs.contains(&QueueOutput::WakeUp { worker: BOB }));
}

#[test]
fn length_limit_cancels_or_dead_letters_the_oldest_jobs() {
    let mut rules = Rules::new();
    let letter = |spec: &mut JobSpec| {
        spec.meta_mut().envelope.is_dead_lettered = true;
    };
    rules.enqueue(1, |_| {});
    rules.enqueue(2, letter);
    rules.enqueue(3, |_| {});
    rules.apply(Command::Trim(Length { jobs: 3, bytes: 3 }));
    assert_eq!(rules.queue.ready_count(), 3);
    rules.apply(Command::Trim(Length { jobs: 1, ..Length::MAX }));
    assert_eq!([1, 3].map(|n| rules.state(n)), [JobState::Cancelled, JobState::Ready].map(Some));
    assert_eq!(rules.queue.dead_count(), 1);
    let at = rules.now.wall.plus_ms(10);
    rules.enqueue(4, |spec| {
        letter(spec);
        spec.options_mut().expires_at = Some(at);
    });
    rules.pass(10);
    assert_eq!(rules.queue.dead_count(), 2);
}

#[test]
fn job_event_is_written_in_the_commit_that_ends_the_job() {
    let mut rules = Rules::new();
    let states = [JobState::Cancelled].into();
    rules.apply(Command::change_settings(RequestId(0), QueueEvents { states }));
    let event = |spec: &mut JobSpec| spec.publish_to(EVENTS_EXCHANGE, "job.dead.other");
    for (n, change) in [(1, (|_| {}) as fn(&mut JobSpec)), (2, event)] {
        rules.enqueue(n, change);
        let cancel = Command::Cancel { reply: RequestId(0), id: JobId([n; 16]), known: None };
        let effects = rules.queue.apply(rules.now, cancel).unwrap();
        let told = (Release::Durable(effects.ticket.unwrap()), QueueOutput::Announced);
        let store = MemoryStore::default();
        let batch = Batch { writes: effects.writes.clone(), settles: true, queue: None };
        assert_eq!(store.commit(vec![batch]), [Ok(())]);
        let announced = transfer::announced(&store, 9).unwrap();
        assert_eq!((effects.outs.contains(&told), announced.len()), (n == 1, usize::from(n == 1)));
        for message in announced.iter().flat_map(|announced| &announced.messages) {
            assert_eq!(message.destination(), Some((EVENTS_EXCHANGE, "job.cancelled.default")));
            assert!(String::from_utf8_lossy(&message.payload.data).contains("\"state\":\"cancelled\""));
        }
        rules.durable(&effects);
    }
}

/// A cancelled job with a retention time must not be counted as succeeded.
#[test]
fn retained_finished_job_is_counted_under_its_final_state() {
    let mut rules = Rules::new();
    for n in [1, 2] {
        rules.enqueue(n, |spec| spec.options_mut().retention_ms = Some(60_000));
    }
    let (_, token, _) = rules.fetch(ANN, 1)[0];
    rules.report(1, token, Verdict::Done(None));
    rules.apply(Command::Cancel { reply: RequestId(0), id: JobId([2; 16]), known: None });
    let counts = rules.queue.snapshot(rules.now).counts;
    assert_eq!((counts[&JobState::Succeeded], counts[&JobState::Cancelled]), (1, 1));
}

/// The producer's reply has to wait for the disk, but the delivery to the worker does not.
#[test]
fn job_is_delivered_before_its_commit_but_the_producer_is_answered_after_it() {
    let mut rules = Rules::new();
    assert_eq!(rules.fetch(ANN, 1).len(), 0);
    let mut spec = JobSpec::new("work", Payload::json("1"));
    spec.id = Some(JobId([1; 16]));
    let new = NewJobs { jobs: vec![spec], known: vec![], alongside: vec![], receipts: vec![] };
    let enqueued = rules.queue.apply(rules.now, Command::Enqueue { reply: RequestId(7), new }).unwrap();
    assert!(matches!(
        enqueued.outs[..],
        [
            (Release::Durable(2), QueueOutput::Reply(RequestId(7), _)),
            (Release::Now, QueueOutput::WakeUp { worker: ANN })
        ]
    ));
    let fetch = Command::Fetch { worker: ANN, slots: 1 };
    let fetched = rules.queue.apply(rules.now, fetch).unwrap();
    let [(Release::Now, QueueOutput::Deliver { jobs, .. })] = &fetched.outs[..] else {
        panic!("{fetched:?}")
    };
    // The worker's report is written after the enqueue, so the reply to the report proves that both are
    // durable.
    let outcomes = vec![(jobs[0].0.id, jobs[0].1, Verdict::Done(None))];
    let reported = rules.queue.apply(rules.now, Command::Report { reply: RequestId(8), outcomes }).unwrap();
    assert!(matches!(reported.outs[..], [(Release::Durable(4), QueueOutput::Reply(RequestId(8), _))]));
}

/// With a shared store, another server may have become the owner and may deliver the same job.
#[test]
fn with_a_shared_store_a_job_is_delivered_only_after_its_lease_is_durable() {
    let mut rules = Rules::new();
    rules.queue.config.dispatch = DispatchMode::Safe;
    let job = JobSpec { id: Some(JobId([1; 16])), ..JobSpec::new("work", Payload::json("1")) };
    let new = NewJobs { jobs: vec![job], known: vec![], alongside: vec![], receipts: vec![] };
    rules.queue.apply(rules.now, Command::Enqueue { reply: RequestId(7), new }).unwrap();
    let fetched = rules.queue.apply(rules.now, Command::Fetch { worker: ANN, slots: 1 }).unwrap();
    assert!(matches!(fetched.outs[..], [(Release::Durable(3), QueueOutput::Deliver { .. })]), "{fetched:?}");
}

#[test]
fn cancellation_does_not_overtake_a_delivery_that_waits_for_its_commit() {
    let mut rules = Rules::new();
    let mut apply = |command| rules.queue.apply(rules.now, command).unwrap();
    let enqueue = |n, max_attempts| {
        let mut job = JobSpec { id: Some(JobId([n; 16])), ..JobSpec::new("work", Payload::json("1")) };
        job.options_mut().max_attempts = Some(max_attempts);
        let new = NewJobs { jobs: vec![job], known: vec![], alongside: vec![], receipts: vec![] };
        Command::Enqueue { reply: RequestId(7), new }
    };
    let to_worker =
        |effects: crate::queue::Effects| effects.outs.iter().find(|it| it.1.worker() == Some(ANN)).unwrap().0;
    apply(enqueue(1, 1));
    apply(enqueue(2, 2));
    let first = apply(Command::Fetch { worker: ANN, slots: 1 }).ticket.unwrap();
    let second = to_worker(apply(Command::Fetch { worker: ANN, slots: 2 }));
    assert_eq!(second, Release::Durable(first + 1));
    apply(Command::Durable(first));
    let cancel = to_worker(apply(Command::Cancel { reply: RequestId(8), id: JobId([2; 16]), known: None }));
    assert!(cancel >= second, "{cancel:?}");
    apply(enqueue(3, 2));
    assert_eq!(to_worker(apply(Command::Fetch { worker: ANN, slots: 1 })), Release::Now);
}

#[test]
fn refused_enqueue_batch_leaves_the_queue_unchanged() {
    let mut rules = Rules::new();
    let good = JobSpec { id: Some(JobId([1; 16])), ..JobSpec::new("work", Payload::json("1")) };
    let bad = JobSpec { id: Some(JobId([2; 16])), ..JobSpec::new("", Payload::json("1")) };
    let new = NewJobs { jobs: vec![good, bad], known: vec![], alongside: vec![], receipts: vec![] };
    let before = rules.queue.snapshot(rules.now);
    let refusal = rules.queue.apply(rules.now, Command::Enqueue { reply: RequestId(0), new });
    assert!(matches!(refusal, Err(Refusal::BadJob { index: 1, .. })));
    assert_eq!(rules.queue.snapshot(rules.now), before);
}

/// If an empty level were dropped during its load, a second load could start. The two results would be
/// confused, and a stored job would be reported as missing.
#[test]
fn empty_priority_level_is_not_dropped_while_its_jobs_are_being_loaded() {
    let mut rules = Rules::new();
    let stored = |n: u8| {
        let (now, payload) = (Timestamp(1_000), Payload::json("1"));
        let (id, kind) = (JobId([n; 16]), "work".to_owned());
        let job = Job {
            id,
            kind,
            payload,
            priority: 0,
            enqueued_at: now,
            run_at: now,
            options: None,
            redelivers: true,
            past: None,
        };
        Stored { place: JobPosition::Ready { priority: 0, seq: u64::from(n) }, in_chunk: false, job }
    };
    let loads = |outs: &[QueueOutput]| -> Vec<LoadFrom> {
        outs.iter()
            .filter_map(|out| if let QueueOutput::Load(from) = out { Some(from.clone()) } else { None })
            .collect()
    };
    (1..=9).for_each(|n| assert!(!rules.enqueue(n, |_| ())));
    let first = loads(&rules.apply(Command::Fetch { worker: ANN, slots: 4 }));
    assert_eq!(first.len(), 1, "the ninth job has to be loaded");
    let (id, known) = (JobId([9; 16]), Some(Box::new(stored(9))));
    rules.apply(Command::Delete { reply: RequestId(0), id, known });
    assert_eq!(rules.fetch(ANN, 4).len(), 4);
    (10..=18).for_each(|n| assert!(!rules.enqueue(n, |_| ())));
    let none = loads(&rules.apply(Command::Fetch { worker: ANN, slots: 4 }));
    assert_eq!(none, [], "a level has only one load in flight");
    let old = Command::Loaded { from: first[0].clone(), found: vec![stored(9)], exhausted: true };
    let second = loads(&rules.apply(old));
    assert_eq!(second.len(), 1, "the eighteenth job has to be loaded");
    rules.apply(Command::Loaded { from: second[0].clone(), found: vec![stored(18)], exhausted: true });
    assert_eq!(rules.order(9), [14, 15, 16, 17, 18]);
}

/// A second job that reuses the id must not erase the in-memory note that the first job was deleted, because
/// the store still shows the first job.
#[test]
fn job_id_can_be_reused_before_the_deletion_of_its_job_is_durable() {
    let mut rules = Rules::new();
    let now = rules.now;
    let id = JobId::v7(now.wall, 7);
    let job = |id: JobId, run_at: RunAt| JobSpec {
        id: Some(id),
        run_at,
        ..JobSpec::new("work", Payload::json("1"))
    };
    // No batch becomes durable during this test.
    let mut enqueue = |jobs: Vec<JobSpec>, known: Vec<IdTrace>| {
        let new = NewJobs { jobs, known, alongside: vec![], receipts: vec![] };
        let effects = rules.queue.apply(now, Command::Enqueue { reply: RequestId(1), new }).unwrap();
        let duplicate = effects.outs.iter().find_map(|(_, out)| match out {
            QueueOutput::Reply(_, Reply::Enqueued(jobs)) => Some(jobs[0].duplicate),
            _ => None,
        });
        let gone = Command::Delete { reply: RequestId(2), id, known: None };
        rules.queue.apply(now, gone).unwrap();
        duplicate.unwrap()
    };
    assert!(!enqueue(vec![job(id, RunAt::AfterMs(500))], vec![]));
    let beside = job(JobId::v7(now.wall, 8), RunAt::Now);
    assert!(!enqueue(vec![job(id, RunAt::Now), beside], vec![]));
    let place = JobPosition::Timer { run_at: now.wall.plus_ms(500), seq: 1 };
    assert!(!enqueue(vec![job(id, RunAt::Now)], vec![IdTrace { id, place, in_chunk: false }]));
}

#[test]
fn scheduled_job_can_be_marked_dead_but_a_ready_job_cannot() {
    let mut rules = Rules::new();
    rules.enqueue(1, |job| job.run_at = RunAt::AfterMs(60_000));
    rules.enqueue(2, |_| ());
    let mark_dead = |n: u8| Command::Bury { reply: RequestId(7), id: JobId([n; 16]), known: None };
    let dead = |rules: &Rules| rules.queue.snapshot(rules.now).counts[&JobState::Dead];
    let refusal = rules.queue.apply(rules.now, mark_dead(2));
    assert!(matches!(refusal, Err(Refusal::WrongState { state: JobState::Ready, .. })), "{refusal:?}");
    let outs = rules.apply(mark_dead(1));
    assert!(
        outs.iter()
            .any(|out| matches!(out, QueueOutput::Reply(_, Reply::Job(job)) if job.state == JobState::Dead)),
        "{outs:?}"
    );
    assert_eq!((dead(&rules), rules.order(3)), (1, vec![2]));
}
