//! Defines the reference model of a queue, which is a map of jobs and their states. It keeps all jobs in
//! memory, has no store, and treats every step as durable immediately.
//!
//! The model is written from the documentation, not from the core's code. It is deliberately simple and slow:
//! every search scans all jobs.

use std::collections::{BTreeMap, BTreeSet};

use windlass_core::job::JobState;
use windlass_core::limits;
use windlass_core::requests::LengthLimits;
use windlass_core::requests::Retention;
use windlass_core::wire::Token;

use crate::steps::{Batch, End, Spec, Start, Step, TokenChoice};

/// A job id. The range is small so that ids are reused.
pub(crate) type Id = u8;
/// A worker id.
pub(crate) type Worker = u8;

/// The wall-clock time at the start of a case, in milliseconds.
pub(crate) const WALL_START_MS: u64 = 1_000_000;
pub(crate) const LEASE_MS: u64 = 5_000;
/// How long a disconnected worker has to resume its leases.
pub(crate) const GRACE_MS: u64 = 1_000;
/// The maximum extra delay that a scheduled job may get so that it becomes due together with other jobs.
pub(crate) const WAIT_MS: u64 = 40;
/// The minimum number of jobs with the same due time that are stored together in one record (a chunk).
pub(crate) const CHUNK_JOBS_MIN: usize = 2;
/// The due times of a request's jobs are aligned only if at least this many jobs are affected.
pub(crate) const ALIGNED_JOBS_MIN: usize = 4;
/// The number of finished jobs that a new queue keeps in memory.
const REMEMBERED: usize = limits::FINISHED_JOBS_DEFAULT as usize;

/// An observable output of a step.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Answer {
    /// For each job of the batch, whether it was a duplicate.
    Enqueued(Vec<bool>),
    /// The delivered jobs in order, each with its id, token and attempt number.
    Delivered(Worker, Vec<(Id, Token, u32)>),
    /// For each outcome in a worker's report, whether the queue accepted it.
    Reported(Vec<bool>),
    /// The leases that were resumed, and the leases that were lost.
    Resumed(Vec<(Id, Token)>, Vec<(Id, Token)>),
    /// A reply that contains a job: the request number, the job's id and its state.
    Job(u64, Id, JobState),
    /// The request succeeded and affected this many items.
    Done(u64),
    /// The job at this index of the batch is invalid.
    BadJob(usize),
    /// The batch would exceed a length limit.
    OverLimit,
    /// The job does not exist.
    NoJob(Id),
    /// The request is not allowed in the job's current state.
    WrongState(Id, JobState),
    /// A request that was waiting for the job to finish is notified that the job was deleted.
    Gone(u64, Id),
    /// The worker is asked to stop running the job.
    CancelRun(Worker, Id, Token),
    /// The lease ended without a report from the worker.
    LeaseEnded(Worker, Id, Token),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) worker: Worker,
    pub(crate) token: Token,
    pub(crate) cancel: bool,
    /// Whether the lease was loaded from the store at a restart and its worker has not reconnected since. If
    /// such a lease expires, that does not count as a worker crash.
    recovered: bool,
    /// Whether the job had been lost twice when this server delivered it.
    is_suspect: bool,
    /// Whether the worker has held another such job at the same time.
    is_shared: bool,
}

/// The state of a job in the model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Status {
    Waiting,
    Running(Lease),
    /// The job is dead. The number orders dead jobs by the time they died or were updated.
    Dead(u64),
    /// The job has finished and is stored until the given time.
    Kept(JobState, u64),
    /// The job has finished and is stored for the queue's retention.
    InHistory(JobState),
    /// The job has finished, and is stored by default since the given epoch. It may also be in memory.
    Archived(JobState, u64),
    /// The job has finished and is kept only in memory.
    Remembered(JobState),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Job {
    pub(crate) spec: Spec,
    pub(crate) run_at: u64,
    pub(crate) enqueued_at: u64,
    pub(crate) expires_at: Option<u64>,
    pub(crate) max_attempts: u32,
    pub(crate) attempts: u32,
    pub(crate) crashes: u32,
    /// Whether the job was scheduled or delayed, as opposed to being ready on arrival.
    pub(crate) timed: bool,
    pub(crate) arrival: u64,
    /// Whether the job has been updated while it was dead.
    pub(crate) was_corrected: bool,
    pub(crate) ended_at: Option<u64>,
    pub(crate) status: Status,
}

