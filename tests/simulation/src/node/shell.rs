//! A queue of the server: the core's own [`Driver`], moved by the simulated disk, clock and sessions.
//!
//! While a read of the store is under way the queue stands still and everything else waits, as in the real actor.

use std::collections::{BTreeMap, VecDeque};

use windlass_core::queue::driver::{Driver, Output, Progress, StoreFindings, StoreQuery};
use windlass_core::queue::read::{self, ScanResult};
use windlass_core::queue::{Command, Deadline, Effects, LoadFrom, Queue, Reply, Ticket, Window};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::store::CommitError;
use windlass_core::wire::ReportResult;

use super::notes::{Note, Notes};
use super::{Local, Op, Then, worker_id};
use crate::disk::{Room, Source, Submission};
use crate::history::{Acted, Event, Process};
use crate::world::{Answer, NodeEvent, Planted, World};

/// Wait before batches that the disk had no room for are offered again.
const FULL_RETRY_MS: u64 = 250;
/// Wait before a batch that the writer had no room for is offered again.
const BUSY_RETRY_MS: u64 = 2;
/// Longest wait of gathered operations.
const GATHER_MS_MAX: u64 = 20;
/// Batches that wait for the store above which no new work is taken.
const IN_FLIGHT_MAX: usize = 64;

/// Something that arrives at a queue.
#[derive(Debug)]
pub enum Input {
    /// An operation.
    Op(Op),
    /// The mailbox is empty: operations that were gathered are carried out.
    Gathered,
    /// What became of batches.
    Answers(Vec<(Ticket, bool)>),
    /// What a load has found.
    Loaded(LoadFrom, ScanResult),
    /// Its time has come.
    Tick,
    /// Batches that did not fit, or that the writer had no room for, are offered again.
    Resend,
    /// Published jobs may have room.
    Retry,
}

/// A queue with its surroundings.
#[derive(Debug)]
pub struct Shell {
    driver: Driver<Notes>,
    progress: Progress,
    /// What the store is asked. `Some`: it was looked at when the wait began, and not when it ends.
    asked: Option<(StoreQuery, Option<StoreFindings>)>,
    late: VecDeque<Input>,
    timer: Option<(u64, Deadline)>,
    timers: u64,
    /// Whether published jobs that wait for room will be offered again.
    retries: bool,
    /// The last ticket before each batch, and the last of all.
    batches: (BTreeMap<Ticket, Ticket>, Ticket),
    /// Loads on their way.
    pub loads: u32,
}

impl Shell {
    /// The queue itself.
    #[must_use]
    pub fn queue(&self) -> &Queue {
        self.driver.queue()
    }

    /// The ticket before the first of the batch that ends with this one.
    #[must_use]
    pub fn batch_after(&self, ticket: Ticket) -> Ticket {
        self.batches.0.get(&ticket).copied().unwrap_or(ticket - 1)
    }

    /// Whether nothing is under way: no batch, no read.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.driver.is_idle() && !self.driver.is_waiting() && self.driver.has_no_ops()
    }
}

impl World {
    /// A queue begins, created or recovered.
    pub(crate) fn begin_shell(&mut self, queue: Queue, first: Effects) {
        let (q, wall) = (self.node.shells.len(), self.clock.now(self.at).wall);
        self.node.shells.push(Shell {
            driver: Driver::new(queue, first, Notes::new(q, wall)),
            progress: Progress::default(),
            asked: None,
            late: VecDeque::new(),
            timer: None,
            timers: 0,
            retries: false,
            batches: (BTreeMap::new(), 0),
            loads: 0,
        });
        self.carry_on(q);
    }

    /// A message to a queue. The judges want to know whose it is.
    pub(crate) fn queue_op(&mut self, q: usize, op: Op) {
        if let Op::Ask(command, then) = &op
            && let Some(request) = command.request()
        {
            let firing = match then {
                Then::Schedule { index } => self.node.schedules.nominal(*index).map(|at| (*index, at)),
                _ => None,
            };
            self.node.shells[q].driver.shell_mut().expect(request, then, firing);
        }
        self.queue_hears(q, Input::Op(op));
    }

    /// A sign of life that was sent then.
    pub(crate) fn queue_renews(&mut self, q: usize, of: Process, sent_at: u64) {
        self.node.shells[q].driver.shell_mut().expect_renewal(sent_at);
        self.queue_hears(q, Input::Op(Op::Tell(Command::Renew { worker: worker_id(of) })));
    }

