//! Derives the expected state of every job from the event history. Each change carries a ticket (a sequence
//! number), which shows whether the change is durable yet. A crash discards the changes that were not
//! durable.
//!
//! The checkers use this as their reference. It is built only from the queue's *outputs*, never from the
//! queue's internal state.

mod job;
mod unique_keys;

use std::collections::{BTreeMap, BTreeSet};

use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_core::limits::{CHUNK_WAIT_MS_MAX, CRASHES_MAX};
use windlass_core::queue::Ticket;
use windlass_core::time::Timestamp;
use windlass_core::wire::{Token, Verdict};

pub use self::job::{Fact, JobStates, LeaseFact, Phase};
use crate::history::{Act, Acted, Event, JobParams, Key, Process};

/// The maximum jitter in any retry policy of the simulated producers, in percent.
const JITTER_PERCENT_MAX: u64 = 50;

/// The expected state of a queue.
#[derive(Debug, Clone, Default)]
pub struct QueueFacts {
    paused_durable: bool,
    paused_pending: Vec<(Ticket, bool)>,
    /// The number of jobs that finished since the server started.
    pub ended: u64,
    /// The tickets (sequence numbers) of the queue's latest change and of its latest durable change.
    pub tickets: (Ticket, Ticket),
    /// The wall time that was last passed to the queue.
    shown: Timestamp,
    /// The highest number of concurrent leases so far.
    pub leases_max: usize,
    /// The ticket (sequence number) up to which the queue has been notified that its changes are durable.
    pub told: Ticket,
}

impl QueueFacts {
    /// Returns whether the queue is paused, whether or not that is durable yet.
    pub fn is_paused(&self) -> bool {
        self.paused_pending.last().map_or(self.paused_durable, |(_, paused)| *paused)
    }
}

/// The expected state of all jobs and queues.
#[derive(Debug)]
pub struct Facts {
    /// The state of each job.
    pub jobs: BTreeMap<Key, JobStates>,
    /// The state of each queue, by index.
    pub queues: Vec<QueueFacts>,
    /// The latest wall time that was passed to any queue. Anything that expired before it may be gone, even
    /// if the clock was set back since.
    pub latest_wall: Timestamp,
    /// The earliest wall time that the current server process passed to any queue.
    pub earliest_wall: Timestamp,
    /// The jobs that were already due when the clock was set back, and therefore stay due. A restart clears
    /// this set, except for jobs that are delivered through a group.
    pub came_due: BTreeSet<Key>,
    arrivals: u64,
    none: JobStates,
}

impl Facts {
    /// Creates the initial state for `queues` empty queues.
    pub fn new(queues: usize) -> Facts {
        Facts {
            jobs: BTreeMap::new(),
            queues: vec![QueueFacts::default(); queues],
            latest_wall: Timestamp(0),
            earliest_wall: Timestamp(u64::MAX),
            came_due: BTreeSet::new(),
            arrivals: 0,
            none: JobStates { durable: Fact::none(), pending: Vec::new() },
        }
    }

    /// Returns the state of a job. An unknown job is [`Phase::Absent`].
    pub fn job(&self, key: &Key) -> &JobStates {
        self.jobs.get(key).unwrap_or(&self.none)
    }

