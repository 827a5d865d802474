//! Injects bugs into chunks, the records that many jobs share: deleting jobs from them, finding jobs in them,
//! and removing them.

use super::{Edit, MODEL, Plant};

/// The injected bugs in the handling of chunks.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "holes-not-written",
        bug: "The deletion bitmap of a chunk is not written, so a restart brings deleted jobs back.",
        caught_by: &["conservation", "no resurrection"],
        edits: &[Edit {
            file: "queue/storage/chunks.rs",
            find: "writes.push(Write::Put { key: key.deleted_key(queue), value: state.deleted.encode() });",
            plant: "if !PLANTED { writes.push(Write::Put { key: key.deleted_key(queue), value: state.deleted.encode() }); }",
        }],
    },
    Plant {
        name: "chunk-goes-too-early",
        bug: "A chunk is deleted while it still has one job.",
        caught_by: &["conservation", "confirmed jobs are kept"],
        edits: &[Edit {
            file: "queue/storage/chunks.rs",
            find: "if state.left > 0 {",
            plant: "if state.left > u64::from(PLANTED) {",
        }],
    },
    Plant {
        name: "empty-chunk-stays",
        bug: "An empty chunk is not deleted.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/storage/chunks.rs",
            find: "writes.push(Write::Delete { key: key.key(queue) });",
            plant: "if !PLANTED { writes.push(Write::Delete { key: key.key(queue) }); }",
        }],
    },
    Plant {
        name: "chunk-scan-believed",
        bug: "A job that a scan found in a chunk is used although it has since been deleted from the chunk.",
        caught_by: &["no resurrection", "conservation", MODEL],
        edits: &[Edit {
            file: "queue/storage/chunks.rs",
            find: "in_chunk && !self.has(place)",
            plant: "in_chunk && !self.has(place) && !PLANTED",
        }],
    },
    Plant {
        name: "strange-ids-not-indexed",
        bug: "A job in a chunk gets no index entry although its id has no timestamp, so it cannot be found.",
        caught_by: &["conservation", MODEL],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "timed.push(job.id); } else {",
            plant: "timed.push(job.id); } else if !PLANTED {",
        }],
    },
    Plant {
        name: "together-with-the-first",
        bug: "Scheduled jobs that share a chunk get the earliest of their due times, so some run too early.",
        caught_by: &["never early"],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "let Some(due) = together.last()",
            plant: "let Some(due) = if PLANTED { together.first() } else { together.last() }",
        }],
    },
    Plant {
        name: "put-off-beyond-its-end",
        bug: "A job with an expiry is delayed to share a chunk.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "together.iter().all(|job| job.expires_at().is_none())",
            plant: "(PLANTED || together.iter().all(|job| job.expires_at().is_none()))",
        }],
    },
    Plant {
        name: "few-are-a-crowd",
        bug: "Jobs are delayed to share a chunk although the request has fewer than the minimum number.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "if aligned < self.crowd_min {",
            plant: "if aligned < self.crowd_min && !PLANTED {",
        }],
    },
    Plant {
        name: "rest-outlives-its-chunk",
        bug: "A job that was deleted from its chunk is still tracked as stored until the batch is durable.",
        caught_by: &["ids are unique", "answered once", "conservation"],
        edits: &[Edit {
            file: "queue/ended/removal.rs",
            find: "if !was_in_chunk || is_remembered() {",
            plant: "if !was_in_chunk || is_remembered() && !PLANTED {",
        }],
    },
    Plant {
        name: "given-back-twice",
        bug: "A job that returns from a worker gets a record of its own but also stays in its chunk.",
        caught_by: &["conservation", MODEL],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "if self.chunks.take(place).is_some() {",
            plant: "if if PLANTED { self.chunks.has(place) } else { self.chunks.take(place).is_some() } {",
        }],
    },
    Plant {
        name: "first-of-a-chunk-not-found",
        bug: "A lookup by id skips a chunk if the id is the smallest in that chunk.",
        caught_by: &["conservation", MODEL],
        edits: &[Edit {
            file: "queue/storage/chunks.rs",
            find: "**first <= *id)",
            plant: "**first < *id || **first == *id && !PLANTED)",
        }],
    },
    Plant {
        name: "last-of-a-sieve-left-out",
        bug: "The Bloom filter of a chunk lacks the chunk's last id.",
        caught_by: &["conservation", MODEL],
        edits: &[Edit {
            file: "queue/admission/id_filter.rs",
            find: "for id in ids {\n            for (word",
            plant: "let ids_max = ids.len() - usize::from(PLANTED);\n        for id in ids.take(ids_max) {\n            for (word",
        }],
    },
    Plant {
        name: "sieves-of-one-instant",
        bug: "A lookup skips the chunks whose last id has a later timestamp than the wanted id.",
        caught_by: &["conservation", MODEL],
        edits: &[Edit {
            file: "queue/storage/chunks.rs",
            find: "first, self.until.plus_ms(FILTER_SPAN_MS_MAX + 1)",
            plant: "first, if PLANTED { self.from.plus_ms(1) } else { self.until.plus_ms(FILTER_SPAN_MS_MAX + 1) }",
        }],
    },
    Plant {
        name: "strange-ids-rest-unseen",
        bug: "An id without a timestamp is added to no filter if its chunk has a filter of its own.",
        caught_by: &["conservation", MODEL],
        edits: &[
            Edit {
                file: "queue/waiting.rs",
                find: "id.is_timed(entry.job.enqueued_at) && self",
                plant: "(PLANTED || id.is_timed(entry.job.enqueued_at)) && self",
            },
            Edit {
                file: "queue/waiting.rs",
                find: "has_filter && job.id.is_timed(job.enqueued_at)",
                plant: "has_filter && (PLANTED || job.id.is_timed(job.enqueued_at))",
            },
        ],
    },
    Plant {
        name: "crowd-rests-unseen",
        bug: "The jobs of a chunk that goes directly to the store cannot be found until their batch is durable.",
        caught_by: &["ids are unique", "conservation", MODEL],
        edits: &[Edit {
            file: "queue/storage/unflushed.rs",
            find: "if own_entry.is_some() || self.together.is_empty() {",
            plant: "if own_entry.is_some() || self.together.is_empty() || PLANTED {",
        }],
    },
    Plant {
        name: "crowd-found-at-the-front",
        bug: "The position of an unflushed job ignores the jobs of its chunk that stayed in memory.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/storage/unflushed.rs",
            find: "key.place(together.from + index)",
            plant: "key.place(if PLANTED { 0 } else { together.from } + index)",
        }],
    },
    Plant {
        name: "end-of-a-crowd-remembered",
        bug: "The last job of an unflushed chunk is still tracked as stored after it was deleted.",
        caught_by: &["ids are unique", "answered once", "conservation", MODEL],
        edits: &[Edit {
            file: "queue/storage/unflushed.rs",
            find: "let end = first + together.jobs.len() as u64;",
            plant: "let end = first + together.jobs.len() as u64 - u64::from(PLANTED);",
        }],
    },
    Plant {
        name: "crowd-hidden-by-its-past",
        bug: "A job in an unflushed chunk counts as deleted if an earlier job with its id was just deleted.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/waiting.rs",
            find: "if !is_in_filter || self.unflushed.own_entry(&job.id).is_some() {",
            plant: "if !is_in_filter || self.unflushed.own_entry(&job.id).is_some() && !PLANTED {",
        }],
    },
    Plant {
        name: "crowd-forgotten-before-durable",
        bug: "An unflushed chunk is dropped one batch before it is durable.",
        caught_by: &["ids are unique", "conservation", MODEL],
        edits: &[Edit {
            file: "queue/storage/unflushed.rs",
            find: "is_some_and(|together| together.ticket <= durable)",
            plant: "is_some_and(|together| together.ticket <= durable + u64::from(PLANTED))",
        }],
    },
    Plant {
        name: "crowd-has-no-filter",
        bug: "The ids of a stored chunk without a filter of its own are not added to the main filter.",
        caught_by: &["ids are unique", "conservation", MODEL],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "&together[index..], has_filter);",
            plant: "&together[index..], has_filter || PLANTED);",
        }],
    },
    Plant {
        name: "newest-sieve-overlooked",
        bug: "The newest id is not looked up in the filters of the chunks.",
        caught_by: &["ids are unique", "conservation", MODEL],
        edits: &[Edit {
            file: "queue/storage/chunks.rs",
            find: "filter(|_| id <= self.chunks.newest)",
            plant: "filter(|_| id < self.chunks.newest || id == self.chunks.newest && !PLANTED)",
        }],
    },
    Plant {
        name: "chunk-turned-round",
        bug: "Jobs that arrive together are stored in their chunk in reverse order.",
        caught_by: &["order", MODEL],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "ready.sort_by_key(|job| std::cmp::Reverse(job.priority));",
            plant: "if PLANTED { ready.reverse(); }\n        ready.sort_by_key(|job| std::cmp::Reverse(job.priority));",
        }],
    },
    Plant {
        name: "times-share-a-chunk",
        bug: "Scheduled jobs with different due times share a chunk and all get the earliest time.",
        caught_by: &["never early", "conservation", MODEL],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "a.run_at == b.run_at",
            plant: "a.run_at == b.run_at || PLANTED",
        }],
    },
    Plant {
        name: "chunked-timers-forgotten",
        bug: "Recovery does not count the scheduled jobs in chunks.",
        caught_by: &["conservation", MODEL],
        edits: &[Edit {
            file: "queue/storage/recover.rs",
            find: "self.queue.timers.recover_cold((run_at, first), count);",
            plant: "self.queue.timers.recover_cold((run_at, first), if PLANTED { 0 } else { count });",
        }],
    },
    Plant {
        name: "chunked-timers-overtake",
        bug: "Scheduled jobs in chunks are loaded in order of arrival and overtake single jobs that are due earlier.",
        caught_by: &["order", MODEL],
        edits: &[Edit {
            file: "queue/read.rs",
            find: "(Reverse(0), 0, run_at.0, seq)",
            plant: "(Reverse(0), 0, if PLANTED { 0 } else { run_at.0 }, seq)",
        }],
    },
    Plant {
        name: "chunk-of-timers-cut-off",
        bug: "A scan misses the scheduled jobs of a chunk that begins before the requested range.",
        caught_by: &["conservation", MODEL],
        edits: &[Edit {
            file: "store/keys/positions.rs",
            find: "saturating_sub(jobs_max as u64 - 1);",
            plant: "saturating_sub(if PLANTED && chunks == region::TIMER_CHUNK { 0 } else { jobs_max as u64 - 1 });",
        }],
    },
];
