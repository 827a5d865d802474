//! Decides which node should own each shard.
//!
//! There is no controller. Every node evaluates these functions on what it last read from the database. The
//! results only decide who tries first, so nodes may disagree: the compare-and-set of the claim still admits
//! only one of them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use litemap::LiteMap;

use super::{ShardNo, rank};
use crate::id::NodeName;
use crate::limits;

/// A node's last heartbeat. The database measures the times, so they are the same for all readers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// The node's name.
    pub name: NodeName,
    /// Milliseconds since the heartbeat.
    pub silent_ms: u64,
    /// For how many milliseconds the node has been sending heartbeats without a gap, a restart or a drain.
    pub steady_ms: u64,
    /// Milliseconds until the node's drain ends, or 0 if it is not drained.
    pub drained_ms: u64,
    /// Whether the node releases shards to even out the load.
    pub rebalance: bool,
    /// The names of the additional databases that the node is configured for.
    pub databases: BTreeSet<String>,
    /// The shards that the node was serving.
    pub serves: BTreeSet<ShardNo>,
}

impl NodeStatus {
    /// Returns whether the node is alive and not drained.
    pub fn is_candidate(&self) -> bool {
        self.silent_ms < limits::NODE_SILENCE_MS && self.drained_ms == 0
    }

    /// Returns whether the node is in maintenance, which is a drain without an end.
    pub fn is_in_maintenance(&self) -> bool {
        self.drained_ms > limits::MAINTENANCE_MS_MIN
    }

    fn can_take(&self, spec: &ShardSpec) -> bool {
        self.is_candidate() && spec.database.as_ref().is_none_or(|name| self.databases.contains(name))
    }
}

/// The settings of a shard that affect its placement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardSpec {
    /// The shard's number.
    pub shard: ShardNo,
    /// The preferred owner. A pin never prevents a fail-over.
    pub pin: Option<NodeName>,
    /// The name of the shard's database, or `None` for the main database.
    pub database: Option<String>,
}

/// A shard and its current owner.
#[derive(Debug, Clone, Copy)]
pub struct ShardState<'a> {
    /// The shard's settings.
    pub spec: &'a ShardSpec,
    /// The current owner, which may be dead.
    pub owner: Option<&'a NodeName>,
    /// Whether no node has served the shard for a long time, for example because its data is damaged. Such a
    /// shard passes from node to node, so counting it would keep the other shards moving.
    pub failed: bool,
}

/// A planned change of owner. The owner releases the shard, and [`Placement::order`] then puts a node with
/// fewer shards, or the pinned node, first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The shard to release.
    pub shard: ShardNo,
    /// The current owner.
    pub from: NodeName,
    /// The intended owner.
    pub to: NodeName,
    /// `true` if the shard is pinned to `to`, and `false` if the move evens out the load.
    pub pinned: bool,
}

/// A snapshot of all nodes and shards.
#[derive(Debug, Clone)]
pub struct Placement<'a> {
    /// The nodes that have sent a heartbeat recently.
    pub nodes: &'a [NodeStatus],
    /// All shards, ordered by number.
    pub shards: Vec<ShardState<'a>>,
}

/// The number of shards of each node.
type Loads<'a> = LiteMap<&'a NodeName, usize>;

