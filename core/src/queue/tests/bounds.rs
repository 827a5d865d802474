//! Tests that waiting jobs stay within the memory bounds however large they are, that loading terminates, and
//! that every job is delivered.

use std::sync::Arc;

use crate::id::{JobId, QueueName, RequestId, WorkerId};
use crate::job::{Chunk, DeletedBitmap, Job, JobSpec, Payload, RunAt};
use crate::limits;
use crate::queue::*;
use crate::store::keys::{ChunkKey, ChunkPosition, queue_range};
use crate::store::memory::MemoryStore;
use crate::store::{Batch, Store, Write};
use crate::time::{Mono, Now, Timestamp};

const NO: u32 = 1;
const ANN: WorkerId = WorkerId([1; 16]);
/// A queue that requests this many loads in a row is assumed to be in an endless loop.
const LOADS_MAX: usize = 200;

/// A queue with an in-memory store, in which every batch is durable immediately.
struct Rig {
    queue: Queue,
    store: MemoryStore,
    now: Now,
    window: Window,
    delivered: Vec<u64>,
}

fn config(window: Window) -> QueueConfig {
    QueueConfig {
        epoch: 1,
        seed: 1,
        lease_ms: 600_000,
        resume_grace_ms: 600_000,
        window,
        chunk: ChunkShape::default(),
        dispatch: DispatchMode::Fast,
        memory: Memory::default(),
    }
}

fn id(number: u64) -> JobId {
    JobId::v7(Timestamp(1_000), u128::from(number))
}

impl Rig {
    fn new(window: Window) -> Rig {
        let now = Now { wall: Timestamp(1_000), mono: Mono(0) };
        let (queue, effects) = Queue::create(QueueName::default(), NO, config(window), now);
        let mut rig = Rig { queue, store: MemoryStore::new(), now, window, delivered: Vec::new() };
        rig.take(effects);
        rig
    }

    fn apply(&mut self, command: Command) {
        let effects = self.queue.apply(self.now, command).unwrap();
        self.take(effects);
    }

    /// Executes the effects, and all effects that follow from them.
    fn take(&mut self, effects: Effects) {
        let mut todo = vec![effects];
        let mut loads = 0;
        while let Some(effects) = todo.pop() {
            let batch = Batch { writes: effects.writes, ..Batch::default() };
            self.store.commit(vec![batch]).into_iter().for_each(|done| done.unwrap());
            let mut next = Vec::from_iter(effects.ticket.map(Command::Durable));
            for (_, out) in effects.outs {
                match out {
                    QueueOutput::Load(from) => {
                        loads += 1;
                        assert!(loads < LOADS_MAX, "the queue never stops loading: {from:?}");
                        let found = read::load(&self.store, NO, from.clone()).unwrap();
                        next.push(Command::Loaded { from, found: found.stored, exhausted: found.exhausted });
                    }
                    QueueOutput::Deliver { jobs, .. } => {
                        let number = |job: &Job| u128::from_be_bytes(job.id.0) as u64 & 0xffff;
                        self.delivered.extend(jobs.iter().map(|(job, ..)| number(job)));
                    }
                    QueueOutput::Fault(text) => panic!("{text}"),
                    _ => {}
                }
            }
            todo.extend(next.into_iter().map(|command| self.queue.apply(self.now, command).unwrap()));
            // Memory may briefly hold a full window of jobs plus the result of one load.
            let (held, window) = self.queue.held();
            let largest = window.bytes.max(limits::LOAD_BYTES_MAX) + limits::LOAD_BYTES_MAX;
            assert!(held <= largest, "{held} bytes are held, {} are allowed", window.bytes);
        }
    }

    fn enqueue(
        &mut self,
        numbers: std::ops::Range<u64>,
        payload_bytes: usize,
        run_at: impl Fn(u64) -> RunAt,
    ) {
        let payload = Payload::json(vec![b'1'; payload_bytes]);
        let jobs = numbers.map(|number| {
            let mut spec = JobSpec::new("work", payload.clone());
            (spec.id, spec.run_at) = (Some(id(number)), run_at(number));
            spec
        });
        let new =
            NewJobs { jobs: jobs.collect(), known: Vec::new(), alongside: Vec::new(), receipts: Vec::new() };
        self.apply(Command::Enqueue { reply: RequestId(1), new });
    }

