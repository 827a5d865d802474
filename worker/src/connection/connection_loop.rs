//! The loop of a connection, for clients and workers: reaches a server, writes calls, reports and credit, deals out answers and jobs,
//! goes over to the owner, comes back after a loss.
//!
//! A client has calls only. A worker has [`WorkerJobs`] beside them, and its handlers make the calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use windlass_core::requests::ErrorCode;
use windlass_core::wire::{ClientFrame, Nodes, ServerFrame, encode_frame};

use super::alarm::Alarm;
use super::heartbeat::Heartbeat;
use super::jobs::{JobsEvent, WorkerJobs, next_event};
use crate::address::ConnectedTo;
use crate::backoff::ReconnectBackoff;
use crate::client::calls::{Calls, Submit};
use crate::client::{CLOSED, Connection, ConnectionEvent, EventSink};
use crate::context::ProgressNote;
use crate::error::Error;
use crate::redirect::Redirect;
use crate::transport::{
    ConnectError, DirectAttempt, FrameReader, FrameWriter, FramedStream, OUT_BYTES_HIGH, ServerRoute,
    TransportError, connect,
};

/// Calls taken from the inbox at a time.
const INBOX_BATCH: usize = 1_024;
/// What is on its way has so long to arrive before the connection goes over to the owner; while it is waited for, nothing new is sent.
const SETTLE_MAX: Duration = Duration::from_secs(1);
/// How often calls whose callers have gone away are looked for while no server is there.
const TAKE_BACK_EVERY: Duration = Duration::from_secs(1);
/// Time for a client's farewell.
const FAREWELL_MAX: Duration = Duration::from_millis(250);
/// Time for a worker's, behind which there may be reports.
const WORKER_FAREWELL_MAX: Duration = Duration::from_secs(2);

/// Where callers leave their calls, and what they see of the connection.
pub(crate) struct CallInbox {
    pub(crate) submitted: mpsc::Receiver<Submit>,
    pub(crate) connection: Arc<watch::Sender<Connection>>,
    /// How long calls wait for a server that is away.
    pub(crate) give_up_after: Duration,
}

pub(crate) struct ConnectionLoop {
    route: Arc<ServerRoute>,
    inbox: CallInbox,
    calls: Calls,
    /// `None` for a client.
    jobs: Option<WorkerJobs>,
    events: EventSink,
    /// Whether the client was closed or dropped: what waits is finished, nothing new comes.
    closing: bool,
    /// When the loop ends whatever is under way; `None` until the client is closed.
    close_by: Option<Instant>,
    redirect: Redirect,
    /// Whether the log has a loss without a return.
    was_lost: bool,
    /// The owner can be reached: the connection goes over as soon as nothing is on its way.
    over: Option<PendingRedirect>,
}

/// A connection that is about to be gone over to.
struct PendingRedirect {
    /// `None` for a worker, which has to greet as one.
    link: Option<Box<FramedStream>>,
    until: Instant,
}

impl ConnectionLoop {
    pub(crate) fn new(
        route: Arc<ServerRoute>,
        inbox: CallInbox,
        jobs: Option<WorkerJobs>,
        events: EventSink,
    ) -> ConnectionLoop {
        ConnectionLoop {
            redirect: Redirect::new(&route),
            route,
            inbox,
            calls: Calls::default(),
            jobs,
            events,
            closing: false,
            close_by: None,
            was_lost: false,
            over: None,
        }
    }

    /// Runs until the client is closed or the worker has left.
    ///
    /// # Errors
    /// [`Error::Refused`] when the servers never want it.
    pub(crate) async fn run(mut self, first: Option<FramedStream>) -> Result<(), Error> {
        let ended = self.keep_connected(first).await;
        // In this order, so that whoever finds the inbox closed finds the reason, too.
        self.away(CLOSED.to_owned());
        match &self.jobs {
            Some(jobs) if ended.is_err() => jobs.give_up(),
            Some(jobs) => jobs.log_unrecorded(),
            None => self.events.emit(|| ConnectionEvent::Lost { reason: CLOSED.to_owned() }),
        }
        self.inbox.submitted.close();
        self.calls.fail_all(|| match &ended {
            Err(Error::Refused(e)) => Error::Refused(e.clone()),
            _ => Error::Closed,
        });
        ended
    }

