//! **Invariant.** An enqueue creates no second job if its id is still within the deduplication period, even
//! after crashes. A new id is never treated as a duplicate.
//!
//! **Remembered ids.** A queue knows the ids of waiting, running and dead jobs, of finished jobs within their
//! retention period, and of all finished and deleted jobs for a configured time, or only of the latest ones
//! if there are too many. Without such a time, it knows the most recently finished jobs until a restart.
//!
//! **Check.** Each enqueue is compared with the expected state. If a request contains an id twice, the first
//! one counts. The queue may remember an id for longer than the configured time, but not for less.

use windlass_core::limits::FINISHED_JOBS_DEFAULT;

use windlass_core::id::JobId;
use windlass_core::queue::Memory;
use windlass_core::time::Timestamp;

use super::{Verdict, wrong};
use crate::facts::{Fact, Facts, Phase};
use crate::history::{Event, Key};
use crate::world::Setup;

const NAME: &str = "ids are unique";
/// The maximum number of jobs in a chunk in the simulation. The queue removes time-based ids from duplicate
/// detection one whole chunk at a time.
const TOGETHER: usize = 4;
/// The maximum number of times that one job counts towards the queue's limit on ids kept for deduplication. A
/// job counts twice if it finishes a second time, or if it finishes while the queue is counting the stored
/// ids after a restart.
const COUNTED_MAX: usize = 2;

/// The checker for this invariant.
#[derive(Debug)]
pub struct Checker {
    memory: Memory,
    /// The enqueues that were deduplicated by their unique key. Each entry has the request's job id, the job
    /// that held the key, and the time. The queue also treats a repeat of such an id as a duplicate.
    aliases: Vec<(Key, JobId, Timestamp)>,
}

impl Checker {
    pub(super) fn new(setup: &Setup) -> Checker {
        Checker { memory: setup.memory, aliases: Vec::new() }
    }

    /// Returns whether the event is a resent enqueue that gets the same reply as before. The job in that
    /// reply may no longer hold the unique key.
    pub(super) fn repeats_answer(&self, event: &Event) -> bool {
        let Event::Accepted { key, params, duplicate: true, .. } = event else { return false };
        self.aliases
            .iter()
            .any(|(request, holder, _)| (request.0, *holder) == *key && Some(request.1) == params.id)
    }

    /// Returns whether the queue must treat the id of a removed job as a duplicate, or `None` if either
    /// answer is allowed.
    fn remembers(&self, key: &Key, fact: &Fact, wall: Timestamp, facts: &Facts) -> Option<bool> {
        let ms = self.memory.chosen_ms;
        if ms == 0 || fact.life == 0 {
            return Some(false);
        }
        let of_queue = (key.0, JobId([0; 16]))..=(key.0, JobId([0xff; 16]));
        let later = |states: &crate::facts::JobStates| states.latest().ended_at >= fact.ended_at;
        let later = facts.jobs.range(of_queue).filter(|(_, states)| later(states)).count();
        let is_later =
            |(request, _, at): &&(Key, JobId, Timestamp)| request.0 == key.0 && *at >= fact.ended_at;
        let later = later + self.aliases.iter().filter(is_later).count();
        let together = if key.1.time().is_some() { TOGETHER } else { 1 };
        (fact.ended_at.plus_ms(ms) > wall && later * together * COUNTED_MAX <= self.memory.most.chosen)
            .then_some(true)
    }

    pub(super) fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        let Event::Accepted { key, duplicate, wall, params, .. } = event else { return Ok(()) };
        if params.id != Some(key.1) {
            // The job was a duplicate because of its unique key, not its id.
            self.aliases.extend(params.id.map(|id| ((key.0, id), key.1, *wall)));
            return Ok(());
        }
        let fact = facts.job(key).latest();
        // For ids in a chunk, the deduplication period counts from the server's start time. After a large
        // backward clock jump, that start time is too early, so the ids may be dropped early even if the
        // clock has since been corrected.
        let earliest = facts.earliest_wall.min(*wall);
        let is_set_back = earliest.plus_ms(self.memory.chosen_ms) < facts.latest_wall;
        let wall = (*wall).max(facts.latest_wall);
        let ended = facts.queues[key.0].ended;
        let is_listed = |number| {
            let ms = self.memory.chosen_ms;
            ended - number < u64::from(FINISHED_JOBS_DEFAULT) && (ms == 0 || fact.ended_at.plus_ms(ms) > wall)
        };
        let known = match fact.phase {
            Phase::Live if fact.may_be_expired(wall) => None,
            Phase::Live | Phase::Dead => Some(true),
            Phase::Kept(_, until) if until > wall => Some(true),
            // The job's record may be deleted slightly after its retention period, so the id may still count
            // as a duplicate.
            Phase::Kept(..) => self.remembers(key, fact, wall, facts).filter(|known| *known),
            Phase::Ended(_, Some(number)) if is_listed(number) => Some(true),
            // The checker cannot know exactly when the job expired, so the id may or may not count as a
            // duplicate.
            Phase::Ended(windlass_core::job::JobState::Expired, _) => None,
            Phase::Ended(..) | Phase::Absent => {
                self.remembers(key, fact, wall, facts).filter(|known| !known || !is_set_back)
            }
        };
        match (known, duplicate) {
            (Some(true), false) => {
                wrong(NAME, *key, format!("accepted as a new job although it is {:?}", fact.phase))
            }
            (Some(false), true) => {
                wrong(NAME, *key, format!("treated as a duplicate although it is {:?}", fact.phase))
            }
            _ => Ok(()),
        }
    }
}
