//! Holds an owner's view of the jobs, which is built from the journal that the owner read and from its own
//! later writes.
//!
//! The ledger is a minimal replacement for the queue, which has its own simulation. It tracks only which
//! changes are durable and which token each job was delivered with.

use std::collections::BTreeMap;
use std::rc::Rc;

use windlass_core::wire::Token;

use super::database::ClaimNo;

/// A job id.
pub type Job = u64;

/// A change to a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Write {
    /// The job is created.
    Enqueue(Job),
    /// The job is leased with this token.
    Lease(Job, Token),
    /// The job has finished.
    End(Job),
}

/// The changes that one statement commits.
#[derive(Debug, PartialEq, Eq)]
pub struct Group {
    /// The unique id of this commit group.
    pub id: u64,
    /// The ownership claim of the node that wrote this commit group.
    pub claim: ClaimNo,
    /// The changes.
    pub writes: Vec<Write>,
}

/// A job in memory.
#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    durable: bool,
    ended: bool,
    ended_durably: bool,
    /// The token and start time of the job's lease.
    lease: Option<(Token, u64)>,
}

/// An owner's view of all jobs.
#[derive(Debug, Default)]
pub struct Ledger {
    jobs: BTreeMap<Job, Entry>,
    /// The durable, unfinished jobs, each with the start time of its lease, if any.
    open: BTreeMap<Job, Option<u64>>,
    deliveries: u64,
}

/// The state of a submitted job in the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Known {
    /// The job is unknown.
    New,
    /// The job is accepted but not committed yet.
    Pending,
    /// The job is in the journal.
    Durable,
}

/// The result of checking a report's token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenCheck {
    /// The token matches the job's lease.
    Valid,
    /// The token does not match the job's lease.
    Stale,
    /// The job has finished, but that is not committed yet.
    Ends,
    /// The journal records the job as finished.
    Ended,
}

impl Ledger {
    /// Builds an owner's view of the jobs from the journal, using only the writes for which `reads` returns
    /// true. Lease timeouts restart at `at`, because workers could not report while there was no owner.
    pub fn load(groups: &[Rc<Group>], at: u64, reads: impl Fn(&Write) -> bool) -> Ledger {
        let mut ledger = Ledger::default();
        for write in groups.iter().flat_map(|group| &group.writes).filter(|write| reads(write)) {
            ledger.apply(*write, at);
            ledger.durable(*write);
        }
        ledger
    }

    /// Returns the state of a submitted job.
    pub fn known(&self, job: Job) -> Known {
        match self.jobs.get(&job) {
            None => Known::New,
            Some(entry) if entry.durable => Known::Durable,
            Some(_) => Known::Pending,
        }
    }

    /// Checks the token of a report for a job.
    pub fn check_token(&self, job: Job, token: Token) -> TokenCheck {
        let entry = self.jobs.get(&job).copied().unwrap_or_default();
        match (entry.ended, entry.lease) {
            (true, _) if entry.ended_durably => TokenCheck::Ended,
            (true, _) => TokenCheck::Ends,
            (false, Some((held, _))) if held == token => TokenCheck::Valid,
            (false, _) => TokenCheck::Stale,
        }
    }

    /// Returns the oldest durable job without a live lease, and a new token for it.
    pub fn lease(&mut self, epoch: u64, at: u64, lease_ms: u64) -> Option<(Job, Token)> {
        let (&job, _) =
            self.open.iter().find(|(_, since)| since.is_none_or(|since| at >= since + lease_ms))?;
        self.deliveries += 1;
        Some((job, Token { epoch, delivery: self.deliveries }))
    }

    /// Applies a change in memory, before it is committed.
    pub fn apply(&mut self, write: Write, at: u64) {
        let (Write::Enqueue(job) | Write::Lease(job, _) | Write::End(job)) = write;
        let entry = self.jobs.entry(job).or_default();
        match write {
            Write::Enqueue(_) => {}
            Write::Lease(_, token) => entry.lease = Some((token, at)),
            Write::End(_) => entry.ended = true,
        }
        self.review(job);
    }

    /// Marks a change as committed.
    pub fn durable(&mut self, write: Write) {
        match write {
            Write::Enqueue(job) => {
                self.jobs.entry(job).or_default().durable = true;
                self.review(job);
            }
            Write::End(job) => self.jobs.entry(job).or_default().ended_durably = true,
            Write::Lease(..) => {}
        }
    }

    fn review(&mut self, job: Job) {
        match self.jobs[&job] {
            Entry { durable: true, ended: false, lease, .. } => {
                self.open.insert(job, lease.map(|(_, since)| since))
            }
            _ => self.open.remove(&job),
        };
    }
}
