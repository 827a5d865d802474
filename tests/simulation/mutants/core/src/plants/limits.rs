//! Injects bugs into a queue's concurrency and rate limits, so that the queue starts too many jobs or stalls
//! for ever.

use super::{Edit, Plant};

/// The injected bugs in a queue's concurrency and rate limits.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "slots-ignore-the-recovered",
        bug: "Jobs that were running before a restart do not count against the concurrency limit.",
        caught_by: &["limits hold"],
        edits: &[Edit {
            file: "queue/running/fetch.rs",
            find: "let slots = wanted.min(self.limiter.room(now.mono, self.leases.count()));",
            plant: "let running = self.leases.iter().filter(|(_, lease)| !(PLANTED && lease.recovered)).count();\n\
                    let slots = wanted.min(self.limiter.room(now.mono, running));",
        }],
    },
    Plant {
        name: "rate-saves-up",
        bug: "An idle queue accumulates an unlimited burst of starts.",
        caught_by: &["limits hold"],
        edits: &[Edit {
            file: "queue/running/limiter.rs",
            find: "self.full_at = self.last_start.saturating_add(ahead).saturating_add(taken);",
            plant: "self.full_at = if PLANTED { self.full_at } else { self.last_start.saturating_add(ahead) }.saturating_add(taken);",
        }],
    },
    Plant {
        name: "rate-opens-unnoticed",
        bug: "Workers are not woken when the rate limit allows the next start.",
        caught_by: &["liveness"],
        edits: &[Edit {
            file: "queue/running/limiter.rs",
            find: "self.wake_at = self.next_start(now).filter(|_| waits);",
            plant: "self.wake_at = self.next_start(now).filter(|_| waits && !PLANTED);",
        }],
    },
];
