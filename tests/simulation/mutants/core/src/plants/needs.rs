//! Injects bugs into labels and kinds: jobs that reach the wrong worker, and kinds that exceed their limits
//! or stall.

use super::{Edit, Plant};

/// The injected bugs in the handling of labels and job kinds.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "labels-are-ignored",
        bug: "A worker gets jobs whose labels it does not have.",
        caught_by: &["needs are met"],
        edits: &[Edit {
            file: "queue/running/abilities.rs",
            find: "self.labels.contains(label)",
            plant: "PLANTED || self.labels.contains(label)",
        }],
    },
    Plant {
        name: "kinds-are-ignored",
        bug: "A worker gets jobs for which it has no handler.",
        caught_by: &["needs are met"],
        edits: &[Edit {
            file: "queue/waiting/set_aside.rs",
            find: "worker.kinds.has(&job.kind)",
            plant: "(PLANTED || worker.kinds.has(&job.kind))",
        }],
    },
    Plant {
        name: "label-is-never-awaited-again",
        bug: "A worker that waits is not woken for a job with its label.",
        caught_by: &["liveness", "idle workers get jobs"],
        edits: &[Edit {
            file: "queue/groups/classes.rs",
            find: "self.awaited.insert(no);",
            plant: "self.awaited.extend((!PLANTED).then_some(no));",
        }],
    },
    Plant {
        name: "kind-slot-leaks",
        bug: "The slot of a job that has ended stays taken for its kind.",
        caught_by: &["liveness"],
        edits: &[Edit {
            file: "queue/groups.rs",
            find: "kind.running = kind.running.saturating_sub(1);",
            plant: "kind.running = kind.running.saturating_sub(if PLANTED { 0 } else { 1 });",
        }],
    },
    Plant {
        name: "kind-counts-new-jobs-only",
        bug: "Jobs that are already running when their kind gets limits do not count against them.",
        caught_by: &["needs are met"],
        edits: &[Edit {
            file: "queue/settings.rs",
            find: "let running = self.leases.iter().filter(|(_, lease)| lease.job.kind == kind).count();",
            plant: "let running = self.leases.iter().filter(|(_, lease)| !PLANTED && lease.job.kind == kind).count();",
        }],
    },
    Plant {
        name: "kind-backlog-is-free",
        bug: "Jobs that were already waiting when their kind got limits ignore those limits.",
        caught_by: &["needs are met"],
        edits: &[Edit {
            file: "queue/groups/parts.rs",
            find: "self.classes.is_special(job) && !self.keeps_place(place, job)",
            plant: "!PLANTED && self.classes.is_special(job) && !self.keeps_place(place, job)",
        }],
    },
];
