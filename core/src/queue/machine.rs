//! The queue's state, and the door to it: one command in, effects out.

use super::chunks::{ChunkShape, Chunks, Left};
use super::command::Command;
use super::effect::{Effects, LoadFrom, QueueOutput, Refusal, Release, Reply, Ticket};
use super::finished::{FinishedJobs, ResultWaiters, state_of};
use super::id_map::{IdHash, IdMap};
use super::known::KnownIds;
use super::lease_batches::LeaseBatches;
use super::leases::{Lease, LeaseNo, Leases};
use super::length::{Drops, Length};
use super::limiter::Limiter;
use super::memory::{Memory, Most, Remembered};
use super::parking::Parking;
use super::ready::Ready;
use super::record::QueueRecord;
use super::split::{BatchSize, SPLIT_BYTES};
use super::timers::Timers;
use super::unflushed::Unflushed;
use super::unique::KeyHolders;
use crate::id::{JobId, QueueName, RequestId};
use crate::job::{Job, JobSpec, encode_job};
use crate::limits;
use crate::requests::{QueueEvents, StateCounts};
use crate::store::keys::{self, JobPosition, QueueNo};
use crate::store::{Epoch, Write};
use crate::time::{Mono, Now, Timestamp};
use crate::wire::Token;

/// What a queue is told once, at its birth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueConfig {
    /// Epoch of the store; first half of every token.
    pub epoch: Epoch,
    /// Decides jitter and hashing; a random number from outside.
    pub seed: u64,
    /// How long a lease is good without a sign of life. Defaults to [`limits::LEASE_MS_DEFAULT`].
    pub lease_ms: u64,
    /// How long a lost session may come back. Defaults to [`limits::RESUME_GRACE_MS_DEFAULT`].
    pub resume_grace_ms: u64,
    /// How much of the ready jobs, and of the timers, is held in memory.
    pub window: Window,
    /// How many jobs that arrive together share a record.
    pub chunk: ChunkShape,
    /// Whether a job may leave before it and its lease are durable.
    pub dispatch: DispatchMode,
    /// For how long ids of ended jobs are remembered.
    pub memory: Memory,
}

/// When jobs leave for their worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DispatchMode {
    /// At once, while the job itself may still be on its way to the disk; the mark of the lease is written with the next group. Right where
    /// nobody else can own the store meanwhile.
    #[default]
    Fast,
    /// When job and mark are durable, so that an owner who was replaced unawares hands nothing out.
    Safe,
}

/// The part of a region that a queue holds in memory. Tests make it tiny, so that a few dozen jobs exercise what takes
/// thousands in service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// Jobs held. Defaults to [`limits::WINDOW_JOBS`].
    pub jobs: usize,
    /// Bytes held. Defaults to [`limits::WINDOW_BYTES`].
    pub bytes: usize,
    /// Jobs fetched at a time when the window runs low; fewer than `jobs`. Defaults to [`limits::WINDOW_LOAD_JOBS`].
    pub load: usize,
}

impl Default for Window {
    fn default() -> Window {
        Window { jobs: limits::WINDOW_JOBS, bytes: limits::WINDOW_BYTES, load: limits::WINDOW_LOAD_JOBS }
    }
}

/// When the outside must send [`Command::Tick`] at the latest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Deadline {
    /// By the wall clock: timers, expiries.
    pub wall: Option<Timestamp>,
    /// By the monotonic clock: leases.
    pub mono: Option<Mono>,
}

impl Deadline {
    /// Whether it has come.
    #[must_use]
    pub fn is_due(&self, now: Now) -> bool {
        self.wall.is_some_and(|at| at <= now.wall) || self.mono.is_some_and(|at| at <= now.mono)
    }

    /// Whether a timer that is set for this one rings in time for `next`.
    #[must_use]
    pub fn is_in_time_for(&self, next: &Deadline) -> bool {
        let wall = next.wall.is_none_or(|at| self.wall.is_some_and(|armed| armed <= at));
        let mono = next.mono.is_none_or(|at| self.mono.is_some_and(|armed| armed <= at));
        wall && mono
    }
}

