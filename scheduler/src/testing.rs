//! Provides a server for application tests. It runs inside the test process, with an in-memory store and a
//! clock that the test controls.
//!
//! ```no_run
//! use windlass_scheduler::testing::TestServer;
//!
//! let server = TestServer::start();
//! println!("connect a client to {}", server.native_addr());
//! // A job with a delay of an hour is due now:
//! server.advance_ms(3_600_000);
//! ```

use std::net::SocketAddr;

use windlass_broker::clock::ManualClock;
use windlass_broker::dispatch::Dispatcher;
use windlass_core::time::Timestamp;

use crate::node::{Node, NodeConfig, RunningNode, StartError};
use crate::store::StoreConfig;

/// Start time of a test server's clock: 2026-01-05T12:00:00Z, a Monday.
pub const CLOCK_START: Timestamp = Timestamp(1_767_614_400_000);

/// A server for one test. Stops when dropped.
pub struct TestServer {
    node: RunningNode,
    clock: Option<ManualClock>,
    native: SocketAddr,
}

impl TestServer {
    /// Starts a server with a memory store, free ports on loopback, no gossip, and the clock stopped at
    /// [`CLOCK_START`].
    ///
    /// # Panics
    /// Panics if no port is free or a thread cannot be started.
    pub fn start() -> TestServer {
        let clock = ManualClock::new(CLOCK_START);
        let mut config = TestServer::config();
        config.clock = clock.clock();
        let mut server = TestServer::with(config).expect("loopback has free ports");
        server.clock = Some(clock);
        server
    }

    /// Returns the settings that [`start`](TestServer::start) uses, but with the system clock. Adjust them
    /// and pass them to [`with`](TestServer::with).
    pub fn config() -> NodeConfig {
        let free = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
        let mut config = NodeConfig::new(StoreConfig::memory());
        config.http = free;
        config.native = free;
        config.faktory = None;
        config.gossip = None;
        config
    }

    /// Starts a server with custom settings.
    ///
    /// # Errors
    /// Fails like [`Node::start`], and also if the settings have no native port.
    pub fn with(config: NodeConfig) -> Result<TestServer, StartError> {
        let node = Node::start(config)?;
        let native = node
            .native_addr()
            .ok_or_else(|| StartError::Failed("a test server needs its native port".to_owned()))?;
        Ok(TestServer { node, clock: None, native })
    }

    /// Returns the address that clients and workers connect to.
    pub fn native_addr(&self) -> SocketAddr {
        self.native
    }

    /// Returns the URL of the dashboard and the HTTP API.
    pub fn http_url(&self) -> Option<String> {
        self.node.http_addr().map(|addr| format!("http://{addr}"))
    }

    /// Returns a dispatcher that executes requests in-process, without a socket.
    pub fn api(&self) -> Dispatcher {
        self.node.api()
    }

    /// Returns the underlying node.
    pub fn node(&self) -> &RunningNode {
        &self.node
    }

    /// Returns the time of the server's manual clock, or `None` if the server uses the system clock.
    pub fn now(&self) -> Option<Timestamp> {
        self.clock.as_ref().map(|clock| clock.clock().now().wall)
    }

    /// Advances the wall clock, so that jobs that are due by the new time run now. Rate limits and
    /// throttles advance too. Leases and heartbeats continue in real time.
    ///
    /// # Panics
    /// Panics if the server uses the system clock.
    pub fn advance_ms(&self, ms: u64) {
        self.clock.as_ref().expect("advance_ms requires a server created with TestServer::start").skip_ms(ms);
    }

    /// Stops gracefully.
    pub async fn stop(&self) {
        self.node.stop().await;
    }
}
