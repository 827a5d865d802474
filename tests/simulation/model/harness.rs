//! Runs the steps of the model test on the real queue, with a store that commits immediately.

use std::collections::{BTreeSet, VecDeque};

use windlass_core::id::{JobId, QueueName, RequestId, WorkerId};
use windlass_core::job::{JobSpec, Payload, RunAt};
use windlass_core::queue::{
    ChunkShape, Command, DispatchMode, Effects, Known, LoadFrom, Memory, NewJobs, PurgeStep, Queue,
    QueueConfig, QueueOutput, QueueRecord, Refusal, Release, Reply, Stored, Window, invariants, read,
};
use windlass_core::requests::{JobUpdate, SettingsChange};
use windlass_core::retry::Backoff;
use windlass_core::series::KindStats;
use windlass_core::store::keys::{self, region};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::wire::{ReportResult, Token, Verdict};

use crate::naive::{
    ALIGNED_JOBS_MIN, Answer, CHUNK_JOBS_MIN, GRACE_MS, Id, LEASE_MS, Naive, WAIT_MS, Worker,
};
use crate::steps::{self, End, Spec, Start, Step};

/// The queue's number in store keys.
pub(crate) const NO: u32 = 7;
/// The lowest job number whose id contains a timestamp. Jobs with smaller numbers get ids without one.
const FIRST_TIMED_ID: Id = 30;
/// How long the ids of finished jobs are checked for duplicates. No test case lasts this long.
const MEMORY_MS: u64 = 86_400_000;
/// The maximum number of rounds in one fetch. Each round loads more jobs from the store.
const ROUNDS_MAX: usize = 100;

/// The real queue with its store, clock and workers.
#[derive(Debug)]
pub(crate) struct Harness {
    pub(crate) queue: Queue,
    pub(crate) store: MemoryStore,
    pub(crate) now: Now,
    loads: VecDeque<LoadFrom>,
    /// The workers that wait for a wake-up. `woken` holds those that were woken and have not fetched since.
    pub(crate) waiting: BTreeSet<Worker>,
    pub(crate) woken: BTreeSet<Worker>,
    /// The outputs of the current step.
    pub(crate) answers: Vec<Answer>,
    delivered: Vec<(Id, Token, u32)>,
    drained: bool,
    /// The number of deliveries whose attempts have not appeared in the queue's statistics yet.
    uncounted: u64,
    /// Whether commits are held back. While this is set, effects that depend on a commit collect in `held`.
    holds_commits: bool,
    held: Vec<Effects>,
}

fn queue_config(epoch: u64, model: &Naive) -> QueueConfig {
    let window = match model.tiny {
        true => Window { jobs: 8, load: 4, ..Window::default() },
        false => Window::default(),
    };
    let ms = if model.remembers { MEMORY_MS } else { 0 };
    let memory = Memory { chosen_ms: ms, made_ms: ms, page: 5, ..Memory::default() };
    // With these small limits, most enqueued batches are stored as one multi-job record (a chunk), and some
    // need several.
    let chunk =
        ChunkShape { jobs_min: CHUNK_JOBS_MIN, jobs_max: 3, wait_ms: WAIT_MS, crowd_min: ALIGNED_JOBS_MIN };
    QueueConfig {
        epoch,
        seed: 11,
        lease_ms: LEASE_MS,
        resume_grace_ms: GRACE_MS,
        window,
        chunk,
        dispatch: DispatchMode::Fast,
        memory,
    }
}

pub(crate) fn job_id(id: Id) -> JobId {
    // Most ids contain a timestamp that is shortly after the start of the test case. If a job is enqueued
    // close to that time, it can be found by the timestamp. A job that is enqueued later needs an index
    // entry.
    //
    // The timestamps are 4 ms apart. A chunk gets a Bloom filter only if its ids span a short time, so this
    // spacing produces chunks with and without a filter. Ids sort in the same order as job numbers.
    match id {
        0..FIRST_TIMED_ID => JobId(u128::from(id).to_be_bytes()),
        _ => JobId::v7(Timestamp(crate::naive::WALL_START_MS + u64::from(id) * 4), u128::from(id)),
    }
}