/// Counters since the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    /// Jobs enqueued.
    pub enqueued: u64,
    /// Jobs succeeded.
    pub succeeded: u64,
    /// Attempts failed or lost.
    pub failed: u64,
    /// Jobs gone dead.
    pub dead: u64,
}

/// Where a job in memory stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobSlot {
    /// In the ready window.
    Ready(JobPosition, i8),
    /// In the timer window.
    Timer(JobPosition),
    /// Leased, with the number of the lease.
    Running(LeaseNo),
}

/// A queue. See the module for what it holds.
#[derive(Debug)]
pub struct Queue {
    pub(super) name: QueueName,
    pub(super) record: QueueRecord,
    /// Whether the store has the record.
    pub(super) recorded: bool,
    pub(super) tuning: QueueConfig,
    pub(super) next_seq: u64,
    /// Hand-outs under this epoch; second half of the tokens.
    pub(super) deliveries: u64,
    pub(super) ticket: Ticket,
    pub(super) durable: Ticket,
    /// Size at which a command's batch is [split](super::split), in bytes. Tests lower it.
    pub(super) split_bytes: usize,
    /// The positions in the writes of the last command at which it was split.
    pub(super) batch_ends: Vec<usize>,
    pub(super) slots: IdMap<JobSlot>,
    pub(super) ready: Ready,
    pub(super) chunks: Chunks,
    pub(super) timers: Timers,
    pub(super) leases: Leases,
    pub(super) hand_outs: LeaseBatches,
    pub(super) limiter: Limiter,
    pub(super) events: QueueEvents,
    pub(super) key_holders: KeyHolders,
    /// The last batch in which something else was written with its jobs, such as a schedule's firing or who holds a unique key.
    pub(super) alongside: Ticket,
    pub(super) finished: FinishedJobs,
    pub(super) watchers: ResultWaiters,
    pub(super) resting: Unflushed,
    pub(super) known_ids: KnownIds,
    pub(super) remembered: Remembered,
    /// When jobs in memory expire. Those of the same time do it in their order of arrival.
    pub(super) expiries: std::collections::BTreeSet<(Timestamp, Option<u64>, JobId)>,
    pub(super) retrying: u64,
    pub(super) dead: u64,
    /// Sequence number of the last job that has died since the start.
    pub(super) last_dead: u64,
    /// Ended jobs that are kept durably, by their state.
    pub(super) kept: StateCounts,
    pub(super) kept_next: Option<Timestamp>,
    pub(super) kept_loading: bool,
    pub(super) loads: u32,
    pub(super) parking: Parking,
    /// The length to which the queue is trimmed as its jobs are loaded.
    pub(super) trimming: Option<Length>,
    pub(super) drops: Drops,
    pub(super) totals: Totals,
    /// Jobs in memory for which a worker was woken that has not come yet.
    woken: usize,
}

/// With the batch in the making, whose ticket is not known yet.
pub(super) const WITH_BATCH: Release = Release::Durable(Ticket::MAX);

/// Effects in the making.
#[derive(Debug, Default)]
pub(super) struct EffectsBuilder {
    pub(super) writes: Vec<Write>,
    pub(super) outs: Vec<(Release, QueueOutput)>,
    /// Whether new work is taken on.
    pub(super) grows: bool,
    /// Messages about ends of jobs.
    pub(super) ended: Vec<JobSpec>,
    pub(super) size: BatchSize,
}

impl EffectsBuilder {
    pub(super) fn put(&mut self, key: bytes::Bytes, value: bytes::Bytes) {
        self.writes.push(Write::Put { key, value });
    }

    pub(super) fn delete(&mut self, key: bytes::Bytes) {
        self.writes.push(Write::Delete { key });
    }

