//! Removes the data of deleted jobs from the records that outlive them.
//!
//! A job that leaves a chunk or a page of the archive is only marked in a bitmap. Rows of the series from
//! before version 0.2.0 contain errors.

use bytes::Bytes;

use crate::job::{Chunk, DeletedBitmap};
use crate::queue::{Archive, CleanRecord};
use crate::series::Row;
use crate::store::ReadError;
use crate::store::keys::{self, ArchiveKey, ChunkKey, QueueNo, region};
use crate::store::reads::{Reads, each_pair};

const CHUNKS: [u8; 3] = [region::CHUNK, region::GROUPED_CHUNK, region::TIMER_CHUNK];
/// The number of bytes after which [`scan`] stops.
const SCAN_BYTES: usize = 2 * 1024 * 1024;

/// The first key of a range, and the first key after it.
pub type KeyRange = (Bytes, Bytes);

/// Cleans the records of one store or snapshot. It is fastest if they come in the order of their keys.
#[derive(Debug, Default)]
pub struct Cleaner {
    /// The last bitmap with its key. All records of a page share one.
    bitmap: (Bytes, DeletedBitmap),
}

impl Cleaner {
    /// Returns the value of a record without the data of deleted jobs, or `None` if it has none. A damaged
    /// record is left as it is, so that it does not prevent a backup.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails.
    pub fn clean(
        &mut self,
        store: &(impl Reads + ?Sized),
        key: &[u8],
        value: &Bytes,
    ) -> Result<Option<Bytes>, ReadError> {
        Ok(match key.first() {
            Some(&region::SERIES) => {
                Row::from_bytes(value).and_then(Row::without_texts).map(|it| it.to_bytes())
            }
            Some(&region::ENDED_KINDS) => {
                let Some(ArchiveKey::Record(at)) = ArchiveKey::from_key(key) else { return Ok(None) };
                let bitmap = Bytes::copy_from_slice(&key[..key.len() - size_of_val(&at.index)]);
                self.bitmap(store, bitmap)?.and_then(|deleted| Archive::blanked(value, at, deleted))
            }
            Some(region) if CHUNKS.contains(region) => {
                let Some((queue, chunk)) = ChunkKey::from_key(key) else { return Ok(None) };
                self.bitmap(store, chunk.deleted_key(queue))?.and_then(|deleted| {
                    Some(Chunk::decode(value.clone()).ok()?.blanked(|index| deleted.has(index)).ok()??.into())
                })
            }
            _ => None,
        })
    }

    /// Returns the bitmap with this key, if it marks any job.
    fn bitmap(
        &mut self,
        store: &(impl Reads + ?Sized),
        key: Bytes,
    ) -> Result<Option<&DeletedBitmap>, ReadError> {
        if self.bitmap.0 != key {
            let stored = store.get(&key)?.and_then(|bytes| DeletedBitmap::decode(&bytes).ok());
            self.bitmap = (key, stored.unwrap_or_default());
        }
        Ok(Some(&self.bitmap.1).filter(|bitmap| bitmap.count() > 0))
    }
}

/// Returns the key ranges in which a queue's deleted jobs can have left data.
pub fn ranges_of(queue: QueueNo) -> impl Iterator<Item = KeyRange> {
    let chunks = CHUNKS.into_iter().map(move |region| keys::queue_range(region, queue));
    chunks.chain([keys::archive_range(queue, 0..keys::PAGES_END)])
}

/// Cleans the first records of a range. Returns those that have changed, and the rest of the range.
///
/// # Errors
/// [`ReadError`] if the store fails.
pub fn scan(
    store: &(impl Reads + ?Sized),
    (from, to): KeyRange,
) -> Result<(Vec<CleanRecord>, Option<KeyRange>), ReadError> {
    let (mut cleaner, mut records, mut bytes, mut rest) = (Cleaner::default(), Vec::new(), 0, None);
    each_pair(store, (&from, &to), |key, old| {
        if bytes >= SCAN_BYTES {
            rest = Some((Bytes::copy_from_slice(key), to.clone()));
            return Ok(false);
        }
        bytes += key.len() + old.len();
        records.extend(cleaner.clean(store, key, &old)?.map(|value| CleanRecord {
            key: Bytes::copy_from_slice(key),
            freed_bytes: old.len().saturating_sub(value.len()) as u64,
            value,
        }));
        Ok::<_, ReadError>(true)
    })?;
    Ok((records, rest))
}
