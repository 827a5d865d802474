//! The jobs of a worker's connection: takes deliveries, starts handlers, reports their ends, stops in order.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;
use windlass_core::wire::{ClientFrame, Delivery, PROTOCOL_LABELS, ServerFrame, Welcome, encode_frame};

use super::Control;
use super::heartbeat::Heartbeat;
use super::leases::WorkerLeases;
use crate::client::Client;
use crate::context::{JobCtx, ProgressNote, RunningJob, Stop, StopLevel};
use crate::executor::{FinishedAttempt, WorkerSlot, execute};
use crate::gossip::WorkerGossip;
use crate::transport::{OUT_BYTES_HIGH, frame_name};
use crate::worker::WorkerSettings;

/// Outcomes taken from the handlers at a time.
const OUTCOME_BATCH: usize = 1_024;
/// Progress notes under way; more make their handlers wait.
const PROGRESS_NOTES: usize = 1_024;
/// Under load reports wait this long for company. An idle worker reports at once.
const REPORT_LINGER: Duration = Duration::from_millis(1);
/// So many outcomes do not wait for company, even when many slots are busy.
const REPORT_JOBS_ENOUGH: usize = 512;
/// After the last handler was told to stop, time for it to do so and for the server to record the reports.
const FLUSH_MAX: Duration = Duration::from_secs(6);
/// The same when the worker stops at once.
const FLUSH_NOW_MAX: Duration = Duration::from_secs(2);

/// What stops a worker, and how far that is.
#[derive(Debug)]
struct Stopping {
    /// Until then handlers may run on.
    until: Instant,
    /// Whether they were told to stop.
    told: bool,
    /// Then the worker leaves, whatever is left.
    leave_at: Instant,
}

/// The part of a connection that only workers have.
pub(crate) struct WorkerJobs {
    settings: Arc<WorkerSettings>,
    app: Handle,
    /// Enqueues over this very connection, for the handlers.
    client: Client,
    leases: WorkerLeases,
    orders: mpsc::Receiver<Control>,
    outcomes: mpsc::Receiver<FinishedAttempt>,
    outcomes_in: mpsc::Sender<FinishedAttempt>,
    progress: mpsc::Receiver<ProgressNote>,
    progress_in: mpsc::Sender<ProgressNote>,
    ended: Vec<FinishedAttempt>,
    stopping: Option<Stopping>,
    gossip: WorkerGossip,
    /// Heartbeat after Quiet whose answer is awaited: when it is there, no job is on its way any more.
    quiet_beat: Option<u64>,
    /// Whether a server has ever taken this worker.
    is_known: bool,
    /// Whether the log says that a server does not know labels.
    warned_of_labels: bool,
    reported_at: Instant,
}

/// What comes from the application.
pub(super) enum JobsEvent {
    /// Attempts have ended; their reports are ready.
    Ended,
    Progress(ProgressNote),
    /// The worker was told to stop.
    Stops,
}

impl WorkerJobs {
    /// Whether one of the worker's queues has a name that the server only accepts if the queue exists.
    pub(super) fn needs_declared_queue(&self) -> bool {
        self.settings.subscription.queues.iter().any(|(queue, _)| queue.check_plain().is_err())
    }

    pub(super) fn new(
        settings: Arc<WorkerSettings>,
        app: Handle,
        client: Client,
        orders: mpsc::Receiver<Control>,
    ) -> WorkerJobs {
        // As many ends as there are slots fit, so that a handler's task never waits to tell its own.
        let (outcomes_in, outcomes) = mpsc::channel(settings.concurrency as usize + 1);
        let (progress_in, progress) = mpsc::channel(PROGRESS_NOTES);
        WorkerJobs {
            leases: WorkerLeases::new(settings.concurrency),
            gossip: WorkerGossip::new(settings.gossip.then_some(settings.id)),
            settings,
            app,
            client,
            orders,
            outcomes,
            outcomes_in,
            progress,
            progress_in,
            ended: Vec::new(),
            stopping: None,
            quiet_beat: None,
            is_known: false,
            warned_of_labels: false,
            reported_at: Instant::now(),
        }
    }