    /// Applies a command that requests a load, and returns that load instead of executing it.
    fn without_its_load(&mut self, command: Command) -> LoadFrom {
        let mut effects = self.queue.apply(self.now, command).unwrap();
        let load = effects.outs.iter().position(|(_, out)| matches!(out, QueueOutput::Load(_)));
        let QueueOutput::Load(from) = effects.outs.remove(load.unwrap()).1 else {
            unreachable!("the output at this position is a load")
        };
        self.take(effects);
        from
    }

    /// Restarts the queue, so that all jobs are only in the store.
    fn restart(&mut self) {
        let effects = self.recover();
        self.take(effects);
    }

    fn recover(&mut self) -> Effects {
        let record = self.store.get(&crate::store::keys::queue_key(self.queue.name())).unwrap().unwrap();
        let record = QueueRecord::from_bytes(&record).unwrap();
        let (name, config) = (self.queue.name().clone(), config(self.window));
        let (queue, effects) = read::recover(&self.store, name, record, config, self.now).unwrap();
        self.queue = queue;
        effects
    }

    fn fetch(&mut self, slots: u32) {
        self.apply(Command::Fetch { worker: ANN, slots });
    }
}

#[test]
fn loading_large_jobs_stays_within_the_memory_limit() {
    let mut rig = Rig::new(Window::default());
    for request in 0..30 {
        rig.enqueue(request * 100..(request + 1) * 100, 16 * 1024, |_| RunAt::Now);
    }
    rig.restart();
    (0..300).for_each(|_| rig.fetch(10));
    assert!(rig.delivered.iter().copied().eq(0..3_000), "all jobs are delivered in order");
}

#[test]
fn large_delayed_jobs_are_not_loaded_and_evicted_in_a_loop() {
    let mut rig = Rig::new(Window::default());
    for request in 0..50 {
        let spread = |number| RunAt::AfterMs(60_000 + number / 7);
        let together = |_| RunAt::AfterMs(61_000);
        let numbers = request * 100..(request + 1) * 100;
        if request % 2 == 0 {
            rig.enqueue(numbers, 8 * 1024, spread);
        } else {
            rig.enqueue(numbers, 8 * 1024, together);
        }
    }
    rig.restart();
    rig.now.wall = Timestamp(100_000);
    rig.apply(Command::Tick);
    (0..500).for_each(|_| rig.fetch(10));
    rig.delivered.sort_unstable();
    assert!(rig.delivered.iter().copied().eq(0..5_000), "all jobs are delivered");
}

#[test]
fn delayed_job_larger_than_the_memory_limit_still_becomes_ready() {
    let mut rig = Rig::new(Window { jobs: 64, bytes: 1_024, load: 32 });
    rig.enqueue(0..3, 64 * 1024, |number| RunAt::AfterMs(500 - number));
    rig.restart();
    rig.now.wall = Timestamp(2_000);
    rig.apply(Command::Tick);
    (0..3).for_each(|_| rig.fetch(1));
    assert_eq!(rig.delivered, [2, 1, 0]);
}

/// Only one of the two jobs fits into memory. The job without labels must stay in memory until a worker can
/// start it. If it were evicted, its higher priority would cause it to be reloaded immediately.
#[test]
fn large_jobs_that_need_different_workers_are_all_delivered() {
    let mut rig = Rig::new(Window { jobs: 64, bytes: 100_000, load: 32 });
    let large = |number| {
        let mut spec = JobSpec::new("work", Payload::json(vec![b'1'; 60_000]));
        spec.id = Some(id(number));
        spec
    };
    let (mut first, mut second) = (large(0), large(1));
    first.options_mut().set_group(Some("a".to_owned()));
    second.set_needs(&["eu"]);
    second.priority = -1;
    rig.apply(Command::SetLabels { worker: ANN, labels: Arc::from(["eu".to_owned()]) });
    for job in [second, first] {
        let new = NewJobs { jobs: vec![job], ..NewJobs::default() };
        rig.apply(Command::Enqueue { reply: RequestId(1), new });
    }
    for _ in 0..20 {
        rig.now = Now { wall: rig.now.wall.plus_ms(50), mono: rig.now.mono.plus_ms(50) };
        rig.apply(Command::Tick);
        rig.fetch(1);
    }
    rig.delivered.sort_unstable();
    assert_eq!(rig.delivered, [0, 1]);
}

