//! Serves all namespaces of a node on one HTTP port. Each request is routed separately, because a load
//! balancer may send the requests of different clients over one connection.
//!
//! ```text
//!   request ──► namespace: from `/n/{name}`, else from the token, else `default`
//!                 ├─ mounted on this node ──► its dashboard, which sees the path without `/n/{name}`
//!                 ├─ owned by another node ─► forwarded unchanged; the owner authenticates it
//!                 ├─ without an owner ──────► 503
//!                 └─ unknown ───────────────► the owner of `default` authenticates it, and answers 404
//! ```

pub(crate) mod base64_names;
mod directory;
mod hangup;
mod node_backend;
mod origin;
mod phase;
pub(crate) mod proxy;
pub(crate) mod routing;
mod upgrade;
mod waiting;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use actix_web::dev::Extensions;
use actix_web::web::ServiceConfig;
use tokio::sync::watch;
use windlass_protocol::namespace::NamespaceName;

pub use directory::{ConnectFuture, Directory, Location, LocationFuture, Owner, OwnerStream};
pub use hangup::Hangup;
pub use origin::{ConnectionOrigin, UserCheck};
pub use phase::{ConnectionPhase, CurrentPhase};
pub use upgrade::{UpgradeRequest, Upgrader};

use self::node_backend::NodeBackend;
use crate::{Backend, Dashboard, MountedNamespace, Options, routes, sign_in};

type Mounted = BTreeMap<NamespaceName, Arc<MountedNamespace>>;

/// The dashboards and the API of all namespaces, as one node serves them. Cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) shared: Arc<Shared>,
}

/// The state that all namespaces of a node share.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) trace_url: OnceLock<String>,
    pub(crate) wrong_tokens: sign_in::WrongTokens,
    waiting: waiting::WaitingRequests,
    directory: Option<Arc<dyn Directory>>,
    mounted: RwLock<Mounted>,
    stopped: watch::Sender<bool>,
}

impl Gateway {
    /// Creates a gateway that asks `directory` about the namespaces that are not mounted.
    pub fn new(directory: Arc<dyn Directory>, options: Options) -> Gateway {
        Gateway::with(Some(directory), options)
    }

    /// Creates a gateway whose only namespaces are the mounted ones.
    pub fn alone(options: Options) -> Gateway {
        Gateway::with(None, options)
    }

    fn with(directory: Option<Arc<dyn Directory>>, options: Options) -> Gateway {
        let shared = Shared {
            options,
            trace_url: OnceLock::new(),
            wrong_tokens: sign_in::WrongTokens::default(),
            waiting: waiting::WaitingRequests::default(),
            directory,
            mounted: RwLock::default(),
            stopped: watch::Sender::default(),
        };
        Gateway { shared: Arc::new(shared) }
    }

    /// Makes the page of a job link to its trace. `{trace_id}` in `url` stands for the id of the trace. Only
    /// the first call has an effect.
    pub fn link_traces(&self, url: String) {
        self.shared.trace_url.get_or_init(|| url);
    }

    /// Limits the requests that wait, such as fetches, for a port that accepts this many connections. Further
    /// ones get status 429. By default there is no limit.
    pub fn limit_waiting_requests(&self, connections: usize) {
        self.shared.waiting.limit(connections);
    }

    /// Serves the namespace `name` from `backend`, in place of any earlier backend, and returns its
    /// dashboard.
    pub fn mount(&self, name: &NamespaceName, backend: Arc<dyn Backend>) -> Dashboard {
        let sessions = backend.saved_sessions().into();
        let inner = Arc::new(MountedNamespace { sessions, ..MountedNamespace::new(name.clone(), backend) });
        if let Some(replaced) = self.mounted_mut().insert(name.clone(), Arc::clone(&inner)) {
            replaced.live.stop();
        }
        self.dashboard(inner)
    }

    /// Stops serving a namespace from this node, and ends its live streams. Requests in flight continue.
    pub fn unmount(&self, name: &NamespaceName) {
        if let Some(removed) = self.mounted_mut().remove(name) {
            removed.live.stop();
        }
    }

