//! Tests that a repeated request creates no second job within the deduplication period, whatever has happened
//! to the first job.

use crate::id::{JobId, QueueName, RequestId, WorkerId};
use crate::job::{JobSpec, JobState, Payload};
use crate::queue::admission::compare;
use crate::queue::*;
use crate::requests::{Comparison, JobView, RetentionChange, SettingsChange};
use crate::retry::Backoff;
use crate::store::keys::{queue_key, queue_range, region};
use crate::store::memory::MemoryStore;
use crate::store::{Batch, Store};
use crate::time::{Mono, Now, Timestamp};
use crate::unique::Unique;
use crate::wire::Verdict;

const NO: u32 = 1;
const ANN: WorkerId = WorkerId([1; 16]);
const DAY: u64 = 24 * 60 * 60 * 1000;
const MINUTE: u64 = 60 * 1000;

/// A queue with an in-memory store, in which every batch is durable immediately.
pub(super) struct Rig {
    pub(super) queue: Queue,
    pub(super) store: MemoryStore,
    pub(super) now: Now,
    memory: Memory,
    outs: Vec<QueueOutput>,
}

fn config(memory: Memory) -> QueueConfig {
    QueueConfig {
        epoch: 1,
        seed: 1,
        lease_ms: 600_000,
        resume_grace_ms: 600_000,
        window: Window::default(),
        chunk: ChunkShape::default(),
        dispatch: DispatchMode::Fast,
        memory,
    }
}

/// Returns an id that a client chose, which has no timestamp.
fn chosen(n: u128) -> JobId {
    JobId(n.to_be_bytes())
}

/// Returns an id as it is derived from an idempotency key.
fn derived(n: u128) -> JobId {
    JobId((0x80 << 72 | n).to_be_bytes())
}

fn job(id: JobId, kind: &str, json: &'static str) -> JobSpec {
    JobSpec { id: Some(id), ..JobSpec::new(kind, Payload::json(json)) }
}

fn differs(other_kind: Option<&str>, other_payload: bool) -> Option<Comparison> {
    Some(Comparison { other_kind: other_kind.map(str::to_owned), other_payload })
}

impl Rig {
    pub(super) fn new() -> Rig {
        let now = Now { wall: Timestamp(100 * DAY), mono: Mono(0) };
        let memory = Memory { page: 10, ..Memory::default() };
        let (queue, effects) = Queue::create(QueueName::default(), NO, config(memory), now);
        let mut rig = Rig { queue, store: MemoryStore::new(), now, memory, outs: Vec::new() };
        rig.take(effects);
        // Keep no finished jobs in memory, so that only the store can detect duplicates.
        rig.apply(Command::change_settings(RequestId(0), SettingsChange::keeping_finished(0)));
        rig
    }

    pub(super) fn made(&self, n: u128) -> JobId {
        JobId::v7(self.now.wall, n)
    }

    fn take(&mut self, effects: Effects) {
        let mut todo = vec![effects];
        while let Some(effects) = todo.pop() {
            let batch = Batch { writes: effects.writes, ..Batch::default() };
            self.store.commit(vec![batch]).into_iter().for_each(|done| done.unwrap());
            let mut next = Vec::from_iter(effects.ticket.map(Command::Durable));
            for (_, out) in effects.outs {
                if let QueueOutput::Load(from) = out {
                    let found = read::load(&self.store, NO, from.clone()).unwrap();
                    next.push(Command::Loaded { from, found: found.stored, exhausted: found.exhausted });
                } else {
                    self.outs.push(out);
                }
            }
            todo.extend(next.into_iter().map(|command| self.queue.apply(self.now, command).unwrap()));
            invariants::check(&self.queue).unwrap();
        }
    }

    pub(super) fn apply(&mut self, command: Command) -> Vec<QueueOutput> {
        self.outs.clear();
        let effects = self.queue.apply(self.now, command).unwrap();
        self.take(effects);
        std::mem::take(&mut self.outs)
    }

    /// Enqueues jobs in one request, and returns how many of them are duplicates.
    pub(super) fn enqueue(&mut self, ids: &[JobId], set: impl Fn(&mut JobSpec)) -> usize {
        let suspects = self.queue.suspects(ids.iter().copied());
        let known = read::known(&self.store, NO, &suspects).unwrap();
        let spec = |id: &JobId| {
            let mut spec = JobSpec { id: Some(*id), ..JobSpec::new("work", Payload::json("1")) };
            set(&mut spec);
            spec
        };
        let jobs = ids.iter().map(spec).collect();
        let new = NewJobs { jobs, known, alongside: vec![], receipts: vec![] };
        let outs = self.apply(Command::Enqueue { reply: RequestId(0), new });
        let answers = outs.into_iter().find_map(|out| match out {
            QueueOutput::Reply(_, Reply::Enqueued(answers)) => Some(answers),
            _ => None,
        });
        answers.unwrap().iter().filter(|answer| answer.duplicate).count()
    }