    /// Updates the expected state with an event.
    pub fn note(&mut self, event: &Event) {
        match event {
            Event::Accepted { key, ticket, wall, params, duplicate } => {
                self.saw(key.0, *ticket, *wall);
                if !duplicate {
                    self.replace(*key, *ticket, *wall, params);
                    self.begin(*key, *ticket, *wall, params);
                }
            }
            Event::Delivered { key, ticket, wall, to, token, attempt } => {
                self.saw(key.0, *ticket, *wall);
                let (of, token, attempt) = (*to, *token, *attempt);
                self.change(*key, *ticket, |fact| {
                    // The job was due, and it stays due even if the clock is set back later.
                    fact.not_before = Timestamp(0);
                    fact.lease = Some(LeaseFact {
                        of,
                        token,
                        attempt,
                        cancel: false,
                        recovered: false,
                        suspects: fact.is_suspect().into(),
                        has_lost_neighbour: false,
                    });
                });
                if self.job(key).latest().is_suspect() {
                    self.count_suspects(key.0, of);
                }
                let of_queue = self.jobs.iter().filter(|(of, _)| of.0 == key.0);
                let leases = of_queue.filter(|(_, states)| states.latest().lease.is_some()).count();
                let queue = &mut self.queues[key.0];
                queue.leases_max = queue.leases_max.max(leases);
            }
            Event::ReportHandled { key, ticket, wall, token, verdict, recorded } => {
                self.saw(key.0, *ticket, *wall);
                if *recorded && self.job(key).latest().lease.is_some_and(|lease| lease.token == *token) {
                    self.conclude(*key, *ticket, *wall, verdict);
                }
            }
            Event::LeaseEnded { key, ticket, wall, .. } => {
                self.saw(key.0, *ticket, *wall);
                self.lose(*key, *ticket, *wall);
            }
            Event::Resumed { queue, ticket, wall, of, kept } => {
                self.saw(*queue, *ticket, *wall);
                self.resume((*queue, *ticket, *wall), *of, kept);
            }
            Event::ActedOn { key, ticket, wall, act, acted, .. } => {
                self.saw(key.0, *ticket, *wall);
                self.act(*key, *ticket, *wall, *act, *acted);
            }
            Event::DeadActed { queue, ticket, wall, retry, page, .. } => {
                self.saw(*queue, *ticket, *wall);
                for key in self.touched(*queue, *retry, page) {
                    self.act_on_dead(key, *ticket, *wall, *retry);
                }
            }
            Event::Paused { queue, ticket, paused, .. } => {
                self.queues[*queue].paused_pending.push((*ticket, *paused));
            }
            Event::NotifiedDurable { queue, upto } => self.queues[*queue].told = *upto,
            Event::Durable { queue, after, upto } => self.settle(*queue, *after, *upto),
            // Recovery also passes the current time to each queue.
            Event::ServerUp { wall } => (0..self.queues.len()).for_each(|queue| self.shown(queue, *wall)),
            Event::ServerDied => self.server_died(),
            _ => {}
        }
    }

    /// Updates [`LeaseFact::suspects`] after a worker has got such a job.
    fn count_suspects(&mut self, queue: usize, worker: Process) {
        let of_queue = self.jobs.iter_mut().filter(|(key, _)| key.0 == queue);
        let leases = of_queue.filter_map(|(_, states)| states.latest_mut().lease.as_mut());
        let held: Vec<_> = leases.filter(|lease| lease.of == worker && lease.suspects > 0).collect();
        let count = held.len();
        held.into_iter().for_each(|lease| lease.suspects = count);
    }

    fn server_died(&mut self) {
        self.earliest_wall = Timestamp(u64::MAX);
        // When a scheduled job with a group becomes due, the queue stores it as ready, so it stays ready
        // after the restart.
        let (due_before, queues) = (std::mem::take(&mut self.came_due), &self.queues);
        let grouped = self.jobs.iter().filter(|(_, states)| states.latest().uses_group_dispatch());
        let is_due = |(key, states): &(&Key, &JobStates)| {
            due_before.contains(*key) || states.latest().not_before <= queues[key.0].shown
        };
        self.came_due = grouped.filter(is_due).map(|(key, _)| *key).collect();
        self.jobs.values_mut().for_each(JobStates::drop_pending);
        for queue in &mut self.queues {
            queue.paused_pending.clear();
            queue.ended = 0;
            queue.tickets = (0, 0);
            queue.told = 0;
            queue.shown = Timestamp(0);
        }
    }

    /// Records the wall time that is about to be passed to a queue. If the clock was set back, jobs that were
    /// already due stay due.
    pub fn shown(&mut self, queue: usize, wall: Timestamp) {
        self.saw_wall(wall);
        let before = std::mem::replace(&mut self.queues[queue].shown, wall);
        if wall >= before {
            return;
        }
        for (key, states) in self.jobs.iter().filter(|(key, _)| key.0 == queue) {
            if states.latest().not_before <= before {
                self.came_due.insert(*key);
            }
        }
    }

