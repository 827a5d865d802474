//! The actor of one queue: moves what its [`Driver`] decides to sessions, the store's writer and the timer, and their answers back.
//!
//! Reads of the store happen on a blocking thread while the mailbox waits, so that operations keep their order.

use std::cell::{Cell, LazyCell};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::fut::{ActorFutureExt, ready, wrap_future};
use actix::{Actor, ActorContext, AsyncContext, Context, Handler, SpawnHandle, StreamHandler};
use tokio::sync::{OwnedSemaphorePermit, watch};
use windlass_core::id::{JobId, WorkerId};
use windlass_core::job::{Job, JobState};
use windlass_core::queue::driver::{Driver, Output, Progress, StoreQuery, WorkerEvent};
use windlass_core::queue::{Command, Deadline, Effects, LoadFrom, Queue, Reply, Ticket, read};
use windlass_core::requests::ApiError;
use windlass_core::store::{Batch, CommitError, Space};

use super::memory_budget::MemoryShare;
use super::op::{ActorShell, FromQueue, Op, Then, Turn};
use super::registry::{QueueNotices, QueueRegistryParts};
use super::{Ops, QueueFigures, busy, store_full};
use crate::clock::Clock;
use crate::dropped::DropReason;
use crate::fault::{self, Point};
use crate::listener::LogLimiter;
use crate::panic_guard::PanicGuard;
use crate::rng::Rng;
use crate::store::writer::{StoreWriter, SubmitError};

/// Wait before batches that the writer had no room for are offered again.
const BUSY_RETRY: Duration = Duration::from_millis(2);
/// Wait before batches that the disk had no room for are offered again.
const FULL_RETRY: Duration = Duration::from_millis(250);
/// Shortest wait for a deadline that is due but was not settled by the last tick.
const TICK_MIN: Duration = Duration::from_millis(1);

pub(crate) struct QueueActor {
    pub(super) driver: Driver<ActorShell>,
    pub(super) writer: StoreWriter,
    /// What the writer has answered.
    pub(super) progress: watch::Sender<Progress>,
    pub(super) clock: Clock,
    chance: Rng,
    figures: Arc<QueueFigures>,
    share: MemoryShare,
    /// Kept from the last load until the writer has the batches that it caused: expired jobs are copied into them.
    load_permit: Option<OwnedSemaphorePermit>,
    timer: Option<(SpawnHandle, Deadline)>,
    retrying: bool,
    /// Whether the driver has operations that are carried out behind the last message in the mailbox.
    gathering: bool,
    /// Whether the writer has answered while the driver waited.
    answered_late: bool,
    notices: Arc<QueueNotices>,
    /// Lines about jobs that have gone dead.
    deaths: LogLimiter,
    /// Lines about paths that find nothing in a payload.
    path_warnings: LogLimiter,
    /// The queue's totals of dropped and of expired messages that the node has counted.
    counted_drops: Cell<[u64; 2]>,
    /// A queue whose actor has panicked ends the process.
    _guard: PanicGuard,
}

/// The writer has answered something.
struct WriterAnswered;

impl Actor for QueueActor {
    type Context = Context<QueueActor>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let answers = futures_util::stream::unfold(self.progress.subscribe(), |mut watch| async {
            watch.changed().await.ok()?;
            Some((WriterAnswered, watch))
        });
        ctx.add_stream(answers);
        self.carry_on(ctx);
    }
}

impl Handler<Ops> for QueueActor {
    type Result = ();

