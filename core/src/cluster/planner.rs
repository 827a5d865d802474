//! Decides which shards one node claims and releases.
//!
//! ```text
//!             observe                 serving                releases
//!   watching ─────────► claiming ───────────────► serving ─────────────► releasing
//!       ▲                   │                        │                       │
//!       └───────────────────┴──────── ended ─────────┴───────────────────────┘
//! ```
//!
//! If the target of a move does not take the shard, the next node does, 0.4 s later. The move is retried
//! after 20 s, and the delay doubles up to 10 minutes. A shard that no node can open stops counting for the
//! balance after 30 s. Each node gives up at most one shard in 10 s.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{
    Decision, FailoverTiming, LeaderRow, Move, NodeStatus, PeerSigns, Placement, ShardNo, ShardSpec,
    ShardState, Standby, rank,
};
use crate::id::NodeName;
use crate::limits;
use crate::time::Mono;

/// How many milliseconds all shards must have kept their servers before one is moved. A fail-over can be
/// complete while the dead node still counts as a candidate, and no shard must be sent back to that node.
const QUIET_MS: u64 = limits::NODE_SILENCE_MS + limits::NODE_HEARTBEAT_MS;

/// How many milliseconds a shard must have been without an owner before a drained node claims it. Every other
/// node has had its turn by then.
const RESCUE_MS: u64 = 10_000;

/// A leader row that the node has just read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowReading {
    /// The row's shard.
    pub shard: ShardNo,
    /// The row.
    pub row: LeaderRow,
    /// See [`PeerSigns::refused`].
    pub refused: bool,
}

/// The reason why a node should release a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReleaseReason {
    /// The shard's namespace is being deleted.
    Removed,
    /// The node is drained.
    Drained,
    /// Another node should own the shard.
    Moved(Move),
}

impl fmt::Display for ReleaseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReleaseReason::Removed => f.write_str("the namespace is being deleted"),
            ReleaseReason::Drained => f.write_str("this node is drained"),
            ReleaseReason::Moved(Move { to, pinned: true, .. }) => {
                write!(f, "the namespace is pinned to {to}")
            }
            ReleaseReason::Moved(Move { to, .. }) => write!(f, "{to} owns fewer namespaces"),
        }
    }
}

/// This node's role for one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Watching,
    Claiming,
    Serving,
    Releasing,
}

/// What the node knows about one shard.
#[derive(Debug, Clone)]
struct TrackedShard {
    spec: ShardSpec,
    role: Role,
    standby: Standby,
    /// The leader row, or `None` if the last read failed or this node does not have the shard's database.
    row: Option<LeaderRow>,
    /// The node that serves the shard, according to both the leader row and that node's heartbeat.
    server: Option<NodeName>,
    /// The last owner in the leader row. If it has released the shard, no node waits for its claim.
    last_owner: Option<NodeName>,
    /// When `server` last changed.
    since: Mono,
    /// Whether the shard has left the catalog. It is tracked until this node has stopped serving it.
    removed: bool,
    /// When this node claimed the shard although it was drained.
    rescued_at: Option<Mono>,
}

/// The last move away from this node.
#[derive(Debug, Clone)]
struct LastMove {
    planned: Move,
    at: Mono,
    /// How long to wait before the same move is made again.
    retry_ms: u64,
    /// Whether the intended owner has been seen serving the shard.
    arrived: bool,
}

/// Decides which shards a node claims and releases. The caller reads the database, passes in the results, and
/// reports how its terms as owner begin and end.
///
/// Without heartbeats of nodes, as in a cluster with only shard 0, it decides exactly like one [`Standby`].
#[derive(Debug, Clone)]
pub struct Planner {
    me: NodeName,
    timing: FailoverTiming,
    nodes: Vec<NodeStatus>,
    shards: BTreeMap<ShardNo, TrackedShard>,
    /// The end of a drain that was requested on this node.
    drained_until: Mono,
    /// The end of a drain that is recorded in this node's row.
    ordered_until: Mono,
    last_move: Option<LastMove>,
    /// The shards that are not moved to even out the load.
    spared: BTreeSet<ShardNo>,
}

impl Planner {
    /// Creates a planner that knows no shards yet.
    pub fn new(me: NodeName, timing: FailoverTiming) -> Planner {
        Planner {
            me,
            timing,
            nodes: Vec::new(),
            shards: BTreeMap::new(),
            drained_until: Mono::default(),
            ordered_until: Mono::default(),
            last_move: None,
            spared: BTreeSet::new(),
        }
    }

    /// Replaces the lists of shards and nodes after a read of the main database.
    pub fn update(&mut self, now: Mono, specs: &[ShardSpec], nodes: Vec<NodeStatus>) {
        let mine = nodes.iter().find(|node| node.name == self.me);
        self.ordered_until = now.plus_ms(mine.map_or(0, |node| node.drained_ms));
        self.nodes = nodes;
        self.shards.values_mut().for_each(|tracked| tracked.removed = true);
        for spec in specs {
            let tracked = self.shards.entry(spec.shard).or_insert_with(|| TrackedShard {
                spec: spec.clone(),
                role: Role::Watching,
                last_owner: None,
                standby: Standby::new(self.me.clone(), spec.shard, self.timing),
                row: None,
                server: None,
                since: now,
                removed: false,
                rescued_at: None,
            });
            tracked.spec.clone_from(spec);
            tracked.removed = false;
        }
        self.shards.retain(|_, tracked| !tracked.removed || tracked.role != Role::Watching);
    }

