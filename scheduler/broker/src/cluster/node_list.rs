//! Builds the list of nodes that operators see from the leader row and the gossip. The module does no I/O.
//!
//! The store is authoritative, so the node named in the leader row is the owner whether or not it is alive.
//! Values from the gossip are shown as each node reports them. A node that stops responding stays on the list
//! for a while, so that an operator can see which node is missing.

use std::collections::BTreeMap;

use windlass_core::limits;
use windlass_core::requests::{CLOCK_SKEW_MS_MIN, ClusterNode, NodeState};
use windlass_core::time::{Now, Timestamp};

use super::facts::{self, Facts};
use super::leadership_view::LeadershipView;
use super::membership::{Member, Membership};

/// Returns all nodes of the cluster: owners, draining nodes, standbys and departed nodes, each group ordered
/// by name.
///
/// `own` describes the local node. As for every other node, the leader row overrides its reported state.
pub(crate) fn node_list(
    view: &LeadershipView,
    membership: &Membership,
    own: ClusterNode,
    now: Now,
) -> Vec<ClusterNode> {
    let known = view.nodes.iter().map(|node| (node.name.clone(), node.clone()));
    let mut nodes: BTreeMap<String, ClusterNode> = known.collect();
    for departed in &membership.gone {
        let lag_ms = now.mono.0.saturating_sub(departed.member.heard.mono.0);
        let last = ClusterNode {
            state: NodeState::Gone,
            since: Some(departed.at),
            lag_ms,
            rate: 0.0,
            workers: 0,
            connections: 0,
            clock_skew_ms: None,
            ..node_from_facts(&departed.member.id, &departed.member.facts)
        };
        // A recent heartbeat in the database shows that only the gossip is blocked.
        if nodes.get(&last.name).is_none_or(|known| known.lag_ms >= limits::NODE_SILENCE_MS) {
            nodes.insert(last.name.clone(), last);
        }
    }
    for member in membership.live.values().filter(|member| member.role == facts::SERVER) {
        let drains = nodes.get(&member.id).is_some_and(|known| known.state == NodeState::Draining);
        let mut node = of_member(member, now);
        if drains {
            node.state = NodeState::Draining;
        }
        nodes.insert(node.name.clone(), node);
    }
    // List the owner even if it does not appear in the gossip.
    for owner in view.shards.iter().filter_map(|shard| shard.owner.as_ref()) {
        let unseen = || ClusterNode { name: owner.clone(), state: NodeState::Gone, ..ClusterNode::default() };
        nodes.entry(owner.clone()).or_insert_with(unseen);
    }
    let drains = nodes.get(&own.name).is_some_and(|known| known.state == NodeState::Draining);
    let state = if drains { NodeState::Draining } else { own.state };
    nodes.insert(own.name.clone(), ClusterNode { state, lag_ms: 0, clock_skew_ms: Some(0), ..own });
    let mut nodes: Vec<ClusterNode> = nodes.into_values().map(|node| with_ownership(node, view)).collect();
    nodes.sort_by(|a, b| (a.state, &a.name).cmp(&(b.state, &b.name)));
    nodes.truncate(limits::CLUSTER_NODES_MAX);
    nodes
}

/// Sets the node's state from the store, which overrides the state that the node reports.
fn with_ownership(mut node: ClusterNode, view: &LeadershipView) -> ClusterNode {
    let owned = view.shards.iter().filter(|shard| shard.owner.as_deref() == Some(&node.name));
    match owned.max_by_key(|shard| shard.epoch) {
        Some(shard) => {
            node.epoch = shard.epoch;
            if node.state != NodeState::Gone {
                node.since = Some(shard.since);
            }
            if node.state == NodeState::Standby {
                node.state = NodeState::Owner;
            }
        }
        None if node.state == NodeState::Owner => node.state = NodeState::Standby,
        None => {}
    }
    node
}

fn of_member(member: &Member, now: Now) -> ClusterNode {
    ClusterNode {
        gossip: member.addr.to_string(),
        lag_ms: now.mono.0.saturating_sub(member.heard.mono.0),
        clock_skew_ms: member.skew_ms.map(|ms| if ms.unsigned_abs() < CLOCK_SKEW_MS_MIN { 0 } else { ms }),
        ..node_from_facts(&member.id, &member.facts)
    }
}