    /// Enqueues jobs in one request, and returns how each compares with the earlier job of its id.
    fn compare(&mut self, jobs: Vec<JobSpec>) -> Vec<Option<Comparison>> {
        let lookups = self.queue.suspects(jobs.iter().filter_map(|job| job.id));
        let known = read::known(&self.store, NO, &lookups).unwrap();
        let new = NewJobs { jobs, known, ..NewJobs::default() };
        let suspects = self.queue.suspects_to_compare(&new, &lookups);
        let stored = compare::with_store(&self.store, NO, &suspects, &new.known).unwrap();
        self.queue.set_stored_comparisons(stored);
        let outs = self.apply(Command::Enqueue { reply: RequestId(0), new });
        let outcomes = outs.into_iter().find_map(|out| match out {
            QueueOutput::Reply(_, Reply::Enqueued(outcomes)) => Some(outcomes),
            _ => None,
        });
        outcomes.unwrap().into_iter().map(|outcome| outcome.comparison).collect()
    }

    /// Runs all ready jobs with this verdict, and returns their number.
    pub(super) fn run(&mut self, verdict: &Verdict) -> usize {
        let outs = self.apply(Command::Fetch { worker: ANN, slots: 10_000 });
        let jobs = outs.into_iter().find_map(|out| match out {
            QueueOutput::Deliver { jobs, .. } => Some(jobs),
            _ => None,
        });
        let jobs = jobs.unwrap();
        let outcomes = jobs.iter().map(|(job, token, _)| (job.id, *token, verdict.clone())).collect();
        self.apply(Command::Report { reply: RequestId(0), outcomes });
        jobs.len()
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now = Now { wall: self.now.wall.plus_ms(ms), mono: self.now.mono.plus_ms(ms) };
        self.apply(Command::Tick);
    }

    pub(super) fn restart(&mut self) {
        let record = self.store.get(&queue_key(self.queue.name())).unwrap().unwrap();
        let record = QueueRecord::from_bytes(&record).unwrap();
        let config = config(self.memory);
        let begun = read::recover(&self.store, QueueName::default(), record, config, self.now);
        let (queue, effects) = begun.unwrap();
        self.queue = queue;
        self.take(effects);
    }

    pub(super) fn look(&self, id: JobId) -> Option<JobView> {
        let stored = || read::by_id(&self.store, NO, &self.queue.lookup(id)).unwrap();
        self.queue.view(&id).or_else(|| stored().and_then(|stored| self.queue.view_of(&stored)))
    }

    fn keys(&self, region: u8) -> usize {
        let (from, to) = queue_range(region, NO);
        let mut keys = 0;
        let count = &mut |_: &[u8], _| {
            keys += 1;
            true
        };
        self.store.scan(&from, &to, count).unwrap();
        keys
    }
}

#[test]
fn client_chosen_id_is_a_duplicate_for_a_day_after_its_job_ends() {
    let mut rig = Rig::new();
    assert_eq!(rig.enqueue(&[chosen(7)], |_| {}), 0);
    rig.run(&Verdict::Done(None));
    for n in 100..160 {
        rig.enqueue(&[chosen(n)], |_| {});
        rig.run(&Verdict::Done(None));
    }
    rig.restart();
    rig.pass(DAY - 1);
    assert_eq!(rig.enqueue(&[chosen(7)], |_| {}), 1, "the id is still remembered");
    assert_eq!(rig.look(chosen(7)).unwrap().state, JobState::Succeeded);
    rig.pass(1);
    assert!(rig.look(chosen(7)).is_none());
    assert_eq!(rig.enqueue(&[chosen(7)], |_| {}), 0);
    assert_eq!(rig.run(&Verdict::Done(None)), 1, "the expired id creates a new job");
}

#[test]
fn generated_id_is_a_duplicate_for_ten_minutes_after_its_job_ends() {
    let mut rig = Rig::new();
    let few = [rig.made(1), rig.made(2)];
    let many: Vec<JobId> = (10..60).map(|n| rig.made(n)).collect();
    rig.enqueue(&few, |_| {});
    rig.enqueue(&many, |_| {});
    assert_eq!(rig.run(&Verdict::Done(None)), 52);
    assert_eq!((rig.keys(region::INDEX), rig.keys(region::IDS), rig.keys(region::CHUNK)), (2, 1, 0));
    for restart in [false, true] {
        if restart {
            rig.restart();
        }
        rig.pass(9 * MINUTE / 2);
        assert_eq!(rig.enqueue(&few, |_| {}), 2, "after a restart: {restart}");
        assert_eq!(rig.enqueue(&many, |_| {}), 50, "after a restart: {restart}");
    }
    // For jobs that were stored in a chunk, a restart begins the deduplication period again.
    rig.pass(10 * MINUTE);
    assert_eq!(rig.enqueue(&few, |_| {}), 0);
    assert_eq!(rig.enqueue(&many, |_| {}), 0);
    assert_eq!(rig.keys(region::IDS), 0, "the chunk's list of ids is deleted");
}

