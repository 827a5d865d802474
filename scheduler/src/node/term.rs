//! Runs one namespace on a thread of its own. The time for which a node serves a namespace is called a term.

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use windlass_broker::access::Access;
use windlass_broker::clock::Clock;
use windlass_broker::dispatch::Dispatcher;
use windlass_broker::listener::{ConnectionLimit, Port, ProxyHeaders, RoutedConnection, ShutdownPhases};
use windlass_broker::namespaces::{CatalogEditor, Scope};
use windlass_broker::support::poll::on_own_wake;
use windlass_core::namespace::NamespaceRecord;

use super::compose::{LocalNode, Setup};
use super::descriptors::DESCRIPTORS_PER_NAMESPACE;
use super::front::Front;
use super::host::Host;
use super::run::{NodeOrder, current_thread};
use super::table::LocalNamespace;
use super::{NodeConfig, NodeMemory, StartError};
use crate::proxy::Protocol;
use crate::store::writer::StoreWriter;
use crate::store::{StoreConfig, namespaces};

/// The maximum number of connections per protocol that wait for a namespace's thread.
const INBOX_CONNECTIONS_MAX: usize = 64;

/// Returns the memory limit of a namespace.
pub(super) fn memory_of(config: &NodeConfig, record: &NamespaceRecord) -> NodeMemory {
    record.settings.memory_bytes.map_or(config.memory, NodeMemory)
}

/// Returns the settings of a namespace's store.
pub(super) fn store_config_of(config: &NodeConfig, record: &NamespaceRecord) -> StoreConfig {
    let mut store = namespaces::config_of(&config.store, record);
    if let Some(memory) = record.settings.memory_bytes.map(NodeMemory) {
        (store.overlay_bytes, store.sled_cache_bytes) = (memory.overlay_bytes(), memory.sled_cache_bytes());
    }
    store
}

/// The inputs of a term.
pub(super) struct TermPlan {
    pub(super) record: NamespaceRecord,
    /// The term stops the writer when it ends, also if it fails to start.
    pub(super) writer: StoreWriter,
    pub(super) clock: Clock,
    /// Only `default` has an editor.
    pub(super) editor: Option<CatalogEditor>,
    /// See [`Setup::unowned_since`].
    pub(super) unowned_since: Option<Instant>,
}

/// A namespace that is being served. Dropping the term kills it, and blocks until its store is closed.
pub(super) struct Term {
    host: Rc<Host>,
    record: NamespaceRecord,
    orders: watch::Sender<NodeOrder>,
    /// Closed when the thread exits.
    alive: watch::Receiver<()>,
    thread: Option<JoinHandle<()>>,
    _descriptors: OwnedSemaphorePermit,
}

/// The parts that the thread of a term needs.
struct ThreadParts {
    config: NodeConfig,
    setup: Setup,
    writer: StoreWriter,
    native: mpsc::Receiver<RoutedConnection>,
    amqp: Option<mpsc::Receiver<RoutedConnection>>,
    faktory: Option<(TcpListener, Option<ProxyHeaders>)>,
}

/// The handles that the thread of a term sends back once the namespace is ready.
struct TermHandles {
    api: Dispatcher,
    access: Access,
    connections: Vec<Arc<ConnectionLimit>>,
    phases: ShutdownPhases,
}

impl Term {
    /// Starts the namespace and adds it to the node's table. Returns the term and the namespace's tokens.
    pub(super) async fn start(host: &Rc<Host>, plan: TermPlan) -> Result<(Term, Access), StartError> {
        let (record, writer) = (plan.record.clone(), plan.writer.clone());
        let (native, native_inbox) = mpsc::channel(INBOX_CONNECTIONS_MAX);
        let (amqp, amqp_inbox) = mpsc::channel(INBOX_CONNECTIONS_MAX);
        let (begun, has_begun) = oneshot::channel();
        let spawned = thread_parts(host, plan, native_inbox, amqp_inbox);
        let term = match spawned.and_then(|parts| Term::spawn(host, parts, begun)) {
            Ok(term) => term,
            Err(error) => {
                // The error that matters is the first one.
                let _ = tokio::task::spawn_blocking(move || writer.stop()).await;
                return Err(error);
            }
        };
        let silent = |_| Err(StartError::Failed("the namespace's thread exited without an error".to_owned()));
        let TermHandles { api, access, connections, phases } = match has_begun.await.unwrap_or_else(silent) {
            Ok(begun) => begun,
            Err(error) => {
                term.ended().await;
                return Err(error);
            }
        };
        if record.name.is_default() {
            *host.api.write().unwrap_or_else(PoisonError::into_inner) = api.clone();
        }
        let dashboard = host.gateway.mount(&record.name, Arc::new(api.clone()));
        let memory = memory_of(&host.config, &record);
        let local = LocalNamespace { api, native, amqp, connections, memory, phases, dashboard };
        host.table.add_local(record.shard, Arc::new(local));
        Ok((term, access))
    }

