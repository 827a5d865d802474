//! Tests unique keys with a driver and a store, covering each row of the tables in
//! `docs/reference/unique.md`. The tests of updates share this setup.

mod newest;
mod rerun;
mod updates;

use std::convert::Infallible;

use crate::id::{JobId, QueueName, RequestId, WorkerId};
use crate::job::{JobSpec, JobState, Payload, RunAt};
use crate::queue::driver::{DeadAct, Driver, Op, Output, Progress, SessionLink, Shell, WorkerEvent};
use crate::queue::*;
use crate::requests::{ApiError, ErrorCode};
use crate::store::Store;
use crate::store::keys::{queue_key, queue_range, region};
use crate::store::memory::MemoryStore;
use crate::time::{Mono, Now, Timestamp};
use crate::unique::{Unique, UniqueUntil};
use crate::wire::{Token, Verdict};

const ANN: WorkerId = WorkerId([1; 16]);
const HOUR: std::time::Duration = std::time::Duration::from_secs(3_600);

pub(super) struct Plain;

impl Shell for Plain {
    type Then = ();
    type Link = Ann;
    type Look = Infallible;
    type Exclusive = Infallible;
}

#[derive(Clone, Copy)]
pub(super) struct Ann;

impl SessionLink for Ann {
    fn worker(&self) -> WorkerId {
        ANN
    }

    fn session(&self) -> u64 {
        1
    }
}

/// A queue with a window of two jobs, so that further jobs are only in the store.
pub(super) struct SmallWindowQueue {
    pub(super) store: MemoryStore,
    pub(super) driver: Driver<Plain>,
    pub(super) now: Now,
    progress: Progress,
    answers: Vec<Result<Reply, ApiError>>,
    delivered: Vec<(JobId, Token, Payload)>,
}

pub(super) fn id(n: u8) -> JobId {
    JobId([n; 16])
}

fn config() -> QueueConfig {
    QueueConfig {
        epoch: 1,
        seed: 1,
        lease_ms: 1 << 40,
        resume_grace_ms: 1 << 40,
        window: Window { jobs: 2, bytes: 1 << 20, load: 1 },
        chunk: ChunkShape { jobs_min: 2, jobs_max: 4, wait_ms: 20, crowd_min: 3 },
        dispatch: DispatchMode::Fast,
        memory: Memory::default(),
    }
}

impl SmallWindowQueue {
    pub(super) fn new() -> SmallWindowQueue {
        let now = Now { wall: Timestamp(1_000_000), mono: Mono(0) };
        let (queue, first) = Queue::create(QueueName::default(), 1, config(), now);
        SmallWindowQueue {
            store: MemoryStore::new(),
            driver: Driver::new(queue, first, Plain),
            now,
            progress: Progress::default(),
            answers: Vec::new(),
            delivered: Vec::new(),
        }
        .settled()
    }

    /// The same queue after a restart.
    pub(super) fn restarted(self) -> SmallWindowQueue {
        let name = QueueName::default();
        let record = Store::get(&self.store, &queue_key(&name)).unwrap().expect("the queue has a record");
        let record = QueueRecord::from_bytes(&record).unwrap();
        let (queue, first) = read::recover(&self.store, name, record, config(), self.now).unwrap();
        let driver = Driver::new(queue, first, Plain);
        SmallWindowQueue { driver, progress: Progress::default(), ..self }.settled()
    }

    fn settled(mut self) -> SmallWindowQueue {
        self.settle();
        self
    }

