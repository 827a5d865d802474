//! Simulates the session actors. The [table of workers](super::table) decides when a worker is lost.

use std::collections::BTreeSet;

use windlass_core::id::JobId;
use windlass_core::queue::Command;
use windlass_core::queue::driver::WorkerEvent;
use windlass_core::queue::fetcher::Fetcher;
use windlass_core::wire::{Token, Verdict};
use windlass_core::workers::SessionId;

use super::notes::Link;
use super::table::Connection;
use super::{Local, Op, Then, worker_id};
use crate::history::{Key, Process};
use crate::needs::{kinds_of, labels_of};
use crate::world::{Planted, World};

/// A frame from a worker to the server.
#[expect(missing_docs, reason = "the fields are named after what they hold")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ToServer {
    /// Opens the session.
    Hello,
    /// Lists the leases of the jobs that the worker is still running or has yet to report.
    Resume(Vec<(Key, Token)>),
    /// Subscribes to these queues. If the flag is set, they are polled in the given order instead of
    /// randomly.
    Subscribe(Vec<usize>, bool),
    /// Allows the server to send this many more jobs.
    Credit(u32),
    /// Reports the outcomes of attempts in one queue.
    Report { request: u64, queue: usize, outcomes: Vec<(JobId, Token, Verdict)> },
    /// A heartbeat with its send time.
    Heartbeat(u64),
    /// Announces that the worker is shutting down.
    Goodbye,
}

/// A frame from the server to a worker.
#[expect(missing_docs, reason = "the fields are named after what they hold")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ToWorker {
    /// Accepts the session.
    Welcome,
    /// Delivers jobs, each with its token and attempt number.
    Deliver(Vec<(Key, Token, u32)>),
    /// Says for each outcome in a report whether the server accepted it.
    Reported { request: u64, results: Vec<bool> },
    /// Says which of the leases that the worker listed are still valid and which were lost.
    Resumed { queue: usize, kept: Vec<(JobId, Token)>, lost: Vec<(JobId, Token)> },
    /// Asks the worker to stop a handler because the job was cancelled.
    Cancel(Key, Token),
    /// Asks the worker to stop a handler because the lease was lost.
    LeaseLost(Key, Token),
    /// Acknowledges a heartbeat.
    HeartbeatAck,
}

/// The server's state for one worker connection.
#[derive(Debug)]
pub struct Session {
    of: Process,
    fetcher: Fetcher<usize>,
    id: SessionId,
    connection: Connection,
    held: BTreeSet<(Key, Token)>,
    inherited: BTreeSet<usize>,
}

impl World {
    /// Handles a frame from a worker.
    pub(crate) fn on_frame(&mut self, session: u64, frame: ToServer) {
        if frame == ToServer::Hello {
            return self.arrive(session);
        }
        let now = self.clock.now(self.at).mono;
        let Some(known) = self.node.sessions.get_mut(&session) else { return };
        self.node.workers.record_activity(now, known.id);
        let of = known.of;
        match frame {
            ToServer::Hello => {}
            ToServer::Resume(leases) => self.resume(session, leases),
            ToServer::Subscribe(queues, strict) => {
                if !known.inherited.is_empty() {
                    self.resume(session, Vec::new());
                }
                if let Some(known) = self.node.sessions.get_mut(&session) {
                    let weights: Vec<_> = queues.iter().map(|queue| (*queue, *queue as u32 + 1)).collect();
                    known.fetcher.subscribe(&weights, strict);
                }
            }
            ToServer::Credit(add) => known.fetcher.add_credit(add),
            ToServer::Report { request, queue, outcomes } => {
                let ids = outcomes.iter().map(|(id, token, _)| (*id, *token)).collect();
                let then = Then::Report { session, request, outcomes: ids };
                self.node.ask(queue, then, |reply| Command::Report { reply, outcomes });
            }
            ToServer::Heartbeat(sent_at) => {
                let queues: BTreeSet<usize> = known.held.iter().map(|(key, _)| key.0).collect();
                for queue in queues {
                    self.node.local.push_back(Local::Renew { queue, of, sent_at });
                }
                self.send_to_worker(session, ToWorker::HeartbeatAck);
            }
            ToServer::Goodbye => {
                self.end_session(session, true);
                self.cut(session);
            }
        }
        self.pump(session);
    }

    fn arrive(&mut self, session: u64) {
        let Some(of) = self.net.streams.get(&session).map(|stream| stream.of) else { return };
        let connection = Connection::new(session, worker_id(of));
        let (id, inherited) = self.register(connection.clone());
        let (fetcher, held) = Default::default();
        self.node.sessions.insert(session, Session { of, fetcher, id, connection, held, inherited });
        self.send_to_worker(session, ToWorker::Welcome);
    }

    /// Resumes the leases that the worker lists. The request goes to every queue that the worker has used, so
    /// that each can release the jobs that the worker never received.
    fn resume(&mut self, session: u64, leases: Vec<(Key, Token)>) {
        let Some(known) = self.node.sessions.get_mut(&session) else { return };
        let mut queues = std::mem::take(&mut known.inherited);
        queues.extend(leases.iter().map(|(key, _)| key.0));
        queues.iter().for_each(|queue| known.connection.use_queue(*queue));
        known.held.extend(leases.iter().copied());
        let labels = labels_of(&self.setup, known.of.worker);
        let link = Link { of: known.of, stream: session, session: known.id.number, labels };
        for queue in queues {
            let mine = leases.iter().filter(|(key, _)| key.0 == queue);
            let leases = mine.map(|(key, token)| (key.1, *token)).collect();
            let then = Then::Resume { session };
            self.node.local.push_back(Local::Queue(queue, Op::Resume { link, leases, then }));
        }
    }

