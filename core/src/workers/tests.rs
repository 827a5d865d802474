//! Runs the table of workers with two real queues, whose commits are durable at once.

mod fetches;
mod http;
mod liveness;
mod reservations;

use std::convert::Infallible;
use std::sync::Arc;

use super::*;
use crate::access::Caller;
use crate::id::{QueueName, RequestId};
use crate::job::{AttemptOutcome, JobSpec, JobState, Payload};
use crate::queue::driver::{Driver, Output, Progress, SessionLink, Shell, WorkerEvent};
use crate::queue::{ChunkShape, DispatchMode, Kinds, Memory, NewJobs, Queue, QueueConfig, Reply, Window};
use crate::requests::{ApiError, HeldLease, JobView};
use crate::time::{Now, Timestamp};
use crate::wire::ReportResult;

const TIMING: Timing = Timing { heartbeat_ms: 1_000, lease_ms: 8_000, grace_ms: 3_000 };

#[derive(Default)]
struct TestHost {
    requests: u64,
    is_revoked: bool,
}

struct TestShell;

impl Shell for TestShell {
    type Then = ();
    type Link = SessionId;
    type Look = Infallible;
    type Exclusive = Infallible;
}

impl SessionLink for SessionId {
    fn worker(&self) -> WorkerId {
        self.holder
    }

    fn session(&self) -> u64 {
        self.number
    }
}

/// A connection, known by its number.
#[derive(Clone)]
struct Socket(u32);

impl Connection<QueueName> for Socket {}

impl Host for TestHost {
    type Shell = TestShell;
    type Queue = QueueName;
    type Connection = Socket;
    type Reply = ();

    fn name_of(queue: &QueueName) -> &QueueName {
        queue
    }

    fn open_link(&mut self, session: SessionId) -> SessionId {
        session
    }

    fn with_labels(link: &SessionId, _: &Arc<[String]>) -> SessionId {
        *link
    }

    fn is_live(&self, _: &Caller) -> bool {
        !self.is_revoked
    }

    fn is_short_of_memory(&self) -> bool {
        false
    }

    fn random(&mut self) -> u64 {
        0
    }

    fn next_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }
}

struct Namespace {
    workers: Workers<TestHost>,
    queues: BTreeMap<QueueName, (Driver<TestShell>, Progress)>,
    now: Now,
    conditions: Conditions,
    /// Whether the events of queues wait in `events` instead of reaching the table.
    delays_events: bool,
    events: VecDeque<(SessionId, QueueName, Vec<WorkerEvent>)>,
    /// The results of fetches that the test has not looked at.
    fetched: VecDeque<Result<Vec<FetchedJob<QueueName>>, ApiError>>,
    closed: Vec<u32>,
    expired: Vec<Reservation>,
}

fn name(text: &str) -> QueueName {
    text.parse().unwrap()
}

fn caller() -> Arc<Caller> {
    Arc::new(Caller::process())
}

fn request(queues: &[&str], count: u32, wait_ms: u64) -> Fetch<QueueName> {
    let queues = queues.iter().map(|queue| (name(queue), 1)).collect();
    Fetch { queues, strict: true, count, kinds: Kinds::new(&["work"]), labels: Arc::default(), wait_ms }
}

impl Namespace {
    /// Creates the queues `a` and `b`.
    fn new() -> Namespace {
        let now = Now { wall: Timestamp(1_000_000), mono: Mono(0) };
        let create = |(queue, no)| {
            let config = QueueConfig {
                epoch: 1,
                seed: 1,
                lease_ms: TIMING.queue_lease_ms(),
                resume_grace_ms: TIMING.grace_ms,
                window: Window::default(),
                chunk: ChunkShape::default(),
                dispatch: DispatchMode::Safe,
                memory: Memory::default(),
            };
            let (state, first) = Queue::create(name(queue), no, config, now);
            (name(queue), (Driver::new(state, first, TestShell), Progress::default()))
        };
        Namespace {
            workers: Workers::new(TestHost::default(), TIMING, Limits::default()),
            queues: [("a", 1), ("b", 2)].map(create).into(),
            now,
            conditions: Conditions::default(),
            delays_events: false,
            events: VecDeque::new(),
            fetched: VecDeque::new(),
            closed: Vec::new(),
            expired: Vec::new(),
        }
    }

    /// Gives the table an input, and then carries out everything that follows from it.
    fn change<T>(&mut self, input: impl FnOnce(&mut Workers<TestHost>, Now) -> T) -> T {
        let result = input(&mut self.workers, self.now);
        loop {
            match self.workers.next_effect() {
                Some(Effect::Tell(queue, ops)) => _ = self.operate(&queue, ops),
                Some(Effect::Poll(_, queue, op)) => _ = self.operate(&queue, vec![op]),
                Some(Effect::Fetched((), fetched)) => self.fetched.push_back(fetched),
                Some(Effect::Close(socket)) => self.closed.push(socket.0),
                Some(Effect::Expired(reservation)) => self.expired.push(reservation),
                Some(Effect::StoreLongLeases(_)) => self.workers.long_leases_stored(true),
                Some(Effect::Limit(..) | Effect::Log(..)) => {}
                None if self.delays_events => return result,
                None => match self.events.pop_front() {
                    Some((session, queue, events)) => {
                        self.workers.receive(self.now.mono, session, &queue, events);
                    }
                    None => return result,
                },
            }
        }
    }

