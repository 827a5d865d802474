//! The worker's part of a connection. It accepts deliveries, starts handlers, reports their outcomes, and
//! shuts down gracefully.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use windlass_protocol::limits;
use windlass_protocol::wire::{ClientFrame, Delivery, ServerFrame, Verdict, encode_frame};

use super::Control;
use super::credit_pool::{CreditShare, Load};
use super::health::Health;
use super::heartbeat::Heartbeat;
use super::leases::WorkerLeases;
use super::prefetch::Prefetch;
use super::watchdog::Watchdog;
use crate::client::Client;
use crate::context::{JobCtx, ProgressNote};
use crate::executor::{FinishedAttempt, WorkerSlot, execute, spawn_all};
use crate::gossip::WorkerGossip;
use crate::log;
use crate::slots::{Slots, Usage};
use crate::stop::StopLevel;
use crate::transport::{OUT_BYTES_HIGH, frame_name};
use crate::worker::WorkerSettings;

/// Maximum number of outcomes received from the handlers at once.
const OUTCOME_BATCH: usize = 1_024;
/// Capacity of the channel for progress updates. Handlers wait while it is full.
const PROGRESS_NOTES: usize = 1_024;
/// Minimum time between two reports while jobs are running, so that each report carries several outcomes. An
/// idle worker reports immediately.
const REPORT_LINGER: Duration = Duration::from_millis(1);
/// Once this many outcomes are waiting, they are reported without waiting for more, however high the worker's
/// concurrency is.
const REPORT_JOBS_ENOUGH: usize = 512;
/// How long the worker still waits after its stop deadline, for the handlers to return and for the server to
/// record their outcomes.
const FLUSH_MAX: Duration = Duration::from_secs(6);
/// How long the worker waits for the server to record the outcomes when it stops immediately.
const FLUSH_NOW_MAX: Duration = Duration::from_secs(2);

/// The error of a job that must not run again after the worker's stop.
const INTERRUPTED: &str = "the worker stopped before the job finished, and the job has only one attempt";

/// The deadlines and the progress of a worker's shutdown.
#[derive(Debug)]
struct Stopping {
    /// The stop deadline, until which handlers may keep running.
    until: Instant,
    /// Whether the handlers have been asked to stop.
    handlers_notified: bool,
    /// The time at which the worker disconnects, even if jobs or reports are still pending.
    leave_at: Instant,
}

/// The resources that one connection has in common with the other connections of its worker.
pub(super) struct WorkerParts {
    pub(super) settings: Arc<WorkerSettings>,
    pub(super) app: Handle,
    pub(super) client: Client,
    /// One entry for each connection.
    pub(super) health: Arc<[Health]>,
    pub(super) slots: Option<Arc<Slots>>,
}

/// The job-related state of a worker's connection. A client's connection does not have it.
pub(crate) struct WorkerJobs {
    settings: Arc<WorkerSettings>,
    app: Handle,
    /// The client that handlers use. It sends its calls over the worker's connections.
    client: Client,
    /// The position of this connection among those of the worker.
    member: usize,
    leases: WorkerLeases,
    /// The slots and their usage, if jobs may have to wait for them.
    slots: Option<Arc<Slots>>,
    usage: Option<watch::Receiver<Usage>>,
    /// The source of credit, if the worker has several namespaces.
    credit: Option<CreditShare>,
    /// Set if the worker prefetches.
    prefetch: Option<Prefetch>,
    /// Set if the connection has its own thread.
    watchdog: Option<Watchdog>,
    health: Arc<[Health]>,
    is_connected: bool,
    commands: mpsc::Receiver<Control>,
    outcomes: mpsc::Receiver<FinishedAttempt>,
    outcomes_in: mpsc::Sender<FinishedAttempt>,
    progress: mpsc::Receiver<ProgressNote>,
    progress_in: mpsc::Sender<ProgressNote>,
    ended: Vec<FinishedAttempt>,
    stopping: Option<Stopping>,
    gossip: WorkerGossip,
    /// The sequence number of the heartbeat that was sent right after the `Quiet` frame, while it is
    /// unacknowledged. `Quiet` asks the server to stop delivering jobs, so the acknowledgement proves that no
    /// more deliveries are in flight.
    quiet_beat: Option<u64>,
    /// Whether this worker has been connected before, so that it must resume its leases.
    is_known: bool,
    reported_at: Instant,
}

