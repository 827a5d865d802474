//! Stores the output of jobs in chunks among their [steps](crate::step), so that it is counted, copied and
//! deleted with them.

pub mod stored;

pub use windlass_protocol::output::*;
