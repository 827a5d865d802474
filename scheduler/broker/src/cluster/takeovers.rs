//! Tells a replaced owner through the gossip that its term has ended. If it cannot reach the database, it
//! would otherwise keep its clients away from the new owner.
//!
//! The notice is an HMAC with the nonce of that term, so only a node that has read the leader row can send
//! it.

use std::cell::RefCell;
use std::collections::VecDeque;

use windlass_core::cluster::Nonce;
use windlass_core::limits::NAMESPACES_MAX;

use super::{Cluster, facts, proof};

/// The gossip keys of the notices. One value would be too long for those of all namespaces.
const KEYS: [&str; 5] = ["ended-1", "ended-2", "ended-3", "ended-4", "ended-5"];
const NOTICE_BYTES: usize = 16;
const NOTICES_PER_KEY: usize = facts::FACT_BYTES_MAX / (NOTICE_BYTES + 1);
const _: () = assert!(KEYS.len() * NOTICES_PER_KEY >= NAMESPACES_MAX);

/// The notices of the last terms that this node has ended by a claim.
#[derive(Default)]
pub struct Takeovers(RefCell<VecDeque<String>>);

fn notice(term: Nonce) -> String {
    // No node has an empty name, so this is not the proof of an address.
    proof(term, "", "replaced")[..NOTICE_BYTES].to_owned()
}

impl Takeovers {
    /// Announces that the term with this nonce has ended.
    pub fn announce(&self, cluster: &Cluster, term: Nonce) {
        let mut notices = self.0.borrow_mut();
        notices.push_front(notice(term));
        notices.truncate(NAMESPACES_MAX);
        let mut values = notices.make_contiguous().chunks(NOTICES_PER_KEY).map(|some| some.join(" "));
        cluster.set_all(KEYS.map(|key| (key, values.next().unwrap_or_default())));
    }

    /// Whether a live node has announced the end of the term with this nonce.
    pub fn has_ended(cluster: &Cluster, term: Nonce) -> bool {
        let (wanted, members) = (notice(term), cluster.members());
        let mut values =
            members.iter().flat_map(|member| KEYS.iter().filter_map(|key| member.facts.get(*key)));
        values.any(|value| value.split(' ').any(|notice| notice == wanted))
    }
}
