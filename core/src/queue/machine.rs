//! Defines the state of a queue and its entry point, [`Queue::apply`], which turns one command into effects.

use super::admin::Attempts::{Keep, Reset};
use super::admission::ids::{Ids, Memory, Most};
use super::admission::length::{Drops, Length};
use super::admission::rerun::Reruns;
use super::admission::shortage::{Deliverable, ShortageState};
use super::admission::unique::KeyHolders;
use super::admission::{Admission, Origin};
use super::command::Command;
use super::effect::{Effects, QueueOutput, Refusal, Release, Reply, Ticket};
use super::ended::EndedJobs;
use super::ended::finished::ResultWaiters;
use super::id_map::{IdHash, IdMap};
use super::running::attempts::adopt_dead;
use super::running::lease_batches::LeaseBatches;
use super::running::leases::{Lease, LeaseNo, Leases};
use super::running::limiter::Limiter;
use super::running::stats::AttemptStats;
use super::running::suspects::Suspects;
use super::running::wake_ups::WaitingWorkers;
use super::steps::step_records::Steps;
use super::storage::chunks::{ChunkShape, Chunks, RemovedFromChunk};
use super::storage::cleaning::clean;
use super::storage::commits::CommitProgress;
use super::storage::record::QueueRecord;
use super::storage::split::BatchSize;
use super::storage::unflushed::Unflushed;
use super::waiting::expiries::Expiries;
use super::waiting::load::Loads;
use super::waiting::parking::Parking;
use super::waiting::ready::Ready;
use super::waiting::timers::Timers;
use crate::ends::JobEnd;
use crate::horizon::Hold;
use crate::id::{JobId, QueueName, RequestId};
use crate::job::{Job, JobSpec, encode_job};
use crate::limits;
use crate::requests::{DeclaredSettings, QueueDefaults, QueueEvents};
use crate::store::keys::{self, JobPosition, QueueNo};
use crate::store::{Epoch, Write};
use crate::time::{Mono, Now, Timestamp};
use crate::wire::Token;

/// The configuration with which a queue is created or recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueConfig {
    /// The epoch of the store, which is the first half of every lease token.
    pub epoch: Epoch,
    /// A random seed for retry jitter and hashing.
    pub seed: u64,
    /// How long a lease lasts without a renewal, in milliseconds. Defaults to [`limits::LEASE_MS_DEFAULT`].
    pub lease_ms: u64,
    /// How long a disconnected worker has to reconnect and resume its leases, in milliseconds. Defaults to
    /// [`limits::RESUME_GRACE_MS_DEFAULT`].
    pub resume_grace_ms: u64,
    /// The limits on how many ready jobs and delayed jobs are held in memory.
    pub window: Window,
    /// Settings for storing jobs that arrive together in one record.
    pub chunk: ChunkShape,
    /// Whether a job may be delivered before the job and its lease are durable.
    pub dispatch: DispatchMode,
    /// How long the ids of ended jobs are stored for duplicate detection.
    pub memory: Memory,
}

/// Decides when a leased job is delivered to its worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DispatchMode {
    /// Deliver immediately, even if the job is not durable yet. The lease record is written with the next
    /// group commit. This is correct only if no other server can take over the store.
    #[default]
    Fast,
    /// Deliver only when the job and its lease are durable. If another server has taken over the store
    /// unnoticed, the commit fails and this server delivers nothing.
    Safe,
}

/// The size limits of a window, which is the front of a backlog that a queue holds in memory. Tests use very
/// small windows, so that a few dozen jobs exercise code that would take thousands of jobs in production.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The maximum number of jobs in memory. Defaults to [`limits::WINDOW_JOBS`].
    pub jobs: usize,
    /// The maximum size of the jobs in memory, in bytes. Defaults to [`limits::WINDOW_BYTES`].
    pub bytes: usize,
    /// The number of jobs to load at a time when the window runs low. It must be less than `jobs`. Defaults
    /// to [`limits::WINDOW_LOAD_JOBS`].
    pub load: usize,
}

impl Default for Window {
    fn default() -> Window {
        Window { jobs: limits::WINDOW_JOBS, bytes: limits::WINDOW_BYTES, load: limits::WINDOW_LOAD_JOBS }
    }
}