    /// Takes the leader rows of one database and returns the shards to claim. The read was sent at `asked`
    /// and answered by `answered`. `alive` is [`PeerSigns::alive`].
    ///
    /// Each claim must compare the row that was passed in, as [`Decision::Claim`] describes. The caller must
    /// call [`ended`](Planner::ended) when the claim has failed or the term that it began is over.
    pub fn observe(
        &mut self,
        (asked, answered): (Mono, Mono),
        readings: &[RowReading],
        alive: &BTreeSet<NodeName>,
    ) -> Vec<ShardNo> {
        for reading in readings {
            if let Some(tracked) = self.shards.get_mut(&reading.shard) {
                tracked.row = Some(reading.row.clone());
                tracked.last_owner = reading.row.owner.clone().or(tracked.last_owner.take());
            }
        }
        let drained = self.is_drained(answered);
        let mut signs = PeerSigns { alive: alive.clone(), refused: false };
        let mut claims = Vec::new();
        for RowReading { shard, row, refused } in readings {
            // Computing the order is pointless while the owner sends heartbeats.
            let in_doubt = row.owner.is_none() || self.doubts(*shard, answered);
            let before_me = if in_doubt { self.turn(answered, *shard, alive) } else { usize::MAX };
            let watched = self.shards.get_mut(shard).filter(|tracked| tracked.role == Role::Watching);
            let Some(tracked) = watched else { continue };
            signs.refused = *refused;
            let decision = tracked.standby.observe_in_turn(asked, answered, row, &signs, before_me);
            if decision != Decision::Wait && (!drained || tracked.standby.silence_ms(asked) >= RESCUE_MS) {
                (tracked.role, tracked.rescued_at) = (Role::Claiming, drained.then_some(answered));
                claims.push(*shard);
            }
        }
        claims
    }

    /// Records that the shard's leader row could not be read or does not exist.
    pub fn unreadable(&mut self, shard: ShardNo) {
        if let Some(tracked) = self.shards.get_mut(&shard) {
            tracked.row = None;
            tracked.standby.unreadable();
        }
    }

    /// Returns the shards that this node should release now. Call it after each successful read of the main
    /// database. Each term as owner is named at most once.
    pub fn releases(&mut self, now: Mono) -> Vec<(ShardNo, ReleaseReason)> {
        self.record_serving_nodes(now);
        let drained = self.is_drained(now);
        if !drained {
            self.shards.values_mut().for_each(|tracked| tracked.rescued_at = None);
        }
        let kept: BTreeSet<_> =
            self.shards.keys().copied().filter(|shard| self.must_keep(*shard, now)).collect();
        let due = self.due_move(now);
        let mut releases = Vec::new();
        for (shard, tracked) in self.shards.iter_mut().filter(|(_, tracked)| tracked.role == Role::Serving) {
            let reason = match &due {
                _ if tracked.removed => ReleaseReason::Removed,
                _ if kept.contains(shard) => continue,
                _ if drained => ReleaseReason::Drained,
                Some(due) if due.planned.shard == *shard => {
                    self.last_move = Some(due.clone());
                    ReleaseReason::Moved(due.planned.clone())
                }
                _ => continue,
            };
            tracked.role = Role::Releasing;
            releases.push((*shard, reason));
        }
        releases
    }

    /// Records that a claim has succeeded and this node serves the shard.
    pub fn serving(&mut self, shard: ShardNo) {
        if let Some(tracked) = self.shards.get_mut(&shard).filter(|tracked| tracked.role == Role::Claiming) {
            tracked.role = Role::Serving;
        }
    }

    /// Records that a claim has failed or a term as owner is over. This node does not claim the shard again
    /// before `held_until`.
    pub fn ended(&mut self, shard: ShardNo, held_until: Mono) {
        if let Some(tracked) = self.shards.get_mut(&shard) {
            tracked.role = Role::Watching;
            // A claim without a response may have succeeded, so earlier observations no longer count.
            tracked.standby.unreadable();
            tracked.standby.hold_until(held_until);
        }
        self.shards.retain(|_, tracked| !tracked.removed || tracked.role != Role::Watching);
    }

    /// Makes this node release all shards, and claim only those that no other node takes, until `until`.
    /// Replaces any earlier deadline.
    pub fn drain_until(&mut self, until: Mono) {
        self.drained_until = until;
        self.shards.values_mut().for_each(|tracked| tracked.rescued_at = None);
    }

    /// Replaces the shards that this node does not give up to even out the load. Pins and drains still apply.
    pub fn spare(&mut self, shards: BTreeSet<ShardNo>) {
        self.spared = shards;
    }

