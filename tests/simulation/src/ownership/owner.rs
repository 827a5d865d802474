//! Simulates the node that owns the database. It sends the statements that its fencing logic produces, keeps
//! several commits in flight, and sends confirmations and deliveries once they are committed.

use std::collections::VecDeque;
use std::rc::Rc;

use windlass_core::cluster::{Fence, FenceStep, Statement, StatementResult};
use windlass_core::wire::Token;

use super::Planted;
use super::database::{ClaimNo, Own, Reply, Request};
use super::fact::Fact;
use super::ledger::{Group, Job, Known, Ledger, TokenCheck, Write};
use super::node::{Mode, NodeEvent};
use super::world::{Event, World};

/// The maximum number of jobs that are leased in one commit.
const DELIVERIES_MAX: usize = 3;
/// The delay before retrying a statement whose reply was lost.
const PAUSE_MS: u64 = 50;

/// A message to a client or worker that is delayed until its change is committed.
#[derive(Debug, Clone, Copy)]
pub enum Hold {
    /// Confirms a job to its client.
    Confirm(Job),
    /// Delivers a job to a worker.
    Deliver(Job, Token),
    /// Confirms a report to its worker.
    Ended(Job),
}

/// The in-memory state of an owner.
#[derive(Debug)]
pub struct Owner {
    /// The claim of ownership that made this node the owner.
    pub claim: ClaimNo,
    /// The core's real fencing logic.
    pub fence: Fence,
    /// The length of the journal when this node claimed ownership.
    pub start_seq: u64,
    /// A hash of the journal's contents, as far as this owner knows them.
    pub known: u64,
    /// The jobs, or `None` until the journal has been read.
    pub ledger: Option<Ledger>,
    /// The call number of the pending journal read.
    pub load: Option<u64>,
    /// The call number and statement of the request that is in flight or waiting for a retry. Commits are
    /// tracked separately, in `calls`.
    pub call: Option<(u64, Statement)>,
    /// Whether the owner has been asked to give up ownership.
    pub leaves: bool,
    open: (Vec<Write>, Vec<Hold>),
    /// The commit groups that were started but are not known to be committed, oldest first.
    flight: VecDeque<(Rc<Group>, Vec<Hold>)>,
    /// The commit statements in flight, each with its reply once that has arrived. They belong to the first
    /// entries of `flight`, in the same order.
    calls: VecDeque<(u64, Statement, Option<Reply>)>,
    /// The database session that carries the owner's statements.
    session: u64,
    /// The time at which the owner last sent a statement. Every statement also serves as a heartbeat.
    alive_at: u64,
}

impl Owner {
    /// Creates the owner state for a successful claim.
    pub fn new(claim: ClaimNo, fence: Fence) -> Owner {
        let start_seq = fence.seq();
        Owner {
            claim,
            fence,
            start_seq,
            known: 0,
            ledger: None,
            load: None,
            call: None,
            leaves: false,
            open: (Vec::new(), Vec::new()),
            flight: VecDeque::new(),
            calls: VecDeque::new(),
            session: claim,
            alive_at: 0,
        }
    }

    /// Returns whether the owner is serving clients.
    pub fn serves(&self) -> bool {
        self.ledger.is_some() && !self.leaves
    }

    /// Returns whether the owner is waiting for the reply to `call`.
    pub fn awaits(&self, call: u64) -> bool {
        self.call.is_some_and(|(alone, _)| alone == call) || self.calls.iter().any(|(sent, ..)| *sent == call)
    }
}

/// Converts a database reply into a result for the fencing logic. A commit that a full database refused is
/// treated as lost, so that it is resent.
fn answer_of(reply: &Reply) -> StatementResult {
    match reply {
        Reply::Own(answer) => *answer,
        _ => StatementResult::Lost,
    }
}

/// Returns the hash of a journal after `group` is appended to it. `before` is the journal's previous hash.
pub fn chain(before: u64, group: &Group) -> u64 {
    (before ^ group.id).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23)
}

impl World {
    /// Returns the owner state of a node, or `None` for a standby.
    pub(super) fn owner(&mut self, node: usize) -> Option<&mut Owner> {
        match &mut self.nodes[node].mode {
            Mode::Owner(owner) => Some(owner),
            Mode::Standby { .. } => None,
        }
    }

