//! Runs the queues and the budgets on the simulated disk, as the server's tasks do.

use std::convert::Infallible;

use windlass_core::budget::{Budgets, Call, Presence};
use windlass_core::id::{RequestId, WorkerId};
use windlass_core::job::JobState;
use windlass_core::queue::driver::{Op, Output, SessionLink, Shell, WorkerEvent};
use windlass_core::queue::{
    ChunkShape, Command, DispatchMode, Memory, QueueConfig, Reply, Window, invariants,
};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::step::{StepAction, StepCommand};
use windlass_core::store::Batch;

use super::{QUEUES, Run, World};
use crate::disk::{Source, Submission};
use crate::queue_host::{Checked, QueueHost, fault, queue_index};

/// The time after which the job of a dead worker runs again, in milliseconds.
const LEASE_MS: u64 = 4_000;

/// The receiver of a queue's reply.
#[derive(Debug)]
pub(super) enum Then {
    Nobody,
    Draw(Run),
    Waited(Run),
    Budget(Call),
}

pub(super) struct Link;

impl SessionLink for Link {
    fn worker(&self) -> WorkerId {
        WorkerId([1; 16])
    }

    fn session(&self) -> u64 {
        1
    }
}

pub(super) struct Host;

impl Shell for Host {
    type Then = Then;
    type Link = Link;
    type Look = Infallible;
    type Exclusive = Infallible;
}

#[derive(Default)]
pub(super) struct Server {
    pub(super) queues: Vec<QueueHost<Host>>,
    pub(super) budgets: Budgets,
    /// The number of the last durable batch of the budgets, and whether the next one is being committed.
    durable: u64,
    is_committing: bool,
    last_request: u64,
}

impl World {
    pub(super) fn start_server(&mut self) -> Checked {
        let (epoch, now) = (self.disk.open(), self.now());
        let budgets = Budgets::recover(&self.disk, now.wall).map_err(fault)?.without_margin();
        self.server = Server { budgets, ..Server::default() };
        for q in 0..QUEUES {
            let config = QueueConfig {
                epoch,
                seed: self.rng.next(),
                lease_ms: LEASE_MS,
                resume_grace_ms: LEASE_MS,
                window: self.rng.pick(&[Window::default(), Window { jobs: 4, bytes: 1 << 20, load: 2 }]),
                chunk: ChunkShape { jobs_min: 2, jobs_max: 4, wait_ms: 20, crowd_min: 3 },
                dispatch: self.rng.pick(&[DispatchMode::Fast, DispatchMode::Safe]),
                memory: Memory::default(),
            };
            self.server.queues.push(QueueHost::open(q, &self.disk, config, now, Host)?);
        }
        Ok(())
    }

    pub(super) fn crash(&mut self) -> Checked {
        self.disk.crash(self.rng.next());
        self.note(if self.server.is_committing { "crash during a commit" } else { "crash" });
        self.unanswered.clear();
        self.start_server()?;
        Vec::from_iter(self.runs.values().cloned()).into_iter().try_for_each(|run| self.send_draw(run))
    }

    pub(super) fn next_request(&mut self) -> RequestId {
        self.server.last_request += 1;
        RequestId(self.server.last_request)
    }

    pub(super) fn ask(&mut self, q: usize, then: Then, command: Command) {
        self.server.queues[q].mailbox.push(Op::Ask(command, then));
    }

    pub(super) fn poll_queue(&mut self, q: usize) {
        let slots = self.rng.pick(&[1, 3]);
        self.server.queues[q].mailbox.extend([Op::Tell(Command::Tick), Op::Fetch { link: Link, slots }]);
    }

    pub(super) fn has_jobs(&self) -> bool {
        let is_open = |(state, count): (&JobState, &u64)| *count > 0 && !state.is_final();
        self.server
            .queues
            .iter()
            .any(|host| host.driver.queue().snapshot(self.now()).counts.iter().any(is_open))
    }