#[test]
fn final_state_of_a_job_can_be_read_after_its_record_is_deleted() {
    let mut rig = Rig::new();
    let many: Vec<JobId> = (10..60).map(|n| rig.made(n)).collect();
    rig.enqueue(&many, |_| {});
    let [cancelled, deleted, expired] = [many[3], many[4], chosen(9)];
    let soon = rig.now.wall.plus_ms(5);
    rig.apply(Command::Cancel { reply: RequestId(0), id: cancelled, known: None });
    rig.apply(Command::Delete { reply: RequestId(0), id: deleted, known: None });
    rig.enqueue(&[expired], |spec| spec.options_mut().expires_at = Some(soon));
    rig.pass(5);
    rig.run(&Verdict::Done(None));
    rig.apply(Command::EvictFinished(crate::store::keys::PAGES_END));
    rig.restart();
    let state = |rig: &Rig, id| rig.look(id).map(|view| (view.state, view.has_details()));
    assert_eq!(state(&rig, many[5]), Some((JobState::Succeeded, false)));
    assert_eq!(state(&rig, cancelled), Some((JobState::Cancelled, false)));
    assert_eq!(state(&rig, expired), Some((JobState::Expired, false)));
    assert_eq!(state(&rig, deleted), None, "a deleted job is not found");
    assert_eq!(
        rig.enqueue(&[deleted], |_| {}),
        1,
        "a late repeated request does not recreate the deleted job"
    );
    assert_eq!(state(&rig, chosen(77)), None);
    let known = read::by_id(&rig.store, NO, &rig.queue.lookup(cancelled)).unwrap();
    let retry = Command::Retry { reply: RequestId(0), id: cancelled, known };
    let refused = rig.queue.apply(rig.now, retry);
    assert!(
        matches!(refused, Err(Refusal::WrongState { .. })),
        "a job without a record cannot be retried: {refused:?}"
    );
}

