//! Runs a node with an embedded store. The node serves all namespaces until it is stopped or `default` fails.
//! Another namespace that fails is opened again after a delay, and the rest keep running.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use litemap::LiteMap;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use windlass_broker::clock::Clock;
use windlass_broker::namespaces::{CatalogEditor, Scope, SharedCatalog};
use windlass_broker::queue::unwritten;
use windlass_broker::support::task;
use windlass_core::catalog::{Catalog, CatalogWrite, guard_write, read_catalog, store_write};
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::NamespaceRecord;
use windlass_core::requests::ApiError;
use windlass_core::store::Store;

use super::compose::{JoinedCluster, guards, name_of};
use super::descriptors::{ConnectionShares, raise_limit};
use super::front::Front;
use super::host::Host;
use super::keeper::{self, CatalogStorage};
use super::ports::Ports;
use super::run::{NodeOrder, StartedSender};
use super::table::Table;
use super::term::{Term, TermPlan, memory_of, store_config_of};
use super::{NodeConfig, StartError};
use crate::store::backup::{ContinuousBackup, Surroundings};
use crate::store::writer::StoreWriter;
use crate::store::{self, Engine, OpenError, StoreConfig, namespaces};

/// The first delay before a namespace that has failed is opened again. It doubles after each failure.
const REOPEN_MIN: Duration = Duration::from_secs(1);
/// The longest such delay. It starts again from the shortest after the namespace has run for this long.
const REOPEN_MAX: Duration = Duration::from_secs(60);

/// Runs the node until it stops.
///
/// # Errors
/// Fails only if the node has not started.
pub(super) async fn run(
    config: NodeConfig,
    ready: &StartedSender,
    orders: watch::Receiver<NodeOrder>,
) -> Result<(), StartError> {
    let shares = ConnectionShares::share(raise_limit(), config.amqp.is_some());
    let ports = Ports::bind(&config)?;
    let catalog = SharedCatalog::default();
    let backup = prepare_backup(&config, catalog.clone()).await?;
    let store = match &backup {
        Some(backup) => backup.open(&config.store, &NamespaceRecord::default())?,
        None => store::open(&config.store)?,
    };
    let writer = StoreWriter::bounded(store, config.memory.waiting_bytes())?;
    let served = async {
        let table = load_table(&config, &ports, &writer, catalog).await?;
        task::guarded("check the clock", config.clock.clone().keep_pace_silently());
        let joined = JoinedCluster::alone(&config, &table.node, ports.addrs).await?;
        let host = Host::new(config, ports, shares, table, joined, None);
        serve(&Rc::new(Host { backup: backup.clone(), ..host }), &writer, ready, orders).await
    };
    let result = served.await;
    // This closes the store if `default` never started. Otherwise its term has closed it and logged any
    // error.
    let _ = writer.stop();
    backup.iter().for_each(|backup| backup.finish());
    result
}

async fn prepare_backup(
    config: &NodeConfig,
    catalog: SharedCatalog,
) -> Result<Option<Arc<ContinuousBackup>>, StartError> {
    let (data_dir, clock) = (config.store.data_dir.clone(), config.clock.clone());
    let server = Surroundings {
        data_dir,
        now: Box::new(move || clock.now().wall),
        catalog: Box::new(move || catalog.get()),
    };
    let backup = config.backup.clone();
    let prepared = blocking(move || Ok(ContinuousBackup::new(backup, server))).await;
    Ok(prepared.flatten().map_err(StartError::Failed)?.map(Arc::new))
}

/// Reads the node's name and the catalog.
async fn load_table(
    config: &NodeConfig,
    ports: &Ports,
    writer: &StoreWriter,
    catalog: SharedCatalog,
) -> Result<Table, StartError> {
    namespaces::check_id(&**writer.store(), &NamespaceRecord::default())?;
    let name = name_of(config, writer).await?;
    let table = Table::new(name, Vec::new(), config, ports.tls.clone(), catalog);
    table.catalog.publish(Arc::new(read_catalog(&**writer.store()).map_err(StartError::Failed)?));
    // Refuse an exposed port before the gossip opens one.
    guards(config, Scope { catalog: table.catalog.clone(), ..Scope::default() }, writer)?;
    Ok(table)
}

