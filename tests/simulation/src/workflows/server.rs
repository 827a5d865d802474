//! Runs the drivers of a few queues over a store that delays commits and crashes.

use std::collections::VecDeque;
use std::convert::Infallible;

use windlass_core::id::{JobId, RequestId, WorkerId, WorkflowId};
use windlass_core::job::{JobState, Payload};
use windlass_core::queue::driver::{self, Output, SessionLink, Shell, WorkerEvent};
use windlass_core::queue::{
    ChunkShape, Command, DispatchMode, Effects, Memory, Most, PurgeStep, Queue, QueueConfig, Refusal, Reply,
    Ticket, Window,
};
use windlass_core::requests::{ApiError, GroupLimits};
use windlass_core::store::Write;
use windlass_core::store::keys::{self, End, JobPosition, region};
use windlass_core::time::Now;
use windlass_core::{limits, transfer};

use super::coordinator::Coordinator;
use super::ledger::Change;
use super::{Checked, World, fault};
use crate::disk::{Answer, Source};
use crate::queue_host::{QueueHost, queue_index, queue_no};

pub(super) const QUEUES: usize = 3;

pub(super) type Op = driver::Op<Observer>;

/// The recipient of an answer.
#[derive(Debug)]
pub(super) enum Then {
    Nobody,
    /// The coordinator, whose round was committed by a queue.
    Round,
    /// The run of a handler with this number.
    Run(u64),
    /// The sender of a signal. `child` is the workflow that signals its parent.
    Signal {
        job: JobId,
        name: String,
        value: Payload,
        child: Option<WorkflowId>,
    },
    /// A purge, which goes on after this step.
    Purge(PurgeStep),
}

#[derive(Debug)]
pub(super) struct Link(WorkerId);

impl SessionLink for Link {
    fn worker(&self) -> WorkerId {
        self.0
    }

    fn session(&self) -> u64 {
        1
    }
}

/// Derives the changes of jobs from a queue's commands and its writes to the index.
#[derive(Debug, Default)]
pub(super) struct Observer {
    /// The changes that are not durable yet.
    changes: VecDeque<(Ticket, JobId, Change)>,
    enqueued: Vec<(JobId, Change)>,
    reported: Vec<JobId>,
}

impl Shell for Observer {
    type Then = Then;
    type Link = Link;
    type Look = Infallible;
    type Exclusive = Infallible;

    fn deciding(&mut self, _now: Now, command: &Command) {
        match command {
            Command::Enqueue { new, .. } => {
                let jobs =
                    new.jobs.iter().filter_map(|job| Some((job.id?, Change::Enqueued(job.kind.clone()))));
                self.enqueued.extend(jobs);
            }
            Command::Report { outcomes, .. } => self.reported.extend(outcomes.iter().map(|(id, ..)| *id)),
            _ => {}
        }
    }

    fn decided(&mut self, queue: &Queue, result: Result<&Effects, &Refusal>) {
        let (mut changes, reported) =
            (std::mem::take(&mut self.enqueued), std::mem::take(&mut self.reported));
        let Ok(Effects { ticket: Some(ticket), writes, .. }) = result else { return };
        changes.extend(writes.iter().filter_map(|write| indexed(queue, write)));
        // A job that succeeds in a chunk gets no entry in the index.
        let has_succeeded = |id: &JobId| queue.view(id).is_some_and(|job| job.state == JobState::Succeeded);
        let succeeded = reported.into_iter().filter(has_succeeded);
        changes.extend(succeeded.map(|id| (id, Change::Became(JobState::Succeeded))));
        self.changes.extend(changes.into_iter().map(|(id, change)| (*ticket, id, change)));
    }
}

/// Returns the change that a write to the index stands for. A deleted job counts as cancelled.
fn indexed(queue: &Queue, write: &Write) -> Option<(JobId, Change)> {
    let Write::Put { key, value } = write else { return None };
    let id = keys::id_of(key).filter(|_| key[0] == region::INDEX)?;
    let place = JobPosition::from_value(value)?;
    let state = match (place.as_ended().map(|ended| ended.how), place) {
        (Some(End::Succeeded), _) => JobState::Succeeded,
        (Some(End::Expired), _) => JobState::Expired,
        (Some(_), _) => JobState::Cancelled,
        (None, JobPosition::Dead { .. }) => JobState::Dead,
        (None, JobPosition::Kept { .. }) => queue.view(&id)?.state,
        (None, _) => JobState::Ready,
    };
    Some((id, Change::Became(state)))
}

impl World {
    /// Recovers the queues, and hands over the unfinished transfers. The groups of the first queue are
    /// ordered.
    pub(super) fn start_server(&mut self) -> Checked {
        (self.epoch, self.coordinator) = (self.disk.open(), Coordinator::default());
        self.queues.clear();
        for q in 0..QUEUES {
            let config = self.queue_config();
            self.queues.push(QueueHost::open(q, &self.disk, config, self.now, Observer::default())?);
            self.fetchers[q] = self.next_number();
            self.poll(q)?;
        }
        if self.disk.get(&keys::group_limits_key(queue_no(0), "*")).is_none() {
            let limits = GroupLimits { in_order: true, ..GroupLimits::default() };
            self.ask(0, Then::Nobody, |reply| Command::set_group_limits(reply, "*", limits));
        }
        for transfer in transfer::left(&self.disk).map_err(fault)? {
            self.send(queue_index(&transfer.queue), Op::Publish(transfer.new, Then::Nobody));
        }
        Ok(())
    }

