//! Helpers for the example programs in this package: a server to connect to, and unique queue names. Each
//! example checks its own result and then exits.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use tempfile::TempDir;
use windlass_scheduler::node::{Node, NodeConfig, RunningNode};
use windlass_scheduler::store::StoreConfig;

/// Compiles the Rust code in the README and the manual as doc tests.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../../README.md")]
    pub struct Readme;
    #[doc = include_str!("../../docs/start/first-steps.md")]
    pub struct Start;
    #[doc = include_str!("../../docs/reference/rust.md")]
    pub struct Rust;
}

/// Timeout for anything that an example waits for. It is only reached if something is broken.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The Windlass server that an example connects to.
pub struct Server {
    address: String,
    /// The in-process node and its data directory. `None` if an external server is used.
    _own: Option<(RunningNode, TempDir)>,
}

impl Server {
    /// Uses the server in `WINDLASS_SERVER` if that is set. Otherwise starts a node in this process, with an
    /// empty data directory and free loopback ports.
    ///
    /// # Errors
    /// Returns an error if the node cannot start.
    pub fn start() -> anyhow::Result<Server> {
        if let Ok(address) = std::env::var("WINDLASS_SERVER") {
            println!("using the server at {address}");
            return Ok(Server { address, _own: None });
        }
        let data = TempDir::with_prefix("windlass-example-").context("no temporary directory")?;
        let free = Some(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let mut config = NodeConfig::new(StoreConfig::sled(data.path().join("data")));
        config.native = free;
        config.gossip = free;
        config.http = None;
        config.faktory = None;
        let node = Node::start(config).context("the server did not start")?;
        let address = node.native_addr().context("the server has no native port")?.to_string();
        println!("a server for this example listens on {address}");
        Ok(Server { address, _own: Some((node, data)) })
    }

    /// Returns the address for clients and workers.
    pub fn address(&self) -> String {
        self.address.clone()
    }
}

/// Returns a queue name that is unique to this run, so that an example can run twice against the same server.
pub fn fresh_queue(name: &str) -> String {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("example-{name}-{}-{}", std::process::id(), since.as_millis() % 1_000_000)
}
