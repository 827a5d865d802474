//! Implements the wire format of AMQP: frames, methods and their arguments. Field tables are defined in
//! `core`, which reads the headers of stored messages.

pub(super) mod arguments;
pub(super) mod frame;
pub(super) mod method;

pub(super) use windlass_core::job::amqp::{FieldTable, FieldTableBuilder, FieldValue};
