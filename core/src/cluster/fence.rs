//! Implements fencing: interprets the results of an owner's database statements, so that a replaced owner
//! never confirms a write.

use super::Nonce;
use crate::store::Epoch;

/// A database statement that changes the leader row of a shard. Each statement is atomic and returns the
/// row's new epoch and commit sequence number (`seq`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Statement {
    /// Writes a commit group to the journal under the next `seq`, and increments the leader row's `seq` and
    /// `beat`. Applies only if the row has this epoch, nonce and `seq`.
    Commit {
        /// The epoch of the leader row when the owner last saw it.
        epoch: Epoch,
        /// The nonce with which this owner claimed the shard.
        nonce: Nonce,
        /// The sequence number of the previous commit, which is either in the journal or still in flight.
        seq: u64,
    },
    /// Increments the leader row's epoch and `beat` if the row has this nonce. This statement waits for any
    /// statement that is being executed, and no earlier statement can apply after it. So its result shows
    /// which commits are in the journal.
    Reopen {
        /// The nonce with which this owner claimed the shard.
        nonce: Nonce,
    },
    /// The heartbeat. Increments the leader row's `beat` if the row has this epoch and nonce.
    Beat {
        /// The epoch of the leader row when the owner last saw it.
        epoch: Epoch,
        /// The nonce with which this owner claimed the shard.
        nonce: Nonce,
    },
    /// Releases the shard. Clears the leader row's owner and increments its epoch and `beat`, if the row has
    /// this nonce.
    GiveUp {
        /// The nonce with which this owner claimed the shard.
        nonce: Nonce,
    },
}

/// Result of a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatementResult {
    /// The statement changed the row.
    Applied {
        /// The new epoch in the leader row.
        epoch: Epoch,
        /// The new commit sequence number in the leader row.
        seq: u64,
    },
    /// The statement was executed, but no row matched.
    Nothing,
    /// There was no response, because the connection broke or timed out. The statement may have been
    /// executed, or may still be executed. A statement that was refused for lack of space also counts as
    /// lost, since it is retried until there is space.
    Lost,
}

/// The owner's next step after the result of a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FenceStep {
    /// The oldest pending commit group has been written to the journal with this sequence number. The caller
    /// confirms it and may begin another group.
    Committed {
        /// The sequence number of the commit.
        seq: u64,
    },
    /// It is unknown whether the oldest commit group and the groups that depend on it were written. Send
    /// nothing until all statements in flight have been answered or have timed out as
    /// [`StatementResult::Lost`].
    Unsettled,
    /// The outcome of the uncertain commits is now known. The first `committed` commit groups are in the
    /// journal and may be confirmed. [Resend](Fence::again) the remaining groups in order before beginning a
    /// new one.
    Settled {
        /// The number of commit groups, counted from the oldest, that are in the journal.
        committed: u64,
    },
    /// The caller has nothing to do, and may send the next statement. An unanswered heartbeat is not resent,
    /// since the next commit or heartbeat serves the same purpose.
    Done,
    /// The caller must send this statement next. If the last result was [`StatementResult::Lost`], it should
    /// pause first.
    Send(Statement),
    /// The shard is released.
    GivenUp,
    /// Another node has claimed the shard, or the database has lost this node's claim. No further statement
    /// of this owner can take effect.
    Fenced,
    /// This node still owns the shard, but the database has lost commits that the node has confirmed, as
    /// after a fail-over to a lagging replica. The node's in-memory state depends on those commits, so it
    /// must stop.
    Regressed {
        /// The sequence number of the last commit that this owner confirmed.
        confirmed: u64,
        /// The commit sequence number found in the leader row.
        found: u64,
    },
}