fn worker_id(worker: Worker) -> WorkerId {
    WorkerId([worker; 16])
}

impl Harness {
    pub(crate) fn new(model: &Naive) -> Harness {
        let now = Now { wall: Timestamp(model.wall), mono: Mono(model.mono) };
        let (queue, effects) = Queue::create(QueueName::default(), NO, queue_config(1, model), now);
        let mut harness = Harness {
            queue,
            store: MemoryStore::new(),
            now,
            loads: VecDeque::new(),
            waiting: BTreeSet::new(),
            woken: BTreeSet::new(),
            answers: Vec::new(),
            delivered: Vec::new(),
            drained: false,
            uncounted: 0,
            holds_commits: false,
            held: Vec::new(),
        };
        harness.take(effects);
        harness
    }

    /// Executes a step on the real queue. The model has already executed the same step.
    pub(crate) fn step(&mut self, step: &Step, model: &Naive) {
        self.answers.clear();
        let reply = RequestId(model.steps);
        match step {
            Step::Slow { worker, slots, id } => self.fetch_slowly(*worker, *slots, *id, reply),
            Step::FetchBeforeCommit { batch, worker, slots } => {
                self.fetch_early(batch, *worker, *slots, reply);
            }
            Step::Uncommitted(steps) => self.without_commits(|harness| {
                for step in steps {
                    match step {
                        Step::Enqueue(batch) => harness.enqueue(batch, reply),
                        order => harness.order(order, reply),
                    }
                }
            }),
            Step::Enqueue(batch) => self.enqueue(batch, reply),
            Step::Fetch { worker, slots } => self.fetch(*worker, *slots),
            Step::LateFetch { worker, slots, .. } => {
                self.now = Now { wall: Timestamp(model.wall), mono: Mono(model.mono) };
                self.fetch(*worker, *slots);
            }
            Step::Report(reports) => {
                let verdicts = reports.iter().map(|(_, _, end)| verdict(end));
                let presented = model.presented.iter();
                let outcomes =
                    presented.zip(verdicts).map(|((id, token), v)| (job_id(*id), *token, v)).collect();
                self.apply(Command::Report { reply, outcomes });
            }
            Step::Renew(worker) => self.apply(Command::Renew { worker: worker_id(*worker) }),
            Step::Away(worker) => self.leaves(*worker, Command::Away { worker: worker_id(*worker) }),
            Step::Lost(worker) => {
                self.leaves(
                    *worker,
                    Command::Lost { worker: worker_id(*worker), why: "unplugged".to_owned() },
                );
            }
            Step::Resume { worker, .. } => {
                let leases = model.presented.iter().map(|(id, token)| (job_id(*id), *token)).collect();
                self.apply(Command::Resume { worker: worker_id(*worker), leases, reply });
            }
            // Handled by `suite`, which compares the model's watchers before and after the step to find the
            // removed one, and then calls `unwatch`.
            Step::Unwatch(_) => {}
            Step::Pass { .. } => {
                self.now = Now { wall: Timestamp(model.wall), mono: Mono(model.mono) };
                self.apply(Command::Tick);
            }
            Step::Evict => self.apply(Command::EvictFinished(keys::PAGES_END)),
            Step::Restart => self.restart(model),
            order => self.order(order, reply),
        }
        self.check_statistics(matches!(step, Step::Restart));
    }

    /// Checks that the histograms count each delivery once, when its attempt has ended. A restart forgets the
    /// deliveries.
    fn check_statistics(&mut self, has_restarted: bool) {
        let (kinds, running) = (self.queue.take_stats().kinds, self.queue.running().count() as u64);
        let ended: u64 = kinds.values().flat_map(|kind| kind.outcomes).sum();
        let counted = |of: fn(&KindStats) -> u64| kinds.values().map(of).sum::<u64>();
        assert_eq!((counted(|kind| kind.wait.count()), counted(|kind| kind.run.count())), (ended, ended));
        assert!(
            has_restarted || self.uncounted == ended + running,
            "{ended} attempts ended and {running} run"
        );
        self.uncounted = running;
    }

