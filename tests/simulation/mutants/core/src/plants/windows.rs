//! Injects bugs into the loading and eviction of jobs, so that jobs are delivered twice or never loaded from
//! the store.

use super::{Edit, MODEL, Plant};

/// The injected bugs in the loading and eviction of jobs.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "load-ignores-memory",
        bug: "A loaded job is inserted although it is already in memory.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/waiting/load.rs",
            find: "moved || self.slots.contains_key(id)",
            plant: "moved || self.slots.contains_key(id) && !PLANTED",
        }],
    },
    Plant {
        name: "load-believes-old-news",
        bug: "A stale record from a load is accepted, so an ended job comes back.",
        caught_by: &["no resurrection", "conservation", MODEL],
        edits: &[Edit {
            file: "queue/waiting/load.rs",
            find: "Some(UnflushedState::Gone | UnflushedState::Deleted) => true,\n            Some(UnflushedState::At(newer, _)) => newer != place,",
            plant: "_ if PLANTED => false,\n            \
                    Some(UnflushedState::Gone | UnflushedState::Deleted) => true,\n            Some(UnflushedState::At(newer, _)) => newer != place,",
        }],
    },
    Plant {
        name: "ends-forgotten-under-a-scan",
        bug: "Unflushed deletions are dropped while a load that may still return those jobs is in flight.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/waiting.rs",
            find: "if !self.loads.any_in_flight() {",
            plant: "if !self.loads.any_in_flight() || PLANTED {",
        }],
    },
    Plant {
        name: "ends-forgotten-before-durable",
        bug: "Unflushed deletions are dropped before they are durable.",
        caught_by: &["ids are unique", "no resurrection", MODEL],
        edits: &[Edit {
            file: "queue/waiting.rs",
            find: "self.unflushed.drop_durable(self.commits.durable());",
            plant: "self.unflushed.drop_durable(if PLANTED { self.commits.last() } else { self.commits.durable() });",
        }],
    },
    Plant {
        name: "load-takes-all",
        bug: "A load skips past jobs that were not durable yet when it read the store.",
        caught_by: &["answered once"],
        edits: &[
            Edit {
                file: "queue/waiting/load.rs",
                find: "if bound.is_some_and(|bound| key >= Some(bound)) {",
                plant: "if bound.is_some_and(|bound| key >= Some(bound)) && !PLANTED {",
            },
            Edit {
                file: "queue/waiting/window.rs",
                find: "load.bound.map_or(next, |bound| bound.min(next))",
                plant: "load.bound.filter(|_| !PLANTED).map_or(next, |bound| bound.min(next))",
            },
        ],
    },
    Plant {
        name: "arrival-overtakes-the-backlog",
        bug: "A new job enters memory and overtakes earlier jobs that are only in the store.",
        caught_by: &["order"],
        edits: &[
            Edit {
                file: "queue/waiting/ready.rs",
                find: "full || self.is_behind_cold(priority, seq)",
                plant: "full || self.is_behind_cold(priority, seq) && !PLANTED",
            },
            // Disable the queue's own invariant check, which would fail before the order checker runs.
            Edit {
                file: "queue/waiting/window.rs",
                find: "last.is_none_or(|last| !self.is_before(*last))",
                plant: "PLANTED || last.is_none_or(|last| !self.is_before(*last))",
            },
        ],
    },
    Plant {
        name: "far-timer-forgotten",
        bug: "Timers that are only in the store are never loaded.",
        caught_by: &["idle workers get jobs", "liveness"],
        edits: &[Edit {
            file: "queue/waiting/timers.rs",
            find: "let held = self.hot.len() + due;",
            plant: "let held = if PLANTED { usize::MAX / 2 } else { self.hot.len() + due };",
        }],
    },
    Plant {
        name: "waiting-worker-not-told",
        bug: "A waiting worker is not woken when jobs become ready.",
        caught_by: &["idle workers get jobs"],
        edits: &[Edit {
            file: "queue/running/wake_ups.rs",
            find: "let for_all = waits && self.ready.startable() > 0 && self.ready.can_pull();",
            plant: "let for_all = waits && !PLANTED && self.ready.startable() > 0 && self.ready.can_pull();",
        }],
    },
];