    /// Fetches from the next queue if the session has credit and no fetch is pending.
    pub(crate) fn pump(&mut self, session: u64) {
        let Some(known) = self.node.sessions.get_mut(&session) else { return };
        let labels = labels_of(&self.setup, known.of.worker);
        let link = Link { of: known.of, stream: session, session: known.id.number, labels };
        if let Some((queue, slots)) = known.fetcher.next(self.rng.next()) {
            known.connection.use_queue(queue);
            let blocks = self.setup.blocks && known.fetcher.may_block();
            let fetch = if blocks { Op::BlockingFetch { link, slots } } else { Op::Fetch { link, slots } };
            if self.setup.needs.is_some() {
                let (worker, kinds) = (worker_id(link.of), kinds_of(&self.setup, link.of.worker));
                let kinds = Op::Kinds { worker, session: link.session, kinds };
                self.node.local.push_back(Local::Queue(queue, kinds));
            }
            self.node.local.push_back(Local::Queue(queue, fetch));
        }
        for queue in known.fetcher.unused_wake_ups() {
            self.node.local.push_back(Local::Queue(queue, Op::Fetch { link, slots: 0 }));
        }
    }

    /// Handles the events that a queue sends to a worker's session.
    pub(crate) fn on_queue_events(&mut self, session: u64, queue: usize, events: Vec<WorkerEvent>) {
        for event in events {
            let Some(known) = self.node.sessions.get_mut(&session) else { return };
            match event {
                WorkerEvent::Deliver { mut jobs, drained } => {
                    let granted = known.fetcher.answered(&queue, jobs.len() as u32, drained);
                    let unwanted = jobs.split_off(granted as usize);
                    known.held.extend(jobs.iter().map(|(job, token, _)| ((queue, job.id), *token)));
                    if self.planted == Some(Planted::SucceedsUndelivered) && self.rng.chance(100) {
                        let unseen = jobs.drain(..);
                        let outcomes =
                            unseen.map(|(job, token, _)| (job.id, token, Verdict::Done(None))).collect();
                        self.node.ask(queue, Then::Nobody, |reply| Command::Report { reply, outcomes });
                    }
                    if !jobs.is_empty() {
                        let jobs: Vec<_> = jobs
                            .iter()
                            .map(|(job, token, attempt)| ((queue, job.id), *token, *attempt))
                            .collect();
                        if self.planted == Some(Planted::DeliverToTwo) {
                            let other = self.node.sessions.keys().find(|other| **other != session).copied();
                            if let Some(other) = other {
                                self.send_to_worker(other, ToWorker::Deliver(jobs.clone()));
                            }
                        }
                        self.send_to_worker(session, ToWorker::Deliver(jobs));
                    }
                    if !unwanted.is_empty() {
                        let outcomes = unwanted
                            .into_iter()
                            .map(|(job, token, _)| (job.id, token, Verdict::Released))
                            .collect();
                        self.node.ask(queue, Then::Nobody, |reply| Command::Report { reply, outcomes });
                    }
                }
                WorkerEvent::WakeUp => known.fetcher.wake(&queue),
                WorkerEvent::Loading => {}
                WorkerEvent::CancelRun { id, token } => {
                    self.send_to_worker(session, ToWorker::Cancel((queue, id), token));
                }
                WorkerEvent::LeaseEnded { id, token } => {
                    known.held.remove(&((queue, id), token));
                    self.send_to_worker(session, ToWorker::LeaseLost((queue, id), token));
                }
            }
        }
        self.pump(session);
    }

    /// Sends the reply to a worker's report.
    pub(crate) fn reported(
        &mut self,
        session: u64,
        request: u64,
        queue: usize,
        outcomes: &[(JobId, Token)],
        results: Vec<bool>,
    ) {
        if let Some(known) = self.node.sessions.get_mut(&session) {
            for (id, token) in outcomes {
                known.held.remove(&((queue, *id), *token));
            }
            self.send_to_worker(session, ToWorker::Reported { request, results });
        }
    }

    /// Sends the reply to a worker's request to resume its leases.
    pub(crate) fn resumed(
        &mut self,
        session: u64,
        queue: usize,
        kept: Vec<(JobId, Token)>,
        lost: Vec<(JobId, Token)>,
    ) {
        if let Some(known) = self.node.sessions.get_mut(&session) {
            for (id, token) in &lost {
                known.held.remove(&((queue, *id), *token));
            }
            self.send_to_worker(session, ToWorker::Resumed { queue, kept, lost });
        }
    }

    /// Ends the session of a stream that has closed.
    pub(crate) fn end_session(&mut self, session: u64, said_goodbye: bool) {
        let Some(gone) = self.node.sessions.remove(&session) else { return };
        self.node.workers.close(self.clock.now(self.at).mono, gone.id, said_goodbye);
        self.perform_worker_effects();
    }
}
