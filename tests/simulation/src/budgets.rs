//! Simulates a [budget](windlass_core::budget) from a seed, with two real queues whose jobs draw from it.
//!
//! Workers die and resend their requests, queues are paused, jobs are cancelled, and the server crashes at
//! any point of a commit. A provider records each call, and `server` has the queues, budget and store.

mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use windlass_core::access::Caller;
use windlass_core::budget::{Amount, Amounts, BudgetRate, Claimant, Pending, wait_name};
use windlass_core::id::{JobId, RequestId};
use windlass_core::job::{Job, JobSpec, Payload};
use windlass_core::queue::{Command, NewJobs};
use windlass_core::requests::SettingsChange;
use windlass_core::requests::ops::{CorrectDraw, DrawFromBudget, Drawn, SetBudget};
use windlass_core::step::{StepAction, StepCommand};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::wire::{LeaseRef, Token, Verdict};

use crate::disk::Disk;
use crate::queue_host::{Checked, ensure, fault, queue_index};
use crate::rng::Rng;
pub use crate::routing::{Situations, Violation};
use crate::world::queue_name;
use server::{Server, Then};

/// No window of time has more calls than a rate allows, because no estimate is too low.
const RATES_HOLD: &str = "rates hold";
/// A new draw passes no waiter of a higher priority that is within its group's limits, nor one of its own
/// group and priority, unless that waiter's queue is stalled.
const NOBODY_PASSES: &str = "nobody passes a waiter";
/// Every job ends, long before its wait would time out.
const WAITERS_RUN: &str = "every waiter runs";
/// A deleted budget leaves no record.
const NOTHING_LEFT: &str = "budgets leave nothing";
/// The names of all invariants.
pub const INVARIANTS: [&str; 4] = [RATES_HOLD, NOBODY_PASSES, WAITERS_RUN, NOTHING_LEFT];

const BUDGET: &str = "provider";
const QUEUES: usize = 2;
const WINDOW_MS: u64 = 2_000;
/// The tokens in a window for all jobs together, and for each group.
const LIMITS: [u64; 2] = [100, 70];
const STEP_MS: u64 = 50;
/// How long faults are injected and jobs are enqueued, in milliseconds.
const FAULTS_MS: u64 = 15_000;
/// All jobs must have ended by this time.
const FINISHED_MS: u64 = 1_800_000;

fn tokens(amount: u64) -> Amounts {
    Amounts::from([("tokens".to_owned(), Amount(amount))])
}

/// One run of a job's handler, which has one step.
#[derive(Debug, Clone)]
struct Run {
    call: DrawFromBudget,
    group: String,
    priority: i8,
}

/// A call that the provider has received.
struct ProviderCall {
    at: u64,
    group: String,
    tokens: u64,
}

struct World {
    rng: Rng,
    /// The virtual time in milliseconds.
    at: u64,
    /// The probability, per mille, that a message is lost or a worker dies while faults last.
    faults: u32,
    disk: Disk,
    server: Server,
    runs: BTreeMap<(usize, Token), Run>,
    /// The responses that wait for their batches, each with the time of its draw.
    unanswered: Vec<(Run, u64, Pending<Drawn>)>,
    /// The jobs that have asked the budget before.
    known: BTreeSet<JobId>,
    jobs: Vec<(usize, JobId)>,
    provider: Vec<ProviderCall>,
    situations: Situations,
}

/// Runs one seed.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64) -> Result<Situations, Violation> {
    let mut rng = Rng::new(seed, 0);
    let (faults, disk, server) = (rng.pick(&[0, 30, 150]), Disk::new(seed), Server::default());
    let (runs, unanswered, known, jobs, provider, situations) = Default::default();
    let mut world =
        World { rng, at: 0, faults, disk, server, runs, unanswered, known, jobs, provider, situations };
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    result.unwrap_or_else(|panic| Err(fault(crate::panic_text(panic.as_ref()))))?;
    Ok(world.situations)
}

impl World {
    fn now(&self) -> Now {
        Now { wall: Timestamp(1_000_000 + self.at), mono: Mono(self.at) }
    }

    fn note(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }

    fn has_fault(&mut self) -> bool {
        self.at < FAULTS_MS && self.rng.chance(self.faults)
    }

