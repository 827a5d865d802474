//! Provides the public handle for starting a node, reading its addresses and stopping it.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;

use tokio::sync::watch;
use windlass_broker::dispatch::Dispatcher;

use super::run::{NodeOrder, StartedNode, run};
use super::{NodeConfig, StartError};

/// The entry point for starting a node. See [`Node::start`].
pub struct Node;

/// A node that runs on its own thread. Dropping the handle stops the node immediately, like
/// [`kill`](RunningNode::kill).
pub struct RunningNode {
    started: StartedNode,
    orders: watch::Sender<NodeOrder>,
    ended: watch::Receiver<bool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Node {
    /// Starts a node and blocks until it is serving. May be called from any thread, including one that runs
    /// an async runtime.
    ///
    /// # Errors
    /// Returns [`StartError`] if the node cannot start. No part of it is left running.
    pub fn start(config: NodeConfig) -> Result<RunningNode, StartError> {
        config.validate()?;
        let orders = watch::Sender::new(NodeOrder::Run);
        let sender = orders.clone();
        let (ended_sender, ended) = watch::channel(false);
        let (ready, is_ready) = std::sync::mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().name("windlass-node".to_owned()).spawn(move || {
            run(config, ready, sender);
            ended_sender.send_replace(true);
        })?;
        let silent =
            |_| Err(StartError::Failed("the node's thread exited without reporting an error".to_owned()));
        match is_ready.recv().unwrap_or_else(silent) {
            Ok(started) => Ok(RunningNode { started, orders, ended, thread: Mutex::new(Some(thread)) }),
            Err(error) => {
                // The result of `join` is ignored, because the thread has already reported any error.
                let _ = thread.join();
                Err(error)
            }
        }
    }
}

impl RunningNode {
    /// Returns the bound address of the dashboard and the HTTP API.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.started.addrs.http
    }

    /// Returns the bound address of the native port.
    pub fn native_addr(&self) -> Option<SocketAddr> {
        self.started.addrs.native
    }

    /// Returns the bound address of the Faktory port.
    pub fn faktory_addr(&self) -> Option<SocketAddr> {
        self.started.addrs.faktory
    }

    /// Returns the bound address of the AMQP port.
    pub fn amqp_addr(&self) -> Option<SocketAddr> {
        self.started.addrs.amqp
    }

    /// Returns the bound address of the gossip.
    pub fn gossip_addr(&self) -> Option<SocketAddr> {
        self.started.addrs.gossip
    }

    /// Returns a dispatcher that executes requests in the namespace `default`, in-process and without a
    /// socket. Requests fail with `Unavailable` while another node owns that namespace.
    pub fn api(&self) -> Dispatcher {
        self.started.api.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops gracefully and waits until the store is closed. May be called twice.
    pub async fn stop(&self) {
        self.order(NodeOrder::Stop);
        self.stopped().await;
    }

    /// Resolves when the node has stopped, for any reason.
    pub async fn stopped(&self) {
        // An error from the channel also means that the thread has exited.
        let _ = self.ended.clone().wait_for(|ended| *ended).await;
    }

    /// Stops the node immediately. Connections are dropped, and changes that are not yet durable are lost.
    /// Blocks until the store can be opened again.
    pub fn kill(&self) {
        self.order(NodeOrder::Kill);
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }

    fn order(&self, order: NodeOrder) {
        self.orders.send_if_modified(|current| {
            let more = order > *current;
            *current = order.max(*current);
            more
        });
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        self.kill();
    }
}
