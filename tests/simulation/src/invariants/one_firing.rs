//! **Invariant.** A schedule fires once for each scheduled (nominal) time, even across restarts, full disks
//! and clock jumps in either direction. Unless its overlap is `allow`, it does not fire while its last job
//! is waiting or running.
//!
//! **Check.** No two durable jobs may have the same schedule and scheduled time. At the end of the run, the
//! firing count in each schedule's record must equal the number of its jobs, and the record must mark every
//! time that fired as handled. The fired and skipped counts must also add up to the number of handled times,
//! unless the schedule was paused or a clock correction rewound it. When a queue accepts a firing, the last
//! durable one must have ended at least once; an operator may have retried it since.

use std::collections::BTreeMap;

use windlass_core::queue::Ticket;
use windlass_core::schedule::{MISSED_COUNT_MAX, Overlap, Plan, decode_schedule};
use windlass_core::store::keys;
use windlass_core::time::Timestamp;

use super::{Verdict, Wrong, wrong};
use crate::facts::{Facts, Phase};
use crate::history::{Event, Key};
use crate::node::schedules::name;
use crate::world::World;

const NAME: &str = "one firing per nominal time";

/// The checker for this invariant.
#[derive(Debug, Default)]
pub struct Checker {
    /// The firings that are not durable yet.
    pending: Vec<(Key, Ticket, (usize, Timestamp))>,
    /// Firings that are durable.
    fired: BTreeMap<(usize, Timestamp), Key>,
    /// The job of each schedule's last durable firing, until it ends.
    last: BTreeMap<usize, Key>,
    /// The first job of each schedule that was accepted before the last one had ended.
    overlapping: BTreeMap<usize, Key>,
}

impl Checker {
    pub(super) fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        self.last.retain(|_, key| facts.job(key).latest().phase == Phase::Live);
        match event {
            Event::Accepted { key, ticket, params, duplicate: false, .. } => {
                if let Some((index, _)) = params.firing
                    && self.last.contains_key(&index)
                {
                    self.overlapping.entry(index).or_insert(*key);
                }
                self.pending.extend(params.firing.map(|firing| (*key, *ticket, firing)));
            }
            Event::Durable { queue, after, upto } => {
                let of_batch = |ticket: Ticket| ticket > *after && ticket <= *upto;
                let mut durable = Vec::new();
                self.pending.retain(|pending| {
                    let now = pending.0.0 == *queue && of_batch(pending.1);
                    durable.extend(now.then_some(*pending));
                    !now
                });
                for (key, _, firing) in durable {
                    self.last.insert(firing.0, key);
                    if self.fired.insert(firing, key).is_some() {
                        let what = format!("schedule {} fired twice for {}", firing.0, firing.1.to_rfc3339());
                        return wrong(NAME, key, what);
                    }
                }
            }
            Event::ServerDied => self.pending.clear(),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn finish(&self, world: &World) -> Verdict {
        for (index, wanted) in world.setup.schedules.iter().enumerate() {
            if let Some(key) =
                self.overlapping.get(&index).filter(|_| wanted.options.overlap != Overlap::Allow)
            {
                return wrong(NAME, *key, format!("schedule {index} fired before its last job had ended"));
            }
            let bytes = world.disk.get(&keys::schedule_key(&name(index)));
            let Some(Ok(record)) = bytes.map(|bytes| decode_schedule(&bytes)) else { continue };
            let noted = world.disk.get(&keys::schedule_clock_key(&name(index))).unwrap_or_default();
            let record = record.recalled(&noted);
            let fired = self.fired.range((index, Timestamp(0))..=(index, Timestamp::MAX)).count() as u64;
            let broken = |what: String| Err(Wrong { invariant: NAME, what, key: None });
            if fired != record.fired_total {
                return broken(format!(
                    "schedule {index} counts {} firings, there are {fired}",
                    record.fired_total
                ));
            }
            let mut firings = self.fired.range((index, Timestamp(0))..=(index, Timestamp::MAX));
            if let Some(((_, at), _)) = firings.find(|((_, at), _)| !record.has_dealt_with(*at)) {
                let at = at.to_rfc3339();
                return broken(format!(
                    "schedule {index} fired for {at}, but its record does not cover that time"
                ));
            }
            let Ok(plan) = Plan::parse(&record.spec, record.created_at) else {
                return broken(format!("the plan of schedule {index} cannot be read"));
            };
            let steps = std::iter::successors(plan.next_after(record.created_at), |at| plan.next_after(*at));
            let all = steps.take_while(|at| *at <= record.dealt_until).count() as u64;
            // The operator pauses every schedule at the end of the run. That pause does not change
            // `dealt_until`, so the counts must still add up.
            let counted = record.fired_total + record.skipped_total;
            // After a long outage the server stops counting skipped firings at `MISSED_COUNT_MAX`, so the
            // count may be too low.
            let is_exact = record.skipped_total + 1 < MISSED_COUNT_MAX;
            let is_right = if is_exact { all == counted } else { all >= counted };
            if !wanted.steered && !wanted.corrected && !is_right {
                let text = format!(
                    "schedule {index} has {all} nominal times; {} fired, {} skipped",
                    record.fired_total, record.skipped_total
                );
                return broken(text);
            }
            let of_schedule = self.fired.range((index, Timestamp(0))..=(index, Timestamp::MAX));
            if let Some(((_, at), key)) =
                of_schedule.into_iter().find(|((_, at), _)| plan.next_after(Timestamp(at.0 - 1)) != Some(*at))
            {
                return wrong(
                    NAME,
                    *key,
                    format!(
                        "schedule {index} fired for {}, which is not one of its nominal times",
                        at.to_rfc3339()
                    ),
                );
            }
        }
        Ok(())
    }
}
