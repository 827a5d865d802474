//! The schedule actor handles requests, fires the schedules that are due, and commits changes.

mod firing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message, SpawnHandle, WrapFuture,
};
use futures_util::FutureExt;
use jiff::tz::TimeZoneDatabase;
use tokio::sync::oneshot;
use windlass_core::access::Grant;
use windlass_core::alert::KeyedAlert;
use windlass_core::requests::{AlertCode, ApiError, ErrorCode, FiringList, ScheduleView};
use windlass_core::schedule::{
    Fire, Firing, FiringLog, ScheduleRecord, ScheduleSpec, ScheduleState, decode_schedule, encode_schedule,
    validate_in,
};
use windlass_core::store::{Store, keys};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::workflow::WorkflowStart;

use super::change::{Change, ChangeOutcome, ChangeReply, ChangeRequest, Reply, ScheduleChanged, no_schedule};
use super::entry::ScheduleEntry;
use super::persistence::Persistence;
use super::runs::Runs;
use super::{SCHEDULES_BYTES_MAX, SCHEDULES_MAX, ScheduleLoadError, WAITING_PER_SCHEDULE_MAX};
use crate::clock::Clock;
use crate::fault::{self, Point};
use crate::queue::stopping;
use crate::rng::Rng;

/// A request, with the name of its schedule and the sender for its result.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) enum ScheduleRequest {
    List(Reply<Vec<ScheduleView>>),
    Get(String, Reply<ScheduleView>),
    ListFirings(String, Reply<FiringList>),
    Change(String, ChangeRequest, ChangeReply),
}

/// Stops the actor. The reply is sent once no change is pending.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct StopSchedules {
    pub(super) reply: oneshot::Sender<()>,
}

/// Fires the schedules that are due. The reply is the next firing time, and is sent once no change is
/// pending.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct FireDue {
    pub(super) reply: oneshot::Sender<Option<Timestamp>>,
}

/// Requests the warnings about schedules.
#[derive(Message)]
#[rtype(result = "Vec<KeyedAlert>")]
pub(super) struct GetWarnings {
    pub(super) grant: Grant,
}

/// How often the actor checks whether the system clock was set back. A forward jump needs no such check,
/// because the timer detects it.
const CLOCK_WATCH: Duration = Duration::from_secs(5);

/// The two deadlines of the timer: the next scheduled firing time, and the next retry of a firing that
/// failed. The timer fires at the earlier one.
type Wanted = (Option<Timestamp>, Option<Mono>);

/// All schedules of the node.
pub(super) struct ScheduleActor {
    entries: BTreeMap<String, ScheduleEntry>,
    pub(super) runs: Arc<Runs>,
    /// Due times of all schedules that may fire, earliest first.
    due: BTreeSet<(Timestamp, String)>,
    /// The schedules whose firing has failed or waits for the last job, ordered by the time of their retry.
    retries: BTreeSet<(Mono, String)>,
    /// The running timer and its deadlines.
    timer: Option<(SpawnHandle, Wanted)>,
    changes_in_progress: usize,
    stopping: Vec<oneshot::Sender<()>>,
    /// The reply to the last [`FireDue`]. One is enough, because the test clock has one user at a time.
    when_idle: Option<oneshot::Sender<Option<Timestamp>>>,
    serving_since: Timestamp,
    /// The wall-clock time at the last check.
    seen: Timestamp,
    clock: Clock,
    rng: Rng,
    /// The system's time zones.
    zones: TimeZoneDatabase,
    persistence: Box<dyn Persistence>,
}