/// The latest time at which the caller must send [`Command::Tick`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Deadline {
    /// The wall-clock deadline, for timers and expiries.
    pub wall: Option<Timestamp>,
    /// The monotonic deadline, for leases and rate limits.
    pub mono: Option<Mono>,
}

impl Deadline {
    /// Whether the deadline has been reached on either clock.
    pub fn is_due(&self, now: Now) -> bool {
        self.wall.is_some_and(|at| at <= now.wall) || self.mono.is_some_and(|at| at <= now.mono)
    }

    /// Whether a timer that is set for this deadline fires no later than `next`.
    pub fn is_in_time_for(&self, next: &Deadline) -> bool {
        let wall = next.wall.is_none_or(|at| self.wall.is_some_and(|armed| armed <= at));
        let mono = next.mono.is_none_or(|at| self.mono.is_some_and(|armed| armed <= at));
        wall && mono
    }
}

/// Counters since the server started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    /// The number of jobs that were enqueued.
    pub enqueued: u64,
    /// The number of jobs that succeeded.
    pub succeeded: u64,
    /// The number of attempts that failed or were lost.
    pub failed: u64,
    /// The number of jobs that became dead.
    pub dead: u64,
}

/// The location of a job in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobSlot {
    /// In the ready window.
    Ready(JobPosition, i8),
    /// In the timer window.
    Timer(JobPosition),
    /// Leased, with the number of the lease.
    Running(LeaseNo),
}

/// The state of one queue. The [module documentation](super) describes which jobs it holds in memory.
#[derive(Debug)]
pub struct Queue {
    pub(super) name: QueueName,
    pub(super) record: QueueRecord,
    /// Whether `record` has been written to the store.
    pub(super) recorded: bool,
    pub(super) config: QueueConfig,
    /// The next unused sequence number. It orders the jobs and is part of their keys.
    pub(super) next_seq: u64,
    pub(super) commits: CommitProgress,
    /// The location of each waiting or running job in memory.
    pub(super) slots: IdMap<JobSlot>,
    pub(super) ready: Ready,
    pub(super) chunks: Chunks,
    pub(super) timers: Timers,
    pub(super) leases: Leases,
    pub(super) lease_batches: LeaseBatches,
    pub(super) limiter: Limiter,
    pub(super) events: QueueEvents,
    pub(super) key_holders: KeyHolders,
    pub(super) reruns: Reruns,
    pub(super) suspects: Suspects,
    pub(super) steps: Steps,
    pub(super) warnings: std::collections::BTreeMap<super::JobWarning, JobId>,
    pub(super) ended: EndedJobs,
    pub(super) watchers: ResultWaiters,
    pub(super) unflushed: Unflushed,
    pub(super) ids: Ids,
    pub(super) expiries: Expiries,
    pub(super) loads: Loads,
    pub(super) parking: Parking,
    pub(super) drops: Drops,
    pub(super) admission: Admission,
    pub(super) shortage: ShortageState,
    /// The settings that the queue begins with.
    pub(super) defaults: QueueDefaults,
    pub(super) hold: Hold,
    pub(super) declared_settings: DeclaredSettings,
    pub(super) totals: Totals,
    pub(super) stats: AttemptStats,
    pub(super) waiting_workers: WaitingWorkers,
}

/// A placeholder for "when the current batch is durable". [`Queue::seal`] replaces it with the real ticket.
pub(super) const WITH_BATCH: Release = Release::Durable(Ticket::MAX);

/// Collects the effects of the current command.
#[derive(Debug, Default)]
pub(crate) struct EffectsBuilder {
    pub(super) writes: Vec<Write>,
    pub(super) outs: Vec<(Release, QueueOutput)>,
    /// Whether the command adds new work.
    pub(super) grows: bool,
    /// The events to publish for the jobs that have ended.
    pub(super) ended: Vec<JobSpec>,
    /// What the workflow coordinator must learn about jobs.
    pub(super) job_ends: Vec<JobEnd>,
    pub(super) size: BatchSize,
}

impl EffectsBuilder {
    pub(super) fn put(&mut self, key: bytes::Bytes, value: bytes::Bytes) {
        self.writes.push(Write::Put { key, value });
    }

