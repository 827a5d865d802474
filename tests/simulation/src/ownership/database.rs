//! Simulates the shared database, which holds the leader row and the journal.
//!
//! Statements that change the row lock it, so they run one at a time. A statement can be slow, and those
//! behind it evaluate their conditions only when they run. Reads return the latest state without waiting.
//! When the database goes down, the running statement may or may not take effect. The queued statements are
//! either lost or held by a proxy that delivers them later. A fail-over to a lagging replica restores an
//! earlier state.

use std::collections::VecDeque;
use std::rc::Rc;

use windlass_core::cluster::{LeaderRow, Nonce, Statement, StatementResult};
use windlass_core::id::NodeName;
use windlass_core::store::Epoch;

use super::ledger::Group;

/// Identifies an attempt to claim ownership. The checkers use it to distinguish owners. The real database has
/// no such value.
pub type ClaimNo = u64;

/// The maximum number of changes by which a database replica can lag behind the primary.
const PAST_MAX: usize = 64;

/// The leader row, which records the current owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// See [`LeaderRow::epoch`].
    pub epoch: Epoch,
    /// The random value that identifies the last successful claim of ownership.
    pub nonce: Nonce,
    /// The number of commit groups in the journal.
    pub seq: u64,
    /// See [`LeaderRow::beat`].
    pub beat: u64,
    /// See [`LeaderRow::owner`].
    pub owner: Option<NodeName>,
    /// The number of the last successful claim of ownership. Only the checkers use this field.
    pub claim: ClaimNo,
}

/// A request to the database.
#[derive(Debug, Clone)]
pub enum Request {
    /// Reads the leader row.
    Read,
    /// Reads the first `seq` commit groups of the journal.
    Load {
        /// The number of commit groups to read.
        seq: u64,
    },
    /// Tries to claim ownership.
    Claim(Claim),
    /// Executes a statement of an owner.
    Own(Own),
}

/// An attempt to claim ownership.
#[derive(Debug, Clone)]
pub struct Claim {
    /// The number of this claim.
    pub claim: ClaimNo,
    /// The index of the claiming node.
    pub node: usize,
    /// The name of the claiming node.
    pub name: NodeName,
    /// The epoch that the node last read.
    pub seen: Epoch,
    /// The heartbeat counter that the node last read.
    pub beat: u64,
    /// A new random nonce for this claim.
    pub nonce: Nonce,
    /// Whether gossip or a refused connection indicated that the owner is dead.
    pub told_dead: bool,
    /// The time at which the node decided to claim ownership.
    pub decided_at: u64,
}

/// A statement that an owner sends.
#[derive(Debug, Clone)]
pub struct Own {
    /// The number of the claim through which the sender became the owner.
    pub claim: ClaimNo,
    /// The statement to execute.
    pub statement: Statement,
    /// The changes to append to the journal, if the statement is a commit.
    pub group: Option<Rc<Group>>,
    /// A hash of the journal as the owner knows it. Only the checkers use this field.
    pub known: u64,
}

/// A request in flight.
#[derive(Debug, Clone)]
pub struct Sent {
    /// The index of the sending node.
    pub node: usize,
    /// The number of the node's process that sent the request.
    pub process: u64,
    /// The call number, which links the reply to this request.
    pub call: u64,
    /// The request itself.
    pub request: Request,
    /// Whether the reply will reach the node.
    pub heard: bool,
    /// The database session, if any. Requests on the same session keep their order.
    pub session: Option<u64>,
}

/// A reply from the database.
#[derive(Debug, Clone)]
pub enum Reply {
    /// The leader row.
    Leader(LeaderRow),
    /// The requested commit groups of the journal.
    Journal(Vec<Rc<Group>>),
    /// The row's epoch and sequence number after a successful claim, or `None` if the claim failed.
    Claimed(Option<(Epoch, u64)>),
    /// The result of an owner's statement.
    Own(StatementResult),
    /// The database has no space for the commit and wrote nothing.
    Full,
    /// The database is unavailable.
    Away,
}

/// The checks that the simulated database leaves out. Each is an injected bug that the checkers must detect.
#[derive(Debug, Clone, Copy, Default)]
pub struct SkippedChecks {
    /// A claim of ownership succeeds without checking that the epoch and the heartbeat counter are unchanged.
    pub seen: bool,
    /// A claim of ownership succeeds without checking that the heartbeat counter is unchanged.
    pub beat: bool,
    /// A commit succeeds without checking the journal's sequence number.
    pub seq: bool,
}