    fn handle(&mut self, mut ops: Ops, ctx: &mut Self::Context) {
        let mut new_jobs = 0;
        for op in &mut ops.0 {
            if let Op::Ask(Command::Enqueue { new, .. }, _) | Op::Publish(new, _) = op {
                new_jobs += new.jobs.len();
                // The check parses the payload, and a misspelled path shows in any job, so one is enough.
                if let Some(problem) = new.jobs.first().and_then(|job| self.driver.queue().path_warning(job))
                    && let Some(suppressed) = self.path_warnings.pass()
                {
                    tracing::warn!(queue = %self.driver.queue().name(), ?problem, suppressed, "a path finds no value in a new job");
                }
                let wall = LazyCell::new(|| self.clock.now().wall);
                for job in &mut new.jobs {
                    job.id.get_or_insert_with(|| JobId::v7(*wall, self.chance.u128()));
                }
            }
        }
        self.driver.take(ops.0);
        if new_jobs > 1 {
            // The writer's thread can begin while the next message is handled.
            self.carry_on(ctx);
        } else if !std::mem::replace(&mut self.gathering, true) {
            // This runs when the mailbox is empty, so small messages share their batch and the bookkeeping.
            ctx.spawn(ready(()).map(|(), actor: &mut Self, ctx| {
                actor.gathering = false;
                actor.carry_on(ctx);
            }));
        }
    }
}

impl StreamHandler<WriterAnswered> for QueueActor {
    fn handle(&mut self, _: WriterAnswered, ctx: &mut Self::Context) {
        // An answer may come in the turn in which the actor began to wait, and the driver must not change until that is over.
        self.answered_late = self.driver.is_waiting();
        if self.answered_late {
            return;
        }
        self.take_progress();
        self.carry_on(ctx);
    }
}

impl QueueActor {
    fn take_progress(&mut self) {
        let progress = self.progress.borrow().clone();
        if progress.durable > self.driver.durable() {
            fault::pass(Point::QueueBeforeRelease);
        }
        self.driver.progressed(self.clock.now(), &progress);
    }

    /// `first` are the effects of creating or recovering the queue.
    pub(super) fn new(
        queue: Queue,
        first: Effects,
        figures: Arc<QueueFigures>,
        notices: Arc<QueueNotices>,
        parts: &QueueRegistryParts,
    ) -> QueueActor {
        let guard = parts.writer.lifelines().hold(format!("queue {}", queue.no()));
        QueueActor {
            driver: Driver::new(queue, first, ActorShell),
            writer: parts.writer.clone(),
            progress: watch::Sender::default(),
            clock: parts.clock.clone(),
            chance: parts.chance.clone(),
            figures,
            share: MemoryShare::new(Arc::clone(&parts.memory)),
            load_permit: None,
            timer: None,
            retrying: false,
            gathering: false,
            answered_late: false,
            notices,
            deaths: LogLimiter::default(),
            path_warnings: LogLimiter::default(),
            counted_drops: Cell::default(),
            _guard: guard,
        }
    }

    /// What every message ends with: all that the driver wants done is done, the timer is set, figures go out.
    pub(super) fn carry_on(&mut self, ctx: &mut Context<Self>) {
        if self.answered_late && !self.driver.is_waiting() {
            self.answered_late = false;
            self.take_progress();
        }
        self.driver.set_closed(self.no_new_work());
        let now = self.clock.now();
        while let Some(output) = self.driver.poll(now) {
            self.carry_out(output, ctx);
        }
        if let Some(queue) = self.driver.queue_mut() {
            self.share.balance(queue, now.mono);
        }
        // On a full disk other queues must be able to read their jobs, or none would end.
        if self.driver.all_submitted() || self.driver.is_full() || self.driver.is_stopped() {
            self.load_permit = None;
        }
        if self.driver.published().jobs > 0 {
            // Other queues may have taken the room, so that nothing else would say when there is some.
            let is_low = self.writer.space() == Space::Low;
            self.resend_later(if is_low { FULL_RETRY } else { BUSY_RETRY }, ctx);
        }
        self.set_timer(ctx);
        self.publish();
    }

