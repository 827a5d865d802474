//! Tests the order of claims and the choice of moves on fixed snapshots.

use super::*;

/// A cluster in which every owner serves its shards.
struct Cluster {
    nodes: Vec<NodeStatus>,
    specs: Vec<ShardSpec>,
    owners: Vec<Option<NodeName>>,
    failed: Option<ShardNo>,
}

fn name(text: &str) -> NodeName {
    text.parse().unwrap()
}

/// `nodes` has one letter per node. `owners` has one per shard, with `-` for a shard without an owner.
fn cluster(nodes: &str, owners: &str) -> Cluster {
    let node = |letter: char| NodeStatus {
        name: name(&letter.to_string()),
        silent_ms: 0,
        steady_ms: limits::NODE_STEADY_MS,
        drained_ms: 0,
        rebalance: true,
        databases: BTreeSet::new(),
        serves: (0..)
            .zip(owners.chars())
            .filter(|(_, owner)| *owner == letter)
            .map(|(shard, _)| shard)
            .collect(),
    };
    Cluster {
        nodes: nodes.chars().map(node).collect(),
        specs: (0..owners.len() as ShardNo)
            .map(|shard| ShardSpec { shard, ..ShardSpec::default() })
            .collect(),
        owners: owners.chars().map(|owner| (owner != '-').then(|| name(&owner.to_string()))).collect(),
        failed: None,
    }
}

impl Cluster {
    fn placement(&self) -> Placement<'_> {
        let shards = self.specs.iter().zip(&self.owners).map(|(spec, owner)| ShardState {
            spec,
            owner: owner.as_ref(),
            failed: self.failed == Some(spec.shard),
        });
        Placement { nodes: &self.nodes, shards: shards.collect() }
    }

    fn order(&self, shard: ShardNo) -> String {
        self.placement().order(shard).iter().map(|name| name.as_str()).collect()
    }

    /// Returns the next move as the shard, the owner and the target, for example `2ab`.
    fn next_move(&self) -> Option<String> {
        self.placement().next_move().map(|Move { shard, from, to, .. }| format!("{shard}{from}{to}"))
    }
}

#[test]
fn node_with_the_fewest_shards_claims_first() {
    assert_eq!(cluster("abc", "aac-").order(3), "bca");
}

#[test]
fn pinned_node_claims_first_unless_it_is_silent_or_drained() {
    let mut cluster = cluster("abc", "aac-");
    cluster.specs[3].pin = Some(name("a"));
    assert_eq!(cluster.order(3), "abc");
    cluster.nodes[0].drained_ms = 1;
    assert!(!cluster.order(3).contains('a'));
    (cluster.nodes[0].drained_ms, cluster.nodes[0].silent_ms) = (0, limits::NODE_SILENCE_MS);
    assert!(!cluster.order(3).contains('a'));
}

#[test]
fn shards_of_a_lost_node_are_shared_by_the_survivors() {
    let cluster = cluster("abc", "aaaaabbc");
    let mut firsts: Vec<char> = (0..5).map(|shard| cluster.order(shard).remove(0)).collect();
    firsts.sort_unstable();
    assert_eq!(String::from_iter(firsts), "bbccc");
}

#[test]
fn pinned_shard_of_a_lost_node_counts_before_the_others_are_assigned() {
    for (pin, other) in [("b", "cb"), ("c", "bc")] {
        let mut cluster = cluster("abc", "aa");
        cluster.specs[1].pin = Some(name(pin));
        assert_eq!(cluster.order(0), other);
    }
}

#[test]
fn only_nodes_that_have_the_database_are_in_the_order() {
    let mut cluster = cluster("ab", "a-");
    cluster.specs[1].database = Some("eu".to_owned());
    assert_eq!(cluster.order(1), "");
    cluster.nodes[0].databases.insert("eu".to_owned());
    assert_eq!(cluster.order(1), "a");
}

#[test]
fn shard_moves_at_a_difference_of_two_but_not_of_one() {
    assert_eq!(cluster("ab", "aab").next_move(), None);
    assert_eq!(cluster("ab", "aaab").next_move().unwrap(), "2ab");
}

#[test]
fn spared_shard_moves_only_to_its_pinned_node() {
    let mut cluster = cluster("ab", "aaab");
    let next = |cluster: &Cluster, spared: &[ShardNo]| {
        cluster.placement().next_move_sparing(&spared.iter().copied().collect()).map(|it| it.shard)
    };
    assert_eq!((next(&cluster, &[2]), next(&cluster, &[0, 1, 2])), (Some(1), None));
    cluster.specs[2].pin = Some(name("b"));
    assert_eq!(next(&cluster, &[0, 1, 2]), Some(2));
}

#[test]
fn third_node_gets_its_share_in_two_moves() {
    assert_eq!(cluster("abc", "ababab").next_move().unwrap(), "5bc");
    assert_eq!(cluster("abc", "ababac").next_move().unwrap(), "4ac");
    assert_eq!(cluster("abc", "ababcc").next_move(), None);
}

#[test]
fn new_node_gets_a_pinned_shard_at_once_and_others_when_it_is_steady() {
    let mut cluster = cluster("ab", "aa");
    cluster.nodes[1].steady_ms -= 1;
    assert_eq!(cluster.next_move(), None);
    cluster.specs[0].pin = Some(name("b"));
    assert_eq!(cluster.next_move().unwrap(), "0ab");
}

#[test]
fn shard_on_its_pinned_node_stays_and_another_one_moves() {
    let mut cluster = cluster("ab", "aa");
    cluster.specs[1].pin = Some(name("a"));
    assert_eq!(cluster.next_move().unwrap(), "0ab");
    cluster.specs[0].pin = Some(name("a"));
    assert_eq!(cluster.next_move(), None);
}

#[test]
fn node_that_does_not_rebalance_still_follows_pins() {
    let mut cluster = cluster("ab", "aaa");
    cluster.nodes[0].rebalance = false;
    assert_eq!(cluster.next_move(), None);
    cluster.specs[1].pin = Some(name("b"));
    assert_eq!(cluster.next_move().unwrap(), "1ab");
}

#[test]
fn nothing_moves_while_a_shard_is_not_served_unless_it_has_failed() {
    let mut cluster = cluster("ab", "aab");
    cluster.nodes[1].serves.clear();
    assert_eq!(cluster.next_move(), None);
    cluster.failed = Some(2);
    assert_eq!(cluster.next_move().unwrap(), "1ab");
}
