//! **Promise.** One request, one job: an id that comes again within its memory makes no job, whatever crashed in between, and an id that never
//! came is never taken for a duplicate.
//!
//! **What a queue knows.** Jobs that wait, run or are dead; results that are kept until they run out; the last finished jobs, until a
//! restart; and for a time the ids of all jobs that have ended or were deleted, unless there are too many: then the latest.
//!
//! **How it is judged.** At each judgement of a queue, against the book. Within one request the first of two equal ids counts. When exactly an
//! id is forgotten is the queue's to say: not before its time.

use windlass_core::limits::FINISHED_JOBS_DEFAULT;

use windlass_core::id::JobId;
use windlass_core::queue::Memory;
use windlass_core::time::Timestamp;

use super::{Verdict, wrong};
use crate::facts::{Fact, Facts, Phase};
use crate::history::{Event, Key};
use crate::world::Setup;

const NAME: &str = "ids are unique";
/// Ids that carry their time are forgotten chunk by chunk, and a chunk of the simulation has so many jobs at most.
const TOGETHER: usize = 4;
/// How often a queue may count one that ends again, or that ends while the queue counts after a start what the store remembers.
const COUNTED_MAX: usize = 2;

/// The judge.
#[derive(Debug)]
pub struct Judge {
    memory: Memory,
    /// Requests that were answered with the holder of their unique key, with that holder and the time. Their ids are remembered too.
    aliases: Vec<(Key, JobId, Timestamp)>,
}

impl Judge {
    pub(super) fn new(setup: &Setup) -> Judge {
        Judge { memory: setup.memory, aliases: Vec::new() }
    }

    /// Whether the event repeats the answer to an earlier request with the same id. The job that it names need not hold the key any more.
    pub(super) fn repeats_answer(&self, event: &Event) -> bool {
        let Event::Accepted { key, wish, duplicate: true, .. } = event else { return false };
        self.aliases
            .iter()
            .any(|(request, holder, _)| (request.0, *holder) == *key && Some(request.1) == wish.id)
    }

    /// Whether the id of a job that is gone must still be known; `None` when that is the queue's to say.
    fn remembers(&self, key: &Key, fact: &Fact, wall: Timestamp, facts: &Facts) -> Option<bool> {
        let ms = self.memory.chosen_ms;
        if ms == 0 || fact.life == 0 {
            return Some(false);
        }
        let of_queue = (key.0, JobId([0; 16]))..=(key.0, JobId([0xff; 16]));
        let later = |book: &crate::facts::Book| book.latest().ended_at >= fact.ended_at;
        let later = facts.jobs.range(of_queue).filter(|(_, book)| later(book)).count();
        let is_later =
            |(request, _, at): &&(Key, JobId, Timestamp)| request.0 == key.0 && *at >= fact.ended_at;
        let later = later + self.aliases.iter().filter(is_later).count();
        let together = if key.1.time().is_some() { TOGETHER } else { 1 };
        (fact.ended_at.plus_ms(ms) > wall && later * together * COUNTED_MAX <= self.memory.most.chosen)
            .then_some(true)
    }

    pub(super) fn hear(&mut self, event: &Event, facts: &Facts) -> Verdict {
        let Event::Accepted { key, duplicate, wall, wish, .. } = event else { return Ok(()) };
        if wish.id != Some(key.1) {
            // A duplicate by its unique key.
            self.aliases.extend(wish.id.map(|id| ((key.0, id), key.1, *wall)));
            return Ok(());
        }
        let fact = facts.job(key).latest();
        // The ids of a chunk are kept for their time from a start on. A clock that was set back far makes that an earlier one, also when it
        // has been put right since.
        let earliest = facts.earliest_wall.min(*wall);
        let is_set_back = earliest.plus_ms(self.memory.chosen_ms) < facts.latest_wall;
        let wall = (*wall).max(facts.latest_wall);
        let ended = facts.queues[key.0].ended;
        let known = match fact.phase {
            Phase::Live if fact.may_be_expired(wall) => None,
            Phase::Live | Phase::Dead => Some(true),
            Phase::Kept(_, until) if until > wall => Some(true),
            // It is dropped a little later.
            Phase::Kept(..) => self.remembers(key, fact, wall, facts).filter(|known| *known),
            Phase::Ended(_, Some(number)) if ended - number < u64::from(FINISHED_JOBS_DEFAULT) => Some(true),
            // One that expired unseen may be remembered.
            Phase::Ended(windlass_core::job::JobState::Expired, _) => None,
            Phase::Ended(..) | Phase::Absent => {
                self.remembers(key, fact, wall, facts).filter(|known| !known || !is_set_back)
            }
        };
        match (known, duplicate) {
            (Some(true), false) => wrong(NAME, *key, format!("taken on again while it is {:?}", fact.phase)),
            (Some(false), true) => {
                wrong(NAME, *key, format!("called a duplicate while it is {:?}", fact.phase))
            }
            _ => Ok(()),
        }
    }
}
