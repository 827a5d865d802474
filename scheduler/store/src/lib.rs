//! Implements the key-value stores that persist the queues. `sled` (embedded, one process) and `postgres`
//! (shared by several servers) are both LSM trees with a write-ahead journal. `writer` performs group
//! commits, `copy` copies all data from one store to another, and `backup` does so while a server runs.
//!
//! Applications use this crate as `windlass_scheduler::store`, and log filters select it by that path.

#[doc(hidden)]
pub mod backup;
pub mod cipher;
pub mod copy;
mod damage;
mod lsm;
#[doc(hidden)]
pub mod namespaces;
pub mod postgres;
#[doc(hidden)]
pub mod repair;
mod sled;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod support;
mod threads;
pub mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Epoch, Store};

#[doc(hidden)]
pub use self::sled::doctor::examine_with_catalog;
pub use self::sled::doctor::{SegmentReport, StoreReport, examine};

pub use self::cipher::Keys;
use self::cipher::MissingKey;
pub use self::damage::Damage;
use self::postgres::PgMemoryLimits;
pub use self::postgres::database::DatabaseUrl;
pub(crate) use self::sled::SledStore;
pub use self::sled::could_open;

/// Exposes the decoders of the store's files to fuzz tests.
#[doc(hidden)]
pub mod fuzzing {
    pub use super::backup::archive::{fuzz as archive, is_valid_archive};
    pub use super::backup::fuzz_object as backup_object;
    pub use super::cipher::fuzz as key_file;
    pub use super::postgres::fuzzing::postgres_row;
    pub use super::sled::fuzzing::{block, damaged_journal, directory, journal, manifest, value_pointer};
}

/// The storage engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Engine {
    /// Stores the data on the local disk, for one process.
    #[default]
    Sled,
    /// Stores the data in memory only. It is lost when the process exits.
    Memory,
    /// Stores the data in a PostgreSQL database that several nodes share. One node at a time is the owner and
    /// may write.
    Postgres,
}

impl Engine {
    /// Returns the name used in flags and configuration files.
    pub fn name(self) -> &'static str {
        match self {
            Engine::Sled => "sled",
            Engine::Memory => "memory",
            Engine::Postgres => "postgres",
        }
    }
}

/// The settings of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreConfig {
    /// The engine. Defaults to sled.
    pub engine: Engine,
    /// The database of the PostgreSQL engine. Defaults to none.
    pub database: Option<DatabaseUrl>,
    /// The data directory, which is created if it does not exist. Defaults to `windlass-data`.
    pub data_dir: PathBuf,
    /// Size of a journal segment, in bytes. A larger batch gets a segment of its own size. Defaults to 32
    /// MiB, or less on a file system smaller than 512 MiB.
    pub segment_bytes: Option<u64>,
    /// Size of the memtable at which a checkpoint starts, in bytes. At twice this size, commits wait for the
    /// checkpoint. Defaults to 16 MiB.
    pub overlay_bytes: usize,
    /// Size of sled's page cache, in bytes. Defaults to 16 MiB.
    pub sled_cache_bytes: u64,
    /// Size of the blocks in sled, which is fixed when the store is created. Defaults to 16 KiB, or less on a
    /// file system smaller than 1 GiB.
    pub block_bytes: Option<usize>,
    /// The free disk space, in bytes, below which new work is refused. If the next checkpoint needs more
    /// space, that amount applies instead. Defaults to 256 MiB, or between a tenth and a fifth of a small
    /// file system.
    pub low_water_bytes: Option<u64>,
    /// Minimum size of sled's files, in bytes, before they are rewritten to reclaim disk space. A rewrite
    /// also requires the files to be four times as large as their live data. Defaults to 256 MiB.
    pub rewrite_bytes_min: u64,
    /// Minimum epoch for the next owner. Copying a store sets this above every epoch of the original, so that
    /// lease tokens stay unique. Defaults to 0.
    pub epoch_min: Epoch,
    /// The encryption keys. Defaults to none.
    pub keys: Keys,
}

impl Default for StoreConfig {
    fn default() -> StoreConfig {
        StoreConfig {
            engine: Engine::default(),
            database: None,
            data_dir: PathBuf::from("windlass-data"),
            segment_bytes: None,
            overlay_bytes: 16 * 1024 * 1024,
            sled_cache_bytes: 16 * 1024 * 1024,
            block_bytes: None,
            low_water_bytes: None,
            rewrite_bytes_min: 256 * 1024 * 1024,
            epoch_min: 0,
            keys: Keys::default(),
        }
    }
}