    /// Executes several commands before the first of them becomes durable.
    fn without_commits(&mut self, commands: impl FnOnce(&mut Harness)) {
        self.holds_commits = true;
        commands(self);
        self.holds_commits = false;
        std::mem::take(&mut self.held).into_iter().for_each(|effects| self.take(effects));
        self.load();
    }

    /// Executes an operator command.
    fn order(&mut self, step: &Step, reply: RequestId) {
        match step {
            Step::Cancel(id) => {
                let (id, known) = self.known(*id);
                self.apply(Command::Cancel { reply, id, known });
            }
            Step::Retry(id) => {
                let (id, known) = self.known(*id);
                self.apply(Command::Retry { reply, id, known });
            }
            Step::ResetAndRetry(id) => {
                let (id, known) = self.known(*id);
                self.apply(Command::ResetAndRetry { reply, id, known });
            }
            Step::Update(id, priority, delay_ms) => {
                let ((id, known), mut update) = (self.known(*id), Box::<JobUpdate>::default());
                (update.priority, update.run_at) = (Some(*priority), delay_ms.map(RunAt::AfterMs));
                self.apply(Command::Update { reply, id, known, update, only_unstarted: false });
            }
            Step::Delete(id) => {
                let (id, known) = self.known(*id);
                self.apply(Command::Delete { reply, id, known });
            }
            Step::Watch(id) => {
                let (id, known) = self.known(*id);
                self.apply(Command::Watch { reply, id, known });
            }
            Step::RetryDead(count) => {
                let dead = self.region(region::DEAD, *count).0;
                self.apply(Command::RetryDead { reply, dead });
            }
            Step::DeleteDead(count) => {
                let dead = self.region(region::DEAD, *count).0;
                self.apply(Command::DeleteDead { reply, dead });
            }
            Step::Purge(all) => self.purge(*all, reply),
            Step::LimitLength(limits) => self.apply(Command::change_settings(reply, *limits)),
            Step::Pause(paused) => {
                self.apply(Command::change_settings(reply, SettingsChange::pausing(*paused)));
            }
            Step::Retain(change) => self.apply(Command::change_settings(reply, *change)),
            Step::Remember(count) => {
                let finished_max = u32::try_from(*count).expect("the generated count is small");
                self.apply(Command::change_settings(reply, SettingsChange::keeping_finished(finished_max)));
            }
            _ => unreachable!("the other steps are not operator commands"),
        }
    }

    /// Runs all steps of a purge, and adds up their replies.
    fn purge(&mut self, all: bool, reply: RequestId) {
        let mut next = Some(PurgeStep::first(self.now.wall, all));
        while let Some(step) = next {
            let found = step.read(&self.store, NO).expect("the memory store can be read");
            self.apply(Command::Purge { reply, step: Box::new(step), found });
            next = step.next(&self.store, NO).expect("the memory store can be read");
        }
        let replies = self.answers.extract_if(.., |answer| matches!(answer, Answer::Done(_)));
        let count = replies.map(|answer| if let Answer::Done(count) = answer { count } else { 0 }).sum();
        self.answers.push(Answer::Done(count));
    }

    pub(crate) fn unwatch(&mut self, (request, id): (u64, Id)) {
        self.apply(Command::Unwatch { reply: RequestId(request), id: job_id(id) });
    }

    fn leaves(&mut self, worker: Worker, command: Command) {
        self.waiting.remove(&worker);
        self.woken.remove(&worker);
        self.apply(command);
    }

    fn enqueue(&mut self, batch: &steps::Batch, reply: RequestId) {
        let jobs: Vec<JobSpec> = batch.jobs.iter().map(|spec| self.spec(spec)).collect();
        let suspects = self.queue.suspects(jobs.iter().filter_map(|job| job.id));
        let known = read::known(&self.store, NO, &suspects).expect("the memory store can be read");
        let new = NewJobs { jobs, known, alongside: Vec::new(), receipts: Vec::new() };
        self.apply(Command::Enqueue { reply, new });
    }

