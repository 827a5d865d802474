//! Replaces chunks and records of the archive by copies without the data of their deleted jobs.

use bytes::Bytes;

use crate::id::RequestId;
use crate::queue::effect::Reply;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::store::keys::{ArchiveKey, ChunkKey};

/// A record without the data of deleted jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CleanRecord {
    /// The key.
    pub key: Bytes,
    /// The new value.
    pub value: Bytes,
    /// By how much it is smaller than the stored value.
    pub freed_bytes: u64,
}

/// Writes the records that the queue has not deleted since they were read, and replies with their number.
/// A job never returns to its place in a record, so an old read cannot have blanked too much.
pub(crate) fn clean(queue: &mut Queue, reply: RequestId, records: Vec<CleanRecord>, fx: &mut EffectsBuilder) {
    let (no, mut count) = (queue.record.no, 0);
    for CleanRecord { key, value, freed_bytes } in records {
        let exists = match (ChunkKey::from_key(&key), ArchiveKey::from_key(&key)) {
            (Some((of, chunk)), _) => of == no && queue.chunks.contains(chunk),
            (_, Some(at)) => at.key(no) == key && queue.ended.archive.shrink(at.page(), freed_bytes),
            _ => false,
        };
        if exists {
            fx.put(key, value);
            count += 1;
        }
    }
    fx.reply(reply, Reply::Done(count));
}
