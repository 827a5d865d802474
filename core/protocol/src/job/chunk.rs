//! A chunk is one store record that holds several jobs that were enqueued together. Each chunk has two
//! companion records: a bitmap of its deleted jobs, and a list of its job ids, which is kept longer to detect
//! duplicates.
//!
//! | chunk | bytes | | bitmap | bytes | | ids | bytes |
//! |---|---|---|---|---|---|---|---|
//! | layout, 3 | 1 | | layout, 1 | 1 | | layout, 1 | 1 |
//! | layout of the jobs, 1 | 1 | | a bit per job, set when it is deleted | n | | ids | 16 each |
//! | number of jobs, little-endian | 4 | | | | | | |
//! | end offset of each job, little-endian | 4 each | | | | | | |
//! | jobs, each as in its own record without the layout byte | | | | | | | |

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Payload;
use super::record::{encoded_bytes, payload_bytes_in};
use super::{BadRecord, Job};
use crate::id::JobId;
use crate::limits;

const LAYOUT: u8 = 3;
const JOB_LAYOUT: u8 = 1;
const HEAD: usize = 6;
const ID_BYTES: usize = 16;
const BITMAP_LAYOUT: u8 = 1;
const IDS_LAYOUT: u8 = 1;

/// A chunk read from the store. Its jobs are decoded one by one when needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    record: Bytes,
    jobs: usize,
}

impl Chunk {
    /// Encodes jobs as a chunk.
    pub fn encode<'a>(jobs: impl ExactSizeIterator<Item = &'a Job>) -> Bytes {
        Chunk::encode_to_vec(jobs).into()
    }

    /// Encodes jobs as one chunk.
    pub fn encode_to_vec<'a>(jobs: impl ExactSizeIterator<Item = &'a Job>) -> Vec<u8> {
        let jobs: Vec<_> = jobs.collect();
        let bytes = jobs.iter().map(|job| encoded_bytes(job)).sum();
        Chunk::assemble(jobs.len(), bytes, |index, out| crate::codec::encode_into(out, jobs[index]))
    }

    /// Encodes the chunk again, with a [blank](Job::is_blank) in the place of each selected job. Returns
    /// `None` if that changes nothing.
    ///
    /// # Errors
    /// [`BadRecord`] if a selected job is invalid.
    pub fn blanked(&self, is_selected: impl Fn(usize) -> bool) -> Result<Option<Vec<u8>>, BadRecord> {
        let mut blanks = BTreeMap::new();
        for index in (0..self.jobs).filter(|index| is_selected(*index)) {
            let job = self.job(index)?;
            if !job.is_blank() {
                let (kind, payload) = (String::new(), Payload::default());
                blanks.insert(index, Job { kind, payload, options: None, past: None, ..job });
            }
        }
        let write = |index, out: &mut Vec<u8>| match blanks.get(&index) {
            Some(blank) => crate::codec::encode_into(out, blank),
            None => out.extend_from_slice(self.body(index)),
        };
        Ok((!blanks.is_empty()).then(|| Chunk::assemble(self.jobs, 0, write)))
    }

    /// Builds a chunk of `count` jobs with about `bytes` in total, each of which `write` appends.
    #[inline]
    fn assemble(count: usize, bytes: usize, mut write: impl FnMut(usize, &mut Vec<u8>)) -> Vec<u8> {
        let bodies = HEAD + 4 * count;
        let mut out = Vec::with_capacity(bodies + bytes);
        out.extend_from_slice(&[LAYOUT, JOB_LAYOUT]);
        out.extend_from_slice(&number(count));
        out.resize(bodies, 0);
        for index in 0..count {
            write(index, &mut out);
            let end = number(out.len() - bodies);
            out[HEAD + 4 * index..HEAD + 4 * index + 4].copy_from_slice(&end);
        }
        out
    }

    /// Opens a chunk after checking its structure.
    ///
    /// # Errors
    /// [`BadRecord`] if the bytes are not a chunk with a known layout.
    pub fn decode(record: Bytes) -> Result<Chunk, BadRecord> {
        let damaged = |text: &str| BadRecord::Damaged(text.to_owned());
        match record.first() {
            Some(&LAYOUT) if record.get(1) == Some(&JOB_LAYOUT) => {}
            Some(&newer) if newer >= LAYOUT => return Err(BadRecord::TooNew(newer)),
            _ => return Err(damaged("the record is not a chunk")),
        }
        let head = record.get(2..HEAD).ok_or_else(|| damaged("the chunk has no job count"))?;
        let jobs = head.iter().rev().fold(0, |number, byte| (number << 8) | usize::from(*byte));
        if jobs == 0 || jobs > limits::CHUNK_JOBS_MAX || record.len() < HEAD + 4 * jobs {
            return Err(damaged("the chunk has an invalid job count"));
        }
        let chunk = Chunk { record, jobs };
        let mut end = 0;
        for index in 0..jobs {
            let next = chunk.end(index);
            if next < end + ID_BYTES {
                return Err(damaged("the jobs in the chunk overlap"));
            }
            end = next;
        }
        if HEAD + 4 * jobs + end != chunk.record.len() {
            return Err(damaged("the length of the chunk does not match its jobs"));
        }
        Ok(chunk)
    }

    /// Number of jobs, including deleted ones.
    pub fn jobs(&self) -> usize {
        self.jobs
    }

    fn end(&self, index: usize) -> usize {
        let at = HEAD + 4 * index;
        self.record[at..at + 4].iter().rev().fold(0, |number, byte| (number << 8) | usize::from(*byte))
    }

    /// The bytes of a job, which start with its id.
    fn body(&self, index: usize) -> &[u8] {
        let bodies = HEAD + 4 * self.jobs;
        let begin = if index == 0 { 0 } else { self.end(index - 1) };
        &self.record[bodies + begin..bodies + self.end(index)]
    }

    /// Size of a job in bytes.
    pub fn job_bytes(&self, index: usize) -> usize {
        self.body(index).len()
    }

    /// Size of a job's payload in bytes, without decoding the job.
    pub fn payload_bytes(&self, index: usize) -> Result<usize, BadRecord> {
        payload_bytes_in(self.body(index))
    }

    /// The id of a job, without decoding it.
    pub fn id(&self, index: usize) -> JobId {
        let mut id = [0; ID_BYTES];
        id.copy_from_slice(&self.body(index)[..ID_BYTES]);
        JobId(id)
    }

    /// The index of the job with this id.
    pub fn find(&self, id: &JobId) -> Option<usize> {
        (0..self.jobs).find(|index| self.body(*index)[..ID_BYTES] == id.0)
    }

    /// Decodes a job.
    ///
    /// # Errors
    /// [`BadRecord`] when its bytes are invalid.
    pub fn job(&self, index: usize) -> Result<Job, BadRecord> {
        crate::codec::decode_exact(self.body(index)).map_err(|e| BadRecord::Damaged(e.to_string()))
    }
}