/// An event from the handlers or the application.
pub(super) enum JobsEvent {
    /// Outcomes or credit may be ready to be sent, because attempts have finished or jobs were gathered.
    Changed,
    Progress(ProgressNote),
    /// The application asked the worker to stop.
    Stops,
}

impl WorkerJobs {
    /// Whether one of the worker's queues has a name that only AMQP clients may create. The server accepts
    /// such a name only if the queue already exists.
    pub(super) fn needs_declared_queue(&self) -> bool {
        self.settings.subscription.queues.iter().any(|(queue, _)| queue.check_plain().is_err())
    }

    pub(super) fn new(
        parts: &WorkerParts,
        commands: mpsc::Receiver<Control>,
        credit: Option<CreditShare>,
        member: usize,
    ) -> WorkerJobs {
        let WorkerParts { settings, app, client, slots, health } = parts;
        // The channel has room for the outcomes of all jobs that a worker can hold, so that a job's task
        // never has to wait to send its outcome. It only allocates the room that is used.
        let (outcomes_in, outcomes) = mpsc::channel(limits::WORKER_SLOTS_MAX as usize + 1);
        let (progress_in, progress) = mpsc::channel(PROGRESS_NOTES);
        // All namespaces are in one cluster, so the worker needs only one membership in its gossip.
        let joins_gossip = settings.gossip && member == 0;
        WorkerJobs {
            leases: WorkerLeases::new(settings.concurrency),
            usage: slots.as_deref().map(Slots::usage),
            slots: slots.clone(),
            credit,
            prefetch: None,
            watchdog: settings.has_own_thread().then(Watchdog::new),
            health: Arc::clone(health),
            is_connected: false,
            gossip: WorkerGossip::new(joins_gossip.then_some(settings.id)),
            member,
            settings: Arc::clone(settings),
            app: app.clone(),
            client: client.clone(),
            commands,
            outcomes,
            outcomes_in,
            progress,
            progress_in,
            ended: Vec::new(),
            stopping: None,
            quiet_beat: None,
            is_known: false,
            reported_at: Instant::now(),
        }
    }

    /// Waits for the next event. If `room` is false, the output buffer is full and only stop commands are
    /// received. This method is cancel safe.
    pub(super) async fn next(&mut self, room: bool) -> JobsEvent {
        let is_stopping_now = self.is_stopping_now();
        tokio::select! {
            biased;
            _ = self.outcomes.recv_many(&mut self.ended, OUTCOME_BATCH), if room => {
                self.finish_ended();
                JobsEvent::Changed
            }
            command = self.commands.recv(), if !is_stopping_now => {
                self.handle_command(command);
                JobsEvent::Stops
            }
            Some(note) = self.progress.recv(), if room => JobsEvent::Progress(note),
            Some(()) = async { self.usage.as_mut()?.changed().await.ok() }, if room => JobsEvent::Changed,
            Some(()) = credit_changed(self.credit.as_ref()), if self.credit.is_some() => JobsEvent::Changed,
            else => std::future::pending().await,
        }
    }

    pub(super) fn write_progress(&mut self, out: &mut BytesMut) {
        (0..self.progress.len())
            .map_while(|_| self.progress.try_recv().ok())
            .for_each(|note| note.write(out));
    }