    /// Something arrives at a queue.
    pub(crate) fn queue_hears(&mut self, q: usize, input: Input) {
        let now = self.clock.now(self.at);
        let shell = &mut self.node.shells[q];
        if shell.driver.is_waiting() {
            return shell.late.push_back(input);
        }
        match input {
            Input::Op(op) => {
                shell.driver.take([op]);
                if self.setup.gathers && self.rng.chance(500) {
                    let wait_ms = self.rng.below(GATHER_MS_MAX + 1);
                    return self.node_event(wait_ms, NodeEvent::Queue(q, Input::Gathered));
                }
            }
            Input::Gathered => {}
            Input::Answers(answers) => {
                for (ticket, fits) in answers {
                    let full = || CommitError::Full("the disk is full".to_owned());
                    shell.progress.answer(ticket, if fits { Ok(()) } else { Err(full()) });
                }
                shell.driver.progressed(now, &shell.progress);
            }
            Input::Loaded(from, found) => {
                shell.loads -= 1;
                let no = shell.driver.queue().no();
                shell.driver.loaded(now, no, from, Ok(found));
            }
            Input::Tick => shell.driver.tick(),
            Input::Retry => shell.retries = false,
            Input::Resend if !shell.driver.is_full() => {}
            Input::Resend if shell.progress.answered < shell.driver.submissions() => {
                return self.node_event(FULL_RETRY_MS, NodeEvent::Queue(q, Input::Resend));
            }
            Input::Resend => {
                self.disk.resume(shell.driver.queue().no());
                shell.progress.error = None;
                shell.driver.resend(&shell.progress);
            }
        }
        self.carry_on(q);
    }

    /// The store has answered what the queue waits for.
    pub(crate) fn read_done(&mut self, q: usize) {
        let now = self.clock.now(self.at);
        let shell = &mut self.node.shells[q];
        let Some((query, early)) = shell.asked.take() else { return };
        let no = shell.driver.queue().no();
        let found = early.map_or_else(|| query.ask(&self.disk, no), Ok);
        shell.driver.found(now, found);
        self.carry_on(q);
        while !self.node.shells[q].driver.is_waiting() {
            let Some(input) = self.node.shells[q].late.pop_front() else { break };
            self.queue_hears(q, input);
        }
    }

    /// What every message ends with.
    fn carry_on(&mut self, q: usize) {
        let now = self.clock.now(self.at);
        let closed = self.no_new_work(q);
        self.node.shells[q].driver.set_closed(closed);
        loop {
            let output = self.node.shells[q].driver.poll(now);
            self.take_notes(q);
            let Some(output) = output else { break };
            self.carry_out(q, output);
        }
        let batches = self.node.shells[q].driver.batches() as u64;
        self.stats.in_flight_max = self.stats.in_flight_max.max(batches);
        self.share_memory(q);
        self.write_on();
        let shell = &mut self.node.shells[q];
        if shell.driver.published().jobs > 0 && !std::mem::replace(&mut shell.retries, true) {
            self.node_event(FULL_RETRY_MS, NodeEvent::Queue(q, Input::Retry));
        }
        self.set_timer(q);
    }

    /// What the queue has decided is told to the judges.
    fn take_notes(&mut self, q: usize) {
        while let Some(note) = self.node.shells[q].driver.shell_mut().take() {
            match note {
                Note::Shown(wall) => {
                    self.stats.commands += 1;
                    self.facts.shown(q, wall);
                }
                Note::Event(event) => self.emit(*event),
                Note::Broken(text) => self.violated("conservation", format!("queue {q}: {text}"), None),
            }
        }
    }

    fn carry_out(&mut self, q: usize, output: Output<Notes>) {
        let shell = &mut self.node.shells[q];
        match output {
            Output::Answer(then, answer) => self.way_back(q, then, answer_of(answer)),
            Output::Submit(..) if self.rng.chance(10) => {
                shell.driver.writer_busy();
                self.node_event(BUSY_RETRY_MS, NodeEvent::Queue(q, Input::Resend));
            }
            Output::Submit(ticket, batch) => {
                let (after, last) = &mut shell.batches;
                after.entry(ticket).or_insert(*last);
                *last = ticket.max(*last);
                self.disk.submit(Submission { source: Source::Queue(q), ticket, batch });
            }
            Output::Send(worker, events) => {
                if let Some(link) = shell.driver.link(&worker) {
                    let session = link.session;
                    self.node.local.push_back(Local::Session { session, queue: q, events });
                }
            }
            Output::Find(query) => {
                let no = shell.driver.queue().no();
                let early = self.rng.chance(500).then(|| query.ask(&self.disk, no));
                let early = early.map(|found| found.expect("the simulated disk is never damaged"));
                shell.asked = Some((query, early));
                self.after_read(NodeEvent::Read(q));
            }
            Output::Load(from) => {
                self.stats.loads += 1;
                shell.loads += 1;
                self.after_read(NodeEvent::Scan(q, from));
            }
            Output::Full(_) => self.node_event(FULL_RETRY_MS, NodeEvent::Queue(q, Input::Resend)),
            Output::Died(_) | Output::Announced => {}
            Output::Fault(text) => self.emit(Event::Fault { queue: q, text }),
            Output::Stopped(error) => self.emit(Event::Fault { queue: q, text: error.to_string() }),
            Output::Look(look, _) => match look {},
            Output::Turn(turn, _) => match turn {},
        }
    }