    /// An answer that must not leave before what it says is durable.
    pub(super) fn reply(&mut self, request: RequestId, reply: Reply) {
        self.outs.push((WITH_BATCH, QueueOutput::Reply(request, reply)));
    }

    pub(super) fn now(&mut self, out: QueueOutput) {
        self.outs.push((Release::Now, out));
    }
}

impl Queue {
    /// A new queue, with the effect that records it.
    #[must_use]
    pub fn create(name: QueueName, no: QueueNo, tuning: QueueConfig, now: Now) -> (Queue, Effects) {
        let mut queue = Queue::vacant(name, no, tuning, now);
        let mut fx = EffectsBuilder::default();
        queue.save_record(&mut fx);
        let effects = queue.seal(fx);
        (queue, effects)
    }

    pub(super) fn empty(name: QueueName, record: QueueRecord, tuning: QueueConfig, next_seq: u64) -> Queue {
        let seed = tuning.seed;
        Queue {
            finished: FinishedJobs::new(seed, record.finished_max),
            name,
            record,
            recorded: true,
            tuning,
            next_seq,
            deliveries: 0,
            ticket: 0,
            durable: 0,
            split_bytes: SPLIT_BYTES,
            batch_ends: Vec::new(),
            slots: IdMap::with_hasher(IdHash::new(seed)),
            ready: Ready::new(tuning.window),
            chunks: Chunks::new(seed),
            timers: Timers::new(tuning.window),
            leases: Leases::default(),
            hand_outs: LeaseBatches::default(),
            limiter: Limiter::default(),
            events: QueueEvents::default(),
            key_holders: KeyHolders::default(),
            alongside: 0,
            watchers: ResultWaiters::default(),
            resting: Unflushed::new(seed),
            known_ids: KnownIds::new(seed),
            remembered: Remembered::new(tuning.memory),
            expiries: std::collections::BTreeSet::new(),
            retrying: 0,
            dead: 0,
            last_dead: 0,
            kept: StateCounts::new(),
            kept_next: None,
            kept_loading: false,
            loads: 0,
            parking: Parking::default(),
            trimming: None,
            drops: Drops::default(),
            totals: Totals::default(),
            woken: 0,
        }
    }