    fn carry_out(&mut self, output: Output<ActorShell>, ctx: &mut Context<Self>) {
        match output {
            Output::Answer(then, answer) => then(answer),
            Output::Look(look, found) => {
                look(found.map(|stored| (self.driver.queue(), self.clock.now(), stored)));
            }
            Output::Submit(ticket, batch) => self.submit(ticket, batch, ctx),
            Output::Send(worker, events) => self.send(worker, events),
            Output::Find(query) => self.find(query, ctx),
            Output::Load(from) => self.load(from, ctx),
            Output::Turn(Turn::Delete(order), then) => self.delete(order, then, ctx),
            Output::Turn(Turn::Retire, then) => self.retire(then, ctx),
            Output::Full(error) => {
                tracing::warn!(queue = %self.driver.queue().name(), error, "the store is full");
                self.resend_later(FULL_RETRY, ctx);
            }
            Output::Stopped(error) => {
                tracing::error!(queue = %self.driver.queue().name(), %error, "queue stopped writing");
            }
            Output::Died(job) => self.say_dead(&job),
            Output::Announced => self.notices.announced.notify_one(),
            Output::Fault(error) => {
                tracing::error!(queue = %self.driver.queue().name(), error, "queue found a fault in itself");
            }
        }
    }

    fn no_new_work(&self) -> Option<ApiError> {
        if self.driver.is_full() || self.writer.space() == Space::Low {
            return Some(store_full(&**self.writer.store()));
        }
        (!self.writer.has_room() || !self.driver.all_submitted()).then(busy)
    }

    fn submit(&mut self, ticket: Ticket, batch: Batch, ctx: &mut Context<Self>) {
        let progress = self.progress.clone();
        let done = Box::new(move |result: Result<(), CommitError>| {
            progress.send_modify(|progress| progress.answer(ticket, result));
        });
        fault::pass(Point::QueueBeforeSubmit);
        match self.writer.submit(batch, done) {
            Ok(()) => {}
            Err(SubmitError::Busy(_)) => {
                self.driver.writer_busy();
                self.resend_later(BUSY_RETRY, ctx);
            }
            Err(SubmitError::Stopped(_)) => {
                self.driver.stop(CommitError::Failed("the store is closed".to_owned()));
            }
        }
    }

    fn resend_later(&mut self, after: Duration, ctx: &mut Context<Self>) {
        if self.retrying {
            return;
        }
        self.retrying = true;
        ctx.run_later(after, move |actor, ctx| {
            actor.retrying = false;
            if actor.driver.is_full() && !actor.resend() {
                return actor.resend_later(after, ctx);
            }
            actor.carry_on(ctx);
        });
    }

    /// `false` while answers are outstanding or the writer is busy: call again.
    fn resend(&mut self) -> bool {
        let all_answered = self.progress.borrow().answered >= self.driver.submissions();
        if !all_answered || !self.writer.resume(self.driver.queue().no()) {
            return false;
        }
        self.progress.send_modify(|progress| progress.error = None);
        let progress = self.progress.borrow().clone();
        self.driver.resend(&progress);
        true
    }

    /// Tells a worker's session. One whose mailbox is full ends: what it was not told is settled when the worker comes back.
    fn send(&self, worker: WorkerId, events: Vec<WorkerEvent>) {
        if let Some(link) = self.driver.link(&worker) {
            if link.to.try_send(FromQueue { queue: self.driver.queue().name().clone(), events }).is_err() {
                link.broken.cancel();
            }
        } else if let Some(consumer) = self.driver.consumer(&worker) {
            for event in events {
                // AMQP cannot withdraw a delivery, so the other events have no use.
                if let WorkerEvent::Deliver { jobs, .. } = event {
                    consumer.deliver(jobs);
                }
            }
        }
    }

    fn find(&self, query: StoreQuery, ctx: &mut Context<Self>) {
        let no = self.driver.queue().no();
        let reading = self.writer.read(move |store| query.ask(store, no));
        ctx.wait(wrap_future::<_, Self>(reading).map(|found, actor, ctx| {
            actor.driver.found(actor.clock.now(), found);
            actor.carry_on(ctx);
        }));
    }

