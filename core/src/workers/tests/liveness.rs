//! Tests when native workers and AMQP connections are lost.

use super::*;

const NATIVE: WorkerId = WorkerId([7; 16]);

#[test]
fn native_worker_is_lost_after_its_lease_time_or_its_grace_period() {
    let mut space = Namespace::new();
    let session = space.open(NATIVE, Liveness::native(TIMING), 1).unwrap();
    space.run_until(1_234);
    space.change(|workers, now| workers.record_activity(now.mono, session));
    space.run_until(9_233);
    assert_eq!(space.statuses(), ["connected"]);
    space.run_until(9_244);
    assert_eq!((space.statuses().len(), &space.closed[..]), (0, &[1][..]));
    let session = space.open(NATIVE, Liveness::native(TIMING), 2).unwrap();
    space.close(session);
    space.run_until(12_243);
    assert_eq!(space.statuses(), ["away"]);
    space.run_until(12_254);
    assert_eq!(space.statuses().len(), 0);
}

#[test]
fn end_of_a_replaced_session_does_not_affect_its_worker() {
    let mut space = Namespace::new();
    let [old, _] = [1, 2].map(|socket| space.open(NATIVE, Liveness::native(TIMING), socket).unwrap());
    space.change(|workers, now| workers.close(now.mono, old, true));
    assert_eq!((space.statuses(), space.closed), (vec!["connected".to_owned()], vec![1]));
}

#[test]
fn gossip_ends_a_worker_only_without_a_fresh_heartbeat_and_not_after_a_stall_of_the_server() {
    for (awake_ms, workers_left) in [(u64::MAX, 0), (1_000, 1)] {
        let mut space = Namespace::new();
        space.conditions.awake_ms = awake_ms;
        space.workers.gossip(["w".to_owned()].into());
        space.open(NATIVE, Liveness::native(TIMING), 1).unwrap();
        space.workers.gossip(BTreeSet::new());
        space.run_until(2_000);
        assert_eq!(space.statuses().len(), 1);
        space.run_until(2_010);
        assert_eq!(space.statuses().len(), workers_left);
    }
}

#[test]
fn amqp_connection_is_closed_after_three_missed_heartbeats() {
    let mut space = Namespace::new();
    space.open(ids::amqp_holder(1, 0), Liveness::amqp(1_000), 1).unwrap();
    space.open(ids::amqp_holder(2, 0), Liveness::amqp(0), 2).unwrap();
    space.run_until(2_999);
    assert!(space.closed.is_empty());
    space.run_until(3_000);
    assert_eq!(space.closed, [1]);
    space.run_until(100_000);
    assert_eq!(space.closed, [1]);
}

#[test]
fn no_worker_is_lost_during_an_outage() {
    let mut space = Namespace::new();
    space.open(NATIVE, Liveness::native(TIMING), 1).unwrap();
    space.open(ids::amqp_holder(1, 0), Liveness::amqp(1_000), 2).unwrap();
    space.connect(1, 3);
    space.conditions.is_outage = true;
    space.run_until(70_000);
    assert!(space.closed.is_empty());
    space.conditions.is_outage = false;
    space.run_until(70_100);
    assert_eq!(space.closed.len(), 3);
}

#[test]
fn native_worker_cannot_take_an_id_of_another_port() {
    let mut space = Namespace::new();
    for holder in [ids::amqp_holder(1, 1), ids::faktory_holder([1; 6], true, 1)] {
        assert!(space.open(holder, Liveness::native(TIMING), 1).is_err());
    }
}
