//! This crate is a copy of the core with injected bugs that can be enabled one at a time.
//!
//! The bugs show that the checkers can fail. Each one is a plausible mistake that must make the simulator or
//! the model test fail when it is enabled. With no bug enabled, this crate behaves like the core.
//!
//! `build.rs` copies the core's sources and injects all bugs from [`plants`] into the copy, each behind a
//! switch in [`planted`]. A single build therefore covers every mutant, and the product's sources need no
//! changes.

pub mod planted;
pub mod plants;

include!(concat!(env!("OUT_DIR"), "/src/lib.rs"));
