//! The dashboard and the HTTP API of Windlass, as actix-web routes.
//!
//! This crate does not depend on queues or stores: it gets all data and executes all actions through the
//! trait [`Backend`].
//!
//! # Modules
//! - [`routes`](crate::ROUTES): the table of all routes, for registration, API documentation and tests.
//! - `gateway`: routes each request to its namespace, on this node or another; `base_path`: `/n/{name}`.
//! - `sign_in`: authentication with access tokens and browser sessions.
//! - `browser_security`: host check, origin check, read-only mode, security headers.
//! - `api`: the JSON API; `openapi`: its description; `problem`: errors as in RFC 9457.
//! - `pages`, `forms`, `layout`, `ui`: the pages, as askama templates with named blocks.
//! - `live`: live updates of open pages. Each view is rendered at most once a second for all its viewers.
//! - `i18n`, `format`, `chart`, `cluster_diagram`, `workflow_graph`, `pretty_json`: translations, formatting
//!   and diagrams.

mod api;
mod assets;
mod base_path;
mod browser_security;
mod chart;
mod cluster_diagram;
mod figures;
mod format;
mod forms;
#[doc(hidden)]
pub mod fuzz;
mod gateway;
mod handler;
mod i18n;
mod layout;
mod live;
mod openapi;
mod pages;
mod pretty_json;
mod problem;
mod routes;
mod sign_in;
mod standby_page;
mod trace_context;
mod ui;
mod workflow_graph;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use actix_web::HttpRequest;
use windlass_protocol::access::{Attempt, Caller, Denial, Operation, Principal, without_secrets};
use windlass_protocol::connection_memory::ConnectionMemory;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::clip;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{
    ApiError, ErrorCode, QueueView, Request, Response, WorkCall, WorkRequest, WorkResponse, no_namespace, ops,
};
use windlass_protocol::time::Timestamp;

pub use api::jobs::frames::enqueue_frame;
pub use api::metrics::{METRICS_TYPE, NodeFigures, RelayFigures, node_metrics};
pub use figures::{AttemptTotals, BackupFigures, ExchangeTraffic, MetricFigures, UnroutedKey};
pub use gateway::{
    ConnectFuture, ConnectionOrigin, ConnectionPhase, CurrentPhase, Directory, Gateway, Hangup, Location,
    LocationFuture, Owner, OwnerStream, UpgradeRequest, Upgrader, UserCheck,
};
#[doc(hidden)]
pub use pages::overview::alert_address;
pub use problem::{no_response, refusal};
pub use routes::{Gate, ROUTES, Route, RouteMethod};
pub use sign_in::{SavedSessions, Session};
pub use standby_page::{standby_page, wants_page};

/// The maximum number of bytes of a refused request's method and path that are logged.
const REFUSED_BYTES_MAX: usize = 256;

/// The response of [`Backend::call`].
pub type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response, ApiError>> + Send>>;

/// The response of [`Backend::work`].
pub type WorkResponseFuture = Pin<Box<dyn Future<Output = Result<WorkResponse, ApiError>> + Send>>;

