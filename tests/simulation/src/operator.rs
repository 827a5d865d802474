//! Simulates an operator who pauses and resumes queues, cancels, retries, updates and deletes jobs, clears
//! dead jobs and sets schedules. A call that times out is not retried, so its outcome stays unknown.

use std::collections::BTreeMap;

use crate::facts::Phase;
use crate::history::{Act, Acted, Event, Key};
use crate::rng::Rng;
use crate::world::{Answer, Body, Event as WorldEvent, World};

/// The timeout of the operator's calls.
const TIMEOUT_MS: u64 = 1_000;

/// A request of the operator.
#[derive(Debug, Clone, Copy)]
enum Asked {
    Act(Act, Key),
    Pause(usize, bool),
    Schedule(usize, Option<bool>),
    Dead,
}

/// The state of the simulated operator.
#[derive(Debug)]
pub struct Operator {
    rng: Rng,
    /// A separate random number generator for updates, or `None` in a run without updates.
    updates: Option<Rng>,
    asked: BTreeMap<u64, Asked>,
    /// The clean-up that remains before the run can end. `(true, index)` resumes a queue, and
    /// `(false, index)` pauses a schedule.
    wants: Vec<(bool, usize)>,
}

impl Operator {
    /// Creates the operator for a seed.
    pub fn new(seed: u64) -> Operator {
        let updates = Rng::new(seed, 60).chance(400).then(|| Rng::new(seed, 61));
        Operator { rng: Rng::new(seed, 3), updates, asked: BTreeMap::new(), wants: Vec::new() }
    }

    /// Returns whether the operator has finished its clean-up.
    pub fn is_done(&self) -> bool {
        self.wants.is_empty()
    }
}

impl World {
    fn operator_client(&self) -> usize {
        self.setup.workers + self.setup.producers
    }

    /// Sends a random operator request and schedules the next one.
    pub(crate) fn operator_wakes(&mut self) {
        if self.healed_at.is_some() {
            return;
        }
        let wait_ms = self.operator.rng.between(1, self.setup.operate_ms * 2);
        self.later(wait_ms, WorldEvent::Operator);
        let queue = self.operator.rng.below(self.setup.queues as u64) as usize;
        let asked = match self.operator.rng.below(12) {
            0 => Asked::Pause(queue, true),
            1 => Asked::Pause(queue, false),
            2 => Asked::Dead,
            3 if !self.setup.schedules.is_empty() => {
                let index = self.operator.rng.below(self.setup.schedules.len() as u64) as usize;
                let pause = self.setup.schedules[index].steered;
                Asked::Schedule(
                    index,
                    if pause { self.operator.rng.pick(&[Some(true), Some(false), None]) } else { None },
                )
            }
            roll => {
                let Some(ids) = self.ids.get(&queue).filter(|ids| !ids.is_empty()) else { return };
                let id = ids[self.operator.rng.below(ids.len() as u64) as usize];
                let act = match roll % 3 {
                    0 => Act::Cancel,
                    1 => Act::Retry,
                    _ => Act::Delete,
                };
                Asked::Act(act, (queue, id))
            }
        };
        self.operator_asks(queue, asked);
        self.operator_updates(queue);
    }

    /// Updates one of the newest jobs, which is likely to be delivered at about the same time.
    fn operator_updates(&mut self, queue: usize) {
        // The checker of unique keys cannot tell when a delayed job takes its key again.
        let rng = self.operator.updates.as_mut().filter(|_| !self.setup.unique);
        let (Some(rng), Some(ids)) = (rng, self.ids.get(&queue)) else { return };
        let Some(id) = ids.iter().rev().nth(rng.below(12) as usize).copied() else { return };
        let act = Act::Update(rng.pick(&[0, 0, 5, -3]), rng.pick(&[None, None, Some(0), Some(700)]));
        self.operator_asks(queue, Asked::Act(act, (queue, id)));
    }

    fn operator_asks(&mut self, queue: usize, asked: Asked) {
        let call = self.next_call();
        let body = match asked {
            Asked::Act(act, key) => {
                self.emit(Event::ActSent { call, act, key });
                Body::Act { queue: key.0, act, id: key.1 }
            }
            Asked::Pause(queue, paused) => {
                self.emit(Event::PauseSent { call, queue, paused });
                Body::Pause { queue, paused }
            }
            Asked::Dead => Body::Dead { queue, retry: self.operator.rng.chance(700) },
            Asked::Schedule(index, pause) => Body::Schedule { index, pause },
        };
        self.operator.asked.insert(call, asked);
        let client = self.operator_client();
        self.post_call(client, call, body, false);
        self.later(TIMEOUT_MS, WorldEvent::Timeout { client, call });
    }

    /// Handles a reply to the operator.
    pub(crate) fn on_operator_reply(&mut self, call: u64, answer: &Answer) {
        match (self.operator.asked.remove(&call), answer) {
            (Some(Asked::Act(act, key)), Answer::Acted(acted)) => {
                self.emit(Event::ActAnswered { call, act, key, acted: *acted });
            }
            (Some(Asked::Act(act, key)), Answer::Refused(_)) => {
                self.emit(Event::ActAnswered { call, act, key, acted: Acted::Refused });
            }
            (Some(Asked::Pause(queue, paused)), Answer::Acted(_)) => {
                self.emit(Event::PauseOk { call, queue, paused });
                self.operator.wants.retain(|want| paused || *want != (true, queue));
            }
            (Some(Asked::Schedule(index, Some(true))), Answer::Done) => {
                self.operator.wants.retain(|want| *want != (false, index));
            }
            _ => {}
        }
        if self.healed_at.is_some() && self.operator.asked.is_empty() && !matches!(answer, Answer::Refused(_))
        {
            self.continue_cleanup();
        }
    }

    /// Abandons an operator call that has timed out.
    pub(crate) fn operator_timeout(&mut self, call: u64) {
        self.operator.asked.remove(&call);
    }

    /// Starts the clean-up after the faults, which undoes anything that would prevent jobs from finishing.
    pub(crate) fn start_cleanup(&mut self) {
        self.operator.asked.clear();
        self.plan_cleanup();
    }

    /// Works out which queues must still be resumed and which schedules paused. This runs repeatedly, because
    /// a delayed request may undo the clean-up.
    pub(crate) fn plan_cleanup(&mut self) {
        if !self.operator.asked.is_empty() {
            return;
        }
        // Dead jobs block their group until they are retried or deleted.
        if self.setup.groups.is_some_and(|limits| limits.dead_blocks) {
            let dead = self.facts.jobs.iter().find(|(_, states)| states.latest().phase == Phase::Dead);
            if let Some(queue) = dead.map(|(key, _)| key.0) {
                return self.operator_asks(queue, Asked::Dead);
            }
        }
        let paused = (0..self.setup.queues).filter(|queue| self.facts.queues[*queue].is_paused());
        let wants: Vec<_> = paused.map(|queue| (true, queue)).collect();
        let firing = (0..self.setup.schedules.len()).filter(|index| {
            let record = self.node.entries().get(*index).and_then(|entry| entry.record.as_ref());
            record.is_some_and(|record| record.paused_at.is_none())
        });
        self.operator.wants = wants.into_iter().chain(firing.map(|index| (false, index))).collect();
        self.continue_cleanup();
    }

    fn continue_cleanup(&mut self) {
        match self.operator.wants.first() {
            Some(&(true, queue)) => self.operator_asks(queue, Asked::Pause(queue, false)),
            Some(&(false, index)) => self.operator_asks(0, Asked::Schedule(index, Some(true))),
            None => {}
        }
    }
}
