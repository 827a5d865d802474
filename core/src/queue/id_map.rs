//! Provides hash maps keyed by ids. Clients choose the ids but do not know the queue's hash seed, so they
//! cannot force collisions. No effect may depend on the iteration order of these maps.

#![expect(
    clippy::disallowed_types,
    reason = "the map is used only for lookups, so its iteration order cannot affect the results"
)]

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher};

use crate::id::JobId;
use crate::retry::mix;

/// A map from job ids to `V`.
pub(crate) type IdMap<V> = KeyMap<JobId, V>;

/// A map from any kind of id to `V`.
pub(crate) type KeyMap<K, V> = HashMap<K, V, IdHash>;

/// Builds hashers from two secret keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IdHash(u64, u64);

impl IdHash {
    pub(super) fn new(seed: u64) -> IdHash {
        IdHash(mix(seed), mix(!seed))
    }
}

impl BuildHasher for IdHash {
    type Hasher = IdHasher;

    fn build_hasher(&self) -> IdHasher {
        IdHasher { keys: *self, hash: 0 }
    }
}

/// Mixes each half of an id with a key, multiplies the halves and folds the product, like the wyhash family.
pub(crate) struct IdHasher {
    keys: IdHash,
    hash: u64,
}

impl Hasher for IdHasher {
    fn write_u128(&mut self, id: u128) {
        let (low, high) = (id as u64 ^ self.keys.0 ^ self.hash, (id >> 64) as u64 ^ self.keys.1);
        let product = u128::from(low) * u128::from(high);
        self.hash = product as u64 ^ (product >> 64) as u64;
    }

    fn write_u64(&mut self, number: u64) {
        self.write_u128(u128::from(number) << 64 | u128::from(number));
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(16) {
            let mut part = [0; 16];
            part[..chunk.len()].copy_from_slice(chunk);
            self.write_u128(u128::from_le_bytes(part));
        }
    }

    fn finish(&self) -> u64 {
        self.hash
    }
}
