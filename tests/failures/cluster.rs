//! Tests several servers that share one PostgreSQL database. The servers and the database are real processes,
//! which the tests kill and suspend.
//!
//! The tests are skipped if PostgreSQL is not installed, except in CI. `WINDLASS_CHAOS=50` repeats each
//! failure 50 times.

mod catalog;
mod certificates;
mod conformance;
mod copies;
mod cut_off;
mod database;
pub(crate) mod fleet;
mod follow;
mod growth;
mod history;
mod in_flight;
mod incidents;
mod limits;
mod maintenance;
mod managed;
mod namespaces;
mod newer_postgres;
mod open_snapshot;
mod other_users;
mod owners;
mod patroni;
mod peers;
mod placement;
mod prepared;
mod raw;
mod reconnecting;
mod replaced_owner;
mod restores;
mod settings;
mod shards;
mod standbys;
mod takeover;
mod unfit_nodes;
