//! Runs the drivers of a few queues over a store that delays commits and crashes.

use std::collections::VecDeque;
use std::convert::Infallible;

use windlass_core::id::{JobId, QueueName, RequestId, WorkerId, WorkflowId};
use windlass_core::job::{JobState, Payload};
use windlass_core::queue::driver::{
    self, Driver, Output, Progress, SessionLink, Shell, StoreFindings, StoreQuery, WorkerEvent,
};
use windlass_core::queue::read::{self, ScanResult};
use windlass_core::queue::{
    ChunkShape, Command, DispatchMode, Effects, LoadFrom, Memory, Most, PurgeStep, Queue, QueueConfig,
    QueueRecord, Refusal, Reply, Ticket, Window,
};
use windlass_core::requests::{ApiError, GroupLimits};
use windlass_core::store::Write;
use windlass_core::store::keys::{self, End, JobPosition, QueueNo, region};
use windlass_core::time::Now;
use windlass_core::{limits, transfer};

use super::coordinator::Coordinator;
use super::ledger::Change;
use super::{Checked, World, fault};
use crate::disk::{Answer, Source, Submission};
use crate::world::queue_name;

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

/// A driver with its inputs. A read of the store happens when it is requested or when it is answered.
pub(super) struct QueueHost {
    pub(super) driver: Driver<Observer>,
    progress: Progress,
    mailbox: Vec<Op>,
    query: Option<(StoreQuery, Option<StoreFindings>)>,
    loads: VecDeque<(LoadFrom, Option<ScanResult>)>,
    /// The worker that fetches next. Each gets one delivery and sends no heartbeat, so every lease ends.
    worker: u64,
}

pub(super) fn queue_no(q: usize) -> QueueNo {
    q as QueueNo + 1
}

pub(super) fn queue_index(name: &QueueName) -> usize {
    (0..QUEUES).find(|q| queue_name(*q) == *name).expect("the name belongs to a simulated queue")
}

impl World {
    /// Recovers the queues, and hands over the unfinished transfers. The groups of the first queue are
    /// ordered.
    pub(super) fn start_server(&mut self) -> Checked {
        (self.epoch, self.coordinator) = (self.disk.open(), Coordinator::default());
        self.queues.clear();
        for q in 0..QUEUES {
            let (name, config) = (queue_name(q), self.queue_config());
            let (queue, first) = match self.disk.get(&keys::queue_key(&name)) {
                None => Queue::create(name, queue_no(q), config, self.now),
                Some(bytes) => {
                    let record = QueueRecord::from_bytes(&bytes).map_err(fault)?;
                    read::recover(&self.disk, name, record, config, self.now).map_err(fault)?
                }
            };
            let (driver, worker) = (Driver::new(queue, first, Observer::default()), self.next_number());
            let (progress, mailbox, loads) = Default::default();
            self.queues.push(QueueHost { driver, progress, mailbox, query: None, loads, worker });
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
        let link = Link(WorkerId(u128::from(self.queues[q].worker).to_be_bytes()));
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
        let (host, now, no) = (&mut self.queues[q], self.now, queue_no(q));
        let has_progress = host.progress.durable > host.driver.durable();
        let has_other = has_progress || !host.loads.is_empty();
        if let Some((query, early)) = host.query.take() {
            host.driver.found(now, early.map_or_else(|| query.ask(&self.disk, no), Ok));
        } else if !host.mailbox.is_empty() && (!has_other || self.rng.chance(500)) {
            host.driver.take(std::mem::take(&mut host.mailbox));
        } else if has_progress && (host.loads.is_empty() || self.rng.chance(500)) {
            host.driver.progressed(now, &host.progress);
        } else if let Some((from, early)) = host.loads.pop_front() {
            let found = early.map_or_else(|| read::load(&self.disk, no, from.clone()), Ok);
            host.driver.loaded(now, no, from, found);
        } else {
            return Ok(false);
        }
        self.poll(q).map(|()| true)
    }

    fn poll(&mut self, q: usize) -> Checked {
        while let Some(output) = self.queues[q].driver.poll(self.now) {
            match output {
                Output::Answer(then, answer) => self.answer(q, then, answer)?,
                Output::Submit(ticket, batch) => {
                    self.disk.submit(Submission { source: Source::Queue(q), ticket, batch });
                }
                Output::Send(_, events) => self.deliver(q, events)?,
                Output::Find(query) => {
                    let early = self.rng.chance(500).then(|| query.ask(&self.disk, queue_no(q)));
                    self.queues[q].query = Some((query, early.transpose().map_err(fault)?));
                }
                Output::Load(from) => {
                    let early =
                        self.rng.chance(500).then(|| read::load(&self.disk, queue_no(q), from.clone()));
                    self.queues[q].loads.push_back((from, early.transpose().map_err(fault)?));
                }
                Output::JobsEnded => self.coordinator.wake(),
                Output::Died(_) | Output::Announced => {}
                Output::Fault(text) | Output::Full(text) => return Err(fault(text)),
                Output::Stopped(error) => return Err(fault(error)),
                Output::Look(never, _) | Output::Exclusive(never, _) => match never {},
            }
        }
        Ok(())
    }

    fn deliver(&mut self, q: usize, events: Vec<WorkerEvent>) -> Checked {
        for event in events {
            let WorkerEvent::Deliver { jobs, .. } = event else { continue };
            for (job, token, _) in jobs {
                self.queues[q].worker = self.next_number();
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
