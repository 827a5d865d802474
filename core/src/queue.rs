//! The queue: a state machine that takes commands and returns effects.
//!
//! ```text
//!     Command + now ──► Queue::apply ──► Effects { writes, outs }
//!                                          │        │
//!                      store (one batch) ◄─┘        └─► replies, deliveries, wake-ups:
//!                      durable up to n ──► Durable(n)    at once, or when their commit is durable
//! ```
//!
//! The [`driver`] connects the queue to the rest of the server. It holds outputs back until their commit is
//! durable, and resubmits batches after a full disk. `ARCHITECTURE.md` has a drawing of a backlog and a
//! glossary of the terms that these modules use.
//!
//! # What is in memory
//! A queue holds in memory its running jobs, the most recently finished jobs (`finished`), and three bounded
//! windows of waiting jobs: ready jobs without a group (`ready`), ready jobs of groups (`groups`), and
//! delayed jobs and retries (`timers`).
//!
//! The rest of a backlog, the dead jobs and the finished jobs with a retention time (`kept`, `history`) are
//! only in the store. The ids of ended jobs also stay in the store for a time, so that duplicates can be
//! detected (`ids`).
//!
//! Reads from the store see only durable writes. When a job leaves memory, the module `unflushed` therefore
//! tracks the job until its commit is durable, so that a stale read never overrides a newer change.

mod abilities;
mod admin;
mod admission;
mod attempts;
mod cancel;
mod chunks;
mod command;
mod commits;
pub mod driver;
mod effect;
mod ended;
mod ended_kinds;
mod enqueue;
mod events;
mod fetch;
pub mod fetcher;
mod finished;
mod groups;
mod history;
mod id_filter;
mod id_map;
mod ids;
pub mod invariants;
mod kept;
mod lease_batches;
mod leases;
mod length;
mod lifecycle;
mod limiter;
mod load;
mod lost_workers;
mod machine;
mod parking;
mod purge;
pub mod read;
mod read_ids;
mod ready;
mod record;
mod recover;
mod removal;
mod replace;
mod reply;
mod report;
mod rerun;
mod set_aside;
mod settings;
mod shortage;
mod signals;
mod size;
mod snapshot;
mod split;
mod stats;
mod step_records;
mod steps;
mod suspects;
mod timers;
mod unflushed;
mod unique;
mod update;
mod waiting;
mod wake_ups;
mod window;
mod workflow_ends;

pub use abilities::Kinds;
pub use admission::{DeclaredRules, Origin, Rules};
pub use chunks::ChunkShape;
pub use command::{Command, Ending, IdTrace, Known, Lookup, NewJobs, Stored};
pub use effect::{Effects, LaneStart, LoadFrom, QueueOutput, Refusal, Release, Reply, Ticket};
pub use history::RetentionPreview;
pub use ids::{Horizon, Memory, Most};
pub use lease_batches::LeaseRecords;
pub use length::{Length, OVER_LENGTH};
pub use lifecycle::{DELETED_PREFIX, deleted_key};
pub use machine::{Deadline, DispatchMode, Queue, QueueConfig, Totals, Window};
pub use purge::PurgeStep;
pub use record::{GroupRecord, LeaseBatch, LeaseRecord, QueueRecord};
pub use recover::Recovery;
pub use shortage::Shortage;
pub use size::recount;
pub use snapshot::preview;
pub use suspects::Suspects;
pub use unique::KeyHolder;

#[cfg(test)]
mod admission_test;
#[cfg(test)]
mod bounds_test;
#[cfg(test)]
mod duplicates_test;
#[cfg(test)]
mod expiry_test;
#[cfg(test)]
mod group_edge_cases_test;
#[cfg(test)]
mod groups_test;
#[cfg(test)]
mod history_test;
#[cfg(test)]
mod leases_test;
#[cfg(test)]
mod length_limits_test;
#[cfg(test)]
mod length_test;
#[cfg(test)]
mod needs_test;
#[cfg(test)]
mod quota_test;
#[cfg(test)]
mod rules_test;
#[cfg(test)]
mod split_test;
#[cfg(test)]
mod unique_test;

#[doc(hidden)]
pub use crate::renamed::queue::*;
