//! Divides the process's file descriptors among the ports.
//!
//! Without a free descriptor, the store can neither create journal segments nor complete checkpoints, so all
//! new work would stop. The connection limits are therefore set so that descriptors never run out.

use crate::http::HTTP_THREADS;
/// Number of descriptors reserved for everything except native connections: Faktory, AMQP, HTTP and the
/// store's files.
const DESCRIPTORS_BESIDE: u64 = 4_096 + FAKTORY_CONNECTIONS + AMQP_CONNECTIONS;
/// Maximum number of Faktory connections.
const FAKTORY_CONNECTIONS: u64 = windlass_faktory::CONNECTIONS_MAX as u64;
/// Maximum number of AMQP connections.
const AMQP_CONNECTIONS: u64 = windlass_amqp::CONNECTIONS_MAX as u64;
/// Number of descriptors reserved for the node itself. The runtimes use about thirty, and the rest are for
/// the store's files.
const DESCRIPTORS_OWN: u64 = 64;
/// Number of descriptors for the runtimes, files and database connections of a namespace other than
/// `default`. They are taken from the share of the native port while the namespace is open.
pub(super) const DESCRIPTORS_PER_NAMESPACE: u32 = 24;
/// Maximum number of connections per HTTP thread.
const HTTP_CONNECTIONS_MAX: u64 = 2_000;

/// The connection limit of each port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ConnectionShares {
    pub(super) native: u32,
    pub(super) faktory: u32,
    pub(super) amqp: u32,
    /// The limit for each HTTP thread, not for the whole port.
    pub(super) http: usize,
}

impl ConnectionShares {
    /// Divides `limit` descriptors among the ports, after reserving some for the node itself. Faktory gets a
    /// fifth, and so does AMQP if its port is open. Of the remainder, the native port gets three quarters and
    /// HTTP gets the rest.
    pub(super) fn share(limit: u64, has_amqp: bool) -> ConnectionShares {
        let rest = limit.saturating_sub(DESCRIPTORS_OWN);
        let faktory = (rest / 5).clamp(1, FAKTORY_CONNECTIONS);
        let amqp = if has_amqp { (rest / 5).clamp(1, AMQP_CONNECTIONS) } else { 0 };
        let rest = rest.saturating_sub(faktory + amqp);
        let native = (rest * 3 / 4).clamp(1, windlass_core::limits::CONNECTIONS_MAX as u64);
        let http = (rest.saturating_sub(native) / HTTP_THREADS as u64).clamp(1, HTTP_CONNECTIONS_MAX);
        ConnectionShares {
            native: u32::try_from(native).unwrap_or(u32::MAX),
            faktory: u32::try_from(faktory).unwrap_or(u32::MAX),
            amqp: u32::try_from(amqp).unwrap_or(u32::MAX),
            http: usize::try_from(http).unwrap_or(usize::MAX),
        }
    }
}

/// Raises the process's limit on open files as far as needed and allowed, because the default is low. Returns
/// the resulting limit.
pub(super) fn raise_limit() -> u64 {
    use rustix::process::{Resource, getrlimit};
    let wanted = windlass_core::limits::CONNECTIONS_MAX as u64 + DESCRIPTORS_BESIDE;
    if let Err(error) = crate::system::raise_open_files(wanted) {
        tracing::warn!(%error, "cannot raise the limit on open files; fewer connections are possible");
    }
    getrlimit(Resource::Nofile).current.unwrap_or(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limits_leave_file_descriptors_for_the_store_and_runtimes() {
        for limit in [80, 96, 256, 1_024, 20_096, 1 << 20] {
            let shares = ConnectionShares::share(limit, true);
            let taken = u64::from(shares.native)
                + u64::from(shares.faktory)
                + u64::from(shares.amqp)
                + shares.http as u64 * HTTP_THREADS as u64;
            assert!(taken + DESCRIPTORS_OWN <= limit, "{limit}: {shares:?}");
        }
        let usual =
            ConnectionShares::share(windlass_core::limits::CONNECTIONS_MAX as u64 + DESCRIPTORS_BESIDE, true);
        assert_eq!(usual.native as usize, windlass_core::limits::CONNECTIONS_MAX);
        assert!(usual.http > 1_900, "{usual:?}");
    }

    #[test]
    fn disabled_amqp_port_does_not_reduce_the_native_connection_limit() {
        assert_eq!(ConnectionShares::share(20_000, false).native, 11_961);
        assert_eq!(ConnectionShares::share(20_000, true).native, 8_971);
    }
}