    fn load(&self, from: LoadFrom, ctx: &mut Context<Self>) {
        let no = self.driver.queue().no();
        let wanted = from.clone();
        let reading = self.writer.read(move |store| read::load(store, no, wanted));
        let permit = self.share.load_permit();
        let reading = async { (permit.await, reading.await) };
        ctx.spawn(wrap_future::<_, Self>(reading).map(move |(permit, found), actor, ctx| {
            actor.load_permit = permit;
            actor.driver.loaded(actor.clock.now(), no, from, found);
            actor.carry_on(ctx);
        }));
    }

    /// Ends, if nobody has put anything into the queue or is about to.
    fn retire(&mut self, then: Then, ctx: &mut Context<Self>) {
        let may_go = self.driver.queue().is_vacant() && self.driver.has_no_ops();
        if may_go {
            ctx.stop();
        }
        self.driver.go_on(then, if may_go { Ok(Reply::Done(0)) } else { Err(busy()) });
    }

    fn say_dead(&self, job: &Job) {
        if job.is_dead_lettered() {
            self.notices.dead_letters.notify_one();
        } else if let Some(left_out) = self.deaths.pass() {
            let queue = self.driver.queue();
            let error = queue.show(job, JobState::Dead).reason;
            let error = error.lines().next().unwrap_or_default();
            tracing::warn!(queue = %queue.name(), job_id = %job.id, kind = job.kind, error, left_out, "a job is dead");
        }
    }

    fn set_timer(&mut self, ctx: &mut Context<Self>) {
        let next = self.driver.next_deadline();
        if let Some((handle, armed)) = self.timer {
            // One that rings too early costs a tick; most messages move the deadline back, few forward.
            if armed.is_in_time_for(&next) {
                return;
            }
            ctx.cancel_future(handle);
            self.timer = None;
        }
        if next == Deadline::default() {
            return;
        }
        let due = next.is_due(self.clock.now());
        let clock = self.clock.clone();
        let sleep = async move {
            if due {
                tokio::time::sleep(TICK_MIN).await;
            }
            clock.sleep_until(next.wall, next.mono).await;
        };
        let handle = ctx.spawn(wrap_future::<_, Self>(sleep).map(|(), actor, ctx| {
            actor.timer = None;
            actor.driver.tick();
            actor.carry_on(ctx);
        }));
        self.timer = Some((handle, next));
    }

    /// Adds the messages that the queue has dropped since the last call to the counters of the node.
    fn count_drops(&self) {
        let queue = self.driver.queue();
        let totals = [queue.dropped_over_length(), queue.expired_messages()];
        let counted = self.counted_drops.replace(totals);
        for (index, reason) in [DropReason::OverLength, DropReason::Expired].into_iter().enumerate() {
            // The totals start again when the queue is deleted.
            let count = totals[index].saturating_sub(counted[index]);
            if count > 0 {
                self.notices.dropped.record(reason, count, format_args!("queue {}", queue.name()));
            }
        }
    }

    fn publish(&self) {
        self.count_drops();
        let (queue, figures) = (self.driver.queue(), &self.figures);
        let totals = queue.totals();
        figures.enqueued.store(totals.enqueued, Ordering::Relaxed);
        figures.succeeded.store(totals.succeeded, Ordering::Relaxed);
        figures.failed.store(totals.failed, Ordering::Relaxed);
        figures.dead.store(totals.dead, Ordering::Relaxed);
        let (ready, published) = (queue.length(), self.driver.published());
        figures.ready.store(ready.jobs, Ordering::Relaxed);
        figures.published.store(published.jobs, Ordering::Relaxed);
        figures.waiting_bytes.store(ready.bytes + published.bytes, Ordering::Relaxed);
        figures.dead_now.store(queue.dead_count(), Ordering::Relaxed);
        figures.last_dead.store(queue.last_dead(), Ordering::Relaxed);
        figures.stopped.store(self.driver.is_stopped(), Ordering::Relaxed);
        figures.vacant.store(queue.is_vacant(), Ordering::Relaxed);
        figures.keys_no.store(queue.no(), Ordering::Relaxed);
    }
}

#[cfg(test)]
#[path = "actor_test.rs"]
mod tests;
