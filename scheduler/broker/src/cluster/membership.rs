//! Derives the live members of the cluster, and the nodes that left recently, from the gossip. The module
//! does no I/O and takes the time as an argument.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use windlass_core::requests::NodeState;
use windlass_core::time::{Now, Timestamp};

use super::facts::{self, Facts};

/// How long a node stays in the node list after it has left, in milliseconds. This is long enough for an
/// on-call operator to see which node is missing.
const GONE_MS_MAX: u64 = 60 * 60 * 1_000;
/// Maximum number of departed nodes that are listed.
const GONE_MAX: usize = 16;
/// Controls how fast the estimated clock skew decreases. Network delay makes a remote clock appear behind,
/// never ahead, so the largest sample is the best estimate. A smaller sample lowers the estimate by an eighth
/// of the difference, so that a corrected clock is eventually noticed.
const SKEW_DECAY_DIVISOR: i64 = 8;

/// A live member of the gossip.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's stable id.
    pub id: String,
    /// The role that the member reports, normally `server` or `worker`.
    pub role: String,
    /// The member's gossip address.
    pub addr: SocketAddr,
    /// The key-value pairs that the member publishes. See [`facts`].
    pub facts: Facts,
    /// When one of the member's published values last changed. Nodes send a heartbeat every second, but
    /// workers publish their values only once.
    pub heard: Now,
    /// How far the member's wall clock is ahead of this node's, in milliseconds. `None` if it does not
    /// publish its clock.
    pub skew_ms: Option<i64>,
}

/// A node that was live and has left or died.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Departed {
    /// The node's last known state.
    pub member: Member,
    /// When the node was found to be missing.
    pub at: Timestamp,
}

/// The live members of the cluster and the nodes that left recently.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The live members, this node included.
    pub live: BTreeMap<String, Member>,
    /// Nodes that left, most recent first. Workers are not listed, because it is normal for them to leave.
    pub gone: Vec<Departed>,
    /// Number of members listed in gossip messages, including those that died in the last few minutes.
    pub known: usize,
}

/// The id, address and published values of one member, as received from the gossip.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MemberFacts {
    pub id: String,
    pub addr: SocketAddr,
    pub facts: Facts,
}

impl Membership {
    /// Returns the membership after an update from the gossip. If a restarted member appears twice, the later
    /// start wins.
    pub(super) fn update(&self, all: Vec<MemberFacts>, now: Now) -> Membership {
        let mut live = BTreeMap::new();
        for member_facts in all {
            let member = self.member(member_facts, now);
            live.insert(member.id.clone(), member);
        }
        let left = self.live.values().filter(|m| m.role == facts::SERVER && !live.contains_key(&m.id));
        let mut gone: Vec<Departed> =
            left.map(|member| Departed { member: member.clone(), at: now.wall }).collect();
        gone.extend(self.gone.iter().cloned());
        gone.retain(|departed| {
            !live.contains_key(&departed.member.id) && now.wall.since_ms(departed.at) < GONE_MS_MAX
        });
        gone.truncate(GONE_MAX);
        Membership { live, gone, known: self.known }
    }

    /// Returns the addresses of the live servers other than `own`.
    pub(super) fn other_servers(&self, own: &str) -> Vec<SocketAddr> {
        let others = self.live.values().filter(|member| member.role == facts::SERVER && member.id != own);
        others.map(|member| member.addr).collect()
    }

    /// Whether a node has left recently without having been stopped or drained.
    pub(crate) fn has_died(&self, node: &str, now: Timestamp) -> bool {
        self.gone.iter().any(|Departed { member, at }| {
            let was_planned = member.facts.contains_key(facts::STOPPED)
                || facts::text(&member.facts, facts::STATE) == NodeState::Draining.name();
            member.id == node && !was_planned && now.since_ms(*at) < GONE_MS_MAX
        })
    }

    fn member(&self, MemberFacts { id, addr, facts }: MemberFacts, now: Now) -> Member {
        let known = self.live.get(&id).filter(|known| known.addr == addr);
        if let Some(known) = known.filter(|known| known.facts == facts) {
            return known.clone();
        }
        let clock = facts::number::<u64>(&facts, facts::CLOCK);
        let previous_clock = known.and_then(|known| facts::number::<u64>(&known.facts, facts::CLOCK));
        let before = known.and_then(|known| known.skew_ms);
        let skew_ms = match clock {
            // The member's published clock has not changed, so there is no new sample. Keep the previous
            // estimate.
            Some(clock) if previous_clock == Some(clock) => before,
            Some(clock) => Some(updated_skew(before, difference(clock, now.wall.0))),
            None => None,
        };
        let role = facts.get(facts::ROLE).map_or("unknown", String::as_str).to_owned();
        Member { id, role, addr, facts, heard: now, skew_ms }
    }
}