    /// Waits for the application; while there is no `room` for reports, only for the order to stop. May be dropped at any await.
    pub(super) async fn next(&mut self, room: bool) -> JobsEvent {
        let is_stopping_now = self.is_stopping_now();
        tokio::select! {
            biased;
            _ = self.outcomes.recv_many(&mut self.ended, OUTCOME_BATCH), if room => {
                self.ended.drain(..).for_each(|finished| self.leases.finish(finished));
                JobsEvent::Ended
            }
            order = self.orders.recv(), if !is_stopping_now => {
                self.obey(order);
                JobsEvent::Stops
            }
            Some(note) = self.progress.recv(), if room => JobsEvent::Progress(note),
            else => std::future::pending().await,
        }
    }

    /// A server has taken this worker. Writes the first frames; nothing waits for an answer in between.
    pub(super) fn open(
        &mut self,
        out: &mut BytesMut,
        welcome: &Welcome,
        local: SocketAddr,
        peer: SocketAddr,
    ) {
        self.gossip.follow(&self.settings, welcome, local, peer);
        self.leases.connected(welcome.protocol);
        if self.is_known {
            encode_frame(out, &ClientFrame::Resume(self.leases.leases()));
            self.leases.write_reports(out, usize::MAX);
        }
        self.is_known = true;
        if self.stopping.is_none() {
            self.tell_labels(out, welcome);
            encode_frame(out, &ClientFrame::Subscribe(self.settings.subscription.clone()));
        }
    }

    /// Tells the server the labels of this worker, if it has any.
    fn tell_labels(&mut self, out: &mut BytesMut, welcome: &Welcome) {
        let labels = &self.settings.labels;
        if labels.is_empty() {
            return;
        }
        if welcome.protocol >= PROTOCOL_LABELS {
            encode_frame(out, &ClientFrame::Labels(labels.clone()));
        } else if !std::mem::replace(&mut self.warned_of_labels, true) {
            let server = &welcome.server;
            tracing::warn!(
                server,
                ?labels,
                "this server does not know labels: every worker gets every job; update the server"
            );
        }
    }

    /// The connection is gone.
    pub(super) fn disconnected(&mut self) {
        self.leases.disconnected();
        self.quiet_beat = None;
    }

    /// Writes reports and credit that are due; otherwise says when they will be.
    pub(super) fn write(&mut self, out: &mut BytesMut, now: Instant) -> Option<Instant> {
        if out.len() >= OUT_BYTES_HIGH {
            return None;
        }
        let ready = self.leases.reportable();
        if ready > 0 {
            let enough = (self.settings.concurrency as usize / 4).clamp(1, REPORT_JOBS_ENOUGH);
            let due = self.reported_at + REPORT_LINGER;
            if now < due && ready < enough && self.leases.running() > 0 {
                return Some(due);
            }
            self.reported_at = now;
            self.leases.write_reports(out, OUT_BYTES_HIGH);
        }
        match self.leases.credit_due() {
            0 => {}
            add => encode_frame(out, &ClientFrame::Credit { add }),
        }
        None
    }

    /// Takes no new jobs on this connection, and asks for a sign that none is on its way any more.
    pub(super) fn quiet(&mut self, out: &mut BytesMut, heartbeat: &mut Heartbeat) {
        encode_frame(out, &ClientFrame::Quiet);
        self.quiet_beat = Some(heartbeat.ask(out));
    }

    /// Whether no job and no answer to a report is on its way.
    pub(super) fn is_quiet(&self) -> bool {
        self.quiet_beat.is_none() && self.leases.is_answered()
    }

    /// Takes a frame that only workers get.
    pub(super) fn hear(&mut self, frame: ServerFrame) {
        match frame {
            ServerFrame::Deliver(batch) => self.launch(batch),
            ServerFrame::Reported { request, results } => {
                self.leases.answered(request, &results, Instant::now(), &self.settings.events);
            }
            ServerFrame::CancelJob(lease) => self.leases.stop(lease, StopLevel::Cancelled),
            ServerFrame::LeaseLost(lease) => self.leases.stop(lease, StopLevel::LeaseLost),
            ServerFrame::Resumed { kept, lost } => {
                tracing::info!(kept = kept.len(), lost = lost.len(), "the server knows this worker again");
                lost.into_iter().for_each(|lease| self.leases.stop(lease, StopLevel::LeaseLost));
            }
            other => tracing::debug!(frame = frame_name(&other), "a frame that a worker does not expect"),
        }
    }

