//! Tests that break real processes, disks, clocks, networks and databases, and check that no confirmed job is
//! lost.
//!
//! `WINDLASS_CHAOS=100` repeats each failure a hundred times.

mod backup;
mod cluster;
mod crashes;
mod encryption;
mod erasure;
mod histories;
mod machine;
mod outbox;
mod random;
mod recovery;
mod retention;
mod streams;
mod workflows;