/// Decides which database statement an owner may send next, and which commits are known to be durable after
/// each result. Either several commits or one statement of another kind may be in flight. If a result is
/// uncertain, a [`Statement::Reopen`] finds out which commits were written.
///
/// ```text
///     begin, again: Commit         Applied, to the oldest: Committed
///               ┌───┐ ┌──────┐
///               │   ▼ ▼      │
///   beat ◄────►  open  ──────┘          Lost, Nothing: Unsettled
///               ▲    │                 ┌─────────────┐
///               │    │ Lost, Nothing   ▼             │ any answer
///               │    └────────────► unsettled ───────┘
///               │                      │ all are answered or timed out
///               │   Applied: Settled   ▼
///               └─────────────────── Reopen ◄──┐ Lost
///                                      │  └────┘
///                                      │ Nothing: Fenced    impossible seq: Regressed
///                                      ▼
///                                     over
/// ```
///
/// Each commit contains the sequence number of the previous one, which may still be in flight. So the
/// database applies no commit without its predecessor, and after any failure the journal contains a prefix of
/// the commits. A commit group keeps its sequence number and is resent until it is in the journal; no other
/// group gets that number. So the leader row's `seq` shows which groups the journal contains, even if one was
/// written by a statement that had already timed out.
///
/// A commit that matched no row does not prove that there is another owner. There are two other causes: an
/// unanswered `Reopen` may be executed late and raise the epoch between two commits, or the database may have
/// lost its newest commits, so that `seq` differs. Only `Reopen`, which compares just the nonce,
/// distinguishes these cases.
///
/// After [`FenceStep::Fenced`], [`FenceStep::Regressed`] and [`FenceStep::GivenUp`] every further call
/// panics. To write again, a node must claim the shard again.
#[derive(Debug, Clone)]
pub struct Fence {
    claimed: Epoch,
    /// The current epoch in the leader row. Each [`Statement::Reopen`] increments it.
    row_epoch: Epoch,
    nonce: Nonce,
    /// The sequence number of the last commit that is known to be in the journal.
    seq: u64,
    /// The number of commit groups that have been started but not confirmed. Their sequence numbers follow
    /// `seq` without gaps.
    begun: u64,
    /// How many of the unconfirmed commit groups have a statement in flight. These are always the oldest
    /// ones.
    in_flight: u64,
    state: FenceState,
}

/// Which statements are allowed, or which results are awaited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FenceState {
    /// The owner may send either several commits or a single statement of another kind.
    Open,
    /// No statement may be sent until all commits in flight have been answered.
    Unsettled,
    Beating,
    Reopening,
    GivingUp,
    Over,
}

impl Fence {
    /// Creates the fence after a successful claim that returned `epoch` and `seq`.
    pub fn claimed(epoch: Epoch, nonce: Nonce, seq: u64) -> Fence {
        Fence {
            claimed: epoch,
            row_epoch: epoch,
            nonce,
            seq,
            begun: 0,
            in_flight: 0,
            state: FenceState::Open,
        }
    }

    /// Returns the epoch at which this owner claimed the shard. It never changes for this owner, and is part
    /// of its lease tokens.
    pub fn epoch(&self) -> Epoch {
        self.claimed
    }

    /// Returns the sequence number of the last commit that is known to be in the journal.
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// Whether nothing is pending, so that any statement may begin.
    pub fn is_idle(&self) -> bool {
        self.state == FenceState::Open && self.begun == 0
    }

    /// Whether a new commit group may be sent. That requires that no result is uncertain and that no earlier
    /// group is waiting to be resent.
    pub fn may_begin(&self) -> bool {
        self.state == FenceState::Open && self.in_flight == self.begun
    }

    /// Whether this owner may not write any more.
    pub fn is_over(&self) -> bool {
        self.state == FenceState::Over
    }

    /// Returns the statement that writes the next commit group. The caller is responsible for limiting the
    /// number of commits in flight.
    ///
    /// # Panics
    /// Panics if [`may_begin`](Fence::may_begin) is false.
    pub fn begin(&mut self) -> Statement {
        assert!(
            self.may_begin(),
            "cannot begin a commit group while an earlier commit is unsettled or after the shard was \
             lost or released: {self:?}"
        );
        self.begun += 1;
        self.again().expect("a commit group that has just begun cannot be in flight yet")
    }

    /// Returns the next commit to resend after [`FenceStep::Settled`], starting with the oldest unconfirmed
    /// one. Returns `None` if no commit needs resending or nothing may be sent now.
    pub fn again(&mut self) -> Option<Statement> {
        if self.state != FenceState::Open || self.in_flight == self.begun {
            return None;
        }
        let seq = self.seq + self.in_flight;
        self.in_flight += 1;
        Some(Statement::Commit { epoch: self.row_epoch, nonce: self.nonce, seq })
    }

