//! Injects bugs into budgets: forgotten draws, double refunds, and waiters that are passed or lost.

use super::{Edit, Plant};

/// The injected bugs in budgets.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "budget-replies-before-the-commit",
        bug: "A draw is answered before it is durable, so a crash forgets it.",
        caught_by: &["rates hold"],
        edits: &[Edit {
            file: "budget.rs",
            find: "batch: self.batches + 1",
            plant: "batch: if PLANTED { 0 } else { self.batches + 1 }",
        }],
    },
    Plant {
        name: "budget-refunds-twice",
        bug: "A repeated correction refunds the difference to the estimate again.",
        caught_by: &["rates hold"],
        edits: &[Edit {
            file: "budget/draws.rs",
            find: "let before = draw.counted();",
            plant: "let before = if PLANTED { draw.amounts.to_map() } else { draw.counted() };",
        }],
    },
    Plant {
        name: "budget-lets-new-draws-pass",
        bug: "A draw that fits ignores the line.",
        caught_by: &["nobody passes a waiter"],
        edits: &[Edit {
            file: "budget/ledger.rs",
            find: "= (was_drawn, None);",
            plant: "= (was_drawn || PLANTED, None);",
        }],
    },
    Plant {
        name: "budget-drops-failed-calls",
        bug: "A signal that has not reached its queue is not sent again.",
        caught_by: &["every waiter runs"],
        edits: &[Edit {
            file: "budget/line.rs",
            find: "(None, _) => self.calls.push_back((id, call.version)),",
            plant: "(None, _) if PLANTED => {}
            (None, _) => self.calls.push_back((id, call.version)),",
        }],
    },
    Plant {
        name: "budget-keeps-records-of-groups",
        bug: "The record of an idle group is never deleted.",
        caught_by: &["budgets leave nothing"],
        edits: &[Edit {
            file: "budget/line.rs",
            find: "self.groups.remove(name);",
            plant: "self.groups.remove(name);
            if PLANTED {
                return;
            }",
        }],
    },
];