/// Builds the description of a node from the values that it publishes.
pub(crate) fn node_from_facts(name: &str, all: &Facts) -> ClusterNode {
    let state = NodeState::named(&facts::text(all, facts::STATE)).unwrap_or_default();
    // A node that still sends gossip is alive, so treat a reported state of `Gone` as `Standby`.
    let state = if state == NodeState::Gone { NodeState::Standby } else { state };
    let rate = facts::number::<f64>(all, facts::LOAD).filter(|rate| rate.is_finite() && *rate >= 0.0);
    ClusterNode {
        name: name.to_owned(),
        version: facts::text(all, facts::VERSION),
        state,
        since: facts::number(all, facts::SINCE).map(Timestamp),
        native: facts::text(all, facts::NATIVE),
        http: facts::text(all, facts::HTTP),
        faktory: facts::text(all, facts::FAKTORY),
        gossip: String::new(),
        epoch: facts::number(all, facts::EPOCH).unwrap_or(0),
        rate: rate.unwrap_or(0.0),
        workers: facts::number(all, facts::WORKERS).unwrap_or(0),
        connections: facts::number(all, facts::CONNECTIONS).unwrap_or(0),
        lag_ms: 0,
        clock_skew_ms: None,
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::time::Mono;

    use super::super::leadership_view::ShardOwner;
    use super::super::membership::MemberFacts;
    use super::*;

    fn at(ms: u64) -> Now {
        Now { wall: Timestamp(1_700_000_000_000 + ms), mono: Mono(ms) }
    }

    fn member_facts(id: &str, facts: &[(&str, &str)]) -> MemberFacts {
        let facts = [("role", "server"), ("version", "1.0.0")].iter().chain(facts);
        let facts = facts.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        MemberFacts { id: id.to_owned(), addr: "127.0.0.1:7422".parse().unwrap(), facts }
    }

    fn own(name: &str) -> ClusterNode {
        ClusterNode { name: name.to_owned(), ..ClusterNode::default() }
    }

    fn owned_by(owner: Option<&str>) -> LeadershipView {
        let shard = ShardOwner {
            epoch: 12,
            owner: owner.map(str::to_owned),
            since: at(5).wall,
            ..ShardOwner::default()
        };
        LeadershipView { shards: vec![shard], ..LeadershipView::default() }
    }

    fn states(nodes: &[ClusterNode]) -> Vec<(&str, NodeState)> {
        nodes.iter().map(|node| (node.name.as_str(), node.state)).collect()
    }

    #[test]
    fn node_state_in_the_store_overrides_the_state_reported_in_gossip() {
        let membership = Membership::default();
        let boasts = member_facts("c", &[("seat", "owner"), ("epoch", "99"), ("load", "NaN")]);
        let hides = member_facts("b", &[("seat", "standby"), ("http", "10.0.0.2:7420"), ("load", "3.5")]);
        let lies = member_facts("d", &[("seat", "gone")]);
        let worker = MemberFacts {
            facts: [("role".to_owned(), "worker".to_owned())].into(),
            ..member_facts("w", &[])
        };
        let membership = membership.update(vec![boasts, hides, lies, worker], at(10));
        let nodes = node_list(&owned_by(Some("b")), &membership, own("a"), at(1_210));
        use NodeState::{Owner, Standby};
        assert_eq!(states(&nodes), [("b", Owner), ("a", Standby), ("c", Standby), ("d", Standby)]);
        let b = &nodes[0];
        assert_eq!((b.epoch, b.since, b.lag_ms), (12, Some(at(5).wall), 1_200));
        assert_eq!((b.http.as_str(), b.version.as_str(), b.rate), ("10.0.0.2:7420", "1.0.0", 3.5));
        assert_eq!((nodes[1].lag_ms, nodes[1].clock_skew_ms), (0, Some(0)), "the answering node");
        assert_eq!(nodes[2].rate, 0.0);
    }

    #[test]
    fn dead_owner_is_listed_as_gone() {
        let both = Membership::default()
            .update(vec![member_facts("a", &[]), member_facts("b", &[("clock", "1")])], at(0));
        let membership = both.update(vec![member_facts("a", &[])], at(1_000));
        let nodes = node_list(&owned_by(Some("b")), &membership, own("a"), at(3_000));
        assert_eq!(states(&nodes), [("a", NodeState::Standby), ("b", NodeState::Gone)]);
        assert_eq!((nodes[1].lag_ms, nodes[1].epoch, nodes[1].clock_skew_ms), (3_000, 12, None));
        let nodes = node_list(&owned_by(Some("a")), &membership, own("a"), at(3_000));
        assert_eq!(states(&nodes), [("a", NodeState::Owner), ("b", NodeState::Gone)]);
        // Without gossip, the list contains only this node and the owner named in the store.
        let nodes = node_list(&owned_by(Some("x")), &Membership::default(), own("a"), at(0));
        assert_eq!(states(&nodes), [("a", NodeState::Standby), ("x", NodeState::Gone)]);
        let nodes = node_list(&owned_by(None), &Membership::default(), own("a"), at(0));
        assert_eq!(states(&nodes), [("a", NodeState::Standby)]);
    }

    /// Small differences are caused by network delay. Without a threshold, even nodes on one machine would
    /// show skew.
    #[test]
    fn clock_skew_below_two_seconds_is_shown_as_zero() {
        let membership =
            Membership::default().update(vec![member_facts("b", &[]), member_facts("c", &[])], at(0));
        let skew = |ms| {
            let member = Member { skew_ms: Some(ms), ..membership.live["b"].clone() };
            of_member(&member, at(0)).clock_skew_ms
        };
        assert_eq!([-314, -897, -2_000, 2_500].map(skew), [Some(0), Some(0), Some(-2_000), Some(2_500)]);
    }

    #[test]
    fn draining_owner_is_shown_as_draining() {
        let membership =
            Membership::default().update(vec![member_facts("b", &[("seat", "draining")])], at(0));
        let nodes = node_list(&owned_by(Some("b")), &membership, own("a"), at(0));
        assert_eq!(states(&nodes), [("b", NodeState::Draining), ("a", NodeState::Standby)]);
        let mut view = owned_by(Some("a"));
        view.nodes = vec![ClusterNode { state: NodeState::Draining, ..own("a") }];
        let nodes = node_list(&view, &Membership::default(), own("a"), at(0));
        assert_eq!(states(&nodes), [("a", NodeState::Draining)]);
    }

    #[test]
    fn node_list_is_truncated_if_the_gossip_has_too_many_members() {
        let many = (0..500).map(|n| member_facts(&n.to_string(), &[])).collect();
        let nodes =
            node_list(&owned_by(Some("a")), &Membership::default().update(many, at(0)), own("a"), at(0));
        assert_eq!((nodes.len(), nodes[0].name.as_str()), (limits::CLUSTER_NODES_MAX, "a"));
    }
}