    /// Executes the driver's outputs until there are none left.
    fn settle(&mut self) {
        while let Some(output) = self.driver.poll(self.now) {
            match output {
                Output::Answer((), answer) => self.answers.push(answer),
                Output::Submit(ticket, batch) => {
                    let result = self.store.commit(vec![batch]).remove(0);
                    self.progress.answer(ticket, result);
                    self.driver.progressed(self.now, &self.progress);
                }
                Output::Find(query) => self.driver.found(self.now, query.ask(&self.store, 1)),
                Output::Load(from) => {
                    let found = read::load(&self.store, 1, from.clone());
                    self.driver.loaded(self.now, 1, from, found);
                }
                Output::Send(_, events) => {
                    for event in events {
                        let WorkerEvent::Deliver { jobs, .. } = event else { continue };
                        let jobs = jobs.iter().map(|(job, token, _)| (job.id, *token, job.payload.clone()));
                        self.delivered.extend(jobs);
                    }
                }
                _ => {}
            }
        }
        invariants::check(self.driver.queue()).unwrap();
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now = Now { wall: self.now.wall.plus_ms(ms), mono: self.now.mono.plus_ms(ms) };
        self.driver.tick();
        self.settle();
    }

    pub(super) fn take(&mut self, op: Op<Plain>) -> Result<Reply, ApiError> {
        self.driver.take([op]);
        self.settle();
        self.answers.pop().expect("the operation has a reply")
    }

