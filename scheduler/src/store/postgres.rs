//! The PostgreSQL engine: several servers share a database, and one of them at a time owns a shard and may
//! write.
//!
//! It is an LSM tree (`lsm`) like the sled engine, with tables in place of files: the journal has a row per
//! group commit, several of which are in flight, blocks are rows, and the shard's leader row takes the part of
//! the manifest. Every commit compares epoch, nonce and sequence number with that row, so a former owner cannot
//! write; [`windlass_core::cluster`] has the rules.
//!
//! - [`leader_row`], `opening`: who owns the shard; taking it over.
//! - `journal`, `commit_task`: the format of a journal row; commits and heartbeats.
//! - `block_store`, `checkpoint`: blocks, and the compaction that writes them.
//! - [`database`], `connection`, `url`, `tls`, `error`: access to PostgreSQL.
//! - `availability`, `settings`: whether the database is reachable, and whether its settings keep data safe.
//! - [`migrations`]: the tables and their versions.

/// Settings for a statement that must be durable. The commit waits until a synchronous standby, if there is
/// one, has it on disk, and a cancelled wait is reported as a warning. Both could otherwise be overridden for
/// the role, database or server at any time. They are set per transaction, since a connection behind a pooler
/// keeps no settings.
macro_rules! durably {
    () => {
        "pg_catalog.set_config('synchronous_commit', 'on', true), \
         pg_catalog.set_config('client_min_messages', 'warning', true)"
    };
}

mod availability;
mod block_store;
mod checkpoint;
mod commit_task;
mod connection;
pub mod database;
mod engine;
mod error;
mod journal;
pub mod leader_row;
pub mod migrations;
mod opening;
mod settings;
mod tls;
mod url;

use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex};

use ::bytes::Bytes;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;
use windlass_core::cluster::ShardNo;
use windlass_core::limits;
use windlass_core::store::{
    Batch, CommitError, Epoch, GroupDone, GroupStart, ReadError, Space, Store, StoreStats,
};

use self::checkpoint::Checkpointer;
use self::commit_task::CommitTask;
use self::database::{DbConnection, DbError};
use self::engine::{BATCH_BYTES_MAX, PgEngine};
use self::migrations::Schema;
use crate::mutex::lock;
use crate::store::threads::Threads;

pub use self::opening::{ClaimError, Claimant, PgMemoryLimits, open_alone};

#[doc(hidden)]
pub use crate::renamed::store_postgres::*;

#[doc(hidden)]
#[expect(deprecated, reason = "released programs use them")]
pub use crate::renamed::store_postgres_seat as seat;

#[doc(hidden)]
#[expect(deprecated, reason = "released programs use them")]
pub use crate::renamed::store_postgres_schema as schema;

/// The only shard. Tables and views have its number, so that more can follow.
pub const SHARD: ShardNo = 0;

/// Why a database cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Unfit {
    /// A statement failed.
    #[error(transparent)]
    Db(#[from] DbError),
    /// The tables were made by a newer program.
    #[error("its tables have version {found}, this program knows {known}; start a newer version of it", known = migrations::VERSION)]
    Newer {
        /// The version of the tables.
        found: usize,
    },
    /// Its settings could lose confirmed data.
    #[error("{0}")]
    Unsafe(String),
}

/// Migrates the tables if necessary, and refuses a database that could lose confirmed data.
///
/// # Errors
/// [`Unfit`].
pub async fn prepare(session: &mut DbConnection) -> Result<(), Unfit> {
    if let Schema::Newer(found) = migrations::migrate(session).await? {
        return Err(Unfit::Newer { found });
    }
    migrations::unsafe_setting(session).await?.map_or(Ok(()), |text| Err(Unfit::Unsafe(text)))
}

/// A shard that this process owns, until another node takes it over.
#[derive(Debug)]
pub struct PgStore {
    engine: Arc<PgEngine>,
    threads: Threads,
    /// Ends with the store.
    _settings: AbortOnDropHandle<()>,
    /// The commit task, while it is running.
    commit_task: Mutex<Option<JoinHandle<Result<(), CommitError>>>>,
}

impl PgStore {
    /// Starts the commit task and the checkpointer of a claimed shard.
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

    /// Why the store stopped writing, if it has; mostly because another node took over.
    #[must_use]
    pub fn failure(&self) -> Option<CommitError> {
        self.engine.tree.failure().cloned()
    }

    /// Ends the threads and the commit task. A running checkpoint is abandoned; the journal still has its
    /// data.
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
        ended.unwrap_or_else(|_| Err(CommitError::Failed("the task that commits has panicked".to_owned())))
    }
}

impl Store for PgStore {
    fn epoch(&self) -> Epoch {
        self.engine.claimed.epoch
    }

    fn commit(&self, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        let (sender, receiver) = sync_channel(1);
        let done: GroupDone = Box::new(move |results| {
            // The receiver waits below.
            let _ = sender.send(results);
        });
        match self.begin(group, done) {
            GroupStart::Settled(results) => results,
            GroupStart::OnItsWay(mut results) => receiver.recv().unwrap_or_else(|_| {
                let gone = CommitError::Unknown("the task that commits has ended".to_owned());
                results.iter_mut().filter(|result| result.is_ok()).for_each(|ok| *ok = Err(gone.clone()));
                results
            }),
        }
    }

    fn begin(&self, group: Vec<Batch>, done: GroupDone) -> GroupStart {
        self.engine.begin(group, done)
    }

    fn groups_in_flight_max(&self) -> usize {
        limits::COMMITS_IN_FLIGHT_MAX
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

    fn space(&self) -> Space {
        self.engine.availability.space()
    }

    fn trouble(&self) -> Option<String> {
        match self.engine.tree.failure() {
            Some(error) => Some(error.to_string()),
            None => self.engine.availability.text().map(|text| format!("no new jobs are taken: {text}")),
        }
    }

    fn batch_bytes_max(&self) -> usize {
        BATCH_BYTES_MAX
    }

    fn stats(&self) -> StoreStats {
        let stats = self.engine.tree.stats();
        StoreStats {
            engine: "postgres".to_owned(),
            // Only the data itself; PostgreSQL's tables and indexes take more.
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

    /// Releases the shard, so that a standby need not wait for the heartbeat to expire.
    fn close(&self) -> Result<(), CommitError> {
        if !self.engine.tree.stop.load(Ordering::Relaxed) {
            self.engine.gives_up.store(true, Ordering::Relaxed);
        }
        self.stop()
    }
}

impl Drop for PgStore {
    fn drop(&mut self) {
        // Like a crash: nobody is left to receive an error.
        let _ = self.stop();
    }
}
