//! Tests one planner on fixed inputs. The placement simulation tests several of them together.

use super::*;

fn name(text: &str) -> NodeName {
    text.parse().unwrap()
}

fn specs(count: ShardNo) -> Vec<ShardSpec> {
    (0..count).map(|shard| ShardSpec { shard, ..ShardSpec::default() }).collect()
}

fn node(text: &str, serves: &[ShardNo]) -> NodeStatus {
    NodeStatus {
        name: name(text),
        silent_ms: 0,
        steady_ms: limits::NODE_STEADY_MS,
        drained_ms: 0,
        rebalance: true,
        databases: BTreeSet::new(),
        serves: serves.iter().copied().collect(),
    }
}

/// Shows the planner one row for each of `owners`, and returns its claims.
fn observe(planner: &mut Planner, ms: u64, owners: &[Option<&str>]) -> Vec<ShardNo> {
    let reading = |(shard, owner): (ShardNo, &Option<&str>)| RowReading {
        shard,
        row: LeaderRow { epoch: 1, beat: 1, owner: owner.map(name) },
        refused: false,
    };
    let readings: Vec<RowReading> = (0..).zip(owners).map(reading).collect();
    planner.observe((Mono(ms), Mono(ms)), &readings, &BTreeSet::new())
}

/// Returns the planner of node `a`, which has claimed and serves two shards.
fn serving_two() -> Planner {
    let mut planner = Planner::new(name("a"), FailoverTiming::default());
    planner.update(Mono(0), &specs(2), Vec::new());
    assert_eq!(observe(&mut planner, 0, &[None, None]), [0, 1]);
    (0..2).for_each(|shard| planner.serving(shard));
    planner
}

#[test]
fn without_heartbeats_of_nodes_it_claims_at_the_same_time_as_a_standby() {
    let alive: BTreeSet<NodeName> = ["a", "b", "c", "d"].map(name).into();
    for me in &alive {
        for (owner, refused) in [(None, false), (Some("a"), false), (Some("a"), true), (Some("gone"), false)]
        {
            let row = LeaderRow { epoch: 3, beat: 7, owner: owner.map(name) };
            let times = || (0..100).map(|n| Mono(n * 100));
            let mut standby = Standby::new(me.clone(), 0, FailoverTiming::default());
            let signs = PeerSigns { alive: alive.clone(), refused };
            let expected = times().find(|now| standby.observe(*now, *now, &row, &signs) != Decision::Wait);
            let mut planner = Planner::new(me.clone(), FailoverTiming::default());
            planner.update(Mono(0), &specs(1), Vec::new());
            let readings = [RowReading { shard: 0, row, refused }];
            let claimed = times().find(|now| planner.observe((*now, *now), &readings, &alive) == [0]);
            assert_eq!(claimed.unwrap(), expected.unwrap(), "{me}, {owner:?}, {refused}");
        }
    }
}

#[test]
fn shard_is_claimed_again_only_after_its_term_and_the_hold_have_ended() {
    let mut planner = serving_two();
    assert!(observe(&mut planner, 100, &[None, None]).is_empty());
    planner.ended(1, Mono(300));
    assert!(observe(&mut planner, 200, &[None, None]).is_empty());
    assert_eq!(observe(&mut planner, 300, &[None, None]), [1]);
}

#[test]
fn drain_releases_all_shards_once_and_prevents_claims_until_it_ends() {
    let mut planner = serving_two();
    planner.drain_until(Mono(400));
    assert_eq!(planner.releases(Mono(100)), [(0, ReleaseReason::Drained), (1, ReleaseReason::Drained)]);
    assert!(planner.releases(Mono(200)).is_empty() && planner.served().is_empty());
    (0..2).for_each(|shard| planner.ended(shard, Mono(0)));
    assert!(observe(&mut planner, 300, &[None, None]).is_empty());
    assert_eq!(observe(&mut planner, 400, &[None, None]), [0, 1]);
}

#[test]
fn drained_node_serves_a_shard_that_no_other_node_takes_until_a_new_one_appears() {
    let mut planner = Planner::new(name("a"), FailoverTiming::default());
    planner.update(Mono(0), &specs(1), Vec::new());
    planner.drain_until(Mono(3_600_000));
    let claimed = (0..200).map(|n| n * 100).find(|ms| observe(&mut planner, *ms, &[Some("dead")]) == [0]);
    assert_eq!(claimed, Some(RESCUE_MS));
    planner.serving(0);
    let (me, now) = (NodeStatus { drained_ms: 1, ..node("a", &[0]) }, Mono(RESCUE_MS + 5_000));
    planner.update(now, &specs(1), vec![me.clone(), node("unable", &[])]);
    assert_eq!(planner.releases(now), []);
    planner.update(now, &specs(1), vec![me, NodeStatus { steady_ms: 1_000, ..node("new", &[]) }]);
    assert_eq!(planner.releases(now), [(0, ReleaseReason::Drained)]);
}

#[test]
fn deleted_shard_is_released_and_never_claimed_again() {
    let mut planner = serving_two();
    planner.update(Mono(100), &specs(1), Vec::new());
    assert_eq!(planner.releases(Mono(100)), [(1, ReleaseReason::Removed)]);
    planner.ended(1, Mono(0));
    assert!(observe(&mut planner, 200, &[Some("a"), None]).is_empty());
}

#[test]
fn delay_doubles_each_time_a_moved_shard_comes_back() {
    let mut planner = serving_two();
    let mut seconds = Vec::new();
    for second in 0..200 {
        let now = Mono(second * 1_000);
        planner.update(now, &specs(2), vec![node("a", &[0, 1]), node("b", &[])]);
        observe(&mut planner, now.0, &[Some("a"), Some("a")]);
        if !planner.releases(now).is_empty() {
            seconds.push(second);
            planner.ended(1, now);
            let claims = (0..5).flat_map(|n| observe(&mut planner, now.0 + n * 100, &[Some("a"), None]));
            assert_eq!(claims.collect::<Vec<_>>(), [1]);
            planner.serving(1);
        }
    }
    assert_eq!(seconds, [4, 24, 64, 144]);
}
