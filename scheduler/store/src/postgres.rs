//! Implements the PostgreSQL engine. Several servers share a database, and only the current owner may write.
//! Ownership is recorded per shard. Each namespace is one shard, and all shards share the same tables.
//!
//! Like the sled engine, this is an LSM tree (`lsm`), but it uses tables instead of files. The journal has
//! one row per group commit, and several commits can be in flight. Blocks are rows too, and the shard's
//! leader row serves as the manifest. Every commit checks its epoch, nonce and sequence number against that
//! row, so a former owner cannot write. [`windlass_core::cluster`] defines the rules.
//!
//! - [`leader_row`] records the owner, and `opening` takes over ownership.
//! - `journal` defines the format of a journal row, and `commit_task` sends commits and heartbeats.
//! - `block_store` stores blocks, and `checkpoint` runs the compaction that writes them.
//! - [`database`], `connection`, `url`, `tls` and `error` provide access to PostgreSQL.
//! - `availability` tracks whether the database is reachable, and `settings` checks that it is configured for
//!   durable commits. `row_versions` limits the cost of other programs' long transactions.
//! - [`migrations`] creates and upgrades the tables, and [`gossip_key`] stores the key of the gossip.
//! - [`keys_in_use`] records the encryption keys that a shard needs.
//! - [`catalog`] stores the list of namespaces, [`shards`] creates and deletes their shards, [`nodes`] stores
//!   the heartbeats of the nodes, and [`databases`] holds the additional databases that namespaces can use.

/// Expands to SQL that sets two PostgreSQL settings for a durable commit. One makes the commit wait until a
/// synchronous standby, if there is one, has written the commit to disk. The other makes PostgreSQL send a
/// warning if that wait is cancelled. The defaults cannot be trusted, because they can be changed for the
/// role, database or server at any time. The settings are set per transaction, because a connection behind a
/// pooler does not keep session settings.
macro_rules! durably {
    () => {
        "pg_catalog.set_config('synchronous_commit', 'on', true), \
         pg_catalog.set_config('client_min_messages', 'warning', true)"
    };
}

mod availability;
mod block_store;
mod cancel;
pub mod catalog;
mod checkpoint;
mod commit_task;
mod connection;
pub mod database;
pub mod databases;
mod engine;
mod error;
pub(super) mod fuzzing;
pub mod gossip_key;
mod journal;
pub mod keys_in_use;
pub mod leader_row;
mod login;
pub mod migrations;
pub mod nodes;
mod opening;
mod pooler;
mod primary;
mod row_versions;
mod settings;
pub mod shards;
mod tls;
mod url;

use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex};

use ::bytes::Bytes;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;
use windlass_core::cluster::ShardNo;
use windlass_core::store::at_rest::{ArchiveKey, Encryption, Rewrites};
use windlass_core::store::{
    Batch, CommitError, Epoch, GroupDone, GroupStart, ReadError, Room, Snapshot, Space, Store, StoreStats,
};

use self::checkpoint::Checkpointer;
use self::commit_task::CommitTask;
use self::database::{Database, DbConnection, DbError};
use self::engine::{BATCH_BYTES_MAX, PgEngine};
use self::migrations::Schema;
use crate::lsm::BlockStore;
use crate::support::mutex::lock;
use crate::threads::Threads;

pub use self::opening::{ClaimError, Claimant, PgMemoryLimits, open_alone, open_shard_alone};

/// The shard of the namespace `default`. It is the only shard until another namespace is created.
pub const SHARD: ShardNo = 0;

/// The error returned when a database is unsuitable as a store.
#[derive(Debug, thiserror::Error)]
pub enum Unfit {
    /// A statement failed.
    #[error(transparent)]
    Db(#[from] DbError),
    /// The tables were created by a newer version of Windlass.
    #[error("the database schema has version {found}, but this program supports only versions \
     up to {known}; upgrade Windlass", known = migrations::VERSION)]
    Newer {
        /// The version of the tables.
        found: usize,
    },
    /// The database's settings could cause confirmed data to be lost.
    #[error("{0}")]
    Unsafe(String),
}

/// Migrates the tables if necessary, and checks that the database is configured for durable commits.
///
/// # Errors
/// Returns [`Unfit`] if a statement fails, the tables are too new, or confirmed data could be lost.
pub async fn prepare(session: &mut DbConnection) -> Result<(), Unfit> {
    if let Schema::Newer(found) = migrations::migrate(session).await? {
        return Err(Unfit::Newer { found });
    }
    migrations::unsafe_setting(session).await?.map_or(Ok(()), |text| Err(Unfit::Unsafe(text)))
}

/// The PostgreSQL store, opened by the current owner. It can write until another node takes over.
#[derive(Debug)]
pub struct PgStore {
    engine: Arc<PgEngine>,
    threads: Threads,
    /// The task that monitors the database's settings. It is aborted when the store is dropped.
    _settings: AbortOnDropHandle<()>,
    /// The commit task, while it is running.
    commit_task: Mutex<Option<JoinHandle<Result<(), CommitError>>>>,
}

impl PgStore {
    /// Starts the commit task and the checkpointer after ownership has been claimed.
    fn start(engine: PgEngine) -> Result<PgStore, String> {
        let engine = Arc::new(engine);
        let commit_task = engine.database.spawn(CommitTask::new(Arc::clone(&engine)).run());
        let commit_task = Mutex::new(Some(commit_task.map_err(|error| error.to_string())?));
        let settings = settings::watch(&engine).map_err(|error| error.to_string())?;
        let (theirs, threads) = (Arc::clone(&engine), Threads::default());
        let store = PgStore { engine: theirs, threads, _settings: settings, commit_task };
        let theirs = Arc::clone(&engine);
        let checkpoints = move || Checkpointer::new(&theirs).run();
        let panicked = move |what| engine.fail(CommitError::Failed(what));
        store.threads.spawn("store-checkpoint", panicked, checkpoints)?;
        Ok(store)
    }