/// The simulated database.
#[derive(Debug)]
pub struct Database {
    /// The leader row.
    pub row: Row,
    /// The commit groups in the journal, oldest first.
    pub journal: Vec<Rc<Group>>,
    /// The time at which the row last changed.
    pub changed_at: u64,
    /// The time at which the database last came up.
    pub up_since: u64,
    /// Whether the database is available.
    pub up: bool,
    /// A counter that increases with each outage, so that the completion of a statement from before the
    /// outage is ignored.
    pub life: u64,
    /// The running statement, followed by the queued ones.
    pub waiting: VecDeque<Sent>,
    /// The requests that a proxy delivers when the database is back.
    pub held: Vec<Sent>,
    /// The checks that the database leaves out because of an injected bug.
    pub skipped: SkippedChecks,
    /// The earlier states that a fail-over can restore. Each has the leader row, the time at which it was
    /// written, and the length of the journal.
    past: VecDeque<(Row, u64, usize)>,
}

impl Database {
    /// Creates an empty database without an owner.
    pub fn new(skipped: SkippedChecks) -> Database {
        let row = Row { epoch: 0, nonce: Nonce(0), seq: 0, beat: 0, owner: None, claim: 0 };
        Database {
            row,
            journal: Vec::new(),
            changed_at: 0,
            up_since: 0,
            up: true,
            life: 0,
            waiting: VecDeque::new(),
            held: Vec::new(),
            skipped,
            past: VecDeque::new(),
        }
    }

    /// Returns the leader row as a standby reads it.
    pub fn leader(&self) -> LeaderRow {
        LeaderRow { epoch: self.row.epoch, beat: self.row.beat, owner: self.row.owner.clone() }
    }

    /// Executes a claim. Returns the new epoch and the sequence number, or `None` if the row has changed
    /// since the node read it.
    pub fn claim(&mut self, at: u64, claim: &Claim) -> Option<(Epoch, u64)> {
        let seen = self.row.epoch == claim.seen || self.skipped.seen;
        let beat = self.row.beat == claim.beat || self.skipped.beat || self.skipped.seen;
        if !(seen && beat) {
            return None;
        }
        self.keep(at);
        let row = &mut self.row;
        row.epoch += claim.nonce.leap();
        row.nonce = claim.nonce;
        row.beat += 1;
        row.owner = Some(claim.name.clone());
        row.claim = claim.claim;
        Some((row.epoch, row.seq))
    }

    /// Executes a statement of an owner. Returns `None` if the statement is a commit and the database is
    /// full.
    pub fn own(&mut self, at: u64, own: &Own, full: bool) -> Option<StatementResult> {
        let row = &self.row;
        let matches = match own.statement {
            Statement::Commit { epoch, nonce, seq } => {
                row.epoch == epoch && row.nonce == nonce && (row.seq == seq || self.skipped.seq)
            }
            Statement::Beat { epoch, nonce } => row.epoch == epoch && row.nonce == nonce,
            Statement::Reopen { nonce } | Statement::GiveUp { nonce } => row.nonce == nonce,
        };
        if !matches {
            return Some(StatementResult::Nothing);
        }
        if full && own.group.is_some() {
            return None;
        }
        self.keep(at);
        match own.statement {
            Statement::Commit { .. } => {
                self.row.seq += 1;
                self.row.beat += 1;
                self.journal.extend(own.group.clone());
            }
            Statement::Beat { .. } => self.row.beat += 1,
            Statement::Reopen { .. } => {
                self.row.epoch += 1;
                self.row.beat += 1;
            }
            Statement::GiveUp { .. } => {
                self.row.epoch += 1;
                self.row.beat += 1;
                self.row.owner = None;
            }
        }
        Some(StatementResult::Applied { epoch: self.row.epoch, seq: self.row.seq })
    }

    /// Rolls back the last `states` changes and returns the commit groups that are lost.
    pub fn lose(&mut self, states: u64) -> Vec<Rc<Group>> {
        let mut length = self.journal.len();
        for _ in 0..states {
            let Some((row, since, groups)) = self.past.pop_back() else { break };
            self.row = row;
            self.changed_at = since;
            length = groups;
        }
        self.journal.split_off(length)
    }

    fn keep(&mut self, at: u64) {
        self.past.push_back((self.row.clone(), self.changed_at, self.journal.len()));
        self.changed_at = at;
        if self.past.len() > PAST_MAX {
            self.past.pop_front();
        }
    }
}