    fn finish_ended(&mut self) {
        for mut finished in self.ended.drain(..) {
            let job = &finished.job;
            if finished.verdict == Some(Verdict::Released) && job.running().stop.was_interrupted() {
                if job.max_attempts() > 1
                    || self.settings.release_on_stop
                    || job.meta().redeliver == Some(true)
                {
                    tracing::info!(id = %job.id(), "the worker is stopping; the job is returned to the queue");
                } else {
                    log::error!(id = %job.id(), "{INTERRUPTED}; the job is dead");
                    finished.verdict = Some(Verdict::Dead { error: INTERRUPTED.to_owned() });
                }
            }
            // A job that was returned for lack of a slot must not make the worker look fast.
            if let Some(prefetch) = &mut self.prefetch
                && finished.verdict != Some(Verdict::Released)
            {
                prefetch.count();
            }
            self.leases.finish(finished);
        }
    }

    /// Writes the frames that a worker sends right after the handshake, without waiting for a response
    /// between them.
    pub(super) fn open(&mut self, out: &mut BytesMut, local: SocketAddr, peer: SocketAddr) {
        self.gossip.connected(local, peer);
        let slots = self.settings.concurrency;
        self.prefetch = self.settings.prefetch.then(|| Prefetch::new(slots, Instant::now()));
        self.leases.set_slots(slots);
        if self.is_known {
            encode_frame(out, &ClientFrame::Resume(self.leases.leases()));
            self.leases.write_reports(out, usize::MAX);
        }
        (self.is_known, self.is_connected) = (true, true);
        if self.stopping.is_none() {
            if !self.settings.labels.is_empty() {
                encode_frame(out, &ClientFrame::Labels(self.settings.labels.clone()));
            }
            encode_frame(out, &ClientFrame::Subscribe(self.settings.subscription.clone()));
        }
    }

    /// Resets the per-connection state after a disconnect.
    pub(super) fn disconnected(&mut self) {
        self.leases.disconnected();
        self.is_connected = false;
        self.quiet_beat = None;
    }

    /// Encodes the outcome reports and the flow-control credit that are due. If a report is delayed to batch
    /// more outcomes, returns the time at which it must be sent.
    pub(super) fn write(&mut self, out: &mut BytesMut, now: Instant) -> Option<Instant> {
        if out.len() >= OUT_BYTES_HIGH {
            return None;
        }
        let ready = self.leases.reportable();
        if ready > 0 {
            let enough = (self.leases.slots() as usize / 4).clamp(1, REPORT_JOBS_ENOUGH);
            let due = self.reported_at + REPORT_LINGER;
            if now < due && ready < enough && self.leases.running() > 0 {
                return Some(due);
            }
            self.reported_at = now;
            self.leases.write_reports(out, OUT_BYTES_HIGH);
        }
        // Otherwise the credit that is left from a backlog would attract jobs while all slots are busy.
        let revokes = self.prefetch.as_ref().is_some_and(|prefetch| prefetch.extra() == 0)
            && self.leases.revoke_surplus();
        if revokes {
            encode_frame(out, &ClientFrame::Quiet);
        }
        let add = if let Some(credit) = &self.credit {
            self.leases.grant(credit.take_due())
        } else {
            self.leases.set_usage(self.usage());
            self.leases.credit_due()
        };
        // Even a credit of zero tells the server that the worker is not stopping.
        if add > 0 || revokes {
            encode_frame(out, &ClientFrame::Credit { add });
        }
        None
    }

    fn usage(&self) -> Usage {
        let Some(usage) = &self.usage else { return Usage::default() };
        let usage = *usage.borrow();
        // Credit is not specific to a kind. If the worker also has handlers for single jobs, it requests no
        // more jobs than it has free slots, because it could not start them.
        let gathers_all = self.settings.many_kinds.len() == self.settings.registry.handlers.len();
        Usage { wanted: if gathers_all { usage.wanted } else { 0 }, ..usage }
    }

    /// Asks the server to stop delivering jobs on this connection. Also sends a heartbeat, whose
    /// acknowledgement shows that no delivery is in flight any more.
    pub(super) fn quiet(&mut self, out: &mut BytesMut, heartbeat: &mut Heartbeat) {
        encode_frame(out, &ClientFrame::Quiet);
        self.quiet_beat = Some(heartbeat.send(out));
    }

