//! Defines how the gateway learns about the namespaces that this node does not serve itself.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use windlass_protocol::namespace::NamespaceName;

use crate::NodeFigures;

/// The response of [`Directory::locate`].
pub type LocationFuture = Pin<Box<dyn Future<Output = Location> + Send>>;

/// The response of [`Owner::connect`].
pub type ConnectFuture = Pin<Box<dyn Future<Output = io::Result<Box<dyn OwnerStream>>> + Send>>;

/// A node's view of the namespaces of its cluster.
pub trait Directory: Send + Sync + 'static {
    /// Returns the names of all active namespaces, including `default`, in any order.
    fn names(&self) -> Vec<NamespaceName>;

    /// Locates a namespace that is not mounted. It may wait briefly for an owner.
    fn locate(&self, name: &NamespaceName) -> LocationFuture;

    /// Whether another node owns at least one namespace. Defaults to `false`.
    fn has_remote_owner(&self) -> bool {
        false
    }

    /// Whether the node must fail its readiness probes, so that clients use other nodes. Defaults to `false`.
    fn is_in_maintenance(&self) -> bool {
        false
    }

    /// State of the node itself. Served as `/metrics/node` while `default` is not mounted. By default it is
    /// empty.
    fn figures(&self) -> NodeFigures {
        NodeFigures::default()
    }
}

/// Where a namespace is served.
#[derive(Clone)]
#[non_exhaustive]
pub enum Location {
    /// The namespace has been mounted on this node in the meantime.
    Here,
    /// Another node owns the namespace.
    Remote(Arc<dyn Owner>),
    /// The namespace cannot be served at the moment. Clients get the reason without authentication.
    Unavailable(String),
    /// There is no such namespace.
    Unknown,
}

/// Another node that owns a namespace.
pub trait Owner: Send + Sync + 'static {
    /// The node's name.
    fn node(&self) -> &str;

    /// Opens a connection to the node's HTTP port on behalf of `client`, which has connected to `server`.
    /// This includes any PROXY header and TLS handshake.
    fn connect(&self, client: SocketAddr, server: SocketAddr) -> ConnectFuture;

    /// Resolves when another node owns the namespace. Forwarded requests then fail, because a suspended
    /// owner would never answer them.
    fn replaced(&self) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// A connection to an [`Owner`].
pub trait OwnerStream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> OwnerStream for T {}