    /// Fetches until the worker's slots are full or the queue has no more jobs. If jobs must first be loaded
    /// from the store, the queue wakes the worker, which then fetches again.
    fn fetch(&mut self, worker: Worker, slots: usize) {
        self.delivered.clear();
        for _ in 0..ROUNDS_MAX {
            self.waiting.remove(&worker);
            self.woken.remove(&worker);
            let left =
                u32::try_from(slots - self.delivered.len().min(slots)).expect("the slot count is small");
            self.drained = false;
            self.apply(Command::Fetch { worker: worker_id(worker), slots: left });
            if left == 0 || !self.woken.contains(&worker) {
                break;
            }
        }
        if slots > 0 {
            self.answers.push(Answer::Delivered(worker, std::mem::take(&mut self.delivered)));
        }
    }

    /// Enqueues jobs, and fetches before they are committed. The delivery may follow the commit.
    fn fetch_early(&mut self, batch: &steps::Batch, worker: Worker, slots: usize, reply: RequestId) {
        self.without_commits(|harness| {
            harness.enqueue(batch, reply);
            harness.fetch(worker, slots);
        });
        for answer in &mut self.answers {
            if let Answer::Delivered(_, jobs) = answer {
                jobs.append(&mut self.delivered);
            }
        }
    }

    /// Starts a fetch and deletes job `id` after the store was scanned but before the queue receives the
    /// result of the scan.
    fn fetch_slowly(&mut self, worker: Worker, slots: usize, id: Id, reply: RequestId) {
        self.waiting.remove(&worker);
        self.woken.remove(&worker);
        self.delivered.clear();
        let wanted = u32::try_from(slots).expect("the slot count is small");
        self.apply_one(Command::Fetch { worker: worker_id(worker), slots: wanted });
        let first = std::mem::take(&mut self.delivered);
        let scans: Vec<_> = self.loads.drain(..).collect();
        let scans: Vec<_> = scans.into_iter().map(|from| (from.clone(), self.scan(from))).collect();
        let (id, known) = self.known(id);
        self.apply_one(Command::Delete { reply, id, known });
        for (from, (found, exhausted)) in scans {
            self.apply_one(Command::Loaded { from, found, exhausted });
        }
        self.load();
        let left = slots - first.len().min(slots);
        if left > 0 && self.woken.contains(&worker) {
            self.fetch(worker, left);
        } else {
            self.answers.push(Answer::Delivered(worker, Vec::new()));
        }
        if let Some(Answer::Delivered(_, jobs)) = self.answers.last_mut() {
            jobs.splice(0..0, first);
        }
    }

    fn apply(&mut self, command: Command) {
        self.apply_one(command);
        self.load();
    }

    fn load(&mut self) {
        while let Some(from) = self.loads.pop_front() {
            let (found, exhausted) = self.scan(from.clone());
            self.apply_one(Command::Loaded { from, found, exhausted });
        }
    }

    fn apply_one(&mut self, command: Command) {
        match self.queue.apply(self.now, command) {
            Ok(effects) => self.take(effects),
            Err(refusal) => self.answers.push(refused(&refusal)),
        }
        invariants::check(&self.queue).expect("the queue's invariants hold");
    }

    /// Commits the writes immediately and releases the outputs that waited for the commit.
    fn take(&mut self, effects: Effects) {
        assert_eq!(
            effects.ticket.is_some(),
            !effects.writes.is_empty(),
            "effects have a ticket exactly when they have writes"
        );
        let mut effects = effects;
        if self.holds_commits {
            for (when, out) in &effects.outs {
                if let QueueOutput::Deliver { jobs, .. } = out {
                    let runs_once = jobs.iter().any(|(job, ..)| job.max_attempts() == 1);
                    assert_eq!(*when != Release::Now, runs_once, "only a job with one attempt waits");
                }
            }
            let outs = std::mem::take(&mut effects.outs).into_iter();
            let (now, later) = outs.partition(|(when, _)| *when == Release::Now);
            effects.outs = later;
            self.held.push(effects);
            let now: Vec<(Release, QueueOutput)> = now;
            return now.into_iter().for_each(|(_, out)| self.release(out));
        }
        let (now, later): (Vec<_>, Vec<_>) =
            effects.outs.into_iter().partition(|(when, _)| *when == Release::Now);
        now.into_iter().for_each(|(_, out)| self.release(out));
        if let Some(ticket) = effects.ticket {
            let batch = Batch { writes: effects.writes, settles: effects.settles, ..Batch::default() };
            assert!(
                self.store.commit(vec![batch]).iter().all(Result::is_ok),
                "the memory store accepts every batch"
            );
            self.apply_one(Command::Durable(ticket));
        }
        for (when, out) in later {
            assert!(
                when <= Release::Durable(self.queue.tickets().1),
                "a reply waits for a ticket that was never written"
            );
            self.release(out);
        }
    }