    fn spawn(
        host: &Rc<Host>,
        parts: ThreadParts,
        begun: oneshot::Sender<Result<TermHandles, StartError>>,
    ) -> Result<Term, StartError> {
        let record = parts.setup.scope.record.clone();
        // The descriptors of `default` are part of those that the node reserves for itself.
        let needed = if record.name.is_default() { 0 } else { DESCRIPTORS_PER_NAMESPACE };
        let descriptors = host.native_limit.reserve(needed).ok_or_else(|| {
            StartError::Failed("too few file descriptors are free; raise the limit on open files".to_owned())
        })?;
        let (orders, ordered) = watch::channel(NodeOrder::Run);
        let (alive_sender, alive) = watch::channel(());
        let name = if record.name.is_default() {
            "windlass-owner".to_owned()
        } else {
            format!("ns-{}", record.name)
        };
        let thread = std::thread::Builder::new().name(name).spawn(move || {
            run(parts, begun, ordered);
            drop(alive_sender);
        })?;
        Ok(Term {
            host: Rc::clone(host),
            record,
            orders,
            alive,
            thread: Some(thread),
            _descriptors: descriptors,
        })
    }

    /// Resolves when the thread has exited and the store is closed. Without an order, that means a panic.
    pub(super) async fn ended(&self) {
        // Nothing is ever sent, so this waits until the sender is dropped.
        let _ = self.alive.clone().changed().await;
    }

    /// Resolves when the namespace is being deleted, or must be restarted to apply another memory limit.
    pub(super) async fn outdated(&self) {
        let mut catalogs = self.host.table.catalog.subscribe();
        let is_same = |now: &NamespaceRecord| {
            now.shard == self.record.shard && now.settings.memory_bytes == self.record.settings.memory_bytes
        };
        // The wait cannot fail, because the host owns the sender.
        let _ = catalogs.wait_for(|catalog| !catalog.active().any(is_same)).await;
    }

    /// Ends the term, and waits until the store is closed. `front` is closed too, if it serves only this
    /// namespace. A graceful stop is cut short if the node is killed.
    pub(super) async fn stop(self, order: NodeOrder, front: Option<Front>) {
        if order == NodeOrder::Stop {
            tokio::select! {
                biased;
                () = self.host.killed() => {}
                () = self.stop_gracefully(front.as_ref()) => {}
            }
        }
        self.withdraw();
        self.orders.send_replace(NodeOrder::Kill);
        if let Some(front) = front {
            front.close().await;
        }
        self.ended().await;
    }

    async fn stop_gracefully(&self, front: Option<&Front>) {
        front.iter().for_each(|front| front.drain());
        if let Some(local) = self.host.table.local(self.record.shard) {
            // Clients that reconnect now must wait for the next owner.
            self.host.table.remove_local(self.record.shard);
            local.drain().await;
        }
        if let Some(front) = front {
            front.finish_http().await;
        }
        self.withdraw();
        self.orders.send_replace(NodeOrder::Stop);
        self.ended().await;
    }

    /// Stops routing connections and requests to the namespace.
    fn withdraw(&self) {
        self.host.table.remove_local(self.record.shard);
        self.host.gateway.unmount(&self.record.name);
    }
}

impl Drop for Term {
    fn drop(&mut self) {
        self.withdraw();
        if self.record.name.is_default() {
            *self.host.api.write().unwrap_or_else(PoisonError::into_inner) = Dispatcher::default();
        }
        self.orders.send_replace(NodeOrder::Kill);
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!(namespace = %self.record.name, "the thread of a namespace has panicked");
        }
    }
}

