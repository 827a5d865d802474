//! Simulates the schedule actor. It sleeps until a schedule is due, and then enqueues the job and writes the
//! schedule's record in one batch. Its state in memory changes only after that batch is durable.

use windlass_core::queue::{Command, NewJobs, Ticket, read};
use windlass_core::retry::Backoff;
use windlass_core::schedule::{
    CatchUp, Decision, Evaluation, Fire, Firing, FiringLog, Plan, Run, ScheduleRecord, ScheduleSpec,
    ScheduleState, When, decode_schedule,
};
use windlass_core::store::{Batch, Write, keys};
use windlass_core::time::{Mono, Now, Timestamp};

use super::Then;
use crate::disk::{Room, Source, Submission};
use crate::world::{NodeEvent, Planted, World};

const RETRY_MS_FIRST: u64 = 100;
const RETRY_MS_MAX: u64 = 5_000;
/// The interval at which a waiting firing checks whether the last job has ended.
const CHECK_MS: u64 = 400;

/// A change to a schedule that is not durable yet.
#[derive(Debug)]
struct Change {
    next: ScheduleState,
    firing: Option<Firing>,
    /// The recipient of the reply, if the operator requested the change.
    then: Option<Then>,
}

/// The state of one schedule.
#[derive(Debug, Default)]
pub struct Entry {
    name: String,
    /// The schedule's durable record, or `None` if the schedule has not been created.
    pub record: Option<ScheduleRecord>,
    log: FiringLog,
    /// Whether the schedule has fired since the server started.
    has_fired: bool,
    plan: Option<Plan>,
    change: Option<Change>,
    failures: u32,
    retry_at: Option<Mono>,
}

/// The state of all schedules.
#[derive(Debug, Default)]
pub struct Schedules {
    /// One entry for each schedule of the simulation.
    pub entries: Vec<Entry>,
    serving_since: Timestamp,
    timer: Option<(u64, Option<Timestamp>, Option<Mono>)>,
    timers: u64,
    changes: Ticket,
}

impl Schedules {
    /// Returns the time that a schedule is currently firing for, or `None` if no firing is in progress.
    pub fn nominal(&self, index: usize) -> Option<Timestamp> {
        self.entries[index].change.as_ref()?.firing.as_ref().map(|firing| firing.nominal)
    }
}

impl Entry {
    fn due_at(&self, now: Timestamp) -> Option<Timestamp> {
        let record = self.record.as_ref().filter(|record| record.paused_at.is_none())?;
        if self.change.is_some() || self.retry_at.is_some() {
            return None;
        }
        let plan = self.plan.as_ref()?;
        if record.corrected(now).is_some() { Some(now) } else { plan.next_after(record.dealt_until) }
    }

    fn set(&mut self, ScheduleState { record, log }: ScheduleState) {
        self.log = log.saved();
        self.plan = Plan::parse(&record.spec, record.created_at).ok();
        self.record = Some(record);
    }
}

/// Returns the name of the schedule with this index.
pub fn name(index: usize) -> String {
    format!("s{index}")
}

impl World {
    /// Loads the schedules at the start of the server.
    pub(crate) fn begin_schedules(&mut self, now: Now) {
        let mut schedules = Schedules { serving_since: now.wall, ..Schedules::default() };
        for index in 0..self.setup.schedules.len() {
            let mut entry = Entry { name: name(index), ..Entry::default() };
            let bytes = self.disk.get(&keys::schedule_key(&entry.name));
            if let Some(Ok(record)) = bytes.map(|bytes| decode_schedule(&bytes)) {
                let noted = self.disk.get(&keys::schedule_clock_key(&entry.name)).unwrap_or_default();
                let end = self.disk.get(&keys::firing_note_key(&entry.name)).unwrap_or_default();
                entry.set(ScheduleState {
                    log: FiringLog::recalled(&record, &end),
                    record: record.recalled(&noted),
                });
            }
            schedules.entries.push(entry);
        }
        self.node.schedules = schedules;
        self.turn_schedules();
    }

