//! Decides who may connect beyond the limit of a namespace. Its producers must not lock out the workers that
//! finish their jobs, nor the people who manage it.

use windlass_core::access::{Caller, Need, Role};

/// The number of connections beyond the limit.
pub const RESERVE_MAX: u32 = 16;

/// A connection beyond the limit of a namespace.
#[derive(Debug, Clone, Copy)]
pub struct Reserve {
    /// The limit.
    pub max: u32,
    /// The number of other connections beyond it.
    pub taken: u32,
}

impl Reserve {
    /// Whether the caller may work as on any other connection. `takes_jobs` says that the client has
    /// registered as a worker, whatever its role is. A limit of 0 is meant to stop workers too.
    pub fn admits_worker(self, caller: &Caller, takes_jobs: bool) -> bool {
        let role = caller.grant.role;
        let is_worker = role == Role::Worker || takes_jobs && role.allows(Need::Work);
        is_worker && self.max > 0 && self.taken < RESERVE_MAX / 4
    }

    /// Whether the caller may connect to manage the namespace.
    pub fn admits_manager(self, caller: &Caller, is_cluster_wide: bool) -> bool {
        caller.grant.role.allows(Need::Steer) && (self.taken < RESERVE_MAX / 2 || is_cluster_wide)
    }
}
