//! Defines the requests and responses about jobs.

pub(super) mod bulk;
pub(super) mod copy;
pub(super) mod erasure;
pub(super) mod json;
pub(super) mod outcome;
pub mod output;
pub(super) mod read;
pub(super) mod show;
pub(super) mod steps;
pub(super) mod summary;
pub(super) mod update;
pub(super) mod waiting;
