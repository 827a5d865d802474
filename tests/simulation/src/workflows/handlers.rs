//! Runs jobs as the libraries do, and checks the answers about steps, waits and signals.
//!
//! A run ignores the end of its lease until a request is refused, and repeats a request whose answer was
//! lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use windlass_core::id::{JobId, WorkflowId};
use windlass_core::job::{Job, OnCancel, Payload};
use windlass_core::queue::{Command, Reply};
use windlass_core::requests::ops::OpenWait;
use windlass_core::requests::{
    ApiError, EdgeKind, ErrorCode, NodeSpec, NodeWork, ParentSpec, Response, StepState, StepView,
    WorkflowSpec,
};
use windlass_core::step::{StepAction, StepCommand, StepOwner};
use windlass_core::time::Timestamp;
use windlass_core::wire::{LeaseRef, ReportResult, Token, Verdict};
use windlass_core::workflow::{WorkflowCommand, WorkflowStart};

use super::ledger::{Ledger, Status};
use super::server::{Op, Then};
use super::{COMPENSATED, COUNTS, Checked, DEPENDENCIES, STEPS_ONCE, WOKEN, World, any, ensure, fault};
use crate::queue_host::queue_no;
use crate::rng::Rng;
use crate::world::queue_name;

/// The first letter of the kinds of jobs outside workflows.
pub(super) const PLAIN: char = 'p';

/// The step of a compensation.
const UNDO: &str = "s-undo";

/// Returns the names of a job's steps. Each letter of its kind after the first is an action: `s` saves a
/// step, `w` waits for a signal, `t` waits with a timeout, `c` runs children, `a` adds to the job's own
/// batch, and `k` asks to be woken by a cancellation. A woken job only saves the step [`UNDO`].
pub(super) fn program(kind: &str) -> impl Iterator<Item = String> {
    kind.chars().skip(1).enumerate().map(|(at, action)| format!("{action}{at}"))
}

/// Returns the result with which a job succeeds.
pub(super) fn result_of(id: JobId) -> u16 {
    u16::from_be_bytes([id.0[14], id.0[15]])
}

/// Returns the number of children that a job starts.
pub(super) fn child_count(id: JobId) -> u64 {
    u64::from(result_of(id) % 3 + 1)
}

/// What a run does next, or waits for.
#[derive(Debug, Clone, Copy)]
enum Stage {
    Flush,
    Load,
    /// The next action of the program.
    Act,
    StartChildren,
    /// The children from this position on have not been confirmed in this run.
    AddChildren(WorkflowId, u64),
    CloseChildren(WorkflowId),
    AwaitChildren,
    /// The job may not run again before this time if the report is recorded.
    Report(Timestamp),
}

#[derive(Clone)]
struct Run {
    queue: usize,
    job: Arc<Job>,
    token: Token,
    /// The names of the remaining actions.
    actions: Vec<String>,
    stage: Stage,
    is_waiting: bool,
    /// Whether the lease was live when the last request was sent.
    was_live: bool,
    /// The number of children that this run sends with one request.
    part: u64,
}

impl Run {
    /// Returns the wait of the next action. Half of the jobs have two more waits, which never end. The job
    /// must wake wherever its real wait is.
    fn wait(&self, timeout_ms: Option<u64>) -> StepAction {
        let real = OpenWait::new(self.actions[0].clone(), Vec::new(), timeout_ms);
        let place @ 0..=2 = usize::from(result_of(self.job.id) / 16 % 6) else {
            return StepAction::Wait(self.token, vec![real]);
        };
        let mut waits = vec![
            OpenWait::new("never".to_owned(), Vec::new(), None),
            OpenWait::new("none".to_owned(), vec!["unsent".to_owned()], None),
        ];
        waits.insert(place, real);
        StepAction::Wait(self.token, waits)
    }

    fn go_on(&mut self) {
        self.actions.remove(0);
        self.stage = Stage::Act;
    }
}

/// The runs, and what the server has confirmed about steps.
#[derive(Default)]
pub(super) struct Handlers {
    runs: BTreeMap<u64, Run>,
    saved: BTreeSet<(JobId, String)>,
    /// The value of each signal, or `None` for a wait that has timed out.
    outcomes: BTreeMap<(JobId, String), Option<Payload>>,
    deadlines: BTreeMap<(JobId, String), Option<Timestamp>>,
    backoffs: BTreeMap<JobId, Timestamp>,
    /// The jobs that the operator has tried to retry, which may end a backoff.
    retried: BTreeSet<JobId>,
    /// The jobs that have sent the request to be woken, and whether it was confirmed.
    compensating: BTreeMap<JobId, bool>,
    woken: BTreeSet<JobId>,
    /// The jobs that may rightly end without their compensation.
    excused: BTreeSet<JobId>,
}