/// Ready jobs and delayed jobs are loaded concurrently after a restart, and the ready jobs may arrive first.
#[test]
fn job_that_became_due_before_a_restart_runs_before_lower_priority_jobs() {
    let mut rig = Rig::new(Window::default());
    rig.enqueue(0..20, 10, |_| RunAt::Now);
    let mut urgent = JobSpec::new("work", Payload::json("1"));
    (urgent.id, urgent.run_at, urgent.priority) = (Some(id(20)), RunAt::AfterMs(500), 9);
    let new = NewJobs { jobs: vec![urgent], known: Vec::new(), alongside: Vec::new(), receipts: Vec::new() };
    rig.apply(Command::Enqueue { reply: RequestId(1), new });
    rig.now.wall = Timestamp(2_000);
    let effects = rig.recover();
    let loads = |out: &(Release, QueueOutput)| {
        if let QueueOutput::Load(from) = &out.1 { Some(from.clone()) } else { None }
    };
    let mut loads = effects.outs.iter().filter_map(loads).collect::<Vec<_>>();
    rig.take(Effects { outs: Vec::new(), ..effects });
    loads.sort_by_key(|from| matches!(from, LoadFrom::Timers { .. }));
    assert!(matches!(loads[..], [LoadFrom::Ready { .. }, LoadFrom::Timers { .. }]), "{loads:?}");
    for from in loads {
        rig.fetch(1);
        assert!(rig.delivered.is_empty());
        let found = read::load(&rig.store, NO, from.clone()).unwrap();
        rig.apply(Command::Loaded { from, found: found.stored, exhausted: found.exhausted });
    }
    (0..3).for_each(|_| rig.fetch(1));
    assert_eq!(rig.delivered, [20, 0, 1]);
}

#[test]
fn jobs_enqueued_during_a_load_from_the_store_are_not_skipped() {
    let mut rig = Rig::new(Window { jobs: 32, load: 16, ..Window::default() });
    rig.enqueue(0..56, 10, |_| RunAt::Now);
    // The second load is requested when all batches are durable, so the queue expects it to find every job.
    let first = rig.without_its_load(Command::Fetch { worker: ANN, slots: 32 });
    let found = read::load(&rig.store, NO, first.clone()).unwrap();
    let second = rig.without_its_load(Command::Loaded { from: first, found: found.stored, exhausted: false });
    let found = read::load(&rig.store, NO, second.clone()).unwrap();
    assert!(found.exhausted && found.stored.len() == 8, "the load reaches the end of the chunk");
    rig.enqueue(56..96, 10, |_| RunAt::Now);
    rig.apply(Command::Loaded { from: second, found: found.stored, exhausted: true });
    (0..7).for_each(|_| rig.fetch(10));
    assert!(rig.delivered.iter().copied().eq(0..96), "all jobs are delivered in order");
}

/// The first job of a chunk still exists, and the next few were deleted. A scan must skip those and reach the
/// later jobs.
#[test]
fn scan_skips_jobs_deleted_from_a_chunk() {
    for row in [ChunkPosition::Ready { priority: 0 }, ChunkPosition::Timer { run_at: Timestamp(7) }] {
        let store = MemoryStore::new();
        let key = |first| ChunkKey { row, first };
        let job = |number| Job {
            id: id(number),
            kind: "work".to_owned(),
            payload: Payload::json("1"),
            priority: 0,
            enqueued_at: Timestamp(7),
            run_at: Timestamp(7),
            options: None,
            redelivers: false,
            past: None,
        };
        let chunk = |first| Chunk::encode((first..first + 10).map(job).collect::<Vec<_>>().iter());
        let mut holes = DeletedBitmap::default();
        assert!((1..10).all(|index| holes.add(index)));
        let mut writes = vec![Write::Put { key: key(1).deleted_key(NO), value: holes.encode() }];
        writes.extend([1, 11].map(|first| Write::Put { key: key(first).key(NO), value: chunk(first) }));
        store.commit(vec![Batch { writes, ..Batch::default() }]).into_iter().for_each(|done| done.unwrap());
        let region = row.place(0).region();
        let (first, end) = queue_range(region, NO);
        let scan = |from: &[u8], limit| {
            let found = read::scan(&store, from, &end, limit).unwrap();
            (found.stored.iter().map(|stored| stored.job.id).collect::<Vec<_>>(), found.exhausted)
        };
        assert_eq!(scan(&first, 4), (vec![id(1)], false));
        for limit in 1..=9 {
            let behind = row.place(2).key(NO);
            assert_eq!(scan(&behind, limit), ((11..11 + limit as u64).map(id).collect(), false));
        }
        assert_eq!(scan(&row.place(11).key(NO), 11), ((11..21).map(id).collect(), true));
        // A range whose start is after its end is empty.
        assert_eq!(scan(&[region + 1], 4), (vec![], true));
    }
}
