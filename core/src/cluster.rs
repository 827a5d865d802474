//! Implements leader election, which decides which of the nodes that share a store owns a shard.
//!
//! The owner does all the work of its shard; the other nodes are standbys. The database decides which node is
//! the owner: it has one leader row per shard, and every write checks that this row still names the writer.
//! Gossip and a closed port only speed up a change of owner; they never cause one.
//!
//! ```text
//!            reads the leader row                         commits, several in flight, each naming the previous one
//!   standby ───────────────► Standby ── Claim ─► row  ◄─────────────────────────────── Fence ◄── owner
//!                              ▲                 epoch, nonce, seq, beat, owner
//!                  gossip ─────┘
//! ```
//!
//! [`Standby`] decides when to claim the shard, [`rank`] decides which standby claims first, and [`Fence`]
//! interprets the results of an owner's statements. All three are pure: the caller sends the statements and
//! passes in their results and times. [`Statement`] and [`Decision::Claim`] document what each statement must
//! do, and the storage engine translates them to SQL.
//!
//! With several shards, [`Placement`] decides which node should own each of them. A node's [`Planner`] has
//! one [`Standby`] for each shard, and tells the node which shards to claim and to release.
//!
//! Before an owner reports a job or lease as missing, it confirms with a write that it has not been replaced.
//! Without the database, it responds with `unavailable`. An owner that is cut off from the database learns of
//! its replacement through the gossip.
//!
//! The owner writes a heartbeat every 0.25 s, and a standby reads it every 0.1 s. If reads take half a second
//! or more, a takeover needs about 25 of them. A starting node that finds an owner with its own name assumes
//! that this is its previous process, and takes over after 0.75 s without a heartbeat.

mod fence;
mod placement;
mod planner;
mod rank;
mod standby;

pub use fence::{Fence, FenceStep, Statement, StatementResult};
pub use placement::{Move, NodeStatus, Placement, ShardSpec, ShardState};
pub use planner::{Planner, ReleaseReason, RowReading};
pub use rank::rank;
pub use standby::{Decision, FailoverTiming, PeerSigns, Standby};

use std::fmt;

use crate::id::NodeName;
pub use crate::namespace::record::ShardNo;
use crate::store::Epoch;

/// 128 random bits that identify one claim of a shard. Epochs can repeat after a database has lost its latest
/// commits, but nonces cannot. So a node whose claim was lost or superseded never matches the leader row
/// again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nonce(pub u128);

impl fmt::Debug for Nonce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Nonce {
    /// Returns the most by which the epoch is raised when a node claims the shard with this nonce. The
    /// amount is a random number from 1 to 2^20. With a fixed increment, two owners could get the same epoch
    /// if the database lost the first one's claim, and each would accept the other's lease tokens.
    pub fn leap(self) -> Epoch {
        1 + (self.0 & 0xf_ffff) as Epoch
    }
}

/// The leader row of a shard, as a standby reads it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderRow {
    /// Increases with every claim, [`Statement::Reopen`] and [`Statement::GiveUp`].
    pub epoch: Epoch,
    /// Heartbeat counter: increases with every commit and every heartbeat of the owner.
    pub beat: u64,
    /// The owner; `None` if there never was one, or if the last one released the shard gracefully.
    pub owner: Option<NodeName>,
}
