//! Decides which standby tries to claim a shard first, by rendezvous hashing (Thaler, Ravishankar 1998) of
//! the shard and the node name.

use std::cmp::Reverse;

use super::ShardNo;
use crate::id::NodeName;

/// Returns the position of node `me` among the nodes `others` for a shard, starting at 0. Nodes that see the
/// same set of nodes compute the same order, and a node that joins or leaves does not reorder the rest.
/// `others` may contain `me`.
///
/// ```
/// use windlass_core::{cluster::rank, id::NodeName};
/// let [a, b]: [NodeName; 2] = ["a", "b"].map(|name| name.parse().unwrap());
/// assert_eq!(rank(0, &a, [&b]) + rank(0, &b, [&a]), 1);
/// ```
pub fn rank<'a>(shard: ShardNo, me: &NodeName, others: impl IntoIterator<Item = &'a NodeName>) -> usize {
    // Sort by descending weight, and break ties by name.
    let place = |name: &'a NodeName| (Reverse(weight(shard, name)), name);
    let mine = (Reverse(weight(shard, me)), me);
    others.into_iter().filter(|other| place(other) < mine).count()
}

/// A node's weight for a shard. Nodes of different versions must compute the same value, so the function must
/// never change. The standard library's hashers do not guarantee that.
///
/// The weight is the 64-bit FNV-1a hash (Fowler, Noll, Vo) of the shard's number (little-endian) and the
/// name. Names differ mostly in their last bytes, which hardly affect FNV's upper bits, so the result is
/// mixed with the finalizer of `SplitMix64` (Steele, Lea, Flood 2014).
fn weight(shard: ShardNo, name: &NodeName) -> u64 {
    let bytes = shard.to_le_bytes().into_iter().chain(name.as_str().bytes());
    let mut z = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn names(count: usize) -> BTreeSet<NodeName> {
        (0..count).map(|i| format!("node-{i}").parse().unwrap()).collect()
    }

    /// Nodes of different versions must compute the same weights.
    #[test]
    fn node_weights_match_the_golden_values() {
        let weight = |shard, name: &str| weight(shard, &name.parse().unwrap());
        assert_eq!(
            [weight(0, "a"), weight(0, "node-1"), weight(1, "node-1"), weight(258, "10.0.0.7:7911")],
            [
                4_409_999_508_967_373_354,
                4_422_082_322_857_363_119,
                8_724_833_512_801_402_612,
                5_529_954_320_482_573_446
            ]
        );
    }

    #[test]
    fn every_node_gets_a_distinct_rank() {
        for count in 1..=9 {
            let names = names(count);
            let places: BTreeSet<usize> = names.iter().map(|me| rank(7, me, &names)).collect();
            assert_eq!(places, (0..count).collect());
        }
    }

    #[test]
    fn removing_a_node_keeps_the_order_of_the_remaining_nodes() {
        let all = names(6);
        let order = |names: &BTreeSet<NodeName>| {
            let mut order: Vec<NodeName> = names.iter().cloned().collect();
            order.sort_by_key(|name| rank(0, name, names));
            order
        };
        for gone in &all {
            let fewer: BTreeSet<NodeName> = all.iter().filter(|name| *name != gone).cloned().collect();
            let expected: Vec<NodeName> = order(&all).into_iter().filter(|name| name != gone).collect();
            assert_eq!(order(&fewer), expected);
        }
    }

    /// With a thousand shards and four nodes, each node ranks first for about a quarter of the shards.
    #[test]
    fn shards_are_spread_evenly_over_nodes() {
        let names = names(4);
        for me in &names {
            let first = (0..1_000).filter(|shard| rank(*shard, me, &names) == 0).count();
            assert!((200..300).contains(&first), "{me} is first for {first} of 1,000 shards");
        }
    }
}
