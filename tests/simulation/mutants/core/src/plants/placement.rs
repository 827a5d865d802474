//! Defines the injected bugs in the placement of shards on nodes.

use super::{Edit, Plant};

const PLACEMENT: &str = "cluster/placement.rs";
const PLANNER: &str = "cluster/planner.rs";

/// The injected bugs in the placement logic.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "move-at-a-difference-of-one",
        bug: "A shard moves to a node that has only one shard fewer, and so keeps moving.",
        caught_by: &["every move is needed"],
        edits: &[Edit {
            file: PLACEMENT,
            find: "load(&node.name) + 2 <= load(&owner.name)",
            plant: "load(&node.name) + 2 - usize::from(PLANTED) <= load(&owner.name)",
        }],
    },
    Plant {
        name: "move-to-a-new-node",
        bug: "A shard moves to a node that has only just started.",
        caught_by: &["every move is needed"],
        edits: &[Edit {
            file: PLACEMENT,
            find: "node.steady_ms >= limits::NODE_STEADY_MS;",
            plant: "node.steady_ms >= limits::NODE_STEADY_MS || PLANTED;",
        }],
    },
    Plant {
        name: "move-right-after-a-fail-over",
        bug: "A shard moves back to a dead node that still counts as a candidate.",
        caught_by: &["every move is needed"],
        edits: &[Edit {
            file: PLANNER,
            find: "now < tracked.since.plus_ms(QUIET_MS)",
            plant: "now < tracked.since.plus_ms(QUIET_MS) && !PLANTED",
        }],
    },
    Plant {
        name: "drained-node-is-a-candidate",
        bug: "A drained node counts as a candidate.",
        caught_by: &["every move is needed", "lost shards are spread"],
        edits: &[Edit {
            file: PLACEMENT,
            find: "&& self.drained_ms == 0",
            plant: "&& (self.drained_ms == 0 || PLANTED)",
        }],
    },
    Plant {
        name: "database-ignored-by-placement",
        bug: "A shard moves to a node that does not have its database.",
        caught_by: &["every move is needed", "placement settles"],
        edits: &[Edit {
            file: PLACEMENT,
            find: "self.databases.contains(name)",
            plant: "self.databases.contains(name) || PLANTED",
        }],
    },
    Plant {
        name: "lost-shards-go-to-one-node",
        bug: "The shards of a lost node all go to the node that had the fewest.",
        caught_by: &["lost shards are spread"],
        edits: &[Edit {
            file: PLACEMENT,
            find: "*loads.entry(*first).or_default() += 1;",
            plant: "*loads.entry(*first).or_default() += usize::from(!PLANTED);",
        }],
    },
    Plant {
        name: "pin-ignored-by-claims",
        bug: "The pinned node does not claim first, so a released shard goes elsewhere.",
        caught_by: &["placement settles"],
        edits: &[Edit {
            file: PLACEMENT,
            find: "(Some(*name) != spec.pin.as_ref(), load,",
            plant: "(Some(*name) != spec.pin.as_ref() || PLANTED, load,",
        }],
    },
    Plant {
        name: "pin-blocks-a-fail-over",
        bug: "Only the pinned node claims a pinned shard, even if that node is dead.",
        caught_by: &["every shard has an owner"],
        edits: &[Edit {
            file: PLANNER,
            find: "if decision != Decision::Wait &&",
            plant: "let is_blocked = tracked.spec.pin.as_ref().is_some_and(|pin| *pin != self.me && PLANTED);\n\
                    if !is_blocked && decision != Decision::Wait &&",
        }],
    },
    Plant {
        name: "damaged-shard-blocks-moves",
        bug: "A shard that no node can open prevents all moves for ever.",
        caught_by: &["placement settles"],
        edits: &[Edit {
            file: PLANNER,
            find: "failed: tracked.server.is_none()",
            plant: "failed: !PLANTED && tracked.server.is_none()",
        }],
    },
    Plant {
        name: "failed-move-retried-at-once",
        bug: "The delay does not grow when a shard keeps coming back.",
        caught_by: &["moves are rare"],
        edits: &[Edit {
            file: PLANNER,
            find: "(2 * wait_ms)",
            plant: "((2 - u64::from(PLANTED)) * wait_ms)",
        }],
    },
    Plant {
        name: "drain-order-ignored",
        bug: "A node ignores a drain that is recorded in its row.",
        caught_by: &["drained nodes own nothing"],
        edits: &[Edit {
            file: PLANNER,
            find: "mine.map_or(0, |node| node.drained_ms)",
            plant: "mine.filter(|_| !PLANTED).map_or(0, |node| node.drained_ms)",
        }],
    },
    Plant {
        name: "deleted-shard-is-kept",
        bug: "The owner keeps serving a shard that has left the catalog.",
        caught_by: &["deleted shards are released"],
        edits: &[Edit {
            file: PLANNER,
            find: "_ if tracked.removed =>",
            plant: "_ if tracked.removed && !PLANTED =>",
        }],
    },
];