    /// Starts or retries reading the journal.
    pub(super) fn load(&mut self, node: usize) {
        let call = self.next_call();
        let Some(owner) = self.owner(node) else { return };
        owner.load = Some(call);
        let seq = owner.start_seq;
        self.ask(node, call, Request::Load { seq }, self.setup.statement_ms, None);
    }

    pub(super) fn loaded(&mut self, node: usize, groups: &[Rc<Group>]) {
        let (at, unread) = (self.at, self.planted == Some(Planted::EndsUnread));
        let Some(owner) = self.owner(node) else { return };
        owner.load = None;
        let claim = owner.claim;
        if (groups.len() as u64) < owner.start_seq {
            self.emit(Fact::FoundLess { node, claim });
            return self.stand_by(node);
        }
        owner.known = groups.iter().fold(0, |known, group| chain(known, group));
        owner.ledger = Some(Ledger::load(groups, at, |write| !(unread && matches!(write, Write::End(_)))));
        self.emit(Fact::Serves { node, claim });
        self.pump(node);
    }

    /// Sends the statements that the owner can send now: heartbeats, commits, or the statement that gives up
    /// ownership.
    pub(super) fn pump(&mut self, node: usize) {
        let (at, beat_ms) = (self.at, self.setup.timing.beat_ms);
        self.offer(node);
        let silent = self.planted == Some(Planted::SilentOwner);
        let Some(owner) = self.owner(node) else { return };
        if at >= owner.alive_at + beat_ms && !silent && owner.fence.is_idle() {
            let statement = owner.fence.beat();
            return self.send(node, statement);
        }
        while self.commit_next(node) {}
        self.release_early(node);
        let Some(owner) = self.owner(node) else { return };
        if owner.leaves && owner.open.0.is_empty() && owner.fence.is_idle() {
            let statement = owner.fence.give_up();
            self.send(node, statement);
        }
    }

    /// Sends the next commit, which is either a retry or a new commit group. Returns `false` if no commit can
    /// be sent now.
    fn commit_next(&mut self, node: usize) -> bool {
        let (id, call, window) = (self.next_call(), self.next_call(), self.setup.window);
        let (alone, planted) = (self.setup.again_alone, self.planted);
        let Some(owner) = self.owner(node) else { return false };
        let flying = owner.calls.len();
        let again = flying < owner.flight.len();
        if again && alone && flying > 0 || flying >= window {
            return false;
        }
        let hasty = again && planted == Some(Planted::NewBeforeResend) && !owner.open.0.is_empty();
        let (statement, index) = match owner.fence.again() {
            Some(statement) if again && planted == Some(Planted::ResendReversed) => {
                (statement, owner.flight.len() - 1 - flying)
            }
            Some(statement) if !hasty => (statement, flying),
            Some(statement) => (statement, owner.flight.len()),
            None if owner.open.0.is_empty() || !owner.fence.may_begin() => return false,
            None => (owner.fence.begin(), flying),
        };
        let claim = owner.claim;
        if index == owner.flight.len() {
            let (writes, holds) = std::mem::take(&mut owner.open);
            let group = Rc::new(Group { id, claim, writes });
            owner.flight.push_back((Rc::clone(&group), holds));
            self.emit(Fact::Begun { claim, group });
        }
        let Some(owner) = self.owner(node) else { return false };
        owner.calls.push_back((call, statement, None));
        let known =
            owner.flight.iter().take(index).fold(owner.known, |known, (group, _)| chain(known, group));
        let group = Some(Rc::clone(&owner.flight[index].0));
        self.ask_for_owner(node, call, Own { claim, statement, group, known });
        true
    }

    /// Leases jobs and adds the leases to the next commit.
    fn offer(&mut self, node: usize) {
        let (at, lease_ms) = (self.at, self.setup.lease_ms);
        let Some(owner) = self.owner(node) else { return };
        let epoch = owner.fence.epoch();
        let serves = owner.serves();
        let Some(ledger) = owner.ledger.as_mut().filter(|_| serves) else { return };
        for _ in owner.open.0.len()..DELIVERIES_MAX {
            let Some((job, token)) = ledger.lease(epoch, at, lease_ms) else { break };
            ledger.apply(Write::Lease(job, token), at);
            owner.open.0.push(Write::Lease(job, token));
            owner.open.1.push(Hold::Deliver(job, token));
        }
    }

