//! Injects bugs into duplicate detection for the ids of ended jobs.

use super::{Edit, MODEL, Plant};

/// The injected bugs in the detection of duplicate job ids.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "ids-go-with-their-chunk",
        bug: "The ids of a chunk are dropped with its last job.",
        caught_by: &["ids are unique", MODEL],
        edits: &[Edit {
            file: "queue/storage/chunks.rs",
            find: "if state.has_ids {",
            plant: "if state.has_ids && !PLANTED {",
        }],
    },
    Plant {
        name: "end-taken-for-a-move",
        bug: "The index entry of an ended job is ignored, as if the job were being moved.",
        caught_by: &["ids are unique", MODEL],
        edits: &[Edit {
            file: "queue/read.rs",
            find: "ended.filter(|ended| !lookup.horizon.is_past(ended))",
            plant: "ended.filter(|ended| !lookup.horizon.is_past(ended) && !PLANTED)",
        }],
    },
    Plant {
        name: "restart-forgets-the-ids",
        bug: "After a restart, the ids of jobs that ended earlier are not looked up.",
        caught_by: &["ids are unique", MODEL],
        edits: &[Edit {
            file: "queue/storage/recover.rs",
            find: "queue.ids.recovered();",
            plant: "if !PLANTED { queue.ids.recovered(); }",
        }],
    },
    Plant {
        name: "newest-ids-forgotten",
        bug: "When there are too many remembered ids, the newest are dropped too.",
        caught_by: &["ids are unique"],
        edits: &[Edit {
            file: "queue/admission/ids/ended.rs",
            find: "self.dropped_before = end;",
            plant: "self.dropped_before = if PLANTED { now.plus_ms(BUCKETS as u64 * self.bucket_ms) } else { end };",
        }],
    },
    Plant {
        name: "deleted-id-is-free",
        bug: "The id of a deleted job is free until the deletion is durable.",
        caught_by: &["ids are unique", MODEL],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "Some(UnflushedState::At(..) | UnflushedState::Deleted)",
            plant: "Some(UnflushedState::At(..) | UnflushedState::Deleted) if !PLANTED || matches!(self.unflushed.get(id, near), Some(UnflushedState::At(..)))",
        }],
    },
    Plant {
        name: "ids-of-large-crowds-unseen",
        bug: "The ids of a chunk without its own filter are in no filter, so a repeated request creates a second job.",
        caught_by: &["ids are unique", MODEL],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "            if !has_filter {\n                self.ids.add_all_stored(&timed);",
            plant: "            if !has_filter && !PLANTED {\n                self.ids.add_all_stored(&timed);",
        }],
    },
    Plant {
        name: "entry-of-a-newcomer-removed",
        bug: "The id scan deletes an expired index entry although a new job has reused the id.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/ended/removal.rs",
            find: "horizon.is_past(&ended) && !self.holds(&id)",
            plant: "horizon.is_past(&ended) && (PLANTED || !self.holds(&id))",
        }],
    },
    Plant {
        name: "renewed-filter-lacks-the-latest",
        bug: "The id scan starts before the latest ids are durable, so the new filter lacks them.",
        caught_by: &["ids are unique", "conservation"],
        edits: &[Edit {
            file: "queue/admission/ids/stored.rs",
            find: "if scan.is_reading || durable < scan.starts_after {",
            plant: "if scan.is_reading || durable < scan.starts_after && !PLANTED {",
        }],
    },
    Plant {
        name: "renewed-filter-lacks-newcomers",
        bug: "Ids that arrive during the id scan are missing from the new filter.",
        caught_by: &["ids are unique", "conservation"],
        edits: &[Edit {
            file: "queue/admission/ids/stored.rs",
            find: "        if let Some(scan) = &mut self.scan {\n            scan.ids += 1;",
            plant: "        if let Some(scan) = self.scan.as_mut().filter(|_| !PLANTED) {\n            scan.ids += 1;",
        }],
    },
];