    /// Replaces the table with an empty one, as in a restart. The queues go on, so its numbers must continue.
    fn replace_table(&mut self) {
        let (host, last_number) = (std::mem::take(self.workers.host_mut()), self.workers.shared.last_number);
        self.workers = Workers::new(host, TIMING, Limits::default());
        self.workers.shared.last_number = last_number;
    }

    /// Runs operations on a queue, and returns its last reply.
    fn operate(&mut self, queue: &QueueName, ops: Vec<Op<TestShell>>) -> Option<Result<Reply, ApiError>> {
        let (driver, progress) = self.queues.get_mut(queue).unwrap();
        driver.take(ops);
        let (mut reply, mut has_submitted) = (None, false);
        loop {
            match driver.poll(self.now) {
                Some(Output::Submit(ticket, _)) => {
                    progress.answer(ticket, Ok(()));
                    has_submitted = true;
                }
                Some(Output::Send(worker, events)) => {
                    self.events.extend(driver.link(&worker).map(|session| (*session, queue.clone(), events)));
                }
                Some(Output::Answer((), answer)) => reply = Some(answer),
                Some(_) => {}
                None if std::mem::take(&mut has_submitted) => driver.progressed(self.now, progress),
                None => return reply,
            }
        }
    }

    /// Advances the clocks to `ms` after the start, with all ticks that are due meanwhile.
    fn run_until(&mut self, ms: u64) {
        while self.now.mono.0 < ms {
            let next = self.workers.next_deadline().0.clamp(self.now.mono.0, ms);
            self.now = Now { wall: Timestamp(1_000_000 + next), mono: Mono(next) };
            let conditions = self.conditions;
            self.change(|workers, now| workers.tick(now.mono, conditions));
            for queue in ["a", "b"] {
                self.operate(&name(queue), vec![Op::Tell(Command::Tick)]);
            }
            self.change(|_, _| ());
        }
    }

    /// Enqueues job `n`, which uses an attempt if it is lost.
    fn enqueue(&mut self, queue: &str, n: u8, change: impl FnOnce(&mut JobSpec)) {
        let mut job = JobSpec { id: Some(JobId([n; 16])), ..JobSpec::new("work", Payload::json("1")) };
        job.meta_mut().redeliver = Some(false);
        change(&mut job);
        let new = NewJobs { jobs: vec![job], ..NewJobs::default() };
        let reply = self.workers.host_mut().next_request();
        self.operate(&name(queue), vec![Op::Ask(Command::Enqueue { reply, new }, ())]);
        self.change(|_, _| ());
    }

    /// Returns job `n` of queue `a`.
    fn job(&self, n: u8) -> JobView {
        self.queues[&name("a")].0.queue().find(&JobId([n; 16]), &None).unwrap()
    }

    /// Returns how the first run of job `n` has ended, or `None` while it goes on.
    fn first_run(&self, n: u8) -> Option<AttemptOutcome> {
        self.job(n).attempts[0].outcome
    }

    /// Returns the leases from the oldest fetch that has ended.
    fn take_fetched(&mut self) -> Vec<HeldLease> {
        self.fetched
            .pop_front()
            .expect("a fetch has ended")
            .unwrap()
            .into_iter()
            .map(|job| job.held)
            .collect()
    }

    fn report(&mut self, held: &HeldLease, verdict: Verdict) -> ReportResult {
        let (queue, outcomes) = (held.lease.queue.clone(), vec![(held.lease.id, held.lease.token, verdict)]);
        let mut report =
            self.change(|workers, now| workers.begin_report(now.mono, held.worker, queue, outcomes));
        let answer = report.valid.take().map_or(Ok(Vec::new()), |(queue, outcomes)| {
            let reply = self.workers.host_mut().next_request();
            self.operate(&queue, vec![Op::Ask(Command::Report { reply, outcomes }, ())]).unwrap()?.try_into()
        });
        self.change(|workers, now| workers.end_report(now.mono, report, answer)).unwrap()[0]
    }

    fn open(&mut self, holder: WorkerId, liveness: Liveness, socket: u32) -> Result<SessionId, ApiError> {
        let details = Details { name: "w".to_owned(), gossip_id: "w".to_owned(), ..Details::default() };
        let arrival =
            Arrival { holder, details, liveness, caller: caller(), connection: Some(Socket(socket)) };
        self.change(|workers, now| workers.open(now, arrival)).map(|(session, _)| session)
    }

    /// Opens a connection of the Faktory process with this number.
    fn connect(&mut self, process: u8, socket: u32) -> SessionId {
        self.open(ids::faktory_holder([process; 6], true, socket), Liveness::faktory(true), socket).unwrap()
    }

    fn close(&mut self, session: SessionId) {
        self.change(|workers, now| workers.close(now.mono, session, false));
    }

    fn fetch(&mut self, session: SessionId, request: Fetch<QueueName>) -> FetchId {
        self.change(|workers, now| workers.fetch(now.mono, session, request, ()))
    }

    fn statuses(&self) -> Vec<String> {
        self.workers.list(self.now.mono).into_iter().map(|listed| listed.view.status).collect()
    }
}