    /// Lets the server finish what it has begun, without the passing of time.
    pub(super) fn settle(&mut self) -> Checked {
        (0..200).try_for_each(|_| self.step_server())
    }

    /// Runs one randomly chosen part of the server.
    pub(super) fn step_server(&mut self) -> Checked {
        match self.rng.below(4) {
            0 => self.step_budgets()?,
            1 => self.step_disk(),
            _ => (0..QUEUES).try_for_each(|q| self.step_queue(q))?,
        }
        let durable = self.server.durable;
        let count = self.unanswered.iter().take_while(|(.., pending)| pending.batch <= durable).count();
        let answered = Vec::from_iter(self.unanswered.drain(..count));
        answered.into_iter().try_for_each(|(run, at, pending)| self.respond(run, at, pending.result))
    }

    fn step_budgets(&mut self) -> Checked {
        if self.server.is_committing {
            return Ok(());
        }
        let now = self.now().wall;
        self.server.budgets.tick(now);
        while let Some(call) = self.server.budgets.take_call() {
            if self.has_fault() {
                self.note("failed call");
                self.server.budgets.answered(now, &call, None);
                break;
            }
            let step = StepCommand::new(call.wait.clone(), StepAction::EndBudgetWait(call.signal.clone()));
            let (reply, step) = (self.next_request(), Box::new(step.map_err(fault)?));
            let command = Command::Step { reply, id: call.job, known: None, step };
            self.ask(queue_index(&call.queue), Then::Budget(call), command);
        }
        let (ticket, writes) = self.server.budgets.take_writes();
        self.server.is_committing = true;
        let batch = Batch { writes, settles: true, queue: None };
        self.disk.submit(Submission { source: Source::Budgets, ticket, batch });
        Ok(())
    }

    fn step_disk(&mut self) {
        if self.disk.begin_group() {
            return;
        }
        for answer in self.disk.end_group(false) {
            match answer.source {
                Source::Queue(q) => self.server.queues[q].progress.answer(answer.ticket, Ok(())),
                _ => (self.server.durable, self.server.is_committing) = (answer.ticket, false),
            }
        }
    }

    fn step_queue(&mut self, q: usize) -> Checked {
        let now = self.now();
        self.server.queues[q].step(now, &self.disk, &mut self.rng);
        while let Some(output) = self.server.queues[q].poll(now, &mut self.disk, &mut self.rng)? {
            match output {
                Output::Answer(then, result) => self.replied(then, result)?,
                Output::Send(_, events) => {
                    for event in events {
                        let WorkerEvent::Deliver { jobs, .. } = event else { continue };
                        jobs.iter().try_for_each(|(job, token, _)| self.begin_run(q, job, *token))?;
                    }
                }
                _ => {}
            }
        }
        invariants::check(self.server.queues[q].driver.queue()).map_err(fault)
    }

    fn replied(&mut self, then: Then, result: Result<Reply, ApiError>) -> Checked {
        match (then, result) {
            (Then::Nobody, _) => {}
            (Then::Draw(run), Ok(Reply::Claimant(job))) => self.draw(run, *job)?,
            (Then::Waited(run), Ok(Reply::Waits(waits))) if !waits.ended.is_empty() => {
                self.note("signal before the wait");
                self.send_draw(run)?;
            }
            (Then::Draw(run) | Then::Waited(run), _) => self.end_run(&run),
            (Then::Budget(call), result) => {
                let presence = match result {
                    Ok(Reply::Presence(presence)) => presence,
                    Err(error) if error.code == ErrorCode::NotFound => Presence::Gone,
                    other => return Err(fault(format!("{other:?}"))),
                };
                match presence {
                    Presence::Gone => self.note("waiter without a job"),
                    Presence::Paused => self.note("waiter in a paused queue"),
                    Presence::Expected => {}
                }
                let now = self.now().wall;
                self.server.budgets.answered(now, &call, Some(presence));
            }
        }
        Ok(())
    }
}