/// Counters since the last restart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) enqueued: u64,
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
    pub(crate) dead: u64,
}

/// The reference model of a queue.
#[derive(Debug, Clone)]
pub(crate) struct Naive {
    /// Whether the real queue may keep only a few jobs in memory. This does not change the expected
    /// behaviour.
    pub(crate) tiny: bool,
    /// Whether the ids of removed jobs are checked for duplicates for the whole test case.
    pub(crate) remembers: bool,
    /// The removed jobs whose ids are still checked for duplicates, each with its final state. `None` means
    /// that the job was deleted.
    pub(crate) gone: BTreeMap<Id, Option<JobState>>,
    pub(crate) wall: u64,
    pub(crate) mono: u64,
    pub(crate) epoch: u64,
    deliveries: u64,
    /// The number of suspects that each worker has survived since it was last lost with one.
    survived: BTreeMap<Worker, usize>,
    arrivals: u64,
    pub(crate) steps: u64,
    pub(crate) jobs: BTreeMap<Id, Job>,
    /// The finished jobs in memory, oldest first. `None` marks a job that was retried or deleted since.
    pub(crate) remembered: Vec<Option<Id>>,
    pub(crate) remembered_max: usize,
    /// The index in `remembered` of the first job whose archiving is not durable. It stays in memory.
    pub(crate) uncommitted: Option<usize>,
    /// When a job was last archived, for each state and epoch. The jobs of such a page are deleted together.
    pub(crate) archived_at: BTreeMap<(JobState, u64), u64>,
    pub(crate) retention: Retention,
    pub(crate) paused: bool,
    pub(crate) length_limits: LengthLimits,
    deadlines: BTreeMap<Worker, u64>,
    /// The requests that wait for a job to finish, as pairs of request number and job id.
    pub(crate) watchers: BTreeSet<(u64, Id)>,
    /// All tokens that were issued for each job, oldest first.
    tokens: BTreeMap<Id, Vec<Token>>,
    pub(crate) totals: Totals,
    /// The leases that the worker sent with its report or resume request in the last step.
    pub(crate) presented: Vec<(Id, Token)>,
    /// The outputs of the last step.
    pub(crate) answers: Vec<Answer>,
}

impl Naive {
    pub(crate) fn new(tiny: bool, remembers: bool) -> Naive {
        Naive {
            tiny,
            remembers,
            gone: BTreeMap::new(),
            wall: WALL_START_MS,
            mono: 0,
            epoch: 1,
            deliveries: 0,
            survived: BTreeMap::new(),
            arrivals: 0,
            steps: 0,
            jobs: BTreeMap::new(),
            remembered: Vec::new(),
            remembered_max: REMEMBERED,
            uncommitted: None,
            archived_at: BTreeMap::new(),
            retention: Retention::default(),
            paused: false,
            length_limits: LengthLimits::default(),
            deadlines: BTreeMap::new(),
            watchers: BTreeSet::new(),
            tokens: BTreeMap::new(),
            totals: Totals::default(),
            presented: Vec::new(),
            answers: Vec::new(),
        }
    }

    /// Executes one step and then applies any deadlines that have passed.
    pub(crate) fn step(&mut self, step: &Step) {
        self.steps += 1;
        self.answers.clear();
        self.presented.clear();
        self.execute(step);
        self.apply_deadlines();
        self.uncommitted = None;
        self.trim();
    }