    async fn keep_connected(&mut self, first: Option<FramedStream>) -> Result<(), Error> {
        let mut next = first;
        loop {
            let link = match next.take() {
                Some(link) => link,
                None => match self.reach().await? {
                    Some(link) => link,
                    None => return Ok(()),
                },
            };
            let here = link.here.clone();
            self.connected(link.welcome.server.clone(), &here);
            match self.converse(link).await {
                Ok(None) => return Ok(()),
                // What a worker was given it presents there, and nothing else was on its way.
                Ok(Some(over)) => {
                    self.redirect.leave(&here);
                    next = over.link.map(|link| *link);
                }
                // The token was revoked, or does not reach these queues: trying again would not help.
                Err(TransportError::Refused(e)) if e.code == ErrorCode::Denied && self.jobs.is_some() => {
                    return Err(Error::Refused(e));
                }
                // The name of a queue is probably mistyped.
                Err(TransportError::Refused(e))
                    if e.code == ErrorCode::Invalid
                        && self.jobs.as_ref().is_some_and(WorkerJobs::needs_declared_queue) =>
                {
                    return Err(Error::Refused(e));
                }
                Err(e) => {
                    next = self.over.take().and_then(|over| over.link).map(|link| *link);
                    self.lost(&e, &here);
                }
            }
            self.redirect.pause();
            self.over = None;
            self.calls.disconnected();
            self.jobs.iter_mut().for_each(WorkerJobs::disconnected);
        }
    }

    fn connected(&mut self, server: String, here: &ConnectedTo) {
        let address = here.peer;
        let was_lost = std::mem::take(&mut self.was_lost);
        if self.jobs.is_some() {
            tracing::info!(server, %address, "the worker is connected");
        } else if was_lost {
            tracing::info!(server, %address, "the windlass server is back");
        }
        self.inbox.connection.send_replace(Connection::Up { server: server.clone(), address });
        self.events.emit(|| ConnectionEvent::Connected { server, address });
    }

    fn lost(&mut self, error: &TransportError, here: &ConnectedTo) {
        match &self.jobs {
            Some(jobs) => {
                tracing::warn!(%error, running = jobs.running(), "the connection to the server is lost");
            }
            None => tracing::warn!(%error, "the connection to the windlass server is lost"),
        }
        self.was_lost = true;
        if matches!(error, TransportError::Silent(_)) {
            self.route.addresses.doubt(here);
        }
        self.away(error.to_string());
        self.events.emit(|| ConnectionEvent::Lost { reason: error.to_string() });
    }

    fn away(&self, reason: String) {
        self.inbox.connection.send_replace(Connection::Away { reason });
    }

    /// Tries until a server answers; takes calls and ends of jobs meanwhile. `None`: there is nothing left to do.
    async fn reach(&mut self) -> Result<Option<FramedStream>, Error> {
        let watch = Arc::clone(&self.inbox.connection);
        let attempts = attempts(Arc::clone(&self.route), watch, self.events.clone(), self.was_lost);
        tokio::pin!(attempts);
        let mut batch = Vec::new();
        let give_up_at = Instant::now().checked_add(self.inbox.give_up_after);
        let mut take_back = tokio::time::interval(TAKE_BACK_EVERY);
        loop {
            self.jobs.iter_mut().for_each(|jobs| jobs.wake(Instant::now()));
            if self.closing || self.jobs.as_ref().is_some_and(WorkerJobs::is_stopping) {
                self.calls.take_back();
            }
            if self.is_over() {
                return Ok(None);
            }
            let impatient = give_up_at.filter(|_| !self.calls.is_empty());
            let wake_at = self.jobs.as_ref().and_then(WorkerJobs::next_wake);
            tokio::select! {
                // In this order, so that callers who never pause do not keep the others waiting.
                biased;
                link = &mut attempts => return match link {
                    Ok(link) => Ok(Some(link)),
                    Err(ConnectError::Refused(e)) => {
                        if self.jobs.is_none() {
                            tracing::error!(error = %e, "the windlass server does not want this client");
                        }
                        Err(Error::Refused(e))
                    }
                    Err(_) => Ok(None),
                },
                () = sleep_until(impatient) => {
                    let addresses = self.route.addresses.to_string();
                    let reason = format!("the server has been away for {:?}", self.inbox.give_up_after);
                    self.calls.fail_all(|| Error::Unreachable { addresses: addresses.clone(), reason: reason.clone() });
                }
                // Progress is not durable; without a server there is nobody to tell.
                _ = next_event(&mut self.jobs, true) => {}
                () = sleep_until(wake_at) => {}
                _ = take_back.tick() => self.calls.take_back(),
                () = sleep_until(self.close_by) => {}
                count = self.inbox.submitted.recv_many(&mut batch, INBOX_BATCH), if !self.closing => self.take(&mut batch, count),
            }
        }
    }

    fn take(&mut self, batch: &mut Vec<Submit>, count: usize) {
        self.closing |= count == 0;
        for submit in batch.drain(..) {
            if let Submit::Close(by) = submit {
                self.closing = true;
                self.close_by.get_or_insert(by);
            }
            self.calls.accept(submit);
        }
    }

