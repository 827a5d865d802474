//! Injects bugs into the life cycle of a job: attempts, final states, duplicates and counters.

use super::{Edit, MODEL, Plant};

/// The injected bugs in the life cycle of a job.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "attempts-reset-on-loss",
        bug: "The attempt count of a job is reset when its worker is lost.",
        caught_by: &["attempts count up", "conservation"],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "let crashes = past.crashes;",
            plant: "let crashes = past.crashes;\nif PLANTED { past.attempts = 0; }",
        }],
    },
    Plant {
        name: "attempt-counted-twice",
        bug: "A failed attempt is counted twice.",
        caught_by: &["attempts count up", "conservation"],
        edits: &[Edit {
            file: "queue/running/attempts.rs",
            find: "past.attempts = attempt.attempt;",
            plant: "past.attempts = attempt.attempt + u32::from(PLANTED && attempt.outcome == AttemptOutcome::Failed);",
        }],
    },
    Plant {
        name: "snooze-uses-an-attempt",
        bug: "A snooze uses an attempt.",
        caught_by: &["attempts count up"],
        edits: &[Edit {
            file: "queue/running/attempts.rs",
            find: "if is_used {",
            plant: "if is_used || PLANTED && attempt.outcome == AttemptOutcome::Snoozed {",
        }],
    },
    Plant {
        name: "one-attempt-too-many",
        bug: "A failing job gets one attempt more than its maximum.",
        caught_by: &["no resurrection", "attempts count up"],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "        if job.attempts() >= job.max_attempts() {\n            let reason = format!(\"failed",
            plant: "        if job.attempts() >= job.max_attempts() + u32::from(PLANTED) {\n            \
                    let reason = format!(\"failed",
        }],
    },
    Plant {
        name: "no-poison-guard",
        bug: "A job that crashes its workers keeps running until it has no attempts left.",
        caught_by: &["no resurrection", MODEL],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "crashes >= limits::CRASHES_MAX {",
            plant: "crashes >= limits::CRASHES_MAX && !PLANTED {",
        }],
    },
    Plant {
        name: "dead-job-deleted",
        bug: "A job without attempts left is deleted instead of being stored as dead.",
        caught_by: &["conservation", "dead jobs stay"],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "self.write_at(place, &job, fx);\n        self.ended.add(",
            plant: "if PLANTED { fx.delete(keys::index_key(self.record.no, &job.id)); }\n\
                    else { self.write_at(place, &job, fx); }\n\
                    self.ended.add(",
        }],
    },
    Plant {
        name: "deleted-dead-job-is-not-counted",
        bug: "A bulk deletion of dead jobs reports fewer jobs than it has removed.",
        caught_by: &["dead jobs stay"],
        edits: &[Edit {
            file: "queue/admin.rs",
            find: "report_deleted_run(&job, fx);\n                count += 1;",
            plant: "report_deleted_run(&job, fx);\ncount += u64::from(!PLANTED);",
        }],
    },
    Plant {
        name: "dead-job-runs-again",
        bug: "A job that its handler has permanently rejected becomes ready again.",
        caught_by: &["no resurrection"],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "self.mark_dead(now, lease.place, lease.job, reason, fx);",
            plant: "if PLANTED { self.make_ready_again(lease.place, lease.job, fx); return; }\n\
                    self.mark_dead(now, lease.place, lease.job, reason, fx);",
        }],
    },
    Plant {
        name: "cancelled-run-retries",
        bug: "A cancelled running job that fails is retried.",
        caught_by: &["no resurrection", "conservation"],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "_ if lease.cancel => Verdict::Cancelled",
            plant: "_ if lease.cancel && !PLANTED => Verdict::Cancelled",
        }],
    },
    Plant {
        name: "cancelled-job-survives-its-worker",
        bug: "A cancelled running job whose worker is lost runs again.",
        caught_by: &["no resurrection"],
        edits: &[Edit {
            file: "queue/running/lost_workers.rs",
            find: "        if lease.cancel {\n            let reason = \"cancelled on request; the worker was lost\".to_owned();",
            plant: "        if lease.cancel && !PLANTED {\n            \
                    let reason = \"cancelled on request; the worker was lost\".to_owned();",
        }],
    },
    Plant {
        name: "duplicates-in-memory-taken",
        bug: "A job is enqueued although its id is already in memory.",
        caught_by: &["ids are unique"],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "|| stored || self.is_known(&id, &mut near))",
            plant: "|| stored || self.is_known(&id, &mut near) && !PLANTED)",
        }],
    },
    Plant {
        name: "duplicates-at-rest-taken",
        bug: "A job is enqueued although its id is already in the store.",
        caught_by: &["ids are unique"],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "!self.is_gone(&id) && !is_deleted_from_chunk",
            plant: "!self.is_gone(&id) && !is_deleted_from_chunk && !PLANTED",
        }],
    },
    Plant {
        name: "refusal-changes-something",
        bug: "In a refused batch, the jobs before the invalid job are enqueued.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "checked.map_err(|e| bad(e.0))?;",
            plant: "if PLANTED && job.validate(now.wall).is_err() {\n\
                        for early in &new.jobs[..index] {\n\
                            if let Some(id) = early.id.filter(|id| !self.is_known(id, &mut self.chunks.id_lookup())) {\n\
                                self.insert_new(now, vec![Arc::new(accepted(now, id, early.clone()))], fx);\n\
                            }\n\
                        }\n\
                    }\n\
                    checked.map_err(|e| bad(e.0))?;",
        }],
    },
    Plant {
        name: "pause-ignored",
        bug: "A paused queue delivers jobs.",
        caught_by: &["paused queues deliver nothing"],
        edits: &[Edit {
            file: "queue/machine.rs",
            find: "self.record.paused_at.is_some() || self.timers",
            plant: "self.record.paused_at.is_some() && !PLANTED || self.timers",
        }],
    },
    Plant {
        name: "expired-job-handed-out",
        bug: "A fetch delivers a job that has just expired.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/running/fetch.rs",
            find: "if entry.job.is_expired(now.wall) {",
            plant: "if entry.job.is_expired(now.wall) && !PLANTED {",
        }],
    },
    Plant {
        name: "kept-result-removed-early",
        bug: "A kept job is deleted a second before its retention ends.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/ended/kept.rs",
            find: "if kept_until > until {",
            plant: "if kept_until > (if PLANTED { until.plus_ms(1_000) } else { until }) {",
        }],
    },
    Plant {
        name: "changed-retention-ignores-stored-jobs",
        bug: "A shorter retention does not apply to the jobs that are already stored.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/ended/history.rs",
            find: "self.ended.restart(now);",
            plant: "if !PLANTED { self.ended.restart(now); }",
        }],
    },
    Plant {
        name: "retry-count-drifts",
        bug: "A retrying job that is cancelled or run immediately is still counted as retrying.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/waiting/timers.rs",
            find: "self.uncount_retry(place, &entry.job);",
            plant: "if !PLANTED { self.uncount_retry(place, &entry.job); }",
        }],
    },
    Plant {
        name: "watcher-of-a-dead-job-waits",
        bug: "A request that waits for the end of a job gets no reply when the job dies.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "self.notify_end(&job, JobState::Dead, fx);",
            plant: "if !PLANTED { self.notify_end(&job, JobState::Dead, fx); }",
        }],
    },
    Plant {
        name: "retried-job-has-ended",
        bug: "A dead job that is retried still has its final state set.",
        caught_by: &["conservation"],
        edits: &[Edit {
            file: "queue/admin.rs",
            find: "past.ended = None;",
            plant: "if !PLANTED { past.ended = None; }",
        }],
    },
    Plant {
        name: "delayed-job-is-not-updated",
        bug: "An update of a scheduled job is refused.",
        caught_by: &["only waiting jobs are updated"],
        edits: &[Edit {
            file: "queue/waiting/update.rs",
            find: "if !state.can_be_corrected() {",
            plant: "if !state.can_be_corrected() || state == JobState::Scheduled && PLANTED {",
        }],
    },
];