    fn execute(&mut self, step: &Step) {
        match step {
            Step::Enqueue(batch) => self.enqueue(batch),
            Step::Fetch { worker, slots } => self.fetch(*worker, *slots),
            Step::Slow { worker, slots, id } => {
                self.fetch(*worker, *slots);
                self.delete(*id);
            }
            Step::FetchBeforeCommit { batch, worker, slots } => {
                self.enqueue(batch);
                self.fetch(*worker, *slots);
            }
            Step::Uncommitted(steps) => steps.iter().for_each(|step| {
                self.execute(step);
                self.apply_deadlines();
            }),
            Step::LateFetch { worker, slots, ms } => {
                (self.wall, self.mono) = (self.wall + ms, self.mono + ms);
                self.apply_deadlines();
                self.fetch(*worker, *slots);
            }
            Step::Report(reports) => self.report(reports),
            Step::Renew(worker) => self.set_deadline(*worker, LEASE_MS),
            Step::Away(worker) => self.set_deadline(*worker, GRACE_MS),
            Step::Lost(worker) => self.lost(*worker),
            Step::Resume { worker, keeps, stale } => self.resume(*worker, keeps, *stale),
            Step::Cancel(id) => self.cancel(*id),
            Step::Retry(id) => self.retry(*id, false),
            Step::ResetAndRetry(id) => self.retry(*id, true),
            Step::Update(id, priority, delay_ms) => self.update(*id, *priority, *delay_ms),
            Step::Delete(id) => self.delete(*id),
            Step::RetryDead(count) => {
                let dead = self.dead(*count);
                dead.iter().for_each(|id| self.revive(*id));
                self.answers.push(Answer::Done(dead.len() as u64));
            }
            Step::DeleteDead(count) => {
                let dead = self.dead(*count);
                dead.iter().for_each(|id| self.leave(*id, true));
                self.answers.push(Answer::Done(dead.len() as u64));
            }
            Step::Purge(all) => self.purge(*all),
            Step::LimitLength(limits) => self.limit_length(*limits),
            Step::Watch(id) => self.watch(*id),
            Step::Unwatch(nth) => {
                if let Some(watcher) = self.watcher(*nth) {
                    self.watchers.remove(&watcher);
                }
            }
            Step::Pause(paused) => {
                self.paused = *paused;
                self.answers.push(Answer::Done(1));
            }
            Step::Remember(count) => {
                self.remembered_max = *count;
                self.trim();
                self.answers.push(Answer::Done(1));
            }
            Step::Retain(change) => {
                self.retention = change.apply_to(self.retention);
                self.answers.push(Answer::Done(1));
            }
            Step::Evict => self.evict(),
            Step::Pass { wall_ms, mono_ms } => {
                (self.wall, self.mono) = (self.wall + wall_ms, self.mono + mono_ms);
            }
            Step::Restart => self.restart(),
        }
    }

    /// Returns the watcher at index `nth` modulo the number of watchers.
    pub(crate) fn watcher(&self, nth: usize) -> Option<(u64, Id)> {
        self.watchers.iter().nth(nth % self.watchers.len().max(1)).copied()
    }

    /// Returns the `count` oldest dead jobs.
    pub(crate) fn dead(&self, count: usize) -> Vec<Id> {
        let order = |job: &Job| if let Status::Dead(order) = job.status { Some(order) } else { None };
        let mut dead: Vec<_> = self.jobs.iter().filter_map(|(id, job)| Some((order(job)?, *id))).collect();
        dead.sort_unstable();
        dead.into_iter().take(count).map(|(_, id)| id).collect()
    }

    /// Returns whether a job becomes due, a lease expires or a retention period ends within `ms`.
    pub(crate) fn is_eventful_within(&self, ms: u64) -> bool {
        let soon = |at: u64| at > self.wall && at <= self.wall + ms;
        let event = |job: &Job| match job.status {
            Status::Waiting => soon(job.run_at),
            _ => self.deleted_at(job).is_some_and(soon),
        };
        self.jobs.values().any(event) || self.deadlines.values().any(|at| *at <= self.mono + ms)
    }

    /// Counts the waiting jobs that expire within `ms`.
    pub(crate) fn expiring_within(&self, ms: u64) -> usize {
        let soon = |job: &&Job| job.expires_at.is_some_and(|at| at <= self.wall + ms);
        self.jobs.values().filter(|job| job.status == Status::Waiting).filter(soon).count()
    }

    /// Counts the unfinished jobs that were scheduled or delayed.
    pub(crate) fn timed(&self) -> usize {
        let open = |job: &&Job| matches!(job.status, Status::Waiting | Status::Running(_));
        self.jobs.values().filter(open).filter(|job| job.timed).count()
    }

    /// Returns the ready jobs in delivery order.
    pub(crate) fn available(&self) -> Vec<Id> {
        let ready = |job: &Job| job.status == Status::Waiting && job.run_at <= self.wall;
        let mut ready: Vec<_> = self.jobs.iter().filter(|(_, job)| ready(job)).collect();
        // Sort by descending priority, then by the time at which the job became ready.
        ready.sort_by_key(|(_, job)| (-i16::from(job.spec.priority), job.run_at, job.timed, job.arrival));
        ready.into_iter().map(|(id, _)| *id).collect()
    }