fn thread_parts(
    host: &Host,
    TermPlan { record, writer, clock, editor, unowned_since }: TermPlan,
    native: mpsc::Receiver<RoutedConnection>,
    amqp: mpsc::Receiver<RoutedConnection>,
) -> Result<ThreadParts, StartError> {
    let is_default = record.name.is_default();
    if is_default {
        host.config.outboxes.warn_about_missing_namespaces(&host.table.catalog.get());
    }
    // A Faktory client cannot name a namespace.
    let faktory = if is_default { host.ports.duplicate(Protocol::Faktory)? } else { None };
    let proxy_headers = host.proxy_headers.as_ref().map(|headers| headers.at(Protocol::Faktory.name()));
    let config = NodeConfig { memory: memory_of(&host.config, &record), clock, ..host.config.clone() };
    let (catalog, places) = (host.table.catalog.clone(), Arc::new(host.table.clone()));
    let setup = Setup {
        node: host.table.node.clone(),
        outboxes: host.config.outboxes.of(&record.name),
        shares: host.shares,
        memory: host.connection_memory.namespace(&record.name),
        tls: host.ports.tls.clone(),
        joined: host.joined.clone(),
        unowned_since,
        scope: Scope {
            record,
            catalog,
            editor,
            places: Some(places),
            reserves_management: host.config.reserve_management,
            backup: host.backup.clone(),
        },
    };
    let amqp = host.ports.addrs.amqp.map(|_| amqp);
    Ok(ThreadParts {
        config,
        setup,
        writer,
        native,
        amqp,
        faktory: faktory.map(|port| (port, proxy_headers)),
    })
}

/// The body of a term's thread.
fn run(
    parts: ThreadParts,
    begun: oneshot::Sender<Result<TermHandles, StartError>>,
    mut orders: watch::Receiver<NodeOrder>,
) {
    let (name, writer) = (parts.setup.scope.name().clone(), parts.writer.clone());
    // The span has the highest level, so that the log names the namespace whatever the filter is.
    let _span = (!name.is_default()).then(|| tracing::error_span!("namespace", namespace = %name).entered());
    let system = actix_rt::System::with_tokio_rt(current_thread);
    system.block_on(async {
        let opened = tokio::select! {
            biased;
            () = NodeOrder::kill(&mut orders) => return,
            opened = open(parts) => opened,
        };
        // A send fails only if the term was dropped, which also orders this thread to stop.
        match opened {
            Ok(node) => {
                let (api, access, phases) = (node.api(), node.api.access.clone(), node.phases.clone());
                let _ = begun.send(Ok(TermHandles {
                    api,
                    access,
                    connections: node.connections.clone(),
                    phases,
                }));
                serve(&node, orders).await;
            }
            Err(error) => drop(begun.send(Err(error))),
        }
    });
    // Stop all tasks that use the store before closing it.
    drop(system);
    match writer.stop() {
        Ok(()) => {}
        Err(error) if writer.store().is_shared() => {
            tracing::warn!(%error, "ownership was not released cleanly; no confirmed change is lost");
        }
        Err(error) => {
            tracing::error!(%error, "the store was not closed cleanly; the next start will recover it from disk");
        }
    }
}

async fn open(parts: ThreadParts) -> Result<LocalNode, StartError> {
    let ThreadParts { config, setup, writer, native, amqp, faktory } = parts;
    writer.start_inline_commits();
    let faktory = faktory.map(|(port, headers)| Port::adopt(port, setup.tls.clone(), headers)).transpose()?;
    let shares = setup.shares;
    let (mut node, sessions) = LocalNode::compose(&config, setup, writer).await?;
    node.open_faktory(faktory, &config).await?;
    node.open_routed(native, sessions, amqp, &config, shares).await?;
    Ok(node)
}

/// Serves until the namespace is stopped or killed, or an essential component panics.
async fn serve(node: &LocalNode, mut orders: watch::Receiver<NodeOrder>) {
    let ordered = async {
        tokio::select! {
            biased;
            order = NodeOrder::next(&mut orders) => order,
            () = node.api.writer.panic_guards().panicked() => NodeOrder::Kill,
            () = windlass_broker::support::task::panicked() => NodeOrder::Kill,
        }
    };
    // The enclosing task is polled whenever any actor has work. `on_own_wake` avoids polling the shutdown
    // channels each time.
    if on_own_wake(ordered).await == NodeOrder::Stop {
        tokio::select! {
            biased;
            () = NodeOrder::kill(&mut orders) => {}
            () = node.stop() => {}
        }
    }
}