impl Handlers {
    pub(super) fn is_running(&self, id: JobId) -> bool {
        self.runs.values().any(|run| run.job.id == id)
    }

    pub(super) fn has_outcome(&self, id: JobId, name: &str) -> bool {
        self.outcomes.contains_key(&(id, name.to_owned()))
    }

    pub(super) fn note_retry(&mut self, id: JobId) {
        self.retried.insert(id);
    }

    pub(super) fn compensates(&self, id: JobId) -> bool {
        self.compensating.contains_key(&id)
    }

    pub(super) fn was_woken(&self, id: JobId) -> bool {
        self.woken.contains(&id)
    }

    pub(super) fn excuse(&mut self, id: JobId) {
        self.excused.insert(id);
    }

    pub(super) fn check_compensations(&self, ledger: &Ledger) -> Checked {
        let asked = self
            .compensating
            .iter()
            .filter(|(id, is_confirmed)| **is_confirmed && !self.excused.contains(id));
        let mut cancelled = asked.map(|(id, _)| *id).filter(|id| ledger.jobs[id].status == Status::Cancelled);
        let missed = cancelled.find(|id| !self.woken.contains(id));
        ensure(missed.is_none(), COMPENSATED, || format!("job {missed:?} was cancelled without being woken"))
    }

    pub(super) fn note_outcome(&mut self, id: JobId, name: &str, outcome: Option<Payload>) -> Checked {
        let first = self.outcomes.entry((id, name.to_owned())).or_insert_with(|| outcome.clone());
        ensure(*first == outcome, WOKEN, || {
            format!("{name} of job {id} was {first:?}, and is now {outcome:?}")
        })
    }

    /// Handles a crash of the server, which some workers do not survive.
    pub(super) fn lose_answers(&mut self, rng: &mut Rng) {
        self.runs.retain(|_, _| rng.chance(700));
        self.runs.values_mut().for_each(|run| run.is_waiting = false);
    }

    pub(super) fn answer_command(&mut self, number: u64, answer: &Result<Response, ApiError>) {
        let Some(run) = self.runs.get_mut(&number) else { return };
        run.is_waiting = false;
        match (run.stage, answer) {
            (Stage::StartChildren, Ok(Response::WorkflowStarted(started))) => {
                run.stage = Stage::AddChildren(started.id, 0);
            }
            (Stage::AddChildren(id, from), Ok(_)) => {
                run.stage = match from + run.part {
                    next if next < child_count(run.job.id) => Stage::AddChildren(id, next),
                    _ => Stage::CloseChildren(id),
                };
            }
            (Stage::Act, _) => run.go_on(),
            _ => run.stage = Stage::AwaitChildren,
        }
    }
}

impl World {
    pub(super) fn begin_run(&mut self, queue: usize, job: Arc<Job>, token: Token) -> Checked {
        let (id, number) = (job.id, self.next_number());
        self.trace(format_args!("q{queue} run {number} of {id} {} {token:?}", job.kind));
        let (of, known) = (job.membership(), self.ledger.jobs.get(&id).and_then(|known| known.of));
        let invariant = if job.kind.starts_with(PLAIN) { COUNTS } else { DEPENDENCIES };
        ensure(of == known, invariant, || {
            format!("job {id} runs as {of:?}, but was committed as {known:?}")
        })?;
        self.grouped.extend(job.group().map(|_| id));
        let is_woken = job.on_cancel() == Some(OnCancel::Woken);
        if is_woken {
            self.ledger.note("compensation");
            self.handlers.woken.insert(id);
            self.handlers.note_retry(id);
        }
        let until = self.handlers.backoffs.get(&id).filter(|_| !self.handlers.retried.contains(&id));
        ensure(until.is_none_or(|until| *until <= self.now.wall), WOKEN, || {
            format!("job {id} runs before the end of its backoff")
        })?;
        let stage = if job.has_steps() { Stage::Flush } else { Stage::Act };
        let actions = if is_woken { vec![UNDO.to_owned()] } else { program(&job.kind).collect() };
        let part = self.rng.between(1, 3);
        let run = Run { queue, job, token, actions, stage, is_waiting: false, was_live: true, part };
        self.handlers.runs.insert(number, run);
        Ok(())
    }

