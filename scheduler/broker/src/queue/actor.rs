//! The actor of one queue. It passes the outputs of its [`Driver`] to sessions, the store writer and the
//! timer, and feeds their responses back.
//!
//! Store reads run on a blocking thread while the mailbox is paused, so that operations stay in order.

use std::cell::{Cell, LazyCell};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::fut::{ActorFutureExt, ready, wrap_future};
use actix::{Actor, ActorContext, AsyncContext, Context, Handler, SpawnHandle, StreamHandler};
use tokio::sync::watch;
use windlass_core::id::{JobId, WorkerId};
use windlass_core::job::{Job, JobState};
use windlass_core::queue::driver::{Driver, Output, Progress, StoreQuery, WorkerEvent};
use windlass_core::queue::{Command, Deadline, Effects, LoadFrom, Queue, Reply, Shortage, Ticket, read};
use windlass_core::requests::{ApiError, LengthView};
use windlass_core::store::keys::QueueNo;
use windlass_core::store::{Batch, CommitError, ReadError, Room, Space};
use windlass_support::privacy;

use super::gauges::Gauges;
use super::memory_budget::MemoryShare;
use super::op::{ActorShell, ExclusiveOp, FromQueue, Op, Then};
use super::registry::{QueueNotices, QueueRegistryParts};
use super::report::{QueueReport, REPORT_DELAY};
use super::{Ops, QueueFigures, busy, store_full};
use crate::clock::Clock;
use crate::dropped::DropReason;
use crate::fault::{self, Point};
use crate::listener::LogLimiter;
use crate::panic_guard::PanicGuard;
use crate::rng::Rng;
use crate::store::writer::{StoreWriter, SubmitError, Urgency};

/// Delay before batches are resubmitted when the writer was busy.
const BUSY_RETRY: Duration = Duration::from_millis(2);
/// Delay before batches are resubmitted when the disk was full.
const FULL_RETRY: Duration = Duration::from_millis(250);
/// The minimum delay between two timer ticks. It applies if a deadline is still overdue after a tick.
const TICK_MIN: Duration = Duration::from_millis(1);

pub(crate) struct QueueActor {
    pub(super) driver: Driver<ActorShell>,
    pub(super) writer: StoreWriter,
    /// The commit results that the writer has reported.
    pub(super) progress: watch::Sender<Progress>,
    pub(super) clock: Clock,
    /// The skipped time of a test clock that the limits have followed, in milliseconds.
    skipped_ms: u64,
    rng: Rng,
    figures: Arc<QueueFigures>,
    share: MemoryShare,
    pub(super) gauges: Arc<Gauges>,
    /// Whether `gauges` shows limits. Queues without limits do not update it.
    shows_length: Cell<bool>,
    /// The shortage that `gauges` shows.
    shortage: Cell<Option<Shortage>>,
    pub(super) report: Arc<QueueReport>,
    is_report_scheduled: bool,
    /// The number of [`Ops`] messages that have arrived.
    handled: u64,
    timer: Option<(SpawnHandle, Deadline)>,
    retrying: bool,
    /// Whether the driver's pending operations are scheduled to run once the mailbox is empty.
    gathering: bool,
    /// Whether a worker has reported since the last submission, and may do nothing until it has the reply.
    is_report_awaited: bool,
    /// Whether a commit result arrived while the actor was waiting for a store read or a deletion, and still
    /// has to be applied.
    answered_late: bool,
    /// A changed hold, which is applied once the driver has finished waiting for the store.
    pub(super) new_hold: Option<windlass_core::horizon::Hold>,
    /// The results of loads that the driver has not received yet. A load can end just after the actor has
    /// started to wait for a store read. That read omits the ids that were in memory when it began, and
    /// applying the load can drop them from memory, so a repeated id would be found in neither place.
    finished_loads: Vec<(QueueNo, LoadFrom, Result<read::ScanResult, ReadError>)>,
    pub(super) notices: Arc<QueueNotices>,
    /// Rate-limits log lines about dead jobs.
    deaths: LogLimiter,
    /// One limiter for each kind of warning.
    job_warnings: [LogLimiter; 2],
    /// Rate-limits warnings about configured JSON paths that match nothing in a payload.
    path_warnings: LogLimiter,
    full_warnings: LogLimiter,
    /// The numbers of dropped and of expired messages that have already been added to the node's metrics.
    counted_drops: Cell<[u64; 2]>,
    /// Exits the process if this actor panics.
    _guard: PanicGuard,
}