    /// Returns the statement that sends a heartbeat.
    ///
    /// # Panics
    /// Panics if the fence is not idle. [`give_up`](Fence::give_up) panics in the same case.
    pub fn beat(&mut self) -> Statement {
        self.leave_idle(FenceState::Beating);
        Statement::Beat { epoch: self.row_epoch, nonce: self.nonce }
    }

    /// Returns the statement that releases the shard. All commits must have been confirmed first.
    pub fn give_up(&mut self) -> Statement {
        self.leave_idle(FenceState::GivingUp);
        Statement::GiveUp { nonce: self.nonce }
    }

    /// Handles the result of the oldest statement in flight.
    ///
    /// # Panics
    /// Panics if no statement is in flight.
    pub fn answered(&mut self, answer: StatementResult) -> FenceStep {
        match self.state {
            FenceState::Open if self.in_flight > 0 => match answer {
                StatementResult::Applied { seq, .. } if self.seq.checked_add(1) == Some(seq) => {
                    self.committed(seq)
                }
                StatementResult::Applied { seq, .. } => self.regressed(seq),
                StatementResult::Nothing | StatementResult::Lost => self.unsettled(),
            },
            FenceState::Unsettled => self.unsettled(),
            FenceState::Beating => match answer {
                StatementResult::Applied { seq, .. } if seq == self.seq => self.done(),
                StatementResult::Applied { seq, .. } => self.regressed(seq),
                StatementResult::Nothing => self.reopen(),
                StatementResult::Lost => self.done(),
            },
            FenceState::Reopening => match answer {
                StatementResult::Applied { epoch, seq } => self.reopened(epoch, seq),
                StatementResult::Nothing => self.over(FenceStep::Fenced),
                StatementResult::Lost => self.reopen(),
            },
            FenceState::GivingUp => match answer {
                StatementResult::Applied { .. } => self.over(FenceStep::GivenUp),
                StatementResult::Nothing => self.over(FenceStep::Fenced),
                StatementResult::Lost => FenceStep::Send(Statement::GiveUp { nonce: self.nonce }),
            },
            FenceState::Open | FenceState::Over => {
                panic!("got a result with no statement in flight: {self:?}")
            }
        }
    }

    fn leave_idle(&mut self, state: FenceState) {
        assert!(
            self.is_idle(),
            "no statement may be pending, and the shard must not have been lost or released: {self:?}"
        );
        self.state = state;
    }

    fn committed(&mut self, seq: u64) -> FenceStep {
        self.seq = seq;
        self.begun -= 1;
        self.in_flight -= 1;
        FenceStep::Committed { seq }
    }

    /// Handles a commit's result when it is unknown whether that commit or an earlier one was applied. The
    /// result is ignored, because a `Reopen` statement will show which commits were written.
    fn unsettled(&mut self) -> FenceStep {
        self.in_flight -= 1;
        if self.in_flight == 0 {
            return self.reopen();
        }
        self.state = FenceState::Unsettled;
        FenceStep::Unsettled
    }

    fn reopen(&mut self) -> FenceStep {
        self.state = FenceState::Reopening;
        FenceStep::Send(Statement::Reopen { nonce: self.nonce })
    }

    /// Handles a successful `Reopen` statement. The leader row cannot change until this owner's next
    /// statement, so its `seq` shows which commits are in the journal.
    fn reopened(&mut self, epoch: Epoch, seq: u64) -> FenceStep {
        self.row_epoch = epoch;
        match seq.checked_sub(self.seq) {
            Some(committed) if committed <= self.begun => {
                self.seq = seq;
                self.begun -= committed;
                self.state = FenceState::Open;
                FenceStep::Settled { committed }
            }
            _ => self.regressed(seq),
        }
    }

    fn done(&mut self) -> FenceStep {
        self.state = FenceState::Open;
        FenceStep::Done
    }

    fn regressed(&mut self, found: u64) -> FenceStep {
        self.over(FenceStep::Regressed { confirmed: self.seq, found })
    }

    fn over(&mut self, step: FenceStep) -> FenceStep {
        self.state = FenceState::Over;
        step
    }
}

#[cfg(test)]
#[path = "fence_test.rs"]
mod tests;
