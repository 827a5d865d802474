//! Small modules that the store shares with the server. They are in this crate because it is the lower one.

pub(crate) mod epoch;
pub mod fault;
pub mod mutex;
pub mod panic_guard;
pub mod rng;
pub mod text_file;
pub mod trust;
