//! **Invariant.** No group exceeds its concurrency or rate limit. The jobs of an ordered group run one at a
//! time in order of arrival, even if a job is retried or its worker is lost. A group starts no job while it
//! is throttled or blocked by a dead job.
//!
//! **Check.** Each delivery is checked against the current leases and the deliveries since the server
//! started. For jobs without a delay, the order of arrival is checked too. A job that an operator retries or
//! delays loses its position in that order.

use std::collections::{BTreeMap, VecDeque};

use windlass_core::requests::GroupLimits;
use windlass_core::wire::Verdict as Report;

use super::{Verdict, wrong};
use crate::facts::{Facts, Phase};
use crate::history::{Act, Event, Key};
use crate::world::Setup;

const NAME: &str = "groups keep their limits";

/// The checker for this invariant.
#[derive(Debug)]
pub struct Checker {
    limits: GroupLimits,
    /// The times of each group's deliveries within the current rate limit period.
    starts: BTreeMap<(usize, String), VecDeque<u64>>,
    /// Each job's position in the order of arrival.
    arrivals: BTreeMap<Key, u64>,
    arrived: u64,
    /// The time until which each group is throttled. A restart clears this.
    throttled: BTreeMap<(usize, String), u64>,
}

impl Checker {
    pub(super) fn new(setup: &Setup) -> Checker {
        let limits = setup.groups.unwrap_or_default();
        Checker {
            limits,
            starts: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            arrived: 0,
            throttled: BTreeMap::new(),
        }
    }

    pub(super) fn observe(&mut self, at: u64, event: &Event, facts: &Facts) -> Verdict {
        match event {
            Event::ServerDied => {
                self.starts.clear();
                self.throttled.clear();
            }
            Event::ReportHandled { key, verdict: Report::Throttle { ms }, recorded: true, .. } => {
                if let Some(group) = facts.job(key).latest().group() {
                    let until = self.throttled.entry((key.0, group.to_owned())).or_default();
                    *until = (*until).max(at + ms);
                }
            }
            Event::Accepted { key, wall, params, duplicate: false, .. } => {
                self.arrived += 1;
                self.arrivals.remove(key);
                if !params.rerun && params.after_ms == 0 && params.at.is_none_or(|at| at <= *wall) {
                    self.arrivals.insert(*key, self.arrived);
                }
            }
            Event::ActedOn { key, act: Act::Retry | Act::Update(_, Some(_)), .. } => {
                self.arrivals.remove(key);
            }
            Event::DeadActed { queue, page, .. } => {
                page.iter().for_each(|(id, _)| _ = self.arrivals.remove(&(*queue, *id)));
            }
            Event::Delivered { key, .. } => return self.delivered(at, *key, facts),
            _ => {}
        }
        Ok(())
    }

    fn delivered(&mut self, at: u64, key: Key, facts: &Facts) -> Verdict {
        let Some(group) = facts.job(&key).latest().group() else { return Ok(()) };
        if self.throttled.get(&(key.0, group.to_owned())).is_some_and(|until| *until > at) {
            return wrong(NAME, key, format!("delivered while group {group} is throttled"));
        }
        let of_group = facts.jobs.iter().filter(|(other, states)| {
            other.0 == key.0 && **other != key && states.latest().group() == Some(group)
        });
        let of_group = of_group.collect::<Vec<_>>();
        let running = of_group.iter().filter(|(_, states)| states.latest().lease.is_some()).count();
        let limits = self.limits.limits();
        if let Some(max) = limits.at_once.filter(|max| running >= *max as usize) {
            return wrong(
                NAME,
                key,
                format!("delivered while {running} jobs of group {group} are running (limit {max})"),
            );
        }
        if let Some(rate) = limits.rate {
            let starts = self.starts.entry((key.0, group.to_owned())).or_default();
            while starts.front().is_some_and(|start| start + rate.per_ms <= at) {
                starts.pop_front();
            }
            starts.push_back(at);
            if starts.len() > rate.starts as usize {
                return wrong(
                    NAME,
                    key,
                    format!("{} starts in one period (limit {}) in group {group}", starts.len(), rate.starts),
                );
            }
        }
        let dead = of_group.iter().find(|(_, states)| states.latest().phase == Phase::Dead);
        if let Some((dead, _)) = dead.filter(|_| self.limits.dead_blocks) {
            return wrong(NAME, key, format!("delivered while job {} of group {group} is dead", dead.1));
        }
        if self.limits.in_order
            && let Some(arrival) = self.arrivals.get(&key)
        {
            let waits = |states: &crate::facts::JobStates| {
                let fact = states.latest();
                fact.phase == Phase::Live && !fact.may_be_expired(facts.latest_wall)
            };
            let earlier = of_group.iter().find(|(other, states)| {
                waits(states) && self.arrivals.get(*other).is_some_and(|other| other < arrival)
            });
            if let Some((other, _)) = earlier {
                return wrong(
                    NAME,
                    key,
                    format!("delivered before job {} of group {group}, which arrived earlier", other.1),
                );
            }
        }
        Ok(())
    }
}
