//! Tests the leases of HTTP workers.

use super::*;
use crate::requests::{Crash, ErrorCode, FetchJobs, HttpWorkerInfo, LeaseStatus, Leave, Timeouts};
use crate::workers::leases::TIMEOUT_GRACE_MS;

const WORKER: WorkerId = WorkerId([7; 16]);

impl Namespace {
    /// Starts a fetch from queue `a` by one of the project's own clients.
    fn fetch_over_http(&mut self, count: u32, wait_ms: u64, lease_ms: u64) {
        let fetch = FetchJobs {
            worker: HttpWorkerInfo { client: "windlass-test".to_owned(), ..HttpWorkerInfo::default() },
            queues: vec![(name("a"), 1)],
            strict: true,
            count,
            wait_ms,
            lease_ms: Some(lease_ms),
            free_slots: 0,
            timeouts: Timeouts::Server,
        };
        self.change(|workers, now| {
            workers.fetch_over_http(now, &caller(), WORKER, (fetch, vec![name("a")]), ())
        });
    }

    fn heartbeat(&mut self, held: &HeldLease) -> LeaseStatus {
        let leases = std::slice::from_ref(held);
        self.change(|workers, now| workers.heartbeat(now.mono, &caller(), held.worker, leases)).leases[0]
    }

    fn leave(&mut self, crash: Option<Crash>) {
        self.change(|workers, now| workers.leave(now.mono, &caller(), Leave { worker: WORKER, crash }))
            .unwrap();
    }
}

/// Leases one job with each of these timeouts. The jobs have the numbers 1 and up.
fn holding(timeouts: &[Option<u64>], lease_ms: u64) -> (Namespace, Vec<HeldLease>) {
    let mut space = Namespace::new();
    for (n, timeout_ms) in (1..).zip(timeouts) {
        space.enqueue("a", n, |job| job.options_mut().timeout_ms = *timeout_ms);
    }
    space.fetch_over_http(9, 0, lease_ms);
    let held = space.take_fetched();
    (space, held)
}

#[test]
fn heartbeat_extends_only_the_leases_that_it_lists() {
    let (mut space, held) = holding(&[None, None, None], 8_000);
    assert_eq!(space.heartbeat(&held[1]), LeaseStatus::Held);
    space.run_until(6_000);
    assert_eq!(space.heartbeat(&held[0]), LeaseStatus::Held);
    space.run_until(7_900);
    assert_eq!([1, 2, 3].map(|n| space.first_run(n)), [None; 3]);
    space.run_until(8_000);
    let ends = [None, Some(AttemptOutcome::Failed), Some(AttemptOutcome::Released)];
    assert_eq!([1, 2, 3].map(|n| space.first_run(n)), ends, "job 3 was never listed, so it has not arrived");
    assert_eq!(space.heartbeat(&held[1]), LeaseStatus::Lost);
}

#[test]
fn request_with_the_wrong_token_or_job_id_or_worker_id_does_not_affect_a_lease() {
    let (mut space, held) = holding(&[None], 8_000);
    let mut wrong = [(); 3].map(|()| held[0].clone());
    (wrong[0].lease.token.delivery, wrong[1].lease.id, wrong[2].worker) =
        (9, JobId([9; 16]), WorkerId([9; 16]));
    for wrong in &wrong {
        assert_eq!(space.heartbeat(wrong), LeaseStatus::Lost);
        assert_eq!(space.report(wrong, Verdict::Done(None)), ReportResult::Refused(ErrorCode::StaleLease));
    }
    assert_eq!(space.heartbeat(&held[0]), LeaseStatus::Held);
}

#[test]
fn attempt_times_out_even_if_the_worker_sends_heartbeats() {
    let (mut space, held) = holding(&[Some(200)], 60_000);
    space.run_until(199);
    assert_eq!(space.heartbeat(&held[0]), LeaseStatus::Held);
    space.run_until(200);
    assert_eq!(space.heartbeat(&held[0]), LeaseStatus::Cancelled);
    space.run_until(199 + TIMEOUT_GRACE_MS);
    assert_eq!(space.first_run(1), None);
    space.run_until(200 + TIMEOUT_GRACE_MS + SWEEP_MS);
    assert_eq!(space.first_run(1), Some(AttemptOutcome::Failed));
}

#[test]
fn job_with_a_timeout_counts_as_missed_before_the_queue_fails_it() {
    let (mut space, held) = holding(&[None, Some(20_000), None], 600_000);
    space.run_until(20_000);
    space.heartbeat(&held[0]);
    space.run_until(100_000);
    assert_eq!([2, 3].map(|n| space.first_run(n)), [Some(AttemptOutcome::Released), None]);
}

