//! Closes the HTTP connections whose clients have stalled, and makes room on a full port.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_util::future::{AbortHandle, AbortRegistration};
use windlass_broker::listener::{LogLimiter, is_nearly_full};
use windlass_broker::support::task;
use windlass_dashboard::ConnectionPhase;

use super::watched::Progress;

const CHECKS_PER_S: u32 = 4;
/// How long a client may neither take a part of its response nor go on with its request, in seconds.
const STALL_S: u32 = 30;

struct Connection {
    progress: Weak<Progress>,
    peer: SocketAddr,
    close: AbortHandle,
}

/// Watches the connections of one thread.
pub(super) struct Watchdog {
    connections: RefCell<Vec<Connection>>,
    /// The thread's limit on connections.
    max: usize,
    log: LogLimiter,
}

impl Watchdog {
    pub(super) fn new(max: usize) -> Watchdog {
        Watchdog { connections: RefCell::default(), max, log: LogLimiter::default() }
    }

    /// Watches a connection, whose future must be made abortable with the result.
    pub(super) fn watch(self: &Rc<Self>, progress: &Rc<Progress>, peer: SocketAddr) -> AbortRegistration {
        let (close, registration) = AbortHandle::new_pair();
        let mut connections = self.connections.borrow_mut();
        if connections.is_empty() {
            let watchdog = Rc::clone(self);
            task::spawn_local(async move {
                while !watchdog.connections.borrow().is_empty() {
                    tokio::time::sleep(Duration::from_secs(1) / CHECKS_PER_S).await;
                    watchdog.check();
                }
            });
        }
        connections.push(Connection { progress: Rc::downgrade(progress), peer, close });
        registration
    }

    fn check(&self) {
        let mut connections = self.connections.borrow_mut();
        connections.retain(|connection| connection.progress.strong_count() > 0);
        let (mut open, mut quiet) = (connections.len(), Vec::new());
        for Connection { progress, peer, close } in connections.iter() {
            let Some(progress) = progress.upgrade() else { continue };
            let phase =
                if progress.is_blocked.get() { ConnectionPhase::Client } else { progress.phase.get() };
            let checks = if phase == ConnectionPhase::Server { 0 } else { progress.quiet_checks.get() + 1 };
            progress.quiet_checks.set(checks);
            if phase != ConnectionPhase::Idle && checks > STALL_S * CHECKS_PER_S {
                if let Some(left_out) = self.log.pass() {
                    tracing::warn!(%peer, left_out, "closing an HTTP connection that has stalled for {STALL_S} s");
                }
                close.abort();
            } else if checks > CHECKS_PER_S && is_nearly_full(open, self.max) {
                quiet.push((checks, close));
            }
        }
        quiet.sort_unstable_by_key(|(checks, _)| Reverse(*checks));
        for (_, close) in quiet {
            if is_nearly_full(open, self.max) {
                close.abort();
                open -= 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn stalled_client_is_closed_after_30_s_but_an_idle_one_is_not() {
        let watchdog = Rc::new(Watchdog::new(100));
        let all: [Rc<Progress>; 4] = Default::default();
        let [_idle, partial_request, not_reading, slow] = &all;
        let watched = all.each_ref().map(|it| watchdog.watch(it, ([127, 0, 0, 1], 1).into()));
        let closed = || watched.each_ref().map(|it| it.handle().is_aborted());
        assert!(partial_request.phase.record_input() && !partial_request.phase.record_input());
        not_reading.is_blocked.set(true);
        slow.is_blocked.set(true);
        (0..30 * CHECKS_PER_S).for_each(|_| watchdog.check());
        assert_eq!(closed(), [false; 4]);
        slow.quiet_checks.set(0);
        watchdog.check();
        assert_eq!(closed(), [false, true, true, false]);
    }
}