    fn queue_config(&mut self) -> QueueConfig {
        let (jobs, ms) = (self.rng.pick(&[2, 4, 64]), 7 * limits::WORKFLOW_RETENTION_MS_DEFAULT);
        let most = Most { chosen: 10_000, made: 10_000, bulk: 10_000 };
        QueueConfig {
            epoch: self.epoch,
            seed: self.rng.next(),
            lease_ms: self.rng.pick(&[1_000, 4_000]),
            resume_grace_ms: 800,
            window: Window { jobs, bytes: 1 << 20, load: jobs / 2 },
            chunk: ChunkShape { jobs_min: 2, jobs_max: 4, wait_ms: limits::CHUNK_WAIT_MS_MAX, crowd_min: 2 },
            dispatch: if self.rng.chance(250) { DispatchMode::Safe } else { DispatchMode::Fast },
            // The observer needs the index entries of ended jobs.
            memory: Memory { chosen_ms: ms, made_ms: ms, most, page: 100 },
        }
    }

    pub(super) fn crash(&mut self) -> Checked {
        let kept = self.disk.crash(self.rng.next());
        self.note_durable(kept)?;
        self.trace(format_args!("crash"));
        self.ledger.note("crash");
        self.handlers.lose_answers(&mut self.rng);
        self.start_server()
    }

    /// Completes the commit in flight, or begins the next. Returns whether there was either.
    pub(super) fn step_disk(&mut self) -> Checked<bool> {
        if self.disk.begin_group() {
            return Ok(true);
        }
        let answers = self.disk.end_group(false);
        let has_committed = !answers.is_empty();
        self.commits += u64::from(has_committed);
        self.note_durable(answers)?;
        Ok(has_committed)
    }

    fn note_durable(&mut self, answers: Vec<Answer>) -> Checked {
        // A round was planned before any batch of its commit was durable, so it is recorded first.
        self.note_durable_round()?;
        for Answer { source, ticket, .. } in answers {
            let Source::Queue(q) = source else { continue };
            self.queues[q].progress.answer(ticket, Ok(()));
            let changes = &mut self.queues[q].driver.shell_mut().changes;
            let count = changes.iter().take_while(|(written, ..)| *written <= ticket).count();
            let durable: Vec<_> = changes.drain(..count).collect();
            for (_, id, change) in durable {
                self.trace(format_args!("q{q} durable {id} {change:?}"));
                self.ledger.change_job(q, id, change)?;
            }
        }
        Ok(())
    }

    pub(super) fn send(&mut self, q: usize, op: Op) {
        self.trace(format_args!("q{q} <- {op:?}"));
        self.queues[q].mailbox.push(op);
    }

    pub(super) fn ask(&mut self, q: usize, then: Then, command: impl FnOnce(RequestId) -> Command) {
        let command = command(RequestId(self.next_number()));
        self.send(q, Op::Ask(command, then));
    }

    pub(super) fn fetch(&mut self, q: usize) {
        let link = Link(WorkerId(u128::from(self.fetchers[q]).to_be_bytes()));
        self.queues[q].mailbox.push(Op::Fetch { link, slots: self.rng.pick(&[1, 1, 3]) });
    }

    pub(super) fn tick(&mut self, q: usize) -> Checked {
        let driver = &mut self.queues[q].driver;
        if driver.is_waiting() || !driver.next_deadline().is_due(self.now) {
            return Ok(());
        }
        driver.tick();
        self.poll(q)
    }

    /// Gives a queue one of its waiting inputs. Returns whether it had one.
    pub(super) fn step_queue(&mut self, q: usize) -> Checked<bool> {
        if !self.queues[q].step(self.now, &self.disk, &mut self.rng) {
            return Ok(false);
        }
        self.poll(q).map(|()| true)
    }

    fn poll(&mut self, q: usize) -> Checked {
        while let Some(output) = self.queues[q].poll(self.now, &mut self.disk, &mut self.rng)? {
            match output {
                Output::Answer(then, answer) => self.answer(q, then, answer)?,
                Output::Send(_, events) => self.deliver(q, events)?,
                Output::JobsEnded => self.coordinator.wake(),
                _ => {}
            }
        }
        Ok(())
    }

    fn deliver(&mut self, q: usize, events: Vec<WorkerEvent>) -> Checked {
        for event in events {
            let WorkerEvent::Deliver { jobs, .. } = event else { continue };
            for (job, token, _) in jobs {
                self.fetchers[q] = self.next_number();
                self.begin_run(q, job, token)?;
            }
        }
        Ok(())
    }

    fn answer(&mut self, q: usize, then: Then, answer: Result<Reply, ApiError>) -> Checked {
        self.trace(format_args!("q{q} -> {then:?} {answer:?}"));
        match then {
            Then::Nobody => {}
            Then::Round => {
                answer.map_err(fault)?;
                self.finish_round();
            }
            Then::Run(run) => self.answer_run(run, answer)?,
            Then::Signal { job, name, value, child } => {
                if answer == Ok(Reply::Done(1)) {
                    self.handlers.note_outcome(job, &name, Some(value))?;
                }
                child.into_iter().for_each(|child| self.parent_signalled(child, &name));
            }
            Then::Purge(step) => {
                if let Some(next) = step.next(&self.disk, queue_no(q)).map_err(fault)? {
                    self.purge(q, next);
                }
            }
        }
        Ok(())
    }
}