/// Notifies the actor that the writer has reported a commit result.
struct WriterAnswered;

impl Actor for QueueActor {
    type Context = Context<QueueActor>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let answers = futures_util::stream::unfold(self.progress.subscribe(), |mut watch| async {
            watch.changed().await.ok()?;
            Some((WriterAnswered, watch))
        });
        ctx.add_stream(answers);
        self.drive(ctx);
    }
}

impl Handler<Ops> for QueueActor {
    type Result = ();

    fn handle(&mut self, mut ops: Ops, ctx: &mut Self::Context) {
        self.handled += 1;
        let mut new_jobs = 0;
        for op in &mut ops.0 {
            if let Op::Ask(Command::Enqueue { new, .. }, _) | Op::Publish(new, _) | Op::Admit(_, new, _) = op
            {
                new_jobs += new.jobs.len();
                // Check the configured payload paths against the first job only. The check must parse the
                // payload, and a misspelled path fails for every job.
                if let Some(problem) = new.jobs.first().and_then(|job| self.driver.queue().path_warning(job))
                    && let Some(suppressed) = self.path_warnings.pass()
                {
                    tracing::warn!(queue = %self.driver.queue().name(), ?problem, suppressed, "a configured payload path matches no value in a new job");
                }
                let wall = LazyCell::new(|| self.clock.now().wall);
                for job in &mut new.jobs {
                    job.id.get_or_insert_with(|| JobId::v7(*wall, self.rng.u128()));
                }
            }
        }
        self.is_report_awaited |= waits_for_report(&ops.0);
        self.driver.take(ops.0);
        if new_jobs > 1 {
            // Submit the batch now, so that the writer thread can start while the next message is handled.
            self.drive(ctx);
        } else if !std::mem::replace(&mut self.gathering, true) {
            // Defer the work until the mailbox is empty, so that many small requests share one write batch
            // and its overhead.
            ctx.spawn(ready(()).map(|(), actor: &mut Self, ctx| {
                actor.gathering = false;
                actor.drive(ctx);
            }));
        }
    }
}

/// Whether the sender of these operations waits for the reply to a report. A worker that fetches in the same
/// message goes on with its next jobs instead.
fn waits_for_report(ops: &[Op]) -> bool {
    ops.iter().any(|op| matches!(op, Op::Ask(Command::Report { .. }, _)))
        && !ops.iter().any(|op| matches!(op, Op::Fetch { .. } | Op::BlockingFetch { .. }))
}

