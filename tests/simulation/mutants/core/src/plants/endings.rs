//! Injects bugs into failure hooks and the receipts of signals.

use super::{Edit, Plant};

/// Adds the delayed writes to the next enqueue.
const WRITE_LATER: Edit = Edit {
    file: "queue/machine.rs",
    find: "self.commits.begin_command();",
    plant: "self.commits.begin_command();
        if PLANTED && matches!(command, Command::Enqueue { .. }) {
            fx.writes.extend(crate::planted::DELAYED.take());
        }",
};
/// Loses the delayed writes in a crash.
const LOSE_IN_CRASH: Edit = Edit {
    file: "queue/machine.rs",
    find: "let seed = config.seed;",
    plant: "let seed = config.seed;
        if PLANTED {
            crate::planted::DELAYED.take();
        }",
};

/// The injected bugs in hooks and receipts.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "ending-writes-hook-later",
        bug: "A hook is written in a later commit than the end of its job.",
        caught_by: &["hooks equal ends", "hooks follow ends"],
        edits: &[
            Edit {
                file: "queue/ended/hooks.rs",
                find: "queue.write_at(place, &hook, fx);",
                plant: "queue.write_at(place, &hook, fx);
    if PLANTED {
        crate::planted::delay_last(&mut fx.writes);
    }",
            },
            WRITE_LATER,
            LOSE_IN_CRASH,
        ],
    },
    Plant {
        name: "ending-writes-receipt-later",
        bug: "A receipt is written in a later commit than its signal.",
        caught_by: &["signals are stored once"],
        edits: &[
            Edit {
                file: "queue/steps/signals.rs",
                find: "queue.remember_alias(now.wall, receipt.id, id, fx);",
                plant: "queue.remember_alias(now.wall, receipt.id, id, fx);
                if PLANTED {
                    crate::planted::delay_last(&mut fx.writes);
                }",
            },
            WRITE_LATER,
            LOSE_IN_CRASH,
        ],
    },
    Plant {
        name: "ending-delivers-hook-early",
        bug: "A hook can run before the end of its job is durable.",
        caught_by: &["hooks follow ends"],
        edits: &[Edit {
            file: "queue/ended/hooks.rs",
            find: "queue.commits.hold_deliveries();",
            plant: "if !PLANTED { queue.commits.hold_deliveries(); }",
        }],
    },
    Plant {
        name: "ending-hooks-a-termination",
        bug: "A job that was terminated while it ran gets a hook.",
        caught_by: &["hooks equal ends"],
        edits: &[Edit {
            file: "queue/running/cancel.rs",
            find: "job.meta_mut().run.skips_hook = true",
            plant: "job.meta_mut().run.skips_hook = !PLANTED",
        }],
    },
];
