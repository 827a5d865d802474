//! Injects bugs into declaring, expiring and deleting queues and bindings. The routing simulation must catch
//! them.

use super::{Edit, Plant};

/// The injected bugs in the routing logic.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "routing-stores-reserved-name",
        bug: "A queue is declared under a name that the next start cannot open.",
        caught_by: &["recovery gives the same table"],
        edits: &[Edit {
            file: "routing/queues.rs",
            find: "_ => name.check_unreserved()",
            plant: "_ if PLANTED => {}\n_ => name.check_unreserved()",
        }],
    },
    Plant {
        name: "routing-expires-after-fail-over",
        bug: "After a fail-over, a queue's idle time counts from the start of the standby's process.",
        caught_by: &["no queue ends early"],
        edits: &[Edit {
            file: "routing/records.rs",
            find: "DeclaredQueue { used_at: now, ..queue }",
            plant: "DeclaredQueue { used_at: if PLANTED { Mono(0) } else { now }, ..queue }",
        }],
    },
    Plant {
        name: "routing-expiry-not-rechecked",
        bug: "A queue that is used after it was found expired is deleted anyway.",
        caught_by: &["no queue ends early"],
        edits: &[Edit {
            file: "routing/queues.rs",
            find: "DeletionReason::Expired => self.table",
            plant: "DeletionReason::Expired => PLANTED || self.table",
        }],
    },
    Plant {
        name: "routing-declare-takes-over",
        bug: "Any producer can give an existing queue a length limit or an expiry.",
        caught_by: &["removing jobs needs the right"],
        edits: &[Edit {
            file: "routing/queues.rs",
            find: "_ if exists => self.check_new_settings",
            plant: "_ if exists && !PLANTED => self.check_new_settings",
        }],
    },
    Plant {
        name: "routing-delete-keeps-bindings",
        bug: "A deleted queue keeps its bindings.",
        caught_by: &["no dangling bindings"],
        edits: &[Edit {
            file: "routing/queues.rs",
            find: "self.table.bindings_to(Destination::Queue(name.clone()))",
            plant: "self.table.bindings_to(Destination::Queue(name.clone())).filter(|_| !PLANTED)",
        }],
    },
    Plant {
        name: "routing-exchanges-are-for-all",
        bug: "A token that is limited to some names may change every exchange.",
        caught_by: &["tokens stay within their names"],
        edits: &[Edit {
            file: "routing/rights.rs",
            find: "if self.grant.covers_exchange(exchange) {",
            plant: "if PLANTED || self.grant.covers_exchange(exchange) {",
        }],
    },
    Plant {
        name: "routing-one-batch",
        bug: "All writes of a change go into one batch.",
        caught_by: &["topology is bounded"],
        edits: &[Edit {
            file: "routing/change.rs",
            find: "Some(last) if self.last_batch_bytes",
            plant: "Some(last) if PLANTED || self.last_batch_bytes",
        }],
    },
];
