//! Moves a connection from a standby to the node that owns the queues (the owner). While a client or worker
//! is connected through a standby, it probes the owner's own address, and moves there when a probe succeeds.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use windlass_protocol::wire::Hello;

use crate::address::{Address, ConnectedTo};
use crate::transport::{ConnectError, DirectAttempt, ServerRoute, direct};

/// Maximum random delay before the first attempt to connect directly to the owner. It spreads out the
/// attempts, because all clients of a node learn of a new owner at the same moment.
const INITIAL_JITTER: Duration = Duration::from_millis(500);
/// Upper bound of the delay before the second attempt to connect directly to the owner. The bound doubles for
/// each further attempt. The actual delay is random, between half of the bound and the bound.
const RETRY_DELAY_FIRST: Duration = Duration::from_secs(2);
/// Maximum delay between two attempts to connect directly to the owner. It is long because the usual obstacle
/// is a firewall, which rarely changes.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// The redirect state of one client or worker, across all its connections.
pub(crate) struct Redirect {
    /// The connection settings for probing the owner. Even a worker probes with a client's handshake, so that
    /// the probe does not disturb its session.
    route: Arc<ServerRoute>,
    attempt: Option<RedirectAttempt>,
    failures: u32,
    /// The address of the owner that was last logged as unreachable, so that the message is not repeated.
    logged_owner: Option<String>,
    /// Whether the previous connection was closed in order to move to the owner.
    was_redirected: bool,
}

struct RedirectAttempt {
    owner: String,
    probe: BoxFuture<'static, Result<DirectAttempt, ConnectError>>,
}

impl Redirect {
    pub(crate) fn new(route: &ServerRoute) -> Redirect {
        let route = ServerRoute { hello: Hello { worker: None, ..route.hello.clone() }, ..route.clone() };
        Redirect {
            route: Arc::new(route),
            attempt: None,
            failures: 0,
            logged_owner: None,
            was_redirected: false,
        }
    }

    /// Starts probing the owner, unless this connection already goes directly to it or a probe is in
    /// progress.
    pub(crate) fn consider(&mut self, here: &ConnectedTo) {
        let Some((owner, cluster)) = self.route.addresses.owner() else { return self.pause() };
        if here.is_at(&owner) {
            (self.failures, self.logged_owner, self.was_redirected) = (0, None, false);
            return self.pause();
        }
        if self.attempt.as_ref().is_some_and(|attempt| attempt.owner == owner.name) {
            return;
        }
        // If the previous redirect did not result in a direct connection to the owner, count it as a failure,
        // so that the next probe waits longer.
        self.failures += u32::from(std::mem::take(&mut self.was_redirected));
        self.start(owner, cluster, here.clone());
    }

    fn start(&mut self, owner: Address, cluster: [u8; 16], here: ConnectedTo) {
        let fraction = self.route.platform.fraction();
        let wait = match self.failures {
            0 => INITIAL_JITTER.mul_f64(fraction),
            n => {
                let longest = RETRY_DELAY_MAX.min(RETRY_DELAY_FIRST.saturating_mul(1 << (n - 1).min(16)));
                longest.mul_f64(f64::midpoint(fraction, 1.0))
            }
        };
        let (route, name) = (Arc::clone(&self.route), owner.name.clone());
        let probe = async move {
            tokio::time::sleep(wait).await;
            direct(&owner, cluster, &here, &route).await
        };
        self.attempt = Some(RedirectAttempt { owner: name, probe: probe.boxed() });
    }

    /// Cancels the probe in progress.
    pub(crate) fn pause(&mut self) {
        self.attempt = None;
    }

    /// Waits for the result of the probe in progress, or forever if there is none. This method is cancel
    /// safe.
    pub(crate) async fn probe_result(&mut self) -> Result<DirectAttempt, ConnectError> {
        let Some(attempt) = &mut self.attempt else { return std::future::pending().await };
        let probe = (&mut attempt.probe).await;
        self.attempt = None;
        probe
    }

    /// Schedules another attempt to connect directly to the owner. This is called if the owner was
    /// unreachable, or if requests in flight prevented the move.
    pub(crate) fn failed(&mut self, why: &str, here: &ConnectedTo) {
        let Some((owner, cluster)) = self.route.addresses.owner() else { return };
        self.failures = self.failures.saturating_add(1);
        let name = owner.name.clone();
        if self.logged_owner.replace(name.clone()).as_ref() != Some(&name) {
            tracing::info!(
                owner = name,
                why,
                "the owner of the queues cannot be reached directly; staying connected through the standby"
            );
        }
        self.start(owner, cluster, here.clone());
    }

    /// Records that this connection is being closed in order to move to the owner.
    pub(crate) fn leave(&mut self, here: &ConnectedTo) {
        let address = here.address.name.as_str();
        tracing::info!(relay = address, "moving the connection to the node that owns the queues");
        self.was_redirected = true;
    }
}

#[cfg(test)]
#[path = "redirect_test.rs"]
mod tests;
