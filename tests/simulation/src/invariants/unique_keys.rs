//! **Invariant.** At most one job holds a unique key, and only in the states that its options specify. Once
//! the key is free, the next job with that key is accepted. With `rerun`, two jobs with the same key never
//! run at the same time.
//!
//! **Check.** Each enqueue is compared with the state of the job that last acquired the unique key. A job
//! that asks to replace the holder is accepted even if the holder is running or dead, so that the new payload
//! is not lost. The new job holds the key from then on.

use windlass_core::unique::OnConflict;

use super::{Verdict, wrong};
use crate::facts::{Facts, Phase};
use crate::history::{Act, Acted, Event};

const NAME: &str = "keys are unique";

pub(super) fn observe(event: &Event, facts: &Facts) -> Verdict {
    match event {
        Event::Accepted { key, params, duplicate, .. } => {
            let Some((unique, _, on_conflict)) = &params.unique else { return Ok(()) };
            if *duplicate && params.id == Some(key.1) {
                // The job was a duplicate because of its id, not its unique key.
                return Ok(());
            }
            let holder = facts.key_holder(key.0, unique);
            let fact = holder.map(|holder| facts.job(&holder).latest());
            let gives_way = fact.is_some_and(|fact| fact.lease.is_some() || fact.phase == Phase::Dead);
            let holder = holder.filter(|_| !(gives_way && *on_conflict == OnConflict::Replace));
            match holder {
                Some(holder) if !duplicate => {
                    wrong(NAME, *key, format!("accepted while job {} holds its unique key", holder.1))
                }
                holder
                    if *duplicate
                        && holder != Some(*key)
                        && !facts.job(key).latest().may_hold_key(unique) =>
                {
                    wrong(NAME, *key, "returned as the holder of a unique key that it does not hold")
                }
                _ => Ok(()),
            }
        }
        Event::Delivered { key, .. } => match facts.running_before(key) {
            Some(other) => wrong(NAME, *key, format!("delivered while job {} runs with its key", other.1)),
            None => Ok(()),
        },
        Event::ActedOn { key, act: Act::Retry, acted: Acted::Job(_), .. } => {
            let fact = facts.job(key).latest();
            let unique = fact.params.as_ref().and_then(|params| params.unique);
            let holder = unique.and_then(|(unique, ..)| facts.key_holder(key.0, &unique));
            let holder = holder.or_else(|| facts.running_before(key));
            match holder.filter(|holder| holder != key && fact.phase != Phase::Live) {
                Some(holder) => {
                    wrong(NAME, *key, format!("retried while job {} holds its unique key", holder.1))
                }
                None => Ok(()),
            }
        }
        _ => Ok(()),
    }
}
