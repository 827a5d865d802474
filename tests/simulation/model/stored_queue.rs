//! Wraps a queue with a store that commits and reads immediately, for the tests of kinds, labels and
//! fairness.

use std::collections::{BTreeSet, VecDeque};

use windlass_core::id::{JobId, QueueName, RequestId, WorkerId};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::queue::{
    ChunkShape, Command, DispatchMode, Effects, Kinds, LoadFrom, Memory, NewJobs, Queue, QueueConfig,
    QueueOutput, QueueRecord, Window, invariants, read,
};
use windlass_core::requests::GroupLimits;
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store, keys};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::wire::{Token, Verdict};

const NO: u32 = 1;
/// More consecutive reads than this are treated as an endless loop.
const LOADS_MAX: usize = 5_000;
pub(crate) const REPLY: RequestId = RequestId(0);

/// The number of a job, counted from 0 in order of arrival, and its lease.
pub(crate) type Leased = (usize, Token);

pub(crate) struct StoredQueue {
    pub(crate) queue: Queue,
    pub(crate) store: MemoryStore,
    pub(crate) now: Now,
    /// Workers that were woken and have not fetched since.
    pub(crate) woken: BTreeSet<u8>,
    /// Whether the invariants are checked after every command, which takes time in proportion to the jobs in
    /// memory.
    pub(crate) checks: bool,
    /// The most jobs that a load has requested from one group.
    pub(crate) longest_group_read: usize,
    config: QueueConfig,
    enqueued: usize,
    delivered: Vec<Leased>,
}

/// Returns a job with the given kind and required labels. An empty `group` means no group.
pub(crate) fn job(kind: &str, group: &str, labels: &[&str]) -> JobSpec {
    let mut spec = JobSpec::new(kind, Payload::json("1"));
    spec.set_needs(labels);
    if !group.is_empty() {
        spec.options_mut().set_group(Some(group.to_owned()));
    }
    spec
}

fn job_id(number: usize) -> JobId {
    JobId((number as u128).to_be_bytes())
}

impl StoredQueue {
    pub(crate) fn new(window: Window) -> StoredQueue {
        let now = Now { wall: Timestamp(1_000), mono: Mono(0) };
        let config = QueueConfig {
            epoch: 1,
            seed: 1,
            lease_ms: u64::from(u32::MAX),
            resume_grace_ms: u64::from(u32::MAX),
            window,
            chunk: ChunkShape { jobs_min: 2, jobs_max: 4, ..ChunkShape::default() },
            dispatch: DispatchMode::Fast,
            memory: Memory::default(),
        };
        let (queue, effects) = Queue::create(QueueName::default(), NO, config, now);
        let (store, woken, delivered) = (MemoryStore::new(), BTreeSet::new(), Vec::new());
        let mut harness = StoredQueue {
            queue,
            store,
            now,
            woken,
            checks: true,
            longest_group_read: 0,
            config,
            enqueued: 0,
            delivered,
        };
        harness.execute(effects);
        harness
    }

    pub(crate) fn apply(&mut self, command: Command) {
        let effects = self.queue.apply(self.now, command).expect("the command is valid");
        self.execute(effects);
    }

    fn execute(&mut self, mut effects: Effects) {
        let mut next = VecDeque::new();
        for _ in 0..LOADS_MAX {
            let batch = Batch { writes: effects.writes, ..Batch::default() };
            assert!(
                self.store.commit(vec![batch]).iter().all(Result::is_ok),
                "the memory store accepts every batch"
            );
            next.extend(effects.ticket.map(Command::Durable));
            effects.outs.into_iter().for_each(|(_, out)| next.extend(self.handle(out)));
            if self.checks {
                invariants::check(&self.queue).expect("the queue is consistent");
            }
            let Some(command) = next.pop_front() else { return };
            effects = self.queue.apply(self.now, command).expect("the command is valid");
        }
        panic!("the queue never stops reading");
    }