    /// Fires all schedules that are due and sets the timer for the next one.
    pub(crate) fn turn_schedules(&mut self) {
        let now = self.clock.now(self.at);
        let since = &mut self.node.schedules.serving_since;
        *since = now.wall.min(*since);
        for index in 0..self.node.schedules.entries.len() {
            let entry = &mut self.node.schedules.entries[index];
            entry.retry_at.take_if(|at| *at <= now.mono);
            while self.node.schedules.entries[index].due_at(now.wall).is_some_and(|at| at <= now.wall) {
                self.fire(index, now);
            }
        }
        let entries = &self.node.schedules.entries;
        let wall = entries.iter().filter_map(|entry| entry.due_at(now.wall)).min();
        let mono = entries.iter().filter_map(|entry| entry.retry_at).min();
        let schedules = &mut self.node.schedules;
        if schedules.timer.is_some_and(|(_, w, m)| (w, m) == (wall, mono)) {
            return;
        }
        schedules.timers += 1;
        schedules.timer = Some((schedules.timers, wall, mono));
        let number = schedules.timers;
        if let Some(at) = self.clock.wakes_at(self.at, wall, mono) {
            self.node_event(at - self.at, NodeEvent::ScheduleTimer(number));
        }
    }

    /// Handles the schedule timer, unless a newer timer has replaced it.
    pub(crate) fn on_schedule_timer(&mut self, number: u64) {
        if self.node.schedules.timer.is_some_and(|(armed, _, _)| armed == number) {
            self.node.schedules.timer = None;
            self.turn_schedules();
        }
    }

    fn fire(&mut self, index: usize, now: Now) {
        let serving_since = self.node.schedules.serving_since;
        let entry = &self.node.schedules.entries[index];
        let (Some(record), Some(plan), log) = (&entry.record, &entry.plan, &entry.log) else { return };
        let decision = if let Some(record) = record.corrected(now.wall) {
            self.setup.schedules[index].corrected = true;
            Decision::Save(Box::new(ScheduleState { record, log: log.clone() }))
        } else {
            let evaluation = Evaluation { record, log, plan, now: now.wall, serving_since };
            let is_forgotten = self.planted == Some(Planted::LastJobForgotten) && !entry.has_fired;
            evaluation.decide(
                !is_forgotten && evaluation.run_to_check().is_some_and(|run| self.is_running(index, &run)),
            )
        };
        let entry = &mut self.node.schedules.entries[index];
        match decision {
            Decision::Fire(fire) => self.begin_firing(index, *fire),
            Decision::Save(next) => {
                let writes = next.writes();
                entry.change = Some(Change { next: *next, firing: None, then: None });
                self.commit_schedule(index, writes, true);
            }
            Decision::Wait => entry.retry_at = Some(now.mono.plus_ms(CHECK_MS)),
            Decision::Idle(until) => {
                entry.record = entry.record.as_ref().map(|record| record.skipped(0, until));
            }
        }
    }

    /// Looks a job of a schedule up in its queue and in the store, and returns whether it has not ended.
    fn is_running(&self, index: usize, run: &Run) -> bool {
        let Run::Job { id, .. } = run else { return false };
        let queue = self.node.actors[self.setup.schedules[index].queue].queue();
        let stored = || {
            let lookup = queue.may_store(id).then(|| queue.lookup(*id))?;
            queue.view_of(read::by_id(&self.disk, queue.no(), &lookup).ok()?.as_deref()?)
        };
        queue.view(id).or_else(stored).is_some_and(|job| !job.state.is_final())
    }

    fn begin_firing(&mut self, index: usize, Fire { firing, fired: next, .. }: Fire) {
        let writes = next.writes();
        let queue = self.setup.schedules[index].queue;
        let job = firing.job(&next.record.spec);
        self.stats.firings += 1;
        self.node.schedules.entries[index].change = Some(Change { next, firing: Some(firing), then: None });
        let alongside = if self.planted == Some(Planted::CronInTwoSteps) { Vec::new() } else { writes };
        let then = Then::Schedule { index };
        let new = NewJobs { jobs: vec![job], alongside, ..NewJobs::default() };
        self.node.ask(queue, then, |reply| Command::Enqueue { reply, new });
    }