    /// Whether nothing more is expected from the server: neither a delivery nor the response to a report.
    pub(super) fn is_quiet(&self) -> bool {
        self.quiet_beat.is_none() && self.leases.is_answered()
    }

    /// Handles a frame that only workers receive.
    pub(super) fn handle_frame(&mut self, frame: ServerFrame) {
        match frame {
            ServerFrame::Deliver(batch) => self.launch(batch),
            ServerFrame::Reported { request, results } => {
                self.leases.answered(request, &results, Instant::now(), &self.settings.events);
            }
            ServerFrame::CancelJob(lease) => self.leases.stop(lease, StopLevel::Cancelled),
            ServerFrame::LeaseLost(lease) => self.leases.stop(lease, StopLevel::LeaseLost),
            ServerFrame::Resumed { kept, lost } => {
                tracing::info!(kept = kept.len(), lost = lost.len(), "the worker has resumed its session");
                lost.into_iter().for_each(|lease| self.leases.stop(lease, StopLevel::LeaseLost));
            }
            ServerFrame::Gossip(invitation) => self.gossip.follow(&self.settings, invitation),
            other => tracing::debug!(frame = frame_name(&other), "the worker received an unexpected frame"),
        }
    }

    /// Handles the server's acknowledgement of heartbeat `seq`.
    pub(super) fn heartbeat_answered(&mut self, seq: u64) {
        if self.quiet_beat.is_some_and(|awaited| awaited <= seq) {
            self.quiet_beat = None;
        }
    }

    fn admit(&mut self, batch: Vec<Delivery>) -> Vec<JobCtx> {
        self.leases.deliver(batch, |delivery| {
            let (progress, client) = (self.progress_in.clone(), self.client.clone());
            JobCtx::of_delivery(delivery, &self.settings, progress, client, self.slots.clone(), self.member)
        })
    }

    /// Runs the jobs on the application's runtime.
    fn launch(&mut self, batch: Vec<Delivery>) {
        let jobs = self.admit(batch).into_iter();
        let mut slots = jobs.map(|job| WorkerSlot::new(job, self.outcomes_in.clone())).collect::<Vec<_>>();
        if let Some(prefetch) = &mut self.prefetch
            && slots.iter().any(|slot| slot.job().dies_with_worker())
        {
            prefetch.pause(Instant::now());
            self.leases.set_slots(self.settings.concurrency);
        }
        if let Some(shared) = &self.slots {
            let single;
            (slots, single) = slots.into_iter().partition(|slot| self.settings.gathers(slot.job().kind()));
            shared.add_jobs(single);
        }
        let Some(last) = slots.pop() else { return };
        if slots.is_empty() {
            return drop(self.app.spawn(execute(Arc::clone(&self.settings.registry), last)));
        }
        // Spawning onto another runtime is expensive, so do it once per batch and spawn the jobs from there.
        let settings = Arc::clone(&self.settings);
        self.app.spawn(async move { spawn_all(&settings, slots.into_iter().chain([last])) });
    }

    fn handle_command(&mut self, command: Option<Control>) {
        let now = Instant::now();
        self.leases.quiet();
        self.slots.iter().for_each(|slots| slots.release_jobs());
        match command {
            Some(Control::Stop) => {
                self.slots.iter().for_each(|slots| slots.flush());
                let until = now + self.settings.stop_deadline;
                self.stopping =
                    Some(Stopping { until, handlers_notified: false, leave_at: until + FLUSH_MAX });
            }
            // `None` means that the application dropped the worker, which also stops it immediately.
            Some(Control::StopNow) | None => {
                self.leases.stop_all(StopLevel::Now);
                self.stopping =
                    Some(Stopping { until: now, handlers_notified: true, leave_at: now + FLUSH_NOW_MAX });
                self.commands.close();
            }
        }
    }

    fn is_stopping_now(&self) -> bool {
        self.commands.is_closed() && self.stopping.is_some()
    }

