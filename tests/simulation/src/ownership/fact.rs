//! Defines the events of an ownership run: what really happened in the database, and what nodes, workers and
//! clients observed. The checkers see only these events.

use std::rc::Rc;

use windlass_core::cluster::{FenceStep, Statement};
use windlass_core::wire::Token;

use super::database::{Claim, ClaimNo, Own, Row};
use super::fault::What;
use super::ledger::{Group, Job};

/// An event in an ownership run.
#[expect(missing_docs, reason = "the fields are named after what they hold")]
#[derive(Debug, Clone)]
pub enum Fact {
    /// A node has started.
    Up { node: usize },
    /// A node has died.
    Died { node: usize },
    /// A fault starts and lasts until `until`.
    Broken { what: What, until: u64 },
    /// All faults have ended.
    Healed,
    /// The database went down.
    WentDown,
    /// The database is available again, but has lost the commit groups in `lost`.
    CameUp { row: Row, lost: Vec<Rc<Group>> },
    /// A claim succeeded. `up_since` is the time at which the database last came up.
    Claimed { claim: Claim, before: Row, row: Row, changed_at: u64, up_since: u64 },
    /// A claim of ownership failed because the leader row had changed since the node read it.
    Raced { claim: ClaimNo },
    /// An owner's statement changed the leader row.
    Wrote { own: Own, before: Row, row: Row },
    /// An owner's statement had no effect, because its conditions did not match the leader row.
    Missed { claim: ClaimNo, statement: Statement },
    /// A node learned that its claim of ownership succeeded.
    Owns { node: usize, claim: ClaimNo },
    /// A new owner has read the journal and is serving clients.
    Serves { node: usize, claim: ClaimNo },
    /// An owner started a new commit group, which must be written after all its earlier ones.
    Begun { claim: ClaimNo, group: Rc<Group> },
    /// An owner's fencing logic handled the reply to the statement `to` and decided on `step`. `behind` is
    /// the number of unconfirmed commit groups, and `group` is the oldest of them.
    Stepped {
        node: usize,
        claim: ClaimNo,
        to: Statement,
        step: FenceStep,
        group: Option<Rc<Group>>,
        behind: u64,
    },
    /// An owner learned that the database had no space for a commit group.
    NoRoom { claim: ClaimNo, group: Rc<Group> },
    /// A new owner read the journal and found it shorter than it was when the owner claimed ownership.
    FoundLess { node: usize, claim: ClaimNo },
    /// A node was told to give up ownership and not to claim it again before `until`.
    Drained { node: usize, until: u64 },
    /// A client received the confirmation of its job.
    Confirmed { job: Job, claim: ClaimNo },
    /// A job was delivered to a worker.
    Delivered { job: Job, token: Token, claim: ClaimNo },
    /// A worker received the confirmation of its report.
    Ended { job: Job, claim: ClaimNo },
    /// A worker's report was refused because its token is stale.
    Stale { job: Job, token: Token, claim: ClaimNo },
}

impl Fact {
    /// Returns whether the event is left out of the trace because it is too frequent, like a heartbeat.
    pub fn is_routine(&self) -> bool {
        match self {
            Fact::Wrote { own, .. } => matches!(own.statement, Statement::Beat { .. }),
            Fact::Stepped { step, .. } => *step == FenceStep::Done,
            Fact::Begun { .. } => true,
            _ => false,
        }
    }
}
