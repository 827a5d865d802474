//! Tests each rule for when a standby claims the shard. Reads take no time unless the test is about that.

use super::*;

/// A standby together with the gossip and the leader row that it observes.
struct Watch {
    standby: Standby,
    signs: PeerSigns,
    row: LeaderRow,
}

fn name(text: &str) -> NodeName {
    text.parse().unwrap()
}

fn watch(me: &str, owner: Option<&str>, alive: &[&str]) -> Watch {
    Watch {
        standby: Standby::new(name(me), 0, FailoverTiming::default()),
        signs: PeerSigns { alive: alive.iter().map(|text| name(text)).collect(), refused: false },
        row: LeaderRow { epoch: 5, beat: 100, owner: owner.map(name) },
    }
}

impl Watch {
    fn at(&mut self, ms: u64) -> Decision {
        self.between(ms, ms)
    }

    fn between(&mut self, asked: u64, answered: u64) -> Decision {
        self.standby.observe(Mono(asked), Mono(answered), &self.row, &self.signs)
    }

    /// Returns the first millisecond at which the standby claims the shard, if it reads the leader row every
    /// millisecond starting at `from`.
    fn claims_at(&mut self, from: u64) -> u64 {
        (from..from + 100_000)
            .find(|ms| self.at(*ms) != Decision::Wait)
            .expect("the standby claims eventually")
    }
}

const CLAIM: Decision = Decision::Claim { seen: 5, beat: 100 };

#[test]
fn shard_without_an_owner_is_claimed_immediately() {
    assert_eq!(watch("a", None, &["a"]).at(7), CLAIM);
}

/// Gossip cannot shorten the wait here, because it cannot distinguish two nodes with the same name.
#[test]
fn owner_with_the_same_name_is_replaced_only_after_three_missed_heartbeats() {
    for alive in [&["a", "b", "c"][..], &["b", "c"], &[]] {
        assert_eq!(watch("a", Some("a"), alive).claims_at(7), 7 + 3 * limits::OWNER_HEARTBEAT_MS);
    }
    let mut watch = watch("a", Some("a"), &["a", "b"]);
    for ms in (0..60_000).step_by(100) {
        watch.row.beat = 100 + ms / limits::OWNER_HEARTBEAT_MS;
        assert_eq!(watch.at(ms), Decision::Wait);
    }
}

#[test]
fn owner_that_sends_heartbeats_is_not_replaced() {
    let mut watch = watch("a", Some("b"), &["a", "c"]);
    for ms in (0..60_000).step_by(100) {
        watch.row.beat = 100 + ms / 700;
        assert_eq!(watch.at(ms), Decision::Wait);
    }
}

#[test]
fn standby_claims_the_shard_sooner_if_gossip_reports_the_owner_dead() {
    assert_eq!(watch("a", Some("b"), &["a", "b"]).claims_at(50), 50 + limits::SILENCE_MS);
    let turn = limits::TURN_MS * rank(0, &name("a"), [&name("c")]) as u64;
    assert_eq!(after_gossip_with_b(&["a", "c"]).claims_at(50), 50 + limits::DEAD_SILENCE_MS + turn);
}

/// Returns standby `a`, whose gossip has shown the owner `b` and now shows only the nodes in `alive`.
fn after_gossip_with_b(alive: &[&str]) -> Watch {
    let mut watch = watch("a", Some("b"), alive);
    watch.signs.alive.insert(name("b"));
    assert_eq!(watch.at(0), Decision::Wait);
    watch.signs.alive.remove(&name("b"));
    watch.row.beat += 1;
    watch
}

/// The owner may run a version with another gossip format, or may have been restarted with one.
#[test]
fn owner_that_gossip_has_not_shown_in_its_term_gets_the_full_timeout() {
    let full = limits::SILENCE_MS + limits::TURN_MS * rank(0, &name("a"), [&name("c")]) as u64;
    assert_eq!(watch("a", Some("b"), &["a", "c"]).claims_at(0), full);
    let mut restarted = after_gossip_with_b(&["a", "c"]);
    restarted.row.epoch += 1;
    assert_eq!(restarted.claims_at(0), full);
}

/// A standby that sees no other node may itself be cut off from the network, so it must not trust gossip.
#[test]
fn standby_that_sees_no_other_node_waits_the_full_timeout() {
    assert_eq!(after_gossip_with_b(&["a"]).claims_at(0), limits::SILENCE_MS);
    assert_eq!(after_gossip_with_b(&[]).claims_at(0), limits::SILENCE_MS);
}

/// A refused connection to the owner shortens the fail-over timeout, even if the standby sees no other node.
/// A refused connection alone never causes a takeover.
#[test]
fn standby_claims_the_shard_sooner_if_the_owners_port_is_closed() {
    for alive in [&["a", "b"][..], &["a"], &[]] {
        let mut watch = watch("a", Some("b"), alive);
        watch.signs.refused = true;
        assert_eq!(watch.claims_at(50), 50 + limits::DEAD_SILENCE_MS);
    }
    let mut lives = watch("a", Some("b"), &["a"]);
    lives.signs.refused = true;
    for ms in (0..60_000).step_by(100) {
        lives.row.beat = 100 + ms / 700;
        assert_eq!(lives.at(ms), Decision::Wait);
    }
    let mut own = watch("a", Some("a"), &["a"]);
    own.signs.refused = true;
    assert_eq!(own.claims_at(0), 3 * limits::OWNER_HEARTBEAT_MS);
}