    /// Carries out one command.
    ///
    /// # Errors
    /// A [`Refusal`]: the caller's request cannot be granted, and nothing has changed.
    pub fn apply(&mut self, now: Now, command: Command) -> Result<Effects, Refusal> {
        self.remembered.set_now(now.wall);
        self.ready.groups.set_now(now);
        if !matches!(command, Command::Enqueue { .. } | Command::Durable(_)) {
            // A worker may have come, or gone.
            self.woken = 0;
        }
        // What only time brings about waits for the next command, or for a tick.
        let is_about_time = !matches!(command, Command::Durable(_));
        let mut fx = EffectsBuilder::default();
        self.batch_ends.clear();
        match command {
            Command::Enqueue { reply, new } => self.enqueue(now, reply, new, &mut fx)?,
            Command::Fetch { worker, slots } => self.fetch(now, worker, (slots, u64::MAX), &mut fx),
            Command::Take { worker, max } => self.take(now, worker, max, &mut fx),
            Command::Report { reply, outcomes } => self.report(now, reply, outcomes, &mut fx),
            Command::Progress { id, token, percent, message } => self.progress(&id, token, percent, message),
            Command::Renew { worker } => self.renew(now, &worker),
            Command::Resume { worker, leases, reply } => self.resume(now, worker, leases, reply, &mut fx),
            Command::Away { worker } => self.away(now, &worker),
            Command::Lost { worker, why } => self.lost(now, &worker, &why, &mut fx),
            Command::Cancel { reply, id, known } => self.cancel(now, reply, id, known, &mut fx)?,
            Command::Retry { reply, id, known } => self.retry(now, reply, id, known, &mut fx)?,
            Command::Delete { reply, id, known } => self.delete(reply, id, known, &mut fx)?,
            Command::Bury { reply, id, known } => self.bury_waiting(now, reply, id, known, &mut fx)?,
            Command::RetryDead { reply, dead } => self.retry_dead(now, reply, dead, &mut fx),
            Command::DeleteDead { reply, dead } => self.delete_dead(reply, dead, &mut fx),
            Command::Watch { reply, id, known } => self.watch(reply, id, known, &mut fx)?,
            Command::Unwatch { reply, id } => self.watchers.remove(&id, reply),
            Command::SetPaused { reply, paused } => self.set_paused(now, reply, paused, &mut fx),
            Command::SetRetention { reply, finished_max } => self.set_retention(reply, finished_max, &mut fx),
            Command::SetLimits { reply, limits } => self.set_limits(now, reply, limits, &mut fx),
            Command::SetEvents { reply, events } => self.set_events(reply, events, &mut fx),
            Command::SetGroupLimits { reply, groups, limits } => {
                self.set_group_limits(reply, &groups, limits, &mut fx)?;
            }
            Command::SetKindLimits { reply, kind, limits } => {
                self.set_kind_limits(reply, &kind, limits, &mut fx)?;
            }
            Command::SetGroupBy { reply, path } => self.set_group_by(reply, path, &mut fx),
            Command::SetLabels { worker, labels } => self.set_labels(worker, labels),
            Command::SetKinds { worker, kinds } => self.set_kinds(worker, kinds),
            Command::Loaded { from, found, exhausted } => self.loaded(now, from, found, exhausted, &mut fx),
            Command::Trim(max) => self.trim(now, max, &mut fx),
            Command::SetTrimToDead(to_dead) => self.drops.trims_to_dead = to_dead,
            Command::Durable(ticket) => self.made_durable(ticket),
            // Other commands end no lease: while the queue read the store, the renewal of one that has run out may have come behind them.
            Command::Tick => self.end_overdue_leases(now, &mut fx),
        }
        if is_about_time {
            self.pass_time(now, &mut fx);
        }
        self.advance(now, &mut fx);
        Ok(self.seal(fx))
    }

    /// When [`Command::Tick`] is due at the latest.
    #[must_use]
    pub fn next_deadline(&self) -> Deadline {
        let expiry = self.expiries.first().map(|(at, ..)| *at);
        let kept = if self.kept_loading { None } else { self.kept_next };
        let retry = self.ready.groups.next_retry();
        let wall = [self.timers.next(), expiry, kept, self.remembered.next(), retry, self.parking.until()];
        let alarm = self.ready.groups.next_alarm();
        let mono = [self.leases.next(), self.limiter.wake_at(), alarm, self.parking.retry_at()];
        Deadline { wall: wall.into_iter().flatten().min(), mono: mono.into_iter().flatten().min() }
    }

    /// Time has passed: jobs may have become ready or expired.
    pub(super) fn pass_time(&mut self, now: Now, fx: &mut EffectsBuilder) {
        self.parking.pass_time(now);
        while let Some(entry) = self.timers.pop_due(now.wall) {
            self.timer_out(entry.place, &entry.job);
            if self.ready.groups.takes(&entry.job) {
                self.split_batch(fx);
                self.join_group(entry, fx);
                continue;
            }
            self.slots.insert(entry.job.id, JobSlot::Ready(entry.place, entry.job.priority));
            self.ready.put(entry);
        }
        self.end_expired_in_memory(now, fx);
        self.forget_ids(fx);
    }

