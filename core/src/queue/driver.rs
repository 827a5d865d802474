//! Everything between a queue and the world, without input or output: which answer waits for which batch, what is sent again
//! after a full disk, what a later session of a worker makes void.
//!
//! ```text
//!   operations, answers of the store, ticks ──► Driver ──► poll: answers, events, batches, questions for the store
//! ```
//!
//! Whoever runs it calls one of the inputs ([`Driver::take`], [`Driver::progressed`], [`Driver::found`], [`Driver::loaded`],
//! [`Driver::tick`], [`Driver::resend`], [`Driver::go_on`]) and then [`Driver::poll`] until it returns nothing.

mod batches;
mod consumers;
mod op;
mod sessions;
mod state;

pub use consumers::{Consumer, ConsumerOp, EXPIRES_ON_ARRIVAL};
pub use op::{DeadAct, Op, Output, Progress, SessionLink, Shell, StoreFindings, StoreQuery, WorkerEvent};

use std::collections::VecDeque;
use std::fmt;

use batches::Batches;
use consumers::Consumers;
use sessions::Sessions;

use super::id_map::{IdHash, KeyMap};
use super::read::ScanResult;
use super::{
    Command, Effects, Length, LoadFrom, Lookup, Queue, QueueOutput, Refusal, Release, Reply, Ticket,
};
use crate::id::{RequestId, WorkerId};
use crate::requests::{ApiError, ErrorCode};
use crate::store::keys::QueueNo;
use crate::store::{CommitError, ReadError};
use crate::time::Now;

/// What may leave when a ticket is durable.
struct HeldOutput {
    ticket: Ticket,
    out: QueueOutput,
    /// The session that it is meant for, if it is for a worker that has one.
    session: Option<u64>,
}

/// A queue with all that is under way around it.
pub struct Driver<S: Shell> {
    queue: Queue,
    shell: S,
    pending: VecDeque<Op<S>>,
    /// Published jobs that wait for room.
    publishes: VecDeque<Op<S>>,
    published: Length,
    /// What the store is asked for. Nothing else happens until it has answered, so that operations keep their order.
    asking: Option<Op<S>>,
    /// What the surroundings do next, while the queue stands still.
    turn: Option<(S::Turn, S::Then)>,
    standing: bool,
    askers: KeyMap<RequestId, S::Then>,
    held: VecDeque<HeldOutput>,
    durable: Ticket,
    batches: Batches,
    sessions: Sessions<S::Link>,
    consumers: Consumers,
    outputs: VecDeque<Output<S>>,
    /// Whether the disk was full when the writer last answered.
    full: bool,
    /// Whether the writer has just had no room.
    busy: bool,
    /// Why no new jobs are taken, if so.
    closed: Option<ApiError>,
    stopped: Option<CommitError>,
    /// Numbers of its own requests, from the end down, where nobody else has any.
    requests: u64,
}

impl<S: Shell> fmt::Debug for Driver<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver").field("queue", &self.queue).finish_non_exhaustive()
    }
}

impl<S: Shell> Driver<S> {
    /// Takes on a queue, with the effects of creating or recovering it.
    pub fn new(queue: Queue, first: Effects, shell: S) -> Driver<S> {
        let seed = queue.tuning.seed;
        let mut driver = Driver {
            batches: Batches::new(queue.no()),
            queue,
            shell,
            pending: VecDeque::new(),
            publishes: VecDeque::new(),
            published: Length::default(),
            asking: None,
            turn: None,
            standing: false,
            askers: KeyMap::with_hasher(IdHash::new(seed)),
            held: VecDeque::new(),
            durable: 0,
            sessions: Sessions::new(seed),
            consumers: Consumers::default(),
            outputs: VecDeque::new(),
            full: false,
            busy: false,
            closed: None,
            stopped: None,
            requests: u64::MAX,
        };
        driver.shell.decided(&driver.queue, Ok(&first));
        driver.carry_out(first);
        driver
    }

    /// Takes operations, in order. New jobs must have ids.
    pub fn take(&mut self, ops: impl IntoIterator<Item = Op<S>>) {
        // `extend` is dearer for the one operation that most messages have.
        ops.into_iter().for_each(|op| self.pending.push_back(op));
    }

    /// From now on new jobs are refused with this error, or taken.
    pub fn set_closed(&mut self, why: Option<ApiError>) {
        self.closed = why;
    }

