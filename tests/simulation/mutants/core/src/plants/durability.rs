//! Injects bugs into durability: replies and deliveries that do not wait for the disk, and missing writes.

use super::{Edit, Plant};

/// The injected bugs that break durability.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "ack-before-sync",
        bug: "Replies are sent immediately instead of after their commit.",
        caught_by: &["confirmed jobs are kept"],
        edits: &[Edit {
            file: "queue/machine.rs",
            find: "*release = commit;",
            plant: "*release = if PLANTED { Release::Now } else { commit };",
        }],
    },
    Plant {
        name: "ack-after-the-batch-before",
        bug: "A reply waits for the previous batch instead of its own.",
        caught_by: &["confirmed jobs are kept"],
        edits: &[Edit {
            file: "queue/storage/commits.rs",
            find: "Release::Durable(self.last) } else",
            plant: "Release::Durable(self.last - u64::from(PLANTED)) } else",
        }],
    },
    Plant {
        name: "sync-covers-later-writes",
        bug: "Batches that were written during a flush are wrongly treated as durable.",
        caught_by: &["confirmed jobs are kept", "answered once"],
        edits: &[Edit {
            file: "queue/storage/commits.rs",
            find: "self.durable = self.durable.max(ticket);",
            plant: "self.durable = if PLANTED { self.last } else { self.durable.max(ticket) };",
        }],
    },
    Plant {
        name: "end-before-sync-not-written",
        bug: "The record of a job is not deleted if the job ends before its enqueue is durable.",
        caught_by: &["conservation", "no resurrection"],
        edits: &[Edit {
            file: "queue/machine.rs",
            find: "if left.is_none() {",
            plant: "if left.is_none() && !(PLANTED && self.commits.last() > self.commits.durable()) {",
        }],
    },
    Plant {
        name: "handed-out-before-lease-is-durable",
        bug: "With a shared store, a job is delivered before its lease is durable.",
        caught_by: &["one live lease"],
        edits: &[Edit {
            file: "queue/machine.rs",
            find: "let safe = self.config.dispatch == DispatchMode::Safe ||",
            plant: "let safe = self.config.dispatch == DispatchMode::Safe && !PLANTED ||",
        }],
    },
    Plant {
        name: "cancel-in-memory-only",
        bug: "Cancelling a waiting job writes nothing, so a restart brings the job back.",
        caught_by: &["conservation", "no resurrection"],
        edits: &[Edit {
            file: "queue/running/cancel.rs",
            find: "(self.finish(now, place, job, JobState::Cancelled, reason, fx), JobState::Cancelled)",
            plant: "let written = fx.writes.len();\n\
                    let job = self.finish(now, place, job, JobState::Cancelled, reason, fx);\n\
                    if PLANTED { fx.writes.truncate(written); }\n\
                    (job, JobState::Cancelled)",
        }],
    },
    Plant {
        name: "cancel-flag-not-written",
        bug: "The cancellation of a running job is not stored, so a restart loses it.",
        caught_by: &["conservation", "no resurrection"],
        edits: &[Edit {
            file: "queue/running/leases.rs",
            find: "cancel: self.cancel }",
            plant: "cancel: self.cancel && !PLANTED }",
        }],
    },
    Plant {
        name: "pause-not-written",
        bug: "A pause is kept in memory only.",
        caught_by: &["paused queues deliver nothing"],
        edits: &[Edit {
            file: "queue/settings.rs",
            find: "self.record.paused_at = paused.then_some(now.wall);\n            self.save_record(fx);",
            plant: "self.record.paused_at = paused.then_some(now.wall);\n\
                    if !PLANTED { self.save_record(fx); }",
        }],
    },
    Plant {
        name: "end-of-lease-not-noted",
        bug: "The bitmap of ended leases in a lease batch is not written.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/running/lease_batches.rs",
            find: "writes.push(Write::Put { key: keys::ended_key(queue, first), value: state.ended.encode() });",
            plant: "if !PLANTED { writes.push(Write::Put { key: keys::ended_key(queue, first), value: state.ended.encode() }); }",
        }],
    },
    Plant {
        name: "hand-out-forgotten-too-early",
        bug: "The record of a lease batch is deleted while one of its leases is still active.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/running/lease_batches.rs",
            find: "if state.left > 0 {",
            plant: "if state.left > usize::from(PLANTED) {",
        }],
    },
    Plant {
        name: "end-noted-for-the-neighbour",
        bug: "When a lease ends, the next lease of its batch is marked as ended instead.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/running/lease_batches.rs",
            find: "state.left -= usize::from(state.ended.add(index));\n        if !std",
            plant: "let index = if PLANTED && state.left > 1 { (index + 1) % state.jobs } else { index };\n\
                    state.left -= usize::from(state.ended.add(index));\n        if !std",
        }],
    },
    Plant {
        name: "lease-mark-stays",
        bug: "The record of a lease stays in the store after the lease has ended.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "fx.delete(keys::lease_key(self.record.no, id));",
            plant: "let stays = PLANTED;\nif !stays { fx.delete(keys::lease_key(self.record.no, id)); }",
        }],
    },
    Plant {
        name: "index-entry-stays",
        bug: "The index entry of a job is not deleted with the job.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/ended/removal.rs",
            find: "fx.delete(keys::index_key(self.record.no, &job.id));",
            plant: "let stays = PLANTED;\nif !stays { fx.delete(keys::index_key(self.record.no, &job.id)); }",
        }],
    },
    Plant {
        name: "seq-reused-after-restart",
        bug: "Sequence numbers start again from 1 after a restart and overwrite records.",
        caught_by: &["conservation", "confirmed jobs are kept"],
        edits: &[Edit {
            file: "queue/storage/recover.rs",
            find: "let next_seq = record.seq_reserved;",
            plant: "let next_seq = if PLANTED { 1 } else { record.seq_reserved };",
        }],
    },
];
