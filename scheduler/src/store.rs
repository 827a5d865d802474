//! Key-value stores behind the queues. `sled` (embedded, one process) and `postgres` (shared by several
//! servers) are LSM trees over a journal; `writer` commits in groups; `copy` moves all data from one store
//! into another.

pub mod copy;
mod damage;
mod lsm;
pub mod postgres;
mod sled;
mod threads;
pub mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Epoch, Store};

pub use self::sled::doctor::{SegmentReport, StoreReport, examine};

pub use self::damage::Damage;
use self::postgres::PgMemoryLimits;
pub use self::postgres::database::DatabaseUrl;
pub use self::sled::{SledStore, could_open};

#[doc(hidden)]
pub use crate::renamed::store::*;

#[doc(hidden)]
#[expect(deprecated, reason = "released programs use them")]
pub use crate::renamed::store_probe as probe;

/// The decoders of the store's files, for tests that feed them arbitrary bytes.
#[doc(hidden)]
pub mod fuzzing {
    pub use super::sled::fuzzing::{block, damaged_journal, directory, journal, manifest};
}

/// Which engine keeps the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Engine {
    /// On disk, one process.
    #[default]
    Sled,
    /// In memory; nothing survives the process.
    Memory,
    /// A database that several nodes share, one of which owns it at a time.
    Postgres,
}

impl Engine {
    /// The name in flags and files.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Engine::Sled => "sled",
            Engine::Memory => "memory",
            Engine::Postgres => "postgres",
        }
    }
}

/// Where and how data is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreConfig {
    /// The engine. Defaults to sled.
    pub engine: Engine,
    /// The database of the PostgreSQL engine. Defaults to none.
    pub database: Option<DatabaseUrl>,
    /// Directory of the data; made when it is absent. Defaults to `windlass-data`.
    pub data_dir: PathBuf,
    /// Size of a journal segment; no batch can be larger. Defaults to 32 MiB, less on a file system below 512
    /// MiB.
    pub segment_bytes: Option<u64>,
    /// Size of the memtable at which a checkpoint starts; at twice this size commits wait. Defaults to 16
    /// MiB.
    pub overlay_bytes: usize,
    /// Bytes of sled's page cache. Defaults to 16 MiB.
    pub sled_cache_bytes: u64,
    /// Size of the blocks in sled, fixed when a store is made. Defaults to 16 KiB, less on a file system below 1 GiB.
    pub block_bytes: Option<usize>,
    /// Free disk space below which new work is refused, in addition to what the next checkpoint needs.
    /// Defaults to 256 MiB or a tenth of the file system, whichever is less.
    pub low_water_bytes: Option<u64>,
    /// sled's files are rewritten to free disk space when they have at least this size and four times the
    /// size of the data in them. Defaults to 256 MiB.
    pub rewrite_bytes_min: u64,
    /// Smallest epoch for the next owner. A copy of a store sets it above every epoch of the original, so
    /// that tokens stay unique. Defaults to 0.
    pub epoch_min: Epoch,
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
        }
    }
}

impl StoreConfig {
    /// The sled engine in `data_dir`, otherwise with default settings.
    #[must_use]
    pub fn sled(data_dir: impl Into<PathBuf>) -> StoreConfig {
        StoreConfig { engine: Engine::Sled, data_dir: data_dir.into(), ..StoreConfig::default() }
    }

    /// The PostgreSQL engine at `database`, otherwise with default settings.
    #[must_use]
    pub fn postgres(database: DatabaseUrl) -> StoreConfig {
        StoreConfig { engine: Engine::Postgres, database: Some(database), ..StoreConfig::default() }
    }

    /// The store's location as shown to people: a directory or a URL without password.
    #[must_use]
    pub fn place(&self) -> String {
        match (self.engine, &self.database) {
            (Engine::Postgres, Some(database)) => database.place(),
            (Engine::Memory, _) => "memory".to_owned(),
            _ => self.data_dir.display().to_string(),
        }
    }

    /// Memory limits of the PostgreSQL engine, the same as for sled.
    #[must_use]
    pub fn bounds(&self) -> PgMemoryLimits {
        PgMemoryLimits {
            overlay_bytes: self.overlay_bytes,
            cache_bytes: usize::try_from(self.sled_cache_bytes).unwrap_or(usize::MAX),
            block_bytes: self.block_bytes.unwrap_or(PgMemoryLimits::BLOCK_BYTES),
        }
    }

    /// The memory engine.
    #[must_use]
    pub fn memory() -> StoreConfig {
        StoreConfig { engine: Engine::Memory, ..StoreConfig::default() }
    }
}

/// Why a store was not opened. A failed attempt loses no data.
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
        /// Process id of the holder, as far as known.
        holder: String,
    },
    /// The files or tables are damaged.
    #[error(
        "the store is damaged: {0}; it was not opened, so that nothing more is lost: run `windlass doctor` for all that \
         is wrong, then restore the directory from a backup"
    )]
    Damaged(#[from] Damage),
    /// There is no disk space for what a start has to write.
    #[error("the disk is full: {0}; free some space and start again")]
    Full(String),
    /// The database cannot be used.
    #[error("{0}")]
    Database(String),
    /// Another node owns the shard and is alive.
    #[error("the store in {place} is in use by node {holder}; stop all its servers first")]
    Owned {
        /// The database.
        place: String,
        /// The owner.
        holder: String,
    },
    /// A file cannot be read or written.
    #[error("{}: {source}; check that the path is right and that this user may write there", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// Another failure.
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

/// Whether this directory contains a store or the remains of one.
///
/// # Errors
/// When this user may not read the directory.
pub fn is_in(dir: &Path) -> Result<bool, OpenError> {
    for name in sled::SIGNS {
        let path = dir.join(name);
        if path.try_exists().map_err(|source| OpenError::io(&path, source))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Opens the configured store.
///
/// # Errors
/// [`OpenError`].
pub fn open(config: &StoreConfig) -> Result<Arc<dyn Store>, OpenError> {
    match config.engine {
        Engine::Memory => Ok(Arc::new(MemoryStore::new())),
        Engine::Sled => Ok(Arc::new(SledStore::open(config)?)),
        Engine::Postgres => Ok(Arc::new(postgres::open_alone(config)?)),
    }
}