    /// Takes calls. If there are others, callers that are ready to run get their turn first, so that their calls share a write.
    async fn take_together(&mut self, batch: &mut Vec<Submit>, count: usize) {
        let is_alone = count == 1 && self.calls.is_empty();
        self.take(batch, count);
        if is_alone {
            return;
        }
        tokio::task::yield_now().await;
        while batch.len() < INBOX_BATCH
            && let Ok(submit) = self.inbox.submitted.try_recv()
        {
            batch.push(submit);
        }
        if !batch.is_empty() {
            let count = batch.len();
            self.take(batch, count);
        }
    }

    /// Whether the client was closed or the worker told to stop, and nothing is under way any more or has had its time.
    fn is_over(&self) -> bool {
        match &self.jobs {
            Some(jobs) => jobs.may_leave(|| !self.calls.are_waits()),
            None => {
                self.closing
                    && (self.calls.is_empty() || self.close_by.is_some_and(|by| Instant::now() >= by))
            }
        }
    }

    /// Talks until there is nothing left to do (`None`), or the connection goes over to another one, or breaks.
    async fn converse(&mut self, link: FramedStream) -> Result<Option<PendingRedirect>, TransportError> {
        let FramedStream { mut reader, mut writer, welcome, local, here, nodes } = link;
        let (mut out, mut batch) = (BytesMut::new(), Vec::new());
        let mut heartbeat = match &mut self.jobs {
            Some(jobs) => {
                jobs.open(&mut out, &welcome, local, here.peer);
                Heartbeat::of_worker(&welcome)
            }
            None => Heartbeat::of_client(),
        };
        self.learn_nodes(nodes, &here);
        let mut alarm = Alarm::default();
        loop {
            let now = Instant::now();
            self.calls.wake(now);
            self.jobs.iter_mut().for_each(|jobs| jobs.wake(now));
            if let Some(over) = self.settled(now, &here) {
                // A worker keeps its leases, which a goodbye would end.
                if self.jobs.is_none() {
                    farewell(&mut writer, &mut out, FAREWELL_MAX).await;
                }
                return Ok(Some(over));
            }
            let mut report_at = None;
            // Who is about to leave sends nothing whose answer could be missed.
            if self.over.is_none() {
                report_at = self.jobs.as_mut().and_then(|jobs| jobs.write(&mut out, now));
                self.calls.write(&mut out, OUT_BYTES_HIGH, &welcome);
            }
            if self.is_over() {
                let patience = if self.jobs.is_some() { WORKER_FAREWELL_MAX } else { FAREWELL_MAX };
                farewell(&mut writer, &mut out, patience).await;
                return Ok(None);
            }
            let room = out.len() < OUT_BYTES_HIGH;
            let timer = self.next_timer().into_iter().chain(report_at).min();
            let beats = self.jobs.is_some() || !self.calls.is_empty();
            tokio::select! {
                // In this order, so that a process that was stopped reads what came before it finds the server silent.
                biased;
                frame = reader.next() => self.hear(frame?, &mut reader, &mut heartbeat, &here)?,
                wrote = writer.push(&mut out), if writer.has_work(&out) => wrote?,
                () = heartbeat.due(), if beats => heartbeat.beat(&mut out)?,
                event = next_event(&mut self.jobs, room) => self.tell(event, &mut out, &mut heartbeat),
                count = self.inbox.submitted.recv_many(&mut batch, INBOX_BATCH), if room && !self.closing => {
                    self.take_together(&mut batch, count).await;
                }
                () = alarm.ring(timer.unwrap_or(now)), if timer.is_some() => {}
                way = self.redirect.tried() => self.found(way, &here, &mut out, &mut heartbeat),
            }
        }
    }

    /// When something is to be done although nobody says anything.
    fn next_timer(&self) -> Option<Instant> {
        let jobs = self.jobs.as_ref().and_then(WorkerJobs::next_wake);
        let over = self.over.as_ref().map(|over| over.until);
        [self.calls.next_retry(), self.close_by, jobs, over].into_iter().flatten().min()
    }

    /// Passes on what the application says of a worker's jobs.
    fn tell(&mut self, event: JobsEvent, out: &mut BytesMut, heartbeat: &mut Heartbeat) {
        match event {
            JobsEvent::Ended => {}
            JobsEvent::Progress(ProgressNote { lease, percent, message }) => {
                encode_frame(out, &ClientFrame::Progress { lease, percent, message });
            }
            JobsEvent::Stops => {
                // It leaves from here, with a goodbye.
                self.over = None;
                self.jobs.iter_mut().for_each(|jobs| jobs.quiet(out, heartbeat));
            }
        }
    }

