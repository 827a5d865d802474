//! Small modules that any folder of the server may use. They depend on no other folder.

pub(crate) mod counted_bytes;
pub(crate) mod mailbox;
pub(crate) mod poll;
pub(crate) mod socket_owner;
pub(crate) mod task;