    /// Lets a run send its next request. Returns whether a run was able to.
    pub(super) fn step_handler(&mut self) -> Checked<bool> {
        let idle = self.handlers.runs.iter().filter(|(_, run)| !run.is_waiting).map(|(number, _)| *number);
        let Some(number) = any(&mut self.rng, idle) else { return Ok(false) };
        let mut run = self.handlers.runs[&number].clone();
        (run.is_waiting, run.was_live) = (true, self.is_live(&run));
        let (then, caller) = (Then::Run(number), Some(number));
        match run.stage {
            Stage::Flush => self.send(run.queue, Op::Flush(then)),
            Stage::Load => self.load_steps(&mut run)?,
            Stage::Act | Stage::Report(_) => self.act(number, &mut run),
            Stage::StartChildren => self.coordinator.send(start_children(&run), caller),
            Stage::AddChildren(id, offset) => {
                let count = run.part.min(child_count(run.job.id) - offset);
                let jobs = (0..count).map(|_| self.new_child(&run.job)).collect();
                let command = WorkflowCommand::Add { to: (id, 0), jobs, key: None, offset: Some(offset) };
                self.coordinator.send(command, caller);
            }
            Stage::CloseChildren(id) => self.coordinator.send(WorkflowCommand::Close(id, 0), caller),
            Stage::AwaitChildren => self.ask_step(&run, then, run.wait(None)),
        }
        self.handlers.runs.insert(number, run);
        Ok(true)
    }

    fn is_live(&self, run: &Run) -> bool {
        self.queues[run.queue].driver.queue().is_leased(&run.job.id, run.token)
    }

    /// Removes the actions that need not run again.
    fn load_steps(&mut self, run: &mut Run) -> Checked {
        let owner =
            StepOwner { queue: queue_no(run.queue), job: run.job.id, enqueued_at: run.job.enqueued_at };
        for step in owner.page(&self.disk, "", 100).map_err(fault)?.steps {
            let confirmed = self.handlers.outcomes.get(&(owner.job, step.name.clone()));
            ensure(confirmed.is_none_or(|outcome| *outcome == step.value), WOKEN, || {
                format!("job {} loads {step:?} instead of {confirmed:?}", owner.job)
            })?;
            if step.state != StepState::Suspended {
                run.actions.retain(|name| *name != step.name);
                self.ledger.note("loaded step");
            }
        }
        (run.stage, run.is_waiting) = (Stage::Act, false);
        Ok(())
    }

    fn act(&mut self, number: u64, run: &mut Run) {
        let (id, token, then) = (run.job.id, run.token, Then::Run(number));
        let fails = !self.is_calm && self.rng.chance(150);
        run.stage = Stage::Act;
        match run.actions.first().and_then(|name| name.chars().next()).filter(|_| !fails) {
            Some('s') => {
                self.ask_step(run, then, StepAction::Save(token, Payload::json("1")));
                if !self.is_calm && self.rng.chance(200) {
                    // The worker shuts down, so the next run can begin before the step is durable.
                    self.report(run, Then::Nobody, Verdict::Released);
                }
            }
            Some('w') => self.ask_step(run, then, run.wait(None)),
            Some('t') => {
                let timeout_ms = Some(u64::from(result_of(id) % 4) * 400);
                self.ask_step(run, then, run.wait(timeout_ms));
            }
            Some('k') => {
                self.handlers.compensating.entry(id).or_default();
                self.ask_step(run, then, StepAction::WakeOnCancel(token));
            }
            Some('c') => self.ask_step(run, then, StepAction::Attach(token)),
            Some(_) => {
                let of = run.job.membership().expect("only members of batches add jobs");
                let key = Some(format!("{id}/{}", run.actions[0]));
                let command = self.addition((of.workflow, of.node), (1, &['s', 't']), key);
                self.coordinator.send(command, Some(number));
            }
            None => {
                let verdict = if fails { self.failure() } else { self.success(id) };
                if let Verdict::Cancelled { .. } = verdict {
                    self.handlers.excuse(id);
                }
                let ms = if let Verdict::Retry { retry_in_ms: Some(ms), .. } = verdict { ms } else { 0 };
                run.stage = Stage::Report(self.now.wall.plus_ms(ms));
                self.report(run, then, verdict);
            }
        }
    }

    fn success(&self, id: JobId) -> Verdict {
        // White space is stored with a result, but is not passed on.
        let padding = " ".repeat(if self.has_large_results { 900_000 } else { 0 });
        Verdict::Done(Some(Payload::json(format!("{}{padding}", result_of(id)))))
    }

    fn failure(&mut self) -> Verdict {
        let error = "it failed".to_owned();
        match self.rng.below(10) {
            0..5 => Verdict::Retry { error, retry_in_ms: Some(self.rng.below(1_500)) },
            5..8 => Verdict::Dead { error },
            8 => Verdict::Cancelled { reason: error },
            _ => Verdict::Snooze { ms: self.rng.below(500) },
        }
    }

    fn report(&mut self, run: &Run, then: Then, verdict: Verdict) {
        let outcomes = vec![(run.job.id, run.token, verdict)];
        self.ask(run.queue, then, |reply| Command::Report { reply, outcomes });
    }