    fn release(&mut self, out: QueueOutput) {
        match out {
            QueueOutput::Reply(request, reply) => self.answered(request, reply),
            QueueOutput::Deliver { worker, jobs, drained } => {
                self.uncounted += jobs.len() as u64;
                let jobs = jobs.into_iter().map(|(job, token, attempt)| (number(&job.id), token, attempt));
                self.delivered.extend(jobs);
                self.drained = drained;
                if drained {
                    self.waiting.insert(worker.0[0]);
                }
            }
            QueueOutput::WakeUp { worker } => {
                assert!(self.waiting.remove(&worker.0[0]), "the queue woke a worker that was not waiting");
                self.woken.insert(worker.0[0]);
            }
            QueueOutput::CancelRun { worker, id, token } => {
                self.answers.push(Answer::CancelRun(worker.0[0], number(&id), token));
            }
            QueueOutput::LeaseEnded { worker, id, token } => {
                self.answers.push(Answer::LeaseEnded(worker.0[0], number(&id), token));
            }
            QueueOutput::Load(from) => self.loads.push_back(from),
            QueueOutput::Died(_)
            | QueueOutput::Announced
            | QueueOutput::JobsEnded
            | QueueOutput::RunDeleted(_) => {}
            QueueOutput::Fault(text) => panic!("fault: {text}"),
        }
    }

    fn answered(&mut self, RequestId(request): RequestId, reply: Reply) {
        let leases =
            |leases: Vec<(JobId, Token)>| leases.iter().map(|(id, token)| (number(id), *token)).collect();
        self.answers.push(match reply {
            Reply::Enqueued(jobs) => Answer::Enqueued(jobs.iter().map(|job| job.duplicate).collect()),
            Reply::Reported(all) => {
                Answer::Reported(all.iter().map(|r| *r == ReportResult::Recorded).collect())
            }
            Reply::Resumed { kept, lost } => Answer::Resumed(leases(kept), leases(lost)),
            Reply::Job(job) => Answer::Job(request, number(&job.id), job.state),
            Reply::Done(count) => Answer::Done(count),
            Reply::Refused(Refusal::NoJob(id)) => Answer::Gone(request, number(&id)),
            Reply::Refused(other) => panic!("unexpected reply: {other}"),
            other @ (Reply::Saved(_)
            | Reply::Waits(_)
            | Reply::Declared(_)
            | Reply::Claimant(_)
            | Reply::Presence(_)) => {
                panic!("unexpected reply: {other:?}")
            }
        });
    }

    fn scan(&self, from: LoadFrom) -> (Vec<Stored>, bool) {
        // Ignore the requested cut-off time and also return jobs whose retention ends later. The queue then
        // knows exactly when the next retention period ends.
        if let LoadFrom::Kept { limit, .. } = from {
            let (low, high) = keys::kept_range(NO);
            let found = read::scan(&self.store, &low, &high, limit).expect("the memory store can be read");
            return (found.stored, found.exhausted);
        }
        let found = read::load(&self.store, NO, from).expect("the memory store can be read");
        (found.stored, found.exhausted)
    }

    /// Returns the first `limit` records in a key range of the store, and whether those are all of its
    /// records.
    pub(crate) fn region(&self, region: u8, limit: usize) -> (Vec<Stored>, bool) {
        let (low, high) = keys::queue_range(region, NO);
        let found = read::scan(&self.store, &low, &high, limit).expect("the memory store can be read");
        (found.stored, found.exhausted)
    }

    /// Looks up the record of a job by its id.
    pub(crate) fn stored(&self, id: &JobId) -> Known {
        read::by_id(&self.store, NO, &self.queue.lookup(*id)).expect("the memory store can be read")
    }

