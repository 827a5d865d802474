//! Simulates the session actors and the registry that tracks whether each worker is connected, disconnected
//! or lost.

use std::collections::BTreeSet;

use windlass_core::id::JobId;
use windlass_core::queue::Command;
use windlass_core::queue::driver::WorkerEvent;
use windlass_core::queue::fetcher::Fetcher;
use windlass_core::wire::{Token, Verdict};

use super::notes::Link;
use super::{Local, Op, Then, worker_id};
use crate::history::{Key, Process};
use crate::needs::{kinds_of, labels_of};
use crate::world::{NodeEvent, Planted, World};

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
    touched: BTreeSet<usize>,
    held: BTreeSet<(Key, Token)>,
    inherited: BTreeSet<usize>,
    seen: u64,
}

/// The registry's entry for a worker.
#[derive(Debug)]
pub struct RegistryRecord {
    session: u64,
    away_since: Option<u64>,
    touched: BTreeSet<usize>,
}

impl World {
    /// Handles a frame from a worker.
    pub(crate) fn on_frame(&mut self, session: u64, frame: ToServer) {
        if frame == ToServer::Hello {
            return self.arrive(session);
        }
        let mono = self.clock.now(self.at).mono.0;
        let Some(known) = self.node.sessions.get_mut(&session) else { return };
        known.seen = mono;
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
                self.lose(of, "the worker disconnected without releasing the job");
            }
        }
        self.pump(session);
    }

    fn arrive(&mut self, session: u64) {
        let Some(of) = self.net.streams.get(&session).map(|stream| stream.of) else { return };
        let mut inherited = BTreeSet::new();
        if let Some(old) = self.node.registry.remove(&of) {
            inherited = old.touched;
            if let Some(old_session) = self.node.sessions.remove(&old.session) {
                inherited.extend(old_session.touched);
                inherited.extend(old_session.inherited);
            }
            self.cut(old.session);
        }
        let touched = inherited.clone();
        self.node.registry.insert(of, RegistryRecord { session, away_since: None, touched });
        let seen = self.clock.now(self.at).mono.0;
        let fetcher = Fetcher::default();
        let held = BTreeSet::new();
        self.node
            .sessions
            .insert(session, Session { of, fetcher, touched: BTreeSet::new(), held, inherited, seen });
        self.send_to_worker(session, ToWorker::Welcome);
        self.node_event(self.setup.lease_ms, NodeEvent::CheckWorker(of));
    }

    /// Resumes the leases that the worker lists. The request goes to every queue that the worker has used, so
    /// that each can release the jobs that the worker never received.
    fn resume(&mut self, session: u64, leases: Vec<(Key, Token)>) {
        let Some(known) = self.node.sessions.get_mut(&session) else { return };
        let mut queues = std::mem::take(&mut known.inherited);
        queues.extend(leases.iter().map(|(key, _)| key.0));
        known.touched.extend(&queues);
        known.held.extend(leases.iter().copied());
        let labels = labels_of(&self.setup, known.of.worker);
        let link = Link { of: known.of, session, labels };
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
        let link = Link { of: known.of, session, labels };
        if let Some((queue, slots)) = known.fetcher.next(self.rng.next()) {
            known.touched.insert(queue);
            let blocks = self.setup.blocks && known.fetcher.may_block();
            let fetch = if blocks { Op::BlockingFetch { link, slots } } else { Op::Fetch { link, slots } };
            if self.setup.needs.is_some() {
                let (worker, kinds) = (worker_id(link.of), kinds_of(&self.setup, link.of.worker));
                self.node.local.push_back(Local::Queue(queue, Op::Kinds { worker, session, kinds }));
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

    /// Handles a closed stream by starting the worker's grace period.
    pub(crate) fn stream_ended(&mut self, session: u64) {
        let Some(gone) = self.node.sessions.remove(&session) else { return };
        let Some(record) = self.node.registry.get_mut(&gone.of) else { return };
        record.touched.extend(&gone.touched);
        record.touched.extend(&gone.inherited);
        if record.session != session {
            return;
        }
        record.away_since = Some(self.clock.now(self.at).mono.0);
        for queue in record.touched.clone() {
            self.node.local.push_back(Local::Queue(queue, Op::Away { worker: worker_id(gone.of), session }));
        }
        self.node_event(self.setup.grace_ms, NodeEvent::CheckWorker(gone.of));
    }

    /// Declares a worker lost if its lease timeout or grace period has passed, and otherwise schedules the
    /// next check.
    pub(crate) fn check_worker_timeout(&mut self, of: Process) {
        let Some(record) = self.node.registry.get(&of) else { return };
        let (since, bound) = match record.away_since {
            Some(since) => (since, self.setup.grace_ms),
            None => {
                (self.node.sessions.get(&record.session).map_or(0, |known| known.seen), self.setup.lease_ms)
            }
        };
        let silent_ms = self.clock.now(self.at).mono.0.saturating_sub(since);
        if silent_ms >= bound {
            self.lose(of, "its worker was silent");
        } else {
            self.node_event(bound - silent_ms, NodeEvent::CheckWorker(of));
        }
    }

    fn lose(&mut self, of: Process, why: &'static str) {
        let Some(record) = self.node.registry.remove(&of) else { return };
        let mut queues = record.touched;
        if let Some(known) = self.node.sessions.remove(&record.session) {
            queues.extend(known.touched);
            queues.extend(known.inherited);
        }
        self.cut(record.session);
        for queue in queues {
            let op = Op::Lost { worker: worker_id(of), session: record.session, why: why.to_owned() };
            self.node.local.push_back(Local::Queue(queue, op));
        }
    }
}
