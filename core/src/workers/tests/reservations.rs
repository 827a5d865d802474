//! Tests Faktory's reservations, and when a process loses them.

use super::*;
use crate::access::Grant;
use crate::requests::ErrorCode;

fn reservation(held: HeldLease, reserve_ms: u64) -> Reservation {
    Reservation { held, jid: "jid".into(), terms: RetryTerms { reserve_ms, ..RetryTerms::default() } }
}

impl Namespace {
    /// Reserves job `n` under the jid `jid`.
    fn reserve(&mut self, session: SessionId, n: u8, reserve_ms: u64) -> HeldLease {
        self.enqueue("a", n, |_| {});
        self.fetch(session, request(&["a"], 1, 0));
        let held = self.take_fetched().remove(0);
        self.change(|workers, now| workers.reserve(now.mono, reservation(held.clone(), reserve_ms)));
        held
    }

    /// Sends a heartbeat of process 1.
    fn beat(&mut self, stage: Stage) -> Option<Stage> {
        let id = ids::faktory_holder([1; 6], false, 0);
        self.change(|workers, now| workers.beat(now.mono, &caller(), id, stage))
    }

    /// Checks that job 1 is lost at this time, and no earlier.
    fn expect_loss_at(&mut self, ms: u64) {
        self.run_until(ms - 1);
        assert_eq!(self.first_run(1), None);
        self.run_until(ms);
        assert_eq!((self.first_run(1), self.workers.reservation_count()), (Some(AttemptOutcome::Lost), 0));
    }
}

/// Returns a namespace in which process 1 has reserved job 1 for an hour.
fn reserved() -> (Namespace, SessionId) {
    let mut space = Namespace::new();
    let session = space.connect(1, 1);
    space.reserve(session, 1, 3_600_000);
    (space, session)
}

#[test]
fn process_that_stops_sending_heartbeats_is_lost_and_disconnected() {
    let (mut space, _) = reserved();
    space.run_until(50_000);
    assert_eq!(space.beat(Stage::Running), Some(Stage::Running));
    space.expect_loss_at(110_000);
    assert_eq!((space.beat(Stage::Running), space.closed), (None, vec![1]));
}

#[test]
fn disconnected_process_is_lost_after_one_missed_heartbeat() {
    let (mut space, first) = reserved();
    let second = space.connect(1, 2);
    space.beat(Stage::Running);
    space.run_until(5_000);
    space.beat(Stage::Running);
    space.close(first);
    space.run_until(40_000);
    space.close(second);
    assert_eq!(space.statuses(), ["away"]);
    space.expect_loss_at(50_000);
}

#[test]
fn process_that_reconnects_in_time_keeps_its_jobs() {
    let (mut space, session) = reserved();
    space.beat(Stage::Running);
    space.close(session);
    space.run_until(19_000);
    space.connect(1, 2);
    space.run_until(30_000);
    assert_eq!((space.first_run(1), space.statuses()), (None, vec!["connected".to_owned()]));
}

#[test]
fn process_with_one_connection_for_each_command_is_not_listed_and_keeps_its_jobs() {
    let (mut space, session) = reserved();
    space.close(session);
    space.run_until(100_000);
    assert_eq!((space.first_run(1), space.statuses().len()), (None, 0));
}

#[test]
fn process_without_jobs_is_removed_with_its_last_connection() {
    let mut space = Namespace::new();
    let session = space.connect(1, 1);
    space.beat(Stage::Running);
    space.close(session);
    assert!(space.workers.all.is_empty());
}

#[test]
fn process_never_returns_to_an_earlier_stage() {
    let (mut space, _) = reserved();
    let reported = [Stage::Quiet, Stage::Running, Stage::Terminating, Stage::Quiet];
    let stages = [Stage::Quiet, Stage::Quiet, Stage::Terminating, Stage::Terminating];
    assert_eq!(reported.map(|stage| space.beat(stage).unwrap()), stages);
}

#[test]
fn process_with_persistent_connections_must_reconnect_even_without_heartbeats() {
    let (mut space, session) = reserved();
    space.change(|workers, _| workers.expect_connection(session));
    space.run_until(1_000);
    space.close(session);
    space.expect_loss_at(21_000);
}

#[test]
fn silent_process_that_never_sent_a_heartbeat_is_disconnected_but_keeps_its_jobs() {
    let (mut space, session) = reserved();
    space.change(|workers, _| workers.expect_connection(session));
    space.run_until(60_000);
    assert_eq!(space.closed, [1]);
    space.close(session);
    space.run_until(150_000);
    assert_eq!(space.first_run(1), None);
}

#[test]
fn process_has_one_minute_to_reconnect_after_a_restart() {
    for (reconnects, lost_at) in [(false, 61_000), (true, 90_000)] {
        let (mut space, _) = reserved();
        let held = space.workers.reservations().remove(0);
        space.run_until(1_000);
        space.replace_table();
        space.change(|workers, now| {
            workers.recover_reservation(now, &name("a"), reservation(held, 3_600_000), 1_000);
        });
        assert_eq!(space.beat(Stage::Running), None, "the process must send HELLO first");
        if reconnects {
            space.run_until(30_000);
            let session = space.connect(1, 1);
            space.run_until(81_000);
            space.close(session);
        }
        space.expect_loss_at(lost_at);
    }
}

#[test]
fn reservation_expires_again_until_its_failure_is_recorded() {
    let mut space = Namespace::new();
    let session = space.connect(1, 1);
    let held = space.reserve(session, 1, 10_000);
    space.run_until(9_999);
    assert!(space.expired.is_empty());
    space.run_until(10_100);
    let outcomes = vec![(held.lease.id, held.lease.token, Verdict::Released)];
    let report =
        space.change(|workers, now| workers.begin_report(now.mono, held.worker, name("a"), outcomes));
    space.run_until(15_000);
    assert_eq!(space.expired.len(), 1, "the report is in flight");
    let busy = Err(ApiError::new(ErrorCode::Busy, "no room"));
    assert!(space.change(|workers, now| workers.end_report(now.mono, report, busy)).is_err());
    space.run_until(15_200);
    assert_eq!(space.expired.len(), 2);
    assert_eq!(space.report(&held, Verdict::Released), ReportResult::Recorded);
    space.run_until(20_000);
    assert_eq!((space.expired.len(), space.workers.reservation_count()), (2, 0));
}

#[test]
fn report_is_about_the_reservation_of_its_own_process_even_if_that_lease_has_ended() {
    let (mut space, first) = reserved();
    let (second, other) = (space.connect(2, 2), space.connect(3, 3));
    let held = space.reserve(second, 2, 3_600_000);
    let end = vec![(held.lease.id, held.lease.token, Verdict::Released)];
    space.operate(&name("a"), vec![Op::Tell(Command::Report { reply: RequestId(0), outcomes: end })]);
    let ended = vec![WorkerEvent::LeaseEnded { id: held.lease.id, token: held.lease.token }];
    space.change(|workers, now| workers.receive(now.mono, second, &name("a"), ended));
    let found = |session: SessionId| {
        space.workers.find_reservation("jid", &Grant::ALL, session.holder).unwrap().held.worker
    };
    assert_eq!([first, second, other].map(found), [first.holder, second.holder, first.holder]);
}