    /// What every command ends with: windows may run low, workers may wait for what is there now.
    pub(super) fn advance(&mut self, now: Now, fx: &mut EffectsBuilder) {
        self.trim_groups();
        self.write_notes(fx);
        let written = self.ticket + u64::from(self.has_open_batch(fx));
        // One at a time, and before the others: what is known until no read is on its way must come to its end now and then.
        if self.loads == 0
            && let Some(load) = self.wants_ids(written)
        {
            self.request_load(load, fx);
        }
        if !self.parking.is_parked() || self.trimming.is_some() {
            self.fill_windows(written, fx);
        }
        if let Some(until) = self.kept_next
            && until <= now.wall
            && !self.kept_loading
        {
            self.kept_loading = true;
            self.request_load(LoadFrom::Kept { until: now.wall, limit: self.tuning.window.load }, fx);
        }
        self.send_wake_ups(now, fx);
    }

    fn fill_windows(&mut self, written: Ticket, fx: &mut EffectsBuilder) {
        let (due, due_bytes) = (self.ready.due, self.ready.due_bytes);
        if let Some(load) = self.timers.wants_load(due, due_bytes, self.durable, written) {
            self.request_load(load, fx);
        }
        if let Some(load) = self.ready.wants_load(self.durable, written) {
            self.request_load(load, fx);
        }
        if let Some(load) = self.ready.groups.wants_load(self.durable, self.next_seq) {
            self.request_load(load, fx);
        }
    }

    /// What a pass over all ids has to read.
    fn wants_ids(&mut self, written: Ticket) -> Option<LoadFrom> {
        let there = || {
            let remembered = self.remembered.count();
            let kept = self.kept.values().sum::<u64>();
            let jobs = self.ready.count() + self.timers.count() + self.dead + kept;
            jobs as usize + self.leases.count() + remembered.chosen + remembered.made
        };
        self.known_ids.wants_load(self.remembered.memory.page, there, self.durable, written)
    }

    fn request_load(&mut self, load: LoadFrom, fx: &mut EffectsBuilder) {
        self.loads += 1;
        fx.now(QueueOutput::Load(load));
    }

    /// Whether nothing may be handed out: the queue is paused, or what was overdue at the start is still being read.
    pub(super) fn holds_back(&self, now: Now) -> bool {
        self.record.paused_at.is_some() || self.timers.hides_due(now.wall)
    }

    /// Tells waiting workers that there are jobs: one worker per job, so that none is told in vain.
    fn send_wake_ups(&mut self, now: Now, fx: &mut EffectsBuilder) {
        let waits = self.leases.has_waiting() && !self.holds_back(now);
        let for_all = waits && self.ready.startable() > 0 && self.ready.can_pull();
        let special = if waits { self.next_awaited(0, now) } else { None };
        self.limiter.wait(now.mono, for_all || special.is_some());
        if waits {
            self.ready.groups.note_rates(self.limiter.wake_at());
        }
        if !for_all && special.is_none() {
            return;
        }
        let room = self.limiter.room(now.mono, self.leases.count());
        if for_all {
            let jobs = self.ready.startable().min(room).saturating_sub(self.woken);
            for worker in self.leases.take_waiting(jobs) {
                self.woken += 1;
                fx.now(QueueOutput::WakeUp { worker });
            }
        }
        self.wake_for_classes(now, special, room, fx);
    }

    fn made_durable(&mut self, ticket: Ticket) {
        debug_assert!(ticket <= self.ticket, "batch {ticket} of {} is durable", self.ticket);
        self.durable = self.durable.max(ticket);
        self.key_holders.forget_durable(self.durable);
        self.forget_flushed();
    }

    /// Writes down what a command has changed in tables that are written once for all its jobs.
    pub(super) fn write_notes(&mut self, fx: &mut EffectsBuilder) {
        self.chunks.write(self.record.no, &mut fx.writes);
        for (chunk, ids) in self.chunks.take_outlived() {
            self.remembered.add_bulk(chunk, ids);
        }
        self.hand_outs.write(self.record.no, &mut fx.writes);
        self.announce_ends(fx);
        self.ready.groups.write(self.record.no, &mut fx.writes);
    }

