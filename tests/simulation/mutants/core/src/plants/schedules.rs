//! Injects bugs that make a schedule miss a firing, fire twice or fire early.

use super::{Edit, MODEL, Plant};

/// The injected bugs in the schedule logic.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "firing-in-two-steps",
        bug: "A firing is recorded in one commit and its job is written with the next.",
        caught_by: &["one firing per nominal time", "answered once", "conservation"],
        edits: &[
            Edit {
                file: "queue/machine.rs",
                find: "    pub(super) totals: Totals,\n",
                plant: "    pub(super) totals: Totals,\n    pub(super) late: Vec<Write>,\n",
            },
            Edit {
                file: "queue/machine.rs",
                find: "            totals: Totals::default(),\n",
                plant: "            totals: Totals::default(),\n            late: Vec::new(),\n",
            },
            Edit {
                file: "queue/machine.rs",
                find: "self.commits.begin_command();",
                plant: "self.commits.begin_command();\nif PLANTED { fx.writes.append(&mut self.late); }",
            },
            Edit {
                file: "queue/admission/enqueue.rs",
                find: "        fx.reply(reply, Reply::Enqueued(answers));\n        Ok(())",
                plant: "        if PLANTED && alongside > 0 {\n            \
                            self.late = fx.writes.split_off(alongside);\n        \
                        }\n        \
                        fx.reply(reply, Reply::Enqueued(answers));\n        Ok(())",
            },
            Edit {
                file: "queue/admission/enqueue.rs",
                find: "        fx.writes.extend(new.alongside);\n",
                plant: "        let alongside = new.alongside.len();\n        fx.writes.extend(new.alongside);\n",
            },
        ],
    },
    Plant {
        name: "firing-not-recorded",
        bug: "The record of a schedule is not written with the job of its firing.",
        caught_by: &["one firing per nominal time"],
        edits: &[Edit {
            file: "queue/admission/enqueue.rs",
            find: "fx.writes.extend(new.alongside);",
            plant: "if !PLANTED { fx.writes.extend(new.alongside); }",
        }],
    },
    Plant {
        name: "firing-id-too-coarse",
        bug: "A firing's id is derived from the minute, so a second firing in that minute is a duplicate.",
        caught_by: &["one firing per nominal time"],
        edits: &[Edit {
            file: "schedule/firing.rs",
            find: "Firing { id: firing_id(name, created_at, nominal), nominal, manual: false }",
            plant: "let minute = Timestamp(nominal.0 - nominal.0 % 60_000);\n\
                    Firing { id: firing_id(name, created_at, if PLANTED { minute } else { nominal }), nominal, manual: false }",
        }],
    },
    Plant {
        name: "firing-early",
        bug: "A schedule fires a second before its nominal time.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "schedule/due.rs",
            find: ".filter(|next| *next <= now);",
            plant: ".filter(|next| *next <= if PLANTED { now.plus_ms(1_000) } else { now });",
        }],
    },
    Plant {
        name: "catch-up-swallows-the-next",
        bug: "Skipping missed times also skips the next nominal time.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "schedule/due.rs",
            find: "            (missed, _) => {\n                let skipped",
            plant: "            (missed, _) => {\n                \
                    let missed = if PLANTED { missed.and_then(|at| self.next_after(at)) } else { missed };\n                \
                    let skipped",
        }],
    },
    Plant {
        name: "pause-is-caught-up",
        bug: "A resumed schedule fires for the times that it missed while paused.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "schedule/record.rs",
            find: "let record = if self.paused_at.is_some() {",
            plant: "let record = if self.paused_at.is_some() && !PLANTED {",
        }],
    },
    Plant {
        name: "resumed-in-the-past",
        bug: "A schedule that is resumed after the clock was set back repeats earlier firings.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "schedule/record.rs",
            find: "        if until > self.dealt_until {\n",
            plant: "        if until > self.dealt_until || PLANTED && self.paused_at.is_some() {\n",
        }],
    },
    Plant {
        name: "gap-not-noted",
        bug: "A schedule does not record the times that a forward clock jump skipped, so they never fire.",
        caught_by: &[MODEL],
        edits: &[Edit {
            file: "schedule/dealt.rs",
            find: "if since.since_ms(from) >= CORRECTION_MS {",
            plant: "if since.since_ms(from) >= CORRECTION_MS && !PLANTED {",
        }],
    },
    Plant {
        name: "ahead-forgotten",
        bug: "A time that fired while the clock was ahead fires again when the corrected clock reaches it.",
        caught_by: &["one firing per nominal time", MODEL],
        edits: &[Edit {
            file: "schedule/dealt.rs",
            find: "        self.record_period(Period { after: self.since, until }, now);\n",
            plant: "        if !PLANTED { self.record_period(Period { after: self.since, until }, now); }\n",
        }],
    },
];
