//! Probes whether a port accepts connections, to distinguish a dead owner from a slow one.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use crate::task;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// Timeout for connecting to the probed port.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// Probes one port at a time in the background. An unresponsive name server or machine therefore does not
/// block the caller, and probes do not pile up.
#[derive(Debug, Default)]
pub(crate) struct PortProbes {
    running: Option<(String, JoinHandle<bool>)>,
    /// The address that the last probe found closed.
    closed: Option<String>,
}

impl PortProbes {
    /// Returns whether the last probe found `addr` (`host:port`) closed. Starts another probe unless one is
    /// running.
    pub(crate) async fn find_closed(&mut self, addr: &str) -> bool {
        if let Some((probed, probe)) = self.running.take_if(|(_, probe)| probe.is_finished()) {
            // If the probe panicked, treat the port as not closed.
            self.closed = probe.await.unwrap_or(false).then_some(probed);
        }
        if self.running.is_none() {
            let theirs = addr.to_owned();
            self.running = Some((addr.to_owned(), task::spawn(async move { is_closed(&theirs).await })));
        }
        self.closed.as_deref() == Some(addr)
    }

    /// Discards all results, including that of a running probe. Called when the owner turns out to be alive.
    pub(crate) fn reset(&mut self) {
        self.closed = None;
        if let Some((addr, _)) = &mut self.running {
            addr.clear();
        }
    }
}

/// Returns `true` only if the machine at `addr` actively refuses connections. A timeout or any other result
/// returns `false`.
///
/// The ports of a killed process close immediately. A suspended process keeps its ports open, and a machine
/// that is down does not respond. If the probe connects, it closes the connection immediately.
async fn is_closed(addr: &str) -> bool {
    let Ok(found) = tokio::net::lookup_host(addr).await else { return false };
    let found: Vec<SocketAddr> = found.collect();
    for addr in &found {
        match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {}
            _ => return false,
        }
    }
    !found.is_empty()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn open_port() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let addr = listener.local_addr().expect("it has an address").to_string();
        (listener, addr)
    }

    #[actix_rt::test]
    async fn port_counts_as_closed_only_if_the_connection_is_refused() {
        let (listener, addr) = open_port();
        assert!(!is_closed(&addr).await);
        drop(listener);
        assert!(is_closed(&addr).await);
        for addr in ["no-such-host.invalid:1", "no address", "127.0.0.1:99999"] {
            assert!(!is_closed(addr).await, "{addr}");
        }
    }

    /// A listener that never accepts stops responding to new connections once its backlog is full.
    #[actix_rt::test]
    async fn unresponsive_port_does_not_count_as_closed() {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a port is free");
        let listener = socket.listen(1).expect("it listens");
        let addr = listener.local_addr().expect("it has an address").to_string();
        let mut waiting = Vec::new();
        for _ in 0..8 {
            if let Ok(Ok(stream)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&addr)).await {
                waiting.push(stream);
            }
        }
        assert!(waiting.len() < 8, "the backlog is full");
        let mut probes = PortProbes::default();
        let begun = std::time::Instant::now();
        for _ in 0..100 {
            assert!(!probes.find_closed(&addr).await);
        }
        assert!(begun.elapsed() < CONNECT_TIMEOUT, "the caller does not wait for the probe");
        assert!(!is_closed(&addr).await);
    }

    #[actix_rt::test]
    async fn port_probe_result_applies_only_to_the_probed_address_and_is_cleared_by_reset() {
        let (listener, addr) = open_port();
        drop(listener);
        let mut probes = PortProbes::default();
        let found = async |probes: &mut PortProbes| {
            for _ in 0..1_000 {
                if probes.find_closed(&addr).await {
                    return true;
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            false
        };
        assert!(found(&mut probes).await);
        let (_listener, other) = open_port();
        assert!(!probes.find_closed(&other).await);
        assert!(found(&mut probes).await);
        probes.reset();
        assert!(!probes.find_closed(&other).await);
        // The result of a probe that is still running is discarded too.
        let mut late = PortProbes::default();
        assert!(!late.find_closed(&addr).await);
        late.reset();
        tokio::time::sleep(2 * CONNECT_TIMEOUT).await;
        assert!(!late.find_closed(&addr).await);
    }
}
