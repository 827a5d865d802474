//! Runs one queue of the simulated server by connecting the core's real [`Driver`] to the simulated disk,
//! clock and sessions.
//!
//! Like the real queue actor, this one processes no other input while it waits for a lookup in the store.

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

/// The delay before resending batches that a full disk refused.
const FULL_RETRY_MS: u64 = 250;
/// The delay before resending a batch that a busy writer refused.
const BUSY_RETRY_MS: u64 = 2;
/// The maximum time for which operations are collected before they are executed.
const GATHER_MS_MAX: u64 = 20;
/// The number of batches in flight at which a queue stops accepting new work.
const IN_FLIGHT_MAX: usize = 64;

/// An input to a queue.
#[derive(Debug)]
pub enum Input {
    /// An operation from a client, a session or a schedule.
    Op(Op),
    /// The actor's mailbox is empty, so it executes the operations that it has collected.
    Gathered,
    /// For each submitted batch, whether it was committed.
    Answers(Vec<(Ticket, bool)>),
    /// The jobs that were loaded from the store.
    Loaded(LoadFrom, ScanResult),
    /// The queue's timer has fired.
    Tick,
    /// Resends the batches that a full disk or a busy writer refused.
    Resend,
    /// Retries the published messages that the queue could not accept because it had no space.
    Retry,
}

/// A queue's driver with its timer and its pending reads and writes.
#[derive(Debug)]
pub struct QueueActor {
    driver: Driver<Notes>,
    progress: Progress,
    /// The store query that the queue is waiting for. The simulation reads the store either when the wait
    /// starts, in which case the result is kept here, or when it ends.
    asked: Option<(StoreQuery, Option<StoreFindings>)>,
    late: VecDeque<Input>,
    timer: Option<(u64, Deadline)>,
    timers: u64,
    /// Whether a retry is scheduled for the published messages that the queue had no space for.
    retries: bool,
    /// The boundaries of the submitted batches. The map links the last ticket of each batch to the last
    /// ticket of the previous batch. The second value is the last ticket submitted so far.
    batches: (BTreeMap<Ticket, Ticket>, Ticket),
    /// The number of requests in flight that load jobs from the store.
    pub loads: u32,
}

impl QueueActor {
    /// Returns the core's queue.
    pub fn queue(&self) -> &Queue {
        self.driver.queue()
    }

    /// Finds the batch that ends with `ticket`, and returns the last ticket of the previous batch.
    pub fn batch_after(&self, ticket: Ticket) -> Ticket {
        self.batches.0.get(&ticket).copied().unwrap_or(ticket - 1)
    }

    /// Returns whether the queue has no pending batch, lookup or operation.
    pub fn is_idle(&self) -> bool {
        self.driver.is_idle() && !self.driver.is_waiting() && self.driver.has_no_ops()
    }
}

