//! Checks the invariants of placement against what the nodes really serve, not against their heartbeats.

use windlass_core::cluster::{Move, ShardSpec};
use windlass_core::limits;

use super::world::{Node, World};
use crate::ownership::checkers::{Verdict, Wrong};

/// The time that a node may take to notice a drain or a deletion, and to finish opening a store first.
const NOTICE_MS: u64 = 2_000;

impl World {
    fn wrong(&self, invariant: &'static str, what: &str) -> Verdict {
        let loads: Vec<String> =
            self.available().map(|node| format!("{} {}", node.name, self.load(node))).collect();
        Err(Wrong(invariant, format!("at {} ms: {what}; shards per node: {}", self.at, loads.join(", "))))
    }

    /// Returns the nodes that are running and not drained.
    fn available(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_up && node.drained_until <= self.at)
    }

    fn load(&self, node: &Node) -> usize {
        self.specs.iter().filter(|spec| node.serves(spec.shard)).count()
    }

    /// Returns the shards that some node should be serving.
    fn servable(&self) -> impl Iterator<Item = &ShardSpec> {
        let has_node = |spec: &ShardSpec| self.available().any(|node| node.has_database(spec));
        self.specs.iter().filter(move |spec| !self.damaged.contains(&spec.shard) && has_node(spec))
    }

    fn server(&self, spec: &ShardSpec) -> Option<&Node> {
        self.available().find(|node| node.serves(spec.shard))
    }

    pub(super) fn check_served(&self) -> Verdict {
        // A shard that is being moved counts as served.
        let moving =
            self.nodes.iter().any(|node| node.moved_at.is_some_and(|at| self.at < at + NOTICE_MS * 2));
        match self.servable().find(|spec| self.server(spec).is_none()) {
            Some(spec) if !moving => {
                self.wrong("every shard has an owner", &format!("{spec:?} is not served"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_settled(&self) -> Verdict {
        for spec in self.servable() {
            let Some(owner) = self.server(spec) else {
                return self.wrong("placement settles", &format!("{spec:?} is not served"));
            };
            let able = || self.available().filter(|node| node.has_database(spec));
            let better = match able().find(|node| spec.pin.as_ref() == Some(&node.name)) {
                Some(pin) => (pin.name != owner.name).then_some(pin),
                None => able().find(|node| owner.rebalance && self.load(node) + 2 <= self.load(owner)),
            };
            if let Some(better) = better {
                let what = format!("{spec:?} stays on {} instead of {}", owner.name, better.name);
                return self.wrong("placement settles", &what);
            }
        }
        Ok(())
    }

    /// Checks the loads just after a node has gone, unless pins or settings justify a difference.
    pub(super) fn check_spread(&mut self) -> Verdict {
        let is_plain = |spec: &ShardSpec| spec.pin.is_none() && spec.database.is_none();
        if !self.specs.iter().all(is_plain) || !self.nodes.iter().all(|node| node.rebalance) {
            return Ok(());
        }
        let loads: Vec<usize> = self.available().map(|node| self.load(node)).collect();
        match loads.iter().max().zip(loads.iter().min()).map_or(0, |(most, fewest)| most - fewest) {
            0 | 1 => self.note("even after a fail-over"),
            _ => return self.wrong("lost shards are spread", "one node has taken too many shards"),
        }
        self.check_served()
    }

    pub(super) fn check_move(&mut self, index: usize, planned: &Move) -> Verdict {
        self.note(if planned.pinned { "move to a pin" } else { "move for balance" });
        self.nodes[index].moves += 1;
        if self.nodes[index]
            .moved_at
            .replace(self.at)
            .is_some_and(|at| self.at < at + limits::MOVE_INTERVAL_MS)
        {
            return self.wrong("moves are rare", &format!("{planned:?} follows the last move too soon"));
        }
        let spec = self.specs.iter().find(|spec| spec.shard == planned.shard);
        let target = self.available().find(|node| node.name == planned.to);
        let is_needed = spec.zip(target).is_some_and(|(spec, target)| {
            let owner = &self.nodes[index];
            let is_steady = self.at >= target.started_at.max(target.drained_until) + limits::NODE_STEADY_MS;
            let evens_out = owner.rebalance && is_steady && self.load(target) + 2 <= self.load(owner);
            target.has_database(spec) && (spec.pin.as_ref() == Some(&target.name) || evens_out)
        });
        if self.is_calm && !is_needed {
            return self.wrong("every move is needed", &format!("{planned:?}"));
        }
        Ok(())
    }

    /// Checks that drained nodes and deleted shards are not served.
    pub(super) fn check_released(&self) -> Verdict {
        for node in self.nodes.iter().filter(|_| self.is_calm) {
            let is_drained = (node.drained_at + NOTICE_MS..node.drained_until).contains(&self.at);
            for shard in node.terms.keys().filter(|shard| node.serves(**shard)) {
                let has_other = || {
                    self.nodes.iter().any(|it| {
                        it.is_up
                            && it.drained_until <= self.at
                            && (it.has_second || self.rows[shard].database == 0)
                            && self.at >= it.started_at.max(it.drained_until) + NOTICE_MS
                    })
                };
                if is_drained
                    && has_other()
                    && !node.planner.must_keep(*shard, windlass_core::time::Mono(self.at))
                {
                    return self.wrong("drained nodes own nothing", &format!("{} serves {shard}", node.name));
                }
                if self.deleted_at.get(shard).is_some_and(|at| self.at >= at + NOTICE_MS) {
                    return self
                        .wrong("deleted shards are released", &format!("{} serves {shard}", node.name));
                }
            }
        }
        Ok(())
    }
}
