//! Reads the key file, and reads it again while the process runs. Its first key encrypts, and all decrypt.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use windlass_core::text;

use super::key::{Fingerprint, Key, Unit};
use super::{DecryptError, MissingKey};
use crate::support::mutex::lock;
use crate::support::text_file;

/// The file is read again at most this often.
const READ_INTERVAL: Duration = Duration::from_secs(1);
const KEYS_MAX: usize = 64;

/// The encryption keys of a process, or none. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Keys {
    file: Option<Arc<KeyFile>>,
    pub(super) keeps_stores: bool,
}

impl PartialEq for Keys {
    fn eq(&self, other: &Keys) -> bool {
        (self.path(), self.keeps_stores) == (other.path(), other.keeps_stores)
    }
}

impl Eq for Keys {}

#[derive(Debug)]
struct KeyFile {
    path: PathBuf,
    content: Mutex<Content>,
}

#[derive(Debug)]
struct Content {
    /// The keys of the last valid file.
    listed: Vec<Key>,
    /// The keys that earlier files had. Removing one too early must not make data unreadable at once.
    removed: Vec<Key>,
    read_at: Instant,
    error: Option<String>,
}

/// Parses a key file. An error never quotes it.
pub(super) fn parse(file: &str) -> Result<Vec<Key>, String> {
    let lines = (1..).zip(file.lines().map(|line| text::value(line.split('#').next().unwrap_or(line))));
    let mut keys: Vec<Key> = Vec::new();
    for (number, line) in lines.filter(|(_, line)| !line.is_empty()) {
        let key = Key::parse(line).map_err(|why| format!("line {number} {why}"))?;
        if keys.iter().all(|known| known.fingerprint != key.fingerprint) {
            keys.push(key);
        }
        if keys.len() > KEYS_MAX {
            return Err(format!("has more than {KEYS_MAX} keys; remove those that are no longer in use"));
        }
    }
    if keys.is_empty() {
        return Err("has no key; `windlass store key` prints one".to_owned());
    }
    Ok(keys)
}

fn read(path: &Path) -> Result<Vec<Key>, String> {
    let keys = text_file::read(path).and_then(|file| parse(&file));
    keys.map_err(|why| format!("{}: {why}", text_file::shown(path)))
}

impl Keys {
    /// Reads a key file. A store that is opened with these keys is encrypted with the first one from then on.
    ///
    /// # Errors
    /// Returns a message that names the file and the line.
    pub fn from_file(path: &Path) -> Result<Keys, String> {
        let content =
            Content { listed: read(path)?, removed: Vec::new(), read_at: Instant::now(), error: None };
        let file = KeyFile { path: path.to_owned(), content: Mutex::new(content) };
        Ok(Keys { file: Some(Arc::new(file)), keeps_stores: false })
    }

    /// Returns the same keys for a tool that must leave a store plain, or with the keys that it has.
    #[must_use]
    pub fn without_conversion(&self) -> Keys {
        Keys { keeps_stores: true, ..self.clone() }
    }

    /// Returns the file, if there is one.
    pub fn path(&self) -> Option<&Path> {
        self.file.as_ref().map(|file| &*file.path)
    }

    /// Returns the fingerprints of the keys that this process can decrypt with.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.with(|it| it.listed.iter().chain(&it.removed).map(|key| key.fingerprint).collect())
    }

    /// Checks that this process has all of these keys.
    ///
    /// # Errors
    /// Returns the first one that it lacks.
    pub fn check(&self, needed: impl IntoIterator<Item = Fingerprint>) -> Result<(), MissingKey> {
        needed.into_iter().filter(|it| *it != Fingerprint::NONE).try_for_each(|it| self.find(it).map(drop))
    }

    /// Reads the file again, unless that has just been done.
    pub fn refresh(&self) {
        if self.with(|content| content.read_at.elapsed() >= READ_INTERVAL) {
            self.read_again();
        }
    }

    pub(crate) fn read_again(&self) {
        let Some(file) = &self.file else { return };
        // Without the lock, a slow file system does not delay the reads of the stores.
        let (read, mut content) = (read(&file.path), lock(&file.content));
        content.read_at = Instant::now();
        let error = read.as_ref().err().cloned();
        if let Some(error) = error.as_ref().filter(|_| error != content.error) {
            tracing::warn!(error, "the key file has become invalid; the previous keys stay in use");
        }
        content.error = error;
        if let Ok(listed) = read {
            let previous = std::mem::replace(&mut content.listed, listed.clone());
            content.removed.extend(previous);
            content.removed.retain(|old| listed.iter().all(|key| key.fingerprint != old.fingerprint));
        }
    }

    fn with<T: Default>(&self, read: impl FnOnce(&Content) -> T) -> T {
        self.file.as_ref().map(|file| read(&lock(&file.content))).unwrap_or_default()
    }

    /// Returns the key that encrypts.
    pub(crate) fn first(&self) -> Option<Key> {
        self.with(|content| content.listed.first().cloned())
    }

    pub(super) fn find(&self, fingerprint: Fingerprint) -> Result<Key, MissingKey> {
        let search = |it: &Content| {
            it.listed.iter().chain(&it.removed).find(|key| key.fingerprint == fingerprint).cloned()
        };
        let found = self.with(search).or_else(|| {
            // The key may have been added a moment ago.
            self.read_again();
            self.with(search)
        });
        found.ok_or_else(|| MissingKey { fingerprint, file: self.path().map(Path::to_owned) })
    }

    /// Returns the content of a unit.
    pub(crate) fn decrypt(&self, unit: Unit<'_>, bytes: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let key = self.find(Fingerprint::of_unit(bytes).ok_or(DecryptError::Invalid)?)?;
        key.decrypt(unit, bytes).ok_or(DecryptError::Invalid)
    }

    /// Says why the next start would fail for a store that has these keys.
    pub(super) fn problem(&self, in_use: &[Fingerprint]) -> Option<String> {
        let path = self.path()?.display();
        self.with(|content| {
            let removed = content.removed.iter().map(|key| key.fingerprint).find(|it| in_use.contains(it));
            let removed = removed.map(|key| {
                format!(
                    "{path} no longer has the key {key}, which the store still needs; put it back, or run \
                     `windlass store rewrite`"
                )
            });
            content.error.clone().or(removed)
        })
    }
}