impl World {
    /// Starts running a queue that was created or recovered.
    pub(crate) fn start_actor(&mut self, queue: Queue, first: Effects) {
        let (q, wall) = (self.node.actors.len(), self.clock.now(self.at).wall);
        self.node.actors.push(QueueActor {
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
        self.poll_driver(q);
    }

    /// Passes an operation to a queue and records its caller for the checkers.
    pub(crate) fn queue_op(&mut self, q: usize, op: Op) {
        if let Op::Ask(command, then) = &op
            && let Some(request) = command.request()
        {
            let firing = match then {
                Then::Schedule { index } => self.node.schedules.nominal(*index).map(|at| (*index, at)),
                _ => None,
            };
            self.node.actors[q].driver.shell_mut().expect(request, then, firing);
        }
        self.on_queue_input(q, Input::Op(op));
    }

    /// Passes a worker's heartbeat to a queue.
    pub(crate) fn queue_renews(&mut self, q: usize, of: Process, sent_at: u64) {
        self.node.actors[q].driver.shell_mut().expect_renewal(sent_at);
        self.on_queue_input(q, Input::Op(Op::Tell(Command::Renew { worker: worker_id(of) })));
    }

    /// Handles an input to a queue, or defers it while the queue waits for the store.
    pub(crate) fn on_queue_input(&mut self, q: usize, input: Input) {
        let now = self.clock.now(self.at);
        let actor = &mut self.node.actors[q];
        if actor.driver.is_waiting() {
            return actor.late.push_back(input);
        }
        match input {
            Input::Op(op) => {
                actor.driver.take([op]);
                if self.setup.gathers && self.rng.chance(500) {
                    let wait_ms = self.rng.below(GATHER_MS_MAX + 1);
                    return self.node_event(wait_ms, NodeEvent::Queue(q, Input::Gathered));
                }
            }
            Input::Gathered => {}
            Input::Answers(answers) => {
                for (ticket, fits) in answers {
                    let full = || CommitError::Full("the disk is full".to_owned());
                    actor.progress.answer(ticket, if fits { Ok(()) } else { Err(full()) });
                }
                actor.driver.progressed(now, &actor.progress);
            }
            Input::Loaded(from, found) => {
                actor.loads -= 1;
                let no = actor.driver.queue().no();
                actor.driver.loaded(now, no, from, Ok(found));
            }
            Input::Tick => actor.driver.tick(),
            Input::Retry => actor.retries = false,
            Input::Resend if !actor.driver.is_full() => {}
            Input::Resend if actor.progress.answered < actor.driver.submissions() => {
                return self.node_event(FULL_RETRY_MS, NodeEvent::Queue(q, Input::Resend));
            }
            Input::Resend => {
                self.disk.resume(actor.driver.queue().no());
                actor.progress.error = None;
                actor.driver.resend(&actor.progress);
            }
        }
        self.poll_driver(q);
    }

    /// Completes the store query that a queue is waiting for, and then handles the deferred inputs.
    pub(crate) fn read_done(&mut self, q: usize) {
        let now = self.clock.now(self.at);
        let actor = &mut self.node.actors[q];
        let Some((query, early)) = actor.asked.take() else { return };
        let no = actor.driver.queue().no();
        let found = early.map_or_else(|| query.ask(&self.disk, no), Ok);
        actor.driver.found(now, found);
        self.poll_driver(q);
        while !self.node.actors[q].driver.is_waiting() {
            let Some(input) = self.node.actors[q].late.pop_front() else { break };
            self.on_queue_input(q, input);
        }
    }

    /// Polls the driver, executes its outputs and resets its timer. This runs after every input.
    fn poll_driver(&mut self, q: usize) {
        let now = self.clock.now(self.at);
        let closed = self.no_new_work(q);
        self.node.actors[q].driver.set_closed(closed);
        loop {
            let output = self.node.actors[q].driver.poll(now);
            self.take_notes(q);
            let Some(output) = output else { break };
            self.execute(q, output);
        }
        let batches = self.node.actors[q].driver.batches() as u64;
        self.stats.in_flight_max = self.stats.in_flight_max.max(batches);
        self.share_memory(q);
        self.start_commit();
        let actor = &mut self.node.actors[q];
        if actor.driver.published().jobs > 0 && !std::mem::replace(&mut actor.retries, true) {
            self.node_event(FULL_RETRY_MS, NodeEvent::Queue(q, Input::Retry));
        }
        self.set_timer(q);
    }

    /// Passes the events that were recorded for the queue to the checkers.
    fn take_notes(&mut self, q: usize) {
        while let Some(note) = self.node.actors[q].driver.shell_mut().take() {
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

    fn execute(&mut self, q: usize, output: Output<Notes>) {
        let actor = &mut self.node.actors[q];
        match output {
            Output::Answer(then, answer) => self.send_reply(q, then, answer_of(answer)),
            Output::Submit(..) if self.rng.chance(10) => {
                actor.driver.writer_busy();
                self.node_event(BUSY_RETRY_MS, NodeEvent::Queue(q, Input::Resend));
            }
            Output::Submit(ticket, batch) => {
                let (after, last) = &mut actor.batches;
                after.entry(ticket).or_insert(*last);
                *last = ticket.max(*last);
                self.disk.submit(Submission { source: Source::Queue(q), ticket, batch });
            }
            Output::Send(worker, events) => {
                if let Some(link) = actor.driver.link(&worker) {
                    let session = link.stream;
                    self.node.local.push_back(Local::Session { session, queue: q, events });
                }
            }
            Output::Find(query) => {
                let no = actor.driver.queue().no();
                let early = self.rng.chance(500).then(|| query.ask(&self.disk, no));
                let early = early.map(|found| found.expect("the simulated disk is never damaged"));
                actor.asked = Some((query, early));
                self.after_read(NodeEvent::Read(q));
            }
            Output::Load(from) => {
                self.stats.loads += 1;
                actor.loads += 1;
                self.after_read(NodeEvent::Scan(q, from));
            }
            Output::Full(_) => self.node_event(FULL_RETRY_MS, NodeEvent::Queue(q, Input::Resend)),
            Output::Died(_) | Output::Announced | Output::JobsEnded | Output::RunDeleted(_) => {}
            Output::Fault(text) => self.emit(Event::Fault { queue: q, text }),
            Output::Stopped(error) => self.emit(Event::Fault { queue: q, text: error.to_string() }),
            Output::Look(look, _) => match look {},
            Output::Exclusive(turn, _) => match turn {},
        }
    }

    /// Returns the error for new work if the disk is full or the writer is busy.
    fn no_new_work(&self, q: usize) -> Option<ApiError> {
        let driver = &self.node.actors[q].driver;
        let full = driver.is_full() || self.disk.room() != Room::Ample;
        let code = if full { ErrorCode::StoreFull } else { ErrorCode::Busy };
        let busy = driver.batches() >= IN_FLIGHT_MAX || !driver.all_submitted();
        (full || busy).then(|| ApiError::new(code, ""))
    }

    /// Simulates memory pressure from other queues. At random, it either halves the queue's in-memory window
    /// and evicts its waiting jobs, or restores the window.
    fn share_memory(&mut self, q: usize) {
        // Apply memory pressure more often during a store query, to test that the queue does not evict jobs
        // at that time.
        let per_mille = if self.node.actors[q].driver.is_waiting() { 400 } else { 40 };
        if self.planted == Some(Planted::NoWindows) || !self.rng.chance(per_mille) {
            return;
        }
        let whole = self.setup.window;
        let half = Window { jobs: (whole.jobs / 2).max(2), load: (whole.load / 2).max(1), ..whole };
        let window = if self.rng.chance(500) { half } else { whole };
        let now = self.clock.now(self.at).mono;
        if let Some(queue) = self.node.actors[q].driver.queue_mut() {
            queue.resize(window);
            if window == half {
                queue.park(now);
            }
        }
    }

    /// Reads the jobs that a queue has requested from the store now, and passes them to the queue after a
    /// delay.
    pub(crate) fn scan(&mut self, q: usize, from: LoadFrom) {
        let no = self.node.actors[q].queue().no();
        let found = read::load(&self.disk, no, from.clone()).expect("the simulated disk is never damaged");
        self.after_read(NodeEvent::Queue(q, Input::Loaded(from, found)));
    }

    /// Handles a queue's timer, unless a newer timer has replaced it.
    pub(crate) fn on_queue_timer(&mut self, q: usize, number: u64) {
        let now = self.clock.now(self.at);
        let timer = &mut self.node.actors[q].timer;
        let Some((_, deadline)) = timer.take_if(|(armed, _)| *armed == number) else { return };
        if deadline.is_due(now) {
            self.on_queue_input(q, Input::Tick);
        } else {
            self.arm(q, deadline, 0);
        }
    }

    fn set_timer(&mut self, q: usize) {
        let actor = &mut self.node.actors[q];
        let next = actor.driver.next_deadline();
        if actor.timer.is_some_and(|(_, armed)| armed.is_in_time_for(&next)) {
            return;
        }
        actor.timer = None;
        if next != Deadline::default() {
            // Wait at least 1 ms, so that a deadline that is still due after a tick does not cause a busy
            // loop.
            self.arm(q, next, 1);
        }
    }

    fn arm(&mut self, q: usize, deadline: Deadline, least_ms: u64) {
        let actor = &mut self.node.actors[q];
        actor.timers += 1;
        let number = actor.timers;
        actor.timer = Some((number, deadline));
        if let Some(at) = self.clock.wakes_at(self.at, deadline.wall, deadline.mono) {
            self.node_event((at - self.at).max(least_ms), NodeEvent::Timer(q, number));
        }
    }
}

/// Converts a queue's reply into the form that clients and sessions receive.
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
        Err(_)
        | Ok(
            Reply::Saved(_) | Reply::Waits(_) | Reply::Declared(_) | Reply::Claimant(_) | Reply::Presence(_),
        ) => Answer::Refused("by the queue"),
    }
}
