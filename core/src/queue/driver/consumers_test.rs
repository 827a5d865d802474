//! Tests how jobs are divided among consumers.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::*;
use crate::id::QueueName;
use crate::job::{JobSpec, Payload};
use crate::queue::driver::{Op, Output, Progress, SessionLink, WorkerEvent};
use crate::queue::{ChunkShape, DispatchMode, Memory, Queue, QueueConfig, Window};
use crate::time::Mono;

#[derive(Debug)]
struct Plain;

impl Shell for Plain {
    type Then = ();
    type Link = WorkerId;
    type Look = Infallible;
    type Exclusive = Infallible;
}

impl SessionLink for WorkerId {
    fn worker(&self) -> WorkerId {
        *self
    }

    fn session(&self) -> u64 {
        1
    }
}

/// A consumer that never acknowledges.
#[derive(Debug)]
struct Counter {
    jobs: AtomicU64,
    bytes: AtomicU64,
}

impl Consumer for Counter {
    fn credit(&self, _: usize) -> Length {
        let bytes = self.bytes.load(Relaxed);
        Length { jobs: if bytes == 0 { 0 } else { self.jobs.load(Relaxed) }, bytes }
    }

    fn charge(&self, jobs: Length) {
        self.jobs.fetch_sub(jobs.jobs, Relaxed);
        self.bytes.store(self.bytes.load(Relaxed).saturating_sub(jobs.bytes), Relaxed);
    }

    fn refund(&self, jobs: Length) {
        self.jobs.fetch_add(jobs.jobs, Relaxed);
    }

    fn deliver(&self, _: Vec<(Arc<Job>, Token, u32)>) {}
}

struct QueueWithConsumers {
    driver: Driver<Plain>,
    now: Now,
    progress: Progress,
    published: u128,
    /// How many jobs each worker has received, by the first byte of its id.
    received: [usize; 4],
    wake_ups: usize,
}

impl QueueWithConsumers {
    fn new() -> QueueWithConsumers {
        let now = Now { wall: Timestamp(1_000), mono: Mono(0) };
        let config = QueueConfig {
            epoch: 1,
            seed: 1,
            lease_ms: 1_000,
            resume_grace_ms: 200,
            window: Window::default(),
            chunk: ChunkShape::default(),
            dispatch: DispatchMode::Safe,
            memory: Memory::default(),
        };
        let (queue, first) = Queue::create(QueueName::default(), 1, config, now);
        let (driver, progress) = (Driver::new(queue, first, Plain), Progress::default());
        QueueWithConsumers { driver, now, progress, published: 0, received: [0; 4], wake_ups: 0 }
    }

    /// Runs operations until everything is durable and delivered.
    fn run(&mut self, ops: impl IntoIterator<Item = Op<Plain>>) {
        self.driver.take(ops);
        while let Some(output) = self.driver.poll(self.now) {
            match output {
                Output::Submit(ticket, _) => {
                    self.progress.answer(ticket, Ok(()));
                    self.driver.progressed(self.now, &self.progress);
                }
                Output::Find(_) => self.driver.found(self.now, Ok(super::super::StoreFindings::default())),
                Output::Send(worker, events) => events.iter().for_each(|event| match event {
                    WorkerEvent::Deliver { jobs, .. } => {
                        self.received[usize::from(worker.0[0])] += jobs.len();
                    }
                    _ => self.wake_ups += 1,
                }),
                _ => {}
            }
        }
    }

    fn subscribe(&mut self, no: u8, jobs: u64, (priority, single_active): (i32, bool)) -> Arc<Counter> {
        let counter = Arc::new(Counter { jobs: jobs.into(), bytes: u64::MAX.into() });
        let consumer = Arc::clone(&counter) as Arc<dyn Consumer>;
        self.consumer_op(no, ConsumerOp::Subscribe { consumer, priority, single_active });
        counter
    }

    fn consumer_op(&mut self, no: u8, op: ConsumerOp) {
        self.run([Op::Consumer(WorkerId([no; 16]), op)]);
    }

    fn jobs(&mut self, count: usize, change: impl Fn(&mut JobSpec)) -> Op<Plain> {
        let job = |_| {
            self.published += 1;
            let mut job = JobSpec::new("a", Payload::json("1"));
            job.id = Some(JobId(self.published.to_be_bytes()));
            change(&mut job);
            job
        };
        Op::Publish(NewJobs { jobs: (0..count).map(job).collect(), ..NewJobs::default() }, ())
    }

    fn publish(&mut self, count: usize) {
        let jobs = self.jobs(count, |_| {});
        self.run([jobs]);
    }
}