impl ScheduleActor {
    /// Loads all schedules from the store.
    pub(super) fn load(
        store: &dyn Store,
        persistence: Box<dyn Persistence>,
        clock: Clock,
        rng: Rng,
        zones: TimeZoneDatabase,
    ) -> Result<ScheduleActor, ScheduleLoadError> {
        let now = clock.now().wall;
        let mut actor = ScheduleActor {
            entries: BTreeMap::new(),
            runs: Arc::new(Runs::load(store)?),
            due: BTreeSet::new(),
            retries: BTreeSet::new(),
            timer: None,
            changes_in_progress: 0,
            stopping: Vec::new(),
            when_idle: None,
            serving_since: now,
            seen: now,
            clock,
            rng,
            zones,
            persistence,
        };
        let mut notes = BTreeMap::new();
        let (from, to) = keys::region_range(keys::region::SCHEDULE_NOTES);
        store.scan(&from, &to, &mut |key, value| {
            notes.insert(key.to_vec(), value);
            true
        })?;
        let (from, to) = keys::region_range(keys::region::SCHEDULE);
        let mut bad = None;
        store.scan(&from, &to, &mut |key, value| {
            let name = String::from_utf8_lossy(&key[1..]).into_owned();
            let note = |key: &[u8]| notes.get(key).map_or(&[][..], |bytes| bytes);
            match decode_schedule(&value) {
                Ok(record) => {
                    let log = FiringLog::recalled(&record, note(&keys::firing_note_key(&name)));
                    let record = record.recalled(note(&keys::schedule_clock_key(&name)));
                    actor.take(&name, ScheduleState { record, log });
                }
                Err(error) => bad = Some(ScheduleLoadError::Record { name, error }),
            }
            bad.is_none()
        })?;
        bad.map_or(Ok(actor), Err)
    }

    /// Replaces the in-memory state of a schedule with its newly committed record, and computes its next
    /// firing time.
    fn take(&mut self, name: &str, state: ScheduleState) {
        self.runs.observe(&state, self.clock.now().wall);
        let entry = self.entries.entry(name.to_owned()).or_default();
        if let Err(error) = entry.set(state, &self.zones) {
            tracing::error!(schedule = name, %error, "the schedule does not fire, because this version of Windlass cannot parse it");
        }
        self.plan_next(name);
    }

    fn plan_next(&mut self, name: &str) {
        let now = self.clock.now().wall;
        if let Some(at) = self.entries.get(name).and_then(|entry| entry.due_at(now)) {
            self.due.insert((at, name.to_owned()));
        }
    }

    /// Recomputes the next firing time of every schedule if the system clock was set back. `serving_since` is
    /// moved back too, because later firings would otherwise count as missed.
    fn follow_clock(&mut self, now: Timestamp) {
        if now < std::mem::replace(&mut self.seen, now) {
            self.serving_since = self.serving_since.min(now);
            let names: Vec<String> = self.entries.keys().cloned().collect();
            names.iter().for_each(|name| self.plan_next(name));
        }
    }

    /// Starts all firings and retries that are due, and sets the timer for the next one.
    fn turn(&mut self, ctx: &mut Context<ScheduleActor>) {
        if self.stopping.is_empty() {
            let now = self.clock.now();
            self.follow_clock(now.wall);
            while let Some((at, name)) = pop_until(&mut self.retries, now.mono) {
                if let Some(entry) = self.entries.get_mut(&name) {
                    // A retry that a later one has replaced is ignored.
                    entry.retry_at.take_if(|retry_at| *retry_at == at);
                }
                self.plan_next(&name);
            }
            while let Some((_, name)) = pop_until(&mut self.due, now.wall) {
                self.fire(&name, now, ctx);
            }
        }
        if let Some(reply) = self.when_idle.take_if(|_| self.changes_in_progress == 0) {
            // Ignore a send error, because the requester may have stopped waiting.
            let _ = reply.send(self.due.first().map(|(at, _)| *at));
        }
        self.set_timer(ctx);
    }

    fn set_timer(&mut self, ctx: &mut Context<ScheduleActor>) {
        let wanted = match self.stopping.is_empty() {
            true => (self.due.first().map(|(at, _)| *at), self.retries.first().map(|(at, _)| *at)),
            false => (None, None),
        };
        if self.timer.as_ref().is_some_and(|(_, set)| *set == wanted) {
            return;
        }
        if let Some((old, _)) = self.timer.take() {
            ctx.cancel_future(old);
        }
        if wanted != (None, None) {
            let sleep = self.clock.sleep_until(wanted.0, wanted.1).into_actor(self);
            let handle = ctx.spawn(sleep.map(|(), actor, ctx| {
                actor.timer = None;
                actor.turn(ctx);
            }));
            self.timer = Some((handle, wanted));
        }
    }