    pub(super) fn delete(&mut self, key: bytes::Bytes) {
        self.writes.push(Write::Delete { key });
    }

    /// Adds a reply, which is held until the command's writes are durable.
    pub(super) fn reply(&mut self, request: RequestId, reply: Reply) {
        self.outs.push((WITH_BATCH, QueueOutput::Reply(request, reply)));
    }

    pub(super) fn now(&mut self, out: QueueOutput) {
        self.outs.push((Release::Now, out));
    }
}

impl Queue {
    /// Creates a queue, and returns it with the effects that store its record.
    pub fn create(name: QueueName, no: QueueNo, config: QueueConfig, now: Now) -> (Queue, Effects) {
        let mut queue = Queue::vacant(name, no, config, now);
        let mut fx = EffectsBuilder::default();
        queue.save_record(&mut fx);
        let effects = queue.seal(fx);
        (queue, effects)
    }

    pub(super) fn empty(name: QueueName, record: QueueRecord, config: QueueConfig, next_seq: u64) -> Queue {
        let seed = config.seed;
        Queue {
            ended: EndedJobs::new(seed, record.finished_max),
            name,
            record,
            recorded: true,
            config,
            next_seq,
            commits: CommitProgress::new(),
            slots: IdMap::with_hasher(IdHash::new(seed)),
            ready: Ready::new(config.window, seed),
            chunks: Chunks::new(seed),
            timers: Timers::new(config.window),
            leases: Leases::default(),
            lease_batches: LeaseBatches::default(),
            limiter: Limiter::default(),
            events: QueueEvents::default(),
            key_holders: KeyHolders::default(),
            reruns: Reruns::default(),
            suspects: Suspects::default(),
            steps: Steps::new(seed),
            warnings: std::collections::BTreeMap::new(),
            watchers: ResultWaiters::default(),
            unflushed: Unflushed::new(seed),
            ids: Ids::new(seed, config.memory),
            expiries: Expiries::default(),
            loads: Loads::default(),
            parking: Parking::default(),
            drops: Drops::default(),
            admission: Admission::default(),
            shortage: ShortageState::default(),
            defaults: QueueDefaults::default(),
            hold: Hold::Off,
            declared_settings: DeclaredSettings::default(),
            totals: Totals::default(),
            stats: AttemptStats::default(),
            waiting_workers: WaitingWorkers::default(),
        }
    }

    /// Applies one command and returns its effects.
    ///
    /// # Errors
    /// Returns a [`Refusal`] if the command is not allowed. The queue is then unchanged.
    pub fn apply(&mut self, now: Now, command: Command) -> Result<Effects, Refusal> {
        self.apply_as(now, command, Origin::Request)
    }

    /// Like [`apply`](Queue::apply), but the jobs of an enqueue have this origin.
    ///
    /// # Errors
    /// See [`apply`](Queue::apply).
    pub fn apply_as(&mut self, now: Now, command: Command, origin: Origin) -> Result<Effects, Refusal> {
        self.ids.set_now(now.wall);
        self.ready.set_now(now);
        if !matches!(command, Command::Enqueue { .. } | Command::Durable(_)) {
            // Any other command may have added or removed a worker, so the count of pending wake-ups may be
            // stale.
            self.waiting_workers.reset_woken();
        }
        // `Durable` does not process timers and expiries. They wait for the next command or tick.
        let processes_time = !matches!(command, Command::Durable(_));
        let mut fx = EffectsBuilder::default();
        self.commits.begin_command();
        self.execute(now, command, origin, &mut fx)?;
        if processes_time {
            self.pass_time(now, &mut fx);
        }
        self.advance(now, &mut fx);
        Ok(self.seal(fx))
    }

