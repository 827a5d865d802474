//! **Invariant.** Jobs without a group are delivered by priority and then in order of arrival. A job that
//! returns to the queue keeps its position.
//!
//! **Check.** Each delivered job is compared with every durable, waiting job of its queue that was ready on
//! arrival. None of them may have a higher priority. If the delivered job was also ready on arrival, none
//! with the same priority may have arrived earlier. The check is skipped while the queue has other
//! uncommitted writes, because uncommitted jobs can be overtaken. Scheduled jobs are ordered by their due
//! time, which is not checked here.

use super::{Verdict, wrong};
use crate::facts::{Fact, Facts, Phase};
use crate::history::Event;
use crate::needs::RARE;

/// Returns whether a job is exempt from the order check, because it is delivered through a group, may wait
/// for a running job with its unique key, was lost twice, or has a kind that only some workers handle.
fn is_exempt(fact: &Fact) -> bool {
    fact.uses_group_dispatch()
        || fact.has_rerun()
        || fact.is_suspect()
        || fact.params.as_ref().is_some_and(|params| RARE.contains(&params.kind.as_str()))
}

pub(super) fn observe(event: &Event, facts: &Facts) -> Verdict {
    let Event::Delivered { key, ticket, wall, .. } = event else { return Ok(()) };
    let queue = &facts.queues[key.0];
    // Skip the check if any batch other than this delivery is uncommitted, because uncommitted jobs can be
    // overtaken.
    if queue.told + 1 < *ticket || queue.tickets.0 > queue.told + 1 {
        return Ok(());
    }
    let this = facts.job(key).latest();
    if is_exempt(this) {
        return Ok(());
    }
    let latest = facts.latest_wall.max(*wall);
    for (other, states) in facts.jobs.iter().filter(|(other, _)| other.0 == key.0 && *other != key) {
        let fact = states.latest();
        let waits = fact.phase == Phase::Live && fact.lease.is_none() && !fact.may_be_expired(latest);
        let waits = waits && !is_exempt(fact);
        let Some(arrival) = fact.arrival.filter(|_| waits && states.is_settled()) else { continue };
        let earlier = fact.priority() == this.priority() && this.arrival.is_some_and(|mine| arrival < mine);
        if fact.priority() > this.priority() || earlier {
            let why = if earlier { "arrived earlier" } else { "has a higher priority" };
            return wrong(
                "order",
                *key,
                format!("delivered before the waiting job {}, which {why}", other.1),
            );
        }
    }
    Ok(())
}