impl Job {
    /// Whether the job only holds the place of a deleted one in a chunk. It has the id and the times of that
    /// job, and none of its data.
    pub fn is_blank(&self) -> bool {
        self.kind.is_empty()
    }
}

fn number(length: usize) -> [u8; 4] {
    // Chunks are far smaller than 4 GiB.
    u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes()
}

/// A bitmap that marks the jobs of a chunk that have been deleted, because they ended or moved to another
/// record.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeletedBitmap(Vec<u64>);

impl DeletedBitmap {
    /// Whether the job is deleted.
    pub fn has(&self, index: usize) -> bool {
        self.0.get(index / 64).is_some_and(|word| (word >> (index % 64)) & 1 == 1)
    }

    /// Marks a job as deleted. Returns `false` if it was already marked.
    pub fn add(&mut self, index: usize) -> bool {
        if self.has(index) {
            return false;
        }
        if self.0.len() <= index / 64 {
            self.0.resize(index / 64 + 1, 0);
        }
        self.0[index / 64] |= 1 << (index % 64);
        true
    }

    /// Number of deleted jobs.
    pub fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Encodes the bitmap.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(1 + 8 * self.0.len());
        out.push(BITMAP_LAYOUT);
        self.0.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
        out.into()
    }

    /// Decodes a bitmap.
    ///
    /// # Errors
    /// [`BadRecord`] if the bytes are not a valid bitmap.
    pub fn decode(record: &[u8]) -> Result<DeletedBitmap, BadRecord> {
        let damaged = || BadRecord::Damaged("invalid bitmap of a chunk's deleted jobs".to_owned());
        match record.split_first() {
            Some((&BITMAP_LAYOUT, words)) => {
                let (words, rest) = words.as_chunks::<8>();
                if !rest.is_empty() || words.len() > limits::CHUNK_JOBS_MAX / 64 {
                    return Err(damaged());
                }
                Ok(DeletedBitmap(words.iter().map(|word| u64::from_le_bytes(*word)).collect()))
            }
            Some((&newer, _)) if newer > BITMAP_LAYOUT => Err(BadRecord::TooNew(newer)),
            _ => Err(damaged()),
        }
    }
}

