//! **Invariant.** An update either changes a job before the job starts, or is refused.
//!
//! **Check.** An update may succeed only for a job that is dead, or live without a lease. A waiting job that
//! cannot expire is never refused. [`super::conservation`] checks that the store has the priority of the last
//! durable update, also after a crash, and [`super::never_early`] checks the new start time.

use super::{Verdict, wrong};
use crate::facts::{Facts, Phase};
use crate::history::{Act, Acted, Event};

const NAME: &str = "only waiting jobs are updated";

pub(super) fn observe(event: &Event, facts: &Facts) -> Verdict {
    let Event::ActedOn { key, act: Act::Update(..), acted, .. } = event else { return Ok(()) };
    let fact = facts.job(key).latest();
    let waits = fact.phase == Phase::Live && fact.lease.is_none();
    match acted {
        Acted::Job(_) if !waits && fact.phase != Phase::Dead => {
            wrong(NAME, *key, "updated although it is running or has ended")
        }
        Acted::Refused if waits && fact.expires_at.is_none() => {
            wrong(NAME, *key, "refused although it waits")
        }
        _ => Ok(()),
    }
}