    /// The next thing to do. After `None` all that the last input brought about is done, or waits for an answer.
    pub fn poll(&mut self, now: Now) -> Option<Output<S>> {
        loop {
            if let Some(output) = self.outputs.pop_front() {
                return Some(output);
            }
            if self.is_waiting() {
                break;
            }
            if let Some(next) = self.next_pending() {
                self.begin(now, next);
                continue;
            }
            // These come last, so that jobs which arrived together are handed out together.
            match self.sessions.next_woken() {
                Some((worker, slots)) => self.fetch(now, worker, slots),
                None if self.consumers.is_due => self.serve_consumers(now),
                None => break,
            }
        }
        let may_write = self.stopped.is_none() && !self.full && !self.busy;
        if may_write && let Some((ticket, batch)) = self.batches.next() {
            return Some(Output::Submit(ticket, batch));
        }
        if let Some((worker, events)) = self.sessions.next_events() {
            return Some(Output::Send(worker, events));
        }
        // The writer may have room again when the next input comes.
        self.busy = false;
        self.turn.take().map(|(turn, then)| Output::Turn(turn, then))
    }

    /// Published jobs wait while no new ones are taken. Those that have waited go in batches, each when the writer has got the one
    /// before it.
    fn next_pending(&mut self) -> Option<Op<S>> {
        let is_open = || self.closed.is_none() && self.batches.all_sent();
        if !self.publishes.is_empty() && (self.stopped.is_some() || is_open()) {
            return self.publishes.pop_front().inspect(|op| self.published = self.published - op.published());
        }
        loop {
            let is_behind = !self.publishes.is_empty();
            match self.pending.pop_front()? {
                op @ Op::Publish(..) if self.closed.is_some() || is_behind => {
                    self.published = self.published + op.published();
                    self.publishes.push_back(op);
                }
                // It makes room for the jobs that were published before it.
                op @ Op::Tell(Command::Trim(_)) if is_behind => self.publishes.push_back(op),
                next => return Some(next),
            }
        }
    }