/// The ids of the jobs of a chunk, as read from the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkIds(Bytes);

impl ChunkIds {
    /// Encodes ids.
    pub fn encode(ids: &[JobId]) -> Bytes {
        let mut out = Vec::with_capacity(1 + ID_BYTES * ids.len());
        out.push(IDS_LAYOUT);
        ids.iter().for_each(|id| out.extend_from_slice(&id.0));
        out.into()
    }

    /// Decodes ids.
    ///
    /// # Errors
    /// [`BadRecord`] if the bytes are not a valid list of ids.
    pub fn decode(record: Bytes) -> Result<ChunkIds, BadRecord> {
        match record.first() {
            Some(&IDS_LAYOUT) if record.len() % ID_BYTES == 1 => Ok(ChunkIds(record.slice(1..))),
            Some(&newer) if newer > IDS_LAYOUT => Err(BadRecord::TooNew(newer)),
            _ => Err(BadRecord::Damaged("invalid list of a chunk's job ids".to_owned())),
        }
    }

    /// The ids.
    pub fn ids(&self) -> impl Iterator<Item = JobId> {
        self.0.as_chunks().0.iter().map(|id| JobId(*id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{JobSpec, Payload};
    use crate::time::Timestamp;

    fn job(n: u8) -> Job {
        let spec = JobSpec::new("work", Payload::json(vec![b'1'; usize::from(n)]));
        Job {
            id: JobId([n; 16]),
            kind: spec.kind,
            payload: spec.payload,
            priority: 0,
            enqueued_at: Timestamp(7),
            run_at: Timestamp(7),
            options: None,
            redelivers: false,
            past: None,
        }
    }

    #[test]
    fn each_job_of_a_chunk_can_be_read_separately() {
        let jobs: Vec<_> = (1..=20).map(job).collect();
        let chunk = Chunk::decode(Chunk::encode(jobs.iter())).unwrap();
        assert_eq!(chunk.jobs(), 20);
        for (index, job) in jobs.iter().enumerate() {
            assert_eq!(chunk.id(index), job.id);
            assert_eq!(chunk.find(&job.id), Some(index));
            assert_eq!(chunk.job(index).as_ref(), Ok(job));
            assert_eq!(chunk.payload_bytes(index), Ok(job.payload.data.len()));
        }
        assert_eq!(chunk.find(&JobId([99; 16])), None);
    }

    #[test]
    fn truncated_or_corrupted_chunk_is_detected() {
        let jobs: Vec<_> = (1..=3).map(job).collect();
        let whole = Chunk::encode(jobs.iter());
        for length in 0..whole.len() {
            assert!(Chunk::decode(whole.slice(..length)).is_err(), "{length} bytes");
        }
        for at in 0..HEAD + 4 * 3 {
            for bit in 0..8 {
                let mut bad = whole.to_vec();
                bad[at] ^= 1 << bit;
                let Ok(chunk) = Chunk::decode(bad.into()) else { continue };
                // A flipped bit in an offset moves a boundary, so the adjacent jobs cannot be decoded.
                assert!((0..chunk.jobs()).any(|index| chunk.job(index).is_err()), "byte {at}, bit {bit}");
            }
        }
    }

    #[test]
    fn chunk_ids_round_trip() {
        let ids = (1..=20).map(|n| JobId([n; 16])).collect::<Vec<_>>();
        let record = ChunkIds::encode(&ids);
        assert_eq!(ChunkIds::decode(record.clone()).unwrap().ids().collect::<Vec<_>>(), ids);
        assert!(ChunkIds::decode(record.slice(..record.len() - 1)).is_err());
        assert!(ChunkIds::decode(Bytes::new()).is_err());
        assert_eq!(ChunkIds::decode(Bytes::from_static(&[2])), Err(BadRecord::TooNew(2)));
    }

    #[test]
    fn deleted_bitmap_round_trips() {
        let mut bitmap = DeletedBitmap::default();
        for index in [0, 63, 64, 1_023] {
            assert!(bitmap.add(index));
            assert!(!bitmap.add(index));
        }
        assert_eq!(bitmap.count(), 4);
        assert_eq!(DeletedBitmap::decode(&bitmap.encode()), Ok(bitmap.clone()));
        assert!(bitmap.has(64) && !bitmap.has(65) && !bitmap.has(5_000));
        assert!(DeletedBitmap::decode(&[1, 2]).is_err() && DeletedBitmap::decode(&[]).is_err());
        assert_eq!(DeletedBitmap::decode(&[2]), Err(BadRecord::TooNew(2)));
    }
}