    fn run(&mut self) -> Checked {
        self.start_server()?;
        let rate = |amount, group| BudgetRate {
            unit: "tokens".to_owned(),
            amount: Amount(amount),
            per_ms: WINDOW_MS,
            group,
        };
        let rates = vec![rate(LIMITS[0], None), rate(LIMITS[1], Some("*".to_owned()))];
        let change = SetBudget { budget: BUDGET.to_owned(), rates, ..SetBudget::default() };
        let now = self.now().wall;
        _ = self.server.budgets.set(now, &change).map_err(fault)?;
        self.settle()?;
        while self.at < FAULTS_MS + STEP_MS || self.has_jobs() {
            ensure(self.at < FINISHED_MS, WAITERS_RUN, || "jobs are left".to_owned())?;
            self.at += if self.at < FAULTS_MS { STEP_MS } else { 4 * STEP_MS };
            self.act()?;
            for _ in 0..self.rng.between(1, 12) {
                self.step_server()?;
            }
        }
        self.check_nothing_is_left()
    }

    /// Lets producers, workers and the operator act.
    fn act(&mut self) -> Checked {
        let (q, reply) = (self.rng.below(QUEUES as u64) as usize, self.next_request());
        let pause = |paused| SettingsChange { paused: Some(Some(paused)), ..SettingsChange::default() };
        if self.at >= FAULTS_MS {
            if self.server.queues[q].driver.queue().snapshot(self.now()).paused {
                self.ask(q, Then::Nobody, Command::change_settings(reply, pause(false)));
            }
        } else if self.rng.chance(120) {
            self.enqueue(q, reply);
        } else if self.rng.chance(self.faults / 8) {
            self.crash()?;
        } else if self.rng.chance(self.faults / 8) {
            let change = pause(self.rng.chance(500));
            self.ask(q, Then::Nobody, Command::change_settings(reply, change));
        } else if !self.jobs.is_empty() && self.rng.chance(self.faults / 4) {
            let (q, id) = self.rng.pick(&self.jobs);
            self.ask(q, Then::Nobody, Command::Cancel { reply, id, known: None });
        }
        self.poll_queue(q);
        Ok(())
    }

    fn enqueue(&mut self, q: usize, reply: RequestId) {
        let mut jobs = Vec::new();
        for _ in 0..self.rng.pick(&[1, 1, 5]) {
            let id = JobId((self.jobs.len() as u128 + 1).to_be_bytes());
            let estimate = self.rng.pick(&[1, 5, 5, 20, 20, LIMITS[1]]);
            let mut job = JobSpec::new("call", Payload::json(estimate.to_string()));
            (job.id, job.priority) = (Some(id), self.rng.pick(&[0, 0, 0, 1]));
            job.options_mut()
                .set_group(self.rng.pick(&[None, Some("a"), Some("a"), Some("b")]).map(str::to_owned));
            self.jobs.push((q, id));
            jobs.push(job);
        }
        self.ask(q, Then::Nobody, Command::Enqueue { reply, new: NewJobs { jobs, ..NewJobs::default() } });
    }

    fn begin_run(&mut self, q: usize, job: &Job, token: Token) -> Checked {
        let estimate = serde_json::from_slice(&job.payload.data).map_err(fault)?;
        let (lease, step) = (LeaseRef { queue: queue_name(q), id: job.id, token }, "ask".to_owned());
        let call =
            DrawFromBudget { lease, step, number: 1, budget: BUDGET.to_owned(), amounts: tokens(estimate) };
        let run = Run { call, group: job.group().unwrap_or_default().to_owned(), priority: job.priority };
        self.runs.insert((q, token), run.clone());
        self.send_draw(run)
    }

    fn ask_step(&mut self, lease: &LeaseRef, then: Then, step: StepCommand) {
        let command =
            Command::Step { reply: self.next_request(), id: lease.id, known: None, step: Box::new(step) };
        self.ask(queue_index(&lease.queue), then, command);
    }

    fn send_draw(&mut self, run: Run) -> Checked {
        let (name, lease) = (wait_name(&run.call).map_err(fault)?, run.call.lease.clone());
        let step = StepCommand::new(name, StepAction::BeginDraw(lease.token)).map_err(fault)?;
        self.ask_step(&lease, Then::Draw(run), step);
        Ok(())
    }

    fn end_run(&mut self, run: &Run) {
        self.runs.remove(&(queue_index(&run.call.lease.queue), run.call.lease.token));
    }

