//! Checks the invariants, with one checker per file. Each checker sees every event before the expected state
//! in [`Facts`] is updated, and returns an error for a violation.
//!
//! | file | invariant |
//! |---|---|
//! | [`confirmed_kept`] | confirmed changes are durable, and no confirmed job is lost |
//! | [`ran_and_ended`] | a confirmed job runs and finishes, unless it is cancelled, deleted or expires |
//! | [`one_live_lease`] | a job has at most one live lease, and a live worker keeps its lease |
//! | [`tokens_rise`] | tokens increase and are never reused |
//! | [`stale_refused`] | a report is recorded exactly when its token matches the lease |
//! | [`no_resurrection`] | a finished job runs again only if it is retried or enqueued again |
//! | [`attempts`] | attempts are numbered 1, 2, 3 … and never exceed the maximum |
//! | [`never_early`] | no job starts before its time by the server's wall clock |
//! | [`one_firing`] | each nominal time of a schedule creates one job or is counted as skipped |
//! | [`unique_ids`] | a job is a duplicate exactly when the queue still knows its id |
//! | [`unique_keys`] | at most one live job holds a unique key, and a free key can be acquired |
//! | [`updates`] | an update changes a job only while the job waits |
//! | [`dead_stay`] | dead jobs are kept until an operator retries or deletes them |
//! | [`all_or_none`] | a message for several queues is in all of them once, or in none |
//! | [`conservation`] | store, counters and history agree, and index entries match their records |
//! | [`paused`] | a paused queue delivers no jobs |
//! | [`limits`] | a queue's concurrency and rate limits hold |
//! | [`groups`] | the limits of groups hold, and ordered groups keep their order |
//! | [`needs`] | jobs go to workers with the required labels, and the limits of kinds hold |
//! | [`order`] | jobs are delivered by priority, then in order of arrival |
//! | [`answered_once`] | each request gets one reply, and no queue reports an inconsistency |
//! | [`leases_end`] | the leases of a lost worker expire on time |
//! | [`memory`] | a queue's memory use is bounded |
//! | [`idle_workers`] | an idle worker receives a job that it can run |
//! | [`liveness`] | every job finishes once the faults have ended |

pub mod all_or_none;
pub mod answered_once;
pub mod attempts;
pub mod confirmed_kept;
pub mod conservation;
pub mod dead_stay;
pub mod groups;
pub mod idle_workers;
pub mod leases_end;
pub mod limits;
pub mod liveness;
pub mod memory;
pub mod needs;
pub mod never_early;
pub mod no_resurrection;
pub mod one_firing;
pub mod one_live_lease;
pub mod order;
pub mod paused;
pub mod ran_and_ended;
pub mod stale_refused;
pub mod tokens_rise;
pub mod unique_ids;
pub mod unique_keys;
pub mod updates;

use windlass_core::time::Timestamp;

use crate::facts::Facts;
use crate::history::{Event, Key};
use crate::world::{Setup, World};

/// A violation of an invariant.
#[derive(Debug, Clone)]
pub struct Wrong {
    /// The name of the invariant.
    pub invariant: &'static str,
    /// A description of the violation.
    pub what: String,
    /// The affected job, if any.
    pub key: Option<Key>,
}

/// The result of a check.
pub type Verdict = Result<(), Wrong>;

/// Returns a violation that concerns one job.
pub(crate) fn wrong(invariant: &'static str, key: Key, what: impl Into<String>) -> Verdict {
    Err(Wrong { invariant, what: what.into(), key: Some(key) })
}

/// The state of all checkers.
#[derive(Debug)]
pub struct Checkers {
    all_or_none: all_or_none::Checker,
    confirmed_kept: confirmed_kept::Checker,
    ran_and_ended: ran_and_ended::Checker,
    one_live_lease: one_live_lease::Checker,
    tokens_rise: tokens_rise::Checker,
    no_resurrection: no_resurrection::Checker,
    one_firing: one_firing::Checker,
    paused: paused::Checker,
    unique_ids: unique_ids::Checker,
    groups: groups::Checker,
    leases_end: leases_end::Checker,
    limits: limits::Checker,
    idle_workers: idle_workers::Checker,
    needs: needs::Checker,
}

impl Checkers {
    /// Creates the checkers for a simulation.
    pub fn new(setup: &Setup) -> Checkers {
        Checkers {
            all_or_none: all_or_none::Checker::default(),
            confirmed_kept: confirmed_kept::Checker::default(),
            ran_and_ended: ran_and_ended::Checker::default(),
            one_live_lease: one_live_lease::Checker::new(setup),
            tokens_rise: tokens_rise::Checker::default(),
            no_resurrection: no_resurrection::Checker::default(),
            one_firing: one_firing::Checker::default(),
            paused: paused::Checker::default(),
            unique_ids: unique_ids::Checker::new(setup),
            groups: groups::Checker::new(setup),
            leases_end: leases_end::Checker::new(setup),
            limits: limits::Checker::new(setup),
            idle_workers: idle_workers::Checker::default(),
            needs: needs::Checker::new(setup),
        }
    }

    /// Passes an event to every checker.
    ///
    /// # Errors
    /// Returns the first violation that the event causes.
    pub fn observe(&mut self, at: u64, event: &Event, facts: &Facts) -> Verdict {
        self.all_or_none.observe(event);
        self.confirmed_kept.observe(event, facts)?;
        self.ran_and_ended.observe(event);
        self.one_live_lease.observe(at, event, facts)?;
        self.tokens_rise.observe(event)?;
        stale_refused::observe(event, facts)?;
        self.no_resurrection.observe(event, facts)?;
        attempts::observe(event, facts)?;
        never_early::observe(event, facts)?;
        self.one_firing.observe(event, facts)?;
        if !self.unique_ids.repeats_answer(event) {
            unique_keys::observe(event, facts)?;
        }
        self.unique_ids.observe(event, facts)?;
        updates::observe(event, facts)?;
        dead_stay::observe(event, facts)?;
        self.paused.observe(event, facts)?;
        self.limits.observe(at, event, facts)?;
        self.groups.observe(at, event, facts)?;
        self.needs.observe(at, event, facts)?;
        order::observe(event, facts)?;
        answered_once::observe(event)?;
        self.leases_end.observe(at, event, facts)
    }

    /// Runs the periodic checks after the faults have ended. Returns the unfinished jobs.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn check(&mut self, world: &World, wall: Timestamp) -> Result<Vec<Key>, Wrong> {
        self.idle_workers.check(world, wall)?;
        Ok(liveness::unfinished(world))
    }

    /// Runs the final checks at the end of a simulation.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn finish(&mut self, world: &World) -> Verdict {
        self.all_or_none.finish(world)?;
        self.confirmed_kept.finish(&world.facts)?;
        self.ran_and_ended.finish(&world.facts)?;
        self.one_firing.finish(world)?;
        dead_stay::finish(world)
    }
}