    /// The server has answered this heartbeat.
    pub(super) fn heartbeat_answered(&mut self, seq: u64) {
        if self.quiet_beat.is_some_and(|awaited| awaited <= seq) {
            self.quiet_beat = None;
        }
    }

    fn admit(&mut self, batch: Vec<Delivery>) -> Vec<JobCtx> {
        let now = Instant::now();
        let (states, progress, client) = (&self.settings.states, &self.progress_in, &self.client);
        self.leases.deliver(batch, |delivery| {
            let deadline = delivery.timeout_ms.and_then(|ms| now.checked_add(Duration::from_millis(ms)));
            JobCtx::new(Arc::new(RunningJob {
                delivery,
                stop: Stop::default(),
                deadline,
                states: Arc::clone(states),
                progress: progress.clone(),
                client: client.clone(),
            }))
        })
    }

    /// Starts a task per job on the application's runtime.
    fn launch(&mut self, batch: Vec<Delivery>) {
        let jobs = self.admit(batch).into_iter();
        let mut slots = jobs.map(|job| WorkerSlot::new(job, self.outcomes_in.clone())).collect::<Vec<_>>();
        let registry = Arc::clone(&self.settings.registry);
        let Some(last) = slots.pop() else { return };
        if slots.is_empty() {
            return drop(self.app.spawn(execute(registry, last)));
        }
        // One hop to the other runtime for all of them; from there spawning is cheap.
        self.app.spawn(async move {
            for slot in slots.into_iter().chain([last]) {
                tokio::spawn(execute(Arc::clone(&registry), slot));
            }
        });
    }

    fn obey(&mut self, order: Option<Control>) {
        let now = Instant::now();
        self.leases.quiet();
        match order {
            Some(Control::Stop) => {
                let until = now + self.settings.stop_deadline;
                self.stopping = Some(Stopping { until, told: false, leave_at: until + FLUSH_MAX });
            }
            // Whoever held the worker has dropped it: there is no time to finish anything.
            Some(Control::StopNow) | None => {
                self.leases.stop_all(StopLevel::Now);
                self.stopping = Some(Stopping { until: now, told: true, leave_at: now + FLUSH_NOW_MAX });
                self.orders.close();
            }
        }
    }

    fn is_stopping_now(&self) -> bool {
        self.orders.is_closed() && self.stopping.is_some()
    }

    /// Whether the worker was told to stop.
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// When [`WorkerJobs::wake`] has something to do.
    pub(super) fn next_wake(&self) -> Option<Instant> {
        let stop_at = self.stopping.as_ref().map(|s| if s.told { s.leave_at } else { s.until });
        stop_at.into_iter().chain(self.leases.next_retry()).min()
    }

    /// Does what is due by now.
    pub(super) fn wake(&mut self, now: Instant) {
        self.leases.wake(now);
        if let Some(stopping) = &mut self.stopping
            && !stopping.told
            && now >= stopping.until
        {
            stopping.told = true;
            tracing::warn!(
                running = self.leases.running(),
                "the stop deadline is over; running jobs are given back"
            );
            self.leases.stop_all(StopLevel::Shutdown);
        }
    }

    /// Whether the worker may leave: nothing comes any more, everything is recorded and no handler's call waits, or its time is over.
    pub(super) fn may_leave(&self, has_calls: impl FnOnce() -> bool) -> bool {
        let is_settled = || self.leases.is_settled() && self.quiet_beat.is_none() && !has_calls();
        self.stopping.as_ref().is_some_and(|s| Instant::now() >= s.leave_at || is_settled())
    }

    /// The server does not want this worker: its jobs belong to others.
    pub(super) fn give_up(&self) {
        self.leases.stop_all(StopLevel::Now);
    }

    /// Jobs that run.
    pub(super) fn running(&self) -> usize {
        self.leases.running()
    }

    /// Says in the log what the server does not know when the worker leaves.
    pub(super) fn log_unrecorded(&self) {
        if !self.leases.is_settled() {
            let (running, ended) = (self.leases.running(), self.leases.unrecorded());
            tracing::warn!(
                running,
                ended,
                "the worker leaves with jobs whose end the server does not know; they run again"
            );
        }
    }
}

/// The next event of a worker's jobs; a client has none.
pub(super) async fn next_event(jobs: &mut Option<WorkerJobs>, room: bool) -> JobsEvent {
    match jobs {
        Some(jobs) => jobs.next(room).await,
        None => std::future::pending().await,
    }
}
