//! Provides entry points for fuzzing the decoders of the store's files. Each function decodes the input
//! unchanged, and again with a corrected checksum, because random bytes would never get past the checksum. It
//! panics if a decoder accepts invalid input.

use std::path::Path;

use super::manifest::Manifest;
use crate::lsm::{BlockBuilder, BlockIndex, BlockName, BlockRef, Pairs, file_crc};

pub use super::journal::fuzzing::{damaged_journal, journal};
use super::salvage::blocks::{by_id, search};
use super::value_log::ValuePointer;
use crate::cipher::Cipher;

/// The offsets at which the header's checksum starts and ends. They are the same in the manifest and the
/// block index.
const CHECKED_FROM: usize = 12;
const HEAD_BYTES: usize = 16;

/// Checks that a manifest that decodes successfully encodes to the same bytes, apart from an upgraded format
/// number and the checksum.
///
/// # Panics
/// Panics if the check fails.
pub fn manifest(bytes: &[u8]) {
    let path = Path::new("MANIFEST");
    for bytes in [Some(bytes.to_vec()), with_valid_header(b"WINDLMAN", bytes)].into_iter().flatten() {
        if let Ok(manifest) = Manifest::decode(path, &bytes) {
            let (again, format) = (manifest.encode(), 8..16);
            let newest = bytes[format.clone()] == again[format.clone()];
            assert!(newest || manifest.format < super::manifest::FORMAT, "{manifest:?}");
            assert_eq!(again[..format.start], bytes[..format.start], "{manifest:?}");
            assert_eq!(again[format.end..], bytes[format.end..], "{manifest:?}");
        }
    }
}

/// Checks that a block index that decodes successfully encodes to the same bytes, and has ordered keys and
/// correct totals.
///
/// # Panics
/// Panics if the check fails.
pub fn directory(bytes: &[u8]) {
    let path = Path::new("directory-000001");
    for bytes in [Some(bytes.to_vec()), with_valid_header(b"WINDLDIR", bytes)].into_iter().flatten() {
        let expected = if bytes.len() < HEAD_BYTES { 0 } else { file_crc(&bytes) };
        let Ok((directory, retired)) = BlockIndex::decode(path, &bytes, expected, &Cipher::default()) else {
            continue;
        };
        assert_eq!(directory.encode(&retired, &Cipher::default()), bytes, "{directory:?}");
        let mut before: Option<&[u8]> = None;
        let mut sums = (0, 0, 0);
        for (first, block) in directory.iter() {
            assert!(before < Some(first) && first <= &block.last, "blocks overlap: {directory:?}");
            assert_eq!(directory.covering(first), Some(block));
            assert_eq!(directory.covering(&block.last), Some(block));
            before = Some(&block.last);
            sums = (sums.0 + 1, sums.1 + u64::from(block.pairs), sums.2 + u64::from(block.bytes));
        }
        assert_eq!(sums, (directory.blocks(), directory.pairs(), directory.bytes()));
    }
}

/// Checks that decoding a block yields no more pairs than its header states and no more bytes than the input
/// has. A complete block with ordered keys must also encode to the same length.
///
/// # Panics
/// Panics if a check fails.
pub fn block(bytes: &[u8]) {
    search_between(bytes);
    let Some(pairs) = Pairs::new(bytes) else { return };
    let announced = u32::from_le_bytes(bytes[4..8].try_into().expect("an accepted block has a header"));
    let (mut builder, mut count, mut used, mut in_order) = (BlockBuilder::default(), 0, 8, true);
    let mut last: Option<&[u8]> = None;
    for (key, value) in pairs {
        count += 1;
        used += BlockBuilder::pair_bytes(key, value);
        in_order &= last < Some(key);
        last = Some(key);
        if in_order {
            builder.push(key, value);
        }
    }
    assert!(count <= announced && used <= bytes.len(), "{count} of {announced} pairs in {used} bytes");
    if in_order && count == announced && count > 0 {
        assert_eq!(builder.bytes(), used, "the re-encoded block has the same length");
    }
}

/// Checks that a repair finds a block between arbitrary bytes, and does not find its damaged copy.
fn search_between(noise: &[u8]) {
    const BLOCK: &[u8] = b"\x01\0\0\0\x01\0\0\0\x01\0\0\0k\x01\0\0\0v";
    let (name, key, mut index) = (BlockName { id: 1, parts: 1 }, &b"k"[..], BlockIndex::default());
    let (bytes, crc) = (BLOCK.len() as u32, crc32c::crc32c(BLOCK));
    index.insert(key.into(), BlockRef { name, pairs: 1, bytes, crc, last: key.into(), held: Box::default() });
    let log = [noise, BLOCK, &BLOCK[..BLOCK.len() - 1], b"w", noise].concat();
    let found: Vec<_> = search(&log, &index, &by_id(&index)).map(|(_, at)| at).collect();
    assert!(found.contains(&noise.len()) && !found.contains(&(noise.len() + BLOCK.len())), "{found:?}");
}

/// Decodes a reference to a value in the journal.
///
/// # Panics
/// If an accepted reference encodes to other bytes.
pub fn value_pointer(bytes: &[u8]) {
    assert!(ValuePointer::decode(bytes).is_none_or(|pointer| pointer.encode() == bytes));
}

/// Returns the input with valid magic bytes, format and checksum.
fn with_valid_header(magic: &[u8; 8], bytes: &[u8]) -> Option<Vec<u8>> {
    let mut with_valid_header = bytes.to_vec();
    with_valid_header.get_mut(..8)?.copy_from_slice(magic);
    with_valid_header.get_mut(8..CHECKED_FROM)?.copy_from_slice(&1_u32.to_le_bytes());
    with_valid_header.get(HEAD_BYTES..)?;
    let crc = file_crc(&with_valid_header);
    with_valid_header[CHECKED_FROM..HEAD_BYTES].copy_from_slice(&crc.to_le_bytes());
    Some(with_valid_header)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The decoders must accept the headers that the fuzz targets generate, or fuzzing would only exercise
    /// the error paths.
    #[test]
    fn decoders_accept_fuzz_input_after_its_header_is_made_valid() {
        let manifest = with_valid_header(b"WINDLMAN", &[0; 16 + 14 * 8]).expect("long enough");
        assert!(Manifest::decode(Path::new("m"), &manifest).is_ok());
        let directory = with_valid_header(b"WINDLDIR", &[0; 32]).expect("long enough");
        assert!(
            BlockIndex::decode(Path::new("d"), &directory, file_crc(&directory), &Default::default()).is_ok()
        );
        super::manifest(&manifest);
        super::directory(&directory);
    }
}
