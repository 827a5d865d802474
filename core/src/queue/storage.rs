//! Writes the records of a queue, tracks those that are not durable yet, and recovers the queue from them.

pub(super) mod chunks;
pub(super) mod cleaning;
pub(super) mod commits;
pub(super) mod read_ids;
pub(super) mod record;
pub(super) mod recover;
pub(super) mod split;
pub(super) mod unflushed;