    /// Whether the worker has been asked to stop.
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Returns the next time at which [`WorkerJobs::wake`] must be called.
    pub(super) fn next_wake(&self) -> Option<Instant> {
        let stop_at = self.stopping.as_ref().map(|s| if s.handlers_notified { s.leave_at } else { s.until });
        let reserved_until = self.credit.as_ref().and_then(CreditShare::next_wake);
        let window_end = self.prefetch.as_ref().and_then(Prefetch::next_wake);
        let start_by = self.slots.as_deref().and_then(Slots::deadline);
        let check_at = self.watchdog.as_ref().and_then(|dog| dog.next_wake(self.leases.running() > 0));
        [stop_at, self.leases.next_retry(), reserved_until, window_end, start_by, check_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Requeues the reports whose retry delay has passed, updates the prefetch and the pool of credit, and
    /// stops the handlers once the stop deadline has passed.
    pub(super) fn wake(&mut self, now: Instant) {
        self.leases.wake(now);
        let health = &self.health[self.member];
        health.takes_jobs.store(self.is_connected && self.stopping.is_none(), Ordering::Relaxed);
        if let Some(watchdog) = &mut self.watchdog {
            let is_blocked = watchdog.is_blocked(now, &self.app, self.leases.running() > 0);
            health.is_blocked.store(is_blocked, Ordering::Relaxed);
            self.leases.set_blocked(is_blocked);
        }
        self.slots.iter().for_each(|slots| slots.release_if_late(now));
        if let Some(prefetch) = &mut self.prefetch {
            prefetch.update(now);
            self.leases.set_slots(self.settings.concurrency + prefetch.extra());
        }
        if let Some(credit) = &self.credit {
            let load = self.leases.load();
            credit.update(Load { is_taking: load.is_taking && self.is_connected, ..load }, self.usage(), now);
        }
        if let Some(stopping) = &mut self.stopping
            && !stopping.handlers_notified
            && now >= stopping.until
        {
            stopping.handlers_notified = true;
            log::warning!(
                running = self.leases.running(),
                "the stop deadline has passed; running jobs are interrupted"
            );
            self.leases.stop_all(StopLevel::Shutdown);
        }
    }

    /// Whether a stopping worker may disconnect. It may once no delivery is in flight, the server has
    /// recorded all outcomes, and no handler has a pending request. After the deadline `leave_at`, it may
    /// disconnect in any case.
    pub(super) fn may_leave(&self, has_calls: impl FnOnce() -> bool) -> bool {
        // The handlers of the other namespaces may still enqueue through this connection.
        let are_others_idle = || self.credit.as_ref().is_none_or(CreditShare::is_idle);
        let is_settled =
            || self.leases.is_settled() && self.quiet_beat.is_none() && !has_calls() && are_others_idle();
        self.stopping.as_ref().is_some_and(|s| Instant::now() >= s.leave_at || is_settled())
    }

    /// Stops all handlers immediately, because the server rejected this worker and will give its jobs to
    /// other workers.
    pub(super) fn give_up(&self) {
        self.leases.stop_all(StopLevel::Now);
    }

    /// Returns the number of running jobs.
    pub(super) fn running(&self) -> usize {
        self.leases.running()
    }

    /// Logs a warning if the worker exits with jobs whose outcomes the server has not recorded.
    pub(super) fn log_unrecorded(&self) {
        if !self.leases.is_settled() {
            let (running, ended) = (self.leases.running(), self.leases.unrecorded());
            log::warning!(
                running,
                ended,
                "the worker is exiting before the server has recorded the outcomes of some jobs; these \
                 jobs will run again, or be dead if this was their last attempt"
            );
        }
    }
}

async fn credit_changed(credit: Option<&CreditShare>) -> Option<()> {
    credit?.changed().await;
    Some(())
}

/// Waits for the next event of a worker. For a client, this never returns.
pub(super) async fn next_event(jobs: &mut Option<WorkerJobs>, room: bool) -> JobsEvent {
    match jobs {
        Some(jobs) => jobs.next(room).await,
        None => std::future::pending().await,
    }
}
