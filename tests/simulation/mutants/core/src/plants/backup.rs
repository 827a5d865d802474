//! Injects bugs into the continuous backup. Its simulation must catch them.

use super::{Edit, Plant};

/// The injected bugs in the continuous backup.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "backup-rebuilds-a-failed-object",
        bug: "After an error, a log object is sent again with newer changes.",
        caught_by: &["one content per name"],
        edits: &[Edit {
            file: "backup/uploader/log.rs",
            find: "in_flight.or_else(",
            plant: "in_flight.filter(|_| !PLANTED).or_else(",
        }],
    },
    Plant {
        name: "backup-releases-unsent-records",
        bug: "A store may drop records that were noted but not sent.",
        caught_by: &["no needless gap"],
        edits: &[Edit {
            file: "backup/uploader/log.rs",
            find: "source.release(track.mark)",
            plant: "source.release(if PLANTED { followed.seen.1 } else { track.mark })",
        }],
    },
    Plant {
        name: "backup-replays-across-a-gap",
        bug: "A restore applies the changes after dropped records.",
        caught_by: &["restored states are real"],
        edits: &[Edit {
            file: "backup/contents.rs",
            find: "track.generation == self.base.generation",
            plant: "PLANTED || track.generation == self.base.generation",
        }],
    },
    Plant {
        name: "backup-delays-a-missing-base",
        bug: "The base after a gap waits for a day.",
        caught_by: &["backup catches up"],
        edits: &[Edit {
            file: "backup/uploader/bases.rs",
            find: "LastBase::MissingSince(_) => true,",
            plant: "LastBase::MissingSince(at) => !PLANTED || now.since_ms(at) >= AGE_MS_MAX,",
        }],
    },
    Plant {
        name: "backup-ignores-a-rollback",
        bug: "A snapshot continues a target that has later changes.",
        caught_by: &["only the heir writes"],
        edits: &[Edit {
            file: "backup/uploader/succession.rs",
            find: ".or(newer)",
            plant: ".or(newer.filter(|_| !PLANTED))",
        }],
    },
    Plant {
        name: "backup-ignores-a-newer-run",
        bug: "A superseded server goes on uploading.",
        caught_by: &["only the heir writes"],
        edits: &[Edit {
            file: "backup/uploader/succession.rs",
            find: "position.run != contents.newest_run()",
            plant: "!PLANTED && position.run != contents.newest_run()",
        }],
    },
    Plant {
        name: "backup-prunes-for-its-heir",
        bug: "A superseded server deletes the parts that its heir is uploading.",
        caught_by: &["kept period is restorable"],
        edits: &[Edit {
            file: "backup/uploader/prune.rs",
            find: "contents.newest_run() != position.run",
            plant: "!PLANTED && contents.newest_run() != position.run",
        }],
    },
    Plant {
        name: "backup-deletes-a-needed-base",
        bug: "The last base before the kept period is deleted.",
        caught_by: &["kept period is restorable"],
        edits: &[Edit {
            file: "backup/uploader/prune.rs",
            find: "at.max(successor_at)",
            plant: "if PLANTED { at } else { at.max(successor_at) }",
        }],
    },
    Plant {
        name: "backup-keeps-deleted-namespaces",
        bug: "The bases of a deleted namespace stay, and so does the log after them.",
        caught_by: &["target stops growing"],
        edits: &[Edit {
            file: "backup/uploader/prune.rs",
            find: "exists && kept < KEPT_MIN",
            plant: "(PLANTED || exists) && kept < KEPT_MIN",
        }],
    },
    Plant {
        name: "backup-prefers-a-misdated-base",
        bug: "A base from a clock that was ahead hides the changes after the correction.",
        caught_by: &["kept period is restorable"],
        edits: &[Edit {
            file: "backup/contents.rs",
            find: ".max(RECENT_MS)",
            plant: ".max(if PLANTED { 0 } else { RECENT_MS })",
        }],
    },
    Plant {
        name: "backup-hides-a-second-writer",
        bug: "A restore does not report the changes of a superseded run.",
        caught_by: &["silent restores are complete"],
        edits: &[Edit {
            file: "backup/restorable.rs",
            find: "if !self.repeats(",
            plant: "if !PLANTED && !self.repeats(",
        }],
    },
    Plant {
        name: "backup-hides-untimed-changes",
        bug: "Changes from before a restart count as made at the start.",
        caught_by: &["silent restores are complete"],
        edits: &[Edit {
            file: "backup/uploader.rs",
            find: "since: Timestamp(0), at: now",
            plant: "since: if PLANTED { now } else { Timestamp(0) }, at: now",
        }],
    },
    Plant {
        name: "backup-hides-damage",
        bug: "A replay ends at a damaged object without a problem.",
        caught_by: &["silent restores are complete"],
        edits: &[Edit {
            file: "backup/contents.rs",
            find: "self.fail(error.to_string())",
            plant: "if PLANTED { self.is_done = true } else { self.fail(error.to_string()) }",
        }],
    },
    Plant {
        name: "backup-needs-its-runs",
        bug: "A backup is invisible without the objects of its runs.",
        caught_by: &["silent restores are complete"],
        edits: &[Edit {
            file: "backup/contents.rs",
            find: "if !contents.find_end(target, &bases)? {",
            plant: "if !contents.find_end(target, &bases)? && !PLANTED {",
        }],
    },
    Plant {
        name: "backup-forgets-its-lag",
        bug: "The lag begins again at each start.",
        caught_by: &["lag is not too low"],
        edits: &[Edit {
            file: "backup/uploader.rs",
            find: "saved.get(&store).copied()",
            plant: "saved.get(&store).copied().filter(|_| !PLANTED)",
        }],
    },
    Plant {
        name: "backup-copy-does-not-ask",
        bug: "A restored copy takes the target from an idle original.",
        caught_by: &["only the heir writes"],
        edits: &[Edit {
            file: "backup/uploader/succession.rs",
            find: "claim.is_copy_of(newest)",
            plant: "!PLANTED && claim.is_copy_of(newest)",
        }],
    },
];