    fn execute(
        &mut self,
        now: Now,
        command: Command,
        origin: Origin,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        match command {
            Command::Enqueue { reply, new } => self.enqueue(now, reply, new, origin, fx)?,
            Command::Fetch { worker, slots } => {
                self.fetch(now, worker, Length { jobs: slots.into(), ..Length::MAX }, fx);
            }
            Command::Take { worker, max } => self.fetch(now, worker, max, fx),
            Command::Report { reply, outcomes } => self.report(now, reply, outcomes, fx),
            Command::Progress { id, token, percent, message } => self.progress(id, token, percent, message),
            Command::Renew { worker } => self.renew(now, &worker, fx),
            Command::ResumeRecovered { worker, leases } => self.resume_recovered(now, worker, &leases, fx),
            Command::Resume { worker, leases, reply } => self.resume(now, worker, leases, reply, fx),
            Command::Away { worker } => self.away(now, &worker),
            Command::Dismiss { worker } => self.dismiss(now, &worker, fx),
            Command::Lost { worker, why } => self.lost(now, &worker, &why, fx),
            Command::Cancel { reply, id, known } => self.cancel(now, reply, id, known, None, fx)?,
            Command::End { reply, id, known, how } => self.cancel(now, reply, id, known, Some(how), fx)?,
            Command::CancelUnstarted { reply, id, known } => {
                self.cancel_unstarted(now, reply, id, known, fx)?;
            }
            Command::Retry { reply, id, known } => self.retry(now, reply, id, known, Keep, fx)?,
            Command::ResetAndRetry { reply, id, known } => self.retry(now, reply, id, known, Reset, fx)?,
            Command::Update { reply, id, known, update, only_unstarted } => {
                self.update(now.wall, reply, id, known, &update, only_unstarted, fx)?;
            }
            Command::Step { reply, id, known, step } => self.step(now, reply, id, known, *step, fx)?,
            Command::FindByKey { reply, key } => self.find_by_key(now.wall, reply, &key, fx),
            Command::Delete { reply, id, known } => self.delete(reply, id, known, fx)?,
            Command::Bury { reply, id, known } => self.mark_waiting_dead(now, reply, id, known, fx)?,
            Command::AddDead { reply, job, attempt } => self.add_dead(now, reply, *job, *attempt, fx),
            Command::RetryDead { reply, dead } => self.retry_dead(now, reply, dead, Keep, fx),
            Command::ResetAndRetryDead { reply, dead } => self.retry_dead(now, reply, dead, Reset, fx),
            Command::AdoptDead { reply, from, jobs } => adopt_dead(self, now, reply, &from, jobs, fx),
            Command::DeleteDead { reply, dead } => self.delete_dead(reply, dead, fx),
            Command::Purge { reply, step, found } => self.purge(reply, *step, found, fx),
            Command::Clean { reply, records } => clean(self, reply, records, fx),
            Command::Watch { reply, id, known } => self.watch(reply, id, known, fx)?,
            Command::Unwatch { reply, id } => self.watchers.remove(&id, reply),
            Command::Declare { reply, declarations } => declarations.store(self, now, reply, fx)?,
            change @ (Command::ChangeSettings { .. }
            | Command::ChangeGroupLimits { .. }
            | Command::SetKindLimits { .. }) => self.apply_settings(now, change, fx)?,
            Command::SetDefaults(defaults) => self.set_defaults(*defaults),
            Command::SetDeclared(declared) => self.admission.declared = declared,
            Command::SetShortage(shortage) => self.shortage.set(shortage, &self.steps.sizes),
            Command::EvictFinished(before) => self.ended.archive.evict(before),
            Command::SetLabels { worker, labels } => self.ready.workers_mut().set_labels(worker, labels),
            Command::SetKinds { worker, kinds } => self.ready.workers_mut().set_kinds(worker, kinds),
            Command::Loaded { from, found, exhausted } => self.loaded(now, from, found, exhausted, fx),
            Command::Trim(max) => self.trim(now, max, fx),
            Command::Durable(ticket) => self.made_durable(ticket),
            Command::Tick => self.end_overdue_leases(now, fx),
        }
        Ok(())
    }

