//! Small modules that the store shares with the server. They are in this crate because it is the lower one.

pub(crate) mod epoch;
pub mod fault;
pub mod panic_guard;
pub mod rng;
pub mod trust;

pub(crate) use windlass_support::{mutex, text_file};