    /// Returns the state of a job, or `None` if the job is unknown.
    pub(crate) fn state(&self, id: Id) -> Option<JobState> {
        let Some(job) = self.jobs.get(&id) else { return self.gone.get(&id).copied().flatten() };
        Some(match &job.status {
            Status::Waiting if job.run_at <= self.wall => JobState::Ready,
            Status::Waiting if job.attempts > 0 => JobState::Retrying,
            Status::Waiting => JobState::Scheduled,
            Status::Running(_) => JobState::Running,
            Status::Dead(_) => JobState::Dead,
            Status::Kept(state, _) | Status::Archived(state, _) => *state,
            Status::InHistory(state) | Status::Remembered(state) => *state,
        })
    }

    pub(crate) fn arrival(&mut self) -> u64 {
        self.arrivals += 1;
        self.arrivals
    }

    fn enqueue(&mut self, batch: &Batch) {
        if let Some(bad) = batch.jobs.iter().position(|spec| spec.bad) {
            return self.answers.push(Answer::BadJob(bad));
        }
        if !self.has_room_for(batch) {
            return self.answers.push(Answer::OverLimit);
        }
        let mut repeats = Vec::new();
        let mut scheduled = Vec::new();
        for spec in &batch.jobs {
            let known = self.is_duplicate(spec.id);
            repeats.push(known);
            if known {
                continue;
            }
            let run_at = match spec.start {
                Start::Now | Start::Past => self.wall,
                Start::After(ms) | Start::At(ms) => self.wall + ms,
            };
            let job = Job {
                run_at,
                enqueued_at: self.wall,
                expires_at: spec.expires_ms.map(|ms| self.wall + ms),
                max_attempts: spec.max_attempts,
                attempts: 0,
                crashes: 0,
                timed: run_at > self.wall,
                arrival: self.arrival(),
                was_corrected: false,
                ended_at: None,
                status: Status::Waiting,
                spec: spec.clone(),
            };
            if job.timed {
                scheduled.push((run_at, spec.id));
            }
            self.jobs.insert(spec.id, job);
            self.totals.enqueued += 1;
        }
        self.align_due_times(scheduled);
        self.answers.push(Answer::Enqueued(repeats));
    }

    fn fetch(&mut self, worker: Worker, slots: usize) {
        let mut delivered = Vec::new();
        let next = if self.paused { Vec::new() } else { self.available() };
        for id in next {
            if delivered.len() == slots {
                break;
            }
            let is_suspect = self.job(id).crashes + 1 >= limits::CRASHES_MAX;
            let mut suspects = self.held_by(worker);
            suspects.retain(|id| is_suspect && self.lease(*id).is_some_and(|lease| lease.is_suspect));
            if suspects.len() > self.survived.get(&worker).copied().unwrap_or(0) {
                self.wait_for(id, limits::SUSPECT_WAIT_MS);
                continue;
            }
            for other in &suspects {
                if let Status::Running(lease) = &mut self.job(*other).status {
                    lease.is_shared = true;
                }
            }
            let is_shared = !suspects.is_empty();
            self.deliveries += 1;
            let token = Token { epoch: self.epoch, delivery: self.deliveries };
            self.tokens.entry(id).or_default().push(token);
            let deadline = self.deadlines.entry(worker).or_default();
            *deadline = (*deadline).max(self.mono + LEASE_MS);
            if let Some(job) = self.jobs.get_mut(&id) {
                job.status = Status::Running(Lease {
                    worker,
                    token,
                    cancel: false,
                    recovered: false,
                    is_suspect,
                    is_shared,
                });
                delivered.push((id, token, job.attempts + 1));
            }
        }
        if slots > 0 {
            self.answers.push(Answer::Delivered(worker, delivered));
        }
    }

    fn lease(&self, id: Id) -> Option<&Lease> {
        match &self.jobs.get(&id)?.status {
            Status::Running(lease) => Some(lease),
            _ => None,
        }
    }

    /// Returns the valid or stale token that `token_choice` selects for a job.
    fn token(&self, id: Id, token_choice: TokenChoice) -> Token {
        let known = self.tokens.get(&id).map(Vec::as_slice).unwrap_or_default();
        let latest = known.last().copied().unwrap_or(Token { epoch: self.epoch, delivery: 1 });
        match token_choice {
            TokenChoice::Latest => latest,
            TokenChoice::Earlier => {
                known.iter().rev().nth(1).copied().unwrap_or(Token { epoch: 0, delivery: 1 })
            }
            TokenChoice::OtherEpoch => Token { epoch: latest.epoch + 1, ..latest },
            TokenChoice::Next => Token { delivery: latest.delivery + 1, ..latest },
        }
    }

