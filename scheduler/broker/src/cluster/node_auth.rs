//! Authenticates nodes before their addresses are given to clients. Each node must prove in the gossip that
//! it can read the leader row in the database.
//!
//! A worker, which has the gossip key, could announce fake nodes, and clients would send their access tokens
//! to those nodes. Each node therefore publishes an HMAC of its name and native address. The key is the nonce
//! in the leader row, which can only be read from the database. A new owner writes a new nonce, but an HMAC
//! that was already accepted stays valid as long as the node keeps its address.

use std::collections::BTreeMap;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use windlass_core::cluster::{Nonce, ShardNo, rank};
use windlass_core::id::NodeName;
use windlass_core::limits;
use windlass_core::wire::NodeAt;

use super::facts;
use super::membership::Membership;

/// Returns the HMAC of a node's name and native address.
pub(crate) fn proof(nonce: Nonce, name: &str, native: &str) -> String {
    let proof = <Hmac<Sha256> as KeyInit>::new_from_slice(&nonce.0.to_be_bytes());
    let mut proof = proof.expect("HMAC accepts a key of any length");
    proof.update(b"windlass node");
    proof.update(name.as_bytes());
    proof.update(&[0]);
    proof.update(native.as_bytes());
    hex::encode(proof.finalize().into_bytes())
}

/// The authenticated nodes by name.
#[derive(Debug, Clone, Default)]
pub(crate) struct AuthenticatedNodes {
    /// The current and the previous nonce. Both are accepted, because nodes read a new nonce at different
    /// times.
    nonces: [Option<Nonce>; 2],
    natives: BTreeMap<NodeName, String>,
}

impl AuthenticatedNodes {
    /// Sets the nonce read from the leader row.
    pub(crate) fn read(&mut self, nonce: Nonce) {
        if self.nonces[0] != Some(nonce) {
            self.nonces = [Some(nonce), self.nonces[0]];
        }
    }

    /// Verifies the HMACs that the live members publish. Removes nodes that have left, and nodes that changed
    /// their address without publishing a valid HMAC.
    pub(crate) fn update(&mut self, membership: &Membership) {
        let before = std::mem::take(&mut self.natives);
        for member in membership.live.values().filter(|member| member.role == facts::SERVER) {
            let Ok(name) = NodeName::new(&member.id) else { continue };
            let native = facts::text(&member.facts, facts::NATIVE);
            let published = facts::text(&member.facts, facts::PROOF);
            let proves = |nonce: &Nonce| published == proof(*nonce, name.as_str(), &native);
            let fits = !native.is_empty() && native.len() <= limits::NODE_ADDRESS_BYTES_MAX;
            if fits && (before.get(&name) == Some(&native) || self.nonces.iter().flatten().any(proves)) {
                self.natives.insert(name, native);
            }
            // Only authenticated nodes count towards the node limit. Otherwise forged gossip members could
            // displace real nodes.
            if self.natives.len() == limits::CLUSTER_NODES_MAX {
                break;
            }
        }
    }