    /// Returns whether a job is dead and has used exactly `attempts` attempts.
    pub fn is_dead_with(&self, key: &Key, attempts: u32) -> bool {
        let fact = self.job(key).latest();
        fact.phase == Phase::Dead && fact.attempts == attempts
    }

    /// Records that a job has expired. `kept` is the end of its retention period if it is still stored.
    pub fn found_expired(&mut self, key: &Key, kept: Option<Timestamp>) {
        if let Some(states) = self.jobs.get_mut(key) {
            // Change only the durable state. Any pending changes are newer and stay as they are.
            states.durable.phase = match kept {
                Some(until) => Phase::Kept(JobState::Expired, until),
                None => Phase::Ended(JobState::Expired, None),
            };
        }
    }

    fn saw(&mut self, queue: usize, ticket: Ticket, wall: Timestamp) {
        let queue = &mut self.queues[queue];
        queue.tickets.0 = queue.tickets.0.max(ticket);
        self.saw_wall(wall);
    }

    fn saw_wall(&mut self, wall: Timestamp) {
        self.earliest_wall = self.earliest_wall.min(wall);
        self.latest_wall = self.latest_wall.max(wall);
    }

    fn settle(&mut self, queue: usize, after: Ticket, upto: Ticket) {
        let facts = &mut self.queues[queue];
        facts.tickets.1 = facts.tickets.1.max(upto);
        if let Some(last) =
            facts.paused_pending.iter().rposition(|(ticket, _)| *ticket <= upto && *ticket > after)
        {
            facts.paused_durable = facts.paused_pending[last].1;
            facts.paused_pending.drain(..=last);
        }
        let of_queue = (queue, JobId([0; 16]))..=(queue, JobId([0xff; 16]));
        for (_, states) in self.jobs.range_mut(of_queue) {
            if !states.pending.is_empty() {
                states.settle(after, upto);
            }
        }
    }

    fn change(&mut self, key: Key, ticket: Ticket, change: impl FnOnce(&mut Fact)) {
        let durable = self.queues[key.0].tickets.1;
        let states =
            self.jobs.entry(key).or_insert_with(|| JobStates { durable: Fact::none(), pending: Vec::new() });
        let mut fact = states.latest().clone();
        change(&mut fact);
        if states.is_settled() && ticket <= durable {
            // The change has no write of its own, so there is no commit to wait for.
            states.durable = fact;
        } else {
            states.put(ticket, fact);
        }
    }

    fn begin(&mut self, key: Key, ticket: Ticket, wall: Timestamp, params: &JobParams) {
        self.came_due.remove(&key);
        let run_at = params.at.unwrap_or(wall.plus_ms(params.after_ms)).max(wall);
        let arrival = (run_at <= wall).then(|| self.next_arrival());
        let params = std::rc::Rc::new(params.clone());
        self.change(key, ticket, |fact| {
            *fact = Fact {
                life: fact.life + 1,
                phase: Phase::Live,
                max_attempts: params.max_attempts,
                not_before: if arrival.is_some() { Timestamp(0) } else { run_at },
                // The queue may delay the job slightly so that it can be stored in one record with other
                // jobs.
                due_by: run_at.plus_ms(CHUNK_WAIT_MS_MAX),
                expires_at: params.expires_at,
                arrival,
                params: Some(params),
                ..Fact::none()
            };
        });
        self.take_key(key, ticket);
    }

    fn next_arrival(&mut self) -> u64 {
        self.arrivals += 1;
        self.arrivals
    }

