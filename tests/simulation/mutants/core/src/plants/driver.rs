//! Injects bugs into the driver: outputs that are sent too early, twice, never or to the wrong session, and
//! batches that are resubmitted wrongly.

use super::{Edit, Plant};

/// The injected bugs in the queue's driver.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "driver-acks-before-sync",
        bug: "Replies are sent before their batch is durable.",
        caught_by: &["confirmed jobs are kept"],
        edits: &[Edit {
            file: "queue/driver.rs",
            find: "Release::Durable(ticket) if ticket > self.durable =>",
            plant: "Release::Durable(ticket) if ticket > self.durable && !PLANTED =>",
        }],
    },
    Plant {
        name: "driver-asks-no-store",
        bug: "Ids that are not in memory are never looked up in the store.",
        caught_by: &["ids are unique"],
        edits: &[Edit {
            file: "queue/driver.rs",
            find: "(!ids.is_empty() || !keys.is_empty()).then(",
            plant: "(!PLANTED && (!ids.is_empty() || !keys.is_empty())).then(",
        }],
    },
    Plant {
        name: "driver-forgets-while-it-asks",
        bug: "Jobs can be evicted during a store query, so they are found neither in memory nor in its result.",
        caught_by: &["ids are unique"],
        edits: &[Edit {
            file: "queue/driver/state.rs",
            find: "(!self.is_waiting()).then_some",
            plant: "(PLANTED || !self.is_waiting()).then_some",
        }],
    },
    Plant {
        name: "driver-leases-by-wall-clock",
        bug: "Leases expire by the wall clock.",
        caught_by: &["one live lease"],
        edits: &[
            Edit {
                file: "queue/driver.rs",
                find: "let result = self.queue.apply_as(now, command, origin);",
                plant: "let mono = if PLANTED { crate::time::Mono(now.wall.0) } else { now.mono };
                    let result = self.queue.apply_as(Now { mono, ..now }, command, origin);",
            },
            Edit {
                file: "queue/driver/state.rs",
                find: "if self.stopped.is_some() { Deadline::default() } else { self.queue.next_deadline() }",
                plant: "let next = if self.stopped.is_some() { Deadline::default() } else { self.queue.next_deadline() };
                    if !PLANTED { return next; }
                    let mono = next.mono.map(|mono| crate::time::Timestamp(mono.0));
                    Deadline { wall: next.wall.into_iter().chain(mono).min(), mono: None }",
            },
        ],
    },
    Plant {
        name: "driver-tells-nobody",
        bug: "Wake-ups are never sent to workers.",
        caught_by: &["idle workers get jobs"],
        edits: &[Edit {
            file: "queue/driver.rs",
            find: "QueueOutput::WakeUp { worker } => self",
            plant: "QueueOutput::WakeUp { .. } if PLANTED => {}
                QueueOutput::WakeUp { worker } => self",
        }],
    },
    Plant {
        name: "driver-tells-the-next-session",
        bug: "A pending delivery goes to the worker's next session, although resuming has ended those leases.",
        caught_by: &["one live lease"],
        edits: &[Edit {
            file: "queue/driver/sessions.rs",
            find: "self.events.retain(|(to, _)| to != worker);",
            plant: "self.events.retain(|(to, _)| PLANTED || to != worker);",
        }],
    },
    Plant {
        name: "driver-blocks-for-ever",
        bug: "A blocking fetch is not retried when jobs become ready.",
        caught_by: &["idle workers get jobs"],
        edits: &[Edit {
            file: "queue/driver/sessions.rs",
            find: "self.woken.push_back(*worker);",
            plant: "if !PLANTED { self.woken.push_back(*worker); }",
        }],
    },
    Plant {
        name: "driver-answers-twice",
        bug: "Replies are sent twice.",
        caught_by: &["answered once"],
        edits: &[Edit {
            file: "queue/driver.rs",
            find: "QueueOutput::Reply(request, reply) => self.reply(request, reply),",
            plant: "QueueOutput::Reply(request, reply) => {
                    if PLANTED { self.reply(request, reply.clone()); }
                    self.reply(request, reply);
                }",
        }],
    },
    Plant {
        name: "driver-resends-from-the-second",
        bug: "After a full disk, the first failed batch is not resubmitted.",
        caught_by: &["conservation", "confirmed jobs are kept"],
        edits: &[Edit {
            file: "queue/driver/batches.rs",
            find: "self.sent = 0;",
            plant: "self.sent = usize::from(PLANTED && self.in_flight.len() > 1);",
        }],
    },
];