impl StoreConfig {
    /// Returns the default settings for the sled engine in `data_dir`.
    pub fn sled(data_dir: impl Into<PathBuf>) -> StoreConfig {
        StoreConfig { engine: Engine::Sled, data_dir: data_dir.into(), ..StoreConfig::default() }
    }

    /// Returns the default settings for the PostgreSQL engine at `database`.
    pub fn postgres(database: DatabaseUrl) -> StoreConfig {
        StoreConfig { engine: Engine::Postgres, database: Some(database), ..StoreConfig::default() }
    }

    /// Returns the same settings with these keys.
    #[must_use]
    pub fn with_keys(self, keys: &Keys) -> StoreConfig {
        StoreConfig { keys: keys.clone(), ..self }
    }

    /// Returns the store's location for messages, as a directory or a URL without the password.
    pub fn place(&self) -> String {
        match (self.engine, &self.database) {
            (Engine::Postgres, Some(database)) => database.place(),
            (Engine::Memory, _) => "memory".to_owned(),
            _ => self.data_dir.display().to_string(),
        }
    }

    /// Returns the memory limits for the PostgreSQL engine, which are taken from the same settings as for
    /// sled.
    pub fn bounds(&self) -> PgMemoryLimits {
        PgMemoryLimits {
            overlay_bytes: self.overlay_bytes,
            cache_bytes: usize::try_from(self.sled_cache_bytes).unwrap_or(usize::MAX),
            block_bytes: self.block_bytes.unwrap_or(PgMemoryLimits::BLOCK_BYTES),
        }
    }

    /// Returns the settings for the in-memory engine.
    pub fn memory() -> StoreConfig {
        StoreConfig { engine: Engine::Memory, ..StoreConfig::default() }
    }
}

/// The error returned when a store cannot be opened. A failed attempt loses no data.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process has the store open.
    #[error(
        "the store in {} is in use by process {holder}; stop that process or choose another data directory",
        dir.display()
    )]
    Locked {
        /// The data directory.
        dir: PathBuf,
        /// The id of the process that holds the lock, if it is known.
        holder: String,
    },
    /// The files or tables are damaged.
    #[error(
        "the store is damaged: {0}; it was not opened, to prevent further data loss; run \
         `windlass doctor` for a full report, then restore the directory from a backup, or save the \
         intact data with `windlass store repair`"
    )]
    Damaged(#[from] Damage),
    /// The store is encrypted, and a key is missing. Nothing was changed.
    #[error("the store cannot be opened: {0}")]
    Key(#[from] MissingKey),
    /// There is not enough disk space for the files that are written at startup.
    #[error("the disk is full: {0}; free some space and start again")]
    Full(String),
    /// The database cannot be used.
    #[error("{0}")]
    Database(String),
    /// Another node is the owner of the shared store and is alive.
    #[error("the store in {place} is in use by node {holder}; first stop all servers that use this store")]
    Owned {
        /// The database's URL, without the password.
        place: String,
        /// The name of the owning node.
        holder: String,
    },
    /// A file cannot be read or written.
    #[error("{}: {source}; check that the path is right and that this user has write permission", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// Any other failure.
    #[error("the store cannot be opened: {0}")]
    Failed(String),
}

impl OpenError {
    fn io(path: &Path, source: io::Error) -> OpenError {
        if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            return OpenError::Full(format!("{}: {source}", path.display()));
        }
        OpenError::Io { path: path.to_owned(), source }
    }
}

/// Returns whether `dir` contains a store or any leftover files of one, unless its creation was interrupted.
///
/// # Errors
/// Fails if the directory cannot be read, for example for lack of permission.
pub fn is_in(dir: &Path) -> Result<bool, OpenError> {
    for name in sled::SIGNS {
        let path = dir.join(name);
        if path.try_exists().map_err(|source| OpenError::io(&path, source))? {
            return Ok(!sled::is_unmade(dir));
        }
    }
    Ok(false)
}

/// Opens the configured store.
///
/// # Errors
/// Returns [`OpenError`] if the store is in use, damaged or inaccessible.
pub fn open(config: &StoreConfig) -> Result<Arc<dyn Store>, OpenError> {
    match config.engine {
        Engine::Memory => Ok(Arc::new(MemoryStore::new())),
        Engine::Sled => Ok(Arc::new(SledStore::open(config)?)),
        Engine::Postgres => Ok(Arc::new(postgres::open_alone(config)?)),
    }
}
