//! Implements the Bloom filters (Bloom 1970) over the ids in the store. An enqueue reads the store only for
//! ids that are really there and for about one in a thousand new ids, even behind a backlog of millions.
//!
//! The main filter grows as needed. Ids cannot be removed from it, so the queue rebuilds it from time to
//! time. If the time-based ids of a chunk were generated together, they go into a small [`ChunkIdFilter`]
//! instead, which is checked only for ids with a matching timestamp. Any other ids of that chunk still go
//! into the main filter.

use crate::id::JobId;
use crate::retry::mix;

/// Bits per id in the main filter. With seven probes per block, the false positive rate is about 1 in 1,000.
/// Each false positive blocks the queue for one read from the store. With only ten bits per id, these reads
/// took a third of the enqueue time when the backlog was large.
const BITS_PER_ID: usize = 16;
const PROBES: u32 = 7;
/// The number of words in a block. A block is one cache line, so a lookup costs one cache miss (Putze,
/// Sanders, Singler 2007).
const BLOCK_WORDS: usize = 8;
/// The number of cache lines to prefetch together. A core can have ten to sixteen misses outstanding.
const LINES_AT_ONCE: usize = 16;
/// The capacity of the first slice, in ids. Each further slice is twice as large.
const FIRST_SLICE_IDS: usize = 1 << 14;
/// Up to this many ids are kept in a list instead. The first slice takes 32 KiB, which is more than all the
/// rest of a small queue, and after a restart every queue with a job has an id in its filter.
const LISTED_IDS_MAX: usize = 1 << 10;

/// Bits per id in a chunk's filter, for a false positive rate of about 1 in 7,000. The rate is lower than
/// that of the main filter because a lookup may check several chunks.
const CHUNK_BITS_PER_ID: usize = 20;
const CHUNK_PROBES: u64 = 8;
/// The minimum size of a chunk's filter, in words. In a smaller filter the probes of an id would collide too
/// often.
const CHUNK_WORDS_MIN: usize = 8;

/// A Bloom filter over the ids of one chunk, small enough for the L1 cache.
#[derive(Debug, Clone)]
pub(crate) struct ChunkIdFilter(Box<[u64]>);

impl ChunkIdFilter {
    pub(crate) fn new(ids: impl ExactSizeIterator<Item = IdHashes>) -> ChunkIdFilter {
        ChunkIdFilter::with_bits(ids, CHUNK_BITS_PER_ID)
    }

    #[inline]
    pub(crate) fn with_bits(
        ids: impl ExactSizeIterator<Item = IdHashes>,
        bits_per_id: usize,
    ) -> ChunkIdFilter {
        let mut id_filter =
            ChunkIdFilter(vec![0; (ids.len() * bits_per_id).div_ceil(64).max(CHUNK_WORDS_MIN)].into());
        for id in ids {
            for (word, bit) in id_filter.probes(id) {
                id_filter.0[word] |= bit;
            }
        }
        id_filter
    }

    /// Whether the filter may contain the id. False positives are possible, false negatives are not.
    pub(crate) fn may_hold(&self, id: IdHashes) -> bool {
        self.probes(id).all(|(word, bit)| self.0[word] & bit != 0)
    }

    /// Derives the bit positions of an id from two hashes (Kirsch and Mitzenmacher 2006).
    fn probes(&self, (first, step): IdHashes) -> impl Iterator<Item = (usize, u64)> + use<> {
        let bits = 64 * self.0.len() as u64;
        (0..CHUNK_PROBES).map(move |probe| {
            let hash = first.wrapping_add(probe.wrapping_mul(step));
            let bit = (u128::from(hash) * u128::from(bits)) >> 64;
            ((bit / 64) as usize, 1 << (bit % 64))
        })
    }
}

/// A blocked Bloom filter that grows by adding slices.
#[derive(Debug, Clone)]
pub(crate) struct IdFilter {
    seed: u64,
    /// The sorted ids, for as long as there is no slice.
    listed: Vec<JobId>,
    slices: Vec<FilterSlice>,
}

