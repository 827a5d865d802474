//! The stored form of a job. Its first byte is the version of the layout; a newer server reads all older
//! ones.
//!
//! Layout 1 is the byte `01`, the 16 bytes of the id (so that a scan finds ids without decoding the job), and
//! then [`Job`] without its id in bincode 2's standard configuration. Any change to the struct needs a new
//! layout, with its own decoder and a test against fixed bytes.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use bytes::Bytes;

use super::metadata::{ONLY_REDELIVERS, decode_options, encode_options};
use crate::id::JobId;
use crate::job::Job;

const LAYOUT: u8 = 1;
const HEAD: usize = 17;

/// An invalid record: the store is damaged or was written by a newer version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadRecord {
    /// The record was written by a newer version.
    #[error(
        "the record has layout {0}, but this version only reads up to layout {LAYOUT}; start the newer \
         version of windlass again"
    )]
    TooNew(u8),
    /// The record cannot be decoded.
    #[error("the record cannot be decoded: {0}")]
    Damaged(String),
}

impl Encode for Job {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.id.encode(encoder)?;
        self.kind.encode(encoder)?;
        self.payload.encode(encoder)?;
        self.priority.encode(encoder)?;
        self.enqueued_at.encode(encoder)?;
        self.run_at.encode(encoder)?;
        encode_options(self, encoder)?;
        self.past.encode(encoder)
    }
}

impl<C> Decode<C> for Job {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Job, DecodeError> {
        let (id, kind, payload, priority, enqueued_at, run_at) = Decode::decode(decoder)?;
        let (options, redelivers) = decode_options(decoder)?;
        let past = Decode::decode(decoder)?;
        Ok(Job { id, kind, payload, priority, enqueued_at, run_at, options, redelivers, past })
    }
}

bincode::impl_borrow_decode!(Job);

/// Encodes a job.
pub fn encode_job(job: &Job) -> Bytes {
    let mut out = Vec::with_capacity(1 + encoded_bytes(job));
    out.push(LAYOUT);
    crate::codec::encode_into(&mut out, job);
    out.into()
}

/// Returns the exact size of a job's record, without encoding it.
pub fn record_bytes(job: &Job) -> usize {
    1 + crate::codec::encoded_len(job)
}

/// Estimates the encoded size of a job. The estimate errs on the high side, so that the buffer does not grow
/// and copy the payload again.
pub fn encoded_bytes(job: &Job) -> usize {
    const FIXED: usize = 64 + ONLY_REDELIVERS.len();
    const ATTEMPT: usize = 40;
    let headers = job.options.as_ref().map_or(0, |options| options.meta.bytes(4));
    let past = job.past.as_ref().map_or(0, |past| {
        let attempts = past.history.iter().map(|attempt| ATTEMPT + attempt.error.len()).sum::<usize>();
        let result = past.result.as_ref().map_or(0, |it| it.content_type.len() + it.data.len());
        ATTEMPT + attempts + result + past.reason.len()
    });
    FIXED + job.kind.len() + job.payload.content_type.len() + job.payload.data.len() + headers + past
}

/// The id of the job in a record, without decoding the rest.
///
/// # Errors
/// [`BadRecord`] for a record that is too short or of another layout.
pub fn job_id_of(record: &[u8]) -> Result<JobId, BadRecord> {
    body_of(record, LAYOUT)?;
    let id = record.get(1..HEAD).ok_or_else(|| BadRecord::Damaged(format!("only {} bytes", record.len())))?;
    Ok(JobId(id.try_into().map_err(|_| BadRecord::Damaged("short id".to_owned()))?))
}

/// The size of the payload of the job in a record, without decoding the job.
pub fn payload_bytes_of(record: &[u8]) -> Result<usize, BadRecord> {
    payload_bytes_in(body_of(record, LAYOUT)?)
}

/// Returns the payload size of the job in a record whose layout byte has been removed. An encoded job begins
/// with its id, kind, content type and payload.
pub(super) fn payload_bytes_in(body: &[u8]) -> Result<usize, BadRecord> {
    let fields = body.get(HEAD - 1..).unwrap_or_default();
    let found = crate::codec::borrow_front::<(&[u8], &[u8], &[u8])>(fields);
    found.map(|(_, _, payload)| payload.len()).map_err(|e| BadRecord::Damaged(e.to_string()))
}

/// Decodes a job.
///
/// # Errors
/// [`BadRecord`] for bytes that are not a complete record of a known layout.
pub fn decode_job(record: &[u8]) -> Result<Job, BadRecord> {
    crate::codec::decode_exact(body_of(record, LAYOUT)?).map_err(|e| BadRecord::Damaged(e.to_string()))
}

/// Checks that the record's first byte is `layout` and returns the remaining bytes.
pub fn body_of(record: &[u8], layout: u8) -> Result<&[u8], BadRecord> {
    match record.split_first() {
        Some((&found, body)) if found == layout => Ok(body),
        Some((&newer, _)) if newer > layout => Err(BadRecord::TooNew(newer)),
        Some((other, _)) => Err(BadRecord::Damaged(format!("layout {other}"))),
        None => Err(BadRecord::Damaged("empty".to_owned())),
    }
}
