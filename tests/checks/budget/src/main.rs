//! Runs a number of jobs through one hot path of the core: `windlass-budget PATH JOBS`.
//! `tests/checks/budget/check` runs it under cachegrind with two job counts. The difference gives the
//! instructions per job, independent of the machine and its load.

use std::process::ExitCode;

use bytes::BytesMut;
use windlass_core::id::{JobId, QueueName, RequestId, WorkerId};
use windlass_core::job::{JobSpec, Payload, RunAt};
use windlass_core::limits;
use windlass_core::queue::driver::{Driver, Op, Output, Progress, SessionLink, Shell, WorkerEvent};
use windlass_core::queue::{
    ChunkShape, Command, DispatchMode, Effects, Memory, NewJobs, Queue, QueueConfig, QueueOutput, Reply,
    Window,
};
use windlass_core::requests::{ApiError, Request, ops};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::wire::{ClientFrame, Token, Verdict, decode_exact, encode_frame, next_frame};

/// The number of jobs in one enqueue, fetch or report.
const BATCH: u64 = 500;
const START: Now = Now { wall: Timestamp(1_767_614_400_000), mono: Mono(0) };

/// A benchmarked code path: its name, and the function that runs a given number of jobs through it.
type Path = (&'static str, fn(u64));

/// All measured hot paths.
const PATHS: [Path; 7] = [
    ("enqueue_bulk", enqueue_bulk),
    ("enqueue_single", enqueue_single),
    ("life", life),
    ("driver", driver),
    ("delayed", delayed),
    ("grouped", grouped),
    ("wire", wire),
];

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let path = PATHS.iter().find(|(name, _)| args.first().is_some_and(|wanted| wanted == name));
    match (path, args.get(1).and_then(|jobs| jobs.parse().ok())) {
        (Some((_, run)), Some(jobs)) => {
            run(jobs);
            ExitCode::SUCCESS
        }
        _ => {
            for (name, _) in PATHS {
                println!("{name}");
            }
            ExitCode::from(2)
        }
    }
}

/// A queue whose batches become durable immediately.
struct HotQueue {
    queue: Queue,
    now: Now,
    jobs: u64,
}

/// Creates a queue and returns it with its initial effects.
fn queue() -> (Queue, Effects) {
    let tuning = QueueConfig {
        epoch: 1,
        seed: 7,
        lease_ms: limits::LEASE_MS_DEFAULT,
        resume_grace_ms: limits::RESUME_GRACE_MS_DEFAULT,
        window: Window { jobs: usize::MAX / 2, bytes: usize::MAX / 2, load: 1 },
        chunk: ChunkShape::default(),
        dispatch: DispatchMode::Fast,
        memory: Memory::default(),
    };
    Queue::create(QueueName::default(), 1, tuning, START)
}

impl HotQueue {
    fn new() -> HotQueue {
        let (queue, effects) = queue();
        let mut hot = HotQueue { queue, now: START, jobs: 0 };
        hot.settle(effects);
        hot
    }

    fn apply(&mut self, command: Command) -> Vec<QueueOutput> {
        let effects = self.queue.apply(self.now, command).expect("the command is valid");
        self.settle(effects)
    }

    fn settle(&mut self, effects: Effects) -> Vec<QueueOutput> {
        if let Some(ticket) = effects.ticket {
            self.queue.apply(self.now, Command::Durable(ticket)).expect("Command::Durable cannot fail");
        }
        effects.outs.into_iter().map(|(_, out)| out).collect()
    }

    fn enqueue(&mut self, count: u64, run_at: RunAt) {
        self.enqueue_all((0..count).map(|n| spec(self.jobs + n, run_at)).collect());
    }

    fn enqueue_all(&mut self, jobs: Vec<JobSpec>) {
        self.jobs += jobs.len() as u64;
        let new = NewJobs { jobs, known: Vec::new(), alongside: Vec::new(), receipts: Vec::new() };
        self.apply(Command::Enqueue { reply: RequestId(self.jobs), new });
    }

    fn run_some(&mut self) -> u64 {
        let worker = WorkerId([3; 16]);
        let outs = self.apply(Command::Fetch { worker, slots: BATCH as u32 });
        let delivered: Vec<(JobId, Token, Verdict)> = outs
            .into_iter()
            .filter_map(|out| match out {
                QueueOutput::Deliver { jobs, .. } => Some(jobs),
                _ => None,
            })
            .flatten()
            .map(|(job, token, _)| (job.id, token, Verdict::Done(None)))
            .collect();
        let count = delivered.len() as u64;
        self.apply(Command::Report { reply: RequestId(0), outcomes: delivered });
        count
    }
}

fn spec(number: u64, run_at: RunAt) -> JobSpec {
    let mut spec = JobSpec::new("send_email", Payload::json(vec![b'1'; 100]));
    spec.id = Some(JobId::v7(START.wall, u128::from(number) << 32));
    spec.run_at = run_at;
    spec
}

fn enqueue_bulk(jobs: u64) {
    let mut hot = HotQueue::new();
    (0..jobs / BATCH).for_each(|_| hot.enqueue(BATCH, RunAt::Now));
}