    /// Returns the error that stopped the store from writing, if any. The usual cause is that another node
    /// took over.
    pub fn failure(&self) -> Option<CommitError> {
        self.engine.tree.failure().cloned()
    }

    /// Returns the database that contains this store.
    pub fn database(&self) -> &Database {
        &self.engine.database
    }

    /// Stops the threads and the commit task. A running checkpoint is abandoned, which is safe because its
    /// data is still in the journal.
    fn stop(&self) -> Result<(), CommitError> {
        let engine = &self.engine;
        engine.availability.cut();
        engine.tree.stop.store(true, Ordering::Relaxed);
        engine.work.notify_one();
        engine.tree.wake_checkpoint();
        self.threads.join();
        let Some(commit_task) = lock(&self.commit_task).take() else { return Ok(()) };
        let ended = engine.database.wait(async move { Ok(commit_task.await) });
        let ended = ended.map_err(|error| CommitError::Failed(error.to_string()))?;
        ended.unwrap_or_else(|_| Err(CommitError::Failed("the commit task has panicked".to_owned())))
    }
}

impl Store for PgStore {
    fn epoch(&self) -> Epoch {
        self.engine.claimed.epoch
    }

    fn commit(&self, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        let (sender, receiver) = sync_channel(1);
        let done: GroupDone = Box::new(move |results| {
            // The send cannot fail, because this function waits for the result below.
            let _ = sender.send(results);
        });
        match self.begin(group, done) {
            GroupStart::Settled(results) => results,
            GroupStart::OnItsWay(mut results) => receiver.recv().unwrap_or_else(|_| {
                let gone = CommitError::Unknown("the commit task has exited".to_owned());
                results.iter_mut().filter(|result| result.is_ok()).for_each(|ok| *ok = Err(gone.clone()));
                results
            }),
        }
    }

    fn begin(&self, group: Vec<Batch>, done: GroupDone) -> GroupStart {
        self.engine.begin(group, done)
    }

    fn groups_in_flight_max(&self) -> usize {
        self.engine.in_flight_max.load(Ordering::Relaxed)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.engine.tree.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        self.engine.tree.scan(from, to, each)
    }

    fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        Ok(Box::new(self.engine.tree.frozen_copy()))
    }

    fn space(&self) -> Space {
        self.engine.availability.space()
    }

    fn room(&self) -> Room {
        self.engine.availability.room()
    }

    fn trouble(&self) -> Option<String> {
        match self.engine.tree.failure() {
            Some(error) => Some(error.to_string()),
            None => self.engine.availability.text().map(|text| format!("no new jobs are taken: {text}")),
        }
    }

    fn slowdown(&self) -> Option<String> {
        self.engine.availability.slowdown()
    }

    fn start_rewrite(&self) -> u64 {
        self.engine.tree.start_rewrite()
    }

    fn rewrites(&self) -> Rewrites {
        self.engine.tree.rewrites()
    }

    fn encryption(&self) -> Encryption {
        self.engine.tree.blocks().cipher().status()
    }

    fn archive_key(&self) -> Option<Box<dyn ArchiveKey>> {
        self.engine.tree.blocks().cipher().archive_key()
    }

    fn batch_bytes_max(&self) -> usize {
        BATCH_BYTES_MAX
    }

    fn stats(&self) -> StoreStats {
        let stats = self.engine.tree.stats();
        StoreStats {
            engine: "postgres".to_owned(),
            // This counts only the data. PostgreSQL's tables and indexes take more space.
            disk_bytes: self.engine.tree.view().blocks.index.bytes() + stats.journal_bytes,
            space_low: self.space() == Space::Low,
            ..stats
        }
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn end(&self) {
        self.engine.availability.end();
    }

    /// Releases ownership, so that a standby need not wait for the heartbeat to expire.
    fn close(&self) -> Result<(), CommitError> {
        if !self.engine.tree.stop.load(Ordering::Relaxed) {
            self.engine.releases_ownership.store(true, Ordering::Relaxed);
        }
        self.stop()
    }
}

impl Drop for PgStore {
    fn drop(&mut self) {
        // Dropping the store behaves like a crash. There is no caller to report an error to.
        let _ = self.stop();
    }
}
