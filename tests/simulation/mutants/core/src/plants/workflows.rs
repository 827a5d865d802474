//! Injects bugs into workflows and steps. Their names begin with `workflow-`, which selects the simulation of
//! workflows.

use super::{Edit, Plant};

/// The injected bugs in workflows and steps.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "workflow-counts-failed-attempts",
        bug: "A failed attempt is reported as a death although the job has attempts left.",
        caught_by: &["dependencies"],
        edits: &[Edit {
            file: "queue/running/report.rs",
            find: "let seed = mix(self.config.seed ^ random);",
            plant: "if PLANTED { self.report_ended(&job, JobState::Dead, fx); }
                let seed = mix(self.config.seed ^ random);",
        }],
    },
    Plant {
        name: "workflow-ends-open-batch",
        bug: "A batch ends with its last job although it is still open.",
        caught_by: &["dependencies"],
        edits: &[Edit {
            file: "workflow/record.rs",
            find: "_ if self.counts.open || self.counts.pending() > 0",
            plant: "_ if self.counts.open && !(self.counts.total > 0 && PLANTED) || self.counts.pending() > 0",
        }],
    },
    Plant {
        name: "workflow-shifts-results",
        bug: "A job without a result is left out of the list of a batch's results.",
        caught_by: &["dependencies"],
        edits: &[Edit {
            file: "workflow/read.rs",
            find: "while goes_on && next < until {",
            plant: "while goes_on && next < until && !(last.is_some() && PLANTED) {",
        }],
    },
    Plant {
        name: "workflow-counts-ends-twice",
        bug: "An end record is sometimes deleted a round after it was counted.",
        caught_by: &["workflow counts"],
        edits: &[Edit {
            file: "workflow/round/counting.rs",
            find: "self.store.delete(key); Ok(true)",
            plant: "if !(self.now.0.is_multiple_of(8) && PLANTED) { self.store.delete(key); } Ok(true)",
        }],
    },
    Plant {
        name: "workflow-recounts-part-of-a-record",
        bug: "An end record that does not fit into a round is kept with the entries that were counted.",
        caught_by: &["workflow counts"],
        edits: &[Edit {
            file: "workflow/round/counting.rs",
            find: "&record.ends[at..]",
            plant: "&record.ends[if PLANTED { 0 } else { at }..]",
        }],
    },
    Plant {
        name: "workflow-misses-retried-death",
        bug: "The edges are checked once per round, so a death that is retried in the same round is missed.",
        caught_by: &["nodes start once"],
        edits: &[
            Edit {
                file: "workflow/graph.rs",
                find: "self.ended_at.filter(|_| self.is_cancelled); self.advance(now);",
                plant: "self.ended_at.filter(|_| self.is_cancelled); if !PLANTED { self.advance(now); }",
            },
            Edit {
                file: "workflow/round.rs",
                find: "if !is_full {",
                plant: "if PLANTED { opened.iter_mut().for_each(|it| it.workflow.advance(now)); }\nif !is_full {",
            },
        ],
    },
    Plant {
        name: "workflow-forgets-released-nodes",
        bug: "No timer is written for nodes that could not be enqueued in the round that released them.",
        caught_by: &["nodes start once"],
        edits: &[Edit {
            file: "workflow/round.rs",
            find: "workflow.due_at().map(|at| keys::timer(at, id))",
            plant: "workflow.due_at().filter(|at| !(at.0 == 0 && PLANTED)).map(|at| keys::timer(at, id))",
        }],
    },
    Plant {
        name: "workflow-misses-retries",
        bug: "A queue does not report that a dead job was retried.",
        caught_by: &["workflow counts"],
        edits: &[Edit {
            file: "queue/ended/workflow_ends.rs",
            find: "fx.report_member(job, true, || Outcome::Retried);",
            plant: "if !PLANTED { fx.report_member(job, true, || Outcome::Retried); }",
        }],
    },
    Plant {
        name: "workflow-misses-deletions",
        bug: "A queue does not report that a waiting or dead job was deleted.",
        caught_by: &["workflow counts"],
        edits: &[Edit {
            file: "queue/ended/workflow_ends.rs",
            find: "if end == End::Deleted &&",
            plant: "if end == End::Deleted && !PLANTED &&",
        }],
    },
    Plant {
        name: "workflow-adds-twice",
        bug: "A repeated addition to a batch adds its jobs again.",
        caught_by: &["workflow counts"],
        edits: &[Edit {
            file: "workflow/read.rs",
            find: "if has_addition(store, (id, node), key)? {",
            plant: "if has_addition(store, (id, node), key)? && !PLANTED {",
        }],
    },
    Plant {
        name: "workflow-trusts-client-headers",
        bug: "A job that a client enqueues keeps the header of a workflow.",
        caught_by: &["workflow counts"],
        edits: &[Edit {
            file: "queue/driver.rs",
            find: "new.jobs.iter_mut().for_each(JobSpec::remove_membership);",
            plant: "if !PLANTED { new.jobs.iter_mut().for_each(JobSpec::remove_membership); }",
        }],
    },
    Plant {
        name: "workflow-outlives-its-parent",
        bug: "The children of a job are not cancelled when that job ends.",
        caught_by: &["workflow counts"],
        edits: &[Edit {
            file: "workflow/round/descendants.rs",
            find: "if child.is_unfinished() => changed.lose_parent(now),",
            plant: "if child.is_unfinished() && !PLANTED => changed.lose_parent(now),",
        }],
    },
    Plant {
        name: "workflow-step-ignores-token",
        bug: "A step is saved under the token of an earlier run.",
        caught_by: &["steps run once"],
        edits: &[Edit {
            file: "queue/steps.rs",
            find: "lease.token == token",
            plant: "lease.token == token || PLANTED",
        }],
    },
    Plant {
        name: "workflow-steps-read-early",
        bug: "A flush does not wait, so a run loads its steps before the last one is durable.",
        caught_by: &["steps run once"],
        edits: &[Edit {
            file: "queue/driver.rs",
            find: "self.hold(Release::Durable(last),",
            plant: "self.hold(Release::Durable(if PLANTED { 0 } else { last }),",
        }],
    },
    Plant {
        name: "workflow-wait-misses-signal",
        bug: "A wait does not see a signal that is not durable yet.",
        caught_by: &["suspended jobs wake"],
        edits: &[Edit {
            file: "queue/steps/step_records.rs",
            find: "self.records.get(&records.owner.key(name));",
            plant: "self.records.get(&records.owner.key(name))
                .filter(|(_, it)| !(it.as_ref().is_some_and(|it| it.state.name() == \"signalled\") && PLANTED));",
        }],
    },
    Plant {
        name: "workflow-signal-ends-backoff",
        bug: "A signal wakes a job that waits for its next attempt.",
        caught_by: &["suspended jobs wake"],
        edits: &[Edit {
            file: "queue/steps/signals.rs",
            find: "} else if ended.is_some() || !job.has_steps() {",
            plant: "} else if state == JobState::Retrying && PLANTED {
                    self.mark_waiting(now, id, known, Some(WakeCause::Wait(name)), fx)?;
                } else if ended.is_some() || !job.has_steps() {",
        }],
    },
    Plant {
        name: "workflow-signal-wakes-no-job",
        bug: "A signal is stored, but its job stays suspended.",
        caught_by: &["suspended jobs wake"],
        edits: &[Edit { file: "queue/steps/signals.rs",
            find: "if let Some(cause) = cause {",
            plant: "if let Some(cause) = cause.filter(|it| !(matches!(it, WakeCause::Wait(_)) && PLANTED)) {" }],
    },
    Plant {
 name: "workflow-suspension-forgets-a-wait",
 bug: "A job that is suspended at three waits is not woken by the last one.",
 caught_by: &["suspended jobs wake"],
 edits: &[Edit { file: "queue/steps/waits.rs", find: "set_awaited(waits,", plant: "set_awaited(if waits.len() > 2 && PLANTED { &waits[..2] } else { waits }," }],
 },
 Plant {
        name: "workflow-deadline-moves",
        bug: "Each run of a job starts the timeout of its wait again.",
        caught_by: &["suspended jobs wake"],
        edits: &[Edit {
            file: "queue/steps/waits.rs",
            find: "return known.deadline;",
            plant: "let restarts = known.state == StepState::Suspended && PLANTED;
                if !restarts { return known.deadline; }
                let step = StepRecord::new(StepState::Suspended, None, records.time(now));
                StepRecord { deadline: wait.deadline(now), ..step }",
        }],
    },
    Plant {
        name: "workflow-steps-outlive-their-job",
        bug: "The steps of a cancelled job stay in the store.",
        caught_by: &["workflows leave no keys"],
        edits: &[Edit {
            file: "queue/ended/workflow_ends.rs",
            find: "self.report_steps(job, true);",
            plant: "self.report_steps(job, !(end == End::Cancelled && PLANTED));",
        }],
    },
    Plant {
        name: "workflow-leaves-its-results",
        bug: "The results of a deleted workflow stay in the store.",
        caught_by: &["workflows leave no keys"],
        edits: &[Edit {
            file: "workflow/round.rs",
            find: "self.store.put(keys::timer(self.now, id), Bytes::new());",
            plant: "if !PLANTED { self.store.put(keys::timer(self.now, id), Bytes::new()); }",
        }],
    },
Plant { name: "workflow-adds-split-children-twice", bug: "A request that overlaps an earlier one adds all of its children.", caught_by: &["nodes start once"], edits: &[Edit { file: "workflow/round/additions.rs", find: "jobs.drain(..skipped as usize);", plant: "jobs.drain(..if PLANTED { 0 } else { skipped as usize });" }], },
Plant { name: "workflow-cancels-retried-child", bug: "A dead child that is retried after the end of its parent is cancelled.", caught_by: &["retried children run"], edits: &[Edit { file: "workflow/family.rs", find: "if self.state() != WorkflowState::Dead ||", plant: "if PLANTED || self.state() != WorkflowState::Dead ||" },Edit { file: "workflow/graph.rs", find: "self.extension.is_detached = true;", plant: "self.extension.is_detached = !PLANTED;" }], },
Plant { name: "workflow-checks-only-the-parent", bug: "A grandchild is accepted in the ordered group of its grandparent.", caught_by: &["suspended jobs wake"], edits: &[Edit { file: "workflow/ancestors.rs", find: "ancestors.iter().filter(", plant: "ancestors.iter().take(if PLANTED { 1 } else { usize::MAX }).filter(" }], },
Plant { name: "workflow-fails-beside-a-dead-job", bug: "The failure node starts while a dead job can still be retried.", caught_by: &["cancellations compensate"], edits: &[Edit { file: "workflow/failure.rs", find: "node.counts.pending() + node.counts.dead == 0", plant: "node.counts.pending() == 0 && (node.counts.dead == 0 || PLANTED)" }], },
];
