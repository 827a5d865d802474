//! Describes what a store leaves on its disk or in its database: rewrites, and encryption.

/// The progress of a store's [rewrites](super::Store::start_rewrite) since it was opened.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rewrites {
    /// The number of the last request.
    pub requested: u64,
    /// The number of the last request that has been fulfilled.
    pub completed: u64,
    /// Why the rewrite cannot go on at the moment.
    pub obstacle: Option<String>,
}

impl Rewrites {
    /// Whether a rewrite is running or waiting.
    pub fn is_pending(&self) -> bool {
        self.completed < self.requested
    }
}

/// The state of a store's encryption.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Encryption {
    /// The fingerprints of the keys that the stored data may need. Empty if the store is not encrypted.
    pub keys: Vec<String>,
    /// Whether an encrypted store still has data from before its first key.
    pub has_plain_data: bool,
    /// The problem with the key file, if the next start would fail.
    pub problem: Option<String>,
}

/// Encrypts the archives of a store.
pub trait ArchiveKey: Send + Sync {
    /// Encrypts the section with this number.
    fn encrypt_section(&self, number: u64, section: &[u8]) -> Vec<u8>;
}
