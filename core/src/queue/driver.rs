//! The driver runs a queue without doing any I/O itself. It holds replies until their batch is durable,
//! resubmits batches after a full disk, and discards outputs for worker sessions that have been replaced.
//!
//! ```text
//!   operations, store results, ticks ──► Driver ──► poll: replies, events, batches, store queries
//! ```
//!
//! The caller passes one input ([`Driver::take`], [`Driver::progressed`], [`Driver::found`],
//! [`Driver::loaded`], [`Driver::tick`], [`Driver::resend`] or [`Driver::go_on`]) and then calls
//! [`Driver::poll`] until it returns `None`.

mod batches;
mod consumers;
mod gate;
mod op;
mod polls;
mod sessions;
mod state;
mod storage;
mod unsent;

pub use consumers::{Consumer, ConsumerOp};
pub use op::{DeadAct, Op, Output, Progress, SessionLink, Shell, StoreFindings, StoreQuery, WorkerEvent};
pub(crate) use unsent::unreceived_verdict;

use std::collections::VecDeque;
use std::fmt;

use batches::Batches;
use consumers::Consumers;
use gate::SpaceGate;
use sessions::Sessions;

use super::id_map::{IdHash, KeyMap};
use super::read::ScanResult;
use super::{
    Command, Effects, LoadFrom, Lookup, NewJobs, Origin, Queue, QueueOutput, Refusal, Release, Reply, Ticket,
};
use crate::id::{RequestId, WorkerId};
use crate::job::JobSpec;
use crate::requests::{ApiError, ErrorCode};
use crate::store::keys::QueueNo;
use crate::store::{CommitError, ReadError, Room};
use crate::time::Now;

/// An output that is held back until the batch with its ticket is durable.
struct HeldOutput {
    ticket: Ticket,
    out: QueueOutput,
    /// The number of the worker session that the output is for. `None` if it is not for a connected worker.
    session: Option<u64>,
    /// Whether this is a delivery whose leases had to be renewed while it was held.
    is_renewed: bool,
}

/// A queue together with its pending operations, unconfirmed batches, held outputs and worker sessions.
pub struct Driver<S: Shell> {
    queue: Queue,
    shell: S,
    pending: VecDeque<Op<S>>,
    gate: SpaceGate<S>,
    /// The operation that waits for a read from the store. No other operation runs until then, which
    /// preserves their order.
    awaiting_query: Option<Op<S>>,
    /// An action that needs exclusive access to the queue, such as deleting it. The queue is suspended until
    /// the caller has performed it.
    exclusive: Option<(S::Exclusive, S::Then)>,
    suspended: bool,
    callers: KeyMap<RequestId, S::Then>,
    held: VecDeque<HeldOutput>,
    durable: Ticket,
    batches: Batches,
    sessions: Sessions<S::Link>,
    consumers: Consumers,
    outputs: VecDeque<Output<S>>,
    /// Whether the writer's last response reported a full disk.
    full: bool,
    /// Whether the writer has just refused a batch because its mailbox was full.
    busy: bool,
    /// The ticket that must be durable before the queue delivers jobs again, after the store has refused a
    /// batch.
    stalled_until: Ticket,
    stopped: Option<CommitError>,
    /// The last request id that the driver generated. These ids count down from `u64::MAX`, so that they
    /// never collide with the caller's.
    requests: u64,
}

impl<S: Shell> fmt::Debug for Driver<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver").field("queue", &self.queue).finish_non_exhaustive()
    }
}

