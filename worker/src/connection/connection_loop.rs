//! The event loop of a connection, for both clients and workers. It connects to a server, sends requests, job
//! outcomes and flow-control credit, and dispatches incoming responses and jobs. It also moves the connection
//! to the node that owns the queues, and reconnects after a disconnect.
//!
//! A client only sends requests. A worker also runs jobs, using [`WorkerJobs`], and its requests come from
//! its handlers.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use windlass_protocol::requests::{ErrorCode, ErrorReason};
use windlass_protocol::wire::{ClientFrame, Nodes, ServerFrame, encode_frame};

use super::alarm::Alarm;
use super::heartbeat::Heartbeat;
use super::jobs::{JobsEvent, WorkerJobs, next_event};
use super::spare::Spare;
use crate::address::ConnectedTo;
use crate::backoff::ReconnectBackoff;
use crate::client::calls::{Calls, Submit};
use crate::client::{CLOSED, Connection, ConnectionEvent, EventSink};
use crate::error::Error;
use crate::log;
use crate::redirect::Redirect;
use crate::transport::{
    ConnectError, DirectAttempt, FrameReader, FrameWriter, FramedStream, OUT_BYTES_HIGH, ServerRoute,
    TransportError, connect,
};

/// Maximum number of calls taken from the inbox at once.
const INBOX_BATCH: usize = 1_024;
/// Before the connection moves to the node that owns the queues, it waits at most this long for the responses
/// and jobs in flight. No new calls or reports are sent during this time.
const REDIRECT_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// While the connection is down, calls whose futures were dropped are removed at this interval.
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for sending a client's `Goodbye` frame.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(250);
/// Timeout for sending a worker's `Goodbye` frame, which may be queued behind reports.
const WORKER_GOODBYE_TIMEOUT: Duration = Duration::from_secs(2);

/// The channels between a `Client` and its connection loop: submitted calls and the connection state.
pub(crate) struct CallInbox {
    pub(crate) submitted: mpsc::Receiver<Submit>,
    pub(crate) connection: Arc<watch::Sender<Connection>>,
    /// How long calls wait for an unreachable server.
    pub(crate) give_up_after: Duration,
}

pub(crate) struct ConnectionLoop {
    route: Arc<ServerRoute>,
    inbox: CallInbox,
    calls: Calls,
    /// The state for running jobs. `None` if this is a client's connection.
    jobs: Option<WorkerJobs>,
    events: EventSink,
    /// Whether the client was closed or dropped. If so, pending calls are still completed, but no new calls
    /// are accepted.
    closing: bool,
    /// The deadline at which the loop exits even if calls are pending. `None` until the client is closed.
    close_by: Option<Instant>,
    redirect: Redirect,
    /// Whether a disconnect has been logged, so that the next successful reconnect is logged too.
    was_lost: bool,
    /// Set when the node that owns the queues is directly reachable. The connection moves to that node as
    /// soon as nothing is in flight.
    pending_redirect: Option<PendingRedirect>,
}

