//! Encrypts what the stores and their backups write (ADR 0050).
//!
//! `key` defines the keys and the encrypted units, and `key_file` reads the keys. A `Cipher` tracks which
//! of them one store uses.

mod key;
mod key_file;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use windlass_core::store::at_rest::{ArchiveKey, Encryption};

pub use self::key::{Fingerprint, new_key};
pub(crate) use self::key::{Key, UNIT_OVERHEAD, Unit};
pub use self::key_file::Keys;
use crate::support::mutex::lock;

/// The keys that the data of a store may need. It is empty for a store that has never been encrypted.
pub type Fingerprints = BTreeSet<Fingerprint>;

/// The error returned when data is encrypted with a key that the process does not have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct MissingKey {
    fingerprint: Fingerprint,
    file: Option<PathBuf>,
}

impl fmt::Display for MissingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the data is encrypted with the key {}", self.fingerprint)?;
        match &self.file {
            Some(file) => write!(f, ", which {} does not contain; add it to that file", file.display()),
            None => f.write_str("; pass a file that contains it with --encryption-keys-file"),
        }
    }
}

/// Why a unit cannot be decrypted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecryptError {
    #[error(transparent)]
    Missing(#[from] MissingKey),
    #[error("encrypted data has been changed or moved")]
    Invalid,
}

/// The encryption of one open store. Its clones share the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cipher {
    keys: Keys,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    current: Option<Key>,
    /// The same as the store has recorded.
    in_use: Fingerprints,
    has_plain_data: bool,
    first_missing: Option<MissingKey>,
}

impl Cipher {
    /// Creates the cipher of a store that has recorded the keys `in_use`. `is_new` says that it has no data.
    pub(crate) fn new(keys: &Keys, in_use: &Fingerprints, is_new: bool) -> Result<Cipher, MissingKey> {
        keys.check(in_use.iter().copied())?;
        let current = keys.fingerprints().into_iter().find(|it| in_use.contains(it));
        let state = State {
            current: current.map(|it| keys.find(it)).transpose()?,
            has_plain_data: in_use.contains(&Fingerprint::NONE) || in_use.is_empty() && !is_new,
            in_use: in_use.clone(),
            first_missing: None,
        };
        Ok(Cipher { keys: keys.clone(), state: Arc::new(Mutex::new(state)) })
    }

    /// Returns the key for new data.
    pub(crate) fn key(&self) -> Option<Key> {
        self.keys.path().and_then(|_| lock(&self.state).current.clone())
    }

    pub(crate) fn archive_key(&self) -> Option<Box<dyn ArchiveKey>> {
        self.key().map(|key| Box::new(key) as _)
    }

    /// Returns the content of a unit.
    pub(crate) fn decrypt(&self, unit: Unit<'_>, bytes: &[u8]) -> Result<Vec<u8>, DecryptError> {
        self.keys.decrypt(unit, bytes).inspect_err(|error| {
            if let DecryptError::Missing(missing) = error {
                lock(&self.state).first_missing.get_or_insert_with(|| missing.clone());
            }
        })
    }

    /// Fails if a unit has needed a missing key. A repair must not take such a unit for a lost one.
    pub(crate) fn had_all_keys(&self) -> Result<(), MissingKey> {
        lock(&self.state).first_missing.clone().map_or(Ok(()), Err)
    }

    /// Switches to the first key of the file, once `record` has durably added it to the keys in use.
    pub(crate) fn follow_file<E>(
        &self,
        record: impl FnOnce(&Fingerprints) -> Result<(), E>,
    ) -> Result<(), E> {
        self.keys.refresh();
        let Some(first) = self.keys.first().filter(|_| !self.keys.keeps_stores) else { return Ok(()) };
        let state = lock(&self.state);
        if state.current.as_ref().is_some_and(|key| key.fingerprint == first.fingerprint) {
            return Ok(());
        }
        let added = state.has_plain_data.then_some(Fingerprint::NONE).into_iter().chain([first.fingerprint]);
        let in_use = state.in_use.iter().copied().chain(added).collect();
        drop(state);
        record(&in_use)?;
        tracing::info!(key = %first.fingerprint, "the store encrypts new data with this key");
        let mut state = lock(&self.state);
        (state.current, state.in_use) = (Some(first), in_use);
        Ok(())
    }

    /// Makes the next [`follow_file`](Cipher::follow_file) see a change that has just been made.
    pub(crate) fn read_file_again(&self) {
        self.keys.read_again();
    }

    /// Whether the store has data that is not encrypted with the current key.
    pub(crate) fn has_older_data(&self) -> bool {
        lock(&self.state).in_use.len() > 1
    }

    /// Whether the store must be rewritten because it has been plain.
    pub(crate) fn is_converting(&self) -> bool {
        !self.keys.keeps_stores && lock(&self.state).in_use.contains(&Fingerprint::NONE)
    }

    /// Forgets all keys but the current one, after a rewrite during which that has not changed.
    pub(crate) fn retire_others<E>(
        &self,
        record: impl FnOnce(&Fingerprints) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(key) = self.key().filter(|_| self.has_older_data()) else { return Ok(()) };
        let in_use = Fingerprints::from([key.fingerprint]);
        record(&in_use)?;
        let mut state = lock(&self.state);
        (state.in_use, state.has_plain_data) = (in_use, false);
        Ok(())
    }

    pub(crate) fn status(&self) -> Encryption {
        let mut in_use = lock(&self.state).in_use.clone();
        let has_plain_data = in_use.remove(&Fingerprint::NONE);
        let in_use = Vec::from_iter(in_use);
        let keys = in_use.iter().map(ToString::to_string).collect();
        Encryption { keys, has_plain_data, problem: self.keys.problem(&in_use) }
    }
}

/// Reads `bytes` as a key file and as a unit. Returns whether they are a key file.
///
/// # Panics
/// Panics if a unit is accepted that the key has not encrypted, or does not survive a round trip.
pub fn fuzz(bytes: &[u8]) -> bool {
    let (key, mut unit) = (Key::parse(&new_key()).expect("a new key is valid"), Vec::new());
    key.encrypt(Unit::Index, bytes, &mut unit);
    assert_eq!(key.decrypt(Unit::Index, &unit).as_deref(), Some(bytes));
    assert_eq!(key.decrypt(Unit::Index, bytes), None);
    key_file::parse(&String::from_utf8_lossy(bytes)).is_ok()
}