    fn handle(&mut self, out: QueueOutput) -> Option<Command> {
        match out {
            QueueOutput::Load(from) => {
                if let LoadFrom::Groups { lanes, .. } = &from {
                    let limits = lanes.iter().map(|lane| lane.limit);
                    self.longest_group_read = limits.fold(self.longest_group_read, usize::max);
                }
                let found = read::load(&self.store, NO, from.clone()).expect("the memory store can be read");
                return Some(Command::Loaded { from, found: found.stored, exhausted: found.exhausted });
            }
            QueueOutput::Deliver { jobs, .. } => {
                for (job, token, attempt) in jobs {
                    assert_eq!(attempt, 1, "no job of these tests uses an attempt");
                    self.delivered
                        .push((usize::try_from(u128::from_be_bytes(job.id.0)).expect("small"), token));
                }
            }
            QueueOutput::WakeUp { worker } => _ = self.woken.insert(worker.0[0]),
            QueueOutput::Fault(text) => panic!("fault: {text}"),
            _ => {}
        }
        None
    }

    /// Enqueues jobs in one request, and returns the number of the first.
    pub(crate) fn enqueue(&mut self, jobs: impl IntoIterator<Item = JobSpec>) -> usize {
        let (first, mut jobs) = (self.enqueued, jobs.into_iter().collect::<Vec<_>>());
        jobs.iter_mut().zip(first..).for_each(|(job, number)| job.id = Some(job_id(number)));
        self.enqueued += jobs.len();
        self.apply(Command::Enqueue { reply: REPLY, new: NewJobs { jobs, ..NewJobs::default() } });
        first
    }

    pub(crate) fn connect(&mut self, worker: u8, kinds: &[&str], labels: &[&str]) {
        let (worker, labels) = (WorkerId([worker; 16]), labels.iter().map(|l| (*l).to_owned()).collect());
        self.apply(Command::SetKinds { worker, kinds: Kinds::new(kinds) });
        self.apply(Command::SetLabels { worker, labels });
    }

    pub(crate) fn limit(&mut self, groups: &str, limits: GroupLimits) {
        self.apply(Command::set_group_limits(REPLY, groups, limits));
    }

    /// Fetches a job, retrying for as long as the queue wakes the worker.
    pub(crate) fn fetch(&mut self, worker: u8) -> Option<Leased> {
        for _ in 0..LOADS_MAX {
            self.woken.remove(&worker);
            self.apply(Command::Fetch { worker: WorkerId([worker; 16]), slots: 1 });
            if !self.delivered.is_empty() || !self.woken.contains(&worker) {
                return self.delivered.pop();
            }
        }
        panic!("the queue never stops waking the worker");
    }

    /// Fetches like a worker that waits up to `ms` for a wake-up.
    pub(crate) fn fetch_within(&mut self, worker: u8, ms: u64) -> Option<Leased> {
        let (until, mut leased) = (self.now.mono.plus_ms(ms), self.fetch(worker));
        while leased.is_none()
            && let Some(at) = self.queue.next_deadline().mono.filter(|at| *at <= until)
        {
            self.pass(at.0.saturating_sub(self.now.mono.0).max(1));
            leased = if self.woken.contains(&worker) { self.fetch(worker) } else { None };
        }
        leased
    }

    pub(crate) fn finish(&mut self, (number, token): Leased) {
        let outcomes = vec![(job_id(number), token, Verdict::Done(None))];
        self.apply(Command::Report { reply: REPLY, outcomes });
    }

    /// Runs the next job of a worker for 10 ms, and returns its number.
    pub(crate) fn run(&mut self, worker: u8) -> Option<usize> {
        let leased = self.fetch_within(worker, 60_000)?;
        self.pass(10);
        self.finish(leased);
        Some(leased.0)
    }

    pub(crate) fn pass(&mut self, ms: u64) {
        self.now = Now { wall: self.now.wall.plus_ms(ms), mono: self.now.mono.plus_ms(ms) };
        self.apply(Command::Tick);
    }

    pub(crate) fn restart(&mut self) {
        let record = self.store.get(&keys::queue_key(self.queue.name())).expect("the store can be read");
        let record = QueueRecord::from_bytes(&record.expect("the queue is stored"))
            .expect("the queue record is valid");
        self.config.epoch += 1;
        let recovered = read::recover(&self.store, QueueName::default(), record, self.config, self.now);
        let (queue, effects) = recovered.expect("recovery succeeds");
        self.queue = queue;
        self.woken.clear();
        self.execute(effects);
    }
}