/// A planned move of the connection to the node that owns the queues. It takes place when the requests in
/// flight have completed.
struct PendingRedirect {
    /// The new connection. `None` for a worker, because its probe used a client's handshake, so it must
    /// connect again as a worker.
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
            pending_redirect: None,
        }
    }

    /// Runs until the client is closed or the worker has stopped.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] if the servers reject the connection permanently.
    pub(crate) async fn run(mut self, first: Option<FramedStream>) -> Result<(), Error> {
        let ended = self.keep_connected(first).await;
        // Set the disconnect reason before closing the inbox, so that a caller that finds the inbox closed
        // can read the reason.
        self.set_disconnected(CLOSED.to_owned());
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
                None => match self.reconnect().await? {
                    Some(link) => link,
                    None => return Ok(()),
                },
            };
            let here = link.here.clone();
            self.connected(link.welcome.server.clone(), &here);
            match self.serve_connection(link).await {
                Ok(None) => return Ok(()),
                // Switching connections loses nothing, because no request is in flight and a worker resumes
                // its leases on the new connection.
                Ok(Some(pending_redirect)) => {
                    self.redirect.leave(&here);
                    next = pending_redirect.link.map(|link| *link);
                }
                // The access token was revoked or does not cover these queues, so a retry would fail too.
                Err(TransportError::Refused(e))
                    if e.code == ErrorCode::Denied
                        && self.jobs.is_some()
                        && !self.route.has_new_token_for(&e) =>
                {
                    return Err(Error::Refused(e));
                }
                // One of the worker's queues does not exist, and its name is one that only AMQP clients may
                // create. The name is probably mistyped, so do not retry.
                Err(TransportError::Refused(e))
                    if e.code == ErrorCode::Invalid
                        && self.jobs.as_ref().is_some_and(WorkerJobs::needs_declared_queue) =>
                {
                    return Err(Error::Refused(e));
                }
                Err(e) => {
                    next = self.pending_redirect.take().and_then(|pending| pending.link).map(|link| *link);
                    self.lost(&e, &here);
                }
            }
            self.redirect.pause();
            self.pending_redirect = None;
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
                log::warning!(%error, running = jobs.running(), "the connection to the server is lost");
            }
            None => log::warning!(%error, "the connection to the windlass server is lost"),
        }
        self.was_lost = true;
        if matches!(error, TransportError::Silent(_)) {
            self.route.addresses.demote(here);
        }
        self.set_disconnected(error.to_string());
        self.events.emit(|| ConnectionEvent::Lost { reason: error.to_string() });
    }

    fn set_disconnected(&self, reason: String) {
        self.inbox.connection.send_replace(Connection::Away { reason });
    }

    /// Retries until a server accepts the connection, and collects calls and job outcomes in the meantime.
    /// Returns `None` if the client was closed or the worker has stopped first.
    async fn reconnect(&mut self) -> Result<Option<FramedStream>, Error> {
        let watch = Arc::clone(&self.inbox.connection);
        let attempts = attempts(Arc::clone(&self.route), watch, self.events.clone(), self.was_lost);
        tokio::pin!(attempts);
        let mut batch = Vec::new();
        let give_up_at = Instant::now().checked_add(self.inbox.give_up_after);
        let mut drop_abandoned = tokio::time::interval(PRUNE_INTERVAL);
        loop {
            self.jobs.iter_mut().for_each(|jobs| jobs.wake(Instant::now()));
            if self.closing || self.jobs.as_ref().is_some_and(WorkerJobs::is_stopping) {
                self.calls.drop_abandoned();
            }
            if self.should_exit() {
                return Ok(None);
            }
            let give_up = give_up_at.filter(|_| !self.calls.is_empty());
            let wake_at = self.jobs.as_ref().and_then(WorkerJobs::next_wake);
            tokio::select! {
                // The inbox is polled last, so that a steady stream of calls cannot starve the other
                // branches.
                biased;
                link = &mut attempts => return match link {
                    Ok(link) => Ok(Some(link)),
                    Err(ConnectError::Refused(e)) => {
                        if self.jobs.is_none() {
                            log::error!(error = %e, "the windlass server rejected this client");
                        }
                        Err(Error::Refused(e))
                    }
                    Err(_) => Ok(None),
                },
                () = sleep_until(give_up) => {
                    let addresses = self.route.addresses.to_string();
                    let reason = format!("still unreachable after {:?}", self.inbox.give_up_after);
                    self.calls.fail_all(|| Error::Unreachable { addresses: addresses.clone(), reason: reason.clone() });
                }
                // Progress updates are not durable, so they are dropped while disconnected.
                _ = next_event(&mut self.jobs, true) => {}
                () = sleep_until(wake_at) => {}
                _ = drop_abandoned.tick() => self.calls.drop_abandoned(),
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

    /// Accepts calls from the inbox, then yields to the runtime once, so that other callers can add their
    /// calls to the same socket write. It does not yield if there is only one call and no other call is
    /// pending.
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

    /// Whether the loop should exit: the client was closed or the worker is stopping, and either no work is
    /// pending or the deadline has passed.
    fn should_exit(&self) -> bool {
        match &self.jobs {
            Some(jobs) => jobs.may_leave(|| !self.calls.has_only_waits()),
            None => {
                self.closing
                    && (self.calls.has_only_abandoned_waits()
                        || self.close_by.is_some_and(|by| Instant::now() >= by))
            }
        }
    }

    /// Exchanges frames on one connection. Returns `Ok(None)` if the loop should exit, `Ok(Some(redirect))`
    /// if it should move to the owner, and an error if the connection fails.
    async fn serve_connection(
        &mut self,
        link: FramedStream,
    ) -> Result<Option<PendingRedirect>, TransportError> {
        let FramedStream { mut reader, mut writer, welcome, local, here, nodes } = link;
        let (mut out, mut batch) = (BytesMut::new(), Vec::new());
        let mut heartbeat = match &mut self.jobs {
            Some(jobs) => {
                jobs.open(&mut out, local, here.peer);
                Heartbeat::of_worker(&welcome)
            }
            None => Heartbeat::of_client(),
        };
        self.learn_nodes(nodes, &here);
        let mut alarm = Alarm::default();
        let mut spare = Spare::default();
        loop {
            let now = Instant::now();
            self.calls.wake(now);
            self.jobs.iter_mut().for_each(|jobs| jobs.wake(now));
            if let Some(pending_redirect) = self.take_ready_redirect(now, &here) {
                // A worker does not send `Goodbye` here, because that would end its leases.
                if self.jobs.is_none() {
                    send_goodbye(&mut writer, &mut out, GOODBYE_TIMEOUT).await;
                }
                return Ok(Some(pending_redirect));
            }
            let mut report_at = None;
            // While the connection is about to move to another node, send no new requests, because their
            // responses could be lost.
            if self.pending_redirect.is_none() {
                report_at = self.jobs.as_mut().and_then(|jobs| jobs.write(&mut out, now));
                self.calls.write(&mut out, OUT_BYTES_HIGH, &welcome);
            }
            if self.should_exit() {
                let timeout = if self.jobs.is_some() { WORKER_GOODBYE_TIMEOUT } else { GOODBYE_TIMEOUT };
                send_goodbye(&mut writer, &mut out, timeout).await;
                return Ok(None);
            }
            let room = out.len() < OUT_BYTES_HIGH;
            let timer = self.next_timer().into_iter().chain(report_at).min();
            let beats = self.jobs.is_some() || !self.calls.is_empty();
            tokio::select! {
                // Poll for incoming frames first. A process that was suspended then reads the responses that
                // arrived in the meantime, instead of concluding that the server is silent.
                biased;
                frame = reader.next() => {
                    spare.cancel();
                    self.handle_frames(frame?, &mut reader, &mut heartbeat, &here)?;
                }
                wrote = writer.push(&mut out), if writer.has_work(&out) => wrote?,
                () = heartbeat.due(), if beats => {
                    if heartbeat.silence_of_client().is_some() && !writer.has_work(&out) && self.calls.can_move() {
                        spare.open(&self.route);
                    }
                    heartbeat.beat(&mut out)?;
                }
                link = spare.opened() => self.leave_for(link, &heartbeat)?,
                event = next_event(&mut self.jobs, room) => self.handle_jobs_event(event, &mut out, &mut heartbeat),
                count = self.inbox.submitted.recv_many(&mut batch, INBOX_BATCH), if room && !self.closing => {
                    self.take_together(&mut batch, count).await;
                }
                () = alarm.wait_until(timer.unwrap_or(now)), if timer.is_some() => {}
                probe = self.redirect.probe_result() => self.handle_probe(probe, &here, &mut out, &mut heartbeat),
            }
        }
    }

    /// Ends a silent connection with an error, so that its calls are sent again on `link`.
    fn leave_for(&mut self, link: Box<FramedStream>, heartbeat: &Heartbeat) -> Result<(), TransportError> {
        let Some(silence) = heartbeat.silence_of_client().filter(|_| self.calls.can_move()) else {
            return Ok(());
        };
        self.pending_redirect = Some(PendingRedirect { link: Some(link), until: Instant::now() });
        Err(TransportError::Silent(silence))
    }

    /// Returns the earliest deadline at which the loop must wake up without any I/O.
    fn next_timer(&self) -> Option<Instant> {
        let jobs = self.jobs.as_ref().and_then(WorkerJobs::next_wake);
        let pending_redirect = self.pending_redirect.as_ref().map(|pending| pending.until);
        [self.calls.next_retry(), self.close_by, jobs, pending_redirect].into_iter().flatten().min()
    }

    /// Handles an event from a worker's handlers or its application, and encodes the resulting frames.
    fn handle_jobs_event(&mut self, event: JobsEvent, out: &mut BytesMut, heartbeat: &mut Heartbeat) {
        match event {
            // The last progress of a job must reach the server before its outcome.
            JobsEvent::Changed => self.jobs.iter_mut().for_each(|jobs| jobs.write_progress(out)),
            JobsEvent::Progress(note) => note.write(out),
            JobsEvent::Stops => {
                // Cancel any pending redirect, so that the worker sends its `Goodbye` on this connection.
                self.pending_redirect = None;
                self.jobs.iter_mut().for_each(|jobs| jobs.quiet(out, heartbeat));
            }
        }
    }

    fn handle_frames(
        &mut self,
        first: ServerFrame,
        reader: &mut FrameReader,
        heartbeat: &mut Heartbeat,
        here: &ConnectedTo,
    ) -> Result<(), TransportError> {
        heartbeat.frame_received();
        let mut next = Some(first);
        while let Some(frame) = next {
            match frame {
                // The server is about to close the connection. The call is then repeated with the new token.
                ServerFrame::Reply { result: Err(e), .. }
                    if e.reason == Some(ErrorReason::TokenEnded) && self.route.token.has_file() => {}
                ServerFrame::Reply { request, result } => {
                    self.calls.answer(request, result, Instant::now());
                }
                ServerFrame::Refused(e) => return Err(TransportError::Refused(e)),
                ServerFrame::HeartbeatAck { seq } => {
                    self.jobs.iter_mut().for_each(|jobs| jobs.heartbeat_answered(seq));
                }
                ServerFrame::Draining => {
                    tracing::info!("the windlass server is about to stop; running jobs continue");
                }
                ServerFrame::Nodes(nodes) => self.learn_nodes(Some(nodes), here),
                ServerFrame::Moved { to } => {
                    self.route.addresses.moved(&to, here);
                    self.redirect.pause();
                }
                frame => match &mut self.jobs {
                    Some(jobs) => jobs.handle_frame(frame),
                    None => tracing::debug!("a client received a frame that is meant for workers"),
                },
            }
            next = reader.buffered()?;
        }
        Ok(())
    }
}

/// The methods that move the connection from a standby to the node that owns the queues.
impl ConnectionLoop {
    /// Records the cluster nodes that the server advertises. If this connection goes through a standby, also
    /// starts to test whether the node that owns the queues is directly reachable.
    fn learn_nodes(&mut self, nodes: Option<Nodes>, here: &ConnectedTo) {
        if let Some(nodes) = nodes {
            self.route.addresses.learn(&nodes, here, self.route.token.get().is_some());
            if self.pending_redirect.is_none() {
                self.redirect.consider(here);
            }
        }
    }

    /// Handles the result of probing the owner. If the owner is reachable, this starts a redirect: no new
    /// calls are sent, a worker accepts no new jobs, and the connection moves as soon as nothing is in
    /// flight. Handlers keep running.
    fn handle_probe(
        &mut self,
        probe: Result<DirectAttempt, ConnectError>,
        here: &ConnectedTo,
        out: &mut BytesMut,
        heartbeat: &mut Heartbeat,
    ) {
        let link = match probe {
            Ok(DirectAttempt::Open(link)) => link,
            Ok(DirectAttempt::Here) => return,
            Err(e) => return self.redirect.failed(&e.to_string(), here),
        };
        let until = Instant::now() + REDIRECT_DRAIN_TIMEOUT;
        self.pending_redirect = match &mut self.jobs {
            Some(jobs) if jobs.is_stopping() => None,
            Some(jobs) => {
                jobs.quiet(out, heartbeat);
                Some(PendingRedirect { link: None, until })
            }
            None => Some(PendingRedirect { link: Some(link), until }),
        };
    }

    /// Returns the pending redirect to the owner once no request is in flight that would have to be resent.
    /// If that takes too long, a client abandons the redirect. A worker moves anyway, because it has already
    /// told this server to stop delivering jobs.
    fn take_ready_redirect(&mut self, now: Instant, here: &ConnectedTo) -> Option<PendingRedirect> {
        let is_late = now >= self.pending_redirect.as_ref()?.until;
        let is_quiet =
            self.jobs.as_ref().is_none_or(WorkerJobs::is_quiet) && self.calls.only_waits_in_flight();
        if is_quiet || is_late && self.jobs.is_some() {
            return self.pending_redirect.take();
        }
        if is_late {
            self.pending_redirect = None;
            self.redirect.failed("calls in flight were not answered in time", here);
        }
        None
    }
}

/// Tries the servers in turn until one accepts the connection or the error is permanent.
async fn attempts(
    route: Arc<ServerRoute>,
    connection: Arc<watch::Sender<Connection>>,
    events: EventSink,
    was_lost: bool,
) -> Result<FramedStream, ConnectError> {
    let mut backoff = ReconnectBackoff::default();
    // All clients of a server lose their connections at the same moment, so spread out the reconnects.
    if was_lost {
        tokio::time::sleep(backoff.next(route.platform.fraction())).await;
    }
    let mut attempts = 0_u32;
    loop {
        match connect(&route).await {
            Ok(link) => return Ok(link),
            Err(ConnectError::Refused(e)) if route.has_new_token_for(&e) => {}
            Err(e) if e.is_final() => return Err(e),
            Err(e) => {
                let reason = e.to_string();
                attempts = attempts.saturating_add(1);
                // Log at exponentially growing intervals, because an outage may last for hours.
                if route.hello.worker.is_some() && attempts.is_power_of_two() {
                    log::warning!(
                        reason,
                        attempts,
                        "no server is reachable; the worker keeps trying to connect"
                    );
                }
                // A worker that is moving to the owner still counts as connected. Mark it as disconnected now
                // that a connection attempt has failed.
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
        tokio::time::sleep(backoff.next(route.platform.fraction())).await;
    }
}

/// Sleeps until `at`, or forever if it is `None`.
async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Sends `Goodbye` and shuts down the write half. Errors are ignored, because the server may already be gone.
async fn send_goodbye(writer: &mut FrameWriter, out: &mut BytesMut, timeout: Duration) {
    encode_frame(out, &ClientFrame::Goodbye);
    let _ = tokio::time::timeout(timeout, writer.finish(out)).await;
}

#[cfg(test)]
#[path = "connection_loop_test.rs"]
mod tests;