    /// Starts committing a change.
    fn begin(&mut self, name: &str, change: Change, ctx: &mut Context<ScheduleActor>) {
        let writes = change.writes(name);
        let done = match &change.fire {
            Some(Fire { firing, fired, .. }) => {
                let spec = &fired.record.spec;
                let now = self.clock.now().wall;
                let enqueued = match spec.options.workflow.then(|| firing.workflow_with_options(spec, now)) {
                    None => {
                        let is_alone = self.runs.newest_state(name).is_none_or(|state| !state.is_open());
                        self.persistence.enqueue(spec.queue.clone(), firing.job(spec), writes, is_alone)
                    }
                    Some(Ok((workflow, options))) => {
                        let mut start = WorkflowStart::new(workflow, options);
                        start.alongside = writes;
                        self.persistence.start_workflow(start)
                    }
                    Some(Err(error)) => std::future::ready(Err(ApiError::from(error))).boxed_local(),
                };
                enqueued.map(|result| result.map(ChangeOutcome::Enqueued)).left_future()
            }
            None => {
                let committed = self.persistence.commit(writes, change.settles);
                committed.map(|result| result.map(|()| ChangeOutcome::Committed)).right_future()
            }
        };
        self.entries.entry(name.to_owned()).or_default().begin(change);
        self.changes_in_progress += 1;
        let name = name.to_owned();
        ctx.spawn(done.into_actor(self).map(move |result, actor, ctx| actor.end(&name, result, ctx)));
    }

    /// Handles a finished commit.
    fn end(&mut self, name: &str, result: Result<ChangeOutcome, ApiError>, ctx: &mut Context<ScheduleActor>) {
        self.changes_in_progress -= 1;
        let now = self.clock.now();
        let change = self.entries.get_mut(name).and_then(ScheduleEntry::end);
        let Some(Change { next, fire, reply, skipped_because, .. }) = change else { return };
        match (result, fire) {
            (Ok(outcome), fire) => {
                let mut corrected = None;
                if let (Some(fire), ChangeOutcome::Enqueued(answers)) = (&fire, &outcome) {
                    fault::pass(Point::ScheduleAfterCommit);
                    let Firing { id, manual, .. } = fire.firing;
                    tracing::debug!(schedule = name, job_id = %id, manual, "schedule fired");
                    corrected = answers.first().and_then(|job| firing::correction(fire, *job, now.wall));
                }
                self.settle(name, corrected.clone().or(next), skipped_because);
                self.answer(name, reply, outcome, now.wall);
                if let Some(corrected) = corrected {
                    self.begin(name, Change::saving(corrected), ctx);
                }
            }
            // The job alone exceeds a length limit of its queue, so a retry would fail too.
            (Err(error), Some(fire)) if error.code == ErrorCode::TooLarge && reply.is_none() => {
                tracing::warn!(schedule = name, %error, "schedule skipped a firing");
                let skip = Change::saving(fire.too_large(now.wall));
                self.begin(name, Change { skipped_because: Some(error.message), ..skip }, ctx);
            }
            (Err(error), _) => self.refuse(name, reply, error, now),
        }
        self.go_on(name, ctx);
    }

    /// Continues after a commit or a lookup of this schedule has ended.
    fn go_on(&mut self, name: &str, ctx: &mut Context<ScheduleActor>) {
        self.next_request(name, ctx);
        if self.changes_in_progress == 0 && !self.stopping.is_empty() {
            return self.stop(ctx);
        }
        // A firing that became due during a manual trigger's lookup has not been planned again.
        self.plan_next(name);
        self.turn(ctx);
    }

    fn settle(&mut self, name: &str, next: Option<ScheduleState>, skipped_because: Option<String>) {
        let Some(entry) = self.entries.get_mut(name) else { return };
        entry.succeeded(skipped_because);
        match next {
            Some(state) => self.take(name, state),
            None => {
                self.runs.forget(name);
                (entry.record, entry.plan, entry.log) = (None, None, FiringLog::default());
            }
        }
    }

    /// Sends the list of a schedule's firings.
    fn list_firings(&self, name: &str, reply: Reply<FiringList>, ctx: &mut Context<ScheduleActor>) {
        let now = self.clock.now().wall;
        let found = self.entries.get(name).and_then(|entry| Some((entry, entry.record.clone()?)));
        let Some((entry, record)) = found else { return drop(reply.send(Err(no_schedule(name)))) };
        // The times of a pause are stored only when it ends.
        let log = if record.paused_at.is_some() { entry.log_up_to(now, now) } else { entry.log.clone() };
        let reading = self.persistence.read_firings(name).map(move |lines| {
            drop(reply.send(lines.map(|lines| log.list(&record, &lines, now))));
        });
        ctx.spawn(reading.into_actor(self));
    }