    fn conclude(&mut self, key: Key, ticket: Ticket, wall: Timestamp, verdict: &Verdict) {
        let Some(lease) = self.job(&key).latest().lease else { return };
        self.came_due.remove(&key);
        if !matches!(verdict, Verdict::Done(_)) && self.job(&key).latest().must_end() {
            return self.finish(key, ticket, wall, JobState::Cancelled);
        }
        match verdict {
            Verdict::Done(_) => {
                self.change(key, ticket, |fact| fact.attempts = lease.attempt);
                self.finish(key, ticket, wall, JobState::Succeeded);
            }
            Verdict::Retry { retry_in_ms, .. } => self.change(key, ticket, |fact| {
                fact.lease = None;
                fact.attempts = lease.attempt;
                if fact.attempts >= fact.max_attempts {
                    fact.phase = Phase::Dead;
                    return;
                }
                // Jitter can only lengthen the delay.
                let least =
                    fact.params.as_ref().map_or(0, |params| least_wait(&params.backoff, fact.attempts));
                fact.not_before = wall.plus_ms(retry_in_ms.unwrap_or(least));
                fact.due_by = wall.plus_ms(retry_in_ms.unwrap_or(least * (100 + JITTER_PERCENT_MAX) / 100));
                fact.arrival = None;
            }),
            Verdict::Throttle { .. }
                if self.jobs.get(&key).is_some_and(|states| states.latest().group().is_some()) =>
            {
                self.change(key, ticket, |fact| fact.lease = None);
            }
            Verdict::Snooze { ms } | Verdict::Throttle { ms } => self.change(key, ticket, |fact| {
                fact.lease = None;
                fact.not_before = wall.plus_ms(*ms);
                fact.due_by = fact.not_before;
                fact.arrival = None;
            }),
            Verdict::Dead { .. } => self.change(key, ticket, |fact| {
                fact.lease = None;
                fact.attempts = lease.attempt;
                fact.phase = Phase::Dead;
            }),
            Verdict::Cancelled { .. } => self.finish(key, ticket, wall, JobState::Cancelled),
            Verdict::Released => self.change(key, ticket, |fact| fact.lease = None),
        }
    }

    fn lose(&mut self, key: Key, ticket: Ticket, wall: Timestamp) {
        let Some(lease) = self.job(&key).latest().lease else { return };
        let must_end = self.job(&key).latest().must_end();
        let mut has_neighbours = lease.has_lost_neighbour;
        let others = self.jobs.iter_mut().filter(|(other, _)| other.0 == key.0 && **other != key);
        for other in others.filter_map(|(_, states)| states.latest_mut().lease.as_mut()) {
            if other.of == lease.of {
                (other.has_lost_neighbour, has_neighbours) = (true, true);
            }
        }
        let redelivers = self.job(&key).latest().params.as_ref().is_some_and(|it| it.max_attempts > 1);
        let is_crash = (!lease.recovered || redelivers) && lease.suspects < 2;
        let is_spared = is_crash && has_neighbours && self.job(&key).latest().crashes + 1 == CRASHES_MAX;
        self.change(key, ticket, |fact| {
            fact.lease = None;
            fact.crashes += u32::from(is_crash);
            if !redelivers && lease.suspects < 2 && !is_spared {
                fact.attempts = lease.attempt;
            }
        });
        if must_end {
            return self.finish(key, ticket, wall, JobState::Cancelled);
        }
        self.change(key, ticket, |fact| {
            if is_crash && !is_spared && fact.crashes >= CRASHES_MAX || fact.attempts >= fact.max_attempts {
                fact.phase = Phase::Dead;
            }
        });
    }

    /// Applies a worker's request to resume its leases. A leased job that the worker does not list never
    /// reached it, so that job is released without using an attempt.
    fn resume(
        &mut self,
        (queue, ticket, wall): (usize, Ticket, Timestamp),
        of: Process,
        kept: &[(JobId, Token)],
    ) {
        let mine: Vec<_> = self
            .jobs
            .iter()
            .filter(|(key, states)| {
                key.0 == queue && states.latest().lease.is_some_and(|lease| lease.of == of)
            })
            .map(|(key, _)| *key)
            .collect();
        for key in mine {
            if kept.iter().any(|(id, _)| *id == key.1) {
                if let Some(lease) =
                    self.jobs.get_mut(&key).and_then(|states| states.latest_mut().lease.as_mut())
                {
                    lease.recovered = false;
                }
            } else if self.job(&key).latest().must_end() {
                self.finish(key, ticket, wall, JobState::Cancelled);
            } else {
                self.change(key, ticket, |fact| fact.lease = None);
            }
        }
    }

    fn act_on_dead(&mut self, key: Key, ticket: Ticket, wall: Timestamp, retry: bool) {
        if retry { self.revive(key, ticket, wall) } else { self.remove(key, ticket, wall) }
    }

