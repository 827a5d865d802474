//! Injects bugs into groups: exceeded limits, wrong order, and groups that stall.

use super::{Edit, Plant};

/// The injected bugs in the handling of job groups.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "group-slot-leaks",
        bug: "The slot of a job that has ended stays taken in its group.",
        caught_by: &["conservation", "liveness"],
        edits: &[Edit {
            file: "queue/groups.rs",
            find: "part.running = part.running.saturating_sub(1);",
            plant: "part.running = part.running.saturating_sub(if PLANTED { 0 } else { 1 });",
        }],
    },
    Plant {
        name: "group-in-two-cohorts",
        bug: "A later job of a group is stored under a different cohort, where no load finds it.",
        caught_by: &["conservation", "order"],
        edits: &[Edit {
            file: "queue/groups.rs",
            find: "known.unwrap_or_else(|| keys::cohort(seq))",
            plant: "known.filter(|_| !PLANTED).unwrap_or_else(|| keys::cohort(seq))",
        }],
    },
    Plant {
        name: "group-opens-unnoticed",
        bug: "A group is not reviewed when its rate limit allows the next start.",
        caught_by: &["conservation", "liveness"],
        edits: &[Edit {
            file: "queue/groups.rs",
            find: "alarm.1.map(|at| self.alarms.insert((at, no)));",
            plant: "alarm.1.filter(|_| !PLANTED).map(|at| self.alarms.insert((at, no)));",
        }],
    },
    Plant {
        name: "group-forgets-the-recovered",
        bug: "Jobs that were running before a restart do not count against their group's limit.",
        caught_by: &["conservation", "groups keep their limits"],
        edits: &[Edit {
            file: "queue/groups.rs",
            find: "group.running += 1;",
            plant: "group.running += usize::from(!PLANTED);",
        }],
    },
    Plant {
        name: "group-retry-loses-its-place",
        bug: "A retrying job of an ordered group moves to the timers, so later jobs overtake it.",
        caught_by: &["groups keep their limits"],
        edits: &[Edit {
            file: "queue/groups.rs",
            find: "group.is_some_and(|group| self.rules.of(group).in_order)",
            plant: "!PLANTED && group.is_some_and(|group| self.rules.of(group).in_order)",
        }],
    },
    Plant {
        name: "group-load-passes-the-unseen",
        bug: "A load reads past jobs that are not durable yet, so those jobs are never loaded.",
        caught_by: &["liveness", "idle workers get jobs", "answered once"],
        edits: &[Edit {
            file: "queue/groups/loads.rs",
            find: "let until = self.unseen.front().map_or(next_seq, |(_, seq)| *seq);",
            plant: "let until = self.unseen.front().filter(|_| !PLANTED).map_or(next_seq, |(_, seq)| *seq);",
        }],
    },
    Plant {
        name: "throttle-is-forgotten",
        bug: "A group keeps starting jobs although a worker has throttled it.",
        caught_by: &["groups keep their limits"],
        edits: &[Edit {
            file: "queue/groups/rules.rs",
            find: "group.throttle = group.throttle.max(throttle);",
            plant: "group.throttle = if PLANTED { group.throttle } else { group.throttle.max(throttle) };",
        }],
    },
    Plant {
        name: "dead-job-holds-nobody",
        bug: "A dead job does not block its ordered group, although `dead_blocks` is set.",
        caught_by: &["groups keep their limits"],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "if !job.is_dead_lettered() {",
            plant: "if !PLANTED && !job.is_dead_lettered() {",
        }],
    },
    Plant {
        name: "retried-job-still-holds-others",
        bug: "An ordered group stays blocked after its dead job was retried or deleted.",
        caught_by: &["liveness"],
        edits: &[Edit {
            file: "queue/groups/rules.rs",
            find: "group.blocked_by = None;",
            plant: "group.blocked_by = group.blocked_by.filter(|_| PLANTED);",
        }],
    },
];
