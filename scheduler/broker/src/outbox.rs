//! Turns the rows of the table `windlass_outbox` in applications' PostgreSQL databases into jobs.
//!
//! The owner runs one relay for each outbox, on the thread of that database's connection. A relay reads rows,
//! enqueues each with the row's id, and deletes the rows whose jobs are durable. After a crash, some rows are
//! read again, and the queues recognise their ids (`docs/adr/0029-outbox.md`).
//!
//! - `relay` is the loop, and `table` contains its SQL.
//! - `enqueue` passes a page of rows to the queues, in order.
//! - `neighbours` keeps two namespaces from reading one table.
//! - `waiting` tracks the rows that a full or busy queue has not accepted yet.

mod enqueue;
mod neighbours;
mod relay;
mod table;
mod waiting;

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use windlass_core::catalog::Catalog;
use windlass_core::namespace::NamespaceName;

use self::neighbours::Neighbours;
use self::relay::Relay;
pub use self::table::CREATE_TABLE;
use crate::clock::Clock;
use crate::panic_guard::PanicGuards;
use crate::routing::Router;
use crate::store::DatabaseUrl;
use crate::store::postgres::database::{Database, DbError};

/// How long a stopping server lets its relays delete the rows that they have enqueued. Rows that remain are
/// recognised after the next start.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The outboxes of a node. The default has none.
#[derive(Debug, Clone, Default)]
pub struct Outboxes {
    databases: Vec<(String, Database)>,
    /// The outboxes of all namespaces.
    all: Vec<(String, Database)>,
    poll: Duration,
}

/// The running relays of an owner. Dropping this value aborts them.
#[derive(Default)]
pub struct OutboxRelays {
    stop: CancellationToken,
    running: TaskTracker,
    tasks: Vec<AbortOnDropHandle<()>>,
}

impl Outboxes {
    /// Prepares the named outboxes without connecting. A standby does this at its start too, so that a
    /// mistake in the settings cannot prevent a takeover later.
    ///
    /// # Errors
    /// Returns a message if the certificates for a database cannot be read, or a thread cannot be started.
    pub fn new(urls: &[(String, DatabaseUrl)], poll: Duration) -> Result<Outboxes, String> {
        let open = |(name, url): &(String, DatabaseUrl)| match Database::new(url.clone()) {
            Ok(database) => Ok((name.clone(), database)),
            Err(why) => Err(format!("outbox {name}: {why}")),
        };
        let all: Vec<_> = urls.iter().map(open).collect::<Result<_, _>>()?;
        Ok(Outboxes { databases: all.clone(), all, poll })
    }

    /// Returns the names of the outboxes.
    pub fn names(&self) -> Vec<String> {
        self.databases.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Returns the outboxes that feed a namespace. The name of an outbox begins with its namespace and a
    /// slash, except in `default`.
    pub fn of(&self, namespace: &NamespaceName) -> Outboxes {
        let feeds = |(name, _): &&(String, Database)| namespace_of(name) == *namespace;
        Outboxes { databases: self.databases.iter().filter(feeds).cloned().collect(), ..self.clone() }
    }

    /// Logs the outboxes whose namespace does not exist, because their rows stay in the table.
    pub fn warn_about_missing_namespaces(&self, catalog: &Catalog) {
        for (outbox, _) in
            self.databases.iter().filter(|(name, _)| catalog.named(&namespace_of(name)).is_none())
        {
            tracing::warn!(outbox, "an outbox is not read until its namespace is created");
        }
    }

    /// Starts one relay for each outbox.
    ///
    /// # Errors
    /// Fails if the thread of a database has exited.
    pub fn start(
        &self,
        router: &Router,
        clock: &Clock,
        guards: &PanicGuards,
    ) -> Result<OutboxRelays, DbError> {
        let mut relays = OutboxRelays::default();
        for (name, database) in &self.databases {
            let status = router.outboxes().add(name, database.place(), self.poll);
            let relay = Relay::new(
                database.clone(),
                Neighbours::of(name, database, &self.all),
                router.clone(),
                namespace_of(name),
                clock.clone(),
                self.poll,
                status,
            );
            let (stop, guard) = (relays.stop.clone(), guards.hold(format!("outbox {name}")));
            let task = database.spawn(relays.running.track_future(async move {
                let _guard = guard;
                relay.run(stop).await;
            }))?;
            relays.tasks.push(AbortOnDropHandle::new(task));
        }
        Ok(relays)
    }
}

/// Returns the namespace before the slash in an outbox's name, or `default`.
pub fn namespace_of(outbox: &str) -> NamespaceName {
    outbox.split_once('/').and_then(|(namespace, _)| namespace.parse().ok()).unwrap_or_default()
}

impl OutboxRelays {
    /// Lets each relay finish its current page, and aborts those that take longer than `STOP_TIMEOUT`.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.running.close();
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.running.wait()).await;
        self.tasks.iter().for_each(AbortOnDropHandle::abort);
    }
}
