//! Lists the protocol versions that the table of operations refers to.

pub(crate) const PROTOCOL_CALLS: u16 = 6;
pub(crate) const PROTOCOL_JOB_OF: u16 = 3;