    /// Sends a statement other than a commit. Such statements are not pipelined.
    fn send(&mut self, node: usize, statement: Statement) {
        let call = self.next_call();
        let Some(owner) = self.owner(node) else { return };
        owner.call = Some((call, statement));
        let own = Own { claim: owner.claim, statement, group: None, known: owner.known };
        self.ask_for_owner(node, call, own);
    }

    fn ask_for_owner(&mut self, node: usize, call: u64, own: Own) {
        let at = self.at;
        let Some(owner) = self.owner(node) else { return };
        owner.alive_at = at;
        let session = owner.session;
        self.ask(node, call, Request::Own(own), self.setup.statement_ms, Some(session));
    }

    /// Handles a reply to an owner. Replies to commits are processed in the order in which the commits were
    /// sent.
    pub(super) fn on_owner_reply(&mut self, node: usize, call: u64, reply: &Reply) {
        let session = self.next_call();
        let Some(owner) = self.owner(node) else { return };
        if let Some((_, to)) = owner.call.take_if(|(alone, _)| *alone == call) {
            let answer = answer_of(reply);
            if answer == StatementResult::Lost {
                owner.session = session;
            }
            let step = owner.fence.answered(answer);
            return self.follow(node, to, answer, step);
        }
        let waits = owner.calls.iter_mut().find(|(sent, _, heard)| *sent == call && heard.is_none());
        let Some((_, _, heard)) = waits else { return };
        *heard = Some(reply.clone());
        while let Some(owner) = self.owner(node)
            && let Some((_, to, Some(reply))) = owner.calls.front().cloned()
        {
            owner.calls.pop_front();
            self.on_commit_reply(node, to, &reply);
        }
    }

    /// Handles the reply to the oldest commit in flight.
    fn on_commit_reply(&mut self, node: usize, to: Statement, reply: &Reply) {
        let session = self.next_call();
        let left_behind = self.planted == Some(Planted::RefusedLeftBehind);
        let Some(owner) = self.owner(node) else { return };
        let answer = answer_of(reply);
        let mut step = owner.fence.answered(answer);
        let full = matches!(reply, Reply::Full);
        if answer == StatementResult::Lost && !full {
            // Abandon the session together with all later commits in flight on it.
            owner.session = session;
            owner.calls.clear();
            while step == FenceStep::Unsettled {
                step = owner.fence.answered(StatementResult::Lost);
            }
        }
        if full {
            let (group, _) = owner.flight.front().expect("every commit has a group");
            let fact = Fact::NoRoom { claim: owner.claim, group: Rc::clone(group) };
            if left_behind && let Some((group, holds)) = owner.flight.pop_front() {
                owner.open.0.splice(0..0, group.writes.iter().copied());
                owner.open.1.splice(0..0, holds);
            }
            self.emit(fact);
        }
        self.follow(node, to, answer, step);
    }

    /// Performs the action that the fencing logic chose in response to a reply.
    fn follow(&mut self, node: usize, to: Statement, answer: StatementResult, step: FenceStep) {
        let Some(owner) = self.owner(node) else { return };
        let (claim, seq) = (owner.claim, owner.fence.seq());
        let group = owner.flight.front().map(|(group, _)| Rc::clone(group));
        let behind = owner.flight.len() as u64;
        self.emit(Fact::Stepped { node, claim, to, step, group, behind });
        match step {
            FenceStep::Committed { .. } => {
                self.committed(node);
                self.pump(node);
            }
            FenceStep::Settled { committed } => {
                for number in seq - committed + 1..=seq {
                    self.found(node, to, number);
                }
                self.pump(node);
            }
            FenceStep::Unsettled => {}
            FenceStep::Done => self.pump(node),
            FenceStep::Send(statement) if answer == StatementResult::Lost => {
                let call = self.next_call();
                if let Some(owner) = self.owner(node) {
                    owner.call = Some((call, statement));
                }
                self.node_later(node, PAUSE_MS, NodeEvent::Send(call, statement));
            }
            FenceStep::Send(statement) => self.send(node, statement),
            FenceStep::GivenUp | FenceStep::Fenced | FenceStep::Regressed { .. } => self.stand_by(node),
        }
    }