#[derive(Debug, Clone)]
struct FilterSlice {
    blocks: Vec<[u64; BLOCK_WORDS]>,
    ids: usize,
    ids_max: usize,
    /// The largest id in the slice. New time-based ids are larger than those of all full slices, so a lookup
    /// saves a cache miss for each of these.
    largest: JobId,
}

impl IdFilter {
    pub(crate) fn new(seed: u64) -> IdFilter {
        IdFilter { seed, listed: Vec::new(), slices: Vec::new() }
    }

    pub(crate) fn insert(&mut self, id: &JobId) {
        if self.slices.is_empty() && self.add_to_list(std::slice::from_ref(id)) {
            return;
        }
        let (block, bits) = hashes(self.seed, id);
        let slice = self.slice_with_room();
        slice.ids += 1;
        slice.largest = slice.largest.max(*id);
        slice.set(slice.block_of(block), bits);
    }

    pub(crate) fn insert_all(&mut self, ids: &[JobId]) {
        if !(self.slices.is_empty() && self.add_to_list(ids)) {
            self.add_to_slices(ids);
        }
    }

    /// Adds the ids to the list. If they do not fit, moves the list to a slice instead and returns `false`.
    fn add_to_list(&mut self, ids: &[JobId]) -> bool {
        if self.listed.len() + ids.len() > LISTED_IDS_MAX {
            let listed = std::mem::take(&mut self.listed);
            self.add_to_slices(&listed);
            return false;
        }
        for id in ids {
            // Time-based ids mostly arrive in order.
            if self.listed.last().is_none_or(|last| last < id) {
                self.listed.push(*id);
            } else if let Err(index) = self.listed.binary_search(id) {
                self.listed.insert(index, *id);
            }
        }
        true
    }

    /// The cache lines of the ids are prefetched before the first write, so that the cache misses overlap.
    fn add_to_slices(&mut self, mut ids: &[JobId]) {
        while !ids.is_empty() {
            let seed = self.seed;
            let slice = self.slice_with_room();
            let (together, later) = ids.split_at(ids.len().min(slice.ids_max - slice.ids).min(LINES_AT_ONCE));
            slice.ids += together.len();
            let mut places = [(0, 0); LINES_AT_ONCE];
            for (place, id) in places.iter_mut().zip(together) {
                let (block, bits) = hashes(seed, id);
                slice.largest = slice.largest.max(*id);
                *place = (slice.block_of(block), bits);
                std::hint::black_box(slice.blocks[place.0][0]);
            }
            places[..together.len()].iter().for_each(|(block, bits)| slice.set(*block, *bits));
            ids = later;
        }
    }

    /// Returns the last slice, after appending a new slice if the last is full.
    fn slice_with_room(&mut self) -> &mut FilterSlice {
        if self.slices.last().is_none_or(|slice| slice.ids == slice.ids_max) {
            let ids_max = FIRST_SLICE_IDS << self.slices.len();
            let blocks = (ids_max * BITS_PER_ID).div_ceil(64 * BLOCK_WORDS);
            let blocks = vec![[0; BLOCK_WORDS]; blocks];
            self.slices.push(FilterSlice { blocks, ids: 0, ids_max, largest: JobId([0; 16]) });
        }
        self.slices.last_mut().expect("the filter has at least one slice")
    }

    /// Whether the filter may contain the id. False positives are possible, false negatives are not.
    pub(crate) fn may_hold(&self, id: &JobId) -> bool {
        if self.slices.is_empty() {
            return self
                .listed
                .last()
                .is_some_and(|last| id <= last && self.listed.binary_search(id).is_ok());
        }
        let (block, bits) = hashes(self.seed, id);
        self.slices.iter().filter(|slice| *id <= slice.largest).any(|slice| {
            let block = &slice.blocks[slice.block_of(block)];
            probes(bits).all(|(word, bit)| block[word] & bit != 0)
        })
    }

    /// Whether the filter contains no ids.
    pub(crate) fn is_empty(&self) -> bool {
        self.slices.is_empty() && self.listed.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.listed.clear();
        self.slices.clear();
    }
}

