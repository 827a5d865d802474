//! The entry point to the gossip's decoder for fuzz tests. It panics if the decoder violates an invariant.

use std::net::{Ipv4Addr, SocketAddr};

use windlass_core::time::{Mono, Now, Timestamp};

use super::membership::{MemberFacts, Membership};
use super::{facts, node_from_facts};

/// Reads successive states of a gossiping node. Zero bytes separate the states, and each line is a fact of
/// the form `name=value`. The node's load must be a number that JSON can hold.
pub fn gossip_facts(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let now = Now { wall: Timestamp(1_780_000_000_000), mono: Mono(0) };
    let (mut membership, addr) = (Membership::default(), SocketAddr::from((Ipv4Addr::LOCALHOST, 1)));
    for state in text.split('\0').take(8) {
        let facts = facts::keep(state.lines().filter_map(|line| line.split_once('=')));
        let node = node_from_facts("node", &facts);
        assert!(facts.len() <= facts::FACTS_MAX && node.rate.is_finite() && node.rate >= 0.0, "{node:?}");
        membership = membership.update(vec![MemberFacts { id: node.name, addr, facts }], now);
        assert!(membership.live.len() == 1 && membership.gone.is_empty());
    }
}
