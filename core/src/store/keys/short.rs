//! Builds short keys and index values with one allocation.
//!
//! A queue clones each write, so that it can repeat the write after a full disk. The first clone of a
//! [`Bytes`] that was made from a `Vec` allocates a reference count. Here the count and the data share one
//! allocation.

use bytes::Bytes;

/// A buffer of up to [`ShortBytes::CAPACITY`] bytes.
#[derive(Debug, Default)]
pub(super) struct ShortBytes {
    data: [u8; ShortBytes::CAPACITY],
    len: u8,
}

impl ShortBytes {
    /// The keys of jobs, chunks, leases and index entries fit into this many bytes.
    pub(super) const CAPACITY: usize = 31;

    /// Appends `part`. Panics if it does not fit.
    #[inline]
    pub(super) fn put(&mut self, part: &[u8]) {
        self.data[usize::from(self.len)..][..part.len()].copy_from_slice(part);
        self.len += part.len() as u8;
    }

    #[inline]
    pub(super) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for ShortBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data[..usize::from(self.len)]
    }
}