/// Two hashes of an id.
pub(crate) type IdHashes = (u64, u64);

/// Returns two hashes of an id. The main filter uses the first to select a block and the second to select
/// bits in it.
pub(crate) fn hashes(seed: u64, id: &JobId) -> IdHashes {
    let id = u128::from_be_bytes(id.0);
    let a = mix(seed ^ (id >> 64) as u64).wrapping_add(id as u64);
    (mix(a), mix(a ^ seed))
}

impl FilterSlice {
    fn set(&mut self, block: usize, bits: u64) {
        for (word, bit) in probes(bits) {
            self.blocks[block][word] |= bit;
        }
    }

    /// Maps a hash uniformly to a block, without a division.
    fn block_of(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.blocks.len() as u128) >> 64) as usize
    }
}

/// Returns the bit positions of an id within its block. Each uses nine bits of the hash.
fn probes(hash: u64) -> impl Iterator<Item = (usize, u64)> {
    (0..PROBES).map(move |probe| {
        let bit = (hash >> (9 * probe)) & 511;
        ((bit / 64) as usize, 1 << (bit % 64))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Timestamp;

    #[test]
    fn job_id_bloom_filter_has_no_false_negatives_and_few_false_positives() {
        let mut filter = IdFilter::new(7);
        let id = |n: u64| JobId::v7(Timestamp(n / 10), u128::from(mix(n)) << 64 | u128::from(mix(!n)));
        (0..50_000).for_each(|n| filter.insert(&id(n)));
        let more = (50_000..100_000).map(id).collect::<Vec<_>>();
        more.chunks(999).for_each(|some| filter.insert_all(some));
        assert!((0..100_000).all(|n| filter.may_hold(&id(n))));
        assert!(!(100_000..200_000).any(|n| filter.may_hold(&id(n))), "later ids never match");
        let early = |n: u64| JobId::v7(Timestamp(0), u128::from(mix(n)) << 64 | u128::from(mix(!n)));
        let false_positives = (100_000..200_000).filter(|n| filter.may_hold(&early(*n))).count();
        assert!(false_positives < 600, "{false_positives} false positives in 100,000 lookups");
        filter.clear();
        assert!(!filter.may_hold(&id(1)));
    }

    #[test]
    fn few_ids_need_no_slice_and_are_still_found_once_there_is_one() {
        let id = |n: usize| JobId(u128::from(mix(n as u64)).to_be_bytes());
        for batch in [1, 100, LISTED_IDS_MAX + 1] {
            let (mut filter, mut count) = (IdFilter::new(7), 0);
            while count <= LISTED_IDS_MAX {
                assert!(filter.slices.is_empty() && !filter.may_hold(&id(count)));
                match &(count..count + batch).map(id).collect::<Vec<_>>()[..] {
                    [only] => filter.insert(only),
                    ids => filter.insert_all(ids),
                }
                count += batch;
                assert!(!filter.is_empty() && (0..count).all(|n| filter.may_hold(&id(n))));
            }
            assert_eq!((filter.slices.len(), filter.listed.capacity()), (1, 0));
        }
    }

    #[test]
    fn per_chunk_bloom_filter_has_no_false_negatives_and_few_false_positives() {
        let id = |n: u64| JobId::v7(Timestamp(7), u128::from(mix(n)) << 64 | u128::from(mix(!n)));
        for jobs in [1, 16, 1_024] {
            let ids = (0..jobs).map(id).collect::<Vec<_>>();
            let id_filter = ChunkIdFilter::new(ids.iter().map(|id| hashes(3, id)));
            assert!(ids.iter().all(|id| id_filter.may_hold(hashes(3, id))));
            let false_positives =
                (jobs..jobs + 100_000).filter(|n| id_filter.may_hold(hashes(3, &id(*n)))).count();
            assert!(
                false_positives < 60,
                "{false_positives} false positives in 100,000 lookups in a filter of {jobs} ids"
            );
        }
    }
}
