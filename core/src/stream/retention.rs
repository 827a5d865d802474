//! Finds the chunks that exceed the limits of their stream, and the records of deleted streams.
//!
//! Messages that were published together are deleted together, in steps of up to 128 KiB.
//!
//! A default limit never deletes a message that a subscribed queue has yet to get. If such messages exceed
//! the default size, the stream is *full* and refuses publishers.

use bytes::Bytes;

use super::keys::{self, each_chunk};
use super::{Bounds, Mark, StreamNo};
use crate::horizon::is_misdated;
use crate::id::QueueName;
use crate::requests::StreamLimits;
use crate::routing::Topology;
use crate::store::{ReadError, Store, Write, versioned};
use crate::time::Timestamp;

/// The maximum number of records that one batch deletes.
pub(super) const DELETES_MAX: usize = 4_096;

/// Decides which messages of a stream are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamRetention {
    /// The limits that apply.
    pub limits: StreamLimits,
    /// Those of the limits that a user has chosen. Only they delete messages from `needed_from` on.
    pub chosen: StreamLimits,
    /// The offset of the first message that a subscribed queue has yet to get.
    pub needed_from: u64,
}

impl StreamRetention {
    /// Returns the retention with limits that a user has chosen.
    pub fn chosen(limits: StreamLimits) -> StreamRetention {
        StreamRetention { limits, chosen: limits, needed_from: 0 }
    }

    /// Returns the limit at which the stream becomes full.
    pub fn refusing(&self) -> StreamLimits {
        let max_bytes = self.limits.max_bytes.filter(|_| self.chosen.max_bytes.is_none());
        StreamLimits { max_age_ms: None, max_bytes }
    }
}

impl Topology {
    /// Returns the retention of a stream, with `needed_from` still at 0.
    pub fn stream_retention(&self, name: &QueueName) -> Option<StreamRetention> {
        let (record, default) = (self.stream(name)?, StreamLimits::default());
        let (limits, marks) = (record.limits, self.options(name).chosen_limits);
        // Versions before 0.2.0 did not mark the choice, so another value than the default shows it too. A
        // declared stream has no default limits.
        let chosen = |at: usize, limit: Option<u64>, default| {
            limit.filter(|_| marks[at] || limit != default || record.declared.is_some())
        };
        let chosen = StreamLimits {
            max_age_ms: chosen(0, limits.max_age_ms, default.max_age_ms),
            max_bytes: chosen(1, limits.max_bytes, default.max_bytes),
        };
        Some(StreamRetention { limits, chosen, needed_from: 0 })
    }
}

/// One step of retention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trim {
    /// The new start of the stream, for [`Logs::hide_before`](super::Logs::hide_before).
    pub first: Mark,
    /// The batch to commit afterwards. It is empty if only the time of the oldest message was out of date.
    pub writes: Vec<Write>,
    /// Whether the stream is full afterwards, or `None` if only a further step can tell.
    pub is_full: Option<bool>,
}

/// Returns whether the oldest chunk exceeds a limit.
pub fn is_over_limits(bounds: Bounds, limits: StreamLimits, now: Timestamp) -> bool {
    let is_old = limits.max_age_ms.is_some_and(|max| now.since_ms(bounds.first.at) > max);
    bounds.messages() > 0 && (is_old || limits.max_bytes.is_some_and(|max| bounds.bytes() > max))
}

/// Returns the next step that brings a stream within its limits.
///
/// # Errors
/// [`ReadError`] if the store cannot be read.
pub fn expired(
    store: &dyn Store,
    (stream, bounds): (StreamNo, Bounds),
    retention: StreamRetention,
    now: Timestamp,
) -> Result<Trim, ReadError> {
    let (mut first, mut writes) = (bounds.first, Vec::new());
    // Chunks from a clock that was ahead are as old as the first one after the correction. Otherwise they
    // would keep all later ones from being deleted.
    let mut corrected_at = None;
    if is_misdated(first.at, now) {
        let offset = super::read::offset_after(store, stream, bounds, |at| is_misdated(at, now))?;
        each_chunk(store, stream, offset..bounds.end.offset, |chunk| {
            corrected_at = Some((offset, chunk.at));
            false
        })?;
    }
    each_chunk(store, stream, first.offset..bounds.end.offset, |chunk| {
        (first.bytes, first.at) = (chunk.start_bytes(), chunk.at);
        let at = corrected_at.filter(|(offset, _)| chunk.last < *offset).map_or(chunk.at, |(_, at)| at);
        let rest = Bounds { first: Mark { at, ..first }, ..bounds };
        let limits = if chunk.last < retention.needed_from { retention.limits } else { retention.chosen };
        let is_deleted = writes.len() < DELETES_MAX && is_over_limits(rest, limits, now);
        if is_deleted {
            writes.push(Write::Delete { key: chunk.encode() });
            (first.offset, first.bytes) = (chunk.last + 1, chunk.end_bytes);
        }
        is_deleted
    })?;
    let is_full = (writes.len() < DELETES_MAX)
        .then(|| is_over_limits(Bounds { first, ..bounds }, retention.refusing(), now));
    if !writes.is_empty() {
        writes.push(Write::Put {
            key: keys::of_stream(keys::FLOORS, stream),
            value: versioned::encode(&first),
        });
    }
    Ok(Trim { first, writes, is_full })
}

/// Returns a batch that deletes some records of deleted streams, or no writes if there are none. `live` has
/// the existing streams in ascending order, and `last` is the last number that has been given out.
///
/// # Errors
/// [`ReadError`] if the store cannot be read.
pub fn leftovers(store: &dyn Store, live: &[StreamNo], last: StreamNo) -> Result<Vec<Write>, ReadError> {
    let starts = [1].into_iter().chain(live.iter().map(|stream| stream + 1));
    let gaps = starts.zip(live.iter().copied().chain([last + 1])).filter(|(start, end)| start < end);
    let mut writes = Vec::new();
    for (start, end) in gaps {
        for prefix in [keys::CHUNKS, keys::POSITIONS, keys::REQUESTS, keys::FLOORS, keys::HEADS] {
            store.scan_keys(&keys::of_stream(prefix, start), &keys::of_stream(prefix, end), &mut |key| {
                writes.push(Write::Delete { key: Bytes::copy_from_slice(key) });
                writes.len() < DELETES_MAX
            })?;
            if writes.len() >= DELETES_MAX {
                return Ok(writes);
            }
        }
    }
    Ok(writes)
}
