//! Decides who may use a connection beyond the limit of a namespace, and for what.

use windlass_core::access::{Caller, Need, Operation};
use windlass_core::requests::{ApiError, Request};
use windlass_core::wire::Hello;

use super::handshake::too_many;
use crate::access::Access;

/// See [`Serve::for_management`](crate::listener::Serve::for_management).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reserve {
    pub(super) max: u32,
    pub(super) is_scarce: bool,
}

impl Reserve {
    pub(super) fn admit(self, hello: &Hello, caller: &Caller, access: &Access) -> Result<(), ApiError> {
        let manages = hello.worker.is_none() && caller.grant.role.allows(Need::Steer);
        if manages && (!self.is_scarce || access.is_cluster_wide(caller)) {
            Ok(())
        } else {
            Err(too_many(self.max))
        }
    }

    pub(super) fn check(self, request: &Request) -> Result<(), ApiError> {
        match Operation::of(request).need() {
            Need::Known | Need::Look | Need::Read | Need::Steer | Need::Review | Need::Manage => Ok(()),
            _ => Err(too_many(self.max)),
        }
    }
}