    pub(super) fn seal(&mut self, mut fx: EffectsBuilder) -> Effects {
        self.end_batch(&mut fx);
        let ticket = (!fx.writes.is_empty()).then_some(self.ticket);
        let commit = if self.ticket > self.durable { Release::Durable(self.ticket) } else { Release::Now };
        // Else a crash between a delivery and the mark of its lease would let one job too many run. And a firing that ran and was then
        // forgotten would be fired again.
        let safe = self.tuning.dispatch == DispatchMode::Safe
            || self.limiter.is_set()
            || self.ready.groups.has_limits()
            || self.alongside > self.durable;
        for (release, out) in &mut fx.outs {
            // All that a worker is told, or the end of a lease would overtake its beginning.
            if *release == WITH_BATCH || safe && out.worker().is_some() {
                *release = commit;
            }
        }
        Effects { ticket, writes: fx.writes, settles: !fx.grows, outs: fx.outs }
    }

    /// The ticket that the batch in the making will get.
    pub(super) fn this_ticket(&self) -> Ticket {
        self.ticket + 1
    }

    pub(super) fn take_seq(&mut self, fx: &mut EffectsBuilder) -> u64 {
        self.take_seqs(1, fx)
    }

    /// Takes so many sequence numbers in a row and returns the first.
    pub(super) fn take_seqs(&mut self, count: usize, fx: &mut EffectsBuilder) -> u64 {
        let seq = self.next_seq;
        self.next_seq += count as u64;
        if self.next_seq >= self.record.seq_reserved {
            self.record.seq_reserved = self.next_seq + limits::SEQ_BLOCK;
            self.save_record(fx);
        }
        seq
    }

    /// Ended jobs that are kept durably.
    #[must_use]
    pub fn kept_count(&self) -> u64 {
        self.kept.values().sum()
    }

    /// A kept job is no longer.
    pub(super) fn kept_out(&mut self, job: &Job) {
        if let Some(count) = self.kept.get_mut(&state_of(job)) {
            *count = count.saturating_sub(1);
        }
    }

    pub(super) fn save_record(&self, fx: &mut EffectsBuilder) {
        fx.put(keys::queue_key(&self.name), self.record.to_bytes());
    }

    /// Writes a job's record and its index entry at a new place.
    pub(super) fn write_at(&self, place: JobPosition, job: &Job, fx: &mut EffectsBuilder) {
        fx.put(place.key(self.record.no), encode_job(job));
        fx.put(keys::index_key(self.record.no, &job.id), place.to_value());
    }

    /// A job leaves its place in the store; its index entry, if it has one, is the caller's to deal with. Tells whether it stood
    /// in a chunk.
    pub(super) fn leave(&mut self, place: JobPosition, fx: &mut EffectsBuilder) -> Option<Left> {
        let left = self.chunks.take(place);
        if left.is_none() {
            fx.delete(place.key(self.record.no));
        }
        left
    }

    /// The lease of a job that runs.
    pub(super) fn lease_of(&self, id: &JobId) -> Option<&Lease> {
        self.lease_no(id).map(|no| self.leases.get(no))
    }

    /// The lease of `id`, if `token` proves it.
    pub(super) fn prove(&mut self, id: &JobId, token: Token) -> Option<&mut Lease> {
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
    #[must_use]
    pub fn name(&self) -> &QueueName {
        &self.name
    }

    /// The queue's number in keys.
    #[must_use]
    pub fn no(&self) -> QueueNo {
        self.record.no
    }

    /// How many ids of ended jobs are remembered, and at most.
    #[must_use]
    pub fn ids_remembered(&self) -> (Most, Most) {
        (self.remembered.count(), self.remembered.memory.most)
    }

    /// Remembers no more than this from the next command on: the oldest are forgotten first.
    pub fn remember_at_most(&mut self, most: Most) {
        self.remembered.memory.most = most;
    }

    /// Counters since the start.
    #[must_use]
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// The last batch, and the last that is durable.
    #[must_use]
    pub fn tickets(&self) -> (Ticket, Ticket) {
        (self.ticket, self.durable)
    }
}