    fn hear(
        &mut self,
        first: ServerFrame,
        reader: &mut FrameReader,
        heartbeat: &mut Heartbeat,
        here: &ConnectedTo,
    ) -> Result<(), TransportError> {
        heartbeat.heard();
        let mut next = Some(first);
        while let Some(frame) = next {
            match frame {
                ServerFrame::Reply { request, result } => self.calls.answer(request, result, Instant::now()),
                ServerFrame::Refused(e) => return Err(TransportError::Refused(e)),
                ServerFrame::HeartbeatAck { seq } => {
                    self.jobs.iter_mut().for_each(|jobs| jobs.heartbeat_answered(seq));
                }
                ServerFrame::Draining => {
                    tracing::info!("the windlass server is about to stop; running jobs go on");
                }
                ServerFrame::Nodes(nodes) => self.learn_nodes(Some(nodes), here),
                ServerFrame::Moved { to } => {
                    self.route.addresses.moved(&to, here);
                    self.redirect.pause();
                }
                frame => match &mut self.jobs {
                    Some(jobs) => jobs.hear(frame),
                    None => tracing::debug!("a frame for workers came to a client"),
                },
            }
            next = reader.buffered()?;
        }
        Ok(())
    }
}

/// The way to the owner.
impl ConnectionLoop {
    /// Takes what the server says of the nodes, and looks for the way to the owner.
    fn learn_nodes(&mut self, nodes: Option<Nodes>, here: &ConnectedTo) {
        if let Some(nodes) = nodes {
            self.route.addresses.learn(&nodes, here);
            if self.over.is_none() {
                self.redirect.consider(here);
            }
        }
    }

    /// Takes what an attempt to reach the owner has come to. Where the way is open, nothing new is sent, a worker takes no new jobs, and
    /// the connection goes over as soon as nothing is on its way any more; handlers run on.
    fn found(
        &mut self,
        way: Result<DirectAttempt, ConnectError>,
        here: &ConnectedTo,
        out: &mut BytesMut,
        heartbeat: &mut Heartbeat,
    ) {
        let link = match way {
            Ok(DirectAttempt::Open(link)) => link,
            Ok(DirectAttempt::Here) => return,
            Err(e) => return self.redirect.failed(&e.to_string(), here),
        };
        let until = Instant::now() + SETTLE_MAX;
        self.over = match &mut self.jobs {
            Some(jobs) if jobs.is_stopping() => None,
            Some(jobs) => {
                jobs.quiet(out, heartbeat);
                Some(PendingRedirect { link: None, until })
            }
            None => Some(PendingRedirect { link: Some(link), until }),
        };
    }

    /// What to go over to, as soon as nothing is under way that would have to be asked twice. When that takes too long, a client stays,
    /// and a worker, which has no credit here any more, goes.
    fn settled(&mut self, now: Instant, here: &ConnectedTo) -> Option<PendingRedirect> {
        let is_late = now >= self.over.as_ref()?.until;
        let is_quiet = self.jobs.as_ref().is_none_or(WorkerJobs::is_quiet) && self.calls.only_waits_are_out();
        if is_quiet || is_late && self.jobs.is_some() {
            return self.over.take();
        }
        if is_late {
            self.over = None;
            self.redirect.failed("calls under way are not answered in time", here);
        }
        None
    }
}

/// Goes round the servers until one takes the connection, or there is no point in asking again.
async fn attempts(
    route: Arc<ServerRoute>,
    connection: Arc<watch::Sender<Connection>>,
    events: EventSink,
    was_lost: bool,
) -> Result<FramedStream, ConnectError> {
    let mut backoff = ReconnectBackoff::default();
    // All clients of a server lose it in the same moment.
    if was_lost {
        tokio::time::sleep(backoff.next(route.surroundings.fraction())).await;
    }
    let mut attempts = 0_u32;
    loop {
        match connect(&route).await {
            Ok(link) => return Ok(link),
            Err(e) if e.is_final() => return Err(e),
            Err(e) => {
                let reason = e.to_string();
                attempts = attempts.saturating_add(1);
                // Once at first, and ever more seldom: it may take hours.
                if route.hello.worker.is_some() && attempts.is_power_of_two() {
                    tracing::warn!(reason, attempts, "no server answers; the worker keeps trying");
                }
                // A worker that goes over to the owner counts as connected until that fails.
                connection.send_if_modified(|now| {
                    let was_up = now.is_up();
                    if was_up {
                        *now = Connection::Away { reason: reason.clone() };
                    }
                    was_up
                });
                events.emit(|| ConnectionEvent::Unreachable { reason, attempts });
            }
        }
        tokio::time::sleep(backoff.next(route.surroundings.fraction())).await;
    }
}

/// Waits until then; for ever without a time.
async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Says goodbye. A server that is gone by now does not need it.
async fn farewell(writer: &mut FrameWriter, out: &mut BytesMut, patience: Duration) {
    encode_frame(out, &ClientFrame::Goodbye);
    let _ = tokio::time::timeout(patience, writer.finish(out)).await;
}

#[cfg(test)]
#[path = "connection_loop_test.rs"]
mod tests;
