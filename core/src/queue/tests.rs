//! Tests the rules of a queue through its commands.

mod admission;
mod archive;
mod bounds;
mod budget_waits;
mod duplicates;
mod expiry;
mod group_edge_cases;
mod groups;
mod history;
mod leases;
mod length;
mod length_limits;
mod needs;
mod quota;
pub(super) mod rules;
mod split;
mod unique;
