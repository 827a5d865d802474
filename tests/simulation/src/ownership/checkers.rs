//! Checks the invariants of ownership. Each checker sees every event and keeps its own state, without
//! inspecting the nodes.
//!
//! | invariant | meaning |
//! |---|---|
//! | one writer | only one owner writes in each epoch, and never after a newer claim |
//! | groups once, in order | each commit group is appended once, in the position that its owner expects |
//! | confirmed is committed | everything that an owner confirms was written to the journal |
//! | no false alarm | an owner steps down only after another node's claim or real data loss |
//! | no early takeover | a standby takes over only if there is no owner or the owner has timed out |
//! | a healthy owner stays | gossip faults alone never cause an owner to be replaced |
//! | drained nodes hold off | a drained node does not claim ownership during its hold-off period |
//! | deliveries are durable | a job is delivered only after its lease is in the journal |
//! | one owner per token | no two owners issue the same token, and tokens increase |
//! | finished jobs are not leased | a finished or unknown job is never leased |
//!
//! The simulation's main loop checks two more invariants after the faults: a node becomes the owner, and
//! every job finishes.

mod leader;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use windlass_core::cluster::FailoverTiming;

use super::database::{ClaimNo, Own};
use super::fact::Fact;
use super::ledger::{Group, Job, Write};
use super::owner::chain;

/// The names of all invariants. The mutation gate requires an injected bug for each.
pub const INVARIANTS: [&str; 12] = [
    "one writer",
    "groups once, in order",
    "confirmed is committed",
    "no false alarm",
    "no early takeover",
    "a healthy owner stays",
    "drained nodes hold off",
    "deliveries are durable",
    "one owner per token",
    "finished jobs are not leased",
    "an owner exists",
    "every job finishes",
];

/// A violation, consisting of the invariant's name and a description.
#[derive(Debug, Clone)]
pub struct Wrong(pub &'static str, pub String);

/// The result of a check.
pub type Verdict = Result<(), Wrong>;

fn wrong(invariant: &'static str, what: impl Into<String>) -> Verdict {
    Err(Wrong(invariant, what.into()))
}

/// The checkers' copy of the journal. It also tracks the commit groups that were lost in a database
/// fail-over.
#[derive(Debug, Default)]
pub(super) struct Journal {
    groups: Vec<Rc<Group>>,
    /// The number of commit groups in the journal, by the ownership claim under which they were written.
    by_claim: BTreeMap<ClaimNo, usize>,
    known: u64,
    ever: BTreeSet<u64>,
    /// Every enqueue (`false`) and job completion (`true`) that was ever written.
    ever_written: BTreeSet<(Job, bool)>,
    lost: BTreeSet<u64>,
    lost_jobs: BTreeSet<Job>,
    /// The ownership claim of the current owner, according to the leader row.
    claim: ClaimNo,
}

impl Journal {
    /// Returns whether a commit group is currently in the journal.
    fn has(&self, group: u64) -> bool {
        self.ever.contains(&group) && !self.lost.contains(&group)
    }

    fn note(&mut self, fact: &Fact) {
        match fact {
            Fact::Claimed { claim, .. } => self.claim = claim.claim,
            Fact::Wrote { own: Own { group: Some(group), .. }, .. } => {
                self.known = chain(self.known, group);
                self.ever.insert(group.id);
                self.lost.remove(&group.id);
                self.groups.push(Rc::clone(group));
                *self.by_claim.entry(group.claim).or_default() += 1;
                self.ever_written.extend(group.writes.iter().filter_map(|write| match write {
                    Write::Enqueue(job) => Some((*job, false)),
                    Write::End(job) => Some((*job, true)),
                    Write::Lease(..) => None,
                }));
            }
            Fact::CameUp { row, lost } => {
                self.claim = row.claim;
                let kept = self.groups.len().min(row.seq as usize);
                for group in self.groups.drain(kept..) {
                    *self.by_claim.entry(group.claim).or_default() -= 1;
                }
                self.known = self.groups.iter().fold(0, |known, group| chain(known, group));
                self.lost.extend(lost.iter().map(|group| group.id));
                let writes = lost.iter().flat_map(|group| &group.writes);
                self.lost_jobs.extend(writes.filter_map(|write| match write {
                    Write::Enqueue(job) => Some(*job),
                    _ => None,
                }));
            }
            _ => {}
        }
    }
}

/// The state of all checkers.
#[derive(Debug)]
pub struct Checkers {
    journal: Journal,
    leader: leader::Checker,
    work: work::Checker,
}

impl Checkers {
    /// Creates the checkers for a new run.
    pub fn new(timing: FailoverTiming, nodes: usize) -> Checkers {
        Checkers {
            journal: Journal::default(),
            leader: leader::Checker::new(timing, nodes),
            work: work::Checker::default(),
        }
    }

    /// Passes an event to every checker.
    ///
    /// # Errors
    /// Returns the first violation that the event causes.
    pub fn observe(&mut self, at: u64, fact: &Fact) -> Verdict {
        let verdict = self
            .leader
            .observe(at, fact, &self.journal)
            .and_then(|()| self.work.observe(fact, &self.journal));
        self.journal.note(fact);
        self.work.note(fact, &self.journal);
        verdict
    }

    /// Returns whether a database fail-over has lost the commit that enqueued a job.
    pub fn is_lost(&self, job: Job) -> bool {
        self.journal.lost_jobs.contains(&job)
    }

    /// Returns whether the journal records a job as finished.
    pub fn has_ended(&self, job: Job) -> bool {
        self.work.has_ended(job)
    }

    /// Returns the node that became the owner through this claim, if it is serving clients.
    pub fn server(&self, claim: ClaimNo) -> Option<usize> {
        self.leader.server(claim)
    }

    /// Returns whether the leader row still names the owner that made this claim.
    pub fn owns(&self, claim: ClaimNo) -> bool {
        self.journal.claim == claim
    }
}