    fn enqueue(&mut self, jobs: Vec<JobSpec>) -> Result<Vec<(JobId, bool)>, ApiError> {
        let new = NewJobs { jobs, ..NewJobs::default() };
        match self.take(Op::Ask(Command::Enqueue { reply: RequestId(1), new }, ()))? {
            Reply::Enqueued(answers) => Ok(answers.iter().map(|a| (a.id, a.duplicate)).collect()),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn one(&mut self, job: JobSpec) -> (JobId, bool) {
        self.enqueue(vec![job]).unwrap()[0]
    }

    fn fetch(&mut self) -> (JobId, Token, Payload) {
        self.driver.take([Op::Fetch { link: Ann, slots: 1 }]);
        self.settle();
        self.delivered.pop().expect("a job")
    }

    pub(super) fn end(&mut self, verdict: Verdict) {
        let (id, token, _) = self.fetch();
        let outcomes = vec![(id, token, verdict)];
        self.take(Op::Ask(Command::Report { reply: RequestId(2), outcomes }, ())).unwrap();
    }

    fn act(&mut self, command: fn(RequestId, JobId) -> Command, n: u8) -> Result<Reply, ApiError> {
        self.take(Op::Ask(command(RequestId(3), id(n)), ()))
    }

    /// Returns the number of unique key records in the store.
    pub(super) fn records(&self) -> usize {
        self.records_with_ids(2)
    }

    /// Counts the records whose store key contains `ids` 16-byte fields. The record of a unique key has two,
    /// and an alias record has one.
    fn records_with_ids(&self, ids: usize) -> usize {
        let (from, to) = queue_range(region::UNIQUE, 1);
        let mut records = 0;
        let mut count = |key: &[u8], _| {
            records += usize::from(key.len() / 16 == ids);
            true
        };
        Store::scan(&self.store, &from, &to, &mut count).unwrap();
        records
    }
}

fn cancel(reply: RequestId, id: JobId) -> Command {
    Command::Cancel { reply, id, known: None }
}

fn delete(reply: RequestId, id: JobId) -> Command {
    Command::Delete { reply, id, known: None }
}

fn retry(reply: RequestId, id: JobId) -> Command {
    Command::Retry { reply, id, known: None }
}

fn job(n: u8, unique: &Unique) -> JobSpec {
    let mut spec = JobSpec::new("work", Payload::json(n.to_string()));
    spec.id = Some(id(n));
    spec.set_unique(Some(unique));
    spec
}

fn delayed(n: u8, unique: &Unique, ms: u64) -> JobSpec {
    JobSpec { run_at: RunAt::AfterMs(ms), ..job(n, unique) }
}

fn failed() -> Verdict {
    Verdict::Retry { error: "no".to_owned(), retry_in_ms: Some(50_000) }
}

/// Enqueues job 1 and moves it to `state`, or deletes it if `state` is `None`.
fn bring(queue: &mut SmallWindowQueue, unique: &Unique, state: Option<JobState>) {
    let run_at = if state == Some(JobState::Scheduled) { RunAt::AfterMs(50_000) } else { RunAt::Now };
    let mut spec = JobSpec { run_at, ..job(1, unique) };
    let expires_at = (state == Some(JobState::Expired)).then(|| queue.now.wall.plus_ms(10));
    spec.options_mut().expires_at = expires_at;
    assert_eq!(queue.one(spec), (id(1), false));
    match state {
        Some(JobState::Running) => drop(queue.fetch()),
        Some(JobState::Retrying) => queue.end(failed()),
        Some(JobState::Succeeded) => queue.end(Verdict::Done(None)),
        Some(JobState::Dead) => queue.end(Verdict::Dead { error: "no".to_owned() }),
        Some(JobState::Cancelled) => drop(queue.act(cancel, 1).unwrap()),
        Some(JobState::Expired) => queue.pass(20),
        None => drop(queue.act(delete, 1).unwrap()),
        Some(_) => {}
    }
}

#[test]
fn job_holds_its_unique_key_only_in_the_configured_states() {
    use JobState::*;
    let waits = [Some(Scheduled), Some(Ready)];
    let runs = [Some(Running), Some(Retrying)];
    let ends = [Some(Succeeded), Some(Cancelled), Some(Expired)];
    let all = [&waits[..], &runs, &ends, &[Some(Dead), None]].concat();
    let unique = Unique::key("a");
    for (unique, holds) in [
        (unique.clone().until_start(), waits.to_vec()),
        (unique.clone(), [waits, runs].concat()),
        (unique.clone().until_success(), [&waits[..], &runs, &[Some(Dead)]].concat()),
        (unique.once_per(HOUR), [&waits[..], &runs, &ends, &[Some(Dead)]].concat()),
    ] {
        for state in &all {
            for restart in [false, true] {
                let mut queue = SmallWindowQueue::new();
                bring(&mut queue, &unique, *state);
                let mut queue = if restart { queue.restarted() } else { queue };
                let held = holds.contains(state);
                let expected = if held { (id(1), true) } else { (id(2), false) };
                let what = format!("until {:?}, {state:?}, restarted: {restart}", unique.until);
                assert_eq!(queue.one(job(2, &unique)), expected, "{what}");
                assert_eq!(queue.records(), 1, "{what}");
            }
        }
    }
}

#[test]
fn unique_key_is_held_exactly_for_its_configured_time() {
    for unique in [Unique::key("a").once_per(HOUR), Unique::key("a").at_most(HOUR)] {
        let mut queue = SmallWindowQueue::new();
        assert_eq!(queue.one(job(1, &unique)), (id(1), false));
        if unique.until == UniqueUntil::Time {
            queue.end(Verdict::Done(None));
        }
        queue.pass(3_599_999);
        assert_eq!(queue.one(job(2, &unique)), (id(1), true));
        queue.pass(1);
        assert_eq!(queue.one(job(3, &unique)), (id(3), false));
    }
}

#[test]
fn unique_key_record_is_deleted_with_its_job() {
    let mut queue = SmallWindowQueue::new();
    for unique in [Unique::key("a"), Unique::key("b").once_per(HOUR)] {
        assert!(!queue.one(job(unique.key.as_ref().map_or(0, |key| key.as_bytes()[0]), &unique)).1);
        queue.end(Verdict::Done(None));
    }
    assert_eq!(queue.records(), 1);
    queue.pass(3_600_001);
    assert_eq!(queue.records(), 0);
}

#[test]
fn conflict_policy_decides_whether_a_waiting_job_with_the_same_key_is_updated() {
    for on_disk in [false, true] {
        let unique = Unique::key("a");
        let (skip, refuse) = (unique.clone(), unique.clone().or_refuse());
        let (replace, reschedule) = (unique.clone().or_replace(), unique.clone().or_reschedule());
        let debounce = unique.or_debounce();
        for (how, payload, start_ms) in [
            (skip, "1", 0),
            (refuse, "1", 0),
            (replace, "2", 0),
            (reschedule, "1", 9_000),
            (debounce, "2", 9_000),
        ] {
            let mut queue = SmallWindowQueue::new();
            // If `on_disk` is set, fill the memory with other jobs first, so that the job with the unique key
            // is only in the store.
            let before = if on_disk { 10..16 } else { 10..11 };
            let count = before.len();
            let mut jobs: Vec<JobSpec> = before.map(|n| job(n, &Unique::payload())).collect();
            jobs.push(job(1, &how));
            jobs.push(job(20, &Unique::payload()));
            queue.enqueue(jobs).unwrap();
            let answer = queue.enqueue(vec![delayed(2, &how, 9_000), job(3, &Unique::payload())]);
            if how == Unique::key("a").or_refuse() {
                let error = answer.unwrap_err();
                assert_eq!(error.code, ErrorCode::Conflict);
                assert!(error.message.contains(&id(1).to_string()), "{}", error.message);
                assert_eq!(
                    queue.driver.queue().ready_count(),
                    count as u64 + 2,
                    "no job of the batch is enqueued"
                );
            } else {
                assert_eq!(answer.unwrap(), [(id(1), true), (id(3), false)]);
            }
            let mut queue = if on_disk { queue.restarted() } else { queue };
            (0..count).for_each(|_| drop(queue.fetch()));
            if start_ms > 0 {
                assert_eq!(queue.fetch().0, id(20));
                assert_eq!(queue.fetch().0, id(3));
                queue.pass(start_ms);
            }
            let (first, _, found) = queue.fetch();
            assert_eq!((first, found), (id(1), Payload::json(payload)), "{how:?}");
        }
    }
}

#[test]
fn new_payload_becomes_a_separate_job_if_the_unique_job_is_already_running() {
    let unique = Unique::key("a");
    for (how, taken) in [
        (unique.clone(), false),
        (unique.clone().or_replace(), true),
        (unique.clone().or_reschedule(), true),
        (unique.clone().or_debounce(), true),
    ] {
        let mut queue = SmallWindowQueue::new();
        queue.one(job(1, &how));
        let (_, token, _) = queue.fetch();
        let expected = if taken { (id(2), false) } else { (id(1), true) };
        assert_eq!(queue.one(job(2, &how)), expected, "{how:?}");
        assert_eq!(queue.records(), 1, "the new job has the key");
        // The end of the first job does not free the key that the second job holds.
        let outcomes = vec![(id(1), token, Verdict::Done(None))];
        queue.take(Op::Ask(Command::Report { reply: RequestId(2), outcomes }, ())).unwrap();
        let expected = if taken { (id(2), true) } else { (id(3), false) };
        assert_eq!(queue.one(job(3, &unique)), expected, "{how:?}");
    }
    let mut queue = SmallWindowQueue::new();
    queue.one(job(1, &unique));
    queue.fetch();
    assert_eq!(queue.enqueue(vec![job(2, &unique.or_refuse())]).unwrap_err().code, ErrorCode::Conflict);
}

#[test]
fn finished_job_that_still_holds_a_unique_key_is_not_updated() {
    let unique = Unique::key("a").once_per(HOUR);
    for how in [unique.clone(), unique.clone().or_replace(), unique.or_debounce()] {
        let mut queue = SmallWindowQueue::new();
        queue.one(job(1, &how));
        queue.end(Verdict::Done(None));
        assert_eq!(queue.one(job(2, &how)), (id(1), true));
        assert_eq!(queue.driver.queue().ready_count(), 0);
    }
}

#[test]
fn debounce_does_not_postpone_a_job_for_ever() {
    let unique = Unique::key("a").or_debounce();
    let mut queue = SmallWindowQueue::new();
    queue.one(delayed(1, &unique, 1_000));
    for n in 2..30 {
        queue.pass(500);
        if queue.driver.queue().ready_count() > 0 {
            assert_eq!(queue.now.wall, Timestamp(1_010_000));
            return;
        }
        assert_eq!(queue.one(delayed(n, &unique, 1_000)), (id(1), true));
    }
    panic!("the job is still delayed");
}

#[test]
fn debounce_keeps_the_backoff_of_an_old_job_or_delays_its_new_payload() {
    let (mut queue, unique) = (SmallWindowQueue::new(), Unique::key("a").or_debounce());
    queue.one(job(1, &unique));
    queue.end(Verdict::Retry { error: "no".to_owned(), retry_in_ms: Some(3_600_000) });
    queue.pass(60_000);
    queue.one(JobSpec { payload: Payload::json("1"), ..delayed(2, &unique, 1_000) });
    assert_eq!(queue.view(1).run_at.since_ms(queue.now.wall), 3_540_000);
    for n in 3..6 {
        queue.one(delayed(n, &unique, 1_000));
        assert_eq!(queue.view(1).run_at.since_ms(queue.now.wall), 1_000);
        queue.pass(500);
    }
}

#[test]
fn jobs_with_the_same_unique_key_are_deduplicated_within_one_batch() {
    let mut queue = SmallWindowQueue::new();
    let (skip, replace) = (Unique::key("a"), Unique::key("b").or_replace());
    let jobs = vec![job(1, &skip), job(2, &skip), job(3, &replace), job(4, &replace)];
    let answers = queue.enqueue(jobs).unwrap();
    assert_eq!(answers, [(id(1), false), (id(1), true), (id(3), false), (id(3), true)]);
    assert_eq!([queue.fetch().2, queue.fetch().2], ["1", "4"].map(Payload::json));
    // A repeated id gets the same reply, even if its first job was deduplicated.
    let answers = queue.enqueue(vec![job(7, &skip), job(7, &skip)]).unwrap();
    assert_eq!(answers, [(id(1), true), (id(1), true)]);
    let refuse = Unique::key("c").or_refuse();
    assert!(queue.enqueue(vec![job(5, &refuse), job(6, &refuse)]).is_err());
    assert_eq!(queue.driver.queue().ready_count(), 0);
}

#[test]
fn retried_dead_job_reacquires_its_unique_key_unless_another_job_holds_it() {
    let unique = Unique::key("a");
    for bulk in [false, true] {
        let mut queue = SmallWindowQueue::new();
        bring(&mut queue, &unique, Some(JobState::Dead));
        let try_again = |queue: &mut SmallWindowQueue| match bulk {
            true => queue.take(Op::Dead { act: DeadAct::Retry, ids: vec![id(1)], then: () }),
            false => queue.act(retry, 1),
        };
        assert_eq!(queue.one(job(2, &unique)), (id(2), false));
        match try_again(&mut queue) {
            Ok(reply) => assert_eq!((bulk, reply), (true, Reply::Done(0))),
            Err(error) => assert_eq!((bulk, error.code), (false, ErrorCode::Conflict)),
        }
        queue.end(Verdict::Done(None));
        try_again(&mut queue).unwrap();
        assert_eq!(queue.one(job(3, &unique)), (id(1), true));
    }
}

#[test]
fn retried_cancelled_job_reacquires_its_unique_key_unless_another_job_holds_it() {
    let unique = Unique::key("a");
    let mut queue = SmallWindowQueue::new();
    bring(&mut queue, &unique, Some(JobState::Cancelled));
    assert_eq!(queue.one(job(2, &unique)), (id(2), false));
    assert_eq!(queue.act(retry, 1).unwrap_err().code, ErrorCode::Conflict);
    queue.act(delete, 2).unwrap();
    queue.act(retry, 1).unwrap();
    assert_eq!(queue.one(job(3, &unique)), (id(1), true));
}

#[test]
fn unique_key_is_scoped_to_the_job_kind_or_to_the_whole_queue() {
    let mut queue = SmallWindowQueue::new();
    let of_kind = |n, kind: &str, unique: &Unique| JobSpec { kind: kind.to_owned(), ..job(n, unique) };
    let (per_kind, per_queue) = (Unique::key("a"), Unique::key("a").per_queue());
    assert_eq!(queue.one(of_kind(1, "x", &per_kind)), (id(1), false));
    assert_eq!(queue.one(of_kind(2, "y", &per_kind)), (id(2), false));
    assert_eq!(queue.one(of_kind(3, "x", &per_queue)), (id(3), false));
    assert_eq!(queue.one(of_kind(4, "y", &per_queue)), (id(3), true));
}
