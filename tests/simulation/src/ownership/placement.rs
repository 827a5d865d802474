//! Simulates how shards are spread over nodes. Each node runs the real
//! [`Planner`](windlass_core::cluster::Planner) against two databases, in steps of one read interval.
//!
//! A run begins with a period of overlapping faults and changes. When the cluster has settled, single events
//! follow, and the cluster must settle after each. Stricter rules apply to these, because their right outcome
//! is known.
//!
//! | invariant | meaning |
//! |---|---|
//! | every shard has an owner | a shard is served soon after the last fault, if any node has its database |
//! | placement settles | pinned shards reach their nodes, and the other shards end up spread evenly |
//! | every move is needed | a shard moves only to its pin, or to a steady node that has two fewer |
//! | lost shards are spread | a fail-over or a drain leaves the remaining nodes even, within one |
//! | moves are rare | a node keeps the interval between moves, and retries a failed move less and less often |
//! | drained nodes own nothing | a drained node serves only what no other node takes |
//! | deleted shards are released | the owner of a deleted shard stops serving it |
//!
//! Statements are never lost or delayed here, and there are no jobs. The parent module covers both.

mod checks;
mod world;

use std::collections::BTreeMap;

use windlass_core::cluster::ShardNo;
use windlass_core::limits;

use super::checkers::{Verdict, Wrong};
use world::World;

/// The names of all invariants. The mutation gate requires an injected bug for each.
pub const INVARIANTS: [&str; 7] = [
    "every shard has an owner",
    "placement settles",
    "every move is needed",
    "lost shards are spread",
    "moves are rare",
    "drained nodes own nothing",
    "deleted shards are released",
];

/// The number of single events in a run.
const EVENTS: usize = 3;
/// The maximum number of nodes that a run ever starts.
const NODES_MAX: usize = 6;
/// The time within which every shard must be served after the faults. It covers the longest fail-over, a
/// failed claim with its delay, and the opening of the store.
const SERVED_WITHIN_MS: u64 = 15_000;
/// The time within which the cluster must settle.
const SETTLED_WITHIN_MS: u64 = 500_000;
/// How long a node that cannot open any store stays in the cluster.
const UNABLE_MS: u64 = 200_000;
/// The most moves that a node may try in that time. Without a growing delay it would try about 20.
const UNABLE_MOVES_MAX: usize = 8;

/// How often each situation occurred, by name.
pub type Situations = BTreeMap<&'static str, u64>;

/// Runs one seed.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64) -> Result<Situations, Wrong> {
    let mut world = World::new(seed);
    for _ in 0..world.rng.between(1, 4) {
        world.add_node();
    }
    for _ in 0..world.rng.between(1, 10) {
        world.create_shard();
    }
    for _ in 0..world.rng.below(12) {
        let wait_ms = world.rng.below(6_000);
        world.run_for(wait_ms)?;
        world.fault();
    }
    world.settle()?;
    world.is_calm = true;
    for _ in 0..EVENTS {
        world.single_event()?;
        world.settle()?;
    }
    if world.rng.chance(200) {
        world.unable_node_joins()?;
    }
    Ok(world.situations)
}

impl World {
    /// Starts a fault or makes a change, whatever else is going on.
    fn fault(&mut self) {
        let node = self.any_node();
        let until = self.at + self.rng.between(300, 9_000);
        self.faults_until = self.faults_until.max(until);
        match self.rng.below(9) {
            0 => self.kill(node, Some(until)),
            1 => self.nodes[node].suspended_until = until,
            2 => self.nodes[node].cut_until = until,
            3 => self.away_until[self.rng.below(2) as usize] = until,
            4 => self.drain(node, until),
            5 => self.add_node(),
            6 => self.pin(),
            7 => self.create_shard(),
            _ => self.delete_shard(),
        }
    }

    /// Makes one change to a cluster that has settled.
    fn single_event(&mut self) -> Verdict {
        let node = self.any_node();
        let is_alone = self.nodes.iter().filter(|node| node.is_up).count() == 1;
        self.faults_until = self.at;
        match self.rng.below(7) {
            0 | 1 if !is_alone => self.kill(node, None),
            2 if !is_alone => self.drain(node, self.at + 20_000),
            0..=3 => self.add_node(),
            4 => self.pin(),
            5 => self.create_shard(),
            _ => self.delete_shard(),
        }
        if self.nodes[node].is_up && self.nodes[node].drained_until <= self.at {
            return Ok(());
        }
        // No shard can have been moved yet to correct the outcome.
        self.run_for(limits::NODE_SILENCE_MS + 1_500)?;
        self.check_spread()
    }

    /// Runs until the shards are where they belong and the planners' waiting times have passed.
    fn settle(&mut self) -> Verdict {
        self.run_for(self.faults_until.saturating_sub(self.at) + SERVED_WITHIN_MS)?;
        self.check_served()?;
        self.run_for(limits::NODE_STEADY_MS - SERVED_WITHIN_MS + 5_000)?;
        let deadline = self.at + SETTLED_WITHIN_MS;
        while self.check_settled().is_err() && self.at < deadline {
            self.run_for(10_000)?;
        }
        // Keep running for a while, so that a needless move would be noticed.
        self.run_for(5_000)?;
        self.check_settled()
    }

    /// Adds a node whose heartbeats look healthy, but whose claims all fail.
    fn unable_node_joins(&mut self) -> Verdict {
        let before = self.nodes.len();
        self.add_node();
        let Some(node) = self.nodes.get_mut(before) else { return Ok(()) };
        node.is_unable = true;
        self.nodes.iter_mut().for_each(|node| node.moves = 0);
        self.run_for(UNABLE_MS)?;
        match self.nodes.iter().map(|node| node.moves).max().unwrap_or(0) {
            0..=1 => {}
            2..=UNABLE_MOVES_MAX => self.note("failed move retried"),
            moves => return Err(Wrong("moves are rare", format!("a node has tried {moves} moves"))),
        }
        Ok(())
    }

    /// Pins a shard to any node, even a dead one, or removes its pin.
    fn pin(&mut self) {
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        let pin = self.rng.chance(800).then(|| self.nodes[node].name.clone());
        let index = self.rng.below(self.specs.len() as u64) as usize;
        self.specs[index].pin = pin;
    }

    fn delete_shard(&mut self) {
        let index = self.rng.below(self.specs.len() as u64) as usize;
        if index > 0 {
            let shard: ShardNo = self.specs.remove(index).shard;
            self.deleted_at.insert(shard, self.at);
        }
    }

    /// Returns a running node, or the first node if none is running.
    fn any_node(&mut self) -> usize {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|index| self.nodes[*index].is_up).collect();
        if up.is_empty() { 0 } else { self.rng.pick(&up) }
    }
}
