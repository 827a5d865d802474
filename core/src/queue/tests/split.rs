//! Tests that commands which change many jobs write several batches, and that a crash between two batches
//! loses nothing.

use crate::id::{JobId, QueueName, RequestId, WorkerId};
use crate::job::{JobSpec, JobState, Payload, RunAt};
use crate::limits;
use crate::queue::read::{self, ScanResult};
use crate::queue::storage::split::SPLIT_BYTES;
use crate::queue::*;
use crate::requests::{QueueEvents, QueueLimits};
use crate::store::memory::MemoryStore;
use crate::store::{Batch, Store, Write};
use crate::time::{Mono, Now, Timestamp};
use crate::transfer;
use crate::wire::{Token, Verdict};

const WORKER: WorkerId = WorkerId([1; 16]);
const REPLY: RequestId = RequestId(0);
const JOBS: u8 = 24;

struct QueueWithStore {
    queue: Queue,
    store: MemoryStore,
    now: Now,
    /// The size of the largest batch and the number of batches of the last command, including the loads that
    /// it caused.
    largest: usize,
    batches: usize,
    /// Whether the store is recovered and checked after each batch.
    crashes: bool,
}

fn config() -> QueueConfig {
    QueueConfig {
        epoch: 1,
        seed: 1,
        lease_ms: 1_000,
        resume_grace_ms: 200,
        window: Window { bytes: 1 << 30, ..Window::default() },
        chunk: ChunkShape { jobs_min: 2, jobs_max: 4, ..ChunkShape::default() },
        dispatch: DispatchMode::Fast,
        memory: Memory::default(),
    }
}

fn id(n: u8) -> JobId {
    JobId([n; 16])
}

impl QueueWithStore {
    /// Creates a queue with [`JOBS`] jobs. Ended jobs are retained and produce events, so that the test can
    /// count them all in the store.
    fn new(payload_bytes: usize, change: impl Fn(&mut JobSpec)) -> QueueWithStore {
        let now = Now { wall: Timestamp(1_000), mono: Mono(0) };
        let queue = Queue::vacant(QueueName::default(), 1, config(), now);
        let mut queue =
            QueueWithStore { queue, store: MemoryStore::new(), now, largest: 0, batches: 0, crashes: false };
        let states = [JobState::Succeeded, JobState::Dead, JobState::Cancelled, JobState::Expired];
        queue.apply(Command::change_settings(REPLY, QueueEvents { states: states.into() }));
        let payload = Payload::json(vec![b'1'; payload_bytes]);
        let job = |n| {
            let mut job = JobSpec { id: Some(id(n)), ..JobSpec::new("work", payload.clone()) };
            job.options_mut().retention_ms = Some(3_600_000);
            change(&mut job);
            job
        };
        for first in (0..JOBS).step_by(4) {
            let new = NewJobs { jobs: (first..first + 4).map(job).collect(), ..NewJobs::default() };
            queue.apply(Command::Enqueue { reply: REPLY, new });
        }
        queue
    }

    fn apply(&mut self, command: Command) -> Vec<QueueOutput> {
        let Effects { ticket, writes, outs, .. } = self.queue.apply(self.now, command).unwrap();
        invariants::check(&self.queue).unwrap();
        let mut outs: Vec<_> = outs.into_iter().map(|(_, out)| out).collect();
        if let Some(last) = ticket {
            let mut batches = Vec::new();
            self.queue.commits.each_batch(last, writes, |ticket, writes| batches.push((ticket, writes)));
            for (ticket, writes) in batches {
                assert_eq!(ticket, self.queue.tickets().1 + 1, "tickets have no gaps");
                self.commit(writes);
                let effects = self.queue.apply(self.now, Command::Durable(ticket)).unwrap();
                outs.extend(effects.outs.into_iter().map(|(_, out)| out));
            }
        }
        for out in &outs {
            if let QueueOutput::Load(from) = out {
                let ScanResult { stored, exhausted } = read::load(&self.store, 1, from.clone()).unwrap();
                self.apply(Command::Loaded { from: from.clone(), found: stored, exhausted });
            }
        }
        outs
    }

    fn commit(&mut self, writes: Vec<Write>) {
        let batch = Batch { writes, settles: true, queue: Some(1) };
        (self.largest, self.batches) = (self.largest.max(batch.bytes()), self.batches + 1);
        assert_eq!(self.store.commit(vec![batch]), [Ok(())]);
        if self.crashes {
            self.check_recovery();
        }
    }

    /// Recovers a queue from the store, and checks that it has each job once and one event for each ended
    /// job.
    fn check_recovery(&self) {
        let record = self.queue.record.clone();
        let (queue, _) =
            read::recover(&self.store, QueueName::default(), record, config(), self.now).unwrap();
        let ended = queue.dead_count() + queue.kept_count();
        let live = queue.ready.count() + queue.timers.count() + queue.leases.count() as u64;
        assert_eq!(live + ended, u64::from(JOBS));
        let events = transfer::announced(&self.store, usize::MAX).unwrap();
        assert_eq!(events.iter().map(|record| record.messages.len() as u64).sum::<u64>(), ended);
    }

