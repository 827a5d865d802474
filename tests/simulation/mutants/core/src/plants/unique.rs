//! Injects bugs into the handling of unique keys, so that a key is held by two jobs, or is released too early
//! or too late.

use super::{Edit, Plant};

/// The injected bugs in the handling of unique keys.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "key-is-free-at-the-start",
        bug: "A running job does not hold its unique key, although it should until it ends.",
        caught_by: &["keys are unique"],
        edits: &[Edit {
            file: "../protocol/src/job/unique.rs",
            find: "JobState::Running | JobState::Retrying => self.until != UniqueUntil::Start,",
            plant: "JobState::Running | JobState::Retrying => self.until != UniqueUntil::Start && !PLANTED,",
        }],
    },
    Plant {
        name: "key-stays-with-the-running",
        bug: "A job that should replace a running job is deduplicated, so its payload is lost.",
        caught_by: &["keys are unique"],
        edits: &[Edit {
            file: "queue/admission/unique.rs",
            find: "&& !(how.changes_holder() && job.state == JobState::Running);",
            plant: "&& (PLANTED || !(how.changes_holder() && job.state == JobState::Running));",
        }],
    },
    Plant {
        name: "rerun-does-not-wait",
        bug: "A job with `rerun` is delivered while another job with its key is running.",
        caught_by: &["keys are unique"],
        edits: &[Edit {
            file: "queue/running/fetch.rs",
            find: "self.reruns.key_in_use(&entry.job) {",
            plant: "self.reruns.key_in_use(&entry.job).filter(|_| !PLANTED) {",
        }],
    },
    Plant {
        name: "key-outlives-its-job",
        bug: "The record of a unique key is not deleted with its job.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/admission/unique.rs",
            find: "if let Some(key) = job.unique_key() {",
            plant: "if let Some(key) = job.unique_key().filter(|_| !PLANTED) {",
        }],
    },
    Plant {
        name: "key-twice-in-a-batch",
        bug: "Two jobs of one request can take the same unique key.",
        caught_by: &["keys are unique"],
        edits: &[Edit {
            file: "queue/admission/unique.rs",
            find: "if let Some(&earlier) = changes.takes.get(&key) {",
            plant: "if let Some(&earlier) = changes.takes.get(&key).filter(|_| !PLANTED) {",
        }],
    },
    Plant {
        name: "key-forgotten-before-durable",
        bug: "The holder of a unique key is dropped from memory before its record is durable.",
        caught_by: &["keys are unique"],
        edits: &[
            Edit {
                file: "queue/admission/unique.rs",
                find: "&& ticket <= durable",
                plant: "&& (PLANTED || ticket <= durable)",
            },
            Edit {
                file: "queue/admission/unique.rs",
                find: "|(latest, _)| *latest <= durable",
                plant: "|(latest, _)| PLANTED || *latest <= durable",
            },
        ],
    },
    Plant {
        name: "key-stolen-by-a-retry",
        bug: "A retried dead job takes its unique key although another job holds it.",
        caught_by: &["keys are unique", "dead jobs stay"],
        edits: &[Edit {
            file: "queue/admission/unique.rs",
            find: "Some(holder) if holder != *id => Err(Refusal::NotUnique(holder)),",
            plant: "Some(holder) if holder != *id && !PLANTED => Err(Refusal::NotUnique(holder)),",
        }],
    },
];