fn enqueue_single(jobs: u64) {
    let mut hot = HotQueue::new();
    (0..jobs).for_each(|_| hot.enqueue(1, RunAt::Now));
}

/// Enqueues, delivers and completes the jobs in batches.
fn life(jobs: u64) {
    let mut hot = HotQueue::new();
    for _ in 0..jobs / BATCH {
        hot.enqueue(BATCH, RunAt::Now);
        assert_eq!(hot.run_some(), BATCH, "all ready jobs are delivered");
    }
}

/// A stub that stands in for the server, so that the queue's driver can run without one.
struct Server;

impl Shell for Server {
    type Then = Box<dyn FnOnce(Result<Reply, ApiError>)>;
    type Link = Session;
    type Look = ();
    type Exclusive = ();
}

/// The only session of the only worker.
struct Session;

impl SessionLink for Session {
    fn worker(&self) -> WorkerId {
        WorkerId([3; 16])
    }

    fn session(&self) -> u64 {
        1
    }
}

/// Returns a callback that asserts that the operation succeeded.
fn expect_ok() -> Box<dyn FnOnce(Result<Reply, ApiError>)> {
    Box::new(|answer| assert!(answer.is_ok(), "the operation succeeds"))
}

/// Runs an operation, makes all its batches durable, and returns the delivered jobs.
fn drive(
    driver: &mut Driver<Server>,
    progress: &mut Progress,
    op: Op<Server>,
) -> Vec<(JobId, Token, Verdict)> {
    let mut delivered = Vec::new();
    driver.take([op]);
    loop {
        let mut batches = Vec::new();
        while let Some(output) = driver.poll(START) {
            match output {
                Output::Answer(then, answer) => then(answer),
                Output::Submit(ticket, _) => batches.push(ticket),
                Output::Send(_, events) => {
                    for event in events {
                        let WorkerEvent::Deliver { jobs, .. } = event else { continue };
                        delivered.extend(
                            jobs.into_iter().map(|(job, token, _)| (job.id, token, Verdict::Done(None))),
                        );
                    }
                }
                _ => {}
            }
        }
        if batches.is_empty() {
            return delivered;
        }
        batches.into_iter().for_each(|ticket| progress.answer(ticket, Ok(())));
        driver.progressed(START, progress);
    }
}

/// Enqueues, delivers and completes the jobs one at a time, with one driver operation for each step.
fn driver(jobs: u64) {
    let (queue, first) = queue();
    let mut driver = Driver::new(queue, first, Server);
    let mut progress = Progress::default();
    for number in 0..jobs {
        let new = NewJobs { jobs: vec![spec(number, RunAt::Now)], ..NewJobs::default() };
        let reply = RequestId(number);
        let enqueue = Command::Enqueue { reply, new };
        drive(&mut driver, &mut progress, Op::Ask(enqueue, expect_ok()));
        let outcomes = drive(&mut driver, &mut progress, Op::Fetch { link: Session, slots: 1 });
        assert_eq!(outcomes.len(), 1, "the job is delivered");
        drive(&mut driver, &mut progress, Op::Ask(Command::Report { reply, outcomes }, expect_ok()));
    }
}

/// Enqueues, delivers and completes jobs that are delayed by one second.
fn delayed(jobs: u64) {
    let mut hot = HotQueue::new();
    for _ in 0..jobs / BATCH {
        hot.enqueue(BATCH, RunAt::AfterMs(1_000));
        hot.now.wall = hot.now.wall.plus_ms(1_000);
        hot.apply(Command::Tick);
        assert_eq!(hot.run_some(), BATCH, "all due jobs are delivered");
    }
}

/// Enqueues, delivers and completes jobs while a thousand groups have a backlog.
fn grouped(jobs: u64) {
    let mut hot = HotQueue::new();
    let enqueue = |hot: &mut HotQueue, count| {
        let of_group = |number| {
            let mut spec = spec(number, RunAt::Now);
            spec.options_mut().set_group(Some(format!("customer-{}", number % 1_000)));
            spec
        };
        let jobs = (hot.jobs..hot.jobs + count).map(of_group).collect();
        hot.enqueue_all(jobs);
    };
    enqueue(&mut hot, 5_000);
    for _ in 0..jobs / BATCH {
        enqueue(&mut hot, BATCH);
        assert_eq!(hot.run_some(), BATCH, "a full batch is delivered");
    }
}

/// Encodes and decodes enqueue requests.
fn wire(jobs: u64) {
    for batch in 0..jobs / BATCH {
        let jobs = (0..BATCH).map(|n| spec(batch * BATCH + n, RunAt::Now)).collect();
        let body = Request::from(ops::Enqueue { queue: QueueName::default(), jobs });
        let mut out = BytesMut::new();
        encode_frame(&mut out, &ClientFrame::Call { request: batch, body });
        let frame = next_frame(&mut out, limits::FRAME_BYTES_MAX)
            .expect("the frame is within the size limit")
            .expect("the frame is complete");
        let back: ClientFrame = decode_exact(&frame).expect("an encoded frame can be decoded");
        assert!(matches!(back, ClientFrame::Call { .. }), "the decoded frame has the wrong type");
    }
}
