//! Implements the traits through which the table of workers and the queues reach the simulated server.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use windlass_core::access::{AccessTokenId, Caller, Principal};
use windlass_core::id::{JobId, QueueName, RequestId, WorkerId};
use windlass_core::job::Job;
use windlass_core::queue::Length;
use windlass_core::queue::driver::{self, Consumer, SessionLink};
use windlass_core::wire::Token;
use windlass_core::workers::{self, Host, SessionId, Usage};

use super::ledger::Observer;
use crate::rng::Rng;
use crate::world::queue_name;

pub(super) type Op = driver::Op<Observer>;

/// A lease, as its queue's index and its token.
pub(super) type LeaseKey = (usize, Token);

/// The address of a session.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) session: SessionId,
    /// The connection to which jobs are pushed. Without one, the events go to the table.
    pub(super) connection: Option<u64>,
}

impl SessionLink for Link {
    fn worker(&self) -> WorkerId {
        self.session.holder
    }

    fn session(&self) -> u64 {
        self.session.number
    }
}

pub(super) struct Facts {
    pub(super) rng: Rng,
    pub(super) revoked: BTreeSet<u64>,
    pub(super) is_short_of_memory: bool,
    pub(super) requests: u64,
}

impl Host for Facts {
    type Shell = Observer;
    type Queue = QueueName;
    type Connection = Connection;
    /// The number of the fetch.
    type Reply = u64;

    fn name_of(queue: &QueueName) -> &QueueName {
        queue
    }

    fn open_link(&mut self, session: SessionId) -> Link {
        Link { session, connection: None }
    }

    fn with_labels(link: &Link, _: &Arc<[String]>) -> Link {
        *link
    }

    fn is_live(&self, caller: &Caller) -> bool {
        !matches!(caller.principal, Principal::Token(AccessTokenId(token)) if self.revoked.contains(&token))
    }

    fn is_short_of_memory(&self) -> bool {
        self.is_short_of_memory
    }

    fn random(&mut self) -> u64 {
        self.rng.next()
    }

    fn next_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }
}

/// The part of a connection that its port shares with the table.
#[derive(Debug, Clone)]
pub(super) struct Connection {
    pub(super) number: u64,
    /// The holder and the queue of the jobs that are pushed to the connection.
    pub(super) subscription: Option<(WorkerId, usize)>,
    /// The leases that the port tracks itself, with their holders.
    pub(super) held: Rc<RefCell<BTreeMap<LeaseKey, (WorkerId, JobId)>>>,
}

impl workers::Connection<QueueName> for Connection {
    fn holders(&self) -> Vec<(WorkerId, QueueName)> {
        let mut holders: BTreeSet<_> = self.held.borrow().iter().map(|((q, _), (id, _))| (*id, *q)).collect();
        holders.extend(self.subscription);
        holders.into_iter().map(|(holder, q)| (holder, queue_name(q))).collect()
    }

    fn usage(&self) -> Option<Usage> {
        self.subscription.map(|_| Usage { held: self.held.borrow().len(), ..Usage::default() })
    }
}

/// The credit of an AMQP consumer.
#[derive(Debug, Default)]
pub(super) struct Credit {
    pub(super) prefetch: AtomicU64,
    used: AtomicU64,
}

impl Consumer for Credit {
    fn credit(&self, _: usize) -> Length {
        Length { jobs: self.prefetch.load(Relaxed).saturating_sub(self.used.load(Relaxed)), ..Length::MAX }
    }

    fn charge(&self, jobs: Length) {
        self.used.fetch_add(jobs.jobs, Relaxed);
    }

    fn refund(&self, jobs: Length) {
        self.used.fetch_sub(jobs.jobs, Relaxed);
    }

    /// The simulated server passes the jobs to the connection itself.
    fn deliver(&self, _: Vec<(Arc<Job>, Token, u32)>) {}
}