    /// Creates, replaces, pauses or resumes a schedule by submitting its record directly to the writer.
    /// Returns `false` if the request is refused.
    pub(crate) fn order_schedule(&mut self, index: usize, pause: Option<bool>, then: Then) -> bool {
        let now = self.clock.now(self.at).wall;
        let spec = spec_of(&self.setup.schedules[index], index);
        let entry = &mut self.node.schedules.entries[index];
        if entry.change.is_some() || self.disk.room() != Room::Ample && pause.is_none() {
            return false;
        }
        let next = match (&entry.record, pause) {
            (Some(record), Some(true)) => record.paused(now),
            (Some(record), Some(false)) => record.resumed(now),
            (Some(record), None) => record.replaced(spec, now),
            (None, None) => ScheduleRecord::new(spec, now),
            (None, Some(_)) => return false,
        };
        let next = ScheduleState { record: next, log: entry.log.clone() };
        let writes = next.writes();
        entry.change = Some(Change { next, firing: None, then: Some(then) });
        self.commit_schedule(index, writes, pause.is_some());
        true
    }

    fn commit_schedule(&mut self, index: usize, writes: Vec<Write>, settles: bool) {
        self.node.schedules.changes += 1;
        let ticket = self.node.schedules.changes;
        let batch = Batch { writes, settles, queue: None };
        self.disk.submit(Submission { source: Source::Schedule(index), ticket, batch });
        self.start_commit();
    }

    /// Completes a schedule's change after its commit has succeeded or failed.
    pub(crate) fn schedule_ended(&mut self, index: usize, ok: bool) {
        let now = self.clock.now(self.at);
        let two_steps = self.planted == Some(Planted::CronInTwoSteps);
        let entry = &mut self.node.schedules.entries[index];
        let Some(Change { next, firing, then }) = entry.change.take() else { return };
        if ok && two_steps && firing.is_some() {
            let writes = next.writes();
            entry.change = Some(Change { next, firing: None, then: None });
            return self.commit_schedule(index, writes, true);
        }
        if ok {
            entry.failures = 0;
            entry.retry_at = None;
            entry.has_fired |= firing.is_some();
            entry.set(next);
        } else if then.is_none() {
            let wait_ms = RETRY_MS_FIRST.saturating_mul(1 << entry.failures.min(10)).min(RETRY_MS_MAX);
            entry.failures += 1;
            entry.retry_at = Some(now.mono.plus_ms(wait_ms));
        }
        if let Some(then) = then {
            let answer = if ok {
                crate::world::Answer::Done
            } else {
                crate::world::Answer::Refused("the disk is full")
            };
            self.send_reply(0, then, answer);
        }
        self.turn_schedules();
    }
}

/// Builds the spec of a simulated schedule.
pub fn spec_of(wanted: &crate::world::Scheduled, index: usize) -> ScheduleSpec {
    let mut job = windlass_core::job::JobSpec::new("fire", windlass_core::job::Payload::json("0"));
    // Use few attempts and short delays so that runs finish quickly.
    job.options_mut().max_attempts = Some(4);
    job.options_mut().backoff = Some(Backoff::Fixed { delay_ms: 300, jitter_percent: 20 });
    let mut spec = ScheduleSpec {
        name: name(index),
        when: match wanted.every_ms {
            Some(ms) => When::EveryMs(ms),
            None => When::Cron(wanted.cron.to_owned()),
        },
        zone: wanted.zone.to_owned(),
        catch_up: if wanted.skip { CatchUp::Skip } else { CatchUp::Latest },
        queue: crate::world::queue_name(wanted.queue),
        job,
        options: wanted.options,
    };
    spec.settle_options();
    spec
}