/// Returns `a - b` as a signed number, saturating on overflow.
fn difference(a: u64, b: u64) -> i64 {
    let ahead = |large: u64, small: u64| i64::try_from(large - small).unwrap_or(i64::MAX);
    if a >= b { ahead(a, b) } else { -ahead(b, a) }
}

fn updated_skew(before: Option<i64>, fresh: i64) -> i64 {
    match before {
        Some(before) if fresh < before => {
            before.saturating_add(fresh.saturating_sub(before).saturating_div(SKEW_DECAY_DIVISOR))
        }
        _ => fresh,
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::time::Mono;

    use super::*;

    const START: u64 = 1_700_000_000_000;

    fn at(ms: u64) -> Now {
        Now { wall: Timestamp(START + ms), mono: Mono(ms) }
    }

    fn member_facts(id: &str, facts: &[(&str, &str)]) -> MemberFacts {
        let facts = facts.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        MemberFacts { id: id.to_owned(), addr: "127.0.0.1:7422".parse().unwrap(), facts }
    }

    fn node(id: &str, clock: u64) -> MemberFacts {
        member_facts(id, &[("role", "server"), ("clock", &(START + clock).to_string())])
    }

    #[test]
    fn gossip_update_counts_as_a_heartbeat_only_if_a_value_has_changed() {
        let membership = Membership::default().update(vec![node("a", 0)], at(100));
        let membership = membership.update(vec![node("a", 0)], at(900));
        assert_eq!(membership.live["a"].heard, at(100), "an unchanged value is not a heartbeat");
        let membership = membership.update(vec![node("a", 1_000)], at(1_100));
        assert_eq!(membership.live["a"].heard, at(1_100));
    }

    /// The remote clock is 3 s ahead, and heartbeats take 50 to 400 ms to arrive.
    #[test]
    fn clock_skew_is_estimated_from_the_heartbeat_with_the_lowest_latency() {
        let mut membership = Membership::default();
        for (sent, way) in [(0, 400), (1_000, 50), (2_000, 300), (3_000, 250)] {
            membership = membership.update(vec![node("a", 3_000 + sent)], at(sent + way));
        }
        let skew = membership.live["a"].skew_ms.unwrap();
        assert!((2_880..=3_000).contains(&skew), "{skew}");
        let mut corrected = membership;
        for n in 4..60 {
            corrected = corrected.update(vec![node("a", n * 1_000)], at(n * 1_000 + 100));
        }
        let skew = corrected.live["a"].skew_ms.unwrap();
        assert!((-120..=-50).contains(&skew), "{skew}");
        let silent = corrected.update(vec![member_facts("a", &[("role", "server")])], at(99_000));
        assert_eq!(silent.live["a"].skew_ms, None);
    }

    #[test]
    fn departed_nodes_are_listed_until_they_return_or_expire() {
        let worker = || member_facts("w", &[("role", "worker")]);
        let membership = Membership::default().update(vec![node("a", 0), node("b", 0), worker()], at(0));
        let membership = membership.update(vec![node("a", 1)], at(1_000));
        let gone =
            |membership: &Membership| membership.gone.iter().map(|d| d.member.id.clone()).collect::<Vec<_>>();
        assert_eq!(gone(&membership), ["b"], "workers are not listed");
        assert_eq!(membership.gone[0].at, at(1_000).wall);
        assert_eq!(gone(&membership.update(vec![node("a", 1), node("b", 2)], at(2_000))), [""; 0]);
        assert_eq!(gone(&membership.update(vec![node("a", 1)], at(2_000))), ["b"]);
        assert_eq!(gone(&membership.update(vec![node("a", 1)], at(1_000 + GONE_MS_MAX))), [""; 0]);
        let many = (0..50).map(|n| node(&n.to_string(), 0)).collect();
        assert_eq!(Membership::default().update(many, at(0)).update(Vec::new(), at(1)).gone.len(), GONE_MAX);
    }

    #[test]
    fn clock_skew_estimate_does_not_overflow_for_extreme_clock_values() {
        let never = member_facts("a", &[("clock", &u64::MAX.to_string())]);
        let membership = Membership::default().update(vec![never], at(0));
        assert_eq!(membership.live["a"].skew_ms, Some(i64::MAX));
        let skew = membership.update(vec![member_facts("a", &[("clock", "0")])], at(1)).live["a"].skew_ms;
        assert!(skew.is_some_and(|skew| skew > 0), "the estimate decreases slowly: {skew:?}");
    }
}
