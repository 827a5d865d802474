//! Implements backups of a running server.
//!
//! ```text
//!   server                                     command line
//!   snapshot ──► archive ── native protocol ──► temporary directory ──► verify ──► rename
//!                   └────── HTTP ──► file ─────────────┘
//! ```
//!
//! - `archive` defines the format in which the records of a store are sent.
//! - `export` keeps the snapshots of the backups in progress, and reads them on their own threads.
//! - `import` turns an archive into a verified data directory.
//! - `continuous` runs the [continuous backup](windlass_core::backup), `location` reaches its bucket or
//!   directory, and `restore` turns it into a data directory.

pub(super) mod archive;
mod continuous;
mod export;
mod import;
mod location;
mod restore;

pub use self::archive::ArchiveError;
pub use self::continuous::{ContinuousBackup, ContinuousConfig, Surroundings};
pub use self::export::Backups;
pub use self::import::{Destination, ImportError, ImportProgress, Imported, check_archive, clear, import};
pub use self::location::{Location, Packer, fuzz as fuzz_object};
pub use self::restore::{Restore, RestoreError, Restored};