#[test]
fn adopted_lease_times_out_from_the_start_of_its_attempt() {
    let (mut space, held) = holding(&[Some(1_500)], 8_000);
    space.run_until(1_000);
    space.replace_table();
    let job = space.job(1);
    space
        .change(|workers, now| {
            workers.adopt(now, (&caller(), Timeouts::Server), &held[0], (&name("a"), &job))
        })
        .unwrap();
    space.run_until(1_499);
    assert_eq!(space.heartbeat(&held[0]), LeaseStatus::Held);
    space.run_until(1_500);
    assert_eq!(space.heartbeat(&held[0]), LeaseStatus::Cancelled);
}

#[test]
fn silent_worker_is_lost_after_its_lease_time_unless_the_server_has_refused_requests() {
    for (has_refused_http, end) in [(false, Some(AttemptOutcome::Lost)), (true, None)] {
        let (mut space, _) = holding(&[None], 2_000);
        space.conditions.has_refused_http = has_refused_http;
        space.run_until(1_999);
        assert_eq!(space.first_run(1), None);
        space.run_until(2_000);
        assert_eq!(space.first_run(1), end);
    }
}

#[test]
fn worker_that_loses_power_during_a_fetch_is_lost_and_does_not_fail_its_job() {
    let (mut space, held) = holding(&[None], 8_000);
    space.heartbeat(&held[0]);
    space.run_until(900);
    space.fetch_over_http(1, 30_000, 8_000);
    space.run_until(9_000);
    assert_eq!(space.first_run(1), Some(AttemptOutcome::Lost));
}

#[test]
fn wait_of_a_new_worker_is_shortened_only_soon_after_the_start_or_an_outage() {
    for (is_outage, start_ms, ended) in [(false, 1_000, 1), (false, 20_000, 0), (true, 20_000, 1)] {
        let mut space = Namespace::new();
        space.conditions.is_outage = is_outage;
        space.run_until(start_ms);
        space.fetch_over_http(1, 30_000, 8_000);
        space.run_until(start_ms + 5_000);
        assert_eq!(space.fetched.len(), ended);
    }
}

#[test]
fn later_fetch_does_not_shorten_the_lease_of_a_running_job() {
    let (mut space, _) = holding(&[None], 60_000);
    space.fetch_over_http(1, 0, 8_000);
    space.run_until(59_900);
    assert_eq!(space.first_run(1), None);
}

#[test]
fn worker_with_a_long_lease_can_sign_off_after_a_restart_with_a_token_for_its_queues() {
    let (mut space, _) = holding(&[None], 600_000);
    let stored = std::mem::take(&mut space.workers.long_leases);
    space.replace_table();
    space.change(|workers, now| workers.recover_long_leases(now, stored, [(WORKER, name("a"))]));
    let mut foreign = Caller::process();
    foreign.grant.queues = vec!["b".parse().unwrap()];
    let leave = Leave { worker: WORKER, crash: None };
    assert!(space.change(|workers, now| workers.leave(now.mono, &Arc::new(foreign), leave)).is_err());
    space.leave(None);
    assert_eq!(space.first_run(1), Some(AttemptOutcome::Released));
}

#[test]
fn crash_counts_only_for_jobs_that_may_have_been_started() {
    let (lost, released) = (Some(AttemptOutcome::Lost), Some(AttemptOutcome::Released));
    for (started, ends) in
        [(None, [lost, lost, released]), (Some(vec![JobId([2; 16])]), [released, lost, released])]
    {
        let (mut space, _) = holding(&[None, None], 8_000);
        space.enqueue("a", 3, |_| {});
        // The queue leases job 3, and the crash is reported before the table learns of it.
        space.delays_events = true;
        space.fetch_over_http(1, 1_000, 8_000);
        space.leave(Some(Crash { reason: "killed".to_owned(), started }));
        assert_eq!([1, 2, 3].map(|n| space.first_run(n)), ends);
    }
}

#[test]
fn worker_without_a_valid_token_has_half_a_lease_time_to_present_another() {
    let (mut space, _) = holding(&[None], 8_000);
    space.workers.host_mut().is_revoked = true;
    space.run_until(3_900);
    assert_eq!(space.first_run(1), None);
    space.run_until(4_000);
    assert_eq!((space.first_run(1), space.statuses().len()), (Some(AttemptOutcome::Released), 0));
}