    fn report(&mut self, reports: &[(Id, TokenChoice, End)]) {
        self.presented =
            reports.iter().map(|(id, token_choice, _)| (*id, self.token(*id, *token_choice))).collect();
        let mut results = Vec::new();
        for ((id, token), (_, _, end)) in self.presented.clone().into_iter().zip(reports) {
            let lease = self.lease(id).filter(|lease| lease.token == token).cloned();
            results.push(lease.is_some());
            if let Some(lease) = lease {
                self.end_lease(lease.worker, id);
                self.conclude(id, &lease, end);
            }
        }
        self.answers.push(Answer::Reported(results));
    }

    fn conclude(&mut self, id: Id, lease: &Lease, end: &End) {
        *self.survived.entry(lease.worker).or_default() +=
            usize::from(lease.is_suspect && *end != End::Released);
        if lease.cancel && *end != End::Done {
            return self.end(id, JobState::Cancelled);
        }
        match end {
            End::Done => {
                self.totals.succeeded += 1;
                self.use_attempt(id);
                self.end(id, JobState::Succeeded);
            }
            End::Retry(wait) => {
                self.totals.failed += 1;
                let job = self.use_attempt(id);
                if job.attempts >= job.max_attempts {
                    self.mark_dead(id);
                } else {
                    let wait = wait.unwrap_or(job.spec.backoff_ms);
                    self.wait_for(id, wait);
                }
            }
            End::Snooze(ms) => self.wait_for(id, *ms),
            End::Dead => {
                self.totals.failed += 1;
                self.use_attempt(id);
                self.mark_dead(id);
            }
            End::Cancelled => self.end(id, JobState::Cancelled),
            End::Released => self.job(id).status = Status::Waiting,
        }
    }

    pub(crate) fn job(&mut self, id: Id) -> &mut Job {
        self.jobs.get_mut(&id).expect("the caller checked that the job exists")
    }

    fn use_attempt(&mut self, id: Id) -> &mut Job {
        let job = self.job(id);
        job.attempts += 1;
        job
    }

    fn wait_for(&mut self, id: Id, ms: u64) {
        let (run_at, arrival) = (self.wall + ms, self.arrival());
        let job = self.job(id);
        (job.run_at, job.timed, job.arrival, job.status) = (run_at, true, arrival, Status::Waiting);
    }

    fn mark_dead(&mut self, id: Id) {
        self.totals.dead += 1;
        let (order, wall) = (self.arrival(), self.wall);
        let job = self.job(id);
        (job.status, job.ended_at) = (Status::Dead(order), Some(wall));
        self.notify_watchers(id, JobState::Dead);
    }

    pub(crate) fn notify_watchers(&mut self, id: Id, state: JobState) {
        for request in self.watchers_of(id) {
            self.answers.push(Answer::Job(request, id, state));
        }
    }

    /// Removes and returns the requests that wait for a job to finish.
    pub(crate) fn watchers_of(&mut self, id: Id) -> Vec<u64> {
        let of = |(_, watched): &&(u64, Id)| *watched == id;
        let requests = self.watchers.iter().filter(of).map(|(request, _)| *request).collect();
        self.watchers.retain(|(_, watched)| *watched != id);
        requests
    }

    /// Ends the worker's lease on a job.
    fn end_lease(&mut self, worker: Worker, id: Id) {
        let others = self.held_by(worker).into_iter().filter(|other| *other != id).count();
        if others == 0 {
            self.deadlines.remove(&worker);
        }
        // Put the job back into the waiting state. The caller may then give it another state.
        self.job(id).status = Status::Waiting;
    }

    fn held_by(&self, worker: Worker) -> Vec<Id> {
        let mine = |id: &Id| self.lease(*id).is_some_and(|lease| lease.worker == worker);
        self.jobs.keys().copied().filter(mine).collect()
    }

    fn set_deadline(&mut self, worker: Worker, ms: u64) {
        let deadline = self.mono + ms;
        self.deadlines.entry(worker).and_modify(|at| *at = deadline);
    }