/// The server behind the dashboard.
pub trait Backend: Send + Sync + 'static {
    /// Executes a request with the rights of `caller`, as the native protocol does. Fails with `Denied` if
    /// the rights are insufficient.
    fn call(&self, caller: &Arc<Caller>, request: Request) -> ResponseFuture;

    /// Authenticates a client by its token, if it sent one. `from` is the client's address. A server without
    /// tokens calls `check_user` instead.
    ///
    /// # Errors
    /// `Denied` if the client cannot be authenticated.
    fn identify(
        &self,
        token: Option<&str>,
        from: &str,
        check_user: &UserCheck<'_>,
    ) -> Result<Caller, ApiError>;

    /// Whether an authenticated caller is still valid.
    fn is_live(&self, caller: &Caller) -> bool;

    /// Resolves when an authenticated caller's session must end.
    fn leave(&self, caller: &Arc<Caller>) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Whether an authenticated caller is valid in every namespace. By default that is true for this process,
    /// for the configured admin token, and for everybody while authentication is off.
    fn is_cluster_wide(&self, caller: &Caller) -> bool {
        matches!(caller.principal, Principal::Process | Principal::Anyone | Principal::Root)
    }

    /// Whether the management of the installation is reserved for other tokens. By default it is not.
    fn is_confined(&self, caller: &Caller) -> bool {
        let _ = caller;
        false
    }

    /// Whether a caller may perform an operation on at least some queues. Pages offer only such operations.
    /// By default its grant decides.
    fn allows(&self, caller: &Caller, operation: Operation) -> bool {
        windlass_protocol::access::allows(&caller.grant, operation, None).is_ok()
    }

    /// Returns the browser sessions that were saved last. It is called once, when the namespace is mounted.
    /// The default returns none.
    fn saved_sessions(&self) -> SavedSessions {
        SavedSessions::default()
    }

    /// Replaces the saved browser sessions, and returns whether it has succeeded. By default none are saved.
    fn save_sessions(&self, _: Vec<Session>) -> Pin<Box<dyn Future<Output = bool> + Send>> {
        Box::pin(async { true })
    }

    /// Makes the next searches scan the jobs again instead of reusing a result. By default it does nothing.
    fn expire_searches(&self) {}

    /// Executes the request of an HTTP worker. By default it is refused.
    fn work(&self, caller: &Arc<Caller>, request: WorkRequest) -> WorkResponseFuture {
        let _ = (caller, request);
        let text = "this node does not support HTTP workers";
        Box::pin(async move { Err(ApiError::new(ErrorCode::Unsupported, text)) })
    }

    /// Lists a caller that has read a stream up to `offset` among its readers, until the returned function is
    /// dropped. That function takes the reader's later offsets. The consumer that it has named does not
    /// expire meanwhile. By default no reader is listed.
    fn list_reader(
        &self,
        caller: &Caller,
        (stream, consumer): (&QueueName, Option<String>),
        offset: u64,
    ) -> Option<Box<dyn Fn(u64)>> {
        let _ = (caller, stream, consumer, offset);
        None
    }

    /// Returns the namespace's memory for connections. By default each request has a budget of its own.
    fn connection_memory(&self) -> ConnectionMemory {
        ConnectionMemory::default()
    }

    /// Keeps the leases of HTTP workers from ending, because the dashboard has refused the request of one. By
    /// default it does nothing.
    fn hold_leases(&self) {}

    /// Whether readers of streams lack the memory that the pages of others hold. The default is `false`.
    fn lacks_page_memory(&self) -> bool {
        false
    }

    /// Reports a request that the dashboard refused before it reached [`call`](Backend::call). By default it
    /// does nothing.
    fn refused(&self, attempt: &Attempt<'_>) {
        let _ = attempt;
    }

    /// Whether the node accepts work. Served as `/readyz`.
    ///
    /// # Errors
    /// One message for each reason why the node is not ready.
    fn ready(&self) -> Result<(), Vec<String>>;

    /// Whether the node delivers jobs, even if it refuses new ones for lack of space. Served as
    /// `/readyz?ignore_space=true`. Defaults to [`ready`](Backend::ready).
    ///
    /// # Errors
    /// One message for each reason why the node is not ready.
    fn delivers(&self) -> Result<(), Vec<String>> {
        self.ready()
    }

    /// State of the node itself. Served as `/metrics/node` without authentication. By default it is empty.
    fn figures(&self) -> NodeFigures {
        NodeFigures::default()
    }

    /// Returns the figures that only `/metrics` shows, for the queues that the caller may see. By default
    /// there are none.
    fn metrics(&self, _queues: &[QueueView]) -> MetricFigures {
        MetricFigures::default()
    }

    /// Returns the exclusive, auto-delete and expiring queues. The default returns none. Like the next
    /// method, it covers all queues, and the dashboard leaves out what the caller may not see.
    fn temporary_queues(&self) -> Vec<QueueName> {
        Vec::new()
    }

    /// Returns the traffic of the exchanges that have had messages. The default returns none.
    fn exchange_traffic(&self) -> Vec<ExchangeTraffic> {
        Vec::new()
    }

    /// Returns the state of the namespace's backups. By default there are none.
    fn backups(&self) -> BackupFigures {
        BackupFigures::default()
    }

    /// Returns the time of the node's wall clock. The default returns the time of this machine.
    fn now(&self) -> Timestamp {
        format::now()
    }

    /// Whether clients may advance the node's clock. The routes below `/api/v1/test` exist only in that case.
    /// Defaults to `false`.
    fn has_test_clock(&self) -> bool {
        false
    }

    /// Moves a test clock forward by `ms` milliseconds, and returns the new time once the jobs that became
    /// due can be fetched. The dashboard calls this only for admins. By default it is refused.
    fn advance_clock(&self, ms: u64) -> Pin<Box<dyn Future<Output = Result<Timestamp, ApiError>> + Send>> {
        let _ = ms;
        Box::pin(async { Err(ApiError::new(ErrorCode::Unsupported, "this node has no test clock")) })
    }
}

/// Settings of the dashboard.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Program version, shown in the footer. Defaults to nothing.
    pub version: String,
    /// Accepted host names, in addition to loopback names and IP addresses. Defaults to none.
    pub hosts: Vec<String>,
    /// Refuses all changes. Defaults to `false`.
    pub read_only: bool,
    /// The name of the environment, shown on every page so that production is not mistaken for a test system.
    /// Defaults to none.
    pub badge: Option<String>,
    /// Address of the native port, for commands that pages offer to copy. Defaults to the command line's
    /// default.
    pub native_addr: Option<String>,
    /// Whether the HTTP port uses TLS, in which case responses have an HSTS header. Defaults to `false`.
    pub tls: bool,
}