    fn act(&mut self, key: Key, ticket: Ticket, wall: Timestamp, act: Act, acted: Acted) {
        match (act, acted) {
            (Act::Cancel, Acted::Job(JobState::Running)) => self.change(key, ticket, |fact| {
                if let Some(lease) = &mut fact.lease {
                    lease.cancel = true;
                }
            }),
            (Act::Cancel, Acted::Job(_)) => self.finish(key, ticket, wall, JobState::Cancelled),
            (Act::Retry, Acted::Job(_)) => self.revive(key, ticket, wall),
            (Act::Update(priority, delay_ms), Acted::Job(state)) => {
                self.update(key, ticket, wall, (priority, delay_ms), state);
            }
            (Act::Delete, Acted::Done) => self.remove(key, ticket, wall),
            _ => {}
        }
    }

    fn update(
        &mut self,
        key: Key,
        ticket: Ticket,
        wall: Timestamp,
        (priority, delay_ms): (i8, Option<u64>),
        state: JobState,
    ) {
        let delay_ms = delay_ms.filter(|ms| *ms > 0 || state != JobState::Ready);
        if delay_ms.is_some() {
            self.came_due.remove(&key);
        }
        let arrival = self.next_arrival();
        self.change(key, ticket, |fact| {
            if let Some(ms) = delay_ms {
                (fact.not_before, fact.due_by, fact.arrival) = (wall.plus_ms(ms), wall.plus_ms(ms), None);
            } else if state == JobState::Ready {
                fact.not_before = Timestamp(0);
            }
            if priority != fact.priority() {
                fact.arrival = fact.arrival.map(|_| arrival);
            }
            fact.params.iter_mut().for_each(|params| std::rc::Rc::make_mut(params).priority = priority);
        });
    }

    fn finish(&mut self, key: Key, ticket: Ticket, wall: Timestamp, how: JobState) {
        self.return_key(key, ticket);
        self.queues[key.0].ended += 1;
        let number = self.queues[key.0].ended;
        self.change(key, ticket, |fact| {
            (fact.lease, fact.ended_at, fact.replaced) = (None, wall, false);
            fact.phase = match fact.retention_ms() {
                0 => Phase::Ended(how, Some(number)),
                ms => Phase::Kept(how, wall.plus_ms(ms)),
            };
        });
    }

    fn revive(&mut self, key: Key, ticket: Ticket, wall: Timestamp) {
        let arrival = Some(self.next_arrival());
        if self.job(&key).latest().phase != Phase::Live {
            self.take_key(key, ticket);
        }
        self.change(key, ticket, |fact| {
            fact.phase = Phase::Live;
            fact.not_before = Timestamp(0);
            fact.due_by = wall;
            fact.crashes = 0;
            fact.arrival = arrival;
            if fact.attempts >= fact.max_attempts {
                fact.max_attempts = fact.attempts + 1;
            }
            if fact.expires_at.is_some_and(|at| at <= wall) {
                fact.expires_at = None;
            }
        });
    }

    fn remove(&mut self, key: Key, ticket: Ticket, wall: Timestamp) {
        self.return_key(key, ticket);
        self.change(key, ticket, |fact| {
            fact.phase = Phase::Absent;
            (fact.lease, fact.ended_at) = (None, wall);
        });
    }
}

/// Returns the shortest delay that a retry policy allows after an attempt. It is computed independently of
/// the core.
fn least_wait(backoff: &windlass_core::retry::Backoff, attempt: u32) -> u64 {
    use windlass_core::retry::Backoff;
    match backoff {
        Backoff::Fixed { delay_ms, .. } => *delay_ms,
        Backoff::Exponential { base_ms, factor_tenths, max_ms, .. } => {
            let grown =
                (1..attempt).fold(*base_ms, |wait, _| wait.saturating_mul(u64::from(*factor_tenths)) / 10);
            grown.min(*max_ms)
        }
        Backoff::List { delays_ms, .. } => {
            let index = (attempt.max(1) as usize - 1).min(delays_ms.len().saturating_sub(1));
            delays_ms.get(index).copied().unwrap_or(0)
        }
    }
}