const PLAIN: (i32, bool) = (0, false);

#[test]
fn burst_of_jobs_is_divided_evenly_among_idle_consumers() {
    let mut queue = QueueWithConsumers::new();
    (0..4).for_each(|no| _ = queue.subscribe(no, 100, PLAIN));
    queue.publish(22);
    assert_eq!(queue.received, [6, 6, 5, 5]);
    queue.publish(1);
    assert_eq!(queue.received, [6, 6, 6, 5]);
}

#[test]
fn consumer_without_credit_is_skipped_and_the_other_consumers_get_its_jobs() {
    let mut queue = QueueWithConsumers::new();
    let counters = [(0, 100), (1, 2), (2, 100)].map(|(no, jobs)| queue.subscribe(no, jobs, PLAIN));
    queue.publish(30);
    assert_eq!(queue.received, [14, 2, 14, 0]);
    counters[1].jobs.store(1, Relaxed);
    queue.consumer_op(1, ConsumerOp::Wake);
    queue.publish(1);
    assert_eq!(queue.received, [14, 3, 14, 0]);
}

#[test]
fn low_priority_consumer_gets_jobs_only_when_higher_ones_have_no_credit() {
    let mut queue = QueueWithConsumers::new();
    queue.subscribe(0, 100, PLAIN);
    queue.subscribe(1, 7, (5, false));
    queue.publish(10);
    assert_eq!(queue.received, [3, 7, 0, 0]);
}

#[test]
fn standby_consumer_gets_the_jobs_when_the_single_active_consumer_unsubscribes() {
    let mut queue = QueueWithConsumers::new();
    (0..3).for_each(|no| _ = queue.subscribe(no, if no == 0 { 5 } else { 100 }, (0, true)));
    queue.publish(20);
    queue.consumer_op(2, ConsumerOp::Wake);
    assert_eq!(queue.received, [5, 0, 0, 0]);
    queue.consumer_op(0, ConsumerOp::Unsubscribe { keep: Vec::new() });
    assert_eq!(queue.received, [5, 20, 0, 0]);
}

#[test]
fn length_limit_drops_only_jobs_that_no_consumer_can_accept() {
    let mut queue = QueueWithConsumers::new();
    queue.subscribe(0, 70, PLAIN);
    let jobs = queue.jobs(100, |_| {});
    queue.run([jobs, Op::Tell(Command::Trim(Length { jobs: 10, ..Length::MAX }))]);
    assert_eq!((queue.received[0], queue.driver.queue().length().jobs), (70, 10));
}

#[test]
fn job_with_zero_ttl_is_offered_to_consumers_before_it_expires() {
    let mut queue = QueueWithConsumers::new();
    queue.subscribe(0, 7, PLAIN);
    let jobs = queue.jobs(10, |job| job.options_mut().expires_at = Some(EXPIRES_ON_ARRIVAL));
    queue.run([jobs]);
    queue.now.wall = queue.now.wall.plus_ms(1);
    queue.run([Op::Tell(Command::Tick)]);
    assert_eq!((queue.received[0], queue.driver.queue().length().jobs), (7, 0));
}

#[test]
fn delivery_to_a_consumer_stops_when_its_byte_credit_is_used_up() {
    let mut queue = QueueWithConsumers::new();
    queue.subscribe(0, 100, PLAIN).bytes.store(250_000, Relaxed);
    let jobs = queue.jobs(10, |job| job.payload.data = vec![b'1'; 100_000].into());
    queue.run([jobs]);
    assert_eq!(queue.received[0], 3);
}

#[test]
fn worker_fetch_stops_at_the_byte_limit() {
    let mut queue = QueueWithConsumers::new();
    let jobs = queue.jobs(8, |job| job.payload.data = vec![b'1'; limits::FETCH_BYTES_MAX / 4].into());
    queue.run([jobs, Op::Fetch { link: WorkerId([0; 16]), slots: 100 }]);
    assert_eq!((queue.received[0], queue.wake_ups), (4, 0));
}

#[test]
fn waiting_worker_is_woken_if_the_woken_consumer_has_no_credit() {
    let mut queue = QueueWithConsumers::new();
    let counter = queue.subscribe(0, 1, PLAIN);
    queue.run([Op::Fetch { link: WorkerId([1; 16]), slots: 1 }]);
    // Simulate another queue using up the consumer's shared credit.
    counter.jobs.store(0, Relaxed);
    queue.publish(1);
    assert_eq!((queue.received[0], queue.wake_ups), (0, 1));
}
