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

pub(super) mod archive;
mod export;
mod import;

pub use self::archive::ArchiveError;
pub use self::export::Backups;
pub use self::import::{Destination, ImportError, ImportProgress, Imported, import};