    /// Returns whether this node keeps a shard despite its drain, because no other node has taken it. Only a
    /// node that has become available since then gets it; the others have already failed to.
    pub fn must_keep(&self, shard: ShardNo, now: Mono) -> bool {
        let Some(at) = self.shards.get(&shard).and_then(|tracked| tracked.rescued_at) else { return false };
        let placement = self.placement(now);
        let able = placement.order(shard);
        let is_new = |node: &NodeStatus| node.name != self.me && now > at.plus_ms(node.steady_ms);
        !self.nodes.iter().any(|node| is_new(node) && able.contains(&&node.name))
    }

    /// Returns the shards that this node serves, for its heartbeat.
    pub fn served(&self) -> BTreeSet<ShardNo> {
        let served = self.shards.iter().filter(|(_, tracked)| tracked.role == Role::Serving);
        served.map(|(shard, _)| *shard).collect()
    }

    /// Returns whether this node is a standby for the shard, and is neither claiming nor serving it.
    pub fn watches(&self, shard: ShardNo) -> bool {
        self.watched(shard).is_some()
    }

    /// Returns whether this node is a standby for the shard and the owner has missed two heartbeats.
    pub fn doubts(&self, shard: ShardNo, now: Mono) -> bool {
        self.watched(shard).is_some_and(|standby| standby.doubts(now))
    }

    /// See [`Standby::silence_ms`].
    pub fn silence_ms(&self, shard: ShardNo, now: Mono) -> u64 {
        self.shards.get(&shard).map_or(0, |tracked| tracked.standby.silence_ms(now))
    }

    fn watched(&self, shard: ShardNo) -> Option<&Standby> {
        let tracked = self.shards.get(&shard)?;
        (tracked.role == Role::Watching).then_some(&tracked.standby)
    }

    fn is_drained(&self, now: Mono) -> bool {
        now < self.drained_until.max(self.ordered_until)
    }

    fn placement(&self, now: Mono) -> Placement<'_> {
        let listed = self.shards.values().filter(|tracked| !tracked.removed);
        let shards = listed.map(|tracked| {
            // Without the leader row, rely on the heartbeats, so that all nodes count the same shards.
            let reported = || {
                let serves =
                    |node: &&NodeStatus| node.is_candidate() && node.serves.contains(&tracked.spec.shard);
                self.nodes.iter().find(serves).map(|node| &node.name)
            };
            ShardState {
                spec: &tracked.spec,
                owner: tracked.row.as_ref().map_or_else(reported, |row| row.owner.as_ref()),
                failed: tracked.server.is_none() && now >= tracked.since.plus_ms(limits::SHARD_SETTLE_MS),
            }
        });
        Placement { nodes: &self.nodes, shards: shards.collect() }
    }

    /// Returns the number of nodes that may claim the shard before this one. Nodes without a recent heartbeat
    /// come last, in the order of their rank, so a shard gets an owner even if no heartbeat is stored.
    fn turn(&self, now: Mono, shard: ShardNo, alive: &BTreeSet<NodeName>) -> usize {
        let order = self.placement(now).order(shard);
        order.iter().position(|name| **name == self.me).unwrap_or_else(|| {
            let last_owner = self.shards.get(&shard).and_then(|tracked| tracked.last_owner.as_ref());
            let others = alive.iter().filter(|name| Some(*name) != last_owner && !order.contains(name));
            order.len() + rank(shard, &self.me, others)
        })
    }

    /// Records which node serves each shard, and whether the last move has reached its target.
    fn record_serving_nodes(&mut self, now: Mono) {
        let placement = self.placement(now);
        let server = |state: &ShardState<'_>| placement.server(state).map(|node| node.name.clone());
        let servers: Vec<_> =
            placement.shards.iter().map(|state| (state.spec.shard, server(state))).collect();
        for (shard, server) in servers {
            if let Some(last) = self.last_move.as_mut().filter(|last| last.planned.shard == shard) {
                last.arrived |= server.as_ref() == Some(&last.planned.to);
            }
            if let Some(tracked) = self.shards.get_mut(&shard).filter(|tracked| tracked.server != server) {
                (tracked.server, tracked.since) = (server, now);
            }
        }
    }

    /// Returns the cluster's next move if it starts at this node and enough time has passed since the last.
    fn due_move(&self, now: Mono) -> Option<LastMove> {
        if self.shards.values().any(|tracked| now < tracked.since.plus_ms(QUIET_MS)) {
            return None;
        }
        let planned =
            self.placement(now).next_move_sparing(&self.spared).filter(|planned| planned.from == self.me)?;
        let failed = self.last_move.as_ref().filter(|last| last.planned == planned && !last.arrived);
        let wait_ms = failed.map_or(limits::MOVE_INTERVAL_MS, |last| last.retry_ms);
        if self.last_move.as_ref().is_some_and(|last| now < last.at.plus_ms(wait_ms)) {
            return None;
        }
        let retry_ms = (2 * wait_ms).min(limits::MOVE_INTERVAL_MS_MAX);
        Some(LastMove { planned, at: now, retry_ms, arrived: false })
    }
}

#[cfg(test)]
#[path = "planner_test.rs"]
mod tests;
