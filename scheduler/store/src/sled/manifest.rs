//! Reads and writes the manifest, a small file that names the current block index, the sled directory and the
//! start of the journal. Replacing it completes a checkpoint.

use std::io;
use std::path::Path;

use windlass_core::store::Epoch;

use super::files;
use super::journal::{Lsn, ReplayStart};
use crate::Damage;
use crate::cipher::{Fingerprint, Fingerprints};
use crate::lsm::{BlockId, ByteReader, GuardedRegions, file_crc};

/// The manifest's file name.
pub(super) const FILE: &str = "MANIFEST";
const MAGIC: [u8; 8] = *b"WINDLMAN";
/// Format version of the whole data directory. A newer format is refused. An older format is read, and
/// upgraded before anything else is written. Format 2 added chunks of ready jobs and batches of lease
/// records, format 3 added chunks of scheduled jobs, and format 4 added blocks that refer to values in the
/// journal.
pub(super) const FORMAT: u32 = 4;
/// The format of a store that has been encrypted. Its manifest ends with the fingerprints of its keys.
const FORMAT_ENCRYPTED: u32 = 5;
const FORMAT_OLDEST: u32 = 1;
/// Size of the header, which holds the magic bytes, the format and the checksum.
const HEAD_BYTES: usize = 16;

/// The content of the manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Manifest {
    /// The format in which the manifest was read. It is always written in the newest format.
    pub(super) format: u32,
    /// All key prefixes of newer features (guarded regions) that the store has ever used. A Windlass version
    /// that does not know one of them refuses to open the store.
    pub(super) guarded: GuardedRegions,
    /// A random number that identifies the store and is included in the journal's checksums.
    pub(super) salt: u64,
    /// Epoch of the process that wrote the manifest. Later epochs are recorded in the journal.
    pub(super) epoch: Epoch,
    /// The LSN of the last record that has been checkpointed into blocks.
    pub(super) checkpoint_lsn: Lsn,
    /// The position at which the journal replay begins.
    pub(super) start: ReplayStart,
    /// A log sequence number that is known to be durable, so the replay must reach it. After a clean shutdown
    /// or an idle period, it is the number of the journal's last record. Otherwise later records may follow.
    pub(super) end_lsn: Lsn,
    /// The sequence number, length and checksum of the current block index file.
    pub(super) directory: u64,
    pub(super) directory_bytes: u64,
    pub(super) directory_crc: u32,
    /// The number `N` in the name of the current sled directory, `rest-N`.
    pub(super) rest: u64,
    /// The block size, from which sled's segment size is derived.
    pub(super) block_bytes: u32,
    /// The next unused block id. Blocks in sled with this or a higher id belong to an unfinished checkpoint.
    pub(super) next_block: BlockId,
    /// The total numbers of blocks and pairs, which are checked against the block index.
    pub(super) blocks: u64,
    pub(super) pairs: u64,
    /// The keys that any file of the store may need.
    pub(super) keys: Fingerprints,
}

/// The error returned when the manifest cannot be replaced.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    /// The old manifest is still in place.
    #[error("{0}")]
    Untouched(io::Error),
    /// A power cut may leave either the old or the new manifest, so the files of both must be kept.
    #[error("cannot determine whether the old or the new manifest is on disk: {0}")]
    Unknown(io::Error),
}

