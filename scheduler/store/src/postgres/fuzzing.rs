//! Provides the entry point for fuzzing the decoders of the rows in PostgreSQL.

use windlass_core::store::Batch;

use super::journal::{self, FORMAT_OLDEST, JournalRowBuilder};
use super::leader_row;
use super::row_versions::RowAddress;
use crate::cipher::Cipher;

/// Decodes `bytes` as the proof and the address of a leader row, as a journal row, and as the count of
/// batches and the content of a journal row with a valid checksum.
///
/// # Panics
/// If the decoded writes do not survive a round trip.
pub fn postgres_row(bytes: &[u8]) {
    let cipher = &Cipher::default();
    let _ = (
        leader_row::introduced_with(bytes),
        leader_row::amqp_of(bytes),
        journal::decode(bytes, cipher, drop),
    );
    let _ = str::from_utf8(bytes).ok().and_then(RowAddress::in_large_table).and_then(|it| it.after(1));
    let Some((batches, content)) = bytes.split_first_chunk() else { return };
    let (bytes, batches) = ([&[0; journal::HEAD_BYTES], content].concat(), u32::from_le_bytes(*batches));
    let row = JournalRowBuilder { bytes, batches, format: FORMAT_OLDEST }.finish(FORMAT_OLDEST, cipher);
    let mut batch = Batch::default();
    if journal::decode(&row, cipher, |write| batch.writes.push(write)).is_err() {
        return;
    }
    let (mut builder, mut again) = (JournalRowBuilder::default(), Vec::new());
    builder.push(&batch);
    let format = builder.format;
    assert_eq!(
        journal::decode(&builder.finish(format, cipher), cipher, |write| again.push(write)),
        Ok(format)
    );
    assert_eq!(again, batch.writes);
}
