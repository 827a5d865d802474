//! Tests the recovery of the store after a killed process, a power cut, a full disk, and damaged files.
//!
//! Each suite runs a small number of rounds by default, which an environment variable can raise:
//!
//! | suite | variable | rounds by default |
//! |---|---|---|
//! | [`corruption`] | `WINDLASS_CORRUPTION_TRIALS` | 1,000 |
//! | [`power_cut`] | `WINDLASS_POWER_CUTS` | 6 |
//! | [`killed`] | `WINDLASS_STORE_KILLS` | 12 |
//! | [`disk_full`], [`memory`] | – | 1 |
//! | [`released`], [`stuck`] | – | 1 |
//!
//! Set `WINDLASS_SEED` to reproduce a run. Suites that need root to mount file systems print a note and are
//! skipped for other users.

#![expect(clippy::unwrap_used, reason = "test helpers may panic like tests")]

mod corruption;
mod disk_full;
mod killed;
mod memory;
mod power_cut;
mod released;
mod stuck;
mod support;
mod writer;
