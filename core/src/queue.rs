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
//! The rest of a backlog, the dead jobs and the older finished jobs (`archive`, `kept`, `history`) are only
//! in the store. The ids of ended jobs also stay in the store for a time, so that duplicates can be detected
//! (`ids`).
//!
//! Reads from the store see only durable writes. When a job leaves memory, the module `unflushed` therefore
//! tracks the job until its commit is durable, so that a stale read never overrides a newer change.

mod admin;
mod admission;
mod command;
pub mod dead_letter;
mod declarations;
pub mod driver;
mod effect;
mod ended;
pub mod fetcher;
mod groups;
mod id_map;
pub mod invariants;
mod lifecycle;
mod machine;
mod notes;
pub mod read;
mod reply;
mod running;
mod settings;
mod snapshot;
mod steps;
mod storage;
#[cfg(test)]
mod tests;
mod waiting;

pub use admission::ids::{Horizon, Memory, Most};
pub use admission::length::{Length, OVER_LENGTH};
pub use admission::shortage::Shortage;
pub use admission::size::recount;
pub use admission::{DeclaredRules, Origin, Rules};
pub use command::{CancelMode, Command, IdTrace, Known, Lookup, NewJobs, Stored};
pub use declarations::Declarations;
pub use effect::{Effects, LaneStart, LoadFrom, QueueOutput, Refusal, Release, Reply, Ticket};
pub use ended::archive::{Archive, PageSize};
pub use ended::history::RetentionPreview;
pub(crate) use groups::validate_pattern;
pub use lifecycle::{DELETED_PREFIX, deleted_key};
pub use machine::{Deadline, DispatchMode, Queue, QueueConfig, Totals, Window};
pub use notes::{JobWarning, LeaseNote};
pub use running::abilities::Kinds;
pub use running::lease_batches::LeaseRecords;
pub use running::suspects::Suspects;
pub use steps::budget_waits::{Claimant, Presence};
pub use storage::chunks::ChunkShape;
pub use storage::cleaning::CleanRecord;
pub use storage::record::{GroupRecord, LeaseBatch, LeaseRecord, QueueRecord};
pub use storage::recover::Recovery;
pub use waiting::purge::PurgeStep;