impl Manifest {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        out.extend_from_slice(&MAGIC);
        let format = if self.keys.is_empty() { FORMAT } else { FORMAT_ENCRYPTED };
        out.extend_from_slice(&self.guarded.mark(format).to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        let numbers = [
            self.salt,
            self.epoch,
            self.checkpoint_lsn,
            self.start.segment,
            self.start.lsn,
            self.end_lsn,
            self.directory,
            self.directory_bytes,
            u64::from(self.directory_crc),
            self.rest,
            u64::from(self.block_bytes),
            self.next_block,
            self.blocks,
            self.pairs,
        ];
        for number in numbers {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend(self.keys.iter().flat_map(|key| key.0.to_le_bytes()));
        let crc = file_crc(&out);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes a manifest.
    pub(super) fn decode(path: &Path, bytes: &[u8]) -> Result<Manifest, Damage> {
        let damage = |what: &str| Damage::new(path, 0, what);
        let head =
            bytes.get(..HEAD_BYTES).ok_or_else(|| damage("the manifest is shorter than its header"))?;
        if head[..8] != MAGIC {
            return Err(damage("the file is not a manifest"));
        }
        if head[12..16] != file_crc(bytes).to_le_bytes() {
            return Err(damage("the manifest's checksum does not match"));
        }
        let found = u32::from_le_bytes(head[8..12].try_into().expect("the slice has four bytes"));
        let (format, guarded) = GuardedRegions::split(found, FORMAT_ENCRYPTED)
            .map_err(|refusal| Damage::new(path, 8, format!("the store {refusal}")))?;
        if format < FORMAT_OLDEST {
            return Err(damage("the manifest has an invalid format number"));
        }
        Manifest::decode_body(format, guarded, &bytes[HEAD_BYTES..])
            .ok_or_else(|| damage("the manifest has invalid content"))
    }

    fn decode_body(format: u32, guarded: GuardedRegions, bytes: &[u8]) -> Option<Manifest> {
        let mut reader = ByteReader::new(bytes);
        let manifest = Manifest {
            format,
            guarded,
            salt: reader.u64()?,
            epoch: reader.u64()?,
            checkpoint_lsn: reader.u64()?,
            start: ReplayStart { segment: reader.u64()?, lsn: reader.u64()? },
            end_lsn: reader.u64()?,
            directory: reader.u64()?,
            directory_bytes: reader.u64()?,
            directory_crc: u32::try_from(reader.u64()?).ok()?,
            rest: reader.u64()?,
            block_bytes: u32::try_from(reader.u64()?).ok()?,
            next_block: reader.u64()?,
            blocks: reader.u64()?,
            pairs: reader.u64()?,
            keys: std::iter::from_fn(|| reader.u32().map(Fingerprint)).collect(),
        };
        (reader.is_empty() && manifest.keys.is_empty() != (format == FORMAT_ENCRYPTED)).then_some(manifest)
    }

    /// Replaces the store's manifest.
    pub(super) fn write(&self, dir: &Path) -> Result<(), WriteError> {
        let path = dir.join(FILE);
        let temporary = files::write_beside(&path, &self.encode()).map_err(WriteError::Untouched)?;
        files::install(&temporary, &path).map_err(WriteError::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_with_any_flipped_bit_or_truncation_is_rejected() {
        let manifest = Manifest {
            format: FORMAT_ENCRYPTED,
            guarded: GuardedRegions::default(),
            salt: 1,
            epoch: 2,
            checkpoint_lsn: 3,
            start: ReplayStart { segment: 4, lsn: 5 },
            end_lsn: 6,
            directory: 7,
            directory_bytes: 8,
            directory_crc: 9,
            rest: 10,
            block_bytes: 11,
            next_block: 12,
            blocks: 13,
            pairs: 14,
            keys: [Fingerprint::NONE, Fingerprint(15)].into(),
        };
        let bytes = manifest.encode();
        assert_eq!(Manifest::decode(Path::new(FILE), &bytes), Ok(manifest));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::decode(Path::new(FILE), &damaged).is_err(), "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert!(Manifest::decode(Path::new(FILE), &bytes[..length]).is_err(), "length {length}");
        }
    }

    #[test]
    fn older_manifest_format_is_accepted_and_newer_format_is_rejected() {
        let manifest = Manifest::decode_body(FORMAT, GuardedRegions::default(), &[0; 14 * 8]).unwrap();
        let with_format = |format: u32| {
            let mut bytes = manifest.encode();
            bytes[8..12].copy_from_slice(&format.to_le_bytes());
            let crc = file_crc(&bytes);
            bytes[12..16].copy_from_slice(&crc.to_le_bytes());
            Manifest::decode(Path::new(FILE), &bytes)
        };
        for older in FORMAT_OLDEST..FORMAT {
            assert_eq!(with_format(older), Ok(Manifest { format: older, ..manifest.clone() }));
        }
        let refusal = with_format(FORMAT_ENCRYPTED + 1).unwrap_err().to_string();
        assert!(refusal.contains("format 6") && refusal.contains("later"), "{refusal}");
    }
}