    fn apply_settings(&mut self, now: Now, change: Command, fx: &mut EffectsBuilder) -> Result<(), Refusal> {
        let Some(reply) = change.request() else { return Ok(()) };
        match change {
            Command::ChangeGroupLimits { change, .. } => {
                let setting = change.applied_to(self.ready.groups().setting_of(&change.groups));
                self.set_group_limits(&change.groups, setting, fx)?;
            }
            Command::SetKindLimits { kind, limits, .. } => self.set_kind_limits(&kind, limits, fx)?,
            Command::ChangeSettings { change, .. } => {
                if let Some(changes) = &change.on_failure {
                    let hooks = self.ended.hooks.changed(changes.as_ref())?;
                    self.ended.hooks.replace(hooks, self.record.no, fx);
                }
                self.change_settings(now, *change, fx);
            }
            _ => {}
        }
        fx.reply(reply, super::Reply::Done(1));
        Ok(())
    }

    /// Makes rate limits and throttles act as if `ms` milliseconds had passed, but not leases. This is for
    /// the clock of a test server.
    pub fn skip_limits(&mut self, ms: u64) {
        self.limiter.skip(ms);
        self.ready.skip_limits(ms);
    }

    /// Returns the latest time at which the caller must send [`Command::Tick`].
    pub fn next_deadline(&self) -> Deadline {
        let expiry = self.expiries.next().filter(|_| self.hold != Hold::PausedCopy);
        let ended = self.ended.next_scan(self.commits.durable());
        let retry = self.ready.groups().next_retry();
        let wall = [self.timers.next(), expiry, ended, self.ids.next_expiry(), retry, self.parking.until()];
        let alarm = self.ready.groups().next_alarm();
        let mono = [self.leases.next(), self.limiter.wake_at(), alarm, self.parking.retry_at()];
        Deadline { wall: wall.into_iter().flatten().min(), mono: mono.into_iter().flatten().min() }
    }

    /// Unblocks jobs, makes the delayed jobs that are due ready, ends expired jobs, and drops expired ids.
    pub(super) fn pass_time(&mut self, now: Now, fx: &mut EffectsBuilder) {
        self.parking.pass_time(now);
        self.unblock_freed(fx);
        while let Some(entry) = self.timers.pop_due(now.wall) {
            self.timers.uncount_retry(entry.place, &entry.job);
            if self.ready.groups().takes(&entry.job) {
                self.split_batch(fx);
                self.join_group(entry, fx);
                continue;
            }
            self.slots.insert(entry.job.id, JobSlot::Ready(entry.place, entry.job.priority));
            self.ready.put(entry);
        }
        self.end_expired_in_memory(now, fx);
        self.expire_ids(fx);
    }

    /// Runs after every command. Writes the changed tables, requests loads for windows that run low, and
    /// wakes waiting workers.
    pub(super) fn advance(&mut self, now: Now, fx: &mut EffectsBuilder) {
        self.trim_groups();
        self.write_tables(fx);
        self.ended.trim_archive(self.record.no, now.wall, &self.commits, fx);
        self.request_loads(now, fx);
        self.send_wake_ups(now, fx);
    }

    /// Whether deliveries are suspended, because the queue is paused, the store lacks space, or delayed jobs
    /// that were overdue at startup are still being loaded.
    pub(super) fn is_delivery_suspended(&self, now: Now) -> bool {
        self.record.paused_at.is_some()
            || self.timers.has_unloaded_due(now.wall)
            || self.deliverable() == Deliverable::Nothing
    }

    fn made_durable(&mut self, ticket: Ticket) {
        self.commits.mark_durable(ticket);
        self.key_holders.drop_durable(self.commits.durable());
        self.steps.drop_durable(self.commits.durable());
        self.drop_flushed();
    }

    /// Writes the tables that are updated once per batch instead of once per job: chunks, lease batches,
    /// the archive, events and group state.
    pub(super) fn write_tables(&mut self, fx: &mut EffectsBuilder) {
        self.chunks.write(self.record.no, &mut fx.writes);
        for (chunk, ids) in self.chunks.take_emptied() {
            self.ids.add_emptied_chunk(chunk, ids);
        }
        self.lease_batches.write(self.record.no, &mut fx.writes);
        self.ended.archive.write(self.record.no, fx);
        self.announce_ends(fx);
        self.write_job_ends(fx);
        self.ready.write_groups(self.record.no, &mut fx.writes);
    }