impl<S: Shell> Driver<S> {
    /// Creates a driver for a queue. `first` are the effects of creating or recovering that queue.
    pub fn new(queue: Queue, first: Effects, shell: S) -> Driver<S> {
        let seed = queue.config.seed;
        let mut driver = Driver {
            batches: Batches::new(queue.no()),
            queue,
            shell,
            pending: VecDeque::new(),
            gate: SpaceGate::new(),
            awaiting_query: None,
            exclusive: None,
            suspended: false,
            callers: KeyMap::with_hasher(IdHash::new(seed)),
            held: VecDeque::new(),
            durable: 0,
            sessions: Sessions::new(seed),
            consumers: Consumers::default(),
            outputs: VecDeque::new(),
            full: false,
            busy: false,
            stalled_until: 0,
            stopped: None,
            requests: u64::MAX,
        };
        driver.shell.decided(&driver.queue, Ok(&first));
        driver.execute(first);
        driver
    }

    /// Queues operations, which are executed in order. New jobs must already have ids.
    pub fn take(&mut self, ops: impl IntoIterator<Item = Op<S>>) {
        // `extend` is slower for the common case of a single operation.
        ops.into_iter().for_each(|op| self.pending.push_back(op));
    }

    /// Returns the next action for the caller. `None` means that all work caused by the last input is done or
    /// is waiting for a response.
    pub fn poll(&mut self, now: Now) -> Option<Output<S>> {
        loop {
            if let Some(output) = self.outputs.pop_front() {
                return Some(output);
            }
            if self.is_waiting() {
                break;
            }
            if self.update_shortage(now) {
                continue;
            }
            if let Some(next) = self.next_pending() {
                self.begin(now, next);
                continue;
            }
            // Deliveries come after all pending operations, so that jobs which arrived together are delivered
            // together.
            match self.sessions.next_woken() {
                Some((worker, slots)) => self.fetch(now, worker, slots),
                None if self.pass_turn() || self.consumers.is_due => self.serve_consumers(now),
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
        // Clear the flag, so that the batch is submitted again after the next input. The writer may have room
        // by then.
        self.busy = false;
        self.exclusive.take().map(|(exclusive, then)| Output::Exclusive(exclusive, then))
    }

    /// Returns the next operation to execute. Those that have waited for room resume one batch at a time,
    /// each after the writer has received the previous batch.
    fn next_pending(&mut self) -> Option<Op<S>> {
        let is_stopped = self.stopped.is_some();
        if !self.gate.is_empty()
            && (is_stopped || self.batches.all_sent())
            && let Some(op) = self.gate.resume(is_stopped)
        {
            return Some(op);
        }
        loop {
            if let Some(op) = self.gate.pass(self.pending.pop_front()?) {
                return Some(op);
            }
        }
    }

    /// Whether the driver is waiting for [`Driver::found`] or [`Driver::go_on`]. It must get no other input
    /// until then.
    pub fn is_waiting(&self) -> bool {
        self.awaiting_query.is_some() || self.suspended
    }

    fn begin(&mut self, now: Now, op: Op<S>) {
        match op {
            Op::Exclusive(exclusive, then) if self.stopped.is_none() => {
                self.suspended = true;
                self.exclusive = Some((exclusive, then));
            }
            mut op => match self.query_for(now, &mut op) {
                Some(query) => {
                    self.awaiting_query = Some(op);
                    self.outputs.push_back(Output::Find(query));
                }
                None => self.operate(now, op, StoreFindings::default()),
            },
        }
    }

    /// Returns the read from the store that an operation needs before it can run, if any.
    fn query_for(&mut self, now: Now, op: &mut Op<S>) -> Option<StoreQuery> {
        self.queue.look_at(now.wall);
        let id = match op {
            Op::Ask(Command::Enqueue { new, .. }, _) | Op::Compare(new, _) => {
                return self.id_query(new, true);
            }
            Op::Publish(new, _) | Op::Admit(_, new, _) => return self.id_query(new, false),
            Op::Ask(Command::Purge { step, .. }, _) => return Some(StoreQuery::Purge(**step)),
            Op::Ask(Command::Step { id, step, .. }, _) => return self.queue.step_query(*id, step),
            Op::Ask(Command::FindByKey { key, .. }, _) => {
                return Some(StoreQuery::Ids(Vec::new(), vec![*key], Vec::new()));
            }
            Op::Ask(command, _) => {
                let id = command.known_mut()?.0;
                if let Some(key) = self.queue.unknown_key_of(&id) {
                    return Some(StoreQuery::Ids(Vec::new(), vec![key], Vec::new()));
                }
                id
            }
            Op::Read(id, _) => (*id)?,
            Op::Dead { ids, .. } => return Some(StoreQuery::Dead(std::mem::take(ids))),
            _ => return None,
        };
        self.queue.may_store(&id).then(|| StoreQuery::Job(self.queue.lookup(id)))
    }

    /// Returns the read that finds the duplicates among new jobs, if memory alone cannot.
    #[inline]
    fn id_query(&mut self, new: &NewJobs, compares: bool) -> Option<StoreQuery> {
        let ids = || new.jobs.iter().filter_map(|job| job.id);
        super::ended::free_expired_ids(&mut self.queue, ids());
        let ids: Vec<Lookup> = self.queue.suspects(ids());
        let keys = self.queue.key_holders.unknown_keys(&new.jobs);
        (!ids.is_empty() || !keys.is_empty()).then(|| {
            let suspects = if compares { self.queue.suspects_to_compare(new, &ids) } else { Vec::new() };
            StoreQuery::Ids(ids, keys, suspects)
        })
    }

    /// Supplies the result of [`Output::Find`], and executes the operation that was waiting for it.
    pub fn found(&mut self, now: Now, mut found: Result<StoreFindings, ReadError>) {
        let holders = found.as_mut().map(|found| std::mem::take(&mut found.holders));
        self.queue.key_holders.set_stored(holders.unwrap_or_default());
        let comparisons = found.as_mut().map(|found| std::mem::take(&mut found.comparisons));
        self.queue.set_stored_comparisons(comparisons.unwrap_or_default());
        match (self.awaiting_query.take(), found) {
            (Some(op), Ok(found)) => self.operate(now, op, found),
            (Some(op), Err(error)) => self.outputs.extend(op.refuse(unreadable(&error))),
            (None, _) => {}
        }
        self.queue.key_holders.set_stored(Vec::new());
        self.queue.set_stored_comparisons(Vec::new());
    }

    fn operate(&mut self, now: Now, op: Op<S>, found: StoreFindings) {
        if let Some(reason) = &self.stopped {
            let error = store_failed(reason);
            return match op {
                Op::Read(_, look) => self.outputs.push_back(Output::Look(look, Ok(found.job))),
                // Send an empty delivery, so that the worker moves on to its other queues.
                Op::Fetch { link, .. } | Op::BlockingFetch { link, .. } | Op::Poll { link, .. } => {
                    let worker = link.worker();
                    self.sessions.attach(link);
                    self.sessions.notify(worker, WorkerEvent::Deliver { jobs: Vec::new(), drained: true });
                }
                Op::Consumer(worker, op) => self.operate_for_consumer(now, worker, op),
                op => self.outputs.extend(op.refuse(error)),
            };
        }
        match op {
            Op::Publish(new, then) => {
                self.admit(now, Origin::Message, NewJobs { known: found.ids, ..new }, then);
            }
            Op::Admit(origin, new, then) => {
                self.admit(now, origin, NewJobs { known: found.ids, ..new }, then);
            }
            Op::Compare(new, then) => {
                let new = NewJobs { known: found.ids, ..new };
                let mut outcomes = self.queue.find_duplicates(&new);
                self.queue.compare_duplicates(&new, &mut outcomes);
                self.answer(then, Ok(Reply::Enqueued(outcomes)));
            }
            Op::Tell(Command::Trim(max)) => self.trim(now, max),
            Op::Tell(Command::Tick) => {
                self.renew_unsent(now);
                self.apply_without_reply(now, Command::Tick);
            }
            Op::Ask(command, then) => self.ask(now, command, then, found),
            Op::Tell(command) => {
                if let Command::Unwatch { reply, .. } = &command {
                    self.callers.remove(reply);
                }
                self.apply_without_reply(now, command);
            }
            Op::Read(_, look) => self.outputs.push_back(Output::Look(look, Ok(found.job))),
            Op::Dead { act, then, .. } => {
                let (reply, dead) = (self.next_request(), found.dead);
                let command = match act {
                    DeadAct::Retry => Command::RetryDead { reply, dead },
                    DeadAct::ResetAndRetry => Command::ResetAndRetryDead { reply, dead },
                    DeadAct::Delete => Command::DeleteDead { reply, dead },
                };
                self.request(now, reply, command, then);
            }
            Op::Flush(then) => {
                let (reply, (last, _)) = (self.next_request(), self.queue.tickets());
                self.callers.insert(reply, then);
                self.hold(Release::Durable(last), QueueOutput::Reply(reply, Reply::Done(0)));
            }
            op => self.operate_for_worker(now, op),
        }
    }

    /// Enqueues jobs that have passed the gate, and applies the declared length limit.
    fn admit(&mut self, now: Now, origin: Origin, mut new: NewJobs, then: S::Then) {
        let (reply, is_urgent) = (self.next_request(), consumers::settle_expiries(&mut new, now.wall));
        self.callers.insert(reply, then);
        if let Err(refusal) = self.apply(now, Command::Enqueue { reply, new }, origin) {
            self.reply(reply, Reply::Refused(refusal));
        }
        match self.queue.admission.declared.ready_max.filter(|_| origin.rules().drops_head) {
            Some(max) => self.trim(now, max),
            None if is_urgent => self.serve_all(now),
            None => {}
        }
    }

    /// Applies a command whose caller waits for the reply, after adding what was read from the store for it.
    fn ask(&mut self, now: Now, mut command: Command, then: S::Then, found: StoreFindings) {
        match &mut command {
            Command::Enqueue { new, .. } => {
                new.known = found.ids;
                new.jobs.iter_mut().for_each(JobSpec::remove_membership);
            }
            Command::Step { known, step, .. } => {
                (*known, step.stored, step.has_receipt) = (found.job, found.steps, found.has_receipt);
                step.has_room = self.gate.room() == Room::Ample;
            }
            Command::Purge { found: jobs, .. } => *jobs = found.purged,
            other => {
                if let Some((_, known)) = other.known_mut() {
                    *known = found.job;
                }
            }
        }
        if let Some(error) = self.gate.refusal(&command).filter(|_| !self.is_repeated_enqueue(&command)) {
            return self.answer(then, Err(error));
        }
        match command.request() {
            Some(request) => self.request(now, request, command, then),
            None => {
                let text = "this queue command has no reply";
                self.answer(then, Err(ApiError::new(ErrorCode::Internal, text)));
            }
        }
    }

    fn operate_for_worker(&mut self, now: Now, op: Op<S>) {
        let is_last = |link: &S::Link| self.sessions.is_last(&link.worker(), link.session());
        let blocks = matches!(op, Op::BlockingFetch { slots: 1.., .. });
        match op {
            Op::Resume { link, then, .. } if !is_last(&link) => {
                self.answer(
                    then,
                    Err(ApiError::new(ErrorCode::Conflict, "the worker has already opened a newer session")),
                );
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
                    // The consumers were waiting before this fetch arrived, so they are served first.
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
                self.release_unsent(now, worker);
                self.apply_without_reply(now, Command::Away { worker });
            }
            Op::Lost { worker, session, why } if self.sessions.is_last(&worker, session) => {
                self.sessions.detach(&worker);
                self.release_unsent(now, worker);
                self.apply_without_reply(now, Command::Lost { worker, why });
            }
            Op::Poll { link, kinds, slots } => self.poll_for(now, link, kinds, slots),
            Op::Attach { link, id, token } => self.attach(now, link, id, token),
            Op::ReleaseUnreceived { worker, received } => self.release_unreceived(now, worker, &received),
            Op::Note(note) => self.queue.note_leases(note),
            Op::Consumer(worker, op) => self.operate_for_consumer(now, worker, op),
            // The operation comes from a session that a newer session of the worker has replaced, so it is
            // ignored.
            _ => {}
        }
    }

    fn fetch(&mut self, now: Now, worker: WorkerId, slots: u32) {
        let labels = self.sessions.link(&worker).map_or(&[][..], SessionLink::labels);
        if slots > 0 && self.queue.labels_of(&worker) != labels {
            self.apply_without_reply(now, Command::SetLabels { worker, labels: labels.into() });
        }
        let kinds = self.sessions.kinds(&worker);
        if slots > 0 && self.queue.kinds_of(&worker).filter(|kinds| !kinds.is_any()) != kinds {
            self.apply_without_reply(
                now,
                Command::SetKinds { worker, kinds: kinds.cloned().unwrap_or_default() },
            );
        }
        self.apply_without_reply(now, Command::Fetch { worker, slots });
    }

    fn next_request(&mut self) -> RequestId {
        self.requests -= 1;
        RequestId(self.requests)
    }

    /// Applies a command and registers the caller that waits for its reply.
    fn request(&mut self, now: Now, request: RequestId, command: Command, caller: S::Then) {
        self.callers.insert(request, caller);
        if let Err(refusal) = self.apply(now, command, Origin::Request) {
            self.reply(request, Reply::Refused(refusal));
        }
    }

    /// Applies a command that has no waiting caller. A refusal is reported as a fault.
    fn apply_without_reply(&mut self, now: Now, command: Command) {
        if self.stopped.is_some() {
            return;
        }
        if let Err(refusal) = self.apply(now, command, Origin::Request) {
            self.outputs.push_back(Output::Fault(refusal.to_string()));
        }
    }

    fn apply(&mut self, now: Now, command: Command, origin: Origin) -> Result<(), Refusal> {
        self.shell.deciding(now, &command);
        let repairs = command.repairs();
        let result = self.queue.apply_as(now, command, origin);
        self.shell.decided(&self.queue, result.as_ref());
        self.execute(result?);
        if repairs {
            self.batches.promote_all();
        }
        Ok(())
    }

    fn execute(&mut self, effects: Effects) {
        if let Some(ticket) = effects.ticket {
            let push = |ticket, writes| self.batches.push(ticket, writes, effects.settles);
            self.queue.commits.each_batch(ticket, effects.writes, push);
        }
        effects.outs.into_iter().for_each(|(release, out)| self.hold(release, out));
    }

    /// Sends an output immediately, or holds it back until its batch is durable.
    fn hold(&mut self, release: Release, mut out: QueueOutput) {
        match release {
            _ if self.consumers.absorbs(&out) || self.sessions.absorbs(&mut out) => {}
            Release::Durable(ticket) if ticket > self.durable => {
                let session = out.worker().and_then(|worker| self.sessions.number(&worker));
                self.held.push_back(HeldOutput { ticket, out, session, is_renewed: false });
            }
            _ => self.release(out),
        }
    }

    /// Sends an output that was waiting for a commit. The output is dropped if the worker's session has
    /// changed, and jobs whose leases have ended in the meantime are removed from a delivery.
    fn release_held(&mut self, now: Now, held: HeldOutput) {
        let HeldOutput { mut out, session, is_renewed, .. } = held;
        if out.worker().is_some_and(|worker| self.sessions.number(&worker) != session) {
            return;
        }
        if let QueueOutput::Deliver { worker, jobs, .. } = &mut out {
            for (job, ..) in jobs.extract_if(.., |(job, token, _)| !self.queue.is_leased(&job.id, *token)) {
                self.consumers.refund(*worker, &job);
            }
            // The worker needs time for its first heartbeat, and the commit may have used most of the lease.
            let halfway = now.mono.plus_ms(self.queue.config.lease_ms / 2);
            if is_renewed || self.queue.leases.is_overdue(worker, halfway) {
                self.pending.push_back(Op::Tell(Command::Renew { worker: *worker }));
            }
        }
        self.release(out);
    }

    fn release(&mut self, out: QueueOutput) {
        match out {
            QueueOutput::Reply(request, reply) => self.reply(request, reply),
            QueueOutput::Deliver { worker, jobs, drained } => {
                self.sessions.notify(worker, WorkerEvent::Deliver { jobs, drained });
            }
            QueueOutput::WakeUp { worker } => self.sessions.notify(worker, WorkerEvent::WakeUp),
            QueueOutput::CancelRun { worker, id, token } => {
                self.sessions.notify(worker, WorkerEvent::CancelRun { id, token });
            }
            QueueOutput::LeaseEnded { worker, id, token } => {
                self.sessions.notify(worker, WorkerEvent::LeaseEnded { id, token });
            }
            QueueOutput::Load(from) => self.outputs.push_back(Output::Load(from)),
            QueueOutput::Died(job) => self.outputs.push_back(Output::Died(job)),
            QueueOutput::Announced => self.outputs.push_back(Output::Announced),
            QueueOutput::RunDeleted(id) => self.outputs.push_back(Output::RunDeleted(id)),
            QueueOutput::JobsEnded => self.outputs.push_back(Output::JobsEnded),
            QueueOutput::Fault(text) => self.outputs.push_back(Output::Fault(text)),
        }
    }

    fn answer(&mut self, then: S::Then, answer: Result<Reply, ApiError>) {
        self.outputs.push_back(Output::Answer(then, answer));
    }

    fn reply(&mut self, request: RequestId, reply: Reply) {
        let caller = self.callers.remove(&request);
        self.shell.answered(request, caller.is_some());
        match (caller, reply) {
            (Some(then), Reply::Refused(refusal)) => self.answer(then, Err(refusal.into())),
            (Some(then), reply) => self.answer(then, Ok(reply)),
            (None, _) => {}
        }
    }

    fn refuse_all(&mut self, error: &ApiError) {
        self.outputs.extend(self.callers.drain().map(|(_, then)| Output::Answer(then, Err(error.clone()))));
    }

    /// Supplies the result of [`Output::Load`]. `queue` is the number that the queue had when it requested
    /// the load.
    pub fn loaded(&mut self, now: Now, queue: QueueNo, from: LoadFrom, found: Result<ScanResult, ReadError>) {
        if self.queue.no() != queue {
            // The queue and its jobs were deleted while the load was in flight.
            return;
        }
        match found {
            Ok(ScanResult { stored: found, exhausted }) => {
                self.apply_without_reply(now, Command::Loaded { from, found, exhausted });
            }
            // If the backlog cannot be read, the queue would deliver jobs out of order, so it stops instead.
            Err(error) => self.stop(CommitError::Failed(error.to_string())),
        }
    }

    /// Queues a tick, which must happen no later than the [deadline](Driver::next_deadline). Operations that
    /// are already pending run first, since one of them may renew a lease.
    pub fn tick(&mut self) {
        self.pending.push_back(Op::Tell(Command::Tick));
    }
}

fn store_failed(reason: &CommitError) -> ApiError {
    if matches!(reason, CommitError::Fenced { .. }) {
        // Clients retry this code, and then reach the new owner.
        return ApiError::new(ErrorCode::Unavailable, reason.to_string());
    }
    // A restart is the wrong advice for a damaged store, which only the alert can tell apart.
    let again = "the queue has stopped writing, and `windlass alert list` says how to continue";
    ApiError::new(ErrorCode::StoreFailed, format!("{reason}; {again}"))
}

fn unreadable(error: &ReadError) -> ApiError {
    ApiError::new(ErrorCode::StoreFailed, error.to_string())
}

#[cfg(test)]
#[path = "driver_test.rs"]
mod tests;