#[test]
fn standby_probes_the_owner_after_two_missed_heartbeats() {
    let mut watch = watch("a", Some("b"), &["a", "b"]);
    (0..2 * limits::OWNER_HEARTBEAT_MS).step_by(100).for_each(|ms| {
        watch.at(ms);
        assert!(!watch.standby.doubts(Mono(ms)));
    });
    assert!(watch.standby.doubts(Mono(2 * limits::OWNER_HEARTBEAT_MS)));
    watch.row.beat += 1;
    watch.at(2 * limits::OWNER_HEARTBEAT_MS);
    assert!(!watch.standby.doubts(Mono(2 * limits::OWNER_HEARTBEAT_MS)));
}

#[test]
fn standbys_claim_the_shard_at_staggered_times() {
    let mut at: Vec<u64> =
        ["a", "b", "c"].iter().map(|me| watch(me, Some("d"), &["a", "b", "c", "d"]).claims_at(0)).collect();
    at.sort_unstable();
    assert_eq!(at, [0, 1, 2].map(|turn| limits::SILENCE_MS + turn * limits::TURN_MS));
}

#[test]
fn change_of_the_leader_row_restarts_the_failover_timeout() {
    let changes: [fn(&mut LeaderRow); 3] =
        [|row| row.epoch += 1, |row| row.beat += 1, |row| row.owner = Some(name("c"))];
    for change in changes {
        let mut watch = watch("a", Some("b"), &["a", "b", "c"]);
        watch.at(0);
        change(&mut watch.row);
        let turn = limits::TURN_MS
            * rank(0, &name("a"), watch.signs.alive.iter().filter(|n| Some(*n) != watch.row.owner.as_ref()))
                as u64;
        assert_eq!(watch.claims_at(2_000), 2_000 + limits::SILENCE_MS + turn);
    }
}

#[test]
fn failed_read_of_the_leader_row_restarts_the_failover_timeout() {
    let mut watch = watch("a", Some("b"), &["a", "b"]);
    watch.at(0);
    watch.standby.unreadable();
    assert_eq!(watch.standby.silence_ms(Mono(2_000)), 0);
    assert_eq!(watch.claims_at(2_000), 2_000 + limits::SILENCE_MS);
}

/// The row is only known to be unchanged between the response to the first read and the sending of the last
/// read. So the time that the reads take must not count.
#[test]
fn read_latency_does_not_count_towards_the_failover_timeout() {
    let mut watch = watch("a", Some("b"), &["a", "b"]);
    watch.between(0, 300);
    for asked in (400..limits::SILENCE_MS).step_by(400) {
        assert_eq!(watch.between(asked, asked + 390), Decision::Wait);
    }
    assert_eq!(watch.between(299 + limits::SILENCE_MS, 700 + limits::SILENCE_MS), Decision::Wait);
    assert_eq!(watch.between(300 + limits::SILENCE_MS, 701 + limits::SILENCE_MS), CLAIM);
}

/// A long gap between reads means that the standby was suspended, so it may have missed an outage of the
/// database.
#[test]
fn long_gap_between_reads_restarts_the_failover_timeout() {
    let gap = 2 * limits::OWNER_HEARTBEAT_MS;
    let mut one = watch("a", Some("b"), &["a", "b"]);
    one.at(0);
    assert_eq!(one.claims_at(gap), limits::SILENCE_MS);
    let mut other = watch("a", Some("b"), &["a", "b"]);
    other.at(0);
    assert_eq!(other.claims_at(gap + 1), gap + 1 + limits::SILENCE_MS);
    // The standby is suspended during a read, and only sees the response after it has resumed.
    let mut third = watch("a", Some("b"), &["a", "b"]);
    (0..limits::SILENCE_MS).step_by(100).for_each(|ms| assert_eq!(third.at(ms), Decision::Wait));
    let asked = limits::SILENCE_MS;
    assert_eq!(third.between(asked, asked + gap + 1), Decision::Wait);
    assert_eq!(third.claims_at(asked + gap + 2), asked + gap + 2 + limits::SILENCE_MS);
}

#[test]
fn slow_database_delays_a_takeover_but_does_not_prevent_it() {
    let mut watch = watch("a", Some("b"), &["a", "b"]);
    let claimed_at = (0..100_000).step_by(1_000).find(|ms| watch.between(*ms, ms + 900) == CLAIM);
    assert_eq!(claimed_at, Some(24_000));
}

#[test]
fn drained_node_does_not_claim_the_shard_until_its_hold_time_has_passed() {
    let mut watch = watch("a", None, &["a"]);
    watch.standby.hold_until(Mono(30_000));
    assert_eq!(watch.claims_at(0), 30_000);
    watch.standby.hold_until(Mono(0));
    assert_eq!(watch.at(1), CLAIM);
}

#[test]
fn silence_ms_reports_how_long_the_leader_row_was_unchanged() {
    let mut watch = watch("a", Some("b"), &["a", "b"]);
    assert_eq!(watch.standby.silence_ms(Mono(9)), 0);
    watch.at(100);
    watch.at(200);
    assert_eq!(watch.standby.silence_ms(Mono(250)), 150);
}
