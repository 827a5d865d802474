//! Contains the parts of a session that deliver the messages of queues and streams, and settle them.

pub(crate) mod consume;
pub(crate) mod deliver;
pub(crate) mod hung;
pub(crate) mod settle;
mod stream_page;
pub(crate) mod streams;