    fn answer(&self, name: &str, reply: Option<ChangeReply>, outcome: ChangeOutcome, now: Timestamp) {
        let Some(reply) = reply else { return };
        let view = self.entries.get(name).and_then(|entry| entry.view(now, &*self.persistence));
        let job = match outcome {
            ChangeOutcome::Enqueued(mut jobs) => jobs.pop(),
            ChangeOutcome::Committed => None,
        };
        // Ignore a send error, because the requester may have stopped waiting.
        let _ = reply.send(Ok(ScheduleChanged { view, job }));
    }

    fn refuse(&mut self, name: &str, reply: Option<ChangeReply>, error: ApiError, now: Now) {
        let Some(entry) = self.entries.get_mut(name) else { return };
        match reply {
            Some(reply) => drop(reply.send(Err(error))),
            None => {
                if entry.is_first_failure() {
                    tracing::warn!(schedule = name, %error, "schedule could not fire; will retry");
                }
                self.retries.insert((entry.back_off(now, error.message), name.to_owned()));
            }
        }
        self.plan_next(name);
    }

    /// Starts the next waiting change, and removes the entry of a deleted schedule.
    fn next_request(&mut self, name: &str, ctx: &mut Context<ScheduleActor>) {
        while let Some(entry) = self.entries.get_mut(name) {
            if entry.is_busy() {
                return;
            }
            let Some((change_request, reply)) = entry.waiting.pop_front() else { break };
            self.execute(name, change_request, reply, ctx);
        }
        if self.entries.get(name).is_some_and(|entry| entry.record.is_none() && entry.change.is_none()) {
            self.entries.remove(name);
        }
    }

    fn execute(
        &mut self,
        name: &str,
        change_request: ChangeRequest,
        reply: ChangeReply,
        ctx: &mut Context<ScheduleActor>,
    ) {
        if !self.stopping.is_empty() {
            return drop(reply.send(Err(stopping())));
        }
        let now = self.clock.now().wall;
        let entry = self.entries.get(name);
        let record = entry.and_then(|entry| entry.record.as_ref());
        let (next, settles) = match (change_request, record) {
            (ChangeRequest::Put(spec), record) => match self.put(*spec, record, now) {
                Ok(next) => (Some(next), false),
                Err(error) => return drop(reply.send(Err(error))),
            },
            (_, None) => return drop(reply.send(Err(no_schedule(name)))),
            (ChangeRequest::Pause, Some(record)) => (Some(record.paused(now)), true),
            (ChangeRequest::Resume, Some(record)) => (Some(record.resumed(now)), true),
            (ChangeRequest::Delete, Some(_)) => (None, true),
            (ChangeRequest::Trigger(nominal), Some(_)) => return self.trigger(name, nominal, reply, ctx),
        };
        if next.as_ref() == record {
            // An unchanged schedule needs no commit. This case is common, because applications register their
            // schedules at every startup.
            return self.answer(name, Some(reply), ChangeOutcome::Committed, now);
        }
        let next = next.map(|record| match entry {
            Some(entry) => entry.with_record(record, now),
            None => ScheduleState { record, log: FiringLog::default() },
        });
        self.begin(name, Change::requested(next, settles, reply), ctx);
    }

    /// Validates a new or replaced schedule and returns the record to store.
    fn put(
        &self,
        mut spec: ScheduleSpec,
        old: Option<&ScheduleRecord>,
        now: Timestamp,
    ) -> Result<ScheduleRecord, ApiError> {
        spec.settle_options();
        // Applications store their schedules at every start, also after the last time of one has passed.
        let kept = old.filter(|old| old.spec.has_same_times(&spec));
        validate_in(&spec, kept.map_or(now, |old| old.created_at.min(now)), &self.zones)?;
        if old.is_none() && self.entries.len() >= SCHEDULES_MAX {
            let text = format!("the limit of {SCHEDULES_MAX} schedules is reached; delete one first");
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let name = spec.name.clone();
        let next = match old {
            Some(old) => old.replaced(spec, now),
            None => ScheduleRecord::new(spec, now),
        };
        let others: usize =
            self.entries.iter().filter(|(other, _)| **other != name).map(|(_, entry)| entry.bytes()).sum();
        let bytes = others + encode_schedule(&next).len();
        if bytes > SCHEDULES_BYTES_MAX {
            let text = format!(
                "all schedules together would need {bytes} bytes, but the limit is {SCHEDULES_BYTES_MAX}; \
                 store large payloads elsewhere and put a reference in the schedule"
            );
            return Err(ApiError::new(ErrorCode::TooLarge, text));
        }
        Ok(next)
    }
}

/// Removes the first element if it is due by `until`.
fn pop_until<T: Ord + Copy>(set: &mut BTreeSet<(T, String)>, until: T) -> Option<(T, String)> {
    if set.first().is_some_and(|(at, _)| *at <= until) { set.pop_first() } else { None }
}

impl Actor for ScheduleActor {
    type Context = Context<ScheduleActor>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(CLOCK_WATCH, ScheduleActor::turn);
        self.turn(ctx);
    }
}

