//! Injects bugs into the table of workers: jobs that pay for deliveries that never arrived, workers that are
//! lost too early or too late, and fetches that do not end.

use super::{Edit, Plant};

/// The injected bugs in the table of workers.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "workers-leave-in-two-steps",
        bug: "A leaving worker is removed after the release of its jobs, so its fetch leases them again.",
        caught_by: &["undelivered jobs are free"],
        edits: &[Edit {
            file: "workers/http.rs",
            find: "None => self.remove(leave.worker, &Ending::SignOff),",
            plant: "None if PLANTED => {
                    // Only the release happens now. The next sweep removes the worker.
                    for queue in worker.session(leave.worker, shared).queues.values_mut() {
                        queue.leases.clear();
                        let (worker, reply) = (leave.worker, shared.host.next_request());
                        let release = crate::queue::Command::Resume { worker, leases: Vec::new(), reply };
                        shared.tell(&queue.handle, vec![Op::Tell(release)]);
                    }
                    (worker.signs.away_since, worker.liveness.grace_ms) = (Some(now), Some(0));
                }
                None => self.remove(leave.worker, &Ending::SignOff),",
        }],
    },
    Plant {
        name: "workers-fail-missed-deliveries",
        bug: "A job that a live worker has never listed fails its attempt instead of being released.",
        caught_by: &["undelivered jobs are free"],
        edits: &[Edit {
            file: "workers/sweep.rs",
            find: "if self.has_missed(lease) {",
            plant: "if self.has_missed(lease) && !PLANTED {",
        }],
    },
    Plant {
        name: "workers-crash-with-unseen-jobs",
        bug: "A crash report releases only the jobs that the table has seen, not those still in its mailbox.",
        caught_by: &["undelivered jobs are free"],
        edits: &[Edit {
            file: "workers/sessions.rs",
            find: "if self.liveness.renewal != Renewal::BySession {",
            plant: "if started.is_some() && PLANTED {
                    let unstarted = queue.leases.iter().filter(|(_, lease)| !has_arrived(lease));
                    let verdict = crate::wire::Verdict::Released;
                    let released = unstarted.map(|(token, it)| (it.id, *token, verdict.clone()));
                    ops.extend(shared.report_op(released.collect()));
                } else if self.liveness.renewal != Renewal::BySession {",
        }],
    },
    Plant {
        name: "workers-keep-unsent-results",
        bug: "The jobs of a fetch whose client has gone are not released.",
        caught_by: &["undelivered jobs are free"],
        edits: &[Edit {
            file: "workers/fetch.rs",
            find: "let outcomes = tokens.into_iter().filter_map(released).collect();",
            plant: "let outcomes = tokens.into_iter().filter_map(released).filter(|_| !PLANTED).collect();",
        }],
    },
    Plant {
        name: "workers-are-lost-late",
        bug: "A silent worker is lost only after twice its time.",
        caught_by: &["leases end with their worker"],
        edits: &[Edit {
            file: "workers/liveness.rs",
            find: "signs.last_seen.plus_ms(silence_ms)",
            plant: "signs.last_seen.plus_ms(silence_ms).plus_ms(if PLANTED { silence_ms } else { 0 })",
        }],
    },
    Plant {
        name: "workers-are-lost-in-outages",
        bug: "A worker is lost although an outage explains its silence.",
        caught_by: &["live workers stay"],
        edits: &[Edit {
            file: "workers.rs",
            find: "self.sweep(now, conditions);",
            plant: "let is_outage = conditions.is_outage && !PLANTED;
                self.sweep(now, Conditions { is_outage, ..conditions });",
        }],
    },
    Plant {
        name: "workers-limit-each-fetch",
        bug: "An operator's limit applies to each fetch, instead of to all jobs of the worker.",
        caught_by: &["worker limits hold"],
        edits: &[Edit {
            file: "workers/fetch.rs",
            find: "self.lease_count().try_into()",
            plant: "(if PLANTED { 0 } else { self.lease_count() }).try_into()",
        }],
    },
    Plant {
        name: "workers-wait-for-ever",
        bug: "A fetch that finds no job is not continued at the end of its wait.",
        caught_by: &["fetches are answered"],
        edits: &[Edit {
            file: "workers/fetch.rs",
            find: "shared.timers.extend(at.map(",
            plant: "shared.timers.extend(at.filter(|_| !PLANTED).map(",
        }],
    },
    Plant {
        name: "workers-await-a-refused-poll",
        bug: "A session waits for the answer to a poll that a full mailbox has refused.",
        caught_by: &["no job is lost"],
        edits: &[Edit {
            file: "workers/fetch.rs",
            find: "fetches.unanswered = None; fetches.round.iter_mut()",
            plant: "if !PLANTED { fetches.unanswered = None; } fetches.round.iter_mut()",
        }],
    },
    Plant {
        name: "workers-leave-reservations",
        bug: "The reservations of a removed Faktory process stay in the index.",
        caught_by: &["workers leave nothing"],
        edits: &[Edit {
            file: "workers/sessions.rs",
            find: "session.leases().for_each(",
            plant: "session.leases().filter(|_| !PLANTED).for_each(",
        }],
    },
];