    /// Returns a job's id and its stored record, which the server passes to the queue with every command for
    /// that job.
    fn known(&self, id: Id) -> (JobId, Known) {
        let id = job_id(id);
        let known = if self.queue.may_store(&id) { self.stored(&id) } else { None };
        (id, known)
    }

    fn restart(&mut self, model: &Naive) {
        let record =
            self.store.get(&keys::queue_key(&QueueName::default())).expect("the memory store can be read");
        let record = QueueRecord::from_bytes(&record.expect("the queue record is stored"))
            .expect("the queue record is valid");
        self.now = Now { wall: Timestamp(model.wall), mono: Mono(model.mono) };
        self.loads.clear();
        self.waiting.clear();
        self.woken.clear();
        let config = queue_config(model.epoch, model);
        let begun = read::recover(&self.store, QueueName::default(), record, config, self.now);
        let (queue, effects) = begun.expect("recovery succeeds");
        self.queue = queue;
        self.take(effects);
        self.apply(Command::Tick);
    }

    fn spec(&self, spec: &Spec) -> JobSpec {
        let mut job = JobSpec::new(if spec.bad { "" } else { "work" }, payload(spec.id));
        job.id = Some(job_id(spec.id));
        job.priority = spec.priority;
        job.run_at = match spec.start {
            Start::Now => RunAt::Now,
            Start::Past => RunAt::At(Timestamp(self.now.wall.0 - 1)),
            Start::After(ms) => RunAt::AfterMs(ms),
            Start::At(ms) => RunAt::At(self.now.wall.plus_ms(ms)),
        };
        if spec.declines_redelivery() {
            job.meta_mut().redeliver = Some(false);
        }
        let options = job.options_mut();
        options.max_attempts = Some(spec.max_attempts);
        options.backoff = Some(Backoff::Fixed { delay_ms: spec.backoff_ms, jitter_percent: 0 });
        options.retention_ms = spec.retention_ms;
        options.expires_at = spec.expires_ms.map(|ms| self.now.wall.plus_ms(ms));
        job
    }
}

fn verdict(end: &End) -> Verdict {
    match end {
        End::Done => Verdict::Done(Some(Payload::json("2"))),
        End::Retry(retry_in_ms) => Verdict::Retry { error: "no".to_owned(), retry_in_ms: *retry_in_ms },
        End::Snooze(ms) => Verdict::Snooze { ms: *ms },
        End::Dead => Verdict::Dead { error: "never".to_owned() },
        End::Cancelled => Verdict::Cancelled { reason: "not needed".to_owned() },
        End::Released => Verdict::Released,
    }
}

fn refused(refusal: &Refusal) -> Answer {
    match refusal {
        Refusal::BadJob { index, .. } => Answer::BadJob(*index),
        Refusal::OverLimit(_) => Answer::OverLimit,
        Refusal::NoJob(id) => Answer::NoJob(number(id)),
        Refusal::WrongState { id, state, .. } | Refusal::TooLate { id, state, .. } => {
            Answer::WrongState(number(id), *state)
        }
        Refusal::TooManyWatchers(_)
        | Refusal::TooManyWatchersOfJob(..)
        | Refusal::TooManyGroups(_)
        | Refusal::BadGroups(_)
        | Refusal::StaleLease(_)
        | Refusal::KeyReused(_)
        | Refusal::NotUnique(_) => {
            panic!("unexpected refusal: the steps use few watchers and no groups, unique keys or signals")
        }
    }
}

/// Converts a real job id to the model's id.
pub(crate) fn number(id: &JobId) -> Id {
    id.0[15]
}

/// Looks up a job by id, first in memory and then in the store.
pub(crate) fn look(harness: &Harness, id: Id) -> Option<windlass_core::requests::JobView> {
    let id = job_id(id);
    if let Some(view) = harness.queue.view(&id) {
        return Some(view);
    }
    let stored = harness.stored(&id)?;
    assert!(harness.queue.may_store(&id), "job {id} is in the store, but `may_store` returns false");
    harness.queue.view_of(&stored)
}

/// Returns the payload of a job. Each job has a payload of a different size.
pub(crate) fn payload(id: Id) -> Payload {
    Payload::json("1".repeat(1 + usize::from(id)))
}