    fn ask_step(&mut self, run: &Run, then: Then, action: StepAction) {
        let step = Box::new(StepCommand::new(run.actions[0].clone(), action).expect("the step is valid"));
        self.ask(run.queue, then, |reply| Command::Step { reply, id: run.job.id, known: None, step });
    }

    pub(super) fn answer_run(&mut self, number: u64, answer: Result<Reply, ApiError>) -> Checked {
        let Some(mut run) = self.handlers.runs.remove(&number) else { return Ok(()) };
        let id = run.job.id;
        match (run.stage, answer) {
            (_, Err(error)) if error.code == ErrorCode::StaleLease => {
                self.ledger.note("stale lease");
                return Ok(());
            }
            (_, Err(error)) => return Err(fault(error)),
            (Stage::Report(until), Ok(reply)) => {
                if reply == Reply::Reported(vec![ReportResult::Recorded]) {
                    self.handlers.backoffs.insert(id, until);
                }
                return Ok(());
            }
            (Stage::Flush, _) => run.stage = Stage::Load,
            _ if !run.was_live => {
                return ensure(false, STEPS_ONCE, || {
                    format!("job {id} took a step after its lease had ended")
                });
            }
            (_, Ok(Reply::Job(_))) => run.stage = Stage::StartChildren,
            (_, Ok(Reply::Waits(mut waits))) => {
                if let Some(step) = waits.suspended.as_ref().filter(|step| step.name == run.actions[0]) {
                    self.check_deadline(id, step)?;
                }
                let Some(step) = waits.ended.pop() else { return self.check_suspension(&run) };
                ensure(waits.ended.is_empty() && step.name == run.actions[0], WOKEN, || {
                    format!("job {id} got {step:?}")
                })?;
                self.check_outcome(id, step)?;
                run.go_on();
            }
            (_, Ok(_)) if run.actions[0].starts_with('k') => {
                self.handlers.compensating.insert(id, true);
                run.go_on();
            }
            (_, Ok(_)) => {
                let is_new = self.handlers.saved.insert((id, run.actions[0].clone()));
                ensure(is_new, STEPS_ONCE, || format!("step {} of job {id} ran again", run.actions[0]))?;
                run.go_on();
            }
        }
        run.is_waiting = false;
        self.handlers.runs.insert(number, run);
        Ok(())
    }

    fn check_suspension(&mut self, run: &Run) -> Checked {
        let (id, name) = (run.job.id, &run.actions[0]);
        self.ledger.note("suspension");
        ensure(!self.is_live(run), WOKEN, || format!("job {id} is suspended, but has its lease"))?;
        ensure(!self.handlers.has_outcome(id, name), WOKEN, || format!("job {id} missed the end of {name}"))
    }

    fn check_deadline(&mut self, id: JobId, step: &StepView) -> Checked {
        let name = &step.name;
        let first = *self.handlers.deadlines.entry((id, name.clone())).or_insert(step.deadline);
        ensure(first == step.deadline, WOKEN, || format!("the deadline of {name} of job {id} has moved"))
    }

    fn check_outcome(&mut self, id: JobId, step: StepView) -> Checked {
        let (name, has_timed_out) = (step.name, step.state == StepState::TimedOut);
        self.ledger.note(if has_timed_out { "timeout" } else { "signal during a run" });
        let deadline = self.handlers.deadlines.get(&(id, name.clone()));
        let is_early = deadline.is_some_and(|deadline| deadline.is_none_or(|at| at > self.now.wall));
        ensure(!(has_timed_out && is_early), WOKEN, || format!("{name} of job {id} timed out early"))?;
        self.handlers.note_outcome(id, &name, step.value)
    }
}

fn start_children(run: &Run) -> WorkflowCommand {
    let (id, name) = (run.job.id, "jobs".to_owned());
    let parent = ParentSpec {
        lease: LeaseRef { queue: queue_name(run.queue), id, token: run.token },
        step: run.actions[0].clone(),
        node: name.clone(),
        on: match result_of(id) & 20 {
            0 => EdgeKind::Success,
            16 => EdgeKind::FirstFailure,
            _ => EdgeKind::End,
        },
    };
    let nodes = vec![NodeSpec { name, work: NodeWork::Batch { results: true }, after: Vec::new() }];
    let retention_ms = (result_of(id) & 8 == 0).then_some(1_000);
    WorkflowCommand::Start(Box::new(WorkflowStart {
        spec: WorkflowSpec { name: None, nodes, retention_ms, parent: Some(parent) },
        parent_enqueued_at: run.job.enqueued_at,
        ancestor: run.job.membership().map(|of| of.workflow),
        ..WorkflowStart::default()
    }))
}
