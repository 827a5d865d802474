//! **Promise.** At most one job holds a unique key, in the states that it was told, and the next job after that is taken on.
//!
//! **How it is judged.** At each judgement of a queue, by the book: which job took the key last, and where that stands. A job that was taken
//! on while the one before it ran or was dead, so that its payload is not lost, has the key from then on.

use windlass_core::unique::OnConflict;

use super::{Verdict, wrong};
use crate::facts::{Facts, Phase};
use crate::history::{Act, Acted, Event};

const NAME: &str = "keys are unique";

pub(super) fn hear(event: &Event, facts: &Facts) -> Verdict {
    match event {
        Event::Accepted { key, wish, duplicate, .. } => {
            let Some((unique, _, on_conflict)) = &wish.unique else { return Ok(()) };
            if *duplicate && wish.id == Some(key.1) {
                // Its id is known.
                return Ok(());
            }
            let holder = facts.key_holder(key.0, unique);
            let fact = holder.map(|holder| facts.job(&holder).latest());
            let gives_way = fact.is_some_and(|fact| fact.lease.is_some() || fact.phase == Phase::Dead);
            let holder = holder.filter(|_| !(gives_way && *on_conflict == OnConflict::Replace));
            match holder {
                Some(holder) if !duplicate => {
                    wrong(NAME, *key, format!("taken on while {} holds its key", holder.1))
                }
                holder
                    if *duplicate
                        && holder != Some(*key)
                        && !facts.job(key).latest().may_hold_key(unique) =>
                {
                    wrong(NAME, *key, "named as the holder of a key that it does not hold")
                }
                _ => Ok(()),
            }
        }
        Event::ActedOn { key, act: Act::Retry, acted: Acted::Job(_), .. } => {
            let fact = facts.job(key).latest();
            let unique = fact.wish.as_ref().and_then(|wish| wish.unique);
            let holder = unique.and_then(|(unique, ..)| facts.key_holder(key.0, &unique));
            match holder.filter(|holder| holder != key && fact.phase != Phase::Live) {
                Some(holder) => wrong(NAME, *key, format!("made ready while {} holds its key", holder.1)),
                None => Ok(()),
            }
        }
        _ => Ok(()),
    }
}
