//! The rules of workflows, without I/O.
//!
//! ```text
//!   queues ── end records ──┐
//!   clients ── commands ────┼─► plan_round ─► one commit: changed workflows, new jobs, deleted end records
//!   clock ── timers ────────┘             └─► chores: cancel jobs, signal a parent
//! ```
//!
//! A queue writes an end record in the commit that ends a job of a workflow. The *coordinator* runs one round
//! at a time, and deletes these records in the commit that counts them and enqueues the next jobs. Each end
//! is therefore counted once, and each node starts once. A round that fails changes nothing. The coordinator
//! keeps only optional [`Bookmarks`] between rounds, so it needs no recovery.
//!
//! Chores are not part of the commit. They can be repeated without harm, and a timer repeats them until the
//! workflow no longer needs them.

mod ancestors;
mod census;
pub mod erasure;
mod failure;
mod family;
mod graph;
mod input;
mod keys;
mod members;
pub mod read;
mod record;
pub(crate) mod repair;
mod round;
mod validate;
mod view;

pub use ancestors::{Ancestor, check_child};
pub use census::{Census, Stall};
pub use members::MemberPage;
pub use record::{DELETED_ERROR, JobTargets, Workflow};
pub use round::{
    Bookmarks, Chore, NodeJob, RoundInput, RoundPlan, WorkflowCommand, WorkflowStart, plan_round,
};
pub use validate::{check_addition, check_options, check_spec};
pub use windlass_protocol::workflow::*;

pub use crate::ends::{EndRecord, HeldHook};
