//! **Invariant.** No job waits while an idle worker could run it.
//!
//! **Check.** The check starts once all delays and timers from the fault period have run out. A job that is
//! durable, due and not paused must not stay waiting over several consecutive checks while a suitable worker
//! is connected and has a free slot.

use std::collections::BTreeMap;

use windlass_core::requests::QueueLimits;
use windlass_core::time::Timestamp;

use super::{Verdict, wrong};
use crate::facts::Phase;
use crate::history::Key;
use crate::world::World;

/// How long after the last fault a job may still be delayed because of the faults.
const CALM_MS: u64 = 10_000;
/// The time within which an idle worker must receive a waiting job.
const DELIVERY_MS_MAX: u64 = 1_500;

/// The checker for this invariant.
#[derive(Debug, Default)]
pub struct Checker {
    /// The time at which each job was first seen waiting.
    waits: BTreeMap<Key, u64>,
}

impl Checker {
    pub(super) fn check(&mut self, world: &World, wall: Timestamp) -> Verdict {
        // With a concurrency or rate limit, a job may have to wait although a worker is idle. The `liveness`
        // checker ensures that such jobs still finish.
        let groups = world.setup.groups.unwrap_or_default();
        let limits = [world.setup.limits, groups.limits(), world.setup.needs.unwrap_or_default()];
        let calm = limits.iter().all(QueueLimits::is_empty)
            && world.healed_at.is_some_and(|healed_at| world.at > healed_at + CALM_MS);
        let mut waits = BTreeMap::new();
        if calm && world.node.up {
            for (key, states) in &world.facts.jobs {
                let fact = states.latest();
                let eligible = fact.phase == Phase::Live
                    && fact.lease.is_none()
                    && states.is_settled()
                    && !fact.is_suspect()
                    && world.facts.running_before(key).is_none()
                    && fact.due_by.plus_ms(DELIVERY_MS_MAX) <= wall
                    && !world.facts.queues[key.0].is_paused();
                if eligible {
                    waits.insert(*key, self.waits.get(key).copied().unwrap_or(world.at));
                }
            }
        }
        self.waits = waits;
        for (key, since) in &self.waits {
            let waited = world.at - since;
            let params = world.facts.jobs[key].latest().params.as_ref();
            let (needs, kind) = params.map_or((&[][..], "work"), |params| (&params.needs, &params.kind));
            let idle = world
                .idle_workers(key.0, needs, kind)
                .is_some_and(|idle_since| world.at - idle_since >= DELIVERY_MS_MAX);
            if waited >= DELIVERY_MS_MAX && idle {
                return wrong(
                    "idle workers get jobs",
                    *key,
                    format!("it has waited for {waited} ms although a worker is idle"),
                );
            }
        }
        Ok(())
    }
}