    /// Why no new work is taken, if so.
    fn no_new_work(&self, q: usize) -> Option<ApiError> {
        let driver = &self.node.shells[q].driver;
        let full = driver.is_full() || self.disk.room() != Room::Ample;
        let code = if full { ErrorCode::StoreFull } else { ErrorCode::Busy };
        let busy = driver.batches() >= IN_FLIGHT_MAX || !driver.all_submitted();
        (full || busy).then(|| ApiError::new(code, ""))
    }

    /// Memory is shared with other queues: now and then the window becomes smaller and the queue is parked, or the window grows again.
    fn share_memory(&mut self, q: usize) {
        // Often while the store is asked, when nothing may leave memory.
        let per_mille = if self.node.shells[q].driver.is_waiting() { 400 } else { 40 };
        if self.planted == Some(Planted::NoWindows) || !self.rng.chance(per_mille) {
            return;
        }
        let whole = self.setup.window;
        let half = Window { jobs: (whole.jobs / 2).max(2), load: (whole.load / 2).max(1), ..whole };
        let window = if self.rng.chance(500) { half } else { whole };
        let now = self.clock.now(self.at).mono;
        if let Some(queue) = self.node.shells[q].driver.queue_mut() {
            queue.resize(window);
            if window == half {
                queue.park(now);
            }
        }
    }

    /// The store is looked at for a load; the answer comes later.
    pub(crate) fn scan(&mut self, q: usize, from: LoadFrom) {
        let no = self.node.shells[q].queue().no();
        let found = read::load(&self.disk, no, from.clone()).expect("the simulated disk is never damaged");
        self.after_read(NodeEvent::Queue(q, Input::Loaded(from, found)));
    }

    /// The timer has rung.
    pub(crate) fn timer_rang(&mut self, q: usize, number: u64) {
        let now = self.clock.now(self.at);
        let timer = &mut self.node.shells[q].timer;
        let Some((_, deadline)) = timer.take_if(|(armed, _)| *armed == number) else { return };
        if deadline.is_due(now) {
            self.queue_hears(q, Input::Tick);
        } else {
            self.arm(q, deadline, 0);
        }
    }

    fn set_timer(&mut self, q: usize) {
        let shell = &mut self.node.shells[q];
        let next = shell.driver.next_deadline();
        if shell.timer.is_some_and(|(_, armed)| armed.is_in_time_for(&next)) {
            return;
        }
        shell.timer = None;
        if next != Deadline::default() {
            // A deadline that is due but was not settled by the last tick waits a little.
            self.arm(q, next, 1);
        }
    }

    fn arm(&mut self, q: usize, deadline: Deadline, least_ms: u64) {
        let shell = &mut self.node.shells[q];
        shell.timers += 1;
        let number = shell.timers;
        shell.timer = Some((number, deadline));
        if let Some(at) = self.clock.wakes_at(self.at, deadline.wall, deadline.mono) {
            self.node_event((at - self.at).max(least_ms), NodeEvent::Timer(q, number));
        }
    }
}

/// An answer as clients and sessions get it.
fn answer_of(answer: Result<Reply, ApiError>) -> Answer {
    match answer {
        Ok(Reply::Enqueued(answers)) => {
            Answer::Enqueued(answers.iter().map(|answer| (answer.id, answer.duplicate)).collect())
        }
        Ok(Reply::Reported(results)) => {
            Answer::Reported(results.iter().map(|result| *result == ReportResult::Recorded).collect())
        }
        Ok(Reply::Resumed { kept, lost }) => Answer::Resumed(kept, lost),
        Ok(Reply::Job(job)) => Answer::Acted(Acted::Job(job.state)),
        Ok(Reply::Done(_)) => Answer::Acted(Acted::Done),
        Ok(Reply::Refused(_)) => Answer::Refused("by the queue"),
        Err(error) if error.code == ErrorCode::StoreFull => Answer::Refused("the disk is full"),
        Err(error) if error.code == ErrorCode::Busy => Answer::Refused("busy"),
        Err(_) => Answer::Refused("by the queue"),
    }
}