    fn lost(&mut self, worker: Worker) {
        let has_neighbours = self.held_by(worker).len() > 1;
        for id in self.held_by(worker) {
            let Some(lease) = self.lease(id).cloned() else { continue };
            self.end_lease(worker, id);
            self.answers.push(Answer::LeaseEnded(worker, id, lease.token));
            self.totals.failed += 1;
            if lease.is_suspect {
                self.survived.remove(&worker);
            }
            let job = self.job(id);
            let redelivers = job.spec.max_attempts > 1 && !job.spec.declines_redelivery();
            let is_crash = (!lease.recovered || redelivers) && !lease.is_shared;
            job.crashes += u32::from(is_crash);
            let is_spared = is_crash && has_neighbours && job.crashes == limits::CRASHES_MAX;
            job.attempts += u32::from(!redelivers && !lease.is_shared && !is_spared);
            let poison = is_crash && job.crashes >= limits::CRASHES_MAX;
            if lease.cancel {
                self.end(id, JobState::Cancelled);
            } else if is_spared {
                self.wait_for(id, limits::SUSPECT_WAIT_MS);
            } else if poison || job.attempts >= job.max_attempts {
                self.mark_dead(id);
            }
        }
    }

    fn resume(&mut self, worker: Worker, keeps: &BTreeSet<Id>, stale: Option<Id>) {
        let held = self.held_by(worker);
        let kept: Vec<Id> = held.iter().copied().filter(|id| keeps.contains(id)).collect();
        let mut presented: Vec<_> =
            kept.iter().map(|id| (*id, self.token(*id, TokenChoice::Latest))).collect();
        // Add an invalid lease, which is either outdated or belongs to another worker.
        let wrong = stale.filter(|id| !kept.contains(id)).map(|id| {
            let mine = self.lease(id).is_some_and(|lease| lease.worker == worker);
            (id, self.token(id, if mine { TokenChoice::Earlier } else { TokenChoice::Latest }))
        });
        let mut answers = (presented.clone(), Vec::new());
        presented.extend(wrong);
        answers.1.extend(wrong);
        self.presented = presented;
        for id in &kept {
            if let Status::Running(lease) = &mut self.job(*id).status {
                lease.recovered = false;
                let lease = lease.clone();
                if lease.cancel {
                    self.answers.push(Answer::CancelRun(worker, *id, lease.token));
                }
            }
        }
        // If the worker does not list a leased job, it never received that job. The job becomes ready again
        // unless it was cancelled.
        for id in held.into_iter().filter(|id| !kept.contains(id)) {
            let cancel = self.lease(id).is_some_and(|lease| lease.cancel);
            self.end_lease(worker, id);
            if cancel {
                self.end(id, JobState::Cancelled);
            }
        }
        self.set_deadline(worker, LEASE_MS);
        self.answers.push(Answer::Resumed(answers.0, answers.1));
    }

    /// Models a crash and restart, which preserves the store and loses all state in memory.
    fn restart(&mut self) {
        self.epoch += 1;
        (self.mono, self.deliveries) = (0, 0);
        self.watchers.clear();
        self.survived.clear();
        for id in std::mem::take(&mut self.remembered).into_iter().flatten() {
            self.leave_memory(id);
        }
        for job in self.jobs.values_mut() {
            if let Status::Running(lease) = &mut job.status {
                (lease.recovered, lease.is_suspect, lease.is_shared) = (true, false, false);
            }
        }
        self.deadlines.values_mut().for_each(|at| *at = LEASE_MS);
        self.totals = Totals::default();
    }

    /// Expires the leases, jobs and retention periods whose deadlines have passed.
    fn apply_deadlines(&mut self) {
        let overdue: Vec<Worker> =
            self.deadlines.iter().filter(|(_, at)| **at <= self.mono).map(|(worker, _)| *worker).collect();
        overdue.into_iter().for_each(|worker| self.lost(worker));
        let expired =
            |job: &Job| job.status == Status::Waiting && job.expires_at.is_some_and(|at| at <= self.wall);
        let mut expired: Vec<_> =
            self.jobs.iter().filter(|(_, job)| expired(job)).map(|(id, job)| (job.expires_at, *id)).collect();
        expired.sort_unstable();
        expired.into_iter().for_each(|(_, id)| self.end(id, JobState::Expired));
        self.apply_retention();
    }
}