    pub(super) fn seal(&mut self, mut fx: EffectsBuilder) -> Effects {
        self.end_batch(&mut fx);
        let ticket = (!fx.writes.is_empty()).then_some(self.commits.last());
        let commit = self.commits.release();
        // Even in fast mode, deliveries wait for the commit in two cases. If the queue has limits, losing a
        // lease record in a crash would let too many jobs run. If another write accompanies the job, such as
        // the record that a schedule has fired, losing that write could run the job twice.
        let safe = self.config.dispatch == DispatchMode::Safe
            || self.limiter.is_set()
            || self.ready.groups().has_limits()
            || self.commits.holds_deliveries();
        for (release, out) in &mut fx.outs {
            if safe && matches!(out, QueueOutput::Deliver { .. }) {
                self.commits.note_delayed_delivery();
            }
            // Messages to a worker wait with its deliveries. A cancellation must wait for earlier ones too,
            // because a worker cannot cancel a job that it does not have yet.
            let waits =
                safe || matches!(out, QueueOutput::CancelRun { .. }) && self.commits.has_delayed_delivery();
            if *release == WITH_BATCH || waits && out.worker().is_some() {
                *release = commit;
            }
        }
        Effects { ticket, writes: fx.writes, settles: !fx.grows, outs: fx.outs }
    }

    pub(super) fn take_seq(&mut self, fx: &mut EffectsBuilder) -> u64 {
        self.take_seqs(1, fx)
    }

    /// Allocates `count` consecutive sequence numbers and returns the first.
    pub(super) fn take_seqs(&mut self, count: usize, fx: &mut EffectsBuilder) -> u64 {
        let seq = self.next_seq;
        self.next_seq += count as u64;
        if self.next_seq >= self.record.seq_reserved {
            self.record.seq_reserved = self.next_seq + limits::SEQ_BLOCK;
            self.save_record(fx);
        }
        seq
    }

    pub(super) fn save_record(&self, fx: &mut EffectsBuilder) {
        fx.put(keys::queue_key(&self.name), self.record.to_bytes());
    }

    /// Writes a job's record and its index entry at a new position.
    pub(super) fn write_at(&self, place: JobPosition, job: &Job, fx: &mut EffectsBuilder) {
        fx.put(place.key(self.record.no), encode_job(job));
        fx.put(keys::index_key(self.record.no, &job.id), place.to_value());
    }

    /// Removes a job's record from its position in the store. The caller must update the index entry, if
    /// there is one. Returns `Some` if the job was in a chunk.
    pub(super) fn remove_record(
        &mut self,
        place: JobPosition,
        fx: &mut EffectsBuilder,
    ) -> Option<RemovedFromChunk> {
        let left = self.chunks.take(place);
        if left.is_none() {
            fx.delete(place.key(self.record.no));
        }
        left
    }

    /// Returns the lease of a running job.
    pub(super) fn lease_of(&self, id: &JobId) -> Option<&Lease> {
        self.lease_no(id).map(|no| self.leases.get(no))
    }

    /// Returns the lease of a running job if `token` matches it.
    pub(super) fn lease_with_token(&mut self, id: &JobId, token: Token) -> Option<&mut Lease> {
        let no = self.lease_no(id)?;
        Some(self.leases.get_mut(no)).filter(|lease| lease.token == token)
    }

    pub(super) fn lease_no(&self, id: &JobId) -> Option<LeaseNo> {
        match self.slots.get(id) {
            Some(JobSlot::Running(no)) => Some(*no),
            _ => None,
        }
    }

    /// The queue's name.
    pub fn name(&self) -> &QueueName {
        &self.name
    }

    /// Returns the number that identifies the queue in store keys.
    pub fn no(&self) -> QueueNo {
        self.record.no
    }

    /// Returns how many ids of ended jobs are stored for duplicate detection, and the limits on those
    /// numbers.
    pub fn ids_remembered(&self) -> (Most, Most) {
        self.ids.usage()
    }

    /// Sets how many ids of ended jobs may be stored for duplicate detection. From the next command on, the
    /// oldest ids over the limit are dropped.
    pub fn remember_at_most(&mut self, most: Most) {
        self.ids.set_limits(most);
    }

    /// Returns the counters since the server started.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the tickets of the last batch and of the last durable batch.
    pub fn tickets(&self) -> (Ticket, Ticket) {
        (self.commits.last(), self.commits.durable())
    }
}