impl StreamHandler<WriterAnswered> for QueueActor {
    fn handle(&mut self, _: WriterAnswered, ctx: &mut Self::Context) {
        // A commit result can arrive just after the actor has started to wait for a store read or a deletion.
        // Apply the result later, because the driver's state must not change during that wait.
        self.answered_late = self.driver.is_waiting();
        if self.answered_late {
            return;
        }
        self.take_progress();
        self.drive(ctx);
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

    /// Creates the actor. `first` holds the effects of creating or recovering the queue.
    pub(super) fn new(
        queue: Queue,
        first: Effects,
        figures: Arc<QueueFigures>,
        notices: Arc<QueueNotices>,
        parts: &QueueRegistryParts,
    ) -> QueueActor {
        let guard = parts.writer.panic_guards().hold(format!("queue {}", queue.no()));
        // The quota must know the size before the namespace accepts its first request.
        let gauges = Arc::new(Gauges::default());
        parts.writer.quota().resize_queue(gauges.replace_size(queue.stored_bytes()), queue.stored_bytes());
        QueueActor {
            driver: Driver::new(queue, first, ActorShell),
            writer: parts.writer.clone(),
            progress: watch::Sender::default(),
            clock: parts.clock.clone(),
            skipped_ms: parts.clock.skipped_ms().unwrap_or(0),
            rng: parts.rng.clone(),
            figures,
            gauges,
            shortage: Cell::default(),
            shows_length: Cell::default(),
            report: Arc::default(),
            is_report_scheduled: false,
            handled: 0,
            share: MemoryShare::new(Arc::clone(&parts.memory)),
            timer: None,
            retrying: false,
            gathering: false,
            is_report_awaited: false,
            answered_late: false,
            finished_loads: Vec::new(),
            new_hold: None,
            notices,
            deaths: LogLimiter::default(),
            job_warnings: Default::default(),
            path_warnings: LogLimiter::default(),
            full_warnings: LogLimiter::default(),
            counted_drops: Cell::default(),
            _guard: guard,
        }
    }

    /// Executes all pending outputs of the driver, sets the timer and updates the statistics. Called after
    /// each message.
    pub(super) fn drive(&mut self, ctx: &mut Context<Self>) {
        self.schedule_report(ctx);
        if !self.driver.is_waiting() {
            for (no, from, found) in self.finished_loads.drain(..) {
                self.driver.loaded(self.clock.now(), no, from, found);
            }
            if std::mem::take(&mut self.answered_late) {
                self.take_progress();
            }
        }
        if let Some(skipped_ms) = self.clock.skipped_ms().filter(|ms| *ms > self.skipped_ms)
            && let Some(queue) = self.driver.queue_mut()
        {
            queue.skip_limits(skipped_ms - std::mem::replace(&mut self.skipped_ms, skipped_ms));
        }
        self.driver.set_room(self.lack_of_room());
        self.driver.set_room_for_finished(self.notices.archives.has_room(&self.writer));
        let now = self.clock.now();
        loop {
            if !self.driver.queue().length_limits().is_empty() {
                self.driver.set_reserved(self.gauges.reserved());
            }
            let Some(output) = self.driver.poll(now) else { break };
            let is_submit = matches!(output, Output::Submit(..));
            self.execute(output, ctx);
            // Waiting messages enter one batch at a time, and each may have used up the room.
            if is_submit && self.driver.published().jobs > 0 {
                self.publish_size();
                self.driver.set_room(self.lack_of_room());
            }
        }
        if let Some(queue) = self.driver.queue_mut() {
            self.share.balance(queue, now.mono);
            if let Some(hold) = self.new_hold.take() {
                queue.set_hold(hold, now.wall);
            }
            while let Some((id, tip)) = queue.take_output_tip() {
                self.gauges.followed.update(id, tip);
            }
            while let Some((warning, id)) = queue.take_warning() {
                if let Some(left_out) = self.job_warnings[warning as usize].pass() {
                    tracing::warn!(queue = %queue.name(), job_id = %id, left_out, "{warning}");
                }
            }
        }
        // Release the load permit once the batches are submitted, and also if the disk is full. Otherwise
        // other queues could not load their jobs, so no job could finish and free disk space.
        if self.driver.is_full() || self.driver.is_stopped() {
            self.share.drop_permit();
        } else if self.finished_loads.is_empty() && self.driver.all_submitted() {
            self.share.release_permit(self.driver.queue(), now.mono);
        }
        if self.driver.published().jobs > 0 {
            // Published messages are waiting for the store writer. Retry on a timer, because other queues may
            // be using the writer's capacity, and this queue is not notified when they finish.
            let is_low = self.writer.space() == Space::Low;
            self.resend_later(if is_low { FULL_RETRY } else { BUSY_RETRY }, ctx);
        } else if self.driver.queue().held_by_shortage().is_some() {
            // Nothing announces that there is room again.
            self.resend_later(FULL_RETRY, ctx);
        }
        self.set_timer(ctx);
        self.publish();
    }

    /// Withdraws the published view, because the queue is about to change, and schedules the next report.
    fn schedule_report(&mut self, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.is_report_scheduled, true) {
            return;
        }
        self.report.clear_view();
        ctx.run_later(REPORT_DELAY, |actor, _| {
            actor.is_report_scheduled = false;
            let (driver, report) = (&mut actor.driver, &actor.report);
            report.add(&driver.take_stats(), driver.queue().waiting_since());
            // Otherwise the queue has messages that it has not executed, and it will be driven again.
            if !actor.gathering && !driver.is_waiting() && !driver.is_stopped() {
                report.set_view(driver.queue(), actor.clock.now(), actor.handled, driver.next_deadline());
            }
        });
    }

