//! Lists the versions of the native protocol, by what each has added.

#[cfg(doc)]
use super::{Request, leases::Verdict};

/// The protocol version that this crate speaks.
pub const PROTOCOL: u16 = 6;
/// The first protocol version with [`Request::Call`].
pub const PROTOCOL_CALLS: u16 = 6;
/// The first protocol version in which workers receive [`Gossip`](crate::wire::ServerFrame::Gossip).
pub const PROTOCOL_GOSSIP: u16 = 6;
/// The first protocol version in which the server sends clients the addresses of the cluster's nodes, in
/// [`Nodes`](crate::wire::ServerFrame::Nodes) and [`Moved`](crate::wire::ServerFrame::Moved).
pub const PROTOCOL_NODES: u16 = 2;
/// The first protocol version in which a job's expiry may be relative to its arrival. See
/// [`JobSpec::settle_expiry`](crate::job::JobSpec::settle_expiry).
pub const PROTOCOL_EXPIRY: u16 = 3;
/// The first protocol version that supports [`Request::DeleteQueue`] and [`Request::JobOf`], which addresses
/// a job in a given queue.
pub const PROTOCOL_JOB_OF: u16 = 3;
/// The first protocol version in which workers can have [labels](crate::wire::ClientFrame::Labels) and
/// throttle a group ([`Verdict::Throttle`]).
pub const PROTOCOL_LABELS: u16 = 3;
/// The first protocol version in which clients can decode any [`QueueName`](crate::id::QueueName), including
/// names with characters that only AMQP allows.
pub const PROTOCOL_QUEUE_NAMES: u16 = 4;
/// The first protocol version in which a `Credit` after `Quiet` resumes the deliveries.
pub const PROTOCOL_CREDIT_AFTER_QUIET: u16 = 4;
/// The oldest version that a server supports.
pub const PROTOCOL_OLDEST: u16 = 1;
