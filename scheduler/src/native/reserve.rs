//! Applies the rules for connections beyond the limit of a namespace to the native protocol.

use windlass_broker::access::Access;
use windlass_broker::listener::Reserve;
use windlass_core::access::{Caller, Need, Operation};
use windlass_core::requests::{ApiError, Request};
use windlass_core::wire::Hello;

use super::handshake::too_many;

pub(super) fn admit(
    reserve: Reserve,
    hello: &Hello,
    caller: &Caller,
    access: &Access,
) -> Result<(), ApiError> {
    let manages = hello.worker.is_none() && reserve.admits_manager(caller, access.is_cluster_wide(caller));
    if manages || reserve.admits_worker(caller, hello.worker.is_some()) {
        Ok(())
    } else {
        Err(too_many(reserve.max))
    }
}

pub(super) fn check(
    reserve: Reserve,
    caller: &Caller,
    takes_jobs: bool,
    request: &Request,
) -> Result<(), ApiError> {
    match Operation::of(request).need() {
        Need::Known | Need::Look | Need::Read | Need::Steer | Need::Review | Need::Manage => Ok(()),
        _ if reserve.admits_worker(caller, takes_jobs) => Ok(()),
        _ => Err(too_many(reserve.max)),
    }
}
