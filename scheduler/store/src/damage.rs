//! Defines the error for stored data that is corrupt.

use std::path::{Path, PathBuf};

/// The location and description of corrupt data.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, thiserror::Error)]
#[error("{} at byte {offset}: {what}", file.display())]
pub struct Damage {
    /// The damaged file.
    pub file: PathBuf,
    /// Offset of the first byte that cannot be trusted.
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
}

impl Damage {
    pub(crate) fn new(file: &Path, offset: u64, what: impl Into<String>) -> Damage {
        Damage { file: file.to_owned(), offset, what: what.into() }
    }
}