/// The dashboard and API of one namespace. Cheap to clone; all clones share the live streams.
#[derive(Clone)]
pub struct Dashboard {
    inner: Arc<MountedNamespace>,
    gateway: Gateway,
    /// The authenticated caller; `None` outside a request.
    caller: Option<Arc<Caller>>,
}

/// The state that all requests to one namespace share.
pub(crate) struct MountedNamespace {
    pub(crate) namespace: NamespaceName,
    /// The prefix of the namespace's URLs, which is empty for `default`.
    pub(crate) base: String,
    /// Whether the namespace exists. If not, `backend` is that of `default`, and is only used to
    /// authenticate.
    pub(crate) exists: bool,
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) live: live::LiveStreams,
    pub(crate) other_queues: api::metrics::OtherQueues,
    pub(crate) awaited_jobs: api::wait_many::AwaitedJobs,
    pub(crate) sessions: sign_in::BrowserSessions,
    pub(crate) submissions: forms::once::Submissions,
}

impl MountedNamespace {
    fn new(namespace: NamespaceName, backend: Arc<dyn Backend>) -> MountedNamespace {
        MountedNamespace {
            base: base_path::of(&namespace),
            namespace,
            exists: true,
            backend,
            live: live::LiveStreams::default(),
            other_queues: api::metrics::OtherQueues::default(),
            awaited_jobs: api::wait_many::AwaitedJobs::default(),
            sessions: sign_in::BrowserSessions::default(),
            submissions: forms::once::Submissions::default(),
        }
    }
}

impl Dashboard {
    /// A dashboard over `backend`, which serves the namespace `default`. Use a [`Gateway`] for several
    /// namespaces.
    pub fn new(backend: Arc<dyn Backend>, options: Options) -> Dashboard {
        Gateway::alone(options).mount(&NamespaceName::default(), backend)
    }

    /// Returns the gateway on which this dashboard is mounted.
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Registers every route with its checks and headers.
    pub fn configure(&self, cfg: &mut actix_web::web::ServiceConfig) {
        self.gateway.configure(cfg);
    }

    /// Ends all live streams, so that a graceful stop of the HTTP server does not wait for them. May be
    /// called twice.
    pub fn stop(&self) {
        self.inner.live.stop();
    }

    pub(crate) fn options(&self) -> &Options {
        &self.gateway.shared.options
    }

    pub(crate) fn wrong_tokens(&self) -> &sign_in::WrongTokens {
        &self.gateway.shared.wrong_tokens
    }

    /// Whether the request's caller is valid in every namespace.
    pub(crate) fn is_cluster_wide(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| self.inner.backend.is_cluster_wide(caller))
    }

    /// Returns the time of the node's wall clock.
    pub(crate) fn now(&self) -> Timestamp {
        self.inner.backend.now()
    }

    pub(crate) fn has_test_clock(&self) -> bool {
        self.inner.backend.has_test_clock()
    }

    /// Executes the operation of an HTTP worker with the rights of the request's caller.
    pub(crate) async fn work<C: WorkCall>(&self, call: C) -> Result<C::Output, ApiError> {
        C::output(self.inner.backend.work(self.known()?, call.into()).await?)
    }

    /// Executes an operation with the rights of the request's caller.
    pub(crate) async fn call<C: ops::Call>(&self, call: C) -> Result<C::Output, ApiError> {
        self.inner.backend.call(self.known()?, call.into()).await?.output()
    }

    /// The same dashboard with the rights of `caller`.
    pub(crate) fn on_behalf_of(&self, caller: Arc<Caller>) -> Dashboard {
        Dashboard { inner: Arc::clone(&self.inner), gateway: self.gateway.clone(), caller: Some(caller) }
    }

    /// Reports a refused request to the backend.
    pub(crate) fn refused(&self, req: &HttpRequest, why: Denial, text: &str) {
        let who = self.caller.as_ref().map_or("", |caller| &caller.name);
        let what = format!("{} {}{}", req.method(), self.inner.base, without_secrets(req.path()));
        let (what, from) = (clip(what, REFUSED_BYTES_MAX), sign_in::address(req));
        self.inner.backend.refused(&Attempt { who, from: &from, what: &what, why, text });
    }

    fn known(&self) -> Result<&Arc<Caller>, ApiError> {
        if !self.inner.exists {
            return Err(no_namespace(&self.inner.namespace));
        }
        self.caller
            .as_ref()
            .ok_or_else(|| ApiError::new(ErrorCode::Denied, "the request is not authenticated"))
    }
}