async fn serve(
    host: &Rc<Host>,
    writer: &StoreWriter,
    ready: &StartedSender,
    mut orders: watch::Receiver<NodeOrder>,
) -> Result<(), StartError> {
    let (editor, edits) = CatalogEditor::new();
    let (record, clock) = (NamespaceRecord::default(), host.config.clock.fork());
    let plan =
        TermPlan { record, writer: writer.clone(), clock, editor: Some(editor.clone()), unowned_since: None };
    let (term, access) = Term::start(host, plan).await?;
    let others = Rc::new(Others { host: Rc::clone(host), started: RefCell::default() });
    let storage = EmbeddedCatalog { writer: writer.clone(), others: Rc::clone(&others) };
    let _keeper = keeper::start(storage, host.table.clone(), access, editor, edits);
    let front = Front::open(host)?;
    let (theirs, ended) = (Rc::clone(host), CancellationToken::new());
    let ended_guard = ended.clone().drop_guard();
    host.tasks.spawn_local(async move {
        let order = tokio::select! {
            biased;
            order = theirs.ordered() => order,
            () = term.ended() => NodeOrder::Kill,
        };
        term.stop(order, None).await;
        drop(ended_guard);
    });
    let order = tokio::select! {
        biased;
        order = NodeOrder::next(&mut orders) => order,
        () = ended.cancelled() => NodeOrder::Kill,
        never = others.follow(ready) => match never {},
    };
    host.shut_down(order, Some(&front), orders).await;
    Ok(())
}

/// The namespaces other than `default`.
struct Others {
    host: Rc<Host>,
    /// For each namespace that was started, a signal that is cancelled when it has stopped for good.
    started: RefCell<LiteMap<ShardNo, CancellationToken>>,
}

impl Others {
    /// Starts every namespace that is or becomes active. Reports that the node has started once each of the
    /// initial ones has been opened or has failed.
    async fn follow(&self, ready: &StartedSender) -> std::convert::Infallible {
        let mut catalogs = self.host.table.catalog.subscribe();
        let initial = self.start_new();
        join_all(initial.iter().map(CancellationToken::cancelled)).await;
        if let Some(Err(error)) = self.host.backup.as_ref().map(|backup| backup.start()) {
            tracing::error!(%error, "the backup cannot start its threads; restart the server");
        }
        let [http, native, faktory, gossip] = self.host.addrs().shown();
        tracing::info!(node = self.host.table.node, http, native, faktory, gossip, "node started");
        // The send fails only if the caller is gone, which also stops the node.
        let _ = ready.send(Ok(self.host.started()));
        loop {
            // The wait cannot fail, because the host owns the sender.
            let _ = catalogs.changed().await;
            self.start_new();
        }
    }

    /// Returns one signal for each namespace that it starts, which is cancelled after the first attempt.
    fn start_new(&self) -> Vec<CancellationToken> {
        let (catalog, mut started) = (self.host.table.catalog.get(), self.started.borrow_mut());
        let mut attempts = Vec::new();
        for record in catalog.active().filter(|record| !record.name.is_default()) {
            started.entry(record.shard).or_insert_with(|| {
                let (stopped, attempted) = (CancellationToken::new(), CancellationToken::new());
                attempts.push(attempted.clone());
                let guards = (stopped.clone().drop_guard(), attempted.clone().drop_guard());
                let (host, shard) = (Rc::clone(&self.host), record.shard);
                self.host.tasks.spawn_local(async move {
                    keep_open(&host, shard, &attempted).await;
                    drop(guards);
                });
                stopped
            });
        }
        attempts
    }
}

/// What a namespace keeps from one term to the next.
struct Kept {
    clock: Clock,
    /// The store of the memory engine, which cannot be opened again.
    memory_store: Option<Arc<dyn Store>>,
}