    fn execute(&mut self, output: Output<ActorShell>, ctx: &mut Context<Self>) {
        match output {
            Output::Answer(then, answer) => {
                if let Err(error) = &answer {
                    self.gauges.count_refusal(error);
                }
                then(answer);
            }
            Output::Look(look, found) => {
                look(found.map(|stored| (self.driver.queue(), self.clock.now(), stored)));
            }
            Output::Submit(ticket, batch) => self.submit(ticket, batch, ctx),
            Output::Send(worker, events) => self.send(worker, events),
            Output::Find(query) => self.find(query, ctx),
            Output::Load(from) => self.load(from, ctx),
            Output::Exclusive(ExclusiveOp::Delete(order), then) => self.delete(order, then, ctx),
            Output::Exclusive(ExclusiveOp::Retire, then) => self.retire(then, ctx),
            Output::Full(error) => {
                if let Some(left_out) = self.full_warnings.pass() {
                    tracing::warn!(queue = %self.driver.queue().name(), error, left_out, "the store is full");
                }
                self.resend_later(FULL_RETRY, ctx);
            }
            Output::Stopped(error) => {
                tracing::error!(queue = %self.driver.queue().name(), %error, "queue stopped writing");
            }
            Output::Died(job) => self.report_dead_job(&job),
            Output::Announced => self.notices.announced.notify_one(),
            Output::RunDeleted(id) => {
                crate::mutex::lock(&self.notices.deleted_runs).insert(id);
                self.notices.run_deleted.notify_one();
            }
            Output::JobsEnded => self.notices.workflows.notify_one(),
            Output::Fault(error) => {
                tracing::error!(queue = %self.driver.queue().name(), error, "queue detected an internal error");
            }
        }
    }

    /// Returns the room that the store has unless it is ample, and the error for requests that need more.
    fn lack_of_room(&self) -> Option<(Room, ApiError)> {
        let room = self.writer.room();
        if self.driver.is_stalled() {
            return Some((room.max(Room::Exhausted), store_full(&self.writer)));
        }
        if room != Room::Closed && (!self.writer.has_room() || !self.driver.all_submitted()) {
            return Some((Room::Closed, busy()));
        }
        (room != Room::Ample).then(|| (room, store_full(&self.writer)))
    }