impl Handler<GetWarnings> for ScheduleActor {
    type Result = actix::MessageResult<GetWarnings>;

    fn handle(&mut self, asked: GetWarnings, ctx: &mut Self::Context) -> Self::Result {
        self.turn(ctx);
        let now = self.clock.now().wall;
        let node = &*self.persistence;
        let warnings = self.entries.iter().filter_map(|(name, entry)| {
            let text = entry.warning(&asked.grant, now, node, self.runs.newest_state(name))?;
            Some(KeyedAlert::new(AlertCode::Schedule, name, text))
        });
        actix::MessageResult(warnings.collect())
    }
}

impl Handler<FireDue> for ScheduleActor {
    type Result = ();

    fn handle(&mut self, fire: FireDue, ctx: &mut Self::Context) {
        self.when_idle = Some(fire.reply);
        // Retries follow real time, but a test expects a waiting firing as soon as it has moved the clock.
        for (name, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.waits_for_last_run()) {
            self.retries.insert((*entry.retry_at.insert(Mono(0)), name.clone()));
        }
        self.turn(ctx);
    }
}

impl Handler<ScheduleRequest> for ScheduleActor {
    type Result = ();

    fn handle(&mut self, request: ScheduleRequest, ctx: &mut Self::Context) {
        // Fire due schedules first, so that no response shows a next time in the past.
        self.turn(ctx);
        let now = self.clock.now().wall;
        let view = |entry: &ScheduleEntry| entry.view(now, &*self.persistence);
        // Ignore a send error, because the requester may have stopped waiting.
        match request {
            ScheduleRequest::List(reply) => {
                drop(reply.send(Ok(self.entries.values().filter_map(view).collect())));
            }
            ScheduleRequest::Get(name, reply) => {
                drop(reply.send(self.entries.get(&name).and_then(view).ok_or_else(|| no_schedule(&name))));
            }
            ScheduleRequest::ListFirings(name, reply) => self.list_firings(&name, reply, ctx),
            ScheduleRequest::Change(name, change, reply) => self.submit(&name, change, reply, ctx),
        }
    }
}

impl ScheduleActor {
    fn submit(
        &mut self,
        name: &str,
        change_request: ChangeRequest,
        reply: ChangeReply,
        ctx: &mut Context<ScheduleActor>,
    ) {
        match self.entries.get_mut(name).filter(|entry| entry.is_busy()) {
            Some(entry) if entry.waiting.len() >= WAITING_PER_SCHEDULE_MAX => {
                let text = format!(
                    "{WAITING_PER_SCHEDULE_MAX} changes of this schedule are already waiting; try again later"
                );
                drop(reply.send(Err(ApiError::new(ErrorCode::Busy, text))));
            }
            Some(entry) => entry.waiting.push_back((change_request, reply)),
            None => {
                self.execute(name, change_request, reply, ctx);
                self.turn(ctx);
            }
        }
    }

    fn stop(&mut self, ctx: &mut Context<ScheduleActor>) {
        ctx.stop();
        for reply in self.stopping.drain(..) {
            // Ignore a send error, because the caller may have stopped waiting.
            let _ = reply.send(());
        }
    }
}

impl Handler<StopSchedules> for ScheduleActor {
    type Result = ();

    fn handle(&mut self, stop: StopSchedules, ctx: &mut Self::Context) {
        self.stopping.push(stop.reply);
        self.set_timer(ctx);
        if self.changes_in_progress == 0 {
            self.stop(ctx);
        }
    }
}
