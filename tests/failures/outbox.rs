//! Tests that each committed row of an outbox becomes exactly one job, in order. The servers, PostgreSQL and
//! PgBouncer are real processes.
//!
//! `WINDLASS_CHAOS=100` sets the number of kills and of fail-overs to 100 each.

mod crashes;
mod database;
mod rate;
mod rows;
mod support;