    /// Confirms the oldest commit in flight, after a `Reopen` statement has shown that it is in the journal
    /// at position `seq`.
    fn found(&mut self, node: usize, to: Statement, seq: u64) {
        let Some(owner) = self.owner(node) else { return };
        let (claim, behind) = (owner.claim, owner.flight.len() as u64);
        let group = owner.flight.front().map(|(group, _)| Rc::clone(group));
        self.emit(Fact::Stepped { node, claim, to, step: FenceStep::Committed { seq }, group, behind });
        self.committed(node);
    }

    /// Resends a statement after the retry delay, if the owner is still waiting for it.
    pub(super) fn send_now(&mut self, node: usize, call: u64, statement: Statement) {
        if self.owner(node).is_some_and(|owner| owner.call == Some((call, statement))) {
            self.send(node, statement);
        }
    }

    /// Marks the oldest commit in flight as committed, and sends the confirmations and deliveries that waited
    /// for it.
    fn committed(&mut self, node: usize) {
        let window = self.planted == Some(Planted::ConfirmWindow);
        let Some(owner) = self.owner(node) else { return };
        let (group, mut holds) = owner.flight.pop_front().expect("every commit has a group");
        owner.known = chain(owner.known, &group);
        if window {
            owner.flight.iter_mut().for_each(|(_, behind)| holds.append(behind));
        }
        if let Some(ledger) = &mut owner.ledger {
            group.writes.iter().for_each(|write| ledger.durable(*write));
        }
        let claim = owner.claim;
        self.release(claim, &holds);
    }

    fn release(&mut self, claim: ClaimNo, holds: &[Hold]) {
        for hold in holds {
            match *hold {
                Hold::Confirm(job) => self.emit(Fact::Confirmed { job, claim }),
                Hold::Ended(job) => self.emit(Fact::Ended { job, claim }),
                Hold::Deliver(job, token) => {
                    self.emit(Fact::Delivered { job, token, claim });
                    let runs_ms = self.rng.between(20, 800);
                    self.later(runs_ms, Event::Report { job, token, tries: 0 });
                }
            }
        }
    }

    /// Sends confirmations or deliveries before their commit has returned, if the corresponding injected bug
    /// is enabled.
    fn release_early(&mut self, node: usize) {
        let planted = self.planted;
        let early = |hold: &Hold| match hold {
            Hold::Deliver(..) => planted == Some(Planted::DeliverBeforeCommit),
            Hold::Confirm(_) | Hold::Ended(_) => planted == Some(Planted::ConfirmBeforeCommit),
        };
        let Some(owner) = self.owner(node) else { return };
        let claim = owner.claim;
        let mut now: Vec<Hold> = Vec::new();
        for (_, holds) in &mut owner.flight {
            now.extend(holds.extract_if(.., |hold| early(hold)));
        }
        self.release(claim, &now);
    }

    /// Handles a client's enqueue.
    pub(super) fn enqueue(&mut self, node: usize, job: Job) {
        let at = self.at;
        let Some(owner) = self.owner(node) else { return };
        let (claim, serves) = (owner.claim, owner.serves());
        let Some(ledger) = owner.ledger.as_mut().filter(|_| serves) else { return };
        match ledger.known(job) {
            Known::New => {
                ledger.apply(Write::Enqueue(job), at);
                owner.open.0.push(Write::Enqueue(job));
                owner.open.1.push(Hold::Confirm(job));
                self.pump(node);
            }
            // The job is not committed yet. The client will retry.
            Known::Pending => {}
            Known::Durable => self.emit(Fact::Confirmed { job, claim }),
        }
    }

    /// Handles a worker's report.
    pub(super) fn reported(&mut self, node: usize, job: Job, token: Token) {
        let at = self.at;
        let Some(owner) = self.owner(node) else { return };
        let (claim, serves) = (owner.claim, owner.serves());
        let Some(ledger) = owner.ledger.as_mut().filter(|_| serves) else { return };
        match ledger.check_token(job, token) {
            TokenCheck::Valid => {
                ledger.apply(Write::End(job), at);
                owner.open.0.push(Write::End(job));
                owner.open.1.push(Hold::Ended(job));
                self.pump(node);
            }
            TokenCheck::Stale => self.emit(Fact::Stale { job, token, claim }),
            // The report is not committed yet. The worker will retry.
            TokenCheck::Ends => {}
            TokenCheck::Ended => self.emit(Fact::Ended { job, claim }),
        }
    }
}