impl<'a> Placement<'a> {
    /// Returns the nodes in the order in which they claim `shard` if its owner is gone: the pinned node, then
    /// the nodes with the fewest shards, with ties broken by [`rank`]. The current owner is left out.
    ///
    /// All shards that need an owner are assigned one after the other, and each assignment counts for the
    /// next. Otherwise all shards of a lost node would go to the same survivor.
    pub fn order(&self, shard: ShardNo) -> Vec<&'a NodeName> {
        let Some(subject) = self.shards.iter().find(|state| state.spec.shard == shard) else {
            return Vec::new();
        };
        let lost = subject.owner;
        let counted = self.shards.iter().filter(|state| !state.failed || state.spec.shard == shard);
        let (owned, mut vacant): (Vec<&ShardState<'a>>, Vec<&ShardState<'a>>) =
            counted.partition(|state| state.owner != lost && self.candidate(state.owner).is_some());
        let mut loads = loads(owned);
        // Pinned shards have no choice, so they are assigned first and the others fill the gaps.
        vacant.sort_by_key(|state| self.pinned_node(state.spec).is_none_or(|pin| Some(pin) == lost));
        for state in vacant.into_iter().take_while(|state| state.spec.shard != shard) {
            if let Some(first) = self.preferred(state.spec, &loads, lost).first() {
                *loads.entry(*first).or_default() += 1;
            }
        }
        self.preferred(subject.spec, &loads, lost)
    }

    #[cfg(test)]
    pub(crate) fn next_move(&self) -> Option<Move> {
        self.next_move_sparing(&BTreeSet::new())
    }

    /// Returns the one shard in the cluster that should move next, if any. This is a shard that is not on its
    /// pinned node, or else a shard outside `spared` whose owner has at least two more than some other node.
    ///
    /// Returns `None` while a shard is changing its owner, because the numbers are about to change.
    pub(super) fn next_move_sparing(&self, spared: &BTreeSet<ShardNo>) -> Option<Move> {
        let counted = || self.shards.iter().filter(|state| !state.failed);
        let settled = counted().map(|state| Some((state.spec, self.server(state)?)));
        let settled: Vec<(&ShardSpec, &NodeStatus)> = settled.collect::<Option<_>>()?;
        let planned = |spec: &ShardSpec, from: &NodeStatus, to: &NodeName, pinned| Move {
            shard: spec.shard,
            from: from.name.clone(),
            to: to.clone(),
            pinned,
        };
        let to_pin = settled.iter().find_map(|(spec, owner)| {
            let pin = self.pinned_node(spec).filter(|pin| **pin != owner.name)?;
            Some(planned(spec, owner, pin, true))
        });
        if to_pin.is_some() {
            return to_pin;
        }
        let loads = loads(counted());
        let load = |name: &NodeName| loads.get(name).copied().unwrap_or(0);
        let mut movable = settled;
        movable.retain(|(spec, owner)| {
            owner.rebalance && self.pinned_node(spec).is_none() && !spared.contains(&spec.shard)
        });
        // Shard 0 moves last, because its owner also manages the other shards.
        movable.sort_by_key(|(spec, owner)| Reverse((load(&owner.name), spec.shard)));
        movable.into_iter().find_map(|(spec, owner)| {
            let steady = |node: &NodeStatus| node.steady_ms >= limits::NODE_STEADY_MS;
            let has_room = |node: &NodeStatus| load(&node.name) + 2 <= load(&owner.name);
            if !self.nodes.iter().any(has_room) {
                return None;
            }
            let mut targets = self.preferred(spec, &loads, None).into_iter();
            let to =
                targets.find(|name| self.candidate(Some(name)).is_some_and(|n| steady(n) && has_room(n)))?;
            Some(planned(spec, owner, to, false))
        })
    }

    /// Returns the shard's owner if that node is a candidate and reports that it serves the shard.
    pub(super) fn server(&self, state: &ShardState<'_>) -> Option<&'a NodeStatus> {
        self.candidate(state.owner).filter(|node| node.serves.contains(&state.spec.shard))
    }

    fn candidate(&self, name: Option<&NodeName>) -> Option<&'a NodeStatus> {
        self.nodes.iter().find(|node| Some(&node.name) == name && node.is_candidate())
    }

    /// Returns the node that the shard is pinned to, if that node can take the shard now.
    fn pinned_node(&self, spec: &ShardSpec) -> Option<&'a NodeName> {
        let pin = self.nodes.iter().find(|node| Some(&node.name) == spec.pin.as_ref());
        pin.filter(|node| node.can_take(spec)).map(|node| &node.name)
    }

    /// Returns the nodes other than `lost` that can take the shard, best first.
    fn preferred(&self, spec: &ShardSpec, loads: &Loads<'_>, lost: Option<&NodeName>) -> Vec<&'a NodeName> {
        let able = self.nodes.iter().filter(|node| node.can_take(spec) && Some(&node.name) != lost);
        let mut names: Vec<&NodeName> = able.map(|node| &node.name).collect();
        let all = names.clone();
        names.sort_by_cached_key(|name| {
            let load = loads.get(*name).copied().unwrap_or(0);
            (Some(*name) != spec.pin.as_ref(), load, rank(spec.shard, name, all.iter().copied()))
        });
        names
    }
}

fn loads<'a: 'b, 'b>(shards: impl IntoIterator<Item = &'b ShardState<'a>>) -> Loads<'a> {
    let mut loads = Loads::new();
    for owner in shards.into_iter().filter_map(|state| state.owner) {
        *loads.entry(owner).or_default() += 1;
    }
    loads
}

#[cfg(test)]
#[path = "placement_test.rs"]
mod tests;