#[test]
fn duplicate_is_compared_wherever_the_earlier_job_is() {
    let (mut rig, count) = (Rig::new(), Window::default().jobs as u128 + 100);
    let first = |n| job(derived(n), "work", r#"{"a":1,"b":2}"#);
    let again = |n| {
        let id = derived(n);
        vec![job(id, "work", r#"{ "b": 2, "a": 1 }"#), job(id, "work", "3"), job(id, "refund", "3")]
    };
    let expected = [differs(None, false), differs(None, true), differs(Some("work"), true)];
    assert_eq!(rig.compare([vec![first(0)], again(0)].concat())[1..], expected, "in the same batch");
    assert!(rig.compare((1..count).map(first).collect()).iter().all(Option::is_none));
    assert!(rig.queue.holds(&derived(0)) && !rig.queue.holds(&derived(count - 1)));
    assert_eq!(rig.compare(again(0)), expected, "in memory");
    assert_eq!(rig.compare(again(count - 1)), expected, "in the store");
    rig.run(&Verdict::Done(None));
    rig.restart();
    assert_eq!(rig.compare(again(0)), expected, "finished");
}

#[test]
fn content_that_a_unique_key_may_have_replaced_is_not_compared() {
    let mut rig = Rig::new();
    let unique = |id, kind, json, key: &str| {
        let mut job = job(derived(id), kind, json);
        job.set_unique(Some(&Unique::key(key).per_queue().or_replace()));
        job
    };
    // The job has the kind and payload that a later request with its unique key has given it.
    rig.compare(vec![unique(1, "close", "2", "door")]);
    let again = vec![unique(1, "open", "1", "door"), unique(1, "open", "1", "window")];
    assert_eq!(rig.compare(again), [None, differs(Some("close"), false)]);
}

#[test]
fn kind_of_a_job_with_an_idempotency_key_is_known_for_as_long_as_its_id() {
    let (mut rig, derived) = (Rig::new(), JobId([0x80; 16]));
    rig.enqueue(&[derived, chosen(1)], |_| {});
    rig.run(&Verdict::Done(None));
    rig.apply(Command::EvictFinished(crate::store::keys::PAGES_END));
    rig.restart();
    let again = [("work", "2"), ("refund", "1")].map(|(kind, json)| job(derived, kind, json));
    assert_eq!(rig.compare(again.into()), [None, differs(Some("work"), false)]);
    assert_eq!((rig.look(derived).unwrap().has_details(), rig.keys(region::ENDED_KINDS)), (false, 1));
    rig.pass(2 * DAY);
    rig.restart();
    assert_eq!(rig.keys(region::ENDED_KINDS), 0);
}

#[test]
fn retried_dead_job_keeps_its_id() {
    let mut rig = Rig::new();
    rig.enqueue(&[chosen(7)], |spec| spec.options_mut().max_attempts = Some(1));
    rig.run(&Verdict::Dead { error: "no".to_owned() });
    rig.restart();
    let known = read::by_id(&rig.store, NO, &rig.queue.lookup(chosen(7))).unwrap();
    rig.apply(Command::Retry { reply: RequestId(0), id: chosen(7), known });
    assert_eq!(rig.run(&Verdict::Done(None)), 1);
    assert_eq!(rig.enqueue(&[chosen(7)], |_| {}), 1);
}

/// One remaining dead job must not prevent the Bloom filter from dropping the ids of all ended jobs.
#[test]
fn bloom_filter_of_job_ids_does_not_grow_with_the_number_of_ended_jobs() {
    let mut rig = Rig::new();
    rig.enqueue(&[chosen(1)], |_| {});
    rig.run(&Verdict::Dead { error: "no".to_owned() });
    for round in 0..50u128 {
        (0..100).for_each(|n| {
            let id = rig.made(1_000 + round * 100 + n);
            rig.enqueue(&[id], |_| {});
        });
        rig.run(&Verdict::Done(None));
        rig.pass(10 * MINUTE);
    }
    assert!(rig.queue.ids.filter_len() < 500, "{} ids", rig.queue.ids.filter_len());
    assert!(rig.keys(region::INDEX) < 500, "{} entries", rig.keys(region::INDEX));
    assert_eq!(rig.enqueue(&[chosen(1)], |_| {}), 1, "the dead job's id is still a duplicate");
}

#[test]
fn job_that_expires_before_its_retry_reports_its_last_error() {
    let mut rig = Rig::new();
    let end = rig.now.wall.plus_ms(1_000);
    rig.apply(Command::change_settings(RequestId(0), SettingsChange::keeping_finished(10)));
    rig.enqueue(&[chosen(7)], |spec| {
        spec.options_mut().expires_at = Some(end);
        spec.options_mut().backoff = Some(Backoff::Fixed { delay_ms: 5_000, jitter_percent: 0 });
    });
    rig.run(&Verdict::Retry { error: "smtp down".to_owned(), retry_in_ms: None });
    rig.pass(1_000);
    let view = rig.look(chosen(7)).unwrap();
    let reason = "the job expired while waiting for attempt 2; last error: smtp down";
    assert_eq!((view.state, view.reason.as_str()), (JobState::Expired, reason));
}

#[test]
fn id_that_was_forgotten_early_leaves_one_stored_job() {
    let at_a_limit = |rig: &mut Rig| {
        rig.queue.ids.set_limits(Most { chosen: 1, made: 1, bulk: 1 });
        for n in 1..=2 {
            rig.pass(100);
            let bulk = Vec::from_iter((1_000 * n..1_000 * n + 100).map(|n| rig.made(n)));
            for ids in [&bulk[..], &[chosen(500 + n)], &[rig.made(500 + n)]] {
                rig.enqueue(ids, |_| {});
            }
            rig.run(&Verdict::Done(None));
        }
    };
    let by_the_clock = |rig: &mut Rig| {
        let change = RetentionChange::default().succeeded(std::time::Duration::from_millis(7 * DAY));
        rig.apply(Command::change_settings(RequestId(0), change));
        let right = rig.now.wall;
        rig.pass(2 * DAY);
        rig.now.wall = right;
    };
    for (cause, forget) in [("limit", &at_a_limit as &dyn Fn(&mut Rig)), ("clock", &by_the_clock)] {
        for (kind, restarts) in
            ["chosen", "single", "bulk"].into_iter().flat_map(|it| [(it, false), (it, true)])
        {
            let mut rig = Rig::new();
            let ids =
                Vec::from_iter((0..100).map(|n| if kind == "chosen" { chosen(n) } else { rig.made(n) }));
            ids.chunks(if kind == "bulk" { 100 } else { 1 }).for_each(|ids| _ = rig.enqueue(ids, |_| {}));
            rig.run(&Verdict::Done(None));
            forget(&mut rig);
            if restarts {
                rig.restart();
            }
            let stored = Archive::of(&rig.queue).count();
            assert_eq!(rig.enqueue(&ids, |_| {}), 0, "{cause} {kind} {restarts}: the ids are forgotten");
            assert_eq!(Archive::of(&rig.queue).count(), stored - 100, "{cause} {kind} {restarts}");
        }
    }
}