    /// Whether the driver waits for [`Driver::found`] or [`Driver::go_on`], and may get no other input.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.asking.is_some() || self.standing
    }

    fn begin(&mut self, now: Now, op: Op<S>) {
        match op {
            Op::Turn(turn, then) if self.stopped.is_none() => {
                self.standing = true;
                self.turn = Some((turn, then));
            }
            mut op => match self.unknown(now, &mut op) {
                Some(query) => {
                    self.asking = Some(op);
                    self.outputs.push_back(Output::Find(query));
                }
                None => self.operate(now, op, StoreFindings::default()),
            },
        }
    }

    /// What only the store can say about the jobs of an operation.
    fn unknown(&mut self, now: Now, op: &mut Op<S>) -> Option<StoreQuery> {
        self.queue.look_at(now.wall);
        let id = match op {
            Op::Ask(Command::Enqueue { new, .. }, _) | Op::Publish(new, _) => {
                let ids: Vec<Lookup> = self.queue.suspects(new.jobs.iter().filter_map(|job| job.id));
                let keys = self.queue.unknown_keys(&new.jobs);
                return (!ids.is_empty() || !keys.is_empty()).then_some(StoreQuery::Ids(ids, keys));
            }
            Op::Ask(command, _) => {
                let id = command.known_mut()?.0;
                if let Some(key) = self.queue.unknown_key_of(&id) {
                    return Some(StoreQuery::Ids(Vec::new(), vec![key]));
                }
                id
            }
            Op::Read(id, _) => (*id)?,
            Op::Dead { ids, .. } => return Some(StoreQuery::Dead(std::mem::take(ids))),
            _ => return None,
        };
        self.queue.may_store(&id).then(|| StoreQuery::Job(self.queue.lookup(id)))
    }

    /// The store has answered.
    pub fn found(&mut self, now: Now, mut found: Result<StoreFindings, ReadError>) {
        let holders = found.as_mut().map(|found| std::mem::take(&mut found.holders));
        self.queue.set_key_holders(holders.unwrap_or_default());
        match (self.asking.take(), found) {
            (Some(op), Ok(found)) => self.operate(now, op, found),
            (Some(op), Err(error)) => self.outputs.extend(op.refuse(unreadable(&error))),
            (None, _) => {}
        }
        self.queue.set_key_holders(Vec::new());
    }

    fn operate(&mut self, now: Now, op: Op<S>, found: StoreFindings) {
        if let Some(reason) = &self.stopped {
            let error = store_failed(reason);
            return match op {
                Op::Read(_, look) => self.outputs.push_back(Output::Look(look, Ok(found.job))),
                // An empty answer, so that the worker asks its other queues.
                Op::Fetch { link, .. } | Op::BlockingFetch { link, .. } => {
                    let worker = link.worker();
                    self.sessions.attach(link);
                    self.sessions.tell(worker, WorkerEvent::Deliver { jobs: Vec::new(), drained: true });
                }
                Op::Consumer(worker, op) => self.operate_for_consumer(now, worker, op),
                op => self.outputs.extend(op.refuse(error)),
            };
        }
        match op {
            Op::Ask(Command::Enqueue { reply, mut new }, then) => match self.closed.clone() {
                Some(error) => self.answer(then, Err(error)),
                None => {
                    new.known = found.ids;
                    self.request(now, reply, Command::Enqueue { reply, new }, then);
                }
            },
            Op::Publish(mut new, then) => {
                new.known = found.ids;
                let (reply, is_urgent) =
                    (self.next_request(), consumers::settle_expiries(&mut new, now.wall));
                self.request(now, reply, Command::Enqueue { reply, new }, then);
                if is_urgent {
                    self.serve_all(now);
                }
            }
            Op::Tell(Command::Trim(max)) => self.trim(now, max),
            Op::Ask(mut command, then) => {
                if let Some((_, known)) = command.known_mut() {
                    *known = found.job;
                }
                match command.request() {
                    Some(request) => self.request(now, request, command, then),
                    None => {
                        let text = "the queue does not answer such a command";
                        self.answer(then, Err(ApiError::new(ErrorCode::Internal, text)));
                    }
                }
            }
            Op::Tell(command) => {
                if let Command::Unwatch { reply, .. } = &command {
                    self.askers.remove(reply);
                }
                self.tell(now, command);
            }
            Op::Read(_, look) => self.outputs.push_back(Output::Look(look, Ok(found.job))),
            Op::Dead { act, then, .. } => {
                let (reply, dead) = (self.next_request(), found.dead);
                let command = match act {
                    DeadAct::Retry => Command::RetryDead { reply, dead },
                    DeadAct::Delete => Command::DeleteDead { reply, dead },
                };
                self.request(now, reply, command, then);
            }
            Op::Flush(then) => {
                let (reply, (last, _)) = (self.next_request(), self.queue.tickets());
                self.askers.insert(reply, then);
                self.hold(Release::Durable(last), QueueOutput::Reply(reply, Reply::Done(0)));
            }
            op => self.operate_for_worker(now, op),
        }
    }

    fn operate_for_worker(&mut self, now: Now, op: Op<S>) {
        let is_last = |link: &S::Link| self.sessions.is_last(&link.worker(), link.session());
        let blocks = matches!(op, Op::BlockingFetch { slots: 1.., .. });
        match op {
            Op::Resume { link, then, .. } if !is_last(&link) => {
                self.answer(then, Err(ApiError::new(ErrorCode::Conflict, "the worker has a later session")));
            }
            Op::Resume { link, leases, then } => {
                let (worker, reply) = (link.worker(), self.next_request());
                self.sessions.attach(link);
                self.request(now, reply, Command::Resume { worker, leases, reply }, then);
            }
            Op::Fetch { link, slots } | Op::BlockingFetch { link, slots } if is_last(&link) => {
                let worker = link.worker();
                self.sessions.attach(link);
                if self.consumers.is_due {
                    // They were waiting before this fetch came.
                    self.serve_consumers(now);
                }
                self.sessions.begin_fetch(worker, blocks.then_some(slots));
                self.fetch(now, worker, slots);
            }
            Op::Kinds { worker, session, kinds } if self.sessions.is_last(&worker, session) => {
                self.sessions.set_kinds(worker, session, kinds);
            }
            Op::Away { worker, session } if self.sessions.is_last(&worker, session) => {
                self.sessions.detach(&worker);
                self.tell(now, Command::Away { worker });
            }
            Op::Lost { worker, session, why } if self.sessions.is_last(&worker, session) => {
                self.sessions.detach(&worker);
                self.tell(now, Command::Lost { worker, why });
            }
            Op::Consumer(worker, op) => self.operate_for_consumer(now, worker, op),
            // A later session of the worker is known: what an earlier one asks or leaves behind says nothing any more.
            _ => {}
        }
    }

    fn fetch(&mut self, now: Now, worker: WorkerId, slots: u32) {
        let labels = self.sessions.link(&worker).map_or(&[][..], SessionLink::labels);
        if slots > 0 && self.queue.labels_of(&worker) != labels {
            self.tell(now, Command::SetLabels { worker, labels: labels.into() });
        }
        let kinds = self.sessions.kinds(&worker);
        if slots > 0 && self.queue.kinds_of(&worker).filter(|kinds| !kinds.is_any()) != kinds {
            self.tell(now, Command::SetKinds { worker, kinds: kinds.cloned().unwrap_or_default() });
        }
        self.tell(now, Command::Fetch { worker, slots });
    }

    fn next_request(&mut self) -> RequestId {
        self.requests -= 1;
        RequestId(self.requests)
    }

    /// Applies a command that somebody waits for.
    fn request(&mut self, now: Now, request: RequestId, command: Command, asker: S::Then) {
        self.askers.insert(request, asker);
        if let Err(refusal) = self.apply(now, command) {
            self.reply(request, Reply::Refused(refusal));
        }
    }

    /// Applies a command that nobody waits for.
    fn tell(&mut self, now: Now, command: Command) {
        if self.stopped.is_some() {
            return;
        }
        if let Err(refusal) = self.apply(now, command) {
            self.outputs.push_back(Output::Fault(refusal.to_string()));
        }
    }

    fn apply(&mut self, now: Now, command: Command) -> Result<(), Refusal> {
        self.shell.deciding(now, &command);
        let result = self.queue.apply(now, command);
        self.shell.decided(&self.queue, result.as_ref());
        self.carry_out(result?);
        Ok(())
    }

    fn carry_out(&mut self, effects: Effects) {
        if let Some(ticket) = effects.ticket {
            let push = |ticket, writes| self.batches.push(ticket, writes, effects.settles);
            self.queue.each_batch(ticket, effects.writes, push);
        }
        effects.outs.into_iter().for_each(|(release, out)| self.hold(release, out));
    }

    /// Releases an output, at once or when its batch is durable.
    fn hold(&mut self, release: Release, mut out: QueueOutput) {
        match release {
            _ if self.consumers.absorbs(&out) || self.sessions.absorbs(&mut out) => {}
            Release::Durable(ticket) if ticket > self.durable => {
                let session = out.worker().and_then(|worker| self.sessions.number(&worker));
                self.held.push_back(HeldOutput { ticket, out, session });
            }
            _ => self.release(out),
        }
    }

    /// What a worker was to be told is void for a later session of it, and a job whose lease has ended meanwhile stays here.
    fn release_held(&mut self, held: HeldOutput) {
        let HeldOutput { mut out, session, .. } = held;
        if out.worker().is_some_and(|worker| self.sessions.number(&worker) != session) {
            return;
        }
        if let QueueOutput::Deliver { worker, jobs, .. } = &mut out {
            for (job, ..) in jobs.extract_if(.., |(job, token, _)| !self.queue.is_leased(&job.id, *token)) {
                self.consumers.refund(*worker, &job);
            }
        }
        self.release(out);
    }

    fn release(&mut self, out: QueueOutput) {
        match out {
            QueueOutput::Reply(request, reply) => self.reply(request, reply),
            QueueOutput::Deliver { worker, jobs, drained } => {
                self.sessions.tell(worker, WorkerEvent::Deliver { jobs, drained });
            }
            QueueOutput::WakeUp { worker } => self.sessions.tell(worker, WorkerEvent::WakeUp),
            QueueOutput::CancelRun { worker, id, token } => {
                self.sessions.tell(worker, WorkerEvent::CancelRun { id, token });
            }
            QueueOutput::LeaseEnded { worker, id, token } => {
                self.sessions.tell(worker, WorkerEvent::LeaseEnded { id, token });
            }
            QueueOutput::Load(from) => self.outputs.push_back(Output::Load(from)),
            QueueOutput::Died(job) => self.outputs.push_back(Output::Died(job)),
            QueueOutput::Announced => self.outputs.push_back(Output::Announced),
            QueueOutput::Fault(text) => self.outputs.push_back(Output::Fault(text)),
        }
    }

    fn answer(&mut self, then: S::Then, answer: Result<Reply, ApiError>) {
        self.outputs.push_back(Output::Answer(then, answer));
    }

    fn reply(&mut self, request: RequestId, reply: Reply) {
        let asker = self.askers.remove(&request);
        self.shell.answered(request, asker.is_some());
        match (asker, reply) {
            (Some(then), Reply::Refused(refusal)) => self.answer(then, Err(refusal.into())),
            (Some(then), reply) => self.answer(then, Ok(reply)),
            (None, _) => {}
        }
    }

    fn refuse_all(&mut self, error: &ApiError) {
        self.outputs.extend(self.askers.drain().map(|(_, then)| Output::Answer(then, Err(error.clone()))));
    }

    /// The store has read what [`Output::Load`] asked for, under this number of the queue.
    pub fn loaded(&mut self, now: Now, queue: QueueNo, from: LoadFrom, found: Result<ScanResult, ReadError>) {
        if self.queue.no() != queue {
            // The queue was deleted meanwhile, and its jobs with it.
            return;
        }
        match found {
            Ok(ScanResult { stored: found, exhausted }) => {
                self.tell(now, Command::Loaded { from, found, exhausted });
            }
            // Without its backlog the queue would run jobs out of order; better none.
            Err(error) => self.stop(CommitError::Failed(error.to_string())),
        }
    }

    /// Time has passed; due at the [deadline](Driver::next_deadline) at the latest. Operations that were taken before come first,
    /// since one of them may renew a lease.
    pub fn tick(&mut self) {
        self.pending.push_back(Op::Tell(Command::Tick));
    }

    /// The writer has answered.
    pub fn progressed(&mut self, now: Now, progress: &Progress) {
        self.batches.forget(progress.durable);
        if progress.durable > self.durable && self.stopped.is_none() {
            self.release_durable(progress.durable);
            self.tell(now, Command::Durable(progress.durable));
        }
        match &progress.error {
            None => {}
            Some(CommitError::Full(_)) if self.full => {}
            Some(CommitError::Full(text)) => {
                self.full = true;
                self.outputs.push_back(Output::Full(text.clone()));
            }
            Some(error) => self.stop(error.clone()),
        }
    }

    /// What has waited for this batch goes out.
    fn release_durable(&mut self, durable: Ticket) {
        self.durable = durable;
        while self.held.front().is_some_and(|held| held.ticket <= durable) {
            if let Some(held) = self.held.pop_front() {
                self.release_held(held);
            }
        }
    }

    /// The writer had no room for the batch that it was given last: it is offered again at the next [`Driver::poll`] after `None`.
    pub fn writer_busy(&mut self) {
        self.batches.not_taken();
        self.busy = true;
    }

    /// After [`Output::Full`]: offers the batches again that did not fit. Only when the writer has answered [all](Driver::submissions)
    /// that it has got, and takes batches of this queue again.
    pub fn resend(&mut self, progress: &Progress) {
        self.batches.forget(progress.durable);
        self.batches.resend();
        self.full = false;
    }

    /// Fail-stop: what was promised to nobody yet is refused, with the first reason; reads go on.
    pub fn stop(&mut self, error: CommitError) {
        if self.stopped.is_some() {
            return;
        }
        self.held.clear();
        self.refuse_all(&store_failed(&error));
        self.outputs.push_back(Output::Stopped(error.clone()));
        self.stopped = Some(error);
    }

    /// The surroundings have done what [`Output::Turn`] asked for, with this answer.
    pub fn go_on(&mut self, then: S::Then, answer: Result<Reply, ApiError>) {
        self.standing = false;
        self.answer(then, answer);
    }

    /// The queue was deleted, with nothing of it on its way: goes on with an empty one of the same name under another number.
    pub fn begin_anew(&mut self, now: Now, queue: QueueNo, progress: &Progress) {
        self.batches.forget(progress.durable);
        // The old queue hears of it no more: it would write again, under a number that is being swept.
        self.release_durable(progress.durable);
        self.refuse_all(&self.gone());
        self.batches.rename(queue);
        self.consumers.is_due = true;
        let effects = self.queue.begin_anew(queue, now);
        self.carry_out(effects);
    }

    fn gone(&self) -> ApiError {
        let text = format!("queue {} was deleted, and this job with it", self.queue.name());
        self.stopped.as_ref().map_or_else(|| ApiError::new(ErrorCode::NotFound, text), store_failed)
    }
}

fn store_failed(reason: &CommitError) -> ApiError {
    let again = "nothing more is written until the server is started again, or one of several takes the queues up again";
    ApiError::new(ErrorCode::StoreFailed, format!("{reason}; {again}"))
}

fn unreadable(error: &ReadError) -> ApiError {
    ApiError::new(ErrorCode::StoreFailed, error.to_string())
}

#[cfg(test)]
#[path = "driver_test.rs"]
mod tests;
