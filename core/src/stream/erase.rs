//! Replaces the messages that an erasure selects by blanks, which readers skip. Their offsets stay in use.

use std::ops::Range;

use super::StreamNo;
use super::keys::{ChunkKey, chunks_from};
use crate::id::QueueName;
use crate::job::{BadRecord, Chunk, JobState};
use crate::limits::STREAM_SCAN_BYTES_MAX;
use crate::requests::{JobView, TOPIC_EXCHANGE, show};
use crate::store::reads::each_pair;
use crate::store::{ReadError, Store, Write};

/// The outcome of one step of [`erase`].
#[derive(Debug, Default)]
pub struct Erased {
    /// The number of selected messages.
    pub messages: u64,
    /// The changed chunks, each with the offset of its last message.
    pub chunks: Vec<(u64, Write)>,
    /// The offset at which to go on.
    pub next: u64,
}

/// Finds the selected messages at the beginning of `offsets`. They are shown as jobs of a queue with the name
/// of the stream.
///
/// # Errors
/// [`ReadError`] if the store fails or a chunk is damaged.
pub fn erase(
    store: &dyn Store,
    (name, stream): (&QueueName, StreamNo),
    offsets: Range<u64>,
    is_selected: impl Fn(&JobView) -> bool,
) -> Result<Erased, ReadError> {
    let damaged = |error: BadRecord| ReadError::Damaged(format!("a chunk of stream {name}: {error}"));
    let (mut erased, mut bytes) = (Erased { next: offsets.end, ..Erased::default() }, 0);
    let (from, to) = (chunks_from(stream, offsets.start), chunks_from(stream, offsets.end));
    each_pair(store, (&from, &to), |key, value| {
        bytes += value.len();
        let (key, chunk) = (ChunkKey::decode(key)?, Chunk::decode(value).map_err(damaged)?);
        let mut selected = Vec::new();
        for index in 0..chunk.jobs() {
            let job = chunk.job(index).map_err(damaged)?;
            let mut view = show(&job, JobState::Ready, name.clone());
            view.meta.envelope.exchange.get_or_insert_with(|| TOPIC_EXCHANGE.to_owned());
            view.meta.envelope.routing_key.get_or_insert_with(|| job.kind.clone());
            selected.push(!job.is_blank() && is_selected(&view));
        }
        if let Some(value) = chunk.blanked(|index| selected[index]).map_err(damaged)? {
            erased.messages += selected.iter().filter(|is_selected| **is_selected).count() as u64;
            erased.chunks.push((key.last, Write::Put { key: key.encode(), value: value.into() }));
        }
        if bytes >= STREAM_SCAN_BYTES_MAX {
            erased.next = key.last + 1;
        }
        Ok::<_, ReadError>(bytes < STREAM_SCAN_BYTES_MAX)
    })?;
    Ok(erased)
}
