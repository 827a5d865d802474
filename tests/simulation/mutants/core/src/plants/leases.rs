//! Injects bugs into leases: stale tokens that are accepted, and leases that end too early, too late or
//! never.

use super::{Edit, MODEL, Plant};

/// The injected bugs in the handling of leases.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "report-ignores-token",
        bug: "A report is accepted with any token.",
        caught_by: &["stale reports are refused"],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "let Some(lease) = self.lease_with_token(&id, token) else {",
            plant: "let no = self.lease_no(&id).filter(|_| PLANTED);\n\
                    let token = no.map_or(token, |no| self.leases.get_mut(no).token);\n\
                    let Some(lease) = self.lease_with_token(&id, token) else {",
        }],
    },
    Plant {
        name: "token-without-epoch",
        bug: "Tokens are compared without their epoch, so a token from before a restart matches a newer lease.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/machine.rs",
            find: ".filter(|lease| lease.token == token)",
            plant: ".filter(|lease| lease.token == token || PLANTED && lease.token.delivery == token.delivery)",
        }],
    },
    Plant {
        name: "tokens-repeat-after-restart",
        bug: "Tokens keep their epoch after a restart, although deliveries are counted from 1 again.",
        caught_by: &["tokens rise"],
        edits: &[Edit {
            file: "queue/running/leases.rs",
            find: "Token { epoch, delivery: self.deliveries + 1 }",
            plant: "Token { epoch: if PLANTED { 1 } else { epoch }, delivery: self.deliveries + 1 }",
        }],
    },
    Plant {
        name: "token-of-attempt",
        bug: "A token is derived from the attempt number, which repeats after a job was released.",
        caught_by: &["tokens rise"],
        edits: &[Edit {
            file: "queue/running/fetch.rs",
            find: "let token = self.leases.take_token(self.config.epoch);",
            plant: "let attempted = u64::from(entry.job.attempts()) + 1;
                let token = self.leases.take_token(self.config.epoch);
                let token = if PLANTED { Token { delivery: attempted, ..token } } else { token };",
        }],
    },
    Plant {
        name: "wall-clock-leases",
        bug: "Leases follow the wall clock, which jumps.",
        caught_by: &["one live lease", "leases end", MODEL],
        edits: &[
            Edit {
                file: "queue/machine.rs",
                find: "origin: Origin) -> Result<Effects, Refusal> {",
                plant: "origin: Origin) -> Result<Effects, Refusal> {\n\
                        let now = if PLANTED { Now { wall: now.wall, mono: Mono(now.wall.0) } } else { now };",
            },
            Edit {
                file: "queue/storage/recover.rs",
                find: "let deadline = now.mono.plus_ms(queue.config.resume_grace_ms.max(takeover_ms));",
                plant: "let mono = if PLANTED { crate::time::Mono(now.wall.0) } else { now.mono };\n\
                        let deadline = mono.plus_ms(queue.config.resume_grace_ms.max(takeover_ms));",
            },
        ],
    },
    Plant {
        name: "renewal-forgotten",
        bug: "A renewal does not extend the deadline of a lease.",
        caught_by: &["one live lease"],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "pub(crate) fn renew(&mut self, now: Now, worker: &WorkerId, fx: &mut EffectsBuilder) {",
            plant: "pub(crate) fn renew(&mut self, now: Now, worker: &WorkerId, fx: &mut EffectsBuilder) {\n\
                    if PLANTED { return; }",
        }],
    },
    Plant {
        name: "no-grace-time",
        bug: "The leases of a disconnected worker end without a grace period.",
        caught_by: &["one live lease"],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "self.stop_serving(worker);\n        self.leases.set_deadline",
            plant: "self.stop_serving(worker);\n\
                    if PLANTED { self.leases.set_deadline(worker, now.mono); return; }\n\
                    self.leases.set_deadline",
        }],
    },
    Plant {
        name: "list-of-leases-cut",
        bug: "Ending a lease drops the older leases from its worker's list.",
        caught_by: &["leases end", "liveness", "conservation", MODEL],
        edits: &[Edit {
            file: "queue/running/leases.rs",
            find: "(Some(next), _) => self.held[next].prev = prev,",
            plant: "(Some(next), _) => self.held[next].prev = if PLANTED { None } else { prev },",
        }],
    },
    Plant {
        name: "lost-worker-keeps-leases",
        bug: "Only the first lease of a lost worker ends.",
        caught_by: &["liveness", "idle workers get jobs"],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "for id in &held {",
            plant: "for id in held.iter().take(if PLANTED { 1 } else { usize::MAX }) {",
        }],
    },
    Plant {
        name: "resume-keeps-what-was-given-away",
        bug: "A worker that reconnects keeps a lease that has already ended.",
        caught_by: &["one live lease", MODEL],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "_ => lost.push((id, token)),",
            plant: "_ if PLANTED => kept.push((id, token)),\n_ => lost.push((id, token)),",
        }],
    },
    Plant {
        name: "resume-forgets-what-was-not-received",
        bug: "A job that a worker never received stays leased after the worker reconnects.",
        caught_by: &["conservation", "attempts count up", MODEL],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "if !runs.contains(&id)",
            plant: "if !runs.contains(&id) && !PLANTED",
        }],
    },
    Plant {
        name: "recovered-lease-ends-late",
        bug: "A recovered lease lasts a minute longer than the grace period.",
        caught_by: &["leases end"],
        edits: &[Edit {
            file: "queue/storage/recover.rs",
            find: "queue.leases.insert(lease, deadline);",
            plant: "queue.leases.insert(lease, if PLANTED { deadline.plus_ms(60_000) } else { deadline });",
        }],
    },
    Plant {
        name: "one-slot-too-many",
        bug: "A worker gets one job more than it has room for.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/running/fetch.rs",
            find: "&& jobs.len() < slots {",
            plant: "&& jobs.len() < slots + usize::from(PLANTED) {",
        }],
    },
    Plant {
        name: "late-worker-not-told-again",
        bug: "A worker whose lease has expired gets no more wake-ups, although its session is still open.",
        caught_by: &["idle workers get jobs"],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "self.end_leases_of(now, &worker, \"the lease expired because",
            plant: "if PLANTED { self.waiting_workers.remove(&worker); }\n            \
                    self.end_leases_of(now, &worker, \"the lease expired because",
        }],
    },
    Plant {
        name: "cancel-forgotten-on-resume",
        bug: "A cancelled job that its worker never received becomes ready when the worker reconnects.",
        caught_by: &["no resurrection", MODEL],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "self.end_attempt(now, &id, Verdict::Released, fx);\n            }\n        }\n        self.leases.",
            plant: "if PLANTED && let Some(no) = self.lease_no(&id) { self.leases.get_mut(no).cancel = false; }\n\
                    self.end_attempt(now, &id, Verdict::Released, fx);\n}\n}\nself.leases.",
        }],
    },
    Plant {
        name: "lost-is-taken-for-done",
        bug: "A job whose worker was lost is marked as succeeded.",
        caught_by: &["conservation", "a job runs and ends"],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "        let past = Arc::make_mut(&mut job).past_mut();",
            plant: "        if PLANTED {\n            \
                        self.finish(now, lease.place, job, JobState::Succeeded, String::new(), fx);\n            \
                        return;\n        \
                    }\n        \
                    let past = Arc::make_mut(&mut job).past_mut();",
        }],
    },
];
