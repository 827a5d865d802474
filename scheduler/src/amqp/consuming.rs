//! Contains the parts of a session that deliver the messages of queues and streams, and settle them.

pub(super) mod consume;
pub(super) mod deliver;
pub(super) mod hung;
pub(super) mod settle;
mod stream_page;
pub(super) mod streams;