    fn submit(&mut self, ticket: Ticket, batch: Batch, ctx: &mut Context<Self>) {
        let progress = self.progress.clone();
        let done = Box::new(move |result: Result<(), CommitError>| {
            progress.send_modify(|progress| progress.answer(ticket, result));
        });
        fault::pass(Point::QueueBeforeSubmit);
        let is_awaited = std::mem::take(&mut self.is_report_awaited) || !self.driver.holds_only_reports();
        let urgency = if is_awaited { Urgency::Awaited } else { Urgency::Background };
        match self.writer.submit_with(batch, done, urgency) {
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
            if actor.driver.is_full() && (actor.driver.is_waiting() || !actor.resend()) {
                return actor.resend_later(after, ctx);
            }
            actor.drive(ctx);
        });
    }

    /// Resubmits the batches that failed because the disk was full. Returns `false` if some commit results
    /// have not arrived yet or the writer is busy. The caller must then retry.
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

    /// Sends events to a worker's session. If the session's mailbox is full, the session is closed, and the
    /// missed events are reconciled when the worker reconnects.
    fn send(&self, worker: WorkerId, events: Vec<WorkerEvent>) {
        if let Some(link) = self.driver.link(&worker) {
            if link.to.try_send(FromQueue { queue: self.driver.queue().name().clone(), events }).is_err() {
                link.broken.cancel();
            }
        } else if let Some(consumer) = self.driver.consumer(&worker) {
            for event in events {
                // Only deliveries are forwarded, because AMQP has no way to cancel a delivered message.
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
            actor.drive(ctx);
        }));
    }

    fn load(&self, from: LoadFrom, ctx: &mut Context<Self>) {
        let no = self.driver.queue().no();
        let (writer, wanted) = (self.writer.clone(), from.clone());
        let reading = async move {
            let read = || {
                let wanted = wanted.clone();
                writer.read(move |store| read::load(store, no, wanted))
            };
            let may_recover = || writer.store().is_shared() || writer.store().space() == Space::Low;
            super::patient_read::read_with_retries(may_recover, read).await
        };
        let permit = self.share.load_permit();
        let reading = async { (permit.await, reading.await) };
        ctx.spawn(wrap_future::<_, Self>(reading).map(move |(permit, found), actor, ctx| {
            actor.share.hold_permit(permit);
            actor.finished_loads.push((no, from, found));
            actor.drive(ctx);
        }));
    }

    /// Stops the actor if nothing is stored for the queue and no operations are pending.
    fn retire(&mut self, then: Then, ctx: &mut Context<Self>) {
        let may_stop = self.driver.queue().is_vacant() && self.driver.has_no_ops();
        if may_stop {
            ctx.stop();
        }
        self.driver.go_on(then, if may_stop { Ok(Reply::Done(0)) } else { Err(busy()) });
    }

    fn report_dead_job(&self, job: &Job) {
        if job.is_dead_lettered() {
            self.notices.dead_letters.notify_one();
        } else if let Some(left_out) = self.deaths.pass() {
            let queue = self.driver.queue();
            let error = queue.show(job, JobState::Dead).reason;
            let error = privacy::data(error.lines().next().unwrap_or_default());
            tracing::warn!(queue = %queue.name(), job_id = %job.id, kind = job.kind, error, left_out, "a job is dead");
        }
    }

    fn set_timer(&mut self, ctx: &mut Context<Self>) {
        let next = self.driver.next_deadline();
        if let Some((handle, armed)) = self.timer {
            // If the running timer fires before the new deadline, keep it. Firing early costs only an extra
            // tick, and most operations move the deadline later.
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
        // Any step of a test clock may end a limit.
        let step = next.mono.and(clock.skipped_ms()).map(|_| clock.now().wall.plus_ms(1));
        let sleep = async move {
            if due {
                tokio::time::sleep(TICK_MIN).await;
            }
            clock.sleep_until(next.wall.into_iter().chain(step).min(), next.mono).await;
        };
        let handle = ctx.spawn(wrap_future::<_, Self>(sleep).map(|(), actor, ctx| {
            actor.timer = None;
            if let Some(until) = actor.clock.leases_held_until(actor.clock.now().mono) {
                actor.driver.queue_mut().into_iter().for_each(|queue| queue.extend_leases(until));
            }
            actor.driver.tick();
            actor.drive(ctx);
        }));
        self.timer = Some((handle, next));
    }

    /// Adds the messages that the queue has dropped since the last call to the counters of the node.
    fn count_drops(&self) {
        let queue = self.driver.queue();
        let totals = [queue.dropped_over_length(), queue.expired_messages()];
        let counted = self.counted_drops.replace(totals);
        for (index, reason) in [DropReason::OverLength, DropReason::Expired].into_iter().enumerate() {
            // Use a saturating subtraction, because the totals are reset when the queue is deleted.
            let count = totals[index].saturating_sub(counted[index]);
            if count > 0 {
                self.notices.dropped.record(reason, count, format_args!("queue {}", queue.name()));
            }
        }
    }

    fn publish_size(&self) {
        let bytes = self.driver.queue().stored_bytes();
        self.writer.quota().resize_queue(self.gauges.replace_size(bytes), bytes);
        self.notices.archives.publish(self.driver.queue(), &self.gauges);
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
        self.publish_size();
        if self.shortage.replace(queue.held_by_shortage()) != self.shortage.get() {
            self.gauges.set_shortage(self.shortage.get());
        }
        let limits = queue.length_limits();
        if self.shows_length.replace(!limits.is_empty()) || !limits.is_empty() {
            let waiting = queue.length_view().waiting() + published;
            self.gauges.set((!limits.is_empty()).then(|| LengthView::new(limits, waiting)));
        }
    }
}

#[cfg(test)]
#[path = "actor_test.rs"]
mod tests;