    /// Registers every route with its checks and headers.
    pub fn configure(&self, cfg: &mut ServiceConfig) {
        routes::register(cfg, self.clone());
    }

    /// Prepares the data of a new client connection. Call it from the HTTP server's `on_connect` hook.
    /// Otherwise each forwarded request opens a new connection to the owner.
    pub fn on_connect(data: &mut Extensions) {
        data.insert(proxy::IdleConnections::default());
    }

    /// Marks a connection that another node passes on. Call it from the same hook.
    #[doc(hidden)]
    pub fn on_relayed_connect(data: &mut Extensions) {
        data.insert(routing::Relayed);
    }

    /// Ends all live streams, including forwarded ones, so that a graceful stop of the HTTP server does not
    /// wait for them. May be called twice.
    pub fn stop(&self) {
        self.shared.stopped.send_replace(true);
        self.mounted().values().for_each(|inner| inner.live.stop());
    }

    /// Returns the dashboard of a namespace, if it is mounted.
    pub(crate) fn local(&self, name: &NamespaceName) -> Option<Dashboard> {
        self.mounted().get(name).map(|inner| self.dashboard(Arc::clone(inner)))
    }

    /// Returns the dashboards of all mounted namespaces, sorted by name.
    pub(crate) fn all_local(&self) -> Vec<Dashboard> {
        self.mounted().values().map(|inner| self.dashboard(Arc::clone(inner))).collect()
    }

    /// Returns the names of all namespaces: `default`, then the others in alphabetical order.
    pub(crate) fn names(&self) -> Vec<NamespaceName> {
        let mut names = match &self.shared.directory {
            Some(directory) => directory.names(),
            None => self.mounted().keys().cloned().collect(),
        };
        names.sort_by_key(|name| (!name.is_default(), name.clone()));
        names
    }

    /// Locates a namespace that is not mounted.
    pub(crate) async fn locate(&self, name: &NamespaceName) -> Location {
        match &self.shared.directory {
            Some(directory) => directory.locate(name).await,
            None => Location::Unknown,
        }
    }

    /// Checks that the node can serve at least one namespace, itself or through another node. One broken
    /// namespace must not remove every node from a load balancer.
    ///
    /// # Errors
    /// One message for each reason why the node is not ready.
    pub(crate) fn ready(
        &self,
        check: impl Fn(&Dashboard) -> Result<(), Vec<String>>,
    ) -> Result<(), Vec<String>> {
        if self.shared.directory.as_ref().is_some_and(|directory| directory.has_remote_owner()) {
            return Ok(());
        }
        let mut reasons = Vec::new();
        for dashboard in self.all_local() {
            let Err(more) = check(&dashboard) else { return Ok(()) };
            for reason in more {
                if !reasons.contains(&reason) {
                    reasons.push(reason);
                }
            }
        }
        if reasons.is_empty() {
            reasons.push("no namespace has an owner at this moment".to_owned());
        }
        Err(reasons)
    }

    fn is_in_maintenance(&self) -> bool {
        self.shared.directory.as_ref().is_some_and(|directory| directory.is_in_maintenance())
    }

    /// Returns the dashboard that serves probes and static files, which need no namespace.
    fn for_node(&self) -> Dashboard {
        let default = NamespaceName::default();
        self.local(&default).unwrap_or_else(|| {
            let backend = Arc::new(NodeBackend { directory: self.shared.directory.clone() });
            self.dashboard(Arc::new(MountedNamespace::new(default, backend)))
        })
    }

    fn dashboard(&self, inner: Arc<MountedNamespace>) -> Dashboard {
        Dashboard { inner, gateway: self.clone(), caller: None }
    }

    // Poisoning can be ignored, because the map is consistent after every statement.
    fn mounted(&self) -> RwLockReadGuard<'_, Mounted> {
        self.shared.mounted.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn mounted_mut(&self) -> RwLockWriteGuard<'_, Mounted> {
        self.shared.mounted.write().unwrap_or_else(PoisonError::into_inner)
    }
}