    /// Returns all nodes except `me`, in the order in which they would take over as owner.
    pub(crate) fn others(&self, shard: ShardNo, me: &NodeName) -> Vec<NodeAt> {
        let mut others: Vec<_> = self.natives.iter().filter(|(name, _)| *name != me).collect();
        others.sort_by_key(|(name, _)| rank(shard, name, self.natives.keys()));
        let node =
            |(name, native): (&NodeName, &String)| NodeAt { name: name.to_string(), native: native.clone() };
        others.into_iter().take(limits::NODES_TOLD_MAX).map(node).collect()
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::time::Now;

    use super::super::membership::MemberFacts;
    use super::*;

    const NONCES: [Nonce; 4] = [Nonce(1), Nonce(2), Nonce(3), Nonce(4)];

    fn member_facts(id: &str, native: &str, proof_text: &str) -> MemberFacts {
        let facts = [("role", "server"), ("native", native), ("vouch", proof_text)];
        let facts = facts.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        MemberFacts { id: id.to_owned(), addr: "127.0.0.1:7422".parse().unwrap(), facts }
    }

    fn membership_of(all: Vec<MemberFacts>) -> Membership {
        Membership::default().update(all, Now::default())
    }

    fn names(authenticated: &AuthenticatedNodes) -> Vec<String> {
        let mut names: Vec<_> =
            authenticated.others(0, &"me".parse().unwrap()).into_iter().map(|node| node.name).collect();
        names.sort();
        names
    }

    #[test]
    fn only_nodes_with_a_valid_hmac_are_advertised_to_clients() {
        let mut authenticated = AuthenticatedNodes::default();
        authenticated.read(NONCES[0]);
        let good = proof(NONCES[0], "b", "b:1");
        authenticated.update(&membership_of(vec![
            member_facts("me", "me:1", &proof(NONCES[0], "me", "me:1")),
            member_facts("b", "b:1", &good),
            // The following entries are invalid. In order, they have an HMAC keyed with another database's
            // nonce, an HMAC for another address, an HMAC for another name, no HMAC (an old version), and no
            // native address.
            member_facts("c", "c:1", &proof(NONCES[1], "c", "c:1")),
            member_facts("d", "evil:1", &proof(NONCES[0], "d", "d:1")),
            member_facts("e", "b:1", &good),
            member_facts("f", "f:1", ""),
            member_facts("g", "", &proof(NONCES[0], "g", "")),
        ]));
        assert_eq!(names(&authenticated), ["b"]);
    }

    #[test]
    fn forged_gossip_members_do_not_displace_authenticated_nodes() {
        let mut authenticated = AuthenticatedNodes::default();
        authenticated.read(NONCES[0]);
        let invented =
            (0..limits::CLUSTER_NODES_MAX).map(|n| member_facts(&format!("a{n}"), "a:1", "nothing"));
        let genuine = member_facts("b", "b:1", &proof(NONCES[0], "b", "b:1"));
        authenticated.update(&membership_of(invented.chain([genuine]).collect()));
        assert_eq!(names(&authenticated), ["b"]);
    }

    #[test]
    fn node_stays_authenticated_after_a_failover_unless_its_address_changes() {
        let mut authenticated = AuthenticatedNodes::default();
        authenticated.read(NONCES[0]);
        let b = || member_facts("b", "b:1", &proof(NONCES[0], "b", "b:1"));
        // Node `c` signs with the second nonce. It is accepted once this node has read that nonce, and stays
        // accepted after later nonces have replaced it.
        let c = || member_facts("c", "c:1", &proof(NONCES[1], "c", "c:1"));
        authenticated.update(&membership_of(vec![b(), c()]));
        assert_eq!(names(&authenticated), ["b"]);
        for nonce in &NONCES[1..] {
            authenticated.read(*nonce);
            authenticated.update(&membership_of(vec![b(), c()]));
            assert_eq!(names(&authenticated), ["b", "c"], "{nonce:?}");
        }
        authenticated
            .update(&membership_of(vec![member_facts("b", "b:2", &proof(NONCES[0], "b", "b:2")), c()]));
        assert_eq!(names(&authenticated), ["c"], "an old nonce cannot authenticate a new address");
        authenticated.update(&membership_of(Vec::new()));
        authenticated.update(&membership_of(vec![c()]));
        assert!(names(&authenticated).is_empty());
    }

    #[test]
    fn peer_list_is_limited_in_length_and_sorted_in_takeover_order() {
        let mut authenticated = AuthenticatedNodes::default();
        authenticated.read(NONCES[0]);
        let native = |n: usize| format!("n{n}:1");
        let node = |n: usize| {
            member_facts(&format!("n{n}"), &native(n), &proof(NONCES[0], &format!("n{n}"), &native(n)))
        };
        authenticated.update(&membership_of((0..40).map(node).collect()));
        let me: NodeName = "n7".parse().unwrap();
        let others = authenticated.others(0, &me);
        assert_eq!(others.len(), limits::NODES_TOLD_MAX);
        let all: Vec<NodeName> = (0..40).map(|n| format!("n{n}").parse().unwrap()).collect();
        let places: Vec<usize> =
            others.iter().map(|node| rank(0, &node.name.parse().unwrap(), &all)).collect();
        assert!(places.is_sorted() && others.iter().all(|node| node.name != "n7"), "{places:?}");
    }
}