    fn fetch_all(&mut self) -> Vec<(JobId, Token)> {
        let mut leases = Vec::new();
        while leases.len() < usize::from(JOBS) {
            let before = leases.len();
            for out in self.apply(Command::Fetch { worker: WORKER, slots: JOBS.into() }) {
                if let QueueOutput::Deliver { jobs, .. } = out {
                    leases.extend(jobs.iter().map(|(job, token, _)| (job.id, *token)));
                }
            }
            assert!(leases.len() > before, "no job is delivered");
        }
        leases
    }

    fn report_all(&mut self, verdict: &Verdict) -> Command {
        let outcomes = self.fetch_all().into_iter().map(|(id, token)| (id, token, verdict.clone()));
        Command::Report { reply: REPLY, outcomes: outcomes.collect() }
    }

    fn after(&mut self, ms: u64) -> Command {
        self.now = Now { wall: self.now.wall.plus_ms(ms), mono: self.now.mono.plus_ms(ms) };
        Command::Tick
    }
}

/// A test case: its name, a function that modifies each job, and a setup that returns a command which
/// rewrites all jobs.
type Case = (&'static str, fn(&mut JobSpec), fn(&mut QueueWithStore) -> Command);

fn expires(job: &mut JobSpec) {
    job.options_mut().expires_at = Some(Timestamp(2_000));
}

const CASES: [Case; 11] = [
    (
        "worker returns without its jobs",
        |_| {},
        |queue| {
            queue.fetch_all();
            Command::Resume { worker: WORKER, leases: Vec::new(), reply: REPLY }
        },
    ),
    (
        "worker is lost",
        |_| {},
        |queue| {
            queue.fetch_all();
            Command::Lost { worker: WORKER, why: "gone".to_owned() }
        },
    ),
    (
        "leases run out",
        |_| {},
        |queue| {
            queue.fetch_all();
            queue.after(5_000)
        },
    ),
    ("all succeed", |_| {}, |queue| queue.report_all(&Verdict::Done(None))),
    (
        "all fail",
        |_| {},
        |queue| queue.report_all(&Verdict::Retry { error: "no".to_owned(), retry_in_ms: None }),
    ),
    ("all die", |_| {}, |queue| queue.report_all(&Verdict::Dead { error: "no".to_owned() })),
    ("all expire", expires, |queue| queue.after(5_000)),
    ("a fetch finds them expired", expires, |queue| {
        queue.after(5_000);
        Command::Fetch { worker: WORKER, slots: 1 }
    }),
    ("length limit", |_| {}, |_| Command::Trim(Length::default())),
    (
        "delayed jobs join their group",
        |job| {
            job.run_at = RunAt::AfterMs(100);
            job.options_mut().set_group(Some("a".to_owned()));
        },
        |queue| queue.after(5_000),
    ),
    (
        "their kind gets a limit",
        |_| {},
        |_| {
            let limits = QueueLimits { at_once: Some(1), rate: None };
            Command::SetKindLimits { reply: REPLY, kind: "work".to_owned(), limits }
        },
    ),
];

#[test]
fn large_command_is_split_into_batches_of_bounded_size() {
    const PAYLOAD_BYTES: usize = 1_000_000;
    for (name, change, prepare) in CASES {
        let mut queue = QueueWithStore::new(PAYLOAD_BYTES, change);
        let command = prepare(&mut queue);
        (queue.largest, queue.batches) = (0, 0);
        queue.apply(command);
        assert!(queue.largest < SPLIT_BYTES + 2 * PAYLOAD_BYTES, "{name}: {} bytes", queue.largest);
        assert!(queue.batches >= 4, "{name}: {} batches", queue.batches);
    }
}

#[test]
fn a_crash_between_two_batches_loses_no_job_and_no_event() {
    for (name, change, prepare) in CASES {
        let mut queue = QueueWithStore::new(10, change);
        let command = prepare(&mut queue);
        queue.queue.commits.set_split_bytes(0);
        (queue.crashes, queue.batches) = (true, 0);
        queue.apply(command);
        assert!(queue.batches >= usize::from(JOBS), "{name}: {} batches", queue.batches);
    }
}

#[test]
fn retry_of_many_dead_jobs_is_split_into_several_commits() {
    let mut queue = QueueWithStore::new(1_000_000, |_| {});
    let die = queue.report_all(&Verdict::Dead { error: "no".to_owned() });
    queue.apply(die);
    let stored = |n| read::by_id(&queue.store, 1, &queue.queue.lookup(id(n))).unwrap().map(|found| *found);
    let dead = (0..JOBS).filter_map(stored).collect();
    queue.largest = 0;
    queue.apply(Command::RetryDead { reply: REPLY, dead });
    assert!(queue.largest < 2 * SPLIT_BYTES, "{} bytes", queue.largest);
    assert_eq!(queue.queue.length().jobs, u64::from(JOBS));
}

#[test]
fn an_enqueue_that_cannot_fit_into_one_commit_is_refused() {
    let mut queue = QueueWithStore::new(10, |_| {});
    let payload = Payload::json(vec![b'1'; limits::PAYLOAD_BYTES_MAX]);
    let jobs = (100..116).map(|n| JobSpec { id: Some(id(n)), ..JobSpec::new("work", payload.clone()) });
    let new = NewJobs { jobs: jobs.collect(), ..NewJobs::default() };
    let refused = queue.queue.apply(queue.now, Command::Enqueue { reply: REPLY, new });
    assert!(matches!(refused, Err(Refusal::BadJob { index: 13, .. })), "{:?}", refused.err());
    assert_eq!(queue.queue.length().jobs, u64::from(JOBS));
}
