//! Reads all records of a damaged store that a checksum proves, without changing any of its files.

pub(super) mod blocks;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use windlass_core::repair::Loss;
use windlass_core::store::{Epoch, Write};

use self::blocks::Blocks;
use super::journal::salvage::{Needed, salvage};
use super::lock::Lock;
use super::manifest::{self, Manifest};
use super::opening::JOURNAL_DIR;
use super::value_log::ValueLog;
use crate::OpenError;
use crate::cipher::{Cipher, Keys};
use crate::lsm::Pairs;

/// A damaged store, opened for reading.
pub(crate) struct Salvage {
    /// The highest epoch that was found.
    pub(crate) epoch: Epoch,
    blocks: Blocks,
    values: ValueLog,
    /// The last write in the journal for each key, or `None` for a deletion.
    recent: BTreeMap<Bytes, Option<Bytes>>,
    loss: Loss,
    _lock: Option<Lock>,
}

impl Salvage {
    pub(crate) fn open(dir: &Path, keys: &Keys) -> Result<Salvage, OpenError> {
        /// The offset that an error names if the manifest is intact, but from a later version.
        const FORMAT_OFFSET: u64 = 8;
        let (lock, path) = (Lock::take_read_only(dir)?, dir.join(manifest::FILE));
        let manifest = match Manifest::decode(&path, &read_lossy(&path, 0, u64::MAX)?) {
            Err(damage) if damage.offset == FORMAT_OFFSET => return Err(OpenError::Failed(damage.what)),
            decoded => decoded.ok(),
        };
        let (mut loss, mut recent) = (Loss::default(), BTreeMap::new());
        let in_use = manifest.as_ref().map(|it| it.keys.clone()).unwrap_or_default();
        let cipher = Cipher::new(keys, &in_use, false)?;
        let blocks = Blocks::find(dir, manifest.as_ref(), &cipher, &mut loss)?;
        cipher.had_all_keys()?;
        let values = ValueLog::new(&dir.join(JOURNAL_DIR), blocks::USUAL_BYTES, &cipher);
        let needed = manifest.as_ref().map(|manifest| Needed {
            salt: manifest.salt,
            first_segment: manifest.start.segment,
            after: Some(manifest.checkpoint_lsn),
            end: manifest.end_lsn,
        });
        let epoch = salvage(&dir.join(JOURNAL_DIR), needed, &mut loss, &cipher, &mut |mut write, end| {
            values.replace_with_reference(&mut write, end);
            match write {
                Write::Put { key, value } => recent.insert(key, Some(value)),
                Write::Delete { key } => recent.insert(key, None),
            };
        })?;
        let epoch = epoch.max(manifest.map_or(0, |manifest| manifest.epoch));
        Ok(Salvage { epoch, blocks, values, recent, loss, _lock: lock })
    }

    /// Calls `each` once for every key that has an intact value.
    pub(crate) fn read<E: From<OpenError>>(
        mut self,
        mut each: impl FnMut(Bytes, Bytes) -> Result<(), E>,
    ) -> Result<Loss, E> {
        for (first, block) in self.blocks.index.iter() {
            let Some(encoded) = self.blocks.read(block)? else {
                self.loss.add(first, &block.last, block.pairs.into());
                continue;
            };
            let pairs = Pairs::new(&encoded).into_iter().flatten();
            for (key, value) in pairs.filter(|(key, _)| !self.recent.contains_key(*key)) {
                match self.values.resolve(Bytes::copy_from_slice(value)) {
                    Ok(value) => each(Bytes::copy_from_slice(key), value)?,
                    Err(_) => self.loss.add(key, key, 1),
                }
            }
        }
        for (key, value) in self.recent.into_iter().filter_map(|(key, value)| Some((key, value?))) {
            each(key, self.values.resolve(value).map_err(|error| OpenError::Failed(error.to_string()))?)?;
        }
        self.values.cipher.had_all_keys().map_err(OpenError::from)?;
        Ok(self.loss)
    }
}

/// Lists the entries of `dir` whose names have a number between `prefix` and `suffix`.
pub(super) fn numbered_files(
    dir: &Path,
    prefix: &str,
    suffix: &str,
) -> Result<BTreeMap<u64, PathBuf>, OpenError> {
    let entries = match fs::read_dir(dir).and_then(Iterator::collect) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(|error| OpenError::io(dir, error))?,
    };
    let numbered = |entry: fs::DirEntry| {
        let number = entry.file_name().to_str()?.strip_prefix(prefix)?.strip_suffix(suffix)?.parse().ok()?;
        Some((number, entry.path()))
    };
    Ok(entries.into_iter().filter_map(numbered).collect())
}

/// Reads up to `bytes_max` bytes. A missing file counts as empty, and a sector that the disk cannot read as
/// zeroes, so that the checksums decide what is lost. A lack of permission is an error.
pub(super) fn read_lossy(path: &Path, offset: u64, bytes_max: u64) -> Result<Vec<u8>, OpenError> {
    const SECTOR_BYTES: usize = 4096;
    let (length, file) = match File::open(path).and_then(|file| Ok((file.metadata()?.len(), file))) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened.map_err(|error| OpenError::io(path, error))?,
    };
    let mut bytes = vec![0; length.saturating_sub(offset).min(bytes_max) as usize];
    if file.read_exact_at(&mut bytes, offset).is_err() {
        for (at, sector) in (offset..).step_by(SECTOR_BYTES).zip(bytes.chunks_mut(SECTOR_BYTES)) {
            if file.read_exact_at(sector, at).is_err() {
                sector.fill(0);
            }
        }
    }
    Ok(bytes)
}