/// Serves a namespace until it is deleted or the node stops.
async fn keep_open(host: &Rc<Host>, shard: ShardNo, attempted: &CancellationToken) {
    let mut kept = Kept { clock: host.config.clock.clone(), memory_store: None };
    let (mut catalogs, mut delay) = (host.table.catalog.subscribe(), REOPEN_MIN);
    while *host.orders.borrow() == NodeOrder::Run {
        let catalog = Arc::clone(&catalogs.borrow_and_update());
        let Some(record) = catalog.active().find(|record| record.shard == shard) else { return };
        let began = Instant::now();
        let Err(error) = serve_once(host, record, &mut kept, attempted).await else { continue };
        tracing::error!(namespace = %record.name, error, "a namespace has failed; it will be opened again");
        host.table.set_error(shard, Some(error));
        attempted.cancel();
        if began.elapsed() >= REOPEN_MAX {
            delay = REOPEN_MIN;
        }
        tokio::select! {
            biased;
            _ = host.ordered() => {}
            _ = catalogs.changed() => {}
            () = tokio::time::sleep(delay) => {}
        }
        delay = REOPEN_MAX.min(delay * 2);
    }
}

/// Runs one term of a namespace.
///
/// # Errors
/// Returns a message if the namespace cannot be opened, or has stopped by itself.
async fn serve_once(
    host: &Rc<Host>,
    record: &NamespaceRecord,
    kept: &mut Kept,
    attempted: &CancellationToken,
) -> Result<(), String> {
    let (config, theirs) = (store_config_of(&host.config, record), record.clone());
    let store = match &kept.memory_store {
        Some(store) => Arc::clone(store),
        None if config.engine == Engine::Memory => {
            let store = store::open(&config).map_err(|error| error.to_string())?;
            namespaces::adopt(&*store, record).map_err(|error| error.to_string())?;
            Arc::clone(kept.memory_store.insert(store))
        }
        None => match host.backup.clone() {
            Some(backup) => blocking(move || backup.open(&config, &theirs)).await?,
            None => blocking(move || namespaces::open(&config, &theirs)).await?,
        },
    };
    let writer = StoreWriter::bounded(store, memory_of(&host.config, record).waiting_bytes());
    let writer = writer.map_err(|error| error.to_string())?;
    kept.clock = kept.clock.fork();
    let plan = TermPlan {
        record: record.clone(),
        writer,
        clock: kept.clock.clone(),
        editor: None,
        unowned_since: None,
    };
    let (term, access) = Term::start(host, plan).await.map_err(|error| error.to_string())?;
    // The tokens refer to the store, which must be released before it can be opened again.
    drop(access);
    attempted.cancel();
    let (order, result) = tokio::select! {
        biased;
        order = host.ordered() => (order, Ok(())),
        () = term.outdated() => (NodeOrder::Stop, Ok(())),
        () = term.ended() => (NodeOrder::Kill, Err("a component has panicked; see the server's log".to_owned())),
    };
    term.stop(order, None).await;
    result
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, OpenError> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Keeps the catalog in the store of `default`, and each other namespace in a directory.
struct EmbeddedCatalog {
    writer: StoreWriter,
    others: Rc<Others>,
}

impl EmbeddedCatalog {
    async fn on_disk(
        &self,
        record: &NamespaceRecord,
        work: fn(&StoreConfig, &NamespaceRecord) -> Result<(), OpenError>,
    ) -> Result<(), String> {
        let (config, record) = (self.others.host.config.store.clone(), record.clone());
        if config.engine == Engine::Memory { Ok(()) } else { blocking(move || work(&config, &record)).await }
    }
}

impl CatalogStorage for EmbeddedCatalog {
    fn read(&self) -> (Arc<Catalog>, u64) {
        (self.others.host.table.catalog.get(), 0)
    }

    async fn write(&self, _: u64, writes: &[CatalogWrite], next: &Arc<Catalog>) -> Result<bool, ApiError> {
        let writes: Vec<_> = writes.iter().map(store_write).chain([guard_write()]).collect();
        self.writer.write_when_free(&writes).await.map_err(unwritten)?;
        self.others.host.table.catalog.publish(Arc::clone(next));
        Ok(true)
    }

    async fn create(&self, record: &NamespaceRecord) -> Result<(), String> {
        self.on_disk(record, namespaces::create).await
    }

    async fn remove(&self, record: &NamespaceRecord) -> Result<(), String> {
        let stopped = self.others.started.borrow().get(&record.shard).cloned();
        if let Some(stopped) = stopped {
            stopped.cancelled().await;
        }
        self.on_disk(record, namespaces::remove).await
    }
}