    fn draw(&mut self, run: Run, job: Claimant) -> Checked {
        let now = self.now().wall;
        let pending = self.server.budgets.draw(now, run.call.clone(), job).map_err(fault)?;
        if self.known.insert(run.call.lease.id) && pending.result.draw.is_some() {
            self.check_order(&run)?;
        }
        self.unanswered.push((run, self.at, pending));
        Ok(())
    }

    fn check_order(&mut self, run: &Run) -> Checked {
        let view =
            self.server.budgets.get(self.now().wall, &Caller::process().grant, BUDGET).map_err(fault)?;
        let is_exempt = |reason: &str| reason.contains("its turn") || reason.contains("is skipped");
        for waiter in view.waiters.iter().filter(|waiter| !is_exempt(&waiter.reason)) {
            let job = self.server.queues[queue_index(&waiter.queue)].driver.queue().view(&waiter.job);
            let Some(priority) = job.map(|job| job.priority) else { continue };
            let is_ahead = match waiter.group.as_deref().unwrap_or_default() == run.group {
                true => priority >= run.priority,
                // The first waiter of a group decides whether the group is skipped.
                false => {
                    priority > run.priority && view.waiters.iter().all(|it| !it.reason.contains("group"))
                }
            };
            ensure(!is_ahead, NOBODY_PASSES, || format!("{run:?} has passed {waiter:?}"))?;
            self.note("draw beside a waiter");
        }
        Ok(())
    }

    /// Lets a worker act on the response to its draw.
    fn respond(&mut self, run: Run, drawn_at: u64, drawn: Drawn) -> Checked {
        let lease = run.call.lease.clone();
        if self.has_fault() {
            self.note("lost response");
            return self.send_draw(run);
        }
        if let Some(wait) = drawn.wait {
            self.note("wait");
            let step = StepCommand::unnamed(StepAction::Wait(lease.token, vec![wait])).map_err(fault)?;
            self.ask_step(&lease, Then::Waited(run), step);
            return Ok(());
        }
        let used = self.rng.between(0, run.call.amounts["tokens"].0);
        self.call_provider(ProviderCall { at: drawn_at, group: run.group.clone(), tokens: used })?;
        self.end_run(&run);
        if self.has_fault() {
            self.note("death of a worker");
            return Ok(());
        }
        let correction =
            CorrectDraw { lease: lease.clone(), draw: drawn.draw.unwrap_or_default(), used: tokens(used) };
        let now = self.now().wall;
        for _ in 0..self.rng.pick(&[0, 1, 1, 2]) {
            _ = self.server.budgets.correct(now, &correction).map_err(fault)?;
        }
        let failure =
            self.has_fault().then(|| Verdict::Retry { error: "failed".to_owned(), retry_in_ms: Some(300) });
        let outcomes = vec![(lease.id, lease.token, failure.unwrap_or(Verdict::Done(None)))];
        let report = Command::Report { reply: self.next_request(), outcomes };
        self.ask(queue_index(&lease.queue), Then::Nobody, report);
        Ok(())
    }

    fn call_provider(&mut self, call: ProviderCall) -> Checked {
        let (at, group) = (call.at, call.group.clone());
        self.provider.push(call);
        // Responses arrive in the order of their draws, so this is the newest call.
        let recent = || self.provider.iter().filter(|it| it.at + WINDOW_MS > at);
        let sums = [
            recent().map(|it| it.tokens).sum(),
            recent().filter(|it| it.group == group).map(|it| it.tokens).sum(),
        ];
        let holds = sums.iter().zip(LIMITS).all(|(sum, limit): (&u64, u64)| *sum <= limit);
        ensure(holds, RATES_HOLD, || format!("at {at}, all jobs and group {group:?} have used {sums:?}"))
    }

    fn check_nothing_is_left(&mut self) -> Checked {
        self.settle()?;
        let now = self.now().wall;
        _ = self.server.budgets.delete(now, BUDGET, true).map_err(fault)?;
        for _ in 0..3 {
            self.at += 8 * 3_600_000;
            self.settle()?;
        }
        let left = Vec::from_iter(self.disk.scan(b"b", b"c").map(|(key, _)| key.clone()));
        ensure(left.is_empty(), NOTHING_LEFT, || format!("{left:?}"))
    }
}
