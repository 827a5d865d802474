//! Defines what the table of workers needs from its caller, and the effects that it returns.

use std::sync::Arc;

use super::{FetchedJob, Reservation, SessionId};
use crate::access::Caller;
use crate::id::{QueueName, RequestId, WorkerId};
use crate::queue::driver::{Op, Shell};
use crate::requests::ApiError;
use crate::store::Write;

/// The handle through which queues send events to a session.
pub(super) type Link<H> = <<H as Host>::Shell as Shell>::Link;

/// Connects the table to its caller. It defines the opaque types that the table passes through, and supplies
/// the facts that the table does not keep.
pub trait Host: Sized {
    /// The types of the queues' drivers.
    type Shell: Shell<Link: Clone>;
    /// The handle of a queue.
    type Queue: Clone;
    /// The handle of a worker's connection.
    type Connection: Connection<Self::Queue> + Clone;
    /// The handle through which the result of a fetch reaches its port.
    type Reply;

    /// Returns the name of a queue.
    fn name_of(queue: &Self::Queue) -> &QueueName;

    /// Creates the link of a session that fetches. The events that queues send to it must be passed to
    /// [`receive`](super::Workers::receive), in order and without exception.
    fn open_link(&mut self, session: SessionId) -> <Self::Shell as Shell>::Link;

    /// Returns the same link with the labels of a fetch.
    fn with_labels(
        link: &<Self::Shell as Shell>::Link,
        labels: &Arc<[String]>,
    ) -> <Self::Shell as Shell>::Link;

    /// Whether the caller's token has neither expired nor been revoked.
    fn is_live(&self, caller: &Caller) -> bool;

    /// Whether the memory for deliveries is short. No queue is polled meanwhile.
    fn is_short_of_memory(&self) -> bool;

    /// Returns a random number.
    fn random(&mut self) -> u64;

    /// Returns a request id that no other command has.
    fn next_request(&mut self) -> RequestId;
}

/// A worker's connection. If jobs are pushed to it, it keeps its own credit and subscription, and the table
/// asks for them. A connection that only fetches needs none of these methods.
pub trait Connection<Q> {
    /// Returns the holders of the pushed jobs, each with a queue in which it may have leases.
    fn holders(&self) -> Vec<(WorkerId, Q)> {
        Vec::new()
    }

    /// Returns the state of the pushed deliveries, or `None` if the connection has no part in them.
    fn usage(&self) -> Option<Usage> {
        None
    }

    /// Whether the server is too busy with the connection's earlier input to read more. Its silence then says
    /// nothing about the worker.
    fn is_unread(&self) -> bool {
        false
    }
}

impl<Q, C: Connection<Q> + ?Sized> Connection<Q> for Arc<C> {
    fn holders(&self) -> Vec<(WorkerId, Q)> {
        C::holders(self)
    }

    fn usage(&self) -> Option<Usage> {
        C::usage(self)
    }

    fn is_unread(&self) -> bool {
        C::is_unread(self)
    }
}

/// The jobs that a worker asks for.
#[derive(Debug, Clone, Default)]
pub struct Subscription {
    /// The queues, each with its weight.
    pub queues: Vec<(QueueName, u32)>,
    /// Whether a queue is served only while all earlier ones are empty.
    pub strict: bool,
    /// The worker's labels.
    pub labels: Arc<[String]>,
}

/// The state of the deliveries that are pushed to a connection.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    /// The jobs that the worker asks for.
    pub subscription: Subscription,
    /// How many more jobs the worker accepts now.
    pub free_slots: u32,
    /// How many jobs the worker has received and not yet reported.
    pub held: usize,
    /// Whether the worker has asked for no more jobs.
    pub is_quiet: bool,
}

/// An action that the table's caller must perform.
pub enum Effect<H: Host> {
    /// Send these operations to the queue in one message, even if its mailbox is full. They renew or end
    /// leases and sessions, so their number is bounded.
    Tell(H::Queue, Vec<Op<H::Shell>>),
    /// Send this poll of a session to the queue. If its mailbox is full, call
    /// [`poll_refused`](super::Workers::poll_refused) instead.
    Poll(SessionId, H::Queue, Op<H::Shell>),
    /// Pass the result of a fetch to its port.
    Fetched(H::Reply, Result<Vec<FetchedJob<H::Queue>>, ApiError>),
    /// Close this connection.
    Close(H::Connection),
    /// Apply an operator's new limit to the jobs that are pushed to this connection.
    Limit(H::Connection, Option<u32>),
    /// This reservation has expired, so its port must [report](super::Workers::begin_report) a failure. The
    /// effect is repeated until the report is recorded.
    Expired(Reservation),
    /// Commit this write, and then call [`long_leases_stored`](super::Workers::long_leases_stored).
    StoreLongLeases(Write),
    /// Log an event of the worker with this id and name.
    Log(WorkerId, String, Event),
}

/// An event for the server's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The worker has registered from this address.
    Connected(String),
    /// A known worker has opened a new session from this address.
    Back(String),
    /// The worker's connection has closed, and the worker may still return.
    Away,
    /// The worker has been removed, and no job was lost with it.
    Left,
    /// The worker has been removed while it held jobs.
    Lost {
        /// The number of these jobs.
        held: usize,
        /// The reason, which is also recorded in the history of each job.
        why: String,
    },
    /// The worker has declared this kind, which looks like a pattern but matches only itself.
    FalsePattern(String),
}
