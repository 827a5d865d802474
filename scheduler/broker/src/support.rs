//! Small modules that any folder of the broker and of the crates above it may use.
//! They depend on no other folder.

pub mod counted_bytes;
pub(crate) mod mailbox;
pub mod poll;
pub(crate) mod socket_owner;
pub mod task;
