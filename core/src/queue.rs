//! The queue: a state machine that takes commands and returns effects.
//!
//! ```text
//!     Command + now ──► Queue::apply ──► Effects { writes, outs }
//!                                          │        │
//!                      store (one group) ◄─┘        └─► replies, deliveries, notices:
//!                      durable up to n ──► Durable(n)    at once, or when their commit is durable
//! ```
//!
//! [`driver`] stands between it and the world: it holds back what may not leave yet, and sends batches again that did not fit.
//!
//! # What is in memory
//! Running jobs, a window of the ready jobs (`ready`), another of those that belong to groups (`groups`), a window of the timers (`timers`), and the last finished jobs
//! (`finished`). The rest of a backlog, the dead and the kept results rest in the store, and so do the ids of jobs that have ended, for a
//! time (`memory`); `known` tells which ids may be there. A job that has just gone to rest is remembered in `unflushed` until its commit is durable, so that
//! no answer of the store that is older than the queue's own decisions can be believed.

mod abilities;
mod admin;
mod chunks;
mod command;
pub mod driver;
mod effect;
mod enqueue;
mod events;
mod fetch;
pub mod fetcher;
mod finished;
mod forget;
mod groups;
mod id_filter;
mod id_map;
pub mod invariants;
mod known;
mod lease_batches;
mod leases;
mod length;
mod limiter;
mod machine;
mod memory;
mod parking;
pub mod read;
mod ready;
mod record;
mod recover;
mod remains;
mod renewal;
mod replace;
mod reply;
mod report;
mod set_aside;
mod settings;
mod snapshot;
mod split;
mod timers;
mod unflushed;
mod unique;
mod waiting;
mod window;

pub use abilities::Kinds;
pub use chunks::ChunkShape;
pub use command::{Command, IdTrace, Known, Lookup, NewJobs, Stored};
pub use effect::{Effects, LaneStart, LoadFrom, QueueOutput, Refusal, Release, Reply, Ticket};
pub use lease_batches::LeaseRecords;
pub use length::{Length, OVER_LENGTH};
pub use machine::{Deadline, DispatchMode, Queue, QueueConfig, Totals, Window};
pub use memory::{Horizon, Memory, Most};
pub use record::{GroupRecord, LeaseBatch, LeaseRecord, QueueRecord};
pub use recover::Recovery;
pub use renewal::{DELETED_PREFIX, deleted_key};
pub use snapshot::preview;
pub use unique::KeyHolder;

#[cfg(test)]
mod bounds_test;
#[cfg(test)]
mod corners_test;
#[cfg(test)]
mod expiry_test;
#[cfg(test)]
mod groups_test;
#[cfg(test)]
mod leases_test;
#[cfg(test)]
mod length_test;
#[cfg(test)]
mod needs_test;
#[cfg(test)]
mod repeats_test;
#[cfg(test)]
mod rules_test;
#[cfg(test)]
mod split_test;
#[cfg(test)]
mod unique_test;

#[doc(hidden)]
pub use crate::renamed::queue::*;
